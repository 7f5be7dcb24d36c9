//! Cluster time: the median of a node's system clock and those of its peers, so that a single wrong clock can't make
//! values expire (`docs/design/clocks.md`). It does not replace NTP: a system clock near the median is used as it is.
//!
//! A clock is represented by its *origin*: the time that it implies for tick 0 of this node's monotonic clock. Samples
//! therefore advance with the monotonic clock, and a step of the system clock does not move them. Peers report their
//! system clocks, never corrected times: those would create a feedback loop, and the cluster would ignore NTP forever.
//!
//! A node that starts may reach only one peer, whose clock differs. That is a *tie*. If the peer's cluster time was
//! agreed before, the node borrows it. Otherwise the time is *disputed*: the node uses the earlier of the two clocks, so
//! that nothing expires early, and its driver refuses what the later one would decide differently.
//!
//! Three cases remain unprotected: a ring of one or two nodes, a node that has reached no peer since it started, and a
//! resumed virtual machine, whose monotonic clock was also stopped, until it detects the pause.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::{cmp::Reverse, mem};

use crate::{
    bug::{self, Bug},
    command::Command,
    hlc,
    ident::NodeId,
    tick::Tick,
};

/// Clocks agree if they differ by at most this much.
pub const TOLERANCE_MS: u64 = hlc::AHEAD_MS_MAX;

/// The maximum time that operations wait for samples. A slower round trip yields no sample.
pub const WAIT_MS: u64 = 2_000;

/// A node requests a sample after this long without one, which bounds how long a resumed VM takes to detect its pause.
pub const SAMPLE_INTERVAL_MS: u64 = 1_000;

/// The median is taken over the latest samples of this many peers. Older ones may have drifted.
pub const VOTERS_MAX: usize = 6;

/// A time in a message is suspicious if it is this far ahead. Two healthy nodes can differ by half as much.
const SUSPICIOUS_MS: u64 = 4 * TOLERANCE_MS;

/// Both clocks of a node at one instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    pub tick: Tick,
    /// Milliseconds since 1970.
    pub system_ms: u64,
}

/// Converts readings to cluster time. Threads can copy it, and so read the time without a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeBase {
    /// The origin of the median.
    pub origin: i64,
    /// The system clock is used while it is this close to the median.
    pub tolerance_ms: u64,
}

#[derive(Clone, Debug)]
pub struct ClusterTime {
    base: TimeBase,
    system_origin: i64,
    peers: BTreeSet<NodeId>,
    /// A sample outlives its connection, so a network partition does not leave the node relying on its own clock.
    samples: BTreeMap<NodeId, Sample>,
    /// The origins of discarded samples, until their peers reply again.
    discarded: BTreeMap<NodeId, i64>,
    unreachable: BTreeSet<NodeId>,
    /// Whether two clocks have agreed, or three were compared, since the start.
    has_majority: bool,
    /// In a tie: the origin of the peer's agreed time.
    borrowed: Option<i64>,
    /// Since when the time has been unconfirmed. Earlier samples may predate a pause of the monotonic clock.
    doubted_since: Option<Tick>,
    /// The peer and arrival time of the latest sample, if that sample disagreed with the cluster time.
    dissent: Option<(NodeId, Tick)>,
    /// Samples that were requested earlier have been discarded.
    valid_since: Tick,
    waits_until: Tick,
    needs_samples: bool,
    next_sample: Tick,
    next_suspicion: Tick,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    origin: i64,
    sent: Tick,
}

impl Reading {
    /// The origin of the system clock.
    pub fn origin(self) -> i64 {
        i64::try_from(self.system_ms).unwrap_or(i64::MAX).saturating_sub_unsigned(self.tick.0)
    }

    /// Whether the system clock has jumped since it had that origin.
    pub fn has_jumped(self, origin: i64) -> bool {
        !agree(self.origin(), origin)
    }
}

impl TimeBase {
    /// Always uses the system clock.
    pub const SYSTEM: Self = Self { origin: 0, tolerance_ms: u64::MAX };

    /// Cluster time in milliseconds since 1970.
    pub fn wall_ms(self, now: Reading) -> u64 {
        if self.corrects(now.origin()) { now.tick.0.saturating_add_signed(self.origin) } else { now.system_ms }
    }

    fn corrects(self, system_origin: i64) -> bool {
        system_origin.abs_diff(self.origin) > self.tolerance_ms && !bug::is_on(Bug::OwnClockTrusted)
    }
}

impl ClusterTime {
    /// The time of a node that starts. `peers` are the other members of its ring.
    pub fn new(now: Reading, peers: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            base: TimeBase { origin: now.origin(), ..TimeBase::SYSTEM },
            system_origin: now.origin(),
            peers: peers.into_iter().collect(),
            samples: BTreeMap::new(),
            discarded: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            has_majority: false,
            borrowed: None,
            doubted_since: Some(now.tick),
            dissent: None,
            valid_since: now.tick,
            waits_until: now.tick.after(WAIT_MS),
            // The handshakes bring them.
            needs_samples: false,
            next_sample: now.tick.after(SAMPLE_INTERVAL_MS),
            next_suspicion: now.tick,
        }
    }

    pub fn base(&self) -> TimeBase {
        let Some(peer_origin) = self.tie() else { return self.base };
        let origin = self.borrowed.unwrap_or(peer_origin.min(self.system_origin));
        // The peer's time may itself be off by the tolerance.
        TimeBase { origin, tolerance_ms: TOLERANCE_MS / 2 }
    }

    /// Whether the time of other nodes has replaced the system clock.
    pub fn is_corrected(&self) -> bool {
        self.base().corrects(self.system_origin)
    }

    /// Whether the time goes back to a majority of clocks, so that a peer may borrow it.
    pub fn is_agreed(&self) -> bool {
        self.has_majority || self.borrowed.is_some()
    }

    /// While the time is disputed: by how much the later clock is ahead of the one in use.
    pub fn dispute_ms(&self) -> Option<u64> {
        self.tie().filter(|_| self.borrowed.is_none()).map(|peer_origin| peer_origin.abs_diff(self.system_origin))
    }

    /// How far the system clock is ahead of the median or, if only one peer's clock is known, of that.
    pub fn offset_ms(&self) -> i64 {
        let only = self.samples.values().next().filter(|_| self.samples.len() == 1);
        self.system_origin.saturating_sub(only.map_or(self.base.origin, |sample| sample.origin))
    }

    /// Whether peers have confirmed the time since it was last in doubt, or are too few to do so.
    pub fn is_confirmed(&self) -> bool {
        self.doubted_since.is_none() && self.tie().is_none() || !self.can_be_outvoted()
    }

    /// If operations must wait for samples: until when at most. Call [`Self::observe`] first.
    pub fn waits_until(&self, now: Tick) -> Option<Tick> {
        let is_isolated = self.unreachable.len() == self.peers.len();
        let waits = !self.is_confirmed() && now < self.waits_until && !is_isolated;
        waits.then_some(self.waits_until)
    }

    /// How many peers the driver should ping now. It asks after each input, and at [`Self::next_sample`].
    pub fn take_pings(&mut self, now: Tick) -> usize {
        if now < self.next_sample() {
            return 0;
        }
        self.next_sample = now.after(SAMPLE_INTERVAL_MS);
        let pings = if mem::take(&mut self.needs_samples) { VOTERS_MAX } else { 1 };
        if self.can_be_outvoted() { pings } else { 0 }
    }

    pub fn next_sample(&self) -> Tick {
        if self.needs_samples { self.doubted_since.unwrap_or(Tick(0)) } else { self.next_sample }
    }

    /// Follows a change of the ring.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.peers = peers.into_iter().collect();
        self.samples.retain(|peer, _| self.peers.contains(peer));
        self.discarded.retain(|peer, _| self.peers.contains(peer));
        self.unreachable.retain(|peer| self.peers.contains(peer));
        self.take_median();
    }

    /// Detects a jump of the system clock. Only peers can distinguish a wrong step from the end of a suspension.
    pub fn observe(&mut self, now: Reading) {
        if now.has_jumped(mem::replace(&mut self.system_origin, now.origin())) {
            self.doubted_since = None;
            self.doubt(now.tick);
            self.take_median();
        }
    }

    /// A peer has reported its system clock, in reply to a handshake or ping that was sent at `sent`.
    pub fn sample(&mut self, now: Reading, peer: NodeId, sent: Tick, peer_ms: u64) {
        self.observe(now);
        let is_outdated = sent < self.valid_since || self.samples.get(&peer).is_some_and(|known| known.sent > sent);
        if !self.peers.contains(&peer) || now.tick.since(sent) > WAIT_MS || is_outdated {
            return;
        }
        self.unreachable.remove(&peer);
        self.next_sample = now.tick.after(SAMPLE_INTERVAL_MS);
        let origin = nearest_origin(self.base.origin, peer_ms, sent, now.tick);
        let previous = self.samples.insert(peer, Sample { origin, sent });
        // If a discarded sample counted as new when it returns, the end of each wait could start the next.
        let last_origin = self.discarded.remove(&peer).or(previous.map(|sample| sample.origin));
        let confirms = agree(origin, self.base.origin);
        let dissent = mem::replace(&mut self.dissent, (!confirms).then_some((peer, now.tick)));
        let seconded = dissent.filter(|(other, _)| {
            let agrees = self.samples.get(other).is_some_and(|sample| agree(sample.origin, origin));
            agrees && *other != peer && !confirms && self.doubted_since.is_some()
        });
        if let Some((_, received)) = seconded {
            self.discard_samples(received.after(1), origin);
        } else if !confirms && last_origin.is_none_or(|last| !agree(origin, last)) {
            // A peer that agreed until now starts a new wait. One whose clock keeps changing must not do so again and
            // again.
            self.doubted_since.take_if(|_| previous.is_some_and(|it| agree(it.origin, self.base.origin)));
            if self.doubted_since.is_none() || previous.is_none() {
                self.doubt(now.tick);
            }
        }
        if let Some(since) = self.doubted_since.filter(|since| sent >= *since) {
            if confirms || seconded.is_some() {
                self.doubted_since = None;
            } else if self.samples.values().filter(|sample| sample.sent >= since).count() >= 2 {
                self.discard_samples(since, origin);
                self.doubted_since = None;
            }
        }
        self.take_median();
    }

    /// The reply that gave a [`Self::sample`] also had the peer's cluster time, which [`Self::is_agreed`] there.
    pub fn offer_agreed(&mut self, now: Reading, peer: NodeId, sent: Tick, agreed_ms: u64) {
        if self.tie().is_some() && self.samples.get(&peer).is_some_and(|sample| sample.sent == sent) {
            let assumed = self.borrowed.unwrap_or(self.system_origin);
            self.borrowed = Some(nearest_origin(assumed, agreed_ms, sent, now.tick));
        }
    }

    /// A peer can't be reached, or runs a release that reports no time. Nothing waits if that holds for all.
    pub fn note_unreachable(&mut self, peer: NodeId) {
        self.unreachable.extend(self.peers.get(&peer));
    }

    /// A message has a time that [`is_suspicious`]. It never moves the time, and costs at most one round trip a second.
    pub fn suspect(&mut self, now: Tick) {
        if self.doubted_since.is_none() && now >= self.next_suspicion {
            self.next_suspicion = now.after(SAMPLE_INTERVAL_MS);
            self.doubt(now);
        }
    }

    /// Discards the samples that were requested before `since`, unless they agree with `origin`.
    fn discard_samples(&mut self, since: Tick, origin: i64) {
        self.valid_since = since;
        self.samples.retain(|peer, sample| {
            let is_valid = sample.sent >= since || agree(sample.origin, origin);
            if !is_valid {
                self.discarded.insert(*peer, sample.origin);
            }
            is_valid
        });
    }

    fn doubt(&mut self, now: Tick) {
        // A peer that was out of reach before may be back, and able to tell the time.
        if self.doubted_since.is_none() {
            self.unreachable.clear();
        }
        if self.doubted_since.is_none() || now >= self.waits_until {
            self.waits_until = now.after(WAIT_MS);
        }
        // A suspension takes no ticks, so even a ping of the current tick may have been answered before it.
        self.doubted_since = Some(now.after(1));
        self.needs_samples = true;
    }

    fn can_be_outvoted(&self) -> bool {
        self.peers.len() >= 2
    }

    /// In a tie: the origin of the only peer's clock.
    fn tie(&self) -> Option<i64> {
        self.samples.values().next().filter(|_| self.can_be_outvoted() && !self.has_majority).map(|it| it.origin)
    }

    fn take_median(&mut self) {
        if !self.can_be_outvoted() || self.samples.is_empty() {
            self.base = TimeBase { origin: self.system_origin, ..TimeBase::SYSTEM };
            (self.has_majority, self.borrowed) = (false, None);
            return;
        }
        if self.samples.len() > 1 || self.samples.values().any(|sample| agree(sample.origin, self.system_origin)) {
            (self.has_majority, self.borrowed) = (true, None);
        }
        let mut samples: Vec<&Sample> = self.samples.values().collect();
        samples.sort_by_key(|sample| Reverse(sample.sent));
        let mut origins: Vec<i64> = samples.iter().take(VOTERS_MAX).map(|sample| sample.origin).collect();
        origins.push(self.system_origin);
        origins.sort_unstable();
        // The current time breaks ties. So of two clocks, neither moves it alone.
        let origin = self.base.origin.clamp(origins[(origins.len() - 1) / 2], origins[origins.len() / 2]);
        self.base = TimeBase { origin, tolerance_ms: self.base.tolerance_ms.min(TOLERANCE_MS) };
        // Hysteresis: a clock at the edge of the tolerance would make the time jump back and forth.
        self.base.tolerance_ms = if self.base.corrects(self.system_origin) { TOLERANCE_MS / 2 } else { TOLERANCE_MS };
    }
}

/// Whether another party's time suggests that this machine was paused along with its clocks.
pub fn is_suspicious(their_ms: u64, wall_ms: u64) -> bool {
    their_ms > wall_ms.saturating_add(SUSPICIOUS_MS)
}

/// Roughly when a client sent a write that may take `budget_ms`, by its estimate of cluster time; 0 if unknown.
pub fn sent_ms(command: &Command, budget_ms: u64) -> u64 {
    let stamp = command.action.op_id().filter(|op_id| op_id.is_stamped()).map(|op_id| op_id.sequence);
    hlc::wall_ms_of(stamp.unwrap_or(command.attempt.limit)).saturating_sub(budget_ms)
}

/// The origin of a peer's clock that showed `peer_ms` at some point of a round trip. Assuming the point that best fits
/// the `assumed` origin keeps a delay from passing for an offset.
fn nearest_origin(assumed: i64, peer_ms: u64, sent: Tick, received: Tick) -> i64 {
    let origin_at = |tick| Reading { tick, system_ms: peer_ms }.origin();
    assumed.min(origin_at(sent)).max(origin_at(received))
}

fn agree(one: i64, other: i64) -> bool {
    one.abs_diff(other) <= TOLERANCE_MS
}

#[cfg(test)]
mod tests;
