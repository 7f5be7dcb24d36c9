//! Keeps the first items, in either order, of those that are added. An index and the owners' lists are already sorted,
//! so items are appended, and sorted only when twice as many as needed have piled up.

use alloc::vec::Vec;
use core::cmp::Ordering;

use super::Item;

#[derive(Debug)]
pub(super) struct FirstItems {
    /// Each with the number of times that it was added with the first digest.
    items: Vec<(Item, usize)>,
    /// This many at the front are in order and distinct. It is at most `limit`.
    sorted: usize,
    reverse: bool,
    limit: usize,
    is_cut: bool,
}

impl FirstItems {
    pub(super) fn new(reverse: bool, limit: usize) -> Self {
        Self { items: Vec::new(), sorted: 0, reverse, limit, is_cut: false }
    }

    /// Returns the function that compares sort keys.
    pub(super) fn order(&self) -> impl Fn(&[u8], &[u8]) -> Ordering + use<> {
        let reverse = self.reverse;
        move |one, other| if reverse { other.cmp(one) } else { one.cmp(other) }
    }

    pub(super) fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Whether a sort key may be among the first. If not, the list counts as cut.
    pub(super) fn admits(&mut self, sort_key: &[u8]) -> bool {
        let is_before = |(last, _): &(Item, usize)| self.order()(&last.sort_key, sort_key).is_lt();
        let is_beyond = self.sorted == self.limit && self.items[..self.sorted].last().is_none_or(is_before);
        self.is_cut |= is_beyond;
        !is_beyond
    }

    pub(super) fn add(&mut self, item: Item) {
        let is_before = |(last, _): &(Item, usize)| self.order()(&last.sort_key, &item.sort_key).is_lt();
        if self.sorted == self.items.len() && self.sorted < self.limit && self.items.last().is_none_or(is_before) {
            self.sorted += 1;
        }
        self.items.push((item, 1));
        if self.items.len() >= self.limit.saturating_mul(2) {
            self.sort();
        }
    }

    /// Returns the items in order, and whether any were left out.
    pub(super) fn finish(mut self) -> (Vec<(Item, usize)>, bool) {
        self.sort();
        (self.items, self.is_cut)
    }

    /// Also combines the items with equal sort keys. Of two owners' sizes, those with more versions are kept.
    fn sort(&mut self) {
        if self.sorted == self.items.len() {
            return;
        }
        let order = self.order();
        // The sort is stable, so the digest and the result of the first list come first.
        self.items.sort_by(|(one, _), (other, _)| order(&one.sort_key, &other.sort_key));
        self.items.dedup_by(|(item, _), (known, copies)| {
            if item.sort_key != known.sort_key {
                return false;
            }
            *copies += usize::from(known.digest == item.digest);
            known.result = known.result.take().or(item.result.take());
            if known.siblings < item.siblings {
                (known.siblings, known.value_bytes) = (item.siblings, item.value_bytes);
            }
            true
        });
        self.is_cut |= self.items.len() > self.limit;
        self.items.truncate(self.limit);
        self.sorted = self.items.len();
    }
}
