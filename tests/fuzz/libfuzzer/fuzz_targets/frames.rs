//! The libFuzzer entry point for the fuzz target `frames`, which `quorate_fuzz` defines.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| quorate_fuzz::run("frames", bytes));
