//! Describes slow requests for the log and for `quorate slow`: the request and its client, when each owner of the key
//! responded, and the current latency of that owner's disk and connection. Most slow operations are explained by one
//! disk or one connection.
//!
//! The log omits keys, because people other than the cluster's operators may read it.

use std::{
    cell::Cell,
    fmt::Write,
    time::{Duration, Instant},
};

use dynamo::{
    coordinator::CallId,
    ident::{StoreKey, user_key},
    layout::NodeIndex,
    operation::{Outcome, Reply},
};
use reports::diagnosis::{Cause, ReplicaTiming, SlowRequest, Timing};

use super::{Client, Driver, State, Ticket, counting::RangeRead};
use crate::{
    access::Identity,
    membership::PeerGauge,
    process::clock::wall_ms,
    range_reads::FOR_CLIENTS,
    worker::{
        operation_metrics::{Ending, Kind},
        request::{Request, Target},
    },
};

/// Maximum number of log lines per worker per second. When everything is slow, a few operations are enough to show why.
const LINES_PER_SECOND: u32 = 5;

/// Local reads that take longer than this are recorded, because they can make an operation slow.
pub(super) const NOTED_FROM: Duration = Duration::from_millis(1);

/// An owner's reply that arrived after at least half of the slow-request threshold.
#[derive(Debug)]
pub(super) struct LateAnswer {
    /// The index of the operation in its call.
    pub(super) operation: usize,
    /// The owner that replied; `None` for this node.
    pub(super) node: Option<NodeIndex>,
    pub(super) after: Duration,
}

/// The rate limiter of the log: counts this second's lines, and the operations that were not logged.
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

    /// If the rate limit allows another line, returns the number of operations that were suppressed since the last one.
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
    /// Records an owner's reply if it was late; `None` stands for this node.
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
    fn slow_from(&self) -> Option<Duration> {
        let slow_ms = self.node.config.log.slow_ms;
        (slow_ms > 0).then(|| Duration::from_millis(u64::from(slow_ms)))
    }

    pub(super) fn is_slow(&self, took: Duration) -> bool {
        self.slow_from().is_some_and(|slow| took >= slow)
    }

    /// Records a slow call by the operation that finished last, which has this number in it.
    pub(super) fn note_slow(
        &self,
        client: &Client,
        (at, request): (usize, Request<'_>),
        reply: &Reply,
        took: Duration,
    ) {
        let Target::Key(address) = request.target else { return };
        if address.is_reserved() {
            return;
        }
        let known = self.ring_snapshot();
        let forwarded_to = client.forwards.iter().find(|(operation, _)| *operation == at);
        let mut timing = Timing {
            queue_ms: client.started.map_or(0, |started| started.since(self.node.clock.tick_of(client.began))),
            index_ms: 0,
            stall_ms: self.stall_ms(client.began),
            forwarded_to: forwarded_to.and_then(|(_, to)| known.layout().member(*to)).map(|member| member.name.clone()),
            replicas: self.replica_timings(&address.store_key, reply, |node| {
                client.late_answers.iter().find(|late| (late.operation, late.node) == (at, node)).map(|late| late.after)
            }),
        };
        // A commit is shown under its first key, but has waited for the owners of all.
        let is_commit = request.asked.kind == Kind::Commit;
        if is_commit {
            timing.replicas.clear();
        }
        let ending = Ending::of(request.asked.kind, &reply.outcome);
        let mut slow =
            self.describe_slow(request, client.identity.as_deref(), (took, timing), (ending, client.operations));
        if is_commit && slow.cause == Cause::Read {
            slow.cause = Cause::Node;
        }
        if let Some(left_out) = self.slow_log.take(Instant::now()) {
            let outcome = match &reply.outcome {
                Outcome::Found { .. } => "found",
                Outcome::NotFound { .. } => "not found",
                Outcome::Stored { .. } => "stored",
                Outcome::Failed(failure) => &failure.message,
            };
            tracing::warn!(
                target: "slow",
                took_ms = slow.took_ms,
                id = %address.store_key.id(),
                need = reply.receipt.need,
                left_out,
                "slow {} in bucket {}: {outcome}{}",
                slow.operation,
                slow.bucket,
                describe_owners(&slow.timing.replicas),
            );
        }
        self.node.slow_requests.add(slow);
    }

    pub(super) fn note_slow_range(
        &self,
        read: &RangeRead<'_>,
        identity: Option<&Identity>,
        (started, took): (Instant, Duration),
        result: (Ending, usize),
    ) {
        let timing = Timing {
            queue_ms: milliseconds(started.saturating_duration_since(read.arrived)),
            index_ms: milliseconds(read.index_wait.get()),
            stall_ms: self.stall_ms(read.arrived + read.patience),
            ..Timing::default()
        };
        let mut slow = self.describe_slow(read.request, identity, (took, timing), result);
        if slow.cause == Cause::Read && FOR_CLIENTS.waits.is_cold() {
            slow.cause = Cause::Disk;
        }
        if let Some(left_out) = self.slow_log.take(Instant::now()) {
            tracing::warn!(
                target: "slow",
                took_ms = slow.took_ms,
                items = slow.items,
                left_out,
                "slow {} in bucket {}: {}; {}",
                slow.operation,
                slow.bucket.escape_debug(),
                slow.outcome,
                slow.cause.describe(&slow.cause_node),
            );
        }
        self.node.slow_requests.add(slow);
    }

    fn describe_slow(
        &self,
        Request { asked, target }: Request<'_>,
        identity: Option<&Identity>,
        (took, timing): (Duration, Timing),
        (ending, items): (Ending, usize),
    ) -> SlowRequest {
        let (known, took_ms) = (self.ring_snapshot(), milliseconds(took));
        let own = known.me.and_then(|me| known.layout().member(me)).map_or(&self.node.config.name, |me| &me.name);
        let (cause, cause_node) = timing.cause(own, took_ms, asked.is_write, ending.is_failure());
        SlowRequest {
            at_ms: wall_ms(),
            took_ms,
            operation: asked.kind.name().to_owned(),
            outcome: ending.name().to_owned(),
            bucket: String::from_utf8_lossy(target.bucket()).into_owned(),
            group: target.group().map(<[u8]>::to_vec),
            key: match target {
                Target::Key(address) => Some(user_key(&address.bucket, &address.key).to_vec()),
                Target::Group { .. } | Target::Keys { .. } => None,
            },
            items: items as u64,
            user: identity.map(|identity| identity.user.clone()).unwrap_or_default(),
            client: identity.map(Identity::name).unwrap_or_default(),
            address: identity.map(|identity| identity.address.to_string()).unwrap_or_default(),
            cause,
            cause_node: cause_node.to_owned(),
            timing,
        }
    }

    fn stall_ms(&self, since: Instant) -> u64 {
        self.node.stalls.log(self.number).longest(since, Instant::now()).as_millis() as u64
    }

    /// When each owner of a key has answered, and what its disk and its connection take at this moment.
    fn replica_timings(
        &self,
        store_key: &StoreKey,
        reply: &Reply,
        answered_after: impl Fn(Option<NodeIndex>) -> Option<Duration>,
    ) -> Vec<ReplicaTiming> {
        let known = self.ring_snapshot();
        let layout = known.layout();
        let timing = |owner: NodeIndex| {
            let peer = Some(owner).filter(|owner| Some(*owner) != known.me);
            let (disk_ms, round_trip_us) = match peer {
                None => (self.node.store.disk_wait_ms(), 0),
                Some(peer) => (
                    known.gauges(peer).map(PeerGauge::disk_wait_ms).max().unwrap_or_default(),
                    known.gauges(peer).map(PeerGauge::round_trip_micros).max().unwrap_or_default(),
                ),
            };
            ReplicaTiming {
                node: layout.member(owner).map_or("?", |member| &member.name).to_owned(),
                answered: reply.receipt.answered.contains(&owner),
                answered_ms: answered_after(peer).map(milliseconds),
                disk_ms: disk_ms.into(),
                round_trip_ms: (round_trip_us / 1_000).into(),
            }
        };
        layout.owners(layout.partition(&store_key.id())).map(timing).collect()
    }
}

fn describe_owners(replicas: &[ReplicaTiming]) -> String {
    let mut text = String::from(if replicas.is_empty() { "" } else { "; owners:" });
    for ReplicaTiming { node, answered, answered_ms, disk_ms, round_trip_ms } in replicas {
        let _ = match (answered, answered_ms) {
            (true, Some(ms)) => write!(text, " {node} answered within {ms} ms"),
            (true, None) => write!(text, " {node} answered"),
            (false, _) => write!(text, " {node} has not answered"),
        };
        let _ = write!(text, " (now disk {disk_ms} ms, round trip {round_trip_ms} ms);");
    }
    text
}

fn milliseconds(duration: Duration) -> u64 {
    duration.as_millis() as u64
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
