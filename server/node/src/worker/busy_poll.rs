//! Busy-polls instead of sleeping while a worker's events arrive in quick succession, such as the requests of a
//! sequential client or the completions of disk flushes. It uses the same heuristic as the store's writer threads. At
//! most one worker of a node polls at a time, and none on an idle node.

use std::{
    cell::Cell,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use store::{AverageGap, POLL_WINDOW, yield_cpu};
use tokio::{sync::Notify, task::yield_now, time::sleep};

pub(super) struct BusyPoll {
    is_on: bool,
    event_at: Cell<Instant>,
    usual_gap: Cell<AverageGap>,
    /// Whether a write was sent to a peer since the last client's call arrived.
    is_replicating: Cell<bool>,
    is_wanted: Cell<bool>,
    wanted: Notify,
}

impl BusyPoll {
    pub(super) fn new(is_on: bool) -> Self {
        let (event_at, usual_gap) = (Cell::new(Instant::now()), Cell::new(AverageGap::new(is_on)));
        let (is_replicating, is_wanted) = Default::default();
        Self { is_on, event_at, usual_gap, is_replicating, is_wanted, wanted: Notify::new() }
    }

    /// Records that a client's call has arrived.
    pub(super) fn note_call(&self) {
        self.is_replicating.set(false);
    }

    /// Records that the worker has an event to handle.
    pub(super) fn note_event(&self, now: Instant) {
        let gap = now.saturating_duration_since(self.event_at.replace(now));
        if self.is_replicating.get() {
            return;
        }
        self.usual_gap.set(self.usual_gap.get().after(gap));
        if self.usual_gap.get().is_worth_polling() && !self.is_wanted.replace(true) {
            self.wanted.notify_one();
        }
    }

    /// Records that the worker has sent a write to a peer. Beside the peer's flush, a faster wake-up is not worth the
    /// CPU time, so polling stops until the events of later calls follow each other closely.
    pub(super) fn note_replication(&self) {
        self.is_replicating.set(true);
        self.usual_gap.set(AverageGap::new(self.is_on));
    }

    /// Runs the busy-poll loop, which polls on request. Never returns. `is_taken` is set while any worker of the node
    /// is polling.
    pub(super) async fn run(&self, is_taken: &AtomicBool) {
        loop {
            self.wanted.notified().await;
            if !is_taken.swap(true, Ordering::Relaxed) {
                let rest = self.poll().await;
                is_taken.store(false, Ordering::Relaxed);
                if let Some(rest) = rest {
                    sleep(rest).await;
                }
            }
            self.is_wanted.set(false);
        }
    }

    /// Polls until that is no longer worthwhile, or until a yield takes too long. In the latter case, returns how long
    /// to back off.
    async fn poll(&self) -> Option<Duration> {
        loop {
            let event_at = self.event_at.get();
            // The runtime polls its sockets at each yield. Replies are sent one turn after they were produced.
            yield_now().await;
            yield_now().await;
            if !self.usual_gap.get().is_worth_polling() {
                return None;
            }
            if self.event_at.get() != event_at {
                continue;
            }
            if event_at.elapsed() >= POLL_WINDOW {
                return None;
            }
            if let Some(rest) = yield_cpu() {
                return Some(rest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::BusyPoll;

    #[test]
    fn a_worker_polls_only_where_events_follow_each_other_closely() {
        let is_wanted = |is_on, gaps_us: &[u64]| {
            let (polling, mut now) = (BusyPoll::new(is_on), Instant::now());
            for gap in gaps_us.iter().cycle().take(100) {
                now += Duration::from_micros(*gap);
                polling.note_event(now);
            }
            polling.is_wanted.get()
        };
        assert!(is_wanted(true, &[100, 250]));
        assert!(!is_wanted(true, &[400]));
        assert!(!is_wanted(true, &[10_000, 20, 150, 20]), "a hundred writes a second");
        assert!(!is_wanted(false, &[0]), "it is switched off");
    }

    #[test]
    fn a_worker_does_not_poll_for_the_replies_to_replicated_writes() {
        let (polling, mut now) = (BusyPoll::new(true), Instant::now());
        let mut events = |gaps_us: &[u64]| {
            for gap_us in gaps_us {
                now += Duration::from_micros(*gap_us);
                polling.note_event(now);
            }
        };
        for _ in 0..20 {
            polling.note_call();
            events(&[100, 50]);
            polling.note_replication();
            // Each reply of a peer is several events.
            events(&[200, 50, 0, 0, 0, 50, 0, 0, 0]);
        }
        assert!(!polling.is_wanted.get());
        polling.note_call();
        events(&[50; 10]);
        assert!(polling.is_wanted.get(), "gets");
    }
}
