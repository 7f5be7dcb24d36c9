//! Tests for a node that dies while it is joining: `status` suggests one command, and running it leaves a healthy ring.

use std::collections::BTreeSet;

use quorate::Level;
use quorate_tests::{cluster::Cluster, run, wait_until};
use serde_json::{Value, json};

const KEYS: usize = 40;

fn filled(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes);
    let entries = (0..KEYS).map(|key| (key.to_string(), "kept"));
    let stored = run(async { cluster.client().await.put_many(entries).level(Level::All).return_errors().await });
    assert!(stored.iter().all(Result::is_ok));
    cluster
}

fn summary(cluster: &Cluster) -> Value {
    cluster.run(&["status", "--summary", "--output", "json"]).json()
}

fn warning(cluster: &Cluster, code: &str) -> Option<Value> {
    summary(cluster)["coded_warnings"].as_array().unwrap().iter().find(|it| it["code"] == code).cloned()
}

/// Starts a node, and kills it once it has staged its join.
fn stage_and_kill(cluster: &mut Cluster) {
    let node = cluster.join(0, "");
    let name = json!(cluster.node(node).name);
    wait_until("the join is staged", || summary(cluster)["waiting"].as_array().unwrap().contains(&name));
    cluster.kill(node);
}

fn commit_without_waiting(cluster: &Cluster) {
    let plan = &cluster.ask(&["ring", "plan"])["plan"];
    cluster.ask(&["ring", "commit", "--epoch", &plan["epoch"].to_string(), "--plan", plan["hash"].as_str().unwrap()]);
}

/// Runs the `quorate` command suggested at the end of `text`. Its words must match `expected` in any order, because
/// nodes are listed by their random ids.
#[track_caller]
fn run_named(cluster: &Cluster, text: &str, expected: &str) {
    let words: Vec<&str> = text.split_once("quorate ").unwrap().1.split(' ').collect();
    assert_eq!(BTreeSet::from_iter(words.iter().copied()), expected.split(' ').collect());
    cluster.run(&words).expect(0);
}

/// Waits until `status` has a warning with this code, checks the command at the end of its line, and runs it.
#[track_caller]
fn follow_advice(cluster: &Cluster, code: &str, command: &str) {
    wait_until("status warns", || warning(cluster, code).is_some());
    let status = cluster.run(&["status", "--summary"]);
    let text = warning(cluster, code).unwrap()["text"].as_str().unwrap().to_owned();
    assert!(status.text().contains(&format!("{text}\n")), "{}", status.text());
    run_named(cluster, &text, command);
}

/// Asserts that no trace of the joining node remains, no value is lost, and tombstones are purged.
#[track_caller]
fn assert_cleared(cluster: &Cluster, joiner: &str) {
    wait_until("the ring is healthy", || {
        let summary = summary(cluster);
        summary["state"] == "ok" && summary["moving"] == 0 && !summary.to_string().contains(joiner)
    });
    run(async {
        let db = cluster.client().await;
        let found = db.get_many((0..KEYS).map(|key| key.to_string())).level(Level::All).return_errors().await;
        assert!(found.into_iter().all(|found| found.unwrap().is_some()));
        db.delete("0").level(Level::All).await.unwrap();
    });
    wait_until("the tombstone is reaped", || {
        cluster.run(&["reap", "--yes"]).expect(0);
        cluster.ask(&["status"]).as_array().unwrap().iter().all(|node| node["keys"] == KEYS - 1)
    });
}

#[test]
fn a_joiner_that_dies_before_the_commit_is_cleared_by_one_command() {
    let mut cluster = filled(1);
    stage_and_kill(&mut cluster);
    assert!(cluster.run(&["ring", "force-remove", "n2", "--yes"]).expect(8).err.contains("ring stage undo n2"));
    follow_advice(&cluster, "joiner_down", "ring stage undo n2");
    assert_cleared(&cluster, "n2");
}

#[test]
fn a_staged_replacement_that_has_died_is_not_offered_as_the_fix() {
    let mut cluster = Cluster::start(3);
    cluster.kill(2);
    cluster.join(0, "replaces = \"n3\"");
    let offers_commit = |cluster: &Cluster| summary(cluster)["says"].to_string().contains("commit it");
    wait_until("the replacement is staged", || offers_commit(&cluster));
    cluster.kill(3);
    assert!(!offers_commit(&cluster));
    follow_advice(&cluster, "joiner_down", "ring stage undo n4");
    assert_eq!(summary(&cluster)["staged"], json!([]));
}

#[test]
fn a_joiner_that_dies_after_the_commit_is_cleared_by_one_command() {
    let mut cluster = filled(3);
    stage_and_kill(&mut cluster);
    commit_without_waiting(&cluster);
    assert!(cluster.run(&["ring", "force-remove", "n1", "--yes"]).expect(8).err.contains("n1 is running"));
    cluster.ask(&["ring", "stage", "reweight", "n1", "200"]);
    assert!(cluster.run(&["ring", "force-remove", "n4", "--yes"]).expect(8).err.contains("other changes"));
    cluster.ask(&["ring", "clear"]);
    follow_advice(&cluster, "joiner_down", "ring force-remove n4 --yes");
    cluster.run(&["ring", "force-remove", "n4", "--yes"]).expect(0);
    assert_cleared(&cluster, "n4");
}

#[test]
fn dead_joiners_that_outnumber_the_old_members_are_cleared_too() {
    let mut cluster = filled(1);
    (0..2).for_each(|_| stage_and_kill(&mut cluster));
    commit_without_waiting(&cluster);
    let refused = cluster.run(&["ring", "force-remove", "n2", "n3", "--yes"]).expect(8);
    assert!(refused.err.contains("--allow-data-loss") && summary(&cluster)["staged"] == json!([]), "{refused:?}");
    follow_advice(&cluster, "joiner_down", "ring force-remove n2 n3 --yes --allow-data-loss --without-acceptors");
    assert_cleared(&cluster, "n2");
}

#[test]
fn a_dead_joiner_whose_join_was_reverted_is_cleared_too() {
    let mut cluster = filled(1);
    stage_and_kill(&mut cluster);
    commit_without_waiting(&cluster);
    cluster.ask(&["ring", "abort", "--yes"]);
    follow_advice(&cluster, "leaver_down", "ring force-remove n2 --yes");
    assert_cleared(&cluster, "n2");
}

#[test]
fn the_outage_after_most_owners_were_lost_and_replaced_names_its_command() {
    let mut cluster = filled(5);
    for (old, name) in [(3, "n4"), (4, "n5")] {
        cluster.kill(old);
        cluster.join(0, &format!("replaces = \"{name}\""));
    }
    wait_until("both are staged", || summary(&cluster)["waiting"].as_array().unwrap().len() == 2);
    commit_without_waiting(&cluster);
    let says = || summary(&cluster)["says"].as_str().unwrap().to_owned();
    wait_until("status names it", || says().contains("force-remove"));
    run_named(
        &cluster,
        says().split(". Ring and bucket").next().unwrap(),
        "ring force-remove n4 n5 --yes --allow-data-loss",
    );
    wait_until("the ring is healthy", || summary(&cluster)["state"] == "ok");
}

#[test]
fn an_old_member_that_is_down_during_a_join_is_not_taken_for_the_joiner() {
    let mut cluster = filled(2);
    stage_and_kill(&mut cluster);
    commit_without_waiting(&cluster);
    cluster.kill(1);
    wait_until("status warns", || warning(&cluster, "joiner_down").is_some());
    assert_eq!(warning(&cluster, "joiner_down").unwrap()["node"], "n3");
}
