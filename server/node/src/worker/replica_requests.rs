//! Executes the requests of other nodes' coordinators on this node's replica, and read repairs of this node's own
//! records. Reads are answered from a snapshot at once, or after a prefetch if they need the disk. Merges and hints go
//! to the store's writer threads, and are answered when they are durable.
//!
//! This node's coordinator takes no part: the one that sent the request counts the answers.

use std::{cell::RefCell, mem, rc::Rc, sync::Arc};

use control::ClusterState;
use dynamo::{
    hint::HintOperation,
    ident::{NodeId, StoreKey},
    layout::{Layout, NodeIndex, View},
    operation::{ErrorCode, Failure},
    reap::{self, Mark},
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
};
use store::{Completion, CompletionQueue, HintSubmission, Progress, Rejected, Submission};

use super::{
    Driver, NodeParts,
    admission::Admitted,
    pending_calls::{PendingCalls, Results, Ticket},
};
use crate::{
    maintenance::{read_prefetched, read_warm},
    membership::catch_up,
    process::counters::Counters,
};

/// Requests of other nodes that are not answered yet.
pub(crate) struct ReplicaRequests {
    node: Arc<NodeParts>,
    counters: Arc<Counters>,
    completions: Arc<CompletionQueue>,
    waiting: RefCell<PendingCalls<ReplicaReply, Admitted>>,
    repairs: RefCell<Vec<Vec<Submission>>>,
}

/// The node that a call comes from.
#[derive(Clone, Copy, Debug)]
pub struct Sender {
    pub id: NodeId,
    /// The sender's node index at the time the call arrived.
    pub index: Option<NodeIndex>,
    pub epoch: u64,
    pub mark: Mark,
}

impl Sender {
    /// Returns true if this call may write. Otherwise, its records could resurrect a deleted value whose tombstone was
    /// purged. The writes must be submitted before this thread does anything else.
    pub fn may_write(&self, node: &NodeParts, layout: &Layout) -> bool {
        let known = self.index.and_then(|index| layout.member(index)).filter(|member| member.id == self.id);
        let member = known.or_else(|| layout.member_with_id(self.id));
        let departure = || node.membership.departure_of(self.id);
        reap::admits_sender(member.map(|member| member.state), departure, (self.epoch, layout.epoch))
            && node.reaping.participant().admits(self.id, self.mark, self.epoch)
    }
}

impl ReplicaRequests {
    pub(super) fn new(node: Arc<NodeParts>, number: usize) -> Self {
        let repairs = RefCell::new((0..node.store.identity().shards).map(|_| Vec::new()).collect());
        let (counters, completions) = (Arc::clone(&node.counters[number]), CompletionQueue::new());
        Self { node, counters, completions, waiting: RefCell::new(PendingCalls::new()), repairs }
    }

    /// Starts another node's operations, at least one, and returns the results now or later.
    pub(crate) fn execute(
        driver: &Rc<Driver>,
        sender: Sender,
        operations: Vec<Result<ReplicaRequest, Failure>>,
        admitted: Admitted,
    ) -> Results<ReplicaReply> {
        let merges = &driver.replica_requests;
        merges.counters.peer_batches_in.one();
        merges.counters.peer_operations_in.add(operations.len() as u64);
        let waiting = &mut *merges.waiting.borrow_mut();
        let call = waiting.begin(operations.len(), admitted);
        let operations = operations.into_iter().enumerate().map(|(at, operation)| (call.ticket(at), operation));
        Self::dispatch(driver, waiting, sender, operations);
        waiting.results(call)
    }

    /// Starts the operations for which this node has the layouts, and defers the others.
    fn dispatch(
        driver: &Rc<Driver>,
        waiting: &mut PendingCalls<ReplicaReply, Admitted>,
        sender: Sender,
        operations: impl ExactSizeIterator<Item = (Ticket, Result<ReplicaRequest, Failure>)>,
    ) {
        let (merges, ring) = (&driver.replica_requests, Arc::clone(&driver.ring_snapshot().ring));
        let needs_layout = |operation: &ReplicaRequest| {
            // Only the newer layout distinguishes a new node from a removed one, whose records could undo a delete.
            if sender.index.is_none() && matches!(operation.action, ReplicaAction::Merge { .. }) {
                return true;
            }
            // Even an owner's hint waits, because this node may be a custodian only in the newer layout.
            let caller = sender.index.filter(|_| !matches!(operation.action, ReplicaAction::Hint { .. }));
            merges.node.membership.custody().needs_layout(ring.newest(), caller, sender.epoch, &operation.store_key)
        };
        let (mut ready, mut ahead, mut early) = (Vec::with_capacity(operations.len()), Vec::new(), Vec::new());
        for (ticket, operation) in operations {
            match operation {
                Err(failure) => waiting.put(ticket, ReplicaReply::Failed(failure)),
                // The sender has a newer ring.
                Ok(operation) if sender.epoch > ring.epoch() && needs_layout(&operation) => {
                    early.push((ticket, operation))
                }
                Ok(operation) if catch_up::is_newer_view(&operation.view, &ring) => ahead.push((ticket, operation)),
                Ok(operation) => ready.push((ticket, operation)),
            }
        }
        ahead.extend(merges.begin(driver, waiting, ready, sender, ring.newest()));
        if !ahead.is_empty() {
            tokio::task::spawn_local(Self::begin_after_catch_up(Rc::clone(driver), sender, ahead));
        }
        if !early.is_empty() {
            tokio::task::spawn_local(Self::dispatch_after_layout(Rc::clone(driver), sender, early));
        }
    }

    async fn dispatch_after_layout(driver: Rc<Driver>, sender: Sender, early: Vec<(Ticket, ReplicaRequest)>) {
        let reached = catch_up::reach_epoch(&driver.node.membership, sender.epoch).await;
        driver.follow(&driver.node.membership.ring_snapshot());
        let operations = early.into_iter().map(|(ticket, operation)| (ticket, reached.clone().map(|()| operation)));
        Self::dispatch(&driver, &mut driver.replica_requests.waiting.borrow_mut(), sender, operations);
    }

    /// Starts operations whose views are newer than this node's, after catching up with them.
    async fn begin_after_catch_up(driver: Rc<Driver>, sender: Sender, ahead: Vec<(Ticket, ReplicaRequest)>) {
        let mut views: Vec<View> = ahead.iter().map(|(_, operation)| operation.view).collect();
        views.sort_unstable();
        views.dedup();
        for view in views {
            if let Err(failure) = catch_up::adopt_view(&driver.node.membership, view).await {
                tracing::debug!(?view, why = %failure.message, "this node could not catch up with a view");
            }
        }
        let ring = driver.node.membership.ring();
        let (merges, mut waiting) = (&driver.replica_requests, driver.replica_requests.waiting.borrow_mut());
        // This holds for writes as well: nothing may be stored under a view whose layouts are not here. An operation that is refused for
        // another reason is answered with this node's view.
        let (mut behind, level): (Vec<_>, Vec<_>) =
            ahead.into_iter().partition(|(_, operation)| catch_up::is_newer_view(&operation.view, &ring));
        behind.extend(merges.begin(&driver, &mut waiting, level, sender, ring.newest()));
        for (ticket, operation) in behind {
            let message = "this node has an older ring than the request and could not catch up; nothing was done. Try again \
                 later";
            tracing::debug!(view = ?operation.view, "{message}");
            waiting.put(ticket, ReplicaReply::Failed(Failure::new(ErrorCode::StaleView, message)));
        }
    }

    /// Starts operations. Reads whose views are newer than this node's are returned.
    fn begin(
        &self,
        driver: &Rc<Driver>,
        waiting: &mut PendingCalls<ReplicaReply, Admitted>,
        operations: Vec<(Ticket, ReplicaRequest)>,
        sender: Sender,
        layout: &Layout,
    ) -> Vec<(Ticket, ReplicaRequest)> {
        let may_write = sender.may_write(&self.node, layout);
        let (mut reads, mut hints, mut behind) = ((Vec::new(), Vec::new()), Vec::new(), Vec::new());
        let mut submissions: Vec<Vec<Submission>> =
            (0..self.node.store.identity().shards).map(|_| Vec::new()).collect();
        let share = operations.len().div_ceil(submissions.len());
        let mut submit = |ticket: Ticket, operation: WriteOperation| {
            let submissions = &mut submissions[self.node.store.shard_of(&operation.store_key())];
            if submissions.is_empty() {
                submissions.reserve_exact(share);
            }
            submissions.push(Submission { token: Some(ticket.0), operation });
        };
        for (ticket, operation) in operations {
            match operation {
                ReplicaRequest {
                    action: ReplicaAction::Merge { .. } | ReplicaAction::Vote(_) | ReplicaAction::Hint { .. },
                    store_key,
                    ..
                } if !may_write
                    || !control::lock_out::admits(
                        &*self.node.membership,
                        layout,
                        (sender.id, sender.index),
                        &store_key,
                    ) =>
                {
                    self.node.reaping.progress().totals.refused_writes += 1;
                    waiting.put(ticket, ReplicaReply::Failed(reap::refusal()));
                }
                ReplicaRequest { view, store_key, action: ReplicaAction::Merge { record, kind } } => {
                    submit(ticket, WriteOperation::Merge { view, store_key, record, kind });
                }
                ReplicaRequest { view, store_key, action: ReplicaAction::Vote(record) } => {
                    submit(ticket, WriteOperation::Vote { view, store_key, record });
                }
                ReplicaRequest { view, store_key, action: ReplicaAction::Hint { target, record } } => {
                    match self.check_hint(&view, &store_key, target, sender.epoch) {
                        Ok(()) => {
                            let operation = HintOperation::Keep { view, target, store_key, record };
                            hints.push(HintSubmission { token: Some(ticket.0), operation });
                        }
                        Err(failure) => waiting.put(ticket, ReplicaReply::Failed(failure)),
                    }
                }
                operation @ ReplicaRequest {
                    action:
                        ReplicaAction::Read | ReplicaAction::Witness(_) | ReplicaAction::Digest | ReplicaAction::ReadHint,
                    ..
                } => {
                    reads.0.push(ticket);
                    reads.1.push(operation);
                }
            }
        }
        if !reads.0.is_empty() {
            let (mut results, mut cold) = (Vec::with_capacity(reads.0.len()), Vec::new());
            read_warm(&self.node.store, &self.node.maintenance, &reads.1, &mut results);
            for ((ticket, operation), result) in reads.0.into_iter().zip(reads.1).zip(results) {
                if store::is_deferred(&result) {
                    cold.push((ticket, operation));
                } else if catch_up::needs_catch_up(&self.node.membership, &operation, &result) {
                    behind.push((ticket, operation));
                } else {
                    waiting.put(ticket, self.counted(result));
                }
            }
            if !cold.is_empty() {
                tokio::task::spawn_local(Self::read_after_prefetch(Rc::clone(driver), cold));
            }
        }
        for (shard, submissions) in submissions.into_iter().enumerate().filter(|(_, some)| !some.is_empty()) {
            if let Err(refused) = self.node.store.submit(shard, &self.completions, submissions) {
                put_refused(waiting, refused);
            }
        }
        if !hints.is_empty()
            && let Err(refused) = self.node.store.hints().submit(&self.completions, hints)
        {
            put_refused(waiting, refused);
        }
        behind
    }

    async fn read_after_prefetch(driver: Rc<Driver>, cold: Vec<(Ticket, ReplicaRequest)>) {
        let (tickets, operations): (Vec<Ticket>, Vec<ReplicaRequest>) = cold.into_iter().unzip();
        let results = read_prefetched(&driver.node.store, &driver.node.maintenance, &operations).await;
        let (merges, mut waiting) = (&driver.replica_requests, driver.replica_requests.waiting.borrow_mut());
        for (ticket, result) in tickets.into_iter().zip(results) {
            waiting.put(ticket, merges.counted(result));
        }
    }

    /// Checks whether this node may keep a hint for `target`. An owner of the key must not, because its own answer to the write counts
    /// already. And `target` must be an owner, because nothing would read a hint for another node. This node must be active: no
    /// node accepts its hints once it has left the ring.
    fn check_hint(&self, view: &View, store_key: &StoreKey, target: NodeId, sender_epoch: u64) -> Result<(), Failure> {
        let known = self.node.membership.ring_snapshot();
        let (id, layout) = (store_key.id(), known.layout());
        // While a partition moves, every owner in an active configuration may be counted itself.
        let owners: Vec<NodeIndex> = match known.ring.configurations(&id, view) {
            Some(configurations) => configurations.into_iter().flat_map(|set| set.owners).collect(),
            None => layout.owners(layout.partition(&id)).collect(),
        };
        let is_owned = |node: Option<NodeIndex>| node.is_some_and(|node| owners.contains(&node));
        let is_fallback = !is_owned(known.me) && is_owned(known.index_of(target));
        let Some(me) = known.me.filter(|me| is_fallback && layout.is_active(*me)) else {
            let message = "this node can't be a fallback for this key: it is not an active member, or it is an owner \
                 itself, or the target node is not; nothing was done. Fetch the ring";
            return Err(Failure::new(ErrorCode::StaleView, message));
        };
        self.node.membership.custody().check_hint(&known.ring, me, store_key, sender_epoch)
    }

    /// Queues a read repair of this node's own record.
    pub(super) fn repair(&self, operation: WriteOperation) {
        let shard = self.node.store.shard_of(&operation.store_key());
        self.repairs.borrow_mut()[shard].push(Submission { token: None, operation });
    }

    /// Submits the queued repairs to the store. If its queue is full they are dropped: a later read finds the difference again.
    pub(super) fn submit_repairs(&self) {
        for (shard, repairs) in self.repairs.borrow_mut().iter_mut().enumerate().filter(|(_, some)| !some.is_empty()) {
            if let Err(refused) = self.node.store.submit(shard, &self.completions, mem::take(repairs)) {
                self.counters.repairs_dropped.add(refused.submissions.len() as u64);
            }
        }
    }

    /// Receives the results of the store, forever.
    pub(crate) async fn complete(driver: Rc<Driver>) {
        let merges = &driver.replica_requests;
        let mut completions = Vec::new();
        loop {
            merges.completions.arrived().await;
            merges.completions.drain(&mut completions);
            let mut waiting = merges.waiting.borrow_mut();
            for Completion { token, progress } in completions.drain(..) {
                match progress {
                    Progress::Minted(_) => {}
                    Progress::Finished(reply) => waiting.put(Ticket(token), merges.counted(reply)),
                }
            }
        }
    }

    fn counted(&self, result: ReplicaReply) -> ReplicaReply {
        match &result {
            ReplicaReply::Stale(_) => self.counters.stale_views.one(),
            ReplicaReply::Corrupt => self.counters.corrupt_records.one(),
            ReplicaReply::Record(_)
            | ReplicaReply::Digest(_)
            | ReplicaReply::Absent
            | ReplicaReply::Stored
            | ReplicaReply::Minted(_)
            | ReplicaReply::NeedsQuorumRead
            | ReplicaReply::Moved { .. }
            | ReplicaReply::Failed(_) => {}
        }
        result
    }
}

/// Answers operations that a writer refused.
fn put_refused<O>(waiting: &mut PendingCalls<ReplicaReply, Admitted>, refused: Rejected<O>) {
    for token in refused.submissions.into_iter().filter_map(|submission| submission.token) {
        waiting.put(Ticket(token), ReplicaReply::Failed(refused.failure.clone()));
    }
}
