//! A thread pool that performs blocking disk reads on behalf of other threads. Its threads start on demand and stay
//! until the pool is dropped. It runs batches of short steps, and knows nothing of what they read.

use std::{
    collections::VecDeque,
    mem,
    ops::Range,
    panic::{self, AssertUnwindSafe},
    sync::Arc,
    thread::{self, JoinHandle},
};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Maximum number of threads. At two milliseconds per read, they reach the 16,000 IOPS of a large cloud volume. Each
/// holds at most one of LMDB's reader slots.
pub(crate) const THREADS_MAX: usize = 32;

/// A thread takes this many steps of a batch together, which saves waking a thread for each. It takes only one if more
/// than [`THREADS_MAX`] steps would then run: a longer queue at the disk would delay flushes.
const STEPS_TOGETHER_MAX: usize = 8;

type Work = Arc<dyn Fn(Range<usize>) + Send + Sync>;

#[derive(Default)]
pub(crate) struct ReadPool(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    wake: Condvar,
}

#[derive(Default)]
struct State {
    /// The queued batches. They are served round-robin, so that a short batch does not wait for a long one.
    batches: VecDeque<(Work, Range<usize>)>,
    queued_steps: usize,
    running_steps: usize,
    threads: Vec<JoinHandle<()>>,
    idle_threads: usize,
    /// Whether a thread is about to check for work. It wakes the next one, so a submitter pays for one wake-up at most.
    is_waking: bool,
    is_closed: bool,
}

impl ReadPool {
    /// Queues calls of `work` for ranges that cover `0..steps` once, and drops `work` after the last has returned. Returns
    /// false and calls nothing if `queued_max` steps are waiting already, or if no thread can be started.
    pub(crate) fn submit(
        &self,
        steps: usize,
        queued_max: usize,
        work: impl Fn(Range<usize>) + Send + Sync + 'static,
    ) -> bool {
        if steps == 0 {
            return true;
        }
        let mut state = self.0.state.lock();
        if state.queued_steps >= queued_max || state.threads.is_empty() && !self.0.start_thread(&mut state) {
            return false;
        }
        state.batches.push_back((Arc::new(work), 0..steps));
        state.queued_steps += steps;
        self.0.wake_next(state);
        true
    }

    #[cfg(test)]
    pub(crate) fn threads(&self) -> usize {
        self.0.state.lock().threads.len()
    }
}

impl Drop for ReadPool {
    /// Cancels the queued steps, and waits for the running ones.
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        let (threads, canceled) = (mem::take(&mut state.threads), mem::take(&mut state.batches));
        drop((state, canceled));
        self.0.wake.notify_all();
        for thread in threads {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn run(self: Arc<Self>) {
        let mut state = self.state.lock();
        state.is_waking = false;
        while !state.is_closed {
            let Some((work, steps)) = state.batches.pop_front() else {
                state.idle_threads += 1;
                self.wake.wait(&mut state);
                state.idle_threads -= 1;
                state.is_waking = false;
                continue;
            };
            let together = steps.len().min(STEPS_TOGETHER_MAX);
            let count = if state.running_steps + together <= THREADS_MAX { together } else { 1 };
            if steps.len() > count {
                state.batches.push_back((Arc::clone(&work), steps.start + count..steps.end));
            }
            state.queued_steps -= count;
            state.running_steps += count;
            self.wake_next(state);
            // The panic hook has logged the bug. The pool must not lose a thread to it.
            let _ = panic::catch_unwind(AssertUnwindSafe(move || work(steps.start..steps.start + count)));
            state = self.state.lock();
            state.running_steps -= count;
        }
    }

    /// Wakes or starts one more thread if steps are waiting.
    fn wake_next(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.batches.is_empty() || state.is_waking {
            return;
        }
        if state.idle_threads > 0 {
            state.is_waking = true;
            drop(state);
            self.wake.notify_one();
        } else if state.threads.len() < THREADS_MAX {
            self.start_thread(&mut state);
        }
    }

    fn start_thread(self: &Arc<Self>, state: &mut State) -> bool {
        let shared = Arc::clone(self);
        let Ok(thread) = thread::Builder::new().name("read-pool".to_owned()).spawn(|| shared.run()) else {
            return false;
        };
        state.threads.push(thread);
        state.is_waking = true;
        true
    }
}

#[cfg(test)]
impl ReadPool {
    /// Occupies all threads. Each message releases one of them, and dropping the sender releases the rest.
    pub(crate) fn stall(&self) -> std::sync::mpsc::Sender<()> {
        let (release, released) = std::sync::mpsc::channel();
        let (released, started) = (Arc::new(Mutex::new(released)), Arc::new(std::sync::Barrier::new(THREADS_MAX + 1)));
        for _ in 0..THREADS_MAX {
            let (released, started) = (Arc::clone(&released), Arc::clone(&started));
            assert!(self.submit(1, usize::MAX, move |_| {
                started.wait();
                let _ = released.lock().recv();
            }));
        }
        started.wait();
        release
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread};

    use super::{ReadPool, THREADS_MAX};

    #[test]
    fn a_short_batch_does_not_wait_for_the_end_of_a_long_one_and_each_step_runs_once() {
        let (pool, (done, order)) = (ReadPool::default(), mpsc::channel());
        let release = pool.stall();
        for (name, steps) in [('a', 4), ('b', 1)] {
            let done = done.clone();
            assert!(pool.submit(steps, usize::MAX, move |steps| done.send((name, steps)).unwrap()));
        }
        drop(done);
        release.send(()).unwrap();
        assert_eq!(order.iter().collect::<Vec<_>>(), [('a', 0..1), ('b', 0..1), ('a', 1..2), ('a', 2..3), ('a', 3..4)]);
        assert_eq!(pool.threads(), THREADS_MAX);
    }

    #[test]
    fn a_pool_that_is_not_busy_runs_steps_together() {
        let (pool, (done, calls)) = (ReadPool::default(), mpsc::channel());
        assert!(pool.submit(19, usize::MAX, move |steps| done.send(steps).unwrap()));
        let mut calls: Vec<_> = calls.iter().collect();
        calls.sort_by_key(|steps| steps.start);
        assert_eq!(calls, [0..8, 8..16, 16..19]);
    }

    #[test]
    fn steps_that_panic_cost_the_pool_no_thread() {
        let pool = ReadPool::default();
        assert!(pool.submit(2 * THREADS_MAX, usize::MAX, |_| std::panic::resume_unwind(Box::new(()))));
        drop(pool.stall());
    }

    #[test]
    fn dropping_the_pool_cancels_queued_steps() {
        let (pool, (done, steps)) = (ReadPool::default(), mpsc::channel());
        let release = pool.stall();
        assert!(pool.submit(10, usize::MAX, move |step| done.send(step).unwrap()));
        let closing = thread::spawn(|| drop(pool));
        assert_eq!(steps.iter().count(), 0);
        assert!(!closing.is_finished(), "it waits for the running steps");
        drop(release);
        closing.join().unwrap();
    }
}
