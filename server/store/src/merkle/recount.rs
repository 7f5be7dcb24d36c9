//! Recomputes a partition's stored record counts and digest sum, which become inexact when an unreadable record is
//! replaced. The partition keeps accepting writes: it is counted in pieces, and a piece is counted again if it has
//! changed since. When no piece is left, the total is exact.

use std::{collections::BTreeMap, time::Duration};

use dynamo::{ident::StoreKey, merkle::Change, peer::TreePath, replica::PartitionCounts};

use super::listing::{ListingLimits, list};
use crate::{lmdb::tables::Tables, wal::shared_tables::SharedTables};

/// Number of records per piece. Counting them takes less than a millisecond, during which writes wait.
const PIECE_RECORDS: usize = 256;

/// Time limit for counting one piece, in case its records are large.
const PIECE_TIME_MAX: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(crate) struct Recount {
    partition: (u8, u32),
    /// The counted pieces, as a map from each piece's first key to its last key and counts.
    done: BTreeMap<StoreKey, (StoreKey, PartitionCounts)>,
    /// Pieces that are still to be counted, by their first and last key.
    left: Vec<(StoreKey, StoreKey)>,
}

/// The progress of a count.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RecountStep {
    /// More pieces remain to be counted.
    Counting,
    /// The exact count of the partition.
    Counted(PartitionCounts),
    /// A record can't be read. The count must begin again after the record was rebuilt.
    Unreadable,
}

impl Recount {
    pub(crate) fn new((bits, prefix): (u8, u32)) -> Self {
        let range = TreePath::of_partition(prefix, bits);
        Self { partition: (bits, prefix), done: BTreeMap::new(), left: vec![(range.first_key(), range.last_key())] }
    }

    /// The partition that is counted.
    pub(crate) fn partition(&self) -> (u8, u32) {
        self.partition
    }

    /// To be called with the changes of a commit: the pieces that they touch must be counted again.
    pub(crate) fn changed(&mut self, changes: &[Change]) {
        for change in changes {
            let exactly = TreePath { prefix: change.at, bits: 64 };
            let (first, last) = (exactly.first_key(), exactly.last_key());
            let touched =
                |(piece, (end, _)): (&StoreKey, &(StoreKey, PartitionCounts))| (*end >= first).then_some(*piece);
            // Each piece ends where the next one begins, so only the last few that begin before this key can reach it.
            while let Some(piece) = self.done.range(..=last).next_back().and_then(touched) {
                if let Some((end, _)) = self.done.remove(&piece) {
                    self.left.push((piece, end));
                }
            }
        }
    }

    pub(crate) fn step(&mut self, tables: &SharedTables<Tables>) -> Result<RecountStep, String> {
        let Some((first, last)) = self.left.pop() else {
            let pieces = self.done.values().map(|(_, counted)| counted);
            return Ok(RecountStep::Counted(pieces.fold(PartitionCounts::default(), |sum, piece| PartitionCounts {
                records: sum.records + piece.records,
                deleted: sum.deleted + piece.deleted,
                sum: sum.sum.wrapping_add(piece.sum),
            })));
        };
        let measure = ListingLimits { keys: PIECE_RECORDS, time: PIECE_TIME_MAX, is_deleted_counted: true };
        let listing = list(tables, first, last, measure)?;
        let mut counted = PartitionCounts { deleted: listing.deleted, ..PartitionCounts::default() };
        for (_, digest) in &listing.keys {
            let Some(digest) = digest else { return Ok(RecountStep::Unreadable) };
            counted.records += 1;
            counted.sum = counted.sum.wrapping_add(*digest);
        }
        let end = listing.keys.last().map(|(key, _)| *key).filter(|_| listing.next.is_some());
        self.done.insert(first, (end.unwrap_or(last), counted));
        self.left.extend(listing.next.map(|next| (next, last)));
        Ok(RecountStep::Counting)
    }
}
