//! A read-before-write stage, for writes that must see everything that a majority has acknowledged, such as a put
//! without a causal context. This node's replica first catches up with a majority of the owners, and the new version
//! then overwrites what it holds (Dynamo paper, section 4.4). An owner may lack acknowledged writes because it was down
//! or has only just received the partition. A version based on its own record alone would become a sibling of the older
//! value, as if the two had been written concurrently.
//!
//! Digests suffice while all replicas have the same record. Only records that this node lacks are fetched, and its
//! replica merges them before it creates the version. It therefore recognizes retries as usual, and also overwrites
//! whatever has reached it in the meantime. The version is created only once the merge is durable, because a failed
//! transaction would discard the merge but not the write that follows it.

use alloc::{boxed::Box, vec::Vec};

use bytes::Bytes;

use crate::{
    coordinator::{
        call::Ask,
        effects::{Effect, PeerCallResult},
        failure::reason,
        reads::quorum_read::{Found, QuorumRead, found, must_repeat},
        state::{OperationState, Shared, Transition},
    },
    operation::{ErrorCode, Failure, Outcome},
    quorum::{
        ReplicaIndex, ReplicaSet, Verdict,
        get::{Contents, ReadAnswer},
    },
    record,
    replica::{MergeKind, MintBasis, ReplicaReply, Write, WriteOperation},
};

/// If catching up is optional, a write waits for the catch-up read for a third of its timeout, but at most this long.
const WAIT_MS_MAX: u64 = 1_000;

#[derive(Debug)]
pub(in crate::coordinator) struct CatchUpStage {
    write: Write,
    /// Its tally counts the replicas whose record this node's replica has, or is about to merge.
    pub(in crate::coordinator) read: QuorumRead,
    /// The contents of the local replica; `None` until it has responded.
    mine: Option<Contents>,
    /// Digests of other replicas, until they can be compared with this node's.
    others: Vec<(ReplicaIndex, u128)>,
    /// Fetched records that this node's replica lacks, with their digests.
    fetched: Vec<(u128, Bytes)>,
    /// The number of merges of fetched records that are in flight.
    merging: usize,
}

impl CatchUpStage {
    /// Requests digests from a majority of the owners of every active configuration. Returns `None` if the write can
    /// begin immediately: either this node alone is a majority, or too few owners are reachable. In the latter case, a
    /// write that also needs a majority fails on its own.
    pub(in crate::coordinator) fn begin(
        write: &Write,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Result<Option<Self>, Failure> {
        shared.hedges.earn();
        let (quorums, unreachable) = (state.route.majorities()?, shared.unreachable(&state.route));
        let mine = ReplicaSet::first(1);
        match quorums.verdict(mine, unreachable) {
            Verdict::Lost if is_better_elsewhere(write, state) => return Err(cut_off()),
            Verdict::Lost | Verdict::Reached => return Ok(None),
            Verdict::Pending => {}
        }
        let mut catching_up = Self {
            write: write.clone(),
            read: QuorumRead::new(quorums, unreachable),
            mine: None,
            others: Vec::new(),
            fetched: Vec::new(),
            merging: 0,
        };
        catching_up.ask_more(shared.silent(&state.route), state, shared);
        Ok(Some(catching_up))
    }

    pub(in crate::coordinator) fn record_bytes(&self) -> usize {
        self.fetched.iter().map(|(_, record)| record.len()).sum()
    }

    pub(in crate::coordinator) fn on_answer(
        &mut self,
        (replica, ask): (ReplicaIndex, Ask),
        result: PeerCallResult,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if !self.read.end_call(replica, ask) {
            return Transition::Unmatched;
        }
        let is_me = state.route.is_me(replica);
        match &result {
            PeerCallResult::Answered(ReplicaReply::Stale(view)) if shared.observe_reported_view(view, state) => {
                return Transition::Restart;
            }
            // The mint would not fail if the record were rebuilt first, and a rebuild can lack recent writes.
            PeerCallResult::Answered(ReplicaReply::Corrupt) if is_me => {
                self.read.fail(replica, ErrorCode::Corrupt, state, shared);
                return self.fail(self.read.failure(state).lost(), state, shared);
            }
            _ if must_repeat(&result, state) => self.read.ask(replica, ask, state, shared),
            PeerCallResult::Answered(_) | PeerCallResult::NotSent | PeerCallResult::Unanswered => {
                self.count(replica, found(ask, result), state, shared);
            }
        }
        match self.read.tally.verdict() {
            Verdict::Reached => self.merge_fetched(state, shared),
            Verdict::Pending => {
                self.ask_more(ReplicaSet::NONE, state, shared);
                Transition::Wait
            }
            Verdict::Lost if is_better_elsewhere(&self.write, state) => self.fail(cut_off(), state, shared),
            Verdict::Lost if may_do_without(state) => self.merge_fetched(state, shared),
            Verdict::Lost if state.is_behind() => Transition::Restart,
            Verdict::Lost => self.fail(self.read.failure(state).lost(), state, shared),
        }
    }

    /// Whether asking a further owner may help later.
    pub(in crate::coordinator) fn may_hedge(&self) -> bool {
        self.merging == 0 && !self.read.is_over()
    }

    /// An owner is slow: asks a further one, or goes on without it if the write does not need a majority.
    pub(in crate::coordinator) fn on_hedge(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        if !self.may_hedge() {
            return Transition::Wait;
        }
        let is_optional = may_do_without(state);
        // Going on without the other owners costs more than a hedge: it may leave a sibling.
        if (is_optional || shared.take_hedge())
            && let Some(replica) = self.read.tally.next_hedge()
        {
            shared.counters.hedges += 1;
            self.read.ask(replica, Ask::Digest, state, shared);
        }
        let awaited = self.read.awaited();
        let gives_up = state.waiting_since.after((state.deadline.since(state.waiting_since) / 3).min(WAIT_MS_MAX));
        let unreachable = shared.unreachable(&state.route);
        // An owner whose record is in flight has responded, and is known to have something else.
        let is_fetching = !self.read.records_pending.without(unreachable).is_empty();
        let is_late = shared.now >= gives_up && !is_fetching && can_skip(awaited.union(unreachable), state, shared);
        if is_optional && (is_late || awaited.without(unreachable).is_empty()) {
            return self.merge_fetched(state, shared);
        }
        state.wake_at = (is_optional && shared.now < gives_up).then_some(gives_up);
        Transition::Wait
    }

    pub(in crate::coordinator) fn on_deadline(
        &mut self,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        shared.counters.timeouts += 1;
        self.fail(self.read.failure(state).timeout(), state, shared)
    }

    /// Counts an answer. What this node's replica lacks is fetched before it counts.
    fn count(
        &mut self,
        replica: ReplicaIndex,
        found: Result<Found, ErrorCode>,
        state: &OperationState,
        shared: &mut Shared,
    ) {
        match found {
            Ok(Found::Nothing) => self.compare(replica, None, state, shared),
            Ok(Found::Digest(digest)) => self.compare(replica, Some(digest), state, shared),
            Ok(Found::Record(record)) => match record::verify(&state.operation.address.store_key, &record) {
                Ok(digest) => {
                    self.fetched.push((digest, record));
                    self.read.count(replica, ReadAnswer::Record(Some(digest)), state);
                }
                Err(error) => self.read.fail(replica, error.failure().code, state, shared),
            },
            // The local record is unknown, so the records of all other replicas are merged here.
            Err(_) if state.route.is_me(replica) => {
                self.read.fail(replica, ErrorCode::Unavailable, state, shared);
                self.compare_others(None, state, shared);
            }
            Err(code) => self.read.fail(replica, code, state, shared),
        }
    }

    /// Counts what a replica holds, or fetches its record if this node may lack it.
    fn compare(&mut self, replica: ReplicaIndex, contents: Contents, state: &OperationState, shared: &mut Shared) {
        if state.route.is_me(replica) {
            self.read.count(replica, ReadAnswer::Record(contents), state);
            return self.compare_others(contents, state, shared);
        }
        let Some(digest) = contents else {
            return self.read.count(replica, ReadAnswer::Record(None), state);
        };
        match self.mine {
            None => self.others.push((replica, digest)),
            Some(mine) if mine == contents || self.fetched.iter().any(|(fetched, _)| *fetched == digest) => {
                self.read.count(replica, ReadAnswer::Record(contents), state);
            }
            Some(_) => self.read.ask(replica, Ask::Whole, state, shared),
        }
    }

    /// It is known what this node holds: compares the other replicas that have answered with it.
    fn compare_others(&mut self, mine: Contents, state: &OperationState, shared: &mut Shared) {
        self.mine = Some(mine);
        for (replica, digest) in core::mem::take(&mut self.others) {
            self.compare(replica, Some(digest), state, shared);
        }
    }

    fn ask_more(&mut self, silent: ReplicaSet, state: &OperationState, shared: &mut Shared) {
        for replica in self.read.tally.next_readers_avoiding(silent).iter() {
            self.read.ask(replica, Ask::Digest, state, shared);
        }
    }

    /// Merges the fetched records here. Without any, the put is written at once.
    fn merge_fetched(&mut self, state: &OperationState, shared: &mut Shared) -> Transition {
        self.read.ignore_pending();
        self.write.fencing.is_caught_up = self.read.tally.verdict() == Verdict::Reached;
        if self.fetched.is_empty() {
            return self.write();
        }
        shared.counters.caught_up += 1;
        self.merging = self.fetched.len();
        for (_, record) in self.fetched.drain(..) {
            let (view, store_key) = (state.route.view, state.operation.address.store_key);
            let operation = WriteOperation::Merge { view, store_key, record, kind: MergeKind::Repair };
            let call = Some(state.call(ReplicaIndex::FIRST, Ask::Whole));
            shared.effects.push(Effect::LocalWrite { call, operation });
        }
        Transition::Wait
    }

    pub(in crate::coordinator) fn on_merged(
        &mut self,
        outcome: ReplicaReply,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if self.merging == 0 {
            return Transition::Unmatched;
        }
        self.merging -= 1;
        let code = match outcome {
            ReplicaReply::Stored => None,
            ReplicaReply::Stale(view) if shared.observe_reported_view(&view, state) => {
                return Transition::Restart;
            }
            refused => Some(reason(&refused)),
        };
        self.write.fencing.is_caught_up &= code.is_none();
        let is_put = self.write.content.bytes().is_some();
        match code {
            // A full node would mint over a record that it knows to be stale. Another owner can take the put.
            Some(code) if code == ErrorCode::StorageFull && is_put || !may_do_without(state) => {
                self.read.failure_reason.add(code);
                self.fail(self.read.failure(state).lost(), state, shared)
            }
            _ if self.merging > 0 => Transition::Wait,
            _ => self.write(),
        }
    }

    /// A put that has not caught up may try again: an owner can return in time to acknowledge it.
    fn write(&self) -> Transition {
        let mut write = Box::new(self.write.clone());
        write.fencing.may_catch_up_later &= !write.fencing.is_caught_up;
        Transition::Write(write)
    }

    fn fail(&self, failure: Failure, state: &mut OperationState, shared: &mut Shared) -> Transition {
        let receipt = state.receipt(ReplicaSet::NONE, self.read.tally.quorums().need());
        state.reply(Outcome::Failed(failure), receipt, shared);
        Transition::End
    }
}

/// Whether the write may go on without catching up: it promises no more than the few replicas that store it, and tried
/// to catch up only because another node may have written the key a moment ago.
fn may_do_without(state: &OperationState) -> bool {
    !state.route.writes_to_majority(&state.consistency)
}

/// Whether the write could succeed without these owners. If not, nothing is gained by not waiting for them.
fn can_skip(owners: ReplicaSet, state: &OperationState, shared: &Shared) -> bool {
    let has_fallbacks = shared.layout().members.len() > usize::from(state.route.owners().len());
    let quorums = state.route.write_quorums(&state.consistency);
    state.consistency.is_sloppy && has_fallbacks
        || quorums.is_ok_and(|quorums| quorums.verdict(ReplicaSet::NONE, owners) != Verdict::Lost)
}

/// Whether a node that is cut off from the other owners leaves a put to them, instead of storing it on fallbacks.
fn is_better_elsewhere(write: &Write, state: &OperationState) -> bool {
    let is_blind_put = write.basis == MintBasis::Local && write.update.is_none();
    is_blind_put && state.attempt.has_alternative && state.consistency.is_sloppy
}

fn cut_off() -> Failure {
    Failure::new(ErrorCode::Unavailable, "the node cannot reach the key's other owners; nothing was written. Try again")
}
