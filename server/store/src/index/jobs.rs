//! The queue of index maintenance jobs (building, scrubbing and dropping indexes) that a shard's writer executes in
//! short steps.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::{ControlFlow, Range},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::{Duration, Instant},
};

use dynamo::{
    ident::StoreKey,
    index::{Catalog, Definition, upkeep::Leftovers},
};
use parking_lot::Mutex;

use super::{
    entries::{MARKER, Scope},
    gaps::Gaps,
};
use crate::{
    lmdb::tables::Tables,
    wal::read_view::{ReadError, View},
};

/// The time limit of one step, during which writes wait.
pub(crate) const STEP_TIME: Duration = Duration::from_millis(2);

/// Maximum number of index entries or records per step, which bounds the size of a commit.
pub(crate) const STEP_ENTRIES: usize = 4_096;

/// While a shard gets writes, the build or drop of a secondary index rests this many times as long as each step took.
const REST_FACTOR: u32 = 3;

/// How long after its last write a shard counts as getting writes.
const BUSY_FOR: Duration = Duration::from_millis(200);

/// The index state that a shard's readers and writer share.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    /// Whether indexes are allowed. They stay disabled while the directory can be opened by earlier releases, which
    /// would not maintain them.
    pub(crate) is_enabled: AtomicBool,
    /// The same for the marks of plain values.
    pub(crate) may_mark_plain: AtomicBool,
    /// True if the shard may have an index; false only if it certainly has none.
    pub(crate) exists: AtomicBool,
    /// Number of deleted entries that listings have skipped because no checkpoint has removed them yet.
    pub(crate) skipped: AtomicU64,
    pub(crate) gaps: Gaps,
    pub(crate) pacing: Mutex<Pacing>,
    /// A damaged record that has stopped a build.
    pub(crate) blocker: Mutex<Option<StoreKey>>,
    /// The secondary indexes that the cluster has; `None` until the node has said so.
    pub(crate) wanted: Mutex<Option<Arc<Catalog>>>,
    /// The secondary indexes that may have a marker. Only the writer changes this, between commits.
    pub(crate) maintained: Mutex<Arc<Catalog>>,
    /// The buckets whose secondary indexes must not be built further.
    pub(crate) over_quota: Mutex<BTreeSet<String>>,
    pub(crate) leftovers: Mutex<Leftovers>,
    /// How often the build of a secondary index has begun since the shard was opened.
    pub(crate) builds: AtomicU64,
    /// The confirmed epochs that are to be stored, each with the value of `builds` for which it holds.
    pub(crate) confirmations: Mutex<Vec<(Arc<Definition>, u64, u64)>>,
    pub(crate) is_damaged: AtomicBool,
    /// How long the scrub may still run before it pauses.
    pub(crate) scrub_budget_us: AtomicU64,
    /// Lets a test stop the jobs after this many steps.
    #[cfg(test)]
    pub(crate) steps_left: Mutex<Option<usize>>,
    /// The job queue, whose first job is running. Only the writer removes jobs.
    pub(crate) jobs: Mutex<VecDeque<Job>>,
}

/// Limits the share of the writer's time that secondary indexes take from clients. Building one reads the whole shard.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    /// The shard's number of writes at the last step.
    writes: u64,
    busy_until: Option<Instant>,
    rests_until: Option<Instant>,
}

#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) scope: Scope,
    pub(crate) purpose: Purpose,
    pub(crate) phase: Phase,
    /// The key at which the phase continues.
    pub(crate) from: Vec<u8>,
    /// The size of the records whose entries the job has checked.
    pub(crate) bytes: u64,
    /// [`STEP_ENTRIES`], or fewer after a step that has found no space.
    pub(crate) step_entries: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Builds or drops the index, as its size requires.
    Review,
    /// Rebuilds the index, because a backward clock jump has revived pruned items, or an earlier release has written to
    /// the shard.
    Restore,
    Prune,
    /// Compares each index with the records, and corrects it.
    Scrub,
    /// Drops all indexes, because a damaged entry may belong to any of them. Their markers are deleted first.
    Reset,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Start,
    RemoveStale,
    AddMissing,
    RemoveAll,
    RemoveExpired { until: u64, last: Vec<u8> },
    Done,
}

impl Pacing {
    /// `writes` counts the writes that the shard has stored.
    pub(crate) fn note_step(&mut self, step: Range<Instant>, writes: u64) {
        if std::mem::replace(&mut self.writes, writes) != writes {
            self.busy_until = Some(step.end + BUSY_FOR);
        }
        let is_busy = self.is_busy(step.end);
        // A step that has waited for a stalled disk is no reason to stop.
        self.rests_until = is_busy.then(|| step.end + (REST_FACTOR * (step.end - step.start)).min(BUSY_FOR));
    }

    /// Whether a job has just run beside clients' writes.
    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        self.busy_until.is_some_and(|until| now < until)
    }

    /// How long the next step has to wait.
    pub(crate) fn rest(&self, now: Instant) -> Option<Duration> {
        self.rests_until.filter(|until| now < *until).map(|until| until - now)
    }
}

impl Job {
    pub(crate) fn is_paced(&self) -> bool {
        matches!(self.scope, Scope::Values(_))
            && !matches!(self.phase, Phase::Start | Phase::Done)
            && self.purpose != Purpose::Scrub
    }

    pub(crate) fn review(scope: Scope) -> Self {
        Self {
            scope,
            purpose: Purpose::Review,
            phase: Phase::Start,
            from: Vec::new(),
            bytes: 0,
            step_entries: STEP_ENTRIES,
        }
    }

    pub(crate) fn scrub() -> Self {
        Self { purpose: Purpose::Scrub, from: vec![MARKER], ..Self::review(Scope::Group(0)) }
    }

    pub(crate) fn restore(scope: Scope) -> Self {
        Self { purpose: Purpose::Restore, ..Self::review(scope) }
    }

    pub(crate) fn prune(scope: Scope, [from, last]: [Vec<u8>; 2], until: u64) -> Self {
        Self { purpose: Purpose::Prune, phase: Phase::RemoveExpired { until, last }, from, ..Self::review(scope) }
    }

    /// Two jobs on one scope could undo each other's work.
    pub(crate) fn excludes(&self, other: &Self) -> bool {
        let is_second_scrub = self.purpose == Purpose::Scrub && other.purpose == Purpose::Scrub;
        self.scope == other.scope || self.purpose == Purpose::Reset || is_second_scrub
    }
}

/// Visits entries for one step, as long as they are wanted. Returns the key at which to continue, if any.
pub(crate) fn walk_briefly(
    view: &View<'_, Tables>,
    table: &'static str,
    from: &[u8],
    is_wanted: impl Fn(&[u8]) -> bool,
    count_max: usize,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), ReadError>,
) -> Result<Option<Vec<u8>>, ReadError> {
    let (began, mut count, mut result) = (Instant::now(), 0, Ok(None));
    view.walk(table, from, &mut |key, value| {
        if !is_wanted(key) {
            return ControlFlow::Break(());
        }
        count += 1;
        let is_late = count > count_max || count % 8 == 0 && began.elapsed() > STEP_TIME;
        result = if is_late { Ok(Some(key.to_vec())) } else { visit(key, value).map(|()| None) };
        if matches!(result, Ok(None)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result
}

#[cfg(test)]
mod tests {
    use super::{Duration, Instant, Pacing};

    #[test]
    fn a_build_rests_only_while_the_shard_gets_writes() {
        let (mut pacing, start) = (Pacing::default(), Instant::now());
        let mut rest_ms = |at_ms: u64, writes| {
            let [began, ended] = [at_ms, at_ms + 2].map(|ms| start + Duration::from_millis(ms));
            pacing.note_step(began..ended, writes);
            pacing.rest(ended).map(|rest| rest.as_millis())
        };
        assert_eq!([rest_ms(0, 0), rest_ms(10, 1), rest_ms(100, 1), rest_ms(300, 1)], [None, Some(6), Some(6), None]);
    }
}
