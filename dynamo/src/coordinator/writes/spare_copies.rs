//! Holds back the copies of a write that its quorum does not need (*spare copies*) for a few milliseconds, so that their
//! owner stores many with one flush. A held copy is an ordinary call that starts late: the write still waits for its
//! answer after the reply, and leaves a hint if it fails.

use alloc::{collections::BTreeMap, vec::Vec};

use crate::{
    coordinator::{
        Coordinator,
        effects::Effect,
        state::{OperationState, Shared},
    },
    layout::NodeIndex,
    quorum::ReplicaSet,
    tick::Tick,
};

/// How long a copy is held at most.
const HOLD_MS: u64 = 5;

/// More copies or bytes than this gain nothing from sharing a flush.
const COPIES_MAX: usize = 512;
const BYTES_MAX: usize = 512 << 10;

/// No copies are held for this long after a write has needed one.
const PAUSE_MS: u64 = 1_000;

/// How long a node asks for prompt copies after a get that reads only its own replica, and how long it gets them.
const LOCAL_READ_MS: u64 = 60_000;

/// A node also asks for them while it coordinates this many gets a second for other first owners. Its late copies would
/// cost those a second round trip.
const READS_MIN: u32 = 1_000;

/// From this many writes a second, copies are held for all clients, because several then share a flush.
const WRITES_MIN: u32 = 500;

#[derive(Debug, Default)]
pub(in crate::coordinator) struct SpareCopies {
    /// Whether the client of the next operations has other writes in flight.
    pub(in crate::coordinator) is_pipelined: bool,
    held: Vec<Effect>,
    held_bytes: usize,
    pub(in crate::coordinator) due: Option<Tick>,
    paused_until: Tick,
    /// Until when each peer gets its copies at once.
    prompt_until: BTreeMap<NodeIndex, Tick>,
    /// The gets that this node coordinates for another first owner.
    reads: PerSecond,
    wants_prompt_until: Tick,
    writes: PerSecond,
    busy_until: Tick,
}

/// Counts events in windows of one second.
#[derive(Debug, Default)]
struct PerSecond {
    since: Tick,
    count: u32,
}

impl Coordinator {
    /// Must be called before a client's operations begin. Unless the node is busy, a client that waits for each write
    /// gains nothing from larger batches, and would lose the faster of two owners.
    pub fn set_pipelined(&mut self, is_pipelined: bool) {
        self.shared.spares.is_pipelined = is_pipelined;
    }

    /// Until when this node's reads need its copies to arrive at once. The driver tells the peers.
    pub fn wants_prompt_copies_until(&self) -> Tick {
        self.shared.spares.wants_prompt_until
    }

    /// A peer has asked for its copies at once.
    pub fn send_promptly_to(&mut self, now: Tick, node: NodeIndex) {
        self.shared.spares.prompt_until.insert(node, now.after(LOCAL_READ_MS));
    }

    /// Sends the held copies now. A driver calls this before it waits for its outgoing writes.
    pub fn release_spare_copies(&mut self, effects: &mut Vec<Effect>) {
        self.shared.spares.release(effects);
    }
}

impl SpareCopies {
    /// Notes a get that this node coordinates although it is not the key's first owner.
    pub(in crate::coordinator) fn note_read(&mut self, now: Tick, is_local: bool) {
        if self.reads.add(now) > READS_MIN || is_local {
            let until = now.after(if is_local { LOCAL_READ_MS } else { 2 * PAUSE_MS });
            self.wants_prompt_until = self.wants_prompt_until.max(until);
        }
    }

    /// Notes a write, and returns whether many are arriving.
    fn note_write(&mut self, now: Tick) -> bool {
        if self.writes.add(now) > WRITES_MIN {
            self.busy_until = now.after(PAUSE_MS);
        }
        now < self.busy_until
    }

    pub(in crate::coordinator) fn release(&mut self, effects: &mut Vec<Effect>) {
        effects.append(&mut self.held);
        (self.held_bytes, self.due) = (0, None);
    }
}

impl PerSecond {
    /// Counts an event, and returns the number in its window.
    fn add(&mut self, now: Tick) -> u32 {
        if now.since(self.since) >= 1_000 {
            *self = Self { since: now, count: 0 };
        }
        self.count += 1;
        self.count
    }
}

impl Shared {
    /// The owners whose copies of a write can wait. The others are those that this node's gets ask too.
    pub(in crate::coordinator) fn spare_owners(&mut self, state: &OperationState, need: u8) -> ReplicaSet {
        let (route, is_batched) = (&state.route, self.spares.note_write(self.now) || state.is_pipelined);
        let is_ordinary = route.view.lo == route.view.hi && route.replicas() == route.owners();
        let is_calm = self.now >= self.spares.paused_until && self.distances.farthest_ms() == 0;
        // With W = 1, the second copy is what makes the write survive its coordinator.
        if !is_batched || !is_ordinary || !is_calm || need < 2 || state.attempt.witness.is_some() {
            return ReplicaSet::NONE;
        }
        if !self.unreachable(route).union(self.silent(route)).is_empty() {
            return ReplicaSet::NONE;
        }
        let spares = route.owners().without(route.nearest_by_index(need));
        let is_slower = |needed| spares.iter().any(|spare| self.disks.lags(route.node(needed), route.node(spare)));
        let is_prompt = |spare| self.spares.prompt_until.get(&route.node(spare)).is_some_and(|until| self.now < *until);
        let is_needed = route.owners().without(spares).iter().any(is_slower) || spares.iter().any(is_prompt);
        if is_needed { ReplicaSet::NONE } else { spares }
    }

    pub(in crate::coordinator) fn hold(&mut self, copy: Effect, bytes: usize) {
        let spares = &mut self.spares;
        spares.held.push(copy);
        spares.held_bytes += bytes;
        spares.due.get_or_insert(self.now.after(HOLD_MS));
        if spares.held.len() >= COPIES_MAX || spares.held_bytes >= BYTES_MAX {
            spares.release(&mut self.effects);
        }
    }

    /// A write has had to wait for a spare copy, or will.
    pub(in crate::coordinator) fn stop_holding(&mut self) {
        self.spares.paused_until = self.now.after(PAUSE_MS);
        self.spares.release(&mut self.effects);
    }

    /// The owner of a held copy has stored it before the write's quorum was reached. That is chance if both copies left
    /// at about the same time.
    pub(in crate::coordinator) fn note_spare_needed(&mut self, state: &OperationState) {
        if self.now.since(state.waiting_since) > 2 * HOLD_MS {
            self.stop_holding();
        }
    }
}
