//! Tests that `quorate init` bootstraps exactly one ring, and never a second.

use std::{fs, thread};

use quorate_tests::{
    command::{ask, run_with},
    node::Node,
};

use super::fleet::Fleet;

#[test]
fn concurrent_and_repeated_runs_found_one_ring_with_new_ids() {
    let (mut fleet, mut earlier) = (Fleet::new(), Vec::new());
    fleet.options.push("--set=cluster.replicas=2".to_owned());
    for _ in 0..2 {
        fleet.start(0..3);
        let init =
            |node: &Node| fleet.json(&format!("init --endpoints {}", node.address))["founded"].as_bool().unwrap();
        let mut founded = thread::scope(|scope| {
            let runs = [0, 1, 2].map(|at| &fleet.nodes[at]).map(|node| scope.spawn(move || init(node)));
            runs.map(|run| run.join().unwrap())
        });
        founded.sort_unstable();
        assert_eq!(founded, [false, false, true]);
        assert_eq!(fleet.json("init --autopilot")["founded"], false);
        assert_eq!(fleet.json("autopilot status")["state"], "off");
        let ring = fleet.json("ring show");
        assert!(ring["epoch"] == 1 && ring["replicas"] == 2, "{ring}");
        assert_eq!(fleet.active("zone"), ["z0", "z1", "z2"]);
        fleet.run("kv put key value --level all").expect(0);
        let ids = [fleet.active("id"), vec![ring["cluster"].to_string()]].concat();
        assert!(ids.iter().all(|id| !earlier.contains(id)), "{ids:?} and {earlier:?}");
        earlier = ids;
        fleet.nodes[..3].iter_mut().for_each(Node::replace_disk);
    }
}

#[test]
fn no_ring_is_founded_while_a_node_that_may_have_one_is_down() {
    let mut fleet = Fleet::founded(3, "");
    let ring = fleet.json("ring show")["cluster"].clone();
    fleet.nodes[2].kill();
    fleet.nodes[..2].iter_mut().for_each(Node::replace_disk);
    fleet.start(0..2);
    fleet.nodes[..2].iter().for_each(|node| node.wait_for_log("WAITING FOR ITS RING"));
    let refused = fleet.run("init --nodes 1 --wait 1s").expect(6);
    assert!(refused.err.contains("no ring was founded"), "{}", refused.err);
    fleet.start([2]);
    assert_eq!(fleet.json("init")["founded"], false);
    fleet.nodes[0].wait_for_log("staged to join");
    assert_eq!(ask(&fleet.nodes[0].address, &["ring", "show", "--output", "json"]).json()["cluster"], ring);
}

#[test]
#[ignore = "long"]
fn a_member_outside_the_join_list_prevents_a_second_ring_while_it_runs() {
    let mut fleet = Fleet::founded(4, "");
    fleet.nodes[..3].iter_mut().for_each(Node::replace_disk);
    fleet.start(0..3);
    // A wrong `--nodes` count keeps `init` from bootstrapping a ring before n4 has contacted the node.
    let init = format!("init --wait 1ms --endpoints {}", fleet.nodes[0].address);
    quorate_tests::wait_until("n4 has called", || {
        fleet.run(&format!("{init} --nodes 9")).err.contains("heard from a ring")
    });
    fleet.run(&init).expect(6);
    fleet.nodes[3].kill();
    assert_eq!(fleet.json("init")["founded"], true);
}

#[test]
fn founders_keep_their_ids_if_founding_is_interrupted() {
    let mut fleet = Fleet::new();
    let foreign = fleet.nodes[2].data.join("notes.txt");
    fs::create_dir(&fleet.nodes[2].data).unwrap();
    fs::write(&foreign, "").unwrap();
    fleet.start(0..3);
    assert!(fleet.run("init").expect(1).err.contains("notes.txt"));
    let path = fleet.nodes[1].data.join("RESERVATION");
    let id: String = fs::read_to_string(&path).unwrap().chars().filter(char::is_ascii_digit).collect();
    fs::remove_file(foreign).unwrap();
    fleet.nodes.iter_mut().for_each(Node::kill);
    fleet.start(0..3);
    fleet.run("init").expect(0);
    assert!(fleet.active("id").contains(&format!("{:032x}", id.parse::<u128>().unwrap())) && !path.exists());
}

#[test]
fn it_needs_tls_the_secret_and_matching_nodes_but_no_token() {
    let mut fleet = Fleet::new();
    fleet.run("certs create-ca --dir .").expect(0);
    fleet.run("certs create-node node 127.0.0.1 --dir .").expect(0);
    for (setting, file) in [("ca", "ca.crt"), ("certificate", "node.crt"), ("key", "node.key")] {
        fleet.options.push(format!("--set=tls.{setting}={}", fleet.folder.path().join(file).display()));
    }
    fleet.start(0..2);
    fleet.options.push("--set=cluster.replicas=2".to_owned());
    fleet.start([2]);
    assert!(fleet.run("init").expect(8).err.contains("--tls-ca"));
    fleet.variables.push(("QUORATE_TLS_CA", "ca.crt".to_owned()));
    fs::write(fleet.folder.path().join("other"), "the secret of another cluster").unwrap();
    assert!(fleet.run("init --secret-file other").expect(8).err.contains("secret differs"));
    assert!(fleet.run("init").expect(8).err.contains("n1 and n3 differ"));
    fleet.options.pop();
    fleet.nodes[2].kill();
    fleet.start([2]);
    assert!(fleet.run("init --nodes 4").expect(8).err.contains("4 nodes are required"));
    fleet.run("init --min-nodes 3").expect(2);
    assert_eq!(fleet.json("init --autopilot")["founded"], true);
    fleet.wait_for("idle");
    let token = fleet.run("auth add root --operator").expect(0).out;
    run_with(fleet.command("autopilot status --token-file /dev/stdin"), &token).expect(0);
    assert_eq!(fleet.json("init")["founded"], false);
}
