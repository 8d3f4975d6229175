//! Keeps what a Kafka record can say and ours cannot, in a last label named `kafka-form`.
//!
//! Its value has words between commas: `empty-key`, `null-value`, `no-time`, `append-time` in
//! the first record of a batch that the port has dated, and the index of each header with a null
//! value.
//!
//! A record gets the label only if it needs a word. It gets an empty one
//! if its own last header has that name, so that this header comes back.
//!
//! A key with a null value is a *delete*, also for native clients.

use super::record::Record;

/// The name of the label.
pub const NAME: &[u8] = b"kafka-form";
/// Its value in a record that deletes its key.
pub const DELETE: &[u8] = b"null-value";

/// Whether a record has a key. Only Kafka's clients can write an empty one.
#[inline]
pub fn has_key(record: &Record<'_>) -> bool {
    !record.key.is_empty() || of(record.labels().last()).is_some_and(|it| it.has_empty_key)
}

/// Whether a record with these parts deletes its key.
#[inline]
pub fn is_delete(key: &[u8], last_label: Option<(&[u8], &[u8])>, value: &[u8]) -> bool {
    let deletes = |it: Form| it.has_null_value && (it.has_empty_key || !key.is_empty());
    value.is_empty() && of(last_label).is_some_and(deletes)
}

fn of(last_label: Option<(&[u8], &[u8])>) -> Option<Form> {
    Form::parse(last_label.filter(|it| it.0 == NAME)?.1)
}

/// How a record differs from the plain reading: no key if it is empty, and no nulls.
#[derive(Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the module names the words")]
pub struct Form {
    pub has_empty_key: bool,
    pub has_null_value: bool,
    pub has_no_time: bool,
    pub has_append_time: bool,
    /// Ascending.
    pub null_headers: Vec<usize>,
}

impl Form {
    /// Whether it has no word.
    pub fn is_plain(&self) -> bool {
        !(self.has_empty_key || self.has_null_value || self.has_no_time || self.has_append_time)
            && self.null_headers.is_empty()
    }

    /// The value of its label.
    pub fn words(&self) -> String {
        let named = [
            (self.has_empty_key, "empty-key"),
            (self.has_null_value, "null-value"),
            (self.has_no_time, "no-time"),
            (self.has_append_time, "append-time"),
        ];
        let named = named.iter().filter(|it| it.0).map(|it| it.1.to_owned());
        let indexes = self.null_headers.iter().map(usize::to_string);
        Vec::from_iter(named.chain(indexes)).join(",")
    }

    /// None unless [`Form::words`] writes just this value.
    pub fn parse(value: &[u8]) -> Option<Form> {
        let mut form = Form::default();
        for word in str::from_utf8(value).ok()?.split_terminator(',') {
            match word {
                "empty-key" => form.has_empty_key = true,
                "null-value" => form.has_null_value = true,
                "no-time" => form.has_no_time = true,
                "append-time" => form.has_append_time = true,
                index => form.null_headers.push(index.parse().ok()?),
            }
        }
        let is_ascending = form.null_headers.is_sorted_by(|one, next| one < next);
        (is_ascending && form.words().as_bytes() == value).then_some(form)
    }
}
