//! The state of *reaping* (purging tombstones and expired values) that a node's threads share: the node's part in the
//! current *audit* (the cluster-wide check that precedes purging), the reaper thread's queues, and its progress.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use dynamo::{
    operation::{ErrorCode, Failure},
    reap::{CacheSize, Filter, Job, Notes, Participant, Policy, Scope, Ticket},
    settings::Settings,
};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use reports::{
    names::list,
    reap::{AbsentNode, ReapRun, ReapStatus, ReapTotals},
    units::duration,
};

use crate::sync::Notify;

/// The number of operator-requested audits that are remembered, including queued ones. A command reads its result
/// within a second.
const RUNS_MAX: usize = 64;

/// How often a node that is short of disk space scans for expired values while it finds none.
pub(crate) const FULL_STRIP_INTERVAL_MS: u64 = 1_000;

pub struct ReapState {
    pub(crate) participant: RwLock<Participant>,
    /// The job of the current audit, until the reaper thread takes it.
    job: Mutex<Option<(Ticket, Job)>>,
    job_given: Notify,
    progress: Mutex<Progress>,
    pub(crate) run_requested: Notify,
    pub(crate) audited: Notify,
    pub(crate) cache_filled: Notify,
}

#[derive(Default)]
pub struct Progress {
    /// `None` while automatic reaping is off.
    pub policy: Option<Policy>,
    /// When this node last completed an audit; before the first, when it started or reaping was switched on.
    pub(crate) audited_at: Duration,
    /// The names of the nodes that audits are waiting for.
    pub(crate) waiting_for: Vec<String>,
    /// The nodes that were absent from the last audit that this node led to completion.
    pub(crate) absent: Vec<AbsentNode>,
    /// The last sweep skipped most of this node's partitions because of absent nodes.
    pub(crate) is_mostly_blocked: bool,
    /// The epoch for which an audit found an accepted proposal. Audits with absent nodes may fail until it is decided.
    pub(crate) undecided_epoch: u64,
    /// Why the last audit that this node led failed.
    pub(crate) error: Option<String>,
    /// The last sweep stopped at its limit.
    pub(crate) has_backlog: bool,
    /// Set if records that have been dead for this long are still stored here, and should be stripped.
    pub(crate) overdue_ms: Option<u64>,
    pub totals: ReapTotals,
    /// Operator-requested audits, oldest first.
    pub(crate) runs: VecDeque<(ReapRun, Scope)>,
    pub(crate) barrier: Option<BarrierRequest>,
    /// The filter of the last audit's scan.
    pub(crate) swept: Option<Filter>,
    /// A pending request for an audit with [`Scope::Pressure`], given as the names of the full buckets.
    pub(crate) pressure: Option<BTreeSet<String>>,
    /// The store, or a quota that does not evict, is nearly full on this node.
    pub(crate) is_short_of_space: bool,
    pub caches: BTreeMap<String, CacheProgress>,
    /// The store has no space for tombstones beyond the caches' quotas.
    pub(crate) lacks_room_for_tombstones: bool,
    pub tombstone_backlog: Option<TombstoneBacklog>,
}

/// The tombstones that keep caches above their quotas on this node, or that it has no space for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TombstoneBacklog {
    pub caches: Vec<String>,
    pub bytes: u64,
    /// The time until the store has no space for more tombstones, at their recent growth rate. `None` if they are not
    /// growing.
    pub time_left: Option<Duration>,
}

#[derive(Clone, Copy, Default)]
pub struct CacheProgress {
    /// The live entries that this node has evicted, and the size of one copy of each.
    pub evicted: u64,
    pub evicted_bytes: u64,
    /// Neither eviction nor an audit is about to free space.
    pub is_exhausted: bool,
    /// The cache's tombstones can't be reaped, and the store has no space for more.
    pub(crate) refuses_new_keys: bool,
    /// The node has just started, and leaves eviction to the other owners.
    pub(crate) is_warming_up: bool,
    /// What the store has space for, if that is less than the quota.
    pub(crate) limit: Option<u64>,
}

impl Progress {
    pub(crate) fn cache(&mut self, name: &str) -> &mut CacheProgress {
        self.caches.entry(name.to_owned()).or_default()
    }
}

/// The primary region's request for an [`Audit::barrier`](dynamo::reap::Audit::barrier).
pub(crate) struct BarrierRequest {
    pub(crate) salt: u64,
    pub(crate) bits: u8,
    pub(crate) answer: Box<dyn FnOnce(Result<Notes, Failure>) + Send>,
}

impl ReapState {
    /// `process` is the number of this start of the data directory.
    pub fn new(process: u64, uptime: Duration, stored: &Settings) -> Self {
        Self {
            participant: RwLock::new(Participant::new(process).resume(stored)),
            job: Mutex::default(),
            job_given: Notify::default(),
            progress: Mutex::new(Progress { audited_at: uptime, ..Progress::default() }),
            run_requested: Notify::default(),
            audited: Notify::default(),
            cache_filled: Notify::default(),
        }
    }

    pub fn participant(&self) -> RwLockReadGuard<'_, Participant> {
        self.participant.read()
    }

    /// The mark for a call that leaves its queue now. The peer knows the process from the handshake.
    pub fn mark(&self) -> u64 {
        self.participant().mark().count
    }

    pub fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    /// Passes a job to the reaper thread. One that still waits belongs to an abandoned audit.
    pub(crate) fn give_job(&self, ticket: Ticket, job: Job) {
        *self.job.lock() = Some((ticket, job));
        self.job_given.notify_one();
    }

    pub(crate) async fn next_job(&self) -> (Ticket, Job) {
        loop {
            if let Some(job) = self.job.lock().take() {
                return job;
            }
            self.job_given.notified().await;
        }
    }

    /// Queues an operator's audit.
    pub(crate) fn request_run(&self, run: ReapRun, scope: Scope) -> Result<(), Failure> {
        let runs = &mut self.progress().runs;
        if runs.len() >= RUNS_MAX && runs.front().is_some_and(|(oldest, _)| oldest.is_done) {
            runs.pop_front();
        }
        if runs.len() >= RUNS_MAX {
            let message =
                format!("{RUNS_MAX} reaping requests are waiting on this node; nothing was done, try again later");
            return Err(Failure::new(ErrorCode::Overloaded, message));
        }
        runs.push_back((run, scope));
        self.run_requested.notify_one();
        Ok(())
    }

    /// Replaces a queued request, whose `answer` is then dropped.
    pub fn request_barrier(&self, salt: u64, bits: u8, answer: impl FnOnce(Result<Notes, Failure>) + Send + 'static) {
        self.progress().barrier = Some(BarrierRequest { salt, bits, answer: Box::new(answer) });
        self.run_requested.notify_one();
    }

    /// Requests an audit with [`Scope::Pressure`], from whichever node leads them.
    pub fn hurry(&self, full: Vec<String>) {
        self.progress().pressure.get_or_insert_default().extend(full);
    }

    pub(crate) fn can_audit(&self) -> bool {
        let progress = self.progress();
        progress.policy.is_some() && progress.waiting_for.is_empty()
    }

    /// Whether audits can remove most of this node's tombstones, as far as it knows.
    pub(crate) fn can_reap(&self) -> bool {
        self.can_audit() && !self.progress().is_mostly_blocked
    }

    /// The size that a cache with this quota may have now.
    pub fn cache_limit(&self, bucket: &str, quota: u64) -> u64 {
        self.progress().caches.get(bucket).and_then(|cache| cache.limit).map_or(quota, |limit| limit.min(quota))
    }

    /// The part of a cache that counts against its limit when a write arrives.
    pub fn counted_bytes(&self, size: CacheSize) -> u64 {
        // Writers wait for an audit only if one can help.
        let lacks_room = self.progress().lacks_room_for_tombstones;
        if lacks_room && self.can_reap() { size.bytes() } else { size.entry_bytes }
    }

    pub fn refuses_new_keys(&self, bucket: &str) -> bool {
        self.progress().caches.get(bucket).is_some_and(|cache| cache.refuses_new_keys)
    }

    pub fn is_warming_up(&self, bucket: &str) -> bool {
        self.progress().caches.get(bucket).is_some_and(|cache| cache.is_warming_up)
    }

    /// Wakes the evictor, and returns whether it can free space in this cache.
    pub fn request_eviction(&self, bucket: &str) -> bool {
        self.cache_filled.notify_one();
        self.progress().caches.get(bucket).is_none_or(|cache| !cache.is_exhausted)
    }

    pub fn status(&self, uptime: Duration) -> ReapStatus {
        let progress = self.progress();
        let since_audit_ms = u64::try_from(uptime.saturating_sub(progress.audited_at).as_millis()).unwrap_or(u64::MAX);
        ReapStatus {
            after_ms: progress.policy.map(|policy| policy.after_ms),
            interval_ms: progress.policy.map(|policy| policy.interval_ms()),
            since_audit_ms,
            is_stalled: progress.policy.is_some_and(|policy| policy.is_stalled(since_audit_ms)),
            waiting_for: progress.waiting_for.clone(),
            error: progress.error.clone(),
            absent: progress.policy.map(|_| progress.absent.clone()).unwrap_or_default(),
            totals: progress.totals,
        }
    }

    /// The part of a `storage_full` error that explains when space will be freed.
    pub fn outlook(&self) -> String {
        let progress = self.progress();
        let Some(policy) = progress.policy else {
            return "Automatic reaping is off: `quorate reap --yes` removes deleted and expired keys".to_owned();
        };
        let values_ms = policy.strip_grace_ms(0, true).unwrap_or(0) + FULL_STRIP_INTERVAL_MS;
        let keys = match &progress.waiting_for[..] {
            [] if progress.is_mostly_blocked => "once the nodes that `quorate status` names are back".to_owned(),
            [] => format!(
                "within {} (or now, with `quorate reap --yes`)",
                duration(policy.after_ms + policy.interval_ms())
            ),
            names => format!("once {} can be reached", list(names)),
        };
        format!(
            "Space is reclaimed automatically: deleted or expired keys are removed {keys}. Values of 32 bytes or more \
             are freed about {} after they expire",
            duration(values_ms)
        )
    }
}

#[cfg(test)]
mod tests {

    #[test]
    fn a_finished_run_makes_room_and_waiting_ones_do_not() {
        use super::{ErrorCode, RUNS_MAX, ReapRun, ReapState, Scope};

        let state = ReapState::new(1, std::time::Duration::ZERO, &super::Settings::default());
        let request = |id| state.request_run(ReapRun { id, ..ReapRun::default() }, Scope::All);
        (0..RUNS_MAX as u64).for_each(|id| request(id).unwrap());
        assert_eq!(request(100).unwrap_err().code, ErrorCode::Overloaded);
        state.progress().runs[0].0.is_done = true;
        request(101).unwrap();
        assert!(request(102).is_err());
        let ids: Vec<u64> = state.progress().runs.iter().map(|(run, _)| run.id).collect();
        assert_eq!((ids.len(), ids[0], ids[RUNS_MAX - 1]), (RUNS_MAX, 1, 101));
    }
}
