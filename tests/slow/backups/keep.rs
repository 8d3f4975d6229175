//! Backups of a stream that the cluster keeps trimming.

use super::{LARGE, Shard, append, offsets, small, start_of};
use crate::support::{Cluster, copies, fails, finish, succeeds, text, wait_until};
use lab::local::process::Process;
use std::fs;
use std::process::{Command, Stdio};

const ORDERS: Shard<'_> = ("orders", 0);

fn limited() -> Cluster {
    let cluster = small(Cluster::new(1)).started();
    succeeds(cluster.command("stream create orders --retention-bytes 3MiB"));
    cluster
}

fn backup(cluster: &Cluster, flags: &str) -> Command {
    cluster.command(&format!(
        "backup --to {}{flags}",
        cluster.file("backup").display()
    ))
}

fn verify(cluster: &Cluster) -> Command {
    cluster.command(&format!(
        "backup --verify {}",
        cluster.file("backup").display()
    ))
}

fn bytes(cluster: &Cluster) -> usize {
    copies::files(&cluster.file("backup"))
        .values()
        .map(Vec::len)
        .sum()
}

#[test]
fn only_expired_records_are_dropped_and_a_kill_leaves_no_harm() {
    let mut cluster = limited();
    for round in 0..6 {
        append(&cluster, ORDERS, 30 * round..30 * round + 30, LARGE);
        succeeds(backup(&cluster, " --keep 1h"));
    }
    let said = succeeds(backup(&cluster, ""));
    assert!(
        said.contains("offsets 0 to 180,") && said.contains("pass --keep AGE"),
        "{said}"
    );
    let before = copies::files(&cluster.file("backup"));
    succeeds(backup(&cluster, " --keep 0s"));
    // As if the run was killed after its checkpoint, before it removed the files.
    let dropped = Vec::from_iter(before.iter().filter(|it| !it.0.exists()));
    dropped
        .iter()
        .for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    succeeds(verify(&cluster));
    let kept = offsets(&cluster, ORDERS);
    cluster.restore();
    assert_eq!(offsets(&cluster, ORDERS), kept);
    succeeds(backup(&cluster, " --keep 0s"));
    assert!(!dropped.is_empty() && dropped.iter().all(|it| !it.0.exists()));
}

#[test]
fn a_run_that_retention_overtakes_is_incomplete() {
    let cluster = limited();
    cluster.back_up();
    append(&cluster, ORDERS, 0..60, LARGE);
    let (before, mut slow) = (bytes(&cluster), backup(&cluster, " --bytes-per-s 500000"));
    slow.stderr(fs::File::create(cluster.file("said")).unwrap());
    let mut run = Process::start(slow.stdout(Stdio::null())).unwrap();
    let first = cluster.file("backup/7-2");
    wait_until("the first records are copied", || {
        let sizes = fs::read_dir(&first)
            .unwrap()
            .flatten()
            .flat_map(|it| it.metadata());
        sizes.map(|it| it.len()).sum::<u64>() > (before + LARGE) as u64
    });
    run.signal(libc::SIGSTOP);
    crate::support::wait_until_stopped(run.pid());
    append(&cluster, ORDERS, 60..200, LARGE);
    wait_until("the trim", || start_of(&cluster, "orders") > Some(60));
    run.signal(libc::SIGCONT);
    wait_until("the run ends", || run.ended().is_some());
    let said = fs::read_to_string(cluster.file("said")).unwrap();
    assert!(
        said.contains("retention was faster than this run"),
        "{said}"
    );
    let restore = format!("restore --from {}", cluster.file("backup").display());
    fails(
        small(Cluster::by_hand(1)).command_on(1, &restore),
        &["the backup is incomplete"],
    );
    cluster.back_up();
    succeeds(verify(&cluster));
}

mod counted {
    use super::*;
    use crate::support::counts;
    use loadgen::random::Random;
    use std::time::Instant;

    /// The limit of `orders`, a segment that waits for its trim, and 1 MiB for all other files.
    const BOUND: usize = 5 << 20;

    #[test]
    fn killed_runs_keep_a_backup_bounded() {
        let (mut cluster, mut random) = (limited(), Random::new(counts::seed()));
        append(&cluster, ORDERS, 0..30, LARGE);
        cluster.create("brief", 1);
        let began = Instant::now();
        succeeds(backup(&cluster, " --keep 0s"));
        let (mut longest, mut killed, mut largest) = (began.elapsed(), 0, 0);
        for round in 1..=counts::repeats(10, 100) {
            append(&cluster, ORDERS, 30 * round..30 * round + 30, LARGE);
            succeeds(cluster.command("stream delete brief --yes"));
            cluster.create("brief", 1);
            append(&cluster, ("brief", 0), 0..5, LARGE);
            let mut run = backup(&cluster, " --keep 0s");
            let mut run = run
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap();
            std::thread::sleep(longest * random.below(1000) as u32 / 1000);
            run.kill().unwrap();
            // The wait adapts, so that kills reach a run's last steps on any machine.
            if run.wait().unwrap().code().is_none() {
                (killed, longest) = (killed + 1, longest * 11 / 10);
            } else {
                (largest, longest) = (largest.max(bytes(&cluster)), longest * 3 / 4);
            }
            let said = text(&finish(verify(&cluster)).stderr);
            assert!(!said.contains("damaged"), "round {round}: {said}");
        }
        // The first run after several kills may find a gap, and then exits with 1.
        finish(backup(&cluster, " --keep 0s"));
        succeeds(backup(&cluster, " --keep 0s"));
        largest = largest.max(bytes(&cluster));
        println!("{killed} runs were killed; after the others, at most {largest} bytes");
        assert!(largest < BOUND);
        succeeds(verify(&cluster));
        let kept = offsets(&cluster, ORDERS);
        cluster.restore();
        assert_eq!(offsets(&cluster, ORDERS), kept);
        assert_eq!(offsets(&cluster, ("brief", 0)), 0..5);
    }
}
