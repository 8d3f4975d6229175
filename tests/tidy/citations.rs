//! Comments explain themselves: they cite no requirement id and no design document.
//!
//! The register names the tests, not the reverse. Read `requirements.rs` next.

use crate::lex::comments;
use crate::rules::Problem;
use crate::{read, report, tracked};

/// Whether a word is an id of the register: a list's prefix, then a number.
fn is_id(word: &str) -> bool {
    let prefix = word.trim_end_matches(|letter: char| letter.is_ascii_digit());
    prefix != word
        && crate::requirements::LISTS
            .iter()
            .any(|(list, _)| *list == prefix)
}

/// The comment lines of a Rust file, a script or a TOML file, with their numbers.
fn comment_lines<'a>(path: &str, text: &'a str) -> Vec<(usize, &'a str)> {
    if path.ends_with(".rs") {
        let lines = comments(text).flat_map(|comment| (comment.line..).zip(comment.text.lines()));
        return lines.collect();
    }
    let lines = (1..).zip(text.lines());
    lines
        .filter(|(_, line)| line.trim_start().starts_with('#'))
        .collect()
}

fn citations(path: &str, text: &str) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (line, comment) in comment_lines(path, text) {
        let words = comment.split(|c: char| !c.is_alphanumeric() && !"_-".contains(c));
        for word in words.filter(|word| *word == "DESIGN" || is_id(word)) {
            problems.push(Problem {
                path: path.to_owned(),
                line,
                rule: "citations",
                what: format!("a comment cites `{word}`"),
                fix: "state the fact itself, or name a page of docs/".to_owned(),
            });
        }
    }
    problems
}

#[test]
fn comments_cite_no_requirement_and_no_design() {
    let mut paths = tracked();
    paths.retain(|path| {
        path.ends_with(".rs") || path.ends_with("Cargo.toml") || path.starts_with("scripts/")
    });
    let problems = paths.iter().flat_map(|path| citations(path, &read(path)));
    report(&problems.collect::<Vec<_>>());
}

#[test]
fn citations_are_told_from_other_words() {
    let cited = "S-1, (D-H5) Q-32's M-90.R-7, DESIGN section 3";
    assert_eq!(citations("a.rs", &format!("/// {cited}")).len(), 6);
    assert_eq!(citations("scripts/a", &format!("  # {cited}")).len(), 6);
    assert!(citations("a.rs", &format!("let text = \"{cited}\";")).is_empty());
    assert!(citations("a.rs", "// SHA-1, RS-232, S-1x, D-Q1, S- or -S-4, a design").is_empty());
}
