//! The `when` of a query: a condition on labels, and the operators that count records.
//!
//! `$each_n`, `$each_t` and `$limit` depend on the records before, so a task cannot use them:
//! replaying the log would select other records. They stand at the top of `when`, or alone in an
//! object of its `$and`. As in ReductStore, the members of `when` apply in the written order, and
//! each entry has its own counts. `filter.rs` has the conditions on labels.
//!
//! ```text
//! {"&state": {"$eq": "error"}, "$limit": 5}      the first five errors
//! {"$limit": 5, "&state": {"$eq": "error"}}      the errors among the first five records
//! ```

use super::filter::{FilterError, When, parse_json};
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::{Value as Json, json};
use std::fmt;

/// Microseconds in each unit of a duration.
const UNITS: [(&str, u64); 6] = [
    ("us", 1),
    ("ms", 1_000),
    ("s", 1_000_000),
    ("m", 60_000_000),
    ("h", 3_600_000_000),
    ("d", 86_400_000_000),
];

/// Which records a query wants.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    steps: Vec<Step>,
}

#[derive(Clone, Debug)]
enum Step {
    When(When),
    /// Passes every n-th record.
    EachN(u64),
    /// Passes a record so many microseconds after the last one that passed. The first record only
    /// starts the interval.
    EachT(u64),
    /// Passes so many records.
    Limit(u64),
}

/// What the counting operators remember of one entry: a count or a time for each.
#[derive(Clone, Debug, Default)]
pub struct Counts(Vec<Option<u64>>);

/// What a query does with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice<'a> {
    /// The query returns the record.
    Take,
    /// The query leaves the record out.
    Skip,
    /// The record lacks this label, so the condition is neither true nor false.
    Lacks(&'a str),
    /// `$limit` is reached: no later record of the entry can pass.
    End,
}

impl Selection {
    /// Parses the member `when` of a query's JSON. A query without it takes every record.
    pub fn parse(query: &str) -> Result<Selection, FilterError> {
        #[derive(serde::Deserialize)]
        struct Query {
            when: Option<Members>,
        }
        parse_json(query)?;
        let query: Query = serde_json::from_str(query)
            .map_err(|error| FilterError(format!("when is not a condition: {error}")))?;
        let mut selection = Selection::default();
        for (key, value) in query.when.map_or(Vec::new(), |members| members.0) {
            selection.add(&key, &value)?;
        }
        Ok(selection)
    }

    fn add(&mut self, key: &str, value: &Json) -> Result<(), FilterError> {
        let operand = match value.as_array().map(Vec::as_slice) {
            Some([only]) => only,
            _ => value,
        };
        let refused =
            |rule| FilterError(format!("{key} takes {rule}, not {:.60}", value.to_string()));
        let count = |least| operand.as_u64().filter(|count| *count >= least);
        let step = match (key, value) {
            ("$each_n", _) => Step::EachN(count(1).ok_or_else(|| refused("a count from 1"))?),
            ("$limit", _) => Step::Limit(count(0).ok_or_else(|| refused("a count"))?),
            ("$each_t", _) => Step::EachT(
                microseconds(operand)
                    .ok_or_else(|| refused("seconds, or a duration such as \"1m 30s\""))?,
            ),
            ("$and", Json::Array(items)) => {
                return items.iter().try_for_each(|item| self.add_item(item));
            }
            _ => Step::When(When::from_json(&json!({ key: value }))?),
        };
        self.steps.push(step);
        Ok(())
    }

    /// Adds an operand of `$and`.
    fn add_item(&mut self, item: &Json) -> Result<(), FilterError> {
        let alone = item.as_object().filter(|object| object.len() == 1);
        if let Some((key, value)) = alone.and_then(|object| object.iter().next()) {
            return self.add(key, value);
        }
        self.steps.push(Step::When(When::from_json(item)?));
        Ok(())
    }

    /// Judges the next record of an entry, and updates the entry's counts.
    pub fn choose(&self, counts: &mut Counts, time: u64, labels: &[(&str, &str)]) -> Choice<'_> {
        let mut place = 0;
        for step in &self.steps {
            let passes = match step {
                Step::When(when) => match when.decide(labels) {
                    Ok(holds) => holds,
                    Err(label) => return Choice::Lacks(label),
                },
                Step::EachN(n) => counts.raise(place).is_multiple_of(*n),
                Step::Limit(most) if counts.raise(place) > *most => return Choice::End,
                Step::Limit(_) => true,
                Step::EachT(interval) => {
                    let last = counts.at(place).get_or_insert(time);
                    let is_due = time.saturating_sub(*last) >= *interval;
                    if is_due {
                        *last = time;
                    }
                    is_due
                }
            };
            if !passes {
                return Choice::Skip;
            }
            place += usize::from(!matches!(step, Step::When(_)));
        }
        Choice::Take
    }
}

impl Counts {
    fn at(&mut self, place: usize) -> &mut Option<u64> {
        if self.0.len() <= place {
            self.0.resize(place + 1, None);
        }
        &mut self.0[place]
    }

    /// Counts one more record, and returns the count.
    fn raise(&mut self, place: usize) -> u64 {
        let count = self.at(place).get_or_insert(0);
        *count += 1;
        *count
    }
}

/// Parses a number of seconds, or whole numbers with units, such as `1m 30s`.
fn microseconds(duration: &Json) -> Option<u64> {
    let Some(text) = duration.as_str() else {
        let seconds = duration.as_f64().filter(|seconds| *seconds >= 0.0)?;
        return Some((seconds * 1e6) as u64);
    };
    let mut sum = None;
    for part in text.split_whitespace() {
        let (number, unit) = part.split_at(part.find(|it: char| !it.is_ascii_digit())?);
        let (_, factor) = UNITS.iter().find(|(name, _)| *name == unit)?;
        let part = number.parse::<u64>().ok()?.checked_mul(*factor)?;
        sum = Some(part.checked_add(sum.unwrap_or(0))?);
    }
    sum
}

/// The members of a JSON object in the written order. `serde_json`'s own map sorts them.
struct Members(Vec<(String, Json)>);

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Members, D::Error> {
        deserializer.deserialize_map(Members(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members {
    type Value = Members;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object such as {\"&label\": {\"$eq\": 10}}")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Members, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

#[cfg(test)]
#[path = "select_tests.rs"]
mod tests;
