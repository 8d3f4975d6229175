//! The settings of one log.
//!
//! The runtime fills them in from the configuration file. The defaults are in `limits.rs`.

use crate::replica;
use crate::star;
use crate::wal::config::Config as WalConfig;
use millrace_wire::body::CreditLimits;
use millrace_wire::capability::Capabilities;
use millrace_wire::limits;
use millrace_wire::membership::roster::ClusterNodes;
use millrace_wire::types::{LogId, NodeId};

/// Settings of a shard.
#[derive(Clone, Debug)]
pub struct LogSettings {
    /// This node.
    pub node: NodeId,
    /// The configured leader: the only candidate, or the preferred one if the set holds elections.
    pub leader: NodeId,
    /// Whether three or more voters elect their leader. Not in a mesh, or with a fixed leader.
    pub electing: bool,
    /// Seed for this node's random election timeouts.
    pub seed: u64,
    /// No epoch up to this one is opened. The simulator raises it to begin near a limit.
    pub skipped_epochs: u32,
    /// Whether this is a mesh log: its origin always leads, and a conflict never truncates it.
    pub mesh: bool,
    /// The WAL's settings, with the log and the members.
    pub wal: WalConfig,
    /// The turns for elections, which the logs of one core share.
    pub turns: replica::CoreTurns,
    /// Settings of its links.
    pub link: LinkConfig,
    /// The operator confirms that a blank disk means a new member, not lost data.
    pub new_member: bool,
    /// The nodes of the member list. Without them, `leader` and the members are a fixed roster.
    pub cluster_nodes: Option<ClusterNodes>,
    /// The formats that the cluster has switched on.
    pub finalized: Capabilities,
    /// How the log finds the other clusters of a star.
    pub star: star::Config,
}

/// Settings of the links of a shard. Times in microseconds.
#[derive(Clone, Copy, Debug)]
pub struct LinkConfig {
    /// Credit that a receiver grants, in records.
    pub initial_credit: u64,
    /// Credit that a receiver grants, in bytes.
    pub initial_credit_bytes: u64,
    /// Limit on a follower's catch-up rate, in bytes per second; 0 for no limit.
    pub catch_up_bytes_per_s: u64,
    /// Silence after which a link counts as disconnected.
    pub rpc_timeout_us: u64,
    /// Longest time between two attempts to connect.
    pub retry_backoff_us: u64,
    /// Time between two heartbeats.
    pub heartbeat_us: u64,
    /// How long the first election of a new log is put off.
    pub first_election_us: u64,
    /// How long a starting leader waits for all members before a majority is enough.
    pub gather_us: u64,
    /// How long a bare majority waits for the other voters after a loss of power.
    pub crash_wait_us: u64,
    /// A member starts an election after one to two times this long without a leader.
    pub election_timeout_us: u64,
    /// How long the preferred leader must have been caught up before it is handed the leadership.
    pub handover_us: u64,
    /// Upper limit of that wait, which grows each time the preferred leader loses its leadership.
    pub handover_most_us: u64,
    /// Age of a disk operation above which this node does not lead.
    pub disk_hangs_us: u64,
}

impl Default for LinkConfig {
    fn default() -> LinkConfig {
        LinkConfig {
            initial_credit: limits::INITIAL_CREDIT,
            initial_credit_bytes: limits::INITIAL_CREDIT_BYTES,
            catch_up_bytes_per_s: limits::CATCH_UP_BYTES_PER_S,
            rpc_timeout_us: limits::RPC_TIMEOUT_MS * 1000,
            retry_backoff_us: limits::RETRY_BACKOFF_MS * 1000,
            heartbeat_us: limits::HEARTBEAT_MS * 1000,
            first_election_us: 0,
            gather_us: limits::GATHER_MS * 1000,
            crash_wait_us: limits::CRASH_WAIT_S * 1_000_000,
            election_timeout_us: limits::ELECTION_TIMEOUT_MS * 1000,
            handover_us: limits::HANDOVER_MS * 1000,
            handover_most_us: limits::HANDOVER_MOST_MS * 1000,
            disk_hangs_us: limits::DISK_HANGS_MS * 1000,
        }
    }
}

impl LogSettings {
    /// A set's shard with every setting at its default.
    pub fn with_defaults(
        node: NodeId,
        leader: NodeId,
        log: LogId,
        members: Vec<NodeId>,
    ) -> LogSettings {
        LogSettings {
            node,
            leader,
            electing: false,
            seed: u64::from(node.0),
            skipped_epochs: 0,
            mesh: false,
            wal: WalConfig::with_defaults(log, members),
            turns: replica::CoreTurns::default(),
            link: LinkConfig::default(),
            new_member: false,
            cluster_nodes: None,
            finalized: Capabilities::HERE,
            star: star::Config {
                cluster: log.origin,
                ..star::Config::default()
            },
        }
    }

    /// The settings that `replica` needs.
    pub(super) fn replica(&self) -> replica::Config {
        let link = &self.link;
        replica::Config {
            log: self.wal.log,
            node: self.node,
            leader: self.leader,
            electing: self.electing && self.wal.members.len() >= 3,
            has_fixed_leader: !self.electing,
            voters: self.wal.members.clone(),
            halves: None,
            cluster_nodes: self.cluster_nodes.clone(),
            new_member: self.new_member,
            mesh: self.mesh,
            initial_credit: CreditLimits {
                records: link.initial_credit,
                bytes: link.initial_credit_bytes,
            },
            catch_up_bytes_per_s: link.catch_up_bytes_per_s,
            run_bytes: self.wal.max_block_bytes as u64,
            rpc_timeout_us: link.rpc_timeout_us,
            retry_backoff_us: link.retry_backoff_us,
            heartbeat_us: link.heartbeat_us,
            first_election_us: link.first_election_us,
            turns: self.turns.clone(),
            held_blocks: self.wal.held_blocks,
            gather_us: link.gather_us,
            crash_wait_us: link.crash_wait_us,
            election_timeout_us: link.election_timeout_us,
            handover_us: link.handover_us,
            handover_most_us: link.handover_most_us,
            seed: self.seed,
            skipped_epochs: self.skipped_epochs,
        }
    }
}
