//! Tests for which records are selected by cache eviction and by early garbage collection when space is low, and for
//! the cleanup of values that no read can return.

use bytes::Bytes;

use super::*;
use crate::{
    bug::{Bug, assert_noticed},
    ident::OpId,
    layout::{BucketProperties, ConflictRule},
    operation::Address,
    reap::{CacheSize, Reads, Sample, needs_eviction},
    record,
    version::{Actor, Content, Dot, Object, Version},
};

fn object(record: &Bytes) -> Object {
    record::decode(&key(0), record).unwrap().object
}

fn encode(object: &Object) -> Bytes {
    record::encode(&Address::new("default".into(), "0".into()), object).into()
}

fn filter(scope: Scope, purpose: Purpose) -> Filter {
    Filter::new(scope, Horizon::agreed(vec![NOW_MS], GRACE_MS), purpose)
}

/// A sample of the keys from 0 on, and its size.
fn sample_of(records: impl IntoIterator<Item = (Bytes, Option<Reads>)>) -> (Sample, CacheSize) {
    let (mut sample, mut size) = (Sample::default(), CacheSize::default());
    for (number, (record, reads)) in (0..).zip(records) {
        sample.add(&key(number), &record, || reads);
        let sum = if record::is_tombstone(&record) { &mut size.tombstone_bytes } else { &mut size.entry_bytes };
        *sum += record.len() as u64;
    }
    (sample, size)
}

/// An entry that was written some time ago.
fn written(number: u32, age_ms: u64, expires_ms: u64) -> Bytes {
    let mut entry = object_of(number, &expiring(number, expires_ms));
    entry.versions[0].clock = clock_of(NOW_MS - age_ms);
    record::encode(&Address::new("default".into(), number.to_string().into()), &entry).into()
}

fn object_of(number: u32, record: &Bytes) -> Object {
    record::decode(&key(number), record).unwrap().object
}

fn assert_victims(victims: &[crate::reap::Entry], expected: &[u32]) {
    assert!(victims.iter().map(|it| it.address.store_key).eq(expected.iter().copied().map(key)), "{victims:?}");
}

#[test]
fn expired_entries_are_evicted_first_and_then_the_least_used_whatever_their_ttls() {
    let (soon, late, read) = (NOW_MS + 1, NOW_MS + 86_400_000, |idle_ms, count| Some(Reads { idle_ms, count }));
    let entries = [
        (9_000, soon, read(10, 3)),
        (9_000, late, read(6_000, 1)),
        (2_000, late, None),
        (1, NOW_MS, read(0, 3)),
        (9_000, soon, read(6_000, 3)),
        (1_000, 0, None),
    ];
    let records = (0..).zip(entries).map(|(number, (age, expires, reads))| (written(number, age, expires), reads));
    let (sample, size) = sample_of(records);
    assert_victims(&sample.victims(size, 1, NOW_MS, u64::MAX), &[3, 2, 1, 5, 4, 0]);
}

#[test]
fn a_sample_gives_up_its_share_of_the_excess_and_tombstones_displace_nothing() {
    assert_eq!([89, 90].map(|bytes| needs_eviction(bytes, 100)), [false, true]);
    for (entry_bytes, expected) in [(85, &[][..]), (86, &[0]), (100, &[0, 1]), (400, &[0, 1, 2, 3, 4, 5, 6, 7])] {
        let entries = (0..10).map(|number| written(number, 100 - u64::from(number), 0));
        let (sample, _) = sample_of(entries.chain((10..50).map(|number| tombstone(number, 1))).map(|it| (it, None)));
        let size = CacheSize { entry_bytes: entry_bytes << 40, tombstone_bytes: 1 << 60 };
        assert_victims(&sample.victims(size, 100 << 40, NOW_MS, u64::MAX), expected);
    }
}

#[test]
fn a_sample_of_a_larger_cache_gives_up_at_most_a_fifth() {
    let (sample, _) = sample_of((0..4_096).map(|number| (expiring(number, 0), None)));
    let victims = sample.victims(CacheSize { entry_bytes: 1 << 40, tombstone_bytes: 0 }, 1, NOW_MS, u64::MAX);
    assert!((800..840).contains(&victims.len()), "{}", victims.len());
}

#[test]
fn the_owner_that_has_seen_the_most_reads_starts_first() {
    let start = |read: u32| {
        let reads = |number| (number < read).then_some(Reads { idle_ms: 0, count: 1 });
        let coverage = sample_of((0..10).map(|number| (expiring(number, 0), reads(number)))).0.coverage();
        (0..).find(|&entry_bytes| coverage.is_due(CacheSize { entry_bytes, tombstone_bytes: 1_000 }, 100))
    };
    assert_eq!([0, 2, 5, 10].map(start), [95, 93, 90, 90].map(Some));
}

#[test]
fn the_tombstones_of_a_full_cache_ask_for_an_audit() {
    let needs_audit = |(entry_bytes, tombstone_bytes)| CacheSize { entry_bytes, tombstone_bytes }.needs_audit(100);
    assert_eq!([(89, 5), (85, 6), (0, 89), (0, 90)].map(needs_audit), [false, true, false, true]);
}

#[test]
fn an_entry_dated_far_in_the_future_is_evicted_first() {
    for (ahead_ms, first) in [(120_000, 1), (120_001, 0)] {
        let mut misdated = object(&expiring(0, 0));
        misdated.versions[0].clock = clock_of(NOW_MS + ahead_ms);
        let (sample, size) = sample_of([(encode(&misdated), None), (written(1, 5, 0), None)]);
        assert_victims(&sample.victims(size, size.bytes(), NOW_MS, NOW_MS), &[first]);
    }
}

#[test]
fn values_that_would_free_no_space_can_be_spared() {
    let mut long = object(&expiring(0, 0));
    long.versions[0].content =
        Content::Value { bytes: vec![0; 200].into(), hash: crate::operation::value_hash(&[0; 200]) };
    let (mut sample, size) = sample_of([(encode(&long), None), (expiring(1, 0), None)]);
    sample.spare_short_values();
    assert_victims(&sample.victims(size, 1, NOW_MS, u64::MAX), &[0]);
}

#[test]
fn an_entry_that_was_replaced_or_touched_since_the_sample_is_spared() {
    assert_noticed(Bug::EvictReplacedEntry, || {
        let (sample, size) = sample_of([(expiring(0, 5), None)]);
        let entry = sample.victims(size, 1, NOW_MS, u64::MAX).remove(0);
        let found = |expires_ms| object(&expiring(0, expires_ms)).siblings(ConflictRule::Siblings, 0);
        let mut replaced = found(5);
        replaced[0].clock += 1;
        assert_eq!([found(5), found(6), found(0), replaced].map(|it| entry.covers(&it)), [true, false, false, false]);
    });
}

#[test]
fn pressure_selects_deletes_only_in_caches() {
    let expired = object(&expiring(0, LONG_AGO_MS));
    let mut stripped = expired.clone();
    stripped.strip(clock_of(NOW_MS));
    let plain = [object(&tombstone(0, LONG_AGO_MS)), expired, stripped, object(&expiring(0, NOW_MS))];
    for (cache, has_expired, expected) in [
        ("default", false, [true, true, true, false]),
        ("other", true, [false, true, true, false]),
        ("other", false, [false; 4]),
    ] {
        let full = vec!["def".to_string(), if has_expired { "def*" } else { "other*" }.to_string()];
        let filter = filter(Scope::Pressure { caches: vec![cache.to_string()], full }, Purpose::Remove);
        for objects in [plain.clone(), plain.clone().map(Object::into_register)] {
            assert_eq!(objects.map(|it| filter.select(&key(0), &encode(&it)).is_some()), expected);
        }
    }
}

#[test]
fn a_dead_strong_key_is_removed_only_after_a_majority_has_accepted_it() {
    let mut layout = Layout::round_robin(3, 2, 3);
    let strong = BucketProperties { conflict_rule: ConflictRule::Strong, ..BucketProperties::default() };
    layout.buckets.insert("default".to_string(), strong);
    for dead in [tombstone(0, LONG_AGO_MS), expiring(0, LONG_AGO_MS)] {
        let mut register = object(&dead).into_register();
        register.context.add(register.ballot().next(7).dot());
        for voters in 0..8_u8 {
            let mut ring = Ring::with_layout(layout.clone());
            (1..20).for_each(|number| ring.store(number, tombstone(number, LONG_AGO_MS)));
            for (at, node) in ring.nodes.iter_mut().enumerate() {
                register.register.as_mut().unwrap().is_accepted = voters & (1 << at) != 0;
                node.records.insert(key(0), encode(&register));
            }
            let settled = u64::from(voters.count_ones() < 2);
            let tally = ring.audit(plan()).unwrap();
            assert_eq!((tally.removed, tally.demoted), (20 - settled, settled));
            assert_eq!((ring.audit(plan()).unwrap().removed, ring.copies(0)), (settled, 0));
        }
    }
}

#[test]
fn registers_are_stripped_and_settled_only_by_rounds() {
    let selected = |object: &Object| {
        let purposes = [Purpose::Remove, Purpose::Strip, Purpose::StripStrong, Purpose::Settle];
        purposes.map(|purpose| filter(Scope::All, purpose).select(&key(0), &encode(object)).is_some())
    };
    let plain = object(&expiring(0, LONG_AGO_MS));
    let settled = plain.clone().into_register();
    let mut promised = settled.clone();
    assert!(promised.vote(&Object::prepare(settled.ballot().next(7))));
    assert_eq!(selected(&plain), [true, true, false, false]);
    assert_eq!(selected(&settled), [true, false, true, false]);
    assert_eq!(selected(&promised), [false, false, true, true]);
    assert_eq!([plain, settled, promised].map(|it| record::is_settled(&encode(&it))), [None, Some(true), Some(false)]);
}

#[test]
fn a_value_that_lost_to_a_delete_is_collapsed_only_where_the_last_writer_wins() {
    let (mut hidden, dot) = (object(&expiring(0, 0)), Dot { actor: Actor(2), seq: 1 });
    hidden.add(Version { dot, op_id: OpId::NONE, clock: clock_of(2), expires: 0, content: Content::Tombstone });
    let stays = |object: &Object, conflict_rule| {
        let mut layout = Layout::round_robin(3, 2, 3);
        layout.buckets.insert("default".to_string(), BucketProperties { conflict_rule, ..BucketProperties::default() });
        let filter = Filter { rules: Some(Arc::new(layout)), ..filter(Scope::All, Purpose::Remove) };
        filter.select(&key(0), &encode(object)).map(|candidate| candidate.is_live)
    };
    assert_eq!(stays(&hidden, ConflictRule::Siblings), None);
    assert_eq!(stays(&hidden, ConflictRule::LastWriterWins), Some(true));
    let mut collapsed = hidden.clone();
    collapsed.collapse(clock_of(NOW_MS));
    assert_eq!(stays(&collapsed, ConflictRule::LastWriterWins), Some(false));
    hidden.merge(&collapsed);
    assert_eq!(hidden, collapsed);
}
