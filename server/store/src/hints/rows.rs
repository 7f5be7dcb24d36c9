//! Implements [`dynamo::hint::HintRows`], the protocol's storage interface for hints, on the hint store's tables, and
//! collects the changes of one group commit.

use bytes::Bytes;
use dynamo::{
    hint::{HintKey, HintRows, HintUsage},
    ident::{NodeId, StoreKey},
};

use super::{
    environment::{ASIDE, HINTS, HintTables, USAGES},
    shared::SharedHints,
};
use crate::{
    format::changeset::Changeset,
    wal::{edit::Edit, read_view::ReadError},
};

pub(super) struct StoredHints<'e> {
    shared: &'e SharedHints,
    edit: Edit<'e, HintTables>,
    changes: Changes,
}

/// A summary of the changes of one group commit.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Number of hints deleted because they were delivered.
    pub(super) delivered: u64,
    /// Keys that had a corrupt hint quarantined ("set aside") for the first time.
    pub(super) aside: Vec<StoreKey>,
    /// True if the group has changed anything.
    pub(super) is_any: bool,
}

impl<'e> StoredHints<'e> {
    pub(super) fn begin(shared: &'e SharedHints) -> heed::Result<Self> {
        Ok(Self { shared, edit: Edit::begin(&shared.tables)?, changes: Changes::default() })
    }

    /// The keys of hints that were set aside.
    pub(super) fn aside(&self) -> &[StoreKey] {
        &self.changes.aside
    }

    /// Returns the changeset to commit, and the summary with which to update the readers' in-memory state.
    pub(super) fn finish(self) -> (Changeset, Changes) {
        (self.edit.finish(), self.changes)
    }
}

impl HintRows for StoredHints<'_> {
    type Error = ReadError;

    fn hint(&mut self, key: &HintKey) -> Result<Option<Bytes>, ReadError> {
        self.edit.get(HINTS, &key.encode())
    }

    fn put_hint(&mut self, key: &HintKey, record: &[u8]) -> Result<(), ReadError> {
        self.edit.put(HINTS, &key.encode(), Bytes::copy_from_slice(record));
        self.changes.is_any = true;
        Ok(())
    }

    fn delete_hint(&mut self, key: &HintKey) -> Result<(), ReadError> {
        self.edit.delete(HINTS, &key.encode());
        self.changes.delivered += 1;
        self.changes.is_any = true;
        Ok(())
    }

    fn set_aside(&mut self, key: &HintKey) -> Result<(), ReadError> {
        let name = key.encode();
        let Some(hint) = self.edit.get(HINTS, &name)? else { return Ok(()) };
        if self.edit.get(ASIDE, &name)?.is_none() {
            self.changes.aside.push(key.store_key);
        }
        self.edit.put(ASIDE, &name, hint);
        self.edit.delete(HINTS, &name);
        self.changes.is_any = true;
        tracing::error!(target_node = %key.target, store_key = ?key.store_key, "a hint can't be verified and was quarantined");
        Ok(())
    }

    fn usages(&mut self) -> Result<Vec<(NodeId, HintUsage)>, ReadError> {
        // Only this writer changes hints, and the protocol code asks before it changes anything in a batch: what is
        // committed is in memory.
        Ok(self.shared.backlog())
    }

    fn put_usage(&mut self, target: NodeId, usage: &HintUsage) -> Result<(), ReadError> {
        let key = target.0.to_be_bytes();
        if usage.is_empty() {
            self.edit.delete(USAGES, &key);
        } else {
            self.edit.put(USAGES, &key, Bytes::copy_from_slice(&usage.encode(target)));
        }
        Ok(())
    }
}
