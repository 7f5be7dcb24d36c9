//! Scrubs a partition in small steps while it accepts writes. It verifies the checksum of every record, and compares
//! each range of records with the Merkle tree. The tree is maintained by the writes rather than computed from the
//! records, so it reveals keys that a corrupt page has silently lost. Finally, the tree's record count must match the
//! one in the partition's metadata row.

use dynamo::{
    ident::StoreKey,
    merkle::{FANOUT, term},
    peer::{TreePath, TreeSum},
};

use super::full::read_row;
use crate::{
    limits::SCAN_RECORDS_MAX,
    merkle::listing::{Listing, list_all},
    shard::state::Shard,
};

/// Maximum number of attempts to read a range that keeps changing. A range that has a tree node has few keys, and is
/// read in well under a millisecond.
const ATTEMPTS_MAX: u32 = 8;

/// Maximum number of keys in a range that is compared with the tree. Larger ranges are about to be split.
const RANGE_KEYS_MAX: usize = 64 * SCAN_RECORDS_MAX;

/// Maximum number of keys in adjacent tree leaves that are read together. Splitting a leaf yields 256 leaves of four
/// keys each, and seeking to each of them would read the same pages many times.
const MERGED_KEYS_MAX: u64 = 256;

/// The result of one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubStep {
    /// Records that could be verified.
    pub verified: u64,
    /// Keys of records that could not be verified.
    pub unreadable: Vec<StoreKey>,
    /// Records are missing, or there are records that were never written. The shard counts as damaged from then on.
    pub is_missing: bool,
    /// Where the next step begins; `None` at the end of the partition.
    pub next: Option<StoreKey>,
}

impl Shard {
    /// Whether the tree, the metadata row and the LMDB pages agree that a partition has no records. Any doubt is left
    /// to the full scrub.
    pub(crate) fn is_empty(&self, prefix: u32, bits: u8) -> bool {
        let partition = (bits, prefix);
        let total = self.forest.read().total(partition);
        total.is_some_and(|total| total.count == 0 && total.sum == 0)
            && read_row(&self.tables, partition).is_ok_and(|row| row.records == 0)
            && list_all(&self.tables, &TreePath::of_partition(prefix, bits), 1)
                .is_ok_and(|listing| listing.keys.is_empty())
    }

    /// Verifies a leaf of the tree, and perhaps some that follow it. Returns the range that they cover.
    pub(crate) fn scrub_from(
        &self,
        leaf: TreePath,
        partition: (u8, u32),
        step: &mut ScrubStep,
    ) -> Result<TreePath, String> {
        // On any mismatch, check the leaves one by one.
        if let Some((range, expected)) = self.merged_leaves(leaf, partition)
            && let Ok(listing) = list_all(&self.tables, &range, RANGE_KEYS_MAX)
            && listing.unreadable().next().is_none()
            && agrees(&listing, expected)
        {
            step.add(&listing);
            return Ok(range);
        }
        self.scrub(&leaf, partition, step).map(|()| leaf)
    }

    /// The widest range of several small leaves that begins with this one, and its sum.
    fn merged_leaves(&self, first: TreePath, partition: (u8, u32)) -> Option<(TreePath, TreeSum)> {
        let forest = self.forest.read();
        let (mut merged, mut total, mut next) = (None, TreeSum::default(), Some(first.prefix));
        let wider = (partition.0..first.bits).rev().map(|bits| TreePath::around(&first.first_key(), bits));
        for range in wider.take(FANOUT.ilog2() as usize).take_while(|range| range.prefix == first.prefix) {
            while next != range.behind() {
                let (leaf, sum) = forest.leaf(partition, next?)?;
                total = TreeSum { count: total.count + sum.count, sum: total.sum.wrapping_add(sum.sum) };
                if total.count > MERGED_KEYS_MAX || leaf.bits != first.bits {
                    return merged;
                }
                next = leaf.behind();
            }
            merged = Some((range, total));
        }
        merged
    }

    fn scrub(&self, range: &TreePath, partition: (u8, u32), step: &mut ScrubStep) -> Result<(), String> {
        let mut is_doubted = false;
        for _ in 0..ATTEMPTS_MAX {
            let before = self.expected(range, partition);
            let listing = list_all(&self.tables, range, RANGE_KEYS_MAX).map_err(|what| self.damaged(what))?;
            let Some(expected) = before.filter(|_| listing.next.is_none()) else { break };
            let agrees = agrees(&listing, expected);
            // A commit may have been on disk but not in the tree when the range was listed.
            if !agrees && !self.wait_published() || before != self.expected(range, partition) {
                continue;
            }
            if agrees || is_doubted {
                step.add(&listing);
                step.is_missing |= !agrees;
                if !agrees {
                    let (found, counted) = (listing.keys.len(), expected.count);
                    self.lost(
                        partition,
                        format!(
                            "found {found} records starting at {:#x}/{}, expected {counted}",
                            range.prefix, range.bits
                        ),
                    );
                }
                return Ok(());
            }
            is_doubted = true;
        }
        // The range changes too often: its records are verified, and the next scrub compares them with the tree.
        step.add(&list_all(&self.tables, range, RANGE_KEYS_MAX).map_err(|what| self.damaged(what))?);
        Ok(())
    }

    /// Whether a tree contradicts the partition's row.
    pub(crate) fn contradicts_row(&self, partition: (u8, u32)) -> Result<bool, String> {
        for _ in 0..ATTEMPTS_MAX {
            let before = self.forest.read().total(partition);
            let row = match read_row(&self.tables, partition) {
                Ok(row) => row,
                // A split removes the row, and then the tree.
                Err(_) if !self.wait_published() || self.forest.read().total(partition).is_none() => return Ok(false),
                Err(what) => return Err(self.damaged(what)),
            };
            let Some(total) = before.filter(|total| total.count != row.records) else { return Ok(false) };
            if self.wait_published() && before == self.forest.read().total(partition) {
                self.lost(partition, format!("counted {} records, but the metadata has {}", total.count, row.records));
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn lost(&self, (bits, prefix): (u8, u32), what: String) {
        self.damaged(format!("a scrub of partition {prefix:#x}/{bits} found records missing: {what}"));
    }

    /// The tree's sum of a range, unless the range was divided or waits to be counted.
    fn expected(&self, range: &TreePath, partition: (u8, u32)) -> Option<TreeSum> {
        let forest = self.forest.read();
        let (leaf, sum) = forest.leaf(partition, range.prefix)?;
        (leaf == *range && forest.is_counted(&(partition, leaf))).then_some(sum)
    }
}

/// Whether the records of a range match the tree. If some can't be read, only their number is compared.
fn agrees(listing: &Listing, expected: TreeSum) -> bool {
    let mut sum = 0_u64;
    for (key, digest) in &listing.keys {
        sum = sum.wrapping_add(digest.map_or(0, |digest| term(key, digest)));
    }
    let is_readable = listing.unreadable().next().is_none();
    let is_sum_right = !is_readable || sum == expected.sum;
    !listing.is_misplaced && listing.keys.len() as u64 == expected.count && is_sum_right
}

impl ScrubStep {
    /// The records that it has read, sound or not.
    pub fn records(&self) -> u64 {
        self.verified + self.unreadable.len() as u64
    }

    fn add(&mut self, listing: &Listing) {
        let before = self.unreadable.len();
        self.unreadable.extend(listing.unreadable());
        self.verified += (listing.keys.len() - (self.unreadable.len() - before)) as u64;
    }
}
