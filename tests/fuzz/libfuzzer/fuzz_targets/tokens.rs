//! The libFuzzer entry point for the fuzz target `tokens`, which `quorate_fuzz` defines.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| quorate_fuzz::run("tokens", bytes));
