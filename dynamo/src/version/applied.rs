//! The table with which a strong key (a *register*) deduplicates retries, so that no write is applied twice
//! (`docs/design/strong-buckets.md`, "Exactly-once writes").
//!
//! A write is identified by a *lane* and a *stamp* ([`OpId::stamped`]). A lane is a sequence of one client's writes,
//! with at most one in flight per key, and the stamp is a timestamp that increases within it. The register keeps the
//! last stamp of each lane. When the table is full, the lowest stamp is evicted and becomes the *watermark*, and no
//! write at or below the watermark is applied any more. A retry is therefore either recognized or rejected, however
//! late it arrives.
//!
//! Writes from custom clients may have no stamp. They use a separate table, which can forget a write without detecting that.
//!
//! The stored form is [`Register::applied`](super::register::Register::applied): the unstamped writes, latest first;
//! then, once a stamped write has arrived, [`OpId::NONE`], the watermark, and each lane, followed by the result of its
//! increment if it has one; then, if it has [idempotency keys](crate::ident::idempotency), [`OpId::NONE`] again, and the ID of
//! each, oldest first, followed by its result and its time.

use alloc::vec::Vec;

use crate::{
    bug::{self, Bug},
    ident::{OpId, idempotency},
};

/// The maximum number of lanes that a register remembers.
pub const LANES_MAX: usize = 64;

/// The maximum number of unstamped writes that a register remembers, in total and per client.
const UNSTAMPED_MAX: usize = 64;
const UNSTAMPED_BY_CLIENT_MAX: usize = 4;

/// The maximum number of entries in the stored form, without idempotency keys.
pub const ENTRIES_MAX: usize = UNSTAMPED_MAX + 2 + 2 * LANES_MAX;

/// The same with them.
pub const ENTRIES_WITH_KEYS_MAX: usize = ENTRIES_MAX + 1 + 2 * idempotency::KEPT_MAX;

/// The `sequence` that marks an entry whose `client` field holds the increment result of the preceding lane. No stamp
/// is this low.
const SUM: u64 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    unstamped: Vec<OpId>,
    /// `None` until the first stamped write.
    watermark: Option<u64>,
    lanes: Vec<Lane>,
    keys: Vec<KeyedIncrement>,
}

/// An applied increment that had an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KeyedIncrement {
    id: OpId,
    sum: i64,
    wall_ms: u64,
}

/// What a register knows about the idempotency key of an increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStatus {
    New,
    Applied {
        sum: i64,
    },
    /// A different increment had the key.
    Reused,
    /// It is new, but there is no space to remember it.
    Full,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lane {
    last: OpId,
    /// The result of the last write, if it was an increment.
    sum: Option<i64>,
}

/// Whether a write was already applied, as far as the register can determine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryStatus {
    Applied {
        sum: Option<i64>,
    },
    NotApplied,
    /// The write is not among the remembered ones, but it has no stamp, and some writes have been forgotten.
    ProbablyNotApplied,
    /// It may have been applied and forgotten, so it must not be applied.
    TooOld,
}

impl Applied {
    pub fn decode(entries: &[OpId]) -> Self {
        let mut parts = entries.splitn(2, OpId::is_none);
        let mut applied = Self { unstamped: parts.next().unwrap_or_default().to_vec(), ..Self::default() };
        let Some((watermark, lanes)) = parts.next().and_then(<[OpId]>::split_first) else { return applied };
        applied.watermark = Some(watermark.sequence);
        let mut parts = lanes.splitn(2, OpId::is_none);
        let (lanes, keys) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        let keyed = |&[id, result]: &[OpId; 2]| KeyedIncrement {
            id,
            sum: result.client.cast_signed(),
            wall_ms: result.sequence,
        };
        applied.keys = keys.as_chunks().0.iter().map(keyed).collect();
        for &entry in lanes {
            match applied.lanes.last_mut() {
                Some(lane) if entry.sequence == SUM => lane.sum = Some(entry.client.cast_signed()),
                _ => applied.lanes.push(Lane { last: entry, sum: None }),
            }
        }
        applied
    }

    pub fn encode(self) -> Vec<OpId> {
        let mut entries = self.unstamped;
        if let Some(watermark) = self.watermark {
            entries.extend([OpId::NONE, OpId { client: 0, sequence: watermark }]);
        }
        for Lane { last, sum } in self.lanes {
            entries.push(last);
            entries.extend(sum.map(|sum| OpId { client: sum.cast_unsigned(), sequence: SUM }));
        }
        entries.extend((!self.keys.is_empty()).then_some(OpId::NONE));
        for KeyedIncrement { id, sum, wall_ms } in self.keys {
            entries.extend([id, OpId { client: sum.cast_unsigned(), sequence: wall_ms }]);
        }
        entries
    }

    /// Whether it has lanes.
    pub fn has_lanes(&self) -> bool {
        self.watermark.is_some()
    }

    /// Adds lanes, unless it has them. `clock` is that of the value, which is above the stamp of every earlier write. After a reap it
    /// is that of the partition's floor.
    pub fn open_lanes(&mut self, clock: u64) {
        self.watermark.get_or_insert(clock);
    }

    pub fn recall(&self, op_id: OpId) -> RetryStatus {
        // Also a stamped write, if it was applied before the cluster had lanes.
        if self.unstamped.contains(&op_id) {
            return RetryStatus::Applied { sum: None };
        }
        let Some(watermark) = self.watermark.filter(|_| op_id.is_stamped()) else {
            return self.recall_unstamped(op_id);
        };
        match self.lanes.iter().find(|lane| lane.last.client == op_id.client) {
            Some(lane) if lane.last == op_id => RetryStatus::Applied { sum: lane.sum },
            Some(lane) if lane.last.sequence > op_id.sequence => RetryStatus::TooOld,
            _ if op_id.sequence <= watermark => RetryStatus::TooOld,
            _ => RetryStatus::NotApplied,
        }
    }

    /// A client's writes are forgotten in their order, so a remembered one before it shows that it was not applied.
    fn recall_unstamped(&self, op_id: OpId) -> RetryStatus {
        let of_client = || self.unstamped.iter().filter(|known| known.client == op_id.client);
        if of_client().any(|known| known.sequence < op_id.sequence) {
            return RetryStatus::NotApplied;
        }
        match of_client().count() {
            UNSTAMPED_BY_CLIENT_MAX.. => RetryStatus::TooOld,
            _ if self.unstamped.len() >= UNSTAMPED_MAX => RetryStatus::ProbablyNotApplied,
            _ => RetryStatus::NotApplied,
        }
    }

    /// Notes that a write was applied. `lanes_max` is at most [`LANES_MAX`].
    pub fn remember(&mut self, op_id: OpId, sum: Option<i64>, lanes_max: usize) {
        let Some(watermark) = self.watermark.as_mut().filter(|_| op_id.is_stamped()) else {
            return self.remember_unstamped(op_id);
        };
        self.lanes.retain(|lane| lane.last.client != op_id.client);
        let at = self.lanes.partition_point(|lane| lane.last.sequence > op_id.sequence);
        self.lanes.insert(at, Lane { last: op_id, sum });
        if let Some(evicted) = self.lanes.get(lanes_max).filter(|_| !bug::is_on(Bug::EvictionKeepsWatermark)) {
            *watermark = evicted.last.sequence.max(*watermark);
        }
        self.lanes.truncate(lanes_max);
    }

    pub fn recall_key(&self, id: OpId, wall_ms: u64) -> KeyStatus {
        match self.keys.iter().find(|key| key.id == id || id.reuses_key_of(key.id)) {
            Some(key) if key.id == id => KeyStatus::Applied { sum: key.sum },
            Some(_) => KeyStatus::Reused,
            None if self.keys.len() - self.outdated_keys(wall_ms) >= idempotency::KEPT_MAX => KeyStatus::Full,
            None => KeyStatus::New,
        }
    }

    /// Notes that an increment with a new idempotency key was applied. The register must have lanes.
    pub fn remember_key(&mut self, id: OpId, sum: i64, wall_ms: u64) {
        self.keys.push(KeyedIncrement { id, sum, wall_ms });
    }

    /// Forgets the idempotency keys that are past their window, except for the latest.
    pub fn forget_keys(&mut self, wall_ms: u64) {
        self.keys.drain(..self.outdated_keys(wall_ms));
    }

    /// How many of the oldest keys may be forgotten. A time far in the future comes from a clock that was wrong, and
    /// must not keep the table full until then.
    fn outdated_keys(&self, wall_ms: u64) -> usize {
        let excess = &self.keys[..self.keys.len().saturating_sub(idempotency::KEPT_MIN)];
        excess.iter().take_while(|key| wall_ms.abs_diff(key.wall_ms) >= idempotency::WINDOW_MS).count()
    }

    fn remember_unstamped(&mut self, op_id: OpId) {
        let known = &mut self.unstamped;
        known.insert(0, op_id);
        // The lowest of the client, not the one that was applied first: what is forgotten must be below what is kept.
        let of_client = || (0..known.len()).filter(|at| known[*at].client == op_id.client);
        if of_client().count() > UNSTAMPED_BY_CLIENT_MAX
            && let Some(lowest) = of_client().min_by_key(|at| known[*at].sequence)
        {
            known.remove(lowest);
        }
        if known.len() > UNSTAMPED_MAX {
            // The last write of a client is more informative than one before it.
            let is_lowest_of_several = |at: &usize| {
                let mut own = known.iter().filter(|other| other.client == known[*at].client);
                own.clone().count() > 1 && own.all(|other| other.sequence >= known[*at].sequence)
            };
            let oldest = (0..known.len()).rev().find(is_lowest_of_several);
            known.remove(oldest.unwrap_or(UNSTAMPED_MAX));
        }
    }
}

#[cfg(test)]
mod tests;
