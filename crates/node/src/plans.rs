//! Parses the small TOML files in which an operator describes a wanted star or cluster.

pub mod cluster;
pub mod star;

use serde::de::DeserializeOwned;

/// Size limit of such a file. Even the largest star needs only a small part of it.
pub const FILE_BYTES: usize = 1 << 20;

/// A node's address as a flag or a file gives it: host and port.
pub fn node_address(text: &str) -> Result<String, String> {
    // A list may have a space after each comma, and a variable from Windows a carriage return.
    let text = text.trim();
    if let Some((_, rest)) = text.split_once("://") {
        let bare = node_address(rest.split(['/', '?']).next().unwrap_or_default());
        let bare = bare.unwrap_or("127.0.0.1:7200".to_owned());
        return Err(format!(
            "must be a node's host:port, not a URL; fix: write it like {bare}"
        ));
    }
    let port = text.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
    match port {
        Some(Ok(port)) if port > 0 => Ok(text.to_owned()),
        _ => Err("must be host:port with a port from 1 to 65535".to_owned()),
    }
}

/// `kind` names the file in errors, and `fill` is the fix for an empty one.
fn from_toml<T: DeserializeOwned>(bytes: &[u8], kind: &str, fill: &str) -> Result<T, String> {
    if bytes.len() > FILE_BYTES {
        return Err(format!(
            "{kind} has at most {FILE_BYTES} bytes; fix: name the right file"
        ));
    }
    let line = |at: usize| 1 + bytes.iter().take(at).filter(|it| **it == b'\n').count();
    let text = str::from_utf8(bytes).map_err(|error| {
        let line = line(error.valid_up_to());
        format!("line {line} is not UTF-8; fix: save the file as UTF-8")
    })?;
    if text.trim().is_empty() {
        return Err(format!("the file is empty; fix: {fill}"));
    }
    toml::from_str(text).map_err(|error| {
        let line = line(error.span().map_or(0, |span| span.start));
        // Quoting the line in the error reveals invisible characters, such as a no-break space.
        let quoted = format!("{:.100}", text.lines().nth(line - 1).unwrap_or_default());
        format!("line {line}: {}; fix: correct {quoted:?}", error.message())
    })
}
