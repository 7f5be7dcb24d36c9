//! Integration tests that use the simulator: seeded random runs, scripted scenarios, and a comparison of the simulated
//! store with the real one.

mod clocks;
mod exemptions;
mod handshakes;
mod lock_out;
mod maintenance;
mod membership;
mod refinement;
mod retried_updates;
mod runs;
mod transactions;

#[path = "../../../support/src/harness.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with the tests of other crates")]
mod harness;
