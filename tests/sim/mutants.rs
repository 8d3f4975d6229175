//! Checks `mutants.txt`, the table from which `scripts/mutants` takes the test for each fault.

use millrace::faults::Fault;
use std::process::Command;
use strum::VariantNames;

/// The rows of the table: fault, test program, test.
fn rows() -> Vec<[&'static str; 3]> {
    let lines = include_str!("mutants.txt").lines();
    let rows = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let row = |line: &'static str| {
        let words = Vec::from_iter(line.split_whitespace()).try_into();
        words.unwrap_or_else(|_| panic!("not FAULT PROGRAM TEST: {line}"))
    };
    rows.map(row).collect()
}

#[test]
fn every_fault_has_one_row() {
    let mut listed = Vec::from_iter(rows().into_iter().map(|[fault, ..]| fault));
    let mut known = Fault::VARIANTS.to_vec();
    known.retain(|name| name.parse() != Ok(Fault::Slow5));
    listed.sort_unstable();
    known.sort_unstable();
    assert_eq!(listed, known, "give each fault one row in mutants.txt");
}

/// `scripts/mutants` checks the rows of other test programs when it runs them.
#[test]
fn every_row_names_a_test() {
    let this_program = std::env::current_exe().expect("the path of this program");
    let output = Command::new(this_program).arg("--list").output();
    let list = String::from_utf8(output.expect("it runs").stdout).expect("text");
    for [fault, program, test] in rows() {
        let exists = list.lines().any(|line| line == format!("{test}: test"));
        assert!(exists || program != "sim", "{fault}: no test {test}");
    }
}
