//! The log of slow operations: what was asked, how long it took, when each owner of the key answered, and how long its disk and the way to it
//! take at this moment. Most slow operations are explained by one disk or one connection.

use std::{
    cell::Cell,
    fmt::Write,
    time::{Duration, Instant},
};

use dynamo::{
    coordinator::CallId,
    ident::StoreKey,
    layout::NodeIndex,
    operation::{Outcome, Reply},
};

use super::{Client, Driver, State, Ticket};
use crate::membership::PeerGauge;

/// Lines of one worker in a second: when everything is slow, a few operations say why.
const LINES_PER_SECOND: u32 = 5;

/// Reads of this node that take longer can make an operation slow.
pub(super) const NOTED_FROM: Duration = Duration::from_millis(1);

/// An answer that came when half of the time was over after which an operation is slow.
#[derive(Debug)]
pub(super) struct LateAnswer {
    /// The number of the operation in its call.
    pub(super) operation: usize,
    /// `None` for this node.
    pub(super) node: Option<NodeIndex>,
    pub(super) after: Duration,
}

/// The lines of this second, and the operations that got none.
#[derive(Debug)]
pub(super) struct SlowLog {
    since: Cell<Instant>,
    lines: Cell<u32>,
    left_out: Cell<u64>,
}

impl SlowLog {
    pub(super) fn new() -> Self {
        Self { since: Cell::new(Instant::now()), lines: Cell::new(0), left_out: Cell::new(0) }
    }

    /// Whether there may be another line; returns how many operations had none since the last one.
    fn take(&self, now: Instant) -> Option<u64> {
        if now.saturating_duration_since(self.since.get()) >= Duration::from_secs(1) {
            self.since.set(now);
            self.lines.set(0);
        }
        self.lines.set(self.lines.get() + 1);
        if self.lines.get() > LINES_PER_SECOND {
            self.left_out.set(self.left_out.get() + 1);
            return None;
        }
        Some(self.left_out.take())
    }
}

impl Driver {
    /// An owner has answered; `None` for this node. If that was late, the log will say so.
    pub(super) fn note_answer(&self, state: &mut State, call: CallId, node: Option<NodeIndex>) {
        let Some(slow) = self.slow_from() else { return };
        let Some(ticket) = state.coordinator.request(call).map(|request| Ticket(request.0)) else { return };
        let Some(client) = state.clients.companion(ticket) else { return };
        let after = state.ended_at.get_or_insert_with(Instant::now).saturating_duration_since(client.began);
        if after >= slow / 2 {
            client.late_answers.push(LateAnswer { operation: ticket.index(), node, after });
        }
    }

    /// How long an operation takes that is slow, if such are logged.
    pub(super) fn slow_from(&self) -> Option<Duration> {
        let slow_ms = self.node.config.log.slow_ms;
        (slow_ms > 0).then(|| Duration::from_millis(u64::from(slow_ms)))
    }

    /// Logs an operation of a client's call that took longer than `log.slow_ms`.
    pub(super) fn note_slow(&self, client: &Client, operation: usize, reply: &Reply, took: Duration) {
        let Some(slow) = self.slow_from().filter(|slow| took >= *slow) else { return };
        let (kind, store_key, bucket) = &client.kinds[operation];
        let Some(left_out) = self.slow_log.take(Instant::now()) else { return };
        let outcome = match &reply.outcome {
            Outcome::Found { .. } => "found",
            Outcome::NotFound { .. } => "not found",
            Outcome::Stored { .. } => "stored",
            Outcome::Failed(failure) => &failure.message,
        };
        tracing::warn!(
            target: "slow",
            took_ms = took.as_millis() as u64,
            id = %store_key.id(),
            need = reply.receipt.need,
            left_out,
            "slow {} in bucket {}: {outcome}; {}",
            kind.name(),
            String::from_utf8_lossy(dynamo::layout::bucket_of(bucket)),
            self.waits(store_key, reply, |node| {
                let mut late = client.late_answers.iter().filter(|late| late.operation == operation).peekable();
                // Another node has coordinated it, and knows.
                late.peek()?;
                Some(late.find(|late| late.node == node).map_or(slow / 2, |late| late.after))
            })
        );
    }

    /// When each owner of a key has answered, and what its disk and the way to it take at this moment.
    fn waits(
        &self,
        store_key: &StoreKey,
        reply: &Reply,
        answered_after: impl Fn(Option<NodeIndex>) -> Option<Duration>,
    ) -> String {
        let known = self.ring_snapshot();
        let layout = known.layout();
        let mut text = String::from("owners:");
        for owner in layout.owners(layout.partition(&store_key.id())) {
            let name = layout.member(owner).map_or("?", |member| &member.name);
            let (disk_ms, round_trip_us) = match Some(owner) == known.me {
                true => (self.node.store.disk_wait_ms(), 0),
                false => (
                    known.gauges(owner).map(PeerGauge::disk_wait_ms).max().unwrap_or_default(),
                    known.gauges(owner).map(PeerGauge::round_trip_micros).max().unwrap_or_default(),
                ),
            };
            let _ = match reply.receipt.answered.contains(&owner) {
                true => {
                    let after = answered_after(Some(owner).filter(|owner| Some(*owner) != known.me));
                    match after {
                        Some(after) => write!(text, " {name} answered within {} ms", after.as_millis()),
                        None => write!(text, " {name} answered"),
                    }
                }
                false => write!(text, " {name} has not answered"),
            };
            let _ = write!(text, " (now disk {disk_ms} ms, round trip {} ms);", round_trip_us / 1_000);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::SlowLog;

    #[test]
    fn a_slow_second_has_a_few_lines_and_the_next_one_counts_the_rest() {
        let (log, now) = (SlowLog::new(), Instant::now());
        let lines = (0..100).filter(|_| log.take(now).is_some()).count();
        assert_eq!(lines, 5);
        assert_eq!(log.take(now + Duration::from_secs(2)), Some(95));
        assert_eq!(log.take(now + Duration::from_secs(2)), Some(0));
    }
}
