//! Checks that the README and the manual name only things that exist: files, headings and keys.

use millrace::wire::body::TYPES;
use millrace::wire::code::Code;
use std::fs;
use std::path::Path;

use crate::{files, read, root};

/// The paths of the README, the changelog and every page of the manual.
fn pages() -> Vec<String> {
    let mut pages = files("docs", |path| {
        path.extension().is_some_and(|end| end == "md")
    });
    pages.extend(["README.md", "CHANGELOG.md"].map(str::to_owned));
    pages
}

/// The lines of a page that are outside its code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2).flat_map(str::lines)
}

/// One line of words, without emphasis, so that a line break or a bold word hides nothing.
fn plain(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").replace("**", "")
}

/// The spans between backquotes, in the README and the manual.
fn quoted() -> Vec<String> {
    let mut spans = Vec::new();
    for name in pages() {
        let page = read(&name);
        // One unpaired backquote would hide all later spans.
        let is_paired = page.matches('`').count().is_multiple_of(2);
        assert!(is_paired, "{name} has an unpaired backquote");
        spans.extend(page.split('`').skip(1).step_by(2).map(str::to_owned));
    }
    spans
}

/// The anchor of a Markdown heading.
fn anchor(heading: &str) -> String {
    let mut text = heading.trim_start_matches(['#', ' ']).to_lowercase();
    text.retain(|letter| letter.is_alphanumeric() || " -_".contains(letter));
    text.replace(' ', "-")
}

/// Whether `FILE` or `FILE#anchor`, relative to the root, exists.
fn target_exists(target: &str) -> bool {
    let Some((file, wanted)) = target.split_once('#') else {
        return root().join(target).exists();
    };
    fs::read_to_string(root().join(file))
        .is_ok_and(|page| prose(&page).any(|line| line.starts_with('#') && anchor(line) == wanted))
}

/// The links of a page that lead to no file or to no heading.
fn broken_links(name: &str, page: &str) -> Vec<String> {
    let links = prose(page).flat_map(|line| line.split("](").skip(1));
    let links = links.map(|rest| rest.split_once(')').map_or(rest, |(link, _)| link));
    let broken = links.filter(|link| {
        let target = if link.starts_with('#') {
            format!("{name}{link}")
        } else {
            Path::new(name).with_file_name(link).display().to_string()
        };
        !link.contains("://") && !target_exists(&target)
    });
    broken.map(|link| format!("{name}: {link}")).collect()
}

#[test]
fn every_link_has_a_target() {
    let pages = pages();
    assert!(pages.len() > 10, "{pages:?}");
    let broken = pages
        .iter()
        .flat_map(|name| broken_links(name, &read(name)));
    let broken: Vec<String> = broken.collect();
    assert!(broken.is_empty(), "no such file or heading: {broken:#?}");
}

#[test]
fn broken_links_are_found() {
    let page = "[a](../README.md#millrace) [b](../src) [c](https://example.org)\n\
                ```\nx[0](code)\n```\n\
                [d](none.md) [e](../README.md#none)";
    assert_eq!(
        broken_links("docs/a.md", page),
        ["docs/a.md: none.md", "docs/a.md: ../README.md#none"]
    );
}

#[test]
fn the_readme_gives_its_two_commands_within_20_lines() {
    let readme = read("README.md");
    let first_screen = readme.lines().take(20);
    let commands = first_screen.filter_map(|line| line.strip_prefix("    ")?.split('#').next());
    assert_eq!(
        Vec::from_iter(commands.map(str::trim).take(2)),
        ["scripts/demo", "cargo test --workspace"]
    );
}

/// The format tests compare the layouts in `crates/wire/src` with the golden bytes.
#[test]
fn the_protocol_page_has_every_layout_frame_and_code() {
    let manual = plain(&read("docs/reference/protocol.md"));
    for format in "frame record batch block segment checkpoint producers".split(' ') {
        let source = read(&format!("crates/wire/src/{format}.rs")).replace("//!", "");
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
    let places = [
        "crates/",
        "src/",
        "scripts/",
        "tests/",
        "examples/",
        "loadgen/",
    ];
    let mut seen = 0;
    for name in quoted() {
        let path = name.split_whitespace().next().unwrap_or_default();
        if places.iter().any(|place| path.starts_with(place)) {
            assert!(
                root().join(path).exists(),
                "a page names {path}, which is not there"
            );
            seen += 1;
        }
    }
    assert!(seen > 10, "the pages name files: {seen}");
}

#[test]
fn every_key_that_the_pages_name_is_one() {
    let arguments = "config --node-id 1 --data-dir none --cluster-id 1 --nodes 1=127.0.0.1:7100";
    let printed = std::process::Command::new(env!("CARGO_BIN_EXE_millrace"))
        .args(arguments.split(' '))
        .output()
        .expect("millrace runs");
    let printed = String::from_utf8_lossy(&printed.stdout).into_owned();
    let sections = [
        "node.", "cluster.", "cores.", "log.", "link.", "tls.", "bucket.", "kafka.",
    ];
    let mut seen = 0;
    for name in quoted() {
        let key = name.split([' ', '=']).next().unwrap_or_default();
        let is_file = ["node.toml", "node.pem", "node.key"].contains(&key);
        if !is_file && sections.iter().any(|section| key.starts_with(section)) {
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
