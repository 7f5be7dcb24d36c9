//! Decides whether consecutive edits of a CRDT (counter, set or map) can be combined into one update
//! ([`super::updates`]) without changing their effect.
//!
//! A node applies only the net change of an update. That differs from applying the edits one by one in two cases: a key
//! that becomes empty in between loses its TTL, and an increment of a non-integer field must fail even if a later edit
//! replaces the field.

use std::collections::HashSet;

use bytes::Bytes;
use dynamo::crdt::{
    Kind,
    update::{Change, Update},
};

/// The known effects of the edits that have been combined so far.
#[derive(Default)]
pub(super) struct Edits {
    present: HashSet<Bytes>,
    incremented: HashSet<Bytes>,
    has_removed: bool,
}

impl Edits {
    /// Adds an encoded update, unless it has to be applied separately.
    pub(super) fn add(&mut self, update: &Bytes, sets_ttl: bool) -> bool {
        let Some(update) = Update::decode(update) else { return false };
        let may_refill = self.has_removed && self.present.is_empty() && !update.only_removes();
        let hides_increment = |change: &Change| match change {
            Change::Put(name, _) | Change::Remove(name) => self.incremented.contains(name),
            Change::Clear => !self.incremented.is_empty(),
            Change::Add(_) | Change::Increment(..) => false,
        };
        if may_refill && !sets_ttl || update.changes.iter().any(hides_increment) {
            return false;
        }
        for change in update.changes {
            self.has_removed |= matches!(change, Change::Remove(_) | Change::Clear);
            match change {
                Change::Add(name) | Change::Put(name, _) => _ = self.present.insert(name),
                Change::Increment(name, _) => {
                    self.incremented.extend((update.kind == Kind::Map).then(|| name.clone()));
                    self.present.insert(name);
                }
                Change::Remove(name) => _ = self.present.remove(&name),
                Change::Clear => self.present.clear(),
            }
        }
        true
    }
}
