//! The settings of a cluster with a layout: `cluster.join`, `cluster.copies` and racks.

use super::check::{Checked, missing, or};
use super::{Cluster, ConfigError, file};
use millrace_wire::limits::RACK_NAME_BYTES;
use millrace_wire::types::is_rack;
use std::path::Path;

const FIXED: &str = "a mesh, or a set with cluster.election = false, has every log on every node";

/// Checks the settings, and sets the number of copies.
pub(super) fn check(file: &file::Cluster, cluster: &mut Cluster) -> Checked<()> {
    if file.copies.is_some() {
        let copies = or(
            "cluster.copies",
            &file.copies,
            0,
            1,
            cluster.nodes.len() as u64,
        )?;
        if cluster.is_fixed {
            let fix = "remove one of the two settings";
            return Err(ConfigError::new("cluster.copies", copies, FIXED, fix));
        }
        cluster.copies = Some(copies as u8);
    }
    check_racks(file)?;
    check_join(file, cluster)
}

fn check_racks(file: &file::Cluster) -> Checked<()> {
    if file.nodes.iter().all(|node| node.rack.is_none()) {
        return Ok(());
    }
    for (index, node) in file.nodes.iter().enumerate() {
        let key = format!("cluster.nodes[{index}].rack");
        let Some(rack) = &node.rack else {
            return Err(missing(&key, "give all nodes a rack, or none"));
        };
        if rack.is_empty() || !is_rack(rack) {
            let fix = format!("use 1 to {RACK_NAME_BYTES} letters, digits, dots, - or _");
            return Err(ConfigError::new(
                key,
                format!("{rack:?}"),
                "is no name of a rack",
                fix,
            ));
        }
    }
    match file.copies {
        Some(_) => Ok(()),
        None => Err(missing(
            "cluster.copies",
            "set it, or remove the racks: they say where the copies of a new cluster go",
        )),
    }
}

fn check_join(file: &file::Cluster, cluster: &Cluster) -> Checked<()> {
    let refuse = |rule, fix| Err(ConfigError::new("cluster.join", true, rule, fix));
    if !cluster.join {
        Ok(())
    } else if cluster.is_fixed {
        refuse(FIXED, "remove one of the two settings")
    } else if file.shards.is_none() {
        let fix =
            "with cluster.join, set it to the cluster's number, which `millrace status` shows";
        Err(missing("cluster.shards", fix))
    } else {
        Ok(())
    }
}

/// The shards of a data directory. Their number must not follow that of the nodes.
pub(super) fn stored_shards(data_dir: Option<&str>) -> Option<u64> {
    let text = std::fs::read_to_string(Path::new(data_dir?).join("node.toml")).ok()?;
    let stored: toml::Table = text.parse().ok()?;
    let shards = u16::try_from(stored.get("shards")?.as_integer()?).ok()?;
    (shards > 0).then_some(shards.into())
}
