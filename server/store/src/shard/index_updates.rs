//! Updates a shard's index entries in the same commit as the records that they refer to.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use dynamo::{
    ident::{GROUP_BITS, StoreKey, is_items_name},
    index::{
        Catalog, Definition,
        upkeep::{Changes, EntryChange, Leftover, outlasts},
    },
    layout::bucket_of,
    record::{self, Summary},
};

use super::state::Shard;
use crate::{
    index::{
        entries::{Entry, Marker, RecordChange, Scope, is_sound, key_of_entry, stored_bytes},
        gaps::Gaps,
        jobs::Job,
    },
    lmdb::{schema::TREES, tables::Tables},
    wal::{edit::Edit, read_view::ReadError},
};

/// Maximum number of index markers (the entries that record that an index exists) that a commit caches.
const REMEMBERED_MAX: usize = 16;

/// The writer searches for a gap (a run of deleted entries) around one in this many deleted items.
const GAP_SAMPLING: u8 = 8;

/// A secondary index that has a marker.
pub(super) struct Secondary<'s> {
    pub(super) gaps: &'s Gaps,
    pub(super) scope: &'s Scope,
    pub(super) definition: &'s Arc<Definition>,
    pub(super) marker: Marker,
}

/// Adds to `leftovers` the entries that have to be queued after the commit.
pub(crate) fn update(
    shard: &Shard,
    edit: &mut Edit<'_, Tables>,
    changes: &[RecordChange],
    secondary: &Catalog,
    leftovers: &mut Vec<Leftover>,
) -> Result<(), ReadError> {
    let (mut markers, exists) = (Vec::new(), shard.indexes.exists.load(Ordering::Relaxed));
    let mut growths = Vec::new();
    for change in changes {
        if exists && change.removes_unreadable() {
            // Its entry can't be found without its sort key, and would still be counted.
            let scope = Scope::Group(change.key.id().prefix(GROUP_BITS));
            if marker(edit, &scope, &mut markers)?.is_some_and(|marker| marker.marks_plain) {
                edit.delete(TREES, &scope.marker_key());
                shard.report_damaged_index();
            }
        }
        // Sizes are checked for one new record in 256.
        let is_sampled = change.before.is_none() && change.key.0[31] == 0;
        let Some(bucket) = (exists || is_sampled).then(|| change.bucket()).flatten() else { continue };
        let group = is_items_name(&bucket).then(|| Scope::Group(change.key.id().prefix(GROUP_BITS)));
        let is_overwrite = change.before.is_some() && change.after.is_some();
        let name = bucket.slice_ref(bucket_of(&bucket));
        let bucket = (!is_overwrite).then(|| Scope::Bucket(name.clone()));
        let values = secondary.of_bucket(&name).iter().map(Arc::clone).map(Scope::Values);
        for scope in group.into_iter().chain(bucket).chain([Scope::Cache(name.clone())]).chain(values) {
            let marker = marker(edit, &scope, &mut markers)?;
            let is_intact = match (marker, &scope) {
                (None, _) => true,
                (Some(marker), Scope::Values(definition)) => {
                    let index = Secondary { gaps: &shard.indexes.gaps, scope: &scope, definition, marker };
                    index.update(edit, change, leftovers, &mut growths)?
                }
                (Some(marker), _) => update_entry(edit, &shard.indexes.gaps, &scope, marker, change)?,
            };
            if !is_intact {
                edit.delete(TREES, &scope.marker_key());
                shard.report_damaged_index();
            }
            let depends_on_size = !matches!(scope, Scope::Values(_));
            if is_sampled && depends_on_size && (marker.is_some() || matches!(scope, Scope::Group(_))) {
                shard.request(Job::review(scope));
            }
        }
    }
    for (scope, growth) in growths {
        // A damaged index has just lost its marker.
        if let Some(marker) = marker(edit, &scope, &mut Vec::new())?.filter(|_| growth != 0) {
            let bytes = marker.bytes.saturating_add_signed(growth);
            edit.put(TREES, &scope.marker_key(), Marker { bytes, ..marker }.encode(&scope));
        }
    }
    Ok(())
}

pub(super) fn marker(
    edit: &Edit<'_, Tables>,
    scope: &Scope,
    known: &mut Vec<(Scope, Option<Marker>)>,
) -> Result<Option<Marker>, ReadError> {
    if let Some((_, marker)) = known.iter().find(|(of, _)| of == scope) {
        return Ok(*marker);
    }
    let key = scope.marker_key();
    let marker = edit.get(TREES, &key)?.and_then(|value| Marker::decode(&key, &value));
    known.truncate(REMEMBERED_MAX - 1);
    known.push((scope.clone(), marker));
    Ok(marker)
}

/// Returns false if the entry or a neighbor is damaged. A change could hide that from the lists that it concerns.
fn update_entry(
    edit: &mut Edit<'_, Tables>,
    gaps: &Gaps,
    scope: &Scope,
    marker: Marker,
    RecordChange { key, before, after }: &RecordChange,
) -> Result<bool, ReadError> {
    let [before, after] = [before, after].map(|it| it.as_ref().and_then(|it| record::summary(key, it).ok()));
    let outline = |it: Summary<'_>| (it.live > 0, it.has_intents, it.expires, it.is_plain && marker.marks_plain);
    if before.zip(after).is_some_and(|(old, new)| outline(old) == outline(new)) {
        return Ok(true);
    }
    let is_sampled = matches!(scope, Scope::Group(_)) && key.0[31].is_multiple_of(GAP_SAMPLING);
    let Some((key, value)) = after.or(before).and_then(|it| scope.entry(key, &it, marker)) else { return Ok(true) };
    if !edit.committed.has_sound_neighbours(TREES, &key, is_sound)? {
        return Ok(false);
    }
    let value = value.filter(|_| after.is_some());
    if value.is_some() || edit.get(TREES, &key)?.is_some() {
        write_entry(edit, gaps, is_sampled.then_some(scope), key, value);
    }
    Ok(true)
}

impl Secondary<'_> {
    /// Like [`update_entry`]. The entries of a damaged record stay until a scrub; queries ignore them.
    fn update(
        &self,
        edit: &mut Edit<'_, Tables>,
        RecordChange { key, before, after }: &RecordChange,
        leftovers: &mut Vec<Leftover>,
        growths: &mut Vec<(Scope, i64)>,
    ) -> Result<bool, ReadError> {
        let before = before.as_deref().filter(|record| record::verify(key, record).is_ok());
        let Changes { entries, growth } = self.definition.changes(before, after.as_deref());
        if key.first_bits() < self.marker.counted_until {
            match growths.iter_mut().find(|(scope, _)| scope == self.scope) {
                Some((_, sum)) => *sum += stored_bytes(growth),
                None => growths.push((self.scope.clone(), stored_bytes(growth))),
            }
        }
        for (entry, change) in entries {
            if change == EntryChange::Leave {
                leftovers.push(Leftover { definition: Arc::clone(self.definition), entry });
            } else if !self.change(edit, key, &entry, change)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Changes one entry. Returns false if it or a neighbor is damaged.
    pub(super) fn change(
        &self,
        edit: &mut Edit<'_, Tables>,
        store_key: &StoreKey,
        entry: &[u8],
        change: EntryChange,
    ) -> Result<bool, ReadError> {
        let key = key_of_entry(self.definition, entry);
        let expires = match change {
            EntryChange::Put(expires) => Some(expires),
            EntryChange::Remove => None,
            EntryChange::Extend(expires) => match edit.get(TREES, &key)? {
                Some(old) if !is_sound(&key, &old) => return Ok(false),
                Some(old) if Entry::decode(&old).is_some_and(|old| outlasts(old.expires, expires)) => return Ok(true),
                Some(_) | None => Some(expires),
            },
            EntryChange::Leave => return Ok(true),
        };
        let expires = expires.filter(|expires| !self.marker.has_pruned(*expires));
        let value = expires.map(|expires| Entry::encode_secondary(&key, store_key, expires, entry));
        // A new entry could stand between a damaged one and the range that it has left. A removal hides nothing.
        if value.is_some() && !edit.committed.has_sound_neighbours(TREES, &key, is_sound)? {
            return Ok(false);
        }
        write_entry(edit, self.gaps, store_key.0[31].is_multiple_of(GAP_SAMPLING).then_some(self.scope), key, value);
        Ok(true)
    }
}

/// Puts or deletes an entry. `sampled` is its scope if a gap is to be searched for.
fn write_entry(edit: &mut Edit<'_, Tables>, gaps: &Gaps, sampled: Option<&Scope>, key: Vec<u8>, value: Option<Bytes>) {
    if let Some(value) = value {
        gaps.split(&key);
        return edit.put(TREES, &key, value);
    }
    edit.delete(TREES, &key);
    if let Some(scope) = sampled {
        gaps.note_deleted(scope, key);
    }
}
