//! Notices stalls that are long enough for clients to send their writes to other owners.
//!
//! While the node coordinates writes, every worker ticks often. An idle node saves those wake-ups, so it cannot rule out
//! a stall, and its first puts catch up.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use dynamo::{coordinator::HEARTBEAT_MS, hedging::WRITE_SILENCE_MS, tick::Tick};

/// Leaves room for the network and for rounding.
const STALL_MS: u64 = WRITE_SILENCE_MS - 5;

/// A busy worker can be twice as late without counting as stalled.
const TICK_MS: u64 = STALL_MS / 3;

/// How long workers keep ticking after a write.
const ACTIVE_MS: u64 = 5_000;

/// Shared by the workers, because a write from another owner may be waiting for any of them.
#[derive(Debug)]
pub(super) struct Stalls {
    /// By worker.
    ticked: Vec<AtomicU64>,
    ended: AtomicU64,
    active_until: AtomicU64,
}

impl Stalls {
    pub(super) fn new(workers: usize) -> Self {
        Self { ticked: (0..workers).map(|_| 0.into()).collect(), ended: 0.into(), active_until: 0.into() }
    }

    /// Returns the milliseconds until the worker's next tick.
    pub(super) fn tick(&self, worker: usize, now: Tick) -> u64 {
        if is_stale(&self.ticked[worker], now) {
            self.ended.fetch_max(now.0, SeqCst);
        }
        self.ticked[worker].store(now.0, SeqCst);
        if now.0 < self.active_until.load(SeqCst) { TICK_MS } else { HEARTBEAT_MS }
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
        assert_eq!(stalls.tick(0, Tick(6_060)), 200);
    }
}
