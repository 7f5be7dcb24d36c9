//! The write stage of an operation (Dynamo paper, section 4.5). This node's replica creates (*mints*) the new version,
//! which is sent to the other owners in parallel with the local commit. The write is acknowledged once W distinct nodes
//! have it on disk.
//!
//! If an owner fails, a fallback node stores a hint for it (section 4.6). At consistency `available`, fallbacks are
//! asked immediately and count toward W. At other levels they are asked after the reply, and never count. An
//! acknowledged write therefore stays in progress until every owner has responded or its deadline has passed.

use bytes::Bytes;

use crate::{
    bug::{self, Bug},
    coordinator::{
        call::{Ask, CallId},
        effects::{Effect, PeerCallResult},
        failure::{self, FailureReason, QuorumFailure, is_final, reason},
        reads::get::touch_reply,
        state::{OperationState, Shared, Transition},
    },
    crdt::retention::Checkpoint,
    hint::HintOperation,
    ident::{NodeId, OpTag},
    layout::View,
    operation::{ErrorCode, Failure, Outcome, Reply},
    quorum::{
        OPERATION_REPLICAS_MAX, Quorums, ReplicaIndex, ReplicaSet, Verdict,
        put::{WriteAnswer, WriteTally},
    },
    record,
    replica::{MergeKind, Minted, Pinning, ReplicaAction, ReplicaReply, ReplicaRequest, Write, WriteOperation},
    token::{self, Undelete},
    version::{Dot, put::ReadContext},
};

#[derive(Debug)]
pub(in crate::coordinator) struct WriteStage {
    tally: WriteTally,
    /// Replicas and fallbacks that have not answered yet.
    pending: ReplicaSet,
    /// The owners whose copies were [held](super::spare_copies).
    spares: ReplicaSet,
    /// The object with the minted version, as a record; `None` before it is minted.
    record: Option<Bytes>,
    version: Option<MintedVersion>,
    /// See [`crate::replica::WriteFencing::tag`].
    tag: Option<OpTag>,
    kind: MergeKind,
    fallbacks: FallbackAssignments,
    failure_reason: FailureReason,
    /// Whether the put resumes with a version that was minted under an earlier view.
    is_resumed: bool,
    /// Whether an owner has stored the version as a sibling of one from another coordinator.
    has_siblings: bool,
    /// For an update of a counter, set or map: its checkpoint, until all owners have confirmed the update.
    checkpoint: Option<Checkpoint>,
}

/// The details of the minted version that go into the reply.
#[derive(Debug)]
struct MintedVersion {
    dot: Option<Dot>,
    clock: u64,
    siblings: u16,
    /// Whether the client gets a sealed context that has not been made yet.
    awaits_seal: bool,
    context: Option<Bytes>,
}

impl WriteStage {
    /// Passes the write to this node's replica, or to its hints if it coordinates as a fallback. Fails at once if too
    /// few nodes can be reached.
    pub(in crate::coordinator) fn begin(
        mut write: Write,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Result<Self, Failure> {
        // The preceding read may have spanned a stall.
        if shared.now >= state.deadline {
            return Err(failure::stalled());
        }
        write.fencing.limit = state.attempt.limit;
        state.may_catch_up_later = write.fencing.may_catch_up_later;
        // A touch has just checked its limit, and must extend the values that were live when it arrived, because its
        // reply reports those.
        if state.attempt.has_limit() && !write.update.as_ref().is_some_and(|terms| terms.is_touch) {
            write.wall_ms = state.wall_ms(shared.now);
        }
        write.fencing.pinning = match state.attempt {
            attempt if attempt.is_retry() => Pinning::Fenced { after: attempt.after },
            // Without a pin, a write that has replaced only the first version would also drop the second.
            attempt if attempt.has_limit() => {
                state.minted.map_or(Pinning::Never, |(_, after)| Pinning::Fenced { after })
            }
            _ => Pinning::Unfenced { may_be_retry: shared.may_be_retry(state) },
        };
        if !write.fencing.may_catch_up && !write.fencing.is_caught_up && !state.route.is_fallback() {
            // A node that is a majority by itself skips catching up.
            let is_sole = |owners: Quorums| owners.verdict(ReplicaSet::first(1), ReplicaSet::NONE) == Verdict::Reached;
            write.fencing.is_caught_up = state.route.majorities().is_ok_and(is_sole);
        }
        let quorums = state.route.write_quorums(&state.consistency)?;
        let has_own_version =
            write.update.is_none() && !matches!(write.fencing.undeletes, Some((Undelete::Current, _)));
        if has_own_version && !bug::is_on(Bug::OverwrittenRetryNotLogged) {
            write.fencing.tag = OpTag::of(write.op_id);
        }
        let mut writing = Self { tag: write.fencing.tag, ..Self::new(quorums, shared.unreachable(&state.route)) };
        let call = Some(state.call(ReplicaIndex::FIRST, Ask::Whole));
        let (view, address) = (state.route.view, state.operation.address.clone());
        let local = match writing.local_target(state, shared)? {
            Some(target) => Effect::LocalHint { call, operation: HintOperation::Mint { view, target, address, write } },
            None => Effect::LocalWrite { call, operation: WriteOperation::Mint { view, address, write } },
        };
        writing.start(local, state, shared)?;
        Ok(writing)
    }

    fn new(quorums: Quorums, unreachable: ReplicaSet) -> Self {
        Self {
            tally: WriteTally::new(quorums, ReplicaIndex::FIRST, unreachable),
            pending: ReplicaSet::NONE,
            spares: ReplicaSet::NONE,
            record: None,
            version: None,
            tag: None,
            kind: MergeKind::Write,
            fallbacks: FallbackAssignments::default(),
            failure_reason: FailureReason::default(),
            is_resumed: false,
            has_siblings: false,
            checkpoint: None,
        }
    }

    /// The owner that this node keeps a hint for, if it coordinates as a fallback: one that can't be reached, or else
    /// the first.
    fn local_target(&mut self, state: &OperationState, shared: &Shared) -> Result<Option<NodeId>, Failure> {
        if !state.route.is_fallback() {
            return Ok(None);
        }
        let unreachable = shared.unreachable(&state.route);
        let owner = unreachable.iter().chain(state.route.owners().iter()).next().unwrap_or(ReplicaIndex::FIRST);
        self.fallbacks.assign(ReplicaIndex::FIRST, owner);
        let target = shared.id_of(state.route.node(owner), &state.route);
        target.map(Some).ok_or_else(|| self.too_few_reachable(0, state))
    }

    /// Starts with the local write, unless too few other nodes can be reached.
    fn start(&mut self, local: Effect, state: &mut OperationState, shared: &mut Shared) -> Result<(), Failure> {
        if state.consistency.is_sloppy {
            self.assign_fallbacks(state, shared);
        }
        if self.tally.verdict() == Verdict::Lost {
            let reachable = self.tally.quorums().replicas().without(shared.unreachable(&state.route)).len();
            return Err(self.too_few_reachable(reachable, state));
        }
        self.pending.insert(ReplicaIndex::FIRST);
        shared.effects.push(local);
        Ok(())
    }

    pub(in crate::coordinator) fn record_bytes(&self) -> usize {
        self.record.as_ref().map_or(0, Bytes::len)
    }

    /// The version is minted: sends it to the other owners while the local commit runs.
    pub(in crate::coordinator) fn on_minted(
        &mut self,
        minted: Minted,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if !self.pending.contains(ReplicaIndex::FIRST) {
            return Transition::Unmatched;
        }
        self.replicate(minted, state, shared);
        if bug::is_on(Bug::AcknowledgeBeforeDurable) {
            self.tally.on_reply(ReplicaIndex::FIRST, state.route.view, WriteAnswer::Durable);
            return self.conclude(state, shared);
        }
        Transition::Wait
    }

    pub(in crate::coordinator) fn on_local(
        &mut self,
        reply: ReplicaReply,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if !self.pending.contains(ReplicaIndex::FIRST) {
            return Transition::Unmatched;
        }
        self.pending.remove(ReplicaIndex::FIRST);
        let refusal = match reply {
            ReplicaReply::Minted(minted) => {
                self.replicate(minted, state, shared);
                self.seal(state, shared);
                None
            }
            ReplicaReply::Stored | ReplicaReply::Digest(_) if self.is_resumed => {
                self.has_siblings |= reply != ReplicaReply::Stored;
                None
            }
            ReplicaReply::NeedsQuorumRead if self.record.is_none() && !state.lacks_guard => {
                state.lacks_guard = true;
                state.route.remove_fallbacks();
                return Transition::Coordinate;
            }
            ReplicaReply::Stale(view) if self.may_restart(ReplicaIndex::FIRST, &view, state, shared) => {
                return Transition::Restart;
            }
            refused => {
                shared.counters.corrupt += u64::from(refused == ReplicaReply::Corrupt);
                let answer = answer_of_refusal(&refused);
                let failure = match refused {
                    ReplicaReply::Failed(failure) => {
                        shared.counters.late_attempts += u64::from(failure.stale_stamp.is_some());
                        self.failure_reason.add_of(ReplicaIndex::FIRST, failure.code, self.tally.quorums());
                        failure
                    }
                    other => self.refusal(reason(&other), state),
                };
                Some((answer, failure))
            }
        };
        let answer = refusal.as_ref().map_or(WriteAnswer::Durable, |(answer, _)| *answer);
        self.count(ReplicaIndex::FIRST, answer, state, shared);
        match (refusal, &self.record) {
            // Nothing was sent to other nodes, so the replica's error describes the whole write.
            (Some((_, failure)), None) => self.fail(failure, state, shared),
            (Some(_) | None, _) => self.conclude(state, shared),
        }
    }

    /// Processes the answer of another owner, or of a fallback.
    pub(in crate::coordinator) fn on_peer(
        &mut self,
        replica: ReplicaIndex,
        result: PeerCallResult,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if state.route.is_me(replica) || !self.pending.contains(replica) {
            return Transition::Unmatched;
        }
        self.pending.remove(replica);
        let is_fallback = state.route.fallbacks().contains(replica);
        let answer = match result {
            PeerCallResult::Answered(ReplicaReply::Stored) => WriteAnswer::Durable,
            PeerCallResult::Answered(ReplicaReply::Digest(digest)) if !is_fallback => {
                // With the same digest, the siblings are only the expired versions that the update has kept.
                self.checkpoint.take_if(|_| self.record.as_ref().is_none_or(|sent| record::digest(sent) != digest));
                self.has_siblings = true;
                WriteAnswer::Durable
            }
            PeerCallResult::Answered(ReplicaReply::Stale(view)) if self.may_restart(replica, &view, state, shared) => {
                return Transition::Restart;
            }
            PeerCallResult::Answered(refused) => {
                shared.counters.corrupt += u64::from(refused == ReplicaReply::Corrupt);
                let code = reason(&refused);
                self.failure_reason.add_of(replica, code, self.tally.quorums());
                if is_final(code) {
                    self.fallbacks.exclude(if is_fallback { self.fallbacks.target(replica) } else { replica });
                }
                answer_of_refusal(&refused)
            }
            PeerCallResult::NotSent => {
                self.failure_reason.add(ErrorCode::Unavailable);
                WriteAnswer::Refused
            }
            PeerCallResult::Unanswered => {
                self.failure_reason.add(ErrorCode::Unavailable);
                WriteAnswer::Unknown
            }
        };
        shared.counters.hints_refused += u64::from(is_fallback && answer != WriteAnswer::Durable);
        self.count(replica, answer, state, shared);
        self.conclude(state, shared)
    }

    /// A replica did nothing because the operation's view is old. Returns whether the write restarts under a newer one.
    /// If nothing was minted yet, it does so even if a layout is still missing, because there is nothing else to wait
    /// for.
    fn may_restart(
        &mut self,
        replica: ReplicaIndex,
        reported: &View,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> bool {
        let has_newer_view =
            shared.observe_reported_view(reported, state) || (state.is_behind() && self.record.is_none());
        let may_restart = has_newer_view && !state.is_answered;
        if may_restart {
            self.count(replica, WriteAnswer::Refused, state, shared);
        }
        may_restart
    }

    /// Some nodes have not answered yet. If only the local disk is slow, the other replicas are enough. At consistency
    /// `available`, as many fallbacks are asked as W lacks; late answers count all the same.
    pub(in crate::coordinator) fn on_hedge(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        if state.is_answered || self.record.is_none() {
            return Transition::Wait;
        }
        if self.tally.is_durable() {
            return self.succeed(state, shared);
        }
        if !state.consistency.is_sloppy {
            return Transition::Wait;
        }
        let (need, got) = self.tally.quorums().need_and_got(self.tally.durable());
        let mut late = ReplicaSet::NONE;
        for replica in self.pending.iter().filter(|&replica| !state.route.is_me(replica)) {
            let is_owner = state.route.owners().contains(replica);
            late.insert(if is_owner { replica } else { self.fallbacks.target(replica) });
        }
        let lacking = (need - got).saturating_sub(u8::from(self.pending.contains(ReplicaIndex::FIRST)));
        late.iter().take(usize::from(lacking)).for_each(|owner| self.fallbacks.mark_slow(owner));
        self.conclude(state, shared)
    }

    /// The deadline has passed. If W replicas have the write and only the local disk is slow, it succeeds.
    pub(in crate::coordinator) fn on_deadline(
        &mut self,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if state.is_answered {
            self.leave_hints(state, shared);
            return Transition::End;
        }
        let is_complete = self.version.is_some() && !(self.has_siblings && state.may_catch_up_later);
        if self.tally.is_durable() && is_complete {
            self.acknowledge(state, shared);
            self.leave_hints(state, shared);
            return Transition::End;
        }
        shared.counters.timeouts += 1;
        let failure = self.failure(state).timeout();
        self.fail(failure, state, shared)
    }

    /// Sends the minted version to every owner that can be reached. It may be called again with the same version, or
    /// with another.
    ///
    /// A store may apply a write again after its transaction failed, and then mints a second version. Both are one
    /// operation (duplicates), so the second only has to reach all owners eventually, like a repair. Its context would
    /// not cover the first, so the client gets none.
    fn replicate(&mut self, minted: Minted, state: &mut OperationState, shared: &mut Shared) {
        if let Some(first) = &mut self.version {
            if first.dot != minted.dot {
                (first.awaits_seal, first.context) = (false, None);
                first.siblings = first.siblings.max(minted.siblings);
                self.record = Some(minted.record);
                let others = self.tally.quorums().replicas().without(shared.unreachable(&state.route));
                let others = others.iter().filter(|&replica| !state.route.is_me(replica));
                others.for_each(|replica| self.send(replica, None, state, shared));
            }
            return;
        }
        // This may be a duplicate of an attempt that was acknowledged.
        state.may_catch_up_later &= !minted.retried;
        if record::has_overflowed(&minted.record) {
            shared.counters.pin_overflows += 1;
            shared.overflowed = Some(state.operation.address.clone());
        }
        self.kind = minted.kind(self.tag);
        if let Some(retained) = minted.retained {
            self.checkpoint = retained.checkpoint;
        }
        self.spares = shared.spare_owners(state, self.tally.quorums().need());
        let Minted { record, dot, clock, siblings, is_sole: awaits_seal, .. } = minted;
        self.send_out(record, state, shared);
        self.version = Some(MintedVersion { dot, clock, siblings, awaits_seal, context: None });
    }

    /// Makes the client's context. The best time is after the local commit, while the other owners still flush.
    fn seal(&mut self, state: &OperationState, shared: &Shared) {
        if let Some((version, record)) = self.version.as_mut().zip(self.record.as_ref())
            && core::mem::take(&mut version.awaits_seal)
        {
            let (key, store_key) = (&shared.config.token_key, &state.operation.address.store_key);
            version.context = record::versions(record).map(|object| token::seal_object(key, store_key, &object));
        }
    }

    /// Sends the record to all nodes in use that can be reached.
    fn send_out(&mut self, record: Bytes, state: &OperationState, shared: &mut Shared) {
        self.record = Some(record);
        for replica in self.tally.next_replicas().iter() {
            self.pending.insert(replica);
            self.send(replica, Some(state.call(replica, Ask::Whole)), state, shared);
            if bug::is_on(Bug::HeldCopyCounts) && self.spares.contains(replica) {
                self.tally.on_reply(replica, state.route.view, WriteAnswer::Durable);
            }
        }
    }

    /// Sends the record to an owner, or as a hint to a fallback.
    fn send(&self, replica: ReplicaIndex, call: Option<CallId>, state: &OperationState, shared: &mut Shared) {
        let Some(record) = self.record.clone() else { return };
        let action = if state.route.owners().contains(replica) {
            ReplicaAction::Merge { record, kind: self.kind }
        } else {
            let owner = state.route.node(self.fallbacks.target(replica));
            let Some(target) = shared.id_of(owner, &state.route) else { return };
            shared.counters.hints += 1;
            ReplicaAction::Hint { target, record }
        };
        let operation = ReplicaRequest { view: state.route.view, store_key: state.operation.address.store_key, action };
        let copy = Effect::Peer { to: state.route.node(replica), call, operation };
        if self.spares.contains(replica) { shared.hold(copy, self.record_bytes()) } else { shared.effects.push(copy) }
    }

    fn count(&mut self, replica: ReplicaIndex, answer: WriteAnswer, state: &OperationState, shared: &mut Shared) {
        if !self.spares.is_empty() && answer != WriteAnswer::Durable {
            shared.stop_holding();
        } else if self.spares.contains(replica) && !state.is_answered {
            shared.note_spare_needed(state);
        }
        self.tally.on_reply(replica, state.route.view, answer);
        if answer != WriteAnswer::Durable && state.route.fallbacks().contains(replica) {
            self.fallbacks.failed(replica);
        }
    }

    /// Assigns a fallback to every failed owner that has none, as long as there are any. Fallbacks are sent their hints
    /// as soon as the version is minted.
    fn assign_fallbacks(&mut self, state: &mut OperationState, shared: &mut Shared) {
        for owner in self.fallbacks.unkept(self.tally.repairs(), self.tally.failed()).iter() {
            let Some(fallback) = shared.add_fallback(&mut state.route) else { return };
            self.fallbacks.assign(fallback, owner);
            if state.consistency.is_sloppy {
                self.tally.admit(fallback);
            }
            if self.record.is_some() {
                self.tally.next_replicas();
                self.pending.insert(fallback);
                self.send(fallback, Some(state.call(fallback, Ask::Whole)), state, shared);
            }
        }
    }

    /// The operation ends: sends a hint for every owner that is not known to have the version, without waiting for an
    /// answer.
    fn leave_hints(&mut self, state: &mut OperationState, shared: &mut Shared) {
        let lacking = self.tally.repairs();
        shared.note_undelivered(lacking, state);
        for owner in self.fallbacks.unkept(lacking, lacking).iter() {
            let Some(fallback) = shared.add_fallback(&mut state.route) else { return };
            self.fallbacks.assign(fallback, owner);
            self.send(fallback, None, state, shared);
        }
    }

    fn conclude(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        shared.note_undelivered(self.tally.failed(), state);
        let is_confirmed = state.route.owners().without(self.tally.durable()).is_empty();
        if let Some(checkpoint) = self.checkpoint.take_if(|_| is_confirmed) {
            shared.confirm_checkpoint(state, checkpoint);
        }
        if state.consistency.is_sloppy || state.is_answered {
            self.assign_fallbacks(state, shared);
        }
        if state.is_answered {
            return if self.pending.is_empty() { Transition::End } else { Transition::Wait };
        }
        if state.must_confirm(shared.now)
            && self.tally.is_durable()
            && self.tally.durable().len() > 1
            && state.route.writes_to_majority(&state.consistency)
        {
            state.is_confirming = true;
            return Transition::Restart;
        }
        match self.tally.verdict() {
            Verdict::Reached => self.succeed(state, shared),
            Verdict::Pending => Transition::Wait,
            Verdict::Lost if state.is_behind() => Transition::Restart,
            Verdict::Lost if self.failure_reason.depends_on(self.pending, self.tally.quorums()) => Transition::Wait,
            Verdict::Lost => {
                let failure = self.failure(state).lost();
                self.fail(failure, state, shared)
            }
        }
    }

    /// Sends the reply, and waits for the owners that have not answered. A put that has missed a write starts over, once.
    fn succeed(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        if self.has_siblings && core::mem::take(&mut state.may_catch_up_later) {
            (state.minted, state.maybe_applied) =
                (self.version.as_ref().and_then(|it| Some((it.dot?, it.clock))), true);
            state.waiting_since = shared.now;
            state.route.remove_fallbacks();
            return Transition::Coordinate;
        }
        self.acknowledge(state, shared);
        self.assign_fallbacks(state, shared);
        if self.pending.is_empty() {
            return Transition::End;
        }
        if shared.may_await_late_replies() {
            return Transition::AwaitLateReplies;
        }
        shared.counters.late_replies_skipped += 1;
        Transition::End
    }

    fn acknowledge(&mut self, state: &mut OperationState, shared: &mut Shared) {
        let durable = self.tally.durable();
        let mut receipt = state.receipt(durable, self.tally.quorums().need());
        receipt.durable = durable.len();
        // Reports to the witness that this put has read first, or has permanently abandoned that read. The client never
        // sees the flag.
        receipt.repaired = state.attempt.witness.is_some() && state.may_mint_again() && !state.may_catch_up_later;
        self.seal(state, shared);
        // The version is kept: the local commit may still end, and report another one.
        let outcome = match &mut self.version {
            Some(MintedVersion { clock, siblings, context, .. }) => {
                let context = context.take().or_else(|| unsealed_context(self.record.as_ref()?, state, shared));
                Outcome::Stored { context, siblings: *siblings, clock: *clock }
            }
            None => Outcome::Failed(self.refusal(ErrorCode::Internal, state)),
        };
        let touched = self.record.as_ref().and_then(|record| touch_reply(record, state, shared));
        state.acknowledge(touched.unwrap_or(Reply { outcome, receipt }), self.record.as_ref(), shared);
    }

    fn fail(&self, failure: Failure, state: &mut OperationState, shared: &mut Shared) -> Transition {
        let mut receipt = state.receipt(self.tally.durable(), self.tally.quorums().need());
        receipt.durable = self.tally.durable().len();
        self.record.iter().filter(|_| receipt.durable > 0).for_each(|record| shared.stream(state, record));
        state.reply(Outcome::Failed(failure), receipt, shared);
        Transition::End
    }

    fn failure<'r>(&self, state: &'r OperationState) -> QuorumFailure<'r> {
        QuorumFailure {
            need_and_got: self.tally.quorums().need_and_got(self.tally.durable()),
            failure_reason: self.failure_reason,
            maybe_applied: Some(
                (self.tally.maybe_applied() || state.maybe_applied) && !bug::is_on(Bug::DenyPartialWrite),
            ),
            route: &state.route,
        }
    }

    /// The error when this node's replica refused the write.
    fn refusal(&mut self, code: ErrorCode, state: &OperationState) -> Failure {
        self.failure_reason.add(code);
        let need_and_got = (self.tally.quorums().need(), 0);
        let maybe_applied = Some(code == ErrorCode::Internal || state.maybe_applied);
        QuorumFailure { need_and_got, failure_reason: self.failure_reason, maybe_applied, route: &state.route }.lost()
    }

    /// The error when too few nodes can be reached, so that nothing was started under this view.
    fn too_few_reachable(&self, reachable: u8, state: &OperationState) -> Failure {
        let need_and_got = (self.tally.quorums().need(), reachable);
        let maybe_applied = Some(state.maybe_applied);
        QuorumFailure { need_and_got, failure_reason: FailureReason::default(), maybe_applied, route: &state.route }
            .lost()
    }

    /// Whether any node may have stored something, or may still.
    pub(in crate::coordinator) fn maybe_applied(&self) -> bool {
        self.tally.maybe_applied()
    }
}

/// The context that a session must observe after it has written this record.
fn unsealed_context(record: &Bytes, state: &OperationState, shared: &Shared) -> Option<Bytes> {
    let address = &state.operation.address;
    let context = record::read_versions(address, record)?.seen().context;
    let seen = ReadContext { context, ..ReadContext::default() };
    Some(token::unseal(&token::seal(&shared.config.token_key, &address.store_key, &seen)))
}

/// Whether a replica may have stored the write all the same. After a reply of a kind that was not asked for, it is
/// unknown what the replica did.
fn answer_of_refusal(refused: &ReplicaReply) -> WriteAnswer {
    match refused {
        ReplicaReply::Stale(_) | ReplicaReply::Corrupt => WriteAnswer::Refused,
        ReplicaReply::Failed(failure) if !failure.maybe_applied => WriteAnswer::Refused,
        ReplicaReply::Failed(_)
        | ReplicaReply::Record(_)
        | ReplicaReply::Digest(_)
        | ReplicaReply::Absent
        | ReplicaReply::Stored
        | ReplicaReply::Minted(_)
        | ReplicaReply::NeedsQuorumRead
        | ReplicaReply::Moved { .. } => WriteAnswer::Unknown,
    }
}

/// A minted version, for a write that restarts under another view.
#[derive(Debug)]
pub(in crate::coordinator) struct MintedWrite {
    record: Bytes,
    version: MintedVersion,
    kind: MergeKind,
}

impl WriteStage {
    /// Continues with a version that was minted under an earlier view: this node and the others are sent its record
    /// under the current view, and nothing is minted.
    pub(in crate::coordinator) fn resume(
        minted: MintedWrite,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Result<Self, Failure> {
        let store_key = state.operation.address.store_key;
        let quorums = state.route.write_quorums(&state.consistency)?;
        let MintedWrite { record, version, kind } = minted;
        let mut writing = Self { is_resumed: true, kind, ..Self::new(quorums, shared.unreachable(&state.route)) };
        let (call, view) = (Some(state.call(ReplicaIndex::FIRST, Ask::Whole)), state.route.view);
        let kept = record.clone();
        let local = match writing.local_target(state, shared)? {
            Some(target) => {
                Effect::LocalHint { call, operation: HintOperation::Keep { view, target, store_key, record: kept } }
            }
            None => {
                Effect::LocalWrite { call, operation: WriteOperation::Merge { view, store_key, record: kept, kind } }
            }
        };
        writing.start(local, state, shared)?;
        writing.send_out(record, state, shared);
        writing.version = Some(version);
        Ok(writing)
    }

    /// Takes the minted version out of a write that restarts.
    pub(in crate::coordinator) fn take_minted(&mut self) -> Option<MintedWrite> {
        Some(MintedWrite { record: self.record.take()?, version: self.version.take()?, kind: self.kind })
    }
}

impl MintedWrite {
    pub(in crate::coordinator) fn record_bytes(&self) -> usize {
        self.record.len()
    }
}

/// The coordinator's part of hinted handoff: which fallback keeps a hint for which owner, and which owners still need one.
#[derive(Clone, Copy, Debug, Default)]
struct FallbackAssignments {
    /// By fallback: the owner that it keeps the hint for.
    targets: [ReplicaIndex; OPERATION_REPLICAS_MAX],
    /// Owners whose fallback was asked and has not failed.
    kept: ReplicaSet,
    /// Owners that have not answered in time, and still may.
    silent: ReplicaSet,
    /// Owners that get no fallback: they refused for a reason for which every node would refuse.
    excluded: ReplicaSet,
}

impl FallbackAssignments {
    /// Lets a fallback keep the hint for `owner`.
    fn assign(&mut self, fallback: ReplicaIndex, owner: ReplicaIndex) {
        self.targets[fallback.index()] = owner;
        self.kept.insert(owner);
    }

    /// The owner that a fallback keeps the hint for.
    fn target(&self, fallback: ReplicaIndex) -> ReplicaIndex {
        self.targets[fallback.index()]
    }

    /// The fallback refused the hint or did not confirm it, so its owner needs another.
    fn failed(&mut self, fallback: ReplicaIndex) {
        self.kept.remove(self.target(fallback));
    }

    /// The owner, or its fallback, is slow: the owner needs another fallback.
    fn mark_slow(&mut self, owner: ReplicaIndex) {
        self.silent.insert(owner);
        self.kept.remove(owner);
    }

    fn exclude(&mut self, owner: ReplicaIndex) {
        self.excluded.insert(owner);
    }

    /// The owners that lack the write, have failed or are slow, and have no fallback yet.
    fn unkept(&self, lacking: ReplicaSet, failed: ReplicaSet) -> ReplicaSet {
        lacking.intersection(failed.union(self.silent)).without(self.kept).without(self.excluded)
    }
}
