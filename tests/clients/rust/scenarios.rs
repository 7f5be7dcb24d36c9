//! Runs the scenarios in `tests/clients/scenarios/` with the Rust client, against both real and fake nodes.
//!
//! `QUORATE_SCENARIO=words` runs only the scenarios whose name, or kind of nodes, contains these words.

use std::sync::{Arc, Mutex};

use quorate_tests::{TEST_TIMEOUT, repository};
use serde_json::Value;

use crate::support::{conformance, scenario::Scenario, world::World};

const NODES: u64 = 3;

fn file() -> Value {
    serde_json::from_str(&repository::read("tests/clients/scenarios/scenarios.json")).expect("the scenarios are JSON")
}

fn shared_world(world: World) -> Arc<Mutex<World>> {
    Arc::new(Mutex::new(world))
}

fn play(scenario: &Value, bucket: &str, world: &Arc<Mutex<World>>) -> Result<Value, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let played = async { tokio::time::timeout(TEST_TIMEOUT, Scenario::run(scenario, bucket, world)).await };
    runtime.block_on(played).unwrap_or_else(|_| Err(format!("not over after {TEST_TIMEOUT:?}")))
}

#[test]
fn the_rust_client_does_what_the_scenarios_say() {
    let only = std::env::var("QUORATE_SCENARIO").unwrap_or_default();
    let worlds = std::env::var("QUORATE_WORLDS").unwrap_or_default();
    let (file, mut shared) = (file(), None);
    let (mut passed, mut failed) = (Vec::new(), Vec::new());
    let scenarios = file["scenarios"].as_array().expect("there are scenarios");
    for (at, scenario) in scenarios.iter().enumerate() {
        let name = scenario["name"].as_str().expect("a scenario has a name");
        if !name.contains(&only) {
            continue;
        }
        if !worlds.is_empty() && !worlds.split(',').any(|world| scenario["world"] == world) {
            continue;
        }
        let bucket = format!("rust-{at}");
        let played = match scenario["world"].as_str() {
            Some("nodes") => play(scenario, &bucket, shared.get_or_insert_with(|| shared_world(World::testkit(NODES)))),
            Some("own nodes") => play(scenario, &bucket, &shared_world(World::testkit(NODES))),
            Some("regions") => play(scenario, &bucket, &shared_world(World::testkit_with(1, &["--regions=eu,us"]))),
            Some("stage") => play(scenario, &bucket, &shared_world(World::stage(NODES))),
            unknown => Err(format!("no world is called {unknown:?}")),
        };
        match played {
            Ok(_) => passed.push(name),
            Err(slip) => failed.push(format!("{name}: {slip}")),
        }
    }
    assert!(failed.is_empty(), "{} of {} scenarios failed:\n{}", failed.len(), scenarios.len(), failed.join("\n"));
    assert!(!passed.is_empty(), "no scenario is called {only}");
    if only.is_empty() {
        conformance::record("rust", &passed);
    }
}

#[test]
fn a_scenario_that_expects_something_else_fails_and_says_why() {
    for wrong in file()["wrong"].as_array().expect("there are wrong scenarios") {
        let why = wrong["fails_with"].as_str().expect("it says why it fails");
        let slip = play(wrong, "wrong", &shared_world(World::stage(NODES))).expect_err(why);
        assert!(slip.contains(why), "{}: expected {why}, was {slip}", wrong["name"]);
    }
}
