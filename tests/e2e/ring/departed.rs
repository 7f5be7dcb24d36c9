//! Tests for nodes that were replaced or have left, in a ring that is changed manually and not by the autopilot.

use std::fs;

use quorate_tests::{command::commit, wait_until};

use super::fleet::Fleet;

#[test]
fn a_replaced_node_disappears_from_reports() {
    let mut fleet = Fleet::founded(3, "");
    fleet.nodes[2].kill();
    fleet.options.push("--replace=n3".to_owned());
    fleet.start([5]);
    commit(&fleet.endpoints(), &["n6 "]);
    fleet.require_tokens();
    fs::write(fleet.folder.path().join("shop"), fleet.run("auth add shop --read b").expect(0).out).unwrap();
    for line in
        ["status", "status --token-file shop", "clients", "ring show", "ring transfers", "node compact", "bucket list"]
    {
        wait_until(&format!("`{line}` succeeds without n3"), || {
            let ran = fleet.run(line);
            // Reaping (tombstone purging) reports that it waits for the replaced node until that is locked out
            // (rejected for good).
            let mut lines = ran.text().lines().chain(ran.err.lines());
            ran.code == 0 && lines.all(|line| !line.contains("n3") || line.contains("reaping"))
        });
    }
    assert_eq!(fleet.json("ring show")["nodes"][2]["state"], "gone");
}

#[test]
#[ignore = "long"]
fn node_join_warns_about_a_locked_out_node_until_it_has_an_empty_directory() {
    let mut fleet = Fleet::founded(3, "");
    fleet.nodes[2].kill();
    fleet.options.push("--replace=n3".to_owned());
    fleet.start([5]);
    fleet.options.pop();
    commit(&fleet.endpoints(), &["n6 "]);
    assert!(!fleet.run("node join n3").expect(0).err.contains("locked out"));
    wait_until("n3 is locked out", || fleet.run("reap --yes --only-lock-out").code == 0);
    assert!(fleet.run("node join n1 n3").expect(0).err.contains("n3 is locked out"));
    assert!(!fleet.run("node join n1 n6").expect(0).err.contains("locked out"));
    fleet.nodes[2].replace_disk();
    fleet.start([2]);
    wait_until("the name stands for the new node", || !fleet.run("node join n3").expect(0).err.contains("locked out"));
}

#[test]
#[ignore = "long"]
fn a_node_that_has_left_is_not_ready_until_it_is_invited_and_has_joined_again() {
    let mut fleet = Fleet::founded(4, "");
    fleet.run("kv put key value --level all").expect(0);
    assert!(fleet.run("node leave n4").expect(8).err.contains("ring stage leave"));
    // A departed node must not rejoin on an invitation that was revoked, or that predates its departure.
    for name in ["n4", "n4.2"] {
        fleet.run(&format!("ring stage leave {name}")).expect(0);
        commit(&fleet.endpoints(), &[]);
        fleet.nodes[3].kill();
        if name == "n4" {
            fleet.run("node join n4").expect(0);
            fleet.run("node leave --all-except n1,n2,n3").expect(0);
        }
        fleet.nodes[3].restart();
        fleet.nodes[3].wait_for_log("may be stopped");
        wait_until("n4 is not ready", || fleet.get(3, "/health/ready").contains("has left the ring"));
        assert!(fleet.run(&format!("status --node {name}")).expect(6).err.contains("has left"));
        std::thread::sleep(std::time::Duration::from_secs(2));
        assert!(!fleet.nodes[3].said().contains("new identity"));
        fleet.run("node join n4").expect(0);
        commit(&fleet.endpoints(), &["joins"]);
        fleet.wait_until_ready([3]);
        assert_eq!(fleet.run("kv get key --level all").expect(0).out, b"value");
    }
}

#[test]
#[ignore = "long"]
fn a_live_node_stays_ready_while_its_replacement_lacks_the_data() {
    let mut fleet = Fleet::founded(3, "");
    // More than the newcomer can store, so the transfer never ends.
    fleet.run("bench --keys 40 --value-bytes 500000 --reads 100 --in-flight 1 --seconds 100ms --no-limits").expect(0);
    fleet.options.extend(["--replace=n3", "--set=max_bytes=8388608"].map(String::from));
    fleet.start([5]);
    wait_until("the replacement is staged", || fleet.run("ring plan").text().contains("ring commit --epoch"));
    let plan = &fleet.json("ring plan")["plan"];
    fleet.run(&format!("ring commit --epoch {} --plan {}", plan["epoch"], plan["hash"].as_str().unwrap())).expect(0);
    wait_until("n3 has the layout", || fleet.get(2, "/metrics").contains("\nquorate_ring_epoch 2"));
    assert!(fleet.get(2, "/health/ready").ends_with("200") && fleet.get(5, "/health/ready").ends_with("503"));
    assert!(!fleet.run("status --node n3").err.contains("has left"));
}
