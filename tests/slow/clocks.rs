//! Nodes and producers whose wall clock is wrong or steps, and the summaries that carry the ages
//! and record times of segments over a restart.
//!
//! `clocks.c` shifts the clock of a single process. The machine's clock is never set.

use crate::support::star::star;
use crate::support::{Cluster, die_with_us, succeeds, wait_until};
use millrace::client::NewRecord;
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const MONTH_S: i64 = 30 * 86_400;
const WEEK_S: u64 = 7 * 86_400;
/// Records that fill more than two segments.
const RECORDS: u64 = 2_500;

/// The wall clock of the processes that it is given to.
struct Clock {
    library: PathBuf,
    shift: PathBuf,
}

impl Clock {
    fn new(cluster: &Cluster) -> Clock {
        let (library, shift) = (cluster.file("clocks.so"), cluster.file("shift"));
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/slow/clocks.c");
        let mut compile = Command::new("cc");
        compile
            .args(["-shared", "-fPIC", source, "-o"])
            .arg(&library);
        succeeds(compile);
        Clock { library, shift }
    }

    fn set(&self, shift_s: i64) {
        let new = self.shift.with_extension("new");
        fs::write(&new, shift_s.to_string()).unwrap();
        fs::rename(new, &self.shift).unwrap();
    }

    fn give_to(&self, command: &mut Command) {
        command.env("LD_PRELOAD", &self.library);
        command.env("CLOCK_SHIFT_FILE", &self.shift);
    }

    /// Starts or restarts a node with its clock shifted.
    fn start(&self, cluster: &mut Cluster, node: usize, shift_s: i64) {
        if cluster.is_running(node) {
            cluster.stop(node);
        }
        self.set(shift_s);
        let mut command = cluster.command_on(node, "serve");
        self.give_to(&mut command);
        cluster.spawn(node, command);
    }
}

fn keep_for(cluster: &mut Cluster, age_s: u64) {
    let settings = format!("log = {{ retention = \"fifo\", retention_age_s = {age_s} }}");
    cluster.set(&settings);
}

fn restart(cluster: &mut Cluster) {
    cluster.stop_all();
    cluster.start_all();
}

/// Appends more than two segments of records after `end`, and advances it.
fn grow(cluster: &Cluster, end: &mut u64) {
    cluster.append(*end..*end + RECORDS);
    *end += RECORDS;
}

fn first_offset(cluster: &Cluster, node: usize) -> u64 {
    let logs = cluster.logs(node);
    let first = logs.first().map(|log| log["log_start_offset"].as_u64());
    first.map_or(0, |first| first.expect("a number"))
}

/// Lowers the age to seconds. Segments that are written from now on must go, but not before that.
fn assert_age_still_trims(clusters: &mut [&mut Cluster], end: &mut u64) {
    const AGE_S: u64 = 3;
    for cluster in clusters.iter_mut() {
        keep_for(cluster, AGE_S);
        restart(cluster);
    }
    for secondary in &clusters[1..] {
        secondary.wait_level_with(clusters[0]);
    }
    let (began, older) = (Instant::now(), *end);
    grow(clusters[0], end);
    for cluster in clusters.iter() {
        for node in cluster.ids() {
            wait_until("a trim by age", || first_offset(cluster, node) > older);
            assert!(began.elapsed() >= Duration::from_secs(AGE_S));
        }
        wait_until("the reason is logged", || {
            let mut logs = cluster.ids().map(|node| cluster.log(node));
            logs.any(|log| log.contains("log.retention_age_s is 3"))
        });
    }
}

#[test]
fn a_single_node_with_a_wrong_clock_trims_nothing_early() {
    let mut node = Cluster::of_star(1, 1, 1);
    keep_for(&mut node, WEEK_S);
    let (clock, mut end) = (Clock::new(&node), 0);
    // The very first start is wrong, and so are two starts in a row.
    for shift_s in [-MONTH_S, 0, MONTH_S, MONTH_S, 0] {
        clock.start(&mut node, 1, shift_s);
        grow(&node, &mut end);
        // The clock steps while the node runs.
        clock.set(MONTH_S - shift_s);
        node.append(end..end + 1);
        end += 1;
        assert_eq!(first_offset(&node, 1), 0, "after a shift of {shift_s} s");
    }
    node.wait_until_logged(1, "TickAhead");

    // Earlier versions left such ticks, and no summary.
    node.stop(1);
    fs::remove_dir_all(node.data(1).join("summaries")).unwrap();
    node.start_node(1);
    grow(&node, &mut end);
    node.assert_holds(0..end);
    assert_age_still_trims(&mut [&mut node], &mut end);
}

/// The ticks are a month ahead, so only the summary can tell that days pass.
#[test]
fn a_node_that_restarts_daily_trims_after_a_week() {
    let mut node = Cluster::of_star(1, 1, 1);
    keep_for(&mut node, WEEK_S);
    let (clock, mut end) = (Clock::new(&node), 0);
    clock.start(&mut node, 1, MONTH_S);
    node.append(0..1);
    end += 1;
    clock.start(&mut node, 1, 0);
    grow(&node, &mut end);
    // The two longest stops do not count.
    for day in 1..=10 {
        clock.start(&mut node, 1, day * 86_400);
        node.append(end..end + 1);
        end += 1;
        assert!(day >= 7 || first_offset(&node, 1) == 0, "day {day}");
    }
    wait_until("a trim by age", || first_offset(&node, 1) > 0);
}

#[test]
fn a_set_with_one_wrong_clock_trims_nothing_early() {
    let mut set = Cluster::of_star(1, 3, 1);
    keep_for(&mut set, WEEK_S);
    set.start_all();
    let (clock, mut end) = (Clock::new(&set), 0);
    let lead = |set: &Cluster, node: usize| {
        wait_until("the handover", || {
            crate::support::finish(set.command(&format!("promote 0 {node}")));
            set.leads(node, 0)
        });
    };
    grow(&set, &mut end);
    for shift_s in [-MONTH_S, MONTH_S] {
        // The wrong node follows, and then leads.
        clock.start(&mut set, 3, shift_s);
        grow(&set, &mut end);
        lead(&set, 3);
        grow(&set, &mut end);
        clock.start(&mut set, 3, 0);
        // A node whose clock was always right starts with those ticks, and leads.
        clock.start(&mut set, 1, 0);
        lead(&set, 1);
        set.append(end..end + 1);
        end += 1;
    }
    set.assert_holds(0..end);
    set.wait_until_logged(2, "TickAhead");
    assert_age_still_trims(&mut [&mut set], &mut end);
}

#[test]
fn a_star_with_one_wrong_clock_trims_nothing_early() {
    let mut clusters: [Cluster; 2] = star(1);
    let (clock, mut end) = (Clock::new(&clusters[0]), 0);
    for cluster in &mut clusters {
        keep_for(cluster, WEEK_S);
        restart(cluster);
    }
    grow(&clusters[0], &mut end);
    for (wrong, shift_s) in [(1, -MONTH_S), (1, MONTH_S), (0, -MONTH_S), (0, MONTH_S)] {
        clock.start(&mut clusters[wrong], 1, shift_s);
        grow(&clusters[0], &mut end);
        clusters[1].wait_level_with(&clusters[0]);
        clusters.iter_mut().for_each(restart);
    }
    grow(&clusters[0], &mut end);
    clusters.iter().for_each(|it| it.assert_holds(0..end));
    clusters[1].wait_until_logged(1, "TickAhead");
    assert_age_still_trims(&mut clusters.each_mut(), &mut end);
}

#[test]
fn a_producer_follows_a_step_of_its_clock() {
    let node = Cluster::of_star(1, 1, 1).started();
    let clock = Clock::new(&node);
    clock.set(-MONTH_S);
    let mut command = node.command("append --key sensor");
    clock.give_to(&mut command);
    die_with_us(&mut command);
    command.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let began_us = UNIX_EPOCH.elapsed().unwrap().as_micros() as u64;
    for (count, shift_s) in (1..).zip([-MONTH_S, 0, -MONTH_S]) {
        clock.set(shift_s);
        writeln!(input, "{count}").unwrap();
        node.wait("the record", |shard| shard["committed_offset"] == count);
        // A producer may reuse its last reading for a millisecond.
        std::thread::sleep(Duration::from_millis(2));
    }
    drop(input);
    assert!(child.wait().unwrap().success());
    let times = Vec::from_iter(node.read(1, 0).iter().map(|it| it.timestamp_us));
    let is_right = |time_us| UNIX_EPOCH + Duration::from_micros(time_us) <= SystemTime::now();
    assert!(times[0] < began_us && began_us <= times[1], "{times:?}");
    assert!(times[1] < times[2] && is_right(times[2]), "{times:?}");
}

/// Bytes that a node has read from its disk.
fn read_bytes(node: &Cluster) -> u64 {
    let io = fs::read_to_string(format!("/proc/{}/io", node.node(1).pid())).unwrap();
    let mut lines = io.lines();
    let bytes = lines.find_map(|line| line.strip_prefix("read_bytes: "));
    bytes.unwrap().parse().unwrap()
}

#[test]
fn the_first_read_by_time_after_a_start_reads_few_segments() {
    let mut node = Cluster::of_star(1, 1, 1).with("log.max_block_bytes = 32768");
    node.start_all();
    let producer = node.producer();
    let record = |number: u64| {
        NewRecord::new(format!("{number:<10000}")).timestamp_us(1_000_000 * (1 + number))
    };
    let sent = (0..3_000).map(|number| producer.send(record(number)).unwrap());
    for pending in Vec::from_iter(sent) {
        pending.wait().unwrap();
    }
    drop(producer);
    let search = |node: &mut Cluster| {
        node.start_all();
        node.wait("the log", |shard| shard["committed_offset"] == 3_000);
        let before = read_bytes(node);
        let found = succeeds(node.command("read --from-time 1970-01-01T00:45:00Z --to 2700"));
        assert_eq!(found.trim(), "2699");
        let segments = (read_bytes(node) - before) >> 20;
        node.stop_all();
        segments
    };
    node.stop_all();
    assert!(search(&mut node) <= 3);

    // A damaged summary costs one slow search, and is then replaced.
    let path = node.data(1).join("summaries/1-0");
    let mut bytes = fs::read(&path).unwrap();
    bytes[42] ^= 4;
    fs::write(&path, bytes).unwrap();
    assert!(search(&mut node) > 10);
    assert!(node.log(1).contains("cannot use the summary"));
    assert!(search(&mut node) <= 3);
}
