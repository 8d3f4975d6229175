//! Everything that can be wrong, with its facts, its text and its fix.
//!
//! The probes, the page, the metric `problems` and the commands all show these problems, and judge
//! nothing themselves. A new problem is a row here, and the condition that finds it:
//!
//! | file | judges | shown by |
//! |---|---|---|
//! | `problems/node.rs` | a node itself | the probes, the page, the metric |
//! | `problems/budgets.rs` | what clients share | the probes, the page, the metric |
//! | `problems/peers.rs` | the others, as one node sees them | the page, the metric |
//! | `problems/redundancy.rs` | the copies of each shard | the page, the metric, `status` |
//! | `problems/cluster.rs` | the status of all nodes of a cluster | `millrace status` |
//! | `problems/holds.rs` | the retention of restored streams | `millrace status` |
//! | `problems/star.rs` | the status of all nodes of a star | `millrace star show` |

pub(crate) mod advice;
mod budgets;
pub mod cluster;
mod facts;
pub mod holds;
pub mod node;
mod peers;
pub mod redundancy;
pub mod star;

pub use facts::{Lacks, Lag, NewMachine, NodeFlag, Remedy, Shards, ShellWord, StarNode, Tally};

use super::Snapshot;
use crate::status_json::{LinkState, ReportedProblem, Severity, Status, Subject};
use facts::{counted, or, unless_empty};
use millrace_wire::code::Code;
use millrace_wire::limits;
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, LogId, NodeId};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Instant;

/// The fix for a node with a smaller pool.
pub(crate) const FOLLOW: &str = "wait a moment, because a node follows the others by itself; if \
                                 it does not, see its log, or upgrade it from version 0.4";

/// Declares [`Problem`]. A row has the name, the facts, the severity, the subject unless that is
/// the node, and the arguments of `format!` for the text and for the fix.
macro_rules! problems {
    (nodes { $($nodes:tt)* } commands { $($commands:tt)* }) => {
        problems!(@kinds $($nodes)*);
        problems!(@enum $($nodes)* $($commands)*);
    };
    (@kinds $($name:ident $facts:tt => $severity:ident $(about $subject:expr)?,
        text $text:tt $(, fix $fix:tt)?;)*
    ) => {
        const FOUND_BY_NODES: &[(&str, Severity)] =
            &[$((stringify!($name), Severity::$severity)),*];
    };
    (@enum $($name:ident { $($fact:ident: $type:ty),* $(,)? } => $severity:ident
        $(about $subject:expr)?, text $text:tt $(, fix $fix:tt)?;)*
    ) => {
        /// Something that is wrong. `Display` gives the text and the fix.
        #[derive(Clone, Debug, PartialEq)]
        #[allow(missing_docs, reason = "the text of a problem explains it and its facts")]
        pub enum Problem {
            $($name { $($fact: $type),* },)*
        }

        impl Problem {
            /// The problem as the status document has it.
            #[allow(unused_variables, reason = "a text need not name every fact")]
            pub fn report(&self) -> ReportedProblem {
                match self {
                    $(Problem::$name { $($fact),* } => ReportedProblem {
                        kind: snake_case(stringify!($name)),
                        severity: Severity::$severity,
                        subject: problems!(@or Subject::Node $(, Subject::from($subject))?),
                        text: format! $text,
                        fix: problems!(@or None $(, Some(format! $fix))?),
                    },)*
                }
            }
        }
    };
    (@or $default:expr) => { $default };
    (@or $default:expr, $given:expr) => { $given };
}

problems! {
    // What a node finds and reports. A kind's name is a JSON value and a label: never rename one.
    nodes {
        // The process.
        CoreStuck { core: usize, seconds: u64 } => Fatal,
            text("core {core} has not reported for {seconds} s");
        CoreStarting { core: usize } => Unready,
            text("core {core} has not reported yet");
        CoreSilent { core: usize, seconds: f64 } => Unready,
            text("core {core} has not reported for {seconds:.1} s");
        CoreStopping { core: usize } => Unready,
            text("core {core} is stopping");
        Starved { stall_ms: u64 } => Warning,
            text("the node keeps stalling, last for {stall_ms} ms, so appends and elections \
                  are slow"),
            fix("give it more CPU: look for a CPU quota, swapping, or other programs on its cores");
        DataGone {} => Unhealthy,
            text("{}", Message::DataGone.meaning()),
            fix("{}", Message::DataGone.fix());
        DataInMemory { node: u32, file_system: &'static str } => Warning,
            text("node {node} keeps its data on {file_system}, so a restart of its machine loses \
                  all its records"),
            fix("none for a test; else move node.data_dir to a disk, and remove node.allow_tmpfs");
        WaitsForCluster {} => Unready,
            text("this node has an empty data directory, and waits for a node with data"),
            fix("for a new cluster, start each node once with `millrace serve --new-cluster`; else \
                 mount its volume, start the other nodes, or restore a backup");
        MemberListLost { why: String } => Unhealthy,
            text("{why}");
        ShutOut {} => Unready,
            text("the cluster was recovered without this node, so it takes no appends"),
            fix("stop it, and keep its data directory, which may hold records that the cluster \
                 has lost; unless it was replaced, start it with an empty one");

        // TLS and the access rules.
        ClientsLockedOut { why: String } => Unready,
            text("{why}");
        SecurityFileUnusable { why: String } => Unhealthy,
            text("{why}");
        SecurityWarning { why: String } => Warning,
            text("{why}");

        // What clients share.
        SeatsTaken { core: usize, clients: usize } => Unhealthy,
            text("core {core} has reached its limit of {clients} clients, and refuses new readers"),
            fix("stop some clients, or raise node.max_clients and the limit of open files");
        AppendsWait { core: usize, producers: u64 } => Unhealthy,
            text("core {core} has no memory left for the batches of {}",
                 counted(*producers, "producer")),
            fix("let producers on slow lines send smaller batches; if the disk is the limit, \
                 append less");
        LogOverloaded { log: LogId } => Warning about log,
            text("log {log} answers clients `Overloaded`: too many requests wait, or readers do \
                  not take their answers"),
            fix("use fewer readers and producers on this shard, or raise node.memory_bytes");
        ProducersForgotten { log: LogId } => Warning about log,
            text("log {log} forgets its producers within {} s, so a failover leaves their appends \
                  with unknown outcomes", limits::PRODUCER_MEMORY_MS / 1000),
            fix("share one producer among the tasks of a program, or append through a gateway");
        StreamRefused { stream: String } => Unhealthy,
            text("the disk is nearly full, so stream {stream}, which has no limit, takes no \
                  records; the last space is kept for smaller streams and those with a limit"),
            fix("free space, use a larger disk, or let old records go with `millrace stream set \
                 {stream} --retention-bytes SIZE`");
        BucketBusy { budget: &'static str } => Warning about Subject::Bucket,
            text("the HTTP API refuses requests, because other clients hold all {budget}"),
            fix("let its clients make fewer requests at once");
        SlowLine { from: NodeId, to: u32, kbit_per_s: u64 } => Warning,
            text("the line from node {from} to node {to} is full at {kbit_per_s} kbit/s, so the \
                  shards that node {from} leads replicate slowly"),
            fix("repair the network of the node that all such lines name, or stop that node if \
                 the others are a majority");

        // A log's role.
        LogClosed { log: LogId, why: String } => Unready about log,
            text("log {log} is closed: {why}");
        LogRecovering { log: LogId } => Unready about log,
            text("log {log} is recovering");
        EpochOpening { log: LogId } => Unready about log,
            text("log {log} has no open epoch yet");
        EpochWaits { log: LogId, why: String } => Unready about log,
            text("log {log} has no open epoch: {why}");
        NoRoster { log: LogId } => Unready about log,
            text("log {log} has not heard which nodes hold it"),
            fix("start the other nodes, or add this one with `millrace node add`");

        // A leader.
        StarRefusesAppends { log: LogId, why: String } => Unready about log,
            text("log {log} refuses appends: {why}");
        CannotCommit { log: LogId, voters: Tally, remedy: Remedy } => Unhealthy about log,
            text("log {log} cannot commit: {voters} nodes take blocks, it needs {}",
                 voters.needed()),
            fix("{remedy}");
        LogAtLimit { log: LogId, bytes: u64, limit: u64 } => Unhealthy about log,
            text("log {log} refuses appends: it holds {bytes} bytes, and its limit is {limit}"),
            fix("{}", Code::RetentionFull.fix());
        WaitsForPacking { log: LogId, segments: u64 } => Unhealthy about log,
            text("log {log}: appends wait for packing, which is {segments} segment(s) behind"),
            fix("none during a catch-up; else send larger batches, or use a faster or larger disk");
        Diverged { log: LogId, peer: NodeId, block: BlockNo, here: NodeFlag, there: NodeFlag }
            => Unhealthy about log,
            text("log {log}: node {peer} holds other blocks at {block} or before"),
            fix("see `millrace diverge show{here}{there}`");

        // A follower.
        LeaderSilent { log: LogId, leader: NodeId, seconds: u64, there: NodeFlag }
            => Unready about log,
            text("log {log} follows node {leader}, which has not been heard for {seconds} s"),
            fix("start that node, or see `millrace status{there}`");
        LeaderRefuses { log: LogId, seconds: u64, why: String } => Unready about log,
            text("log {log} has no leader here for {seconds} s: {why}");
        NoLeader { log: LogId, seconds: u64 } => Unready about log,
            text("log {log} has no leader: none was heard for {seconds} s"),
            fix("start more nodes, as an election needs a majority; if a majority is up, read this \
                 node's log lines");
        DoubtWithoutLeader { log: LogId, doubt: String, remedy: String } => Unhealthy about log,
            text("log {log} has no leader, and {doubt}"),
            fix("{remedy}");
        Behind { log: LogId, lag: Lag, there: NodeFlag } => Unready about log,
            text("log {log} {lag}"),
            fix("see `millrace status{there}`");
        CatchingUp { log: LogId, lag: Lag } => Unready about log,
            text("log {log} {lag}: it is catching up");
        BehindPausedHere { log: LogId, lag: Lag, remedy: Remedy } => Unready about log,
            text("log {log} {lag}: the link was paused here"),
            fix("{remedy}");
        BehindPausedAtLeader { log: LogId, lag: Lag, remedy: Remedy } => Unready about log,
            text("log {log} {lag}: its leader was told to pause the link"),
            fix("{remedy}");
        BehindWithCause { log: LogId, lag: Lag, why: String } => Unready about log,
            text("log {log} {lag}: {why}");

        // A mirror.
        MirrorBehind { log: LogId, seconds: u64, here: NodeFlag } => Unready about log,
            text("log {log} is {seconds} s behind the primary, so reads here return old records"),
            fix("see `millrace star show{here}`");
        MirrorStopped { log: LogId, seconds: u64, state: &'static str, why: String }
            => Unready about log,
            text("log {log} has not mirrored for {seconds} s ({state}): {why}");
        MirrorStalled { log: LogId, seconds: u64, why: String, here: NodeFlag }
            => Unready about log,
            text("log {log} has not mirrored for {seconds} s (stalled): {why}"),
            fix("see `millrace star show{here}`");

        // A log's disk.
        Damaged {
            log: LogId, blocks: u64, first: BlockNo, seconds: u64, why: String, here: NodeFlag,
        } => Unhealthy about log,
            text("log {log} has {blocks} damaged blocks, first block {first}, for {seconds} s{}",
                 unless_empty(": ", why, "")),
            fix("if it lasts, start the other nodes, then `millrace scrub --repair{here}`");
        OnlyCopyDamaged { log: LogId, first: BlockNo } => Unhealthy about log,
            text("log {log} is damaged at block {first}, and no other node holds it; a read of \
                  that block closes the log"),
            fix("stop the node. Unless its log line `DamageFound` names the newest segment, \
                 replace that file with the one in a backup, and remove any .dense file of that \
                 name; else see what `millrace salvage --log {log}` can keep");
        ScrubOverdue { node: u32, seconds: u64 } => Warning,
            text("the scrub of node {node} has run for {seconds} s, longer than \
                  log.scrub_interval_s, so damage is found late"),
            fix("remove or raise log.scrub_bytes_per_s; if the disk is the limit, raise the \
                 interval");
        DiskHangs { log: LogId, seconds: u64 } => Unhealthy about log,
            text("log {log}: its disk has not finished an operation for {seconds} s, and nothing \
                  can be written meanwhile"),
            fix("see the kernel's log (dmesg); if it does not recover, stop this node and replace \
                 the disk");
        DiskFull { log: LogId } => Unhealthy about log,
            text("log {log} has no space: its disk is full and appends are refused"),
            fix("{}", Code::NoSpace.fix());
        RecordsKept { log: LogId, from: u64, end: u64, megabytes: u64, folder: ShellWord } =>
            Warning about log,
            text("offsets {from} up to {end} have left log {log}, and may be on no other node; \
                  {folder} keeps them ({megabytes} MB)"),
            fix("on that machine, `millrace dump {folder}` prints them, and `millrace append \
                 --format json` takes those lines; remove the folder once you have what you need");
        RecordsLost { log: LogId, from: u64, end: u64 } => Warning about log,
            text("log {log} has lost {} from offset {from} on, which no copy had intact; readers \
                  pass them", counted(end - from, "record")),
            fix("{}; this warning ends after a day, or when the node restarts",
                Message::RecordsLost.fix());

        // Compacted streams.
        CleaningOverdue { log: LogId, megabytes: u64, why: String } => Warning about log,
            text("the cleaning of log {log} is overdue, and it has grown to {megabytes} MB: {why}");
        KeysMissing { log: LogId, stream: String, shard: u16, start: u64 } => Unhealthy about log,
            text("log {log} lacks the keys before offset {start}, so its readers fail and it is \
                  not cleaned"),
            fix("restore a backup; or accept the loss, and append what `millrace read --stream \
                 {stream} --shard {shard} --from {start} --format json` prints to a new stream");

        // The Kafka port.
        KafkaRefuses { why: String } => Warning,
            text("the Kafka port has refused a client: {why}");
        KafkaGroupMissed { group: String, stream: String, shards: String, records: u64,
                           broker: String } => Warning,
            text("Kafka group {group} has missed {} of stream {stream}, which retention removed",
                 counted(*records, "record")),
            fix("its consumers go on as their auto.offset.reset says, and `latest` skips the kept \
                 records too. To read those, stop the consumers and run `kafka-consumer-groups \
                 --bootstrap-server {broker} --group {group} --topic {stream}:{shards} \
                 --reset-offsets --to-earliest --execute`; `--delete` removes an unused group");
        GroupNamedTwice { group: String, stream: String } => Warning,
            text("a Kafka group and a cursor of stream {stream} are both named {group}, but they \
                  share no offsets, so each reads every record"),
            fix("rename one of them, or move all its workers to one kind of client");

        // The bucket.
        BucketUnready { why: String } => Unready,
            text("the HTTP API of the bucket answers 503: {why}");
        BucketLacksStream { stream: String } => Warning about Subject::Bucket,
            text("stream {stream} does not exist, so nothing of it is indexed or forwarded"),
            fix("create it, or correct `stream` in [bucket] or [[forward]]");
        IndexClosed { why: String } => Unhealthy about Subject::Bucket,
            text("the index of the bucket is closed, and nothing is forwarded: {why}"),
            fix("see the node's log for why");
        IndexStuck { why: String } => Unhealthy about Subject::Bucket,
            text("{why}, so later records are not forwarded"),
            fix("see `millrace status`");
        RecordsLeftOut { why: String } => Unhealthy about Subject::Bucket,
            text("{why}");
        TaskLostRecords { task: String, records: u64, seconds: u64 }
            => Unhealthy about Subject::Bucket,
            text("task {task} has lost {records} records, the last {seconds} s ago"),
            fix("see `millrace forward list` for the cause; this line stays for an hour after a \
                 loss");
        TaskLossNear { task: String, pending: u64, remedy: Remedy }
            => Unhealthy about Subject::Bucket,
            text("task {task} has {pending} records pending, and retention will soon remove the \
                  oldest"),
            fix("{remedy}, or keep more (log.retention_bytes, log.retention_age_s)");

        // The others, as this node sees them.
        PeerNotConnected { peer: u32, lacks: Lacks, there: NodeFlag } => Elsewhere,
            text("node {peer} is not connected{lacks}"),
            fix("start it, or see in its log why it ended; then `millrace status{there}`");
        PeerPausedHere { peer: u32, lacks: Lacks, remedy: Remedy } => Elsewhere,
            text("this node’s links with node {peer} were paused by hand{lacks}"),
            fix("{remedy}");
        PeerPausedThere { peer: u32, lacks: Lacks, remedy: Remedy } => Elsewhere,
            text("node {peer} had its links with this node paused by hand{lacks}"),
            fix("{remedy}");
        PeerTakesNothing { peer: u32, lacks: Lacks, why: String } => Elsewhere,
            text("node {peer} takes no records: {why}{lacks}");
        SecondaryUnfed { cluster: u32, logs: u64, here: NodeFlag }
            => Elsewhere about Subject::Cluster { cluster: *cluster },
            text("cluster {cluster} does not mirror {} of this node", counted(*logs, "log")),
            fix("`millrace star show{here}` names the cause");
        SecondaryBehind { cluster: u32, records: u64, here: NodeFlag }
            => Elsewhere about Subject::Cluster { cluster: *cluster },
            text("cluster {cluster} lacks {}", counted(*records, "record")),
            fix("`millrace star show{here}` names the cause");
        CursorMissed { cursor: String, shard: String, records: u64 } => Elsewhere,
            text("cursor {cursor} of shard {shard} has missed {}", counted(*records, "record")),
            fix("set it to the log's start with `millrace cursor set`, or delete it");
        TaskWaits { task: String, state: LinkState, pending: u64, here: NodeFlag } => Elsewhere,
            text("task {task} is {} with {} pending",
                 state.to_string().replace('_', " "), counted(*pending, "record")),
            fix("`millrace forward list{here}` says why");

        // The copies of the shards.
        TooFewCopies { shards: Shards, held: usize, wanted: usize } => Elsewhere,
            text("{shards}: only {held} of {wanted} wanted copies exist, and no move adds any"),
            fix("repeat the `millrace node` or `millrace resize` command that was interrupted");
        NoCopyToSpare { shards: Shards } => Elsewhere,
            text("one more failure would stop {shards}"),
            fix("start the nodes that are down, or replace them");
        RackHoldsTooMuch { rack: String, shards: Shards } => Elsewhere,
            text("the failure of rack {rack} would stop {shards}"),
            fix("apply the file that `millrace resize` prints, or add nodes in other racks");
        MoveStuck { shards: Shards, node: u32, why: String } => Elsewhere,
            text("the move of {shards} to node {node} is stuck: {}", or(why, "no connection")),
            fix("repair that node, or run `millrace node remove {node}`");
    }

    // What a command finds in the status of many nodes. A text about a log omits the log's name, so
    // that logs with the same problem can share a line.
    commands {
        // The nodes of a cluster.
        Stranger { why: String } => Unhealthy,
            text("{why}");
        SecondCluster { address: String, cluster: u32 } => Unhealthy,
            text("{address} belongs to a second cluster with the id {cluster}: one of the two was \
                  restored, recovered, or founded anew on empty disks"),
            fix("after a restore or a recovery, stop the old nodes; else stop the newer cluster; \
                 keep the disks of what you stop, which alone hold its last records");
        OldClusterAnswers { address: String, node: u32, file: ShellWord } => Unhealthy,
            text("a node answers at {address}, where the cluster of this one's backup was, so \
                  clients may still append there"),
            fix("stop that node; if this is a drill, or the address has a new use, run `rm \
                 {file}` on node {node}");
        NodeShutOut { node: u32, address: String } => Unhealthy,
            text("node {node} at {address}: {}", Problem::ShutOut {});
        NodeWaitsToJoin { node: u32, address: String } => Unhealthy,
            text("node {node} is empty, and waits until its cluster accepts it"),
            fix("for a new node, run `millrace node add {address}` on a machine of the cluster; \
                 for a known one, start the others, or run `millrace node replace {node} \
                 {address}`; if all disks are lost, stop it, empty its data directory, and run \
                 `millrace restore --new-cluster --from BACKUP`");
        NodeEmpty { node: u32, address: String } => Unhealthy,
            text("node {node} has started with an empty data directory, and is not accepted yet"),
            fix("if its volume is not mounted, stop it and mount that; if its disk is lost and \
                 this lasts, run `millrace node replace {node} {address}`");
        NeededNodeEmpty { node: u32 } => Unhealthy,
            text("node {node} has started with an empty data directory, and shards need its disk"),
            fix("if its volume is not mounted, stop it and mount that; start the nodes that are \
                 down; if too many disks are lost, see `millrace recover`");
        NodeReplaced { node: u32 } => Unhealthy,
            text("node {node} runs from a disk that another one has replaced"),
            fix("stop it, move its data directory aside, and start it with an empty one");
        NeededNodeReplaced { node: u32 } => Unhealthy,
            text("node {node} runs from a disk that another one has replaced, and may hold the \
                  best copy of a stopped shard"),
            fix("do not empty it; start the nodes that are down, or see `millrace recover`");
        NodeRefuses { node: u32, why: String } => Unhealthy,
            text("node {node} runs, but cannot be asked: {why}");
        NodeUnreachable { node: u32, why: String } => Unhealthy,
            text("node {node} runs and other nodes are connected to it, but it does not answer \
                  here: {why}");
        NodeDown { node: u32, why: String, new: NewMachine } => Unhealthy,
            text("node {node} does not answer: {why}; if its machine is lost, {new}, and run \
                  `millrace node replace {node} HOST:PORT` (with a hand-written configuration, \
                  `millrace replace {node} --config FILE`)");
        NodeDownWithMost { node: u32, why: String } => Unhealthy,
            text("node {node} does not answer: {why}; if most machines are lost, see \
                  `millrace recover`");
        NodeStopping { node: u32 } => Unhealthy,
            text("node {node} is stopping");
        NodeListedAlone { node: u32, shards: usize } => Unhealthy,
            text("node {node} could not find its cluster again if it lost its disk"),
            fix("in its configuration, list all nodes in [[cluster.nodes]], and set cluster.join = \
                 true and cluster.shards = {shards}");
        NodeNearlyFull { node: u32 } => Unhealthy,
            text("the disk of node {node} is nearly full: free space, or use a larger disk");
        NodeWithoutRules { node: u32 } => Unhealthy,
            text("node {node} has no access rules, unlike other nodes, so anyone can use it: set \
                  access.file and restart it");
        NodeWithOtherRules { node: u32 } => Unhealthy,
            text("the access rules of node {node} differ from those of other nodes: compare them \
                  with `millrace token list --file FILE`, and copy the right access.file to every \
                  node");
        NodeReports { node: u32, problem: ReportedProblem } => Unhealthy,
            text("node {node}: {problem}");

        // A node's copy of a log.
        ReplicaClosed { log: LogId, node: u32, why: String } => Unhealthy about log,
            text("closed on node {node}: {}", or(why, "see the log of the node"));
        ReplicaRecovering { log: LogId, node: u32 } => Unhealthy about log,
            text("node {node} is still recovering after its start");
        ReplicaWaits { log: LogId, node: u32, why: String } => Unhealthy about log,
            text("node {node} {why}");
        ReplicaOpening { log: LogId, node: u32 } => Unhealthy about log,
            text("node {node} is opening its epoch");
        ReplicaInDoubt { log: LogId, node: u32, doubt: String, remedy: String }
            => Unhealthy about log,
            text("node {node} {doubt}"),
            fix("{remedy}");
        ReplicaDoesNotMirror { log: LogId, node: u32, why: String } => Unhealthy about log,
            text("node {node} does not mirror: {}", or(why, "-"));
        ReplicaRefuses { log: LogId, node: u32, why: String } => Unhealthy about log,
            text("node {node} refuses appends: {why}");
        ReplicaFull { log: LogId, node: u32 } => Unhealthy about log,
            text("the disk of node {node} is full, so it takes no records: {}",
                 Code::NoSpace.fix());
        ReplicaAtLimit { log: LogId, node: u32 } => Unhealthy about log,
            text("node {node} refuses appends: {}", Code::RetentionFull.text()),
            fix("{}", Code::RetentionFull.fix());
        ReplicaDamaged { log: LogId, node: u32, blocks: u64, why: String, there: NodeFlag }
            => Unhealthy about log,
            text("node {node} has {} that no repair has replaced yet{}: `millrace scrub \
                  --repair{there}` asks the other nodes again",
                 counted(*blocks, "damaged block"), unless_empty(" (", why, ")"));

        // A log's leader, and the links to its followers.
        TooFewReplicate { log: LogId, voters: Tally } => Unhealthy about log,
            text("nothing can be committed, so appends wait: {voters} nodes take its records, {} \
                  are needed", voters.needed());
        DamageStopsAppends { log: LogId, node: u32, block: u64 } => Unhealthy about log,
            text("appends wait, because block {block} is damaged on node {node}, and the others \
                  cannot catch up past it"),
            fix("start the nodes that are down; if none has the block, see `millrace recover`");
        LinkDiverged { log: LogId, from: u32, to: u32, leader: NodeFlag, follower: NodeFlag }
            => Unhealthy about log,
            text("nodes {from} and {to} hold different records: `millrace diverge \
                  show{leader}{follower}` shows the first difference");
        LinkPausedByHand { log: LogId, from: u32, to: u32, why: String, remedy: Remedy }
            => Unhealthy about log,
            text("replication from node {from} to node {to} is paused ({why}): {remedy} resumes \
                  it");
        LinkPaused { log: LogId, from: u32, to: u32, why: String } => Unhealthy about log,
            text("replication from node {from} to node {to} is paused ({})", or(why, "-"));
        LinkDown { log: LogId, from: u32, to: u32, why: String } => Unhealthy about log,
            text("node {from} has no connection to node {to}: {}", or(why, "-"));
        LinkLags { log: LogId, from: u32, to: u32 } => Unhealthy about log,
            text("node {to} lacks records that node {from} has; it is catching up, see the table");

        // A log without a leader.
        TooFewAnswer { log: LogId, voters: Tally } => Unhealthy about log,
            text("no leader, so appends fail: {voters} nodes answer, {} must run and reach each \
                  other; start the others, or if they are lost for good, see `millrace recover`",
                 voters.needed());
        VoterLostHistory { log: LogId } => Unhealthy about log,
            text("no leader, so appends fail: a node with damage may not vote until it has caught \
                  up; start the nodes that do not answer, or if they are lost for good, see \
                  `millrace recover`");
        AllCopiesEmpty { log: LogId, nodes: String } => Unhealthy about log,
            text("no leader, so appends fail: all copies are empty (on {nodes})"),
            fix("if the cluster is not just starting, see `millrace recover`, which prints the \
                 --shard for `millrace restore`");
        MostCopiesEmpty { log: LogId, nodes: String } => Unhealthy about log,
            text("no leader, so appends fail: too many copies are empty (on {nodes})"),
            fix("see `millrace recover`; records that only the empty ones had are lost");
        LeaderlessAfterResize { log: LogId } => Unhealthy about log,
            text("no leader, so appends fail; if this persists, read the nodes' log lines: all \
                  nodes of a new cluster must run, with the same cluster.copies; after lost disks, \
                  see `millrace recover`");
        LeaderlessWhileStarved { log: LogId } => Unhealthy about log,
            text("no leader yet, because nodes keep stalling"),
            fix("give them more CPU; the election goes on, and no record is at risk");
        Leaderless { log: LogId } => Unhealthy about log,
            text("no leader, so appends fail; an election takes a few seconds: if this persists, \
                  read the nodes' log lines, and see `millrace recover`");

        // Warnings about a cluster.
        NodeWarns { node: u32, why: String } => Warning,
            text("{why}");
        OtherTokens { node: StarNode } => Warning,
            text("{node} has other tokens than this node, and may accept a revoked one"),
            fix("none if a token was just changed; else let the nodes reach each other, and see \
                 `millrace token list`");
        OtherAccessFile { node: StarNode } => Warning,
            text("{node} has other clients or rights in its access.file than this node"),
            fix("copy that file, or use `millrace token` without --file, which reaches all sites");
        NodeWithOtherSettings { node: u32, differences: String } => Warning,
            text("node {node} differs from other nodes: {differences}"),
            fix("give all nodes the same values; until then, the larger limits decide what is \
                 trimmed");
        NodeWithoutKafka { node: u32 } => Warning,
            text("node {node} has no Kafka port, but other nodes do: Kafka's clients cannot use \
                  the shards that it leads"),
            fix("set kafka.listen on node {node}, and restart it");
        NodeTaskWaits { node: u32, task: String, state: LinkState, pending: u64, there: NodeFlag }
            => Warning,
            text("task {task} of node {node} is {state} with {pending} records pending: `millrace \
                  forward list{there}` says why");
        DoubtEnding { node: u32, shard: String, doubt: String } => Warning,
            text("node {node} {doubt}, in shard {shard}; it is catching up");
        ShardNearLimit { shard: String, percent: u64 } => Warning,
            text("shard {shard} has reached {percent} percent of its limit, at which it refuses \
                  appends"),
            fix("{}", Code::RetentionFull.fix());
        PoolWaits { logs: usize } => Warning,
            text("{logs} new shards for streams have no leader yet, because they need every \
                  node once"),
            fix("none if a stream was just created; else start all nodes, in a star also those \
                 of the primary");
        StreamListMissing {} => Unhealthy,
            text("this cluster lacks the list of streams, so clients can open only `default`"),
            fix("run `millrace stream repair`");
        StreamTrimsEarly { shards: String, kept: String, listed: String } => Unhealthy,
            text("{shards}: the limit in force is {kept}, but the list of streams says {listed}"),
            fix("run `millrace stream repair`, which keeps the larger limits");
        StreamKeepsMore { shards: String, kept: String, listed: String } => Warning,
            text("{shards}: {kept} is kept, but the list of streams says {listed}"),
            fix("run `millrace stream repair`, which keeps the larger limits, or repeat the \
                 command that lowered them");
        StreamHalfDone { shards: String } => Warning,
            text("{shards}: the list of streams has a create or a change that the log lacks"),
            fix("run `millrace stream repair`");
        StreamUnlisted { shards: String } => Warning,
            text("{shards}: the log has a stream or a retention that the list of streams lacks"),
            fix("run `millrace stream repair`");
        RetentionOnHold { stream: String, leader: NodeFlag } => Warning,
            text("stream {stream} was restored and trims nothing, so it can fill the disk"),
            fix("check its limits and marked cursors, then run `millrace cursor delete {} \
                 --stream {stream} --all{leader}`", millrace_engine::shard::restored::HOLD);
        StreamsNotCompared { why: String } => Warning,
            text("the limits in force may differ from the list of streams: {why}");
        ShardCursorMissed { cursor: String, shard: String, records: u64, flags: String }
            => Warning,
            text("cursor {cursor} of shard {shard} has missed {records} records, which retention \
                  removed"),
            fix("`millrace cursor set {cursor}{flags} --from start` goes on without them, and \
                 `cursor delete` removes an unused cursor");

        // The nodes of a star.
        StarNodeDown { node: StarNode, why: String } => Unhealthy,
            text("{node} does not answer: {why}");
        StarNodeRefuses { node: StarNode, why: String } => Unhealthy,
            text("{node} runs, but cannot be asked: {why}");
        StarNodeReports { node: StarNode, problem: ReportedProblem } => Unhealthy,
            text("{node}: {problem}");
        StarPoolSmaller { node: StarNode, logs: u16 } => Unhealthy,
            text("{node} lacks {logs} of the shards for streams, so it has no copy of them"),
            fix("{FOLLOW}");
        StarLogStarting { node: StarNode, shards: Shards } => Unhealthy,
            text("{node}, {shards}: it has not reported yet");
        StarLogOutside { node: StarNode, shards: Shards } => Unhealthy,
            text("{node}, {shards}: it knows of no star"),
            fix("if this persists, set star.join and star.origin there");
        StarLogStopped { node: StarNode, shards: Shards, why: String } => Unhealthy,
            text("{node}, {shards}: {why}");
        StarLogCannotVote { node: StarNode, shards: Shards } => Unhealthy,
            text("{node}, {shards}: it cannot vote yet"),
            fix("start all nodes of its cluster, and let it catch up");
        PrimaryLostStar {} => Unhealthy,
            text("{}", millrace_engine::star::change::OrderError::LostStar);
        PrimaryLeaderless { cluster: u32, shard: u16 } => Unhealthy,
            text("shard {shard} has no leader with the current topology in the primary, cluster \
                  {cluster}"),
            fix("run `millrace status` there, and start a majority of its nodes; if it is lost, \
                 stop all its nodes, and run `millrace star promote --force` on a secondary");
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report().fmt(f)
    }
}

/// Everything that a node finds at `now`: first about itself, then about the others.
pub fn of_node(snapshot: &Snapshot, now: Instant) -> Vec<Problem> {
    let mut found = node::find(snapshot, now);
    found.extend(budgets::find(snapshot, now));
    found.extend(peers::find(&snapshot.status));
    found
}

/// A node's problems as it reports them. They name streams, and one stands for all unused logs.
pub fn by_stream(found: &[Problem], status: &Status) -> Vec<ReportedProblem> {
    let mut of_unused = BTreeSet::new();
    let named = |mut report: ReportedProblem| {
        if let Subject::Log { origin, shard } = report.subject
            && let Some(log) = status.log((origin, shard)).filter(|it| it.kind.is_some())
            // Only its folder names a log that could not be read.
            && (log.failed.is_empty() || !log.is_light())
        {
            let name = if log.is_catalog() {
                "the list of streams".to_owned()
            } else if log.stream.is_some() {
                format!("shard {}", log.name())
            }
            // A warning may name a folder of its own.
            else if of_unused.insert(report.kind.clone()) || report.severity == Severity::Warning
            {
                "a free shard".to_owned()
            } else {
                return None;
            };
            report.text = report
                .text
                .replacen(&format!("log {origin}-{shard}"), &name, 1);
        }
        Some(report)
    };
    found
        .iter()
        .map(Problem::report)
        .filter_map(named)
        .collect()
}

/// The kind and the severity of every problem that a node can find.
pub fn kinds_of_nodes() -> impl Iterator<Item = (String, Severity)> {
    let all = FOUND_BY_NODES.iter();
    all.map(|(name, severity)| (snake_case(name), *severity))
}

impl From<&LogId> for Subject {
    fn from(log: &LogId) -> Subject {
        Subject::Log {
            origin: log.origin.0,
            shard: log.shard.0,
        }
    }
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}
