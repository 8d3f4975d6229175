//! Configuration as an operator meets it: sources, unknown keys, contradictions.
//!
//! The rules for single values have unit tests. These tests check the real command's exit codes and
//! messages.

mod differing;

use crate::support::{Place, finish, millrace, refuses, text};
use std::process::Command;

fn config(place: &Place, more: &str) -> Command {
    let mut command = millrace();
    command
        .arg("config")
        .arg("--config")
        .arg(place.write_config(1, more));
    command
}

#[test]
fn every_value_is_printed_with_its_source() {
    let place = Place::new();
    let mut command = config(
        &place,
        "write_depth = 3\n\n[link]\nrpc_timeout_ms = 77\nretry_backoff_ms = 7\npreset = \"wan\"\n",
    );
    command.env("MILLRACE_LINK_PRESET", "throughput");
    command.env("MILLRACE_LINK_RPC_TIMEOUT_MS", "88");
    command.env("MILLRACE_LOG_SYNC", "none");
    command.args(["--set", "log.sync=dsync"]);
    let output = finish(command);
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let line = |key: &str| {
        let found = said
            .lines()
            .find(|line| line.starts_with(&format!("{key} = ")));
        found
            .unwrap_or_else(|| panic!("no {key} in {said}"))
            .to_owned()
    };
    let file = place.write_config(1, "");
    let file = file.display();
    for (key, value, source) in [
        ("log.write_depth", "3", format!("{file}:11")),
        (
            "link.rpc_timeout_ms",
            "88",
            "variable MILLRACE_LINK_RPC_TIMEOUT_MS".to_owned(),
        ),
        ("log.sync", "\"dsync\"", "flag".to_owned()),
        (
            "log.batch_timeout_ms",
            "100",
            "preset throughput".to_owned(),
        ),
        (
            "link.max_batch_size",
            "1000",
            "preset throughput".to_owned(),
        ),
        (
            "log.max_block_records",
            "1000",
            "preset throughput".to_owned(),
        ),
        ("link.retry_backoff_ms", "7", format!("{file}:15")),
        ("cores.count", "1", "default".to_owned()),
    ] {
        let line = line(key);
        assert!(
            line.contains(&format!("= {value} ")) && line.ends_with(&format!("# {source}")),
            "{line}"
        );
    }
}

#[test]
fn star_keys_come_from_the_file_the_environment_or_flags() {
    let place = Place::new();
    let keys = [
        ("origin", "1"),
        ("join", r#"["127.0.0.1:7200", "127.0.0.1:7210"]"#),
        ("lease_ms", "3000"),
    ];
    let lines = keys.map(|(key, value)| format!("{key} = {value}\n"));
    let file = finish(config(&place, &format!("[star]\n{}", lines.concat())));
    let (mut variables, mut flags) = (config(&place, ""), config(&place, ""));
    for (key, value) in keys {
        variables.env(format!("MILLRACE_STAR_{}", key.to_uppercase()), value);
        flags.args(["--set", &format!("star.{key}={value}")]);
    }
    for output in [file, finish(variables), finish(flags)] {
        assert!(output.status.success(), "{}", text(&output.stderr));
        let said = text(&output.stdout);
        for (key, value) in keys {
            assert!(said.contains(&format!("star.{key} = {value} ")), "{said}");
        }
    }
    let mut bare = config(&place, "");
    bare.env("MILLRACE_STAR_JOIN", "127.0.0.1:7200");
    refuses(bare, &["star.join", "MILLRACE_STAR_JOIN", "write a list"]);
}

#[test]
fn the_preset_shanghai_has_the_sources_numbers() {
    let place = Place::new();
    let mut command = config(&place, "");
    command.env("MILLRACE_LINK_PRESET", "shanghai");
    let said = text(&finish(command).stdout);
    for row in [
        "link.initial_credit = 100 ",
        "link.max_batch_size = 100 ",
        "link.max_batch_bytes = 1048576 ",
        "log.batch_timeout_ms = 10 ",
        "link.rpc_timeout_ms = 5000 ",
        "link.retry_backoff_ms = 1000 ",
    ] {
        let line = said.lines().find(|line| line.starts_with(row));
        let line = line.unwrap_or_else(|| panic!("no {row} in {said}"));
        assert!(line.ends_with("# preset shanghai"), "{line}");
    }
}

#[test]
fn unknown_keys_are_refused_wherever_they_stand() {
    let place = Place::new();
    refuses(
        config(&place, "write_dept = 3\n"),
        &[
            "log.write_dept = 3: there is no such key (",
            ".toml:11)",
            "did you mean log.write_depth?",
        ],
    );
    refuses(
        config(&place, "[links]\npreset = \"wan\"\n"),
        &[
            "links.preset = \"wan\": there is no such key (",
            ".toml:12)",
        ],
    );
    refuses(
        config(&place, "[cores]\ncpus = \"0,1\"\n"),
        &["cores.cpus = \"0,1\": ", ".toml:12)", "for example [0, 1]"],
    );
    refuses(config(&place, "[links]\n"), &["links", "no such section"]);
    let mut command = config(&place, "");
    command.env("MILLRACE_LOG_SINK", "x");
    refuses(command, &["MILLRACE_LOG_SINK", "no such key"]);
    for (mistyped, meant) in [
        ("MILLRACE_LNK_PRESET", "MILLRACE_LINK_PRESET"),
        ("MILLRACE_LINKPRESET", "MILLRACE_LINK_PRESET"),
        ("MILLRACE_PRESET", "MILLRACE_LINK_PRESET"),
        ("MILLRACE_CLUSTER", "MILLRACE_CLUSTER_ID"),
        ("MILLRACE_LOGS", "MILLRACE_LOG"),
    ] {
        let words = [mistyped, "no such key", &format!("did you mean {meant}?")];
        let file = place.write_config(1, "");
        for name in ["config", "check", "serve"] {
            let mut command = millrace();
            command
                .arg(name)
                .arg("--config")
                .arg(&file)
                .env(mistyped, "wan");
            if name == "config" {
                let output = finish(command);
                let said = text(&output.stderr);
                assert_eq!(output.status.code(), Some(2), "{said}");
                assert!(words.iter().all(|word| said.contains(word)), "{said}");
            } else {
                refuses(command, &words);
            }
        }
        let mut command = millrace();
        command
            .args(["check", "--data-dir", "."])
            .env(mistyped, "wan");
        refuses(command, &words);
    }
    // What others read is no key, and no mistake.
    let mut command = config(&place, "");
    command.env("MILLRACE_BIN", "x");
    assert!(finish(command).status.success());
    let mut command = config(&place, "");
    command.args(["--set", "log.sink=1"]);
    refuses(command, &["log.sink", "no such key"]);
}

#[test]
fn what_is_no_toml_is_refused_with_its_line() {
    let place = Place::new();
    refuses(
        config(&place, "write_depth = = 3\n"),
        &["line 11 is not TOML"],
    );
}

#[test]
fn a_value_of_the_wrong_type_is_refused_by_its_key() {
    let place = Place::new();
    refuses(
        config(&place, "write_depth = \"deep\"\n"),
        &["log.write_depth = \"deep\"", "invalid type", ".toml:11"],
    );
    let mut command = config(&place, "");
    command.env("MILLRACE_NODE_ADMIN_CONTROL", "maybe");
    refuses(
        command,
        &["node.admin_control", "variable MILLRACE_NODE_ADMIN_CONTROL"],
    );
}

#[test]
fn contradictions_name_both_keys() {
    let place = Place::new();
    for (more, words) in [
        (
            "[link]\ninitial_credit_bytes = 4096\n",
            ["link.initial_credit_bytes", "log.max_block_bytes"],
        ),
        (
            "[link]\ninitial_credit = 100\n",
            ["link.initial_credit", "log.max_block_records"],
        ),
        (
            "[link]\npreset = \"throughput\"\ninitial_credit = 100\n",
            ["link.initial_credit", "raise link.initial_credit to 1000"],
        ),
        (
            "[link]\npreset = \"fast\"\n",
            ["link.preset", "shanghai, throughput, latency, wan, edge"],
        ),
        (
            "max_block_records = 5\n[link]\nmax_batch_size = 6\n",
            ["log.max_block_records", "link.max_batch_size"],
        ),
        (
            "max_block_bytes = 4194304\n",
            ["log.max_block_bytes", "log.segment_bytes"],
        ),
    ] {
        refuses(config(&place, more), &words);
    }
}

#[test]
fn numbers_that_nothing_can_hold_are_refused_with_their_range() {
    let place = Place::new();
    let huge = "99999999999999999999";
    let words = ["log.write_depth = 99999999999999999999", "from 1 to 64"];
    refuses(config(&place, &format!("write_depth = {huge}\n")), &words);
    let mut command = config(&place, "");
    command.args(["--set", &format!("log.write_depth={huge}")]);
    refuses(command, &words);
    let mut command = config(&place, "");
    command.env("MILLRACE_LOG_WRITE_DEPTH", huge);
    refuses(command, &words);
    let mut command = config(&place, "");
    command.args(["--node-id", huge]);
    refuses(
        command,
        &["node.id = 99999999999999999999", "to 4294967295"],
    );
    let mut command = config(&place, "");
    command.args(["--nodes", &format!("{huge}=127.0.0.1:7100")]);
    refuses(command, &["cluster.nodes[0].id = 9999", "to 4294967295"]);
    refuses(
        config(&place, &format!("[cores]\ncpus = [0, {huge}]\n")),
        &["cores.cpus = 99999999999999999999", "from 0 to 4095"],
    );
}

#[test]
fn the_list_of_nodes_is_no_value_of_a_key() {
    let place = Place::new();
    let words = ["cluster.nodes", "[[cluster.nodes]]", "--nodes ID=HOST:PORT"];
    let mut command = config(&place, "");
    command.args(["--set", "cluster.nodes=1=127.0.0.1:7100"]);
    refuses(command, &words);
    let mut command = config(&place, "");
    command.env("MILLRACE_CLUSTER_NODES", "1=127.0.0.1:7100");
    refuses(command, &["MILLRACE_CLUSTER_NODES", words[1], words[2]]);
}

#[test]
fn forwarding_tasks_are_printed_behind_the_nodes() {
    let place = Place::new();
    let task = "[[forward]]\nname = \"up\"\nurl = \"https://central\"\nbucket = \"all\"\n";
    let output = finish(config(
        &place,
        &format!("[bucket]\nname = \"edge\"\n{task}"),
    ));
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let lines: Vec<&str> = said.lines().rev().skip(1).take(2).collect();
    let shown = "forward = { name = \"up\", url = \"https://central\", bucket = \"all\", ";
    assert!(
        lines[0].starts_with(shown) && lines[0].ends_with(".toml:13"),
        "{said}"
    );
    assert!(lines[1].starts_with("cluster.nodes = "), "{said}");
    assert!(said.contains("\nbucket.name = \"edge\" "), "{said}");
    refuses(
        config(&place, task),
        &["forward and bucket.name", "set bucket.name"],
    );
}

#[test]
fn without_a_cluster_every_key_is_printed_all_the_same() {
    let mut command = millrace();
    command.args(["config", "--set", "link.preset=wan"]);
    command.env("MILLRACE_LOG_WRITE_DEPTH", "3");
    let output = finish(command);
    let (said, error) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(2), "{error}");
    assert!(error.contains("cluster.id = (not set)"), "{error}");
    let keys: Vec<&str> = said
        .lines()
        .filter_map(|line| line.split(' ').next())
        .collect();
    let all = millrace::config::KEYS.iter().map(|key| key.name);
    assert_eq!(keys, all.chain(["cluster.nodes"]).collect::<Vec<_>>());
    for (start, source) in [
        (
            "log.write_depth = 3 ",
            "# variable MILLRACE_LOG_WRITE_DEPTH",
        ),
        ("link.rpc_timeout_ms = 15000 ", "# preset wan"),
        ("log.segment_bytes = 67108864 ", "# default"),
        ("cluster.nodes = none ", "# default"),
    ] {
        let line = said.lines().find(|line| line.starts_with(start));
        assert!(
            line.is_some_and(|line| line.ends_with(source)),
            "{start}: {said}"
        );
    }
}

#[test]
fn a_level_of_the_log_that_is_none_is_refused() {
    let place = Place::new();
    let words = ["off, error, warn, info, debug, trace", "MODULE=LEVEL"];
    for level in ["nonsense", "info,nonsense", "millrace=loud", "info,"] {
        let mut command = config(&place, "");
        command.env("MILLRACE_LOG", level);
        let named = format!("MILLRACE_LOG = {level}");
        refuses(command, &[&named, words[0], words[1]]);
    }
    let mut command = millrace();
    command
        .arg("serve")
        .arg("--config")
        .arg(place.write_config(1, ""));
    command.env("MILLRACE_LOG", "verbose");
    refuses(command, &words);
    for level in ["debug", "WARN", "info,glommio=error", "off", ""] {
        let mut command = config(&place, "");
        command.env("MILLRACE_LOG", level);
        assert_eq!(finish(command).status.code(), Some(0), "{level}");
    }
}

/// A node refuses to start if its data is under the working directory, and the fix works as typed.
/// It ignores another node's data.
#[test]
fn data_below_the_working_directory_is_not_replaced_by_an_empty_log() {
    let place = Place::new();
    let (beside, working) = (
        place.directory.path().join("a"),
        place.directory.path().join("b"),
    );
    let write = |folder: &std::path::Path, node: u32| {
        let identity = format!("format = 1\ncluster = 7\nnode = {node}\nshards = 1\n");
        std::fs::create_dir_all(folder.join("data")).unwrap();
        std::fs::write(folder.join("data/node.toml"), identity).unwrap();
    };
    let run = |name: &str| {
        let mut command = millrace();
        command
            .args([name, "--config"])
            .arg(beside.join("node.toml"));
        command.current_dir(&working);
        command
    };
    let used = |folder: &std::path::Path| {
        let said = text(&finish(run("config")).stdout);
        let line = format!("node.data_dir = {:?} ", folder.join("data"));
        assert!(said.contains(&line), "no {line} in {said}");
    };
    std::fs::create_dir_all(&beside).unwrap();
    let whole = std::fs::read_to_string(place.write_config(1, "")).unwrap();
    let relative = whole.replace(&format!("{:?}", place.data()), "\"data\"");
    std::fs::write(beside.join("node.toml"), &relative).unwrap();
    write(&working, 2);
    used(&beside);
    write(&working, 1);
    let value = format!("{:?}", working.join("data"));
    let fix = format!("change the value to {value}");
    refuses(run("serve"), &["node.data_dir", "working directory", &fix]);
    assert!(!beside.join("data").exists());
    std::fs::write(
        beside.join("node.toml"),
        relative.replace("\"data\"", &value),
    )
    .unwrap();
    used(&working);
    std::fs::write(beside.join("node.toml"), relative).unwrap();
    write(&beside, 1);
    let words = ["node.data_dir", "two places", "write the whole path"];
    refuses(run("serve"), &words);
}
