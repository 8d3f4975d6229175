//! Judges the settings that a Kafka client gives a topic, and names those that a topic has.
//!
//! A topic stores each setting as it was given, and describes it again. A setting is enforced, or
//! only tunes Kafka's files, or is refused unless it has Kafka's default. The node's cleaner obeys
//! those of a compacted topic.

use crate::errors::{Error, Refusal};
use crate::records::Rules;
use millrace_wire::catalog::{
    COMPACTION_LAG_MS, DELETE_RETENTION_MS, POLICY, RETENTION_BYTES, RETENTION_MS, Settings,
    USUAL_DELETE_RETENTION_MS,
};
use millrace_wire::membership::facts::TrimLimits;

const MESSAGE_BYTES: &str = "max.message.bytes";
const IN_SYNC: &str = "min.insync.replicas";
const TIME_TYPE: &str = "message.timestamp.type";
const TIME_AFTER: &str = "message.timestamp.after.max.ms";
const TIME_BEFORE: &str = "message.timestamp.before.max.ms";

/// Kafka's default of `max.message.bytes`.
const USUAL_MESSAGE_BYTES: i64 = 1_048_588;
const MOST: &str = "9223372036854775807";
/// No good value is longer, and the catalog stores each one.
const VALUE_BYTES: usize = 64;

const CODECS: [&str; 6] = ["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];

/// What a value may be. The numbers are the least values.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Values {
    Boolean,
    Word(&'static [&'static str]),
    Int(i64),
    Long(i64),
    Ratio,
    List,
}

use Values::{Boolean, Int, List, Long, Ratio, Word};

/// Kafka's settings that may have any good value, each with its default here.
#[rustfmt::skip]
const FREE: [(&str, Values, &str); 24] = [
    (POLICY, List, "delete"),
    ("compression.gzip.level", Int(-1), "-1"),
    ("compression.lz4.level", Int(1), "9"),
    ("compression.type", Word(&CODECS), "producer"),
    ("compression.zstd.level", Int(-131_072), "3"),
    (DELETE_RETENTION_MS, Long(0), USUAL_DELETE_RETENTION_MS),
    ("file.delete.delay.ms", Long(0), "60000"),
    ("flush.messages", Long(1), MOST),
    ("flush.ms", Long(0), MOST),
    ("index.interval.bytes", Int(0), "4096"),
    (MESSAGE_BYTES, Int(0), ""),
    (TIME_AFTER, Long(0), MOST),
    (TIME_BEFORE, Long(0), MOST),
    (TIME_TYPE, Word(&["CreateTime", "LogAppendTime"]), "CreateTime"),
    ("min.cleanable.dirty.ratio", Ratio, "0.5"),
    (COMPACTION_LAG_MS, Long(0), "0"),
    (IN_SYNC, Int(1), ""),
    ("preallocate", Boolean, "false"),
    (RETENTION_BYTES, Long(i64::MIN), ""),
    (RETENTION_MS, Long(-1), ""),
    ("segment.bytes", Int(1 << 20), "1073741824"),
    ("segment.index.bytes", Int(4), "10485760"),
    ("segment.jitter.ms", Long(0), "0"),
    ("segment.ms", Long(1), "604800000"),
];

/// Those whose other values would promise what a stream does not do.
const FIXED: [(&str, Values, &str); 13] = [
    ("errors.deadletterqueue.group.enable", Boolean, "false"),
    ("follower.replication.throttled.replicas", List, ""),
    ("leader.replication.throttled.replicas", List, ""),
    ("local.retention.bytes", Long(-2), "-2"),
    ("local.retention.ms", Long(-2), "-2"),
    ("max.compaction.lag.ms", Long(1), MOST),
    ("max.decompressed.message.bytes", Int(1), "2147483639"),
    ("remote.copy.lag.bytes", Long(-1), "-1"),
    ("remote.copy.lag.ms", Long(-1), "0"),
    ("remote.log.copy.disable", Boolean, "false"),
    ("remote.log.delete.on.disable", Boolean, "false"),
    ("remote.storage.enable", Boolean, "false"),
    ("unclean.leader.election.enable", Boolean, "false"),
];

impl Values {
    /// The value as Kafka writes it. The error says what it must be.
    fn read(self, text: &str) -> Result<String, String> {
        let text = text.trim();
        let number = |least: i64, most: i64| {
            let found = text.parse().ok().filter(|it| (least..=most).contains(it));
            let found = found.as_ref().map(i64::to_string);
            found.ok_or_else(|| format!("a whole number from {least} to {most}"))
        };
        let word = |words: &[&str], text: String| {
            let rule = format!("one of {}", words.join(", "));
            Some(text).filter(|it| words.contains(&&**it)).ok_or(rule)
        };
        match self {
            _ if text.len() > VALUE_BYTES => Err(format!("at most {VALUE_BYTES} characters")),
            Boolean => word(&["true", "false"], text.to_ascii_lowercase()),
            Word(words) => word(words, text.to_owned()),
            Int(least) => number(least, i32::MAX.into()),
            Long(least) => number(least, i64::MAX),
            Ratio => match text.parse::<f64>() {
                Ok(ratio @ 0.0..=1.0) => Ok(format!("{ratio:?}")),
                _ => Err("a number from 0 to 1".to_owned()),
            },
            List => Ok(Vec::from_iter(text.split(',').map(str::trim)).join(",")),
        }
    }

    /// Kafka's number for the type.
    fn number(self) -> i8 {
        match self {
            Boolean => 1,
            Word(_) => 2,
            Int(_) => 3,
            Long(_) => 5,
            Ratio => 6,
            List => 7,
        }
    }
}

/// What the cluster promises for every topic.
#[derive(Clone, Copy, Debug)]
pub struct Promises {
    pub copies: usize,
    pub batch_bytes: usize,
    pub segment_bytes: u64,
    /// `kafka.retention_age_s`.
    pub usual_age_s: Option<u64>,
}

impl Promises {
    fn majority(self) -> usize {
        self.copies / 2 + 1
    }

    /// The limit under which a shard keeps at least `bytes`. A trim takes whole segments, and a
    /// segment that is not packed counts with its padding, which is at most a third of it.
    fn limit_keeping(self, bytes: u64) -> u64 {
        bytes
            .saturating_add(bytes / 2)
            .saturating_add(self.segment_bytes)
    }
}

/// A topic's limits, and the settings that it was given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    pub limits: TrimLimits,
    pub settings: Settings,
}

fn invalid(why: String) -> Refusal {
    Refusal::new(Error::InvalidConfig, why)
}

impl Setup {
    /// That of a topic whose creator names no setting.
    pub fn usual(promises: Promises) -> Setup {
        let mut usual = Setup::default();
        usual.limits.age_s = promises.usual_age_s;
        usual
    }

    /// The setup after these changes. No value means the default.
    pub fn changed<'a>(
        &self,
        changes: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
        promises: Promises,
    ) -> Result<Setup, Refusal> {
        let mut next = self.clone();
        for (key, value) in changes {
            let value = checked(key, value, promises)?;
            let limit = value.as_ref().map(|it| it.parse::<u64>().ok());
            match key {
                RETENTION_BYTES => {
                    next.limits.bytes = limit.flatten().map(|it| promises.limit_keeping(it));
                }
                RETENTION_MS => {
                    // A second is as close to nothing as a stream can keep.
                    let in_s = |ms: Option<u64>| ms.map(|it| it.div_ceil(1000).max(1));
                    next.limits.age_s = limit.map_or(promises.usual_age_s, in_s);
                }
                _ => {}
            }
            next.settings.set(key, value);
        }
        let has_policy = |word| next.settings.has_policy(word);
        if self.settings.is_compacted() && !next.settings.is_compacted() {
            let why = "a compacted topic stays so, because limits would delete the newest records \
                       of its keys; fix: create another topic";
            return Err(invalid(why.to_owned()));
        }
        if has_policy("compact") && has_policy("delete") && next.limits.bytes.is_some() {
            let why = "replaced records would push the newest ones out of a topic with \
                       cleanup.policy=compact,delete; fix: set retention.bytes=-1";
            return Err(invalid(why.to_owned()));
        }
        if next.settings.is_compacted() {
            next.limits = TrimLimits::default();
        }
        Ok(next)
    }

    /// What the port checks in the batches of such a topic.
    pub fn rules(&self) -> Rules {
        let number = |key| self.settings.get(key)?.parse::<u64>().ok();
        Rules {
            needs_keys: self.settings.has_policy("compact"),
            has_append_time: self.settings.get(TIME_TYPE) == Some("LogAppendTime"),
            batch_bytes: number(MESSAGE_BYTES),
            earlier_ms: number(TIME_BEFORE),
            later_ms: number(TIME_AFTER),
        }
    }

    /// All settings, as a client is told.
    pub fn described(&self, promises: Promises) -> Vec<Described> {
        let Setup { limits, settings } = self;
        let all = FREE.iter().chain(&FIXED).map(|&(key, values, usual)| {
            // `millrace stream` sets limits without a setting.
            let (usual, is_default) = match key {
                RETENTION_BYTES => (text(limits.bytes), limits.bytes.is_none()),
                RETENTION_MS if settings.is_compacted() => (text_in_ms(promises.usual_age_s), true),
                RETENTION_MS => (
                    text_in_ms(limits.age_s),
                    limits.age_s == promises.usual_age_s,
                ),
                MESSAGE_BYTES => (promises.batch_bytes.to_string(), true),
                IN_SYNC => (promises.majority().to_string(), true),
                _ => (usual.to_owned(), true),
            };
            Described {
                key,
                value: settings.get(key).map_or(usual, str::to_owned),
                kind: values.number(),
                is_default: is_default && settings.get(key).is_none(),
            }
        });
        all.collect()
    }
}

/// The value as it is stored, unless the setting is refused.
fn checked(key: &str, value: Option<&str>, promises: Promises) -> Result<Option<String>, Refusal> {
    let Some(&(key, values, usual)) = FREE.iter().chain(&FIXED).find(|it| it.0 == key) else {
        let key = String::from_iter(key.escape_debug().take(100));
        return Err(invalid(format!(
            "a topic has no setting {key}; fix: leave it out"
        )));
    };
    let Some(value) = value else {
        return Ok(None);
    };
    let must_be = |rule| invalid(format!("{key} must be {rule}; fix: correct it"));
    let value = values.read(value).map_err(must_be)?;
    let exceeds = |most: i64| value.parse().is_ok_and(|it: i64| it > most);
    let (batch_bytes, majority) = (promises.batch_bytes as i64, promises.majority() as i64);
    let why = match key {
        POLICY
            if !value
                .split(',')
                .all(|it| ["compact", "delete"].contains(&it)) =>
        {
            return Err(must_be("delete, compact, or compact,delete".to_owned()));
        }
        MESSAGE_BYTES if exceeds(batch_bytes.max(USUAL_MESSAGE_BYTES)) => format!(
            "a batch has at most {batch_bytes} bytes here; fix: leave {key} out, or raise \
             link.max_batch_bytes on all nodes"
        ),
        IN_SYNC if exceeds(majority) => {
            format!("this cluster has {key}={majority} for every topic; fix: ask for no more")
        }
        _ if value != usual && FIXED.iter().any(|it| it.0 == key) => {
            format!("millrace has only {key}={usual}; fix: leave it out")
        }
        _ => return Ok(Some(value)),
    };
    Err(invalid(why))
}

/// A setting as a client is told.
#[derive(Debug, PartialEq, Eq)]
pub struct Described {
    pub key: &'static str,
    pub value: String,
    /// Kafka's number for the value's type.
    pub kind: i8,
    pub is_default: bool,
}

impl Described {
    /// Kafka's number for where the value comes from: its default, or the topic's own setting.
    pub fn source(&self) -> i8 {
        if self.is_default { 5 } else { 1 }
    }
}

/// A limit as Kafka writes it: -1 for none.
fn text(limit: Option<u64>) -> String {
    let number = limit.map_or(-1, |it| it.min(i64::MAX as u64) as i64);
    number.to_string()
}

fn text_in_ms(age_s: Option<u64>) -> String {
    text(age_s.map(|it| it.saturating_mul(1000)))
}

/// The settings of a broker that tools ask for.
pub fn of_broker(auto_create_shards: u16, promises: Promises) -> Vec<Described> {
    let creates = auto_create_shards > 0;
    let all = [
        ("auto.create.topics.enable", Boolean, creates.to_string()),
        (
            "default.replication.factor",
            Int(1),
            promises.copies.to_string(),
        ),
        ("log.cleanup.policy", List, "delete".to_owned()),
        (
            "log.retention.ms",
            Long(-1),
            text_in_ms(promises.usual_age_s),
        ),
        (
            "message.max.bytes",
            Int(0),
            promises.batch_bytes.to_string(),
        ),
        (IN_SYNC, Int(1), promises.majority().to_string()),
        (
            "num.partitions",
            Int(1),
            auto_create_shards.max(1).to_string(),
        ),
    ];
    Vec::from(all.map(|(key, values, value)| Described {
        key,
        value,
        kind: values.number(),
        is_default: true,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROMISES: Promises = Promises {
        copies: 3,
        batch_bytes: 1000,
        segment_bytes: 100,
        usual_age_s: Some(60),
    };

    fn changed(setup: &Setup, changes: &str) -> Option<Setup> {
        let changes = changes.split(' ').map(|it| match it.split_once('=') {
            Some((key, value)) => (key, Some(value)),
            None => (it, None),
        });
        setup.changed(changes, PROMISES).ok()
    }

    #[test]
    fn a_setting_is_enforced_or_refused() {
        for (changes, expected) in [
            ("retention.ms=1500", Some((None, Some(2)))),
            ("retention.ms=-1", Some((None, None))),
            ("retention.ms=-1 retention.ms", Some((None, Some(60)))),
            ("retention.ms=soon", None),
            ("retention.bytes=50", Some((Some(175), Some(60)))),
            (
                "cleanup.policy=compact retention.ms=5 retention.bytes=5",
                Some((None, None)),
            ),
            ("cleanup.policy=compact,delete", Some((None, Some(60)))),
            ("cleanup.policy=compact,delete retention.bytes=5", None),
            ("cleanup.policy=tidy", None),
            (
                "min.insync.replicas=2 max.message.bytes=1048588",
                Some((None, Some(60))),
            ),
            ("min.insync.replicas=3", None),
            ("max.message.bytes=1048589", None),
            ("max.compaction.lag.ms=1000", None),
            ("remote.storage.enable=true", None),
            ("tea=1", None),
        ] {
            let setup = changed(&Setup::usual(PROMISES), changes);
            let limits = setup.map(|it| (it.limits.bytes, it.limits.age_s));
            assert_eq!(limits, expected, "{changes}");
        }
    }

    #[test]
    fn a_compacted_topic_never_gets_a_limit() {
        let compacted = changed(&Setup::usual(PROMISES), "cleanup.policy=compact").unwrap();
        let limits = changed(&compacted, "retention.ms=1").map(|it| it.limits);
        assert_eq!(limits, Some(TrimLimits::default()));
        for back in [
            "cleanup.policy",
            "cleanup.policy=delete",
            "cleanup.policy=compact,delete",
        ] {
            assert_eq!(changed(&compacted, back), None, "{back}");
        }
    }

    #[test]
    fn a_topic_accepts_the_settings_that_it_describes() {
        let usual = Setup::usual(PROMISES);
        let before = usual.described(PROMISES);
        assert!(before.iter().all(|it| it.is_default));
        let changes = before.iter().map(|it| (it.key, Some(&*it.value)));
        let spelled_out = usual.changed(changes, PROMISES).unwrap();
        assert_eq!(spelled_out.limits, usual.limits);
        for (before, after) in before.iter().zip(spelled_out.described(PROMISES)) {
            assert_eq!((&before.value, false), (&after.value, after.is_default));
        }
    }
}
