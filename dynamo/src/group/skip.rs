//! Skips the first items of a range in a group, counting them without transferring them. Each owner returns a count and
//! a checksum. Owners with equal checksums have the same items, each with a plain value or with the same versions, so a
//! listing would find exactly those.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{layout::ConflictRule, record, version::Object};

/// The maximum number of items that one request skips. The owner may have to read each record, and must finish well within a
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
    /// Counts an item with a [plain](record::Summary::is_plain) value that has not expired, outside a strong bucket.
    pub fn add_plain(&mut self, sort_key: &[u8]) {
        self.count += 1;
        self.checksum = xxh3_64_with_seed(sort_key, self.checksum);
    }

    /// Counts an item from its verified record, with the same result as [`Self::add_plain`] where that applies. Returns
    /// whether the record is well-formed.
    #[must_use]
    pub fn add_record(&mut self, sort_key: &[u8], record: &Bytes, rule: ConflictRule, now: u64) -> bool {
        let is_plain = record::summary_of_verified(record).is_ok_and(|it| it.is_plain && it.live_at(now) > 0);
        if is_plain && rule != ConflictRule::Strong {
            self.add_plain(sort_key);
            return true;
        }
        record::versions(record).map(|object| self.add(sort_key, &object, rule, now)).is_some()
    }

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
