//! Records as lines of text or JSON, which the commands and the gateway read and print.

pub mod json;
pub mod text;
