//! Hinted handoff (paper, section 4.6): delivers the hints that this node has for one owner.
//!
//! Hints are sent to their target page by page. Once a hint is durable there, it is deleted here, unless it has changed
//! in the meantime. If the target no longer owns a hint's partition, every current owner must acknowledge the hint,
//! because it may be the only copy. Delivery stops when the target fails. Nothing is lost, because the next delivery
//! finds the remaining hints. Hints never expire.

use alloc::vec::Vec;
use core::mem;

use bytes::Bytes;

use crate::{
    bug::{Bug, is_on},
    hint::{HintKey, HintOperation},
    ident::{NodeId, StoreKey},
    layout::{NodeIndex, REPLICAS_MAX, View},
    local_partitions::LocalPartitions,
    record,
    replica::{MergeKind, ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    round::{
        Hint, HintPage, MergeResult, ROUND_ASKS_MAX, RoundAnswer, RoundRequest, RoundSize, TaskResult, TaskStep,
        merge_result,
    },
};

/// A hint may have to be sent to every owner in one round.
const PAGE_RECORDS_MAX: usize = ROUND_ASKS_MAX / (REPLICAS_MAX as usize + 1);

/// The byte budget per hint. A page with larger hints has fewer of them.
const PAGE_BYTES_PER_RECORD: u32 = 2 << 10;

/// An audit waits for all running tasks, so a long delivery is split into tasks of this many pages.
const PAGES_MAX: u32 = 32;

#[derive(Debug)]
pub struct Handoff {
    target: NodeId,
    after: Option<HintKey>,
    pages: u32,
    size: RoundSize,
    phase: Phase,
    report: HandoffReport,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HandoffReport {
    /// Hints that are durable at every required node.
    pub delivered: u64,
    /// Hints that were refused because of their content. They are kept.
    pub refused: u64,
    /// Hints whose recipient is not accepting any at present. They are kept.
    pub failed: u64,
}

#[derive(Debug)]
enum Phase {
    /// No request is in flight.
    Idle,
    /// A page of hints is being read.
    Scanning,
    /// A page of hints was sent.
    Sending(Vec<Sent>),
    /// Delivered hints are being deleted. `is_last` ends the delivery after that, because a node failed.
    Dropping { is_last: bool },
}

#[derive(Debug)]
struct Sent {
    key: HintKey,
    digest: u128,
    /// The number of requests that were sent for this hint.
    requests: usize,
    recipients: Vec<NodeIndex>,
}

impl Handoff {
    pub fn new(target: NodeId) -> Self {
        Self {
            target,
            after: None,
            pages: 0,
            size: RoundSize::MIN,
            phase: Phase::Idle,
            report: HandoffReport::default(),
        }
    }

    pub fn target(&self) -> NodeId {
        self.target
    }

    pub fn report(&self) -> HandoffReport {
        self.report
    }

    /// The task that takes over the cursor and the report, if this one ended at its page limit.
    pub(crate) fn successor(&self) -> Option<Self> {
        (self.pages > PAGES_MAX).then(|| Self { after: self.after, report: self.report, ..Self::new(self.target) })
    }

    /// Continues after a round with its answers in order, or starts with none.
    pub fn next(&mut self, answers: Vec<RoundAnswer>, size: RoundSize, holdings: &LocalPartitions) -> TaskStep {
        self.size = size;
        match mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Idle => self.scan(),
            Phase::Scanning => match answers.into_iter().next() {
                Some(RoundAnswer::Hints(page)) => self.send(page, holdings),
                _ => TaskStep::End(TaskResult::Failed),
            },
            Phase::Sending(sent) => self.sent(sent, &answers, holdings),
            Phase::Dropping { is_last } => self.dropped(is_last, &answers),
        }
    }

    fn scan(&mut self) -> TaskStep {
        self.pages += 1;
        if self.pages > PAGES_MAX {
            return TaskStep::End(TaskResult::Complete);
        }
        self.phase = Phase::Scanning;
        let (target, after) = (self.target, self.after);
        let records_max = self.size.records().min(PAGE_RECORDS_MAX) as u32;
        let bytes_max = records_max * PAGE_BYTES_PER_RECORD;
        TaskStep::Ask(alloc::vec![RoundRequest::HintScan { target, after, records_max, bytes_max }])
    }

    /// Sends a page of hints to the nodes that need them.
    fn send(&mut self, page: HintPage, holdings: &LocalPartitions) -> TaskStep {
        let is_last_page = page.after.is_none();
        self.after = page.after;
        let (mut asks, mut sent) = (Vec::new(), Vec::new());
        for Hint { key, record } in page.hints {
            let Ok(digest) = record::verify(&key.store_key, &record) else {
                self.report.refused += 1;
                continue;
            };
            let partition = holdings.layout().partition(&key.store_key.id());
            let view = holdings.view(partition);
            let (before, recipients) = (asks.len(), self.recipients(partition, holdings));
            for &to in &recipients {
                let is_here = Some(to) == holdings.me();
                asks.push(merge(to, is_here, view, key.store_key, record.clone()));
            }
            if is_on(Bug::DropHintOnSend) {
                asks.push(drop_hint(key, digest));
            }
            sent.push(Sent { key, digest, requests: asks.len() - before, recipients });
        }
        if asks.is_empty() {
            return if is_last_page { TaskStep::End(TaskResult::Complete) } else { self.scan() };
        }
        self.phase = Phase::Sending(sent);
        TaskStep::Ask(asks)
    }

    /// Deletes the hints that all required nodes have.
    fn sent(&mut self, sent: Vec<Sent>, answers: &[RoundAnswer], holdings: &LocalPartitions) -> TaskStep {
        let (mut asks, mut rest, mut is_last) = (Vec::new(), answers, false);
        for Sent { key, digest, requests, recipients } in sent {
            let (mine, others) = rest.split_at(requests.min(rest.len()));
            rest = others;
            // A node that was force-removed in the meantime takes its copy with it.
            let is_void = recipients.iter().any(|to| holdings.is_removed(*to));
            // Without a recipient the hint is not delivered: it may be the only copy.
            let is_delivered = requests > 0
                && !is_void
                && mine.len() == requests
                && mine.iter().all(|answer| merge_result(answer) == MergeResult::Stored);
            if is_delivered {
                asks.push(drop_hint(key, digest));
                continue;
            }
            let is_failure = is_void
                || mine.iter().any(|answer| matches!(merge_result(answer), MergeResult::Failed | MergeResult::Full));
            is_last |= is_failure;
            *(if is_failure { &mut self.report.failed } else { &mut self.report.refused }) += 1;
        }
        if asks.is_empty() {
            return if is_last { TaskStep::End(TaskResult::Failed) } else { self.go_on() };
        }
        self.phase = Phase::Dropping { is_last };
        TaskStep::Ask(asks)
    }

    fn dropped(&mut self, is_last: bool, answers: &[RoundAnswer]) -> TaskStep {
        let are_stored = answers.iter().map(|answer| *answer == RoundAnswer::Written(ReplicaReply::Stored));
        let stored = are_stored.filter(|is_stored| *is_stored).count();
        self.report.delivered += stored as u64;
        // A delivered hint that can't be deleted is delivered again, which changes nothing at the target.
        if is_last || stored < answers.len() { TaskStep::End(TaskResult::Failed) } else { self.go_on() }
    }

    /// Continues with the next page, if there is one.
    fn go_on(&mut self) -> TaskStep {
        if self.after.is_none() { TaskStep::End(TaskResult::Complete) } else { self.scan() }
    }

    /// The nodes that must have a hint of this partition before it may be deleted.
    fn recipients(&self, partition: u32, holdings: &LocalPartitions) -> Vec<NodeIndex> {
        let layout = holdings.layout();
        // Force-removed nodes are sent nothing: hints for them go to the other owners.
        let owners: Vec<NodeIndex> = layout.owners(partition).filter(|owner| !holdings.is_removed(*owner)).collect();
        match layout.index_of(self.target) {
            Some(target) if owners.contains(&target) => alloc::vec![target],
            Some(_) | None => owners,
        }
    }
}

fn merge(to: NodeIndex, is_here: bool, view: View, store_key: StoreKey, record: Bytes) -> RoundRequest {
    if is_here {
        return RoundRequest::LocalWrite {
            operation: WriteOperation::Merge { view, store_key, record, kind: MergeKind::Repair },
        };
    }
    RoundRequest::Peer {
        to,
        operation: ReplicaRequest { view, store_key, action: ReplicaAction::Merge { record, kind: MergeKind::Repair } },
    }
}

/// The view only names the partition under which the hint is stored: hints have no epochs.
fn drop_hint(key: HintKey, digest: u128) -> RoundRequest {
    let HintKey { target, bits, prefix, store_key } = key;
    let view = View { prefix, bits, lo: 0, hi: 0 };
    RoundRequest::LocalHint { operation: HintOperation::Drop { target, view, store_key, digest } }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, vec, vec::Vec};

    use bytes::Bytes;

    use super::{Handoff, PAGES_MAX, RoundSize};
    use crate::{
        hint::{HintKey, HintOperation},
        ident::{NodeId, StoreKey},
        layout::{MemberState, NodeIndex, round_robin::one_partition, spans::Span},
        local_partitions::LocalPartitions,
        operation::Address,
        record,
        replica::ReplicaReply,
        ring::Ring,
        round::{Hint, HintPage, RoundAnswer, RoundRequest, TaskResult, TaskStep},
        version::Object,
    };

    /// Delivers a hint that node 4 keeps for a node, while nodes 0, 1 and 2 own the partition. Returns to whom it is
    /// sent, and what follows these answers.
    fn deliver(target: NodeId, answers: &[RoundAnswer]) -> (Vec<NodeIndex>, TaskStep) {
        deliver_with(target, answers, MemberState::Active)
    }

    /// Node 1 has this state by the time of the answers.
    fn deliver_with(target: NodeId, answers: &[RoundAnswer], state: MemberState) -> (Vec<NodeIndex>, TaskStep) {
        let [holdings, later] = [MemberState::Active, state].map(|state| {
            let mut layout = one_partition(1, None, &[0, 1, 2], &[], Span::stable(1));
            layout.members[1].state = state;
            LocalPartitions::new(Some(NodeIndex(4)), Arc::new(Ring::new(Arc::new(layout))), Vec::new())
        });
        let address = Address::new(Bytes::from_static(b"carts"), Bytes::from_static(b"alice"));
        let key = HintKey { target, bits: 0, prefix: 0, store_key: address.store_key };
        let hint = Hint { key, record: Bytes::from(record::encode(&address, &Object::new())) };
        let mut handoff = Handoff::new(target);
        assert!(matches!(handoff.next(Vec::new(), RoundSize::MAX, &holdings), TaskStep::Ask(_)));
        let page = RoundAnswer::Hints(HintPage { hints: vec![hint], after: None });
        let TaskStep::Ask(asks) = handoff.next(vec![page], RoundSize::MAX, &holdings) else {
            panic!("the hint is not sent")
        };
        let recipient = |ask: &RoundRequest| match ask {
            RoundRequest::Peer { to, .. } => *to,
            other => panic!("{other:?}"),
        };
        (asks.iter().map(recipient).collect(), handoff.next(answers.to_vec(), RoundSize::MAX, &later))
    }

    fn deletes_the_hint(next: &TaskStep) -> bool {
        let TaskStep::Ask(asks) = next else { return false };
        matches!(&asks[..], [RoundRequest::LocalHint { operation: HintOperation::Drop { .. } }])
    }

    #[test]
    fn a_hint_is_deleted_once_its_target_has_it() {
        let (recipients, next) = deliver(NodeId(2), &[RoundAnswer::Peer(ReplicaReply::Stored)]);
        assert_eq!(recipients, [NodeIndex(1)]);
        assert!(deletes_the_hint(&next), "{next:?}");
        let (_, next) = deliver(NodeId(2), &[RoundAnswer::Peer(ReplicaReply::Corrupt)]);
        assert_eq!(next, TaskStep::End(TaskResult::Complete), "it is kept, and others would be delivered");
    }

    #[test]
    fn a_hint_is_kept_if_its_target_is_force_removed_before_it_answers() {
        let (_, next) = deliver_with(NodeId(2), &[RoundAnswer::Peer(ReplicaReply::Stored)], MemberState::Lost);
        assert_eq!(next, TaskStep::End(TaskResult::Failed));
    }

    /// It may be the only copy of a write.
    #[test]
    fn a_hint_whose_target_owns_its_partition_no_more_is_kept_until_every_owner_has_it() {
        let stored = || RoundAnswer::Peer(ReplicaReply::Stored);
        let (recipients, next) = deliver(NodeId(4), &[stored(), stored(), RoundAnswer::NotSent]);
        assert_eq!(recipients, [NodeIndex(0), NodeIndex(1), NodeIndex(2)]);
        assert_eq!(next, TaskStep::End(TaskResult::Failed));
        let (_, next) = deliver(NodeId(4), &[stored(), stored(), stored()]);
        assert!(deletes_the_hint(&next), "{next:?}");
    }

    #[test]
    fn a_long_delivery_continues_from_its_cursor_in_a_new_task() {
        let cursor = Some(HintKey { target: NodeId(2), bits: 0, prefix: 0, store_key: StoreKey([7; 32]) });
        let mut handoff = Handoff { after: cursor, ..Handoff::new(NodeId(2)) };
        for _ in 0..PAGES_MAX {
            assert!(matches!(handoff.go_on(), TaskStep::Ask(_)));
            assert!(handoff.successor().is_none());
        }
        assert_eq!(handoff.go_on(), TaskStep::End(TaskResult::Complete));
        let TaskStep::Ask(asks) = handoff.successor().unwrap().scan() else { panic!("nothing is read") };
        assert!(matches!(asks[..], [RoundRequest::HintScan { after, .. }] if after == cursor));
    }
}
