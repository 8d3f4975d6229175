//! Judges the settings that a Kafka client gives a topic, and names those that a topic has.
//!
//! Only retention has an effect. Keys that merely tune Kafka's files are accepted and forgotten.
//! Any other setting would promise what a stream does not do, so it is refused.

use crate::errors::{Error, Refusal};
use millrace_client::driver::Retention;
use millrace_wire::membership::facts::TrimLimits;
use std::time::Duration;

const HARMLESS: [&str; 11] = [
    "compression.type",
    "delete.retention.ms",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "index.interval.bytes",
    "preallocate",
    "segment.bytes",
    "segment.index.bytes",
    "segment.jitter.ms",
    "segment.ms",
];

/// The keys that have only one value here.
const FIXED: [(&str, &str); 3] = [
    ("cleanup.policy", "delete"),
    ("message.timestamp.type", "CreateTime"),
    ("unclean.leader.election.enable", "false"),
];

/// What the cluster promises for every topic.
#[derive(Clone, Copy, Debug)]
pub struct Promises {
    pub copies: usize,
    pub batch_bytes: usize,
    /// `kafka.retention_age_s`.
    pub usual_age_s: Option<u64>,
}

impl Promises {
    /// What a new topic keeps, unless its creator says otherwise.
    pub fn usual_limits(self) -> Retention {
        Retention::new().age(self.usual_age())
    }

    fn usual_age(self) -> Option<Duration> {
        self.usual_age_s.map(Duration::from_secs)
    }

    /// Keys that may have any value up to ours.
    fn bounds(self) -> [(&'static str, usize); 2] {
        [
            ("max.message.bytes", self.batch_bytes),
            ("min.insync.replicas", self.copies / 2 + 1),
        ]
    }
}

/// Adds one setting to `limits`. No value means the default.
pub fn apply(
    limits: Retention,
    key: &str,
    value: Option<&str>,
    promises: Promises,
) -> Result<Retention, Refusal> {
    let invalid = |why: String| Refusal::new(Error::InvalidConfig, why);
    let number = |text: &str| {
        let found = text.trim().parse::<i64>().ok().filter(|it| *it >= -1);
        found.ok_or_else(|| invalid(format!("{key} must be a whole number, or -1 for no limit")))
    };
    // A limit of 0 is as close to nothing as a stream can keep.
    let limit = |text| number(text).map(|it| u64::try_from(it).ok().map(|it| it.max(1)));
    let fixed = FIXED.iter().find(|it| it.0 == key).map(|it| it.1);
    let bound = promises.bounds().into_iter().find(|it| it.0 == key);
    match (key, value, fixed, bound) {
        ("retention.ms", None, ..) => Ok(limits.age(promises.usual_age())),
        ("retention.ms", Some(text), ..) => Ok(limits.age(limit(text)?.map(Duration::from_millis))),
        ("retention.bytes", None, ..) => Ok(limits.bytes(None)),
        ("retention.bytes", Some(text), ..) => Ok(limits.bytes(limit(text)?)),
        (_, Some(text), Some(only), _) if !text.trim().eq_ignore_ascii_case(only) => {
            let lacks = if key == "cleanup.policy" {
                "compaction"
            } else {
                "other choice"
            };
            Err(invalid(format!(
                "millrace has no {lacks}; fix: set {key}={only}"
            )))
        }
        (_, Some(text), _, Some((_, most))) if number(text)? > most as i64 => Err(invalid(
            format!("this cluster has {key}={most} for every topic; fix: ask for no more"),
        )),
        _ if fixed.is_some() || bound.is_some() || HARMLESS.contains(&key) => Ok(limits),
        _ => Err(invalid(format!(
            "millrace has no setting {key}; fix: leave it out, and set only retention.ms and \
             retention.bytes"
        ))),
    }
}

/// A setting as a client is told.
#[derive(Debug, PartialEq, Eq)]
pub struct Described {
    pub key: &'static str,
    pub value: String,
    pub is_default: bool,
}

/// A limit as Kafka writes it: -1 for none.
fn text(limit: Option<u64>) -> String {
    let number = limit.map_or(-1, |it| it.min(i64::MAX as u64) as i64);
    number.to_string()
}

fn text_in_ms(age_s: Option<u64>) -> String {
    text(age_s.map(|it| it.saturating_mul(1000)))
}

/// The settings of a topic with these limits.
pub fn of_topic(limits: TrimLimits, promises: Promises) -> Vec<Described> {
    let own = [
        (
            "retention.bytes",
            text(limits.bytes),
            limits.bytes.is_none(),
        ),
        (
            "retention.ms",
            text_in_ms(limits.age_s),
            limits.age_s == promises.usual_age_s,
        ),
    ];
    let fixed = FIXED.map(|(key, value)| (key, value.to_owned(), true));
    let bounds = promises
        .bounds()
        .map(|(key, most)| (key, most.to_string(), true));
    let all = own.into_iter().chain(fixed).chain(bounds);
    Vec::from_iter(all.map(|(key, value, is_default)| Described {
        key,
        value,
        is_default,
    }))
}

/// The settings of a broker that tools ask for.
pub fn of_broker(auto_create_shards: u16, promises: Promises) -> Vec<Described> {
    let all = [
        (
            "auto.create.topics.enable",
            (auto_create_shards > 0).to_string(),
        ),
        ("default.replication.factor", promises.copies.to_string()),
        ("log.retention.ms", text_in_ms(promises.usual_age_s)),
        ("message.max.bytes", promises.batch_bytes.to_string()),
        ("num.partitions", auto_create_shards.max(1).to_string()),
    ];
    let is_default = true;
    Vec::from(all.map(|(key, value)| Described {
        key,
        value,
        is_default,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROMISES: Promises = Promises {
        copies: 3,
        batch_bytes: 1000,
        usual_age_s: None,
    };

    #[test]
    fn only_retention_has_an_effect_and_no_promise_is_faked() {
        let same = Retention::new();
        for (key, value, expected) in [
            (
                "retention.ms",
                Some("1500"),
                Some(same.age(Duration::from_secs(2))),
            ),
            ("retention.ms", Some("-1"), Some(same.age(None))),
            ("retention.ms", None, Some(same.age(None))),
            ("retention.ms", Some("soon"), None),
            ("retention.bytes", Some("0"), Some(same.bytes(1))),
            ("cleanup.policy", Some("delete"), Some(same)),
            ("cleanup.policy", Some("compact,delete"), None),
            ("message.timestamp.type", Some("LogAppendTime"), None),
            ("min.insync.replicas", Some("2"), Some(same)),
            ("min.insync.replicas", Some("3"), None),
            ("max.message.bytes", Some("1001"), None),
            ("segment.bytes", Some("1"), Some(same)),
            ("remote.storage.enable", Some("true"), None),
        ] {
            assert_eq!(
                apply(same, key, value, PROMISES).ok(),
                expected,
                "{key}={value:?}"
            );
        }
    }

    #[test]
    fn only_the_usual_age_is_described_as_the_default() {
        let age_of = |all: Vec<Described>| {
            let found = all.into_iter().find(|it| it.key.ends_with("retention.ms"));
            found.map(|it| (it.value, it.is_default)).unwrap()
        };
        let ages = [(None, "-1"), (Some(604_800), "604800000")];
        for (usual_age_s, usual) in ages {
            let promises = Promises {
                usual_age_s,
                ..PROMISES
            };
            assert_eq!(age_of(of_broker(1, promises)), (usual.to_owned(), true));
            let reset = apply(Retention::new(), "retention.ms", None, promises);
            assert_eq!(reset.ok(), Some(promises.usual_limits()));
            for (age_s, text) in ages {
                let limits = TrimLimits { bytes: None, age_s };
                let expected = (text.to_owned(), age_s == usual_age_s);
                assert_eq!(age_of(of_topic(limits, promises)), expected);
            }
        }
    }

    #[test]
    fn a_topic_accepts_the_settings_that_it_describes() {
        for Described { key, value, .. } in of_topic(TrimLimits::default(), PROMISES) {
            assert!(apply(Retention::new(), key, Some(&value), PROMISES).is_ok());
        }
    }
}
