//! Checks the three lists that name tests: `tests/requirements.toml`, `tests/claims.toml` and
//! `tests/procedures.toml`. Each named test must exist and run. The last two must have no holes.

use crate::{assert_none, read, rust_files};
use std::collections::BTreeSet;
use toml::{Table, Value};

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
/// Leaves a test out of `cargo test`. The phase `seeds` runs it.
const GATE_ONLY: &str = r#"#[ignore = "scripts/check runs it"]"#;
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

/// Each test of a file as `path::name`, and whether even the gate leaves it out.
fn tests_of(path: &str, text: &str) -> Vec<(String, bool)> {
    let has_gate_tests = ["tests/sim/", "tests/node/", "/src/"]
        .iter()
        .any(|it| path.contains(it));
    let (mut tests, mut is_test, mut is_ignored) = (Vec::new(), false, false);
    for line in text.lines().map(str::trim) {
        is_test |= line == "#[test]";
        is_ignored |= line.starts_with("#[ignore") && !(line == GATE_ONLY && has_gate_tests);
        if let Some((name, _)) = line.strip_prefix("fn ").and_then(|it| it.split_once('(')) {
            tests.extend(is_test.then(|| (format!("{path}::{name}"), is_ignored)));
            (is_test, is_ignored) = (false, false);
        }
    }
    tests
}

fn all_tests() -> Vec<(String, bool)> {
    let files = rust_files().into_iter();
    Vec::from_iter(files.flat_map(|path| tests_of(&path, &read(&path))))
}

/// The tests that an entry names.
fn proofs(entry: &Value) -> impl Iterator<Item = &str> {
    let listed = entry.get("proved").map(|it| it.as_array().expect("a list"));
    let names = listed.into_iter().flatten();
    names.map(|name| name.as_str().expect("the name of a test"))
}

#[track_caller]
fn assert_tests_run<'a>(names: impl Iterator<Item = &'a str>) {
    let tests = all_tests();
    let running = BTreeSet::from_iter(tests.iter().filter(|it| !it.1).map(|it| &*it.0));
    let missing = names.filter(|name| !running.contains(name));
    assert_none(missing.map(|name| format!("{name} is no test, or is ignored")));
}

#[track_caller]
fn assert_proved<'a>(entries: impl Iterator<Item = (String, &'a Value)>) {
    assert_tests_run(entries.flat_map(|(id, entry)| {
        assert!(proofs(entry).next().is_some(), "{id}: add `proved`");
        proofs(entry)
    }));
}

#[test]
fn the_tests_of_the_requirements_exist() {
    let register: Table = read("tests/requirements.toml").parse().unwrap();
    assert!(register.values().flat_map(proofs).count() > 100);
    assert_tests_run(register.values().flat_map(proofs));
}

/// Outside `tests/slow`, the gate skips nothing.
#[test]
fn only_slow_tests_are_ignored() {
    let mut ignored = all_tests();
    ignored.retain(|(_, is_ignored)| *is_ignored);
    assert!(!ignored.is_empty(), "the longest slow tests are ignored");
    ignored.retain(|(name, _)| !name.starts_with("tests/slow/"));
    assert!(ignored.is_empty(), "move these to tests/slow: {ignored:#?}");
}

/// `scripts/check long` gives full counts and fresh seeds only to the modules named `counted`.
#[test]
fn only_counted_tests_take_a_count_or_a_seed() {
    let takes_one_outside = |text: &str| {
        let (before, rest) = text.split_once("\nmod counted {").unwrap_or((text, ""));
        let after = rest.split_once("\n}\n").map_or("", |(_, after)| after);
        let is_import = |line: &str| {
            line.contains("counts::") && (line.contains("repeats") || line.contains("seed"))
        };
        before.lines().chain(after.lines()).any(is_import)
    };
    let mut files = rust_files();
    files.retain(|path| path.starts_with("tests/slow/") && takes_one_outside(&read(path)));
    assert!(files.is_empty(), "use `mod counted` in {files:#?}");
    assert!(takes_one_outside("use crate::support::counts::seed;"));
}

/// Cargo says nothing about a file that no module declares, so its tests would never run.
#[test]
fn every_file_of_tests_is_a_module() {
    let files = rust_files();
    let is_declared = |path: &str| {
        let module = path.trim_end_matches(".rs").trim_end_matches("/mod");
        let (folder, name) = module.rsplit_once('/').expect("it is in a folder");
        let declarations = [format!("mod {name};"), format!("{name}.rs\"]")];
        let neighbours = files.iter().filter(|it| it.starts_with(folder));
        let mut texts = neighbours.map(|it| read(it));
        let is_root = ["main", "lib"].contains(&name) || folder == "loadgen/lab/tests";
        is_root || texts.any(|text| declarations.iter().any(|it| text.contains(it)))
    };
    let with_tests = files.iter().filter(|path| read(path).contains("#[test]"));
    let lost = with_tests.filter(|path| !is_declared(path));
    assert_none(lost.map(|path| format!("{path}: no `mod` declares it")));
    assert!(!is_declared("tests/slow/forgotten.rs"));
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
