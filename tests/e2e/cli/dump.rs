//! Tests that `quorate kv dump`, while nodes are down, either includes every acknowledged write or fails.

use quorate_tests::{
    cluster::Cluster,
    command::{Ran, run_with},
    wait_until,
};

#[test]
fn a_dump_without_a_majority_of_owners_fails_unless_a_lower_level_was_asked_for() {
    let mut cluster = Cluster::start(4);
    cluster.kill(2);
    cluster.kill(3);
    for options in [&[][..], &["--bucket", "default"]] {
        let ran = dump_once(&cluster, options).expect(6);
        assert!(ran.err.contains("incomplete") && ran.err.contains("--level one"), "{ran:?}");
    }
    cluster.run(&["kv", "dump", "--level", "available"]).expect(0);

    // Some of these writes reach only one owner and one fallback node, so a majority of the owners may lack them.
    let records: String = (0..64).map(|key| format!("{{\"key\":\"{key}\",\"value\":\"v\"}}\n")).collect();
    run_with(cluster.command(&["kv", "load", "--blind", "-"]), records.as_bytes()).expect(0);
    wait_until("the dump names the hints", || dump_once(&cluster, &[]).expect(6).err.contains("hints for n3, n4"));
}

#[test]
fn a_dump_needs_every_owner_only_for_buckets_that_write_to_a_minority() {
    let mut cluster = Cluster::start(3);
    for (bucket, option, value) in [("cache", "--level", "one"), ("logs", "-w", "1")] {
        cluster.run(&["bucket", "create", bucket, option, value]).expect(0);
    }
    cluster.run(&["kv", "put", "k", "v"]).expect(0);
    cluster.kill(2);
    for options in [&[][..], &["--bucket", "cache"], &["--bucket", "logs"]] {
        wait_until("the dump is refused", || dump_once(&cluster, options).err.contains("incomplete"));
    }
    for options in [["--bucket", "default"], ["--level", "quorum"]] {
        let ran = cluster.run(&[&["kv", "dump"], &options[..]].concat()).expect(0);
        assert_eq!(ran.text().lines().count(), 1);
    }
}

fn dump_once(cluster: &Cluster, options: &[&str]) -> Ran {
    cluster.run(&[&["kv", "dump", "--fail-fast", "--wait-timeout", "1ms"], options].concat())
}
