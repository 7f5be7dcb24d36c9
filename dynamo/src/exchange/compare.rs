//! Compares two replicas' Merkle trees for anti-entropy. It descends from each range that differs to its child ranges,
//! and finally to the keys.

use alloc::vec::Vec;

use crate::{
    ident::StoreKey,
    layout::View,
    merkle::{LEAF_KEYS_MAX, UNREADABLE},
    peer::{TreeAnswer, TreePath, TreeQuery, TreeSum},
};

/// A partition with at most this many keys on either side is compared by its keys. A key takes 64 bytes in a message,
/// and the sums of 256 ranges 4 KiB, so below that a further level of sums would cost more than it could save.
const KEYS_FEW: u64 = 64;

/// Extra keys requested for a range, which may have grown since it was counted.
const KEYS_SLACK: u32 = 64;

/// Keys requested for a range that can't be divided further. This many identifiers share 64 bits only if they were
/// constructed on purpose.
const KEYS_DEEPEST_MAX: u32 = 1024;

/// A range of identifiers and the query for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) path: TreePath,
    pub(super) ask: TreeQuery,
    /// Set if the range has just been streamed, and is compared to find differences that the stream missed. The value
    /// is the width of the part that the stream did not reach.
    pub(super) left_by_stream: Option<u64>,
}

pub(super) struct Comparison<'e> {
    pub(super) ranges: &'e mut Vec<Range>,
    pub(super) differing: &'e mut Vec<StoreKey>,
    /// Whether ranges with equal sums are compared by their keys too.
    pub(super) verifies: bool,
    /// Ranges to stream, each with the first 64 bits of its children that differ.
    pub(super) streams: &'e mut Vec<(TreePath, Vec<u64>)>,
    /// A range is streamed only if it has more known differences than this.
    pub(super) stream_threshold: u64,
}

/// An answer is missing, or does not match its query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NoComparison;

impl Range {
    pub(super) fn whole(view: &View) -> Self {
        Self { path: TreePath::of_partition(view.prefix, view.bits), ask: TreeQuery::Sum, left_by_stream: None }
    }

    pub(super) fn children(path: TreePath) -> Self {
        Self { path, ask: TreeQuery::Children, left_by_stream: None }
    }

    /// The approximate size of its answer, in keys.
    pub(super) fn weight(&self) -> usize {
        match self.ask {
            TreeQuery::Keys(most) => most.saturating_sub(KEYS_SLACK) as usize,
            TreeQuery::Sum | TreeQuery::Children => KEYS_FEW as usize,
        }
    }

    /// The next query for a range that differs and has `count` keys. Its keys are listed if there are at most
    /// `listed_max`.
    fn closer(path: TreePath, count: u64, listed_max: u64) -> Self {
        let ask = if path.child(0).is_none() {
            TreeQuery::Keys(KEYS_DEEPEST_MAX)
        } else if count <= listed_max {
            TreeQuery::Keys((count as u32 + KEYS_SLACK).min(LEAF_KEYS_MAX))
        } else {
            TreeQuery::Children
        };
        Self { path, ask, left_by_stream: None }
    }
}

impl Comparison<'_> {
    /// Compares both replicas' answers for a range.
    pub(super) fn compare(&mut self, range: Range, here: TreeAnswer, there: TreeAnswer) -> Result<(), NoComparison> {
        match (here, there) {
            (TreeAnswer::Sum(here), TreeAnswer::Sum(there)) if range.ask == TreeQuery::Sum => {
                if self.descends(here, there) {
                    let listed_max = KEYS_FEW.min(self.stream_threshold);
                    self.ranges.push(Range::closer(range.path, here.count.max(there.count), listed_max));
                }
                Ok(())
            }
            (TreeAnswer::Children(here), TreeAnswer::Children(there))
                if range.ask == TreeQuery::Children && here.len() == 256 && there.len() == 256 =>
            {
                self.children(range, &here, &there);
                Ok(())
            }
            (TreeAnswer::Keys { keys: here, more }, TreeAnswer::Keys { keys: there, more: more_there }) => {
                self.keys(range, &here, &there, more || more_there);
                Ok(())
            }
            _ => Err(NoComparison),
        }
    }

    fn children(&mut self, range: Range, here: &[TreeSum], there: &[TreeSum]) {
        let streams = range.left_by_stream.is_none() && self.may_mostly_differ(here, there);
        // Sums below a leaf would be computed by reading all its records, so it is listed instead.
        let mut starts = Vec::new();
        let parts = (0..=u8::MAX).filter_map(|part| range.path.child(part));
        for (path, (here, there)) in parts.zip(here.iter().zip(there)) {
            if self.descends(*here, *there) {
                if streams {
                    starts.push(path.prefix);
                } else {
                    self.ranges.push(Range::closer(path, here.count.max(there.count), LEAF_KEYS_MAX.into()));
                }
            }
        }
        if !starts.is_empty() {
            self.streams.push((range.path, starts));
        }
    }

    /// Whether a stream is worth trying. Sums cannot distinguish one difference in a child from many, but a stream's
    /// first page can.
    fn may_mostly_differ(&self, here: &[TreeSum], there: &[TreeSum]) -> bool {
        let occupied = here.iter().zip(there).filter(|(here, there)| here.count > 0 || there.count > 0);
        let differing = occupied.clone().filter(|(here, there)| here != there);
        let known = differing.clone().map(|(here, there)| here.count.abs_diff(there.count).max(1));
        known.fold(0, u64::saturating_add) > self.stream_threshold && 2 * differing.count() >= occupied.count()
    }

    fn descends(&self, here: TreeSum, there: TreeSum) -> bool {
        here != there || (self.verifies && here.count > 0)
    }

    fn keys(&mut self, range: Range, here: &[(StoreKey, u128)], there: &[(StoreKey, u128)], more: bool) {
        if more && range.path.child(0).is_some() {
            self.ranges.push(Range::children(range.path));
            return;
        }
        // If a side has more keys than it returned, nothing is known beyond its last one: only the part that both
        // listings cover is compared.
        let known = |keys: &[(StoreKey, u128)]| if more { keys.last().map(|(key, _)| *key) } else { None };
        let end = match (known(here), known(there)) {
            (Some(here), Some(there)) => Some(here.min(there)),
            (end, None) | (None, end) => end,
        };
        // A peer may return any key.
        let of_range = |key: &StoreKey| range.path.contains(key) && end.is_none_or(|end| *key <= end);
        let (mut changed, mut unknown, mut others) = (Vec::new(), Vec::new(), there.iter().peekable());
        for (key, digest) in here {
            while let Some((other, _)) = others.next_if(|(other, _)| other < key) {
                unknown.push(*other);
            }
            let theirs = others.next_if(|(other, _)| other == key).map(|(_, digest)| digest);
            // Two unreadable records are not equal.
            if *digest == UNREADABLE || theirs != Some(digest) {
                changed.push(*key);
            }
        }
        unknown.extend(others.map(|(key, _)| *key));

        self.differing.extend(changed.into_iter().chain(unknown).filter(of_range));
    }
}

#[cfg(test)]
mod tests {
    use std::{vec, vec::Vec};

    use super::{Comparison, KEYS_DEEPEST_MAX, KEYS_FEW, NoComparison, Range, StoreKey};
    use crate::{
        layout::View,
        operation::{ErrorCode, Failure},
        peer::{TreeAnswer, TreePath, TreeQuery, TreeSum},
    };

    const VIEW: View = View { prefix: 0xa, bits: 4, lo: 1, hi: 1 };

    fn compare(
        path: TreePath,
        ask: TreeQuery,
        here: TreeAnswer,
        there: TreeAnswer,
    ) -> Result<(Vec<Range>, Vec<StoreKey>), NoComparison> {
        let (mut ranges, mut differing) = (Vec::new(), Vec::new());
        let mut comparison = Comparison {
            ranges: &mut ranges,
            differing: &mut differing,
            verifies: false,
            streams: &mut Vec::new(),
            stream_threshold: u64::MAX,
        };
        comparison.compare(Range { path, ask, left_by_stream: None }, here, there)?;
        Ok((ranges, differing))
    }

    fn whole() -> TreePath {
        Range::whole(&VIEW).path
    }

    fn sum(count: u64, sum: u64) -> TreeSum {
        TreeSum { count, sum }
    }

    fn key(first: u64, last: u8) -> StoreKey {
        let mut key = [last; 32];
        key[..8].copy_from_slice(&first.to_be_bytes());
        StoreKey(key)
    }

    fn keys(keys: &[(StoreKey, u128)], more: bool) -> TreeAnswer {
        TreeAnswer::Keys { keys: keys.to_vec(), more }
    }

    #[test]
    fn a_partition_begins_at_its_prefix_and_one_without_bits_is_everything() {
        assert_eq!(whole(), TreePath { prefix: 0xa << 60, bits: 4 });
        let all = View { prefix: 0, bits: 0, lo: 1, hi: 1 };
        assert_eq!(Range::whole(&all).path, TreePath { prefix: 0, bits: 0 });
    }

    #[test]
    fn equal_sums_end_the_descent_and_few_keys_are_asked_for_at_once() {
        let at = |here, there| compare(whole(), TreeQuery::Sum, TreeAnswer::Sum(here), TreeAnswer::Sum(there)).unwrap();
        assert_eq!(at(sum(5, 7), sum(5, 7)), (vec![], vec![]));
        let few = at(sum(KEYS_FEW, 7), sum(1, 8)).0;
        assert!(matches!(few[..], [Range { ask: TreeQuery::Keys(_), .. }]), "{few:?}");
        let many = at(sum(KEYS_FEW + 1, 7), sum(0, 0)).0;
        assert_eq!(many, [Range::children(whole())]);
    }

    #[test]
    fn of_256_ranges_only_those_that_differ_are_looked_into() {
        let mut there = vec![sum(1_001, 1); 256];
        there[0x5c] = sum(1_001, 2);
        let here = TreeAnswer::Children(vec![sum(1_001, 1); 256]);
        let (ranges, _) = compare(whole(), TreeQuery::Children, here, TreeAnswer::Children(there)).unwrap();
        assert_eq!(ranges, [Range::children(TreePath { prefix: 0xa5c << 52, bits: 12 })]);
    }

    #[test]
    fn keys_that_differ_or_that_one_side_lacks_are_found_and_foreign_ones_are_not_believed() {
        let first = 0xa << 60;
        let here = keys(&[(key(first, 1), 1), (key(first, 2), 2), (key(first, 3), 3)], false);
        let there = keys(&[(key(first, 2), 9), (key(first, 3), 3), (key(first, 4), 4), (key(1, 1), 1)], false);
        let (_, differing) = compare(whole(), TreeQuery::Keys(64), here, there).unwrap();
        assert_eq!(differing, [key(first, 1), key(first, 2), key(first, 4)]);
    }

    #[test]
    fn a_range_that_has_grown_is_divided_and_at_the_deepest_what_both_have_named_is_compared() {
        let first = 0xa << 60;
        let some = |more| keys(&[(key(first, 1), 1), (key(first, 5), 5)], more);
        let (ranges, differing) = compare(whole(), TreeQuery::Keys(2), some(true), some(false)).unwrap();
        assert_eq!((ranges.len(), differing.len()), (1, 0));
        assert_eq!(ranges[0].ask, TreeQuery::Children);
        let deepest = TreePath { prefix: first, bits: 60 };
        assert_eq!(Range::closer(deepest, 1_000_000, KEYS_FEW).ask, TreeQuery::Keys(KEYS_DEEPEST_MAX));
        let other = keys(&[(key(first, 1), 2), (key(first, 2), 2), (key(first, 9), 9)], false);
        let (ranges, differing) = compare(deepest, TreeQuery::Keys(2), some(true), other).unwrap();
        assert_eq!(ranges, []);
        // The first two keys do not show whether key 9 is here, too.
        assert_eq!(differing, [key(first, 1), key(first, 5), key(first, 2)]);
    }

    #[test]
    fn an_answer_to_another_question_ends_the_exchange() {
        let children = |count| TreeAnswer::Children(vec![sum(1, 1); count]);
        let failed = || TreeAnswer::Failed(Failure::new(ErrorCode::Overloaded, "later"));
        for (ask, here, there) in [
            (TreeQuery::Children, children(256), children(255)),
            (TreeQuery::Sum, children(256), children(256)),
            (TreeQuery::Children, children(256), TreeAnswer::Sum(sum(1, 1))),
            (TreeQuery::Sum, TreeAnswer::Sum(sum(1, 1)), failed()),
            (TreeQuery::Sum, TreeAnswer::Stale(VIEW), TreeAnswer::Sum(sum(1, 1))),
        ] {
            assert_eq!(compare(whole(), ask, here, there), Err(NoComparison));
        }
    }
}
