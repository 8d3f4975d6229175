//! A record that one door accepts passes all others: it is read, dumped, appended again and
//! forwarded. `doors.py` is Kafka's side of the seeded check.

use super::{consume, free_address, numbered, produce, set_of};
use crate::forward::kit::store::Store;
use crate::support::machine::Machine;
use crate::support::{
    Cluster, assert_appended, feed, finish, ports, succeeds, text, wait_until, wait_up_to,
};
use std::time::Duration;

/// The output of a command that prints records.
#[track_caller]
fn printed(command: std::process::Command) -> Vec<u8> {
    let output = finish(command);
    assert!(output.status.success(), "{}", text(&output.stderr));
    output.stdout
}

fn dump(cluster: &Cluster, flags: &str) -> Vec<u8> {
    let mut command = cluster.operator();
    command.arg("dump").arg(cluster.file("backup"));
    command.args(flags.split(' '));
    printed(command)
}

#[test]
fn a_huge_compressed_record_returns_when_a_delete_is_undone() {
    let cluster = set_of(1).started();
    let brokers = cluster.brokers();
    let lines = numbered(0..300) + &"tea ".repeat(500_000) + "\n" + &numbered(301..1_000);
    let flags = "orders -z zstd -X message.max.bytes=3000000";
    produce(&brokers, flags, lines.clone());
    cluster.back_up();
    succeeds(cluster.command("stream delete orders --yes"));
    succeeds(cluster.command("stream create orders --shards 1"));
    cluster.back_up();
    let dumped = dump(&cluster, "--stream orders --removed-within 1d");
    assert_appended(&feed(cluster.command("append --format json"), dumped));
    assert!(consume(&brokers, "orders") == lines, "the records differ");
}

/// Both hosts are this machine, but a certificate for one does not name the other.
#[test]
fn the_certificate_names_the_host_that_kafkas_clients_dial() {
    let (mut machine, port) = (Machine::new(), ports::reserve(1));
    let (listen, advertise) = (format!("127.0.0.1:{port}"), format!("localhost:{port}"));
    let flags = format!(
        "{} --set cluster.stream_shards=2 --set kafka.listen={listen} \
         --set kafka.advertise={advertise}",
        Machine::SMALL
    );
    succeeds(machine.init(&flags));
    let is_verified_for = |machine: &Machine, host: &str| {
        let line = format!("openssl verify -CAfile ca.pem {host} node.pem");
        finish(machine.shell(&line)).status.success()
    };
    assert!(is_verified_for(&machine, "-verify_ip 127.0.0.1"));
    assert!(is_verified_for(&machine, "-verify_hostname localhost"));
    machine.start();
    succeeds(machine.command("status --wait 60"));
    let tls = format!(
        "default -X security.protocol=SSL -X ssl.endpoint.identification.algorithm=https \
         -X ssl.ca.location={}",
        machine.file("ca.pem").display()
    );
    produce(&advertise, &tls, "tea\n");
    machine.stop();

    let path = machine.file("millrace.toml");
    let config = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, config.replace("localhost", "kafka.example")).unwrap();
    let check = |machine: &Machine| {
        let output = finish(machine.command("check"));
        text(&output.stdout) + &text(&output.stderr)
    };
    assert!(check(&machine).contains("does not name the host of kafka.advertise"));
    let said = succeeds(machine.command("init --renew"));
    assert!(said.contains("127.0.0.1 and kafka.example"), "{said}");
    assert!(is_verified_for(&machine, "-verify_hostname kafka.example"));
    assert!(!check(&machine).contains("kafka.advertise"));
}

#[test]
fn the_kafka_port_moves_with_its_node() {
    let (machine, listen) = (Machine::new(), free_address());
    let flags = format!("--set kafka.listen={listen} --set kafka.advertise={listen}");
    succeeds(machine.init(&flags));
    let moved = |address: &str| address.replace("127.0.0.1", "127.0.0.2");
    let renew = format!("init --renew --address {}", moved(&machine.address));
    assert!(succeeds(machine.command(&renew)).contains("names 127.0.0.2 now"));
    let config = std::fs::read_to_string(machine.file("millrace.toml")).unwrap();
    assert_eq!(config.matches(&moved(&listen)).count(), 2, "{config}");
}

mod counted {
    use super::*;
    use crate::forward::edge::task;
    use crate::kafka::raw::{python, runs};
    use crate::support::counts::{repeats, seed};
    use crate::support::gateway::Gateway;
    use loadgen::random::Random;
    use millrace::forward::http::TIME_END;
    use millrace::forward::names::entry_of;
    use millrace::limits::BATCH_HEADER;
    use millrace::wire::record::{BATCH_MAX, FIELD_MAX};
    use millrace::{NewRecord, ReaderConfig};

    const SHARDS: u16 = 2;
    /// A small limit makes records at the limit cheap.
    const BATCH_BYTES: usize = 128 << 10;

    fn noise(random: &mut Random, bytes: usize) -> Vec<u8> {
        (0..bytes).map(|_| random.number() as u8).collect()
    }

    fn field(random: &mut Random) -> Vec<u8> {
        match random.below(12) {
            0 => vec![b'k'; FIELD_MAX],
            1 => noise(random, 9),
            _ => random
                .pick(&["", "camera-1", "a.b", "null-value", "\"a\",b\n"])
                .into(),
        }
    }

    /// Appends records at the limits of the native door, and label updates of some.
    fn append_drawn(cluster: &Cluster, random: &mut Random, count: u64) {
        let producer = cluster.producer_of("default");
        for number in 0..count {
            let time_us = random.pick(&[0, 1, 1_800_000_000_000_000, TIME_END, u64::MAX - count]);
            let mut record = NewRecord::default().key(field(random));
            record = record.timestamp_us(time_us).shard(number as u16 % SHARDS);
            if random.below(2) == 0 {
                record = record.label(random.pick(&["", "a", "kafka-form"]), field(random));
            }
            let room = (BATCH_BYTES - BATCH_HEADER).saturating_sub(record.encoded_len());
            record.value = match random.below(6) {
                0 => noise(random, room),
                1 => vec![0; room + 1],
                _ => field(random),
            };
            let update = NewRecord {
                value: Vec::new(),
                ..record.clone().label("seen", "yes")
            };
            producer.send(record).unwrap();
            if number % 4 == 0 && !update.key.is_empty() && time_us < TIME_END {
                producer.update(update).unwrap();
            }
        }
        producer.finish().unwrap();
    }

    /// The records of a stream, shard after shard. Each has whether it is a label update.
    fn stored(cluster: &Cluster, stream: &str) -> Vec<(NewRecord, bool)> {
        let mut all = Vec::new();
        for shard in 0..SHARDS {
            let mut reader = cluster.reader(ReaderConfig::new(shard).stream(stream));
            while let Some(batch) = reader.next_batch().unwrap() {
                for (_, it) in batch.records() {
                    let mut record = NewRecord::new(it.value).key(it.key).shard(shard);
                    record.labels = it.labels().map(|it| (it.0.into(), it.1.into())).collect();
                    all.push((record.timestamp_us(it.timestamp), batch.is_update()));
                }
            }
        }
        all
    }

    /// Records may be huge, so it does not print them.
    #[track_caller]
    fn assert_copied(original: &[(NewRecord, bool)], copy: &[(NewRecord, bool)]) {
        let first_other = original
            .iter()
            .zip(copy)
            .position(|(it, other)| it != other);
        assert_eq!((copy.len(), first_other), (original.len(), None));
    }

    /// The entry and the value of each record that a target has, sorted.
    fn arrived(store: &Store) -> Vec<(String, Vec<u8>)> {
        let mut all = Vec::new();
        for entry in store.entries("central") {
            let records = store.records("central", &entry).into_iter();
            all.extend(records.map(|it| (entry.clone(), it.value)));
        }
        all.sort();
        all
    }

    #[test]
    fn every_stored_record_is_read_dumped_appended_again_and_forwarded() {
        let stores = [Store::start(), Store::start_millrace()];
        let mut cluster = set_of(1).shards(SHARDS);
        cluster.set(&format!("link.max_batch_bytes = {BATCH_BYTES}"));
        cluster.set("bucket = { name = 'edge', listen = 'off' }");
        let to = |name, store: &Store| task(name, &store.url(), store, "capacity = 1000");
        cluster.set(&(to("far", &stores[0]) + &to("near", &stores[1])));
        cluster.start_all();
        let tasks = || cluster.status(1)["bucket"]["tasks"].clone();
        wait_until("the tasks run", || tasks()[1]["status"] == "replicating");

        let count = repeats(4, 40);
        append_drawn(&cluster, &mut Random::new(seed()), 3 * count);
        let largest = repeats(2_000_000, BATCH_MAX as u64 - 200);
        let drawn = format!("{} {} {count} {largest}", cluster.brokers(), seed());
        let kafka = |line: String| runs(python("doors.py", &Vec::from_iter(line.split(' '))));
        kafka(format!("put {drawn}"));
        let original = stored(&cluster, "default");

        cluster.back_up();
        let read = printed(cluster.command("read --format json"));
        for (stream, lines) in [
            ("read", read.clone()),
            ("dumped", dump(&cluster, "--stream default")),
        ] {
            cluster.create(stream, SHARDS);
            let words = format!("append --format json --timeout-ms 60000 --stream {stream}");
            assert_appended(&feed(cluster.command(&words), lines));
            assert_copied(&original, &stored(&cluster, stream));
        }
        kafka(format!("find {drawn} default read dumped"));

        // The gateway takes no label updates.
        let records = Vec::from_iter(original.into_iter().filter(|(_, is_update)| !is_update));
        cluster.create("posted", SHARDS);
        let gateway = Gateway::start(&cluster);
        let read = text(&read);
        for line in read.lines().filter(|it| !it.contains("\"update\":true")) {
            let path = "/v1/streams/posted/records?format=json";
            gateway.http.post(path, line).ok();
        }
        assert_copied(&records, &stored(&cluster, "posted"));

        // No target holds a time after the year 9999, so the task counts such a record as lost.
        let held = records.iter().map(|it| &it.0);
        let held = held.filter(|it| it.timestamp_us < Some(TIME_END));
        let entry = |it: &NewRecord| entry_of(&it.key, it.shard.unwrap().0, SHARDS).into_owned();
        let mut expected = Vec::from_iter(held.map(|it| (entry(it), it.value.clone())));
        expected.sort();
        for (at, store) in stores.iter().enumerate() {
            let counts = || {
                let task = &tasks()[at];
                [&task["counts"]["delivered"], &task["lost"]["refused"]]
                    .map(|it| it.as_u64().unwrap() as usize)
            };
            wait_up_to(Duration::from_secs(180), "all records are sent", || {
                counts().iter().sum::<usize>() >= records.len()
            });
            let refused = records.len() - expected.len();
            assert_eq!(counts(), [expected.len(), refused], "{}", tasks()[at]);
            assert!(arrived(store) == expected, "target {at} has other records");
        }
    }
}
