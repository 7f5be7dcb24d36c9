//! Skips the first items of a range in a group, counting them without transferring them. Each owner returns a count and
//! a checksum. Owners with equal checksums have the same live versions of the same items, so a listing would find
//! exactly those.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{layout::ConflictRule, version::Object};

/// The maximum number of items that one request skips. The owner reads each record, and must finish well within a
/// timeout.
pub const SKIP_MAX: usize = 10_000;

/// The items that an owner has skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Skipped {
    pub count: u32,
    pub checksum: u64,
    /// The sort key after which the range continues; empty at its end.
    pub last: Bytes,
}

impl Skipped {
    /// Counts an item, unless a get of it would find nothing. Owners must also agree on the deletes of a strong bucket,
    /// because only then were they chosen.
    pub fn add(&mut self, sort_key: &[u8], object: &Object, rule: ConflictRule, now: u64) {
        let is_found = !object.siblings(rule, now).is_empty();
        if !is_found && rule != ConflictRule::Strong {
            return;
        }
        self.count += u32::from(is_found);
        self.checksum = xxh3_64_with_seed(sort_key, self.checksum);
        for version in &object.versions {
            let dot = [version.dot.actor.0, version.dot.seq].map(u64::to_le_bytes);
            self.checksum = xxh3_64_with_seed(dot.as_flattened(), self.checksum);
        }
    }
}
