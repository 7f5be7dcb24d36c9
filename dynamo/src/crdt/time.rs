//! The monotonic clock inside a counter, set or map. Its timestamps (*ticks*) date and order the write attempts that
//! the state remembers in order to deduplicate retries.
//!
//! It follows the replica's time, but never goes backward, because the order of ticks decides which attempt is evicted
//! and must not depend on any node's clock. If a wrong clock has left the ticks far ahead of a replica's time, the
//! state records the difference as an *offset*, and its time continues from there. Attempts thus keep aging without
//! waiting for real time to catch up.

use super::{Dot, State, retention::OTHER_REGION_WINDOW_MS, update::Attempt};
use crate::{hlc::clock_of, ident::OpId};

/// The reserved lane (client ID) whose sequence number stores the offset.
pub(super) const OFFSET_LANE: u64 = u64::from_be_bytes(*b"\0offset\0");

/// The low bits of a tick identify its region.
pub(super) const REGION_MASK: u64 = 0xfff;

/// A tick that is less than this far ahead needs no offset. Attempts then settle that much later, and retries may be
/// rejected in the meantime.
const AHEAD_MS_MAX: u64 = 120_000;

/// With an offset, one update advances the time by at most the longest window. Otherwise replicas whose clocks are
/// decades apart would drive it to its maximum by taking turns.
const STEP_MS_MAX: u64 = OTHER_REGION_WINDOW_MS;

impl Attempt {
    /// The tick of this attempt's update, given the state's `last` tick.
    pub(super) fn tick_after(&self, last: u64) -> u64 {
        if self.now == 0 {
            return last.saturating_add(1);
        }
        let time = self.now.max((last | REGION_MASK).saturating_add(1));
        (time & !REGION_MASK) | (self.retention.region.unwrap_or(0) & REGION_MASK)
    }
}

impl State {
    /// How far the state's time is ahead of a replica's time `now`, which is 0 if unknown.
    pub(super) fn offset_from(&self, now: u64) -> u64 {
        if now == 0 || !is_far_ahead(self.tick, now) {
            return 0;
        }
        let time = now.saturating_add(self.offset());
        let latest = self.tick.saturating_add(clock_of(STEP_MS_MAX));
        (if is_far_ahead(self.tick, time) { self.tick } else { time.min(latest) }) - now
    }

    /// Records the offset of the update `dot`.
    pub(super) fn set_offset(&mut self, offset: u64, dot: Dot) {
        match offset {
            _ if offset == self.offset() => {}
            0 => self.marks.retain(|mark| mark.operation.client != OFFSET_LANE),
            _ => self.mark(OpId { client: OFFSET_LANE, sequence: offset }, dot),
        }
    }

    /// Converts a tick to the clock of the attempt's replica. A tick in that clock's past had no offset applied.
    pub(super) fn clock_at(&self, tick: u64, attempt: &Attempt) -> u64 {
        let offset = self.offset();
        if tick <= attempt.now.saturating_sub(offset) { tick } else { tick.saturating_sub(offset) }
    }

    fn offset(&self) -> u64 {
        self.last_of_lane(OFFSET_LANE).unwrap_or(0)
    }
}

fn is_far_ahead(tick: u64, time: u64) -> bool {
    tick.saturating_sub(time) > clock_of(AHEAD_MS_MAX)
}
