//! Tests for the strong gets that a batch serves without an operation.

use super::{super::digest_sample::get_at, *};
use crate::{
    bug::{Bug, assert_noticed},
    coordinator::Confirmation,
    region_role::RegionRole,
};

impl Voting {
    /// The first two owners have accepted a value.
    fn with_value() -> Self {
        let mut voting = Self::new();
        voting.put("value", 1, Basis::Local);
        voting.decide(&[0, 1]);
        voting.desk.effects.clear();
        voting
    }

    /// The reply to a get that has read `own` and what must confirm it, unless the get is declined.
    fn get_locally(&mut self, consistency: Consistency, own: &ReplicaReply) -> Option<(Reply, Confirmation)> {
        let (operation, coordinator) = (get_at(consistency), &mut self.desk.coordinator);
        let (get, _) = coordinator.begin_local_get(self.desk.now, &operation)?;
        assert_eq!(get.peer, Some(NodeIndex(1)));
        Some((coordinator.finish_local_get(get, own, WALL_MS)?, get.confirmation(own)))
    }
}

fn held(object: &Object) -> ReplicaReply {
    ReplicaReply::Record(record_of(object))
}

/// What repair leaves on an owner that has not voted.
fn copy_of(object: &Object) -> Object {
    let mut copy = Object::new();
    copy.merge(object);
    copy
}

#[test]
fn a_batch_gives_the_ordinary_reply() {
    let value = Voting::with_value().acceptors[0].clone();
    let (mut deleted, mut expired) = (value.clone(), value.clone());
    (deleted.versions[0].content, expired.versions[0].expires) = (Content::Tombstone, 5);
    for own in [held(&value), held(&deleted), held(&expired), ReplicaReply::Absent] {
        let mut voting = Voting::new();
        let (reply, expected) = voting.get_locally(Consistency::default(), &own).unwrap();
        assert!(voting.desk.coordinator.is_confirmed(&expected, &own));
        voting.desk.get(Level::Quorum);
        let (local, remote) = (voting.desk.local_read(), voting.desk.read_at(1));
        voting.desk.answer_local(local, own.clone());
        voting.desk.answer(remote, own);
        assert_eq!(reply, voting.desk.reply());
    }
}

#[test]
fn only_a_vote_under_the_same_ballot_confirms_a_get() {
    assert_noticed(Bug::BatchIgnoresVote, || {
        let mut voting = Voting::with_value();
        let value = voting.acceptors[1].clone();
        let (_, expected) = voting.get_locally(Consistency::default(), &held(&value)).unwrap();
        let (higher, mut promised, mut proposed_again) = (value.ballot().next(7).next(7), value.clone(), value.clone());
        assert!(promised.vote(&Object::prepare(higher)));
        proposed_again.context.add(higher.dot());
        let is_confirmed = |answer| voting.desk.coordinator.is_confirmed(&expected, &answer);
        assert!(is_confirmed(held(&value)) && is_confirmed(held(&promised)));
        let digest = ReplicaReply::Digest(digest_of(&value));
        for answer in [held(&copy_of(&value)), held(&proposed_again), digest, ReplicaReply::Absent] {
            assert!(!is_confirmed(answer));
        }
    });
}

#[test]
fn a_batch_declines_settling_reads_and_records_that_are_no_votes() {
    let mut voting = Voting::with_value();
    let value = voting.acceptors[0].clone();
    assert!(voting.get_locally(Consistency::SETTLING, &held(&value)).is_none());
    for own in [copy_of(&value), written(1, "from before the bucket was strong")] {
        assert!(voting.get_locally(Consistency::default(), &held(&own)).is_none());
    }
}

#[test]
fn a_batch_trusts_only_the_current_term_of_the_region_that_decides() {
    let (mut voting, role) = (Voting::with_value(), RegionRole::STANDALONE);
    let own = held(&voting.acceptors[0]);
    let (_, expected) = voting.get_locally(Consistency::default(), &own).unwrap();
    for role in [
        RegionRole { decides: false, ..role },
        RegionRole { is_open: false, ..role },
        RegionRole { ballot_base: 100, ..role },
    ] {
        voting.desk.coordinator.set_region_role(role);
        assert!(voting.get_locally(Consistency::default(), &own).is_none(), "{role:?}");
    }
    voting.desk.coordinator.set_region_role(role);
    voting.desk.coordinator.note_region_term(1);
    assert!(!voting.desk.coordinator.is_confirmed(&expected, &own));
    assert!(voting.get_locally(Consistency::default(), &own).is_none());
}
