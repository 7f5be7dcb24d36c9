//! Keeps increments from starving a compare-and-set. On a busy counter, the version that a client has read is always
//! replaced before its write arrives. So after repeated conflicts, new increments of that key wait for a moment.
//!
//! The pauses exist only in one Paxos proposer's memory, and affect fairness but not safety.

use alloc::collections::BTreeMap;

use crate::{ident::StoreKey, tick::Tick};

/// The pause after each conflict in a row. One conflict is normal. A pause must cover the loser's next read and write,
/// whose duration is unknown. The list ends, because a client may repeat its write without reading again.
const PAUSES_MS: [u64; 6] = [0, 16, 32, 64, 128, 256];

/// How long conflicts count as one streak. So a client that never succeeds pauses a key for a quarter of the time at most.
const STREAK_MS: u64 = 2_000;

/// The maximum number of keys with a streak. Forgetting one only delays its compare-and-set.
const STREAKS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(in crate::coordinator) struct IncrementPauses {
    streaks: BTreeMap<StoreKey, Streak>,
}

#[derive(Debug)]
struct Streak {
    began: Tick,
    conflicts: usize,
    paused_until: Tick,
}

impl IncrementPauses {
    /// Records that a compare-and-set has found another version.
    pub(in crate::coordinator) fn on_conflict(&mut self, store_key: StoreKey, now: Tick) {
        if self.streaks.len() >= STREAKS_MAX {
            self.streaks.clear();
        }
        let new = || Streak { began: now, conflicts: 0, paused_until: now };
        let streak = self.streaks.entry(store_key).or_insert_with(new);
        if now.since(streak.began) >= STREAK_MS {
            *streak = new();
        }
        // A conflict during a pause does not show that the pause is too short.
        if let Some(pause_ms) = PAUSES_MS.get(streak.conflicts).filter(|_| now >= streak.paused_until) {
            streak.conflicts += 1;
            streak.paused_until = now.after(*pause_ms);
        }
    }

    /// Records that a compare-and-set was applied.
    pub(in crate::coordinator) fn on_success(&mut self, store_key: StoreKey) {
        self.streaks.remove(&store_key);
    }

    /// The time until which a new increment waits, if it must. It keeps most of its time for itself.
    pub(in crate::coordinator) fn end(&self, store_key: StoreKey, now: Tick, deadline: Tick) -> Option<Tick> {
        let end = self.streaks.get(&store_key)?.paused_until.min(now.after(deadline.since(now) / 4));
        (end > now).then_some(end)
    }
}

#[cfg(test)]
mod tests {
    use super::{IncrementPauses, STREAK_MS, StoreKey, Tick};

    const KEY: StoreKey = StoreKey([1; 32]);
    const NEVER: Tick = Tick(1_000_000);

    #[test]
    fn a_second_conflict_pauses_increments_of_its_key_until_a_success() {
        let mut pauses = IncrementPauses::default();
        pauses.on_conflict(KEY, Tick(0));
        assert_eq!(pauses.end(KEY, Tick(0), NEVER), None);
        pauses.on_conflict(KEY, Tick(4));
        assert_eq!(pauses.end(KEY, Tick(4), NEVER), Some(Tick(20)));
        assert_eq!(pauses.end(KEY, Tick(4), Tick(12)), Some(Tick(6)));
        assert_eq!(pauses.end(StoreKey([2; 32]), Tick(4), NEVER), None);
        pauses.on_success(KEY);
        assert_eq!(pauses.end(KEY, Tick(5), NEVER), None);
    }

    #[test]
    fn a_client_that_never_succeeds_leaves_most_of_the_time_to_increments() {
        let mut pauses = IncrementPauses::default();
        let is_paused = |now: &u64| {
            pauses.on_conflict(KEY, Tick(*now));
            pauses.end(KEY, Tick(*now), NEVER).is_some()
        };
        assert_eq!((0..2 * STREAK_MS).filter(is_paused).count(), 2 * 496);
    }
}
