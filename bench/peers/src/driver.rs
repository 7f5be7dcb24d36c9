//! Issues operations and times them, on the thread that also runs the client's connections.

use std::{
    cell::{Cell, RefCell},
    iter,
    path::PathBuf,
    rc::Rc,
    time::{Duration, Instant},
};

use dynamo::random::Random;
use rustix::time::{self, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags};
use serde::{Deserialize, Serialize};
use tokio::{io::AsyncReadExt, net::unix::pipe, sync::Semaphore, task::JoinSet, time::timeout_at};

use crate::{Outcome, TIMEOUT, histogram::Histogram, store::Slot, workload::Operation};

/// The schedule's start is delayed by this much per slot (concurrent task), so that spawning the slots does not delay
/// the first operations.
const SPAWN_TIME: Duration = Duration::from_micros(20);

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Run {
    pub(crate) operation: Operation,
    pub(crate) in_flight: usize,
    pub(crate) seconds: f64,
    /// Target operations per second. If `None`, each slot starts an operation when its previous one ends.
    pub(crate) rate: Option<f64>,
    /// A run at a fixed rate continues past `seconds` while this file exists.
    pub(crate) hold: Option<PathBuf>,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Tally {
    /// Operations that succeeded.
    pub(crate) operations: u64,
    pub(crate) elapsed_ns: u128,
    /// The latencies of all operations. Those that never ended count until the end of the run.
    pub(crate) buckets: Histogram,
    /// Operations that failed or never ended.
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
    /// Reads with a missing or wrong value.
    pub(crate) invalid: u64,
    /// The latencies and the error count of writes only: a subset of `buckets` and `errors`.
    pub(crate) write_buckets: Histogram,
    pub(crate) write_errors: u64,
}

/// Calls `step` repeatedly, as `run` specifies. `step` receives a slot and whether to write, and returns whether its
/// result was valid.
pub(crate) async fn run(run: &Run, step: impl AsyncFn(Slot, bool) -> Outcome<bool> + 'static) -> Outcome<Tally> {
    let (random, write_percent) = (Rc::new(RefCell::new(Random::new(0))), run.operation.write_percent());
    let draw_write = move || random.borrow_mut().below(100) < write_percent;
    let began = Instant::now() + run.rate.map_or(Duration::ZERO, |_| SPAWN_TIME * run.in_flight as u32);
    let until = began + Duration::from_secs_f64(run.seconds);
    let schedule = run.rate.map(|rate| Schedule::new(began, rate));
    // The start time of each slot's current operation, and whether it writes.
    let started = vec![Cell::new(None); run.in_flight];
    let shared = Rc::new((step, schedule, RefCell::new(Tally::default()), started));
    let mut slots = JoinSet::new();
    for slot in 0..run.in_flight {
        let (shared, draw_write) = (shared.clone(), draw_write.clone());
        slots.spawn_local(async move {
            let (step, schedule, tally, started) = &*shared;
            let mut now = Instant::now();
            while let Some(start) = match schedule {
                Some(schedule) => schedule.next().await,
                None => (now < until).then_some(now),
            } {
                let is_write = draw_write();
                started[slot].set(Some((start, is_write)));
                let result = step(slot, is_write).await;
                started[slot].set(None);
                now = Instant::now();
                tally.borrow_mut().count(now - start, is_write, result);
            }
        });
    }
    let (_, schedule, tally, started) = &*shared;
    if let Some(schedule) = schedule {
        schedule.pace(|now| now < until || run.hold.as_ref().is_some_and(|file| file.exists())).await?;
    }
    // Operations that miss this deadline are counted below.
    let _ = timeout_at((until.max(Instant::now()) + TIMEOUT).into(), slots.join_all()).await;
    let mut tally = tally.take();
    tally.count_unfinished(started, schedule.as_ref(), draw_write, Instant::now());
    tally.elapsed_ns = began.elapsed().as_nanos();
    Ok(tally)
}

impl Tally {
    /// Counts the operations that are still running, or are due and never started, as failures at `end`.
    fn count_unfinished(
        &mut self,
        started: &[Cell<Option<(Instant, bool)>>],
        schedule: Option<&Schedule>,
        draw_write: impl Fn() -> bool,
        end: Instant,
    ) {
        let waiting = iter::from_fn(|| Some((schedule?.take_due()?, draw_write())));
        for (start, is_write) in started.iter().filter_map(Cell::get).chain(waiting) {
            self.count(end - start, is_write, Err("the operation did not finish".into()));
        }
    }

    fn count(&mut self, latency: Duration, is_write: bool, result: Outcome<bool>) {
        self.buckets.add(latency, 1);
        if is_write {
            self.write_buckets.add(latency, 1);
            self.write_errors += u64::from(result.is_err());
        }
        match result {
            Ok(true) => self.operations += 1,
            Ok(false) => self.invalid += 1,
            Err(error) => {
                self.errors += 1;
                self.first_error.get_or_insert_with(|| error.to_string());
            }
        }
    }
}

/// Evenly spaced start times. Latency counts from these even if no slot is free, which avoids coordinated omission.
struct Schedule {
    began: Instant,
    interval: Duration,
    due: Cell<u64>,
    taken: Cell<u64>,
    /// One for each operation that is due and not taken. Closed after the last one is due.
    permits: Semaphore,
}

impl Schedule {
    fn new(began: Instant, rate: f64) -> Self {
        let interval = Duration::from_secs_f64(1.0 / rate);
        Self { began, interval, due: Cell::new(0), taken: Cell::new(0), permits: Semaphore::new(0) }
    }

    /// Uses a timerfd, because Tokio's timers would add up to a millisecond to every latency.
    async fn pace(&self, continues: impl Fn(Instant) -> bool) -> Outcome<()> {
        let timer = time::timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK)?;
        // A zero would disarm the timer.
        let first = (self.began + self.interval).saturating_duration_since(Instant::now()).max(Duration::from_nanos(1));
        let ticks = Itimerspec { it_interval: self.interval.try_into()?, it_value: first.try_into()? };
        time::timerfd_settime(&timer, TimerfdTimerFlags::empty(), &ticks)?;
        // It reads like a pipe, and `AsyncFd` would need `unsafe`.
        let mut timer = pipe::Receiver::from_owned_fd_unchecked(timer)?;
        while continues(Instant::now()) {
            timer.read_u64().await?;
            let due = self.began.elapsed().div_duration_f64(self.interval) as u64;
            self.permits.add_permits((due - self.due.replace(due)) as usize);
        }
        self.permits.close();
        Ok(())
    }

    /// Waits until an operation is due, and returns when it should have started.
    async fn next(&self) -> Option<Instant> {
        if let Ok(permit) = self.permits.acquire().await {
            permit.forget();
        }
        self.take_due()
    }

    fn take_due(&self) -> Option<Instant> {
        (self.taken < self.due).then(|| {
            self.taken.set(self.taken.get() + 1);
            self.began + self.interval.mul_f64(self.taken.get() as f64)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, time::Duration};

    use tokio::{task::LocalSet, time::sleep};

    use super::{Instant, Operation, Run, Schedule, Tally, run};

    #[test]
    fn operations_that_never_finish_or_start_have_latencies() {
        let (schedule, mut tally) = (Schedule::new(Instant::now(), 1.0), Tally::default());
        schedule.due.set(3);
        let started = [Cell::new(schedule.take_due().zip(Some(true))), Cell::new(None)];
        tally.count_unfinished(&started, Some(&schedule), || false, schedule.began + Duration::from_secs(10));
        assert_eq!((tally.errors, tally.write_errors, tally.write_buckets.count()), (3, 1, 1));
        assert_eq!([7, 8, 9, 10].map(|seconds| tally.buckets.count_from(Duration::from_secs(seconds))), [3, 2, 1, 0]);
    }

    #[tokio::test]
    async fn a_stall_counts_for_every_operation_that_it_delays() {
        let calls = Cell::new(0);
        let step = async move |_, _| match calls.replace(calls.get() + 1) {
            0 => {
                sleep(Duration::from_millis(400)).await;
                Err("stalled".into())
            }
            call => Ok(call != 1),
        };
        let load = Run { operation: Operation::C, in_flight: 1, seconds: 0.3, rate: Some(1_000.0), hold: None };
        let tally = LocalSet::new().run_until(run(&load, step)).await.unwrap();
        assert_eq!((tally.errors, tally.invalid, tally.first_error.as_deref()), (1, 1, Some("stalled")));
        assert!(tally.buckets.count_from(Duration::from_millis(200)) >= 200, "{tally:?}");
    }
}
