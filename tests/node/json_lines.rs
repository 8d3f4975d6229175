//! `append --format json`, and where `read` begins and ends, against real nodes.

use crate::support::{
    Cluster, append, assert_appended, die_with_us, feed, finish, millrace, succeeds, text,
    wait_until,
};
use millrace::blocking::{Producer, Reader};
use millrace::client::shard_of_key;
use millrace::{Message, NewRecord, ProducerConfig, ReaderConfig};
use std::io::{Read, Write};
use std::process::Stdio;

fn store(cluster: &Cluster, records: impl IntoIterator<Item = NewRecord>) {
    let producer = Producer::connect(cluster.addresses(), &ProducerConfig::new()).unwrap();
    for record in records {
        producer.send(record).unwrap();
    }
    producer.finish().unwrap();
}

fn stored(cluster: &Cluster, shard: u16) -> Vec<Message> {
    let mut reader = Reader::connect(cluster.addresses(), &ReaderConfig::new(shard)).unwrap();
    std::iter::from_fn(|| reader.next_record().unwrap()).collect()
}

fn values(cluster: &Cluster, shard: u16) -> Vec<String> {
    stored(cluster, shard)
        .iter()
        .map(|it| text(&it.value))
        .collect()
}

#[test]
fn read_piped_into_append_copies_records_exactly() {
    let cluster = Cluster::new(1).shards(2).started();
    let every_byte: Vec<u8> = (0..=255).collect();
    let records = [
        NewRecord::new(""),
        NewRecord::new("two\r\nlines \"quoted\" \\ \0 \u{feff}\u{2028}").timestamp_us(0),
        NewRecord::new(&every_byte[..])
            .key(&every_byte[..])
            .timestamp_us(u64::MAX),
        NewRecord::new("\u{fffd}").key("größe").label("温度", "🌡"),
        NewRecord::new(b"\xff")
            .label("z", "")
            .label("", "a")
            .label("z", "again"),
        NewRecord::new("")
            .label("text", "ok")
            .label(b"\xc3", b"\x80"),
        // The line is seven times as long as the largest batch.
        NewRecord::new([vec![0xff], vec![1; 1_048_000]].concat()),
    ];
    store(&cluster, records.clone().map(|record| record.shard(0)));

    let mut read = cluster.command("read --shard 0 --format json");
    let mut read = read.stdout(Stdio::piped()).spawn().unwrap();
    let mut copy = cluster.command("append --format json --shard 1 --timeout-ms 30000");
    assert_appended(&copy.stdin(read.stdout.take().unwrap()).output().unwrap());
    assert!(read.wait().unwrap().success());

    let contents = |shard| -> Vec<_> {
        let messages = stored(&cluster, shard).into_iter();
        messages
            .map(|it| (it.timestamp_us, it.key, it.labels, it.value))
            .collect()
    };
    let (original, copied) = (contents(0), contents(1));
    assert_eq!(copied.len(), records.len());
    for (number, (original, copied)) in original.iter().zip(&copied).enumerate() {
        assert!(original == copied, "record {number} differs");
    }
}

#[test]
fn a_json_line_goes_to_its_shard_or_to_its_keys_shard() {
    let cluster = Cluster::new(1).shards(2).started();
    assert_eq!(shard_of_key(b"a", 2).0, 1);
    let input = concat!(
        "\u{feff}{\"value\":\"plain\"}\r\n\r\n",
        "{\"value\":\"keyed\",\"key\":\"a\"}\n \n",
        "{\"value\":\"placed\",\"key\":\"a\",\"shard\":0}",
    );
    assert_appended(&feed(cluster.command("append --format json"), input));
    assert_eq!(values(&cluster, 0), ["plain", "placed"]);
    assert_eq!(values(&cluster, 1), ["keyed"]);

    let input =
        "{\"value\":\"\"}\n{\"value\":\"\",\"key\":\"own\",\"shard\":1,\"labels\":{\"x\":\"1\"}}";
    let flags = "append --format json --key a --label y=2";
    assert_appended(&feed(cluster.command(flags), input));
    let added = stored(&cluster, 1).split_off(1);
    assert_eq!([text(&added[0].key), text(&added[1].key)], ["a", "own"]);
    let labels = NewRecord::default().label("x", "1").label("y", "2").labels;
    assert_eq!(added[1].labels, labels);
}

#[test]
fn append_stops_at_a_bad_line_and_names_it() {
    let cluster = Cluster::start(1);
    let long_key = format!(r#"{{"value":"","key":"{}"}}"#, "k".repeat(65_536));
    let lines = [
        ("text", "line 3: it is not a JSON object"),
        (r#"{"value":"","update":true}"#, "line 3: update"),
        (
            r#"{"value":"","shard":1}"#,
            "line 3: shard 1 is not below 1",
        ),
        (&long_key, "line 3: a key"),
    ];
    for (line, cause) in lines {
        let input = format!("{{\"value\":\"before\"}}\n\n{line}\n\n{{\"value\":\"after\"}}\n");
        let output = feed(cluster.command("append --format json"), input);
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{said}");
        for words in ["1 records appended, 2 failed", cause, "; fix: "] {
            assert!(said.contains(words), "{said}");
        }
    }
    assert_eq!(values(&cluster, 0), ["before"; 4]);
}

/// The value that a failed `append` has printed for `--resume`.
#[track_caller]
fn place_of(output: &std::process::Output) -> String {
    let said = text(&output.stderr);
    let (_, rest) = said.split_once("--resume ").expect(&said);
    rest.lines().next().unwrap().to_owned()
}

#[test]
fn a_failed_append_goes_on_without_doubling_a_line() {
    let cluster = Cluster::start(1);
    let append = |flags: &str, values: [&str; 4]| {
        let lines = values.map(|it| format!("{{\"value\":{it}}}\n")).concat();
        feed(
            cluster.command(&format!("append --format json{flags}")),
            lines,
        )
    };
    let resume = format!(" --resume {}", place_of(&append("", ["1", "2", "x", "x"])));
    let other = append(&resume, ["2", "1", "3", "4"]);
    assert_eq!(other.status.code(), Some(2));
    assert!(text(&other.stderr).contains("does not begin with the lines"));
    let place = place_of(&append(&resume, ["1", "2", "3", "x"]));
    assert_appended(&append(&format!(" --resume {place}"), ["1", "2", "3", "4"]));
    assert_eq!(values(&cluster, 0), ["1", "2", "3", "4"]);
}

/// A full shard refuses its line, after the other shard has taken later ones.
#[test]
fn a_resumed_append_skips_the_lines_of_a_shard_that_was_ahead() {
    let mut cluster = Cluster::new(1).shards(2);
    cluster.set("log.retention = 'hard'\nlog.retention_bytes = '8MiB'");
    cluster.start_all();
    let filler = ("x".repeat(100_000) + "\n").repeat(130);
    let filled = feed(
        cluster.command("append --shard 0 --timeout-ms 2000"),
        filler,
    );
    assert!(!filled.status.success(), "shard 0 is full");
    let before = values(&cluster, 0).len();

    let line = |(shard, value)| format!("{{\"shard\":{shard},\"value\":{value}}}\n");
    let lines = [(1, 1), (0, 2), (1, 3), (0, 4), (1, 5)].map(line).concat();
    let words = "append --format json --timeout-ms 5000 --linger-ms 200";
    let place = place_of(&feed(cluster.command(words), lines.clone()));
    assert!(
        place.starts_with("1-") && place.ends_with(",default:1/2:5"),
        "{place}"
    );
    cluster.stop_all();
    cluster.set("log.retention_bytes = '1GB'");
    cluster.start_all();
    let resume = cluster.command(&format!("append --format json --resume {place}"));
    assert_appended(&feed(resume, lines));
    assert_eq!(values(&cluster, 0)[before..], ["2", "4"]);
    assert_eq!(values(&cluster, 1), ["1", "3", "5"]);
}

#[test]
fn an_overlong_json_line_is_refused_before_it_ends() {
    let cluster = Cluster::start(1);
    let mut command = cluster.command("append --format json");
    die_with_us(command.stdin(Stdio::piped()).stderr(Stdio::piped()));
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    // The write fails if the command ends first.
    let _ = input.write_all(&vec![b' '; 129 << 20]);
    wait_until("append ends", || child.try_wait().unwrap().is_some());
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("line 1 has more than"));
}

#[test]
fn read_counts_from_the_start_or_the_end_at_every_node() {
    let cluster = Cluster::new(3).shards(1).started();
    cluster.wait_until_led();
    assert_eq!(succeeds(cluster.command("read --from -3")), "");
    store(&cluster, "abcde".bytes().map(|letter| vec![letter].into()));
    // A follower learns the new high watermark only with the next heartbeat.
    for node in cluster.ids() {
        let mut command = millrace();
        command.args(["read", "--from", "-2", "--node", &cluster.address(node)]);
        assert_eq!(succeeds(command), "d\ne\n");
    }
    for (flags, expected) in [
        ("--from start", "abcde"),
        ("--from end", ""),
        ("--from -9", "abcde"),
        ("--from -1 --level local", "e"),
        ("--from -3 --to 4", "cd"),
        ("--from -3 --count 1", "c"),
        ("--from 1 --count 2", "bc"),
        ("--count 9", "abcde"),
        ("--count 0", ""),
        ("--count 5 --follow", "abcde"),
    ] {
        let printed = succeeds(cluster.command(&format!("read {flags}")));
        assert_eq!(printed.replace('\n', ""), expected, "{flags}");
    }
    let output = finish(cluster.command("read --from latest"));
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("must be start, end, -N"));
}

#[test]
fn read_from_end_follows_only_new_records() {
    let cluster = Cluster::start(1);
    store(&cluster, ["old".into()]);
    let mut command = cluster.command("read --from end --follow --count 1");
    die_with_us(command.stdout(Stdio::piped()));
    let mut child = command.spawn().unwrap();
    wait_until("read gets a record", || {
        store(&cluster, ["new".into()]);
        child.try_wait().unwrap().is_some()
    });
    let mut printed = String::new();
    child
        .stdout
        .take()
        .unwrap()
        .read_to_string(&mut printed)
        .unwrap();
    assert!(child.wait().unwrap().success());
    assert_eq!(printed, "new\n");
}

#[test]
fn read_counts_back_no_further_than_the_log_start() {
    let settings = "log = { retention = \"fifo\", retention_bytes = 8388608 }";
    let cluster = Cluster::new(1).with(settings).started();
    let input = format!("{}\n", "x".repeat(100_000)).repeat(200);
    assert_appended(&append(
        &cluster.address(1),
        0,
        input,
        &["--timeout-ms", "30000"],
    ));
    wait_until("the log is trimmed", || {
        !finish(cluster.command("read --from 0 --count 1"))
            .status
            .success()
    });
    let printed = succeeds(cluster.command("read --from -200"))
        .lines()
        .count();
    assert!((1..200).contains(&printed), "{printed}");
}

#[test]
fn text_from_windows_keeps_its_bytes_or_is_converted() {
    let cluster = Cluster::new(1).started();
    let wide = "\u{feff}größe\r\nb\r\n".encode_utf16();
    let wide: Vec<u8> = wide.flat_map(u16::to_le_bytes).collect();
    // Returns the standard error, and the new values.
    let run = |input: &[u8], flags: &[&str]| {
        let before = stored(&cluster, 0).len();
        let output = append(&cluster.address(1), 0, input, flags);
        assert_appended(&output);
        let new = stored(&cluster, 0).into_iter().skip(before);
        let new: Vec<Vec<u8>> = new.map(|it| it.value.to_vec()).collect();
        (text(&output.stderr), new.join(&b'\n'))
    };
    let plain = (String::new(), "größe\nb".as_bytes().to_vec());
    assert_eq!(run(&plain.1, &[]), plain);
    for input in [
        &wide[..],
        "\u{feff}größe\r\nb\r".as_bytes(),
        "größe\rb".as_bytes(),
    ] {
        assert_eq!(run(input, &[]), (String::new(), input.to_vec()));
        assert_eq!(run(input, &["--text"]), plain);
    }
    let latin = append(&cluster.address(1), 0, b"a\ngr\xf6\xdfe\n", &["--text"]);
    assert!(!latin.status.success() && text(&latin.stderr).contains("line 2: it is not text"));
}

#[test]
fn a_read_that_cannot_print_anything_is_an_error() {
    let cluster = Cluster::new(1).started();
    store(
        &cluster,
        (0..10).map(|at| NewRecord::new("a").timestamp_us(at)),
    );
    for (flags, words) in [
        ("--from -5 --to 2", "must not be below 5"),
        ("--from-time 5us --to 2", "must not be below 5"),
        ("--from-time 99us --to 2", "must not be below 10"),
        ("--from 11", "pass --from with at most 10"),
    ] {
        crate::support::fails(cluster.command(&format!("read {flags}")), &[words]);
    }
    assert_eq!(succeeds(cluster.command("read --from -5 --to 6")), "a\n");
}
