//! A fairness queue for distributed locks: the client that has waited longest gets the lock first.
//!
//! Waiters poll. Each rejection includes the time to retry, and a waiter that does not return in time loses its place.
//! A dead waiter therefore delays the others only briefly, and never gets the lock. The queue exists only in one Paxos
//! proposer's memory, and affects fairness but not safety.

use alloc::collections::BTreeMap;

use crate::{ident::StoreKey, operation::Waiter, tick::Tick};

/// The shortest and longest pause between two attempts of a waiter.
const PAUSE_MS_MIN: u64 = 2;
const PAUSE_MS_MAX: u64 = 100;

/// The first waiter pauses for the time that the lock has been held, divided by this.
const PAUSE_PARTS: u64 = 8;

/// How late a waiter's next attempt may arrive. A waiter with less time left than this does not yield to other waiters,
/// which may be dead.
const GRACE_MS: u64 = 200;

/// The maximum number of waiters, over all keys. Further waiters are queued once there is space, at the position that
/// their waiting time earns them.
const PLACES_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(in crate::coordinator) struct LockQueue {
    places: BTreeMap<(StoreKey, u64), Place>,
    /// When expired entries are next removed.
    sweep_at: Tick,
}

#[derive(Clone, Copy, Debug)]
struct Place {
    /// When the waiter began to wait. This may precede the start of this node's monotonic clock.
    since: i64,
    until: Tick,
}

impl LockQueue {
    /// Records the arrival of a waiter's attempt.
    pub(in crate::coordinator) fn arrive(&mut self, store_key: StoreKey, waiter: Waiter, now: Tick) {
        if now >= self.sweep_at {
            self.places.retain(|_, place| place.until > now);
            self.sweep_at = now.after(GRACE_MS);
        }
        let since = self.places.remove(&(store_key, waiter.id)).map_or(since(waiter, now), |place| place.since);
        if waiter.patience_ms > 0 && self.places.len() < PLACES_MAX {
            self.places.insert((store_key, waiter.id), Place { since, until: now.after(GRACE_MS) });
        }
    }

    /// Whether a waiter must yield a free lock to another waiter.
    pub(in crate::coordinator) fn must_yield(&self, store_key: StoreKey, waiter: Waiter, now: Tick) -> bool {
        u64::from(waiter.patience_ms) > GRACE_MS && self.ahead(store_key, waiter, now).next().is_some()
    }

    /// Records that an attempt was rejected after the lock had been held for `held_ms`. Returns the pause before the
    /// next attempt.
    pub(in crate::coordinator) fn refuse(
        &mut self,
        store_key: StoreKey,
        waiter: Waiter,
        held_ms: u64,
        now: Tick,
    ) -> u64 {
        let position = 1 + self.ahead(store_key, waiter, now).take(PAUSE_MS_MAX as usize).count() as u64;
        let pause_ms =
            (held_ms / PAUSE_PARTS).clamp(PAUSE_MS_MIN, PAUSE_MS_MAX).saturating_mul(position).min(PAUSE_MS_MAX);
        if let Some(place) = self.places.get_mut(&(store_key, waiter.id)) {
            place.until = now.after(pause_ms + GRACE_MS);
        }
        pause_ms
    }

    /// Dequeues a waiter that has acquired the lock.
    pub(in crate::coordinator) fn leave(&mut self, store_key: StoreKey, waiter: Waiter) {
        self.places.remove(&(store_key, waiter.id));
    }

    fn ahead(&self, store_key: StoreKey, waiter: Waiter, now: Tick) -> impl Iterator<Item = &Place> {
        let own = self.places.get(&(store_key, waiter.id)).map_or(since(waiter, now), |place| place.since);
        let of_key = self.places.range((store_key, 0)..=(store_key, u64::MAX)).map(|(_, place)| place);
        of_key.filter(move |place| place.until > now && place.since < own)
    }
}

fn since(waiter: Waiter, now: Tick) -> i64 {
    now.0.cast_signed() - i64::from(waiter.waited_ms)
}

#[cfg(test)]
mod tests {
    use super::{GRACE_MS, LockQueue, PAUSE_MS_MAX, PLACES_MAX, StoreKey, Tick, Waiter};

    const KEY: StoreKey = StoreKey([1; 32]);

    fn waiter(id: u64, waited_ms: u32) -> Waiter {
        Waiter { id, waited_ms, patience_ms: 10_000 }
    }

    #[test]
    fn the_longest_waiter_goes_first_also_at_a_proposer_that_has_just_started() {
        let (mut queue, now) = (LockQueue::default(), Tick(5));
        let waiters = [waiter(1, 0), waiter(2, 9_000), waiter(3, 8_000)];
        waiters.iter().for_each(|waiter| queue.arrive(KEY, *waiter, now));
        assert_eq!(waiters.map(|waiter| queue.must_yield(KEY, waiter, now)), [true, false, true]);
        assert_eq!(waiters.map(|waiter| queue.refuse(KEY, waiter, 80, now)), [30, 10, 20]);
        assert!(!queue.must_yield(StoreKey([2; 32]), waiters[0], now));
        queue.leave(KEY, waiters[1]);
        assert_eq!(waiters.map(|waiter| queue.must_yield(KEY, waiter, now)), [true, false, false]);
    }

    #[test]
    fn a_waiter_that_stays_away_or_gives_up_holds_nobody_up() {
        let (mut queue, second) = (LockQueue::default(), waiter(2, 0));
        queue.arrive(KEY, waiter(1, 50_000), Tick(0));
        assert_eq!(queue.refuse(KEY, waiter(1, 50_000), 60_000, Tick(0)), PAUSE_MS_MAX);
        let lapsed = PAUSE_MS_MAX + GRACE_MS;
        assert!(queue.must_yield(KEY, second, Tick(lapsed - 1)) && !queue.must_yield(KEY, second, Tick(lapsed)));
        assert!(!queue.must_yield(KEY, Waiter { patience_ms: GRACE_MS as u32, ..second }, Tick(0)));
        queue.arrive(KEY, Waiter { patience_ms: 0, ..waiter(1, 50_000) }, Tick(1));
        assert!(!queue.must_yield(KEY, second, Tick(1)));
    }

    #[test]
    fn places_are_bounded_and_lapsed_ones_make_room() {
        let mut queue = LockQueue::default();
        (0..=PLACES_MAX as u64).for_each(|id| queue.arrive(KEY, waiter(id, 1), Tick(0)));
        assert_eq!(queue.places.len(), PLACES_MAX);
        queue.arrive(KEY, waiter(u64::MAX, 1), Tick(GRACE_MS));
        assert_eq!(queue.places.len(), 1);
    }
}
