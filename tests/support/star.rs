//! The commands that join clusters into a star, and records that show where they belong.
//!
//! Cluster 1 is the founder. Each record holds its shard and the offset that it should get, so a
//! read reveals lost, doubled and misplaced records.

use super::wire::{Answer, Wire};
use super::{Cluster, finish, millrace, succeeds, text, wait_until};
use millrace::client::NewRecord;
use millrace::client::driver::blocking::{Producer, Reader};
use millrace::client::driver::{Message, ProducerConfig, ReaderConfig};
use millrace::types::{Level, LogId, OriginId, ShardId};
use millrace::wire::body::{Append, Body};
use millrace::wire::record::{BatchBuilder, Record};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::process::Command;

/// The log of shard 0.
pub const LOG: LogId = LogId {
    origin: OriginId(1),
    shard: ShardId(0),
};

// Commands.
impl Cluster {
    /// A cluster with small segments, for a star. It does not run yet.
    pub fn of_star(id: u32, nodes: usize, shards: u16) -> Cluster {
        Cluster::new(nodes).for_star(id, shards)
    }

    /// Gives the cluster an id, its shards and small segments.
    pub fn for_star(mut self, id: u32, shards: u16) -> Cluster {
        self.id = id;
        self.shards(shards).with(
            "log = { segment_bytes = 1048576, max_block_bytes = 65536 }
             link.retry_backoff_ms = 100",
        )
    }

    /// [`Cluster::secondary`] on hand-written files, with this cluster's secrets and pool.
    pub fn secondary_by_hand(&self, id: u32, nodes: usize) -> Cluster {
        let mut secondary = Cluster::by_hand(nodes).for_star(id, self.shards);
        secondary.join = self.addresses();
        secondary.secrets = self.secrets.clone();
        if let Some(pool) = self.setting("cluster.stream_shards") {
            secondary.set(&format!("cluster.stream_shards = {pool}"));
        }
        secondary
    }

    /// Starts all nodes and finalizes them, as a founder needs it.
    pub fn founded(mut self) -> Cluster {
        self.start_all();
        self.finalize();
        self
    }

    pub fn finalize(&self) {
        self.wait("open logs", |shard| shard["open"] == true);
        wait_until("finalize", || {
            finish(self.command("finalize --yes")).status.success()
        });
    }

    /// The command that gives this primary exactly these secondaries.
    pub fn apply_command(&self, secondaries: &[&Cluster]) -> Command {
        let mut lines = format!("primary = {}\n", self.id);
        for cluster in [self].iter().chain(secondaries) {
            let (id, from, nodes) = (cluster.id, cluster.from, cluster.node_list(1));
            lines += &format!("[[clusters]]\nid = {id}\nfrom = {from:?}\nnodes = {nodes}\n");
        }
        let path = self.file("star.toml");
        fs::write(&path, lines).unwrap();
        let mut command = self.operator();
        command.args(["star", "apply", "--yes"]).arg(path);
        command
    }

    pub fn apply(&self, secondaries: &[&Cluster]) {
        succeeds(self.apply_command(secondaries));
        secondaries.iter().for_each(|it| it.wait_level_with(self));
    }

    pub fn switch_to(&self, other: &Cluster) {
        other.wait("a mirror that may vote", |shard| {
            shard["star"]["can_vote"] == true && mirror(shard)["state"] == "replicating"
        });
        succeeds(self.command(&format!("star switch {} --yes", other.id)));
    }

    pub fn promote(&self) {
        self.wait("a mirror without a primary", |shard| {
            matches!(
                mirror(shard)["state"].as_str(),
                Some("no_source" | "removed")
            )
        });
        succeeds(self.command("star promote --force --yes"));
    }

    /// Rejoins node 1, and dumps its tail to the file `dump`.
    pub fn rejoin_command(&self, primary: &Cluster) -> Command {
        let mut command = self.command_on(1, "star rejoin --yes");
        command.args(["--node", &primary.address(1), "--dump"]);
        command.arg(self.file("dump"));
        command
    }
}

// Status and records.
impl Cluster {
    /// The status of shard 0 on node 1.
    pub fn shard(&self) -> Value {
        self.status(1)["shards"][0].take()
    }

    pub fn all_shards(&self) -> Vec<Value> {
        let of = |node: usize| {
            let status = self.status(node);
            (0..usize::from(self.shards)).map(move |shard| status["shards"][shard].clone())
        };
        self.running().into_iter().flat_map(of).collect()
    }

    /// Waits until the condition holds for every shard of every running node.
    #[track_caller]
    pub fn wait(&self, what: &str, holds: impl Fn(&Value) -> bool) {
        let what = format!("{what} in cluster {}", self.id);
        wait_until(&what, || self.all_shards().iter().all(&holds));
    }

    #[track_caller]
    pub fn wait_state(&self, state: &str) {
        self.wait(state, |shard| mirror(shard)["state"] == state);
    }

    /// Waits until every mirror has all blocks of the primary, and reports no lag.
    #[track_caller]
    pub fn wait_level_with(&self, primary: &Cluster) {
        wait_until(&format!("lag 0 in cluster {}", self.id), || {
            let sources = primary.all_shards();
            self.all_shards().iter().all(|shard| {
                let mut same = sources.iter().filter(|it| it["shard"] == shard["shard"]);
                same.all(|it| it["log_end"] == shard["high_watermark"])
                    && mirror(shard)["state"] == "replicating"
                    && mirror(shard)["lag_records"] == 0
            })
        });
    }

    pub fn producer(&self) -> Producer {
        Producer::connect(self.addresses(), &ProducerConfig::new()).unwrap()
    }

    /// Appends the records with these offsets to every shard.
    #[track_caller]
    pub fn append(&self, offsets: Range<u64>) {
        let producer = self.producer();
        for shard in 0..self.shards {
            let send = |offset| (offset, producer.send(record(shard, offset)).unwrap());
            let sent: Vec<_> = offsets.clone().map(send).collect();
            for (offset, pending) in sent {
                assert_eq!(pending.wait().unwrap().offset.0, offset);
            }
        }
    }

    /// Sends one request for shard 0 to node 1, without retries or redirects.
    pub fn ask(&self, body: impl Into<Body>, payload: &[u8]) -> Answer {
        let mut wire = Wire::open(&self.address(1));
        wire.send(&body.into().encode(1, LOG, payload.len()));
        wire.send(payload);
        wire.next().expect("the node answers")
    }

    /// The name of the answer to one append at the weakest level.
    pub fn try_append(&self) -> &'static str {
        let mut batch = BatchBuilder::new();
        batch.push(&Record::new(1, b"stray"));
        let append = Append {
            level: Level::Local.number(),
            timeout_ms: 10_000,
        };
        self.ask(append, &batch.finish()).name()
    }

    /// Waits until `status` warns of records that have left this log, and runs the commands that it
    /// prints. Returns the values by offset.
    #[track_caller]
    pub fn dump_kept(&self, log: &str) -> BTreeMap<u64, String> {
        let mut commands = Vec::new();
        wait_until("`status` names a folder", || {
            let said = text(&finish(self.command("status")).stdout);
            let printed = said
                .split('`')
                .filter_map(|it| it.strip_prefix("millrace dump "));
            commands = Vec::from_iter(
                printed
                    .filter(|it| it.contains(&format!("/{log}-kept")))
                    .map(str::to_owned),
            );
            !commands.is_empty()
        });
        let mut records = BTreeMap::new();
        for folder in commands {
            let mut command = millrace();
            command.args(["dump", folder.trim_matches('\'')]);
            for line in succeeds(command).lines() {
                let record: Value = serde_json::from_str(line).unwrap();
                records.insert(
                    record["offset"].as_u64().unwrap(),
                    record["value"].as_str().unwrap().to_owned(),
                );
            }
        }
        records
    }

    /// All records of a shard on one node.
    pub fn read(&self, node: usize, shard: u16) -> Vec<Message> {
        let config = ReaderConfig::new(shard).at_seed();
        let config = config.level(millrace::ReadLevel::Committed);
        let mut reader = Reader::connect([self.address(node)], &config).unwrap();
        std::iter::from_fn(|| reader.next_record().unwrap()).collect()
    }

    /// Waits for the last record. Then every shard of every node must hold exactly these records.
    #[track_caller]
    pub fn assert_holds(&self, offsets: Range<u64>) {
        self.wait("the last record", |shard| {
            shard["committed_offset"] == offsets.end
        });
        for node in self.running() {
            for shard in 0..self.shards {
                let found = self.read(node, shard);
                assert_eq!(found.len() as u64, offsets.end - offsets.start);
                for (found, offset) in found.iter().zip(offsets.clone()) {
                    assert_eq!(
                        (found.offset.0, text(&found.value)),
                        (offset, value(shard, offset))
                    );
                }
            }
        }
    }
}

/// A running star of single nodes. The first cluster is the primary.
pub fn star<const N: usize>(shards: u16) -> [Cluster; N] {
    star_around(Cluster::of_star(1, 1, shards))
}

/// The same on hand-written files: a test can pose as a node, and an emptied founder founds again.
pub fn plain_star<const N: usize>(shards: u16) -> [Cluster; N] {
    star_around(Cluster::by_hand(1).for_star(1, shards))
}

fn star_around<const N: usize>(primary: Cluster) -> [Cluster; N] {
    let mut all = vec![primary.founded()];
    for id in 2..=N as u32 {
        all.push(all[0].secondary(id, 1).started());
    }
    all[0].apply(&all[1..].iter().collect::<Vec<_>>());
    std::array::from_fn(|_| all.remove(0))
}

pub fn mirror(shard: &Value) -> &Value {
    &shard["star"]["mirror"]
}

/// About a thousand values fill a segment.
pub fn value(shard: u16, offset: u64) -> String {
    format!("<{shard}:{offset}>{}", ".".repeat(1000))
}

pub fn record(shard: u16, offset: u64) -> NewRecord {
    NewRecord::new(value(shard, offset)).shard(shard)
}
