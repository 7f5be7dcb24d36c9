//! Integration tests of the protocol's state machines through their public API: tests of single rules, randomized tests
//! against reference models, and counterexamples.

mod agreement;
mod conflicting_retries;
mod counterexamples;
mod data_types;
mod delta;
mod expiring;
mod frozen;
mod hints;
mod large_rings;
mod layout;
mod lost_records;
mod moves;
mod planner;
mod pruning;
mod reaped_clocks;
mod replica;
mod replicas;
mod rows;
mod stale_deletes;
mod stripping;

#[path = "../../../tests/support/src/harness.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with the tests of other crates")]
mod harness;
#[path = "../support/mod.rs"]
mod support;
