//! The handle to the hint store, which opens it, starts its writer thread, queues operations for it, and reports its
//! status.

use std::{
    path::Path,
    sync::{Arc, atomic::Ordering},
    thread::{self, JoinHandle},
    time::Duration,
};

use dynamo::{
    hint::{HintBounds, HintOperation, HintTable, HintUsage},
    ident::NodeId,
    replica::{Limits, Nonce},
};

use super::{
    environment::{self, NAME},
    shared::SharedHints,
    writer::HintWriter,
};
use crate::{
    config::{StoreConfig, StoreIdentity},
    directory::Directory,
    disk::{ballast::Ballast, filesystem, health::Health},
    error::OpenError,
    group_commit::{
        completion::CompletionQueue,
        queue::{Flow, Rejected, Submission},
    },
    limits::{MAP_BYTES, mappable_bytes},
    lmdb::space::{LOW_PERCENT, Space},
    recent_writes::RecentWrites,
    wal::{commit_log::CommitLog, compaction::check_count, recovery::ReplayLimits},
};

/// An operation on hints, to be queued for their writer.
pub type HintSubmission = Submission<HintOperation>;

/// Minimum size of the hints' LMDB file, however small the disk. With less, copy-on-write would leave no space for a
/// single hint.
const FILE_BYTES_MIN: u64 = 4 << 20;

pub struct Hints {
    pub(super) shared: Arc<SharedHints>,
    writer: Option<JoinHandle<()>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HintStatus {
    pub health: Health,
    /// The limits on stored hints.
    pub bounds: HintBounds,
    /// Whether the hints are near one of their bounds, or their file is nearly full.
    pub is_low_on_space: bool,
    /// The totals of the pending hints for each target node that has any.
    pub backlog: Vec<(NodeId, HintUsage)>,
    /// Hints that could not be verified and were quarantined, since the data directory was created.
    pub aside: u64,
    /// Hints that were accepted since the store was opened, including those that this node created itself and those
    /// that contained nothing new.
    pub kept: u64,
    /// Hints that were refused since the store was opened. Each is a write that its target node has missed.
    pub refused: u64,
    /// Hints that were deleted since the store was opened, because they were delivered.
    pub delivered: u64,
    /// Operations in the queue.
    pub waiting: usize,
    /// Bytes that the file takes on disk, including free pages and reserved space.
    pub disk_bytes: u64,
    pub commits: u64,
    /// Time spent in these commits.
    pub commit_time: Duration,
}

impl Hints {
    /// Opens the hints of a directory.
    pub(crate) fn open(
        config: &StoreConfig,
        directory: &Directory,
        ballast: Arc<Ballast>,
        recent: Arc<RecentWrites>,
    ) -> Result<Self, OpenError> {
        let HintCapacity { bounds, file_bytes } = HintCapacity::of(config, &directory.root)?;
        let overlay_bytes = config.overlay_bytes_max / 2;
        let (opened, journal) = environment::open(directory, ReplayLimits { overlay_bytes, file_bytes, shards: 1 })?;
        let path = opened.tables.current().env.path().to_owned();
        let space = Space::new(Arc::clone(&opened.tables.current().file), Some(file_bytes), 1);
        let shared = Arc::new(SharedHints::new(opened, bounds, recent));
        let log = CommitLog::new(NAME.to_owned(), Arc::clone(&shared.tables), journal);
        let log = log.map(|log| log.with_memory(overlay_bytes).eager().with_deferred_check(check_count::<SharedHints>));
        shared.queue.limit_bytes(config.queue_bytes_max / 2);
        let log = log.map_err(OpenError::io(&path, "could not start the checkpoint thread"))?;
        let mut nonce = [0; 32];
        getrandom::fill(&mut nonce)
            .map_err(|error| OpenError::Configuration(format!("cannot get random bytes: {error}")))?;
        let hint_table = HintTable::new(Nonce(nonce), Limits::new(config.value_bytes_max), bounds);
        let writer = HintWriter { shared: Arc::clone(&shared), hint_table, log, space, ballast };
        let run = move || writer.run_guarded();
        let started = thread::Builder::new().name("store-hints".to_owned()).spawn(run);
        let writer = started.map_err(OpenError::io(path, "could not start the hint writer"))?;
        Ok(Self { shared, writer: Some(writer) })
    }

    /// Queues operations for the writer, or returns all of them. Results arrive in `completions`, in the order of
    /// submission; only created versions are reported earlier, before their commit. Does not block.
    pub fn submit(
        &self,
        completions: &Arc<CompletionQueue>,
        submissions: Vec<HintSubmission>,
    ) -> Result<(), Rejected<HintOperation>> {
        // Held until they are queued, so that each is either noted or precedes the barrier of `start_key_tracking`.
        let mut noted = self.shared.noted.lock();
        if let Some(notes) = &mut *noted {
            submissions.iter().for_each(|submission| notes.add_key(submission.operation.store_key()));
        }
        self.shared.queue.submit(completions, submissions, Flow::default())
    }

    /// The hints of each node that has any, as of the last commit. Read from memory, so it may be called often.
    pub fn backlog(&self) -> Vec<(NodeId, HintUsage)> {
        self.shared.backlog()
    }

    /// How many hints were refused since the store was opened: their owners need a sync when they are back.
    pub fn refused(&self) -> u64 {
        self.shared.refused().values().sum()
    }

    /// Like [`Self::refused`], for one target node.
    pub fn refused_for(&self, target: NodeId) -> u64 {
        self.shared.refused().get(&target).copied().unwrap_or_default()
    }

    pub fn status(&self) -> HintStatus {
        let shared = &*self.shared;
        let read = |gauge: &std::sync::atomic::AtomicU64| gauge.load(Ordering::Relaxed);
        let backlog = shared.backlog();
        let sizes = || backlog.iter().map(|(_, usage)| usage.bytes);
        let is_near = |bytes: u64, bytes_max: u64| bytes > bytes_max / 100 * LOW_PERCENT;
        let is_low_on_space = is_near(sizes().sum(), shared.bounds.total_bytes_max)
            || sizes().any(|bytes| is_near(bytes, shared.bounds.target_bytes_max))
            || !backlog.is_empty() && read(&shared.gauges.used_percent) >= LOW_PERCENT;
        HintStatus {
            health: shared.health.read(),
            bounds: shared.bounds,
            is_low_on_space,
            backlog,
            aside: shared.aside_count(),
            kept: read(&shared.gauges.kept),
            refused: self.refused(),
            delivered: read(&shared.gauges.delivered),
            waiting: shared.queue.waiting().0,
            disk_bytes: filesystem::occupied_bytes(&shared.tables.current().file),
            commits: read(&shared.gauges.commits),
            commit_time: Duration::from_micros(read(&shared.gauges.commit_us)),
        }
    }
}

impl Drop for Hints {
    fn drop(&mut self) {
        self.shared.queue.close();
        if self.writer.take().is_some_and(|writer| writer.join().is_err()) {
            tracing::error!("the hint writer panicked");
        }
    }
}

/// Creates the hints' environment in a new store, before the store is put in its place.
pub(crate) fn create_hints(
    config: &StoreConfig,
    root: &Path,
    data: &Path,
    identity: &StoreIdentity,
) -> Result<(), OpenError> {
    environment::make(identity, data, HintCapacity::of(config, root)?.file_bytes)
}

/// How much space hints may take.
struct HintCapacity {
    bounds: HintBounds,
    file_bytes: u64,
}

impl HintCapacity {
    /// A share of the store's size limit, or of the whole file system if there is none, at its current size.
    fn of(config: &StoreConfig, root: &Path) -> Result<Self, OpenError> {
        let disk = config.max_bytes.map_or_else(|| filesystem::total_bytes(root), Ok)?;
        let bounds = HintBounds::of_disk(disk.min(mappable_bytes()));
        // A multiple of every page size, with space for copy-on-write.
        let file_bytes = bounds.total_bytes_max.max(FILE_BYTES_MIN).next_multiple_of(64 << 10).min(MAP_BYTES);
        Ok(Self { bounds, file_bytes })
    }
}
