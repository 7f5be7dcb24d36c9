//! Tests for failed commits and power cuts. After a failed commit the state of the disk is unknown, so the store must
//! report that, commit nothing more, and keep serving reads. After a restart, every acknowledged write must be present.

use std::{
    collections::BTreeMap,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use bytes::Bytes;
use dynamo::{operation::ErrorCode, random::Random, replica::ReplicaReply};
use rustix::process::{Resource, Rlimit, setrlimit};
use store::{Health, Store};

use crate::{
    disk::{Disk, cut_power},
    process::{KillOnDrop, command, read_until, role, said, say},
    support::{Worker, config, is_stored, open, put, trees_agree, values},
};

fn name(number: u64) -> String {
    format!("failing {number}")
}

fn content(number: u64) -> Bytes {
    number.to_le_bytes().repeat(40).into()
}

#[test]
fn after_a_failed_commit_nothing_is_acknowledged_and_everything_is_read() {
    if let Some((_, directory)) = role() {
        return write_beyond_a_limit(&directory);
    }
    let directory = tempfile::tempdir().unwrap();
    // A write beyond the file size limit returns an error only if the signal is ignored, which `exec` preserves.
    let this =
        command("failing::after_a_failed_commit_nothing_is_acknowledged_and_everything_is_read", "", directory.path());
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"trap "" XFSZ; exec "$@""#, "sh"]).arg(this.get_program()).args(this.get_args());
    shell.envs(this.get_envs().filter_map(|(key, value)| Some((key, value?))));
    let mut child = KillOnDrop(shell.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap());
    assert_eq!(said(&mut child.0).collect::<Vec<_>>(), ["done"]);
    assert!(child.0.wait().unwrap().success());
    let store = open(&config(directory.path()));
    (0..200).for_each(|number| assert_eq!(values(&store, &name(number)), Ok(vec![content(number)])));
    for number in 200..300 {
        // A write with an unknown outcome must be either intact or absent.
        let found = values(&store, &name(number)).unwrap();
        assert!(found.is_empty() || found == [content(number)]);
    }
    assert!(store.verify().is_sound());
    trees_agree(&store, "after a failed commit");
}

fn write_beyond_a_limit(directory: &Path) {
    let store = open(&config(directory));
    let mut worker = Worker::new(&store);
    let puts = |range: std::ops::Range<u64>| range.map(|number| put(&name(number), content(number))).collect();
    assert!(worker.run(puts(0..200)).iter().all(is_stored));
    // Every data page lies beyond this file size limit, so the next commit's pages can't be written.
    let limit = Some(3 * 4096);
    setrlimit(Resource::Fsize, Rlimit { current: limit, maximum: limit }).unwrap();
    for outcome in worker.run(puts(200..300)) {
        let ReplicaReply::Failed(failure) = outcome else { panic!("acknowledged: {outcome:?}") };
        assert!(failure.maybe_applied && failure.code == ErrorCode::Unavailable, "{failure:?}");
    }
    for outcome in worker.run(puts(300..310)) {
        let ReplicaReply::Failed(failure) = outcome else { panic!("acknowledged: {outcome:?}") };
        assert!(!failure.maybe_applied && failure.code == ErrorCode::Unavailable, "{failure:?}");
    }
    assert!(matches!(store.status().shards[0].health, Health::Failed(_)));
    (0..200).for_each(|number| assert_eq!(values(&store, &name(number)), Ok(vec![content(number)])));
    say("done");
}

const CUTS: u64 = 5;

#[test]
fn what_was_acknowledged_survives_a_power_cut() {
    if let Some((_, directory)) = role() {
        return write_until_it_fails(&directory);
    }
    let directory = tempfile::tempdir().unwrap();
    let Some(mut disk) = Disk::mount(directory.path(), 64) else {
        crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        return;
    };
    let (mut numbers, mut acknowledged) = (Random::new(11), BTreeMap::new());
    for cut in 0..CUTS {
        let root = disk.path().join("node");
        let spawned = command("failing::what_was_acknowledged_survives_a_power_cut", "write", &root).spawn();
        let mut child = KillOnDrop(spawned.unwrap());
        let mut lines = said(&mut child.0);
        assert_eq!(lines.next().as_deref(), Some("open"));
        // However slow the disk is, every cut comes after some writes.
        let first = read_until(&mut lines, 40, "");
        thread::sleep(Duration::from_millis(50 + numbers.below(200)));
        if !cut_power([&disk]) {
            crate::harness::skip("cutting the power of a file system needs python3 and ext4");
            return;
        }
        // Output that arrives after the cut was in the pipe before it, or is wrong and will not be found.
        thread::sleep(Duration::from_millis(100));
        child.0.kill().unwrap();
        let before = acknowledged.len();
        acknowledged.extend(first.into_iter().chain(lines).map(|line| {
            let (key, count) = line.split_once(' ').unwrap();
            (key.parse::<u64>().unwrap(), count.parse::<u64>().unwrap())
        }));
        drop(child);
        disk.remount();
        let store = open(&config(&root));
        for (key, count) in &acknowledged {
            let found = values(&store, &name(*key)).unwrap();
            let found = found.first().map_or(0, |bytes| u64::from_le_bytes(bytes[..8].try_into().unwrap()));
            assert!(found >= *count, "cut {cut}: key {key} holds write {found}, and {count} was acknowledged");
        }
        assert!(store.verify().is_sound(), "cut {cut}");
        trees_agree(&store, &format!("cut {cut}"));
        println!(
            "cut {cut}: {} keys acknowledged, {} of them new, all found",
            acknowledged.len(),
            acknowledged.len() - before
        );
    }
    assert!(acknowledged.len() > 100, "too few writes to mean anything");
}

/// The child: writes groups of new and old keys until the store refuses; prints what is acknowledged.
fn write_until_it_fails(directory: &Path) {
    let store: Store = open(&config(directory));
    say("open");
    let (mut worker, mut numbers) = (Worker::new(&store), Random::new(u64::from(std::process::id())));
    for round in 1..u64::MAX {
        let keys: std::collections::BTreeSet<u64> = (0..50).map(|_| numbers.below(3_000)).collect();
        // Counts grow from child to child, because process numbers do and rounds do within one.
        let count = u64::from(std::process::id()) << 32 | round;
        let operations = keys.iter().map(|key| put(&name(*key), content(count))).collect();
        for (key, outcome) in keys.iter().zip(worker.run(operations)) {
            if !is_stored(&outcome) {
                thread::sleep(Duration::from_secs(60));
            }
            say(&format!("{key} {count}"));
        }
    }
}
