//! A *revision* is the version that `expire` writes to set or shorten the TTL of a plain value outside strong buckets.
//!
//! It has its own dot and operation id, but the fingerprint of the original put, which does not count as overwritten.
//! A put or delete that has seen any version of the value marks that fingerprint as overwritten, so merging drops
//! concurrent revisions as it drops twins. A write that has not seen the value leaves them alone.
//!
//! Keeping the put's dot would lose values: two calls could each revise one twin and drop the other.

use super::{Content, Object, Version, fingerprint};
use crate::{ident::OpId, layout::ConflictRule};

/// The upper half of `client` in a revision's id. The lower half identifies the `expire`, and `sequence` is the
/// original's fingerprint. `client` is also stored as an overwritten operation, so that a retry spares later values.
const MARK: u64 = u32::from_be_bytes(*b"\0TTL") as u64;

/// The fingerprint of the original put, if this is the id of a revision.
pub(super) fn original(op_id: &OpId) -> Option<u64> {
    (op_id.client >> 32 == MARK).then_some(op_id.sequence)
}

impl Version {
    pub(super) fn is_revision(&self) -> bool {
        original(&self.op_id).is_some()
    }
}

impl Object {
    /// The id under which an `expire` is stored. `None` unless all values stem from one put that had an id.
    pub(crate) fn revision_id(&self, op_id: &OpId, content: &Content, rule: ConflictRule, now: u64) -> Option<OpId> {
        let client = (MARK << 32) | (fingerprint(op_id, content)? >> 32);
        if let Some(earlier_attempt) = self.versions.iter().find(|version| version.op_id.client == client) {
            return Some(earlier_attempt.op_id);
        }
        if self.is_spent(client) {
            return Some(OpId { client, sequence: 0 });
        }
        let mut puts = self.present(rule, now).map(Version::fingerprint);
        let sequence = puts.next()??;
        puts.all(|other| other == Some(sequence)).then_some(OpId { client, sequence })
    }

    /// The revisions of the put with this fingerprint.
    pub(super) fn revisions(&self, put: u64) -> impl Iterator<Item = &Version> {
        self.versions.iter().filter(move |version| original(&version.op_id) == Some(put))
    }
}
