//! Gives a core's logs the retention on which the nodes of a set agree.
//!
//! Followers trim what their leader trims, so one node's smaller limit would delete records on all.
//! `engine/src/membership.rs` has the rule. In a mesh, each node decides for its own logs.

use super::driver::Core;
use crate::config::Kind;
use millrace_engine::shard::Event;
use millrace_wire::node_facts::TrimLimits;
use std::cell::Cell;

/// Tells the logs if the limits differ from those that they were `told` last.
pub(super) fn follow(core: &Core, told: &Cell<Option<TrimLimits>>) {
    let (config, own) = (&core.node.config, core.node.config.trim_limits());
    if config.cluster.kind == Kind::Mesh || own == TrimLimits::default() {
        return;
    }
    let limits = core.node.members.trim_limits(config);
    if told.replace(Some(limits)).unwrap_or(own) != limits {
        core.deliver_to_all(|| Event::TrimLimits(limits));
    }
}
