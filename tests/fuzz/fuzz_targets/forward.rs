//! Feeds `tests/fuzz/src/forward.rs`, which says what holds for any input.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| millrace_fuzz::forward::play(bytes));
