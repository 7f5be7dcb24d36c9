//! Implements [`dynamo::replica::Rows`], the protocol's storage interface for records and partition metadata, on a
//! shard's tables, and collects the changes of one group commit.

use std::{
    collections::VecDeque,
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use dynamo::{
    ident::StoreKey,
    index::{Catalog, upkeep::Leftover},
    merkle::{Change, MerkleTree},
    peer::TreePath,
    replica::{PartitionRow, RecordOutline, RowError, Rows, SplitCounts},
};

use super::{
    bucket_sizes::{BucketSizes, StoredSize, UNKNOWN, bucket_metadata_name, entries_metadata_name},
    index_updates,
    state::{CommitEffects, Shard},
};
use crate::{
    error::StorageErrorKind,
    expiry::index::ExpiryEdit,
    feed::{Appender, LogEdit},
    format::changeset::Changeset,
    index::entries::RecordChange,
    lmdb::{
        metadata::encode_metadata,
        packing::records_up_to,
        schema::{METADATA, METADATA_CLOSED, PARTITIONS, RECORDS, TREES, node_key, partition_key},
        tables::Tables,
    },
    merkle::{
        change_log,
        forest::{Checkpoint, FIRST_POSITION, Forest, PartitionId},
    },
    wal::{edit::Edit, read_view::ReadError},
};

/// Merkle tree nodes are written to disk after this many changes. Storing several at once is cheaper, because
/// neighbouring nodes share pages.
pub(super) const CHECKPOINT_CHANGES: u64 = 2_048;

/// Number of tree nodes written each time: one page for every 128 changes, under 1% of the pages that those changes
/// wrote.
pub(super) const CHECKPOINT_NODES: usize = 16;

/// Maximum size of a replaced record that is kept in memory until the end of its group commit.
const KEPT_BYTES_MAX: usize = 1 << 10;

/// Why a partition's metadata row or a record can't be read. The pending changes must be discarded.
#[derive(Debug, thiserror::Error)]
pub(super) enum RowsError {
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A partition's row is damaged.
    #[error("the row of partition {prefix:#x}/{bits} can't be used: {error:?}")]
    Row { prefix: u32, bits: u8, error: RowError },
}

impl RowsError {
    /// Returns the error's category, which determines how the store reacts.
    pub(super) fn kind(&self) -> StorageErrorKind {
        match self {
            Self::Read(error) => error.kind(),
            Self::Row { .. } => StorageErrorKind::Damage,
        }
    }
}

pub(super) struct ShardRows<'e> {
    shard: &'e Shard,
    edit: Edit<'e, Tables>,
    /// The rows that were written.
    changed: Vec<PartitionRow>,
    /// Changes to the hash trees, in order.
    changes: Vec<Change>,
    /// The tree nodes to store.
    checkpoint: Checkpoint,
    /// The partitions whose rows were deleted.
    dropped: Vec<PartitionId>,
    /// The trees of new partitions.
    created: Vec<(PartitionId, MerkleTree)>,
    /// Whoever changes records sets and commits this.
    pub(super) expiry: Option<ExpiryEdit>,
    /// The changes that the indexes lack, and those that rankings will need.
    unindexed: Vec<RecordChange>,
    records: Vec<RecordChange>,
    /// The secondary indexes that the shard may have.
    secondary: Arc<Catalog>,
    leftovers: Vec<Leftover>,
    /// By how much buckets grow.
    sizes: BucketSizes,
    /// Like `sizes`, but only for the records that a running recount has already covered.
    recounted: BucketSizes,
    counted: Option<StoreKey>,
    /// What was read last: an operation reads a record before it replaces it.
    read: Option<(StoreKey, Option<Bytes>)>,
    is_read_verified: bool,
    /// Cached records that are about to be read, in the order in which that is expected.
    fetched: VecDeque<(StoreKey, Bytes)>,
    /// The keys of the others, until a lookup waits for the disk and has them prefetched.
    uncached: Vec<StoreKey>,
    feed: Option<Appender<'e>>,
}

impl<'e> ShardRows<'e> {
    pub(super) fn begin(shard: &'e Shard) -> heed::Result<Self> {
        Ok(Self {
            shard,
            edit: Edit::begin(&shard.tables)?,
            changed: Vec::new(),
            changes: Vec::new(),
            checkpoint: Checkpoint::default(),
            dropped: Vec::new(),
            created: Vec::new(),
            expiry: None,
            unindexed: Vec::new(),
            records: Vec::new(),
            secondary: Arc::clone(&shard.indexes.maintained.lock()),
            leftovers: Vec::new(),
            sizes: BucketSizes::default(),
            recounted: BucketSizes::default(),
            counted: None,
            read: None,
            is_read_verified: false,
            fetched: VecDeque::new(),
            uncached: Vec::new(),
            feed: shard.feed_logs.appender(),
        })
    }

    /// Prepares for writes of records that will be read in this order, which is that of the first bits of their keys.
    pub(super) fn prefetch(&mut self, keys: &[StoreKey]) {
        self.changes.reserve(keys.len());
        self.changed.reserve(keys.len());
        self.fetched = self.shard.tables.overlays.prefetch(keys).into();
        let mut cached = self.fetched.iter().map(|(key, _)| key).peekable();
        self.uncached = keys.iter().filter(|key| cached.next_if_eq(key).is_none()).copied().collect();
    }

    /// The committed record of a key that is not cached.
    fn look_up(&mut self, key: &StoreKey) -> Result<Option<Bytes>, ReadError> {
        let Shard { prefetcher, tables, .. } = self.shard;
        let (record, has_waited) = prefetcher.waits.observe(|| self.edit.get(RECORDS, &key.0));
        if has_waited {
            let later = self.uncached.drain(..).filter(|later| later.first_bits() > key.first_bits());
            prefetcher.fetch_ahead(later.map(|later| (tables.clone(), later)));
        }
        record
    }

    /// The committed record of a key, if it was fetched ahead.
    fn take_fetched(&mut self, key: &StoreKey) -> Option<Bytes> {
        while self.fetched.front()?.0.first_bits() < key.first_bits() {
            self.fetched.pop_front();
        }
        if self.fetched.front()?.0 == *key { self.fetched.pop_front().map(|(_, record)| record) } else { None }
    }

    /// Sets the last key that a recount of the buckets has reached.
    pub(super) fn count_up_to(&mut self, last: Option<StoreKey>) {
        self.counted = last;
    }

    /// Whether changes are logged for the feed from here on.
    pub(super) fn log_changes(&mut self, is_logged: bool) {
        if let Some(feed) = &mut self.feed {
            feed.is_paused = !is_logged;
        }
    }

    /// What the feed's logs gain. To be called after the rows were written.
    pub(super) fn take_logged(&mut self, run: u64) -> LogEdit {
        let Some(feed) = self.feed.take() else { return LogEdit::default() };
        feed.finish(run, self.changed.iter().map(|row| row.view.hi).max().unwrap_or(0))
    }

    /// By how much the part of the buckets has grown that a recount has reached.
    pub(super) fn take_recounted(&mut self) -> BucketSizes {
        std::mem::take(&mut self.recounted)
    }

    /// The shard's position after these changes.
    pub(super) fn position_after(&self, forest: &Forest) -> u64 {
        forest.position() + self.changes.len() as u64
    }

    /// Appends the changes to the log. After every [`CHECKPOINT_CHANGES`] changes it also stores copies of the tree
    /// nodes that have been outdated the longest. So the log does not grow much longer than the trees.
    pub(super) fn append_changes(&mut self, forest: &Forest, nodes_max: usize) -> Result<(), ReadError> {
        let before = forest.position();
        change_log::append(&mut self.edit, before, &self.changes);
        let after = before + self.changes.len() as u64;
        let times = usize::try_from(after / CHECKPOINT_CHANGES - before / CHECKPOINT_CHANGES).unwrap_or(1);
        if times > 0 { self.store_nodes(forest, times * nodes_max) } else { Ok(()) }
    }

    /// Stores copies of outdated nodes, and deletes from the log what is no longer needed.
    pub(super) fn store_nodes(&mut self, forest: &Forest, nodes_max: usize) -> Result<(), ReadError> {
        self.checkpoint = forest.checkpoint(nodes_max);
        for (range, node) in &self.checkpoint.nodes {
            self.edit.put(TREES, &node_key(range), Bytes::copy_from_slice(node));
        }
        self.checkpoint.log_start =
            change_log::drop_before(&mut self.edit, forest.log_start(), self.checkpoint.needed)?;
        Ok(())
    }

    /// Records that the shard was closed at a position.
    pub(super) fn put_closed(&mut self, position: u64) {
        self.put_metadata(METADATA_CLOSED, encode_metadata(METADATA_CLOSED, &position.to_le_bytes()));
    }

    pub(super) fn metadata_entry(&self, name: &str) -> Result<Option<Bytes>, ReadError> {
        self.edit.get(METADATA, name.as_bytes())
    }

    pub(super) fn put_metadata(&mut self, name: &str, metadata_entry: Vec<u8>) {
        self.edit.put(METADATA, name.as_bytes(), metadata_entry);
    }

    /// To be called after the last change of a record.
    pub(super) fn update_indexes(&mut self) -> Result<(), RowsError> {
        index_updates::update(self.shard, &mut self.edit, &self.unindexed, &self.secondary, &mut self.leftovers)?;
        self.shard.rankings.retain_ranked(&mut self.unindexed);
        self.records.append(&mut self.unindexed);
        Ok(())
    }

    /// Notes the difference between a record and what replaces it.
    fn note_change(&mut self, key: &StoreKey, after: Option<&Bytes>) -> Result<(), RowsError> {
        let before = match self.read.take() {
            Some((read, record)) if read == *key => record,
            Some(_) | None => self.record(key)?,
        };
        self.sizes.replace(before.as_deref(), after.map(|after| &after[..]));
        if self.counted.is_some_and(|last| *key <= last) {
            self.recounted.replace(before.as_deref(), after.map(|after| &after[..]));
        }
        if let Some(feed) = &mut self.feed {
            feed.note(key, before.as_deref(), after.map(|after| &after[..]));
        }
        if let Some(expiry) = &mut self.expiry {
            expiry.replace(*key, before.as_deref(), after.map(|after| &after[..]));
        }
        if RecordChange::matters(before.as_ref(), after, &self.secondary) {
            let is_long = before.as_ref().is_some_and(|before| before.len() > KEPT_BYTES_MAX);
            self.unindexed.push(RecordChange { key: *key, before, after: after.cloned() });
            if is_long {
                self.update_indexes()?;
            }
        }
        self.read = None;
        Ok(())
    }

    /// What is to be committed to the tables, and what that changes for readers.
    pub(super) fn finish(self) -> (Changeset, CommitEffects) {
        let Self { edit, changed: rows, changes, checkpoint, dropped, created, records, leftovers, .. } = self;
        (edit.finish(), CommitEffects { rows, changes, checkpoint, dropped, created, records, leftovers })
    }

    /// Calls `visit` for the records from one key to another, up to `most` of them.
    fn visit(
        &self,
        first: &StoreKey,
        last: &StoreKey,
        most: usize,
        mut visit: impl FnMut(StoreKey, &[u8]),
    ) -> Result<(), RowsError> {
        let mut left = most;
        let visit = |key, record: &[u8]| {
            if left == 0 {
                return ControlFlow::Break(());
            }
            left -= 1;
            visit(key, record);
            ControlFlow::Continue(())
        };
        Ok(records_up_to(*last, |visit| self.edit.walk(RECORDS, &first.0, visit), visit)?)
    }

    /// Stores what buckets take after the changes, as of a position, in those of the sums that are current.
    pub(super) fn put_bucket_sizes(&mut self, position: u64) -> Result<(), ReadError> {
        // One kind of sum after the other, so that the changeset gets their names in order and need not sort them.
        let BucketSizes(sizes) = std::mem::take(&mut self.sizes);
        if self.shard.has_bucket_sizes.load(Ordering::Relaxed) {
            for (bucket, change) in &sizes {
                self.add_to_sum(&bucket_metadata_name(bucket), change.bytes, position)?;
            }
        }
        if self.shard.has_entry_sizes.load(Ordering::Relaxed) {
            for (bucket, change) in &sizes {
                self.add_to_sum(&entries_metadata_name(bucket), change.entry_bytes, position)?;
            }
        }
        Ok(())
    }

    fn add_to_sum(&mut self, name: &str, change: i64, position: u64) -> Result<(), ReadError> {
        let unknown = StoredSize { bytes: 0, position: UNKNOWN };
        let before = self
            .metadata_entry(name)?
            .map(|metadata_entry| StoredSize::decode(name, &metadata_entry).unwrap_or(unknown));
        let bytes = before.map_or(0, |before| before.bytes).saturating_add_signed(change);
        let is_unknown = before.is_some_and(|before| before.position == UNKNOWN);
        let position = if is_unknown { UNKNOWN } else { position };
        self.put_metadata(name, StoredSize { bytes, position }.encode(name));
        Ok(())
    }
}

impl Rows for ShardRows<'_> {
    type Error = RowsError;

    fn record(&mut self, key: &StoreKey) -> Result<Option<Bytes>, RowsError> {
        let in_memory = self.edit.changed(RECORDS, &key.0).cloned().or_else(|| self.take_fetched(key).map(Some));
        self.is_read_verified = in_memory.is_some();
        let record = in_memory.map_or_else(|| self.look_up(key), Ok)?;
        self.read = Some((*key, record.clone()));
        Ok(record)
    }

    fn is_verified(&self) -> bool {
        self.is_read_verified
    }

    fn put_record(&mut self, key: &StoreKey, record: Bytes) -> Result<(), RowsError> {
        self.note_change(key, Some(&record))?;
        self.edit.put(RECORDS, &key.0, record);
        Ok(())
    }

    fn remove_record(&mut self, key: &StoreKey) -> Result<(), RowsError> {
        self.note_change(key, None)?;
        self.edit.delete(RECORDS, &key.0);
        Ok(())
    }

    fn changed(&mut self, key: &StoreKey, before: Option<u128>, after: Option<u128>) -> Result<(), RowsError> {
        self.changes.push(Change::of(key, before, after));
        Ok(())
    }

    fn replaced_unknown(&mut self, key: &StoreKey, after: Option<u128>) -> Result<(), RowsError> {
        self.changes.push(Change::of_unknown(key, after));
        Ok(())
    }

    fn partition(&mut self, prefix: u32, bits: u8) -> Result<Option<PartitionRow>, RowsError> {
        let Some(row) = self.edit.get(PARTITIONS, &partition_key(prefix, bits))? else { return Ok(None) };
        PartitionRow::decode(prefix, bits, &row).map(Some).map_err(|error| RowsError::Row { prefix, bits, error })
    }

    fn put_partition(&mut self, row: &PartitionRow) -> Result<(), RowsError> {
        self.edit.put(PARTITIONS, &partition_key(row.view.prefix, row.view.bits), row.encode());
        self.changed.push(*row);
        Ok(())
    }

    fn listed(&mut self, first: &StoreKey, last: &StoreKey, most: usize) -> Result<Vec<RecordOutline>, RowsError> {
        self.shard.drop_cursors.next_records(first, most, |from| {
            let mut listed = Vec::new();
            self.visit(from, last, most, |key, record| listed.push(RecordOutline::verified(key, record)))?;
            Ok(listed)
        })
    }

    fn create_tree(&mut self, prefix: u32, bits: u8) -> Result<SplitCounts, RowsError> {
        let range = TreePath::of_partition(prefix, bits);
        let (mut planted, mut tree) = (SplitCounts::default(), MerkleTree::new(prefix, bits));
        self.visit(&range.first_key(), &range.last_key(), usize::MAX, |key, record| {
            let listed = RecordOutline::outlined(key, record);
            planted.add(&listed);
            tree.apply(&Change::planted(&listed), FIRST_POSITION, &mut |_| {});
        })?;
        self.created.push(((bits, prefix), tree));
        Ok(planted)
    }

    fn drop_partition(&mut self, prefix: u32, bits: u8) -> Result<(), RowsError> {
        self.edit.delete(PARTITIONS, &partition_key(prefix, bits));
        // The stored copies of its tree, too: the trees of its children have other ranges.
        let range = TreePath::of_partition(prefix, bits);
        let [first, last] = [range.first_key(), range.last_key()].map(|key| TreePath::around(&key, 64).prefix);
        for bits in (range.bits..=64).step_by(8) {
            let [first, last] = [first, last].map(|prefix| node_key(&TreePath { prefix, bits }));
            self.edit.delete_range(TREES, &first, &last)?;
        }
        self.dropped.push((bits, prefix));
        Ok(())
    }
}
