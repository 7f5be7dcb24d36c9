//! Committed data as a reader sees it: the overlays, and below them the tables. Each view takes the overlays first and
//! begins its transaction on the tables afterwards ([`super::overlay`] says why).

use std::{
    fs::File,
    ops::{Bound, ControlFlow, Deref},
};

use bytes::Bytes;
use heed::{RoTxn, WithoutTls};

use super::{
    bounds::Bounds,
    bug::{self, Bug},
    changeset::{Changed, Key},
    error::StorageErrorKind,
    overlay::{Layers, first_of, merge},
    packing::{unpack, unpacking},
    pages::{PageError, Pages, Visit},
    readable::{Readable, Reopen},
    tables::Table,
};

/// Tables in front of which there is a journal.
pub(super) trait Journalled: Reopen {
    /// The names of all tables.
    const TABLES: &'static [&'static str];

    fn table(&self, name: &str) -> Table;

    fn all(&self) -> Vec<Table> {
        Self::TABLES.iter().map(|name| self.table(name)).collect()
    }

    /// The data file, for reading it page by page.
    fn file(&self) -> &File;

    /// The addresses at which values may lie.
    fn bounds(&self) -> Bounds;
}

/// Why an entry can't be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("LMDB: {0}")]
    Engine(#[from] heed::Error),
    /// A damaged page gives an impossible address for a value.
    #[error("an entry of the table {0:?} lies outside of the file's pages")]
    OutOfBounds(&'static str),
}

impl ReadError {
    /// The consequence for the store.
    pub(super) fn kind(&self) -> StorageErrorKind {
        match self {
            Self::Engine(error) => StorageErrorKind::of(error),
            Self::OutOfBounds(_) => StorageErrorKind::Damage,
        }
    }
}

/// Reads single entries.
pub(super) struct View<'t, T> {
    layers: Layers,
    tables: &'t T,
    transaction: RoTxn<'t, WithoutTls>,
    bounds: Bounds,
}

/// A value, in memory of its own or in the map of the file.
pub(super) enum Value<'v> {
    Owned(Bytes),
    Mapped(&'v [u8]),
}

/// Reads whole ranges, without trusting the pages of the file.
pub(super) struct PagesView<'t> {
    layers: Layers,
    pages: Pages<'t>,
}

impl<T: Journalled> Readable<T> {
    pub(super) fn view(&self) -> heed::Result<View<'_, T>> {
        let tables = self.for_reading();
        if bug::is_on(Bug::SnapshotBeforeOverlays) {
            let transaction = tables.env().read_txn()?;
            bug::meanwhile();
            return Ok(View { layers: self.overlays.layers(), tables, transaction, bounds: tables.bounds() });
        }
        let layers = self.overlays.layers();
        bug::meanwhile();
        let transaction = tables.env().read_txn()?;
        Ok(View { layers, tables, transaction, bounds: tables.bounds() })
    }

    pub(super) fn pages(&self) -> heed::Result<PagesView<'_>> {
        let layers = self.overlays.layers();
        Ok(PagesView { layers, pages: self.pages_of_tables()? })
    }

    /// The pages of the tables alone, which are complete and agree with each other as of the last checkpoint.
    pub(super) fn stored_pages(&self) -> heed::Result<Pages<'_>> {
        self.while_whole(|| self.pages_of_tables())
    }

    fn pages_of_tables(&self) -> heed::Result<Pages<'_>> {
        let tables = self.for_reading();
        Pages::of(tables.env(), tables.file())
    }
}

impl<T: Journalled> View<'_, T> {
    pub(super) fn get(&self, table: &'static str, key: &[u8]) -> Result<Option<Value<'_>>, ReadError> {
        if let Some(changed) = self.layers.get(table, key) {
            return Ok(changed.map(Value::Owned));
        }
        let Some(value) = self.tables.table(table).get(&self.transaction, key)? else { return Ok(None) };
        if !self.bounds.contains(value) {
            return Err(ReadError::OutOfBounds(table));
        }
        let mut unpacked = Vec::new();
        Ok(Some(match unpack(table, value, &mut unpacked) {
            Some(_) => Value::Owned(unpacked.into()),
            None => Value::Mapped(value),
        }))
    }

    /// Whether no checkpoint has changed the tables since this view began.
    pub(super) fn is_current(&self) -> bool {
        self.tables.env().info().last_txn_id == self.transaction.id()
    }

    /// Visits entries in the order of their keys, from a key on, until `visit` stops.
    pub(super) fn walk(&self, table: &'static str, from: &[u8], visit: &mut Visit<'_>) -> Result<(), ReadError> {
        self.walk_below(table, from, |_| None, visit)
    }

    /// The same with later changes, of which `next` finds the first from a key on.
    pub(super) fn walk_below(
        &self,
        table: &'static str,
        from: &[u8],
        next: impl Fn(Bound<&[u8]>) -> Option<(Key, Changed)>,
        visit: &mut Visit<'_>,
    ) -> Result<(), ReadError> {
        let next = |from: Bound<&[u8]>| first_of(next(from), self.layers.next(table, from));
        merge::<ReadError>(next, Some(from), |visit| self.walk_tables(table, from, visit), visit).map(drop)
    }

    fn walk_tables(&self, table: &'static str, from: &[u8], visit: &mut Visit<'_>) -> Result<bool, ReadError> {
        let range: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Included(from), Bound::Unbounded);
        let mut visit = unpacking(table, visit);
        for entry in self.tables.table(table).range(&self.transaction, &range)? {
            let (key, value) = entry?;
            if !self.bounds.contains(value) {
                return Err(ReadError::OutOfBounds(table));
            }
            if visit(key, value).is_break() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The first entry from a key on.
    pub(super) fn first_from(&self, table: &'static str, from: &[u8]) -> Result<Option<(Vec<u8>, Bytes)>, ReadError> {
        let mut found = None;
        self.walk(table, from, &mut |key, value| {
            found = Some((key.to_vec(), Bytes::copy_from_slice(value)));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }
}

impl PagesView<'_> {
    /// Visits the entries of a table in the order of their keys, all or from `from` on, until `visit` stops.
    pub(super) fn walk(
        &self,
        table: &'static str,
        from: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<bool, PageError> {
        let tree = self.pages.table(table)?;
        let walk = |visit: &mut Visit<'_>| self.pages.walk(&tree, from, &mut unpacking(table, visit));
        merge(|from| self.layers.next(table, from), from, walk, visit)
    }
}

impl Value<'_> {
    pub(super) fn into_bytes(self) -> Bytes {
        match self {
            Self::Owned(value) => value,
            Self::Mapped(value) => Bytes::copy_from_slice(value),
        }
    }
}

impl Deref for Value<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Owned(value) => value,
            Self::Mapped(value) => value,
        }
    }
}
