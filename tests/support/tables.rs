//! Compacted streams of one shard, with the values that a reader must end with.

use super::streams::rest_of;
use super::{Cluster, text, wait_until};
use millrace::{NewRecord, ReaderConfig, Retention};
use std::collections::BTreeMap;
use std::ops::Range;

/// A running set whose small segments let cleanings begin at 2 MiB.
pub fn compacting(nodes: usize) -> Cluster {
    small(Cluster::new(nodes)).started()
}

pub fn small(cluster: Cluster) -> Cluster {
    let cluster = cluster.shards(1).pool(2);
    cluster.with(
        "log.segment_bytes = 1048576\nlog.max_block_bytes = 131072\nlink.max_batch_bytes = 65536",
    )
}

/// Restarts with larger segments, so that no further cleaning is due.
pub fn stop_cleaning(cluster: &mut Cluster) {
    cluster.stop_all();
    cluster.set("log.segment_bytes = 33554432");
    cluster.start_all();
    cluster.wait_until_led();
}

pub struct Table {
    pub stream: String,
    pub values: BTreeMap<String, String>,
    writes: u64,
}

impl Table {
    pub fn new(stream: &str) -> Table {
        Table {
            stream: stream.to_owned(),
            values: BTreeMap::new(),
            writes: 0,
        }
    }

    pub fn create(cluster: &Cluster, stream: &str) -> Table {
        let compacted = Retention::new().compacted();
        cluster.streams().create(stream, 1, compacted).unwrap();
        Table::new(stream)
    }

    /// Gives each of these keys a new value of 400 bytes.
    #[track_caller]
    pub fn write(&mut self, cluster: &Cluster, keys: impl IntoIterator<Item = u64>) {
        let producer = cluster.producer_of(&self.stream);
        for key in keys {
            self.writes += 1;
            let noise = |it: u64| (self.writes * 25 + it).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            let value = String::from_iter((0..25).map(|it| format!("{:016x}", noise(it))));
            drop(
                producer
                    .send(NewRecord::new(&*value).key(key.to_string()))
                    .unwrap(),
            );
            self.values.insert(key.to_string(), value);
        }
        producer.finish().unwrap();
    }

    /// The status of the stream's log at its leader.
    pub fn log(&self, cluster: &Cluster) -> Option<serde_json::Value> {
        let mut logs = cluster
            .running()
            .into_iter()
            .flat_map(|it| cluster.logs(it));
        logs.find(|it| it["stream"]["name"] == *self.stream && it["role"] == "leader")
    }

    /// Overwrites these keys until the log has been trimmed so many times.
    #[track_caller]
    pub fn write_until_cleaned(&mut self, cluster: &Cluster, keys: Range<u64>, times: usize) {
        let start = |table: &Table| {
            table
                .log(cluster)
                .map(|it| it["log_start"].as_u64().unwrap())
        };
        for _ in 0..times {
            wait_until("a leader", || start(self).is_some());
            let before = start(self);
            wait_until("a cleaning", || {
                self.write(cluster, keys.clone().cycle().take(500));
                start(self) > before
            });
        }
    }

    /// A new reader ends with exactly the newest values.
    #[track_caller]
    pub fn assert_read(&self, cluster: &Cluster) {
        let config = ReaderConfig::all().stream(&self.stream).to_current_end();
        let mut found = BTreeMap::new();
        for record in rest_of(&mut cluster.reader(config)) {
            match record.is_delete() {
                true => found.remove(&text(&record.key)),
                false => found.insert(text(&record.key), text(&record.value)),
            };
        }
        let wrong = self
            .values
            .iter()
            .find(|(key, it)| found.get(*key) != Some(it));
        assert_eq!((wrong, found.len()), (None, self.values.len()));
    }

    /// Appends a batch as it is.
    pub fn append_raw(&self, cluster: &Cluster, batch: &[u8]) {
        let append = millrace::wire::body::Append {
            level: millrace::types::Level::Quorum.number(),
            timeout_ms: 10_000,
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.unwrap().block_on(async {
            let config = millrace::CursorsConfig::new().stream(&self.stream);
            let cursors = millrace::Cursors::connect(cluster.addresses(), &config).await;
            let (cursors, batch) = (cursors.unwrap(), batch.to_vec().into());
            cursors.request(0, append.into(), batch).await.unwrap();
        });
    }
}
