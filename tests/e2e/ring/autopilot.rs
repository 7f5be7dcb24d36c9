//! Tests for the autopilot, which commits routine ring changes, on real processes: a cluster's life cycle without an
//! operator, and the safety checks that make it wait for one.

use std::{
    sync::mpsc::{self, TryRecvError},
    thread,
    time::Duration,
};

use quorate::{Client, Level};
use quorate_tests::{TEST_TIMEOUT, node::Node, wait_until};

use super::fleet::Fleet;

/// Runs `scenario` while one client writes and reads at `quorum`. No operation may fail, and no write may be lost.
fn under_load(fleet: &mut Fleet, scenario: impl FnOnce(&mut Fleet)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let builder = Client::builder().endpoints(&fleet.endpoints()).timeout(TEST_TIMEOUT).attempts(100);
    let bucket = runtime.block_on(async { builder.connect().await }).unwrap().bucket("load").level(Level::Quorum);
    let (running, stopped) = mpsc::channel::<()>();
    let load = async move {
        let mut keys = Vec::new();
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            let key = format!("key-{}", keys.len());
            bucket.put(key.clone(), "value").await.unwrap();
            keys.push(key);
            let earlier = &keys[keys.len() / 2];
            assert!(bucket.get(earlier.clone()).await.unwrap().is_some(), "{earlier} is missing");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(!keys.is_empty());
        for key in keys {
            assert!(bucket.get(key.clone()).await.unwrap().is_some(), "{key} is lost");
        }
    };
    let client = thread::spawn(move || runtime.block_on(load));
    scenario(fleet);
    drop(running);
    client.join().unwrap();
}

fn wait_for_address(fleet: &Fleet, node: usize) {
    wait_until("the address is committed", || fleet.active("addresses").contains(&fleet.nodes[node].address));
}

#[test]
fn a_node_joins_leaves_and_asks_to_join_again() {
    let mut fleet = Fleet::with_autopilot(3);
    fleet.start([3]);
    fleet.wait_until_ready([3]);
    assert!(fleet.run("node leave n3 n4").expect(8).err.contains("min-nodes"));
    assert!(fleet.run("node leave n9").expect(8).err.contains("no node n9"));
    for _ in 0..2 {
        fleet.run("node leave n4 --wait-timeout 5m").expect(0);
    }
    assert!(fleet.get(3, "/health/ready").ends_with("503"));
    assert_eq!(fleet.json("autopilot pause")["state"], "paused");
    assert_eq!(fleet.json("ring history")[1]["author"], "autopilot");
    assert!(fleet.nodes.iter().any(|node| node.log().contains("audit: commit: n4")));
    fleet.run("node join n4").expect(0);
    wait_until("n4 asks to join", || fleet.json("status --summary")["waiting"][0].is_string());
}

#[test]
#[ignore = "long"]
fn a_cluster_scales_loses_a_disk_moves_and_restarts_without_a_failed_operation() {
    under_load(&mut Fleet::founded(3, "--autopilot --join-delay 1s"), |fleet| {
        fleet.start(3..5);
        fleet.wait_until_ready(3..5);
        fleet.wait_for("idle");
        fleet.nodes[0].replace_disk();
        fleet.start([0]);
        fleet.wait_until_ready([0]);
        fleet.wait_for("idle");
        for moves in [true, false] {
            for node in 0..5 {
                assert!(fleet.nodes[node].stop().success());
                if moves {
                    fleet.nodes[node].move_away();
                }
                fleet.start([node]);
                fleet.wait_until_ready([node]);
            }
        }
        fleet.run("node leave --all-except n1,n2,n3 --wait-timeout 5m").expect(0);
        fleet.nodes[3..5].iter_mut().for_each(Node::kill);
        assert_eq!(fleet.active("name"), ["n1.2", "n2", "n3"]);
        // Up again, with one old volume and one new.
        fleet.nodes[4].replace_disk();
        fleet.run("node join n1 n2 n3 n4 n5").expect(0);
        fleet.start(3..5);
        fleet.wait_until_ready(3..5);
        fleet.wait_for("idle");
        assert_eq!(fleet.active("name").len(), 5);
    });
}

#[test]
#[ignore = "long"]
fn all_addresses_change_at_once_in_a_cluster_with_users() {
    let mut fleet = Fleet::with_autopilot(5);
    fleet.require_tokens();
    fleet.run("kv put key value --level all").expect(0);
    fleet.nodes.iter_mut().for_each(Node::move_away);
    fleet.start(0..5);
    (0..5).for_each(|node| wait_for_address(&fleet, node));
    wait_until("all owners have the value", || fleet.run("kv get key --level all").out == b"value");
}

#[test]
#[ignore = "long"]
fn a_node_that_moves_back_cancels_its_address_change() {
    let mut fleet = Fleet::founded(3, "");
    let address = fleet.nodes[2].address.clone();
    fleet.nodes[2].move_away();
    fleet.start([2]);
    fleet.nodes[2].wait_for_log("The new address is staged");
    fleet.nodes[2].kill();
    fleet.nodes[2].address = address;
    fleet.start([2]);
    wait_until("nothing is staged", || fleet.json("ring plan")["staged"].as_array().is_some_and(Vec::is_empty));
}

#[test]
#[ignore = "long"]
fn two_wiped_owners_wait_for_an_operator() {
    let mut fleet = Fleet::with_autopilot(5);
    fleet.nodes[3..5].iter_mut().for_each(Node::replace_disk);
    fleet.start(3..5);
    fleet.nodes[3..5].iter().for_each(|node| node.wait_for_log("staged to join"));
    fleet.wait_for("unavailable");
    assert_eq!(fleet.json("ring show")["epoch"], 1);
    wait_until("status says why", || {
        fleet.run("status --timeout 2s").text().contains("autopilot: blocked: partitions")
    });
    let sample = r#"quorate_autopilot_state{state="blocked",reason="unavailable"} 1"#;
    wait_until("the metric says why", || (0..3).any(|node| fleet.get(node, "/metrics").contains(sample)));
}

#[test]
#[ignore = "long"]
fn a_pause_and_an_operators_staged_change_hold_up_a_join() {
    let mut fleet = Fleet::with_autopilot(3);
    fleet.run("autopilot pause").expect(0);
    fleet.start([3]);
    fleet.nodes[3].wait_for_log("staged to join");
    let report = fleet.json("autopilot set --min-nodes 4");
    assert!(report["state"] == "paused" && report["join_delay_ms"] == 0, "{report}");
    // Staged through the very node that it is about.
    fleet
        .run(&format!("ring stage address n1 {} --endpoints {}", fleet.nodes[5].address, fleet.nodes[0].address))
        .expect(0);
    fleet.run("autopilot resume").expect(0);
    fleet.wait_for("operator_changes");
    assert_eq!(fleet.json("ring show")["epoch"], 1);
    fleet.run("ring stage undo n1").expect(0);
    fleet.wait_until_ready([3]);
}

#[test]
#[ignore = "long"]
fn a_leave_can_be_cancelled_and_keeps_newcomers_out() {
    let mut fleet = Fleet::with_autopilot(4);
    fleet.run("autopilot pause").expect(0);
    fleet.start([4]);
    fleet.nodes[4].wait_for_log("staged to join");
    assert!(fleet.run("node leave --all-except n1,n2,n3 --wait-timeout 1s").expect(6).err.contains("paused"));
    assert_eq!(fleet.json("autopilot status")["leaving"][0], "n4");
    fleet.run("node join n4").expect(0);
    fleet.run("autopilot resume").expect(0);
    fleet.wait_for("idle");
    assert_eq!(fleet.json("ring show")["epoch"], 1);
    fleet.run("autopilot pause").expect(0);
    assert!(fleet.run("node join n5").expect(0).err.contains("no record of n5"));
    wait_until("n5 asks again", || fleet.json("status --summary")["waiting"][0] == "n5");
    // While the command waits, it also rejects nodes that start later.
    let mut leaving = fleet.command("node leave --all-except n1,n2,n3 --wait-timeout 5m").spawn().unwrap();
    wait_until("n4 is to leave", || fleet.json("autopilot status")["leaving"][0] == "n4");
    fleet.start([5]);
    fleet.nodes[5].wait_for_log("staged to join");
    wait_until("no node asks", || fleet.json("ring plan")["staged"].as_array().is_some_and(Vec::is_empty));
    leaving.kill().unwrap();
    leaving.wait().unwrap();
}

#[test]
#[ignore = "long"]
fn a_dead_leader_is_removed_unless_maintenance_or_min_nodes_forbids_it() {
    let mut fleet = Fleet::founded(6, "--autopilot --join-delay 0s --min-nodes 6 --remove-dead-after 5s");
    fleet.wait_for("idle");
    let name = fleet.json("autopilot status")["leader"].as_str().unwrap().to_owned();
    let leader = fleet.nodes.iter().position(|node| node.name == name).unwrap();
    under_load(&mut fleet, |fleet| {
        fleet.run(&format!("node maintenance {name}")).expect(0);
        fleet.nodes[leader].kill();
        fleet.wait_for("maintenance");
        fleet.run(&format!("node maintenance {name} --undo")).expect(0);
        fleet.wait_for("min_nodes");
        assert_eq!(fleet.json("ring show")["epoch"], 1);
        fleet.run("autopilot set --min-nodes 3").expect(0);
        wait_until("it is gone", || fleet.json("ring show")["nodes"][leader]["state"] == "gone");
        // If it returns, it hands off its data before it rejoins as a new node.
        fleet.run(&format!("node join {name}")).expect(0);
        fleet.start([leader]);
        wait_until("it is back", || fleet.active("name").len() == 6);
        fleet.wait_until_ready([leader]);
    });
}

#[test]
fn it_needs_a_minimum_size() {
    let mut fleet = Fleet::new();
    fleet.start(0..3);
    fleet.run("init").expect(0);
    assert_eq!(fleet.json("autopilot status")["state"], "off");
    assert!(fleet.run("autopilot set").expect(8).err.contains("min-nodes is required"));
    let report = fleet.json("autopilot set --min-nodes 3 --remove-dead-after 1h");
    assert!(report["remove_dead_after_ms"] == 3_600_000 && report["join_delay_ms"] == 30_000, "{report}");
    let report = fleet.json("autopilot set --remove-dead-after OFF");
    assert!(report["remove_dead_after_ms"].is_null() && report["min_nodes"] == 3, "{report}");
}

#[test]
#[ignore = "long"]
fn a_moved_node_is_not_ready_before_its_address_is_committed() {
    let mut fleet = Fleet::with_autopilot(3);
    fleet.run("autopilot pause").expect(0);
    fleet.nodes[2].move_away();
    fleet.start([2]);
    wait_until("n3 says why it is not ready", || fleet.get(2, "/health/ready").contains("new address"));
    fleet.run("autopilot resume").expect(0);
    fleet.wait_until_ready([2]);
    assert!(fleet.run("autopilot set --remove-dead-after 1").expect(2).err.contains("unit"));
}

#[test]
fn a_mistyped_name_among_the_nodes_that_stay_makes_no_node_leave() {
    let fleet = Fleet::with_autopilot(4);
    let refused = fleet.run("node leave --all-except n1,n2,n3,m4").expect(8).err;
    assert!(refused.contains("no node m4, and n4 would leave"), "{refused}");
    fleet.run("node leave --all-except n1,n2,n3,n4,n5").expect(0);
    assert!(fleet.json("autopilot status")["leaving"].as_array().unwrap().is_empty());
}
