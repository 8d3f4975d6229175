//! The orders that procedures give to nodes, and the replies. `cli/sockets.rs` sends them.

use crate::{Failure, backfill};
use millrace_engine::recover::Adoption;
use millrace_engine::star::change;
use millrace_node::init::{Invitation, Purpose};
use millrace_node::security::grants::TokenList;
use millrace_node::status::cluster::AskedNode;
use millrace_node::status::{BackfillProgress, Replacement};
use millrace_node::status_json::Status;
use millrace_wire::body::NewSecret;
use millrace_wire::grants::Grant;
use millrace_wire::membership::layout::{Change, ListVersion};
use millrace_wire::membership::list::MemberList;
use millrace_wire::membership::recoveries::Recoveries;
use millrace_wire::membership::roster::Group;
use millrace_wire::types::{Epoch, NodeId, Offset, ShardId, Tick};

/// A request to one node.
#[derive(Clone, Debug)]
pub enum Order {
    /// Changes nothing, but is refused if the node takes no orders from this operator.
    Trial,
    /// Changes nothing, and only checks that the node's HTTP port can be found.
    FindPort,
    /// Asks for the settings of a new node. The reply is [`Reply::Invitation`].
    Invite(Purpose),
    /// Tries the handshake with this new node at this address.
    Greet(NodeId, String),
    /// Changes the node list, at the leader of shard 0.
    ChangeList(Change),
    /// Moves these shards, at their leader, if the list still has this version.
    Move(Vec<(ShardId, Group)>, Option<ListVersion>),
    /// Hands each of these shards to the node beside it.
    HandOver(Vec<(ShardId, NodeId)>),
    /// Hands one shard over. Unlike [`Order::HandOver`], a refusal says why.
    Promote(ShardId, NodeId),
    /// Lists a node with another disk or address.
    Replace(Replacement),
    /// The same for this machine's node, in its name. The reply is [`Reply::List`].
    AnnounceDisk,
    /// Takes this cluster number.
    Renumber(u64, Recoveries),
    /// Accepts losses in these shards, if the cluster has this number.
    Adopt(u64, Vec<(ShardId, Adoption)>),
    /// Makes the streams agree with their list, through the nodes at these addresses.
    RepairStreams(Vec<String>),
    /// Changes the topology of a star. Its failure is temporary only if it had no effect.
    Star(change::Order),
    /// Makes the capabilities mandatory.
    Finalize,
    /// Starts a pass of the scrub.
    Scrub,
    /// Retries the repair of damaged blocks.
    Repair,
    /// Pauses replication with this peer.
    PauseLink(u32),
    /// Resumes it.
    ResumeLink(u32),
    /// Sets the rate of catching up, in bytes a second.
    CatchUp(u64),
    /// Asks for the batch at an offset of a log. The reply is [`Reply::Batch`].
    FindBatch((u32, u16), Offset),
    /// Queues records for a task of forwarding.
    Backfill(backfill::Request),
    /// Asks how far this task's backfill is. The reply is [`Reply::Backfill`].
    BackfillProgress(String),
    /// Stores these entries, if any. The reply is [`Reply::Tokens`].
    Tokens(Vec<Grant>),
    /// Takes a step towards a new secret. The reply is [`Reply::Tokens`].
    NewSecret(NewSecret),
}

/// What a node says when it has taken an order.
#[derive(Debug)]
pub enum Reply {
    /// Nothing more.
    Done,
    /// A line for the operator.
    Text(String),
    /// What a new node needs.
    Invitation(Invitation),
    /// The node's list after the order.
    List(MemberList),
    /// The epoch, tick and end of a batch, which no other batch shares.
    Batch(Option<(Epoch, Tick, Offset)>),
    /// How far a backfill is.
    Backfill(BackfillProgress),
    /// The node's tokens after the order.
    Tokens(TokenList),
}

/// What has come of an order.
pub type Outcome = Result<Reply, Failure>;

/// Orders, each with the node that gets it.
pub type Orders = Vec<(Recipient, Order)>;

/// The node that gets an order.
#[derive(Clone, Debug)]
pub struct Recipient {
    /// Its client address.
    pub address: String,
    /// The id of its cluster.
    pub cluster: u32,
    /// Its id.
    pub node: u32,
    /// Where its HTTP port listens, if its status has named one.
    pub admin: Option<String>,
}

impl Recipient {
    /// The node that has sent `status` from `address`.
    pub fn new(address: &str, status: &Status) -> Recipient {
        Recipient {
            address: address.to_owned(),
            cluster: status.cluster,
            node: status.node,
            admin: status.admin.as_ref().map(|it| it.address.clone()),
        }
    }

    pub(crate) fn of(member: &AskedNode) -> Recipient {
        let status = member.status.as_ref();
        Recipient::new(&member.address, status.expect("the member has answered"))
    }
}
