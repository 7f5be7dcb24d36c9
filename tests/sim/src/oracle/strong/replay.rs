//! Checks a strong key's history by replaying the versions that clients have seen, in clock order, on a sequential
//! register.
//!
//! A call that returned no clock has no known position in that order: a write with an unknown outcome, a write that was
//! replaced before it was acknowledged, or a read of an absent key. Its start and end times confine it to a range of
//! *gaps* between versions. Where a version does not follow from the one before it, such writes must fill the gap, each
//! at most once. It is always safe to pick the write whose range ends first, so no search is needed.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{Call, Checker, EPOCH, Intent, Moment, Verdict};

struct Version<'c> {
    value: Option<i64>,
    /// The calls that returned this version's clock.
    calls: Vec<&'c Call>,
}

/// A call that returned no clock. Gap `n` lies between versions `n` and `n + 1`, and includes the write of `n + 1`.
#[derive(Clone)]
struct Unplaced<'c> {
    call: &'c Call,
    gaps: Range<usize>,
    /// The last version that the call can have read.
    last_version: usize,
    has_written: bool,
    has_erased: bool,
}

struct Replay<'c> {
    checker: Checker<'c>,
    /// The versions in clock order. The first represents the key before any write.
    versions: Vec<Version<'c>>,
    /// The calls without a clock, in the order in which they are used to fill gaps.
    unplaced: Vec<Unplaced<'c>>,
    /// The gaps in which the key was erased.
    erased: BTreeSet<usize>,
    /// The latest time at which a value was found erased. It only grows, so writes with unknown outcomes are
    /// interchangeable.
    erased_by_ms: u64,
}

pub(super) fn run(checker: Checker<'_>) -> Verdict {
    let mut replay = Replay::new(checker);
    let mut successes: Vec<_> = (0..replay.unplaced.len())
        .filter(|at| replay.unplaced[*at].call.response.is_some())
        .map(|at| (replay.last_open_gap(&replay.unplaced[at]), at))
        .collect();
    for gap in 0..replay.versions.len() {
        if let Some(next) = replay.versions.get(gap + 1).map(|version| version.calls[0]) {
            replay.fill(gap).map_err(|problem| format!("{next} follows {}, but {problem}", replay.text(gap)))?;
        }
        // Erase the key as late as possible, because that explains the most calls.
        for (_, at) in successes.extract_if(.., |(last, _)| *last == gap) {
            let it = replay.unplaced[at].clone();
            if it.call.finds_absent() && !it.has_written && !replay.explain_absence(&it, gap) {
                return Err(format!("{} found no value, but nothing erased {}", it.call, replay.text(gap)));
            }
        }
    }
    let mut unseen = replay.unplaced.iter().filter(|it| it.call.response.is_some() && !it.has_written);
    match unseen.find(|it| it.call.is_write() && !it.gaps.clone().any(|gap| replay.can_hide(it.call, gap))) {
        Some(it) => Err(format!("{} fits nowhere after {}", it.call, replay.text(it.gaps.start))),
        None => Ok(()),
    }
}

impl<'c> Replay<'c> {
    fn new(checker: Checker<'c>) -> Self {
        let mut by_clock = BTreeMap::from([(0, Version { value: None, calls: Vec::new() })]);
        for call in checker.successes().filter(|call| call.clock() != 0) {
            by_clock.entry(call.clock()).or_insert(Version { value: call.value(), calls: Vec::new() }).calls.push(call);
        }
        let versions: Vec<Version> = by_clock.into_values().collect();
        let confine = |call: &'c Call| {
            let first = versions.iter().rposition(|it| it.first_seen() < call.began).unwrap_or(0);
            let later = versions.iter().position(|it| it.calls.iter().any(|other| other.began > call.ended));
            let is_unwritten = |at: usize| versions[at].writer().is_some_and(|writer| writer.began > call.ended);
            let last_version = later.map_or(versions.len() - 1, |at| at - usize::from(is_unwritten(at)));
            let gaps = first..later.unwrap_or(versions.len());
            Unplaced { call, gaps, last_version, has_written: false, has_erased: false }
        };
        let mut unplaced: Vec<_> = checker.calls.iter().filter(|call| call.clock() == 0).map(confine).collect();
        // An increment in doubt can produce any sum, so it is the last choice.
        unplaced.sort_by_key(|it| (it.call.ended, matches!(it.call.intent, Intent::Increment { .. })));
        Self { checker, versions, unplaced, erased: BTreeSet::new(), erased_by_ms: 0 }
    }

    /// Finds the writes that lead from a version to the next one.
    fn fill(&mut self, gap: usize) -> Verdict {
        let next = &self.versions[gap + 1];
        let (Some(value), writer, seen) = (next.value, next.writer(), next.first_seen()) else { return Ok(()) };
        let continued = self.continued(gap, value);
        let first = continued.map_or(first_of_epoch(value), |previous| previous + 1);
        for number in first..=value {
            let call = writer.filter(|_| number == value).or_else(|| self.take_writer(gap, number));
            let call = call.ok_or_else(|| format!("no call can have written {number}"))?;
            if number == 1 || matches!(call.intent, Intent::Put { if_absent: true, .. }) {
                // A swap relies on an earlier read, which can have missed a touch.
                let may_be_swap = number == 1 && (call.clock() == 0 || matches!(call.intent, Intent::Swap { .. }));
                let touched_before = if may_be_swap { Moment::START } else { Moment::NEVER };
                if !self.is_absent(gap, touched_before, seen.ms) && !self.erase(gap, seen.ms) {
                    return Err("that value was neither deleted nor expired".to_owned());
                }
            }
        }
        Ok(())
    }

    /// The value before a gap, if increments alone lead from it to this one.
    fn continued(&self, gap: usize, value: i64) -> Option<i64> {
        self.versions[gap].value.filter(|previous| previous / EPOCH == value / EPOCH && *previous < value)
    }

    fn take_writer(&mut self, gap: usize, number: i64) -> Option<&'c Call> {
        let it = self.unplaced.iter_mut().find(|it| !it.has_written && it.can_write(gap, number))?;
        it.has_written = true;
        Some(it.call)
    }

    /// Uses up a write that erases the key in this gap, if there is one.
    fn erase(&mut self, gap: usize, by_ms: u64) -> bool {
        self.erased_by_ms = self.erased_by_ms.max(by_ms);
        let is_unseen = |call: &Call| match call.intent {
            Intent::Put { epoch, .. } => self.versions.iter().all(|it| it.value.is_none_or(|it| it / EPOCH != epoch)),
            _ => true,
        };
        let Some(at) = self.unplaced.iter().position(|it| {
            !it.has_erased
                && it.gaps.contains(&gap)
                && self.checker.erases(it.call, self.erased_by_ms)
                && is_unseen(it.call)
        }) else {
            return false;
        };
        self.unplaced[at].has_erased = true;
        self.erased.insert(gap);
        true
    }

    fn explain_absence(&mut self, finder: &Unplaced, last_gap: usize) -> bool {
        let Call { began, ended, intent, .. } = *finder.call;
        let touched_before = if matches!(intent, Intent::Swap { .. }) { Moment::START } else { began };
        let is_erased = |gap: usize| {
            let mut acknowledged = self.unplaced.iter().filter(|it| it.call.response.is_some());
            self.erased.contains(&gap)
                || acknowledged.any(|it| it.gaps.contains(&gap) && self.checker.erases(it.call, ended.ms))
        };
        // An increment shows the expiry of the unseen put before it, which a faster clock may have found expired.
        let follows_unseen_put = self.versions.get(finder.last_version + 1).is_some_and(|next| {
            let is_its_put = |it: &Unplaced| {
                it.call.began < ended
                    && next.value.is_some_and(|value| it.can_write(finder.last_version, first_of_epoch(value)))
            };
            next.writer().is_some_and(|it| matches!(it.intent, Intent::Increment { .. }))
                && self.unplaced.iter().any(is_its_put)
        });
        let last_version = finder.last_version + usize::from(follows_unseen_put);
        (finder.gaps.start..=last_version).any(|version| self.is_absent(version, touched_before, ended.ms))
            || finder.gaps.clone().any(is_erased)
            || finder.gaps.contains(&last_gap) && self.is_open(last_gap) && self.erase(last_gap, ended.ms)
    }

    /// Whether a version is a tombstone, or may have expired by then despite the touches before a moment.
    fn is_absent(&self, version: usize, touched_before: Moment, by_ms: u64) -> bool {
        let Version { value, calls } = &self.versions[version];
        let binding = calls.iter().filter(|call| !self.checker.has_touches || call.ended < touched_before);
        let requested = calls.iter().filter_map(|call| call.expiry_from(call.began));
        let mut expiries = binding.filter_map(|call| call.shown_expiry_ms()).chain(requested);
        value.is_none() || expiries.all(|ms| self.checker.has_passed(ms, by_ms))
    }

    /// Whether the version after a gap can be independent of the one before, so that the gap can hide other writes.
    fn is_open(&self, gap: usize) -> bool {
        let Some(value) = self.versions.get(gap + 1).and_then(|next| next.value) else { return true };
        self.continued(gap, value).is_none() || value < EPOCH && self.can_write_all(gap, 1..value)
    }

    fn last_open_gap(&self, call: &Unplaced) -> usize {
        call.gaps.clone().rfind(|gap| self.is_open(*gap)).unwrap_or(call.gaps.start)
    }

    /// Whether an acknowledged write can have taken effect in a gap without leading to the next version.
    fn can_hide(&self, call: &Call, gap: usize) -> bool {
        let is_reachable = |value| {
            let first = self.continued(gap, value).map_or(first_of_epoch(value), |previous| previous + 1);
            self.can_write_all(gap, first..value)
        };
        // The sums of epoch 0 recur, so the replay may have given this call's place to another one.
        let has_place = |value| value < EPOCH && self.versions[gap].value < Some(value) && self.has_moved(value, gap);
        call.value().is_some_and(has_place) || self.is_open(gap) && call.value().is_none_or(is_reachable)
    }

    /// Whether a write of this number that the replay has used fits both this gap and an open one.
    fn has_moved(&self, number: i64, gap: usize) -> bool {
        let mut used = self.unplaced.iter().filter(|it| it.has_written && it.can_write(gap, number));
        used.any(|it| it.gaps.clone().any(|other| self.is_open(other)))
    }

    fn can_write_all(&self, gap: usize, numbers: Range<i64>) -> bool {
        let mut left: Vec<_> = self.unplaced.iter().collect();
        numbers.into_iter().all(|number| left.extract_if(.., |it| it.can_write(gap, number)).next().is_some())
    }

    fn text(&self, version: usize) -> String {
        self.versions[version].calls.first().map_or_else(|| "the start".to_owned(), ToString::to_string)
    }
}

impl<'c> Version<'c> {
    fn writer(&self) -> Option<&'c Call> {
        self.calls.iter().copied().find(|call| call.is_write())
    }

    fn first_seen(&self) -> Moment {
        self.calls.iter().map(|call| call.ended).min().unwrap_or(Moment::START)
    }
}

impl Unplaced<'_> {
    fn can_write(&self, gap: usize, number: i64) -> bool {
        self.gaps.contains(&gap)
            && match self.call.intent {
                Intent::Put { epoch, .. } => number == epoch * EPOCH,
                Intent::Swap { sum, .. } => number == sum,
                Intent::Increment { .. } => number % EPOCH != 0 && self.call.value().is_none_or(|sum| sum == number),
                Intent::Read | Intent::Touch | Intent::Delete => false,
            }
    }
}

fn first_of_epoch(value: i64) -> i64 {
    (value - value % EPOCH).max(1)
}
