//! Shows text that a client chose, such as a Kafka group's name, to people.
//!
//! Such text must not start a line of its own, steer a terminal, or reorder the words around it.
//! So these characters are written as in JSON: `\n`, or `\u001b`. A line of JSON keeps its meaning.

use std::borrow::Cow;

/// The text as part of one line.
pub fn one_line(text: &str) -> Cow<'_, str> {
    escaped(text, steers)
}

/// Like [`one_line`], but it keeps line ends and tabs.
pub fn lines(text: &str) -> Cow<'_, str> {
    escaped(text, |it| steers(it) && !matches!(it, '\n' | '\t'))
}

/// Control characters, the separators of lines and paragraphs, and the marks of direction.
fn steers(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

fn escaped(text: &str, is_escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return text.into();
    }
    let mut shown = String::new();
    for character in text.chars() {
        match character {
            _ if !is_escaped(character) => shown.push(character),
            '\n' => shown += "\\n",
            _ => shown += &format!("\\u{:04x}", u32::from(character)),
        }
    }
    shown.into()
}
