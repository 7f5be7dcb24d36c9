//! Computes the value that a proposer proposes in one Paxos round, by applying queued writes to a strong key's current
//! value ([`crate::version::register`]). The rules for writes in strong buckets are here.
//!
//! A round decides any number of writes, but creates at most one version: that of one put or delete, or of several
//! increments combined. Puts are not combined, because they would lose their contexts, fencing tokens and watch events.
//! No decision is final until a majority has accepted the round.

mod intents;
mod records;

use alloc::{boxed::Box, string::ToString, sync::Arc};

use bytes::Bytes;

pub(in crate::coordinator) use self::intents::Preparation;
use self::intents::Waits;
use crate::{
    bug::{self, Bug},
    hlc,
    ident::{OpId, STAMP_MIN, idempotency},
    operation::{Answer, ErrorCode, Failure, Increment, StaleStamp, Step, Waiter, inherited_expiry},
    version::{
        CausalContext, Content, Object, Version,
        applied::{Applied, KeyStatus, RetryStatus},
        pending::Pending,
        register::{Ballot, Register},
    },
};

/// A write in a strong bucket.
#[derive(Clone, Debug)]
pub(in crate::coordinator) struct Change {
    pub(in crate::coordinator) mutation: Mutation,
    pub(in crate::coordinator) op_id: OpId,
    pub(in crate::coordinator) seen_clock: u64,
    /// The clock at which the value expires; 0 for never.
    pub(in crate::coordinator) expires: u64,
}

#[derive(Clone, Debug)]
pub(in crate::coordinator) enum Mutation {
    Set(Content, Expected),
    Add(Increment),
    /// Extends the value's expiry to that of the change, if that is later.
    Touch,
    /// Drops the value's bytes if it has expired at this clock ([`crate::token::expired_at`]).
    Strip(u64),
    Prepare(Box<Preparation>),
    /// Any other step of a transaction.
    Step(Arc<Step>),
}

/// The condition that a key's current value must satisfy for a write to be applied.
#[derive(Clone, Debug)]
pub(in crate::coordinator) enum Expected {
    Anything,
    NoValue(Option<Waiter>),
    /// The version that a read returned with this context, unless a touch has extended it beyond `expires_by`.
    Version {
        context: CausalContext,
        expires_by: Option<u64>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::coordinator) enum Decision {
    /// The operation is a read, and returns the round's value.
    Read,
    /// The operation is a read, and has to [wait for intents](Step::Read).
    Blocked,
    /// The operation is a step of a transaction.
    Answered(Box<Answer>),
    /// The value includes the write, which this round or an earlier one applied.
    Applied { sum: Option<i64> },
    /// The value is not the expected one. `is_certain` is false if the register may have forgotten that it applied an
    /// earlier attempt.
    Conflict { is_certain: bool },
    /// The increment or step can't be applied to the value.
    Invalid(Failure),
    /// The register can't determine whether it has applied the write, or the write's stamp is too far ahead. `None` if
    /// the write has no stamp.
    Refused(Option<StaleStamp>),
}

/// The limits of a round.
#[derive(Clone, Copy, Debug)]
pub(in crate::coordinator) struct Rules {
    pub(in crate::coordinator) wall_ms: u64,
    pub(in crate::coordinator) lanes_max: usize,
    /// The age from which an attempt of a transaction is not waited for.
    pub(in crate::coordinator) patience_ms: u64,
    /// Whether a majority is known to have accepted the value. Only then may the round change it, so that every version
    /// that takes effect has a majority under one ballot, which watches rely on.
    pub(in crate::coordinator) is_chosen: bool,
}

#[derive(Debug)]
pub(in crate::coordinator) struct Round {
    ballot: Ballot,
    rules: Rules,
    /// The value after the writes so far.
    value: Object,
    applied: Applied,
    /// How many more increments the round may apply. It starts at half the number of lanes, so that a write's lane
    /// survives the next round.
    increments_left: usize,
    has_written: bool,
    pending: Pending,
    waits: Waits,
    /// Whether it has left an operation to a later round.
    has_deferred: bool,
    /// Whether it has met a step of a transaction.
    has_steps: bool,
}

impl Change {
    pub(in crate::coordinator) fn waiter(&self) -> Option<Waiter> {
        if let Mutation::Set(_, Expected::NoValue(waiter)) = self.mutation { waiter } else { None }
    }

    /// Whether a conflict lasts, so that an attempt that is still in flight can't be applied later. A version never
    /// returns, but the absence of one may, and so may a sum within the bounds.
    pub(in crate::coordinator) fn is_conflict_final(&self) -> bool {
        matches!(&self.mutation, Mutation::Set(_, Expected::Version { context, .. }) if !context.is_empty())
    }
}

impl Round {
    pub(in crate::coordinator) fn new(current: &Object, ballot: Ballot, rules: Rules) -> Self {
        let applied = Applied::decode(current.register.as_ref().map_or(&[], |register| &register.applied));
        let value = Object::register_of(current.versions.first().cloned(), Register::default());
        let increments_left = if rules.is_chosen { rules.lanes_max.div_ceil(2) } else { 0 };
        let (pending, waits) = (current.pending().cloned().unwrap_or_default(), Waits::default());
        Self {
            ballot,
            rules,
            value,
            applied,
            increments_left,
            has_written: false,
            pending,
            waits,
            has_deferred: false,
            has_steps: false,
        }
    }

    /// Decides a get.
    pub(in crate::coordinator) fn read(&mut self) -> Decision {
        if self.is_reserved(Bug::TxnReadIgnoresIntent) { Decision::Blocked } else { Decision::Read }
    }

    /// Decides a write, or returns `None` if it has to wait for another round. `is_behind_waiter`: another client has
    /// waited longer for the key.
    pub(in crate::coordinator) fn decide(&mut self, change: &Change, is_behind_waiter: bool) -> Option<Decision> {
        let decision = match &change.mutation {
            Mutation::Prepare(preparation) => self.prepare(preparation),
            Mutation::Step(step) => self.step(step, change.op_id),
            Mutation::Strip(_) if self.is_reserved(Bug::TxnWriteIgnoresIntent) => {
                Some(Decision::Conflict { is_certain: true })
            }
            _ if self.is_reserved(Bug::TxnWriteIgnoresIntent) => None,
            Mutation::Touch => self.touch(change.expires),
            Mutation::Strip(clock) => self.strip(*clock),
            Mutation::Set(..) | Mutation::Add(_) => self.set_or_add(change, is_behind_waiter),
        };
        self.has_deferred |= decision.is_none();
        self.has_steps |= matches!(change.mutation, Mutation::Prepare(_) | Mutation::Step(_));
        decision
    }

    fn step(&mut self, step: &Step, op_id: OpId) -> Option<Decision> {
        match step {
            Step::Record(step) => self.decide_record(step, op_id),
            Step::Backups(change) => self.decide_backups(*change),
            Step::Resolve { attempt, commit } => self.resolve(*attempt, commit.as_ref()),
            Step::Release(exclusions) => {
                self.release(exclusions);
                Some(Decision::Answered(Answer::Done.into()))
            }
            Step::Read { .. } => Some(self.read()).filter(|decision| *decision == Decision::Read),
            Step::Prepare { .. } => Some(Decision::Invalid(Answer::unexpected())),
        }
    }

    fn set_or_add(&mut self, change: &Change, is_behind_waiter: bool) -> Option<Decision> {
        if change.op_id.is_stamped() {
            self.applied.open_lanes(self.clock());
        }
        let stamp = (change.op_id.is_stamped() && self.applied.has_lanes()).then_some(change.op_id.sequence);
        let idempotent_id =
            if let Mutation::Add(increment) = &change.mutation { increment.idempotent_id() } else { None };
        let key_status = idempotent_id.map(|id| self.applied.recall_key(id, self.rules.wall_ms));
        if let Some(KeyStatus::Applied { sum }) = key_status {
            return Some(Decision::Applied { sum: Some(sum) });
        }
        let is_certain = match self.applied.recall(change.op_id) {
            RetryStatus::Applied { .. } if bug::is_on(Bug::RegisterRetryAppliedTwice) => true,
            RetryStatus::Applied { sum } => return Some(Decision::Applied { sum }),
            RetryStatus::TooOld => return Some(Decision::Refused(stamp.map(|_| self.stale_stamp()))),
            RetryStatus::NotApplied if stamp.is_some_and(|stamp| self.is_ahead(stamp)) => {
                return Some(Decision::Refused(Some(self.stale_stamp())));
            }
            RetryStatus::ProbablyNotApplied => false,
            RetryStatus::NotApplied => true,
        };
        match &change.mutation {
            Mutation::Set(_, expected) if is_behind_waiter || !self.has(expected) => {
                Some(Decision::Conflict { is_certain })
            }
            Mutation::Touch | Mutation::Strip(_) | Mutation::Prepare(_) | Mutation::Step(_) => None,
            Mutation::Set(..) if !self.may_set() => None,
            Mutation::Set(content, _) => {
                self.increments_left = 0;
                Some(self.write(change, stamp, content.clone(), self.expiry_of(change), None))
            }
            Mutation::Add(_) if key_status == Some(KeyStatus::Reused) => {
                Some(Decision::Invalid(Failure::new(ErrorCode::InvalidRequest, idempotency::REUSED)))
            }
            Mutation::Add(_) if key_status == Some(KeyStatus::Full) => {
                Some(Decision::Invalid(Failure::new(ErrorCode::Overloaded, idempotency::FULL)))
            }
            Mutation::Add(increment) => match increment.apply(self.live_bytes()) {
                Err(failure) if failure.code == ErrorCode::Conflict => Some(Decision::Conflict { is_certain }),
                Err(failure) => Some(Decision::Invalid(failure)),
                Ok(_) if self.increments_left == 0 => None,
                Ok(sum) => {
                    self.increments_left -= 1;
                    if let Some(id) = idempotent_id {
                        self.applied.remember_key(id, sum, self.rules.wall_ms);
                    }
                    let kept = self.live().filter(|_| !increment.resets_ttl).map(|version| version.expires);
                    let content = Content::of(Bytes::from(sum.to_string()));
                    Some(self.write(change, stamp, content, kept.unwrap_or(change.expires), Some(sum)))
                }
            },
        }
    }

    /// The version stays the same, so contexts and fencing tokens remain valid, and a repetition is harmless. It is answered
    /// with the round's value, so no write may follow it in the round.
    fn touch(&mut self, expires: u64) -> Option<Decision> {
        if !self.rules.is_chosen {
            return None;
        }
        self.value.touch(hlc::clock_of(self.rules.wall_ms), expires);
        (self.has_written, self.increments_left) = (true, 0);
        Some(Decision::Read)
    }

    /// Like a touch, it keeps the version, so watches see no delete. The reaper's copy may be stale, so the expiry is
    /// checked again here.
    fn strip(&mut self, clock: u64) -> Option<Decision> {
        if !self.may_set() {
            return None;
        }
        let agreed = clock.min(hlc::clock_of(self.rules.wall_ms));
        self.value.strip(if bug::is_on(Bug::StripTrustsStaleCopy) { u64::MAX } else { agreed });
        Some(if self.live().is_some() {
            Decision::Conflict { is_certain: true }
        } else {
            Decision::Applied { sum: None }
        })
    }

    /// The proposal to send to the acceptors. Even an unchanged value needs a majority before anything relies on it,
    /// because only some owners may have it. By accepting it, they also promise the proposer's next ballot.
    pub(in crate::coordinator) fn proposal(self) -> Object {
        let promised = self.ballot.next(self.ballot.proposer);
        let mut object = self.value;
        let pending = (!self.pending.is_empty()).then(|| self.pending.into());
        let is_accepted = self.rules.is_chosen && !self.has_written && (self.has_steps || pending.is_some());
        object.register = Some(Register { applied: self.applied.encode(), pending, promised, is_accepted });
        object.context.add(self.ballot.dot());
        object
    }

    /// A touch keeps the version, so a put that [inherits](inherited_expiry) an expiry may have read an outdated one.
    fn expiry_of(&self, change: &Change) -> u64 {
        let inherits = matches!(change.mutation, Mutation::Set(_, Expected::Version { .. }))
            && change.expires != 0
            && change.expires == inherited_expiry(change.expires);
        self.live().filter(|_| inherits).map_or(change.expires, |version| version.expires)
    }

    fn has(&self, expected: &Expected) -> bool {
        match expected {
            Expected::Anything => true,
            Expected::NoValue(_) => self.live().is_none(),
            Expected::Version { context, expires_by } => {
                // An expired version counts too, or a conflict would not be final.
                let is_within = |limit: u64| self.value.versions.iter().all(|it| (1..=limit).contains(&it.expires));
                *context == self.value.seen_value().context && expires_by.is_none_or(is_within)
            }
        }
    }

    fn write(
        &mut self,
        change: &Change,
        stamp: Option<u64>,
        content: Content,
        expires: u64,
        sum: Option<i64>,
    ) -> Decision {
        let op_id = if self.locks(change) { change.op_id.of_lock() } else { change.op_id };
        let seen = hlc::next(self.rules.wall_ms, [change.seen_clock]).saturating_sub(1);
        self.add_version(op_id, seen.max(stamp.unwrap_or(0)), content, expires);
        self.applied.remember(change.op_id, sum, self.rules.lanes_max);
        self.applied.forget_keys(self.rules.wall_ms);
        Decision::Applied { sum }
    }

    /// The version's clock is above the one before, however wrong the clocks of nodes are, so it can serve as a fencing token. It
    /// is above the write's stamp too, so that the floor covers every write of a key that was reaped.
    fn add_version(&mut self, op_id: OpId, above: u64, content: Content, expires: u64) {
        let clock = hlc::clock_of(self.rules.wall_ms).max(self.clock().max(above).saturating_add(1));
        let version = Version { dot: self.ballot.dot(), op_id, clock, expires, content };
        self.value = Object::register_of(Some(version), Register::default());
        self.has_written = true;
    }

    /// Whether the round may still create a version that replaces the value, instead of adding to it.
    fn may_set(&self) -> bool {
        self.rules.is_chosen && !self.has_written
    }

    /// Creates the round's last version.
    fn set_version(&mut self, op_id: OpId, above: u64, content: Content, expires: u64) {
        self.add_version(op_id, above, content, expires);
        self.increments_left = 0;
    }

    /// A time far in the future comes from a wrong clock, and counts as old.
    fn age_ms(&self, since_ms: u64) -> u64 {
        self.rules.wall_ms.abs_diff(since_ms)
    }

    /// Whether a write takes a lock, or renews one by writing its holder again. An expired lock may have been stripped.
    fn locks(&self, change: &Change) -> bool {
        let Mutation::Set(content, Expected::Version { .. }) = &change.mutation else {
            return change.waiter().is_some();
        };
        change.expires != 0
            && self.value.versions.first().is_some_and(|version| version.op_id.is_lock())
            && self.live().is_none_or(|lock| lock.content == *content)
    }

    /// Whether a stamp would move the key's clock far ahead, and with it the stamps that other clients need.
    fn is_ahead(&self, stamp: u64) -> bool {
        let StaleStamp { now, least } = self.stale_stamp();
        stamp > now.saturating_add(hlc::clock_of(hlc::AHEAD_MS_MAX)) && stamp > least.saturating_add(hlc::clock_of(1))
    }

    fn stale_stamp(&self) -> StaleStamp {
        StaleStamp { now: hlc::clock_of(self.rules.wall_ms).max(STAMP_MIN), least: self.clock().saturating_add(1) }
    }

    fn clock(&self) -> u64 {
        self.value.versions.first().map_or(0, |version| version.clock)
    }

    fn live(&self) -> Option<&Version> {
        self.value.value_at(hlc::clock_of(self.rules.wall_ms))
    }

    /// The value's bytes, even if it has expired.
    fn stored_bytes(&self) -> Option<&Bytes> {
        self.value.versions.first()?.content.bytes()
    }

    fn live_bytes(&self) -> Option<&[u8]> {
        match &self.live()?.content {
            Content::Value { bytes, .. } => Some(bytes),
            Content::Tombstone => None,
        }
    }
}

#[cfg(test)]
mod schedules;
#[cfg(test)]
mod tests;
