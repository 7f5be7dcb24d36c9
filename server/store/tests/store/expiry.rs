//! Tests of the expiry index under disk faults: after power cuts, page corruption and a full store, sweeps must still
//! find every record that holds only tombstones and expired values.

use std::{collections::BTreeSet, ops::Range, path::Path, thread, time::Duration};

use dynamo::{
    hlc::clock_of,
    ident::StoreKey,
    layout::View,
    reap::{Candidate, Filter, Horizon, Purpose, Scope},
    replica::WriteOperation,
    upgrade::ClusterVersion,
};
use store::{Health, Store, StoreConfig};

use crate::{
    damage::copy_directory,
    disk::{Disk, cut_power},
    pages::{Harm, Kind, damage},
    support::{Worker, address, config, delete, is_stored, open, put, values, view_of},
};

const NOW_MS: u64 = 1_000_000;

fn indexed(directory: &Path, max_bytes: u64) -> Store {
    let store = open(&StoreConfig { max_bytes: Some(max_bytes), shards: Some(1), ..config(directory) });
    store.prepare(ClusterVersion::OLDEST).unwrap();
    // The writer runs one background step after each of these calls, and needs two steps to index an empty store.
    (0..3).for_each(|_| store.wait_for_submitted().unwrap());
    store
}

/// A write whose value indicates whether it has expired by now.
fn session(number: usize, is_expired: bool) -> WriteOperation {
    let mut operation = put(&number.to_string(), vec![u8::from(is_expired); 100]);
    if let WriteOperation::Mint { write, .. } = &mut operation {
        write.expires = clock_of(if is_expired { NOW_MS / 2 } else { 2 * NOW_MS });
    }
    operation
}

fn write(store: &Store, operations: impl Iterator<Item = WriteOperation>) -> bool {
    Worker::new(store).run(operations.collect()).iter().all(is_stored)
}

fn sweep(store: &Store) -> Vec<Candidate> {
    let filter = Filter::new(Scope::All, Horizon::agreed(vec![NOW_MS], 0), Purpose::Remove);
    let (mut found, mut after) = (Vec::new(), None);
    loop {
        let page = store.sweep(&View { prefix: 0, bits: 0, lo: 1, hi: 1 }, after, &filter).unwrap();
        found.extend(page.candidates);
        after = page.next;
        if after.is_none() {
            return found;
        }
    }
}

#[track_caller]
fn assert_finds_expired(store: &Store, numbers: Range<usize>, case: &str) {
    let names = numbers.map(|number| number.to_string());
    let expired = names.filter(|name| values(store, name).unwrap()[0][0] == 1);
    let expected: BTreeSet<StoreKey> = expired.map(|name| address(&name).store_key).collect();
    assert!(!expected.is_empty() && sweep(store).iter().map(|it| it.store_key).eq(expected), "{case}");
}

#[test]
#[ignore = "long"]
fn the_index_agrees_with_the_records_after_power_cuts() {
    let folder = tempfile::tempdir().unwrap();
    let Some(mut disk) = Disk::mount(folder.path(), 128) else {
        return crate::harness::skip("a loop-mounted ext4 needs root");
    };
    let directory = disk.path().join("node");
    let round = |store: &Store, round: usize| {
        write(store, (0..500).map(|number| session(number, (number + round).is_multiple_of(3))))
    };
    for cut in 0..6 {
        let store = indexed(&directory, 16 << 20);
        assert!(round(&store, 0));
        thread::scope(|scope| {
            scope.spawn(|| (1..1_000).all(|number| round(&store, number)));
            thread::sleep(Duration::from_millis(70 * cut));
            assert!(cut_power([&disk]));
        });
        drop(store);
        disk.remount();
        assert_finds_expired(&indexed(&directory, 16 << 20), 0..500, &format!("cut {cut}"));
    }
}

#[test]
fn damaged_pages_of_the_index_are_rebuilt_from_the_records() {
    let original = tempfile::tempdir().unwrap();
    assert!(write(&indexed(original.path(), 16 << 20), (0..1_000).map(|number| session(number, number % 8 > 0))));
    for (kind, harm) in [
        (Kind::Branch("trees"), Harm::Zeros),
        (Kind::Leaf("trees"), Harm::Zeros),
        (Kind::Leaf("trees"), Harm::Count),
        (Kind::Leaf("trees"), Harm::Offset),
    ] {
        let (directory, case) = (tempfile::tempdir().unwrap(), format!("{harm:?} in {kind:?}"));
        copy_directory(original.path(), directory.path());
        damage(&directory.path().join("data/shard-0/data.mdb"), kind, harm);
        indexed(directory.path(), 16 << 20).audit_pages();
        let store = indexed(directory.path(), 16 << 20);
        assert_eq!(store.status().shards[0].health, Health::Sound, "{case}");
        assert_finds_expired(&store, 0..1_000, &case);
    }
}

#[test]
fn a_full_store_is_emptied_by_deletes_and_reaping() {
    let directory = tempfile::tempdir().unwrap();
    let store = indexed(directory.path(), 2 << 20);
    let mixed = |number: usize| match number % 4 {
        0 => put(&number.to_string(), vec![0; 1_000]),
        _ => session(number, true),
    };
    let fill = || 20 * (0..).take_while(|batch| write(&store, (20 * batch..20 * (batch + 1)).map(mixed))).count();
    let stored = fill();
    assert!(write(&store, (0..stored).step_by(40).map(|number| delete(&number.to_string()))));
    let dead = sweep(&store);
    assert!(dead.len() >= stored / 4 * 3 + stored / 40, "{} of {stored}", dead.len());
    let reap = |Candidate { store_key, digest, .. }| WriteOperation::Reap {
        view: view_of(&store_key),
        store_key,
        digest,
        clock: clock_of(NOW_MS),
    };
    assert!(write(&store, dead.into_iter().map(reap)));
    assert_eq!(sweep(&store), []);
    assert!(fill() > stored / 2);
}
