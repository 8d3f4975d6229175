//! Checks that the README and the manual cover the required topics and name only things that exist.

use millrace::wire::body::TYPES;
use millrace::wire::code::Code;
use std::fs;
use std::path::Path;

fn page(name: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(root.join(name));
    text.unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The names of the pages of the manual, from the root.
fn manual() -> Vec<String> {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let entries = fs::read_dir(docs).expect("the manual is there");
    let names = entries.map(|entry| entry.expect("an entry").file_name());
    names
        .map(|name| format!("docs/{}", name.to_string_lossy()))
        .collect()
}

/// README and manual in one text.
fn all_pages() -> String {
    let pages = manual().into_iter().chain(["README.md".to_owned()]);
    pages.map(|name| page(&name) + "\n\n").collect()
}

/// One line of words, without emphasis, so that a line break or a bold word hides nothing.
fn plain(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").replace("**", "")
}

/// The spans between backquotes.
fn quoted(text: &str) -> Vec<String> {
    let parts = text.split('`').skip(1).step_by(2);
    parts.map(str::to_owned).collect()
}

/// The limits that nobody may learn from a loss.
#[test]
fn the_readme_says_what_is_not_promised() {
    let text = plain(&page("README.md")) + &plain(&all_pages());
    for said in [
        "Reads are not linearizable",
        "causal order across nodes is not promised",
        "conflicts that do not commute are the application's to resolve",
        "anyone who reaches a port may read and append",
    ] {
        assert!(text.contains(said), "the README does not say: {said}");
    }
    for claimed in ["reads are linearizable", "exactly once", "exactly-once"] {
        assert!(
            !text.to_lowercase().contains(claimed),
            "the README claims: {claimed}"
        );
    }
}

/// The anchor of a Markdown heading.
fn anchor(heading: &str) -> String {
    let mut text = heading.trim_start_matches(['#', ' ']).to_lowercase();
    text.retain(|letter| letter.is_alphanumeric() || " -_".contains(letter));
    text.replace(' ', "-")
}

#[test]
fn every_link_has_a_target() {
    for name in manual().into_iter().chain(["README.md".to_owned()]) {
        for rest in page(&name).split("](").skip(1) {
            let (link, _) = rest.split_once(')').expect("the link ends");
            if link.starts_with("https://") {
                continue;
            }
            let (file, wanted) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page(&name),
                _ => page(&Path::new(&name).with_file_name(file).to_string_lossy()),
            };
            let mut headings = target.lines().filter(|line| line.starts_with('#'));
            let found = wanted.is_empty() || headings.any(|line| anchor(line) == wanted);
            assert!(found, "{name}: {link} names no heading");
        }
    }
}

/// The format tests compare the layouts in `src/wire` with the golden bytes.
#[test]
fn the_protocol_page_has_every_layout_frame_and_code() {
    let manual = plain(&page("docs/protocol.md"));
    for format in "frame record batch block segment checkpoint producers".split(' ') {
        let source = page(&format!("src/wire/{format}.rs")).replace("//!", "");
        let layout = source.split("```").nth(1).expect("a layout");
        assert!(manual.contains(&plain(layout)), "{format} differs");
    }
    for (number, name) in TYPES {
        let row = format!("| 0x{number:02X} | {name} |");
        assert!(manual.contains(&row), "the page lacks {row}");
    }
    for code in Code::ALL {
        let entry = format!(" {} `{}`", code.number(), code.name());
        assert!(manual.contains(&entry), "the page lacks{entry}");
    }
}

#[test]
fn every_file_that_the_pages_name_is_there() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let places = ["src/", "scripts/", "tests/", "examples/", "loadgen/"];
    let mut seen = 0;
    for name in quoted(&all_pages()) {
        let path = name.split_whitespace().next().unwrap_or_default();
        if places.iter().any(|place| path.starts_with(place)) {
            assert!(
                root.join(path).exists(),
                "a page names {path}, which is not there"
            );
            seen += 1;
        }
    }
    assert!(seen > 10, "the pages name files: {seen}");
}

#[cfg(feature = "node")]
#[test]
fn every_key_that_the_pages_name_is_one() {
    let arguments = "config --node-id 1 --data-dir none --cluster-id 1 --nodes 1=127.0.0.1:7100";
    let printed = std::process::Command::new(env!("CARGO_BIN_EXE_millrace"))
        .args(arguments.split(' '))
        .output()
        .expect("millrace runs");
    let printed = String::from_utf8_lossy(&printed.stdout).into_owned();
    let sections = [
        "node.", "cluster.", "cores.", "log.", "link.", "tls.", "bucket.",
    ];
    let mut seen = 0;
    for name in quoted(&all_pages()) {
        let key = name.split([' ', '=']).next().unwrap_or_default();
        if sections.iter().any(|section| key.starts_with(section)) {
            assert!(
                printed
                    .lines()
                    .any(|line| line.split([' ', '=']).next() == Some(key)),
                "a page names the key {key}, which is none"
            );
            seen += 1;
        }
    }
    assert!(seen > 10, "the pages name keys: {seen}");
}
