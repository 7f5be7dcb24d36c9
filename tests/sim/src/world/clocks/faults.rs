//! Injects faults into a single node's clock, and checks that they are harmless (invariant I38).
//!
//! The checkers allow no exceptions for these faults. Instead, the simulator withholds requests from the node while its
//! time is wrong during a [`Window`], the period after a start or resume in which it has not yet reached two peers.

use std::collections::{BTreeMap, BTreeSet};

use dynamo::cluster_time::{TOLERANCE_MS, WAIT_MS};

use crate::{
    invariant::Invariant,
    oracle::strong::ClockError,
    plan::Fault,
    world::{WALL_MS, World},
};

const ERRORS_MS: [i64; 5] = [0, 45_000, 3_600_000, 5 * 3_600_000, 365 * 86_400_000];

/// The time from a start or a resumption until the node has reached two peers. It is tracked by what the network has
/// delivered, not by what the node believes.
#[derive(Debug)]
pub(super) struct Window {
    since_us: u64,
    /// Whether the node has had a reason to doubt its time.
    can_notice: bool,
    /// For each peer, whether its last clock sample took less than the tolerance. A sample's error is up to its round
    /// trip.
    is_prompt: BTreeMap<usize, bool>,
    refused: BTreeSet<usize>,
}

impl Window {
    pub(super) fn new(since_us: u64, can_notice: bool) -> Self {
        Self { since_us, can_notice, is_prompt: BTreeMap::new(), refused: BTreeSet::new() }
    }
}

impl World {
    /// Injects [`Fault::WrongClock`].
    pub(in crate::world) fn step_clock(&mut self, node: usize) -> bool {
        if self.clock_peers(node).len() < 2 {
            return false;
        }
        let error_ms = self.random.pick(&ERRORS_MS) * self.random.pick(&[-1, 1]);
        self.trace.line(self.now_us, || format!("n{node}'s clock is now {error_ms} ms ahead"));
        self.nodes[node].clock_error_ms = error_ms;
        if self.random.chance(300) && self.nodes[node].process.is_some() {
            self.stop(node);
            self.start(node);
        }
        true
    }

    /// Injects [`Fault::Suspend`]. Some hypervisors set the system clock forward afterward.
    pub(in crate::world) fn suspend(&mut self, node: usize) -> bool {
        let (duration_ms, is_set_forward) = (self.random.between(1_000, 10_000), self.random.chance(500));
        let (state, until_us) = (&mut self.nodes[node], self.now_us + 1_000 * duration_ms);
        let is_running = state.paused_until_us <= self.now_us;
        let Some(clock) = state.clock_mut().filter(|clock| is_running && clock.window.is_none()) else { return false };
        clock.suspended_ms += duration_ms;
        clock.window = Some(Window::new(until_us, is_set_forward));
        state.clock_error_ms -= if is_set_forward { 0 } else { duration_ms as i64 };
        (state.paused_until_us, state.resumed_us) = (until_us, until_us);
        true
    }

    /// A ring of one or two nodes can't outvote a clock, so the fault ends when the ring shrinks to that.
    pub(super) fn spare_small_ring(&mut self, node: usize) {
        if let Some(clock) = self.nodes[node].clock_mut().filter(|clock| clock.peers.len() < 2) {
            clock.window.get_or_insert(Window::new(self.now_us, false));
            self.nodes[node].clock_error_ms = 0;
        }
    }

    pub(super) fn narrow_window(&mut self, node: usize, peer: usize, sent_us: u64, is_reached: bool) {
        let Some(clock) = self.nodes[node].clock_mut().filter(|clock| clock.peers.contains(&peer)) else { return };
        // A node can't tell whether an attempt that fails now began before its suspension.
        let is_current = |window: &&mut Window| sent_us >= window.since_us || !is_reached;
        let Some(window) = clock.window.as_mut().filter(is_current) else { return };
        if !is_reached {
            window.refused.insert(peer);
            return;
        }
        window.can_notice = true;
        window.is_prompt.retain(|peer, _| clock.peers.contains(peer));
        window.is_prompt.insert(peer, (self.now_us - sent_us).div_ceil(1_000) < TOLERANCE_MS);
        let prompt = window.is_prompt.values().filter(|is_prompt| **is_prompt).count();
        // They outvote the slow samples and the node's own clock.
        if 2 * prompt > window.is_prompt.len() + 1 {
            clock.window = None;
        }
    }

    /// Whether the faulty node has the wrong time, and has no majority of clocks that must have corrected it.
    pub(super) fn is_excused(&self, node: usize) -> bool {
        self.plan.faulty_clock() == Some(node)
            && self.nodes[node].clock().is_some_and(|clock| clock.window.is_some())
            && self.unexcused_error_ms(node) > TOLERANCE_MS
    }

    /// Whether requests are withheld from a node: its time is disputed, in which case a server refuses those that depend
    /// on it, or it is excused and not required to wait for the right time.
    pub(super) fn is_in_window(&self, node: usize) -> bool {
        let is_disputed = self.nodes[node].clock().is_some_and(|clock| clock.time.dispute_ms().is_some());
        if is_disputed && self.plan.faulty_clock().is_some() {
            return true;
        }
        let Some((clock, window)) = self.nodes[node].clock().and_then(|it| Some((it, it.window.as_ref()?))) else {
            return false;
        };
        let must_wait = window.can_notice
            && (window.since_us..window.since_us + 1_000 * (WAIT_MS - 1)).contains(&self.now_us)
            && window.is_prompt.values().all(|is_prompt| *is_prompt)
            && clock.peers.iter().any(|peer| !window.refused.contains(peer));
        self.is_excused(node) && !must_wait
    }

    /// A node is about to coordinate a request.
    pub(in crate::world) fn judge_time(&mut self, node: usize) {
        self.note_clock_error(node);
        let is_corrected = self.nodes[node].clock().is_some_and(|clock| clock.time.is_corrected());
        self.figures.sometimes.clock_corrected += u64::from(is_corrected);
        let error_ms = self.unexcused_error_ms(node);
        if error_ms > TOLERANCE_MS {
            let time = self.nodes[node].clock().map(|clock| &clock.time);
            self.oracle.broken(Invariant::I38, || format!("n{node} serves with a time {error_ms} ms off: {time:?}"));
        }
    }

    pub(in crate::world) fn true_ms(&self) -> u64 {
        WALL_MS + self.now_us / 1_000
    }

    /// The time that the oracles grant a node. If only one clock fails, that is the true time.
    pub(in crate::world) fn excused_time_ms(&self, node: usize) -> u64 {
        match self.plan.faulty_clock() {
            // The last audits of a run may skip ahead.
            Some(_) => self.true_ms().saturating_add_signed(self.nodes[node].wall_offset_ms),
            None => self.nodes[node].wall_ms(self.now_us),
        }
    }

    pub(in crate::world) fn note_clock_error(&mut self, node: usize) {
        self.excused_error_ms = self.excused_error_ms.max(self.excused_time_ms(node).abs_diff(self.true_ms()));
    }

    pub(in crate::world) fn clock_error(&self) -> ClockError {
        // A clock goes on drifting during a request.
        let drift_ms = u64::from(self.plan.faults.rate(Fault::ClockDrift)) * self.now_us / 1_000_000;
        ClockError { allowed_ms: self.plan.clock_tolerance_ms(), excused_ms: self.excused_error_ms + drift_ms }
    }

    /// By how much a node's time can jump.
    pub(in crate::world) fn clock_jump_ms(&self) -> u64 {
        let is_unbounded =
            self.plan.faults.rate(Fault::ClockJump) > 0 || self.plan.has_cluster_time && self.plan.has_wrong_clocks();
        if is_unbounded { u64::MAX } else { self.plan.clock_tolerance_ms() }
    }

    fn unexcused_error_ms(&self, node: usize) -> u64 {
        self.nodes[node].wall_ms(self.now_us).abs_diff(self.excused_time_ms(node))
    }
}
