//! Streams under load and kills. `--nocapture` shows the measured times.

mod compacted;
mod http_loop;
mod procedures;
mod room;
mod workers;

use crate::mount::Mount;
use crate::resize::rig::{Load, Rig};
use crate::support::{Cluster, assert_appended, fails, feed, finish, succeeds, text, wait_until};
use lab::local::init::Home;
use loadgen::random::Random;
use millrace::blocking::{Producer, Reader};
use millrace::{NewRecord, ProducerConfig, ReaderConfig, Retention};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

/// Three nodes with 5,000 appends a second on `default`.
fn loaded(pool: u16) -> (Rig, Load) {
    let rig = Rig::start(3, 3, &format!("cluster.stream_shards = {pool}"));
    rig.cluster.wait_until_equal();
    let load = Load::start(&rig, 5_000);
    (rig, load)
}

#[track_caller]
fn timed(what: &str, holds: impl FnMut() -> bool) {
    let began = Instant::now();
    wait_until(what, holds);
    println!("{what} after {:.2?}", began.elapsed());
}

/// Appends to the stream that has this name now, and reads it. All records must name one stream.
fn visit(nodes: &str, name: &str) -> millrace::Result<()> {
    let streams = millrace::blocking::Streams::connect(nodes, &Default::default())?;
    let (id, timeout) = (streams.get(name)?.id, Duration::from_secs(2));
    let producer = Producer::connect(nodes, &ProducerConfig::new().stream(name).timeout(timeout))?;
    let mut reader = Reader::connect(nodes, &ReaderConfig::all().stream(name).timeout(timeout))?;
    if streams.get(name)?.id == id {
        producer.send(id.to_string().into())?.wait()?;
        while let Some(record) = reader.next_record()? {
            assert_eq!(text(&record.value), id.to_string());
        }
    }
    Ok(())
}

/// Gives orders. Each is killed once, and repeated. Returns how many visits succeeded.
fn give_orders(nodes: &str, home: &Home, orders: u64, seed: u64) -> usize {
    let mut random = Random::new(seed);
    let order = |_: &u64| {
        let name = random.pick(&["a", "b", "c", "d", "e"]);
        let words = random.pick(&[
            "create --shards 3",
            "create --shards 3",
            "set --yes --retention-age none",
            "delete --yes",
        ]);
        let command = || {
            let mut command = crate::support::millrace();
            command
                .current_dir(&home.folder)
                .arg("stream")
                .args(words.split(' '))
                .args([name, "--node", nodes]);
            command
        };
        let mut child = command()
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        thread::sleep(Duration::from_millis(random.below(60)));
        child.kill().unwrap();
        child.wait().unwrap();
        wait_until(words, || {
            let output = finish(command());
            output.status.success() || text(&output.stderr).contains("does not exist")
        });
        visit(nodes, name).is_ok()
    };
    (0..orders).filter(order).count()
}

#[test]
fn a_delete_ends_full_disks() {
    for nodes in [1, 3] {
        end_full_disks(nodes, "stream delete large --yes", 1 << 20);
    }
}

#[test]
fn a_lower_limit_ends_full_disks() {
    for nodes in [1, 3] {
        end_full_disks(
            nodes,
            "stream set large --retention-bytes 1 --yes",
            20 << 20,
        );
    }
}

fn end_full_disks(nodes: usize, command: &str, kept_bytes: u64) {
    let (mount, set) = (
        Mount::ext4((64 + 64 * nodes as u64) << 20),
        Cluster::new(nodes).shards(1).pool(2),
    );
    for node in set.ids() {
        let data = mount.directory.join(node.to_string());
        std::fs::create_dir(&data).unwrap();
        std::os::unix::fs::symlink(data, set.data(node)).unwrap();
    }
    let set = set.started();
    // `set` asks the logs for a limit that it does not name, and full disks cannot answer.
    succeeds(set.command("stream create large --retention-age 7d"));
    let config = ProducerConfig::new()
        .stream("large")
        .timeout(Duration::from_secs(3));
    let producer = Producer::connect(set.addresses(), &config).unwrap();
    let is_refused = |_| {
        producer
            .send(NewRecord::new(vec![1; 500_000]))
            .unwrap()
            .wait()
            .is_err()
    };
    assert!((0..1000).any(is_refused));
    succeeds(set.command(command));
    wait_until("the space is back", || {
        set.ids().all(|it| set.pool_bytes(it) < kept_bytes)
    });
    set.streams().create("small", 1, Retention::new()).unwrap();
    set.fill_mib("small", 16);
}

#[test]
fn a_token_opens_only_its_stream() {
    let mut rig = Rig::start(1, 1, "");
    let mut command = crate::support::millrace();
    let words = "token new shop --file access.toml --append=orders --read=orders --cursors=billing";
    command
        .args(words.split(' '))
        .current_dir(rig.cluster.home(1).folder);
    std::fs::write(rig.cluster.file("shop"), succeeds(command)).unwrap();
    rig.cluster.stop(1);
    rig.cluster.start_node(1);
    let shop = |words: &str| {
        let mut command = rig.command(words);
        command.env("MILLRACE_TOKEN_FILE", rig.cluster.file("shop"));
        command
    };
    fails(shop("stream create orders"), &["control"]);
    succeeds(rig.command("stream create orders"));
    assert_appended(&feed(shop("append --stream orders"), "a\n"));
    assert_eq!(
        succeeds(shop("read --stream orders --group billing")),
        "a\n"
    );
    fails(shop("read --stream orders --group other"), &["cursors"]);
    fails(shop("stream delete orders --yes"), &["control"]);
    succeeds(rig.command("stream delete orders --yes"));
    succeeds(rig.command("stream create wages"));
    for stream in ["default", "wages"] {
        fails(shop(&format!("read --stream {stream}")), &["shop"]);
        let output = feed(shop(&format!("append --stream {stream}")), "a\n");
        assert!(!output.status.success() && text(&output.stderr).contains("shop"));
    }
}

mod counted {
    use super::*;
    use crate::support::counts::{repeats, seed};

    #[test]
    fn creates_fail_no_append() {
        let (mut rig, load) = loaded(32);
        for nodes in [3, 2] {
            if nodes == 2 {
                rig.cluster.kill(3);
            }
            let mut times = Vec::from_iter((0..repeats(10, 50)).map(|_| {
                let began = Instant::now();
                succeeds(rig.command("stream create orders --shards 4"));
                let took = began.elapsed();
                succeeds(rig.command("stream delete orders --yes"));
                took
            }));
            times.sort();
            println!(
                "{nodes} nodes: a create takes {:.1?}, at most {:.1?}",
                times[times.len() / 2],
                times[times.len() - 1]
            );
        }
        load.finish(&rig);
    }

    #[test]
    fn table_and_tags_agree_after_killed_commands() {
        let (mut rig, load) = loaded(32);
        let (nodes, mut kills) = (&rig.cluster.addresses().join(","), 0);
        let home = &rig.cluster.home(1);
        let visits: usize = thread::scope(|scope| {
            let give = |seed| scope.spawn(move || give_orders(nodes, home, repeats(8, 25), seed));
            let threads = Vec::from_iter((seed()..seed() + 8).map(give));
            while !threads.iter().all(|it| it.is_finished()) {
                rig.cluster.kill(kills % 3 + 1);
                rig.cluster.start_node(kills % 3 + 1);
                kills += 1;
                thread::sleep(Duration::from_millis(2_500));
                // On a busy machine, the next kill could otherwise cost the majority.
                rig.cluster.wait_until_led();
            }
            threads.into_iter().map(|it| it.join().unwrap()).sum()
        });
        println!("{kills} kills of nodes, {visits} whole reads");
        assert!(visits > 0);
        rig.cluster.wait_until_tags_agree();
        load.finish(&rig);
    }
}
