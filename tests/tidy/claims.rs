//! Checks two lists that must have no holes: `tests/claims.toml` and `tests/procedures.toml`.
//!
//! A new command needs an entry in the first. Every entry of both names tests that exist and run.

use crate::read;
use crate::requirements::{Register, all_tests, check_proofs, proofs_of};
use std::collections::BTreeSet;
use toml::Table;

const PROBES: [&str; 4] = ["/livez", "/readyz", "/healthz", "page"];
const PROCEDURES: [&str; 9] = [
    "resize",
    "replace",
    "backup",
    "restore",
    "salvage",
    "diverge",
    "finalize",
    "tls_renewal",
    "retention",
];
const PLACES: [&str; 4] = ["primary", "secondary", "bucket", "two_nodes"];

/// The subcommands of `millrace`, from the variants of `Command`.
fn commands() -> Vec<String> {
    let source = read("src/cli.rs");
    let (_, rest) = source.split_once("enum Command {").expect("the commands");
    let lines = rest.lines().take_while(|line| *line != "}").map(str::trim);
    let variants = lines.filter(|line| line.starts_with(char::is_uppercase));
    let name = |line: &str| line.split(['(', ',']).next().unwrap_or(line).to_lowercase();
    variants.map(name).collect()
}

#[track_caller]
fn assert_proved<'a>(entries: impl Iterator<Item = (String, &'a toml::Value)>) {
    let (mut register, mut problems) = (Register::new(), Vec::new());
    for (id, entry) in entries {
        let fields = entry.as_table().expect("each entry is a table");
        let proofs = proofs_of(&id, fields, &mut problems);
        if proofs.is_empty() {
            problems.push(format!("{id}: names no test; add `proved`"));
        }
        register.insert(id, proofs);
    }
    problems.extend(check_proofs(&register, &all_tests()));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn every_command_and_probe_has_a_test_that_withdraws_its_claim() {
    let claims: Table = read("tests/claims.toml").parse().unwrap();
    let first_word = |name: &String| name.split(' ').next().unwrap_or(name).to_owned();
    let listed: BTreeSet<String> = claims.keys().map(first_word).collect();
    let wanted = commands().into_iter().chain(PROBES.map(str::to_owned));
    assert_eq!(listed, wanted.collect());
    assert!(claims.values().all(|it| it.get("claims").is_some()));
    assert_proved(claims.iter().map(|(name, entry)| (name.clone(), entry)));
}

#[test]
fn every_procedure_has_a_test_in_every_place() {
    let table: Table = read("tests/procedures.toml").parse().unwrap();
    let pair = |(procedure, place): (&str, &str)| {
        let entry = table.get(procedure).and_then(|it| it.get(place));
        let id = format!("{procedure}.{place}");
        let entry = entry.unwrap_or_else(|| panic!("{id} has no entry"));
        (id, entry)
    };
    let pairs = PROCEDURES.map(|procedure| PLACES.map(|place| (procedure, place)));
    assert_proved(pairs.into_iter().flatten().map(pair));
}
