//! Checks the plain puts and deletes of one key against the responses that clients received. A call is one write,
//! however many attempts it took, and it may take effect only between its start and its acknowledgment.
//!
//! The check knows little about the replicas: only when a write's version was created, when the write was pinned
//! (recorded as retried) or forgotten, and whether the key has overflowed its limits. This makes the permitted
//! exceptions narrower: a failed write explains a missing value only if its version was created after that value.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use dynamo::{
    hlc,
    ident::OpId,
    operation::{Action, Basis, Outcome},
    version::{Object, SPENT_MAX, SPENT_RECENT_MS, Version, put::DuplicateCheck},
};

use super::is_expire;
use crate::{
    exemption::Exemption,
    invariant::Invariant,
    plan::{Plan, Workload},
    trace::Short,
};

/// Minimum distance at which wall clocks, which have millisecond resolution, reliably order two events.
const CLOCK_STEP_US: u64 = 2_000;

/// A call that has succeeded.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub began_us: u64,
    pub ended_us: u64,
    /// The region that replied.
    pub ring: usize,
    /// True if the call required a majority of the owners.
    pub is_quorum: bool,
    /// True if a majority of the owners responded, regardless of the requested level.
    pub has_majority: bool,
}

/// The reply that first returned a context.
#[derive(Clone, Debug)]
struct Observation {
    call: Call,
    shown: BTreeSet<usize>,
    /// The write that this reply acknowledged, if any.
    writer: Option<OpId>,
}

#[derive(Debug)]
enum Replaces {
    Everything,
    Nothing,
    Observed(Observation),
}

#[derive(Debug)]
struct Write {
    op_id: OpId,
    /// `None` for a delete.
    value: Option<Bytes>,
    replaces: Replaces,
    began_us: u64,
    /// The earliest expiry requested by this write or by an `expire` call.
    expires_us: Option<u64>,
    /// True if the write comes from an old client release, which puts no time limit on its attempts.
    is_released: bool,
    /// Whether every attempt that a replica served before the acknowledgment was pinned.
    is_pinned: Option<bool>,
    /// A record no longer recognizes it, for a reason that the manual gives. Tracked only for released clients.
    is_forgotten: bool,
    /// The application has submitted it again after a failure.
    is_repeated: bool,
    /// Before its acknowledgment, its value was minted again under another operation id, which `mints` does not count.
    is_rewritten: bool,
    /// A record has remembered it as overwritten. Tracked only while it can be minted as if it were new.
    is_spent: bool,
    /// It was minted after that, as a repeat or as a forgotten retry. Neither names its earlier attempts, so such a
    /// record drops the new version as a duplicate.
    is_revived: bool,
    /// It has no limit, and a record has kept it, although overwritten, because no other version was left.
    was_last_duplicate: bool,
    acknowledged: Option<Call>,
    mints: u32,
    last_minted_us: u64,
}

#[derive(Debug, Default)]
pub struct History {
    is_lww: bool,
    is_sequential: bool,
    pub(super) has_wrong_clocks: bool,
    /// Clocks do not order events that are closer than this.
    clock_step_us: u64,
    writes: Vec<Write>,
    by_op_id: HashMap<OpId, usize>,
    by_value: HashMap<Bytes, usize>,
    contexts: HashMap<Bytes, Observation>,
    spent_max: usize,
    /// The versions of released clients that are not forgotten yet, each with its write.
    remembered: Vec<(usize, Version)>,
    /// A version of each write that may yet become spent.
    unspent: BTreeMap<usize, Version>,
    /// No audit releases pins, and they all fit.
    keeps_pins: bool,
    pub(super) pins_overflowed: bool,
}

type Verdict = Result<(), (Invariant, String)>;

impl History {
    pub fn new(plan: &Plan, is_lww: bool) -> Self {
        let is_sequential = plan.workload == Workload::Sequential;
        let keeps_pins = !plan.reaps() && plan.limits.memory.pins_max >= plan.operations as usize;
        Self {
            is_lww,
            keeps_pins,
            spent_max: plan.limits.memory.spent_max,
            is_sequential,
            has_wrong_clocks: plan.has_wrong_clocks(),
            clock_step_us: CLOCK_STEP_US + 1_000 * plan.clock_tolerance_ms(),
            ..Self::default()
        }
    }

    pub fn begin(&mut self, action: &Action, began_us: u64, is_released: bool) {
        let (op_id, basis, value, ttl_ms) = match action {
            Action::Put { op_id, basis, value, ttl_ms, .. } => (op_id, basis, Some(value.clone()), *ttl_ms),
            Action::Delete { op_id, basis, .. } => (op_id, basis, None, 0),
            Action::Get { .. }
            | Action::PutIfAbsent { .. }
            | Action::Increment { .. }
            | Action::Update { .. }
            | Action::Touch { .. }
            | Action::Commit { .. }
            | Action::Step { .. } => return,
        };
        let expires_us = (ttl_ms > 0).then_some(began_us + 1_000 * ttl_ms);
        if is_expire(action) {
            let put = &mut self.writes[self.by_value[action.payload()]];
            put.expires_us = put.expires_us.into_iter().chain(expires_us).min();
            return;
        }
        if let Some(&known) = self.by_op_id.get(op_id) {
            self.writes[known].is_repeated = true;
            return;
        }
        let replaces = match basis {
            Basis::Local => Replaces::Everything,
            Basis::Beside => Replaces::Nothing,
            Basis::Context(token) => self.contexts.get(token).cloned().map_or(Replaces::Nothing, Replaces::Observed),
        };
        self.by_op_id.insert(*op_id, self.writes.len());
        self.by_value.extend(value.clone().map(|value| (value, self.writes.len())));
        let (is_repeated, acknowledged, mints, last_minted_us) = Default::default();
        self.writes.push(Write {
            op_id: *op_id,
            is_pinned: None,
            is_forgotten: false,
            is_rewritten: false,
            is_spent: false,
            is_revived: false,
            was_last_duplicate: false,
            value,
            replaces,
            began_us,
            expires_us,
            is_released,
            is_repeated,
            acknowledged,
            mints,
            last_minted_us,
        });
    }

    pub fn minted(&mut self, op_id: &OpId, now_us: u64) {
        if let Some(&write) = self.by_op_id.get(op_id) {
            let looks_new = self.writes[write].is_repeated || !self.remembers(&self.writes[write]);
            self.writes[write].is_revived |= looks_new && self.writes[write].is_spent;
            self.writes[write].mints += 1;
            self.writes[write].last_minted_us = now_us;
        }
    }

    /// A value was minted. To keep its calls in order, a client may write it again under another operation id.
    pub fn minted_value(&mut self, op_id: &OpId, value: &Bytes, now_us: u64) {
        let write = self.by_value.get(value).map(|at| &mut self.writes[*at]);
        if let Some(write) = write.filter(|write| write.acknowledged.is_none()) {
            write.is_rewritten |= write.op_id != *op_id;
            write.last_minted_us = now_us;
        }
    }

    /// A replica has minted or recognized an attempt.
    pub fn served(&mut self, op_id: &OpId, is_pinned: bool) {
        let write = self.by_op_id.get(op_id).map(|at| &mut self.writes[*at]);
        if let Some(write) = write.filter(|write| write.acknowledged.is_none()) {
            *write.is_pinned.get_or_insert(true) &= is_pinned;
        }
    }

    /// Notes what a new record has dropped.
    pub fn observe(&mut self, object: &Object) {
        self.pins_overflowed |= object.has_overflowed();
        let mut remembered = std::mem::take(&mut self.remembered);
        for version in &object.versions {
            let Some(&at) = self.by_op_id.get(&version.op_id) else { continue };
            if self.writes[at].is_released && remembered.iter().all(|(_, known)| known.dot != version.dot) {
                remembered.push((at, version.clone()));
            }
            let write = &mut self.writes[at];
            write.was_last_duplicate |= write.is_released
                && write.mints > 1
                && object.versions.len() == 1
                && version.fingerprint().is_some_and(|hash| object.is_spent(hash));
            self.unspent.entry(at).or_insert_with(|| version.clone());
        }
        self.unspent.retain(|at, version| {
            let write = &mut self.writes[*at];
            write.is_spent |= object.recognise(&version.op_id, &version.content) == DuplicateCheck::Overwritten;
            !write.is_spent && (write.is_released || write.is_repeated || write.acknowledged.is_none())
        });
        remembered.retain(|(at, version)| {
            self.writes[*at].is_forgotten |= object.context.covers(version.dot)
                && self.may_forget(object, *at, version)
                && matches!(object.recognise(&version.op_id, &version.content), DuplicateCheck::New);
            !self.writes[*at].is_forgotten
        });
        self.remembered = remembered;
    }

    /// Whether a record's memory is at one of its bounds, or it may know a write only from a context that did not show it.
    fn may_forget(&self, object: &Object, write: usize, version: &Version) -> bool {
        let is_old = |latest| {
            self.has_wrong_clocks || hlc::wall_ms_of(latest) > hlc::wall_ms_of(version.clock) + SPENT_RECENT_MS
        };
        let skips =
            |by: &usize| matches!(&self.writes[*by].replaces, Replaces::Observed(it) if !it.shown.contains(&write));
        object.spent.len() >= self.spent_max
            || object.spent.len() >= SPENT_MAX && is_old(object.spent[0].clock)
            || object.versions.iter().filter_map(|it| self.by_op_id.get(&it.op_id)).any(skips)
    }

    pub fn reaped(&mut self) {
        self.remembered.drain(..).for_each(|(at, _)| self.writes[at].is_forgotten = true);
    }

    /// Whether the key must still recognize a write that has no limit.
    fn remembers(&self, write: &Write) -> bool {
        self.keeps_pins && write.is_pinned == Some(true) || !write.is_forgotten
    }

    /// Records the result of a call, and judges it if it is a read from a majority.
    pub fn end(&mut self, action: &Action, mut call: Call, outcome: &Outcome) -> Verdict {
        let mut writer = None;
        let (context, shown) = match (action, outcome) {
            (_, Outcome::Found { siblings, context }) => {
                (Some(context), siblings.iter().filter_map(|it| self.by_value.get(&it.value).copied()).collect())
            }
            (_, Outcome::NotFound { context }) => (Some(context), BTreeSet::new()),
            (Action::Put { op_id, .. } | Action::Delete { op_id, .. }, Outcome::Stored { context, .. }) => {
                let Some(&write) = self.by_op_id.get(op_id) else { return Ok(()) };
                self.writes[write].acknowledged = Some(call);
                writer = Some(*op_id);
                // Its context is only as fresh as the read that it was based on.
                call = Call {
                    ended_us: call.ended_us,
                    ..self.writes[write].read().unwrap_or(Call { is_quorum: false, ..call })
                };
                (context.as_ref(), BTreeSet::from([write]))
            }
            _ => return Ok(()),
        };
        if let Some(context) = context {
            self.contexts.entry(context.clone()).or_insert_with(|| Observation { call, shown: shown.clone(), writer });
        }
        if !call.has_majority || !matches!(action, Action::Get { without_values: false }) {
            return Ok(());
        }
        self.check_missing(&call, &shown)?;
        shown.iter().try_for_each(|write| self.check_shown(&call, *write))
    }

    /// A value that a read is owed may be missing only if a *survivor* can have replaced it: a value that is shown, a delete,
    /// or a value that has expired. Writes that are missing themselves explain nothing, so two cannot cancel each other.
    fn check_missing(&self, read: &Call, shown: &BTreeSet<usize>) -> Verdict {
        let is_invisible = |write: &Write| {
            write.value.is_none() || write.expires_us.is_some_and(|at_us| at_us <= read.ended_us + self.clock_step_us)
        };
        // The oracle of dots checks expiry against the exact clocks.
        let may_be_invisible =
            |write: &Write| is_invisible(write) || write.expires_us.is_some() && self.has_wrong_clocks;
        let has_winner = self.is_lww && !shown.is_empty();
        let (survivors, missing): (Vec<usize>, Vec<usize>) = (0..self.writes.len())
            .rev()
            .filter(|at| self.writes[*at].mints > 0 || self.writes[*at].value.is_some())
            .partition(|at| shown.contains(at) || !has_winner && may_be_invisible(&self.writes[*at]));
        let is_early =
            |at: &usize| !shown.contains(at) && !is_invisible(&self.writes[*at]) && self.writes[*at].precedes(read);
        let is_replaced =
            |at: &usize| survivors.iter().any(|by| by != at && self.may_replace(&self.writes[*by], &self.writes[*at]));
        Exemption::FastClock.excuses(survivors.iter().any(|at| is_early(at) && !is_replaced(at)));
        let survivors: Vec<&Write> = survivors.iter().map(|at| &self.writes[*at]).collect();
        for write in missing.iter().map(|at| &self.writes[*at]).filter(|write| write.precedes(read)) {
            let spares_winner = has_winner && survivors.iter().all(|winner| self.may_spare(write, winner));
            if spares_winner || survivors.iter().any(|survivor| self.may_replace(survivor, write)) {
                continue;
            }
            let Some(exemption) = self.excuse_loss(write, &survivors).or_else(|| self.excuse_cycle(write, &survivors))
            else {
                let shown: Vec<String> = shown.iter().map(|at| self.writes[*at].text()).collect();
                return Err((Invariant::I27, format!("a read misses {}, and shows {shown:?}", write.text())));
            };
            exemption.fire();
        }
        Ok(())
    }

    /// The last moment at which a value can have been written that an attempt of this write has replaced or hidden.
    fn reach_us(&self, write: &Write) -> u64 {
        match &write.replaces {
            _ if self.is_lww => write.last_minted_us + self.clock_step_us,
            Replaces::Everything => write.last_minted_us,
            Replaces::Nothing => 0,
            Replaces::Observed(observation) => observation.call.ended_us.min(write.last_minted_us),
        }
    }

    /// A delete with a context keeps a winner that it has not read, unless that had lost to a value which it has.
    fn may_spare(&self, delete: &Write, winner: &Write) -> bool {
        let (None, Replaces::Observed(observation)) = (&delete.value, &delete.replaces) else { return false };
        observation.shown.iter().all(|read| self.reach_us(winner) >= self.writes[*read].began_us)
    }

    fn may_replace(&self, by: &Write, write: &Write) -> bool {
        self.reach_us(by) >= write.began_us && by.acknowledged.is_none_or(|call| call.ended_us >= write.began_us)
    }

    fn excuse_loss(&self, lost: &Write, survivors: &[&Write]) -> Option<Exemption> {
        if lost.is_revived && !survivors.is_empty() {
            return lost.lacks_fence();
        }
        // Replacing one version of a write drops its duplicates, which may have replaced newer values than it has.
        let mut reach_us = survivors.iter().map(|write| self.reach_us(write)).max()?;
        let mut suspects = survivors.to_vec();
        for duplicate in self.writes.iter().filter(|write| write.mints > 1 && !std::ptr::eq(*write, lost)) {
            // A write that it has replaced can drop it too.
            if duplicate.began_us <= reach_us || duplicate.is_repeated || duplicate.is_revived {
                reach_us = reach_us.max(self.reach_us(duplicate));
                suspects.push(duplicate);
            }
        }
        let lacks_fence = |by: &&Write| match by.lacks_fence() {
            Some(Exemption::ReleasedClient) if lost.has_read(by) && self.remembers(by) => None,
            exemption => exemption,
        };
        let excuse = |by: &&Write| match lacks_fence(by) {
            _ if self.may_replace(by, lost) && !by.is_repeated => Some(Exemption::AppliedTwice),
            None if !lost.has_read(by) && self.has_wrong_clocks => Some(Exemption::FenceNotSeen),
            exemption => exemption,
        };
        let wins_by_clock = |by: &&Write| {
            let is_close = by.acknowledged.is_some_and(|call| call.ended_us + self.clock_step_us >= lost.began_us);
            (self.has_wrong_clocks || is_close) && (matches!(lost.replaces, Replaces::Nothing) || !lost.has_read(by))
        };
        let late = suspects.iter().filter(|by| self.reach_us(by) >= lost.began_us).find_map(excuse);
        late.or_else(|| {
            let unfenced = survivors.iter().filter(|by| by.mints > 1 && self.has_wrong_clocks).find_map(lacks_fence);
            survivors.iter().any(wins_by_clock).then_some(Exemption::LwwClockOrder).or(unfenced).filter(|_| self.is_lww)
        })
    }

    /// The last duplicate gives way to any sibling, and what it had replaced stays gone.
    fn excuse_cycle(&self, lost: &Write, survivors: &[&Write]) -> Option<Exemption> {
        let is_replaced = self.writes.iter().any(|by| by.was_last_duplicate && self.may_replace(by, lost));
        let has_sibling = survivors.iter().any(|it| !it.was_last_duplicate && it.last_minted_us >= lost.began_us);
        ((lost.was_last_duplicate || is_replaced) && has_sibling).then_some(Exemption::ReleasedRetriesCancel)
    }

    /// A value must not be shown after a write that had to replace it was acknowledged.
    fn check_shown(&self, read: &Call, shown: usize) -> Verdict {
        let (old, mut excused) = (&self.writes[shown], None);
        for new in self.writes.iter().filter(|write| write.precedes(read)) {
            let (is_replaced, has_read) = match &new.replaces {
                Replaces::Everything => {
                    let follows =
                        new.read().is_some_and(|it| old.precedes(&it) && (it.is_quorum || self.is_sequential));
                    (follows, follows)
                }
                Replaces::Nothing => continue,
                Replaces::Observed(observation) => (observation.shown.contains(&shown), new.has_read(old)),
            };
            if !is_replaced {
                continue;
            }
            let overlaps = old.acknowledged.is_none_or(|call| call.ended_us >= new.began_us);
            // A context that was read between two applications covers only the first, since their ids differ.
            let is_read_early =
                new.read().zip(old.acknowledged).is_some_and(|(read, call)| read.began_us <= call.ended_us);
            excused = match old.lacks_fence() {
                exemption if old.is_rewritten && (overlaps || is_read_early) => {
                    exemption.or(Some(Exemption::AppliedTwice))
                }
                _ if old.mints < 2 => None,
                Some(Exemption::ReleasedClient) if has_read && self.remembers(old) => None,
                None if overlaps => Some(Exemption::AppliedTwice),
                None if !has_read => Some(Exemption::FenceNotSeen),
                None if self.pins_overflowed && !self.is_lww => Some(Exemption::PinsOverflowed),
                exemption => exemption,
            };
            if excused.is_none() {
                let invariant = if self.is_sequential { Invariant::I29 } else { Invariant::I28 };
                return Err((invariant, format!("a read shows {} after {}", old.text(), new.text())));
            }
        }
        excused.into_iter().for_each(Exemption::fire);
        Ok(())
    }
}

impl Write {
    /// Whether a majority in the call's region had acknowledged it before the call began.
    fn precedes(&self, call: &Call) -> bool {
        self.acknowledged.is_some_and(|it| it.has_majority && it.ring == call.ring && it.ended_us < call.began_us)
    }

    /// The read with which an acknowledged write began: that of its context, or else its own.
    fn read(&self) -> Option<Call> {
        let own = self.acknowledged?;
        match &self.replaces {
            Replaces::Nothing if self.is_released => None,
            Replaces::Everything | Replaces::Nothing => Some(Call { began_us: self.began_us, ..own }),
            Replaces::Observed(Observation { call, .. }) => {
                Some(Call { is_quorum: call.is_quorum && own.is_quorum && call.ring == own.ring, ..*call })
            }
        }
    }

    /// Whether its coordinator must have had the write fence and the pin of an earlier write.
    fn has_read(&self, earlier: &Self) -> bool {
        let read = match &self.replaces {
            Replaces::Observed(observation) if observation.writer == Some(earlier.op_id) => self.acknowledged,
            _ => self.read(),
        };
        read.is_some_and(|read| read.is_quorum && earlier.precedes(&read))
    }

    /// Why nothing may stop its other attempts.
    fn lacks_fence(&self) -> Option<Exemption> {
        match self.acknowledged {
            None => Some(Exemption::WriteInDoubt),
            Some(_) if self.is_repeated => Some(Exemption::WriteInDoubt),
            Some(_) => self.is_released.then_some(Exemption::ReleasedClient),
        }
    }

    fn text(&self) -> String {
        let what = self.value.as_ref().map_or_else(|| "a delete".to_owned(), |value| format!("put {}", Short(value)));
        let ended = self.acknowledged.map_or_else(String::new, |call| (call.ended_us / 1_000).to_string());
        format!(
            "{what} ({}..{ended} ms, {} mints until {})",
            self.began_us / 1_000,
            self.mints,
            self.last_minted_us / 1_000
        )
    }
}

#[cfg(test)]
mod tests {
    use dynamo::version::{Actor, Content, Dot};

    use super::{Action, Basis, Bytes, Call, History, Object, Observation, OpId, Version};

    #[test]
    fn a_rewritten_put_may_return_only_before_its_acknowledgment() {
        let id = |client| OpId { client, sequence: 1 };
        let call = |began_us, ended_us| Call { began_us, ended_us, ring: 0, is_quorum: true, has_majority: true };
        for (rewritten_us, ended_us, is_excused) in [(Some(8), 9, true), (None, 9, false), (Some(2), 3, false)] {
            let mut history = History::default();
            let (value, context) = (Bytes::from_static(b"value"), Bytes::from_static(b"context"));
            let (op_id, basis) = (id(1), Basis::Local);
            let put = Action::Put { value: value.clone(), hash: None, basis, op_id, seen_clock: 0, ttl_ms: 0 };
            history.begin(&put, 0, false);
            history.minted(&op_id, 1);
            history.minted_value(&op_id, &value, 1);
            if let Some(now_us) = rewritten_us {
                history.minted_value(&id(2), &value, now_us);
            }
            history.writes[0].acknowledged = Some(call(0, ended_us));
            // A mint after the acknowledgment excuses nothing.
            history.minted_value(&id(2), &value, 10);

            history.contexts.insert(context.clone(), Observation { call: call(4, 5), shown: [0].into(), writer: None });
            history.begin(&Action::Delete { op_id: id(3), basis: Basis::Context(context), seen_clock: 0 }, 6, false);
            history.writes[1].acknowledged = Some(call(6, 7));
            assert_eq!(history.check_shown(&call(11, 12), 0).is_ok(), is_excused);
        }
    }

    #[test]
    fn retries_that_overwrite_each_other_are_excused_only_for_released_clients() {
        for (is_released, second_order) in [(true, [2, 1]), (false, [2, 1]), (true, [1, 2])] {
            let (mut history, mut merged) = (History::default(), Object::new());
            for (actor, order) in [(1, [1, 2]), (2, second_order)] {
                let mut object = Object::new();
                for (seq, client) in (1..).zip(order) {
                    let (op_id, dot) = (OpId { client, sequence: 1 }, Dot { actor: Actor(actor), seq });
                    history.begin(&Action::Delete { op_id, basis: Basis::Local, seen_clock: 0 }, 0, is_released);
                    history.minted(&op_id, seq);
                    let version = Version { dot, op_id, clock: seq, expires: 0, content: Content::Tombstone };
                    object.put(&object.seen(), version);
                }
                merged.merge(&object);
                history.observe(&merged);
            }
            let op_id = OpId { client: 3, sequence: 1 };
            history.begin(&Action::Delete { op_id, basis: Basis::Beside, seen_clock: 0 }, 3, false);
            history.minted(&op_id, 3);
            let (lost, survivor) = (&history.writes[0], &history.writes[2]);
            assert_eq!(history.excuse_cycle(lost, &[survivor]).is_some(), is_released && second_order == [2, 1]);
            assert_eq!(history.excuse_cycle(lost, &[]), None);
        }
    }

    #[test]
    fn a_lost_retry_is_excused_only_if_its_write_was_forgotten_before_it() {
        for (retried_after, is_excused) in [(1, false), (2, false), (3, true)] {
            let (mut history, mut object) = (History { spent_max: 1, ..History::default() }, Object::new());
            let id = |sequence| OpId { client: 1, sequence };
            for seq in 1..=3 {
                // The survivor does not explain the loss.
                let basis = if seq == 3 { Basis::Beside } else { Basis::Local };
                history.begin(&Action::Delete { op_id: id(seq), basis, seen_clock: 0 }, seq, true);
                history.minted(&id(seq), seq);
                let (dot, content) = (Dot { actor: Actor(1), seq }, Content::Tombstone);
                object.put(&object.seen(), Version { dot, op_id: id(seq), clock: seq, expires: 0, content });
                object.spent.truncate(1);
                history.observe(&object);
                if seq == retried_after {
                    history.minted(&id(1), seq);
                }
            }
            assert_eq!(history.excuse_loss(&history.writes[0], &[&history.writes[2]]).is_some(), is_excused);
        }
    }
}
