//! Salvages a damaged shard when the store is opened, by copying its records into a new file. Most page corruption
//! makes records unreachable without destroying them, and each record contains its own key and checksum.
//!
//! The copy replaces the file only if it is provably complete: every partition must have the record count and the
//! 128-bit sum of digests that its metadata row specifies. Free pages are not read, so no record is an outdated copy.
//! Nothing is therefore lost, not even a Paxos promise for a strong key, and no other node is needed. If the copy is
//! incomplete, the file is left unchanged, and the shard stays damaged.

use std::{error::Error, fs, io, ops::ControlFlow, path::Path};

use bytes::Bytes;
use dynamo::{ident::StoreKey, record};
use journal::Position;

use super::full::verify_partition;
use crate::{
    disk::filesystem,
    error::PageError,
    format::{block::Block, changeset::Changeset},
    lmdb::{
        carving::Candidate,
        dictionaries, packing,
        pages::Pages,
        schema::{CHANGES, DATA_FILE, METADATA, METADATA_IN_BLOCKS, PARTITIONS, RECORDS},
        tables::Tables,
    },
    shard::state::Shard,
    wal::commit_log,
};

/// The folder of the copy, beside the damaged file. A leftover from an interrupted attempt is replaced.
const FOLDER: &str = "salvage";

/// The copy is written in transactions of about this size.
const BATCH_BYTES: usize = 1 << 20;

/// Where to search for records.
#[derive(Clone, Copy, Debug)]
enum Source {
    /// In the tables, which is enough if other pages are damaged, such as those of the free list.
    Tables,
    /// In all pages that are not free.
    Pages,
}

/// Called for each record that verifies, with its key and digest.
type RecordVisitor<'f> = dyn FnMut(StoreKey, u128, &[u8]) + 'f;

/// Writes entries into the copy. After an error it writes nothing more.
struct Batches<'t> {
    tables: &'t Tables,
    batch: Changeset,
    written: heed::Result<()>,
}

/// Tries to repair a damaged shard whose writer has not started. Returns whether its file was replaced: then the shard
/// must be opened again.
pub(crate) fn salvage(shard: &Shard, journal_end: Position) -> bool {
    let folder = shard.tables.current().env.path().join(FOLDER);
    tracing::warn!(shard = shard.number, "salvaging the records of a damaged shard; this reads its whole file");
    let replaced = copy(shard, &folder, journal_end).and_then(|()| {
        fs::rename(folder.join(DATA_FILE), shard.tables.current().env.path().join(DATA_FILE))?;
        Ok(())
    });
    // Any leftovers are removed by the next attempt.
    let _ = fs::remove_dir_all(&folder);
    match &replaced {
        Ok(()) => {
            shard.health.unmark();
            tracing::warn!(shard = shard.number, "the damaged shard was repaired without data loss; check the disk");
        }
        Err(error) => {
            tracing::error!(shard = shard.number, %error, "the damaged shard can't be repaired; replace the node");
        }
    }
    replaced.is_ok()
}

fn copy(shard: &Shard, folder: &Path, journal_end: Position) -> Result<(), Box<dyn Error>> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        Ok(()) | Err(_) => {}
    }
    let old = shard.tables.current();
    // Free pages hold old copies. They must not be read, because a digest does not cover the promise in a record.
    let free = Pages::of(&old.env, &old.file)?.free_list();
    let pages = Pages::of(&old.env, &old.file)?.without(free.as_deref().unwrap_or_default());
    let sources: &[Source] = if free.is_ok() { &[Source::Tables, Source::Pages] } else { &[Source::Tables] };
    let source = sources.iter().copied().find(|source| is_complete(shard, &pages, *source));
    let source = source.ok_or("records are lost or unreadable")?;
    if filesystem::available_bytes(&old.file) / 2 < pages.count() * old.mapping.page_bytes as u64 {
        return Err("the repair needs free disk space of twice the file's size; free some and restart the node".into());
    }
    let new = Tables::create(folder, old.env.info().map_size as u64)?;
    new.mapping.state.begin_copy(&old.mapping.state);
    let mut batches = Batches { tables: &new, batch: Changeset::default(), written: Ok(()) };
    records(shard, &pages, source, &mut |key, _, record| batches.put(RECORDS, &key.0, record))?;
    // The hash trees are left out, and rebuilt from the records. The new blocks have their own count.
    let others = shard.tables.pages()?;
    for table in [PARTITIONS, CHANGES, METADATA] {
        others.walk(table, None, &mut |key, value| {
            if table != METADATA || key != METADATA_IN_BLOCKS.as_bytes() {
                batches.put(table, key, value);
            }
            ControlFlow::Continue(())
        })?;
    }
    batches.flush();
    batches.written?;
    // The copy includes the overlay. Replaying it would restore fragments of the indexes and logs that were left out.
    commit_log::store_part(&new, std::iter::empty(), Some(journal_end))?;
    let copied = Pages::of(&new.env, &new.file)?;
    let is_exact = shard.views.read().keys().all(|(bits, prefix)| {
        let report = verify_partition(&copied, *prefix, *bits);
        report.is_sound() && report.partitions_inexact == 0
    });
    if is_exact { Ok(()) } else { Err("the copy does not match the partition metadata".into()) }
}

/// Whether a source has the records that the rows of all partitions count together. That takes no copy.
fn is_complete(shard: &Shard, pages: &Pages<'_>, source: Source) -> bool {
    let add = |(count, sum): (u64, u128), (more, digests): (u64, u128)| (count + more, sum.wrapping_add(digests));
    let expected = shard.views.read().values().map(|row| (row.records, row.sum)).fold((0, 0), add);
    let mut found = (0, 0);
    let read = records(shard, pages, source, &mut |_, digest, _| found = add(found, (1, digest)));
    read.is_ok() && found == expected
}

/// Visits the records of a source, with the changes that only the journal has.
fn records(shard: &Shard, pages: &Pages<'_>, source: Source, found: &mut RecordVisitor<'_>) -> Result<(), PageError> {
    let journalled = shard.tables.overlays.active(Changeset::clone);
    for record in journalled.table(RECORDS).filter_map(|(_, record)| record.as_ref()) {
        recognise_record(pages, record, found);
    }
    let stored: &mut RecordVisitor<'_> = &mut |key, digest, record| {
        if journalled.get(RECORDS, &key.0).is_none() {
            found(key, digest, record);
        }
    };
    match source {
        Source::Tables => packing::walk(pages, RECORDS, None, &mut |_, record| {
            recognise_record(pages, record, stored);
            ControlFlow::Continue(())
        })
        .map(drop),
        Source::Pages => {
            pages.carve(&mut |candidate, bytes| match candidate {
                Candidate::Page => recognise_block(pages, bytes, stored),
                Candidate::Inline => recognise_record(pages, bytes, stored) || recognise_block(pages, bytes, stored),
                Candidate::Large => recognise_record(pages, bytes, stored),
            });
            Ok(())
        }
    }
}

fn recognise_block(pages: &Pages<'_>, bytes: &[u8], found: &mut RecordVisitor<'_>) -> bool {
    let Some(block) = Block::unchecked(bytes) else { return false };
    block.entries().filter(|(_, stored)| recognise_record(pages, stored, found)).count() > 0
}

/// The key is made from the names in the record, because the stored one may be damaged.
fn recognise_record(pages: &Pages<'_>, stored: &[u8], found: &mut RecordVisitor<'_>) -> bool {
    let mut buffer = Vec::new();
    let record = dictionaries::unpacked(pages, stored, &mut buffer);
    let Some(key) = record::claimed_key(record) else { return false };
    let Ok(digest) = record::verify(&key, record) else { return false };
    found(key, digest, record);
    true
}

impl Batches<'_> {
    fn put(&mut self, table: &'static str, key: &[u8], value: &[u8]) {
        self.batch.put(table, key.into(), Some(Bytes::copy_from_slice(value)));
        if self.batch.bytes() >= BATCH_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        if self.written.is_ok() {
            self.written = commit_log::store_part(self.tables, batch.entries(), None);
        }
    }
}
