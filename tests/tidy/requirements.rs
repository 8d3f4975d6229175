//! Checks the register of requirements, `tests/requirements.toml`.
//!
//! The register has one table per id: the requirement and how far it is proved. Each id must appear
//! once, with exactly one status. Each listed test must exist and must not be ignored.
//!
//! Whether a test proves the requirement is for its reader to judge. The checkers take plain text,
//! so that the last tests can feed them one mistake of each kind. `scripts/requirements` prints the
//! score.

use std::collections::{BTreeMap, BTreeSet};

use crate::lex::tokens;
use crate::manual::target_exists;
use crate::{read, rust_files};

/// The prefix and number of ids of each list, in register order. The `D-` lists cover omissions in
/// the texts of S, M, H and R. Each list is numbered consecutively from 1.
pub(crate) const LISTS: [(&str, u32); 9] = [
    ("S-", 187),
    ("M-", 90),
    ("H-", 89),
    ("R-", 91),
    ("D-S", 17),
    ("D-M", 6),
    ("D-H", 5),
    ("D-R", 6),
    ("Q-", 32),
];

/// What the register says of one id: the tests that prove it, as `path::name`.
pub(crate) type Register = BTreeMap<String, Vec<String>>;

/// A function with the attribute `#[test]`.
#[derive(Debug)]
pub(crate) struct Test {
    /// Its file and name, as the register writes it.
    name: String,
    is_ignored: bool,
}

#[test]
fn register_and_tests_agree() {
    let (register, mut problems) = check_register(&read("tests/requirements.toml"), &known_ids());
    problems.extend(check_proofs(&register, &all_tests()));
    assert!(
        problems.is_empty(),
        "tests/requirements.toml has {} problems:\n{}",
        problems.len(),
        problems.join("\n")
    );
}

/// `cargo test` skips nothing.
#[test]
fn only_slow_tests_are_ignored() {
    let mut ignored = all_tests();
    ignored.retain(|test| test.is_ignored && !test.name.starts_with("tests/slow/"));
    assert!(ignored.is_empty(), "move these to tests/slow: {ignored:#?}");
}

pub(crate) fn all_tests() -> Vec<Test> {
    let files = rust_files().into_iter();
    files
        .flat_map(|path| tests_of(&path, &read(&path)))
        .collect()
}

/// Every id of every list, in the order of the register.
fn known_ids() -> Vec<String> {
    LISTS
        .iter()
        .flat_map(|(list, count)| (1..=*count).map(move |number| format!("{list}{number}")))
        .collect()
}

/// Checks the register by itself; returns the proofs of each id and all problems found.
fn check_register(text: &str, ids: &[String]) -> (Register, Vec<String>) {
    let mut problems = check_headers(text, ids);
    let mut register = Register::new();
    let table = match text.parse::<toml::Table>() {
        Ok(table) => table,
        Err(error) => {
            let error = error.to_string().replace('\n', " ");
            problems.push(format!("the register is no TOML: {error}; fix it"));
            return (register, problems);
        }
    };
    for (id, value) in &table {
        match value.as_table() {
            Some(fields) => {
                problems.extend(check_fields(id, fields));
                register.insert(id.clone(), proofs_of(id, fields, &mut problems));
            }
            None => problems.push(format!("{id}: stands outside a table; put it under its id")),
        }
    }
    (register, problems)
}

/// Ids must be there once each, in order; read from the lines, so that all of them are reported.
fn check_headers(text: &str, ids: &[String]) -> Vec<String> {
    let mut problems = Vec::new();
    let rank: BTreeMap<&str, usize> = ids
        .iter()
        .enumerate()
        .map(|(index, id)| (id.as_str(), index))
        .collect();
    let mut seen = BTreeSet::new();
    let mut highest = 0;
    for line in text.lines() {
        let header = line
            .trim()
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        let Some(id) = header.map(str::trim) else {
            continue;
        };
        let Some(&index) = rank.get(id) else {
            problems.push(format!("{id}: is no id of any list; rename its table"));
            continue;
        };
        if !seen.insert(id) {
            problems.push(format!("{id}: has more than one table; keep one"));
        } else if index < highest {
            problems.push(format!("{id}: stands out of order; order by number"));
        }
        highest = highest.max(index);
    }
    for id in ids.iter().filter(|id| !seen.contains(id.as_str())) {
        problems.push(format!("{id}: has no table; add says and status"));
    }
    problems
}

/// A table has a `says` and exactly one status, and nothing else.
fn check_fields(id: &str, fields: &toml::Table) -> Vec<String> {
    let mut problems = Vec::new();
    for key in fields.keys() {
        if !["says", "proved", "partly", "later", "decided"].contains(&key.as_str()) {
            problems.push(format!("{id}: `{key}` is no key here; remove it"));
        }
    }
    if !fields.contains_key("says") {
        problems.push(format!("{id}: has no `says`; state what millrace must do"));
    }
    for key in ["says", "partly", "later", "decided"] {
        let Some(value) = fields.get(key) else {
            continue;
        };
        let text = value.as_str().unwrap_or_default();
        if text.trim().is_empty() || text.contains('\n') {
            problems.push(format!("{id}: `{key}` is not one line of text; write one"));
        }
    }
    let mut statuses: Vec<&str> = ["partly", "later", "decided"]
        .into_iter()
        .filter(|status| fields.contains_key(*status))
        .collect();
    if fields.contains_key("proved") && statuses != ["partly"] {
        statuses.insert(0, "proved");
    }
    if statuses.len() != 1 {
        problems.push(format!(
            "{id}: has not exactly one status but [{}]; keep one of proved, partly (with or \
             without proved), later, decided",
            statuses.join(" and ")
        ));
    }
    let decided = fields.get("decided").and_then(toml::Value::as_str);
    if let Some(problem) = decided.and_then(check_decision) {
        problems.push(format!("{id}: `decided` {problem}"));
    }
    problems
}

/// A decision is `FILE#heading: why`, `FILE: why`, or only the reason.
fn check_decision(decided: &str) -> Option<String> {
    if decided.contains("DESIGN") {
        return Some("cites DESIGN; name a heading of docs/ or give the reason".to_owned());
    }
    let (place, why) = decided.split_once(':').unwrap_or((decided, ""));
    if place.contains(' ') || !place.contains(['/', '.', '#']) {
        None
    } else if !target_exists(place) {
        Some(format!(
            "names {place}, which is no file or heading; correct it"
        ))
    } else if why.trim().is_empty() {
        Some(format!("gives no reason; write `{place}: why`"))
    } else {
        None
    }
}

/// The tests that a table lists, if they are listed well.
pub(crate) fn proofs_of(id: &str, fields: &toml::Table, problems: &mut Vec<String>) -> Vec<String> {
    let Some(proved) = fields.get("proved") else {
        return Vec::new();
    };
    let listed: Option<Vec<String>> = proved.as_array().and_then(|array| {
        array
            .iter()
            .map(|one| one.as_str().map(str::to_owned))
            .collect()
    });
    let Some(listed) = listed.filter(|listed| !listed.is_empty()) else {
        problems.push(format!(
            "{id}: `proved` is no list of tests; write [\"path/of/file.rs::test_name\"]"
        ));
        return Vec::new();
    };
    let mut proofs = Vec::new();
    for proof in listed {
        if proofs.contains(&proof) {
            problems.push(format!("{id}: lists {proof} more than once; keep one"));
        } else {
            proofs.push(proof);
        }
    }
    proofs
}

/// Each test that the register names exists and runs.
pub(crate) fn check_proofs(register: &Register, tests: &[Test]) -> Vec<String> {
    let mut problems = Vec::new();
    for (id, proofs) in register {
        for proof in proofs {
            let named: Vec<_> = tests.iter().filter(|test| test.name == *proof).collect();
            let problem = match named[..] {
                [] => "is no test; write \"path/of/file.rs::test_name\"",
                [test] if test.is_ignored => "is ignored; let it run or take it off",
                [_] => continue,
                _ => "is the name of several tests; rename one",
            };
            problems.push(format!("{id}: {proof} {problem}"));
        }
    }
    problems
}

/// The tests of a file, including those inside `proptest!`.
fn tests_of(path: &str, text: &str) -> Vec<Test> {
    let mut tests = Vec::new();
    let mut words = tokens(text).into_iter().map(|token| token.text).peekable();
    // The words of the attributes since the last item.
    let mut attributes: Vec<Vec<&str>> = Vec::new();
    while let Some(word) = words.next() {
        if word == "#" && words.next_if_eq(&"[").is_some() {
            let mut depth = 1;
            let inside = words.by_ref().take_while(|word| {
                depth += i32::from(*word == "[") - i32::from(*word == "]");
                depth > 0
            });
            attributes.push(inside.collect());
        } else if !matches!(word, "pub" | "async") {
            let is_test = |words: &Vec<&str>| matches!(words[..], ["test"] | [_, "::", "test", ..]);
            if word == "fn" && attributes.iter().any(is_test) {
                tests.push(Test {
                    name: format!("{path}::{}", words.next().unwrap_or_default()),
                    is_ignored: attributes.iter().any(|words| words.contains(&"ignore")),
                });
            }
            attributes.clear();
        }
    }
    tests
}

// From here on: the checkers must be able to fail, and must stay silent on what is sound.

/// Runs all checkers on a made-up register and one made-up source file.
fn problems_of(register: &str, source: &str) -> Vec<String> {
    let ids = ["S-1".to_owned(), "S-2".to_owned()];
    let (register, mut problems) = check_register(register, &ids);
    problems.extend(check_proofs(&register, &tests_of("tests/a.rs", source)));
    problems
}

const SOUND_REGISTER: &str = r#"
[S-1]
says = "a"
proved = ["tests/a.rs::one"]
[S-2]
says = "b"
partly = "c"
proved = ["tests/a.rs::one"]
"#;

const SOUND_SOURCE: &str = r##"
#[test]
#[cfg_attr(
    miri,
    allow(dead_code)
)]
fn one() { let quoted = '"'; let raw = r#"
#[test]
fn quoted() {}
"#; }
fn helper<'a>(_: &'a str) {}
mod other {
    fn one() {}
}
/*
#[test]
fn remark() {}
*/
"##;

#[test]
fn sound_register_and_source_pass() {
    assert_eq!(
        problems_of(SOUND_REGISTER, SOUND_SOURCE),
        Vec::<String>::new()
    );
}

/// Each line has a text, its replacement, and the problem that this must cause. `~` means a
/// newline.
const MISTAKES_IN_REGISTER: &str = r#"
[S-2] => [S-3] => S-3: is no id of any list
[S-2] => [S-1] => S-1: has more than one table
[S-2] => [S-2 => the register is no TOML
~[S-1] => ~x = 1~[S-1] => x: stands outside a table
[S-2]~says = "b"~partly = "c"~proved = ["tests/a.rs::one"]~ => => S-2: has no table
says = "a" => says = " " => S-1: `says` is not one line of text
says = "a" => says = "a\nb" => S-1: `says` is not one line of text
says = "a" => says = 7 => S-1: `says` is not one line of text
says = "a"~ => => S-1: has no `says`
says = "a" => says = "a"~note = "n" => S-1: `note` is no key
says = "a" => says = "a"~later = "l" => S-1: has not exactly one status but [proved and later
partly = "c" => later = "l" => S-2: has not exactly one status but [proved and later
partly = "c" => partly = "c"~later = "l" => exactly one status but [proved and partly and later
proved = ["tests/a.rs::one"]~[S-2] => [S-2] => S-1: has not exactly one status but []
"tests/a.rs::one"]~[S-2] => ]~[S-2] => S-1: `proved` is no list of tests
"tests/a.rs::one"]~[S-2] => 7]~[S-2] => S-1: `proved` is no list of tests
proved = ["tests/a.rs::one"]~[S-2] => decided = "DESIGN 7: so"~[S-2] => S-1: `decided` cites DESIGN
"tests/a.rs::one"]~[S-2] => "one"]~[S-2] => S-1: one is no test
"tests/a.rs::one"]~[S-2] => "tests/b.rs::one"]~[S-2] => S-1: tests/b.rs::one is no test
"tests/a.rs::one"]~[S-2] => "tests/a.rs::two"]~[S-2] => S-1: tests/a.rs::two is no test
"tests/a.rs::one"]~[S-2] => "tests/a.rs::quoted"]~[S-2] => tests/a.rs::quoted is no test
"tests/a.rs::one"]~[S-2] => "tests/a.rs::remark"]~[S-2] => tests/a.rs::remark is no test
"tests/a.rs::one"]~[S-2] => "tests/a.rs::helper"]~[S-2] => tests/a.rs::helper is no test
["tests/a.rs::one"] => ["tests/a.rs::one", "tests/a.rs::one"] => more than once; keep one
"#;

/// The same for the sound source.
const MISTAKES_IN_SOURCE: &str = r#"
#[test]~ => #[test]~#[ignore = "slow"]~ => S-1: tests/a.rs::one is ignored
#[test]~ => #[ignore]~#[test]~ => S-1: tests/a.rs::one is ignored
allow(dead_code) => ignore => S-1: tests/a.rs::one is ignored
#[test]~ => => S-1: tests/a.rs::one is no test
#[test]~ => #[test]~let x = 1;~ => S-1: tests/a.rs::one is no test
fn helper => #[test] fn one() {}~fn helper => tests/a.rs::one is the name of several tests
"#;

/// Applies each mistake to `sound` and asserts that `problems` finds it.
fn assert_found(mistakes: &str, sound: &str, problems: impl Fn(&str) -> Vec<String>) {
    for mistake in mistakes.lines().filter(|line| !line.is_empty()) {
        let parts: Vec<&str> = mistake.split("=>").collect();
        let [from, to, expected] = parts[..] else {
            panic!("not of three parts: {mistake}");
        };
        let [from, to] = [from, to].map(|part| part.trim().replace('~', "\n"));
        let unsound = sound.replacen(&from, &to, 1);
        assert_ne!(unsound, sound, "changes nothing: {mistake}");
        let found = problems(&unsound);
        let is_found = found
            .iter()
            .any(|problem| problem.contains(expected.trim()));
        assert!(is_found, "not found: {mistake}\nbut: {found:#?}");
    }
}

#[test]
fn each_mistake_in_the_register_is_found() {
    assert_found(MISTAKES_IN_REGISTER, SOUND_REGISTER, |register| {
        problems_of(register, SOUND_SOURCE)
    });
    let swapped = "[S-2]\nsays = 'b'\nlater = 'l'\n[S-1]\nsays = 'a'\nlater = 'l'\n";
    let found = problems_of(swapped, "");
    assert_eq!(found, ["S-1: stands out of order; order by number"]);
}

#[test]
fn each_mistake_in_a_source_is_found() {
    assert_found(MISTAKES_IN_SOURCE, SOUND_SOURCE, |source| {
        problems_of(SOUND_REGISTER, source)
    });
}

#[test]
fn a_decision_names_a_real_place_or_none() {
    for sound in [
        "README.md#millrace: why",
        "scripts/check: why",
        "one batch is one transaction",
        "a figure of the machine: scripts/bench measures it",
    ] {
        assert_eq!(check_decision(sound), None, "{sound}");
    }
    for (unsound, expected) in [
        ("README.md#none: why", "no file or heading"),
        ("docs/none.md: why", "no file or heading"),
        ("README.md", "gives no reason"),
    ] {
        let problem = check_decision(unsound).unwrap_or_default();
        assert!(problem.contains(expected), "{unsound}: {problem}");
    }
}
