//! Saves a round trip for writes that are forwarded to a coordinator in a distant zone. The owner that forwards the
//! write, called the *witness*, confirms the second copy itself, so the write takes one round trip instead of two.
//!
//! The coordinator is asked for W = 1 and replicates as usual, so its record reaches the witness at about the same time
//! as its reply. Reads return only durable data, so finding the version in the witness's store proves the second copy.
//! Without that proof, the write is retried with its real W. The witness creates no version: the key keeps a single
//! coordinator, so puts without a context from different zones still overwrite each other.
//!
//! Finding a later version that overwrote the write also proves the copy, but then the write may be missing from the
//! witness's watch log. A second read therefore [announces](crate::watch::Announcement) it there, so that watches know
//! that they may have missed it. The witness is always this node, because a watch of a key range waits only for the
//! writes in flight on that range's owners.

use crate::{
    bug::{self, Bug},
    coordinator::{
        call::{Ask, CallId},
        effects::{Effect, PeerCallResult},
        state::{OperationState, Shared, Transition},
    },
    ident::WriteId,
    layout::ConflictRule,
    operation::{Action, Basis, Outcome, Reply},
    quorum::ReplicaIndex,
    record,
    replica::{ReplicaAction, ReplicaReply},
    tick::Tick,
    token,
    version::{Content, Object, guard::CONTENDED_PINS, put::DuplicateCheck},
};

/// The number of copies that a witnessed write has: the coordinator's and the witness's.
pub(in crate::coordinator) const COPIES: u8 = 2;

/// The witness is this node, which comes first in its own route.
const WITNESS: ReplicaIndex = ReplicaIndex::FIRST;

/// How long the witness may take beyond one round trip: several flushes of a hard disk.
const WAIT_MS: u64 = 100;

/// Each pause between reads of the witness is this fraction of the time waited so far, and at least a millisecond.
const BACKOFF_DIVISOR: u64 = 4;

/// How long writes are forwarded with their real W after a witness was too slow, so that few of them waste time waiting
/// for it.
const SUSPENSION_MS: u64 = 2_000;

#[derive(Debug)]
pub(in crate::coordinator) struct WitnessRead {
    /// The coordinator's acknowledgement, and when it arrived.
    reply: Reply,
    replied: Tick,
    /// Whether the coordinator read from a majority, or permanently abandoned that read, before it wrote a put without
    /// a context.
    has_read_first: bool,
    is_reading: bool,
    /// The write that further reads announce.
    overwritten: Option<WriteId>,
}

/// Whether this node can save a round trip as the witness of a write that it forwards to `coordinator`.
pub(in crate::coordinator) fn applies(coordinator: ReplicaIndex, state: &OperationState, shared: &Shared) -> bool {
    let OperationState { route, consistency, operation, .. } = state;
    let is_owner = route.is_local() && !route.is_fallback();
    if !is_owner || shared.distances.to(route.node(coordinator)) == 0 || shared.now < shared.witnesses_resume {
        return false;
    }
    let is_plain = state.writes() && !consistency.is_strong && !operation.action.is_conditional();
    // With W = 1, the coordinator would not read from a majority first.
    let may_read = match &operation.action {
        Action::Delete { basis: Basis::Context(_), .. } if consistency.rule == ConflictRule::LastWriterWins => true,
        Action::Put { basis: Basis::Context(token), .. } | Action::Delete { basis: Basis::Context(token), .. } => {
            token::unverified(token).is_ok_and(|seen| seen.guard.is_some())
        }
        Action::Put { basis: Basis::Beside, .. } => state.attempt.has_limit(),
        action => matches!(action, Action::Put { basis: Basis::Local, .. }),
    };
    let reads_first = may_read && route.writes_to_majority(consistency) && !bug::is_on(Bug::WitnessSkipsCatchUp);
    let layout = shared.layout();
    let is_stable = route.epoch == layout.epoch && layout.spans.of(route.view.prefix).is_stable();
    if !is_plain
        || reads_first
        || !is_stable
        || state.restarts > 0
        || state.attempt.is_retry()
        || state.is_unrepeatable()
    {
        return false;
    }
    route.write_quorums(consistency).is_ok_and(|it| it.need() == COPIES)
        && !operation.consistency.is_each_quorum()
        && route.owners().contains(coordinator)
        && !shared.is_disk_slow(route.node(WITNESS), route.node(coordinator))
}

impl WitnessRead {
    pub(in crate::coordinator) fn new(mut reply: Reply, now: Tick) -> Self {
        let has_read_first = core::mem::take(&mut reply.receipt.repaired);
        Self { reply, replied: now, has_read_first, is_reading: false, overwritten: None }
    }

    /// Examines the coordinator's acknowledgement.
    pub(in crate::coordinator) fn begin(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        state.maybe_applied = true;
        let receipt = &self.reply.receipt;
        // Under another layout, the two copies might not be a quorum of one configuration.
        if receipt.epoch != state.route.epoch {
            return Transition::Restart;
        }
        if receipt.durable >= COPIES {
            return self.acknowledge(state, shared);
        }
        // The coordinator's own disk is slow or full.
        if receipt.answered.contains(&state.route.node(WITNESS)) && !bug::is_on(Bug::WitnessCountsTwice) {
            return Transition::Restart;
        }
        self.poll(state, shared)
    }

    /// Reads the witness's record again, or times out.
    pub(in crate::coordinator) fn poll(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        let waited_ms = shared.now.since(self.replied);
        if waited_ms >= WAIT_MS + u64::from(shared.distances.across(&state.route)) {
            shared.witnesses_resume = shared.now.after(SUSPENSION_MS);
            return Transition::Restart;
        }
        state.wake_at = Some(shared.now.after((waited_ms / BACKOFF_DIVISOR).max(1)));
        self.read(state, shared)
    }

    fn read(&mut self, state: &OperationState, shared: &mut Shared) -> Transition {
        if !core::mem::replace(&mut self.is_reading, true) {
            let call = state.call(WITNESS, Ask::Whole);
            let mut operation = state.route.read(state.operation.address.store_key, WITNESS, Ask::Whole);
            operation.action = self.overwritten.map_or(operation.action, ReplicaAction::Witness);
            shared.effects.push(Effect::LocalRead { call, operation });
        }
        Transition::Wait
    }

    pub(in crate::coordinator) fn on_answer(
        &mut self,
        call: CallId,
        result: PeerCallResult,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if call != state.call(WITNESS, Ask::Whole) {
            return Transition::Unmatched;
        }
        self.is_reading = false;
        let object = match result {
            PeerCallResult::Answered(ReplicaReply::Absent) => return Transition::Wait,
            PeerCallResult::Answered(ReplicaReply::Record(bytes)) => {
                record::decode_of(&state.operation.address, &bytes).ok()
            }
            PeerCallResult::Answered(_) | PeerCallResult::NotSent | PeerCallResult::Unanswered => None,
        };
        let Some(object) = object else { return Transition::Restart };
        if !self.is_in(&object, &state.operation.action) {
            return Transition::Wait;
        }
        // The coordinator has replied before it could learn that it had missed a write. Each retry adds a pin, so only
        // the latest put is retried, and not once its coordinator reads first. The pins here do not prove that it does,
        // because it may have missed them too.
        let is_contended = self.has_read_first && object.fenced_pins() >= 2 * CONTENDED_PINS;
        let is_latest = object.versions.iter().any(|it| Some(it.op_id) == state.operation.action.op_id());
        if state.may_mint_again() && object.reveals_missed_write() && is_latest && !is_contended {
            return Transition::Restart;
        }
        if self.overwritten.is_none() {
            self.overwritten = self.missing_from(&object, &state.operation.action);
            if self.overwritten.is_some() {
                return self.read(state, shared);
            }
        }
        shared.counters.witnessed += 1;
        self.reply.receipt.answered.push(state.route.node(WITNESS));
        self.reply.receipt.durable += 1;
        self.acknowledge(state, shared)
    }

    /// Whether an object contains the write, or a later one that replaced it.
    fn is_in(&self, object: &Object, action: &Action) -> bool {
        let Outcome::Stored { context, clock, .. } = &self.reply.outcome else { return false };
        if let Some(context) = context.as_ref().filter(|it| token::is_sealed(it)) {
            return token::covered(context).is_ok_and(|covered| object.context.includes(&covered));
        }
        // A write that has siblings gets no context.
        let (op_id, content) = match action {
            Action::Put { op_id, value, .. } => {
                (op_id, Content::Value { bytes: value.clone(), hash: xxhash_rust::xxh3::xxh3_128(value) })
            }
            Action::Delete { op_id, .. } => (op_id, Content::Tombstone),
            Action::Get { .. }
            | Action::PutIfAbsent { .. }
            | Action::Increment { .. }
            | Action::Update { .. }
            | Action::Touch { .. }
            | Action::Commit { .. }
            | Action::Step { .. } => return false,
        };
        object.versions.iter().any(|version| (version.op_id, version.clock) == (*op_id, *clock))
            || object.recognise(op_id, &content) == DuplicateCheck::Overwritten
    }

    /// The write, unless it is one of the object's versions.
    fn missing_from(&self, object: &Object, action: &Action) -> Option<WriteId> {
        let Outcome::Stored { clock, .. } = self.reply.outcome else { return None };
        let id = WriteId::new(clock, action.op_id()?);
        object.versions.iter().all(|it| WriteId::new(it.clock, it.op_id) != id).then_some(id)
    }

    fn acknowledge(&self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        if state.must_confirm(shared.now) && state.route.writes_to_majority(&state.consistency) {
            return Transition::Restart;
        }
        let Reply { outcome, mut receipt } = self.reply.clone();
        receipt.need = COPIES;
        state.reply(outcome, receipt, shared);
        Transition::End
    }
}
