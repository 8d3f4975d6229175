//! Where a new node belongs: its id, the nodes that its file lists, and the settings of its
//! cluster.

use crate::{Failure, Line, World};
use millrace_node::init::{Invitation, Settings};
use millrace_node::status_json::Status;
use millrace_wire::types::LogId;
use std::collections::{BTreeMap, BTreeSet};

/// The node's id, and the nodes that it knows at its first start.
pub type Place = (u32, BTreeMap<u32, String>);

fn join_star(settings: &mut Settings, origin: u32, addresses: Vec<String>) -> Result<(), Failure> {
    settings.set("star.origin", &origin.to_string())?;
    Ok(settings.set("star.join", &serde_json::Value::from(addresses).to_string())?)
}

/// Lets the node find the primary of the star of `member`, or that cluster if it has no star.
fn follow_primary(settings: &mut Settings, member: &Status) -> Result<(), Failure> {
    let primary = member
        .star
        .as_ref()
        .and_then(|star| star.clusters.iter().find(|it| it.id == star.primary));
    let addresses = match primary {
        Some(primary) => primary.nodes.iter().map(|it| it.address.clone()).collect(),
        None => member.members.iter().map(|it| it.address.clone()).collect(),
    };
    join_star(settings, member.settings.origin, addresses)
}

/// A node that joins the cluster of `member`.
pub fn in_cluster(
    world: &mut dyn World,
    wanted_id: Option<u32>,
    invitation: &Invitation,
    member: &Status,
    settings: &mut Settings,
) -> Result<Place, Failure> {
    let id = wanted_id.unwrap_or(invitation.id);
    if member.resize.removed.contains(&id) {
        return Err(Failure::input(format!(
            "nothing was written: node {id} was removed, and an id is never used again; fix: \
             leave --node-id out"
        )));
    }
    if invitation.nodes.contains_key(&id) {
        if member.is_connected_to(id) {
            note!(
                world,
                "warning: node {id} runs, and cannot be replaced until it has stopped"
            )?;
        }
        // A cluster without a layout knows its nodes from their configurations.
        if member.list_version().0 == 0 && invitation.nodes.len() > 1 {
            settings.set("cluster.join", "false")?;
        }
        if member
            .star
            .as_ref()
            .is_some_and(|it| it.primary != member.cluster)
        {
            follow_primary(settings, member)?;
        }
    }
    Ok((id, invitation.nodes.clone()))
}

/// A node of a secondary. Each machine of the site comes to the same ids, in any order of `--site`.
pub fn in_new_site(
    own: &str,
    site: &[String],
    member: &Status,
    settings: &mut Settings,
) -> Result<Place, Failure> {
    let mut site = BTreeSet::from_iter(site.iter().map(String::as_str));
    if site.is_empty() {
        site.insert(own);
    }
    let refuse = |why: String| Err(Failure::input(format!("nothing was written: {why}")));
    if !site.contains(own) {
        return refuse(format!(
            "--site lacks {own}; fix: list every machine of the new site, this one too"
        ));
    }
    if let Some(taken) = member
        .members
        .iter()
        .find(|it| site.contains(it.address.as_str()))
    {
        return refuse(format!(
            "{} is a node of the mirrored cluster; fix: list only new machines",
            taken.address
        ));
    }
    // A site that has lost all its disks comes back under its ids.
    let clusters = member.star.iter().flat_map(|it| &it.clusters);
    let known = clusters
        .clone()
        .find(|it| site == it.nodes.iter().map(|it| it.address.as_str()).collect());
    let (cluster, nodes): (u32, BTreeMap<u32, String>) = match known {
        Some(it) => (
            it.id,
            it.nodes
                .iter()
                .map(|it| (it.id, it.address.clone()))
                .collect(),
        ),
        None => (
            clusters
                .map(|it| it.id)
                .fold(member.cluster, u32::max)
                .saturating_add(1),
            (1..).zip(site.into_iter().map(str::to_owned)).collect(),
        ),
    };
    settings.set("cluster.id", &cluster.to_string())?;
    settings.set("cluster.join", "false")?;
    settings.set("cluster.stream_shards", &member.stream_shards().to_string())?;
    follow_primary(settings, member)?;
    let id = nodes.iter().find(|(_, it)| *it == own).map(|(id, _)| *id);
    Ok((id.expect("the site has this machine"), nodes))
}

/// What a backup says about its cluster.
#[derive(Debug)]
pub struct BackedUp {
    /// Its logs, in order.
    pub logs: Vec<LogId>,
    /// The shards of the stream `default`.
    pub shards: u16,
    /// The shared settings. An old backup has none.
    pub settings: Option<BTreeMap<String, String>>,
    /// Whether a log has the topology of a star.
    pub has_star: bool,
}

/// The first node of a cluster with the logs of a backup. It takes appends, outside any star.
pub fn of_backup(
    world: &mut dyn World,
    own: &str,
    backup: &BackedUp,
    settings: &mut Settings,
) -> Result<(), Failure> {
    let logs = &backup.logs;
    let (Some(first), Some(last)) = (logs.first(), logs.last()) else {
        return Err(Failure::input(
            "the backup has no log; fix: name another one".to_owned(),
        ));
    };
    if first.origin != last.origin {
        return Err(Failure::input(
            "this is the backup of a mesh; fix: use `millrace restore`".to_owned(),
        ));
    }
    for (key, value) in backup.settings.iter().flatten() {
        if key.starts_with("kafka.") {
            settings.listen_for_kafka();
        }
        settings.set(key, value)?;
    }
    if backup.settings.is_none() {
        let text = "warning: the backup does not have its cluster's settings; pass those that you \
                    had changed, as in --kafka or --set log.max_block_bytes=N";
        world.say(Line::Note(text.to_owned()))?;
    }
    settings.set("cluster.id", &first.origin.to_string())?;
    settings.set("cluster.shards", &backup.shards.to_string())?;
    settings.set(
        "cluster.stream_shards",
        &last.shard.0.saturating_sub(backup.shards).to_string(),
    )?;
    if backup.has_star {
        join_star(settings, first.origin.0, vec![own.to_owned()])?;
    }
    Ok(())
}
