//! The parameters of a request.
//!
//! A misspelt condition must not turn into an append without one, so every unknown or repeated
//! parameter is an error. Keys and labels are bytes.

use super::HttpError;
use millrace_client::time;
use percent_encoding::percent_decode_str;

/// How much of an unknown name an error shows.
const NAME_CHARS: usize = 40;

/// The parameters of one request, in their order.
#[derive(Debug)]
pub struct Query(Vec<(&'static str, Vec<u8>)>);

/// A number of decimal digits alone.
pub(super) fn whole(text: &str) -> Option<u64> {
    // `parse` alone would accept a leading `+`.
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(&text.replace('+', " ")).collect()
}

impl Query {
    /// Parses the text after `?`. Only `label` may be repeated.
    pub fn parse(text: &str, known: &[&'static str]) -> Result<Query, HttpError> {
        let mut query = Query(Vec::new());
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = String::from_utf8_lossy(&decode(name)).into_owned();
            let Some(name) = known.iter().find(|known| **known == name) else {
                let name: String = name.chars().take(NAME_CHARS).collect();
                let fix = match known {
                    [] => "leave it out".to_owned(),
                    _ => format!("this request takes {}", known.join(", ")),
                };
                return Err(HttpError::bad(format!(
                    "unknown parameter {name:?}; fix: {fix}"
                )));
            };
            if *name != "label" && query.bytes(name).is_some() {
                return Err(HttpError::bad(format!(
                    "`{name}` occurs twice; fix: remove one"
                )));
            }
            query.0.push((name, decode(value)));
        }
        Ok(query)
    }

    /// Every value of a parameter.
    pub fn all(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        let named = self.0.iter().filter(move |(known, _)| *known == name);
        named.map(|(_, value)| &value[..])
    }

    /// The value of a parameter.
    pub fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.all(name).next()
    }

    /// A parameter as `parse` reads it. `rule` says what it must be.
    pub fn parsed<T>(
        &self,
        name: &str,
        rule: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, HttpError> {
        let value = |bytes| {
            let value = str::from_utf8(bytes).ok().and_then(parse);
            value.ok_or_else(|| HttpError::bad(format!("`{name}` {rule}; fix: correct it")))
        };
        self.bytes(name).map(value).transpose()
    }

    /// Like [`parsed`](Self::parsed), for a name that may have any case.
    pub fn word<T>(
        &self,
        name: &str,
        rule: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, HttpError> {
        self.parsed(name, rule, |text| parse(&text.to_ascii_lowercase()))
    }

    /// A parameter that is true or false. Its name alone means true.
    pub fn flag(&self, name: &str) -> Result<Option<bool>, HttpError> {
        self.word(name, "must be true or false", |word| match word {
            "true" | "1" | "yes" | "on" | "" => Some(true),
            "false" | "0" | "no" | "off" => Some(false),
            _ => None,
        })
    }

    /// A parameter that is a time, as microseconds since 1970.
    pub fn time_us(&self, name: &str, now_us: u64) -> Result<Option<u64>, HttpError> {
        let Some(text) = self.bytes(name).map(String::from_utf8_lossy) else {
            return Ok(None);
        };
        // In a query `+` stands for a space, but people write a zone as `+01:00`.
        let with_plus = text
            .rsplit_once(' ')
            .map(|(date, zone)| format!("{date}+{zone}"));
        let time = time::bound_us(&text, now_us).or_else(|why| {
            let time = with_plus.and_then(|text| time::bound_us(&text, now_us).ok());
            time.ok_or(why)
        });
        time.map(Some).map_err(|why| {
            let fix = if why.contains("; fix: ") {
                ""
            } else {
                "; fix: correct it"
            };
            HttpError::bad(format!("`{name}` {why}{fix}"))
        })
    }

    /// A parameter that is a number up to `most`.
    pub fn number(&self, name: &str, most: u64) -> Result<Option<u64>, HttpError> {
        let rule = format!("must be a whole number from 0 to {most}");
        self.parsed(name, &rule, |text| whole(text).filter(|it| *it <= most))
    }

    /// Refuses a request that has more than one of these parameters.
    pub fn at_most_one(&self, names: &[&str]) -> Result<(), HttpError> {
        let mut given = names.iter().filter(|name| self.bytes(name).is_some());
        match (given.next(), given.next()) {
            (Some(one), Some(two)) => Err(HttpError::bad(format!(
                "`{one}` and `{two}` exclude each other; fix: remove one"
            ))),
            _ => Ok(()),
        }
    }
}
