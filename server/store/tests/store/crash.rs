//! Crash tests that kill a process while it writes. Afterwards, every acknowledged write must be present, nothing may
//! be present that was never written, and no version ID (dot) may ever be reused.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    thread,
    time::Duration,
};

use dynamo::{random::Random, replica::ReplicaReply};
use store::{Completion, Progress, StoreConfig, Submission};

use crate::{
    disk::{Disk, cut_power},
    process::{KillOnDrop, command, read_until, role, said, say},
    support::{Worker, config, is_stored, open, put, trees_agree, values},
};

const CYCLES: u64 = 12;
const KEYS: u64 = 400;

/// Writes in flight: several group commits' worth, so that a kill interrupts writes at every stage.
const IN_FLIGHT: usize = 96;

#[test]
fn what_was_acknowledged_survives_kill_9() {
    kill_repeatedly("crash::what_was_acknowledged_survives_kill_9", frequent, 1);
}

/// Only a verification run ends with a checkpoint (a memtable flush), so most processes append to a journal that they
/// have replayed.
#[test]
fn a_journal_that_spans_several_kills_loses_nothing() {
    kill_repeatedly("crash::a_journal_that_spans_several_kills_loses_nothing", config, 4);
}

#[test]
fn a_long_journal_survives_power_failures_and_a_lowered_memory_limit() {
    let directory = tempfile::tempdir().unwrap();
    // A sparse disk image, large enough that low disk space does not force early checkpoints.
    let Some(mut disk) = Disk::mount(directory.path(), 4_096) else {
        crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        return;
    };
    let config = StoreConfig { shards: Some(2), ..config(&disk.path().join("node")) };
    let (mut store, mut expected) = (open(&config), BTreeMap::new());
    for (round, overlay_bytes_max) in (0..).zip([u64::MAX, u64::MAX, 1 << 20, u64::MAX]) {
        // Half of the keys are overwritten, which the journal stores as deltas.
        let keys = round * KEYS / 2..round * KEYS / 2 + KEYS;
        let value = [vec![7; 9_000], vec![round as u8]].concat();
        let puts = keys.clone().map(|key| put(&name(key), value.clone()));
        assert!(Worker::new(&store).run(puts.collect()).iter().all(is_stored));
        expected.extend(keys.map(|key| (key, value.clone())));
        if !cut_power([&disk]) {
            return crate::harness::skip("cutting the power of a file system needs python3");
        }
        drop(store);
        disk.remount();
        store = open(&StoreConfig { overlay_bytes_max, ..config.clone() });
        assert!(store.was_unclean());
        for (key, value) in &expected {
            assert!(values(&store, &name(*key)).unwrap() == [value.clone()], "round {round}, key {key}");
        }
        trees_agree(&store, &format!("round {round}"));
    }
    let report = store.verify();
    assert!(report.is_sound() && report.sound == expected.len() as u64, "{report:?}");
}

fn kill_repeatedly(test: &str, configure: fn(&Path) -> StoreConfig, kills_per_check: u64) {
    if let Some((_, directory)) = role() {
        return write_until_killed(&configure(&directory));
    }
    let directory = tempfile::tempdir().unwrap();
    let mut numbers = Random::new(2);
    let (mut acknowledged, mut dots, mut total) = (BTreeMap::new(), BTreeSet::new(), 0);
    let mut submitted: BTreeMap<u64, u64> = BTreeMap::new();
    for cycle in 0..CYCLES {
        let spawned = command(test, "write", directory.path()).spawn();
        let mut child = KillOnDrop(spawned.unwrap());
        let mut lines = said(&mut child.0);
        let before = total;
        assert_eq!(lines.next().as_deref(), Some("open"), "cycle {cycle}: the lock of the killed process was free");
        // The time runs from the first write on, so that every cycle is killed among writes.
        let first = read_until(&mut lines, 11, "acknowledged");
        thread::sleep(Duration::from_millis(30 + numbers.below(150)));
        child.0.kill().unwrap();
        for line in first.into_iter().chain(lines) {
            let words: Vec<u64> = line.split(' ').skip(1).map(|word| word.parse().unwrap()).collect();
            match (line.split(' ').next(), &*words) {
                (Some("sent"), &[key, count]) => drop(submitted.insert(key, count)),
                (Some("acknowledged"), &[key, count, actor, seq]) => {
                    total += 1;
                    acknowledged.insert(key, count);
                    assert!(dots.insert((key_partition(key), actor, seq)), "cycle {cycle}: {line}: the dot came twice");
                }
                _ => panic!("not understood: {line}"),
            }
        }
        let is_written = total > before;
        if (cycle + 1) % kills_per_check == 0 {
            check(directory.path(), (cycle, is_written), &acknowledged, &submitted);
        }
    }
    println!("{CYCLES} kills, {total} acknowledged writes, all of them found");
    assert!(total > 10 * CYCLES, "only {total} writes were acknowledged: the kills came too early to mean anything");
}

/// On a small disk checkpoints are small, so that kills meet them, too.
fn frequent(directory: &Path) -> StoreConfig {
    StoreConfig { max_bytes: Some(24 << 20), ..config(directory) }
}

fn key_partition(key: u64) -> u32 {
    crate::support::view_of(&crate::support::address(&name(key)).store_key).prefix
}

fn check(
    directory: &Path,
    (cycle, is_written): (u64, bool),
    acknowledged: &BTreeMap<u64, u64>,
    submitted: &BTreeMap<u64, u64>,
) {
    let store = open(&config(directory));
    for (key, sent) in submitted {
        let found = values(&store, &name(*key)).unwrap();
        let found = found.first().map_or(0, |bytes| {
            assert_eq!(bytes.len(), length(*key));
            u64::from_le_bytes(bytes[..8].try_into().unwrap())
        });
        let promised = acknowledged.get(key).copied().unwrap_or(0);
        assert!(found >= promised, "cycle {cycle}: key {key} holds write {found}, and {promised} was acknowledged");
        assert!(found <= *sent, "cycle {cycle}: key {key} holds write {found}, and only {sent} were made");
    }
    let report = store.verify();
    assert!(report.is_sound(), "cycle {cycle}: {report:?}");
    assert!(store.was_unclean() || !is_written, "cycle {cycle}: a killed process closed nothing");
    trees_agree(&store, &format!("cycle {cycle}"));
}

fn name(key: u64) -> String {
    format!("crash {key}")
}

/// Some values are long enough for pages of their own.
fn length(key: u64) -> usize {
    if key.is_multiple_of(16) { 9_000 } else { 100 }
}

/// The child process. It writes increasing counts to each key, one at a time, and prints each write before it is sent
/// and after it is acknowledged.
fn write_until_killed(config: &StoreConfig) {
    let store = open(config);
    say("open");
    let mut worker = Worker::new(&store);
    let mut numbers = Random::new(u64::from(std::process::id()));
    let mut counts: BTreeMap<u64, u64> = BTreeMap::new();
    let mut busy = BTreeSet::new();
    loop {
        while busy.len() < IN_FLIGHT {
            let key = numbers.below(KEYS);
            if !busy.insert(key) {
                continue;
            }
            let held = || values(&store, &name(key)).unwrap().first().map_or(0, |bytes| count_in(bytes));
            let count = counts.entry(key).or_insert_with(held);
            *count += 1;
            say(&format!("sent {key} {count}"));
            let bytes = count.to_le_bytes().repeat(length(key).div_ceil(8))[..length(key)].to_vec();
            let submission = Submission { token: Some(key), operation: put(&name(key), bytes) };
            let shard = store.shard_of(&submission.operation.store_key());
            store.submit(shard, &worker.queue, vec![submission]).unwrap();
        }
        for Completion { token, progress } in worker.arrived() {
            match progress {
                Progress::Minted(_) => {}
                Progress::Finished(ReplicaReply::Minted(minted)) => {
                    busy.remove(&token);
                    let dot = minted.dot.unwrap();
                    say(&format!("acknowledged {token} {} {} {}", counts[&token], dot.actor.0, dot.seq));
                }
                Progress::Finished(other) => panic!("{other:?}"),
            }
        }
    }
}

fn count_in(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes[..8].try_into().unwrap())
}
