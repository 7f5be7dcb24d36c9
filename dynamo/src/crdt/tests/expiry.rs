//! Tests for changes of a TTL that a replica has missed.

use std::{vec, vec::Vec};

use bytes::Bytes;

use super::{Replica, add, increment, mint, replicas, text, total_at};
use crate::{
    bug::{Bug, assert_noticed},
    crdt::{
        Kind, Value,
        retention::Bounds,
        siblings::{JoinedState, Updated},
        update::{Attempt, Change, Update},
    },
    hlc::clock_of,
    ident::OpId,
    layout::ConflictRule::Siblings,
    version::{Content, Object, Version},
};

const KINDS: [Kind; 3] = [Kind::Counter, Kind::Set, Kind::Map];

/// Adds a member, or counts 1.
fn addition(kind: Kind, name: &str) -> Update {
    let change = match kind {
        Kind::Counter => Change::Increment(Bytes::new(), 1),
        Kind::Set => Change::Add(text(name)),
        Kind::Map => Change::Increment(text(name), 1),
    };
    Update { kind, changes: vec![change] }
}

fn expire(object: &mut Object, replica: &mut Replica, kind: Kind, now: u64, expires: u64) {
    mint(object, replica, &Update { kind, changes: Vec::new() }, now, expires);
}

fn attempt(object: &mut Object, replica: &mut Replica, update: &Update, is_retry: bool, (now, expires): (u64, u64)) {
    let attempt = Attempt { clock: now, ..replica.attempt(OpId { client: 7, sequence: 2 }, is_retry) };
    let updated = JoinedState::of(object, now).update(update, &attempt, now, expires).unwrap();
    object.versions = updated.kept;
    let (expires, content) = (updated.expires, updated.content);
    object.add(Version { dot: attempt.dot, op_id: OpId::NONE, clock: now, expires, content });
}

fn touch(object: &mut Object, replica: &mut Replica, now: u64, expires: u64) {
    let Updated { content, expires, kept, .. } = JoinedState::of(object, now).touch(now, expires);
    object.versions = kept;
    object.add(Version {
        dot: replica.attempt(OpId::NONE, false).dot,
        op_id: OpId::NONE,
        clock: now,
        expires,
        content,
    });
}

/// The number of additions that a read finds, and their expiry.
fn found(object: &Object, kind: Kind, now: u64) -> Option<(usize, u64)> {
    let joined = JoinedState::of(object, now);
    let count = match joined.state.value(kind) {
        Value::Counter(total) => total as usize,
        Value::Set(members) => members.len(),
        Value::Map(fields) => fields.len(),
    };
    Some((count, joined.sibling()?.expires))
}

/// A replica that has only the first attempt of a second addition, and one that has its retry and then an expiry of 200.
/// `old` is the key's earlier expiry, and `own` that of the addition.
fn diverged(kind: Kind, old: u64, own: u64) -> ([Replica; 2], Object, Object) {
    let ([mut a, mut b], mut stale) = (replicas(Bounds::DEFAULT), Object::new());
    mint(&mut stale, &mut a, &addition(kind, "first"), 100, old);
    let mut current = stale.clone();
    attempt(&mut stale, &mut a, &addition(kind, "second"), false, (110, own));
    attempt(&mut current, &mut b, &addition(kind, "second"), true, (120, own));
    expire(&mut current, &mut b, kind, 130, 200);
    ([a, b], stale, current)
}

#[test]
fn the_first_attempt_of_a_retried_update_does_not_undo_a_shorter_ttl() {
    assert_noticed(Bug::OutdatedTtlWins, || {
        for (kind, (old, own)) in
            KINDS.into_iter().flat_map(|it| [(0, 0), (9_000, 0), (9_000, 9_500)].map(|ttls| (it, ttls)))
        {
            let ([mut a, _], mut object, current) = diverged(kind, old, own);
            object.merge(&current);
            assert_eq!([199, 200].map(|now| found(&object, kind, now)), [Some((2, 200)), None]);
            let mut early = object.clone();
            mint(&mut early, &mut a, &addition(kind, "third"), 150, 0);
            assert_eq!(found(&early, kind, 199), Some((3, 200)));
            mint(&mut object, &mut a, &addition(kind, "third"), 300, 0);
            assert_eq!(found(&object, kind, 300), Some((1, 0)));
        }
    });
}

#[test]
fn expired_content_stays_gone_however_often_the_key_starts_over_meanwhile() {
    for kind in KINDS {
        let ([_, mut b], stale, mut object) = diverged(kind, 0, 0);
        for now in (1..=10).map(|life| clock_of(life * 86_400_000)) {
            mint(&mut object, &mut b, &addition(kind, "new"), now, now + 100);
            mint(&mut object, &mut b, &addition(kind, "newer"), now + 1, 0);
            let mut merged = stale.clone();
            merged.merge(&object);
            assert_eq!([2, 100].map(|after| found(&merged, kind, now + after)), [Some((2, now + 100)), None]);
        }
    }
}

#[test]
fn an_update_after_an_expiry_that_its_replica_missed_survives_alone() {
    for (kind, old) in KINDS.into_iter().flat_map(|kind| [(kind, 0), (kind, 9_000)]) {
        let ([mut a, mut b], mut stale, mut object) = diverged(kind, old, 0);
        mint(&mut stale, &mut a, &addition(kind, "late"), 300, 0);
        let mut restarted = object.clone();
        object.merge(&stale);
        assert_eq!(found(&object, kind, 400), Some((1, 0)));
        mint(&mut object, &mut b, &addition(kind, "next"), 400, 0);
        mint(&mut stale, &mut a, &addition(kind, "later"), 500, 0);
        object.merge(&stale);
        assert_eq!(found(&object, kind, 600), Some((3, 0)));

        mint(&mut restarted, &mut b, &addition(kind, "new"), 250, 0);
        mint(&mut restarted, &mut b, &addition(kind, "newer"), 5_000, 0);
        restarted.merge(&stale);
        assert_eq!(found(&restarted, kind, 5_000), Some((4, 0)));
    }
}

#[test]
fn an_update_behind_a_long_partition_brings_back_no_expired_content() {
    for kind in KINDS {
        let ([mut a, mut b], stale, mut object) = diverged(kind, 0, 0);
        for now in (1..=20).map(|life| clock_of(life * 86_400_000)) {
            let expire = Update { kind, changes: Vec::new() };
            for (update, now, expires) in [(addition(kind, "new"), now, 0), (expire, now + 1, now + 100)] {
                let mut attempt = Attempt { clock: now, ..b.attempt(OpId::NONE, false) };
                attempt.retention.is_partitioned = true;
                let Updated { content, expires, kept, .. } =
                    JoinedState::of(&object, now).update(&update, &attempt, now, expires).unwrap();
                object.versions = kept;
                object.versions.sort_by_key(|version| version.dot);
                object.add(Version { dot: attempt.dot, op_id: OpId::NONE, clock: now, expires, content });
            }
            assert!(object.versions.len() <= 8);
            let mut merged = stale.clone();
            mint(&mut merged, &mut a, &addition(kind, "late"), now, 0);
            merged.merge(&object);
            assert_eq!(found(&merged, kind, now + 2).map(|(count, _)| count), Some(2));
        }
    }
}

#[test]
fn a_replica_that_never_knew_the_ttl_does_not_remove_it() {
    let ([mut a, mut b], mut object, mut apart) = (replicas(Bounds::DEFAULT), Object::new(), Object::new());
    increment(&mut object, &mut a, 1, 100, 200);
    increment(&mut apart, &mut b, 10, 150, 0);
    object.merge(&apart);
    assert_eq!([199, 200].map(|now| total_at(&object, now)), [Some((Value::Counter(11), 200)), None]);
}

#[test]
fn a_replica_that_missed_an_extension_does_not_remove_the_ttl() {
    let ([mut a, mut b], mut stale) = (replicas(Bounds::DEFAULT), Object::new());
    increment(&mut stale, &mut a, 1, 100, 200);
    let mut object = stale.clone();
    increment(&mut object, &mut b, 10, 150, 900);
    increment(&mut stale, &mut a, 100, 250, 0);
    object.merge(&stale);
    assert_eq!(total_at(&object, 300), Some((Value::Counter(111), 900)));
}

#[test]
fn a_ttl_that_is_set_after_a_concurrent_shorter_one_keeps_all_content() {
    for set_at in [150, 300] {
        let ([mut a, _], mut object, shortened) = diverged(Kind::Counter, 9_000, 0);
        increment(&mut object, &mut a, 10, set_at, 8_000);
        increment(&mut object, &mut a, 100, 400, 0);
        object.merge(&shortened);
        assert_eq!(total_at(&object, 500), Some((Value::Counter(112), 8_000)));
    }
}

#[test]
fn the_ttl_of_a_deleted_key_does_not_apply_to_its_next_incarnation() {
    let ([mut a, mut b], mut stale) = (replicas(Bounds::DEFAULT), Object::new());
    let mut object = stale.clone();
    attempt(&mut stale, &mut a, &add(1), false, (110, 900));
    attempt(&mut object, &mut b, &add(1), true, (120, 910));
    mint(&mut object, &mut b, &Update { kind: Kind::Counter, changes: vec![Change::Clear] }, 130, 0);
    increment(&mut object, &mut b, 10, 140, 0);
    object.merge(&stale);
    assert_eq!([500, 1_000].map(|now| total_at(&object, now)), [0, 0].map(|end| Some((Value::Counter(10), end))));
}

#[test]
fn a_key_with_an_outdated_ttl_can_be_reaped_but_not_touched_once_it_has_expired() {
    let (_, mut object, current) = diverged(Kind::Set, 9_000, 0);
    object.merge(&current);
    assert!(!object.is_hidden(Siblings, 199) && object.is_hidden(Siblings, 200));
    assert!(!object.has_state_to_extend(200, 20_000) && !object.touch(200, 20_000));
    object.collapse(200);
    assert!(object.versions.iter().all(|version| version.expires == 200));
}

/// A replica that has missed everything since an addition that expires at 900, and one that has deleted the key at 200.
fn deleted(kind: Kind) -> ([Replica; 2], Object, Object) {
    let ([mut a, mut b], mut stale) = (replicas(Bounds::DEFAULT), Object::new());
    mint(&mut stale, &mut a, &addition(kind, "first"), 100, 900);
    let mut current = stale.clone();
    mint(&mut current, &mut b, &Update { kind, changes: vec![Change::Clear] }, 200, 0);
    ([a, b], stale, current)
}

#[test]
fn an_update_after_a_delete_that_its_replica_missed_does_not_inherit_the_ttl() {
    for kind in KINDS {
        let ([mut a, mut b], mut stale, current) = deleted(kind);
        mint(&mut stale, &mut a, &addition(kind, "second"), 300, 0);
        mint(&mut stale, &mut a, &addition(kind, "third"), 400, 0);
        for (mut object, other) in [(stale.clone(), &current), (current.clone(), &stale)] {
            object.merge(other);
            object.merge(&stale);
            assert_eq!(found(&object, kind, 5_000), Some((2, 0)));
            assert_eq!(object.siblings(Siblings, 5_000)[0].expires, 0);
            mint(&mut object, &mut b, &addition(kind, "fourth"), 5_000, 0);
            assert_eq!(found(&object, kind, 9_000), Some((3, 0)));
        }
    }
}

#[test]
fn a_later_update_by_a_clock_that_is_behind_lifts_no_ttl() {
    for kind in KINDS {
        let ([mut a, mut b], mut stale) = (replicas(Bounds::DEFAULT), Object::new());
        mint(&mut stale, &mut a, &addition(kind, "first"), 100, 900);
        let mut behind = stale.clone();
        mint(&mut stale, &mut a, &addition(kind, "second"), 300, 0);
        mint(&mut behind, &mut b, &addition(kind, "third"), 400, 250);
        stale.merge(&behind);
        assert_eq!(found(&stale, kind, 5_000), None);
    }
}

#[test]
fn a_deleted_ttl_does_not_extend_the_next_incarnation() {
    for kind in KINDS {
        for (stale_clock, expected) in [(350, None), (450, Some((1, 0)))] {
            let ([mut a, mut b], mut stale, mut current) = deleted(kind);
            mint(&mut current, &mut b, &addition(kind, "brief"), 300, 400);
            mint(&mut stale, &mut a, &addition(kind, "stale"), stale_clock, 0);
            stale.merge(&current);
            assert_eq!(found(&stale, kind, 500), expected, "{kind:?}, at {stale_clock}");
        }
    }
}

#[test]
fn a_ttl_stays_unless_a_delete_has_seen_it_and_came_before_the_update() {
    for kind in KINDS {
        // The clock and the expiry of each update.
        for updates in [&[(150, 0)][..], &[(300, 950)], &[(150, 950), (300, 0)]] {
            let ([mut a, _], mut object, current) = deleted(kind);
            for (now, expires) in updates {
                mint(&mut object, &mut a, &addition(kind, "second"), *now, *expires);
            }
            object.merge(&current);
            assert!(found(&object, kind, 899).is_some() && found(&object, kind, 950).is_none(), "{updates:?}");
        }
    }
}

#[test]
fn a_concurrent_removal_of_the_last_member_keeps_the_ttl() {
    let ([mut a, mut b], mut object) = (replicas(Bounds::DEFAULT), Object::new());
    mint(&mut object, &mut a, &addition(Kind::Set, "first"), 100, 900);
    let mut emptied = object.clone();
    mint(&mut emptied, &mut b, &Update { kind: Kind::Set, changes: vec![Change::Remove(text("first"))] }, 200, 0);
    mint(&mut object, &mut a, &addition(Kind::Set, "second"), 300, 0);
    object.merge(&emptied);
    assert_eq!(found(&object, Kind::Set, 400), Some((1, 900)));
}

#[test]
fn the_ttl_of_the_next_incarnation_applies_to_an_update_whose_ttl_was_lifted() {
    let ([mut a, mut b], mut object, mut current) = deleted(Kind::Set);
    mint(&mut object, &mut a, &addition(Kind::Set, "second"), 300, 0);
    object.merge(&current);
    mint(&mut current, &mut b, &addition(Kind::Set, "third"), 400, 2_000);
    object.merge(&current);
    assert_eq!([1_999, 2_000].map(|now| found(&object, Kind::Set, now)), [Some((2, 2_000)), None]);
}

#[test]
fn a_removal_after_a_missed_delete_does_not_make_a_concurrent_addition_permanent() {
    let ([mut a, _], mut object, current) = deleted(Kind::Set);
    let ([.., mut c], mut apart) = (replicas::<3>(Bounds::DEFAULT), Object::new());
    mint(&mut apart, &mut c, &addition(Kind::Set, "apart"), 50, 850);
    mint(&mut object, &mut a, &Update { kind: Kind::Set, changes: vec![Change::Remove(text("other"))] }, 300, 0);
    object.merge(&current);
    object.merge(&apart);
    assert_eq!([800, 900].map(|now| found(&object, Kind::Set, now).is_some()), [true, false]);
}

/// Ways to give a key the expiry 9,000 by a clock that reads 150.
const EXTENSIONS: [fn(&mut Object, &mut Replica, Kind); 2] = [
    |object, replica, _| touch(object, replica, 150, 9_000),
    |object, replica, kind| attempt(object, replica, &Update { kind, changes: Vec::new() }, false, (150, 9_000)),
];

/// A key with one addition, whose TTL was shortened at 500, to expire at 600.
fn shortened(kind: Kind) -> ([Replica; 2], Object) {
    let ([mut a, b], mut object) = (replicas(Bounds::DEFAULT), Object::new());
    mint(&mut object, &mut a, &addition(kind, "first"), 100, 5_000);
    expire(&mut object, &mut a, kind, 500, 600);
    ([a, b], object)
}

#[test]
fn the_end_of_an_earlier_incarnation_does_not_undo_an_extension_by_a_clock_that_is_behind() {
    assert_noticed(Bug::ReplacedTtlOverrides, || {
        for (kind, extend) in KINDS.into_iter().flat_map(|kind| EXTENSIONS.map(|it| (kind, it))) {
            let ([mut a, mut b], mut object) = shortened(kind);
            mint(&mut object, &mut a, &addition(kind, "new"), 700, 800);
            object.versions.retain(|version| !version.is_expired(700));
            extend(&mut object, &mut b, kind);
            assert_eq!(found(&object, kind, 150), Some((1, 9_000)));
            mint(&mut object, &mut a, &addition(kind, "newer"), 550, 0);
            assert_eq!([8_999, 9_000].map(|now| found(&object, kind, now)), [Some((2, 9_000)), None]);
        }
    });
}

#[test]
fn the_end_of_an_earlier_incarnation_does_not_apply_after_a_delete_by_a_clock_that_is_behind() {
    for kind in KINDS {
        let ([mut a, mut b], mut object) = shortened(kind);
        mint(&mut object, &mut a, &addition(kind, "new"), 700, 800);
        attempt(&mut object, &mut b, &Update { kind, changes: vec![Change::Clear] }, false, (150, 0));
        mint(&mut object, &mut b, &addition(kind, "lasting"), 160, 0);
        assert_eq!(found(&object, kind, 9_000), Some((1, 0)));
    }
}

#[test]
fn a_replica_that_missed_an_extension_by_a_clock_that_is_behind_does_not_undo_it() {
    assert_noticed(Bug::ReplacedTtlOverrides, || {
        for (kind, extend) in KINDS.into_iter().flat_map(|kind| EXTENSIONS.map(|it| (kind, it))) {
            let ([mut a, mut b], mut stale) = shortened(kind);
            let mut object = stale.clone();
            extend(&mut object, &mut b, kind);
            mint(&mut stale, &mut a, &addition(kind, "stale"), 510, 0);
            for count in [2, 3] {
                let mut merged = object.clone();
                merged.merge(&stale);
                assert_eq!(found(&merged, kind, 8_999), Some((count, 9_000)));
                mint(&mut object, &mut b, &addition(kind, "next"), 550, 0);
            }
        }
    });
}

/// Every kind of key after [`shortened`] and each of the [`EXTENSIONS`].
fn extended() -> impl Iterator<Item = (Kind, [Replica; 2], Object)> {
    KINDS.into_iter().flat_map(|kind| {
        EXTENSIONS.map(|extend| {
            let ([a, mut b], mut object) = shortened(kind);
            extend(&mut object, &mut b, kind);
            (kind, [a, b], object)
        })
    })
}

#[test]
fn a_shorter_ttl_replaces_an_extension_by_a_clock_that_is_still_behind() {
    for (kind, [mut a, mut b], mut object) in extended() {
        let mut stale = object.clone();
        mint(&mut stale, &mut b, &addition(kind, "second"), 190, 0);
        expire(&mut object, &mut a, kind, 200, 300);
        object.merge(&stale);
        assert_eq!([299, 300].map(|now| found(&object, kind, now)), [Some((2, 300)), None]);
    }
}

#[test]
fn a_delete_ends_an_extension_by_a_clock_that_is_still_behind() {
    for (kind, [mut a, mut b], object) in extended() {
        let (mut updated, mut overwritten) = (object.clone(), object.clone());
        mint(&mut updated, &mut a, &Update { kind, changes: vec![Change::Clear] }, 200, 0);
        let mut state = JoinedState::of(&object, 200).state;
        let delete = Attempt { clock: 200, ..a.attempt(OpId::NONE, false) };
        state.overwrite(&Content::Value { hash: 0, bytes: text("plain") }, &delete).unwrap();
        let Updated { content, expires, .. } = Updated::new(&state, 0);
        overwritten.versions.clear();
        overwritten.add(Version { dot: delete.dot, op_id: OpId::NONE, clock: 200, expires, content });
        // Only an addition after the delete belongs to the next incarnation.
        for (now, expires) in [(190, 9_000), (210, 0)] {
            for deleted in [&updated, &overwritten] {
                let mut stale = object.clone();
                mint(&mut stale, &mut b, &addition(kind, "second"), now, 0);
                stale.merge(deleted);
                assert_eq!(found(&stale, kind, 8_999), Some((1, expires)), "{kind:?}, at {now}");
            }
        }
    }
}

#[test]
fn a_shorter_ttl_replaces_one_from_a_clock_that_was_ahead() {
    for kind in KINDS {
        let ([mut a, mut b], mut object) = (replicas(Bounds::DEFAULT), Object::new());
        mint(&mut object, &mut a, &addition(kind, "first"), 500, 9_000);
        let mut stale = object.clone();
        mint(&mut stale, &mut a, &addition(kind, "second"), 510, 0);
        attempt(&mut object, &mut b, &Update { kind, changes: Vec::new() }, false, (200, 600));
        object.merge(&stale);
        assert_eq!([599, 600].map(|now| found(&object, kind, now)), [Some((2, 600)), None]);
    }
}
