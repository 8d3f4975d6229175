//! Tells a core's logs of a changed node list, and of the settings on which the nodes agree.

use super::driver::Core;
use crate::config::Kind;
use millrace_engine::shard::Event;
use millrace_engine::star::NodeView;
use millrace_wire::capability::{Capabilities, Capability};
use millrace_wire::membership::facts::TrimLimits;
use std::cell::{Cell, RefCell};

/// What the logs were told last.
#[derive(Debug, Default)]
pub(crate) struct Told {
    /// The list's change count.
    changes: Cell<Option<u64>>,
    trims: Cell<Option<TrimLimits>>,
    packs: Cell<Option<bool>>,
    finalized: Cell<Capabilities>,
    pub(crate) view: RefCell<NodeView>,
}

/// Returns whether the node list has changed.
pub(crate) fn tell(core: &Core) -> bool {
    let (config, members) = (&core.node.config, &core.node.members);
    tell_segments(core);
    tell_retention(core);
    let finalized = members.finalized();
    if core.told.finalized.replace(finalized) != finalized {
        core.deliver_to_all(|| Event::Finalized(finalized));
    }
    // A dense part lasts only until its segment is packed.
    let is_dense = core.node.packs() && finalized.has(Capability::DenseSegments);
    core.disk.borrow_mut().allow_dense(is_dense);
    let changes = Some(members.changes());
    if core.told.changes.replace(changes) == changes {
        return false;
    }
    if let Some(listed) = members.listed(config) {
        if listed.nodes().is_empty() && config.cluster.join && core.index == 0 {
            tracing::info!(
                "waiting until the cluster lists this node: see `millrace node add`. If all disks \
                 of the cluster are lost, see `millrace restore --from BACKUP --new-cluster`"
            );
        }
        core.deliver_to_all(|| Event::ClusterNodes(listed.clone()));
    }
    true
}

/// Tells a log that was opened after the start what its settings lack.
pub(super) fn tell_again(core: &Core, log: usize) {
    core.deliver(log, Event::NodeView(core.told.view.borrow().clone()));
    if let Some(limits) = core.told.trims.get() {
        core.deliver(log, Event::TrimLimits(limits));
    }
}

fn tell_segments(core: &Core) {
    let packs = core.node.packs();
    if core.told.packs.replace(Some(packs)) != Some(packs) {
        core.deliver_to_all(|| Event::Pack(packs));
    }
}

/// Followers trim what their leader trims, so one node's smaller limit would delete records on all.
/// `engine/src/membership.rs` has the rule. In a mesh, each node decides for its own logs.
fn tell_retention(core: &Core) {
    let (config, own) = (&core.node.config, core.node.config.trim_limits());
    if config.cluster.kind == Kind::Mesh || own == TrimLimits::default() {
        return;
    }
    let limits = core.node.members.trim_limits(config);
    if core.told.trims.replace(Some(limits)).unwrap_or(own) != limits {
        core.deliver_to_all(|| Event::TrimLimits(limits));
    }
}
