//! `[star]`: how a cluster finds the other clusters of its star, and the primary's lease.
//!
//! A star is a primary cluster and the secondary clusters that mirror its logs.

use super::address::split_address;
use super::check::{Checked, missing, or};
use super::{Cluster, ConfigError, Kind, file};
use millrace_wire::limits;
use millrace_wire::types::OriginId;

/// `[star]`. Its `origin` is in [`Cluster::origin`].
#[derive(Clone, Debug, Default)]
pub struct Star {
    /// Addresses of nodes in other clusters to ask for the topology. Only the star's first primary
    /// may leave it empty.
    pub join: Vec<String>,
    /// A primary refuses appends after this long without contact to another cluster; 0: never.
    pub lease_ms: u64,
}

/// Checks the section, and sets the origin of the cluster's logs.
pub(super) fn check(file: &file::Star, cluster: &mut Cluster) -> Checked<Star> {
    let origin = or(
        "star.origin",
        &file.origin,
        cluster.id.0.into(),
        1,
        u32::MAX.into(),
    )?;
    cluster.origin = OriginId(origin as u32);
    let join = file.join.clone().unwrap_or_default();
    for address in &join {
        split_address("star.join", address)?;
    }
    let refuse = |rule, fix| {
        Err(ConfigError::new(
            "star.join",
            format!("{join:?}"),
            rule,
            fix,
        ))
    };
    if join.len() > limits::MAX_NODES {
        return refuse("has too many addresses", "list the nodes of one cluster");
    }
    if !join.is_empty() && cluster.kind == Kind::Mesh {
        return refuse(
            "a mesh cannot be part of a star",
            "use cluster.kind = \"set\"",
        );
    }
    if join.is_empty() && cluster.origin != cluster.id {
        return Err(missing(
            "star.join",
            "list the addresses of the primary's nodes",
        ));
    }
    if !join.is_empty() && file.origin.is_none() {
        return Err(missing(
            "star.origin",
            "name the cluster.id of the star's first primary",
        ));
    }
    let lease_ms = or("star.lease_ms", &file.lease_ms, 0, 0, 86_400_000)?;
    let shortest = 5 * limits::WATCH_MS;
    if (1..shortest).contains(&lease_ms) {
        let fix = format!("choose {shortest} or more, or 0 for no lease");
        return Err(ConfigError::new(
            "star.lease_ms",
            lease_ms,
            "must last five heartbeats",
            fix,
        ));
    }
    Ok(Star { join, lease_ms })
}
