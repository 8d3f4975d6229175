//! TLS and access rules on real nodes, with certificates that openssl makes.
//!
//! `security/wire.rs` looks at the bytes between the processes, `security/rights.rs` at who is
//! refused, and `security/files.rs` at the files that operators write. `security/certificates.rs`
//! and `security/renewal.rs` follow certificates through time. `hostile.rs` attacks a node that has
//! TLS.

mod certificates;
mod files;
mod kit;
mod renewal;
mod rights;
mod wire;
