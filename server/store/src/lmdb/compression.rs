//! Compresses records with zstd as they are written to the LMDB tables. A transaction uses a dictionary only if it
//! finds, or itself stores, two intact copies of it. So no record is durable before its dictionary, and none refers to
//! one that is already lost.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use dynamo::record;

use super::{
    dictionaries::{self, COPIES, Copies, Usage, bucket_name, usage_name},
    metadata::encode_metadata,
    packing,
    pages::Pages,
    schema::{BLOCKS, METADATA, RECORDS},
    traits::Journalled,
};
use crate::{
    disk::filesystem,
    format::compressed::{Compressed, Encoder},
};

/// Minimum unreserved disk space for adding a dictionary, because no space is reserved for dictionaries.
const SPARE_BYTES: u64 = 4 << 20;

/// Minimum unused space at the end of the memory map for adding a dictionary: enough for eight. A dictionary needs
/// contiguous pages, which are guaranteed only there.
const TAIL_BYTES_MIN: u64 = 256 << 10;

/// A change as it is passed to LMDB: the table, the key, and the value (`None` for a delete).
pub(crate) type StoredChange<'c> = (&'static str, Cow<'c, [u8]>, Option<Cow<'c, [u8]>>);

/// The changes of one bucket.
#[derive(Default)]
struct BucketChanges {
    /// The positions of the records to compress.
    records: Vec<usize>,
    /// The sizes of the compressed records that are overwritten or removed.
    replaced: Usage,
    /// Whether the bucket's values may be sampled to train a dictionary.
    is_selected: bool,
    has_damaged_copy: bool,
}

/// Records which buckets are compressed in a file that was just opened. If its metadata entries can't be read, nothing
/// can be written to it either.
pub(super) fn open(tables: &impl Journalled) {
    let buckets = Pages::mapped(tables).ok().and_then(|pages| dictionaries::buckets(&pages).ok());
    *tables.mapping().state.compression.stored.lock() = Arc::new(buckets.unwrap_or_default());
}

/// Compresses the records among the changes of a transaction, and adds the metadata entries that they need.
pub(crate) fn compress(tables: &impl Journalled, changes: &mut Vec<StoredChange<'_>>) -> heed::Result<()> {
    let buckets = by_bucket(tables, changes)?;
    if buckets.is_empty() {
        return Ok(());
    }
    let (pages, mut encoder, mut metadata) = (Pages::mapped(tables)?, Encoder::default(), Vec::new());
    let (state, has_room) = (&*tables.mapping().state, has_room(tables)?);
    for (bucket, BucketChanges { records, replaced, is_selected, has_damaged_copy }) in buckets {
        if !records.is_empty() || has_damaged_copy {
            let train = || {
                if !is_selected {
                    return None;
                }
                let records = records.iter().filter_map(|at| changes[*at].2.as_deref());
                state.compression.trainer.lock().train(&bucket, records, !state.is_copy.load(Ordering::Relaxed))
            };
            let Copies { names, mut sound } = dictionaries::copies(&pages, &bucket)?;
            let missing = COPIES.saturating_sub(sound.iter().filter(|copy| Some(*copy) == sound.last()).count());
            let dictionary = if missing == 0 || has_room { sound.pop().or_else(train) } else { None };
            if let Some(dictionary) = &dictionary {
                if missing > 0 && !names.is_empty() {
                    tracing::warn!(%bucket, "replacing a damaged copy of a compression dictionary; check the disk");
                }
                let numbered = (0_u32..).map(|number| format!("{}{number}", usage_name(&bucket)));
                let unused = numbered.filter(|name| !names.contains(name));
                metadata.extend(unused.take(missing).map(|name| metadata_entry(name, dictionary)));
            }
            encoder.set_dictionary(dictionary.as_deref());
        }
        let before = dictionaries::usage(&pages, &bucket);
        let mut plain_bytes = before.plain_bytes.saturating_sub(replaced.plain_bytes);
        let mut stored_bytes = before.stored_bytes.saturating_sub(replaced.stored_bytes);
        for at in records {
            if let Some(record) = &mut changes[at].2
                && let Some(compressed) = encoder.compress(record)
            {
                plain_bytes += record.len() as u64;
                stored_bytes += compressed.len() as u64;
                *record = compressed.into();
            }
        }
        if before != (Usage { plain_bytes, stored_bytes }) {
            metadata.push(metadata_entry(
                usage_name(&bucket),
                [plain_bytes, stored_bytes].map(u64::to_le_bytes).as_flattened(),
            ));
            let mut stored = state.compression.stored.lock();
            if !stored.contains(&bucket) {
                Arc::make_mut(&mut stored).insert(bucket);
            }
        }
    }
    changes.append(&mut metadata);
    Ok(())
}

/// The plain bytes of the compressed records that a copy of this file would store plain.
pub(crate) fn bytes_to_decompress(tables: &impl Journalled) -> heed::Result<u64> {
    let (pages, selected) = (Pages::copied(tables)?, tables.mapping().state.compression.selected());
    Ok(dictionaries::buckets(&pages)?
        .difference(&selected)
        .map(|bucket| dictionaries::usage(&pages, bucket).plain_bytes)
        .sum())
}

/// Whether a file is far from full.
pub(crate) fn has_room<T: Journalled>(tables: &T) -> heed::Result<bool> {
    let (pages, page_bytes) = (Pages::mapped(tables)?, tables.mapping().page_bytes as u64);
    let mut live_bytes = 0;
    for name in T::TABLES {
        live_bytes += pages.table(name)?.pages * page_bytes;
    }
    Ok(is_far_below_limit(tables, live_bytes)
        && pages.count() * page_bytes + TAIL_BYTES_MIN <= tables.env().info().map_size as u64
        && filesystem::available_bytes(tables.file()) >= SPARE_BYTES)
}

/// A quarter of a file's size limit is more than the pending checkpoints can need.
pub(crate) fn is_far_below_limit(tables: &impl Journalled, live_bytes: u64) -> bool {
    live_bytes <= tables.env().info().map_size as u64 / 4 * 3
}

/// Finds the changes that compression concerns.
fn by_bucket(tables: &impl Journalled, changes: &[StoredChange<'_>]) -> heed::Result<BTreeMap<String, BucketChanges>> {
    let (state, mut buckets) = (&tables.mapping().state.compression, BTreeMap::<String, BucketChanges>::new());
    let selected = state.selected();
    let stored = Arc::clone(&state.stored.lock());
    let kept = state.kept.get().filter(|_| tables.mapping().state.is_copy.load(Ordering::Relaxed));
    let damaged = std::mem::take(&mut *state.damaged.lock());
    for bucket in damaged {
        buckets.entry(bucket).or_default().has_damaged_copy = true;
    }
    if selected.is_empty() && stored.is_empty() && kept.is_none() {
        return Ok(buckets);
    }
    let pages = Pages::mapped(tables)?;
    for (at, (_, key, record)) in changes.iter().enumerate().filter(|(_, (table, ..))| *table == RECORDS) {
        let bucket = record.as_deref().and_then(record::bucket).and_then(bucket_name);
        let is_selected =
            bucket.is_some_and(|bucket| selected.contains(bucket) || kept.is_some_and(|kept| kept.contains(bucket)));
        let mut was_compressed = false;
        if bucket.is_none_or(|bucket| stored.contains(bucket))
            && let Some(old) = stored_record(&pages, key)
            && let Some(compressed) = Compressed::parse(&old)
            && let Some(bucket) = bucket_name(compressed.bucket())
        {
            let replaced = &mut buckets.entry(bucket.to_owned()).or_default().replaced;
            replaced.plain_bytes += compressed.plain_bytes() as u64;
            replaced.stored_bytes += old.len() as u64;
            was_compressed = true;
        }
        // Only a compaction decompresses a record. On a full store, the promise before a delete would not fit otherwise.
        if let Some(bucket) = bucket.filter(|_| is_selected || was_compressed) {
            let changes = buckets.entry(bucket.to_owned()).or_default();
            changes.records.push(at);
            changes.is_selected = is_selected;
        }
    }
    Ok(buckets)
}

/// Unlike [`packing::find`], it does not prove absence, and leaves damage to the checks before the write.
fn stored_record<'p>(pages: &'p Pages<'_>, key: &[u8]) -> Option<Cow<'p, [u8]>> {
    let long = pages.seek(RECORDS, key).ok()?;
    if long.key().ok()? == Some(key) {
        return long.value().ok();
    }
    packing::find_in_blocks(&pages.seek(BLOCKS, key).ok()?, key).ok()?
}

fn metadata_entry(name: String, content: &[u8]) -> StoredChange<'static> {
    let metadata_entry = encode_metadata(&name, content);
    (METADATA, name.into_bytes().into(), Some(metadata_entry.into()))
}

#[cfg(test)]
pub(crate) mod tests;
