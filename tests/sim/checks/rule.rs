//! A sentence of the manual by which a check is waived, or a fault is left out.
//!
//! The code that is lenient names its rule, through `covers` or `forbids`, and each run reports the
//! rules that applied. The tests below fail if the manual loses a sentence, or if a rule is not
//! used. The rules stand in `excuses.rs`.

use std::cell::RefCell;
use std::collections::BTreeSet;

thread_local! {
    /// A run has one thread.
    static APPLIED: RefCell<BTreeSet<&'static str>> = RefCell::default();
}

/// The names of the rules that have applied on this thread since the last call.
pub fn take_applied() -> BTreeSet<&'static str> {
    APPLIED.take()
}

#[derive(Clone, Copy, Debug)]
pub struct Rule {
    pub name: &'static str,
    /// A file of `docs/`.
    pub(super) page: &'static str,
    pub(super) sentence: &'static str,
}

impl Rule {
    /// Whether a check is waived: only if the rule's condition holds.
    pub fn covers(self, condition: bool) -> bool {
        if condition {
            APPLIED.with_borrow_mut(|names| names.insert(self.name));
        }
        condition
    }

    /// Whether a fault or an order is left out: only if the rule's condition holds.
    pub fn forbids(self, condition: bool) -> bool {
        self.covers(condition)
    }
}

macro_rules! rules {
    ($($(#[$doc:meta])* $name:ident = $page:literal: $sentence:literal;)*) => {
        use super::rule::Rule;
        $($(#[$doc])* pub const $name: Rule =
            Rule { name: stringify!($name), page: $page, sentence: $sentence };)*
        pub const ALL: &[Rule] = &[$($name),*];
    };
}
pub(super) use rules;

#[cfg(test)]
mod tests {
    use super::Rule;
    use crate::checks::excuses;
    use std::path::Path;

    fn read(path: &Path) -> String {
        std::fs::read_to_string(path).unwrap_or_else(|why| panic!("{}: {why}", path.display()))
    }

    fn is_in_manual(rule: Rule) -> bool {
        let page = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../docs")
            .join(rule.page);
        let text = read(&page);
        Vec::from_iter(text.split_whitespace())
            .join(" ")
            .contains(rule.sentence)
    }

    fn sources(folder: &Path) -> String {
        let entries = std::fs::read_dir(folder).expect("a folder");
        let paths = entries.map(|entry| entry.expect("an entry").path());
        paths
            .map(|it| if it.is_dir() { sources(&it) } else { read(&it) })
            .collect()
    }

    #[test]
    fn every_rule_quotes_the_manual() {
        let all = excuses::ALL.iter();
        let missing = Vec::from_iter(all.filter(|rule| !is_in_manual(**rule)));
        assert!(missing.is_empty(), "the manual does not say: {missing:#?}");
        let invented = Rule {
            name: "INVENTED",
            page: "concepts/guarantees.md",
            sentence: "the loss of any majority of disks",
        };
        assert!(!is_in_manual(invented));
    }

    #[test]
    fn every_rule_is_used() {
        let code = sources(Path::new(env!("CARGO_MANIFEST_DIR")));
        let names = excuses::ALL
            .iter()
            .map(|it| format!("excuses::{}", it.name));
        let unused = Vec::from_iter(names.filter(|it| !code.contains(it)));
        assert!(unused.is_empty(), "delete these rules: {unused:?}");
    }
}
