//! What Metadata says about replicas and epochs.

use super::{kcat, produce, set_of, sites, with_connection};
use crate::support::{Cluster, finish, succeeds, text, wait_until};
use serde_json::{Value, json};

/// Waits until a broker lists three brokers, and these replicas for a partition of `default`.
#[track_caller]
fn wait_until_listed(broker: &str, partition: usize, replicas: [u32; 3], in_sync: &[u32]) {
    let ids = |ids: &[u32]| Value::from_iter(ids.iter().map(|id| json!({ "id": id })));
    wait_until(&format!("{in_sync:?} of {replicas:?} are in sync"), || {
        let printed = text(&finish(kcat(broker, "-L -J -t default")).stdout);
        let all: Value = printed.parse().unwrap_or_default();
        let listed = &all["topics"][0]["partitions"][partition];
        all["brokers"][2].is_object()
            && listed["replicas"] == ids(&replicas)
            && listed["isrs"] == ids(in_sync)
    });
}

#[test]
fn the_preferred_leader_comes_first_and_an_emptied_node_is_not_in_sync() {
    let mut cluster = set_of(3).for_star(1, 3).started();
    let secondary = cluster.secondary(2, 1).with_kafka().started();
    cluster.apply(&[&secondary]);
    let all = format!("{},{}", cluster.brokers(), secondary.brokers());
    for broker in all.split(',') {
        for (partition, order) in [[1, 2, 3], [2, 3, 1], [3, 1, 2]].into_iter().enumerate() {
            wait_until_listed(broker, partition, order, &order);
        }
    }
    let links = |cluster: &Cluster, order: &str| {
        for node in [1, 2] {
            let mut command = cluster.operator();
            command.args(["link", order, "3", "--node", &cluster.address(node)]);
            succeeds(command);
        }
    };
    cluster.kill(3);
    cluster.erase(3);
    cluster.wait_until_led();
    links(&cluster, "pause");
    cluster.start_node(3);
    for broker in all.split(',').take(2) {
        wait_until_listed(broker, 0, [1, 2, 3], &[1, 2]);
    }
    links(&cluster, "resume");
    for broker in all.split(',') {
        wait_until_listed(broker, 0, [1, 2, 3], &[1, 2, 3]);
    }
}

#[test]
fn a_client_that_keeps_asking_a_star_gets_one_answer_without_epochs() {
    let [primary, _secondary] = sites::star();
    with_connection(
        &primary.brokers(),
        "ask = lambda: to.ask('Metadata', 12, Topics=None)['Topics'][0]['Partitions'][0]\n\
         assert ask()['LeaderEpoch'] > 0\n\
         assert wire.until(lambda it: it['LeaderEpoch'] == -1, ask)['LeaderId'] == 1\n\
         assert ask()['LeaderEpoch'] > 0",
    );
}

/// Java takes too much CPU for the gate.
mod counted {
    use super::super::java;
    use super::*;
    use lab::local::process::Process;
    use std::fs;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_running_java_group_follows_a_restore_that_lowers_the_epoch() {
        let mut cluster = set_of(1).started();
        let (backup, older) = (cluster.file("backup"), cluster.file("older"));
        produce(&cluster.brokers(), "orders", "tea\n");
        // A restore continues far above the epoch of its backup. So two get further than one.
        cluster.back_up();
        cluster.restore();
        fs::rename(&backup, &older).unwrap();
        cluster.back_up();
        cluster.restore();

        let mut consumer = java(&cluster, "org.apache.kafka.tools.consumer.ConsoleConsumer");
        consumer.args(["--bootstrap-server", &cluster.brokers(), "--from-beginning"]);
        consumer.args(["--topic", "orders", "--group", "billing"]);
        // As before Java 4.0. Since then a client forgets all epochs if it loses every broker.
        consumer.args(["--command-property", "metadata.recovery.strategy=none"]);
        let printed = cluster.file("printed");
        consumer.stdout(fs::File::create(&printed).unwrap());
        let _consumer = Process::start(&mut consumer).unwrap();
        let assert_arrives = |cluster: &Cluster, record: &str| {
            produce(&cluster.brokers(), "orders", record);
            wait_until(&format!("Java reads {record}"), || {
                fs::read_to_string(&printed).unwrap().contains(record)
            });
        };
        assert_arrives(&cluster, "higher\n");

        fs::remove_dir_all(&backup).unwrap();
        fs::rename(&older, &backup).unwrap();
        cluster.restore();
        assert_arrives(&cluster, "lower\n");
    }
}
