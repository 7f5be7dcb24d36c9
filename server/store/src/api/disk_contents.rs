//! Breaks down the store's disk usage by kind of data and by bucket. It uses sizes that the store tracks anyway, and
//! reads no records.
//!
//! A write that is still only in the journal (the write-ahead log) is counted as the data that it contains, not as
//! journal space. Otherwise a burst of writes would be attributed to no bucket for minutes.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use dynamo::ident::RECORDS_BUCKET;

use super::store::Store;
use crate::{
    disk::ballast::BALLAST_FILE,
    lmdb::{
        dictionaries,
        pages::Pages,
        schema::{BLOCKS, CHANGES, EXPIRY, FEEDS, METADATA, PARTITIONS, RECORDS, TREES},
    },
    shard::{bucket_sizes::bucket_metadata_name, state::Shard},
    wal::{commit_log, read_view::ReadError},
};

/// The unit of a file's allocated blocks, whatever the block size of its file system.
const STAT_BLOCK_BYTES: u64 = 512;

/// Disk usage in bytes. The fields add up to the size of the files.
#[derive(Clone, Debug, Default)]
pub struct DiskContents {
    /// Records that have a value, which may have expired.
    pub data: u64,
    /// Records without a value. They count as data while the store recounts them after an upgrade.
    pub tombstones: u64,
    /// The indexes of key groups, buckets and expiry times, the Merkle trees, the other tables that describe
    /// records, and the records of transactions.
    pub indexes: u64,
    /// The logs of change feeds.
    pub logs: u64,
    pub hints: u64,
    pub journals: u64,
    /// The file that reserves space for deletes on a full disk.
    pub ballast: u64,
    /// Free and partly filled pages, and reserved space.
    pub unused: u64,
    /// Usage per bucket. It shows no data while the store recomputes bucket sizes after an upgrade.
    pub buckets: BTreeMap<String, BucketContents>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct BucketContents {
    pub data: u64,
    pub tombstones: u64,
    pub log: u64,
    /// Retention time of the bucket's change log.
    pub feed_ms: u64,
}

impl Store {
    /// Returns the breakdown. May block. A shard that can't be read counts as unused space.
    pub fn disk_contents(&self) -> DiskContents {
        let mut contents = DiskContents::default();
        for shard in self.shards() {
            if let Err(error) = contents.add(shard) {
                tracing::debug!(%error, shard = shard.number, "can't measure the contents of a shard");
            }
        }
        contents.hints = self.hints().backlog().iter().map(|(_, usage)| usage.bytes).sum();
        let data = self.directory.data();
        let journals: u64 = children(&data).map(|folder| occupied_bytes(&folder.join(commit_log::FOLDER))).sum();
        let stored = contents.data + contents.tombstones + contents.indexes + contents.logs + contents.hints;
        let pending: u64 = self.shards().map(|shard| shard.tables.overlays.bytes()).sum();
        let rest = occupied_bytes(&data).saturating_sub(stored);
        contents.journals = journals.saturating_sub(pending).min(rest);
        contents.unused = rest - contents.journals;
        contents.ballast = occupied_bytes(&self.directory.root.join(BALLAST_FILE));
        contents
    }
}

impl DiskContents {
    fn add(&mut self, shard: &Shard) -> Result<(), ReadError> {
        let mut logs = 0;
        for (name, head) in shard.feed_logs.heads.read().iter() {
            let bucket = self.buckets.entry(String::from_utf8_lossy(name).into_owned()).or_default();
            (bucket.log, bucket.feed_ms) = (bucket.log + head.bytes, head.retention_ms);
            logs += head.bytes;
        }
        self.logs += logs;

        let (names, _) = shard.counted_buckets()?;
        let size = |name: &[u8]| {
            let bytes = shard.bucket_bytes(&bucket_metadata_name(name)).filter(|bytes| *bytes > 0)?;
            let tombstones = shard.entry_bytes(name).map_or(0, |entries| bytes.saturating_sub(entries));
            Some((String::from_utf8_lossy(name).into_owned(), bytes, tombstones))
        };
        let mut sizes: Vec<_> = names.iter().filter_map(|name| size(name)).collect();

        // Before the pages, so that a checkpoint in between hides nothing.
        let pending = shard.tables.overlays.bytes();
        let tables = shard.tables.for_reading();
        let (pages, page_bytes) = (Pages::mapped(&*tables)?, tables.mapping.page_bytes as u64);
        let bytes_of = |tables: &[&str]| -> Result<u64, ReadError> {
            tables.iter().map(|name| Ok(pages.table(name)?.pages * page_bytes)).sum()
        };
        // The logs share a table with the indexes.
        let outline = pages.outline(TREES)?;
        let of_logs = outline.iter().filter(|key| key[..] >= [FEEDS][..] && key[..] < EXPIRY[..]).count() as u64;
        let stored_logs = bytes_of(&[TREES])? / outline.len() as u64 * of_logs;
        let pending_logs = logs.saturating_sub(stored_logs).min(pending);
        let others = bytes_of(&[TREES, CHANGES, PARTITIONS, METADATA])?;
        self.indexes += others.saturating_sub(stored_logs.max(logs - pending_logs));

        let records = bytes_of(&[RECORDS, BLOCKS])? + (pending - pending_logs);
        if sizes.is_empty() && shard.forest.read().records() > 0 {
            self.data += records;
        }
        for (name, bytes, _) in &mut sizes {
            let usage = dictionaries::usage(&pages, name);
            *bytes = bytes.saturating_sub(usage.plain_bytes.saturating_sub(usage.stored_bytes));
        }
        // Short records are packed, and so take less than their size.
        let density = (records as f64 / sizes.iter().map(|(_, bytes, _)| bytes).sum::<u64>().max(1) as f64).min(1.0);
        for (name, bytes, tombstones) in sizes {
            let [bytes, tombstones] = [bytes, tombstones.min(bytes)].map(|bytes| (bytes as f64 * density) as u64);
            if name == RECORDS_BUCKET {
                self.indexes += bytes;
                continue;
            }
            let bucket = self.buckets.entry(name).or_default();
            (bucket.data, bucket.tombstones) = (bucket.data + bytes - tombstones, bucket.tombstones + tombstones);
            (self.data, self.tombstones) = (self.data + bytes - tombstones, self.tombstones + tombstones);
        }
        Ok(())
    }
}

/// The disk space of a file, or of everything in a directory. What is deleted meanwhile counts as nothing.
fn occupied_bytes(path: &Path) -> u64 {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => children(path).map(|child| occupied_bytes(&child)).sum(),
        Ok(metadata) => metadata.blocks() * STAT_BLOCK_BYTES,
        Err(_) => 0,
    }
}

fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}
