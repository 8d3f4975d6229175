//! Tests with real processes on loopback: real binaries, signals, sockets and disks.
//!
//! They need nothing but an ordinary user and two CPUs, and each takes less than ten seconds. Other
//! tests belong in `tests/slow`. Start with `tests/support/cluster.rs`.

#[path = "../support/mod.rs"]
mod support;

mod admin;
mod backup;
mod bucket_api;
mod budgets;
mod bulk;
mod check;
mod cli;
mod client;
mod commands;
mod conditions;
mod config;
mod confirmed;
mod cores;
mod cursors;
mod damage;
mod disks;
mod ends;
mod examples;
mod first_start;
mod gateway;
mod hard_links;
mod init;
mod json_lines;
mod library;
mod mesh;
mod own_folder;
mod preflight;
mod producer_failures;
mod protocol;
mod released_data;
mod restore;
mod salvage;
mod scratch_load;
mod set;
mod single;
mod stalled;
mod star;
mod starts;
mod streams;
mod tls_records;
mod tokens;
mod verbatim;
