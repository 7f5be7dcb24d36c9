//! Records which nodes are known to have stored the versions that a session has seen of a key. This lets the session
//! distinguish a stale reply from a key that was deleted or expired and then *reaped* (purged with its tombstones).
//!
//! An owner drops a version only if another version supersedes it, or by reaping. So if a read must have reached an
//! owner that had a version, and the reply's causal context does not include that version, the key was reaped. This
//! reasoning does not depend on clocks.

use dynamo::operation::Receipt;

/// Where a key's versions are known to be stored. The default asserts nothing, and applies to tokens from clients that
/// record no evidence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Evidence {
    pub(super) holders: Holders,
    /// The nodes that stored the versions may be in another region, so only a read of all regions is sure to reach one.
    pub(super) is_remote: bool,
    /// None of the versions is live.
    pub(super) is_absent: bool,
    /// The context is that of a single stored record, not a union of several. A union may mix version IDs (dots) from
    /// before and after a reap.
    pub(super) is_one_record: bool,
}

/// The nodes that are known to have stored each of the versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holders {
    /// No owner is known to have the versions; possibly only fallback nodes store them, as hints.
    #[default]
    Unknown = 0,
    Owner = 1,
    Majority = 2,
}

impl Evidence {
    /// The size of [`Self::to_bits`] without its highest bit, which tokens store separately.
    pub(super) const BITS: usize = 4;

    /// Returns the evidence that holds for the versions of both `self` and `other`.
    pub(super) fn union(self, other: Self) -> Self {
        let holders = self.holders.min(other.holders);
        let is_absent = self.is_absent && other.is_absent;
        Self { holders, is_remote: self.is_remote || other.is_remote, is_absent, is_one_record: false }
    }

    /// Whether a read of all regions can prove more than a local one.
    pub(super) fn has_remote_holders(self) -> bool {
        self.is_remote && self.holders != Holders::Unknown
    }

    /// Packs the evidence into bits. Remote holders are encoded as 3, and the highest bit is set if they are a
    /// majority.
    pub(super) fn to_bits(self) -> u64 {
        let holders = match self.has_remote_holders() {
            true => 3 | (u64::from(self.holders == Holders::Majority) << Self::BITS),
            false => self.holders as u64,
        };
        holders | (u64::from(self.is_absent) << 2) | (u64::from(self.is_one_record) << 3)
    }

    pub(super) fn from_bits(bits: u64) -> Self {
        let holders = match (bits & 3, (bits >> Self::BITS) & 1) {
            (0, _) => Holders::Unknown,
            (1, _) | (3, 0) => Holders::Owner,
            _ => Holders::Majority,
        };
        Self { holders, is_remote: bits & 3 == 3, is_absent: bits & 4 != 0, is_one_record: bits & 8 != 0 }
    }
}

impl Holders {
    /// Derives the evidence from an operation's receipt (the list of nodes that responded).
    pub(super) fn of(receipt: &Receipt) -> Self {
        let has_fallbacks = receipt.stand_ins > 0;
        // If a read found that the replicas differ, each version may be on just one of them.
        if receipt.answered.len() <= usize::from(receipt.stand_ins) || (has_fallbacks && receipt.repaired) {
            return Self::Unknown;
        }
        // Not `answered`: while a partition moves, it counts old and new owners together.
        let is_majority = receipt.need > receipt.replicas / 2;
        if is_majority && !has_fallbacks && !receipt.repaired { Self::Majority } else { Self::Owner }
    }
}

#[cfg(test)]
mod tests {
    use dynamo::layout::NodeIndex;

    use super::{Holders, Receipt};

    #[test]
    fn a_receipt_counts_only_owners_that_have_the_result() {
        for (answered, need, stand_ins, repaired, holders) in [
            (2, 2, 0, false, Holders::Majority),
            (1, 1, 0, false, Holders::Owner),
            // One old and one new owner of a moving partition.
            (2, 1, 0, false, Holders::Owner),
            (2, 2, 0, true, Holders::Owner),
            (2, 2, 1, false, Holders::Owner),
            (2, 2, 1, true, Holders::Unknown),
            (2, 2, 2, false, Holders::Unknown),
            (0, 0, 0, false, Holders::Unknown),
        ] {
            let answered = (0..answered).map(NodeIndex).collect();
            let receipt = Receipt { answered, need, stand_ins, repaired, replicas: 3, ..Receipt::default() };
            assert_eq!(Holders::of(&receipt), holders, "{receipt:?}");
        }
    }
}
