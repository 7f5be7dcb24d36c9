//! The golden vectors of `tests/clients/vectors/`: the same keys, contexts, errors and receipts for every client. They are
//! generated here by the Rust client and the protocol's own code; `QUORATE_UPDATE=1` writes them, and otherwise they
//! must be up to date. Each client's tests compare them with the results of its public interface.

mod contexts;
mod errors;
mod receipts;
mod ring;

use std::sync::{Arc, Mutex};

use serde_json::Value;

use crate::support::{golden, scenario::Scenario, world::World};

/// Runs steps on a fake cluster; returns the result of the last one.
fn play(scenario: &Value, nodes: u64) -> Result<Value, String> {
    let world = Arc::new(Mutex::new(World::stage(nodes)));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(Scenario::run(scenario, "default", &world))
}

#[test]
fn keys_have_their_places_and_owners() {
    golden::check("tests/clients/vectors/ring.json", &ring::made());
    ring::check(&golden::json("tests/clients/vectors/ring.json"));
}

#[test]
fn contexts_have_their_texts() {
    golden::check("tests/clients/vectors/contexts.json", &contexts::made());
    contexts::check(&golden::json("tests/clients/vectors/contexts.json"));
}

#[test]
fn errors_have_their_kinds_in_every_language() {
    golden::check("tests/clients/vectors/errors.json", &errors::made());
    errors::check(&golden::json("tests/clients/vectors/errors.json"));
}

#[test]
fn receipts_say_what_came_over_the_wire() {
    golden::check("tests/clients/vectors/receipts.json", &receipts::made());
    receipts::check(&golden::json("tests/clients/vectors/receipts.json"));
}
