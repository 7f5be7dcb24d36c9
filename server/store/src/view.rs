//! Committed data as a reader sees it: the overlays, and below them the tables. Each view takes the overlays first and
//! begins its transaction on the tables afterwards ([`super::overlay`] says why).

use std::{
    fs::File,
    ops::{Bound, ControlFlow, Deref},
};

use bytes::Bytes;
use dynamo::record;
use heed::{RoTxn, WithoutTls};

use super::{
    block::Block,
    bounds::Bounds,
    bug::{self, Bug},
    changeset::{Changed, Key},
    error::StorageErrorKind,
    filesystem,
    overlay::{Layers, first_of, merge},
    packing::{self, Source},
    pages::{PageError, Pages, Visit},
    readable::{Readable, Reopen},
    tables::{BLOCKS, RECORDS, Table},
};

/// The pages of a longer value are asked for at once: touching them would fetch one after the other.
const LONG_VALUE_BYTES: usize = 8 << 10;

/// Tables in front of which there is a journal.
pub(super) trait Journalled: Reopen + Sync {
    /// The names of all tables.
    const TABLES: &'static [&'static str];

    fn table(&self, name: &str) -> Table;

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
    #[error("a block of records is damaged")]
    Block,
}

impl ReadError {
    /// The consequence for the store.
    pub(super) fn kind(&self) -> StorageErrorKind {
        match self {
            Self::Engine(error) => StorageErrorKind::of(error),
            Self::OutOfBounds(_) | Self::Block => StorageErrorKind::Damage,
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

impl<'t, T: Journalled> View<'t, T> {
    /// The tables alone, which may lack any committed change.
    pub(super) fn without_overlays(tables: &'t T) -> heed::Result<Self> {
        let transaction = tables.env().read_txn()?;
        Ok(Self { layers: Layers::default(), tables, transaction, bounds: tables.bounds() })
    }

    pub(super) fn get(&self, table: &'static str, key: &[u8]) -> Result<Option<Value<'_>>, ReadError> {
        if let Some(changed) = self.layers.get(table, key) {
            return Ok(changed.map(Value::Owned));
        }
        let stored = match self.tables.table(table).get(&self.transaction, key)? {
            Some(stored) if table != RECORDS => return Ok(Some(Value::Mapped(self.within(table, stored)?))),
            Some(stored) => Some(self.within(table, stored)?),
            None if table == RECORDS => self.get_from_block(key)?,
            None => None,
        };
        let mut unpacked = Vec::new();
        Ok(stored.map(|stored| match record::unpack(stored, &mut unpacked) {
            Some(_) => Value::Owned(unpacked.into()),
            None => Value::Mapped(stored),
        }))
    }

    fn get_from_block(&self, key: &[u8]) -> Result<Option<&[u8]>, ReadError> {
        let found = self.tables.table(BLOCKS).get_greater_than_or_equal_to(&self.transaction, key)?;
        let Some((last, bytes)) = found else { return Ok(None) };
        Ok(Block::read(last, self.within(BLOCKS, bytes)?, &mut Vec::new()).ok_or(ReadError::Block)?.get(key))
    }

    /// A value that is about to be read, if it lies within the file.
    fn within<'v>(&self, table: &'static str, value: &'v [u8]) -> Result<&'v [u8], ReadError> {
        if value.len() > LONG_VALUE_BYTES
            && let Some((at, _)) = self.bounds.place(value)
        {
            filesystem::fetch(self.tables.file(), at..at + value.len() as u64);
        }
        if self.bounds.contains(value) { Ok(value) } else { Err(ReadError::OutOfBounds(table)) }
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
        merge::<ReadError>(next, Some(from), |visit| packing::walk(self, table, Some(from), visit), visit).map(drop)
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

impl<T: Journalled> Source for View<'_, T> {
    type Error = ReadError;

    fn walk_stored(&self, table: &'static str, from: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<bool, ReadError> {
        let range: (Bound<&[u8]>, Bound<&[u8]>) = (from.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded);
        for entry in self.tables.table(table).range(&self.transaction, &range)? {
            let (key, value) = entry?;
            if visit(key, self.within(table, value)?).is_break() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn damaged_block(&self) -> ReadError {
        ReadError::Block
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
        let walk = |visit: &mut Visit<'_>| packing::walk(&self.pages, table, from, visit);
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
