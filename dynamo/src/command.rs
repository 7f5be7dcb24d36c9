//! Commands: one attempt of a client operation, as a node executes it. Also the caller's retry logic, which keeps a
//! delayed attempt from undoing later writes (`docs/design/writes.md`, "Late attempts").
//!
//! Each attempt of a write has a *limit*: the highest clock (write timestamp) that its version may get. A retry raises
//! the record's write fence above the limits of its earlier attempts, so replicas refuse those.

use core::{
    ops::Deref,
    sync::atomic::{AtomicU64, Ordering},
};

use crate::{
    hlc,
    layout::{ConflictRule, Layout, NodeIndex},
    operation::{Action, Address, Failure, Operation, Outcome, StaleStamp},
};

/// How long an attempt may take to reach its coordinator's replica, not counting known delays. With a smaller margin,
/// tolerated clock skew would cause refusals. With a larger one, write fences would lie further in the future.
pub const MARGIN_MS: u64 = hlc::AHEAD_MS_MAX;

/// How far a limit exceeds a write fence that is in the future, in ticks of the clock's logical counter. This leaves
/// space for other writes of the key. The limit may become the next write fence, so if the slack were in milliseconds,
/// rapid failures would push the fence ahead faster than the wall clock advances.
const SLACK: u64 = 256;

/// Margins stop doubling at about a minute, the longest that a node works on an operation.
const DOUBLINGS_MAX: u8 = 7;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    pub operation: Operation,
    pub attempt: Attempt,
}

/// The fields that differ between attempts of one write. Custom clients may send the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attempt {
    /// The highest clock that its version may get; 0 for no limit.
    pub limit: u64,
    /// The highest limit of the earlier attempts that are in doubt; 0 if there are none.
    pub after: u64,
    /// The clock at which the first of those was sent. Custom clients may leave it 0.
    pub since: u64,
    /// Whether the key's first owner has recently missed a write of this caller.
    pub catches_up: bool,
    /// Whether the caller can retry at a majority of the owners that does not include this node.
    pub has_alternative: bool,
    /// For a write that is forwarded with W = 1: the sender, an owner that will confirm the second copy.
    /// From cluster version 4, the receipt's `repaired` then says whether a put without a context has read first.
    pub witness: Option<NodeIndex>,
}

/// Chooses the clock limits for the attempts of one write. Only the caller that waits for the write may do so: a late
/// attempt has no such caller, and so can't get past a write fence.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attempts {
    last: Attempt,
    last_sent_ms: u64,
    refusal: Option<StaleStamp>,
    refusals: u8,
    /// The number of attempts refused for arriving late, rather than by a write fence.
    delays: u8,
    /// The largest margin of any attempt so far.
    margin_ms: u64,
}

/// The highest clocks that a caller has seen in replies. Its later writes get higher clocks, whichever node coordinates
/// them.
#[derive(Debug, Default)]
pub struct SeenClocks {
    lww: AtomicU64,
    /// In other buckets a retry does not wait for its write fence, so this can be in the future. In an `lww` bucket,
    /// such a clock would beat the later writes of other callers.
    other: AtomicU64,
}

impl From<Operation> for Command {
    fn from(operation: Operation) -> Self {
        Self { operation, attempt: Attempt::default() }
    }
}

impl Deref for Command {
    type Target = Operation;

    fn deref(&self) -> &Operation {
        &self.operation
    }
}

impl Attempt {
    /// Whether an action can have a limit, outside strong buckets.
    pub fn applies_to(action: &Action) -> bool {
        match action {
            Action::Get { .. } | Action::PutIfAbsent { .. } | Action::Increment { .. } => false,
            Action::Put { op_id, .. } | Action::Delete { op_id, .. } | Action::Update { op_id, .. } => !op_id.is_none(),
            Action::Touch { .. } => true,
            Action::Commit { .. } | Action::Step { .. } => false,
        }
    }

    pub fn has_limit(&self) -> bool {
        self.limit != 0
    }

    pub fn is_retry(&self) -> bool {
        self.after != 0
    }
}

impl Attempts {
    /// The next attempt, for a node whose time is `wall_ms`.
    pub fn next(&mut self, wall_ms: u64, margin_ms: u64) -> Attempt {
        self.next_within(wall_ms, margin_ms, u64::MAX)
    }

    /// The same with a margin that does not outlast a call that has `left_ms`, however often it has been doubled.
    pub fn next_within(&mut self, wall_ms: u64, margin_ms: u64, left_ms: u64) -> Attempt {
        let margin_ms = (margin_ms << self.delays).min(left_ms);
        let StaleStamp { now, least } = self.refusal.unwrap_or(StaleStamp { now: 0, least: 0 });
        let in_time = hlc::clock_of(wall_ms).max(now).saturating_add(hlc::clock_of(margin_ms));
        self.margin_ms = self.margin_ms.max(margin_ms);
        let above_fence = least.max(self.last.after).saturating_add(SLACK << (2 * self.refusals));
        self.last_sent_ms = wall_ms;
        self.last.limit = in_time.max(above_fence);
        self.last
    }

    /// The last attempt may have been applied, or may still be.
    pub fn note_doubt(&mut self) {
        if self.last.since == 0 {
            self.last.since = hlc::clock_of(self.last_sent_ms);
        }
        self.last.after = self.last.after.max(self.last.limit);
    }

    /// Returns whether the last attempt failed only because of its limit. The write is then sent again at once.
    pub fn note_refusal(&mut self, failure: &Failure) -> bool {
        let is_for_limit = |stale: &&StaleStamp| self.last.has_limit() && stale.least > self.last.limit;
        let Some(&stale) = failure.stale_stamp.as_deref().filter(is_for_limit) else { return false };
        self.refusal = Some(stale);
        self.refusals = (self.refusals + 1).min(DOUBLINGS_MAX);
        self.delays = (self.delays + u8::from(stale.now > self.last.limit)).min(DOUBLINGS_MAX);
        true
    }

    /// How long a retry waits for the limits of its earlier attempts to pass, unless they come from a wrong clock.
    pub fn wait_ms(&self, operation: &Operation, layout: &Layout, wall_ms: u64) -> u64 {
        let wait_ms = hlc::wall_ms_of(self.last.after).saturating_sub(wall_ms);
        let is_plausible = wait_ms <= self.margin_ms + hlc::AHEAD_MS_MAX;
        if is_plausible && retry_must_wait(operation, layout) { wait_ms } else { 0 }
    }
}

impl SeenClocks {
    /// Orders a write after everything that was observed.
    pub fn apply_to(&self, operation: &mut Operation, layout: &Layout) {
        if let Some((_, seen_clock)) = operation.action.id_and_clock_mut() {
            *seen_clock = self.of(&operation.address, layout).load(Ordering::Relaxed);
        }
    }

    pub fn observe(&self, address: &Address, outcome: &Outcome, layout: &Layout) {
        let clock = match outcome {
            Outcome::Stored { clock, .. } => *clock,
            Outcome::Found { siblings, .. } => siblings.iter().map(|sibling| sibling.clock).max().unwrap_or(0),
            Outcome::NotFound { .. } | Outcome::Failed(_) => return,
        };
        // Most reads only load, and so keep the cache line shared among threads.
        let seen = self.of(address, layout);
        if clock > seen.load(Ordering::Relaxed) {
            seen.fetch_max(clock, Ordering::Relaxed);
        }
    }

    fn of(&self, address: &Address, layout: &Layout) -> &AtomicU64 {
        if is_lww(address, layout) { &self.lww } else { &self.other }
    }
}

/// The part of [`MARGIN_MS`] that an attempt gives up, so that a retry can wait for its limit within `left_ms`.
pub fn margin_reduction_ms(operation: &Operation, layout: &Layout, left_ms: u64) -> u64 {
    let excess_ms = MARGIN_MS.saturating_sub(left_ms / 3);
    if excess_ms > 0 && retry_must_wait(operation, layout) { excess_ms } else { 0 }
}

fn retry_must_wait(operation: &Operation, layout: &Layout) -> bool {
    match operation.action {
        // Its clock is above its write fence, and a clock in the future would beat later writes.
        Action::Put { .. } | Action::Delete { .. } => is_lww(&operation.address, layout),
        // It stores no write fence, so only time keeps its earlier attempts from extending a later value.
        Action::Touch { .. } => true,
        Action::Get { .. } | Action::PutIfAbsent { .. } | Action::Increment { .. } | Action::Update { .. } => false,
        Action::Commit { .. } | Action::Step { .. } => false,
    }
}

fn is_lww(address: &Address, layout: &Layout) -> bool {
    let has_rule = |name| layout.bucket(name).conflict_rule == ConflictRule::LastWriterWins;
    !layout.buckets.is_empty() && str::from_utf8(&address.bucket).is_ok_and(has_rule)
}
