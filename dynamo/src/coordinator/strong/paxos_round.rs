//! Executes an operation on a strong key with CASPaxos ([`crate::version::register`]). This node is the proposer and
//! the key's owners are the acceptors. While the partition moves, a majority of each active set of owners is needed.
//!
//! A read asks a majority for their records. If all have accepted the same value, it returns that value after one round
//! trip. Otherwise, and for every write, the operation joins the key's queue
//! ([`crate::coordinator::strong::registers`]). One queued operation at a time runs a Paxos round for all of them. A
//! round takes two round trips (prepare and accept), or one if this node already holds a promise from its previous
//! round. If an acceptor has promised a higher ballot to another proposer, the round backs off, longer with every
//! attempt, and retries with a ballot above that one.
//!
//! No result is reported before a majority has accepted it, not even a failed condition. No two prepare requests use
//! the same ballot. An operation that restarts because the owners have changed gets a new stage and hence a new ballot,
//! because the new acceptors have not promised the old one.

use alloc::vec::Vec;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    proposal::{Change, Decision, Expected, Mutation, Round, Rules},
    registers::{Accepted, Lead, Place, QueueEvent},
    replies,
};
use crate::{
    bug::{self, Bug},
    coordinator::{
        call::Ask,
        effects::{Effect, PeerCallResult, TransactionWork},
        failure::{FailureReason, QuorumFailure, reason},
        reads::quorum_read::{is_omitted, must_repeat},
        state::{OperationState, Shared, Transition},
    },
    operation::{ErrorCode, Failure, Outcome, Receipt, Reply},
    quorum::{Quorums, ReplicaIndex, ReplicaSet, Verdict},
    record,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    tick::Tick,
    transaction::PATIENCE_MS,
    version::{Object, register::Ballot},
};

/// The maximum backoff before another attempt: this many milliseconds, or the duration of this many Paxos phases if
/// that is longer. The competing proposer needs up to three phases to finish.
const WAIT_MS_MAX: u64 = 64;
const WAIT_PHASES_MAX: u64 = 8;

/// How long a read waits for more owners, in addition to the round trip to them, before it runs a Paxos round.
const FURTHER_OWNERS_MS: u64 = 30;

/// The round trips that an attempt of a transaction may need from its first intent until that is resolved.
const ATTEMPT_ROUND_TRIPS: u64 = 8;

#[derive(Debug)]
pub(in crate::coordinator) struct PaxosRound {
    phase: Phase,
    phase_began: Tick,
    /// `None` for a read.
    change: Option<Change>,
    quorums: Quorums,
    /// Owners that were asked in this phase and have not answered.
    pending: ReplicaSet,
    /// Owners that have responded positively in this phase.
    granted: ReplicaSet,
    /// Owners that are unreachable, have failed, or have rejected the request in this phase.
    failed: ReplicaSet,
    /// The value with the highest ballot among the answers.
    current: Object,
    /// Whether the responses have different values, or a value that not all owners have accepted.
    is_divided: bool,
    /// Owners that have reported in this phase that they accepted `current`.
    agreeing: ReplicaSet,
    /// How long a read with divergent responses waits for more owners, as a deadline.
    waits_until: Option<Tick>,
    /// The operation's position in the register's queue, while it is queued.
    place: Option<Place>,
    ballot: Ballot,
    /// The highest ballot that an acceptor has reported.
    highest: Ballot,
    /// Whether an acceptor rejected the ballot because it has promised a higher one.
    is_outbid: bool,
    attempts: u32,
    proposed: Option<Proposal>,
    /// Whether an owner may have accepted the operation's write. While the operation is queued, the queue tracks this.
    maybe_applied: bool,
    failure_reason: FailureReason,
}

#[derive(Debug)]
struct Proposal {
    record: Bytes,
    value: Object,
    /// The outcome for each queued operation if the proposal is accepted.
    decisions: Vec<(Place, Decision)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Waits in the queue for the turn, or for another operation's round to decide it.
    Queued,
    /// An increment that joins the queue at this time, to let a compare-and-set pass.
    Paused(Tick),
    /// Had the turn when its queue was parked, and resumes it at this time unless another operation has done so.
    Parked(Tick),
    ReadStage,
    Preparing,
    Accepting,
    /// Tries again at this time.
    Waiting(Tick),
}

impl PaxosRound {
    /// Begins an operation, or refuses it if no majority can be reached.
    pub(in crate::coordinator) fn begin(
        change: Option<Change>,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Result<Self, Failure> {
        state.check_term(shared)?;
        let quorums = state.route.majorities()?;
        let mut deciding = Self {
            phase: Phase::Queued,
            phase_began: shared.now,
            change,
            quorums,
            pending: ReplicaSet::NONE,
            granted: ReplicaSet::NONE,
            failed: ReplicaSet::NONE,
            current: Object::new(),
            is_divided: false,
            agreeing: ReplicaSet::NONE,
            waits_until: None,
            place: None,
            ballot: Ballot::default(),
            highest: Ballot::default(),
            is_outbid: false,
            attempts: 0,
            proposed: None,
            maybe_applied: false,
            failure_reason: FailureReason::default(),
        };
        let unreachable = shared.unreachable(&state.route);
        if quorums.verdict(ReplicaSet::NONE, unreachable) == Verdict::Lost {
            let reachable = quorums.replicas().without(unreachable).len();
            let need_and_got = (quorums.need_and_got(ReplicaSet::NONE).0, reachable);
            return Err(QuorumFailure { need_and_got, ..deciding.failure(state) }.lost_in_strong());
        }
        let waiter = deciding.change.as_ref().and_then(Change::waiter);
        if let Some(waiter) = waiter {
            shared.registers.locks.arrive(state.operation.address.store_key, waiter, shared.now);
        }
        // A waiter that polls mostly finds the lock taken, which a read shows without writing to any disk.
        if deciding.is_plain_read(state) || waiter.is_some_and(|waiter| waiter.waited_ms > 0) {
            deciding.read(state, shared);
        } else if let Some(Change { mutation: Mutation::Add(_), .. }) = deciding.change
            && let Some(end) =
                shared.registers.pauses.end(state.operation.address.store_key, shared.now, state.deadline)
        {
            deciding.phase = Phase::Paused(end);
            state.wake_at = Some(end);
        } else {
            deciding.join_queue(state, shared);
        }
        Ok(deciding)
    }

    /// Whether agreeing records answer it. A settling read needs a round, after which no earlier proposal can be chosen.
    fn is_plain_read(&self, state: &OperationState) -> bool {
        self.change.is_none() && !state.operation.consistency.is_settling()
    }

    /// Whether its ballot must exceed the promise of every owner that answers, not only those of a majority.
    fn outbids_all(&self) -> bool {
        matches!(self.change, Some(Change { mutation: Mutation::Strip(0), .. }))
    }

    pub(in crate::coordinator) fn is_at(&self, place: Place) -> bool {
        self.place == Some(place)
    }

    pub(in crate::coordinator) fn leave_queue(&mut self, state: &OperationState, shared: &mut Shared) {
        if let Some(place) = self.place.take() {
            self.maybe_applied |= shared.registers.leave(state.operation.address.store_key, place);
        }
    }

    pub(in crate::coordinator) fn maybe_applied(&self) -> bool {
        self.maybe_applied
    }

    /// Whether it may help to ask an owner that a read has not asked yet.
    pub(in crate::coordinator) fn may_hedge(&self) -> bool {
        self.phase == Phase::ReadStage && !self.untried().is_empty()
    }

    fn join_queue(&mut self, state: &OperationState, shared: &mut Shared) {
        (self.phase, self.pending) = (Phase::Queued, ReplicaSet::NONE);
        let (store_key, slot) = (state.operation.address.store_key, state.calls.slot());
        self.place =
            Some(shared.registers.join(store_key, slot, self.change.clone(), state.now_wall_ms, state.deadline));
    }

    pub(in crate::coordinator) fn on_notice(
        &mut self,
        notice: QueueEvent,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if let (QueueEvent::Turn, Err(failure)) = (&notice, state.check_term(shared)) {
            return self.abandon(failure, state, shared);
        }
        match notice {
            QueueEvent::Decided { decision: Decision::Blocked, .. } => {
                self.place = None;
                return state.read_at_proposer(shared);
            }
            QueueEvent::Decided { decision, is_in_doubt, accepted } => {
                self.place = None;
                self.note_contention(&decision, state, shared);
                return self.answer((decision, is_in_doubt), &accepted.value, accepted.receipt.clone(), state, shared);
            }
            // A read is repeated first: the concurrent write that it saw may have finished.
            QueueEvent::Turn
                if self.is_plain_read(state) && shared.registers.is_alone(&state.operation.address.store_key) =>
            {
                self.read(state, shared);
            }
            QueueEvent::Turn => self.propose_or_prepare(state, shared),
        }
        Transition::Wait
    }

    fn note_contention(&self, decision: &Decision, state: &OperationState, shared: &mut Shared) {
        let expected = match self.change.as_ref().map(|change| &change.mutation) {
            Some(Mutation::Set(_, expected)) => expected,
            Some(Mutation::Prepare(preparation)) => &preparation.expected,
            _ => return,
        };
        let Expected::Version { .. } = expected else { return };
        let store_key = state.operation.address.store_key;
        match decision {
            Decision::Conflict { .. } | Decision::Invalid(Failure { code: ErrorCode::Conflict, .. }) => {
                shared.registers.pauses.on_conflict(store_key, shared.now);
            }
            Decision::Applied { .. } | Decision::Answered(_) => shared.registers.pauses.on_success(store_key),
            Decision::Read | Decision::Blocked | Decision::Invalid(_) | Decision::Refused(_) => {}
        }
    }

    /// Begins a phase with new call ids: an answer to an earlier request must not count as one to this.
    fn start_phase(&mut self, phase: Phase, state: &mut OperationState, shared: &mut Shared) {
        state.calls = shared.calls(state.calls.slot());
        state.has_new_calls = true;
        (self.phase, self.phase_began, self.is_outbid) = (phase, shared.now, false);
        [self.pending, self.granted, self.agreeing] = [ReplicaSet::NONE; 3];
        self.failed = shared.unreachable(&state.route);
    }

    /// Asks a majority for its records.
    fn read(&mut self, state: &mut OperationState, shared: &mut Shared) {
        self.start_phase(Phase::ReadStage, state, shared);
        (self.current, self.is_divided) = (Object::new(), false);
        shared.hedges.earn();
        self.spares(shared.silent(&state.route)).iter().for_each(|replica| self.read_from(replica, state, shared));
        self.read_more(state, shared);
    }

    pub(in crate::coordinator) fn awaited_reads(&self) -> ReplicaSet {
        if self.phase == Phase::ReadStage { self.pending } else { ReplicaSet::NONE }
    }

    /// The owners that would have to be asked if the `silent` ones never answered.
    pub(in crate::coordinator) fn spares(&self, silent: ReplicaSet) -> ReplicaSet {
        self.quorums.lacking(self.granted.union(self.pending.without(silent)), self.failed.union(silent))
    }

    /// Asks as many more owners as a majority lacks.
    fn read_more(&mut self, state: &OperationState, shared: &mut Shared) {
        let hopeful = self.granted.union(self.pending);
        let next = self.quorums.lacking(hopeful, self.failed);
        next.iter().for_each(|replica| self.read_from(replica, state, shared));
    }

    pub(in crate::coordinator) fn read_from(
        &mut self,
        replica: ReplicaIndex,
        state: &OperationState,
        shared: &mut Shared,
    ) {
        self.pending.insert(replica);
        let (call, operation) = (state.call(replica, Ask::Whole), self.request(ReplicaAction::Read, state));
        shared.effects.push(if state.route.is_me(replica) {
            Effect::LocalRead { call, operation }
        } else {
            Effect::Peer { to: state.route.node(replica), call: Some(call), operation }
        });
    }

    fn untried(&self) -> ReplicaSet {
        self.quorums.replicas().without(self.granted).without(self.pending).without(self.failed)
    }

    /// Proposes at once if this node leads, else asks for a promise first.
    fn propose_or_prepare(&mut self, state: &mut OperationState, shared: &mut Shared) {
        let address = &state.operation.address;
        if let Some(lead) = shared.registers.take_lead(&address.store_key, &state.route.view)
            && !self.outbids_all()
            && let Ok((object, _)) = record::read(address, &lead.record)
        {
            (self.ballot, self.current, self.is_divided) = (lead.next, object, false);
            return self.propose(Some(lead), state, shared);
        }
        self.prepare(state, shared);
    }

    /// Asks every owner for a promise.
    fn prepare(&mut self, state: &mut OperationState, shared: &mut Shared) {
        self.start_phase(Phase::Preparing, state, shared);
        self.highest = self.highest.max(self.current.ballot());
        (self.current, self.is_divided) = (Object::new(), false);
        let proposer = shared.registers.next_proposer(shared.config.proposer);
        let least = Ballot::least(&state.route.view, state.now_wall_ms).above_base(shared.role.ballot_base);
        self.ballot = self.highest.max(least).next(proposer);
        let request = record::encode(&state.operation.address, &Object::prepare(self.ballot));
        self.ask_all(&Bytes::from(request), state, shared);
    }

    /// Asks every owner to accept the value after the operations in the queue. With a lead, it parks the queue instead if
    /// they all wait for intents.
    fn propose(&mut self, lead: Option<Lead>, state: &mut OperationState, shared: &mut Shared) {
        let (address, is_chosen) = (&state.operation.address, !self.is_divided || !self.current.was_proposed());
        let mut round = self.round(is_chosen, state, shared);
        let decisions = shared.registers.fill(address.store_key, &mut round, shared.now);
        for attempt in shared.registers.new_obstacles(address.store_key, &round, shared.now) {
            shared.effects.push(Effect::Transactions(TransactionWork::Push { address: address.clone(), attempt }));
        }
        if let Some(lead) = lead.filter(|_| decisions.is_empty())
            && let Some(until) = shared.registers.park(address.store_key, shared.now)
        {
            shared.registers.lead(address.store_key, lead);
            (self.phase, self.pending, state.wake_at) = (Phase::Parked(until), ReplicaSet::NONE, Some(until));
            return;
        }
        self.start_phase(Phase::Accepting, state, shared);
        let object = round.proposal();
        let record = Bytes::from(record::encode(&state.operation.address, &object));
        self.ask_all(&record, state, shared);
        self.proposed = Some(Proposal { record, value: object, decisions });
    }

    fn round(&self, is_chosen: bool, state: &OperationState, shared: &Shared) -> Round {
        let patience_ms = PATIENCE_MS + ATTEMPT_ROUND_TRIPS * u64::from(shared.distances.farthest_ms());
        let rules =
            Rules { wall_ms: state.wall_ms(shared.now), lanes_max: shared.config.lanes_max, patience_ms, is_chosen };
        Round::new(
            self.current.above_floor(shared.role.floor_clock).as_ref().unwrap_or(&self.current),
            self.ballot,
            rules,
        )
    }

    fn ask_all(&mut self, record: &Bytes, state: &OperationState, shared: &mut Shared) {
        let (view, store_key) = (state.route.view, state.operation.address.store_key);
        for replica in self.quorums.replicas().without(self.failed).iter() {
            self.pending.insert(replica);
            let (call, record) = (Some(state.call(replica, Ask::Whole)), record.clone());
            shared.effects.push(if state.route.is_me(replica) {
                Effect::LocalWrite { call, operation: WriteOperation::Vote { view, store_key, record } }
            } else {
                let operation = self.request(ReplicaAction::Vote(record), state);
                Effect::Peer { to: state.route.node(replica), call, operation }
            });
        }
    }

    fn request(&self, action: ReplicaAction, state: &OperationState) -> ReplicaRequest {
        ReplicaRequest { view: state.route.view, store_key: state.operation.address.store_key, action }
    }

    pub(in crate::coordinator) fn on_answer(
        &mut self,
        replica: ReplicaIndex,
        result: PeerCallResult,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if !self.pending.contains(replica) {
            return Transition::Unmatched;
        }
        self.pending.remove(replica);
        if self.phase == Phase::ReadStage && must_repeat(&result, state) {
            self.read_from(replica, state, shared);
            return Transition::Wait;
        }
        let is_granted = match result {
            // A promise is useless without its record, so it takes another ballot.
            _ if self.phase != Phase::ReadStage && is_omitted(&result) => {
                (self.is_outbid, self.highest) = (true, self.highest.max(self.ballot));
                false
            }
            PeerCallResult::Answered(ReplicaReply::Stale(view)) => {
                if shared.observe_reported_view(&view, state) || state.is_behind() {
                    return Transition::Restart;
                }
                self.fail_with(ErrorCode::StaleView)
            }
            PeerCallResult::Answered(ReplicaReply::Stored) => self.phase == Phase::Accepting,
            PeerCallResult::Answered(ReplicaReply::Absent) => {
                self.phase == Phase::ReadStage && self.see(replica, Object::new(), shared)
            }
            PeerCallResult::Answered(ReplicaReply::Record(bytes)) => {
                match record::read(&state.operation.address, &bytes) {
                    Ok((object, _)) => self.see(replica, object, shared),
                    Err(error) => self.fail_with(error.failure().code),
                }
            }
            PeerCallResult::Answered(refused) => {
                shared.counters.corrupt += u64::from(refused == ReplicaReply::Corrupt);
                self.failure_reason.add_of(replica, reason(&refused), &self.quorums);
                false
            }
            PeerCallResult::NotSent | PeerCallResult::Unanswered => self.fail_with(ErrorCode::Unavailable),
        };
        if is_granted {
            self.granted.insert(replica)
        } else {
            self.failed.insert(replica)
        }
        self.conclude(state, shared)
    }

    fn fail_with(&mut self, code: ErrorCode) -> bool {
        self.failure_reason.add(code);
        false
    }

    /// Processes an owner's record. Returns whether it is the response that was requested.
    fn see(&mut self, replica: ReplicaIndex, object: Object, shared: &Shared) -> bool {
        let object = object.into_register();
        let Some(register) = &object.register else { return false };
        let (ballot, promised) = (object.ballot(), register.promised);
        let is_accepted = object.is_vote(shared.role.ballot_base);
        let (is_first, former) = (self.granted.is_empty(), self.current.ballot());
        let is_granted = match self.phase {
            Phase::ReadStage => true,
            Phase::Preparing => promised == self.ballot,
            Phase::Accepting | Phase::Queued | Phase::Paused(_) | Phase::Parked(_) | Phase::Waiting(_) => false,
        };
        self.is_outbid |= !is_granted;
        self.is_divided |= is_granted && !is_first && ballot != self.current.ballot();
        self.is_divided |= is_granted && ballot != Ballot::default() && !is_accepted;
        self.highest = self.highest.max(promised).max(ballot);
        let is_higher = object.outranks(&self.current);
        if is_granted && !is_first && object.is_initial_state() && self.current.is_initial_state() {
            self.current.merge(&object);
        } else if is_granted && (is_higher || is_first) {
            self.current = object;
        }
        if self.current.ballot() != former {
            self.agreeing = ReplicaSet::NONE;
        }
        if is_accepted && ballot == self.current.ballot() {
            self.agreeing.insert(replica);
        }
        is_granted
    }

    fn conclude(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        if let Err(failure) = state.check_term(shared) {
            return self.abandon(failure, state, shared);
        }
        let mut verdict = self.quorums.verdict(self.granted, self.failed);
        if verdict == Verdict::Reached && self.phase == Phase::Preparing && self.outbids_all() {
            if self.is_outbid {
                verdict = Verdict::Lost;
            } else if !self.pending.is_empty() {
                verdict = Verdict::Pending;
            }
        }
        match (verdict, self.phase) {
            (Verdict::Reached, Phase::ReadStage) if self.change.is_none() && self.is_reserved() => {
                state.read_at_proposer(shared)
            }
            (Verdict::Reached, Phase::ReadStage)
                if !self.is_divided || bug::is_on(Bug::RegisterReadWithoutAgreement) =>
            {
                self.conclude_read(state, shared)
            }
            (Verdict::Reached, Phase::ReadStage) => self.conclude_divided(state, shared),
            (Verdict::Reached, Phase::Preparing) => {
                self.propose(None, state, shared);
                Transition::Wait
            }
            (Verdict::Reached, Phase::Accepting) => self.succeed(state, shared),
            (Verdict::Pending, Phase::ReadStage) => {
                self.read_more(state, shared);
                Transition::Wait
            }
            (Verdict::Lost, Phase::Preparing | Phase::Accepting) if self.is_outbid => {
                self.wait(state, shared);
                Transition::Wait
            }
            (Verdict::Lost, _) if state.is_behind() => Transition::Restart,
            (Verdict::Lost, _) if self.failure_reason.depends_on(self.pending, &self.quorums) => Transition::Wait,
            (Verdict::Lost, _) => {
                self.leave_queue(state, shared);
                let failure = self.failure(state).lost_in_strong();
                self.fail(failure, state, shared)
            }
            (Verdict::Pending | Verdict::Reached, _) => Transition::Wait,
        }
    }

    fn is_reserved(&self) -> bool {
        self.current.has_intents() && !bug::is_on(Bug::TxnReadIgnoresIntent)
    }

    /// A majority agrees on the value: that answers a read, and a waiter who has to go on waiting.
    fn conclude_read(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        let decision = self.change.as_ref().map_or(Some(Decision::Read), |change| {
            let (store_key, locks) = (state.operation.address.store_key, &shared.registers.locks);
            let must_yield = change.waiter().is_some_and(|waiter| locks.must_yield(store_key, waiter, shared.now));
            let decision = self.round(false, state, shared).decide(change, must_yield);
            decision.filter(|decision| matches!(decision, Decision::Conflict { .. }))
        });
        let Some(decision) = decision else { return self.need_round(state, shared) };
        let receipt = state.receipt(self.granted, self.quorums.need());
        self.answer((decision, false), &self.current, receipt, state, shared)
    }

    /// A round repairs an owner that lags, unless it can't vote, as with a full disk. So after one such round, reads
    /// check for another majority that has accepted the newest value.
    fn conclude_divided(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        if self.waits_until.is_none()
            && !shared.registers.has_tried_repair(&state.operation.address.store_key, &state.route.view)
        {
            return self.need_round(state, shared);
        }
        let useless = self.failed.union(self.granted).union(shared.silent(&state.route)).without(self.agreeing);
        let wait_ms = FURTHER_OWNERS_MS + u64::from(shared.distances.across(&state.route));
        let until = self.waits_until.unwrap_or(shared.now.after(wait_ms.min(state.deadline.since(shared.now) / 4)));
        match self.quorums.verdict(self.agreeing, useless) {
            Verdict::Reached => self.conclude_read(state, shared),
            Verdict::Pending if shared.now < until => {
                self.untried().without(useless).iter().for_each(|replica| self.read_from(replica, state, shared));
                (self.waits_until, state.wake_at) = (Some(until), Some(until));
                Transition::Wait
            }
            Verdict::Pending | Verdict::Lost => {
                self.waits_until = None;
                self.need_round(state, shared)
            }
        }
    }

    /// The records of a majority do not decide the operation. It reads in the queue only when it has the turn.
    fn need_round(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        match self.place {
            None => self.join_queue(state, shared),
            Some(_) => self.propose_or_prepare(state, shared),
        }
        Transition::Wait
    }

    /// Another proposer was faster: tries again after a moment that differs from the others'.
    fn wait(&mut self, state: &mut OperationState, shared: &mut Shared) {
        shared.counters.register_retries += 1;
        self.attempts += 1;
        // The first refusal is mostly of a lead that was taken over long ago.
        let phase_ms = if self.attempts > 1 { shared.now.since(self.phase_began).max(1) } else { 1 };
        let longest =
            phase_ms.saturating_mul(1 << self.attempts.min(16)).min(WAIT_MS_MAX.max(WAIT_PHASES_MAX * phase_ms));
        let mut seed = [0; 24];
        seed[..8].copy_from_slice(&shared.config.proposer.to_le_bytes());
        seed[8..16].copy_from_slice(&self.ballot.counter.to_le_bytes());
        seed[16..].copy_from_slice(&state.request.0.to_le_bytes());
        let due = shared.now.after(1 + xxh3_64(&seed) % longest);
        (self.phase, self.pending) = (Phase::Waiting(due), ReplicaSet::NONE);
        state.wake_at = Some(due);
    }

    /// A timer has run out before the deadline.
    pub(in crate::coordinator) fn on_timer(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        if let Err(failure) = state.check_term(shared) {
            return self.abandon(failure, state, shared);
        }
        match self.phase {
            Phase::Waiting(due) if due <= shared.now => self.prepare(state, shared),
            Phase::Paused(end) if end <= shared.now => self.join_queue(state, shared),
            Phase::Parked(until) if until <= shared.now => {
                self.phase = Phase::Queued;
                if self.place.is_some_and(|place| shared.registers.unpark(state.operation.address.store_key, place)) {
                    self.propose_or_prepare(state, shared);
                }
            }
            Phase::ReadStage if self.waits_until.is_some() => return self.conclude(state, shared),
            Phase::ReadStage if self.may_hedge() && shared.take_hedge() => {
                shared.counters.hedges += 1;
                let next = self.untried().iter().next();
                next.into_iter().for_each(|replica| self.read_from(replica, state, shared));
            }
            Phase::Queued
            | Phase::Paused(_)
            | Phase::Parked(_)
            | Phase::ReadStage
            | Phase::Preparing
            | Phase::Accepting
            | Phase::Waiting(_) => {}
        }
        Transition::Wait
    }

    pub(in crate::coordinator) fn on_deadline(
        &mut self,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        shared.counters.timeouts += 1;
        self.leave_queue(state, shared);
        let failure = self.failure(state).timeout();
        self.fail(failure, state, shared)
    }

    /// A majority has accepted the proposal: the queue notifies the operations that it decided, and this node leads
    /// from now on.
    fn succeed(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        let Some(Proposal { record, value, decisions }) = self.proposed.take() else { return Transition::Unmatched };
        let (store_key, next) = (state.operation.address.store_key, self.ballot.next(self.ballot.proposer));
        shared.stream(state, &record);
        let is_repair = decisions.iter().all(|(_, decision)| matches!(decision, Decision::Read));
        shared.registers.lead(store_key, Lead { view: state.route.view, next, record, is_repair });
        let receipt = state.receipt(self.granted, self.quorums.need());
        shared.registers.resolve(store_key, decisions, Accepted { value, receipt });
        (self.phase, self.pending, self.attempts) = (Phase::Queued, ReplicaSet::NONE, 0);
        Transition::Wait
    }

    fn answer(
        &self,
        decided: (Decision, bool),
        value: &Object,
        mut receipt: Receipt,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if matches!(decided.0, Decision::Applied { .. }) {
            receipt.durable = receipt.answered.len() as u8;
        }
        let outcome = replies::outcome(self.change.as_ref(), decided, value, state, shared);
        if state.writes_at_each_quorum() && !matches!(outcome, Outcome::Failed(_)) {
            // A touch of a key that was never written has nothing to replicate.
            let has_content = !value.versions.is_empty() || state.operation.action.is_transactional();
            let record = has_content.then(|| record::encode(&state.operation.address, value).into());
            state.acknowledge(Reply { outcome, receipt }, record.as_ref(), shared);
        } else {
            state.reply(outcome, receipt, shared);
        }
        Transition::End
    }

    fn abandon(&mut self, failure: Failure, state: &mut OperationState, shared: &mut Shared) -> Transition {
        self.leave_queue(state, shared);
        if self.maybe_applied || state.maybe_applied {
            return self.fail(failure.after_another(), state, shared);
        }
        state.hand_over(shared);
        Transition::End
    }

    fn fail(&self, failure: Failure, state: &mut OperationState, shared: &mut Shared) -> Transition {
        let receipt = state.receipt(self.granted, self.quorums.need());
        state.reply(Outcome::Failed(failure), receipt, shared);
        Transition::End
    }

    fn failure<'r>(&self, state: &'r OperationState) -> QuorumFailure<'r> {
        QuorumFailure {
            need_and_got: self.quorums.need_and_got(self.granted),
            failure_reason: self.failure_reason,
            maybe_applied: state.writes().then_some(self.maybe_applied || state.maybe_applied),
            route: &state.route,
        }
    }
}
