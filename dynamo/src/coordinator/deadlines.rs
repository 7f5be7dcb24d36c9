//! The coordinator's timers: a min-heap of deadlines with lazy deletion. Nearly all operations have the same timeout,
//! so a new entry stays at the bottom of the heap (no sifting), and its operation ends long before it is due. The
//! entries of finished operations ("dead" entries) are purged when they outnumber the others, so memory is proportional
//! to the operations in flight rather than to the request rate times the timeout.

use alloc::collections::BinaryHeap;
use core::cmp::Reverse;

use super::call::Calls;
use crate::tick::Tick;

/// Fewer dead entries than this are not worth purging: they take a page or two of memory.
const DEAD_MIN: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Deadlines {
    heap: BinaryHeap<Reverse<(Tick, Calls)>>,
}

impl Deadlines {
    /// Adds a timer for the operation identified by `calls`, which may have several timers. `alive` reports whether an
    /// operation still exists, and `living` is the maximum total number of entries of live operations.
    pub(super) fn push(&mut self, due: Tick, calls: Calls, living: usize, alive: impl Fn(Calls) -> bool) {
        if self.heap.len() > 2 * living + DEAD_MIN {
            self.heap.retain(|Reverse((_, calls))| alive(*calls));
        }
        self.heap.push(Reverse((due, calls)));
    }

    /// The earliest deadline. Its operation may have ended already, which only costs one lookup.
    pub(super) fn next(&self) -> Option<Tick> {
        self.heap.peek().map(|Reverse((due, _))| *due)
    }

    /// Removes the earliest entries as long as their operations have ended.
    pub(super) fn skip_dead(&mut self, alive: impl Fn(Calls) -> bool) {
        while self.heap.peek().is_some_and(|Reverse((_, calls))| !alive(*calls)) {
            self.heap.pop();
        }
    }

    /// Removes one entry that is due.
    pub(super) fn pop_due(&mut self, now: Tick) -> Option<Calls> {
        if self.next()? > now {
            return None;
        }
        self.heap.pop().map(|Reverse((_, calls))| calls)
    }
}

#[cfg(test)]
mod tests {
    use super::{Calls, DEAD_MIN, Deadlines};
    use crate::tick::Tick;

    #[test]
    fn entries_come_in_the_order_of_their_ticks_and_not_before() {
        let mut deadlines = Deadlines::default();
        for due in [30, 10, 20] {
            deadlines.push(Tick(due), Calls::new(due, 0), 3, |_| true);
        }
        assert_eq!(deadlines.next(), Some(Tick(10)));
        assert_eq!(deadlines.pop_due(Tick(9)), None);
        assert_eq!(deadlines.pop_due(Tick(25)), Some(Calls::new(10, 0)));
        assert_eq!(deadlines.pop_due(Tick(25)), Some(Calls::new(20, 0)));
        assert_eq!(deadlines.pop_due(Tick(25)), None);
    }

    #[test]
    fn operations_that_ended_early_do_not_pile_up_until_their_deadlines() {
        let mut deadlines = Deadlines::default();
        for serial in 0..1_000_000 {
            deadlines.push(Tick(5_000 + serial), Calls::new(serial, 0), 2, |calls| calls == Calls::new(3, 0));
        }
        assert!(deadlines.heap.len() <= 2 * 2 + DEAD_MIN + 1);
        deadlines.push(Tick(1), Calls::new(1, 0), 2, |_| true);
        deadlines.skip_dead(|calls| calls == Calls::new(3, 0));
        assert_eq!(deadlines.pop_due(Tick(u64::MAX)), Some(Calls::new(3, 0)), "the living entry is kept");
    }
}
