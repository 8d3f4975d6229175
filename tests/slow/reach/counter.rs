//! Four writers add to one counter with conditions, while leaders die and the primary changes.
//!
//! A record is `VALUE WRITER`. A writer reads the last value, and appends the next one if the log
//! still ends there.

use super::{kill_the_leader, star_of_sets};
use crate::support::gateway::{Gateway, Http};
use crate::support::{PATIENCE, succeeds, text, wait_up_to};
use millrace::blocking::{Producer, Reader};
use millrace::{ErrorKind, Expect, ProducerConfig, ReaderConfig};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// How a writer reaches the log.
enum Way {
    Library(Producer, Box<Reader>),
    Gateway(Http),
}

impl Way {
    /// The offset after the last record that can be read from `end` on, and that record.
    fn last(&mut self, end: u64) -> Option<(u64, String)> {
        match self {
            Way::Library(_, reader) => {
                let last = std::iter::from_fn(|| reader.next_record().ok()?).last()?;
                Some((last.offset.0 + 1, text(&last.value))).filter(|it| it.0 > end)
            }
            Way::Gateway(http) => {
                let reply = http.get(&format!("/v1/shards/0?from={end}"));
                // 416: a mirror may be behind the primary's acknowledgement.
                assert!([200, 416, 503].contains(&reply.status), "{reply:?}");
                let last = (reply.status == 200).then(|| reply.records().pop())??;
                Some((
                    last["offset"].as_u64()? + 1,
                    last["value"].as_str()?.to_owned(),
                ))
            }
        }
    }

    /// None if the outcome is unknown.
    fn append_if(&self, end: u64, record: &str) -> Option<bool> {
        match self {
            Way::Library(producer, _) => {
                let mut transaction = producer.transaction(0);
                transaction.push(record.into());
                match transaction
                    .commit_if(Expect::offset(end))
                    .map_err(|it| it.kind())
                {
                    Ok(_) => Some(true),
                    Err(ErrorKind::WrongOffset | ErrorKind::Unavailable) => Some(false),
                    Err(ErrorKind::UnknownOutcome) => None,
                    Err(other) => panic!("{other:?}"),
                }
            }
            Way::Gateway(http) => {
                let reply = http.post(&format!("/v1/shards/0?if_offset={end}"), record);
                assert!([200, 409, 503].contains(&reply.status), "{reply:?}");
                (!reply.body.contains("\"unknown\"")).then_some(reply.status == 200)
            }
        }
    }
}

/// Counts up to `goal`, which may rise. Returns the acknowledged records and the unknown ones.
fn count(mut way: Way, writer: usize, goal: &AtomicU64, last: u64) -> [Vec<String>; 2] {
    let (mut end, mut value, mut acked, mut unknown) = (0, 0, Vec::new(), Vec::new());
    while value < last {
        let record = format!("{} {writer}", value + 1);
        if value >= goal.load(Ordering::Relaxed) {
            std::thread::sleep(std::time::Duration::from_millis(5));
        } else {
            match way.append_if(end, &record) {
                Some(true) => acked.push(record),
                Some(false) => {}
                None => unknown.push(record),
            }
        }
        if let Some((later, record)) = way.last(end) {
            (end, value) = (later, record.split(' ').next().unwrap().parse().unwrap());
        }
    }
    [acked, unknown]
}

fn count_through_kills_and_a_switch(last: u64, kills: u64) {
    let [mut primary, mut secondary] = star_of_sets();
    let gateways = [0; 2].map(|_| Gateway::start(&primary));
    let library = || {
        let reader = Reader::connect(primary.addresses(), &ReaderConfig::new(0)).unwrap();
        let producer = Producer::connect(primary.addresses(), &ProducerConfig::new());
        Way::Library(producer.unwrap(), reader.into())
    };
    let [one, two] = gateways.each_ref().map(|it| Way::Gateway(it.http.clone()));
    let goal = Arc::new(AtomicU64::new(0));
    let start = |(writer, way)| {
        let goal = goal.clone();
        std::thread::spawn(move || count(way, writer, &goal, last))
    };
    let ways = [library(), one, library(), two].into_iter();
    let writers: Vec<_> = ways.enumerate().map(start).collect();
    // The writers cannot finish before the last fault.
    let step = last / (kills + 2);
    for fault in 1..=kills + 1 {
        goal.store((fault + 1) * step, Ordering::Relaxed);
        wait_up_to(10 * PATIENCE, "the counter rises", || {
            primary.shard()["committed_offset"].as_u64() >= Some(fault * step)
        });
        match fault.cmp(&(kills / 2 + 1)) {
            std::cmp::Ordering::Less => kill_the_leader(&mut primary),
            std::cmp::Ordering::Equal => primary.switch_to(&secondary),
            std::cmp::Ordering::Greater => kill_the_leader(&mut secondary),
        }
    }
    goal.store(last, Ordering::Relaxed);
    wait_up_to(10 * PATIENCE, "the writers end", || {
        writers.iter().all(|it| it.is_finished())
    });
    let outcomes: Vec<_> = writers.into_iter().map(|it| it.join().unwrap()).collect();

    let log = succeeds(secondary.command("read"));
    let values = log
        .lines()
        .map(|it| it.split(' ').next().unwrap().parse::<u64>().unwrap());
    assert!(values.eq(1..=last));
    for (writer, [acked, unknown]) in outcomes.iter().enumerate() {
        println!(
            "writer {writer}: {} acknowledged, {} unknown",
            acked.len(),
            unknown.len()
        );
        let own = log.lines().filter(|it| it.ends_with(&format!(" {writer}")));
        let is_certain = |record: &&str| !unknown.iter().any(|it| it == record);
        let acked = acked.iter().map(String::as_str);
        assert!(own.filter(is_certain).eq(acked.filter(is_certain)));
    }
}

mod counted {
    use super::*;
    use crate::support::counts::repeats;

    #[test]
    fn four_writers_count_without_a_gap() {
        count_through_kills_and_a_switch(repeats(400, 3000), repeats(2, 4));
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn four_writers_count_to_twenty_thousand() {
        count_through_kills_and_a_switch(20_000, 10);
    }
}
