//! Sets or shortens the TTL of a plain value in a bucket with siblings.
//!
//! The value keeps its dot, so any put or delete that has seen it still replaces it. It gets a later clock, which wins
//! when two versions with one dot are merged. Its put counts as overwritten, so no twin brings back the old TTL.

use alloc::vec::Vec;

use super::{Content, Object, Version, fingerprint};
use crate::{ident::OpId, layout::ConflictRule};

/// The client in the operation id of such a version. Real clients draw theirs at random.
const CLIENT: u64 = u64::from_be_bytes(*b"\0EXPIRE\0");

/// The id under which an operation that changes a TTL is stored.
pub(crate) fn stored_id(op_id: &OpId, content: &Content, expires: u64) -> OpId {
    OpId { client: CLIENT, sequence: fingerprint(op_id, content).unwrap_or(expires) }
}

impl Version {
    /// Distinguishes the versions that share a dot; 0 for the original.
    pub(crate) fn revision(&self) -> u64 {
        if self.op_id.client == CLIENT { self.op_id.sequence } else { 0 }
    }
}

impl Object {
    /// Revises the only value that is present at `now`, and returns it. `clock` must exceed those of all versions.
    pub(crate) fn set_expiry(&mut self, now: u64, op_id: OpId, clock: u64, expires: u64) -> Option<Version> {
        let value = self.present(ConflictRule::Siblings, now).next()?;
        let (dot, hash) = (value.dot, value.fingerprint());
        let is_fenced = self.pin_of(value).is_some_and(|pin| pin.is_fenced);
        let is_twin = |version: &mut Version| version.dot == dot || hash.is_some() && version.fingerprint() == hash;
        let mut twins: Vec<Version> = self.versions.extract_if(.., is_twin).collect();
        // A concurrent change of the TTL drops the twins that it has missed, but never the latest of a fenced put.
        let latest = twins.iter().map(|twin| twin.clock).max()?;
        twins.retain(|twin| !is_fenced || twin.clock == latest);
        self.spend(clock, hash.as_slice());
        self.forget_spent();
        self.versions.extend(twins.into_iter().map(|twin| Version { op_id, clock, expires, ..twin }));
        let revised = self.versions.last().cloned();
        self.versions.sort_by_key(|version| version.dot);
        revised
    }
}
