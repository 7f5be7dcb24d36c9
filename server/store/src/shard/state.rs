//! A shard: the store keys whose first bits are its number. This is the state that its writer and its readers share.

use std::{
    ops::ControlFlow,
    sync::{
        Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use dynamo::{
    ident::StoreKey,
    layout::View,
    merkle::{Change, MerkleTree},
    replica::{PartitionRow, WriteOperation, find_row},
};
use rustc_hash::FxHashMap;

use super::{
    changeset::Changeset,
    commit_latency::CommitLatency,
    error::{OpenError, StorageErrorKind},
    feed::ViewFeeds,
    forest::{Checkpoint, Forest, PartitionId},
    health::SharedHealth,
    overlay::Overlays,
    packing,
    pages::PageError,
    queue::Queue,
    readable::{Readable, has_failed},
    recent_writes::RecentWrites,
    replay::{Replayed, replay},
    space::Pressure,
    tables::{PARTITIONS, Tables, parse_partition_key},
};

/// The longest time to wait for the publication of a commit.
const PUBLICATION_MAX: Duration = Duration::from_millis(100);

/// How often a waiting thread checks for it.
const PUBLICATION_LOOK: Duration = Duration::from_micros(100);

/// The file beside a shard's tables that says that damage was found in them.
const DAMAGE_MARKER: &str = "DAMAGED";

/// The rows of partitions, by bits and prefix.
pub(super) type PartitionRows = FxHashMap<(u8, u32), PartitionRow>;

pub(super) struct Shard {
    pub(super) number: u8,
    pub(super) tables: Arc<Readable<Tables>>,
    pub(super) queue: Queue<WriteOperation>,
    pub(super) health: SharedHealth,
    pub(super) gauges: Gauges,
    /// The committed rows. Their record counts and the position of a first copy are not kept up to date here. Readers
    /// compare the view after they have fetched their data, so it must not be older than what is acknowledged: the
    /// writer updates it between a commit and its acknowledgement.
    views: RwLock<PartitionRows>,
    /// Receive the views that change.
    feeds: Arc<ViewFeeds>,
    pub(super) recent: Arc<RecentWrites>,
    /// As of the last commit that was acknowledged, or a later one.
    forest: RwLock<Forest>,
    /// The forest's position, readable without its lock.
    position: AtomicU64,
    /// Odd from the beginning of a commit until it is published.
    commits: AtomicU64,
    /// Whether it is known what each bucket takes ([`super::bucket_sizes`]).
    pub(super) has_bucket_sizes: AtomicBool,
    /// Whether the shard was closed properly before it was opened.
    pub(super) was_clean: bool,
}

/// What a commit has changed.
#[derive(Debug, Default)]
pub(super) struct Committed {
    pub(super) rows: Vec<PartitionRow>,
    /// Changes of the hash trees.
    pub(super) changes: Vec<Change>,
    /// The tree nodes that it stored.
    pub(super) checkpoint: Checkpoint,
    /// The partitions whose rows it deleted.
    pub(super) dropped: Vec<PartitionId>,
    /// The trees of new partitions.
    pub(super) created: Vec<(PartitionId, MerkleTree)>,
}

/// Measurements of a shard's writer.
#[derive(Debug, Default)]
pub(super) struct Gauges {
    pub(super) commits: AtomicU64,
    pub(super) writes: AtomicU64,
    pub(super) commit_us: AtomicU64,
    pub(super) commit_latency: CommitLatency,
    pub(super) live_bytes: AtomicU64,
    pub(super) capacity_bytes: AtomicU64,
    pressure: AtomicU64,
}

impl Gauges {
    pub(super) fn set_pressure(&self, pressure: Pressure) {
        self.pressure.store(pressure as u64, Ordering::Relaxed);
    }

    pub(super) fn pressure(&self) -> Pressure {
        match self.pressure.load(Ordering::Relaxed) {
            0 => Pressure::Free,
            1 => Pressure::Soft,
            _ => Pressure::Hard,
        }
    }
}

/// A running commit.
pub(super) struct Committing<'s> {
    shard: &'s Shard,
}

impl Drop for Committing<'_> {
    fn drop(&mut self) {
        self.shard.commits.fetch_add(1, Ordering::AcqRel);
    }
}

impl Shard {
    /// Reads the rows of a shard that was just opened, and restores its hash trees. An unreadable row means that an
    /// unknown part of the data is lost, so opening fails. If there are more or fewer records than the rows say, the
    /// shard counts as damaged and is only read. So it does with `damage`, which has kept `unstored` out of the tables.
    pub(super) fn new(
        number: u8,
        tables: Tables,
        (damage, unstored): (Option<String>, Changeset),
        cache_bytes: u64,
        feeds: Arc<ViewFeeds>,
        recent: Arc<RecentWrites>,
    ) -> Result<Self, OpenError> {
        let health = SharedHealth::with_marker(tables.env.path().join(DAMAGE_MARKER));
        let tables = Arc::new(Readable::with(tables, Overlays::with_cache(cache_bytes)));
        tables.overlays.add(unstored);
        let (rows, found) = read_rows(&tables)?;
        let expected = rows.values().map(|row| row.records).sum::<u64>();
        if let Some(what) = damage {
            health.damaged(name(number), what);
        } else if expected != found {
            health.damaged(name(number), format!("the partitions say {expected} records, the table says {found}"));
        }
        let Replayed { forest, is_clean, damage } = replay(&tables, &rows)?;
        if let Some(what) = damage {
            health.damaged(name(number), what);
        }
        Ok(Self {
            number,
            tables,
            queue: Queue::default(),
            health,
            gauges: Gauges::default(),
            views: RwLock::new(rows),
            feeds,
            recent,
            position: AtomicU64::new(forest.position()),
            forest: RwLock::new(forest),
            commits: AtomicU64::new(0),
            has_bucket_sizes: AtomicBool::new(false),
            was_clean: is_clean,
        })
    }

    pub(super) fn forest(&self) -> RwLockReadGuard<'_, Forest> {
        self.forest.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The hash trees, for the writer alone.
    pub(super) fn forest_mut(&self) -> RwLockWriteGuard<'_, Forest> {
        self.forest.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of the last change of a record.
    pub(super) fn position(&self) -> u64 {
        self.position.load(Ordering::Acquire)
    }

    /// The rows, for comparing views.
    pub(super) fn views(&self) -> RwLockReadGuard<'_, PartitionRows> {
        self.views.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// To be held from before a commit until it is published.
    pub(super) fn committing(&self) -> Committing<'_> {
        self.commits.fetch_add(1, Ordering::AcqRel);
        Committing { shard: self }
    }

    /// Waits until all commits that began before this call are published. Returns `false` if that takes too long.
    pub(super) fn wait_published(&self) -> bool {
        let began = self.commits.load(Ordering::Acquire);
        let waited = Instant::now();
        while began % 2 == 1 && self.commits.load(Ordering::Acquire) == began {
            if waited.elapsed() > PUBLICATION_MAX {
                return false;
            }
            thread::sleep(PUBLICATION_LOOK);
        }
        true
    }

    /// Shows readers what a commit has changed. To be called before the commit is acknowledged.
    pub(super) fn publish(&self, committed: &Committed) {
        let is_news = !committed.dropped.is_empty() || {
            let known = self.views();
            let differs =
                |row: &PartitionRow| known.get(&partition_id(&row.view)).is_none_or(|known| known.is_news(row));
            committed.rows.iter().any(differs)
        };
        let mut forest = self.forest_mut();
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
            let mut known = self.views.write().unwrap_or_else(PoisonError::into_inner);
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
    pub(super) fn record_error(&self, error: &heed::Error) -> StorageErrorKind {
        let kind = StorageErrorKind::of(error);
        if kind == StorageErrorKind::Damage {
            self.damaged(format!("LMDB: {error}"));
        }
        kind
    }

    /// Records damage, and returns its description.
    pub(super) fn damaged(&self, what: impl Into<String>) -> String {
        let what = what.into();
        // For a moment after a failed commit LMDB refuses readers. That is no damage.
        if !has_failed(&self.tables.for_reading().env) {
            self.health.damaged(name(self.number), &*what);
        }
        what
    }
}

/// The row of the partition that a key belongs to; `bits` is the most likely number of partition bits.
pub(super) fn row_of<'r>(rows: &'r PartitionRows, store_key: &StoreKey, bits: u8) -> Option<&'r PartitionRow> {
    find_row(store_key, bits, |bits, prefix| rows.get(&(bits, prefix)))
}

/// The name of a shard in the log.
pub(super) fn name(number: u8) -> String {
    format!("shard {number}")
}

/// The shard of a key, by the first bits of its id, so that a partition lies in one shard, whatever their number.
pub(super) fn shard_of(store_key: &StoreKey, shards: u8) -> usize {
    (usize::from(store_key.0[0]) * usize::from(shards)) >> 8
}

/// The shards that have keys of a partition: one, unless there are more shards than partitions.
pub(super) fn shards_of(prefix: u32, bits: u8, shards: u8) -> std::ops::RangeInclusive<usize> {
    shard_of(&first_key(prefix, bits), shards)..=shard_of(&last_key(prefix, bits), shards)
}

/// The lowest possible key of a partition.
pub(super) fn first_key(prefix: u32, bits: u8) -> StoreKey {
    let mut key = [0; 32];
    key[..4].copy_from_slice(&prefix_start(prefix, bits).to_be_bytes());
    StoreKey(key)
}

/// The highest possible key of a partition.
pub(super) fn last_key(prefix: u32, bits: u8) -> StoreKey {
    let mut key = [0xff; 32];
    let below = u32::MAX.checked_shr(u32::from(bits)).unwrap_or(0);
    key[..4].copy_from_slice(&(prefix_start(prefix, bits) | below).to_be_bytes());
    StoreKey(key)
}

pub(super) fn first_key_of(number: u8, shards: u8) -> StoreKey {
    first_key(number.into(), shards.trailing_zeros() as u8)
}

pub(super) fn last_key_of(number: u8, shards: u8) -> StoreKey {
    last_key(number.into(), shards.trailing_zeros() as u8)
}

fn prefix_start(prefix: u32, bits: u8) -> u32 {
    prefix.checked_shl(32 - u32::from(bits.min(32))).unwrap_or(0)
}

pub(super) fn partition_id(view: &View) -> (u8, u32) {
    (view.bits, view.prefix)
}

/// The rows of a shard, and the number of records according to its table.
fn read_rows(tables: &Readable<Tables>) -> Result<(PartitionRows, u64), OpenError> {
    let path = tables.env.path();
    let damaged = |detail: String| OpenError::Damaged { path: path.to_owned(), detail };
    let pages = tables.pages().map_err(OpenError::engine(path, "begin a transaction"))?;
    let by_page = |error: PageError| damaged(error.to_string());
    let mut rows = Ok(PartitionRows::default());
    let entries = pages.entries(PARTITIONS).map_err(by_page)?;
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
    pages.walk(PARTITIONS, None, visit).map_err(by_page)?;
    let rows = rows?;
    if let Some(entries) = entries.filter(|entries| *entries != rows.len() as u64) {
        return Err(damaged(format!("{} rows of partitions were found, and there should be {entries}", rows.len())));
    }
    let stored = tables.stored_pages().map_err(OpenError::engine(path, "begin a transaction"))?;
    let records = packing::records(&stored).map_err(by_page)?;
    Ok((rows, records))
}

#[cfg(test)]
mod tests {
    use super::{first_key, last_key, shard_of, shards_of};

    #[test]
    fn a_partition_lies_in_one_shard_when_there_are_enough_partitions() {
        for shards in [1_u8, 2, 4, 8, 16] {
            for bits in [8_u8, 10, 20] {
                for prefix in [0, 1, (1 << bits) / 2, (1 << bits) - 1] {
                    let range = shards_of(prefix, bits, shards);
                    assert_eq!(range.start(), range.end(), "{prefix:#x}/{bits} of {shards}");
                    assert_eq!(first_key(prefix, bits).id().prefix(bits), prefix);
                    assert_eq!(last_key(prefix, bits).id().prefix(bits), prefix);
                }
            }
            assert_eq!(shards_of(0, 0, shards), 0..=usize::from(shards) - 1);
            assert_eq!(shard_of(&last_key(0, 0), shards), usize::from(shards) - 1);
        }
    }

    #[test]
    fn the_shards_in_order_hold_the_keys_in_order() {
        let numbers: Vec<usize> = (0..=255).map(|first| shard_of(&first_key(first, 8), 4)).collect();
        assert!(numbers.is_sorted());
        assert_eq!((numbers[0], numbers[64], numbers[128], numbers[255]), (0, 1, 2, 3));
    }
}
