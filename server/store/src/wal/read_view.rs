//! A reader's view of committed data: the overlays (memtables) merged over the LMDB tables. A view takes the overlays
//! first and begins its LMDB transaction afterwards ([`super::overlay`] explains why).

use std::{
    borrow::Cow,
    cell::Cell,
    iter,
    ops::{Bound, ControlFlow, Deref},
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;

use super::{
    overlay::{Layers, merge, overlaid},
    shared_tables::SharedTables,
};
use crate::{
    bug::{self, Bug},
    error::{PageError, StorageErrorKind},
    format::key::{Key, NewValue},
    lmdb::{
        cursor::{Cursor, Visit},
        dictionaries, packing,
        pages::{Access, Pages},
        schema::RECORDS,
        traits::Journalled,
    },
};

/// Why an entry can't be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("LMDB: {0}")]
    Engine(#[from] heed::Error),
    #[error(transparent)]
    Page(#[from] PageError),
}

impl ReadError {
    /// Returns the error's category, which determines how the store reacts.
    pub(crate) fn kind(&self) -> StorageErrorKind {
        match self {
            Self::Engine(error) => StorageErrorKind::of(error),
            Self::Page(_) => StorageErrorKind::Damage,
        }
    }
}

/// A view for point lookups.
pub(crate) struct View<'t, T> {
    layers: Layers,
    /// `None` for a view without overlays.
    tables: Option<Arc<T>>,
    pages: Pages<'t>,
}

/// A value that is either owned or borrowed from the file's memory map.
pub(crate) enum Value<'v> {
    Owned(Bytes),
    Mapped(&'v [u8]),
}

/// A view for range scans.
pub(crate) struct PagesView<'t> {
    layers: Layers,
    pages: Pages<'t>,
}

impl<T: Journalled> SharedTables<T> {
    pub(crate) fn view(&self) -> heed::Result<View<'_, T>> {
        if bug::is_on(Bug::SnapshotBeforeOverlays) {
            let tables = self.for_reading();
            let pages = Pages::shared(Arc::clone(&tables), Access::Mapped)?;
            bug::meanwhile();
            return Ok(View { layers: self.overlays.layers(), tables: Some(tables), pages });
        }
        let layers = self.overlays.layers();
        bug::meanwhile();
        // Only now: tables that were replaced before the overlays were taken lack later checkpoints.
        let tables = self.for_reading();
        let pages = Pages::shared(Arc::clone(&tables), Access::Mapped)?;
        Ok(View { layers, tables: Some(tables), pages })
    }

    pub(crate) fn pages(&self) -> heed::Result<PagesView<'_>> {
        self.pages_with(Access::Copied)
    }

    pub(crate) fn pages_with(&self, access: Access) -> heed::Result<PagesView<'_>> {
        let layers = self.overlays.layers();
        Ok(PagesView { layers, pages: self.pages_of_tables(access)? })
    }

    /// The pages of the tables alone, which are complete and agree with each other as of the last checkpoint.
    pub(crate) fn stored_pages(&self) -> heed::Result<Pages<'_>> {
        self.while_whole(|| self.pages_of_tables(Access::Copied))
    }

    /// Accounts for the pages of the file, and returns the first damage. If no snapshot is available, nothing is found.
    pub(crate) fn audit(&self) -> Option<PageError> {
        let tables = self.for_reading();
        let audited = Pages::of(tables.env(), tables.file()).map(|pages| pages.audit());
        match audited {
            Ok(audited) => audited.map_or_else(Some, |findings| findings.damage),
            Err(error) => PageError::within(&error).cloned(),
        }
    }

    fn pages_of_tables(&self, access: Access) -> heed::Result<Pages<'_>> {
        Pages::shared(self.for_reading(), access)
    }
}

impl<'t, T: Journalled> View<'t, T> {
    /// The tables alone, which may lack any committed change.
    pub(crate) fn without_overlays(tables: &'t T) -> heed::Result<Self> {
        let pages = Pages::mapped(tables)?;
        Ok(Self { layers: Layers::default(), tables: None, pages })
    }

    pub(crate) fn get(&self, table: &'static str, key: &[u8]) -> Result<Option<Value<'_>>, ReadError> {
        if let Some(changed) = self.layers.get(table, key) {
            return Ok(changed.map(Value::Owned));
        }
        if table != RECORDS {
            let cursor = self.pages.seek(table, key)?;
            if cursor.key()? == Some(key) {
                return Ok(Some(cursor.value()?.into()));
            }
            cursor.neighbours()?;
            return Ok(None);
        }
        let Some(stored) = packing::find(&self.pages, key)? else { return Ok(None) };
        let mut unpacked = Vec::new();
        let is_packed = dictionaries::unpack(&self.pages, &stored, &mut unpacked).is_some();
        Ok(Some(if is_packed { Value::Owned(unpacked.into()) } else { stored.into() }))
    }

    /// Whether no checkpoint has changed the tables, and no compaction has replaced them, since this view began.
    pub(crate) fn is_current(&self) -> bool {
        self.tables.as_ref().is_some_and(|tables| {
            !tables.mapping().state.is_replaced.load(Ordering::Acquire)
                && tables.env().info().last_txn_id as u64 == self.pages.transaction()
        })
    }

    /// Visits entries in the order of their keys, from a key on, until `visit` stops.
    pub(crate) fn walk(&self, table: &'static str, from: &[u8], visit: &mut Visit<'_>) -> Result<(), ReadError> {
        self.walk_below(table, from, iter::empty(), visit)
    }

    /// Like `walk`, but overlays the `later` changes from that key on.
    pub(crate) fn walk_below(
        &self,
        table: &'static str,
        from: &[u8],
        later: impl Iterator<Item = (Key, NewValue)>,
        visit: &mut Visit<'_>,
    ) -> Result<(), ReadError> {
        let changes = overlaid(later, self.layers.walk(table, Bound::Included(from), true), true);
        merge::<PageError>(changes, |visit| packing::walk(&self.pages, table, Some(from), visit), visit)?;
        Ok(())
    }

    /// Visits the entries from a key on, or those before it in reverse. Entries that only an overlay has removed have no
    /// value. Returns false unless they and their neighbors on disk are sound, which proves that none is missing.
    pub(crate) fn walk_verified(
        &self,
        table: &'static str,
        from: &[u8],
        is_forward: bool,
        is_sound: impl Fn(&[u8], &[u8]) -> bool,
        mut visit: impl FnMut(&[u8], Option<&[u8]>) -> ControlFlow<()>,
    ) -> Result<bool, ReadError> {
        let has_met_damage = Cell::new(false);
        let verify = |cursor: &Option<Cursor<'_>>| -> Result<bool, PageError> {
            let Some(cursor) = cursor else { return Ok(true) };
            let key = cursor.key()?.unwrap_or_default();
            if is_sound(key, &cursor.value()?) {
                return Ok(true);
            }
            has_met_damage.set(true);
            Ok(self.layers.get(table, key).is_some())
        };
        let mut changes = self.layers.walk(table, Bound::Included(from), is_forward);
        let [before, after] = self.pages.seek(table, from)?.neighbours()?;
        let mut is_intact = verify(&before)? && verify(&after)?;
        let (mut stored, mut changed) = (if is_forward { after } else { before }, changes.next());
        while is_intact {
            let key = stored.as_ref().map(Cursor::key).transpose()?.flatten();
            let is_next = |own: &[u8]| key.is_none_or(|key| if is_forward { own <= key } else { own >= key });
            let (flow, has_passed) = match (changed.take_if(|(own, _)| is_next(own)), &stored) {
                (Some((own, value)), _) => {
                    changed = changes.next();
                    (visit(&own, value.as_deref()), key == Some(&own[..]))
                }
                // The change that replaces this damaged entry was committed after the walk looked for changes.
                (None, Some(cursor))
                    if has_met_damage.get() && !is_sound(key.unwrap_or_default(), &cursor.value()?) =>
                {
                    return Ok(false);
                }
                (None, Some(cursor)) => (visit(key.unwrap_or_default(), Some(&cursor.value()?)), true),
                (None, None) => break,
            };
            if flow.is_break() {
                break;
            }
            if has_passed && let Some(mut cursor) = stored.take() {
                stored = cursor.advance(is_forward)?.then_some(cursor);
                is_intact = verify(&stored)?;
            }
        }
        Ok(is_intact)
    }

    /// Whether [`Self::walk_verified`] could begin at a key. It skips the costly search for the next change.
    pub(crate) fn has_sound_neighbours(
        &self,
        table: &'static str,
        key: &[u8],
        is_sound: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Result<bool, ReadError> {
        for cursor in self.pages.seek(table, key)?.neighbours()?.iter().flatten() {
            let key = cursor.key()?.unwrap_or_default();
            if !is_sound(key, &cursor.value()?) && self.layers.get(table, key).is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The first entry from a key on.
    pub(crate) fn first_from(&self, table: &'static str, from: &[u8]) -> Result<Option<(Vec<u8>, Bytes)>, ReadError> {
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
    pub(crate) fn walk(
        &self,
        table: &'static str,
        from: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<bool, PageError> {
        let walk = |visit: &mut Visit<'_>| packing::walk(&self.pages, table, from, visit);
        merge(self.layers.walk(table, from.map_or(Bound::Unbounded, Bound::Included), true), walk, visit)
    }

    /// Visits all entries of a table until `visit` stops. Fails if the file has more or fewer than it has counted.
    pub(crate) fn walk_all(&self, table: &'static str, visit: &mut Visit<'_>) -> Result<(), PageError> {
        let (tree, mut found) = (self.pages.table(table)?, 0);
        self.pages.prefetch(tree, None);
        let walk = |visit: &mut Visit<'_>| {
            self.pages.walk(&tree, None, &mut |key, value| {
                found += 1;
                visit(key, value)
            })
        };
        if merge(self.layers.walk(table, Bound::Unbounded, true), walk, visit)? && found != tree.entries {
            return Err(PageError::Content("a table has more or fewer entries than it should"));
        }
        Ok(())
    }

    /// Prefetches the entries of a table before the key `end`.
    pub(crate) fn prefetch(&self, table: &'static str, end: &[u8]) {
        if let Ok(tree) = self.pages.table(table) {
            self.pages.prefetch(tree, Some(end));
        }
    }
}

impl<'v> From<Cow<'v, [u8]>> for Value<'v> {
    fn from(value: Cow<'v, [u8]>) -> Self {
        match value {
            Cow::Borrowed(value) => Self::Mapped(value),
            Cow::Owned(value) => Self::Owned(value.into()),
        }
    }
}

impl Value<'_> {
    pub(crate) fn into_bytes(self) -> Bytes {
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
