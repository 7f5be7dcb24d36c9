//! Hybrid logical clocks: timestamps that equal the wall time where system clocks agree, and still increase along every
//! chain of causally related writes where they do not. They order *concurrent* versions in last-writer-wins buckets,
//! and are used for expiry. No rule may depend on them for safety.
//!
//! A node keeps no clock state: a new timestamp is derived from the wall time and from the timestamps in the object
//! that is being written. So a wrong timestamp can't spread from key to key inside a node. A client does carry the
//! highest timestamp that it has seen from key to key, but that is used only within [`AHEAD_MS_MAX`] of the wall time.

/// How far ahead of the wall time a clock may be for new clocks to be derived from it. Clocks kept by NTP differ by
/// milliseconds; a node whose clock is half a second off needs attention.
pub const AHEAD_MS_MAX: u64 = 500;

/// The bits of the counter below the milliseconds.
const COUNTER_BITS: u32 = 16;

/// Expiries from this clock on mean "never". The date types of the clients' languages end with the year 9999, and a
/// node of an earlier release mistakes an absolute clock for a TTL and adds it to its own clock.
pub const NEVER_FROM: u64 = clock_of(253_402_300_800_000);

/// The first clock value of a millisecond since 1970. Times after the year 10889 saturate.
pub const fn clock_of(wall_ms: u64) -> u64 {
    let last_ms = u64::MAX >> COUNTER_BITS;
    (if wall_ms > last_ms { last_ms } else { wall_ms }) << COUNTER_BITS
}

pub const fn wall_ms_of(clock: u64) -> u64 {
    clock >> COUNTER_BITS
}

/// The clock of a write at `wall_ms`: that time, or one more than the highest usable clock of `known`.
///
/// A known clock that is more than [`AHEAD_MS_MAX`] ahead of `wall_ms` is ignored. Its version keeps its place in the
/// order, but no new clock is derived from it, so one node with a wrong clock can't push the clocks of all others into
/// the future.
pub fn next(wall_ms: u64, known: impl IntoIterator<Item = u64>) -> u64 {
    let is_authority = |clock: &u64| wall_ms_of(*clock) <= wall_ms.saturating_add(AHEAD_MS_MAX);
    let highest = known.into_iter().filter(is_authority).max();
    clock_of(wall_ms).max(highest.map_or(0, |clock| clock.saturating_add(1)))
}

#[cfg(test)]
mod tests {
    use super::{AHEAD_MS_MAX, clock_of, next, wall_ms_of};

    #[test]
    fn a_clock_is_the_wall_time_when_nothing_known_is_later() {
        assert_eq!(next(1_000, []), clock_of(1_000));
        assert_eq!(next(1_000, [0, clock_of(999) + 77]), clock_of(1_000));
    }

    #[test]
    fn a_clock_is_above_every_authority() {
        let known = [clock_of(1_000), clock_of(1_000) + 3, clock_of(1_200)];
        assert_eq!(next(1_000, known), clock_of(1_200) + 1);
        // The counter overflows into the milliseconds, so clocks still increase after 65,536 writes in one millisecond.
        assert_eq!(wall_ms_of(next(1_000, [clock_of(1_001) - 1])), 1_001);
    }

    #[test]
    fn a_clock_more_than_half_a_second_ahead_is_no_authority() {
        let (last, first_refused) = (clock_of(1_001 + AHEAD_MS_MAX) - 1, clock_of(1_001 + AHEAD_MS_MAX));
        assert_eq!(next(1_000, [last]), last + 1);
        assert_eq!(next(1_000, [first_refused]), clock_of(1_000));
        // An ignored clock does not prevent others from being used.
        assert_eq!(next(1_000, [u64::MAX, clock_of(1_300), first_refused]), clock_of(1_300) + 1);
    }

    #[test]
    fn clocks_at_the_end_of_time_do_not_overflow() {
        assert_eq!(next(u64::MAX, [u64::MAX, 5]), u64::MAX);
        assert_eq!(wall_ms_of(clock_of(u64::MAX)), u64::MAX >> 16);
    }
}
