//! The state that a shard's writer thread shares with its readers. A shard holds the store keys (key hashes) whose
//! leading bits equal its number.

use std::{
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use dynamo::{
    index::upkeep::Leftover,
    layout::View,
    merkle::{Change, MerkleTree},
    replica::{PartitionRow, WriteOperation},
};
use parking_lot::{Mutex, RwLock};

use super::{drop_cursors::DropCursors, view_feed::ViewFeeds};
use crate::{
    disk::health::{DAMAGE_MARKER, SharedHealth},
    error::{OpenError, PageError, StorageErrorKind},
    expiry::index::ExpiryIndex,
    feed::FeedLogs,
    format::{
        changeset::Changeset,
        partitioning::{PartitionRows, partition_id},
    },
    group_commit::{latency::CommitLatency, queue::Queue},
    index::{entries::RecordChange, jobs::Indexes, ranking::Rankings},
    lmdb::{
        packing,
        schema::{PARTITIONS, parse_partition_key},
        space::{Pressure, SpaceGauge},
        tables::Tables,
    },
    merkle::{
        forest::{Checkpoint, Forest, PartitionId},
        recovery::{RecoveredTrees, recover_trees},
    },
    recent_writes::RecentWrites,
    wal::{
        overlay::Overlays,
        prefetch::Prefetcher,
        read_view::ReadError,
        shared_tables::{SharedTables, has_failed},
    },
};

/// Maximum wait for a commit to be *published*, that is, applied to the in-memory state that readers see.
const PUBLICATION_MAX: Duration = Duration::from_millis(100);

/// How often a thread that waits for publication polls.
const PUBLICATION_POLL_INTERVAL: Duration = Duration::from_micros(100);

pub(crate) struct Shard {
    pub(crate) number: u8,
    pub(crate) tables: Arc<SharedTables<Tables>>,
    pub(crate) queue: Queue<WriteOperation>,
    pub(crate) health: SharedHealth,
    pub(crate) gauges: Gauges,
    pub(crate) expiry: ExpiryIndex,
    pub(crate) indexes: Indexes,
    pub(crate) feed_logs: FeedLogs,
    pub(crate) rankings: Arc<Rankings>,
    pub(crate) prefetcher: Arc<Prefetcher>,
    pub(super) drop_cursors: DropCursors,
    /// The committed partition metadata. Record counts and transfer progress are not kept up to date here. Readers
    /// check a partition's view (its active owner sets) after they have fetched their data, so it must not lag behind
    /// acknowledged writes: the writer updates it between a commit and its acknowledgement.
    pub(crate) views: RwLock<PartitionRows>,
    /// Receive the views that change.
    feeds: Arc<ViewFeeds>,
    pub(crate) recent: Arc<RecentWrites>,
    /// As of the last commit that was acknowledged, or a later one. Only the writer changes it.
    pub(crate) forest: RwLock<Forest>,
    /// The forest's position, readable without its lock.
    position: AtomicU64,
    /// Odd from the beginning of a commit until it is published.
    commits: AtomicU64,
    /// Whether it is known what each bucket takes ([`super::bucket_sizes`]).
    pub(crate) has_bucket_sizes: AtomicBool,
    /// Whether each bucket's size excluding tombstones is known.
    pub(crate) has_entry_sizes: AtomicBool,
    /// Whether the shard was closed properly before it was opened.
    pub(crate) was_clean: bool,
    /// See [`dynamo::replica::Replica::set_writer_salt`].
    pub(crate) writer_salt: AtomicU64,
}

/// What a commit has changed.
#[derive(Debug, Default)]
pub(crate) struct CommitEffects {
    pub(crate) rows: Vec<PartitionRow>,
    /// Changes of the hash trees.
    pub(crate) changes: Vec<Change>,
    /// The tree nodes that it stored.
    pub(crate) checkpoint: Checkpoint,
    /// The partitions whose rows it deleted.
    pub(crate) dropped: Vec<PartitionId>,
    /// The trees of new partitions.
    pub(crate) created: Vec<(PartitionId, MerkleTree)>,
    /// The changes that rankings need.
    pub(crate) records: Vec<RecordChange>,
    /// The entries of strong keys that it has kept, although their records no longer need them.
    pub(crate) leftovers: Vec<Leftover>,
}

/// Measurements of a shard's writer.
#[derive(Debug, Default)]
pub(crate) struct Gauges {
    pub(crate) commits: AtomicU64,
    pub(crate) writes: AtomicU64,
    pub(crate) commit_us: AtomicU64,
    pub(crate) commit_latency: CommitLatency,
    pub(crate) space: Mutex<SpaceGauge>,
}

impl Gauges {
    pub(crate) fn pressure(&self) -> Pressure {
        self.space.lock().usage.pressure()
    }
}

/// A running commit.
pub(crate) struct CommitGuard<'s> {
    shard: &'s Shard,
}

impl Drop for CommitGuard<'_> {
    fn drop(&mut self) {
        self.shard.commits.fetch_add(1, Ordering::AcqRel);
    }
}

impl Shard {
    /// Reads the rows of a shard that was just opened, and restores its hash trees. An unreadable row means that an
    /// unknown part of the data is lost, so opening fails. If there are more or fewer records than the rows count, the
    /// shard counts as damaged and is only read. So it does with `damage`. `unstored` becomes the overlay.
    pub(crate) fn new(
        number: u8,
        tables: Tables,
        (damage, unstored): (Option<String>, Changeset),
        cache_bytes: u64,
        feeds: Arc<ViewFeeds>,
        recent: Arc<RecentWrites>,
        (rankings, prefetcher): (Arc<Rankings>, Arc<Prefetcher>),
    ) -> Result<Self, OpenError> {
        let health = SharedHealth::with_marker(tables.env.path().join(DAMAGE_MARKER));
        let tables = Arc::new(SharedTables::with(tables, Overlays::with_cache(cache_bytes)));
        // Otherwise the writer compares the counts after its first checkpoint.
        let can_count = unstored.is_empty();
        tables.overlays.restore(unstored);
        let (rows, found) = read_rows(&tables)?;
        let expected = rows.values().map(|row| row.records).sum::<u64>();
        if let Some(what) = damage {
            health.damaged(shard_name(number), what);
        } else if can_count && expected != found {
            health.damaged(
                shard_name(number),
                format!("the partition metadata counts {expected} records, but the table has {found}"),
            );
        }
        let RecoveredTrees { forest, is_clean, damage } = recover_trees(&tables, &rows)?;
        if let Some(what) = damage {
            health.damaged(shard_name(number), what);
        }
        let expiry = ExpiryIndex::open(&tables, forest.position());
        let feed_logs = FeedLogs::default();
        if let Err(error) = tables.view().map_err(Into::into).and_then(|view| feed_logs.load(&view)) {
            health.damaged(shard_name(number), error.to_string());
        }
        Ok(Self {
            number,
            tables,
            queue: Queue::default(),
            health,
            gauges: Gauges::default(),
            expiry,
            indexes: Indexes::default(),
            feed_logs,
            drop_cursors: DropCursors::default(),
            rankings,
            prefetcher,
            views: RwLock::new(rows),
            feeds,
            recent,
            position: AtomicU64::new(forest.position()),
            forest: RwLock::new(forest),
            commits: AtomicU64::new(0),
            has_bucket_sizes: AtomicBool::new(false),
            has_entry_sizes: AtomicBool::new(false),
            was_clean: is_clean,
            writer_salt: AtomicU64::new(0),
        })
    }

    /// The number of the last change of a record.
    pub(crate) fn position(&self) -> u64 {
        self.position.load(Ordering::Acquire)
    }

    /// To be held from before a commit until it is published.
    pub(crate) fn committing(&self) -> CommitGuard<'_> {
        self.commits.fetch_add(1, Ordering::AcqRel);
        CommitGuard { shard: self }
    }

    pub(crate) fn running_commit(&self) -> Option<u64> {
        Some(self.commits.load(Ordering::Acquire)).filter(|commits| commits % 2 == 1)
    }

    /// Waits until all commits that began before this call are published. Returns `false` if that takes too long.
    pub(crate) fn wait_published(&self) -> bool {
        let began = self.commits.load(Ordering::Acquire);
        let waited = Instant::now();
        while began % 2 == 1 && self.commits.load(Ordering::Acquire) == began {
            if waited.elapsed() > PUBLICATION_MAX {
                return false;
            }
            thread::sleep(PUBLICATION_POLL_INTERVAL);
        }
        true
    }

    /// Shows readers what a commit has changed. To be called before the commit is acknowledged.
    pub(crate) fn publish(&self, committed: &CommitEffects) {
        self.rankings.update(&committed.records);
        committed.leftovers.iter().for_each(|leftover| self.indexes.leftovers.lock().leave(leftover.clone()));
        let is_news = !committed.dropped.is_empty() || {
            let known = self.views.read();
            let differs =
                |row: &PartitionRow| known.get(&partition_id(&row.view)).is_none_or(|known| known.is_news(row));
            committed.rows.iter().any(differs)
        };
        let mut forest = self.forest.write();
        forest.stored(&committed.checkpoint);
        if is_news {
            committed.dropped.iter().for_each(|partition| forest.remove_tree(*partition));
            committed.created.iter().for_each(|(partition, tree)| forest.insert_tree(*partition, tree.clone()));
            committed.rows.iter().for_each(|row| forest.ensure_tree(partition_id(&row.view)));
        }
        forest.apply(&committed.changes);
        self.position.store(forest.position(), Ordering::Release);
        drop(forest);
        if is_news {
            let mut known = self.views.write();
            let differs =
                |row: &&PartitionRow| known.get(&partition_id(&row.view)).is_none_or(|known| known.view != row.view);
            let changed: Vec<View> = committed.rows.iter().filter(differs).map(|row| row.view).collect();
            for partition in &committed.dropped {
                known.remove(partition);
            }
            known.extend(committed.rows.iter().map(|row| (partition_id(&row.view), *row)));
            drop(known);
            self.feeds.publish(&changed);
        }
    }

    /// Classifies an error of a read, and records damage.
    pub(crate) fn record_error(&self, error: &heed::Error) -> StorageErrorKind {
        let kind = StorageErrorKind::of(error);
        if kind == StorageErrorKind::Damage {
            self.damaged(format!("LMDB: {error}"));
        }
        kind
    }

    /// Records the error if it shows damage, and returns its description.
    pub(crate) fn note_read_error(&self, error: &ReadError) -> String {
        if error.kind() == StorageErrorKind::Damage { self.damaged(error.to_string()) } else { error.to_string() }
    }

    /// Records damage, and returns its description.
    pub(crate) fn damaged(&self, what: impl Into<String>) -> String {
        let what = what.into();
        // For a moment after a failed commit LMDB refuses readers. That is no damage.
        if !has_failed(&self.tables.for_reading().env) {
            self.health.damaged(shard_name(self.number), &*what);
        }
        what
    }
}

/// The name of a shard in the log.
pub(crate) fn shard_name(number: u8) -> String {
    format!("shard {number}")
}

/// The rows of a shard, and the number of records according to its table.
fn read_rows(tables: &SharedTables<Tables>) -> Result<(PartitionRows, u64), OpenError> {
    let current = tables.current();
    let path = current.env.path();
    let damaged = |detail: String| OpenError::Damaged { path: path.to_owned(), detail };
    let pages = tables.pages().map_err(OpenError::engine(path, "begin a transaction"))?;
    let by_page = |error: PageError| damaged(error.to_string());
    let mut rows = Ok(PartitionRows::default());
    let visit = &mut |key: &[u8], row: &[u8]| {
        let Some((prefix, bits)) = parse_partition_key(key) else {
            rows = Err(damaged("a partition's row has a malformed key".to_owned()));
            return ControlFlow::Break(());
        };
        match (PartitionRow::decode(prefix, bits, row), &mut rows) {
            (Ok(row), Ok(rows)) => drop(rows.insert((bits, prefix), row)),
            (Err(error), _) => {
                rows = Err(damaged(format!("the row of partition {prefix:#x}/{bits}: {error:?}")));
                return ControlFlow::Break(());
            }
            (Ok(_), Err(_)) => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    };
    pages.walk_all(PARTITIONS, visit).map_err(by_page)?;
    let rows = rows?;
    let stored = tables.stored_pages().map_err(OpenError::engine(path, "begin a transaction"))?;
    let records = packing::records(&stored).map_err(by_page)?;
    Ok((rows, records))
}
