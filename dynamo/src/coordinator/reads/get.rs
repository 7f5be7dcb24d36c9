//! The read stage of an operation (Dynamo paper, section 4.5). It reads the record from R replicas, checks the others'
//! digests for a sample of reads, merges records that differ, and repairs stale replicas before or after the reply. At
//! consistency `available` (section 4.6) it also reads the hints on fallback nodes when too few owners respond. Owners
//! are always preferred, because a fallback has only the writes that they missed. For the same reason, fallbacks alone
//! can show that a key has a value, but not that it has none, what a counter amounts to, or what a delete must remove.

use alloc::{boxed::Box, vec::Vec};

use bytes::Bytes;

use super::quorum_read::{Found, QuorumRead, found, must_repeat};
use crate::{
    bug::{self, Bug},
    coordinator::{
        call::Ask,
        effects::PeerCallResult,
        failure::{self, QuorumFailure},
        state::{OperationState, ReadResult, Shared, Transition},
    },
    crdt::{Kind, update::Update},
    hlc,
    ident::OpId,
    layout::ConflictRule,
    operation::{Address, Failure, Outcome, Reply},
    quorum::{ReplicaIndex, ReplicaSet, Verdict, get::ReadAnswer},
    record::{self, RecordError},
    replica::{MintBasis, ReplicaReply, UpdateTerms, Write, WriteFencing, check_limit},
    token,
    version::{Content, Object, put::ReadContext},
};

#[derive(Debug)]
pub(in crate::coordinator) struct ReadStage {
    purpose: Purpose,
    pub(in crate::coordinator) read: QuorumRead,
    /// The merge of all records received; `None` as long as no responding replica has a record.
    merged: Option<Merged>,
    /// The owners in the read quorum that were asked for a digest instead of their record, and have yet to confirm.
    confirming: ReplicaSet,
    /// Digests from those owners that match no record received so far. They are held until the local record arrives.
    unmatched: Vec<(ReplicaIndex, u128)>,
}

#[derive(Debug)]
pub(in crate::coordinator) enum Purpose {
    /// A client's get.
    Get { without_values: bool, rule: ConflictRule },
    /// The read before a delete without a context.
    Delete {
        /// Identifies the delete across retries.
        op_id: OpId,
        seen_clock: u64,
    },
    /// The read before an undelete, or before an update that removes or replaces entries of a counter, set or map.
    Update { write: Box<Write>, needs_owner: bool },
    /// A touch: an atomic read that extends the expiry of the values it finds to `expires`, and then writes them back.
    Touch { expires: u64, rule: ConflictRule, op_id: OpId },
}

#[derive(Debug)]
struct Merged {
    object: Object,
    /// The encoded object and its digest. After a merge it is `None` until needed; in the best case all records agree,
    /// and the first one is reused.
    encoded: Option<(Bytes, u128)>,
}

impl ReadStage {
    /// Requests the record of R owners and, for a sampled get, a digest from the other owners in use.
    pub(in crate::coordinator) fn begin(
        purpose: Purpose,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Result<Self, Failure> {
        shared.hedges.earn();
        let unreachable = shared.unreachable(&state.route);
        let read = QuorumRead::new(state.route.read_quorums(&state.consistency)?, unreachable);
        let mut reading = Self { purpose, read, merged: None, confirming: ReplicaSet::NONE, unmatched: Vec::new() };
        if reading.verdict(state, shared) == Verdict::Lost {
            let quorums = reading.read.tally.quorums();
            let need_and_got =
                (quorums.need_and_got(ReplicaSet::NONE).0, quorums.replicas().without(unreachable).len());
            return Err(QuorumFailure { need_and_got, ..reading.read.failure(state) }.lost());
        }
        let readers = reading.read.tally.next_readers_avoiding(shared.silent(&state.route));
        let is_get = matches!(reading.purpose, Purpose::Get { .. });
        if is_get && shared.usual_coordinator(state).is_some() {
            shared.spares.note_read(shared.now, readers.len() == 1);
        }
        let is_sampled = is_get && shared.repair_samples.take(shared.now);
        // A digest that differs from the local record costs another round trip, so distant owners send their record.
        let has_record = state.route.is_local() && !state.route.is_fallback();
        if is_get && !is_sampled && !state.is_disputed && has_record && shared.distances.across(&state.route) == 0 {
            reading.confirming = readers.intersection(state.route.owners());
            reading.confirming.remove(ReplicaIndex::FIRST);
        }
        for replica in readers.iter() {
            let ask = if reading.confirming.contains(replica) { Ask::Digest } else { Ask::Whole };
            reading.read.ask(replica, ask, state, shared);
        }
        if is_sampled {
            let others = state.route.owners().without(readers).without(unreachable);
            others.iter().for_each(|replica| reading.read.ask(replica, Ask::Digest, state, shared));
        }
        Ok(reading)
    }

    /// Whether asking a further node may help later, because another node is or may be slow.
    pub(in crate::coordinator) fn may_hedge(&self, state: &OperationState) -> bool {
        let mine = ReplicaSet::first(usize::from(state.route.is_local()));
        let awaited = self.read.records_pending.union(self.confirming);
        let has_others = state.consistency.is_sloppy || awaited != state.route.replicas();
        !state.is_answered && !awaited.without(mine).is_empty() && has_others
    }

    pub(in crate::coordinator) fn record_bytes(&self) -> usize {
        let encoded = self.merged.as_ref().and_then(|merged| merged.encoded.as_ref());
        encoded.map_or(0, |(bytes, _)| bytes.len())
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
        if let PeerCallResult::Answered(ReplicaReply::Stale(view)) = &result
            && shared.observe_reported_view(view, state)
            && !state.is_answered
        {
            return Transition::Restart;
        }
        if must_repeat(&result, state) {
            self.read.ask(replica, ask, state, shared);
            return Transition::Wait;
        }
        self.count(replica, ask, result, state, shared);
        self.match_digests(self.read.records_pending.contains(ReplicaIndex::FIRST), state, shared);
        if state.is_answered {
            return self.go_on_repairing(state, shared);
        }
        match self.verdict(state, shared) {
            Verdict::Reached => self.finish(state, shared),
            // Other owners would read as much again, and their answer would not fit either.
            Verdict::Pending if self.read.failure_reason.is_too_large() => {
                self.fail(self.read.failure(state).lost(), state, shared)
            }
            Verdict::Pending => {
                for replica in self.read.tally.next_readers().iter() {
                    shared.counters.upgrades += 1;
                    self.read.ask(replica, Ask::Whole, state, shared);
                }
                let awaited = self.read.records_pending.union(self.confirming);
                if self.lacks_owner(state)
                    && awaited.intersection(state.route.established_owners()).is_empty()
                    && let Some(replica) = self.read.tally.next_hedge()
                {
                    self.read.ask(replica, Ask::Whole, state, shared);
                }
                Transition::Wait
            }
            Verdict::Lost if state.is_behind() => Transition::Restart,
            Verdict::Lost if self.lacks_owner(state) && !self.read.failure_reason.is_specific() => {
                self.fail(failure::no_owner_reached(state), state, shared)
            }
            Verdict::Lost => self.fail(self.read.failure(state).lost(), state, shared),
        }
    }

    /// The replicas asked are slow: asks a further one.
    pub(in crate::coordinator) fn on_hedge(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        // Otherwise fallbacks without the key could complete the quorum in place of an owner that has it.
        self.match_digests(false, state, shared);
        if !self.may_hedge(state) || !shared.take_hedge() {
            return Transition::Wait;
        }
        let next = self.read.tally.next_hedge().or_else(|| {
            self.add_fallback(state, shared);
            self.read.tally.next_hedge()
        });
        if let Some(replica) = next {
            shared.counters.hedges += 1;
            self.read.ask(replica, Ask::Whole, state, shared);
        }
        Transition::Wait
    }

    /// The deadline has passed: fails, or stops waiting for late answers.
    pub(in crate::coordinator) fn on_deadline(
        &mut self,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if state.is_answered {
            self.repair(state, shared);
            return Transition::End;
        }
        shared.counters.timeouts += 1;
        let failure =
            if self.lacks_owner(state) { failure::no_owner_reached(state) } else { self.read.failure(state).timeout() };
        self.fail(failure, state, shared)
    }

    /// The state of the quorum, after adding as many fallbacks as are needed and available.
    fn verdict(&mut self, state: &mut OperationState, shared: &mut Shared) -> Verdict {
        while self.read.tally.verdict() == Verdict::Lost && self.add_fallback(state, shared) {}
        if !self.lacks_owner(state) {
            return self.read.tally.verdict();
        }
        let candidates = state.route.established_owners().without(self.read.tally.failed());
        if candidates.is_empty() { Verdict::Lost } else { Verdict::Pending }
    }

    /// Whether fallbacks have completed the quorum, but what they hold is no basis for the result.
    fn lacks_owner(&self, state: &OperationState) -> bool {
        let has_owner = || !self.read.tally.read().intersection(state.route.established_owners()).is_empty();
        if self.read.tally.quorums().fallbacks().is_empty() || has_owner() {
            return false;
        }
        let needs_owner = match self.purpose {
            // What the update writes becomes a sibling of the owners' values.
            Purpose::Get { rule: ConflictRule::Siblings, .. } if state.operation.consistency.is_for_update => false,
            Purpose::Get { rule, .. } => {
                let now = hlc::clock_of(state.now_wall_ms);
                let has_plain_value =
                    |it: &Merged| !it.object.has_state() && it.object.present(rule, now).next().is_some();
                !self.merged.as_ref().is_some_and(has_plain_value) && !bug::is_on(Bug::FallbacksReportAbsence)
            }
            Purpose::Delete { .. } | Purpose::Update { needs_owner: true, .. } | Purpose::Touch { .. } => {
                !bug::is_on(Bug::DeleteWithoutOwner)
            }
            Purpose::Update { needs_owner: false, .. } => false,
        };
        needs_owner && self.read.tally.verdict() == Verdict::Reached
    }

    /// Adds one more fallback, if the consistency allows it and there is one.
    fn add_fallback(&mut self, state: &mut OperationState, shared: &mut Shared) -> bool {
        let fallback = if state.consistency.is_sloppy { shared.add_fallback(&mut state.route) } else { None };
        fallback.into_iter().for_each(|replica| self.read.tally.admit(replica));
        fallback.is_some()
    }

    /// Counts an answer towards the quorum. Records are verified and merged on the way.
    fn count(
        &mut self,
        replica: ReplicaIndex,
        ask: Ask,
        result: PeerCallResult,
        state: &OperationState,
        shared: &mut Shared,
    ) {
        let is_confirming = self.confirming.contains(replica);
        self.confirming.remove(replica);
        let answer = match found(ask, result) {
            Ok(Found::Digest(digest)) if is_confirming => {
                if !self.read.tally.has_read(digest) && !bug::is_on(Bug::CountUnmatchedDigest) {
                    self.confirming.insert(replica);
                    return self.unmatched.push((replica, digest));
                }
                ReadAnswer::Record(Some(digest))
            }
            Ok(Found::Nothing) if ask == Ask::Digest && !is_confirming => ReadAnswer::Digest(None),
            Ok(Found::Nothing) => ReadAnswer::Record(None),
            Ok(Found::Digest(digest)) => ReadAnswer::Digest(Some(digest)),
            Ok(Found::Record(bytes)) => match self.merge(bytes, &state.operation.address) {
                Ok(digest) => ReadAnswer::Record(Some(digest)),
                Err(error) => return self.read.fail(replica, error.failure().code, state, shared),
            },
            Err(code) => return self.read.fail(replica, code, state, shared),
        };
        self.read.count(replica, answer, state);
    }

    /// Counts the digests that a record has matched since. The records of the others are fetched, unless the local one may
    /// still match them.
    fn match_digests(&mut self, awaits_local_record: bool, state: &OperationState, shared: &mut Shared) {
        self.unmatched.retain(|&(replica, digest)| {
            if self.read.tally.has_read(digest) {
                self.read.count(replica, ReadAnswer::Record(Some(digest)), state);
            } else if awaits_local_record {
                return true;
            } else {
                self.read.ask(replica, Ask::Whole, state, shared);
            }
            self.confirming.remove(replica);
            false
        });
    }

    /// Verifies and merges a record, and returns its digest. Equal records are decoded once.
    fn merge(&mut self, bytes: Bytes, address: &Address) -> Result<u128, RecordError> {
        let Some(merged) = &mut self.merged else {
            let (object, digest) = record::read(address, &bytes)?;
            self.merged = Some(Merged { object, encoded: Some((bytes, digest)) });
            return Ok(digest);
        };
        let digest = record::verify(&address.store_key, &bytes)?;
        if !self.read.tally.has_read(digest) {
            let (other, _) = record::read(address, &bytes)?;
            merged.object.merge(&other);
            merged.encoded = None;
        }
        Ok(digest)
    }

    fn finish(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        let (without_values, rule) = match self.purpose {
            Purpose::Get { without_values, rule } => (without_values, rule),
            Purpose::Delete { op_id, seen_clock } => {
                return Transition::Write(Box::new(self.tombstone(op_id, seen_clock, state)));
            }
            Purpose::Update { ref write, .. } => {
                let mut write = write.clone();
                write.fencing.is_caught_up = self.has_read_majority(state);
                let read = self.merged.take().map(|merged| merged.object);
                match &mut write.update {
                    Some(terms) => terms.read = read,
                    None => write.fencing.read = read.map(Box::new),
                }
                return Transition::Write(write);
            }
            Purpose::Touch { expires, rule, op_id } => {
                let wall_ms = state.wall_ms(shared.now);
                if let Err(failure) = check_limit(hlc::clock_of(wall_ms), state.attempt.limit, wall_ms) {
                    shared.counters.late_attempts += 1;
                    return self.fail(failure, state, shared);
                }
                if let Some(write) = self.touch_state(expires, op_id, state) {
                    return Transition::Write(Box::new(write));
                }
                self.touch(expires, rule, state);
                (true, rule)
            }
        };
        let mut receipt = state.receipt(self.read.tally.read(), self.read.tally.quorums().need());
        receipt.repaired = self.is_any_behind(shared.may_await_late_replies(), state);
        let store_key = &state.operation.address.store_key;
        let outcome = match &self.merged {
            Some(merged) => {
                let context = token::seal_object(&shared.config.token_key, store_key, &merged.object);
                let now = hlc::clock_of(state.now_wall_ms);
                show(&merged.object, rule, now, without_values, context)
            }
            None => {
                Outcome::NotFound { context: token::seal(&shared.config.token_key, store_key, &ReadContext::default()) }
            }
        };
        if state.consistency.is_atomic
            && let Some((record, holders)) = self.lacking_majority(state)
        {
            receipt.repaired = true;
            return Transition::WriteBack(Box::new(ReadResult { outcome, receipt, record, holders }));
        }
        let is_repaired = receipt.repaired;
        if state.writes_at_each_quorum() {
            // The touch has changed nothing here, but another region may still have an earlier expiry.
            let record = self.merged.as_mut().map(|merged| merged.encoded(&state.operation.address).0);
            state.acknowledge(Reply { outcome, receipt }, record.as_ref(), shared);
        } else {
            state.reply(outcome, receipt, shared);
        }
        if !is_repaired && self.read.is_over() {
            return Transition::End;
        }
        if !shared.may_await_late_replies() {
            shared.counters.late_replies_skipped += 1;
            self.repair(state, shared);
            return Transition::End;
        }
        match self.go_on_repairing(state, shared) {
            Transition::Wait => Transition::AwaitLateReplies,
            end => end,
        }
    }

    fn has_read_majority(&self, state: &OperationState) -> bool {
        let owners = self.read.tally.read().intersection(state.route.owners());
        state.route.majorities().is_ok_and(|it| it.verdict(owners, ReplicaSet::NONE) == Verdict::Reached)
    }

    /// The update without changes that extends a counter, set or map, if that is what was read.
    fn touch_state(&mut self, expires: u64, op_id: OpId, state: &mut OperationState) -> Option<Write> {
        let (rule, wall_ms) = (state.consistency.rule, state.now_wall_ms);
        let read = self.merged.take_if(|merged| merged.object.has_state_to_extend(hlc::clock_of(wall_ms), expires))?;
        state.touch_receipt = Some(Box::new(state.receipt(self.read.tally.read(), self.read.tally.quorums().need())));
        let read = Some(read.object);
        let update = Some(Box::new(UpdateTerms { is_touch: true, read, ..UpdateTerms::default() }));
        let content = Content::Value { bytes: Update { kind: Kind::Set, changes: Vec::new() }.encode(), hash: 0 };
        let (basis, fencing) = (MintBasis::Local, WriteFencing::default());
        Some(Write { content, basis, rule, op_id, seen_clock: 0, wall_ms, expires, update, fencing })
    }

    /// Extends what was read, unless a get would find nothing.
    fn touch(&mut self, expires: u64, rule: ConflictRule, state: &mut OperationState) {
        let (Some(Merged { object, encoded }), now) = (&mut self.merged, hlc::clock_of(state.now_wall_ms)) else {
            return;
        };
        let is_found = object.present(rule, now).next().is_some() || bug::is_on(Bug::TouchRevivesExpired);
        if !is_found || !object.touch(now, expires) {
            return;
        }
        *encoded = None;
        state.touches_until = Some(expires);
    }

    /// The merge of what was read, and the owners that have it, if they are no majority.
    fn lacking_majority(&mut self, state: &OperationState) -> Option<(Bytes, ReplicaSet)> {
        let (record, digest) = self.merged.as_mut()?.encoded(&state.operation.address);
        let holders = self.read.tally.holders(digest);
        let majorities = state.route.majorities().ok()?;
        let is_lacking = majorities.verdict(holders, ReplicaSet::NONE) != Verdict::Reached;
        (is_lacking && !bug::is_on(Bug::AtomicReadNotWrittenBack)).then_some((record, holders))
    }

    /// After the reply: fetches records of which only the digest is known, then repairs replicas that are behind, then
    /// waits for the remaining answers.
    fn go_on_repairing(&mut self, state: &OperationState, shared: &mut Shared) -> Transition {
        for replica in self.read.tally.next_fetches().iter() {
            shared.counters.fetches += 1;
            self.read.ask(replica, Ask::Whole, state, shared);
        }
        // A fetched record changes the merge that repairs send, so it is awaited. Digests may never come, and are not.
        if self.read.records_pending.is_empty() || !self.read.tally.has_unread() {
            self.repair(state, shared);
        }
        if self.read.is_over() { Transition::End } else { Transition::Wait }
    }

    /// Sends the merged object to every owner that is known to be behind.
    fn repair(&mut self, state: &OperationState, shared: &mut Shared) {
        let Some(merged) = &mut self.merged else { return };
        if !self.read.tally.is_divided() {
            return;
        }
        let address = &state.operation.address;
        let (record, digest) = merged.encoded(address);
        let behind = self.read.tally.repairs(Some(digest));
        behind.iter().for_each(|replica| state.repair(replica, None, record.clone(), shared));
        self.read.tally.on_repaired(behind, digest);
    }

    /// Whether repairs are needed, now or after a fetch.
    fn is_any_behind(&mut self, may_fetch: bool, state: &OperationState) -> bool {
        if !self.read.tally.is_divided() {
            return false;
        }
        let digest = self.merged.as_mut().map(|merged| merged.encoded(&state.operation.address).1);
        (may_fetch && self.read.tally.has_unread()) || !self.read.tally.repairs(digest).is_empty()
    }

    /// The tombstone that replaces everything that was read. The minting replica merges that first, so that it
    /// recognizes a retry and has the write fence.
    fn tombstone(&mut self, op_id: OpId, seen_clock: u64, state: &OperationState) -> Write {
        let read = self.merged.take().map(|merged| Box::new(merged.object));
        let basis = match &read {
            None => MintBasis::Context(ReadContext::default()),
            // An update may have replaced the state since the read, and then includes its content.
            Some(object) if object.has_state() => MintBasis::Local,
            Some(object) => MintBasis::Context(object.seen()),
        };
        let fencing = WriteFencing { read, is_caught_up: self.has_read_majority(state), ..WriteFencing::default() };
        Write { fencing, ..state.write(Content::Tombstone, basis, op_id, seen_clock) }
    }

    fn fail(&self, failure: Failure, state: &mut OperationState, shared: &mut Shared) -> Transition {
        let receipt = state.receipt(self.read.tally.read(), self.read.tally.quorums().need());
        state.reply(Outcome::Failed(failure), receipt, shared);
        Transition::End
    }
}

impl Merged {
    fn encoded(&mut self, address: &Address) -> (Bytes, u128) {
        let encoded = self.encoded.get_or_insert_with(|| {
            let bytes = Bytes::from(record::encode(address, &self.object));
            let digest = record::digest(&bytes);
            (bytes, digest)
        });
        encoded.clone()
    }
}

/// The reply to a touch that has written this record; `None` for other writes.
pub(in crate::coordinator) fn touch_reply(
    record: &Bytes,
    state: &mut OperationState,
    shared: &Shared,
) -> Option<Reply> {
    let (receipt, address) = (*state.touch_receipt.take()?, &state.operation.address);
    let object = record::decode_of(address, record).ok()?;
    let context = token::seal_object(&shared.config.token_key, &address.store_key, &object);
    let outcome = show(&object, state.consistency.rule, hlc::clock_of(state.now_wall_ms), true, context);
    Some(Reply { outcome, receipt })
}

/// The result of a get that found this object. Concurrent states of a counter, set or map are returned as one.
pub(in crate::coordinator) fn show(
    object: &Object,
    rule: ConflictRule,
    now: u64,
    without_values: bool,
    context: Bytes,
) -> Outcome {
    let mut siblings = object.siblings(rule, now);
    if without_values {
        siblings.iter_mut().for_each(|sibling| sibling.value = Bytes::new());
    }
    if siblings.is_empty() { Outcome::NotFound { context } } else { Outcome::Found { siblings, context } }
}
