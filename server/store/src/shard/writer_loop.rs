//! The main loop of a shard's writer thread. It takes a group of writes from the queue, commits it ([`super::writer`]),
//! adapts the size of the next group, and runs checkpoints and background work.

use std::{
    collections::BTreeMap,
    panic::{self, AssertUnwindSafe},
    sync::{Arc, atomic::Ordering},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use dynamo::replica::{Limits, Nonce, Replica, ReplicaReply, WriteOperation};
use journal::Journal;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    bucket_sizes::{BucketSizes, CountProgress},
    expiry_upkeep::ExpiryUpkeep,
    state::{Shard, shard_name},
    writer::{FeedState, Writer},
};
use crate::{
    config::StoreConfig,
    disk::{ballast::Ballast, filesystem},
    error::{self, OpenError},
    feed::FeedSignals,
    group_commit::{
        polling::Polling,
        queue::{Group, GroupLimits, RowsRequest},
        replies::GroupReplies,
    },
    limits::{GROUP_BYTES_MAX, GROUP_WRITES_MAX},
    lmdb::space::{Pressure, Space},
    wal::{abort_reason::AbortReason, commit_log::CommitLog, compaction::check_count},
};

/// Target duration of a group commit. If one takes longer, later groups are made smaller, so that the first write of a
/// group does not wait long for the last.
const GROUP_TIME_MAX: Duration = Duration::from_millis(100);

/// Lower bound on the adaptive group size. With smaller groups, flushes would dominate the cost.
const GROUP_WRITES_MIN: usize = 64;

/// Maximum number of writes from bulk clients in a group while other clients wait for single writes. They take about as
/// long as a flush, so a single write waits for two or three flushes, and bulk writes still get half of the time.
const SHARED_WRITES_MAX: usize = 1_024;

/// Maximum group size, as a multiple of the number of writes that take as long as one flush. At this size the flush is
/// a small part of the cost. With larger groups, workers and clients would wait instead of preparing the next group,
/// and the records would not stay in the CPU cache.
const GROUP_FLUSHES: usize = 4;

/// How often an idle writer checks the disk space.
const IDLE: Duration = Duration::from_secs(5);

/// Minimum time between two log lines about refused writes. A store at its limit can cross it with every group.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(2);

/// Logs when a shard begins and stops refusing writes for lack of space.
#[derive(Default)]
struct RefusalLog {
    is_refusing: bool,
    logged_at: Option<Instant>,
}

/// Starts the writer of one of `count` shards.
pub(crate) fn start(
    config: &StoreConfig,
    count: u8,
    shard: Arc<Shard>,
    journal: Journal,
    ballast: Arc<Ballast>,
    signals: Arc<FeedSignals>,
) -> Result<JoinHandle<()>, OpenError> {
    let path = shard.tables.current().env.path().to_owned();
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce)
        .map_err(|error| OpenError::Configuration(format!("cannot get random bytes: {error}")))?;
    let replica = Replica::new(Nonce(nonce), Limits::new(config.value_bytes_max));
    let space = Space::new(Arc::clone(&shard.tables.current().file), config.budget_bytes(count), count);
    let log = CommitLog::new(shard_name(shard.number), Arc::clone(&shard.tables), journal);
    let log = log.map(|log| log.with_memory(config.overlay_bytes_max / u64::from(count)));
    let log = log.map(|log| log.with_deferred_check(check_count::<Shard>));
    shard.queue.limit_bytes(config.queue_bytes_max / usize::from(count));
    let log = log.map_err(OpenError::io(&path, "could not start the checkpoint thread"))?;
    let name = format!("store-{}", shard.number);
    let (inexact, blocked) = (BTreeMap::new(), BTreeMap::new());
    let writer = Writer {
        shard,
        replica,
        log,
        space,
        ballast,
        inexact,
        blocked,
        recount: None,
        counted: CountProgress::UpTo(None, BucketSizes::default()),
        fitting: GROUP_WRITES_MIN,
        group_bytes: 0,
        polling: Polling::new(config.busy_poll),
        feed: FeedState { run: xxh3_64(&nonce), signals, trimmed_at: Instant::now(), appended_bytes: 0 },
    };

    thread::Builder::new()
        .name(name)
        .spawn(move || writer.run_guarded())
        .map_err(OpenError::io(path, "could not start the writer"))
}

impl Writer {
    /// Runs until the queue is closed and empty. A panic, which is a bug, makes the shard fail: writes that were taken
    /// are reported as unknown, queued and later ones as refused.
    fn run_guarded(self) {
        let shard = Arc::clone(&self.shard);
        if panic::catch_unwind(AssertUnwindSafe(|| self.run())).is_err() {
            shard.health.failed(shard_name(shard.number), "its writer panicked");
            let limits =
                GroupLimits { writes: GROUP_WRITES_MAX, bytes: GROUP_BYTES_MAX, shared_writes: GROUP_WRITES_MAX };
            while let Some(group) = shard.queue.take(limits, IDLE) {
                let (mut replies, _) = GroupReplies::new(group.batches);
                replies.end_rest(&ReplicaReply::Failed(error::stopped("its writer panicked")));
            }
        }
    }

    fn run(mut self) {
        let (mut writes_max, mut shared_writes, mut usual_flush_us) = (GROUP_WRITES_MAX, GROUP_WRITES_MIN, 1_000_u64);
        let shard = Arc::clone(&self.shard);
        self.note_inexact(shard.views.read().values());
        self.find_bucket_sizes();
        let (mut expiry, mut timeout) = (ExpiryUpkeep::new(), Duration::ZERO);
        let mut refusals = RefusalLog::default();
        loop {
            let writes = writes_max.min(self.fitting).min(GROUP_FLUSHES * shared_writes);
            let take = || shard.queue.take(GroupLimits { writes, bytes: GROUP_BYTES_MAX, shared_writes }, timeout);
            let Some(group) = self.polling.wait(|| !timeout.is_zero() && shard.queue.looks_empty(), take) else {
                break;
            };
            let (began, writes) = (Instant::now(), group.writes);
            let committing_us = shard.gauges.commit_us.load(Ordering::Relaxed);
            // An index build is bulk work too.
            let is_shared = group.is_shared || shard.indexes.pacing.lock().is_busy(began);
            shard.tables.is_shared.store(is_shared, Ordering::Relaxed);
            self.serve(group);
            refusals.update(&shard, began);
            let flush_us = shard.gauges.commit_us.load(Ordering::Relaxed) - committing_us;
            if writes > GROUP_WRITES_MIN / 2 {
                // A single flush may wait for that of a checkpoint.
                usual_flush_us = flush_us.min(usual_flush_us + usual_flush_us / 8 + 1);
                let work_us = (began.elapsed().as_micros() as usize).saturating_sub(flush_us as usize);
                let paying = usual_flush_us as usize * writes / work_us.max(1);
                shared_writes = (3 * shared_writes + paying.clamp(GROUP_WRITES_MIN, SHARED_WRITES_MAX)) / 4;
            }
            self.make_checkpoints();
            let took = began.elapsed();
            self.log.pause_if_requested(&mut self.space);
            if took > GROUP_TIME_MAX {
                writes_max = (writes / 2).max(GROUP_WRITES_MIN);
            } else if took < GROUP_TIME_MAX / 2 {
                writes_max = (writes_max * 2).min(GROUP_WRITES_MAX);
            }
            // An index build may be resting. The earlier time is used so that the end of its rest is not missed.
            let before_work = Instant::now();
            let has_work = self.do_idle_work();
            let rest = shard.indexes.pacing.lock().rest(before_work);
            let idle_timeout = if has_work { Duration::ZERO } else { rest.unwrap_or(IDLE) };
            timeout = expiry.step(&mut self).map_or(idle_timeout, |pause| pause.min(idle_timeout));
        }
        self.close();
    }

    /// Does what is due to bring the journal into the tables.
    fn make_checkpoints(&mut self) {
        if self.shard.health.is_sound()
            && let Err(aborted) = self.log.turn(&self.space)
        {
            let _ = self.outcome_of(aborted);
        }
    }

    fn serve(&mut self, group: Group<WriteOperation>) {
        self.log.check_files(&self.shard.health);
        self.configure_feeds();
        for RowsRequest { rows, answer } in group.adoptions {
            // The caller may have stopped waiting; the rows exist all the same.
            let _ = answer.send(self.adopt(&rows));
        }
        for done in group.checkpoints {
            if self.shard.health.is_sound()
                && let Err(aborted) = self.log.store_all(&self.space)
                && !matches!(aborted, AbortReason::Full)
            {
                let _ = self.outcome_of(aborted);
            }
            let _ = done.send(());
        }
        let (mut replies, operations) = GroupReplies::new(group.batches);
        if let Some(outcome) = self.refusal() {
            replies.end_rest(&outcome);
            return;
        }
        if operations.is_empty() {
            self.ballast.restore();
            let usage = self.log.measure(&self.space);
            usage.iter().for_each(|usage| self.gauge(usage));
            self.fitting =
                usage.map_or(GROUP_WRITES_MIN, |usage| usage.writes_max()).div_ceil(self.entries_per_write());
            return;
        }
        match self.commit(&mut replies, &operations, Pressure::Free) {
            // The replies leave before the operations are freed.
            Ok(()) => drop(replies),
            Err(AbortReason::Full) => self.commit_deletes(&mut replies, operations),
            Err(aborted) => replies.end_rest(&self.outcome_of(aborted)),
        }
    }
}

impl RefusalLog {
    fn update(&mut self, shard: &Shard, now: Instant) {
        let gauge = *shard.gauges.space.lock();
        if gauge.is_refusing(now) == self.is_refusing
            || self.logged_at.is_some_and(|at| now < at + REFUSAL_LOG_INTERVAL)
        {
            return;
        }
        *self = Self { is_refusing: !self.is_refusing, logged_at: Some(now) };
        let disk_free_bytes = filesystem::available_bytes(&shard.tables.current().file);
        let (shard, used_percent) = (shard.number, gauge.usage.used_percent());
        // Both are warnings, so that a log which has the beginning also has the end.
        let message = match self.is_refusing {
            true => "refusing writes because storage is full; reads and deletes still work. See `quorate status`",
            false => "accepting writes again; storage has free space",
        };
        tracing::warn!(shard, used_percent, disk_free_bytes, "{message}");
    }
}
