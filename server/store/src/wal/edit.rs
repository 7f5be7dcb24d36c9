//! The uncommitted changes of one group of writes. Reads through an `Edit` see them on top of the committed data. Only
//! the writer can see them until they are committed ([`super::commit_log`]).

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::{
    read_view::{ReadError, View},
    shared_tables::SharedTables,
};
use crate::{
    format::{
        changeset::Changeset,
        key::{Key, NewValue},
    },
    lmdb::{cursor::Visit, traits::Journalled},
};

pub(crate) struct Edit<'e, T> {
    pub(crate) committed: View<'e, T>,
    changes: Changeset,
}

impl<'e, T: Journalled> Edit<'e, T> {
    pub(crate) fn begin(tables: &'e SharedTables<T>) -> heed::Result<Self> {
        Ok(Self { committed: tables.view()?, changes: Changeset::default() })
    }

    /// The new state of an entry; `None` if these changes have not touched it.
    pub(crate) fn changed(&self, table: &'static str, key: &[u8]) -> Option<&NewValue> {
        self.changes.get(table, key)
    }

    pub(crate) fn get(&self, table: &'static str, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        match self.changed(table, key) {
            Some(changed) => Ok(changed.clone()),
            None => Ok(self.committed.get(table, key)?.map(|value| value.into_bytes())),
        }
    }

    pub(crate) fn put(&mut self, table: &'static str, key: &[u8], value: impl Into<Bytes>) {
        self.changes.put(table, key.into(), Some(value.into()));
    }

    pub(crate) fn delete(&mut self, table: &'static str, key: &[u8]) {
        self.changes.put(table, key.into(), None);
    }

    /// Visits entries in the order of their keys, from a key on, until `visit` stops.
    pub(crate) fn walk(&self, table: &'static str, from: &[u8], visit: &mut Visit<'_>) -> Result<(), ReadError> {
        self.committed.walk_below(table, from, self.changes.walk(table, Bound::Included(from), true), visit)
    }

    /// Deletes all entries from one key to another.
    pub(crate) fn delete_range(&mut self, table: &'static str, first: &[u8], last: &[u8]) -> Result<(), ReadError> {
        let mut keys = Vec::new();
        self.walk(table, first, &mut |key, _| {
            if key > last {
                return ControlFlow::Break(());
            }
            keys.push(Key::from(key));
            ControlFlow::Continue(())
        })?;
        keys.into_iter().for_each(|key| self.changes.put(table, key, None));
        Ok(())
    }

    /// Ends the view of what is committed, so that its pages can be used again.
    pub(crate) fn finish(self) -> Changeset {
        self.changes
    }
}
