//! Fuzz entry point for `tests/fuzz/src/targets/tls.rs`, which has the assertions.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| millrace_fuzz::tls::play(bytes));
