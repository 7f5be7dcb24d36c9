//! Tracks the contiguous prefix of finished work, while many pieces of work are in flight and complete in any order.
//!
//! A load may only resume at a point before which *everything* is done. Pieces are numbered as they start, and the
//! prefix advances when the oldest one completes. The caller limits the window between the oldest unfinished piece and
//! the newest, by checking [`Prefix::is_full`] before it starts more.

use std::collections::BTreeMap;

/// The maximum number of pieces between the oldest unfinished one and the newest. One slow record must not stall the
/// others, and a kill must not cause much work to be repeated.
const WINDOW_MAX: u64 = 65_536;

#[derive(Debug)]
pub(super) struct Prefix<P> {
    /// Where each unfinished piece begins, by its number.
    unfinished: BTreeMap<u64, P>,
    /// The number of the next piece, and where it begins.
    next: (u64, P),
}

impl<P: Copy> Prefix<P> {
    /// Everything before `start` is done.
    pub(super) fn new(start: P) -> Self {
        Self { unfinished: BTreeMap::new(), next: (0, start) }
    }

    /// Starts the next piece of work, which ends at `end`. Returns its number.
    pub(super) fn start(&mut self, end: P) -> u64 {
        let (number, begin) = self.next;
        self.unfinished.insert(number, begin);
        self.next = (number + 1, end);
        number
    }

    pub(super) fn finish(&mut self, number: u64) {
        self.unfinished.remove(&number);
    }

    /// The end of the prefix: everything before it is done.
    pub(super) fn done(&self) -> P {
        self.unfinished.first_key_value().map_or(self.next.1, |(_, begin)| *begin)
    }

    /// Whether no piece may start until the oldest is done.
    pub(super) fn is_full(&self) -> bool {
        self.unfinished.first_key_value().is_some_and(|(oldest, _)| self.next.0 - oldest >= WINDOW_MAX)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::any, prop_assert_eq, proptest};

    use super::{Prefix, WINDOW_MAX};

    #[test]
    fn the_prefix_waits_for_the_oldest() {
        let mut prefix = Prefix::new(0);
        let numbers = [10, 20, 30].map(|end| prefix.start(end));
        prefix.finish(numbers[1]);
        prefix.finish(numbers[2]);
        assert_eq!(prefix.done(), 0);
        prefix.finish(numbers[0]);
        assert_eq!(prefix.done(), 30);
    }

    #[test]
    fn the_window_is_bounded() {
        let mut prefix = Prefix::new(0);
        let oldest = prefix.start(0);
        for end in 1..WINDOW_MAX {
            let number = prefix.start(end);
            prefix.finish(number);
        }
        assert!(prefix.is_full());
        prefix.finish(oldest);
        assert!(!prefix.is_full());
    }

    proptest! {
        #[test]
        fn the_prefix_is_what_a_set_of_finished_numbers_says(choices in vec(any::<(bool, usize)>(), 0..200)) {
            let mut prefix = Prefix::new(0);
            let mut running = Vec::new();
            let mut started = 0;
            for (start, which) in choices {
                if start || running.is_empty() {
                    started += 1;
                    running.push((prefix.start(started), started));
                } else {
                    let (number, _) = running.swap_remove(which % running.len());
                    prefix.finish(number);
                }
                let oldest = running.iter().map(|(_, end)| *end).min().unwrap_or(started + 1);
                prop_assert_eq!(prefix.done(), oldest - 1);
            }
        }
    }
}
