//! Fuzz entry point for `tests/fuzz/src/targets/frame.rs`, which has the assertions.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| millrace_fuzz::frame::play(bytes));
