//! Assigns operation ids and applies the retry rules for writes that originate on this node, where no client library
//! does so (`docs/design/strong-buckets.md`, "Exactly-once writes"). A write that may have been applied keeps its id,
//! so that a retry can't apply it twice.
//!
//! Updates of counters, sets and maps are the exception. Their retries are recognized only within a *lane*, a sequence
//! of ids with at most one write in flight per key, and the node's shared id has many. So they keep the id that their
//! caller gave them, and without one they are never retried.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use dynamo::{
    command::{Attempt, Attempts, Command, MARGIN_MS, margin_reduction_ms},
    ident::{OpId, STAMP_MIN},
    layout::Layout,
    operation::{ErrorCode, Failure, Operation, Outcome, Reply},
};
use parking_lot::Mutex;

/// Maximum number of attempts for a write that may have been applied, if its error is unlikely to clear before its
/// deadline.
const ATTEMPTS_MAX: u32 = 3;

/// The source of ids for all local callers of a node.
pub(crate) struct WriteIds {
    client: u64,
    sequence: AtomicU64,
    /// The last id of each lane without a write in flight. There are at most as many lanes as there were concurrent writes.
    free_lanes: Mutex<Vec<OpId>>,
}

/// An operation from its first attempt to its last. Reads pass through unchanged.
pub(super) struct TrackedOperation {
    pub(super) operation: Operation,
    /// Whether an attempt may have been applied.
    pub(super) is_in_doubt: bool,
    /// The lane to release when the operation ends. `None` after a strong write's timestamp (stamp) was rejected,
    /// because its replacement may be too far ahead for other keys.
    lane: Option<OpId>,
    attempts: u32,
    /// Chooses the highest version timestamp that each attempt may get; `None` if such limits do not apply to the
    /// operation.
    limits: Option<Attempts>,
    /// The operation's index in its batch. It is added to a new stamp to keep stamps distinct, because a strong key
    /// rejects a stamp that equals one that it has evicted.
    pub(super) position: u64,
}

impl WriteIds {
    pub(crate) fn new() -> Self {
        Self { client: random(), sequence: AtomicU64::new(1), free_lanes: Mutex::default() }
    }

    /// Assigns a write its id. In a strong (linearizable) bucket, the id contains a timestamp based on `now`.
    pub(super) fn begin(&self, mut operation: Operation, is_strong: bool, now: u64) -> TrackedOperation {
        let mut lane = None;
        if operation.action.is_write() && !operation.action.is_update() {
            lane = is_strong.then(|| self.take_lane(now));
            let plain = || OpId { client: self.client, sequence: self.sequence.fetch_add(1, Ordering::Relaxed) };
            operation.action.set_op_id(lane.unwrap_or_else(plain));
        }
        let limits = (!is_strong && Attempt::applies_to(&operation.action)).then(Attempts::default);
        TrackedOperation { operation, is_in_doubt: false, lane, limits, attempts: 0, position: 0 }
    }

    /// Returns the reply for the caller, which reports whether any attempt may have been applied.
    pub(super) fn finish(&self, tracked: &TrackedOperation, reply: Reply) -> Reply {
        if let Some(lane) = tracked.lane {
            self.free_lanes.lock().push(lane);
        }
        let outcome = match reply.outcome {
            Outcome::Failed(failure) if tracked.is_in_doubt => Outcome::Failed(failure.after_another()),
            outcome => outcome,
        };
        Reply { outcome, receipt: reply.receipt }
    }

    fn take_lane(&self, now: u64) -> OpId {
        let free = self.free_lanes.lock().pop();
        let last = free.unwrap_or_else(|| OpId::stamped(random(), STAMP_MIN));
        OpId::stamped(last.client, now.max(last.sequence.saturating_add(1)))
    }
}

impl TrackedOperation {
    /// Its next attempt, in a ring whose longest round trip takes `distance_ms`, for a call that has time `left`.
    pub(super) fn command(&mut self, layout: &Layout, wall_ms: u64, distance_ms: u32, left: Duration) -> Command {
        let margin_ms = MARGIN_MS - margin_reduction_ms(&self.operation, layout, left.as_millis() as u64);
        let attempt = self
            .limits
            .as_mut()
            .map(|limits| limits.next_within(wall_ms, margin_ms + 2 * u64::from(distance_ms), left.as_millis() as u64));
        Command { operation: self.operation.clone(), attempt: attempt.unwrap_or_default() }
    }

    /// How long its next attempt should wait.
    pub(super) fn wait_ms(&self, layout: &Layout, wall_ms: u64) -> u64 {
        self.limits.map_or(0, |limits| limits.wait_ms(&self.operation, layout, wall_ms))
    }

    /// Records the failure of an attempt, and returns whether this node should make another one. A write that was certainly not applied is
    /// not retried here, except with a new stamp: its caller can take it to another node.
    pub(super) fn should_retry(&mut self, failure: &Failure) -> bool {
        let action = &mut self.operation.action;
        let Some(op_id) = action.op_id() else { return false };
        self.attempts += 1;
        if action.is_update() && op_id.is_none() {
            return false;
        }
        if failure.code == ErrorCode::Conflict {
            // A strong bucket recognises a write that it has applied. A late attempt can only succeed where no value is expected.
            self.is_in_doubt = failure.maybe_applied || self.is_in_doubt && action.expects_no_version();
            return false;
        }
        self.is_in_doubt |= failure.maybe_applied;
        if let Some(limits) = &mut self.limits {
            if failure.maybe_applied {
                limits.note_doubt();
            }
            if limits.note_refusal(failure) {
                return true;
            }
        }
        if let Some(stale) = &failure.stale_stamp {
            (self.lane, self.limits) = (None, None);
            if !self.is_in_doubt {
                action.set_op_id(OpId::stamped(random(), stale.now.max(stale.least).saturating_add(self.position)));
            }
            return !self.is_in_doubt;
        }
        let is_lasting = matches!(failure.code, ErrorCode::StorageFull | ErrorCode::Corrupt | ErrorCode::ShuttingDown);
        self.is_in_doubt && failure.retryable && (!is_lasting || self.attempts < ATTEMPTS_MAX)
    }
}

fn random() -> u64 {
    getrandom::u64().expect("the store has drawn random numbers when it was opened")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use dynamo::{
        coordinator::stale_stamp,
        layout::{BucketProperties, ConflictRule, Layout},
        operation::{Action, Address, Basis, Consistency, Receipt, StaleStamp},
        token,
    };

    use super::{
        ATTEMPTS_MAX, ErrorCode, Failure, OpId, Operation, Outcome, Reply, STAMP_MIN, TrackedOperation, WriteIds,
    };

    const NOW: u64 = STAMP_MIN + 1_000;

    fn begin(ids: &WriteIds, basis: Basis) -> TrackedOperation {
        let address = Address::new(Bytes::from_static(b"b"), Bytes::from_static(b"k"));
        let action = Action::Delete { basis, op_id: OpId::NONE, seen_clock: 0 };
        ids.begin(Operation { address, consistency: Consistency::default(), action }, true, NOW)
    }

    fn id(tracked: &TrackedOperation) -> OpId {
        let Action::Delete { op_id, .. } = &tracked.operation.action else { panic!("no delete") };
        *op_id
    }

    fn failed(failure: Failure) -> Reply {
        Reply { outcome: Outcome::Failed(failure), receipt: Receipt::default() }
    }

    fn in_doubt(code: ErrorCode) -> Failure {
        Failure { maybe_applied: true, ..Failure::new(code, "") }
    }

    #[test]
    fn concurrent_writes_have_different_lanes_and_stamps_rise_within_a_lane() {
        let ids = WriteIds::new();
        let (first, second) = (begin(&ids, Basis::Local), begin(&ids, Basis::Local));
        assert!(id(&first).is_stamped() && id(&first).client != id(&second).client);
        ids.finish(&first, failed(Failure::new(ErrorCode::Unavailable, "")));
        assert_eq!(id(&begin(&ids, Basis::Local)), OpId { client: id(&first).client, sequence: NOW + 1 });
    }

    #[test]
    fn a_write_gets_a_new_stamp_only_while_no_attempt_is_in_doubt() {
        let (ids, stale) = (WriteIds::new(), stale_stamp(StaleStamp { now: NOW, least: NOW + 7 }));
        let mut write = begin(&ids, Basis::Local);
        assert!(write.should_retry(&stale));
        let restamped = id(&write);
        assert_eq!(restamped.sequence, NOW + 7);
        assert!(write.should_retry(&in_doubt(ErrorCode::QuorumTimeout)));
        assert!(!write.should_retry(&stale));
        assert_eq!(id(&write), restamped);
        let reply = ids.finish(&write, failed(stale));
        assert!(matches!(reply.outcome, Outcome::Failed(failure) if failure.maybe_applied));
        assert_eq!(id(&begin(&ids, Basis::Local)).sequence, NOW, "other keys do not inherit the stamp");
    }

    #[test]
    fn only_writes_in_doubt_are_retried_and_lasting_errors_end_them() {
        let mut write = begin(&WriteIds::new(), Basis::Local);
        assert!(!write.should_retry(&Failure::new(ErrorCode::Unavailable, "")));
        let mut write = begin(&WriteIds::new(), Basis::Local);
        let retries = (0..10).take_while(|_| write.should_retry(&in_doubt(ErrorCode::StorageFull))).count();
        assert_eq!(retries + 1, ATTEMPTS_MAX as usize);
    }

    #[test]
    fn retries_of_touches_and_lww_writes_wait_for_their_earlier_limit() {
        const WALL_MS: u64 = 1_700_000_000_000;
        let mut layout = Layout::round_robin(3, 0, 3);
        let lww = BucketProperties { conflict_rule: ConflictRule::LastWriterWins, ..BucketProperties::default() };
        layout.buckets.insert("lww".into(), lww);
        let delete = || Action::Delete { basis: Basis::Local, op_id: OpId::NONE, seen_clock: 0 };
        for (bucket, action, left_ms, waits_ms) in [
            ("lww", delete(), 5_000, 500..=501),
            ("lww", delete(), 300, 100..=101),
            ("b", Action::touch(9), 5_000, 500..=501),
            ("b", delete(), 5_000, 0..=0),
        ] {
            let address = Address::named(bucket, None, "k".into());
            let operation = Operation { address, consistency: Consistency::default(), action };
            let mut write = WriteIds::new().begin(operation, false, 0);
            write.command(&layout, WALL_MS, 0, Duration::from_millis(left_ms));
            assert!(write.should_retry(&in_doubt(ErrorCode::QuorumTimeout)));
            assert!(waits_ms.contains(&write.wait_ms(&layout, WALL_MS)), "{:?}", write.operation);
            assert_eq!(write.wait_ms(&layout, WALL_MS + waits_ms.end()), 0);
        }
    }

    #[test]
    fn a_conflict_ends_the_doubt_unless_no_value_was_expected() {
        for (basis, stays) in [(Basis::Local, false), (Basis::Context(Bytes::from_static(&token::ABSENT)), true)] {
            let mut write = begin(&WriteIds::new(), basis);
            write.should_retry(&in_doubt(ErrorCode::QuorumTimeout));
            assert!(!write.should_retry(&Failure::new(ErrorCode::Conflict, "")));
            assert_eq!(write.is_in_doubt, stays);
        }
    }

    #[test]
    fn an_update_in_doubt_is_retried_only_under_the_id_of_its_caller() {
        let in_doubt = Failure { maybe_applied: true, retryable: true, ..Failure::new(ErrorCode::QuorumTimeout, "") };
        for (op_id, is_retry) in [(OpId::NONE, false), (OpId { client: 7, sequence: 1 }, true)] {
            let action =
                Action::Update { changes: "".into(), is_retry, idempotency_key: None, op_id, seen_clock: 0, ttl_ms: 0 };
            let address = Address::named("b", None, "k".into());
            let operation = Operation { address, consistency: Consistency::default(), action };
            let mut tracked = WriteIds::new().begin(operation.clone(), false, 0);
            assert_eq!(tracked.should_retry(&in_doubt), is_retry);
            assert_eq!(tracked.operation, operation);
        }
    }
}
