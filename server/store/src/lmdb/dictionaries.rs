//! Reads zstd dictionaries, and decompresses the records that need them. Dictionaries are stored as metadata entries in
//! the same file as those records:
//!
//! | name | content |
//! |---|---|
//! | `zstd/BUCKET/` | the plain and the stored bytes of the bucket's compressed records, 2 × u64 |
//! | `zstd/BUCKET/NUMBER` | one copy of a zstd dictionary, which contains its id |
//!
//! A copy is never changed or deleted, so LMDB never follows its pages. Compaction and salvage copy none of these
//! entries: the new file gets its own.

use std::{collections::BTreeSet, ops::ControlFlow};

use dynamo::{layout::bucket_of, record};
use zstd::zstd_safe::{self, DDict};

use super::{cursor::Cursor, metadata::metadata_content, page::Result, pages::Pages, schema::METADATA};
use crate::format::compressed::Compressed;

/// Name prefix of the entries above. It sorts after all other metadata entries, so that looking those up never touches
/// a damaged dictionary.
pub(super) const PREFIX: &str = "zstd/";

/// Number of copies of each dictionary, so that one damaged page does not make thousands of records unreadable.
pub(super) const COPIES: usize = 2;

/// The uncompressed and the stored size of a bucket's compressed records in one file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) plain_bytes: u64,
    pub(crate) stored_bytes: u64,
}

/// The copies of a bucket's dictionaries.
#[derive(Default)]
pub(super) struct Copies {
    /// The metadata entry names of all copies, including the damaged ones.
    pub(super) names: Vec<String>,
    pub(super) sound: Vec<Vec<u8>>,
}

/// Like [`record::unpack`], for compressed records too.
pub(crate) fn unpack<'r>(pages: &Pages<'_>, stored: &[u8], record: &'r mut Vec<u8>) -> Option<&'r [u8]> {
    let Some(compressed) = Compressed::parse(stored) else { return record::unpack(stored, record) };
    let dictionary = compressed.dictionary_id().zip(bucket_name(compressed.bucket())).and_then(|(id, bucket)| {
        // A reader that excludes a different set of pages may find different copies, so it does not cache or trust a
        // failed lookup.
        pages.roots.dictionaries.get(bucket, id, pages.hidden.is_none(), || {
            let sound = copies(pages, bucket).ok()?.sound;
            DDict::try_create(sound.iter().find(|copy| zstd_safe::get_dict_id_from_dict(copy) == Some(id))?)
        })
    });
    compressed.decompress(dictionary.as_deref(), record);
    Some(record)
}

/// Decodes a stored record, using `buffer` if it is packed or compressed.
pub(crate) fn unpacked<'r>(pages: &Pages<'_>, stored: &'r [u8], buffer: &'r mut Vec<u8>) -> &'r [u8] {
    unpack(pages, stored, buffer).unwrap_or(stored)
}

/// Returns the buckets that lack an intact copy of a dictionary. Also makes readers reload dictionaries from the file,
/// so that a scrub finds the records that would be unreadable after a restart.
pub(crate) fn scrub(pages: &Pages<'_>) -> Result<BTreeSet<String>> {
    pages.roots.dictionaries.clear();
    let mut buckets = buckets(pages)?;
    buckets.retain(|bucket| {
        !copies(pages, bucket).is_ok_and(|copies| copies.sound.len() >= copies.names.len().min(COPIES))
    });
    Ok(buckets)
}

/// Zero if the metadata entry is absent or damaged: no record depends on it.
pub(crate) fn usage(pages: &Pages<'_>, bucket: &str) -> Usage {
    let name = usage_name(bucket);
    let read = || {
        let cursor = pages.seek(METADATA, name.as_bytes()).ok()?;
        cursor.key().ok()?.filter(|key| *key == name.as_bytes())?;
        let metadata_entry = cursor.value().ok()?;
        let [plain, stored] = metadata_content(&name, &metadata_entry)?.as_chunks().0 else { return None };
        Some(Usage { plain_bytes: u64::from_le_bytes(*plain), stored_bytes: u64::from_le_bytes(*stored) })
    };
    read().unwrap_or_default()
}

/// The number of metadata entries that this module describes.
pub(crate) fn metadata_count(pages: &Pages<'_>) -> Result<u64> {
    let mut count = 0;
    visit_metadata(pages, PREFIX, |_, _| count += 1)?;
    Ok(count)
}

/// The buckets that have had compressed records in a file.
pub(super) fn buckets(pages: &Pages<'_>) -> Result<BTreeSet<String>> {
    let mut buckets = BTreeSet::new();
    visit_metadata(pages, PREFIX, |name, _| {
        buckets.extend(name[PREFIX.len()..].rsplit_once('/').map(|(bucket, _)| bucket.to_owned()));
    })?;
    Ok(buckets)
}

pub(super) fn copies(pages: &Pages<'_>, bucket: &str) -> Result<Copies> {
    let (prefix, mut copies) = (usage_name(bucket), Copies::default());
    visit_metadata(pages, &prefix, |name, cursor| {
        if name != prefix {
            copies.names.push(name.to_owned());
            copies.sound.extend(
                cursor
                    .value()
                    .ok()
                    .and_then(|metadata_entry| metadata_content(name, &metadata_entry).map(<[u8]>::to_vec)),
            );
        }
    })?;
    Ok(copies)
}

pub(super) fn usage_name(bucket: &str) -> String {
    format!("{PREFIX}{bucket}/")
}

/// The bucket that a record names. The items of groups share its dictionary.
pub(super) fn bucket_name(in_record: &[u8]) -> Option<&str> {
    str::from_utf8(bucket_of(in_record)).ok()
}

fn visit_metadata(pages: &Pages<'_>, prefix: &str, mut visit: impl FnMut(&str, &Cursor<'_>)) -> Result<()> {
    let visited = pages.seek(METADATA, prefix.as_bytes())?.for_each(|cursor| {
        let Some(name) = cursor.key()?.filter(|name| name.starts_with(prefix.as_bytes())) else {
            return Ok(ControlFlow::Break(()));
        };
        visit(&String::from_utf8_lossy(name), cursor);
        Ok(ControlFlow::Continue(()))
    });
    visited.map(drop)
}
