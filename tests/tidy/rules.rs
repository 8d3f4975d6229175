//! The rules for source files that neither cargo nor clippy can check.
//!
//! Each rule reads one file as lines of text, and returns every problem with its line and its fix.

use crate::{assert_none, read, rust_files, tracked};

const COLUMNS_MAX: usize = 100;

/// Borders inside a crate: the files that begin with a path must not name these modules.
const BORDERS: &[(&str, &[&str])] = &[
    (
        "crates/engine/src/link",
        &["replica", "shard", "star", "wal"],
    ),
    (
        "crates/engine/src/wal",
        &["link", "replica", "shard", "star"],
    ),
    ("crates/engine/src/replica", &["shard", "star", "wal"]),
    ("crates/engine/src/star", &["shard", "wal"]),
    ("crates/forward/src/rules", &["bucket"]),
];

/// The rooms of the node's runtime, from the top. Each may name only those after it.
const ROOMS: [&str; 7] = [
    "control", "peers", "clients", "logs", "net", "cluster", "process",
];
const RUNTIME: &str = "crates/node/src/runtime/";

/// `[[cluster.nodes]]` is stale once a cluster is resized, so only these files may take its ids.
/// They make the settings of a log, which its roster overrules.
const READERS_OF_FIRST_VOTERS: &[&str] = &[
    "crates/node/src/config.rs",
    "crates/node/src/config/node_list.rs",
    "crates/node/src/offline/trial.rs",
    "crates/node/src/runtime/logs/opening.rs",
];

/// How an absolute path may begin. Any other first folder exists only on somebody's machine.
const FIRST_FOLDERS: &[&str] = &[
    // On every Linux.
    "bin dev etc lib proc run sbin srv sys tmp usr var",
    // In examples, and in machines that tests make.
    "a backup data modules no somewhere the",
    // Relative to the checkout.
    "demo-data examples scripts src tests",
    // Routes of millrace, ReductStore and WebDriver.
    "api b catch-up execute finalize forward goog io links recover resize scrub se session star v1",
    // JSON pointers.
    "cases checks comparisons counters network shards used",
];

/// Built from halves, so that this file does not contain them.
const FORBIDDEN_TEXTS: &[(&str, &str)] = &[
    (concat!("tod", "o!("), "finish it, or leave it out"),
    (concat!("unimple", "mented!("), "finish it, or leave it out"),
    (
        concat!("FIX", "ME"),
        "fix it, or say in a sentence why it stays",
    ),
    (
        concat!("XX", "X"),
        "fix it, or say in a sentence why it stays",
    ),
];

/// The problems that `check` finds in the lines of a file, each with its place.
fn each_line(path: &str, text: &str, check: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let lines = (1..).zip(text.lines());
    let found = lines.filter_map(|(number, line)| Some((number, check(line)?)));
    Vec::from_iter(found.map(|(number, problem)| format!("{path}:{number}: {problem}")))
}

/// rustfmt leaves long comments and strings alone.
fn shape(path: &str, text: &str) -> Vec<String> {
    let mut problems = each_line(path, text, |line| {
        let is_long = line.chars().count() > COLUMNS_MAX;
        is_long.then(|| format!("more than {COLUMNS_MAX} columns; break the line"))
    });
    if !text.starts_with("//!") {
        problems.push(format!("{path}:1: begin with `//!` and what the file owns"));
    }
    problems
}

fn borders(path: &str, text: &str) -> Vec<String> {
    let row = BORDERS.iter().find(|(start, _)| path.starts_with(start));
    let modules = row.map_or(&[][..], |(_, modules)| modules);
    each_line(path, text, |line| {
        let is_named = |module: &&&str| holds_word(line, &format!("crate::{module}"));
        let module = modules.iter().find(is_named)?;
        Some(format!(
            "must not name `{module}`; let the caller join them"
        ))
    })
}

fn rooms(path: &str, text: &str) -> Vec<String> {
    let inside = path.strip_prefix(RUNTIME).unwrap_or("executor.rs");
    if ["executor.rs", "server.rs"].contains(&inside) {
        return Vec::new();
    }
    let name = inside.split(['/', '.']).next();
    let Some(at) = ROOMS.iter().position(|it| Some(*it) == name) else {
        return vec![format!("{path}: move it into a room")];
    };
    let upwards = "super::".repeat(inside.split('/').count());
    each_line(path, text, |line| {
        let mut named = line
            .split("crate::runtime::")
            .skip(1)
            .chain(line.split(&upwards).skip(1));
        let is_allowed = |rest: &str| {
            ROOMS[at..]
                .iter()
                .any(|it| rest.starts_with(&format!("{it}::")))
        };
        (!named.all(is_allowed))
            .then(|| "names what is not in a room below; let the caller join them".to_owned())
    })
}

fn named_files(path: &str, text: &str, tree: &[String]) -> Vec<String> {
    let is_missing = |name: &&str| {
        let ending = format!("/{name}");
        !tree.iter().any(|it| it == name || it.ends_with(&ending))
    };
    each_line(path, text, |line| {
        let name = file_names(line.trim_start().strip_prefix("//")?).find(is_missing)?;
        Some(format!("`{name}` does not exist; correct the name"))
    })
}

fn words(path: &str, text: &str) -> Vec<String> {
    each_line(path, text, |line| {
        let (word, fix) = FORBIDDEN_TEXTS.iter().find(|it| holds_word(line, it.0))?;
        Some(format!("holds `{word}`; {fix}"))
    })
}

fn machine_paths(path: &str, text: &str) -> Vec<String> {
    let is_known = |name: &&str| {
        let mut known = FIRST_FOLDERS.iter().flat_map(|row| row.split(' '));
        known.any(|it| it == *name)
    };
    each_line(path, text, |line| {
        let folder = first_folders(line).find(|name| !is_known(name))?;
        Some(format!(
            "not every machine has /{folder}; use a relative path or a setting. If this is no \
             file's path, extend `FIRST_FOLDERS`"
        ))
    })
}

/// The first folder of each absolute path in a line.
fn first_folders(line: &str) -> impl Iterator<Item = &str> {
    line.split([' ', '\t', '=', '(', '[', ':'])
        .map(|word| word.trim_start_matches(['"', '\'', '`', '-', '>']))
        .filter_map(|word| Some(word.strip_prefix('/')?.split_once('/')?.0))
        .filter(|name| name.starts_with(char::is_alphabetic))
        .filter(|name| !name.contains(|c: char| !c.is_alphanumeric() && !"-_".contains(c)))
}

/// The Rust files, Markdown files and scripts that a line names. URLs and patterns do not count.
fn file_names(line: &str) -> impl Iterator<Item = &str> {
    line.split_whitespace()
        .filter(|word| !word.contains("://") && !word.contains(['*', '<', '{']))
        .flat_map(|word| word.split(|c: char| !c.is_alphanumeric() && !"_-./".contains(c)))
        .map(|word| word.trim_start_matches("../").trim_end_matches(['.', '/']))
        .filter(|word| word.starts_with(char::is_alphanumeric))
        .filter(|word| {
            matches!(word.rsplit_once('.'), Some((_, "rs" | "md"))) || word.starts_with("scripts/")
        })
}

/// Whether `line` contains `word` as a whole word.
fn holds_word(line: &str, word: &str) -> bool {
    let glued =
        |character: Option<char>| character.is_some_and(|c| c.is_alphanumeric() || c == '_');
    let ends_open = word.ends_with(|c: char| c.is_alphanumeric());
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        !(glued(before) || ends_open && glued(after))
    })
}

fn apply(paths: &[String], rule: impl Fn(&str, &str) -> Vec<String>) {
    assert_none(paths.iter().flat_map(|path| rule(path, &read(path))));
}

#[test]
fn files_are_narrow_and_open_with_a_module_doc() {
    apply(&rust_files(), shape);
    let wide = format!("fn a() {{}}\n// {}", "x".repeat(COLUMNS_MAX));
    assert_eq!(shape("a.rs", &wide).len(), 2);
}

#[test]
fn modules_stay_within_their_borders() {
    let files = rust_files();
    apply(&files, borders);
    for (start, modules) in BORDERS {
        assert!(files.iter().any(|it| it.starts_with(start)), "{start}");
        let import = format!("use crate::{}::Thing;", modules[0]);
        assert_eq!(borders(start, &import).len(), 1);
    }
}

#[test]
fn a_room_of_the_runtime_imports_only_rooms_below_it() {
    apply(&rust_files(), rooms);
    let imports = "use crate::runtime::logs::driver::Core;\nuse super::super::server;";
    assert_eq!(rooms(&format!("{RUNTIME}net/a.rs"), imports).len(), 2);
    assert_eq!(rooms(&format!("{RUNTIME}a.rs"), "").len(), 1);
}

#[test]
fn only_config_reads_the_configured_nodes() {
    let config = read("crates/node/src/config.rs");
    let is_private = config.contains("\n    nodes: Vec<NodeEntry>,");
    assert!(
        is_private,
        "keep `Cluster::nodes` private; use a `NodeList`"
    );
    let mut readers = rust_files();
    readers.retain(|path| path.starts_with("crates/node/") && read(path).contains("first_voters("));
    assert_eq!(readers, READERS_OF_FIRST_VOTERS, "use a `NodeList`");
}

#[test]
fn files_named_in_comments_exist() {
    let tree = tracked();
    apply(&rust_files(), |path, text| named_files(path, text, &tree));
    let comment = "// Read `lib.rs` first.\n// Then `none.rs`.";
    assert_eq!(named_files("a.rs", comment, &tree).len(), 1);
}

#[test]
fn no_path_belongs_to_one_machine() {
    apply(&tracked(), machine_paths);
    for start in ["", "cd ", "open(\"", "DIR=", "see `", "${DIR:-"] {
        for (folder, problems) in [("home", 1), ("builds", 1), ("etc", 0)] {
            let line = format!("{start}/{folder}/millrace");
            assert_eq!(machine_paths("a", &line).len(), problems, "{line}");
        }
    }
}

#[test]
fn no_forbidden_words() {
    apply(&tracked(), words);
    for (word, _) in FORBIDDEN_TEXTS {
        assert_eq!(words("a", &format!("a {word} b")).len(), 1);
    }
}
