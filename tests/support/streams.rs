//! Clusters with a pool, and streams whose records name their stream.

use super::{Cluster, text, wait_until};
use millrace::blocking::{Producer, Reader, Streams};
use millrace::{
    Message, NewRecord, ProducerConfig, ReaderConfig, Retention, StreamInfo, StreamsConfig,
};
use std::collections::BTreeSet;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

/// A running set with one shard in `default`.
pub fn pooled(nodes: usize, pool: u16) -> Cluster {
    let cluster = Cluster::new(nodes).shards(1).pool(pool).started();
    cluster.wait_until_equal();
    cluster
}

/// The values that [`Cluster::fill`] appends.
pub fn values(stream: &StreamInfo, numbers: Range<u64>) -> BTreeSet<String> {
    numbers.map(|it| format!("{} {it}", stream.id)).collect()
}

pub fn rest_of(reader: &mut Reader) -> Vec<Message> {
    std::iter::from_fn(|| reader.next_record().unwrap()).collect()
}

impl Cluster {
    pub fn pool(self, logs: u16) -> Cluster {
        self.with(&format!("cluster.stream_shards = {logs}"))
    }

    #[track_caller]
    pub fn streams(&self) -> Streams {
        let config = StreamsConfig::new().credentials(self.credentials());
        Streams::connect(self.addresses(), &config).unwrap()
    }

    #[track_caller]
    pub fn create(&self, name: &str, shards: u16) -> StreamInfo {
        self.streams()
            .create(name, shards, Retention::new())
            .unwrap()
    }

    #[track_caller]
    pub fn producer_of(&self, stream: &str) -> Producer {
        Producer::connect(self.addresses(), &ProducerConfig::new().stream(stream)).unwrap()
    }

    #[track_caller]
    pub fn reader(&self, config: ReaderConfig) -> Reader {
        Reader::connect(self.addresses(), &config).unwrap()
    }

    /// Each value is also its key.
    #[track_caller]
    pub fn fill(&self, stream: &StreamInfo, numbers: Range<u64>) {
        let producer = self.producer_of(&stream.name);
        let records = values(stream, numbers)
            .into_iter()
            .map(|it| NewRecord::new(it.clone()).key(it));
        producer
            .send_many(&Vec::from_iter(records))
            .unwrap()
            .wait()
            .unwrap();
    }

    #[track_caller]
    pub fn fill_mib(&self, stream: &str, mib: usize) {
        let producer = self.producer_of(stream);
        (0..mib * 32).for_each(|_| drop(producer.send(NewRecord::new(vec![1; 32 << 10])).unwrap()));
        producer.finish().unwrap();
    }

    /// Reads on from a cursor, expects exactly these records, and commits.
    #[track_caller]
    pub fn assert_reads(&self, stream: &StreamInfo, cursor: &str, numbers: Range<u64>) {
        let config = ReaderConfig::all()
            .stream(&stream.name)
            .cursor(cursor)
            .confirmed();
        let mut reader = self.reader(config);
        let mut found = Vec::from_iter(rest_of(&mut reader).iter().map(|it| text(&it.value)));
        found.sort();
        assert_eq!(found, Vec::from_iter(values(stream, numbers)));
        reader.commit().unwrap();
    }

    /// The space that the catalog and the pool take on a node's disk.
    pub fn pool_bytes(&self, node: usize) -> u64 {
        let list = |path| std::fs::read_dir(path).unwrap().flatten();
        let number = |name: &str| name.split_once('-')?.1.parse().ok();
        let logs = list(self.data(node))
            .filter(|it| number(it.file_name().to_str().unwrap()) >= Some(self.shards));
        let files = logs
            .flat_map(|it| list(it.path()))
            .flat_map(|it| it.metadata());
        files.map(|it| 512 * it.blocks()).sum()
    }

    /// Waits until each node's tags are exactly those of the table.
    #[track_caller]
    pub fn wait_until_tags_agree(&self) {
        let mut listed = BTreeSet::new();
        for stream in &self.streams().list().unwrap()[1..] {
            assert!(!stream.is_deleting, "{stream:?}");
            let each = stream.logs.iter().flatten().enumerate();
            listed.extend(each.map(|(shard, log)| format!("{log} {:?} {shard}", stream.name)));
        }
        let tagged = |node| {
            let used = self
                .logs(node)
                .into_iter()
                .filter(|it| it["stream"].is_object());
            BTreeSet::from_iter(used.map(|it| {
                format!(
                    "{} {} {}",
                    it["shard"], it["stream"]["name"], it["stream"]["shard"]
                )
            }))
        };
        wait_until(&format!("the tags are {listed:?}"), || {
            self.running()
                .into_iter()
                .all(|node| tagged(node) == listed)
        });
    }
}
