//! The conventions that Rust tests share with the `tests/run` script: the timeout, the scale factor, and how skipped
//! tests are reported.
//!
//! It depends on `std` alone, so that the tests of lower crates can include it by its path.

use std::{io::Write, time::Duration};

/// How long a test waits for an expected event before it fails. It detects hangs and says nothing about speed.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// The scale of sizes and repetitions: `QUORATE_PROOF`, or 1. Without `--all`, `tests/run` sets 0.1.
pub fn times() -> f64 {
    std::env::var("QUORATE_PROOF").map_or(1.0, |times| times.parse().expect("QUORATE_PROOF is a number"))
}

/// A count at the current scale, at least 1.
pub fn scaled(count: u64) -> u64 {
    ((count as f64 * times()).round() as u64).max(1)
}

/// Reports that this machine can't run the calling test, or a part of it. `tests/run` counts it as skipped, not passed.
pub fn skip(reason: &str) {
    // Unlike `eprintln!`, this is not captured by `cargo test`.
    std::io::stderr().write_all(format!("\nSKIPPED: {reason}\n").as_bytes()).expect("standard error is open");
}
