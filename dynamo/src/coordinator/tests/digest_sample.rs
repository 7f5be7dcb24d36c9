//! Tests for gets on a busy node, most of which ask only R owners, and for those that the local record answers.

use super::*;
use crate::bug::{Bug, assert_noticed};

/// A quorum get that has read `object` locally and waits for the digest of node 1.
fn unsampled_get(object: &Object) -> (TestCoordinator, CallId) {
    let mut desk = TestCoordinator::with(3, 3, |config| config.repair_burst = 0);
    desk.get(Level::Quorum);
    let (local, digest) = (desk.local_read(), desk.digest_at(1));
    desk.answer_local(local, ReplicaReply::Record(record_of(object)));
    assert!(desk.effects.is_empty());
    (desk, digest)
}

#[test]
fn beyond_a_burst_only_a_sample_of_gets_asks_the_third_owner() {
    let mut desk = TestCoordinator::with(3, 3, |config| (config.repair_burst, config.hedge_after_ms) = (20, 0));
    for (pause_ms, sampled) in [(0, 20), (99, 0), (1, 16), (1_000, 20)] {
        desk.pass(pause_ms);
        for _ in 0..21 {
            desk.get(Level::Quorum);
        }
        let asked = desk.effects.drain(..).filter(|effect| matches!(effect, Effect::Peer { to: NodeIndex(2), .. }));
        assert_eq!(asked.count(), sampled);
    }
}

#[test]
fn a_matching_digest_or_an_absent_record_completes_the_quorum() {
    let object = written(1, "milk");
    for (answer, repairs) in [(ReplicaReply::Digest(digest_of(&object)), 0), (ReplicaReply::Absent, 1)] {
        let (mut desk, digest) = unsampled_get(&object);
        desk.answer(digest, answer);
        assert_eq!(values(&desk.reply().outcome), ["milk"]);
        assert_eq!(desk.repairs().len(), repairs);
        assert!(desk.is_done());
    }
}

#[test]
fn a_different_digest_is_fetched_before_the_reply() {
    assert_noticed(Bug::CountUnmatchedDigest, || {
        let new = overwritten(&written(1, "milk"), 2, value("eggs"));
        let (mut desk, digest) = unsampled_get(&written(1, "milk"));
        desk.answer(digest, ReplicaReply::Digest(digest_of(&new)));
        let fetch = desk.read_at(1);
        desk.answer(fetch, ReplicaReply::Record(record_of(&new)));
        assert_eq!(values(&desk.reply().outcome), ["eggs"]);
        assert_eq!(desk.repairs(), [(0, new)]);
    });
}

/// A quorum get whose local read is cold, so that the digest of node 1 has arrived first.
fn cold_get(object: &Object) -> (TestCoordinator, CallId) {
    let mut desk = TestCoordinator::with(3, 3, |config| config.repair_burst = 0);
    desk.get(Level::Quorum);
    let (local, digest) = (desk.local_read(), desk.digest_at(1));
    desk.answer(digest, ReplicaReply::Digest(digest_of(object)));
    assert!(desk.effects.is_empty());
    (desk, local)
}

#[test]
fn an_early_digest_waits_for_the_local_record_and_is_fetched_only_if_it_differs() {
    let old = written(1, "milk");
    let (mut desk, local) = cold_get(&old);
    desk.answer_local(local, ReplicaReply::Record(record_of(&old)));
    assert_eq!(values(&desk.reply().outcome), ["milk"]);
    assert!(desk.is_done());

    let new = overwritten(&old, 2, value("eggs"));
    let (mut desk, local) = cold_get(&new);
    desk.answer_local(local, ReplicaReply::Record(record_of(&old)));
    let fetch = desk.read_at(1);
    desk.answer(fetch, ReplicaReply::Record(record_of(&new)));
    assert_eq!(values(&desk.reply().outcome), ["eggs"]);
}

#[test]
fn the_third_owner_replaces_a_stalled_local_read() {
    let object = written(1, "milk");
    let (mut desk, _) = cold_get(&object);
    desk.pass(100);
    let (fetch, hedge) = (desk.read_at(1), desk.read_at(2));
    desk.answer(hedge, ReplicaReply::Absent);
    desk.answer(fetch, ReplicaReply::Record(record_of(&object)));
    assert_eq!(values(&desk.reply().outcome), ["milk"]);
}

#[test]
fn a_frozen_or_killed_owner_is_replaced_by_the_third() {
    for is_frozen in [true, false] {
        let (mut desk, digest) = unsampled_get(&written(1, "milk"));
        if is_frozen {
            desk.pass(100)
        } else {
            desk.lose(digest)
        }
        let read = desk.read_at(2);
        desk.answer(read, ReplicaReply::Absent);
        assert_eq!(desk.reply().receipt.answered, [NodeIndex(0), NodeIndex(2)]);
    }
}

#[test]
fn the_fast_path_gives_the_ordinary_reply_and_declines_errors() {
    let (mut siblings, mut expired) = (written(1, "milk"), written(1, "milk"));
    siblings.merge(&written(2, "eggs"));
    expired.versions[0].expires = 5;
    let objects =
        [overwritten(&siblings, 2, value("tea")), overwritten(&siblings, 2, Content::Tombstone), siblings, expired];
    let other_key = record::encode(&Address { key: Bytes::from_static(b"bob"), ..address() }, &objects[0]);
    let records = objects.iter().map(record_of).chain([other_key.into(), Bytes::new()]).map(ReplicaReply::Record);
    for result in records.chain([ReplicaReply::Absent, ReplicaReply::Corrupt]) {
        let (mut desk, operation) = (TestCoordinator::new(1, 3), get_at(at(Level::Quorum)));
        let (get, _) = desk.coordinator.begin_local_get(desk.now, &operation).unwrap();
        let fast = desk.coordinator.finish_local_get(get, &result, WALL_MS);
        desk.get(Level::Quorum);
        let read = desk.local_read();
        desk.answer_local(read, result);
        assert_eq!(fast, Some(desk.reply()).filter(|reply| !matches!(reply.outcome, Outcome::Failed(_))));
    }
}

#[test]
fn the_fast_path_declines_gets_that_need_more_than_one_digest() {
    let is_local = |me, burst, consistency| {
        let mut desk =
            TestCoordinator::with(4, 3, |config| (config.me, config.repair_burst) = (Some(NodeIndex(me)), burst));
        desk.coordinator.begin_local_get(desk.now, &get_at(consistency)).is_some()
    };
    assert!(is_local(0, 0, at(Level::One)));
    assert!(!is_local(3, 0, at(Level::One)), "not an owner");
    assert!(!is_local(0, 1, at(Level::One)), "sampled");
    assert!(!is_local(0, 0, at(Level::All)) && !is_local(0, 0, Consistency::ATOMIC));
}

#[test]
fn a_quorum_get_of_a_batch_names_the_owner_that_must_confirm_it() {
    let operation = get_at(at(Level::Quorum));
    let peer = |desk: &mut TestCoordinator| desk.coordinator.begin_local_get(desk.now, &operation).map(|it| it.0.peer);
    let mut desk = TestCoordinator::with(3, 3, |config| config.repair_burst = 0);
    assert_eq!(peer(&mut desk), Some(Some(NodeIndex(1))));
    desk.coordinator.note_overdue_confirmation(desk.now, NodeIndex(1), 10);
    assert_eq!(peer(&mut desk), None, "the ordinary path hedges");
    desk.pass(60_000);
    desk.cut_off(1);
    assert_ne!(peer(&mut desk), Some(Some(NodeIndex(1))));
}

#[test]
fn only_the_same_record_confirms_a_get() {
    assert_noticed(Bug::BatchIgnoresDigest, || {
        let (milk, eggs) = (written(1, "milk"), written(2, "eggs"));
        let (mut desk, operation) =
            (TestCoordinator::with(3, 3, |config| config.repair_burst = 0), get_at(at(Level::Quorum)));
        let (get, _) = desk.coordinator.begin_local_get(desk.now, &operation).unwrap();
        let owns = [ReplicaReply::Record(record_of(&milk)), ReplicaReply::Absent].map(|own| get.confirmation(&own));
        let [same, other] = [&milk, &eggs].map(|object| ReplicaReply::Digest(digest_of(object)));
        for (at, answer) in [same, ReplicaReply::Absent, other, ReplicaReply::Corrupt].iter().enumerate() {
            assert_eq!(owns.each_ref().map(|own| desk.coordinator.is_confirmed(own, answer)), [at == 0, at == 1]);
        }
    });
}

#[test]
fn a_disputed_get_asks_for_the_record_at_once() {
    let mut desk = TestCoordinator::with(3, 3, |config| config.repair_burst = 0);
    let (request, operation, deadline) = (RequestId(1), get_at(at(Level::Quorum)).into(), desk.now.after(BUDGET_MS));
    desk.step(Input::Disputed { request, operation, hops: 0, deadline, now_wall_ms: WALL_MS });
    let (old, local, remote) = (written(1, "milk"), desk.local_read(), desk.read_at(1));
    let new = overwritten(&old, 2, value("eggs"));
    desk.answer_local(local, ReplicaReply::Record(record_of(&old)));
    desk.answer(remote, ReplicaReply::Record(record_of(&new)));
    assert_eq!(values(&desk.reply().outcome), ["eggs"]);
    assert_eq!(desk.repairs(), [(0, new)]);
}

pub(super) fn get_at(consistency: Consistency) -> Operation {
    Operation { address: address(), consistency, action: Action::Get { without_values: false } }
}
