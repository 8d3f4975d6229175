//! The manual's runbooks, typed as printed, in the folders of a cluster that `millrace init` made.
//!
//! A [`Runbook`] is one section of `docs/operating`. It refuses a command that the section does not
//! print, and fails its test if a printed `millrace` command was left out. So the manual and these
//! tests change together. `procedures.rs` has the same procedures in other kinds of clusters.
//!
//! Each runbook has one run. `guide.rs` types those for several machines, in network namespaces.
//! The modules that use `kit.rs` type the fixes that the program prints.

mod backup;
mod disasters;
mod forward;
mod guide;
mod kit;
mod nodes;
mod operations;
mod refusals;
mod restores;
mod security;
mod star;
mod streams;
mod tokens;

use crate::support::machine::Machine;
use crate::support::{assert_appended, feed, succeeds};
use std::fs;

use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

pub struct Runbook {
    lines: String,
    /// The same without line breaks and indents.
    text: String,
    /// The printed commands that were not typed yet.
    left: Vec<String>,
    /// Each placeholder of the manual, and what the operator types instead.
    values: Vec<(String, String)>,
}

impl Runbook {
    #[track_caller]
    pub fn of(page: &str, heading: &str) -> Runbook {
        let mut sections = sections(page).into_iter();
        let (_, text) = sections.find(|it| it.0 == heading).expect("the section");
        Runbook {
            left: commands(&text),
            text: Vec::from_iter(text.split_whitespace()).join(" "),
            lines: text,
            values: Vec::new(),
        }
    }

    /// Fills in a placeholder from now on.
    pub fn set(&mut self, placeholder: &str, value: impl ToString) {
        self.values.retain(|(known, _)| known != placeholder);
        self.values.push((placeholder.into(), value.to_string()));
    }

    /// A line of the section, for a shell in the machine's folder.
    #[track_caller]
    pub fn typed(&mut self, machine: &Machine, printed: &str) -> Command {
        let is_inline = self.text.contains(&format!("`{printed}`"));
        let is_listed = self.text.contains(&format!("{printed} ")) || self.text.ends_with(printed);
        assert!(is_inline || is_listed, "the manual lacks `{printed}`");
        self.left
            .retain(|it| it != printed && !printed.split(" | ").any(|part| part == it));
        // The test owns the node's process and its log.
        let line = self.filled(printed.trim_end_matches(" 2>log &"));
        machine.shell(&format!("exec {line}"))
    }

    /// The section's first block of code that begins with these words, as a file or a script.
    pub fn block(&self, first: &str) -> String {
        let lines = self.lines.lines();
        let lines = lines.skip_while(|it| !it.starts_with(&format!("    {first}")));
        let lines = lines.map_while(|it| it.strip_prefix("    "));
        let block = String::from_iter(lines.flat_map(|it| [it, "\n"]));
        assert!(!block.is_empty(), "the manual lacks `{first}`");
        self.filled(&block)
    }

    fn filled(&self, printed: &str) -> String {
        let mut text = printed.to_owned();
        for (placeholder, value) in &self.values {
            text = text.replace(placeholder, value);
        }
        text
    }
}

impl Drop for Runbook {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert!(self.left.is_empty(), "never typed: {:?}", self.left);
        }
    }
}

/// The heading and the text of each section of a page.
fn sections(page: &str) -> Vec<(String, String)> {
    let text = fs::read_to_string(format!("{ROOT}/docs/operating/{page}")).expect("the page");
    let section = |text: &str| {
        let (heading, text) = text.split_once('\n').expect("a heading has a text");
        let heading = heading.trim_start_matches(['#', ' ']);
        (heading.to_owned(), text.to_owned())
    };
    text.split("\n#").map(section).collect()
}

/// The `millrace` commands in the code blocks of a text, without prompts and comments.
fn commands(text: &str) -> Vec<String> {
    let command = |line: &str| {
        let line = line.strip_prefix("    ")?.trim_start();
        let line = line.split_once("$ ").map_or(line, |(_, typed)| typed);
        let line = line.split(" # ").next()?.trim_end();
        line.starts_with("millrace ").then(|| line.to_owned())
    };
    text.lines().filter_map(command).collect()
}

/// A cluster that refuses clients without TLS and a token. Shard 0 holds the record `one`, and
/// Kafka's clients have begun their payments.
fn cluster<const N: usize>() -> [Machine; N] {
    let machines = Machine::closed_cluster();
    assert_appended(&feed(machines[0].command("append --shard 0"), "one\n"));
    machines[0].begin_payments();
    succeeds(machines[0].command("status --wait 20"));
    machines
}

/// The cluster is well, holds its record, and takes another. Kafka's clients go on too.
#[track_caller]
fn assert_works(machine: &Machine) {
    succeeds(machine.command("status --wait 20"));
    assert_appended(&feed(machine.command("append --shard 0"), "two\n"));
    assert_eq!(succeeds(machine.command("read --shard 0")), "one\ntwo\n");
    machine.assert_payments_go_on();
}

#[test]
fn every_runbook_has_a_test() {
    let files = [
        "backup",
        "forward",
        "nodes",
        "operations",
        "security",
        "star",
        "tokens",
        "../released_program",
        "guide",
    ];
    let read = |name| fs::read_to_string(format!("{ROOT}/tests/slow/runbooks/{name}.rs")).unwrap();
    // rustfmt may break a call into lines.
    let packed = |text: &str| text.replace([' ', '\n'], "");
    let tests = packed(&files.map(read).concat());
    let mut missing = Vec::new();
    for page in [
        "backup",
        "forward",
        "operations",
        "by-hand",
        "recover",
        "replace",
        "resize",
        "security",
        "star",
        "upgrades",
    ] {
        let page = format!("{page}.md");
        for (heading, text) in sections(&page) {
            let call = format!("Runbook::of({page:?}, {heading:?}");
            let followed = format!("follow(\"operating/{page}\", \"## {heading}\"");
            if !commands(&text).is_empty()
                && !tests.contains(&packed(&followed))
                && !tests.contains(&packed(&call))
            {
                missing.push(call);
            }
        }
    }
    assert!(missing.is_empty(), "no test has {missing:#?}");
}
