//! Tests for which ring a node joins or bootstraps: at its first start, with a new disk, with forgotten options, with
//! two clusters in one seed list, and after an address change. A node bootstraps a ring only when asked to, or when it
//! has no seeds. Writes that an accidental one-node ring acknowledged survive when the node rejoins its real ring.

use std::{fs, thread, time::Duration};

use quorate_tests::{
    command::{ask, commit, run},
    node::{Node, addresses},
};
use tempfile::TempDir;

/// Three nodes that all store one key. They were started with the same command line, except for `--found` (bootstrap a
/// ring) at the very first start.
fn ring_of_three() -> (TempDir, Vec<Node>) {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = ["n1", "n2", "n3"].iter().map(|name| Node::new(folder.path(), name)).collect();
    let all = addresses(&nodes);
    nodes[1].start(&["--join", &all]);
    nodes[1].wait_for_log("WAITING FOR ITS RING");
    nodes[0].start(&["--join", &all, "--found"]);
    nodes[2].start(&["--join", &all]);
    nodes.iter_mut().for_each(Node::wait_until_listening);
    assert!(nodes[0].said().contains("FOUNDED A NEW RING"));
    commit(&all, &["n2 ", "n3 "]);
    ask(&all, &["kv", "put", "old", "value", "--level", "all"]).expect(0);
    (folder, nodes)
}

#[test]
fn the_usual_line_waits_for_the_ring_when_the_disk_is_new_and_takes_its_old_place() {
    let (_folder, mut nodes) = ring_of_three();
    let all = addresses(&nodes);
    nodes.iter_mut().for_each(Node::kill);
    nodes[0].replace_disk();
    nodes[0].start(&["--join", &all]);
    nodes[0].wait_for_log("WAITING FOR ITS RING");
    thread::sleep(Duration::from_secs(2));
    let refused = ask(&nodes[0].address, &["kv", "get", "old", "--timeout", "2s"]).expect(6);
    assert!(nodes[0].exit_status().is_none(), "it goes on waiting: {}", refused.err);
    assert!(!nodes[0].data.join("data").exists(), "it founds nothing");
    assert_eq!(nodes[0].stop().code(), Some(0), "it can be told to stop meanwhile");
    nodes[0].start(&["--join", &all]);
    nodes[1].start(&["--join", &all]);
    nodes[2].start(&["--join", &all]);
    nodes.iter_mut().for_each(Node::wait_until_listening);
    commit(&all, &["n1.2 "]);
    // Restart it with the usual command line, now that it has data again.
    nodes[0].kill();
    nodes[0].start(&["--join", &all]);
    nodes[0].wait_until_listening();
    assert_eq!(ask(&nodes[0].address, &["kv", "get", "old", "--level", "all"]).expect(0).out, b"value");
    // A health check can still use the name from that command line.
    ask(&nodes[0].address, &["status", "--node", "n1"]).expect(0);
    // Its next disk fails too, and so does the one after that, while the node is still waiting to join.
    for _ in 0..2 {
        nodes[0].replace_disk();
        nodes[0].start(&["--join", &all]);
        nodes[0].wait_until_listening();
        nodes[0].wait_for_log("staged to join");
    }
    let staged = ask(&all, &["ring", "plan", "--output", "json"]).expect(0).json()["staged"].to_string();
    assert!(staged.matches(" joins").count() == 1 && staged.contains("n1.3 replaces n1.2"), "{staged}");
    commit(&all, &["n1.3 "]);
    assert_eq!(ask(&nodes[0].address, &["kv", "get", "old", "--level", "all"]).expect(0).out, b"value");
    // The peers periodically probe the node's former identities, and must not leak connections.
    thread::sleep(Duration::from_secs(5));
    let status = ask(&all, &["status", "--output", "json"]).expect(0).json();
    let connections = status.as_array().unwrap().iter().map(|node| node["connections"].as_u64().unwrap()).max();
    assert!(connections < Some(25), "{connections:?}");
    let status = ask(&all, &["status"]).expect(0);
    // No process is mistaken for a second instance of the node, and the node does not connect to its former identity.
    assert!(
        !status.text().contains("another process") && !nodes[0].said().contains("has the identity of this node"),
        "{status:?}"
    );
}

#[test]
fn what_a_ring_took_that_was_founded_by_accident_comes_into_the_ring_of_the_node() {
    let (folder, mut nodes) = ring_of_three();
    let all = addresses(&nodes);
    nodes.iter_mut().for_each(Node::kill);
    nodes[0].replace_disk();
    // Start it without `--join`.
    nodes[0].start(&[]);
    nodes[0].wait_until_listening();
    nodes[0].wait_for_log("FOUNDED A NEW RING");
    for (key, value) in [("apart", "kept"), ("old", "other")] {
        ask(&nodes[0].address, &["kv", "put", key, value, "--level", "quorum"]).expect(0);
    }
    nodes[1].start(&["--join", &all]);
    nodes[2].start(&["--join", &all]);
    assert_eq!(nodes[0].wait_for_exit().code(), Some(11), "{}", nodes[0].said());
    let said = nodes[0].said();
    for expected in ["it was started without its data", "quorate kv dump --data", "--as-sibling"] {
        assert!(said.contains(expected), "{expected:?} is missing in {said}");
    }
    // Its usual line does not go on with the wrong ring either.
    nodes[0].start(&["--join", &all]);
    assert_eq!(nodes[0].wait_for_exit().code(), Some(11), "{}", nodes[0].said());
    assert!(nodes[0].said().contains("is in another ring"), "{}", nodes[0].said());

    let kept = folder.path().join("apart.jsonl");
    let kept = kept.to_str().unwrap();
    run(&["kv", "dump", "--data", nodes[0].data.to_str().unwrap(), "--to", kept]).expect(0);
    fs::rename(&nodes[0].data, folder.path().join("aside")).unwrap();
    nodes[0].start(&["--join", &all]);
    nodes[0].wait_until_listening();
    commit(&all, &["n1.2 "]);
    for _ in 0..2 {
        // Twice changes nothing.
        ask(&all, &["kv", "load", kept, "--as-sibling", "--level", "quorum"]).expect(0);
    }
    assert_eq!(ask(&all, &["kv", "get", "apart", "--level", "quorum"]).expect(0).out, b"kept");
    let both = ask(&all, &["kv", "get", "old", "--level", "quorum", "--output", "json"]).expect(4).json();
    assert_eq!(both["siblings"].as_array().unwrap().len(), 2, "{both}");
}

#[test]
fn who_founds_the_ring_anew_by_a_list_of_members_is_not_taken_for_the_node_that_it_was() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = ["n1", "n2", "n3"].iter().map(|name| Node::new(folder.path(), name)).collect();
    let member = |node: &Node| format!("{{ name = \"{}\", address = \"{}\" }}", node.name, node.address);
    let listed: Vec<String> = nodes.iter().map(member).collect();
    let list = format!("cluster.members=[{}]", listed.join(", "));
    nodes.iter_mut().for_each(|node| node.start(&["--set", &list]));
    nodes.iter_mut().for_each(Node::wait_until_listening);
    quorate_tests::wait_until("all nodes have met", || {
        ask(&nodes[0].address, &["kv", "put", "old", "value", "--level", "all"]).code == 0
    });
    nodes[0].replace_disk();
    // By this list it is another ring, and the node has the same identity in it.
    let longer = format!("cluster.members=[{}, {{ name = \"n4\", address = \"127.0.0.1:1\" }}]", listed.join(", "));
    nodes[0].start(&["--set", &longer]);
    assert_eq!(nodes[0].wait_for_exit().code(), Some(11), "{}", nodes[0].said());
    assert!(nodes[0].said().contains("it ran on data directory"), "{}", nodes[0].said());
}

#[test]
fn nodes_of_two_clusters_in_one_list_are_refused_whoever_answers_first() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = Vec::new();
    for cluster in ["one", "other"] {
        let mut node = Node::new(&folder.path().join(cluster), "n1");
        fs::create_dir(folder.path().join(cluster)).unwrap();
        node.start(&[]);
        node.wait_until_listening();
        nodes.push(node);
    }
    for number in 0..8 {
        let put = ask(&addresses(&nodes), &["kv", "put", &format!("key-{number}"), "value", "--level", "quorum"]);
        assert!(put.code != 0 && put.err.contains("two clusters"), "{put:?}");
    }
    for node in &nodes {
        assert_eq!(ask(&node.address, &["kv", "dump"]).expect(0).out, b"", "nothing was written");
    }
}

#[test]
fn a_ring_all_of_whose_nodes_have_moved_comes_together_at_the_new_addresses() {
    let (_folder, mut nodes) = ring_of_three();
    nodes.iter_mut().for_each(Node::move_away);
    let all = addresses(&nodes);
    // Without the new addresses of their peers, all nodes respond, but none finds a majority.
    nodes.iter_mut().for_each(|node| node.start(&[]));
    nodes.iter_mut().for_each(Node::wait_until_listening);
    quorate_tests::wait_until("the outage is seen", || ask(&all, &["status"]).code == 12);
    let status = ask(&all, &["status"]).expect(12);
    assert!(
        status.text().starts_with("OUTAGE: no node can reach a majority of the owners of 256 of 256"),
        "{status:?}"
    );
    nodes.iter_mut().for_each(Node::kill);
    for node in &mut nodes {
        node.start(&["--join", &all]);
    }
    nodes.iter_mut().for_each(Node::wait_until_listening);
    quorate_tests::wait_until("a majority is found", || {
        ask(&all, &["kv", "get", "old", "--level", "quorum"]).out == b"value"
    });
    commit(&all, &["n1 ", "n2 ", "n3 "]);
    let shown = ask(&nodes[2].address, &["ring", "show"]).expect(0);
    assert!(nodes.iter().all(|node| shown.text().contains(&node.address)), "{shown:?}");

    // Each has the address that another one had, as after a start of containers in another order.
    nodes.iter_mut().for_each(Node::kill);
    let mut addresses: Vec<String> = nodes.iter().map(|node| node.address.clone()).collect();
    addresses.rotate_left(1);
    for (node, address) in nodes.iter_mut().zip(addresses) {
        node.address = address;
        node.start(&["--join", &all]);
    }
    nodes.iter_mut().for_each(Node::wait_until_listening);
    quorate_tests::wait_until("all of them are found", || {
        ask(&all, &["kv", "get", "old", "--level", "all"]).out == b"value"
    });
    commit(&all, &["n1 ", "n2 ", "n3 "]);
    ask(&all, &["status"]).expect(0);
}

#[test]
fn a_ring_of_one_that_has_moved_is_there_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::new(folder.path(), "n1");
    node.start(&["--found"]);
    node.wait_until_listening();
    ask(&node.address, &["kv", "put", "old", "value"]).expect(0);
    node.move_away();
    node.start(&[]);
    node.wait_until_listening();
    assert_eq!(ask(&node.address, &["kv", "get", "old"]).expect(0).out, b"value");
    quorate_tests::wait_until("the ring has the new address", || {
        ask(&node.address, &["ring", "show"]).text().contains(&node.address)
    });
}
