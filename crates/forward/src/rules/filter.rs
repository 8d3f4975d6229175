//! The filter of a task: which records it wants, by entry and by labels.
//!
//! Entry patterns and `when` conditions use ReductStore's syntax, so that users can copy them. Only
//! some of its operators are supported; the error for any other names the operator. A filter is
//! parsed once and keeps no state, so replaying the log selects the same records.
//!
//! ```text
//! {"&label": {"$gt": 10}, "&other": {"$eq": "ok"}}      several keys: all must hold
//! {"$in": ["&label", "a", "b"]}                         the operator first, then its operands
//! {"$or": [{"$exists": "label"}, {"&other": {"$lt": 0.5}}]}
//! ```
//!
//! The constant's type decides how a label is compared. The constants 10 and 0.5 compare as
//! numbers, `true` as the number 1, and "10" as text. Two labels compare as numbers if both are
//! numbers. A label `True`, as Python writes it, is `true`. If no label has the exact name, a label
//! whose name differs only in case is used: HTTP loses the case of names in a single write.
//!
//! With a missing label a comparison is neither true nor false, and neither is its `$not`. A record
//! passes only if the whole condition is true; in `$or` another condition can make it so.

use super::names::{PART, key_of};
use serde_json::Value as Json;
use std::cmp::Ordering;
use std::fmt;

/// Size limit of a condition's JSON text.
pub const WHEN_BYTES_MAX: usize = millrace_wire::limits::FORWARD_WHEN_BYTES;
/// Maximum nesting depth of conditions. It bounds the stack.
pub const WHEN_DEPTH_MAX: usize = 32;

const SYNTAX: &str = "write {\"&label\": {\"$eq\": 10}} or {\"$and\": [condition, ...]}; \
                      the operators are $eq $ne $gt $gte $lt $lte $in $nin $contains $starts_with \
                      $ends_with $exists $and $or $not";

/// Why a filter was refused, and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterError(pub(super) String);

impl fmt::Display for FilterError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for FilterError {}

/// Which records a task wants.
#[derive(Clone, Debug)]
pub struct Filter {
    /// By entry: `entries` in the configuration.
    pub entries: Entries,
    /// By labels: `when` in the configuration.
    pub when: When,
}

impl Filter {
    /// Parses both parts; an empty one passes everything.
    pub fn parse(entries: &[impl AsRef<str>], when: &str) -> Result<Filter, FilterError> {
        Ok(Filter {
            entries: Entries::parse(entries)?,
            when: When::parse(when)?,
        })
    }

    /// Whether the task wants a record of this entry with these labels, given by name and value.
    pub fn passes(&self, entry: &str, labels: &[(&str, &str)]) -> bool {
        self.entries.matches(entry) && self.when.holds(labels)
    }
}

/// Entry patterns. `*` matches any characters within one path component. `**` matches zero or more
/// whole components. A pattern that starts with `!` excludes its matches, regardless of its
/// position in the list. A list with only exclusions matches all other entries.
///
/// In ReductStore `cam-*` also matches `cam-1/left`; here `cam-*/**` does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entries {
    wanted: Vec<Vec<String>>,
    excluded: Vec<Vec<String>>,
}

impl Entries {
    /// Parses patterns. Refuses a pattern with an empty part.
    pub fn parse(patterns: &[impl AsRef<str>]) -> Result<Entries, FilterError> {
        let mut entries = Entries::default();
        for pattern in patterns {
            let pattern = pattern.as_ref();
            let (list, path) = match pattern.strip_prefix('!') {
                Some(path) => (&mut entries.excluded, path),
                None => (&mut entries.wanted, pattern),
            };
            // ReductStore's examples begin with a slash, its entries do not.
            let path = path.strip_prefix('/').unwrap_or(path);
            if path.split('/').any(str::is_empty) {
                return Err(FilterError(format!(
                    "entry pattern {pattern:?} has an empty part: write a key, in parts divided by \
                     single slashes; * stands for characters of a part, ** for parts"
                )));
            }
            list.push(path.split('/').map(str::to_owned).collect());
        }
        Ok(entries)
    }

    /// Whether the key of an entry's records is wanted, whatever their shard. Only a pattern that
    /// ends like the name of an escaped key is compared with the name.
    pub fn matches(&self, entry: &str) -> bool {
        let key = key_of(entry);
        // Patterns have lost their first slash too.
        let key = key.strip_prefix('/').unwrap_or(&key);
        self.selects(|path| {
            let is_name = path.last().is_some_and(|part| part.starts_with(PART));
            path_matches(path, if is_name { entry } else { key })
        })
    }

    /// Whether the name itself is wanted, as in a query.
    pub fn matches_name(&self, entry: &str) -> bool {
        self.selects(|path| path_matches(path, entry))
    }

    fn selects(&self, matches: impl Fn(&Vec<String>) -> bool + Copy) -> bool {
        let wanted = self.wanted.is_empty() || self.wanted.iter().any(matches);
        wanted && !self.excluded.iter().any(matches)
    }
}

fn path_matches(path: &[String], entry: &str) -> bool {
    let part_matches = |pattern: &String, part: &str| {
        let same = |wanted: &u8, byte: u8| *wanted == byte;
        glob(pattern.as_bytes(), part.bytes(), |byte| *byte == b'*', same)
    };
    glob(path, entry.split('/'), |part| part == "**", part_matches)
}

/// Matches items against a pattern in which a star matches any number of items. A mismatch
/// backtracks only to the last star, so the steps are at most pattern length times item count.
fn glob<P, T>(
    pattern: &[P],
    mut items: impl Iterator<Item = T> + Clone,
    is_star: impl Fn(&P) -> bool,
    same: impl Fn(&P, T) -> bool,
) -> bool {
    let mut at = 0;
    let mut behind_star = None;
    loop {
        if pattern.get(at).is_some_and(&is_star) {
            at += 1;
            behind_star = Some((at, items.clone()));
            continue;
        }
        let Some(item) = items.next() else {
            return at == pattern.len();
        };
        if pattern.get(at).is_some_and(|wanted| same(wanted, item)) {
            at += 1;
            continue;
        }
        let Some((star, rest)) = &mut behind_star else {
            return false;
        };
        rest.next();
        (at, items) = (*star, rest.clone());
    }
}

/// A condition on labels.
#[derive(Clone, Debug)]
pub struct When(Condition);

impl When {
    /// Parses the JSON of a condition; an empty text passes everything.
    pub fn parse(json: &str) -> Result<When, FilterError> {
        if json.trim().is_empty() {
            return Ok(When(Condition::All(Vec::new())));
        }
        When::from_json(&parse_json(json)?)
    }

    pub(super) fn from_json(json: &Json) -> Result<When, FilterError> {
        condition(json, 1).map(When)
    }

    /// Whether the condition is true for these labels, given by name and value. If two labels have
    /// the same name, the first is used.
    pub fn holds(&self, labels: &[(&str, &str)]) -> bool {
        self.decide(labels) == Ok(true)
    }

    /// As `holds`, but an error names a missing label that leaves the condition undecided.
    pub(super) fn decide(&self, labels: &[(&str, &str)]) -> Result<bool, &str> {
        self.0.holds(labels)
    }
}

/// Parses JSON that is or contains a condition.
pub(super) fn parse_json(json: &str) -> Result<Json, FilterError> {
    if json.len() > WHEN_BYTES_MAX {
        let what = format!("the condition has {} bytes", json.len());
        return Err(FilterError(format!("{what}, at most {WHEN_BYTES_MAX}")));
    }
    let value: Json = serde_json::from_str(json)
        .map_err(|error| FilterError(format!("the condition is not JSON: {error}")))?;
    // The parser keeps only the last of two equal keys, and would drop a condition.
    if colons(json) != members(&value) {
        return Err(refuse("a key appears twice in one object"));
    }
    Ok(value)
}

#[derive(Clone, Debug)]
enum Condition {
    All(Vec<Condition>),
    Any(Vec<Condition>),
    /// True if all of the conditions are false.
    Not(Vec<Condition>),
    Exist(Vec<String>),
    /// A label alone: true unless it is empty, 0 or `false`.
    Truth(Operand),
    /// Compares the first operand with the others.
    Test(&'static Test, Vec<Operand>),
}

impl Condition {
    /// An error names a missing label that leaves the result undecided.
    fn holds(&self, labels: &[(&str, &str)]) -> Result<bool, &str> {
        match self {
            Condition::All(conditions) => decide(conditions, labels, false),
            Condition::Any(conditions) => decide(conditions, labels, true),
            Condition::Not(conditions) => decide(conditions, labels, true).map(|any| !any),
            Condition::Exist(names) => Ok(names.iter().all(|name| label(labels, name).is_some())),
            Condition::Truth(operand) => {
                let value = operand.value(labels).ok_or(operand.text())?;
                let number = value.number().map(|number| number != Number::Integer(0));
                Ok(number.unwrap_or(!value.text.is_empty()))
            }
            Condition::Test(test, operands) => {
                let first = operands[0].value(labels).ok_or(operands[0].text())?;
                let mut any = false;
                for other in &operands[1..] {
                    any |= (test.holds)(first, other.value(labels).ok_or(other.text())?);
                }
                Ok(any != test.negated)
            }
        }
    }
}

/// Three-valued OR (`decisive` is true) or AND (false). Returns `decisive` if any condition has
/// that result. Otherwise returns an error if any condition is undecided, and else `!decisive`.
fn decide<'a>(
    conditions: &'a [Condition],
    labels: &[(&str, &str)],
    decisive: bool,
) -> Result<bool, &'a str> {
    let mut result = Ok(!decisive);
    for condition in conditions {
        match condition.holds(labels) {
            Ok(holds) if holds == decisive => return Ok(decisive),
            Ok(_) => {}
            Err(label) => result = result.and(Err(label)),
        }
    }
    result
}

fn label<'a>(labels: &[(&str, &'a str)], name: &str) -> Option<&'a str> {
    let exact = labels.iter().find(|(known, _)| *known == name);
    let alike = || labels.iter().find(|it| it.0.eq_ignore_ascii_case(name));
    exact.or_else(alike).map(|(_, value)| *value)
}

/// An operator that compares values.
#[derive(Debug)]
struct Test {
    name: &'static str,
    /// Whether it takes a list to compare with.
    many: bool,
    /// Whether the result is inverted: true if every comparison is false.
    negated: bool,
    holds: fn(Value<'_>, Value<'_>) -> bool,
}

const fn test(name: &'static str, holds: fn(Value<'_>, Value<'_>) -> bool) -> Test {
    Test {
        name,
        many: false,
        negated: false,
        holds,
    }
}

static TESTS: [Test; 11] = [
    test("$eq", equal),
    Test {
        negated: true,
        ..test("$ne", equal)
    },
    test("$gt", |a, b| order(a, b).is_some_and(Ordering::is_gt)),
    test("$gte", |a, b| order(a, b).is_some_and(Ordering::is_ge)),
    test("$lt", |a, b| order(a, b).is_some_and(Ordering::is_lt)),
    test("$lte", |a, b| order(a, b).is_some_and(Ordering::is_le)),
    Test {
        many: true,
        ..test("$in", equal)
    },
    Test {
        many: true,
        negated: true,
        ..test("$nin", equal)
    },
    test("$contains", |a, b| a.text.contains(b.text)),
    test("$starts_with", |a, b| a.text.starts_with(b.text)),
    test("$ends_with", |a, b| a.text.ends_with(b.text)),
];

#[derive(Clone, Debug)]
enum Operand {
    Label(String),
    Text(String),
    Number(Number, String),
}

impl Operand {
    /// The name of a label, or the text of a constant.
    fn text(&self) -> &str {
        let (Operand::Label(text) | Operand::Text(text) | Operand::Number(_, text)) = self;
        text
    }

    fn value<'a>(&'a self, labels: &[(&str, &'a str)]) -> Option<Value<'a>> {
        let (kind, text) = match self {
            Operand::Label(name) => (Kind::Label, label(labels, name)?),
            Operand::Text(text) => (Kind::Text, &text[..]),
            Operand::Number(number, text) => (Kind::Number(*number), &text[..]),
        };
        Some(Value { kind, text })
    }
}

/// An operand's value. It always includes the text, because labels are stored as text.
#[derive(Clone, Copy, Debug)]
struct Value<'a> {
    kind: Kind,
    text: &'a str,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Label,
    Text,
    Number(Number),
}

impl Value<'_> {
    fn number(self) -> Option<Number> {
        match self.kind {
            Kind::Label => Number::parse(self.text),
            Kind::Text => None,
            Kind::Number(number) => Some(number),
        }
    }
}

fn equal(a: Value<'_>, b: Value<'_>) -> bool {
    order(a, b) == Some(Ordering::Equal)
}

/// None if one value is a number and the other is text.
fn order(a: Value<'_>, b: Value<'_>) -> Option<Ordering> {
    match (a.number(), b.number(), a.kind, b.kind) {
        (Some(a), Some(b), ..) => a.partial_cmp(&b),
        (_, _, Kind::Number(_), _) | (_, _, _, Kind::Number(_)) => None,
        _ => Some(a.text.cmp(b.text)),
    }
}

/// Integers are exact: times in nanoseconds need more than the 53 bits of a float.
#[derive(Clone, Copy, Debug)]
enum Number {
    Integer(i128),
    Real(f64),
}

impl Number {
    fn parse(text: &str) -> Option<Number> {
        match text {
            "true" | "True" | "TRUE" => return Some(Number::Integer(1)),
            "false" | "False" | "FALSE" => return Some(Number::Integer(0)),
            _ => {}
        }
        let real = || text.parse().ok().filter(|real: &f64| real.is_finite());
        let integer = text.parse().map(Number::Integer).ok();
        integer.or_else(|| real().map(Number::Real))
    }

    fn real(self) -> f64 {
        match self {
            Number::Integer(integer) => integer as f64,
            Number::Real(real) => real,
        }
    }
}

impl PartialEq for Number {
    fn eq(&self, other: &Number) -> bool {
        self.partial_cmp(other) == Some(Ordering::Equal)
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Number) -> Option<Ordering> {
        match (self, other) {
            (Number::Integer(a), Number::Integer(b)) => Some(a.cmp(b)),
            _ => self.real().partial_cmp(&other.real()),
        }
    }
}

/// The cause may quote the whole condition: cut it.
fn refuse(cause: impl fmt::Display) -> FilterError {
    FilterError(format!("{:.120}; {SYNTAX}", cause.to_string()))
}

/// Parses what can be true or false.
fn condition(json: &Json, depth: usize) -> Result<Condition, FilterError> {
    if depth > WHEN_DEPTH_MAX {
        let what = format!("conditions are nested more than {WHEN_DEPTH_MAX} deep");
        return Err(FilterError(what));
    }
    let object = match json {
        Json::Object(object) => object,
        Json::String(text) if text.starts_with('&') => return operand(json).map(Condition::Truth),
        other => return Err(refuse(format_args!("{other} is not a condition"))),
    };
    let mut conditions = Vec::new();
    for (key, value) in object {
        if key.starts_with('$') {
            conditions.push(operator(key, &list(value), depth)?);
            continue;
        }
        let tests = match value.as_object() {
            Some(tests) if key.starts_with('&') && !tests.is_empty() => tests,
            _ => return Err(refuse(format_args!("{key:?}: {value} is not a condition"))),
        };
        let left = Json::String(key.clone());
        for (name, right) in tests {
            let operands = [vec![&left], list(right)].concat();
            conditions.push(operator(name, &operands, depth)?);
        }
    }
    Ok(Condition::All(conditions))
}

fn list(json: &Json) -> Vec<&Json> {
    match json {
        Json::Array(items) => items.iter().collect(),
        single => vec![single],
    }
}

fn operator(name: &str, operands: &[&Json], depth: usize) -> Result<Condition, FilterError> {
    let conditions = || {
        let conditions = operands.iter().map(|json| condition(json, depth + 1));
        conditions.collect::<Result<Vec<_>, _>>()
    };
    match name {
        "$and" => return conditions().map(Condition::All),
        "$or" => return conditions().map(Condition::Any),
        "$not" => return conditions().map(Condition::Not),
        "$exists" => return exists(operands),
        "$each_n" | "$each_t" | "$limit" => {
            let rule = "counts records, so it works only at the top of a query";
            return Err(refuse(format_args!("{name} {rule}")));
        }
        _ => {}
    }
    let Some(test) = TESTS.iter().find(|test| test.name == name) else {
        return Err(refuse(format_args!("unknown operator {name:?}")));
    };
    let count = operands.len();
    if count < 2 || count > 2 && !test.many {
        let least = if test.many { "at least " } else { "" };
        let what = format_args!("{name} takes {least}2 operands, not {count}");
        return Err(refuse(what));
    }
    let operands = operands.iter().map(|json| operand(json));
    let operands = operands.collect::<Result<_, _>>();
    let operands = operands.map_err(|error| FilterError(format!("{name}: {error}")))?;
    Ok(Condition::Test(test, operands))
}

/// Parses `{"$exists": ["a", "b"]}` and `{"&a": {"$exists": true}}`; a name may begin with `&`.
fn exists(operands: &[&Json]) -> Result<Condition, FilterError> {
    let (names, wanted) = match operands {
        [name, Json::Bool(wanted)] => (std::slice::from_ref(name), *wanted),
        names => (names, true),
    };
    let names = names.iter().map(|name| {
        let name = name.as_str()?;
        let name = name.strip_prefix('&').unwrap_or(name);
        (!name.is_empty()).then(|| name.to_owned())
    });
    let names: Option<Vec<String>> = names.collect();
    let Some(names) = names.filter(|names| !names.is_empty()) else {
        return Err(refuse("$exists takes names of labels, at least one"));
    };
    let exist = Condition::Exist(names);
    Ok(if wanted {
        exist
    } else {
        Condition::Not(vec![exist])
    })
}

/// Parses a label or a constant. A leading `$$` escapes `$`, as in ReductStore. There, `$` and `@`
/// start references, which are not supported here.
fn operand(json: &Json) -> Result<Operand, FilterError> {
    let text = match json {
        Json::String(text) => text,
        Json::Bool(_) | Json::Number(_) => {
            let text = json.to_string();
            let number = Number::parse(&text);
            return number
                .map(|number| Operand::Number(number, text))
                .ok_or_else(|| refuse(format_args!("{json} is no number")));
        }
        other => {
            return Err(refuse(format_args!(
                "{other} is neither label nor constant"
            )));
        }
    };
    let mut characters = text.chars();
    match (characters.next(), characters.next()) {
        (Some('&'), Some(_)) => Ok(Operand::Label(text[1..].to_owned())),
        (Some('$'), Some('$')) => Ok(Operand::Text(text[1..].to_owned())),
        (Some('&' | '$' | '@'), _) => Err(refuse(format_args!(
            "unknown reference {text:?} (for a text that begins with $, write $$)"
        ))),
        _ => Ok(Operand::Text(text.clone())),
    }
}

/// Counts the keys in JSON text by counting colons outside quotes.
fn colons(json: &str) -> usize {
    let (mut count, mut quoted, mut escaped) = (0, false, false);
    for byte in json.bytes() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => quoted = !quoted,
            b':' if !quoted => count += 1,
            _ => {}
        }
    }
    count
}

/// Keys in a JSON value.
fn members(json: &Json) -> usize {
    match json {
        Json::Array(items) => items.iter().map(members).sum(),
        Json::Object(object) => object.len() + object.values().map(members).sum::<usize>(),
        _ => 0,
    }
}

#[cfg(test)]
#[path = "filter_tests.rs"]
mod tests;
