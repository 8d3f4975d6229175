//! The load generator as a user runs it: in a node's folder, on a cluster made by `init`.

use crate::support::loadgen::loadgen;
use crate::support::machine::Machine;
use crate::support::{die_with_us, fails, finish, succeeds, text, wait_until};
use lab::local::process::Process;
use loadgen::load::limit::Cause;
use loadgen::load::report::Report;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::process::{Command, Stdio};

const BRIEFLY: &str = "run --warmup 0 --seconds 1 --rate 2000";

fn founder(flags: &str) -> Machine {
    let machine = Machine::founder(&format!("--set cluster.stream_shards=4 {flags}"));
    succeeds(machine.command("status --wait 60"));
    machine
}

fn load(machine: &Machine, words: &str) -> Command {
    let mut command = loadgen();
    command
        .args(words.split_whitespace())
        .current_dir(machine.file(""));
    command
}

fn streams(machine: &Machine) -> String {
    succeeds(machine.command("stream list"))
}

fn file_names(machine: &Machine) -> BTreeSet<OsString> {
    let entries = fs::read_dir(machine.file("")).unwrap();
    entries.map(|it| it.unwrap().file_name()).collect()
}

/// Starts a long load, and waits until its stream exists.
fn start_load(machine: &Machine) -> Process {
    let mut command = load(machine, "run --warmup 0 --seconds 600 --rate 1000");
    command.stdout(Stdio::null()).stderr(Stdio::null());
    die_with_us(&mut command);
    let process = Process::start(&mut command).unwrap();
    wait_until("the scratch stream is listed", || {
        streams(machine).contains("loadgen-")
    });
    process
}

fn a_run_finds_the_cluster_and_leaves_nothing(flags: &str) {
    let a = founder(flags);
    let b = Machine::joining(&a.invitation());
    succeeds(a.command(&format!("node add {}", b.address)));
    let before = (streams(&b), file_names(&b));
    let json = a.file("report.json");
    let mut command = load(&b, "run --warmup 0 --seconds 2 --in-flight 1 --json");
    command.arg(&json);
    let table = succeeds(command);
    assert_eq!((streams(&b), file_names(&b)), before);
    assert_eq!(succeeds(b.command("read --all")), "");
    assert!(table.lines().count() <= 20, "{table}");
    assert!(
        table.contains("\nlimit  ") && table.contains("\ntry  "),
        "{table}"
    );

    let report = Report::read(&json).unwrap();
    assert!(report.acked > 0 && report.lag_us.blocks > 0, "{table}");
    let usage = report.usage.expect("the usage is measured without --pids");
    assert!(usage.client.unwrap().running > 0.0);
    let cores = Vec::from_iter(usage.nodes.iter().map(|it| it.core.unwrap().running));
    assert!(
        cores.len() == 2 && cores.iter().all(|it| *it > 0.0),
        "{cores:?}"
    );
    assert!(usage.slowest_log.unwrap().follower.is_some());
}

#[test]
fn tune_tries_each_setting_prints_the_best_and_leaves_nothing() {
    let machine = founder("--secure-clients --set log.segment_bytes=8388608");
    let before = streams(&machine);
    let table = succeeds(load(
        &machine,
        "tune --seconds 15 --rate 500 --key-count 100",
    ));
    assert_eq!(streams(&machine), before);
    let (rows, best) = table.split_once("\nbest:\n").expect(&table);
    for (column, value) in [(0, "4"), (1, "32768"), (2, "5"), (3, "64")] {
        let has = |row: &str| row.split_whitespace().nth(column) == Some(value);
        assert!(rows.lines().any(has), "{table}");
    }
    assert!(rows.contains(best.lines().next().unwrap()), "{table}");
    for line in ["Rust ", "Python ", "Kafka ", "cores       more would"] {
        assert!(best.contains(line), "{table}");
    }
    for flags in ["tune --record-bytes 3", "tune --rate 5"] {
        let refusal = finish(load(&machine, flags));
        assert_eq!(refusal.status.code(), Some(2), "{refusal:?}");
    }
    assert_eq!(streams(&machine), before);
}

#[test]
fn a_run_compares_itself_with_the_report_that_it_replaces() {
    let machine = founder("");
    let refusal = finish(load(&machine, "run --compare millrace.toml"));
    assert!(
        text(&refusal.stderr).contains("--json` wrote"),
        "{refusal:?}"
    );
    succeeds(load(&machine, &format!("{BRIEFLY} --json last.json")));
    let rate = || Report::read(&machine.file("last.json")).unwrap().rates()[0];
    let before = rate();
    let flags = "--max-batch-bytes 4096 --max-in-flight 2 --compare last.json --json last.json";
    let table = succeeds(load(&machine, &format!("{BRIEFLY} {flags}")));
    let line = format!(
        "compared    records/s {before:.0} before, {:.0} now",
        rate()
    );
    assert!(table.contains(&line), "{table}");
}

#[test]
fn a_run_needs_no_flag_on_an_open_cluster() {
    a_run_finds_the_cluster_and_leaves_nothing("");
}

#[test]
fn a_run_needs_no_flag_with_secure_clients() {
    a_run_finds_the_cluster_and_leaves_nothing("--secure-clients");
}

#[test]
fn a_named_node_gets_the_folders_token_and_a_low_rate_is_the_limit() {
    let a = founder("--secure-clients");
    // One batch for each producer, so none can fall behind.
    let flags = "--warmup 0 --seconds 2 --rate 800 --json report.json";
    succeeds(load(&a, &format!("run {flags} --nodes {}", a.address)));
    let report = Report::read(&a.file("report.json")).unwrap();
    assert_eq!(report.limit.unwrap().cause, Cause::OfferedRate);
}

#[test]
fn a_rate_beyond_all_reach_gives_the_rate_that_was_reached() {
    let a = founder("");
    // The whole run is spent on the records that were due in the warm-up.
    let flags = "--warmup 0.5 --seconds 2 --rate 100000000 --in-flight 1 --json report.json";
    let table = succeeds(load(&a, &format!("run {flags}")));
    let report = Report::read(&a.file("report.json")).unwrap();
    assert!(report.records_per_s > Some(0.0), "{table}");
    assert!(
        report.latency_us.is_none() && report.fell_behind(),
        "{table}"
    );
}

#[test]
fn a_node_that_is_down_is_named_and_not_waited_for() {
    let [a, _b, mut c] = Machine::cluster("");
    succeeds(a.command("stream create orders --shards 2"));
    succeeds(a.command("status --wait 60"));
    c.stop();
    let flags = "--stream orders --settle 3600";
    let table = succeeds(load(&a, &format!("{BRIEFLY} {flags}")));
    assert!(table.contains("no answer   from node 3"), "{table}");
}

#[test]
fn a_report_is_printed_although_its_file_fails() {
    let a = founder("");
    let ended = finish(load(&a, &format!("{BRIEFLY} --json /dev/full")));
    assert_eq!(ended.status.code(), Some(1));
    assert!(text(&ended.stdout).contains("throughput"));
}

#[test]
fn a_signal_or_an_error_deletes_the_stream() {
    let a = founder("");
    let before = streams(&a);
    for signal in [libc::SIGINT, libc::SIGTERM] {
        let mut process = start_load(&a);
        process.signal(signal);
        wait_until("the load ends", || process.ended().is_some());
        assert_eq!(streams(&a), before);
    }
    // This flag is checked against the stream, which exists by then.
    let ended = finish(load(&a, "run --shards 3"));
    let said = text(&ended.stderr);
    assert_eq!(ended.status.code(), Some(2), "{said}");
    assert!(said.contains("deleted the scratch stream"), "{said}");
    assert_eq!(streams(&a), before);
}

#[test]
fn the_next_run_deletes_a_leftover_only_after_its_time() {
    let a = founder("");
    let mut killed = start_load(&a);
    killed.signal(libc::SIGKILL);
    wait_until("the load ends", || killed.ended().is_some());
    succeeds(a.command("stream create loadgen-1000-0000000b"));
    let before = streams(&a);
    assert!(before.contains("10m, at most"), "{before}");
    succeeds(a.command("stream create loadgen-1000-0000000a --retention-age 10m"));

    let ended = finish(load(&a, BRIEFLY));
    let said = text(&ended.stderr);
    assert!(ended.status.success(), "{said}");
    assert!(said.contains("deleted loadgen-1000-0000000a"), "{said}");
    assert_eq!(streams(&a), before);
    let (_, fix) = said.split_once("folder: millrace ").expect("a fix");
    succeeds(a.command(fix.lines().next().unwrap()));
    assert_eq!(streams(&a).matches("loadgen-").count(), 1);
}

#[test]
fn a_run_without_room_or_rights_changes_nothing() {
    let a = founder("");
    let before = streams(&a);
    let too_many = finish(load(&a, "run --scratch-shards 1025"));
    assert_eq!(too_many.status.code(), Some(2));
    assert!(text(&too_many.stderr).contains("from 1 to 1024"));
    for flag in [
        "--json no/such",
        "--json .",
        "--level qorum",
        "--record-bytes 9",
    ] {
        let ended = finish(load(&a, &format!("run {flag}")));
        let said = text(&ended.stderr);
        assert_eq!(ended.status.code(), Some(2), "{said}");
        assert!(said.contains(flag) && !said.contains("scratch"), "{said}");
    }
    let anonymous = load(&a, &format!("run --nodes {} --ca-file ca.pem", a.address));
    fails(anonymous, &["`control`", "--stream NAME"]);
    assert_eq!(streams(&a), before);
}

#[test]
fn append_and_status_are_enough_for_a_stream_with_a_ledger() {
    let mut a = founder("--secure-clients");
    let token = succeeds(a.command("token new load --file access.toml --append --status"));
    fs::write(a.file("load.token"), token).unwrap();
    // The logs get records first, so that the stream's offsets differ from theirs.
    succeeds(load(&a, &format!("{BRIEFLY} --scratch-shards 4")));
    succeeds(a.command("stream create orders --shards 2"));
    wait_until("the node knows the token", || {
        let status = finish(a.command("status --token-file load.token"));
        status.status.success()
    });
    let flags = "--stream orders --ledger ledger --token-file load.token";
    succeeds(load(&a, &format!("{BRIEFLY} {flags}")));
    a.kill();
    let verdict = succeeds(load(&a, "verify --ledger ledger --data data"));
    assert!(!verdict.contains("acked 0"), "{verdict}");
}

#[test]
fn the_help_and_the_manual_have_only_the_commands_for_users() {
    let folder = Machine::new();
    let help = succeeds(load(&folder, "--help"));
    let rows = help.lines().skip_while(|it| *it != "Commands:").skip(1);
    let names = rows.map_while(|it| it.split_whitespace().next());
    assert_eq!(
        Vec::from_iter(names),
        ["run", "tune", "read", "verify", "help"]
    );
    succeeds(load(&folder, "man ."));
    let page = fs::read_to_string(folder.file("loadgen-run.1")).unwrap();
    assert!(page.contains("scratch stream"), "{page}");
}
