//! Generates the IDs by which nodes recognize retried writes in strong (linearizable) buckets
//! (`docs/design/strong-buckets.md`, "Exactly-once writes").
//!
//! An ID has two parts. The *lane* is a sequence of this client's writes, with at most one in flight per key. The
//! *stamp* is a timestamp that identifies the write within its lane, taken from the client's estimate of the cluster's
//! clock. A wrong clock costs an extra round trip, but never affects correctness.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use dynamo::{
    hlc,
    ident::{OpId, STAMP_MIN, StoreKey},
    operation::StaleStamp,
};

use crate::random::Random;

/// After a rejection, stamps are set ahead to the write's expected arrival time, so that a distant client can compete
/// with nearby ones on a hot key. They lead by at most `LEAD_MAX`, which nodes accept, for a period of `LEAD_FOR`.
const LEAD_MAX: Duration = Duration::from_millis(hlc::AHEAD_MS_MAX * 4 / 5);
const LEAD_FOR: Duration = Duration::from_secs(1);

/// If the clock falls this far behind the last stamp, it is assumed to have been corrected.
const BEHIND_MAX: u64 = hlc::clock_of(hlc::AHEAD_MS_MAX);

pub(super) struct Stamps {
    /// A local instant, and the cluster's clock at that instant.
    origin: (Instant, u64),
    lead: (Duration, Instant),
    /// The number of the first lane; `None` until a lane is needed.
    first_lane: Option<u64>,
    last: u64,
    /// For each key, which lanes have a write in flight.
    busy: HashMap<StoreKey, Vec<bool>>,
}

/// The lane of a write, from its first attempt until it completes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lane {
    index: usize,
    /// The lowest stamp that the key is known to accept.
    least: u64,
    pub(super) stamped_at: Instant,
}

impl Stamps {
    pub(super) fn new(now: Instant, wall: Duration) -> Self {
        Self {
            origin: (now, clock(wall)),
            lead: (Duration::ZERO, now),
            first_lane: None,
            last: 0,
            busy: HashMap::new(),
        }
    }

    /// Replaces the initial time, unless a write has used it.
    pub(super) fn adopt_time(&mut self, now: Instant, wall: Duration) {
        if self.last == 0 {
            self.origin = (now, clock(wall));
        }
    }

    /// Takes the lowest lane that is free for a key.
    pub(super) fn take_lane(&mut self, key: StoreKey, now: Instant) -> Lane {
        let busy = self.busy.entry(key).or_default();
        let index = busy.iter().position(|is_busy| !is_busy).unwrap_or(busy.len());
        busy.resize(busy.len().max(index + 1), true);
        busy[index] = true;
        Lane { index, least: 0, stamped_at: now }
    }

    pub(super) fn free_lane(&mut self, key: &StoreKey, lane: Lane) {
        let Some(busy) = self.busy.get_mut(key) else { return };
        busy[lane.index] = false;
        if !busy.contains(&true) {
            self.busy.remove(key);
        }
    }

    /// An id that this client has never used.
    pub(super) fn next(&mut self, lane: &mut Lane, now: Instant, random: &mut Random) -> OpId {
        lane.stamped_at = now;
        let lead = if now < self.lead.1 { self.lead.0 } else { Duration::ZERO };
        let time =
            self.origin.1.saturating_add(clock(now.saturating_duration_since(self.origin.0) + lead)).max(STAMP_MIN);
        if self.last > time.saturating_add(BEHIND_MAX) {
            // The stamps of a lane must increase.
            (self.first_lane, self.last) = (None, 0);
        }
        self.last = time.max(self.last.saturating_add(1));
        if lane.least > self.last {
            // The key's clock is ahead. Other keys would refuse such stamps, so the write gets a lane of its own.
            return OpId::stamped(random.next(), lane.least);
        }
        let first = *self.first_lane.get_or_insert_with(|| random.next());
        OpId::stamped(first.wrapping_add(lane.index as u64), self.last)
    }

    /// Corrects the clock after a node has rejected a write's stamp.
    pub(super) fn correct(&mut self, lane: &mut Lane, stale: StaleStamp, now: Instant) {
        self.origin = (now, stale.now);
        self.lead = (now.saturating_duration_since(lane.stamped_at).min(LEAD_MAX), now + LEAD_FOR);
        lane.least = stale.least;
    }
}

/// Converts a time into a hybrid logical clock timestamp, whose counter is the fraction of the millisecond.
fn clock(time: Duration) -> u64 {
    u64::try_from(time.as_nanos() * u128::from(hlc::clock_of(1)) / 1_000_000).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::{Duration, Instant, LEAD_FOR, LEAD_MAX, Random, StaleStamp, Stamps, StoreKey, clock};

    const KEY: StoreKey = StoreKey([1; 32]);
    const WALL: Duration = Duration::from_secs(1_700_000_000);
    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn writes_in_flight_have_different_lanes_and_a_freed_lane_gets_a_later_stamp() {
        let (now, mut random) = (Instant::now(), Random::new(1));
        let mut stamps = Stamps::new(now, WALL);
        let mut lanes = [KEY, KEY, StoreKey([2; 32])].map(|key| stamps.take_lane(key, now));
        let [first, second, other] = lanes.each_mut().map(|lane| stamps.next(lane, now, &mut random));
        assert!(first.is_stamped() && first.client != second.client && first.client == other.client);
        stamps.free_lane(&KEY, lanes[0]);
        lanes[0] = stamps.take_lane(KEY, now);
        let next = stamps.next(&mut lanes[0], now, &mut random);
        assert!(next.client == first.client && next.sequence > other.sequence);
        lanes[..2].iter().for_each(|lane| stamps.free_lane(&KEY, *lane));
        assert_eq!(stamps.busy.len(), 1);
    }

    #[test]
    fn a_clock_that_was_ahead_is_corrected_in_new_lanes_and_leads_for_a_while() {
        let (now, mut random) = (Instant::now(), Random::new(1));
        let mut stamps = Stamps::new(now, WALL + HOUR);
        let mut lane = stamps.take_lane(KEY, now);
        let refused = stamps.next(&mut lane, now, &mut random);
        let later = now + 10 * LEAD_MAX;
        stamps.correct(&mut lane, StaleStamp { now: clock(WALL), least: 1 }, later);
        let corrected = stamps.next(&mut lane, later, &mut random);
        assert!(corrected.client != refused.client && corrected.sequence == clock(WALL + LEAD_MAX));
        assert_eq!(stamps.next(&mut lane, later + LEAD_FOR, &mut random).sequence, clock(WALL + LEAD_FOR));
    }

    #[test]
    fn a_key_whose_clock_is_ahead_changes_no_stamp_of_other_keys() {
        let (now, mut random) = (Instant::now(), Random::new(1));
        let mut stamps = Stamps::new(now, WALL);
        let [mut ahead, mut other] = [KEY, StoreKey([2; 32])].map(|key| stamps.take_lane(key, now));
        stamps.correct(&mut ahead, StaleStamp { now: clock(WALL), least: clock(WALL + HOUR) }, now);
        let [first, second] = [(); 2].map(|()| stamps.next(&mut ahead, now, &mut random));
        assert!(first.sequence == clock(WALL + HOUR) && first != second);
        assert!(stamps.next(&mut other, now, &mut random).sequence < clock(WALL + LEAD_MAX));
    }
}
