//! Decides when a worker offloads large batches of reads, and to which other worker. A connection stays on its worker,
//! so one client's read throughput would otherwise be limited to one CPU. Writes need no offloading, because they wait
//! for the shards' writer threads.
//!
//! Offloading a batch costs two wake-ups and moves its memory to another CPU. So a worker does it only while reads take
//! much of its time, and only to workers that have no calls of their own.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use dynamo::tick::Tick;

/// Minimum number of reads in an offloaded batch. Executing a smaller batch is faster than offloading it.
pub(super) const SHARED_READS_MIN: usize = 64;

/// Minimum number of workers for offloading. With fewer, the kernel's network processing leaves no CPU to spare.
const WORKERS_MIN: usize = 3;

/// A worker is busy if coordinating reads took `1 / BUSY_PARTS` of the last `MEASURED_FOR`. Decoding, encoding and the
/// socket take about twice as long again.
const BUSY_PARTS: u32 = 5;
const MEASURED_FOR: Duration = Duration::from_millis(10);

/// A busy worker offloads calls for this long, and then measures again.
const SHARED_FOR: Duration = Duration::from_millis(500);

/// Maximum number of workers to offload to (helpers). This many keep up with the reads that one worker can decode and
/// encode; more would only have colder CPU caches.
const HELPERS_MAX: usize = 2;

/// Maximum number of offloaded calls in flight. It bounds the memory of their replies, which no other limit covers yet,
/// and the backlog of a busy helper.
const IN_FLIGHT_MAX: usize = 2 * HELPERS_MAX;

/// A worker counts as idle after this long without a call of its own.
const IDLE_MS: u64 = 20;

/// When each worker of a node last had a call of its own.
pub(super) struct LastCalls(Vec<LastCall>);

/// The time of one worker's last call, aligned to its own cache line.
#[derive(Default)]
#[repr(align(128))]
struct LastCall(AtomicU64);

/// One worker's measurements of its own load.
pub(super) struct Sharing {
    worker: usize,
    /// The start of the current measurement, and the time spent on reads since then.
    measured: Cell<(Instant, Duration)>,
    shares_until: Cell<Instant>,
    handed_over: Cell<usize>,
    under_way: Cell<usize>,
}

impl LastCalls {
    pub(super) fn new(workers: usize) -> Self {
        Self((0..workers).map(|_| LastCall::default()).collect())
    }

    pub(super) fn note(&self, worker: usize, now: Tick) {
        self.0[worker].0.store(now.0, Ordering::Relaxed);
    }
}

impl Sharing {
    pub(super) fn new(worker: usize, now: Instant) -> Self {
        let (measured, shares_until) = (Cell::new((now, Duration::ZERO)), Cell::new(now));
        Self { worker, measured, shares_until, handed_over: Cell::new(0), under_way: Cell::new(0) }
    }

    /// This worker has executed a long call of reads itself.
    pub(super) fn note_reads(&self, began: Instant, now: Instant) {
        let (since, before) = self.measured.get();
        let (measured, reading) = (now - since, before + (now - began));
        self.measured.set(if measured < MEASURED_FOR { (since, reading) } else { (now, Duration::ZERO) });
        if measured >= MEASURED_FOR && reading * BUSY_PARTS >= measured {
            self.shares_until.set(now + SHARED_FOR);
        }
    }

    /// The worker that is to execute the next long call of reads, if it is another one. Then [`Sharing::ended`] must
    /// follow.
    pub(super) fn helper(&self, calls: &LastCalls, now: Instant, tick: Tick) -> Option<usize> {
        let workers = calls.0.len();
        if workers < WORKERS_MIN || now >= self.shares_until.get() || self.under_way.get() == IN_FLIGHT_MAX {
            return None;
        }
        let is_idle = |other: &usize| tick.since(Tick(calls.0[*other].0.load(Ordering::Relaxed))) >= IDLE_MS;
        let idle = (1..workers).map(|distance| (self.worker + distance) % workers).filter(is_idle);
        let turn = self.handed_over.replace(self.handed_over.get().wrapping_add(1));
        idle.take(1 + turn % HELPERS_MAX).last().inspect(|_| self.under_way.update(|calls| calls + 1))
    }

    /// Another worker has ended a call.
    pub(super) fn ended(&self) {
        self.under_way.update(|calls| calls - 1);
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use dynamo::tick::Tick;

    use super::{LastCalls, SHARED_FOR, Sharing};

    /// Worker 1 after one call per millisecond, each of which took `took_us`, and the time at the end.
    fn after_reads(took_us: u64) -> (Sharing, Instant) {
        let mut now = Instant::now();
        let sharing = Sharing::new(1, now);
        for _ in 0..30 {
            now += Duration::from_millis(1);
            sharing.note_reads(now - Duration::from_micros(took_us), now);
        }
        (sharing, now)
    }

    #[test]
    fn a_busy_worker_hands_calls_to_idle_ones_in_turn_for_a_while() {
        let (calls, tick) = (LastCalls::new(4), Tick(1_000));
        let (sharing, now) = after_reads(400);
        let helpers = || [(); 4].map(|()| sharing.helper(&calls, now, tick).inspect(|_| sharing.ended()));
        assert_eq!(helpers(), [2, 3, 2, 3].map(Some));
        calls.note(2, tick);
        assert_eq!(helpers(), [3, 0, 3, 0].map(Some));
        [0, 3].into_iter().for_each(|worker| calls.note(worker, tick));
        assert_eq!(helpers(), [None; 4], "all have calls of their own");
        assert_eq!(sharing.helper(&calls, now + SHARED_FOR, Tick(2_000)), None);
        assert_eq!(sharing.helper(&LastCalls::new(2), now, tick), None);
    }

    #[test]
    fn a_worker_whose_helpers_do_not_answer_keeps_further_calls() {
        let ((sharing, now), calls) = (after_reads(400), LastCalls::new(4));
        let handed_over = || (0..10).filter_map(|_| sharing.helper(&calls, now, Tick(1_000))).count();
        assert_eq!(handed_over(), 4);
        sharing.ended();
        assert_eq!(handed_over(), 1);
    }

    #[test]
    fn a_worker_with_time_to_spare_keeps_its_calls() {
        let (sharing, now) = after_reads(100);
        assert_eq!(sharing.helper(&LastCalls::new(4), now, Tick(1_000)), None);
    }
}
