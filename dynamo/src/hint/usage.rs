//! Accounts for the hints stored for each target node, and limits their disk space. The totals are updated in the same
//! transaction as each hint. They also reveal *missing* hints, which a checksum inside a hint cannot.
//!
//! A fallback must not fill its disk with other nodes' data, nor let one dead node use up the space for all. It rejects
//! hints beyond its limits, and a rejected hint does not count toward a quorum.

use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::{HINT_KEY_BYTES, HintKey};
use crate::{
    ident::NodeId,
    operation::{ErrorCode, Failure},
};

/// Length of an encoded row.
pub const USAGE_ROW_BYTES: usize = 17 + 8 + 8 + 8;

const FORMAT: u8 = 1;

/// The number and size of the hints for one target node, or for all together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintUsage {
    /// The number of hints.
    pub records: u64,
    /// Their size in bytes, including keys.
    pub bytes: u64,
    /// The sum of their keys' hashes, modulo 2^64. Contents are excluded so that an unreadable hint can be subtracted.
    pub names: u64,
}

/// Why an encoded row is unusable. In that case, an unknown set of hints may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsageError {
    /// Its length or its checksum is wrong, or it belongs to another node.
    Damaged,
    UnknownFormat(u8),
}

impl HintUsage {
    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    pub fn add(&mut self, key: &HintKey, record_bytes: usize) {
        self.records = self.records.wrapping_add(1);
        self.bytes = self.bytes.saturating_add(cost_bytes(record_bytes));
        self.names = self.names.wrapping_add(term(key));
    }

    pub fn remove(&mut self, key: &HintKey, record_bytes: usize) {
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(cost_bytes(record_bytes));
        self.names = self.names.wrapping_sub(term(key));
    }

    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        Self {
            records: self.records.wrapping_add(other.records),
            bytes: self.bytes.saturating_add(other.bytes),
            names: self.names.wrapping_add(other.names),
        }
    }

    /// The row as bytes: `version u8 = 1 | xxh3-128 over the rest, seeded by the target | records u64 | bytes u64 |
    /// names u64`, integers little-endian.
    pub fn encode(&self, target: NodeId) -> [u8; USAGE_ROW_BYTES] {
        let mut bytes = [0; USAGE_ROW_BYTES];
        bytes[0] = FORMAT;
        for (at, word) in [self.records, self.bytes, self.names].into_iter().enumerate() {
            bytes[17 + 8 * at..25 + 8 * at].copy_from_slice(&word.to_le_bytes());
        }
        let checksum = xxh3_128_with_seed(&bytes[17..], seed(target));
        bytes[1..17].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    pub fn decode(target: NodeId, bytes: &[u8]) -> Result<Self, UsageError> {
        let bytes: &[u8; USAGE_ROW_BYTES] = match (bytes.first(), bytes.try_into()) {
            (Some(&FORMAT), Ok(bytes)) => bytes,
            (Some(&format), _) if format != FORMAT => return Err(UsageError::UnknownFormat(format)),
            _ => return Err(UsageError::Damaged),
        };
        if bytes[1..17] != xxh3_128_with_seed(&bytes[17..], seed(target)).to_le_bytes() {
            return Err(UsageError::Damaged);
        }
        let word = |at: usize| {
            let mut word = [0; 8];
            word.copy_from_slice(&bytes[17 + 8 * at..25 + 8 * at]);
            u64::from_le_bytes(word)
        };
        Ok(Self { records: word(0), bytes: word(1), names: word(2) })
    }
}

/// The number of bytes that a hint counts towards the limits.
fn cost_bytes(record_bytes: usize) -> u64 {
    (HINT_KEY_BYTES + record_bytes) as u64
}

fn term(key: &HintKey) -> u64 {
    xxh3_64(&key.encode())
}

/// Node ids are random, so the XOR of their halves is, too.
fn seed(target: NodeId) -> u64 {
    (target.0 >> 64) as u64 ^ target.0 as u64
}

/// The hints for one node may use this fraction of the space for all. Their file stores them with some overhead, and a
/// second node's hints must still fit.
const TARGET_DIVISOR: u64 = 4;

/// On a small disk, one node may use more than that fraction.
const TARGET_BYTES_MIN: u64 = 1 << 30;

/// The share of the disk that hints may use, in percent: they are temporary, and most of the disk is for the node's own
/// data.
pub const DISK_PERCENT_MAX: u64 = 10;

/// Space is freed only when an owner returns, which takes seconds at best.
const FULL_RETRY_MS: u32 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HintBounds {
    pub target_bytes_max: u64,
    pub total_bytes_max: u64,
}

impl HintBounds {
    /// The limits of a node that may use this many bytes of disk.
    pub fn of_disk(disk_bytes: u64) -> Self {
        let total_bytes_max = disk_bytes / 100 * DISK_PERCENT_MAX;
        Self { target_bytes_max: (total_bytes_max / TARGET_DIVISOR).max(TARGET_BYTES_MIN), total_bytes_max }
    }
}

/// Checks that a target's usage may change from `old` to `new`, while all targets together use `total`. Reductions are
/// always allowed.
pub(super) fn check(bounds: &HintBounds, old: &HintUsage, new: &HintUsage, total: &HintUsage) -> Result<(), Failure> {
    if new.bytes <= old.bytes {
        return Ok(());
    }
    if new.bytes > bounds.target_bytes_max {
        return Err(full("this node's hints have reached the limit for one target"));
    }
    if total.bytes.saturating_sub(old.bytes).saturating_add(new.bytes) > bounds.total_bytes_max {
        return Err(full(
            "this node's hints have reached the total limit for all targets, which is a share of its disk",
        ));
    }
    Ok(())
}

fn full(what: &str) -> Failure {
    let message = alloc::format!("{what}; nothing was done. Another node may be able to store the hint");
    Failure { retry_after_ms: FULL_RETRY_MS, ..Failure::new(ErrorCode::StorageFull, message) }
}

#[cfg(test)]
mod tests {
    use super::{HintBounds, HintUsage, check};

    #[test]
    fn the_limit_for_one_target_grows_with_the_disk() {
        const GB: u64 = 1_000_000_000;
        for (disk_bytes, limit) in [(GB, GB / 10), (20 * GB, 1 << 30), (2_000 * GB, 50 * GB)] {
            let (bounds, none) = (HintBounds::of_disk(disk_bytes), HintUsage::default());
            let fits = |bytes| check(&bounds, &none, &HintUsage { bytes, ..none }, &none).is_ok();
            assert!(fits(limit) && !fits(limit + 1), "{bounds:?}");
        }
    }
}
