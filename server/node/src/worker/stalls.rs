//! Detects stalls of worker threads that are long enough for clients to send their writes to other owners.
//!
//! While the node coordinates writes, every worker records a frequent timer tick. An idle node saves those wake-ups, so
//! it cannot rule out a stall, and its first puts read from a majority in case it has missed writes. Stalls that
//! certainly happened are recorded, to estimate how long a request has waited.

use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::{Duration, Instant},
};

use dynamo::{coordinator::HEARTBEAT_MS, hedging::WRITE_SILENCE_MS, tick::Tick};
use wire::StallLog;

/// The shortest stall that matters: the time after which writes avoid a node, less a margin for the network and for
/// rounding.
const STALL_MS: u64 = WRITE_SILENCE_MS - 5;

/// The tick interval. A busy worker's tick can be late by twice this much without counting as a stall.
const TICK_MS: u64 = STALL_MS / 3;

/// How long workers keep ticking after a write.
const ACTIVE_MS: u64 = 5_000;

/// The stall detector. It is shared by all workers, because a write from another owner may be waiting for any of them.
#[derive(Debug)]
pub(super) struct Stalls {
    /// The time of each worker's last tick.
    ticked: Vec<AtomicU64>,
    ended: AtomicU64,
    active_until: AtomicU64,
    /// Each worker's recorded stalls.
    logs: Vec<StallLog>,
}

impl Stalls {
    pub(super) fn new(workers: usize) -> Self {
        Self {
            ticked: (0..workers).map(|_| 0.into()).collect(),
            ended: 0.into(),
            active_until: 0.into(),
            logs: (0..workers).map(|_| StallLog::default()).collect(),
        }
    }

    /// Returns the milliseconds until the worker's next tick.
    pub(super) fn tick(&self, worker: usize, now: Tick) -> u64 {
        if is_stale(&self.ticked[worker], now) {
            self.ended.fetch_max(now.0, SeqCst);
        }
        self.ticked[worker].store(now.0, SeqCst);
        let interval_ms = if now.0 < self.active_until.load(SeqCst) { TICK_MS } else { HEARTBEAT_MS };
        self.log(worker).tick(Instant::now(), Duration::from_millis(interval_ms)).as_millis() as u64
    }

    pub(super) fn log(&self, worker: usize) -> &StallLog {
        &self.logs[worker]
    }

    /// Returns the latest time at which a worker may have been stalled.
    pub(super) fn note_write(&self, now: Tick) -> Tick {
        if self.active_until.load(SeqCst) < now.0 + ACTIVE_MS {
            self.active_until.store(now.0 + ACTIVE_MS, SeqCst);
        }
        if self.ticked.iter().any(|ticked| is_stale(ticked, now)) { now } else { Tick(self.ended.load(SeqCst)) }
    }
}

fn is_stale(ticked: &AtomicU64, now: Tick) -> bool {
    now.since(Tick(ticked.load(SeqCst))) >= STALL_MS
}

#[cfg(test)]
mod tests {
    use super::{Stalls, Tick};

    #[test]
    fn a_stall_of_any_worker_counts_before_and_after_it_resumes() {
        let stalls = Stalls::new(2);
        assert_eq!([0, 1].map(|worker| stalls.tick(worker, Tick(1_000))), [200; 2]);
        assert_eq!(stalls.note_write(Tick(1_044)), Tick(1_000));
        assert_eq!(stalls.tick(0, Tick(1_044)), 15);
        assert_eq!(stalls.note_write(Tick(1_045)), Tick(1_045));
        stalls.tick(1, Tick(1_050));
        assert_eq!(stalls.note_write(Tick(1_060)), Tick(1_050));
        assert_eq!([6_059, 6_060].map(|now| stalls.tick(0, Tick(now))), [15, 200]);
    }
}
