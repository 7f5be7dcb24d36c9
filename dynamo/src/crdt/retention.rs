//! Decides when a counter, set or map may discard the entries with which it deduplicates retries
//! (`docs/design/data-types.md`, "Forgetting attempts").
//!
//! Age alone is not a safe criterion, because a crashed owner may hold an update's first attempt for days. An attempt
//! is discarded only once it is *settled*: all owners have it, none has a concurrent attempt that is still unmerged
//! ([`Checkpoint`]), and its client has had time to retry. A *watermark* records the time up to which attempts were
//! discarded, so that an even later retry is rejected instead of counted twice.
//!
//! The stored format has no dedicated fields for this. The state's update counter (`tick`) therefore holds a time
//! ([`super::time`]), and the watermark is stored as the latest operation of a reserved client ID (a *lane*).

use alloc::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    vec::Vec,
};
use core::{cmp::Reverse, mem};

use super::{
    Dot, Entry, Item, Mark, State, Writer,
    attempts::{Note, Status},
    time::{OFFSET_LANE, REGION_MASK},
    update::{Attempt, Change, Update, count},
};
use crate::{
    hlc::{self, clock_of},
    ident::{
        OpId,
        idempotency::{self, IdempotencyKey},
    },
    operation::{ErrorCode, Failure},
};

/// The sequence number of the operations that HTTP derives from idempotency keys before cluster version 5. Clients
/// number their own operations from the next one.
pub const IDEMPOTENT_SEQUENCE: u64 = 1;

/// The watermark does not protect clients that send no start time, so their retries are noted this much longer.
const OLD_CLIENT_WINDOW_MS: u64 = 60_000;

/// A checkpoint does not cover other regions, so their attempts are retained for this long.
pub(super) const OTHER_REGION_WINDOW_MS: u64 = 86_400_000;

/// The reserved lane whose sequence number stores the watermark.
const WATERMARK_LANE: u64 = u64::from_be_bytes(*b"\0forgot\0");

/// The reserved lanes that record the history of the TTL.
pub(super) const TTL_LANES: [u64; 4] = [
    u64::from_be_bytes(*b"\0ttlset\0"),
    u64::from_be_bytes(*b"\0ttlcut\0"),
    u64::from_be_bytes(*b"\0ttlend\0"),
    u64::from_be_bytes(*b"\0ttldot\0"),
];

/// The reserved lane that records a put by a fallback ([`super::fallback_puts`]).
pub(super) const FALLBACK_PUT_LANE: u64 = u64::from_be_bytes(*b"\0hinted\0");

/// The space for the notes (deduplication entries) of retries. Those of idempotency keys get the same amount again.
/// Only bulk updates fill it.
const NOTES_BYTES_MAX: usize = 512 << 10;

/// The approximate size of an encoded note, without the name of its field.
const NOTE_BYTES: usize = 28;

/// Limits on the history that a state retains. Resets are unbounded: each is kept until the share's writer has seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// How long a client may take to retry.
    pub window_ms: u64,
    /// The number of lanes whose marks are kept even when settled, so that a rarely updated key recognizes a retry at
    /// any time.
    pub marks: usize,
    /// The number of notes of retries that are kept even when settled.
    pub settled_notes: usize,
    /// The number of notes of idempotency keys that are kept even when settled. Also applies to notes of retries if
    /// there are other regions.
    pub notes: usize,
    /// The maximum number of lanes, and likewise of retries, whether settled or not.
    pub attempts_max: usize,
    /// The number of later idempotency keys that a key survives after its window, unless it is settled.
    pub keys: usize,
    /// The maximum number of idempotency keys within their window.
    pub recent_keys: usize,
    /// The number of pending entries that one writer keeps for idempotency keys, for bulk updates, or before cluster
    /// version 4.
    pub retries: usize,
    /// The number of entries that a set may have beyond two per member. Past this limit, adding a member merges its
    /// entries.
    pub duplicates: usize,
}

/// The version vector of a state that every owner has stored without finding a concurrent one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Default))]
pub struct Checkpoint(Arc<[Dot]>);

/// Information from an update's coordinator that determines which history the state may discard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    pub bounds: Bounds,
    pub checkpoint: Option<Checkpoint>,
    /// How long ago the key's fallbacks and former owners were confirmed to hold no attempts. Ages are measured up to
    /// that time.
    pub poll_age_ms: u64,
    /// The ring's id, if it is one of several regions.
    pub region: Option<u64>,
    /// The clock at which the first attempt in doubt was sent; 0 if the client does not report it.
    pub since: u64,
    pub has_idempotency_key: bool,
    /// Whether an owner or a region may hold versions that the coordinator has not merged.
    pub is_partitioned: bool,
    /// The idempotency key, from cluster version 5 on.
    pub key: Option<IdempotencyKey>,
}

/// The retention result that an update reports to its coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retained {
    /// Valid once all owners have confirmed the update. `None` if the state has nothing to forget.
    pub checkpoint: Option<Checkpoint>,
}

/// Idempotency keys and clients' retries have separate bounds, so that neither displaces the other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pool {
    Keys,
    Retries,
}

/// The notes of one operation.
struct Retry {
    operation: OpId,
    tick: u64,
    bytes: usize,
    is_confirmed: bool,
    is_settled: bool,
}

impl Bounds {
    /// A mark takes about 22 bytes and a retry 45, which every update replicates. The window is five times a client's
    /// default timeout.
    pub const DEFAULT: Self = Self {
        window_ms: 10_000,
        marks: 128,
        settled_notes: 16,
        notes: idempotency::KEPT_MIN,
        attempts_max: 4_096,
        keys: 512,
        recent_keys: idempotency::KEPT_MAX,
        retries: 64,
        duplicates: 4_096,
    };
}

impl Default for Bounds {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl Checkpoint {
    fn covers(&self, dot: Dot) -> bool {
        self.0.binary_search_by_key(&dot.writer, |last| last.writer).is_ok_and(|at| dot.seq <= self.0[at].seq)
    }
}

impl Pool {
    fn of(operation: OpId) -> Self {
        if operation.is_idempotent() || operation.sequence == IDEMPOTENT_SEQUENCE { Self::Keys } else { Self::Retries }
    }
}

impl Attempt {
    /// Gives an update with an idempotency key the ID that every node derives. No node can tell whether another has had
    /// the same request, so it is always a retry.
    pub(crate) fn with_idempotent_id(self, update: &Update, state: &State) -> Self {
        // An HTTP request may have been applied under its other ID, before the upgrade was finalized.
        let is_applied = self.operation.sequence == IDEMPOTENT_SEQUENCE && state.has_operation(self.operation);
        let Some(key) = self.retention.key.filter(|_| !is_applied) else { return self };
        // Changes of different names commute, and a repeat may list them in another order.
        let mut request = update.clone();
        for changes in request.changes.split_mut(|change| *change == Change::Clear) {
            changes.sort_by(|one, other| one.name().cmp(&other.name()));
        }
        Self { operation: key.op_id(&request.encode()), is_retry: true, ..self }
    }

    /// Whether an idempotency key with this tick must be remembered, whatever the bounds.
    fn is_recent(&self, tick: u64) -> bool {
        self.now.saturating_sub(tick) < clock_of(idempotency::WINDOW_MS)
    }

    /// The tick of its notes, if its update has this one.
    pub(super) fn note_tick(&self, tick: u64) -> u64 {
        let is_old_client = self.retention.since == 0 && Pool::of(self.operation) == Pool::Retries;
        tick.saturating_add(if is_old_client { clock_of(OLD_CLIENT_WINDOW_MS) } else { 0 })
    }

    /// Whether all owners have the mark or note with this dot.
    fn is_confirmed(&self, dot: Dot) -> bool {
        self.retention.checkpoint.as_ref().is_some_and(|it| it.covers(dot))
    }

    /// Whether the client of an operation with this tick has had time to retry it.
    fn is_past_window(&self, operation: OpId, tick: u64) -> bool {
        let Retention { bounds, region, poll_age_ms, .. } = &self.retention;
        let window_ms = match Pool::of(operation) {
            _ if region.is_some_and(|region| (region ^ tick) & REGION_MASK != 0) => OTHER_REGION_WINDOW_MS,
            Pool::Keys => idempotency::WINDOW_MS,
            Pool::Retries => bounds.window_ms,
        };
        self.now.saturating_sub(tick) >= clock_of(window_ms + poll_age_ms)
    }
}

impl State {
    /// The size that counts toward the limit: as clients get it, but with no more attempts than a quiet key has. The
    /// others must neither be evicted to free space, nor block the updates that let them settle.
    pub(crate) fn limited_bytes(&self, bounds: Bounds) -> u64 {
        let (mut shown, mut retries) = (self.for_clients(), 0);
        shown.marks.truncate(bounds.marks);
        shown.entries.dedup_by(|entry, previous| {
            let is_retry = matches!(entry.item, Item::Pending { .. }) && entry.field == previous.field;
            retries += usize::from(is_retry);
            is_retry && retries > bounds.retries
        });
        shown.encode().len() as u64
    }

    /// Refuses a retry that this state does not recognize, if it may have forgotten an earlier attempt or has no space
    /// for this one. Clients that do not report when they began are never refused.
    pub(super) fn admit_retry(&self, attempt: &Attempt, is_full: bool) -> Result<(), Failure> {
        let Retention { since, has_idempotency_key, .. } = attempt.retention;
        if has_idempotency_key {
            return self.admit_key(attempt);
        }
        if since == 0 {
            return Ok(());
        }
        // Another node may have dated the attempt, and two clocks can be off in opposite directions.
        let earliest = since.saturating_sub(clock_of(2 * hlc::AHEAD_MS_MAX));
        if self.clock_at(self.watermark(), attempt) < earliest && !is_full {
            return Ok(());
        }
        Err(maybe_forgotten())
    }

    /// Refuses an unknown request whose idempotency key is in use, or can't be remembered for its whole window.
    fn admit_key(&self, attempt: &Attempt) -> Result<(), Failure> {
        let (keys, Retention { bounds, since, .. }) = (self.noted(Pool::Keys, attempt), &attempt.retention);
        let mut known = keys.iter().map(|key| key.operation).chain(self.marks.iter().map(|mark| mark.operation));
        if known.any(|known| attempt.operation.reuses_key_of(known)) {
            return Err(Failure::new(ErrorCode::InvalidRequest, idempotency::REUSED));
        }
        // The client's own retries may go on for longer than the window.
        let waited = self.clock_at(attempt.now, attempt).saturating_sub(*since);
        if *since != 0 && waited >= clock_of(idempotency::WINDOW_MS) && (keys.len() >= bounds.notes || is_bulky(&keys))
        {
            return Err(maybe_forgotten());
        }
        let recent: Vec<Retry> = keys.into_iter().filter(|key| attempt.is_recent(key.tick)).collect();
        if recent.len() >= bounds.recent_keys || is_bulky(&recent) {
            return Err(Failure::new(ErrorCode::Overloaded, idempotency::FULL));
        }
        Ok(())
    }

    /// Whether the pool of a retry has no space for it.
    pub(super) fn is_full(&self, attempt: &Attempt) -> bool {
        let (mut retries, bounds) = (self.noted(Pool::of(attempt.operation), attempt), attempt.retention.bounds);
        let fills =
            |retries: &[Retry]| retries.len() >= if is_bulky(retries) { bounds.retries } else { bounds.attempts_max };
        if fills(&retries) {
            // These are part of the value, and would fill the pool permanently.
            let canceling = self.canceling_operations();
            retries.retain(|retry| !canceling.contains(&retry.operation));
        }
        fills(&retries)
    }

    /// Forgets what is settled, and what exceeds the bounds, at the end of the update `dot`.
    pub(super) fn forget(&mut self, dot: Dot, attempt: &Attempt, was_full: bool) -> Retained {
        let Retention { bounds, region, has_idempotency_key, .. } = attempt.retention;
        let (mut forgotten, mut has_excess) = (0, false);
        if !attempt.has_notes {
            let unnoted = &self.retries() - &self.noted_operations();
            self.fold(&self.oldest_pending(dot.writer, bounds.retries, |it| unnoted.contains(&it)), dot, None);
        }
        for pool in [Pool::Keys, Pool::Retries] {
            let kept_min = if pool == Pool::Keys || region.is_some() { bounds.notes } else { bounds.settled_notes };
            let kept_max = match pool {
                _ if pool != Pool::of(attempt.operation) => None,
                Pool::Keys if has_idempotency_key => Some(bounds.keys + 1),
                Pool::Keys | Pool::Retries => was_full.then_some(bounds.attempts_max),
            };
            let retries = self.noted(pool, attempt);
            has_excess |= retries.len() > kept_min || is_bulky(&retries);
            for retry in self.forget_retries(retries, (kept_min, kept_max), dot, attempt) {
                if pool == Pool::Retries {
                    forgotten = forgotten.max(retry.tick);
                }
            }
        }
        forgotten = forgotten.max(self.forget_marks(attempt));
        if forgotten > self.watermark() {
            self.mark(OpId { client: WATERMARK_LANE, sequence: forgotten }, dot);
        }
        has_excess |= self.lanes().count() > bounds.marks;
        let seen = self.seen.iter().map(|(&writer, &seq)| Dot { writer, seq });
        Retained { checkpoint: has_excess.then(|| Checkpoint(seen.collect())) }
    }

    /// Whether it includes everything that a checkpoint covers. A rebuilt record may not.
    pub(super) fn includes(&self, checkpoint: &Checkpoint) -> bool {
        checkpoint.0.iter().all(|dot| self.seen.get(&dot.writer) >= Some(&dot.seq))
    }

    /// Drops the notes of a pool's oldest retries, and returns those. A pending amount is first folded into a share, and
    /// its note stays until a later checkpoint shows that no concurrent removal needs it.
    fn forget_retries(
        &mut self,
        mut retries: Vec<Retry>,
        (kept_min, kept_max): (usize, Option<usize>),
        dot: Dot,
        attempt: &Attempt,
    ) -> Vec<Retry> {
        let Retention { bounds, ref checkpoint, region, has_idempotency_key, .. } = attempt.retention;
        if let Some(kept_max) = kept_max {
            let pending_max = if has_idempotency_key || is_bulky(&retries) { bounds.retries } else { kept_max };
            let pool = retries.first().map(|retry| Pool::of(retry.operation));
            self.fold(&self.oldest_pending(dot.writer, pending_max, |it| Some(Pool::of(it)) == pool), dot, None);
        }
        retries.sort_unstable_by_key(|retry| Reverse((retry.tick, retry.operation)));
        let (mut newer, mut newer_bytes) = (0, 0);
        retries.retain(|retry| {
            let limit = if retry.is_settled { Some(kept_min) } else { kept_max };
            let is_excess = limit.is_some_and(|limit| newer >= limit || newer_bytes >= NOTES_BYTES_MAX);
            (newer, newer_bytes) = (newer + 1, newer_bytes + retry.bytes);
            is_excess
                && !(has_idempotency_key && Pool::of(retry.operation) == Pool::Keys && attempt.is_recent(retry.tick))
        });
        if has_idempotency_key {
            spare_unconfirmed(&mut retries, bounds.attempts_max / 2);
        }
        if retries.is_empty() {
            return retries;
        }
        let (pending, canceling) = (self.retries(), self.canceling_operations());
        // Of two writers with checkpoints, one has stored the other's. So only one of them folds.
        let mut others = self.seen.iter().filter(|(writer, _)| **writer != dot.writer);
        if checkpoint.as_ref().is_some_and(|it| others.all(|(&writer, &seq)| it.covers(Dot { writer, seq }))) {
            let settled = retries.iter().filter(|retry| retry.is_settled).map(|retry| retry.operation);
            // A removal in another region gets another window to arrive.
            self.fold(&settled.filter(|it| pending.contains(it)).collect(), dot, region.map(|_| self.tick));
        }
        retries.retain(|retry| !pending.contains(&retry.operation) && !canceling.contains(&retry.operation));
        let dropped: BTreeSet<OpId> = retries.iter().map(|retry| retry.operation).collect();
        self.entries.retain(|entry| entry.note().is_none_or(|note| !dropped.contains(&note.operation)));
        retries
    }

    /// Evicts whole lanes, and returns the highest tick among them. After a join, a lane may have several marks, and its
    /// latest operation may have the lowest tick.
    fn forget_marks(&mut self, attempt: &Attempt) -> u64 {
        let Bounds { marks: kept_min, attempts_max, .. } = attempt.retention.bounds;
        let is_settled =
            |mark: &Mark| attempt.is_past_window(mark.operation, mark.tick) && attempt.is_confirmed(mark.dot);
        let describe = |lane: &[Mark]| {
            let tick = lane.iter().map(|mark| mark.tick).max()?;
            Some((tick, lane[0].operation.client, lane.iter().all(is_settled)))
        };
        let mut lanes: Vec<_> = self.lanes().filter_map(describe).collect();
        let (mut evicted, mut forgotten) = (BTreeSet::new(), 0);
        for (kept, is_forced) in [(kept_min, false), (attempts_max, true)] {
            let Some(last) = lanes.len().checked_sub(kept + 1) else { continue };
            lanes.select_nth_unstable(last);
            for (tick, lane, _) in lanes.extract_if(..=last, |(_, _, is_settled)| *is_settled || is_forced) {
                evicted.insert(lane);
                forgotten = forgotten.max(tick);
            }
        }
        let outdated = self.marks.windows(2).map(|pair| (pair[0].operation, pair[1].operation));
        let outdated: BTreeSet<OpId> =
            outdated.filter(|(one, next)| one.client == next.client && one < next).map(|(one, _)| one).collect();
        if !evicted.is_empty() || !outdated.is_empty() {
            let canceling = self.canceling_operations();
            let is_needed =
                |it: OpId| !evicted.contains(&it.client) && !outdated.contains(&it) || canceling.contains(&it);
            self.marks.retain(|mark| is_needed(mark.operation));
        }
        forgotten
    }

    /// Moves pending amounts into the shares of this update's writer. Their notes get the `tick`, or keep their own.
    fn fold(&mut self, operations: &BTreeSet<OpId>, dot: Dot, tick: Option<u64>) {
        if operations.is_empty() {
            return;
        }
        let notes = self.entries.iter().filter_map(Entry::note).filter(|note| operations.contains(&note.operation));
        let ticks: BTreeMap<OpId, u64> = notes.map(|note| (note.operation, tick.unwrap_or(note.tick))).collect();
        for field in mem::take(&mut self.entries).chunk_by(|one, other| one.field == other.field) {
            let mut amounts = BTreeMap::new();
            let mut entries = Vec::with_capacity(field.len());
            for entry in field {
                match entry.item {
                    Item::Pending { operation, amount } if operations.contains(&operation) => {
                        amounts.insert(operation, amount);
                    }
                    _ => entries.push(entry.clone()),
                }
            }
            let is_replaced =
                |note: Note| note.amount.is_some() && amounts.get(&note.operation) == note.amount.as_ref();
            entries.retain(|entry| !entry.note().is_some_and(is_replaced));
            if let Some(sum) = amounts.values().copied().reduce(i128::saturating_add) {
                count(&mut entries, field[0].field.clone(), dot, sum);
            }
            entries.extend(amounts.into_iter().filter_map(|(operation, amount)| {
                let note =
                    Note { operation, amount: Some(amount), status: Status::Folded, tick: *ticks.get(&operation)? };
                Some(Entry { field: field[0].field.clone(), dot, item: Item::Note(note) })
            }));
            entries.sort();
            self.entries.append(&mut entries);
        }
        operations.iter().filter(|it| !ticks.contains_key(it)).for_each(|unnoted| self.mark(*unnoted, dot));
    }

    /// The selected pending operations of a writer, except for the latest.
    fn oldest_pending(&self, writer: Writer, kept: usize, is_selected: impl Fn(OpId) -> bool) -> BTreeSet<OpId> {
        let own = self.entries.iter().filter(|entry| entry.dot.writer == writer);
        let own: BTreeSet<(u64, OpId)> = own.filter_map(|entry| Some((entry.dot.seq, entry.retry()?))).collect();
        own.into_iter().rev().map(|(_, operation)| operation).filter(|it| is_selected(*it)).skip(kept).collect()
    }

    fn noted(&self, pool: Pool, attempt: &Attempt) -> Vec<Retry> {
        let describe = |entry: &Entry| {
            let Note { operation, tick, .. } = entry.note().filter(|note| Pool::of(note.operation) == pool)?;
            let bytes = NOTE_BYTES + entry.field.name.len();
            let is_confirmed = attempt.is_confirmed(entry.dot);
            let is_settled = is_confirmed && attempt.is_past_window(operation, tick);
            Some(Retry { operation, tick, bytes, is_confirmed, is_settled })
        };
        let mut retries: Vec<Retry> = self.entries.iter().filter_map(describe).collect();
        retries.sort_unstable_by_key(|retry| retry.operation);
        retries.dedup_by(|next, retry| {
            let is_same = next.operation == retry.operation;
            if is_same {
                retry.tick = retry.tick.max(next.tick);
                retry.bytes += next.bytes;
                retry.is_confirmed &= next.is_confirmed;
                retry.is_settled &= next.is_settled;
            }
            is_same
        });
        retries
    }

    /// The marks of each client's lane.
    fn lanes(&self) -> impl Iterator<Item = &[Mark]> {
        let lanes = self.marks.chunk_by(|one, next| one.operation.client == next.operation.client);
        let is_reserved =
            |lane: u64| [WATERMARK_LANE, OFFSET_LANE, FALLBACK_PUT_LANE].contains(&lane) || TTL_LANES.contains(&lane);
        lanes.filter(move |lane| !is_reserved(lane[0].operation.client))
    }

    /// The highest tick of a forgotten attempt.
    fn watermark(&self) -> u64 {
        self.last_of_lane(WATERMARK_LANE).unwrap_or(0)
    }
}

/// Takes the oldest unconfirmed retries off a list that is sorted from the newest. An absent owner may hold other attempts
/// of those, from just before it failed.
fn spare_unconfirmed(retries: &mut Vec<Retry>, count_max: usize) {
    let (mut count, mut bytes) = (0, 0);
    retries.reverse();
    retries.retain(|retry| {
        let is_spared = !retry.is_confirmed && count < count_max && bytes < NOTES_BYTES_MAX;
        if is_spared {
            (count, bytes) = (count + 1, bytes + retry.bytes);
        }
        !is_spared
    });
}

fn maybe_forgotten() -> Failure {
    let message = "too many other clients have updated the key to tell whether an earlier attempt was applied, so the \
                   update was not retried. It counts at most once";
    Failure { retryable: false, maybe_applied: true, ..Failure::new(ErrorCode::Unavailable, message) }
}

fn is_bulky(retries: &[Retry]) -> bool {
    retries.iter().map(|retry| retry.bytes).sum::<usize>() >= NOTES_BYTES_MAX
}
