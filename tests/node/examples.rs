//! The examples, run as they are written against a real node.

#[allow(dead_code)]
#[path = "../../examples/blocking.rs"]
mod blocking;
#[allow(dead_code)]
#[path = "../../examples/consume_tokio.rs"]
mod consume_tokio;
#[allow(dead_code)]
#[path = "../../examples/key_value.rs"]
mod key_value;
#[allow(dead_code)]
#[path = "../../examples/produce_tokio.rs"]
mod produce_tokio;

use crate::support::{Cluster, Node, Place, succeeds, text, wait_until};
use std::io::{BufReader, Write};
use std::time::Duration;

fn start() -> (Place, Node) {
    let place = Place::new();
    let config = place.init("");
    let node = Node::start(&config, &place.address());
    (place, node)
}

fn on_tokio<T>(task: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    let within = async { tokio::time::timeout(Duration::from_secs(60), task).await };
    runtime.block_on(within).expect("the example ends")
}

#[test]
fn what_one_example_produces_another_one_consumes() {
    let (_place, node) = start();
    let acked = on_tokio(produce_tokio::produce(&node.address, 100)).unwrap();
    assert_eq!(acked, 100);
    let mut seen = Vec::new();
    let consumed = on_tokio(consume_tokio::consume(&node.address, 0, |message| {
        seen.push(message);
        seen.len() < 100
    }));
    consumed.unwrap();
    for (number, message) in seen.iter().enumerate() {
        assert_eq!(message.offset.0, number as u64);
        assert_eq!(message.value, format!("reading {number}").into_bytes());
        assert_eq!(message.key, format!("sensor {}", number % 3).into_bytes());
    }
}

#[test]
fn the_blocking_example_reads_what_it_wrote() {
    let (_place, node) = start();
    for _ in 0..2 {
        let values = blocking::round_trip(&node.address, 10).unwrap();
        let expected = (0..10).map(|number| format!("line {number}").into_bytes());
        assert_eq!(values, expected.collect::<Vec<_>>());
    }
}

#[test]
fn the_key_value_store_resumes_from_its_snapshot_and_fences_its_old_writer() {
    let node = Cluster::new(1).founded();
    let (address, file) = (node.address(1), node.file("snapshot"));
    let run = |input: &str| {
        let mut out = Vec::new();
        key_value::run(
            &address,
            node.credentials(),
            &file,
            input.as_bytes(),
            &mut out,
        )
        .unwrap();
        text(&out)
    };
    let writes: String = (0..1005).map(|it| format!("key {it}={it}\n")).collect();
    assert_eq!(run(&format!("{writes}key 7\nnone\n")), "7\n\n");
    let list = succeeds(node.command("cursor list"));
    assert!(list.contains(" 1000 ") && list.contains("trims"), "{list}");

    std::thread::scope(|scope| {
        let (input, mut typed) = std::io::pipe().unwrap();
        let old = scope.spawn(|| {
            let ended = key_value::run(
                &address,
                node.credentials(),
                &file,
                BufReader::new(input),
                Vec::new(),
            );
            ended.unwrap_err().to_string()
        });
        writeln!(typed, "owner=old").unwrap();
        wait_until("the write", || node.shard()["committed_offset"] == 1008);
        assert_eq!(run("key 7\nkey 1004\nowner\nowner=new\n"), "7\n1004\nold\n");
        writeln!(typed, "owner=old again").unwrap();
        drop(typed);
        assert!(old.join().unwrap().contains("expected offset"));
    });
    assert_eq!(run("owner\n"), "new\n");
}

#[test]
fn a_replaced_key_value_store_gives_no_old_value_and_no_old_snapshot() {
    let node = Cluster::new(1).founded();
    let (address, file) = (node.address(1), node.file("snapshot"));
    let run = |input: String| {
        let mut out = Vec::new();
        key_value::run(
            &address,
            node.credentials(),
            &file,
            input.as_bytes(),
            &mut out,
        )
        .unwrap();
        text(&out)
    };
    std::thread::scope(|scope| {
        let (input, mut typed) = std::io::pipe().unwrap();
        let old = scope.spawn(|| {
            let mut out = Vec::new();
            let ended = key_value::run(
                &address,
                node.credentials(),
                &file,
                BufReader::new(input),
                &mut out,
            );
            (ended.unwrap_err().to_string(), text(&out))
        });
        writeln!(typed, "x=old").unwrap();
        wait_until("the write", || node.shard()["committed_offset"] == 2);
        run("x=new\n".repeat(997));
        writeln!(typed, "x").unwrap();
        drop(typed);
        let (error, printed) = old.join().unwrap();
        assert!(
            error.contains("taken over") && printed.is_empty(),
            "{error}"
        );
    });
    // A copy that was paused in the middle of a snapshot finishes it only now.
    assert!(node.file("snapshot.1000").exists());
    std::fs::write(node.file("snapshot.999"), "x=old\nghost=old\n").unwrap();
    assert_eq!(run("x\nghost\n".to_owned()), "new\n\n");
}
