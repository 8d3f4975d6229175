//! The token of a worker: all that the gateway would otherwise have to remember.
//!
//! It is a version, the stream's id, the group, the saved worker and a checksum, in base64. The
//! logs fence each commit, so it needs no signature.

use super::HttpError;
use crate::lines::text::without_mark;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use millrace_client::consuming::Saved;
use millrace_wire::cursors::Name;
use millrace_wire::limits::WORKER_TOKEN_BYTES;
use serde::Deserialize;

const VERSION: u8 = 1;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// 0 for `default`.
    pub(super) stream: u64,
    pub(super) group: Name,
    pub(super) worker: Saved,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    token: Option<String>,
}

impl Token {
    /// The token in a request's body, if it has one.
    pub fn in_body(body: &[u8]) -> Result<Option<Token>, HttpError> {
        let bad = |cause: &str| {
            HttpError::bad(format!(
                "{cause}; fix: send {{\"token\":\"...\"}} with the token of the last answer, or \
                 {{}} to begin"
            ))
        };
        let body = without_mark(body).trim_ascii();
        if body.is_empty() {
            return Ok(None);
        }
        // Serde would also take an array for the struct.
        if body.len() > WORKER_TOKEN_BYTES || !body.starts_with(b"{") {
            return Err(bad("the body is not a JSON object with only a token"));
        }
        let request: Request = serde_json::from_slice(body).map_err(|error| {
            bad(&format!(
                "the body is not valid: {:.200}",
                error.to_string()
            ))
        })?;
        match request.token.as_deref().map(str::trim) {
            None | Some("") => Ok(None),
            Some(text) => Token::read(text)
                .map(Some)
                .ok_or_else(|| bad("the token is damaged, or of another version")),
        }
    }

    fn read(text: &str) -> Option<Token> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (bytes, crc) = bytes.split_last_chunk()?;
        if crc32fast::hash(bytes) != u32::from_le_bytes(*crc) {
            return None;
        }
        let (stream, rest) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let (length, rest) = rest.split_first()?;
        let (group, rest) = rest.split_at_checked(usize::from(*length))?;
        Some(Token {
            stream: u64::from_le_bytes(*stream),
            group: Name::new(str::from_utf8(group).ok()?)?,
            worker: Saved::read(rest)?,
        })
    }

    /// It needs no quoting in JSON.
    pub fn text(&self) -> String {
        let (mut bytes, group) = (vec![VERSION], self.group.to_string());
        bytes.extend(self.stream.to_le_bytes());
        bytes.push(group.len() as u8);
        bytes.extend(group.bytes());
        self.worker.write(&mut bytes);
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_comes_back_whole_or_is_refused() {
        let token = Token {
            stream: 7,
            group: Name::new("billing").unwrap(),
            worker: Saved::new(u64::MAX, 3),
        };
        let sent = |text: &str| {
            Token::in_body(format!("\u{feff}{{\"token\": \"{text}\"}}\r\n").as_bytes())
        };
        let text = token.text();
        assert_eq!(sent(&text), Ok(Some(token)));
        for at in 1..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            assert!(sent(&[&text[..at], other, &text[at + 1..]].concat()).is_err());
            assert!(sent(&text[..at]).is_err());
        }
        for body in ["", "{}", r#"{"token":null}"#, r#"{"token":""}"#] {
            assert_eq!(Token::in_body(body.as_bytes()), Ok(None));
        }
        for body in [r#"{"Token":"a"}"#, "[null]", &text] {
            assert!(Token::in_body(body.as_bytes()).is_err());
        }
    }
}
