//! `millrace star apply`: adds and removes secondaries, and changes addresses, to match a file.
//!
//! The primary trusts any topology that it finds at a listed address, so a wrong address could let
//! an unrelated cluster take over. The command therefore checks the identity and topology of each
//! added cluster and each moved node before it gives the addresses to the primary. Only these and
//! the primary have to answer.

use super::order;
use super::watch::{GRACE, PATIENCE, Seen, Watch};
use crate::stage::end_preview;
use crate::{Ended, Failure, World};
use millrace_engine::star::change::{self, Order, OrderError, Plan, Planned};
use millrace_node::status_json::{CauseCode, Role, Settings};
use millrace_wire::code::Code;
use millrace_wire::limits::STAR_LOGS;
use millrace_wire::topology::{Node, Topology, Version};
use millrace_wire::types::OriginId;
use std::collections::BTreeSet;

/// Checks and shows a plan. Changes the star only with `yes`.
pub fn apply(world: &mut dyn World, mut plan: Plan, yes: bool) -> Result<(), Failure> {
    let mut watch = find_primary(world, &plan)?;
    for cluster in &mut plan.clusters {
        cluster.shards = watch.first().setting(|it| it.shards);
    }
    let (current, version) = (watch.topology().ok().cloned(), watch.version());
    let order = Order::Apply(plan.clone());
    let next = match change::next(current.as_ref(), watch.primary(), &order) {
        Err(OrderError::Unchanged) => {
            return Ok(say!(
                world,
                "the star is already as requested: topology {version}"
            )?);
        }
        next => next?,
    };
    let current = current.unwrap_or_default();
    let clusters = plan.clusters.iter();
    let added: Vec<&Planned> = clusters.filter(|it| !is_listed(&current, it.id)).collect();
    for cluster in &added {
        check_added(world, cluster, &plan, &watch)?;
    }
    for cluster in &plan.clusters {
        for (_, node) in moved(&current, cluster.id, &cluster.nodes) {
            check_moved(world, node, cluster, &watch)?;
        }
    }
    if !added.is_empty() {
        watch.wait(world, GRACE, Watch::is_complete)?;
        for node in watch.all().filter(|it| is_listed(&next, it.cluster)) {
            check_connections(node, &plan)?;
        }
    }
    describe(world, &current, &next)?;
    if !yes {
        return end_preview(world);
    }
    order::commit(world, &mut watch, &order, version)?;
    if watch.find_leaders(world, order::COMPLETION)?.is_err() {
        return Err(Failure::new(format!(
            "topology {} is committed, but has not reached every shard yet; the change is not \
             undone; fix: see `millrace star show`, and start the nodes that are down",
            next.version
        )));
    }
    say!(world, "topology {} is in force", next.version)?;
    for Planned { id, .. } in added {
        if !watch.wait(world, PATIENCE, |it| {
            it.nodes(*id).any(|it| it.version() >= next.version)
        })? {
            say!(
                world,
                "warning: cluster {id} has not joined yet; `millrace star show` says why"
            )?;
        }
    }
    Ok(())
}

fn addresses(cluster: &Planned) -> Vec<String> {
    cluster.nodes.iter().map(|it| it.address.clone()).collect()
}

fn is_listed(topology: &Topology, id: OriginId) -> bool {
    topology.cluster(id).is_some_and(|it| !it.removed)
}

/// Those of a listed cluster's `nodes` that are listed at another address, each after its entry.
fn moved<'a>(
    current: &'a Topology,
    id: OriginId,
    nodes: &'a [Node],
) -> impl Iterator<Item = (&'a Node, &'a Node)> {
    let listed = current.cluster(id).filter(|it| !it.removed);
    let listed = listed.into_iter().flat_map(|it| &it.nodes);
    let pairs = listed.filter_map(|old| Some((old, nodes.iter().find(|it| it.id == old.id)?)));
    pairs.filter(|(old, new)| old != new)
}

/// Checks the node at a new address. An outdated file would otherwise bring back a dead address.
fn check_moved(
    world: &mut dyn World,
    node: &Node,
    cluster: &Planned,
    star: &Watch,
) -> Result<(), Failure> {
    let (id, Node { address, .. }) = (cluster.id, node);
    let mut watch = Watch::only(std::slice::from_ref(address));
    watch.wait(world, PATIENCE, |it| {
        it.is_complete() && it.all().all(Seen::is_recovered)
    })?;
    let seen = watch.at(address).map_err(|why| {
        Failure::new(format!(
            "the file moves node {} of cluster {id} to an address that does not answer: {why}; \
             fix: start that node, or start from the file that `millrace star show --toml` prints",
            node.id
        ))
    })?;
    check_identity(seen, cluster)?;
    if seen.version() > star.version() || seen.fixed_settings() != star.first().fixed_settings() {
        return Err(Failure::new(format!(
            "the node at {address} belongs to another star, or to a copy of cluster {id} that was \
             promoted: it has topology {}, and this star has {}; fix: correct the address",
            seen.version(),
            star.version()
        )));
    }
    seen.check_limits(star.first()).map_err(Failure::new)
}

/// Starts polling the star through the plan's primary, and waits until every shard has a leader.
fn find_primary(world: &mut dyn World, plan: &Plan) -> Result<Watch, Failure> {
    let id = plan.centre()?;
    let centre = plan.clusters.iter().find(|it| it.id == id);
    let centre = centre.expect("the centre is listed");
    let mut watch = Watch::star(world, &addresses(centre))?;
    check_identity(watch.first(), centre)?;
    let mirrors = watch
        .first()
        .status
        .shards
        .iter()
        .any(|it| it.role == Role::Mirror);
    if mirrors && watch.find_topology(world)?.is_err() {
        return Err(Failure::new(format!(
            "cluster {id} has star.join set, so it cannot found a star; fix: name the cluster \
             that takes appends as the primary"
        )));
    }
    watch.find_leaders(world, PATIENCE)??;
    Ok(watch)
}

/// Checks a cluster that the plan adds. A majority of its nodes must answer: if the cluster was
/// ever promoted, at least one node of every majority knows that.
fn check_added(
    world: &mut dyn World,
    cluster: &Planned,
    plan: &Plan,
    star: &Watch,
) -> Result<(), Failure> {
    let (id, addresses) = (cluster.id, addresses(cluster));
    let mut watch = Watch::only(&addresses);
    let has_majority = |it: &Watch| 2 * it.all().count() > addresses.len();
    watch.wait(world, PATIENCE, |it| it.is_complete() || has_majority(it))?;
    watch.wait(world, GRACE, Watch::is_complete)?;
    watch.wait(world, PATIENCE, |it| it.all().all(Seen::is_recovered))?;
    for node in watch.all() {
        check_identity(node, cluster)?;
        check_connections(node, plan)?;
        if id != star.primary()
            && let Some(why) = outlived(node, star).or_else(|| misfit(node, star))
        {
            return Err(Failure::new(format!("cluster {id} {why}")));
        }
    }
    let errors: Vec<String> = addresses
        .iter()
        .filter_map(|it| watch.at(it).err())
        .collect();
    if !has_majority(&watch) {
        return Err(Failure::new(format!(
            "cluster {id} cannot be added unless most of its nodes answer: {}",
            errors.join("; ")
        )));
    }
    for error in errors {
        say!(
            world,
            "warning: a node of cluster {id} was not checked: {error}"
        )?;
    }
    Ok(order::warn_without_control(world, &watch, id)?)
}

/// Checks that a node's ids and member list match the file, and that it can be part of a star.
fn check_identity(seen: &Seen, planned: &Planned) -> Result<(), Failure> {
    let Seen {
        address,
        cluster,
        node,
        status,
        ..
    } = seen;
    let members: BTreeSet<u32> = status.members.iter().map(|it| it.node).collect();
    let listed: BTreeSet<u32> = planned.nodes.iter().map(|it| it.id.0).collect();
    let is_there = planned
        .nodes
        .iter()
        .any(|it| it.id == *node && it.address == *address);
    let why = if *cluster != planned.id || !is_there {
        format!(
            "node {node} of cluster {cluster} answers at {address}; fix: correct the ids or the \
             addresses of cluster {} in the file",
            planned.id
        )
    } else if members != listed {
        format!(
            "cluster {cluster} has the nodes {members:?}, and the file lists {listed:?}; fix: list \
             each of its nodes"
        )
    } else if !status.is_set() {
        OrderError::Mesh.to_string()
    } else {
        return Ok(());
    };
    Err(Failure::new(why))
}

/// The refusal that a joining node gets if its secret is not the primary's.
fn secret_refusal(node: &Seen) -> Option<&str> {
    let mirror = node.shard(0)?.mirror()?;
    (mirror.code() == CauseCode::WrongSecret).then_some(&mirror.cause)
}

/// Finds a secondary that knows more of the primary's past than the primary does. The secondary may
/// then hold the only copy of the records.
fn outlived(node: &Seen, star: &Watch) -> Option<String> {
    let (known, version, primary) = (node.topology.as_ref()?, star.version(), star.primary());
    let origin = |it: &Seen| it.setting(|it| it.origin);
    let is_same_branch = version == Version(0) || known.version.branch() == version.branch();
    if origin(node) != origin(star.first()) || !is_same_branch {
        return None;
    }
    let (mut here, mut there, mut is_longer) = (0, 0, false);
    for shard in star.shards() {
        let end = star.leader(shard).map_or(0, |it| it.committed(shard));
        is_longer |= node.committed(shard) > end;
        (here, there) = (here + node.committed(shard), there + end);
    }
    let why = if known.primary == primary {
        OrderError::LostStar.to_string()
    } else {
        let real = known.primary;
        format!(
            "the star's primary is cluster {real}; fix: keep the data of cluster {}; start cluster \
             {primary} with star.origin, star.join and new data directories, and name cluster \
             {real} as `primary`",
            node.cluster
        )
    };
    (is_longer || known.version > version).then(|| {
        format!(
            "has topology {} and {here} records, and cluster {primary} has topology {version} and \
             {there} records: {why}",
            known.version
        )
    })
}

/// Why a node cannot mirror the star's primary.
fn misfit(node: &Seen, star: &Watch) -> Option<String> {
    let (primary, version, own) = (star.first(), star.version(), node.version());
    let differs = |of: fn(Settings) -> u32| {
        let (here, there) = (node.setting(of), primary.setting(of));
        (here != there).then_some((here, there))
    };
    let logs = node.status.shards.iter();
    let anew = match logs.map(|it| it.durable_offset).sum::<u64>() {
        0 => "start its nodes with empty data directories".to_owned(),
        records => format!(
            "give its nodes new data directories; keep the old ones, because the primary may lack \
             their {records} records"
        ),
    };
    let why = if let Some((here, there)) = differs(|it| it.shards.into()) {
        format!(
            "and the primary differ in shard count: it has {here} shards, and the primary has \
             {there}; fix: set cluster.shards = {there}, and {anew}"
        )
    } else if let Some((here, there)) = differs(|it| it.origin) {
        format!(
            "has logs of origin {here}, and the star's origin is {there}; fix: set star.origin = \
             {there} and star.join, and {anew}"
        )
    } else if differs(|it| it.star_fingerprint).is_some() {
        format!("does not fit: {}", Code::WrongStar.explain([0; 2]))
    } else if let Err(why) = node.status.check_pool(primary.status.stream_shards()) {
        format!("does not fit: {why}")
    } else if let Some(cause) = secret_refusal(node) {
        format!("is refused by {cause}")
    } else if !node.is_recovered() {
        "is still recovering its logs; fix: retry when it has finished".to_owned()
    } else if own > version || node.topology.is_some() && own.branch() != version.branch() {
        format!(
            "has topology {own}, and this star has {version}: one of them was promoted without \
             the other, so the cluster could take over or diverge; fix: {anew}"
        )
    } else if !node
        .status
        .shards
        .iter()
        .all(|it| matches!(it.role, Role::Mirror | Role::Idle))
    {
        format!("has a log that is closed or is not a mirror; fix: set star.join, and {anew}")
    } else {
        return None;
    };
    Some(why)
}

/// Checks that the star needs at most a quarter of a node's open files. Each log needs two
/// connections to every other node of the star, one opened by each side.
fn check_connections(node: &Seen, plan: &Plan) -> Result<(), Failure> {
    let nodes: u64 = plan.clusters.iter().map(|it| it.nodes.len() as u64).sum();
    let logs = u64::from(node.setting(|it| it.logs()));
    let needed = 2 * logs * (nodes - 1);
    let limit = node.status.resources.map(|it| it.open_files_limit);
    // The primary refuses such a star, and says why.
    if limit.is_none_or(|it| needed <= it / 4) || logs > STAR_LOGS as u64 {
        return Ok(());
    }
    Err(Failure::new(format!(
        "a star of {nodes} nodes needs {needed} connections for the {logs} shards on node {} of \
         cluster {}; fix: raise its limit of open files to {}, or list fewer clusters",
        node.node,
        node.cluster,
        4 * needed
    )))
}

fn describe(world: &mut dyn World, current: &Topology, next: &Topology) -> Result<(), Ended> {
    say!(world, "topology {}:", next.version)?;
    for cluster in &next.clusters {
        let change = match (is_listed(current, cluster.id), cluster.removed) {
            _ if cluster.id == next.primary => "is the primary",
            (true, false) => "stays a secondary",
            (true, true) => "is removed: it stays readable and gets no new records",
            (false, false) if cluster.from_now => "is added: it gets the records from now on",
            (false, false) => "is added: it gets the records from the start",
            (false, true) => continue,
        };
        say!(world, "  cluster {} {change}", cluster.id)?;
        for (old, new) in moved(current, cluster.id, &cluster.nodes) {
            let (id, from, to) = (old.id, &old.address, &new.address);
            say!(world, "    node {id} moves from {from} to {to}")?;
        }
    }
    Ok(())
}
