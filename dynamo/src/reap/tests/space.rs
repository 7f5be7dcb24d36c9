//! What eviction and space pressure select, and what becomes of hidden values.

use bytes::Bytes;

use super::*;
use crate::{
    bug::{Bug, assert_noticed},
    ident::OpId,
    layout::{BucketProperties, ConflictRule},
    operation::Address,
    reap::{Sample, needs_eviction},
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
fn sample_of(records: impl IntoIterator<Item = Bytes>) -> (Sample, u64) {
    let (mut sample, mut bytes) = (Sample::default(), 0);
    for (number, record) in (0..).zip(records) {
        sample.add(&key(number), &record);
        bytes += record.len() as u64;
    }
    (sample, bytes)
}

#[test]
fn the_entries_nearest_to_expiry_are_evicted_in_proportion_to_the_excess() {
    assert_eq!([89, 90].map(|bytes| needs_eviction(bytes, 100)), [false, true]);
    for (bytes, expected) in [(70, &[][..]), (95, &[3, 1]), (400, &[3, 1, 7, 2, 9, 4, 6, 8])] {
        let records = (0..).zip([0, 2, 4, 1, 6, 9, 7, 3, 8, 5]).map(|(number, expires)| expiring(number, expires));
        let victims = sample_of(records).0.victims(bytes << 40, 101 << 40, true, u64::MAX);
        assert!(victims.iter().map(|it| it.address.store_key).eq(expected.iter().copied().map(key)), "{victims:?}");
    }
}

#[test]
fn an_entry_dated_far_in_the_future_is_evicted_first() {
    for (ahead_ms, first) in [(120_000, 1), (120_001, 0)] {
        let mut misdated = object(&expiring(0, 9));
        misdated.versions[0].clock = clock_of(NOW_MS + ahead_ms);
        let (sample, bytes) = sample_of([encode(&misdated), expiring(1, 5)]);
        assert_eq!(sample.victims(bytes, bytes, true, NOW_MS)[0].address.store_key, key(first));
    }
}

#[test]
fn tombstones_displace_all_entries_only_if_no_audit_can_remove_them() {
    let [short, long] = [&b"v"[..], &[0; 1_000]].map(|value| {
        let mut entry = object(&expiring(0, 0));
        entry.versions[0].content = Content::Value { bytes: value.into(), hash: crate::operation::value_hash(value) };
        entry
    });
    assert_eq!([&short, &long].map(|entry| sample_of([encode(entry)]).0.needs_audit()), [true, false]);
    for (can_reap, expected) in [(true, None), (false, Some(key(1)))] {
        let tombstones = (2..50).map(|number| tombstone(number, 1));
        let (sample, bytes) = sample_of([encode(&short), expiring(1, 0)].into_iter().chain(tombstones));
        assert!(sample.needs_audit());
        assert!(sample.victims(bytes, bytes, can_reap, u64::MAX).iter().map(|it| it.address.store_key).eq(expected));
    }
}

#[test]
fn an_entry_that_was_replaced_or_touched_since_the_sample_is_spared() {
    assert_noticed(Bug::EvictReplacedEntry, || {
        let entry = sample_of([expiring(0, 5)]).0.victims(9, 1, true, u64::MAX).remove(0);
        let found = |expires_ms| object(&expiring(0, expires_ms)).siblings(ConflictRule::Siblings, 0);
        let mut replaced = found(5);
        replaced[0].clock += 1;
        assert_eq!([found(5), found(6), found(0), replaced].map(|it| entry.covers(&it)), [true, false, false, false]);
    });
}

#[test]
fn pressure_selects_deletes_only_in_caches() {
    assert_noticed(Bug::PressureReapsDeletes, || {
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
    });
}

#[test]
fn a_dead_strong_key_is_removed_only_after_a_majority_has_accepted_it() {
    assert_noticed(Bug::ReapWithoutVotes, || {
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
    });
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
