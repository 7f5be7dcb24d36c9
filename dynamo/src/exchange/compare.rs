//! Compares two replicas' Merkle trees for anti-entropy. It descends from each range that differs to its child ranges,
//! and finally to the keys.

use alloc::vec::Vec;
use core::iter;

use super::stream::RECORDS_PER_DIFFERENCE_MAX;
use crate::{
    ident::StoreKey,
    layout::View,
    merkle::{LEAF_KEYS_MAX, Sketch, UNREADABLE},
    peer::{TreeAnswer, TreePath, TreeQuery, TreeRequest, TreeSum},
};

/// A partition with at most this many keys on either side is compared by its keys. A key takes 64 bytes in a message,
/// and the sums of 256 ranges 4 KiB, so below that a further level of sums would cost more than it could save.
const KEYS_FEW: u64 = 64;

/// Extra keys requested for a range, which may have grown since it was counted.
const KEYS_SLACK: u32 = 64;

/// Keys requested for a range that can't be divided further. This many identifiers share 64 bits only if they were
/// constructed on purpose.
const KEYS_DEEPEST_MAX: u32 = 1024;

/// Starting a listing takes a store about as long as listing this many small records. Neighboring leaves are therefore
/// listed together, even with some equal ones between them.
const KEYS_PER_LISTING: u64 = 32;

/// The most keys of leaves that are listed together: those of the smallest round.
const KEYS_JOINED_MAX: u64 = 256;

/// Probabilities are fractions of this.
const CERTAIN: u64 = 1 << 16;

/// A range of identifiers and the query for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) path: TreePath,
    pub(super) ask: TreeQuery,
    /// Set if the range has just been streamed, and is compared to find differences that the stream missed. The value
    /// is the width of the part that the stream did not reach.
    pub(super) left_by_stream: Option<u64>,
    /// The number of differences for which its sketch is sized. With 0, it is listed without one.
    pub(super) differences: u64,
}

/// What two sums of a range show.
#[derive(Clone, Copy, Debug, Default)]
struct Contrast {
    /// The keys on the side that has more.
    count: u64,
    /// A lower bound on the keys that differ. It is 0 only if the range needs no further query.
    differences: u64,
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
        Self { ask: TreeQuery::Sum, ..Self::children(TreePath::of_partition(view.prefix, view.bits)) }
    }

    pub(super) fn children(path: TreePath) -> Self {
        Self { path, ask: TreeQuery::Children, left_by_stream: None, differences: 0 }
    }

    pub(super) fn question(&self, view: View) -> TreeRequest {
        TreeRequest { view, path: self.path, ask: self.ask }
    }

    /// The sketch for the peer, given the local answer.
    pub(super) fn sketch(&self, here: &TreeAnswer) -> Sketch {
        match here {
            TreeAnswer::Keys { keys, more: false } => Sketch::of(keys, self.differences),
            _ => Sketch::default(),
        }
    }

    /// The approximate size of its answer, in keys.
    pub(super) fn weight(&self) -> usize {
        match self.ask {
            TreeQuery::Keys(most) => most.saturating_sub(KEYS_SLACK) as usize,
            TreeQuery::Sum | TreeQuery::Children => KEYS_FEW as usize,
        }
    }

    /// The next query for a range that differs. Its keys are listed if there are at most `listed_max`.
    fn closer(path: TreePath, Contrast { count, differences }: Contrast, listed_max: u64) -> Self {
        let ask = if path.child(0).is_none() {
            TreeQuery::Keys(KEYS_DEEPEST_MAX)
        } else if count <= listed_max {
            TreeQuery::Keys((count as u32 + KEYS_SLACK).min(LEAF_KEYS_MAX))
        } else {
            return Self::children(path);
        };
        Self { path, ask, left_by_stream: None, differences }
    }
}

impl Contrast {
    fn total(parts: &[Self]) -> Self {
        parts.iter().fold(Self::default(), |total, part| Self {
            count: total.count.saturating_add(part.count),
            differences: total.differences.saturating_add(part.differences),
        })
    }
}

impl Comparison<'_> {
    /// Compares both replicas' answers for a range.
    pub(super) fn compare(&mut self, range: Range, here: TreeAnswer, there: TreeAnswer) -> Result<(), NoComparison> {
        match (here, there) {
            (TreeAnswer::Sum(here), TreeAnswer::Sum(there)) if range.ask == TreeQuery::Sum => {
                let contrast = self.contrast(here, there);
                if contrast.differences > 0 {
                    self.ranges.push(Range::closer(range.path, contrast, KEYS_FEW.min(self.stream_threshold)));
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
            (TreeAnswer::Keys { keys: here, more: false }, TreeAnswer::Abridged(there)) if range.differences > 0 => {
                match there.restore(&here) {
                    Some(there) => self.keys(range, &here, &there, false),
                    None => self.ranges.push(Range { differences: 0, ..range }),
                }
                Ok(())
            }
            _ => Err(NoComparison),
        }
    }

    fn children(&mut self, range: Range, here: &[TreeSum], there: &[TreeSum]) {
        let parts: Vec<Contrast> = here.iter().zip(there).map(|(here, there)| self.contrast(*here, *there)).collect();
        if range.left_by_stream.is_none() && self.may_mostly_differ(&parts) {
            let differing = (0..=u8::MAX).zip(&parts).filter(|(_, part)| part.differences > 0);
            let starts = differing.filter_map(|(at, _)| Some(range.path.child(at)?.prefix));
            self.streams.push((range.path, starts.collect()));
        } else {
            self.cover(range.path, &parts);
        }
    }

    /// Adds the cheapest queries that cover the differing ones of these children, which make up `path`. Returns their
    /// cost, in listed keys.
    fn cover(&mut self, path: TreePath, parts: &[Contrast]) -> u64 {
        let (total, before) = (Contrast::total(parts), self.ranges.len());
        let joined = KEYS_PER_LISTING.saturating_add(total.count);
        if total.differences == 0 {
            return 0;
        }
        if let [_, _, ..] = parts {
            let ([low, high], (first, second)) = (path.halves(), parts.split_at(parts.len() / 2));
            let apart = self.cover(low, first).saturating_add(self.cover(high, second));
            if apart <= joined || total.count > KEYS_JOINED_MAX || path.child(0).is_none() {
                return apart;
            }
            self.ranges.truncate(before);
        }
        // Sums below a leaf would be computed by reading all its records, so it is listed instead.
        self.ranges.push(Range::closer(path, total, LEAF_KEYS_MAX.into()));
        joined
    }

    /// Whether a stream is worth trying. Sums cannot distinguish one difference in a child from many, but a stream's
    /// first page can.
    fn may_mostly_differ(&self, parts: &[Contrast]) -> bool {
        let occupied = |parts: &[Contrast]| parts.iter().filter(|part| part.count > 0).count() as u64;
        let differs = |part: &Contrast| part.differences > 0;
        let (Some(first), Some(last)) = (parts.iter().position(differs), parts.iter().rposition(differs)) else {
            return false;
        };
        // Equal children at either end may have been repaired already. Many in between mean sparse differences.
        let (span, differing) = (&parts[first..=last], parts.iter().filter(|part| differs(part)).count() as u64);
        let equal_expected = span.iter().filter(|part| part.count > 0).map(chance_of_equality).sum::<u64>() / CERTAIN;
        Contrast::total(parts).differences > self.stream_threshold
            && 2 * differing >= occupied(parts)
            && occupied(span).saturating_sub(differing) <= 2 * (equal_expected + 1)
    }

    fn contrast(&self, here: TreeSum, there: TreeSum) -> Contrast {
        let descends = here != there || (self.verifies && here.count > 0);
        let differences = if descends { here.count.abs_diff(there.count).max(1) } else { 0 };
        Contrast { count: here.count.max(there.count), differences }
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

/// The probability that none of a range's keys differ, if just enough records differ for a stream to continue.
fn chance_of_equality(range: &Contrast) -> u64 {
    let one_more_key = |chance: &u64| Some(chance - chance.div_ceil(RECORDS_PER_DIFFERENCE_MAX.unsigned_abs()));
    let mut chances = iter::successors(Some(CERTAIN), one_more_key).take_while(|chance| *chance > 0);
    chances.nth(range.count as usize).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::{vec, vec::Vec};

    use super::{Comparison, Contrast, KEYS_DEEPEST_MAX, KEYS_FEW, NoComparison, Range, StoreKey};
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
        comparison.compare(Range { ask, ..Range::children(path) }, here, there)?;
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
    fn small_leaves_that_differ_are_listed_together_if_they_are_close() {
        let mut there = vec![sum(15, 1); 256];
        for part in [0x10, 0x11, 0x13, 0x80].into_iter().chain(0xe0..=0xff) {
            there[part] = sum(15, 2);
        }
        let here = TreeAnswer::Children(vec![sum(15, 1); 256]);
        let (ranges, _) = compare(whole(), TreeQuery::Children, here, TreeAnswer::Children(there)).unwrap();
        let listed: Vec<_> = ranges.iter().map(|it| (it.path.prefix >> 52, it.path.bits, it.differences)).collect();
        assert_eq!(listed, [(0xa10, 10, 3), (0xa80, 12, 1), (0xae0, 8, 16), (0xaf0, 8, 16)]);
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
        assert_eq!(
            Range::closer(deepest, Contrast { count: 1_000_000, differences: 1 }, KEYS_FEW).ask,
            TreeQuery::Keys(KEYS_DEEPEST_MAX)
        );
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
