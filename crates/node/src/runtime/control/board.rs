//! Answers the admin thread's questions and orders that need no core.

use crate::runtime::cluster::node::Node;

use crate::init::{Invitation, Purpose};
use crate::security::Security;
use crate::status::{
    Board, BucketDesk, Glance, KafkaDesk, Mailbox, Replacement, Slot, Snapshot, StarOrder,
};
use millrace_wire::membership::layout::{Change, ListVersion};
use millrace_wire::membership::list::MemberList;
use millrace_wire::membership::recoveries::Recoveries;
use millrace_wire::types::NodeId;
use std::sync::Arc;

impl Board for Node {
    fn snapshot(&self) -> Snapshot {
        crate::runtime::cluster::status::snapshot(self)
    }

    fn security(&self) -> &Arc<Security> {
        &self.security
    }

    fn mailboxes(&self) -> &[Mailbox] {
        &self.mailboxes
    }

    fn star_orders(&self) -> &Mailbox<StarOrder> {
        &self.star_orders
    }

    fn bucket(&self) -> &BucketDesk {
        &self.bucket
    }

    fn kafka(&self) -> &KafkaDesk {
        &self.kafka
    }

    fn glance(&self) -> Glance {
        Glance {
            logs: self.published.iter().map(Slot::read).collect(),
            members: self.members.status(&self.config),
            finalized: self.members.finalized(),
            is_shut_out: self.members.is_shut_out(),
        }
    }

    fn finalize(&self) -> Result<String, String> {
        self.members.finalize(&self.config)
    }

    fn change_list(&self, change: &Change) -> Result<MemberList, String> {
        crate::runtime::cluster::resize::change_list(self, change)
    }

    fn list_version(&self) -> ListVersion {
        self.members.membership().list.version()
    }

    fn invite(&self, purpose: Purpose) -> Result<Invitation, String> {
        super::joining::invite(self, purpose)
    }

    fn replace(&self, order: &Replacement) -> Result<(), String> {
        super::replace::carry_out(self, order)
    }

    fn renumber(&self, number: u64, recoveries: &Recoveries) -> Result<(), String> {
        let stored = self
            .members
            .recover(&self.config, |it| it.renumbered(number, recoveries));
        stored.map_err(crate::runtime::cluster::resize::unwritable)?;
        super::replace::check_number(self, number)
    }

    fn greet(&self, node: NodeId, address: &str) -> Result<(), String> {
        let known = self.address(node);
        let to = (node, known.as_deref().unwrap_or(address));
        super::replace::greet_new_node(&self.config, &self.security, to)
    }
}
