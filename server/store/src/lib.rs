//! The store of one node: its records and partition rows in LMDB, through heed, behind a journal (the local persistence
//! engine of the paper's section 5).
//!
//! Each shard has one writer thread, which commits writes in groups; a write is answered after its record in the journal
//! is on disk. Checkpoints bring the journal into LMDB. Reads take snapshots on the calling thread. The protocol code of
//! [`dynamo::replica`] decides what a write does; this module handles commits, files and disk space.
//!
//! Its rules, and the modules that keep them:
//! * one process per data directory (`lock`);
//! * a data directory is complete or does not exist (`directory`);
//! * damage is detected and never taken for missing data (`header`, `pages`, `shard`, `verify`), and repaired at the next
//!   start if no record is lost (`salvage`);
//! * a full disk makes the store refuse writes, and loses nothing (`space`);
//! * after a failed commit the writer never commits again (`writer`);
//! * a reader misses nothing that moves from the journal into LMDB (`view`, `overlay`).

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicU64},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use dynamo::{
    ident::{NodeId, StoreKey},
    operation::Failure,
    replica::{Limits, Nonce, Replica, ReplicaReply, WriteOperation},
};
use journal::Journal;

mod abort_reason;
mod adoption;
mod block;
mod bounds;
mod bucket_sizes;
mod bug;
mod change_log;
mod changeset;
mod cluster_state;
mod commit_latency;
mod commit_log;
mod completion;
mod directory;
mod disk_usage;
mod edit;
mod error;
mod feed;
mod filesystem;
mod forest;
mod group_replies;
mod header;
mod health;
mod hints;
mod idle_work;
mod listing;
mod lock;
mod overlay;
mod packing;
mod pages;
mod partitions;
mod polling;
mod queue;
mod raw;
mod read_ahead;
mod readable;
mod reader_table;
mod readers;
mod recent_writes;
mod record_cache;
mod recount;
mod replay;
mod rows;
mod salvage;
mod sampling;
mod scan;
mod scrub;
mod shard;
mod snapshot;
mod space;
mod status;
mod tables;
mod tree;
mod verify;
mod view;
mod writer;

pub use completion::{Completion, CompletionQueue, Progress};
pub use disk_usage::DiskUsage;
pub use error::OpenError;
pub use feed::ViewFeed;
pub use filesystem::is_in_container;
pub use health::Health;
pub use hints::{HintScrubReport, HintStatus, HintSubmission, Hints};
pub use polling::{POLL_WINDOW, UsualGap, yield_processor};
pub use queue::{QUEUE_BYTES_MAX, QUEUE_WRITES_MAX, SHORT_WRITES};
pub use raw::RawEngine;
pub use recent_writes::{RecentWrite, RecentWrites};
pub use scan::{SCAN_BYTES_MAX, SCAN_RECORDS_MAX, SCAN_TIME_MAX, ScanChunk, ScanError};
pub use scrub::ScrubStep;
pub use snapshot::Snapshot;
pub use space::{HARD_PERCENT, Pressure, SOFT_PERCENT};
pub use status::{ShardStatus, StoreStatus};
pub use verify::ScrubReport;
pub use writer::{GROUP_BYTES_MAX, GROUP_WRITES_MAX};

use bucket_sizes::{BucketSizes, Counted};
use commit_log::{CommitLog, Recovered};
use directory::{Directory, SHARDS_MAX};
use feed::ViewFeeds;
use readers::Readers;
use shard::{Shard, shard_of};
use space::{Ballast, Space, with_ballast_released};
use tables::MAP_BYTES;
use writer::{GROUP_WRITES_MIN, Writer};

/// Shards of a new directory on a machine with more than two cores, at most. More writers than this share the disk's
/// flushes instead of sharing a flush.
const SHARDS_DEFAULT_MAX: usize = 4;

/// The cache of a store without a size of its own.
const CACHE_BYTES: u64 = 16 << 20;

/// The memory for the latest writes of a store without a size of its own.
const RECENT_BYTES: u64 = 32 << 20;

/// With less, copy-on-write would find no room beside the data.
pub const BUDGET_BYTES_MIN: u64 = 2 << 20;

#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The data directory. Nothing else may be in it.
    pub directory: PathBuf,
    /// The node's cluster; the directory of another cluster is refused.
    pub cluster: u128,
    /// The node's id; the directory of another node is refused.
    pub node: NodeId,
    /// The encoded layout for a new store. `None` forbids creating one: where the data directory should hold data and
    /// does not, because its disk is not mounted for example, the node must not start with an empty store.
    pub initial_layout: Option<Vec<u8>>,
    /// How many shards a new directory gets: a power of two up to 16, which never changes afterwards. `None` chooses by
    /// the number of cores, up to 4. With two cores or fewer it is 1, because one writer's larger groups are worth more
    /// than two writers' flushes.
    pub shards: Option<u8>,
    /// Bytes that records may use on disk; hints may use a tenth as many in addition. `None`: no limit but the disk.
    pub max_bytes: Option<u64>,
    /// Memory for records that were read or written lately; 0 for none.
    pub cache_bytes: u64,
    /// Memory for the latest writes, which watchers read; 0 for none.
    pub recent_bytes: u64,
    /// Whether a writer stays awake between groups that follow each other closely.
    pub busy_poll: bool,
    /// The longest value that is accepted.
    pub value_bytes_max: u64,
    /// Accept a file system on which LMDB is not safe.
    pub is_filesystem_forced: bool,
}

/// How often records were found in the cache, since the store was opened.
#[derive(Debug, Default)]
struct CacheCounts {
    hits: AtomicU64,
    misses: AtomicU64,
}

/// What a data directory belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreIdentity {
    pub cluster: u128,
    pub node: NodeId,
    /// Random, drawn when the directory was created: tells it from any other data directory of the same node.
    pub directory: [u8; 16],
    pub shards: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submission<O = WriteOperation> {
    /// The worker's name for the write; `None` if no worker waits for its result.
    pub token: Option<u64>,
    pub operation: O,
}

/// Writes that the queue did not take. None of them was applied.
#[derive(Debug)]
pub struct Rejected<O = WriteOperation> {
    /// The error to report to their senders.
    pub failure: Failure,
    /// The writes, returned.
    pub submissions: Vec<Submission<O>>,
}

pub struct Store {
    shards: Vec<Arc<Shard>>,
    readers: Readers,
    cache_counts: CacheCounts,
    writers: Vec<JoinHandle<()>>,
    hints: Hints,
    feeds: Arc<ViewFeeds>,
    recent: Arc<RecentWrites>,
    /// Dropped last, so that the lock is held while anything still works in the directory.
    directory: Directory,
}

impl Store {
    /// Opens the store of a directory, or creates one if `config.founding` allows it. Blocks while it reads the rows of
    /// all partitions, and while it repairs damaged shards.
    pub fn open(config: &StoreConfig) -> Result<Self, OpenError> {
        with_ballast_released(&config.directory, || Self::open_feeding(config, true, true))
    }

    /// Opens a store that does not update its hash trees. Only for measuring what updating them costs: such a store
    /// can't be synced, and must not be used for data.
    #[doc(hidden)]
    pub fn open_without_trees(config: &StoreConfig) -> Result<Self, OpenError> {
        Self::open_feeding(config, false, false)
    }

    fn open_feeding(config: &StoreConfig, is_fed: bool, may_salvage: bool) -> Result<Self, OpenError> {
        config.check()?;
        let is_new = !Directory::exists(&config.directory);
        let directory = Directory::open(config)?;
        let count = directory.identity.shards;
        let ballast = Arc::clone(&directory.ballast);
        let recent = Arc::new(RecentWrites::new(random()?, config.recent_bytes, is_new));
        let hints = Hints::open(config, &directory, Arc::clone(&ballast), Arc::clone(&recent))?;
        let feeds = Arc::new(ViewFeeds::default());
        let (shards, readers, writers) = (Vec::new(), Readers::default(), Vec::new());
        let mut journals = Vec::new();
        let mut store =
            Self { shards, readers, cache_counts: CacheCounts::default(), writers, hints, feeds, recent, directory };
        let cache_bytes = config.cache_bytes / u64::from(count);
        for (number, (tables, recovered)) in (0..).zip(store.directory.open_shards(config.map_bytes(count))?) {
            let Recovered { journal, damage, unstored } = recovered;
            journals.push(journal);
            store.shards.push(Arc::new(Shard::new(
                number,
                tables,
                (damage, unstored),
                cache_bytes,
                Arc::clone(&store.feeds),
                Arc::clone(&store.recent),
            )?));
        }
        store.shards().for_each(verify::verify_if_marked);
        let salvaged =
            store.shards().filter(|shard| may_salvage && shard.health.is_damaged() && salvage::salvage(shard));
        let folders: Vec<PathBuf> = salvaged.map(|shard| shard.tables.env.path().to_owned()).collect();
        if !folders.is_empty() {
            folders.iter().try_for_each(|folder| filesystem::sync_directory(folder))?;
            drop((journals, store, ballast));
            return Self::open_feeding(config, is_fed, false);
        }
        store.directory.raise_format()?;
        store.recent.load(&store.directory.data(), store.shards().map(Shard::position))?;
        for (shard, journal) in store.shards.iter().zip(journals) {
            let writer = start((config, is_fed), count, Arc::clone(shard), journal, Arc::clone(&ballast))?;
            store.writers.push(writer);
        }
        Ok(store)
    }

    /// Whether a store was ever created in a directory, even if it is damaged by now.
    pub fn exists(directory: &Path) -> bool {
        Directory::exists(directory)
    }

    /// What the store in a directory belongs to, without opening it; `None` if none was ever created there.
    pub fn read_identity(directory: &Path) -> Result<Option<StoreIdentity>, OpenError> {
        Directory::read_identity(directory)
    }

    pub fn identity(&self) -> &StoreIdentity {
        &self.directory.identity
    }

    /// The node's record of known peers, as it was last stored; empty at first.
    pub fn known_peers(&self) -> Result<Vec<u8>, OpenError> {
        self.directory.known_peers()
    }

    /// Stores the node's record of known peers durably.
    pub fn put_known_peers(&self, known_peers: &[u8]) -> Result<(), OpenError> {
        self.directory.put_known_peers(known_peers)
    }

    /// The shard that takes the writes of a key.
    pub fn shard_of(&self, store_key: &StoreKey) -> usize {
        shard_of(store_key, self.identity().shards)
    }

    /// Queues writes of one shard for its writer, or returns all of them. Results arrive in `completions`, in the order
    /// of submission; only the versions that writes create are reported earlier, before their commit. Does not block.
    pub fn submit(
        &self,
        shard: usize,
        completions: &Arc<CompletionQueue>,
        submissions: Vec<Submission>,
    ) -> Result<(), Rejected> {
        self.submit_for(shard, completions, submissions, 0)
    }

    /// The same for a caller that has `in_flight` writes: those of callers with few are durable sooner.
    pub fn submit_for(
        &self,
        shard: usize,
        completions: &Arc<CompletionQueue>,
        submissions: Vec<Submission>,
        in_flight: usize,
    ) -> Result<(), Rejected> {
        debug_assert!(submissions.iter().all(|submission| self.shard_of(&submission.operation.store_key()) == shard));
        self.shards[shard].queue.submit(completions, submissions, in_flight)
    }

    /// Carries out one write and waits until it is durable. For rare, single writes.
    pub async fn write(&self, operation: WriteOperation) -> Result<ReplicaReply, Failure> {
        self.write_all(vec![operation]).await.remove(0)
    }

    /// Carries out writes, waits until all are durable, and returns their outcomes in order. They share commits as far
    /// as there is room.
    pub async fn write_all(&self, operations: Vec<WriteOperation>) -> Vec<Result<ReplicaReply, Failure>> {
        /// A batch is never divided by the writer, which takes smaller groups where there is little room.
        const BATCH_WRITES: usize = 64;
        let unanswered = || Err(error::unknown("its writer ended"));
        let mut outcomes: Vec<_> = operations.iter().map(|_| unanswered()).collect();
        let mut by_shard: Vec<Vec<Submission>> = self.shards.iter().map(|_| Vec::new()).collect();
        for (token, operation) in (0..).zip(operations) {
            by_shard[self.shard_of(&operation.store_key())].push(Submission { token: Some(token), operation });
        }
        let (completions, mut waiting) = (CompletionQueue::new(), 0);
        for (shard, submissions) in by_shard.iter().enumerate() {
            for batch in submissions.chunks(BATCH_WRITES) {
                match self.submit(shard, &completions, batch.to_vec()) {
                    Ok(()) => waiting += batch.len(),
                    Err(Rejected { failure, submissions }) => {
                        for token in submissions.iter().filter_map(|submission| submission.token) {
                            outcomes[token as usize] = Err(failure.clone());
                        }
                    }
                }
            }
        }
        let mut arrived = Vec::new();
        while waiting > 0 {
            completions.arrived().await;
            completions.drain(&mut arrived);
            for Completion { token, progress } in arrived.drain(..) {
                if let Progress::Finished(outcome) = progress {
                    outcomes[token as usize] = Ok(outcome);
                    waiting -= 1;
                }
            }
        }
        outcomes
    }

    pub fn snapshot(&self) -> Snapshot<'_> {
        Snapshot::new(self)
    }

    pub fn hints(&self) -> &Hints {
        &self.hints
    }

    /// The latest writes, for watchers.
    pub fn recent_writes(&self) -> &RecentWrites {
        &self.recent
    }

    pub fn status(&self) -> StoreStatus {
        StoreStatus::of(self)
    }

    /// Takes no more writes, finishes those that are queued, and closes the directory. Dropping the store does the
    /// same.
    pub fn close(self) {
        drop(self);
    }

    fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.shards.iter().map(|shard| &**shard)
    }

    fn shard(&self, number: usize) -> &Shard {
        &self.shards[number]
    }

    fn oldest_reader(&self) -> (usize, Duration) {
        self.readers.oldest(Instant::now())
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.shards.iter().for_each(|shard| shard.queue.close());
        // Otherwise opening has failed, perhaps before the saved log was loaded.
        let mut is_clean = !self.writers.is_empty();
        for writer in self.writers.drain(..) {
            if writer.join().is_err() {
                tracing::error!("a store's writer ended in a panic");
                is_clean = false;
            }
        }
        if is_clean {
            self.recent.save(&self.directory.data(), self.shards().map(Shard::position));
        }
    }
}

fn random() -> Result<u64, OpenError> {
    getrandom::u64().map_err(|error| OpenError::Configuration(format!("no randomness: {error}")))
}

fn start(
    (config, is_fed): (&StoreConfig, bool),
    count: u8,
    shard: Arc<Shard>,
    journal: Journal,
    ballast: Arc<Ballast>,
) -> Result<JoinHandle<()>, OpenError> {
    let path = shard.tables.env.path().to_owned();
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).map_err(|error| OpenError::Configuration(format!("no randomness: {error}")))?;
    let replica = Replica::new(Nonce(nonce), Limits { value_bytes_max: config.value_bytes_max });
    let space = Space::new(Arc::clone(&shard.tables.file), config.budget_bytes(count), count);
    let log = CommitLog::new(shard::name(shard.number), Arc::clone(&shard.tables), journal);
    let log = log.map_err(OpenError::io(&path, "could not start the thread that makes checkpoints"))?;
    let name = format!("store-{}", shard.number);
    let (unsure, blocked) = (BTreeMap::new(), BTreeMap::new());
    let writer = Writer {
        shard,
        replica,
        log,
        space,
        ballast,
        inexact: unsure,
        blocked,
        recount: None,
        counted: Counted::UpTo(None, BucketSizes::default()),
        fitting: GROUP_WRITES_MIN,
        polling: polling::Polling::new(config.busy_poll),
        is_fed,
    };
    let run = move || writer.run_guarded();
    thread::Builder::new().name(name).spawn(run).map_err(OpenError::io(path, "could not start the writer"))
}

impl StoreConfig {
    /// A store without a size limit of its own, for values up to 1 MiB, that must exist already.
    pub fn new(directory: impl Into<PathBuf>, cluster: u128, node: NodeId) -> Self {
        Self {
            directory: directory.into(),
            cluster,
            node,
            initial_layout: None,
            shards: None,
            max_bytes: None,
            cache_bytes: CACHE_BYTES,
            recent_bytes: RECENT_BYTES,
            busy_poll: false,
            value_bytes_max: 1 << 20,
            is_filesystem_forced: false,
        }
    }

    fn check(&self) -> Result<(), OpenError> {
        if let Some(shards) = self.shards
            && (!shards.is_power_of_two() || shards > SHARDS_MAX)
        {
            let message = format!("{shards} shards: give a power of two up to {SHARDS_MAX}, or nothing");
            return Err(OpenError::Configuration(message));
        }
        let shards = u64::from(self.shards.unwrap_or(1));
        if let Some(max_bytes) = self.max_bytes
            && max_bytes / shards < BUDGET_BYTES_MIN
        {
            let message = format!(
                "a size limit of {max_bytes} bytes is too small: give at least {BUDGET_BYTES_MIN} for each shard"
            );
            return Err(OpenError::Configuration(message));
        }
        Ok(())
    }

    fn shards_or_default(&self) -> Result<u8, OpenError> {
        self.check()?;
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let by_cores = if cores <= 2 { 1 } else { cores.next_power_of_two().min(SHARDS_DEFAULT_MAX) };
        Ok(self.shards.unwrap_or(u8::try_from(by_cores).unwrap_or(1)))
    }

    /// A shard's part of the size limit, in whole pages of any size.
    fn budget_bytes(&self, shards: u8) -> Option<u64> {
        const PAGE_BYTES_MAX: u64 = 64 << 10;
        self.max_bytes.map(|bytes| (bytes / u64::from(shards)).next_multiple_of(PAGE_BYTES_MAX))
    }

    fn map_bytes(&self, shards: u8) -> u64 {
        self.budget_bytes(shards).unwrap_or(MAP_BYTES).min(MAP_BYTES)
    }
}

#[cfg(test)]
mod tests;
