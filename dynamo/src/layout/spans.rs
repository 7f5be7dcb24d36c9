//! Records since which epoch (layout version) each partition has had its owners, in run-length encoded form.
//!
//! A *configuration* is a partition's set of owners, identified by the epoch of the layout that introduced it. A
//! partition's *span* gives its newest configuration, and the oldest that may still be active. A layout that changes
//! only other partitions keeps the configuration's epoch, so a ring change affects only the partitions whose data
//! moves.

use alloc::{vec, vec::Vec};

/// The maximum number of active configurations of a partition: the old one, the new one, one for aborting the move, and
/// a spare for a replacement that is decided before the abort has finished everywhere. The planner refuses a fifth.
pub const CONFIGURATIONS_MAX: usize = 4;

/// The range of a partition's configurations that may be active, according to one layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span {
    /// The epoch of the layout that gave the partition its current owners.
    pub since: u64,
    /// The oldest configuration that may still be active: when the layout was decided, all before it were known to be
    /// retired.
    pub oldest: u64,
}

impl Span {
    /// The span of a stable partition that has had its owners since this epoch.
    pub fn stable(epoch: u64) -> Self {
        Self { since: epoch, oldest: epoch }
    }

    /// Whether only the newest configuration was active when the layout was decided.
    pub fn is_stable(&self) -> bool {
        self.since == self.oldest
    }
}

/// A run of consecutive partitions with the same span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanRun {
    /// The run's first partition. It ends where the next run begins.
    pub first: u32,
    pub span: Span,
}

/// The run-length encoded spans of all partitions of a layout. A ring's first layout has a single run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spans(Vec<SpanRun>);

impl Spans {
    pub fn uniform(span: Span) -> Self {
        Self(vec![SpanRun { first: 0, span }])
    }

    /// All partitions are stable and have had their owners since this epoch: a ring that was never changed.
    pub fn stable(epoch: u64) -> Self {
        Self::uniform(Span::stable(epoch))
    }

    /// Builds the spans from runs, which must be in order, and merges adjacent runs that are equal. Validation is left
    /// to [`super::Layout::check`].
    pub fn from_runs(runs: impl IntoIterator<Item = SpanRun>) -> Self {
        let mut joined: Vec<SpanRun> = Vec::new();
        for run in runs {
            if joined.last().is_none_or(|last| last.span != run.span) {
                joined.push(run);
            }
        }
        Self(joined)
    }

    pub fn from_partitions(spans: impl IntoIterator<Item = Span>) -> Self {
        Self::from_runs((0..).zip(spans).map(|(first, span)| SpanRun { first, span }))
    }

    /// The span of a partition. Beyond the last run it is the last run's; without any run, no configuration is known to
    /// be retired.
    pub fn of(&self, partition: u32) -> Span {
        let at = self.0.partition_point(|run| run.first <= partition);
        at.checked_sub(1).and_then(|at| self.0.get(at)).map_or(Span { since: 1, oldest: 1 }, |run| run.span)
    }

    pub fn runs(&self) -> &[SpanRun] {
        &self.0
    }

    pub fn are_stable(&self) -> bool {
        self.0.iter().all(|run| run.span.is_stable())
    }

    /// Whether these are valid spans for this many partitions, in a layout of this epoch.
    pub(super) fn check(&self, partitions: u32, epoch: u64) -> bool {
        let starts = self.0.first().is_some_and(|run| run.first == 0);
        let ordered = self.0.windows(2).all(|pair| pair[0].first < pair[1].first && pair[0].span != pair[1].span);
        let fits = |run: &SpanRun| {
            let Span { since, oldest } = run.span;
            run.first < partitions && 1 <= oldest && oldest <= since && since <= epoch
        };
        starts && ordered && self.0.iter().all(fits)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::{Span, SpanRun, Spans};

    #[test]
    fn spans_are_found_by_partition_and_equal_neighbours_are_joined() {
        let (old, new) = (Span::stable(1), Span { since: 3, oldest: 1 });
        let spans = Spans::from_partitions([old, old, new, new, old]);
        assert_eq!(spans.runs().len(), 3);
        assert_eq!((0..5).map(|partition| spans.of(partition)).collect::<Vec<_>>(), [old, old, new, new, old]);
        assert!(spans.check(5, 3) && !spans.check(5, 2) && !spans.check(4, 3));
        assert!(!spans.are_stable() && Spans::uniform(old).are_stable());
    }

    #[test]
    fn runs_that_contradict_a_layout_are_noticed() {
        let run = |first, since, oldest| SpanRun { first, span: Span { since, oldest } };
        assert!(!Spans::from_runs([]).check(4, 9));
        assert!(!Spans::from_runs([run(1, 1, 1)]).check(4, 9));
        assert!(!Spans::from_runs([run(0, 1, 2)]).check(4, 9));
        assert!(!Spans::from_runs([run(0, 1, 0)]).check(4, 9));
        assert!(!Spans::from_runs([run(0, 1, 1), run(0, 2, 2)]).check(4, 9));
    }
}
