//! Simulates clock synchronization by driving the real [`ClusterTime`] as the server does. Pings carry clock samples
//! over the network, and requests wait while a node is unsure of its time. [`faults`] makes one node's clock fail.

mod faults;

use std::mem;

use dynamo::{
    cluster_time::{self, ClusterTime, Reading, SAMPLE_INTERVAL_MS},
    command::Command,
    layout::MemberState,
    operation::{ErrorCode, Failure, Outcome, Receipt, Reply},
    tick::Tick,
};

use super::{
    WALL_MS, World,
    host::Handler,
    node::Node,
    queue::{Body, Event, Message},
    ring::{identity, number},
    serving::Asker,
};
use faults::Window;

/// How often a node checks whether a clock sample is due, or whether a wait for samples has ended.
const TIMER_US: u64 = 1_000 * SAMPLE_INTERVAL_MS / 4;

#[derive(Debug)]
pub(super) struct ClusterClock {
    time: ClusterTime,
    peers: Vec<usize>,
    /// Total time for which the monotonic clock was suspended. Only cluster time is affected; timers see an ordinary
    /// pause.
    suspended_ms: u64,
    /// Position of the next peer to ping, in round-robin order.
    turn: usize,
    window: Option<Window>,
    messages: Vec<Message>,
    requests: Vec<HeldRequest>,
}

#[derive(Debug)]
pub(super) struct HeldRequest {
    pub(super) asker: Asker,
    pub(super) operation: Command,
    pub(super) hops: u8,
    pub(super) deadline: Tick,
}

impl Node {
    /// Returns the wall-clock time that the node uses for requests, after any correction.
    pub(super) fn wall_ms(&self, now_us: u64) -> u64 {
        self.clock().map_or(self.system_ms(now_us), |clock| clock.time.base().wall_ms(self.reading(now_us)))
    }

    pub(super) fn system_ms(&self, now_us: u64) -> u64 {
        (WALL_MS + self.tick(now_us).0).saturating_add_signed(self.wall_offset_ms + self.clock_error_ms)
    }

    fn reading(&self, now_us: u64) -> Reading {
        let suspended_ms = self.clock().map_or(0, |clock| clock.suspended_ms);
        Reading { tick: Tick(self.tick(now_us).0.saturating_sub(suspended_ms)), system_ms: self.system_ms(now_us) }
    }

    fn clock(&self) -> Option<&ClusterClock> {
        self.process.as_ref()?.clock.as_ref()
    }

    fn clock_mut(&mut self) -> Option<&mut ClusterClock> {
        self.process.as_mut()?.clock.as_mut()
    }
}

impl World {
    pub(super) fn start_clock(&mut self, node: usize) {
        if !self.plan.has_cluster_time {
            return;
        }
        let peers = self.clock_peers(node);
        let time = ClusterTime::new(self.nodes[node].reading(self.now_us), peers.iter().copied().map(identity));
        let (window, messages, requests) = (Some(Window::new(self.now_us, true)), Vec::new(), Vec::new());
        let process = self.running(node);
        process.clock =
            Some(ClusterClock { time, peers: peers.clone(), suspended_ms: 0, turn: 0, window, messages, requests });
        let incarnation = process.incarnation;
        self.queue.push(self.now_us + TIMER_US, Event::ClockTimer { node, incarnation });
        peers.into_iter().for_each(|peer| self.ping(node, peer));
    }

    /// Forgets all samples, after the simulator has moved a whole ring in time.
    pub(super) fn reset_time(&mut self, node: usize) {
        let now = self.nodes[node].reading(self.now_us);
        let Some(clock) = self.nodes[node].clock_mut() else { return };
        clock.time = ClusterTime::new(now, clock.peers.iter().copied().map(identity));
        clock.peers.clone().into_iter().for_each(|peer| self.ping(node, peer));
    }

    pub(super) fn follow_ring_with_clock(&mut self, node: usize) {
        let peers = self.clock_peers(node);
        let Some(clock) = self.nodes[node].clock_mut() else { return };
        clock.time.set_peers(peers.iter().copied().map(identity));
        let former = mem::replace(&mut clock.peers, peers.clone());
        self.spare_small_ring(node);
        peers.into_iter().filter(|peer| !former.contains(peer)).for_each(|peer| self.ping(node, peer));
    }

    pub(super) fn clock_timer(&mut self, node: usize, incarnation: u64) {
        self.queue.push(self.now_us + TIMER_US, Event::ClockTimer { node, incarnation });
        self.sample_clocks(node);
    }

    pub(super) fn sample_clocks(&mut self, node: usize) {
        self.update_clock(node, |_, _| ());
        self.release_held(node);
    }

    /// Whether a node can serve a request that depends on the time.
    pub(super) fn knows_time(&self, node: usize) -> bool {
        let Some(clock) = self.nodes[node].clock() else { return true };
        let now = self.nodes[node].reading(self.now_us);
        // The server observes its clock before it asks. Here, that can still be due after a step or a suspension.
        let waits = if now.has_jumped(clock.time.base().origin) {
            let mut time = clock.time.clone();
            time.observe(now);
            time.waits_until(now.tick)
        } else {
            clock.time.waits_until(now.tick)
        };
        waits.is_none() && !self.is_in_window(node)
    }

    /// The time in a reply to a client. It is never 0, which would make the client send writes without limits.
    pub(super) fn reported_ms(&self, node: usize) -> u64 {
        if self.is_in_window(node) { self.excused_time_ms(node) } else { self.nodes[node].wall_ms(self.now_us) }
    }

    /// The time in a handshake with a client. A real handshake waits until a faulty clock has been corrected.
    pub(super) fn handshake_ms(&self, node: usize) -> u64 {
        let awaits_correction = self.plan.faulty_clock() == Some(node) && !self.knows_time(node);
        if awaits_correction { self.excused_time_ms(node) } else { self.reported_ms(node) }
    }

    /// Compares a time in a message with this node's.
    pub(super) fn compare_time(&mut self, node: usize, their_ms: u64) {
        self.update_clock(node, |time, now| {
            if cluster_time::is_suspicious(their_ms, time.base().wall_ms(now)) {
                time.suspect(now.tick);
            }
        });
    }

    /// A request that raises a doubt waits for one round trip, as in the server, and not for the next timer.
    pub(super) fn compare_request_time(&mut self, node: usize, sent_ms: u64) {
        let next_sample = |world: &Self| world.nodes[node].clock().map(|clock| clock.time.next_sample());
        let before = next_sample(self);
        self.compare_time(node, sent_ms);
        if next_sample(self) < before {
            let incarnation = self.running(node).incarnation;
            self.queue.push(self.now_us + 1_000, Event::ClockDoubt { node, incarnation });
        }
    }

    pub(super) fn hold_request(&mut self, node: usize, request: HeldRequest) {
        self.figures.sometimes.clock_windows += u64::from(self.is_in_window(node));
        self.nodes[node].clock_mut().expect("only cluster time holds requests").requests.push(request);
    }

    /// Returns a message unless it has to wait for its receiver's time.
    pub(super) fn pass_or_hold(&mut self, message: Message) -> Option<Message> {
        let (node, needs_time) = (message.to, matches!(message.body, Body::Ask { .. } | Body::AskList { .. }));
        if matches!(message.body, Body::Answer { .. }) {
            self.compare_time(node, message.connection.wall_ms);
        }
        if !needs_time || self.knows_time(node) {
            return Some(message);
        }
        self.update_clock(node, |_, _| ());
        self.nodes[node].clock_mut()?.messages.push(message);
        None
    }

    /// Asks a peer for its system clock, as a handshake or a ping does.
    pub(super) fn ping(&mut self, node: usize, peer: usize) {
        if self.nodes[node].clock().is_none() {
            return;
        }
        let (sent_us, sent) = (self.now_us, self.nodes[node].reading(self.now_us).tick);
        let incarnation = self.running(node).incarnation;
        let ping = Handler::message(false, move |world, _| {
            let peer_ms = world.nodes[peer].process.is_some().then(|| world.nodes[peer].system_ms(world.now_us));
            let agreed_ms = world.agreed_ms(peer);
            let pong = Handler::message(false, move |world, _| {
                if world.is_process(node, incarnation) {
                    world.hear_pong(node, peer, (sent_us, sent), peer_ms, agreed_ms);
                }
            });
            world.send(peer, node, incarnation, pong);
        });
        self.send(node, peer, incarnation, ping);
    }

    /// The time that a node lends to its peers. Like its other replies, that is withheld while it is excused.
    fn agreed_ms(&self, node: usize) -> Option<u64> {
        let is_agreed = self.nodes[node].clock()?.time.is_agreed();
        (is_agreed && !self.is_excused(node)).then(|| self.nodes[node].wall_ms(self.now_us))
    }

    /// `peer_ms` is `None` if the connection was refused.
    fn hear_pong(
        &mut self,
        node: usize,
        peer: usize,
        (sent_us, sent): (u64, Tick),
        peer_ms: Option<u64>,
        agreed_ms: Option<u64>,
    ) {
        self.update_clock(node, |time, now| match peer_ms {
            Some(peer_ms) => {
                time.sample(now, identity(peer), sent, peer_ms);
                agreed_ms.into_iter().for_each(|agreed_ms| time.offer_agreed(now, identity(peer), sent, agreed_ms));
            }
            None => time.note_unreachable(identity(peer)),
        });
        self.narrow_window(node, peer, sent_us, peer_ms.is_some());
        self.release_held(node);
    }

    fn update_clock(&mut self, node: usize, change: impl FnOnce(&mut ClusterTime, Reading)) {
        let state = &mut self.nodes[node];
        let (now, is_running) = (state.reading(self.now_us), state.paused_until_us <= self.now_us);
        let Some(process) = state.process.as_mut().filter(|_| is_running) else { return };
        let Some(clock) = &mut process.clock else { return };
        clock.time.observe(now);
        change(&mut clock.time, now);
        let pings = clock.time.take_pings(now.tick);
        if pings > 0 {
            let mut peers = clock.peers.clone();
            clock.turn += 1;
            peers.rotate_left(clock.turn % clock.peers.len());
            peers.sort_by_key(|peer| process.peers[*peer].is_away);
            peers.into_iter().take(pings).for_each(|peer| self.ping(node, peer));
        }
    }

    /// Refuses the requests that are past their deadlines, and serves the rest if the time is known.
    fn release_held(&mut self, node: usize) {
        let (now, knows_time) = (self.nodes[node].tick(self.now_us), self.knows_time(node));
        let Some(clock) = self.nodes[node].clock_mut() else { return };
        let requests: Vec<_> = clock.requests.extract_if(.., |it| knows_time || it.deadline <= now).collect();
        for message in clock.messages.extract_if(.., |_| knows_time) {
            self.queue.push(self.now_us, Event::Arrive(message));
        }
        for HeldRequest { asker, operation, hops, deadline } in requests {
            if deadline > now {
                self.coordinate(node, asker, operation, hops, deadline);
            } else {
                let outcome = Outcome::Failed(Failure::new(ErrorCode::Unavailable, "the node's time is in doubt"));
                self.deliver(node, asker, Reply { outcome, receipt: Receipt::default() });
            }
        }
    }

    fn clock_peers(&self, node: usize) -> Vec<usize> {
        let members = self.nodes[node].ring.newest().members.iter();
        let present = members.filter(|member| member.state != MemberState::Gone);
        present.map(|member| number(member.id)).filter(|peer| *peer != node).collect()
    }
}
