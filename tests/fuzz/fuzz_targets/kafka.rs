//! Fuzz entry point for `tests/fuzz/src/targets/kafka.rs`, which has the assertions.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| millrace_fuzz::kafka::play(bytes));
