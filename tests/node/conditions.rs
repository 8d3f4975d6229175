//! Conditional appends through the library and the command. The simulator tries them under faults.

use crate::support::{Cluster, feed, succeeds, text};
use millrace::blocking::{Producer, Transaction};
use millrace::{ErrorKind, Expect, Level, ProducerConfig};
use std::time::Duration;

fn batch<'a>(producer: &'a Producer, value: &str) -> Transaction<'a> {
    let mut transaction = producer.transaction(0);
    transaction.push(value.into());
    transaction
}

#[test]
fn offset_zero_is_a_condition() {
    let node = Cluster::start(1);
    let producer = node.producer();
    let append = |value, offset| batch(&producer, value).commit_if(Expect::offset(offset));
    assert_eq!(append("early", 1).unwrap_err().log_end(), Some(0));
    append("first", 0).unwrap();
    let error = append("second", 0).unwrap_err();
    assert_eq!(
        (error.kind(), error.log_end()),
        (ErrorKind::WrongOffset, Some(1))
    );
    // A failed condition leaves the producer usable.
    append("third", 1).unwrap();
    assert_eq!(succeeds(node.command("read")), "first\nthird\n");
}

#[test]
fn pipelined_append_fails_after_a_failed_condition() {
    let node = Cluster::start(1);
    let other = node.producer();
    let refused = batch(&other, "a").send_if(Expect::offset(0)).unwrap_err();
    assert!(refused.to_string().contains("stop_at_failure"), "{refused}");
    batch(&other, "other").commit().unwrap();

    // The other writer's record makes the second condition true.
    let config = ProducerConfig::new().stop_at_failure();
    let producer = Producer::connect(node.addresses(), &config).unwrap();
    node.signal_all(libc::SIGSTOP);
    let sent = [0, 1, 2].map(|offset| batch(&producer, "own").send_if(Expect::offset(offset)));
    node.signal_all(libc::SIGCONT);
    let kinds = sent.map(|it| it.unwrap().wait().unwrap_err().kind());
    assert_eq!(kinds[0], ErrorKind::WrongOffset);
    assert_eq!(succeeds(node.command("read")), "other\n");
}

#[test]
fn a_condition_is_acknowledged_only_by_a_quorum() {
    let mut set = crate::support::http::led_by_node_1(3).started();
    let config = ProducerConfig::new().level(Level::Local);
    let config = config.timeout(Duration::from_secs(2));
    set.append(0..1);
    let producer = Producer::connect(set.address(1), &config).unwrap();
    [2, 3].into_iter().for_each(|node| set.kill(node));
    batch(&producer, "plain").commit().unwrap();
    let error = batch(&producer, "a")
        .commit_if(Expect::offset(2))
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::UnknownOutcome);
}

#[test]
fn a_condition_on_a_record_that_a_restore_dropped_fails() {
    let mut node = Cluster::start(1);
    node.append(0..1);
    node.back_up();
    node.append(1..3);
    let last = node.read(1, 0).pop().unwrap();
    node.restore();
    node.append(1..3);
    let error = batch(&node.producer(), "a").commit_if(Expect::after(&last));
    assert_eq!(error.unwrap_err().kind(), ErrorKind::Truncated);
}

/// The loser of two promotions may have had the higher epoch.
#[test]
fn a_condition_on_an_epoch_that_the_log_never_had_fails() {
    let node = Cluster::start(1);
    node.append(0..1);
    let error =
        batch(&node.producer(), "a").commit_if(Expect::offset(1).epoch(millrace::Epoch(1 << 20)));
    assert_eq!(error.unwrap_err().kind(), ErrorKind::Truncated);
}

#[test]
fn the_command_appends_all_of_its_input_or_nothing() {
    let node = Cluster::of_star(1, 1, 1).started();
    let append = |offset: u64, input: &str| {
        let output = feed(
            node.command(&format!("append --shard 0 --if-offset {offset}")),
            input,
        );
        (
            output.status.code(),
            text(&output.stdout) + &text(&output.stderr),
        )
    };
    assert_eq!(append(0, "a\nb\n"), (Some(0), "0 0\n".to_owned()));
    let large = "line\n".repeat(20_000);
    for (offset, input, words) in [
        (0, "c", "log end: 2"),
        (2, "", "no record"),
        (2, &large, "one batch"),
    ] {
        let (code, said) = append(offset, input);
        assert!(
            code == Some(1) && said.contains(words) && said.contains("fix: "),
            "{said}"
        );
    }
    assert_eq!(succeeds(node.command("read")), "a\nb\n");
}
