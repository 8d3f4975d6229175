//! The extension module `millrace._native`: millrace's tokio client, as Python objects.
//!
//! No Rust thread ever enters the interpreter, and no future holds a Python object. A method that
//! cannot finish at once returns a `Call`, and the Python code of the package waits for it. Read
//! `call.rs` first.

mod arguments;
mod call;
mod cursors;
mod ledger;
mod partial;
mod problem;
mod process;
mod producer;
mod reader;
mod streams;
mod times;
mod values;
mod watch;

#[pyo3::pymodule(gil_used = true)]
mod _native {
    #[pymodule_export]
    use crate::{
        arguments::Credentials,
        call::{Bell, Call},
        cursors::Cursors,
        ledger::Outcome,
        producer::{Draft, Producer},
        reader::Reader,
        streams::Streams,
        values::{Ack, Cursor, Record},
        watch::Watch,
    };

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
}
