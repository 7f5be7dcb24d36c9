//! The `Store` type: opening and closing it, and submitting writes. The other modules in `api` add its remaining
//! methods.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    thread::JoinHandle,
};

use dynamo::{
    ident::StoreKey,
    operation::Failure,
    replica::{ReplicaReply, WriteOperation},
};

use super::{compactor::Compactor, watchdog::Watchdog};
use crate::{
    config::{StoreConfig, StoreIdentity},
    directory::{Directory, METADATA_KNOWN_PEERS, read_identity},
    disk::{ballast::with_ballast_released, filesystem},
    error::{self, OpenError},
    feed::FeedSignals,
    format::partitioning::shard_of,
    group_commit::{
        completion::{Completion, CompletionQueue, Progress},
        queue::{Flow, Rejected, Submission},
    },
    hints::handle::{Hints, create_hints},
    index::ranking::Rankings,
    recent_reads::RecentReads,
    recent_writes::RecentWrites,
    scrub::{full::verify_if_marked, progress::ScrubProgress, salvage},
    shard::{state::Shard, view_feed::ViewFeeds, writer_loop},
    wal::{
        compaction::{self, DataFile},
        prefetch::Prefetcher,
        recovery::RecoveredJournal,
    },
};

/// The table that tracks recent reads for eviction gets its own memory: at most the record cache's size divided by
/// this.
const RECENT_READS_DIVISOR: u64 = 4;

pub struct Store {
    pub(super) shards: Vec<Arc<Shard>>,
    pub(super) cache_counts: CacheCounts,
    writers: Vec<JoinHandle<()>>,
    compactor: Compactor,
    watchdog: Option<Watchdog>,
    hints: Hints,
    pub(super) feeds: Arc<ViewFeeds>,
    pub(super) feed_signals: Arc<FeedSignals>,
    recent: Arc<RecentWrites>,
    recent_reads: RecentReads,
    pub(super) scrub_progress: ScrubProgress,
    /// See [`Self::resume_writers`].
    pub(super) has_resumed_writers: AtomicBool,
    /// Dropped last, so that the lock is held while anything still works in the directory.
    pub(super) directory: Directory,
}

/// Record cache hits and misses since the store was opened.
#[derive(Debug, Default)]
pub(super) struct CacheCounts {
    pub(super) hits: AtomicU64,
    pub(super) misses: AtomicU64,
}

impl Store {
    /// Opens the store of a directory, or creates one if `config.founding` allows it. Blocks while it reads the rows of
    /// all partitions, and while it repairs damaged shards.
    pub fn open(config: &StoreConfig) -> Result<Self, OpenError> {
        with_ballast_released(&config.directory, || Self::open_with(config, true))
    }

    fn open_with(config: &StoreConfig, may_salvage: bool) -> Result<Self, OpenError> {
        config.check()?;
        let is_new = !Directory::exists(&config.directory);
        let directory = Directory::open(config, create_hints)?;
        compaction::remove_unfinished(&directory.data());
        let count = directory.identity.shards;
        let ballast = Arc::clone(&directory.ballast);
        let recent = Arc::new(RecentWrites::new(random()?, config.recent_bytes, is_new));
        let hints = Hints::open(config, &directory, Arc::clone(&ballast), Arc::clone(&recent))?;
        let feeds = Arc::new(ViewFeeds::default());
        let mut journals = Vec::new();
        let mut store = Self {
            shards: Vec::new(),
            cache_counts: CacheCounts::default(),
            writers: Vec::new(),
            compactor: Compactor::default(),
            watchdog: None,
            hints,
            feeds,
            feed_signals: Arc::default(),
            recent,
            recent_reads: RecentReads::new(config.cache_bytes / RECENT_READS_DIVISOR),
            scrub_progress: ScrubProgress::load(&directory.data()),
            has_resumed_writers: AtomicBool::new(false),
            directory,
        };
        let rankings = Arc::new(Rankings::new(config.ranking_bytes_max));
        let prefetcher = Arc::new(Prefetcher::new());
        let cache_bytes = config.cache_bytes / u64::from(count);
        for (number, (tables, recovered)) in (0..).zip(store.directory.open_shards(config)?) {
            let RecoveredJournal { journal, damage, unstored } = recovered;
            journals.push(journal);
            store.shards.push(Arc::new(Shard::new(
                number,
                tables,
                (damage, unstored),
                cache_bytes,
                Arc::clone(&store.feeds),
                Arc::clone(&store.recent),
                (Arc::clone(&rankings), Arc::clone(&prefetcher)),
            )?));
        }
        store.shards().for_each(verify_if_marked);
        let salvaged = store.shards().zip(&journals).filter(|(shard, journal)| {
            may_salvage && shard.health.is_damaged() && salvage::salvage(shard, journal.end())
        });
        let folders: Vec<PathBuf> = salvaged.map(|(shard, _)| shard.tables.current().env.path().to_owned()).collect();
        if !folders.is_empty() {
            folders.iter().try_for_each(|folder| filesystem::sync_directory(folder))?;
            drop((journals, store, ballast));
            return Self::open_with(config, false);
        }
        store.directory.format.after_journals()?;
        store.shards().for_each(Shard::find_indexes);
        store.enable_formats(store.prepared_at_open());
        store.recent.load(&store.directory.data(), store.shards().map(Shard::position))?;
        for (shard, journal) in store.shards.iter().zip(journals) {
            let writer = writer_loop::start(
                config,
                count,
                Arc::clone(shard),
                journal,
                Arc::clone(&ballast),
                Arc::clone(&store.feed_signals),
            )?;
            store.writers.push(writer);
        }
        let shards = store.shards.iter().map(|shard| Arc::clone(shard) as Arc<dyn DataFile>);
        let files: Vec<_> = shards.chain([store.hints.data_file()]).collect();
        let watchdog = store
            .directory
            .watched_paths(&config.directory)
            .and_then(|(fixed, format)| Watchdog::start(fixed, format, files.clone()));
        store.watchdog = Some(watchdog.map_err(OpenError::io(&config.directory, "could not watch the directory"))?);
        let started = store.compactor.start(files, config.compact_after);
        started.map_err(OpenError::io(&config.directory, "could not start the compaction thread"))?;
        Ok(store)
    }

    /// Whether a store was ever created in a directory, even if it is damaged by now.
    pub fn exists(directory: &Path) -> bool {
        Directory::exists(directory)
    }

    /// What the store in a directory belongs to, without opening it; `None` if none was ever created there.
    pub fn read_identity(directory: &Path) -> Result<Option<StoreIdentity>, OpenError> {
        Directory::read_unopened(directory, read_identity)
    }

    /// Durably keeps a note in a directory that has no store yet. Fails if no store may be created there.
    pub fn reserve(directory: &Path, text: &str, is_filesystem_forced: bool) -> Result<(), OpenError> {
        Directory::reserve(directory, text, is_filesystem_forced)
    }

    /// The note of [`Self::reserve`], if there is one.
    pub fn reservation(directory: &Path) -> Result<Option<String>, OpenError> {
        Directory::reservation(directory)
    }

    /// Durably removes the note of [`Self::reserve`].
    pub fn end_reservation(&self) -> Result<(), OpenError> {
        self.directory.end_reservation()
    }

    /// Gives up a closed store with everything in it, so that a new one can be created in its directory.
    pub fn discard(directory: &Path) -> Result<(), OpenError> {
        Directory::discard(directory)
    }

    pub fn identity(&self) -> &StoreIdentity {
        &self.directory.identity
    }

    /// The node's record of known peers, as it was last stored; empty at first.
    pub fn known_peers(&self) -> Result<Vec<u8>, OpenError> {
        self.directory.metadata_entry(METADATA_KNOWN_PEERS)
    }

    /// Stores the node's record of known peers durably.
    pub fn put_known_peers(&self, known_peers: &[u8]) -> Result<(), OpenError> {
        self.directory.put_metadata(METADATA_KNOWN_PEERS, known_peers)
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
        self.submit_for(shard, completions, submissions, Flow::default())
    }

    /// Like [`Self::submit`], for writes from a client connection. Clients take turns, and those with few writes in
    /// flight go first.
    pub fn submit_for(
        &self,
        shard: usize,
        completions: &Arc<CompletionQueue>,
        submissions: Vec<Submission>,
        flow: Flow,
    ) -> Result<(), Rejected> {
        debug_assert!(submissions.iter().all(|submission| self.shard_of(&submission.operation.store_key()) == shard));
        let Shard { queue, prefetcher, tables, .. } = self.shard(shard);
        if prefetcher.waits.is_cold() {
            let keys = submissions.iter().map(|submission| submission.operation.store_key());
            let uncached = keys.filter(|key| tables.overlays.cached(key).is_none());
            prefetcher.fetch_ahead(uncached.map(|key| (Arc::clone(tables), key)));
        }
        queue.submit(completions, submissions, flow)
    }

    /// Executes one write and waits until it is durable. For rare, single writes.
    pub async fn write(&self, operation: WriteOperation) -> Result<ReplicaReply, Failure> {
        self.write_all(vec![operation]).await.remove(0)
    }

    /// Executes writes, waits until all are durable, and returns their outcomes in order. They share commits as far as
    /// space allows.
    pub async fn write_all(&self, operations: Vec<WriteOperation>) -> Vec<Result<ReplicaReply, Failure>> {
        /// A batch is never divided by the writer, which takes smaller groups where disk space is low.
        const BATCH_WRITES: usize = 64;
        let unanswered = || Err(error::unknown("its writer exited"));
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

    pub fn hints(&self) -> &Hints {
        &self.hints
    }

    /// Shrinks the data files while the store serves.
    pub fn compactor(&self) -> &Compactor {
        &self.compactor
    }

    /// The latest writes, for watchers.
    pub fn recent_writes(&self) -> &RecentWrites {
        &self.recent
    }

    /// The latest reads of cache buckets, for eviction.
    pub fn recent_reads(&self) -> &RecentReads {
        &self.recent_reads
    }

    /// Takes no more writes, finishes those that are queued, and closes the directory. Dropping the store does the
    /// same.
    pub fn close(self) {
        drop(self);
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.shards.iter().map(|shard| &**shard)
    }

    pub(crate) fn shard(&self, number: usize) -> &Shard {
        &self.shards[number]
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.watchdog = None;
        // Before the writers, because a compaction needs them.
        self.compactor.stop();
        self.shards.iter().for_each(|shard| shard.queue.close());
        // Otherwise opening has failed, perhaps before the saved log was loaded.
        let mut is_clean = !self.writers.is_empty();
        for writer in self.writers.drain(..) {
            if writer.join().is_err() {
                tracing::error!("a store writer panicked");
                is_clean = false;
            }
        }
        if is_clean {
            self.recent.save(&self.directory.data(), self.shards().map(Shard::position));
            self.release_writers();
        }
    }
}

fn random() -> Result<u64, OpenError> {
    getrandom::u64().map_err(|error| OpenError::Configuration(format!("cannot get random bytes: {error}")))
}
