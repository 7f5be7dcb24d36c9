//! Rebuilds a corrupt (unreadable) record from the other owners' copies.
//!
//! One copy is not enough: a write that W owners acknowledged, including this one, may be missing at N − W of the
//! others. So N − W + 1 of them must respond successfully, where W is a majority. All are asked. An owner that is
//! unreachable, or whose own record is unreadable, counts as no response, never as an owner without the record. With
//! too few responses, nothing is changed.
//!
//! While a partition moves, only its oldest active set of owners counts, because every write acknowledged at `quorum`
//! is on a majority of them. Newer owners are also asked, and their records are merged, but nothing relies on them.
//!
//! The record may have held a write that its coordinator has already counted, but that has yet to reach the other
//! owners. So the scheduler waits for [`REBUILD_DELAY_MS`] first. Draining the coordinators instead would need all of
//! them to respond.
//!
//! The record of a strong key may have held a Paxos vote that its proposer still counts. So the other owners first
//! promise a higher ballot: each has then either accepted that proposal already, or never will.
//!
//! If there can never be enough answers, because the partition has one owner or the others were force-removed, the
//! record stays unreadable until an operator accepts the loss ([`Rebuild::accepting_loss`]). It is then replaced by
//! what the other owners have, or removed if they have nothing. An owner that is merely unreachable is still waited
//! for.

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;

use crate::{
    bug::{Bug, is_on},
    ident::StoreKey,
    layout::{NodeIndex, View},
    local_partitions::LocalPartitions,
    operation::Address,
    quorum::ACK_LEASE_MS,
    record,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    round::{MergeResult, RoundAnswer, RoundRequest, TaskResult, TaskStep, merge_result},
    version::Object,
};

/// The time between finding a record unreadable and reading the other owners. The margin allows each node's monotonic
/// clock to run 10% fast or slow.
pub const REBUILD_DELAY_MS: u64 = ACK_LEASE_MS + ACK_LEASE_MS / 4;

#[derive(Debug)]
pub struct Rebuild {
    view: View,
    store_key: StoreKey,
    others: Vec<Other>,
    need: usize,
    /// Whether the operator accepts losing what only this record has.
    accepts_loss: bool,
    is_fenced: bool,
    phase: Phase,
}

#[derive(Clone, Copy, Debug)]
struct Other {
    node: NodeIndex,
    /// Whether it belongs to the oldest active configuration, and has promised if it was asked to.
    counts: bool,
}

#[derive(Debug)]
enum Phase {
    Idle,
    /// Reading the other owners' records.
    Reading,
    /// Asking the other owners for Paxos promises.
    Preparing,
    Writing,
}

impl Rebuild {
    /// An attempt to rebuild this node's record of `store_key`. It fails if a layout is missing that is needed to find
    /// the other owners.
    pub fn new(holdings: &LocalPartitions, store_key: StoreKey) -> Self {
        let view = holdings.view(holdings.layout().partition(&store_key.id()));
        let configurations = holdings.configurations(&view).unwrap_or_default();
        let mut others: Vec<Other> = Vec::new();
        let mut need = usize::MAX;
        for (at, set) in configurations.iter().enumerate() {
            let owners: Vec<NodeIndex> =
                set.owners.iter().copied().filter(|owner| !holdings.is_removed(*owner)).collect();
            if at == 0 {
                need = self::need(owners.len(), set.owners.len() - owners.len());
            }
            for node in owners {
                if Some(node) != holdings.me() && !others.iter().any(|other| other.node == node) {
                    others.push(Other { node, counts: at == 0 });
                }
            }
        }
        Self { view, store_key, others, need, accepts_loss: false, is_fenced: false, phase: Phase::Idle }
    }

    /// The same if the operator accepts losing what only this record has. It is used only if there can't be enough
    /// answers.
    #[must_use]
    pub fn accepting_loss(self) -> Self {
        // If the other owners are unknown, because a layout is missing, no loss is accepted.
        Self { accepts_loss: self.need < usize::MAX, ..self }
    }

    pub fn store_key(&self) -> &StoreKey {
        &self.store_key
    }

    /// Continues after a round with its answers in order, or starts with none.
    pub fn next(&mut self, answers: Vec<RoundAnswer>) -> TaskStep {
        match mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Idle if self.others.is_empty() && !self.accepts_loss => TaskStep::End(TaskResult::Failed),
            Phase::Idle if self.others.is_empty() => self.replace(None),
            Phase::Idle => self.ask_others(Phase::Reading, ReplicaAction::Read),
            Phase::Preparing => {
                // A refusal returns the record too, and means that the owner has promised even more.
                self.others
                    .iter_mut()
                    .zip(&answers)
                    .for_each(|(other, answer)| other.counts &= holding(answer).is_some());
                (self.is_fenced, self.accepts_loss) = (true, false);
                self.ask_others(Phase::Reading, ReplicaAction::Read)
            }
            Phase::Reading => self.write(&answers),
            Phase::Writing => match answers.first().map(merge_result) {
                Some(MergeResult::Stored) => TaskStep::End(TaskResult::Complete),
                Some(MergeResult::Refused | MergeResult::Full | MergeResult::Failed) | None => {
                    TaskStep::End(TaskResult::Failed)
                }
            },
        }
    }

    fn ask_others(&mut self, phase: Phase, action: ReplicaAction) -> TaskStep {
        self.phase = phase;
        let operation = ReplicaRequest { view: self.view, store_key: self.store_key, action };
        let ask = |other: &Other| RoundRequest::Peer { to: other.node, operation: operation.clone() };
        TaskStep::Ask(self.others.iter().map(ask).collect())
    }

    fn write(&mut self, answers: &[RoundAnswer]) -> TaskStep {
        let answered = self.others.iter().zip(answers);
        let good = answered.filter_map(|(other, answer)| Some((other.counts, holding(answer)?)));
        let (counting, good): (Vec<bool>, Vec<Option<&Bytes>>) = good.unzip();
        let are_enough = counting.into_iter().filter(|counts| *counts).count() >= self.need;
        let is_loss_accepted = self.accepts_loss && have_all_responded(answers);
        if !(are_enough || is_loss_accepted) {
            return TaskStep::End(TaskResult::Failed);
        }
        let must_fence = are_enough && !self.is_fenced;
        if must_fence && let Some(prepare) = prepare_above(&self.store_key, &good) {
            return self.ask_others(Phase::Preparing, ReplicaAction::Vote(prepare));
        }
        match merge(&self.store_key, &good) {
            Some(record) => self.replace(record),
            None => TaskStep::End(TaskResult::Failed),
        }
    }

    fn replace(&mut self, record: Option<Bytes>) -> TaskStep {
        self.phase = Phase::Writing;
        let operation = WriteOperation::Rebuild { view: self.view, store_key: self.store_key, record, ballot_base: 0 };
        TaskStep::Ask(alloc::vec![RoundRequest::LocalWrite { operation }])
    }
}

/// How many of a partition's other owners must answer successfully. A write may have been acknowledged by a majority of
/// all owners, including this one and those that were force-removed since. Any N − W + 1 others overlap the rest of
/// that majority, where N counts all owners and W is a majority of them. A write that only force-removed owners and
/// this one had can't be recovered, so all remaining owners are always enough.
fn need(owners: usize, lost: usize) -> usize {
    if is_on(Bug::RebuildFromOne) {
        return 1;
    }
    let all = owners + lost;
    let majority = all / 2 + 1;
    (all - majority + 1).min(owners.saturating_sub(1)).max(1)
}

/// Whether every owner has answered, if only that its own record is unreadable, too. Waiting would bring nothing more.
fn have_all_responded(answers: &[RoundAnswer]) -> bool {
    let has_spoken =
        |answer: &RoundAnswer| *answer == RoundAnswer::Peer(ReplicaReply::Corrupt) || holding(answer).is_some();
    answers.iter().all(has_spoken)
}

/// The record of an owner, or `Some(None)` if it has none; `None` if it did not answer successfully.
fn holding(answer: &RoundAnswer) -> Option<Option<&Bytes>> {
    match answer {
        RoundAnswer::Peer(ReplicaReply::Record(record)) => Some(Some(record)),
        RoundAnswer::Peer(ReplicaReply::Absent) => Some(None),
        _ => None,
    }
}

/// A request for a promise above those in these records; `None` unless one is a register. A proposal follows a
/// majority's promises, so its ballot is among them.
fn prepare_above(store_key: &StoreKey, held: &[Option<&Bytes>]) -> Option<Bytes> {
    let promise = |bytes: &&Bytes| {
        let record::Record { bucket, key, object, .. } = record::decode(store_key, bytes).ok()?;
        Some((object.register.as_ref()?.promised.max(object.ballot()), Address { store_key: *store_key, bucket, key }))
    };
    let (highest, address) = held.iter().flatten().filter_map(promise).max_by_key(|(ballot, _)| *ballot)?;
    Some(record::encode(&address, &Object::prepare(highest.next(0))).into())
}

/// The merge of the owners' records: `Some(None)` if none of them has one, `None` if one of them is invalid.
fn merge(store_key: &StoreKey, held: &[Option<&Bytes>]) -> Option<Option<Bytes>> {
    let mut merged: Option<record::Record> = None;
    for bytes in held.iter().copied().flatten() {
        let next = record::decode(store_key, bytes).ok()?;
        match &mut merged {
            None => merged = Some(next),
            Some(merged) if merged.bucket == next.bucket && merged.key == next.key => merged.object.merge(&next.object),
            Some(_) => return None,
        }
    }
    Some(merged.map(|record::Record { bucket, key, object, .. }| {
        let address = Address { store_key: *store_key, bucket, key };
        Bytes::from(record::encode(&address, &object))
    }))
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, vec, vec::Vec};

    use bytes::Bytes;

    use super::{Rebuild, need};
    use crate::{
        layout::{NodeIndex, round_robin::one_partition, spans::Span},
        local_partitions::LocalPartitions,
        operation::Address,
        record,
        replica::{ReplicaAction, ReplicaReply, WriteOperation},
        ring::Ring,
        round::{RoundAnswer, RoundRequest, TaskResult, TaskStep},
        version::{Object, register::Ballot},
    };

    /// The partitions of node 0, which this many nodes own.
    fn holdings(owners: u16) -> LocalPartitions {
        let owners: Vec<u16> = (0..owners).collect();
        let layout = one_partition(1, None, &owners, &[], Span::stable(1));
        LocalPartitions::new(Some(NodeIndex(0)), Arc::new(Ring::new(Arc::new(layout))), Vec::new())
    }

    fn address() -> Address {
        Address::new(Bytes::from_static(b"carts"), Bytes::from_static(b"alice"))
    }

    fn begun(owners: u16) -> (Rebuild, usize) {
        let mut rebuild = Rebuild::new(&holdings(owners), address().store_key);
        match rebuild.next(Vec::new()) {
            TaskStep::Ask(asks) => (rebuild, asks.len()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_rebuild_needs_more_good_answers_than_a_majority_may_have_left_out() {
        let needs: Vec<usize> = (1..=7).map(|owners| need(owners, 0)).collect();
        assert_eq!(needs, [1, 1, 2, 2, 3, 3, 4]);
        // A majority of five may not include the two others that remain.
        assert_eq!([need(3, 2), need(4, 1), need(2, 1), need(1, 2)], [2, 3, 1, 1]);
    }

    #[test]
    fn of_five_owners_three_must_answer_well_and_the_rest_may_fail() {
        let (mut rebuild, asked) = begun(5);
        assert_eq!(asked, 4);
        let bytes = Bytes::from(record::encode(&address(), &Object::new()));
        let answers = [
            RoundAnswer::Peer(ReplicaReply::Record(bytes.clone())),
            RoundAnswer::Unanswered,
            RoundAnswer::Peer(ReplicaReply::Absent),
            RoundAnswer::Peer(ReplicaReply::Record(bytes.clone())),
        ];
        let next = rebuild.next(answers.to_vec());
        let TaskStep::Ask(asks) = next else { panic!("{next:?}") };
        let [RoundRequest::LocalWrite { operation: WriteOperation::Rebuild { record, .. } }] = &asks[..] else {
            panic!("{asks:?}")
        };
        assert_eq!(record.as_ref(), Some(&bytes));
        assert_eq!(rebuild.next(vec![RoundAnswer::Written(ReplicaReply::Stored)]), TaskStep::End(TaskResult::Complete));
    }

    #[test]
    fn an_owner_that_is_away_or_damaged_itself_is_not_one_that_holds_nothing() {
        let (mut rebuild, _) = begun(5);
        let nothing = RoundAnswer::Peer(ReplicaReply::Absent);
        let answers = [nothing.clone(), nothing, RoundAnswer::NotSent, RoundAnswer::Peer(ReplicaReply::Corrupt)];
        assert_eq!(rebuild.next(answers.to_vec()), TaskStep::End(TaskResult::Failed));
    }

    #[test]
    fn when_enough_owners_hold_nothing_nothing_is_put_in_its_place() {
        let (mut rebuild, _) = begun(3);
        let next = rebuild.next(vec![RoundAnswer::Peer(ReplicaReply::Absent); 2]);
        let TaskStep::Ask(asks) = next else { panic!("{next:?}") };
        assert!(
            matches!(&asks[..], [RoundRequest::LocalWrite { operation: WriteOperation::Rebuild { record: None, .. } }]),
            "{asks:?}"
        );
    }

    #[test]
    fn a_lone_node_has_nobody_to_ask_and_parts_with_its_record_only_if_the_loss_is_accepted() {
        let lone = || Rebuild::new(&holdings(1), address().store_key);
        assert_eq!(lone().next(Vec::new()), TaskStep::End(TaskResult::Failed));
        let next = lone().accepting_loss().next(Vec::new());
        assert!(is_replaced_by(&next, None), "{next:?}");
    }

    #[test]
    fn a_loss_is_accepted_once_everybody_has_spoken_and_nobody_is_merely_away() {
        let held = Bytes::from(record::encode(&address(), &Object::new()));
        let corrupt = || RoundAnswer::Peer(ReplicaReply::Corrupt);
        let found = || RoundAnswer::Peer(ReplicaReply::Record(held.clone()));
        let next = |answers: Vec<RoundAnswer>, accepts_loss: bool| {
            let (rebuild, _) = begun(3);
            let mut rebuild = if accepts_loss { rebuild.accepting_loss() } else { rebuild };
            rebuild.next(answers)
        };
        assert_eq!(next(vec![found(), corrupt()], false), TaskStep::End(TaskResult::Failed));
        assert!(is_replaced_by(&next(vec![found(), corrupt()], true), Some(&held)));
        assert!(is_replaced_by(&next(vec![corrupt(), corrupt()], true), None));
        for away in [RoundAnswer::Unanswered, RoundAnswer::NotSent] {
            assert_eq!(next(vec![found(), away], true), TaskStep::End(TaskResult::Failed));
        }
    }

    #[test]
    fn a_proposal_that_the_lost_record_accepted_is_kept_or_never_chosen() {
        let ballot = Ballot::default().next(7);
        let mut proposal = Object::prepare(ballot.next(7));
        proposal.context.add(ballot.dot());
        // The round before which the proposal reaches a second owner, which makes a majority.
        for arrival in 0..4 {
            let mut owners = [Object::prepare(ballot), Object::prepare(Ballot::default())];
            let mut rebuild = Rebuild::new(&holdings(3), address().store_key);
            let (mut answers, mut is_chosen, mut kept) = (Vec::new(), false, None);
            for round in 0..4 {
                is_chosen |= round == arrival && owners[0].vote(&proposal);
                let TaskStep::Ask(asks) = rebuild.next(core::mem::take(&mut answers)) else { continue };
                for (ask, owner) in asks.into_iter().zip(&mut owners) {
                    let decode = |bytes: &Bytes| record::decode_of(&address(), bytes).unwrap();
                    if let RoundRequest::LocalWrite { operation: WriteOperation::Rebuild { record, .. } } = &ask {
                        kept = record.as_ref().map(decode);
                    } else if let RoundRequest::Peer { operation, .. } = &ask
                        && let ReplicaAction::Vote(vote) = &operation.action
                    {
                        owner.vote(&decode(vote));
                    }
                    answers.push(RoundAnswer::Peer(ReplicaReply::Record(record::encode(&address(), owner).into())));
                }
            }
            assert_eq!(kept.unwrap().ballot() == ballot, is_chosen, "round {arrival}");
        }
    }

    fn is_replaced_by(next: &TaskStep, expected: Option<&Bytes>) -> bool {
        let TaskStep::Ask(asks) = next else { return false };
        matches!(&asks[..], [RoundRequest::LocalWrite { operation: WriteOperation::Rebuild { record, .. } }] if record.as_ref() == expected)
    }
}
