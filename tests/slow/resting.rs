//! Idle logs on a crowded core share one heartbeat.

use crate::support::{Cluster, wait_until};
use millrace::blocking::Producer;
use millrace::{NewRecord, ProducerConfig};
use std::time::Duration;

const SHARDS: u16 = 48;

fn append_to_all(addresses: &[String]) {
    let producer = Producer::connect(addresses.to_vec(), &ProducerConfig::new()).unwrap();
    for shard in 0..SHARDS {
        producer.send(NewRecord::new("x").shard(shard)).unwrap();
    }
    producer.finish().unwrap();
}

mod lengthy {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn resting_logs_keep_their_leaders_and_replace_one_that_hangs() {
        let set = Cluster::new(3).shards(SHARDS);
        let set = set.with("log.segment_bytes = 2097152").started();
        set.wait_until_led();
        append_to_all(&set.addresses());
        set.wait_until_equal();
        let elections = || {
            let count = |node| set.log(node).matches("ElectionBegins").count();
            set.ids().map(count).sum::<usize>()
        };
        let before = elections();
        // More than one rest, and several election timeouts.
        std::thread::sleep(Duration::from_secs(7));
        assert_eq!(elections(), before);

        set.node(1).signal(libc::SIGSTOP);
        wait_until("the others lead every log", || {
            let roles = [set.roles(2), set.roles(3)].concat();
            roles.iter().filter(|role| *role == "leader").count() == usize::from(SHARDS)
        });
        append_to_all(&set.addresses()[1..]);
        set.node(1).signal(libc::SIGCONT);
        set.wait_until_equal();
    }
}
