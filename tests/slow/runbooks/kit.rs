//! A cluster that `millrace init` has made, and ways to type the fixes that the program prints.
//!
//! A test fills in only the words in capitals.

pub use crate::support::machine::Machine;
pub use crate::support::{assert_appended, feed, finish, succeeds, text, wait_until};
pub use std::fs;
pub use std::process::Command;

/// A cluster that needs TLS and tokens. Shard 0 and the stream `orders` hold the record `one`,
/// and Kafka's clients have begun their payments.
pub fn cluster<const N: usize>() -> [Machine; N] {
    let machines = Machine::closed_cluster();
    succeeds(machines[0].command("stream create orders"));
    append(&machines[0], "one\n");
    machines[0].begin_payments();
    for machine in &machines {
        wait_until_holds(machine, "one\n");
    }
    succeeds(machines[0].command("status --wait 20"));
    machines
}

pub fn append(machine: &Machine, record: &str) {
    for stream in ["default", "orders"] {
        let append = machine.command(&format!("append --stream {stream} --shard 0"));
        assert_appended(&feed(append, record));
    }
}

#[track_caller]
pub fn wait_until_holds(machine: &Machine, records: &str) {
    for stream in ["default", "orders"] {
        let read = format!("read --stream {stream} --shard 0 --timeout-ms 1000");
        wait_until(records, || {
            text(&finish(machine.command(&read)).stdout) == records
        });
    }
}

/// The cluster is well, holds exactly these records, and takes another. Kafka's clients go on too.
#[track_caller]
pub fn assert_works(machine: &Machine, records: &str) {
    succeeds(machine.command("status --wait 30"));
    append(machine, "more\n");
    wait_until_holds(machine, &format!("{records}more\n"));
    machine.assert_payments_go_on();
}

pub fn holds(machine: &Machine, shard: usize) -> bool {
    let status: serde_json::Value = succeeds(machine.command("status --json")).parse().unwrap();
    status["shards"][shard]["role"] != "idle"
}

/// Both outputs of a command.
pub fn said(command: Command) -> String {
    let output = finish(command);
    text(&output.stdout) + &text(&output.stderr)
}

/// The first command in backquotes that begins with these words.
#[track_caller]
pub fn printed<'a>(said: &'a str, start: &str) -> &'a str {
    let found = said.split('`').find(|it| it.starts_with(start));
    found.unwrap_or_else(|| panic!("no `{start}` in: {said}"))
}

/// What `status` prints, once it has these words.
#[track_caller]
pub fn status_with(machine: &Machine, words: &str) -> String {
    let mut status = String::new();
    wait_until(words, || {
        status = said(machine.command("status"));
        status.contains(words)
    });
    status
}

/// A running machine, made by a printed `init` with the `join.token` of `founder`.
pub fn made_by(init: &str, founder: &Machine) -> Machine {
    let mut machine = Machine::new();
    fs::copy(founder.file("join.token"), machine.file("join.token")).unwrap();
    let init = init.replace("HOST:PORT", &machine.address);
    succeeds(machine.shell(&format!("{init} {}", machine.own_settings())));
    machine.start();
    machine
}

pub fn with_id(founder: &Machine, id: usize) -> Machine {
    Machine::joining(&format!("{} --node-id {id}", founder.invitation()))
}

/// Runs a command that must fail with these words and a fix, and change no state of `machines`.
#[track_caller]
pub fn refused(command: Command, words: &str, machines: &[&Machine]) -> String {
    let names = [
        "millrace.toml",
        "access.toml",
        "node.pem",
        "data/members.toml",
        "data/node.toml",
        "data/grants.toml",
        "data/last-invited",
    ];
    let state = || {
        Vec::from_iter(
            machines
                .iter()
                .map(|it| names.map(|name| fs::read_to_string(it.file(name)).ok())),
        )
    };
    let (before, output) = (state(), finish(command));
    let said = text(&output.stdout) + &text(&output.stderr);
    assert!(
        !output.status.success() && said.contains(words) && said.contains("fix: "),
        "{said}"
    );
    assert_eq!(state(), before, "{said}");
    said
}
