//! Answers `millrace init --join`: which id the new node gets, and which settings.
//!
//! Several machines usually ask before the first of them is added, so the node notes the last id
//! that it gave out. That is no agreement among the nodes: if two of them give out one id,
//! `millrace node add` refuses the second machine.

use crate::atomic_file;
use crate::config::Config;
use crate::init::{Invitation, Purpose};
use crate::runtime::cluster::node::Node;
use crate::runtime::cluster::resize;
use crate::runtime::cluster::status;
use crate::security::grants;
use std::collections::BTreeMap;
use std::fs;

pub(super) fn invite(node: &Node, purpose: Purpose) -> Result<Invitation, String> {
    let (config, snapshot) = (&node.config, status::snapshot(node));
    let is_concerned = purpose != Purpose::Settings
        || config.cluster.is_fixed
        || !config.admits_nodes()
        || node.members.is_shut_out();
    if is_concerned && let Some(why) = resize::obstacle(node, &snapshot.shards) {
        return Err(why.to_owned());
    }
    let members = snapshot.status.members.into_iter();
    let nodes = BTreeMap::from_iter(members.map(|it| (it.node, it.address)));
    let removed = snapshot.status.resize.removed;
    let note = config.node.data_dir.join("last-invited");
    let invited = fs::read_to_string(&note)
        .ok()
        .and_then(|it| it.trim().parse().ok());
    let highest = nodes.keys().copied().chain(removed).chain(invited).max();
    let id = highest.unwrap_or(0).saturating_add(1);
    if purpose == Purpose::NewId {
        atomic_file::write(&note, format!("{id}\n").as_bytes()).map_err(|error| {
            format!(
                "{}: {error}; fix: correct its owner or its disk",
                note.display()
            )
        })?;
    }
    let rules = config
        .access_file
        .as_ref()
        .map(fs::read_to_string)
        .transpose();
    let grants = &node.security.grants().in_force().grants;
    Ok(Invitation {
        id,
        nodes,
        settings: settings(config, node.security.is_open()),
        rules: rules.map_err(|error| format!("access.file: {error}; fix: make it readable"))?,
        files: files(config),
        kafka: BTreeMap::from_iter(config.kafka.iter().flat_map(|it| it.inherited_settings())),
        grants: (grants.iter().count() > 0).then(|| grants::text_of(grants)),
    })
}

/// The shared settings, and those that must fit them.
fn settings(config: &Config, is_open: bool) -> BTreeMap<String, String> {
    let mut more = vec![
        ("cluster.id", config.cluster.id.to_string()),
        (
            "cluster.election_timeout_ms",
            config.cluster.election_timeout_ms.to_string(),
        ),
        ("log.segment_bytes", config.log.segment_bytes.to_string()),
        (
            "link.initial_credit",
            config.link.initial_credit.to_string(),
        ),
        (
            "link.initial_credit_bytes",
            config.link.initial_credit_bytes.to_string(),
        ),
        ("tls.mode", config.tls.mode.name().to_owned()),
        ("tls.clients", config.tls.clients.name().to_owned()),
    ];
    if is_open {
        more.push(("access.insecure", true.to_string()));
    }
    if !config.admits.own_user {
        more.push(("access.own_user", false.to_string()));
    }
    if !config.star.join.is_empty() {
        more.push(("star.origin", config.cluster.origin.to_string()));
        more.push((
            "star.join",
            toml::Value::from(config.star.join.clone()).to_string(),
        ));
    }
    let mut all = config.shared_settings();
    all.extend(more.into_iter().map(|(key, value)| (key.to_owned(), value)));
    all
}

/// The keys that name secrets and certificates here.
fn files(config: &Config) -> Vec<String> {
    let tls = &config.tls;
    let all = [
        ("cluster.secret_file", config.cluster.secret_files.first()),
        ("tls.cert_file", tls.cert_file.as_ref()),
        ("tls.key_file", tls.key_file.as_ref()),
        ("tls.node_ca_file", tls.node_ca_file.as_ref()),
        ("tls.client_ca_file", tls.client_ca_file.as_ref()),
    ];
    let set = all.into_iter().filter(|(_, file)| file.is_some());
    set.map(|(key, _)| key.to_owned()).collect()
}
