//! Creates, uses and deletes streams during a chaos run, round after round.
//!
//! In a round, the operator creates a stream, a producer fills it and workers of one group read it.
//! Each value names its stream's id. A round that meets an error is given up, and the next one
//! deletes its stream.

use std::collections::BTreeSet;
use std::ops::Range;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use loadgen::random::Random;
use millrace_client::NewRecord;
use millrace_client::driver::blocking::{Cursors, Producer, Reader, Streams};
use millrace_client::driver::{
    ClientError, CursorsConfig, ProducerConfig, ReaderConfig, Retention, StreamInfo, StreamsConfig,
};

use super::load::Setting;

/// The logs of the pool that native clients may take.
pub const POOL: u16 = 3;
const NAMES: [&str; 2] = ["a", "b"];
const RECORDS: u64 = 300;
const GROUP: &str = "workers";
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(300);

/// What the rounds have found.
#[derive(Debug, Default)]
pub struct Tenants {
    creates: u64,
    deletes: u64,
    /// Rounds in which the group has committed everything.
    finished: u64,
    /// When it first saw that the load is over.
    over_at: Option<Instant>,
    foreign: Vec<String>,
    /// Acknowledged records that the group has skipped, with the time of their round.
    skipped: Vec<(Range<u64>, String)>,
}

impl Tenants {
    /// Runs rounds until the load is over.
    pub fn start(setting: Setting) -> JoinHandle<Tenants> {
        let config = StreamsConfig::new().timeout(PATIENCE);
        thread::spawn(move || {
            let (mut found, mut random) = (Tenants::default(), Random::new(setting.seed));
            while found.goes_on(&setting) {
                let _ = found.round(&setting, &config, &mut random);
                thread::sleep(PAUSE);
            }
            found
        })
    }

    /// Faults may spoil every round of a short run. Then one must finish in the healed cluster.
    fn goes_on(&mut self, setting: &Setting) -> bool {
        !setting.is_over()
            || self.finished == 0
                && self.over_at.get_or_insert_with(Instant::now).elapsed() < 6 * PATIENCE
    }

    /// A line for the report. A round may lose records if a forced promotion falls into it.
    pub fn judge(self, promoted_us: Option<u64>, failures: &mut Vec<String>) -> String {
        let Tenants {
            creates,
            deletes,
            finished,
            foreign,
            mut skipped,
            ..
        } = self;
        skipped.retain(|(round, _)| promoted_us.is_none_or(|at| !round.contains(&at)));
        failures.extend(
            foreign
                .into_iter()
                .chain(skipped.into_iter().map(|it| it.1)),
        );
        if finished == 0 {
            failures.push("no group has read a stream to its end".to_owned());
        }
        format!(
            "streams     {creates} created, {deletes} deleted, {finished} read whole by workers\n"
        )
    }

    fn round(
        &mut self,
        setting: &Setting,
        operator: &StreamsConfig,
        random: &mut Random,
    ) -> Result<(), ClientError> {
        let (nodes, began_us) = (&setting.addresses, setting.now_us());
        let streams = Streams::connect(nodes, operator)?;
        let all = streams.list()?;
        for old in all.iter().filter(|it| NAMES.contains(&it.name.as_str())) {
            streams.delete(&old.name)?;
            self.deletes += 1;
        }
        let (name, shards) = (random.pick(&NAMES), 1 + random.below(POOL.into()) as u16);
        let stream = streams.create(name, shards, Retention::new())?;
        self.creates += 1;
        let config = ProducerConfig::new()
            .stream(name)
            .timeout(PATIENCE)
            .on_failure(|_, _| {});
        let producer = Producer::connect(nodes, &config)?;
        let mut unread = BTreeSet::from_iter((0..RECORDS).map(|it| format!("{} {it}", stream.id)));
        for value in &unread {
            producer.send(NewRecord::new(value.as_str()).key(value.as_str()))?;
        }
        producer.finish()?;
        if self.work(setting, &stream, random, &mut unread)? {
            self.finished += 1;
            let text = |value| format!("workers have skipped the record `{value}`");
            self.skipped.extend(
                unread
                    .first()
                    .map(|it| (began_us..setting.now_us(), text(it))),
            );
        }
        Ok(())
    }

    /// Lets workers come, read and go. Returns whether they have committed everything.
    fn work(
        &mut self,
        setting: &Setting,
        stream: &StreamInfo,
        random: &mut Random,
        unread: &mut BTreeSet<String>,
    ) -> Result<bool, ClientError> {
        let (nodes, name) = (&setting.addresses, &stream.name);
        let cursors =
            Cursors::connect(nodes, &CursorsConfig::new().stream(name).timeout(PATIENCE))?;
        let config = ReaderConfig::all()
            .stream(name)
            .group(GROUP)
            .follow()
            .timeout(PATIENCE);
        let mut workers = vec![Reader::connect(nodes, &config)?];
        while self.goes_on(setting) {
            match random.below(4) {
                0 if workers.len() < 3 => workers.push(Reader::connect(nodes, &config)?),
                1 if workers.len() > 1 => drop(workers.remove(0)),
                _ => {}
            }
            for worker in &mut workers {
                let batch = worker.next_batch_within(PAUSE / 3)?;
                for (_, record) in batch.iter().flat_map(|it| it.records()) {
                    let value = String::from_utf8_lossy(record.value);
                    if !unread.remove(&*value) && !value.starts_with(&stream.id.to_string()) {
                        self.foreign
                            .push(format!("stream {} has the record `{value}`", stream.id));
                    }
                }
                worker.commit()?;
            }
            if (0..stream.shards).all(|shard| cursors.get(shard, GROUP).is_ok_and(|it| it.lag == 0))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
