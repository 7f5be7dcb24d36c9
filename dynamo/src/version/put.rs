//! Applies a client's write to a key's versions, on the replica that creates the new version (Dynamo paper, section
//! 4.4). [`crate::replica`] chooses the version's ID (its *dot*), and [`crate::hlc`] its clock.

use alloc::vec::Vec;

use super::{
    CausalContext, Content, Dot, Object, OverwrittenOperation, Version, fingerprint, guard::GuardSummary,
    stripped_fingerprint,
};
use crate::{
    bug::{self, Bug},
    ident::OpId,
};

/// The maximum number of version vector entries in a context token, and likewise of operation fingerprints. Together
/// they take less than 6 KiB, which is little compared with a value.
pub const SEEN_ENTRIES_MAX: usize = 256;

/// Flags the clock of an overwritten operation as higher than that of the write which overwrote it. The flag is the top
/// bit of the clock's counter, which is rarely set otherwise. A false positive only means that a duplicate is left for
/// its pin to remove.
pub(super) const RAISED: u64 = 1 << 15;

/// Whether an object already has the operation of a write that is about to be minted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DuplicateCheck<'o> {
    New,
    /// The write is a retry, and this is its version. Nothing is minted.
    Present(&'o Version),
    /// The write is a retry, and its version was overwritten since. Nothing is minted.
    Overwritten,
    /// The client has reused the operation ID for different content.
    IdReused,
}

/// The content of a context token, which determines what a write replaces: the dots that the client has seen, and the
/// fingerprints of the versions among them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadContext {
    pub context: CausalContext,
    /// The fingerprints of the versions that the client has seen.
    pub spent: Vec<u64>,
    pub guard: Option<GuardSummary>,
}

impl Object {
    /// Whether this object already has the operation.
    pub fn recognise(&self, op_id: &OpId, content: &Content) -> DuplicateCheck<'_> {
        let Some(fingerprint) = fingerprint(op_id, content).filter(|_| !bug::is_on(Bug::RetryMakesSibling)) else {
            return DuplicateCheck::New;
        };
        let mut same_id = self.versions.iter().filter(|version| version.op_id == *op_id).peekable();
        let is_used = same_id.peek().is_some();
        match same_id.find(|version| version.content.digest() == content.digest() || version.is_stripped()) {
            Some(version) => DuplicateCheck::Present(version),
            None if is_used => DuplicateCheck::IdReused,
            None if self.is_spent(fingerprint) || self.is_pinned(op_id, content) => DuplicateCheck::Overwritten,
            None if stripped_fingerprint(op_id).is_some_and(|hash| self.is_spent(hash)) => DuplicateCheck::Overwritten,
            None => DuplicateCheck::New,
        }
    }

    /// Removes the versions that the write replaces, and adds its new version.
    pub fn put(&mut self, seen: &ReadContext, version: Version) {
        self.overwrite(seen, version.clock, version.fingerprint());
        self.add(version);
    }

    /// Removes the versions that `seen` covers, and remembers their operations as overwritten at `clock`. `by` is the
    /// fingerprint of the overwriting operation. A retry that read before it wrote again may have seen its own first
    /// version; that one must not be remembered as overwritten, or merging would drop the new version too.
    pub fn overwrite(&mut self, seen: &ReadContext, clock: u64, by: Option<u64>) {
        let overwritten = self.versions.extract_if(.., |existing| seen.context.covers(existing.dot));
        let mut spent: Vec<u64> = overwritten.filter_map(|existing| existing.fingerprint()).collect();
        spent.extend(&seen.spent);
        spent.retain(|fingerprint| Some(*fingerprint) != by);
        self.spend(clock, &spent);
        self.versions.retain(|duplicate| duplicate.fingerprint().is_none_or(|hash| !spent.contains(&hash)));
        if let Some(guard) = &seen.guard {
            self.spend_read_pins(guard, clock);
        }
        // Pins are truncated later, because the caller may have set versions aside.
        self.forget_revisions();
        self.forget_spent();
        self.context.join(&seen.context);
    }

    /// Adds a newly minted version. Its dot is greater than all others of its actor in this object.
    pub fn add(&mut self, version: Version) {
        debug_assert!(!self.context.covers(version.dot), "a dot is minted once");
        self.context.add(version.dot);
        let at = self.versions.partition_point(|existing| existing.dot < version.dot);
        self.versions.insert(at, version);
    }

    /// The read context of this object: the content of a reader's token, and the versions that a write without a
    /// context replaces.
    ///
    /// A context that is too long for a token is truncated to the actors of the present versions, up to the limit. It
    /// still replaces every version that was read, but covers fewer of those that were overwritten long ago.
    pub fn seen(&self) -> ReadContext {
        let context = if self.context.len() <= SEEN_ENTRIES_MAX {
            self.context.clone()
        } else {
            let existing = self.versions.iter().map(|version| version.dot.actor);
            let known = existing.map(|actor| Dot { actor, seq: self.context.seen(actor) });
            known.collect()
        };
        ReadContext { context, spent: self.fingerprints().collect(), guard: self.guard_summary() }
    }

    /// [`Self::seen`] for a write that must not spend the pins of `kept`: its own versions, or those that it has set aside.
    pub(crate) fn seen_except<'v>(&self, kept: impl IntoIterator<Item = &'v Version>) -> ReadContext {
        let mut seen = self.seen();
        if let Some(pins) = seen.guard.as_mut().and_then(|guard| guard.unspent.as_mut()) {
            let kept: Vec<u64> = kept.into_iter().filter_map(|version| Some(self.pin_of(version)?.hash)).collect();
            *pins = pins.iter().filter(|[hash, _]| !kept.contains(hash)).copied().collect();
        }
        seen
    }

    /// Remembers operations as overwritten at `clock`, or just above the latest remembered clock if `clock` is behind
    /// it: a clock that was once wrong must not make the memory keep the oldest entries.
    fn spend(&mut self, clock: u64, fingerprints: &[u64]) {
        let latest = self.spent.first().map_or(0, |spent| spent.clock);
        let clock = if clock > latest { clock } else { latest.saturating_add(1) | RAISED };
        fingerprints.iter().for_each(|&hash| self.remember(OverwrittenOperation { clock, hash }));
    }
}
