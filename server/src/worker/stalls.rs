//! Detects stalls of worker threads that are long enough for clients to send their writes to other owners.
//!
//! While the node coordinates writes, every worker records a frequent timer tick. An idle node saves those wake-ups, so
//! it cannot rule out a stall, and its first puts read from a majority in case it has missed writes. Stalls that
//! certainly happened are recorded, to estimate how long a request has waited.

use std::sync::{
    Mutex, MutexGuard, PoisonError,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use dynamo::{coordinator::HEARTBEAT_MS, hedging::WRITE_SILENCE_MS, tick::Tick};

/// The shortest stall that matters: the time after which writes avoid a node, less a margin for the network and for
/// rounding.
const STALL_MS: u64 = WRITE_SILENCE_MS - 5;

/// The tick interval. A busy worker's tick can be late by twice this much without counting as a stall.
const TICK_MS: u64 = STALL_MS / 3;

/// How long workers keep ticking after a write.
const ACTIVE_MS: u64 = 5_000;

/// A tick that is this late is logged as a stall.
const OVERDUE_MS: u64 = 100;

/// After this many further ticks, a worker has polled every socket that became ready during a stall.
const BACKLOG_TICKS: u64 = 3;

/// The stall detector. It is shared by all workers, because a write from another owner may be waiting for any of them.
#[derive(Debug)]
pub(super) struct Stalls {
    /// The time of each worker's last tick.
    ticked: Vec<AtomicU64>,
    ended: AtomicU64,
    active_until: AtomicU64,
    /// Each worker's recorded stalls.
    logs: Vec<Mutex<StallLog>>,
}

/// The stalls of one worker.
#[derive(Debug, Default)]
pub(super) struct StallLog {
    ticks: u64,
    /// The last tick, and when the next one is due.
    interval: Option<(Tick, Tick)>,
    /// Recorded stalls, oldest first. A stall is dropped when a later one is at least as long, because only the longest
    /// since a given time matters.
    stalls: Vec<Stall>,
}

#[derive(Clone, Copy, Debug)]
struct Stall {
    start: Tick,
    end: Tick,
    /// The number of ticks before the stall.
    ticks: u64,
}

impl Stalls {
    pub(super) fn new(workers: usize) -> Self {
        Self {
            ticked: (0..workers).map(|_| 0.into()).collect(),
            ended: 0.into(),
            active_until: 0.into(),
            logs: (0..workers).map(|_| Mutex::default()).collect(),
        }
    }

    /// Returns the milliseconds until the worker's next tick.
    pub(super) fn tick(&self, worker: usize, now: Tick) -> u64 {
        if is_stale(&self.ticked[worker], now) {
            self.ended.fetch_max(now.0, SeqCst);
        }
        self.ticked[worker].store(now.0, SeqCst);
        self.log(worker).tick(now, now.0 < self.active_until.load(SeqCst))
    }

    pub(super) fn log(&self, worker: usize) -> MutexGuard<'_, StallLog> {
        self.logs[worker].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the latest time at which a worker may have been stalled.
    pub(super) fn note_write(&self, now: Tick) -> Tick {
        if self.active_until.load(SeqCst) < now.0 + ACTIVE_MS {
            self.active_until.store(now.0 + ACTIVE_MS, SeqCst);
        }
        if self.ticked.iter().any(|ticked| is_stale(ticked, now)) { now } else { Tick(self.ended.load(SeqCst)) }
    }
}

impl StallLog {
    /// The milliseconds of the longest stall, counting only the time after `since`.
    pub(super) fn longest_ms(&self, since: Tick, now: Tick) -> u64 {
        self.all(now).map(|stall| stall.end.since(stall.start.max(since))).max().unwrap_or(0)
    }

    /// The start of a stall that is so recent that its input may still be unread.
    pub(super) fn backlog_start(&self, now: Tick) -> Option<Tick> {
        self.all(now).find(|stall| self.ticks <= stall.ticks + BACKLOG_TICKS).map(|stall| stall.start)
    }

    fn tick(&mut self, now: Tick, is_active: bool) -> u64 {
        if let Some(stall) = self.unlogged(now) {
            self.stalls.retain(|earlier| earlier.end.since(earlier.start) > now.since(stall.start));
            self.stalls.push(stall);
        }
        self.ticks += 1;
        let next_ms = if is_active || self.backlog_start(now).is_some() { TICK_MS } else { HEARTBEAT_MS };
        self.interval = Some((now, now.after(next_ms)));
        next_ms
    }

    fn all(&self, now: Tick) -> impl Iterator<Item = Stall> {
        self.stalls.iter().copied().chain(self.unlogged(now))
    }

    /// A worker that resumes may serve requests before it ticks.
    fn unlogged(&self, now: Tick) -> Option<Stall> {
        let (start, due) = self.interval?;
        (now.since(due) >= OVERDUE_MS).then_some(Stall { start, end: now, ticks: self.ticks })
    }
}

fn is_stale(ticked: &AtomicU64, now: Tick) -> bool {
    now.since(Tick(ticked.load(SeqCst))) >= STALL_MS
}

#[cfg(test)]
mod tests {
    use super::{StallLog, Stalls, Tick};

    #[test]
    fn a_stall_of_any_worker_counts_before_and_after_it_resumes() {
        let stalls = Stalls::new(2);
        assert_eq!([0, 1].map(|worker| stalls.tick(worker, Tick(1_000))), [200; 2]);
        assert_eq!(stalls.note_write(Tick(1_044)), Tick(1_000));
        assert_eq!(stalls.tick(0, Tick(1_044)), 15);
        assert_eq!(stalls.note_write(Tick(1_045)), Tick(1_045));
        stalls.tick(1, Tick(1_050));
        assert_eq!(stalls.note_write(Tick(1_060)), Tick(1_050));
        assert_eq!([6_060, 6_075, 6_090, 6_105].map(|now| stalls.tick(0, Tick(now))), [15, 15, 15, 200]);
    }

    #[test]
    fn the_log_counts_the_part_of_a_stall_that_follows_an_arrival() {
        let mut log = StallLog::default();
        log.tick(Tick(1_000), false);
        assert_eq!(log.longest_ms(Tick(0), Tick(1_250)), 0);
        assert_eq!(log.longest_ms(Tick(0), Tick(4_000)), 3_000);
        for now in [4_000, 4_015, 4_030] {
            log.tick(Tick(now), false);
            assert_eq!(log.backlog_start(Tick(now)), Some(Tick(1_000)));
        }
        log.tick(Tick(4_045), false);
        assert_eq!(log.backlog_start(Tick(4_045)), None);
        for now in [4_500, 5_000] {
            log.tick(Tick(now), false);
        }
        assert_eq!([3_000, 3_900, 5_001].map(|since| log.longest_ms(Tick(since), Tick(5_010))), [1_000, 500, 0]);
        assert_eq!(log.stalls.len(), 2);
    }
}
