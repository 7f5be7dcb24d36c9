//! The protocol's machines through their public interface: rules, models and counter-examples.

mod agreement;
mod answers;
mod data_types;
mod delta;
mod expiring;
mod hints;
mod large_rings;
mod layout;
mod moves;
mod planner;
mod pruning;
mod reaped_clocks;
mod replica;
mod replicas;
mod rows;
mod stripping;

#[path = "../../../tests/support/src/harness.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with the tests of other crates")]
mod harness;
#[path = "../support/mod.rs"]
mod support;
