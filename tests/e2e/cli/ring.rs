//! Tests for the `quorate ring` commands on real processes: growing from one node to two, concurrent commits, reverting
//! a change, a node that restarts at another address, and a drained node that redirects its clients.

use std::{fs, thread, time::Duration};

use quorate_tests::{cluster::Cluster, command::Ran, node::Node, wait_until};
use serde_json::Value;

/// A cluster that starts with one node, with helpers that run ring commands.
struct Ring(Cluster);

impl Ring {
    fn run(&self, arguments: &[&str]) -> Ran {
        self.0.run(arguments)
    }

    fn join(&mut self, name: &str) {
        self.join_with(name, &[]);
    }

    fn join_with(&mut self, name: &str, more: &[&str]) {
        let through = self.address(0);
        self.0.serve(name, &[&["--join", &through], more].concat());
        wait_until("the newcomer is staged", || self.plan()["staged"].to_string().contains(&format!("{name} joins")));
    }

    fn address(&self, at: usize) -> String {
        self.0.node(at).address.clone()
    }

    /// Kills a node, as a power failure would.
    fn end(&mut self, at: usize) {
        self.0.remove(at);
    }

    /// Commits the staged changes, and waits for the rebalance to finish.
    fn change(&self) -> Ran {
        self.commit(&self.plan(), &["--wait", "--wait-timeout", "10m"]).expect(0)
    }

    /// Stops the second node, and restarts it with its data at another address.
    fn move_elsewhere(&mut self) {
        let (name, through) = (self.0.node(1).name.clone(), self.address(0));
        self.end(1);
        self.0.serve(&name, &["--join", &through]);
    }

    /// Loads this many records of slightly over 1,000 bytes each.
    fn load(&self, records: u64) {
        let (file, value) = (self.0.folder().join("records.jsonl"), "v".repeat(1_000));
        let line = |number| format!("{{\"key\":\"key {number}\",\"value\":\"{value}\"}}\n");
        fs::write(&file, (0..records).map(line).collect::<String>()).unwrap();
        self.run(&["kv", "load", file.to_str().unwrap()]).expect(0);
    }

    /// Returns the log output of a node's latest process.
    fn log(&self, name: &str) -> String {
        (0..self.0.nodes()).map(|at| self.0.node(at)).find(|node| node.name == name).unwrap().said()
    }

    fn plan(&self) -> Value {
        self.run(&["ring", "plan", "--output", "json"]).json()
    }

    fn commit(&self, plan: &Value, more: &[&str]) -> Ran {
        let (epoch, hash) = (plan["plan"]["epoch"].to_string(), plan["plan"]["hash"].as_str().unwrap());
        self.run(&[&["ring", "commit", "--epoch", &epoch, "--plan", hash], more].concat())
    }
}

#[test]
fn a_ring_of_one_becomes_two_and_whoever_commits_second_is_told() {
    let mut nodes = Ring(Cluster::found(&[]));
    nodes.run(&["kv", "put", "greeting", "hello", "--level", "all"]).expect(0);
    nodes.join("n2");
    let plan = nodes.plan();
    let table = nodes.run(&["ring", "plan"]).expect(0);
    assert!(table.text().contains(plan["plan"]["commit"].as_str().unwrap()), "{table:?}");
    let waited = nodes.commit(&plan, &["--wait", "--wait-timeout", "10m"]).expect(0);
    assert!(waited.text().contains("epoch 2 is decided") && waited.text().contains("n2 joined"), "{waited:?}");
    nodes.run(&["kv", "get", "greeting", "--level", "all"]).expect(0);
    let shown = nodes.run(&["ring", "show", "--output", "json"]).expect(0).json();
    assert_eq!((&shown["epoch"], shown["nodes"].as_array().unwrap().len()), (&Value::from(2), 2));
    // Committing the same plan again succeeds, but a different plan for the same epoch is a conflict.
    nodes.commit(&plan, &[]).expect(0);
    let other = ["ring", "commit", "--epoch", "2", "--plan", "00000000000000000000000000000001"];
    let refused = nodes.run(&other).expect(8);
    assert!(refused.err.contains("conflict") && refused.err.contains("next: quorate ring plan"), "{refused:?}");
    let told = nodes.run(&[&other[..], &["--output", "json"]].concat()).expect(8).json();
    assert_eq!((&told["conflict"], &told["epoch"]), (&Value::from(true), &Value::from(2)), "programs are told, too");
    let history = nodes.run(&["ring", "history"]).expect(0);
    assert!(history.text().contains("founded with n1") && history.text().contains("n2 joined"), "{history:?}");
    nodes.run(&["ring", "transfers"]).expect(0);
}

#[test]
fn of_two_administrators_who_commit_at_once_one_is_told_what_to_do() {
    let mut nodes = Ring(Cluster::found(&[]));
    nodes.join("n2");
    nodes.change();
    let at_once = |plans: [&Value; 2]| {
        thread::scope(|scope| {
            let [one, other] = plans.map(|plan| scope.spawn(|| nodes.commit(plan, &[])));
            [one.join().unwrap(), other.join().unwrap()]
        })
    };
    // If both commit the same plan, the second learns that it is already committed.
    nodes.run(&["ring", "stage", "bucket", "of-both", "--level", "one"]).expect(0);
    let plan = nodes.plan();
    for ran in at_once([&plan, &plan]) {
        ran.expect(0);
    }
    // Of two different plans, at most one is committed, and a command whose plan lost reports that.
    nodes.run(&["ring", "stage", "bucket", "of-one", "--level", "one"]).expect(0);
    let first = nodes.plan();
    nodes.run(&["ring", "stage", "bucket", "of-the-other", "--level", "one"]).expect(0);
    let second = nodes.plan();
    let ran = at_once([&first, &second]);
    let [decided, refused] = [0, 8].map(|code| ran.iter().filter(|ran| ran.code == code).count());
    assert_eq!((decided, refused), (1, 1), "{ran:?}");
    assert!(ran.iter().any(|ran| ran.err.contains("next: quorate ring plan")), "{ran:?}");
    wait_until("both nodes know the one layout that was decided", || {
        let shown = nodes.run(&["ring", "show", "--output", "json"]).expect(0).json();
        shown["epoch"] == 4
    });
}

#[test]
fn what_is_staged_can_be_taken_back_and_what_can_not_be_is_refused() {
    let nodes = Ring(Cluster::found(&[]));
    nodes.run(&["ring", "stage", "reweight", "n1", "200"]).expect(0);
    assert_eq!(nodes.plan()["staged"], serde_json::json!(["n1 gets weight 200"]));
    nodes.run(&["ring", "stage", "undo", "n1"]).expect(0);
    assert!(nodes.plan()["plan"].is_null());
    nodes.run(&["ring", "stage", "bucket", "carts", "--level", "quorum"]).expect(0);
    nodes.run(&["ring", "clear"]).expect(0);
    assert_eq!(nodes.plan()["staged"], serde_json::json!([]));
    nodes.run(&["ring", "stage", "leave", "nobody"]).expect(2);
    nodes.run(&["ring", "stage", "partitions", "100"]).expect(2);
    // Somebody has to stay.
    nodes.run(&["ring", "stage", "leave", "n1"]).expect(8);
}

#[test]
fn the_plan_says_about_how_many_bytes_move() {
    let mut nodes = Ring(Cluster::found(&[]));
    nodes.load(2_000);
    nodes.join("n2");
    let plan = nodes.plan();
    nodes.commit(&plan, &["--wait", "--wait-timeout", "10m"]).expect(0);
    let (said, records) = (plan["plan"]["moved_bytes"].as_u64().unwrap(), 2_000 * 1_000);
    let transfers = nodes.run(&["ring", "transfers", "--output", "json"]).expect(0).json();
    let received: u64 = transfers.as_array().unwrap().iter().map(|node| node["bytes_in"].as_u64().unwrap()).sum();
    // Records add keys, versions and checksums to the values. The received bytes also include Merkle tree traffic.
    let told = format!("{said} said and {received} received, for {records}");
    assert!((records..records * 5 / 4).contains(&said) && (records..2 * records).contains(&received), "{told}");
}

#[test]
fn what_moves_to_a_full_node_is_warned_of_waits_there_and_goes_on_when_there_is_room() {
    let mut nodes = Ring(Cluster::found(&[]));
    nodes.load(12_000);
    nodes.join_with("n2", &["--set", "max_bytes=6291456"]);
    let plan = nodes.plan();
    let newcomer = plan["plan"]["nodes"].as_array().unwrap().iter().find(|node| node["name"] == "n2").unwrap();
    let bytes = |name: &str| newcomer[name].as_u64().unwrap_or_else(|| panic!("{name}: {newcomer}"));
    assert!(bytes("received_bytes") >= 12_000_000 && (1..6 << 20).contains(&bytes("room_bytes")), "{newcomer}");
    let table = nodes.run(&["ring", "plan"]).expect(0);
    for told in ["warning   n2 would get about", "stop moving until there is more space", "both: with one of them down"]
    {
        assert!(table.text().contains(told), "{told}: {}", table.text());
    }
    nodes.commit(&plan, &[]).expect(0);

    let transfers = || {
        let all = nodes.run(&["ring", "transfers", "--output", "json"]).expect_any(&[5, 6]).json();
        all.as_array().unwrap().iter().find(|node| node["node"] == "n2").cloned().unwrap_or_default()
    };
    wait_until("n2 says that it has no room", || transfers()["waits_for_room"] == true);
    let received = |transfers: &Value| transfers["bytes_in"].as_u64().unwrap();
    // Partitions for which there is still space go on for a moment.
    wait_until("nothing is sent again and again", || {
        let before = received(&transfers());
        thread::sleep(Duration::from_secs(5));
        received(&transfers()) == before
    });
    let later = transfers();
    assert!(received(&later) < 12_000_000 && later["remaining_seconds"].is_null(), "{later}");
    let table = nodes.run(&["ring", "transfers"]).expect(5);
    assert!(table.text().contains("waiting for space"), "{}", table.text());

    nodes.0.node_mut(1).kill();
    nodes.0.node_mut(1).start(&["--set", "max_bytes=67108864"]);
    nodes.0.node_mut(1).wait_until_listening();
    nodes.run(&["ring", "transfers", "--watch", "--wait-timeout", "10m"]).expect(0);
    nodes.run(&["kv", "get", "key 11999", "--level", "all"]).expect(0);
}

#[test]
fn the_newest_change_is_taken_back_and_the_taking_back_too() {
    let mut nodes = Ring(Cluster::found(&[]));
    assert!(nodes.run(&["ring", "abort"]).expect(8).err.contains("never changed"));
    let keys: Vec<String> = (0..20).map(|number| format!("key {number}")).collect();
    keys.iter().for_each(|key| drop(nodes.run(&["kv", "put", key, "kept"]).expect(0)));
    let all_are_there = |nodes: &Ring| {
        keys.iter().for_each(|key| assert_eq!(nodes.run(&["kv", "get", key, "--level", "all"]).expect(0).out, b"kept"));
    };
    nodes.join("n2");
    let plan = nodes.plan();
    // In the middle of the move.
    nodes.commit(&plan, &[]).expect(0);
    let shown = nodes.run(&["ring", "abort"]).expect(0);
    assert!(shown.text().contains("n2 leaves") && shown.text().contains("ring commit --epoch 3"), "{}", shown.text());
    nodes.run(&["ring", "clear"]).expect(0);
    assert!(nodes.run(&["ring", "abort", "--epoch", "1"]).expect(8).err.contains("2 is"));
    let back = nodes.run(&["ring", "abort", "--epoch", "2", "--yes", "--wait", "--wait-timeout", "10m"]).expect(0);
    assert!(back.text().contains("epoch 3 is decided"), "{back:?}");
    let partitions = |nodes: &Ring| -> Vec<Value> {
        let shown = nodes.run(&["ring", "show", "--output", "json"]).expect(0).json();
        shown["nodes"].as_array().unwrap().iter().map(|node| node["partitions"].clone()).collect()
    };
    assert_eq!(partitions(&nodes)[1], 0);
    all_are_there(&nodes);
    // A node that has transferred all its data is reported in its log, in `ring transfers` and in `status`.
    wait_until("n2 says that it may be stopped", || nodes.log("n2").contains("may be stopped"));
    assert!(nodes.run(&["ring", "transfers"]).expect(0).text().contains("n2 has left the ring, and may be stopped"));
    assert!(nodes.run(&["status"]).expect(0).text().contains("n2: this node has left the ring"));

    nodes.run(&["ring", "abort", "--yes", "--wait", "--wait-timeout", "10m"]).expect(0);
    let shares = partitions(&nodes);
    assert_eq!(shares[0], shares[1]);
    all_are_there(&nodes);
}

#[test]
fn a_node_that_comes_back_at_another_address_is_found_there_and_stages_it() {
    let mut nodes = Ring(Cluster::found(&[]));
    nodes.join("n2");
    nodes.change();
    nodes.run(&["kv", "put", "greeting", "hello", "--level", "all"]).expect(0);
    nodes.move_elsewhere();
    let moved = nodes.address(1);
    wait_until("it is staged", || nodes.plan()["staged"].to_string().contains(&format!("n2 listens on {moved}")));
    assert!(nodes.log("n2").contains(&format!("it is now at {moved}. ")), "{}", nodes.log("n2"));
    // The nodes find each other before anything is committed; clients know the ring alone, and need but one of them.
    let through_n1 = ["kv", "put", "greeting", "again", "--level", "all", "--endpoints", &nodes.0.node(0).address];
    wait_until("both owners answer", || nodes.run(&through_n1).code == 0);
    assert_eq!(nodes.plan()["plan"]["moved"], 0);
    nodes.change();
    let shown = nodes.run(&["ring", "show", "--output", "json"]).expect(0).json();
    assert!(shown["nodes"][1].to_string().contains(&moved), "{shown}");
    nodes.run(&["kv", "get", "greeting", "--level", "all", "--endpoints", &moved]).expect(0);
    // The change is staged once, and not again after it is committed.
    assert_eq!(nodes.plan()["staged"], serde_json::json!([]));
}

#[test]
fn a_node_that_has_left_for_good_does_not_ask_to_come_back_as_the_one_it_was() {
    let mut nodes = Ring(Cluster::found(&[]));
    nodes.join("n2");
    nodes.change();
    nodes.run(&["ring", "stage", "leave", "n2"]).expect(0);
    nodes.change();
    // The next layout keeps only n2's node index, and the one after that reassigns the index.
    for name in ["n3", "n4"] {
        nodes.join(name);
        nodes.change();
    }
    nodes.move_elsewhere();
    wait_until("n2 knows that it has no place", || nodes.log("n2").contains("is no longer a member of the ring"));
    assert!(!nodes.log("n2").contains("staged to join"), "{}", nodes.log("n2"));
    assert_eq!(nodes.plan()["staged"], serde_json::json!([]));
}

#[test]
fn a_drained_node_refuses_clients_until_it_is_told_otherwise() {
    let nodes = Ring(Cluster::found(&[]));
    nodes.run(&["kv", "put", "greeting", "hello"]).expect(0);
    nodes.run(&["node", "drain", "n1", "--wait"]).expect(0);
    nodes.run(&["kv", "get", "greeting", "--timeout", "300ms"]).expect(6);
    nodes.run(&["node", "drain", "n1", "--undo"]).expect(0);
    nodes.run(&["kv", "get", "greeting"]).expect(0);
}

/// Asserts that no output for operators mentions a node that is gone.
fn assert_nobody_misses(nodes: &Ring, name: &str) {
    let status = nodes.run(&["status"]).expect(0);
    // Only reaping waits for a replaced node, until that is locked out.
    let mut lines = status.text().lines().filter(|line| !line.contains("it was replaced, but may still return"));
    assert!(status.text().starts_with("OK: ") && !lines.any(|line| line.contains(name)), "{}", status.text());
    let repairs = nodes.run(&["repair", "status"]).expect(0);
    assert!(!repairs.text().contains(name), "{}", repairs.text());
    assert!(nodes.run(&["ring", "plan", "--output", "json"]).expect(0).json()["away"].as_array().unwrap().is_empty());
}

#[test]
fn a_node_that_has_left_is_missed_by_nobody_and_brings_nothing_back() {
    let mut nodes = Ring(Cluster::found(&[]));
    nodes.join("n2");
    nodes.join("n3");
    nodes.change();
    nodes.run(&["kv", "put", "old", "value", "--level", "all"]).expect(0);
    nodes.run(&["ring", "stage", "leave", "n2"]).expect(0);
    let left = nodes.change();
    assert!(left.err.contains("n2 has left the ring, and may be stopped"), "{left:?}");
    nodes.end(1);
    assert_nobody_misses(&nodes, "n2");
    nodes.run(&["kv", "delete", "old", "--level", "all"]).expect(0);
    nodes.run(&["reap", "old", "--yes"]).expect(0);
    // It is switched on again by mistake, with everything that its disk has.
    let through = nodes.address(0);
    nodes.0.serve("n2", &["--join", &through]);
    wait_until("n2 says that it may be stopped", || nodes.log("n2").contains("may be stopped"));
    assert_eq!(nodes.plan()["staged"], serde_json::json!([]));
    nodes.run(&["repair", "run", "--wait", "--wait-timeout", "50s"]).expect(0);
    nodes.run(&["kv", "inspect", "old"]).expect(3);
    nodes.end(2);
    assert_nobody_misses(&nodes, "n2");
    // The next ring change removes it from the list, although it is no longer reachable.
    nodes.run(&["ring", "stage", "reweight", "n1", "150"]).expect(0);
    nodes.change();
    let shown = nodes.run(&["ring", "show", "--output", "json"]).expect(0).json();
    let is_there = |node: &Value| node["name"] == "n2" && node["state"] != "gone";
    assert!(!shown["nodes"].as_array().unwrap().iter().any(is_there), "{shown}");
}

#[test]
fn a_node_that_was_replaced_is_missed_by_nobody_and_can_not_undo_what_was_removed_for_good() {
    let mut nodes = Ring(Cluster::found(&[]));
    nodes.join("n2");
    nodes.join("n3");
    nodes.change();
    nodes.run(&["kv", "put", "old", "value", "--level", "all"]).expect(0);
    nodes.end(2);
    let through = nodes.address(0);
    nodes.0.serve("n4", &["--join", &through, "--replace", "n3"]);
    wait_until("the newcomer is staged", || nodes.plan()["staged"].to_string().contains("replaces n3"));
    let shown = nodes.run(&["ring", "plan"]).expect(0);
    assert!(shown.text().contains("n3 (being replaced)") && !shown.text().contains("(leaving)"), "{shown:?}");
    nodes.change();
    wait_until("n3 is reported as gone", || {
        let shown = nodes.run(&["ring", "show", "--output", "json"]).expect(0).json();
        shown["nodes"].as_array().unwrap().iter().any(|node| node["name"] == "n3" && node["state"] == "gone")
    });
    assert_nobody_misses(&nodes, "n3");
    nodes.run(&["kv", "delete", "old", "--level", "all"]).expect(0);
    let shown = nodes.run(&["reap", "old"]).expect(0);
    assert!(
        shown.err.contains("n3 was replaced and is not responding: with --yes, the other nodes refuse its data"),
        "{shown:?}"
    );
    nodes.run(&["reap", "old", "--yes"]).expect(0);
    // It comes back after all, and still holds the value.
    let mut returned = Node::new(nodes.0.folder(), "n3");
    returned.start(&[]);
    assert_eq!(returned.wait_for_exit().code(), Some(11));
    nodes.run(&["repair", "run", "--wait", "--wait-timeout", "50s"]).expect(0);
    nodes.run(&["kv", "inspect", "old"]).expect(3);
    // Nor does it by an operator's word.
    nodes.run(&["ring", "abort"]).expect(8);
}
