//! Overlays, the store's memtables: sorted, in-memory copies of the changes that are in the journal but not yet in the
//! LMDB tables. Readers check them before the tables.
//!
//! There are at most two overlays: the active one, to which the writer adds each group after its flush, and a frozen
//! one, which a checkpoint is writing to the tables. A reader takes both at once and begins its transaction on the
//! tables *afterwards*. In the other order it would miss what a checkpoint moves in between.

use std::{
    iter,
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use bytes::Bytes;
use dynamo::ident::StoreKey;
use parking_lot::RwLock;

use super::record_cache::RecordCache;
use crate::{
    bug::{self, Bug},
    format::{
        changeset::Changeset,
        key::{Key, NewValue},
    },
    lmdb::{cursor::Visit, schema::RECORDS},
};

/// How many changes a walk fetches at first, and at most. The writer waits while they are fetched.
const WALKED_FIRST: usize = 4;
const WALKED_MAX: usize = 64;

/// The overlays of an LMDB environment and, for a shard, the record cache in front of them.
///
/// Reads must be monotonic across readers. So the cache and the active overlay change in one step, under the overlay's
/// lock. A reader adds a record to the cache only while it holds that lock and knows that nothing has changed since its
/// lookup.
#[derive(Debug, Default)]
pub(crate) struct Overlays {
    current: RwLock<Layers>,
    cache: Option<RecordCache>,
}

/// A reader's references to the overlays. The active one may still grow: a reader may see what is committed after it
/// began, but never misses what was committed before.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layers {
    active: Arc<Overlay>,
    frozen: Option<Arc<Overlay>>,
}

#[derive(Debug, Default)]
pub(crate) struct Overlay(RwLock<Changeset>);

impl Overlays {
    pub(crate) fn with_cache(bytes_max: u64) -> Self {
        Self { current: RwLock::default(), cache: (bytes_max > 0).then(|| RecordCache::new(bytes_max)) }
    }

    pub(crate) fn has_cache(&self) -> bool {
        self.cache.is_some()
    }

    /// The newest record under a key, if it is cached.
    pub(crate) fn cached(&self, key: &StoreKey) -> Option<Bytes> {
        self.cache.as_ref().and_then(|cache| cache.get(key))
    }

    /// See [`RecordCache::prefetch`].
    pub(crate) fn prefetch(&self, keys: &[StoreKey]) -> Vec<(StoreKey, Bytes)> {
        // The journal compares each new record with that of the overlay, which shares its memory with the cache.
        self.active(|active| active.prefetch(RECORDS, keys.iter().map(|key| &key.0[..])));
        self.cache.as_ref().map(|cache| cache.prefetch(keys)).unwrap_or_default()
    }

    pub(crate) fn cache_bytes_max(&self) -> u64 {
        self.cache.as_ref().map_or(0, RecordCache::bytes_max)
    }

    pub(crate) fn cached_bytes(&self) -> u64 {
        self.cache.as_ref().map_or(0, RecordCache::bytes)
    }

    /// Caches a verified record that a reader has found in the tables. `is_current` returns whether the tables are
    /// unchanged since.
    pub(crate) fn cache(&self, key: &StoreKey, record: &Bytes, is_current: impl FnOnce() -> bool) {
        let Some(cache) = &self.cache else { return };
        if bug::is_on(Bug::CacheOutdated) {
            return cache.insert(*key, record.clone());
        }
        let current = self.current.read();
        let is_changed = |changes: &Changeset| changes.get(RECORDS, &key.0).is_some();
        if current.frozen.as_ref().is_some_and(|frozen| frozen.read(is_changed)) {
            return;
        }
        current.active.read(|active| {
            if !is_changed(active) && is_current() {
                cache.insert(*key, record.clone());
            }
        });
    }

    /// Lets readers pass by the cache while `store` brings changes directly into the tables.
    pub(crate) fn without_cache<R>(&self, changes: &Changeset, store: impl FnOnce() -> R) -> R {
        let Some(cache) = &self.cache else { return store() };
        // Under the lock, so that no reader is about to add an outdated record.
        self.layers().active.write(|_| cache.pause(changes));
        let stored = store();
        cache.resume();
        stored
    }

    /// Both overlays, taken in one step.
    pub(crate) fn layers(&self) -> Layers {
        self.current.read().clone()
    }

    /// Reads what was changed since the last checkpoint began.
    pub(crate) fn active<R>(&self, read: impl FnOnce(&Changeset) -> R) -> R {
        self.layers().active.read(read)
    }

    /// The journal's record of the next group. It refers only to the active overlay: a replay may begin behind the
    /// frozen one.
    pub(crate) fn encode(&self, changes: &Changeset) -> Vec<u8> {
        let Layers { active, frozen } = self.layers();
        let before = frozen.filter(|_| bug::is_on(Bug::DeltaOfFrozen)).unwrap_or(active);
        before.read(|before| changes.encode(before))
    }

    /// Shows readers a group of changes, all at once. They must be durable.
    pub(crate) fn add(&self, changes: Changeset) {
        self.layers().active.write(|active| {
            active.prefetch_for(&changes);
            if let Some(cache) = &self.cache {
                cache.update(&changes);
            }
            active.extend(changes);
        });
    }

    /// Installs the changes that were replayed at startup, before anything is read or written.
    pub(crate) fn restore(&self, replayed: Changeset) {
        self.layers().active.write(|active| *active = replayed);
    }

    /// The length of the keys and values that await a checkpoint.
    pub(crate) fn bytes(&self) -> u64 {
        let Layers { active, frozen } = self.layers();
        frozen.iter().chain([&active]).map(|overlay| overlay.read(Changeset::bytes) as u64).sum()
    }

    /// Freezes the active overlay and begins a new one. There must be no frozen one.
    pub(crate) fn freeze(&self) -> Arc<Overlay> {
        let mut current = self.current.write();
        debug_assert!(current.frozen.is_none());
        let frozen = std::mem::take(&mut current.active);
        current.frozen = Some(Arc::clone(&frozen));
        frozen
    }

    /// Removes the frozen overlay: the tables have what it holds.
    pub(crate) fn remove_frozen(&self) {
        let removed = self.current.write().frozen.take();
        // Freeing the memory takes a while, so it happens after the lock was given back.
        drop(removed);
    }

    /// Makes one overlay of both, because the frozen one could not be brought into the tables. For the writer alone.
    pub(crate) fn thaw(&self) {
        let Layers { active, frozen } = self.layers();
        let [mut all, newer] = [frozen.unwrap_or_default(), active].map(|overlay| overlay.read(Changeset::clone));
        all.extend(newer);
        let thawed = Layers { active: Arc::new(Overlay(RwLock::new(all))), frozen: None };
        *self.current.write() = thawed;
    }
}

impl Layers {
    /// What has become of an entry; `None` if the tables have its current state.
    pub(crate) fn get(&self, table: &str, key: &[u8]) -> Option<NewValue> {
        let get = |overlay: &Overlay| overlay.read(|changes| changes.get(table, key).cloned());
        get(&self.active).or_else(|| self.frozen.as_deref().and_then(get))
    }

    /// The changed entries of a table from a bound on, or in reverse those that it leaves out.
    pub(crate) fn walk(
        &self,
        table: &'static str,
        from: Bound<&[u8]>,
        is_forward: bool,
    ) -> impl Iterator<Item = (Key, NewValue)> + use<'_> {
        let frozen = self.frozen.as_deref().map(|frozen| frozen.walk(table, from, is_forward));
        overlaid(self.active.walk(table, from, is_forward), frozen.into_iter().flatten(), is_forward)
    }
}

impl Overlay {
    pub(crate) fn read<R>(&self, read: impl FnOnce(&Changeset) -> R) -> R {
        read(&self.0.read())
    }

    fn write<R>(&self, write: impl FnOnce(&mut Changeset) -> R) -> R {
        write(&mut self.0.write())
    }

    /// Holds the lock only while it fetches the next few changes, more each time: many readers want just one.
    fn walk(
        &self,
        table: &'static str,
        from: Bound<&[u8]>,
        is_forward: bool,
    ) -> impl Iterator<Item = (Key, NewValue)> + use<'_> {
        let first = (from.map(Key::from), WALKED_FIRST);
        let fetch = move |(from, count): (Bound<Key>, usize)| {
            let from = from.as_ref().map(|key| &key[..]);
            let fetched: Vec<_> = self.read(|changes| changes.walk(table, from, is_forward).take(count).collect());
            let beyond = if is_forward { Bound::Excluded } else { Bound::Included };
            let next = fetched.get(count - 1).map(|(last, _)| (beyond(last.clone()), (4 * count).min(WALKED_MAX)));
            (fetched, next)
        };
        let mut next = Some(first);
        let batches = iter::from_fn(move || {
            let fetched;
            (fetched, next) = fetch(next.take()?);
            Some(fetched)
        });
        batches.flatten()
    }
}

/// Merges two walks in the same direction. Of two entries with the same key, it takes the one that was changed later.
pub(crate) fn overlaid(
    later: impl Iterator<Item = (Key, NewValue)>,
    earlier: impl Iterator<Item = (Key, NewValue)>,
    is_forward: bool,
) -> impl Iterator<Item = (Key, NewValue)> {
    let (mut later, mut earlier) = (later.peekable(), earlier.peekable());
    iter::from_fn(move || {
        let Some((key, _)) = later.peek() else { return earlier.next() };
        let first = earlier.next_if(|(other, _)| if is_forward { other <= key } else { other >= key });
        first.filter(|(other, _)| other != key).or_else(|| later.next())
    })
}

/// Visits the entries of a table in the order of their keys, until `visit` stops: those that `walk` visits, with the
/// `changes` of the same range. Returns whether it reached the end.
pub(crate) fn merge<E>(
    changes: impl Iterator<Item = (Key, NewValue)>,
    walk: impl FnOnce(&mut Visit<'_>) -> Result<bool, E>,
    visit: &mut Visit<'_>,
) -> Result<bool, E> {
    let mut changes = changes.peekable();
    let is_end = walk(&mut |key, value| {
        while let Some((changed_key, changed)) = changes.next_if(|(changed_key, _)| &changed_key[..] <= key) {
            if let Some(value) = changed {
                visit(&changed_key, &value)?;
            }
            if changed_key[..] == *key {
                return ControlFlow::Continue(());
            }
        }
        visit(key, value)
    })?;
    Ok(is_end && changes.all(|(key, changed)| changed.is_none_or(|value| visit(&key, &value).is_continue())))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, ops::Bound};

    use bytes::Bytes;

    use super::{Changeset, Key, Overlays, WALKED_MAX};

    #[test]
    fn a_walk_in_either_direction_has_the_newest_change_of_each_key_once() {
        let (overlays, mut model) = (Overlays::default(), BTreeMap::new());
        let count = 10 * WALKED_MAX as u16;
        let key = |number: u16| Key::from(&number.to_be_bytes()[..]);
        for step in [2, 5, 3, 7] {
            if step == 3 {
                overlays.freeze();
            }
            let mut changes = Changeset::default();
            for number in (0..count).step_by(step) {
                let changed = (step != 7).then(|| Bytes::from(step.to_string()));
                changes.put("table", key(number), changed.clone());
                model.insert(key(number), changed);
            }
            overlays.add(changes);
        }
        let layers = overlays.layers();
        for from in [0, 30, 31, count / 2, count].map(key) {
            let walk = |is_forward| layers.walk("table", Bound::Included(&from), is_forward);
            assert!(walk(true).eq(model.clone().into_iter().filter(|(key, _)| *key >= from)));
            assert!(walk(false).eq(model.clone().into_iter().rev().filter(|(key, _)| *key < from)));
        }
    }
}
