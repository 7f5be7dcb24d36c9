//! One node's SWIM state machine, without I/O: it takes packets and the time, and returns packets and events. The
//! `foca` crate implements the protocol. This wrapper adds encryption, replay protection, a status report in each
//! packet, and Lifeguard's local health multiplier, which extends `foca`'s timeouts.
//!
//! Its clock stops while its thread is paused (a stopped process, a machine starved of CPU). Timers that were due
//! during the pause fire that much later, so that replies waiting in the socket are read before a member is suspected.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    num::{NonZeroU32, NonZeroUsize},
    rc::Rc,
    time::Duration,
};

use dynamo::ident::NodeId;
use foca::{AccumulatingRuntime, Foca, NoCustomBroadcast, OwnedNotification, PeriodicParams, State, Timer};
use rand::{SeedableRng, rngs::SmallRng};

use super::{
    codec::{Codec, CodecState},
    envelope::{ENVELOPE_BYTES_MAX, Envelope, NodeReport},
    health::{LAG_MAX, LocalHealth},
    identity::Identity,
    replays::Replays,
    seal::{SEAL_BYTES, Seal},
};

/// Maximum packet size, which all current networks carry without fragmentation.
pub const PACKET_BYTES_MAX: usize = 1_400;

/// How often to contact members that are down, and how many at a time. A node that was only cut off does the same, so
/// this heals a network partition in which both sides have declared each other down.
const DOWN_ASKED_EVERY: Duration = Duration::from_secs(10);
const DOWN_ASKED: usize = 2;

/// Maximum number of members to which a starting node announces itself. The others learn of it by gossip.
const ANNOUNCE_TO: usize = 8;

/// The timing of failure detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeConfig {
    /// The interval between two probes.
    pub probe_every: Duration,
    /// How long an answer may take before other members are asked to probe as well. Less than half of `probe_every`.
    pub probe_timeout: Duration,
    /// How long a suspect member may refute the suspicion; `None` chooses a time by the number of members.
    pub suspicion: Option<Duration>,
}

/// The members of the ring, with their addresses if these are known. Whether the node itself is among them makes no difference, so that
/// simulated nodes can share one map.
pub type MemberAddresses = BTreeMap<NodeId, Option<SocketAddr>>;

/// The membership that a node starts with.
#[derive(Clone)]
pub struct SwimConfig {
    /// This node's identity.
    pub me: Identity,
    /// The other members of the ring and their addresses.
    pub others: Rc<MemberAddresses>,
    /// Encrypts and decrypts packets.
    pub seal: Seal,
    /// The timing.
    pub rhythm: ProbeConfig,
}

/// An event for the rest of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GossipEvent {
    /// A node is alive, after it was down or unknown.
    Up(NodeId),
    /// A node is down.
    Down(NodeId),
    /// A node reported something new about itself.
    Report(NodeId, NodeReport),
    /// This node was declared down while alive, and has taken a higher incarnation.
    Refuted,
    /// Another process gossips under this node's identity.
    DuplicateNode(SocketAddr),
}

/// The state of a member in gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Liveness {
    /// The member answers.
    Alive,
    /// The member did not answer a probe, and may refute the suspicion.
    Suspect,
    /// The member did not refute the suspicion in time.
    Down,
}

/// Statistics since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipStats {
    pub packets_out: u64,
    /// Their bytes, without the headers of IP and UDP.
    pub bytes_out: u64,
    /// Packets received and processed.
    pub packets_in: u64,
    /// Dropped: not encrypted by this cluster, or changed on the way.
    pub forged: u64,
    /// Dropped: longer than [`PACKET_BYTES_MAX`].
    pub oversized: u64,
    /// Dropped: arrived before.
    pub replayed: u64,
    /// Dropped: from a node that is not a member of the ring.
    pub non_members: u64,
    /// Dropped: decrypted, but not in the format of this version.
    pub malformed: u64,
    /// How often members were declared down.
    pub deaths: u64,
    /// How often this node was declared down while it was alive.
    pub renewals: u64,
}

impl GossipStats {
    /// The number of dropped packets.
    pub fn dropped(&self) -> u64 {
        self.forged + self.oversized + self.replayed + self.non_members + self.malformed
    }
}

/// One node's failure detector.
pub struct Swim {
    foca: Foca<Identity, Codec, SmallRng, NoCustomBroadcast>,
    runtime: AccumulatingRuntime<Identity>,
    margin: Rc<CodecState>,
    me: Identity,
    seal: Seal,
    rhythm: ProbeConfig,
    timers: BTreeMap<(Duration, u64), Timer<Identity>>,
    timers_made: u64,
    /// The total time that its clock has paused.
    stood_still: Duration,
    health: LocalHealth,
    /// The numbers of acknowledgements and of packets when the current probe began.
    probe_began_at: Option<(u64, u64)>,
    replays: Replays,
    number: u64,
    report: NodeReport,
    reports: BTreeMap<NodeId, NodeReport>,
    outgoing: Vec<(SocketAddr, Vec<u8>)>,
    events: Vec<GossipEvent>,
    tally: GossipStats,
}

impl Swim {
    /// Replaces the secrets that packets are encrypted with.
    pub fn set_seal(&mut self, seal: Seal) {
        self.seal = seal;
    }

    /// A node that knows no other members yet; `seed` is any random number.
    pub fn new(membership: SwimConfig, seed: u64) -> Self {
        let SwimConfig { me, others, seal, rhythm } = membership;
        let config = configure(&rhythm, nodes(&me, &others));
        let margin = Rc::new(CodecState::new(me, others));
        Self {
            foca: Foca::new(me, config, SmallRng::seed_from_u64(seed), Codec(Rc::clone(&margin))),
            runtime: AccumulatingRuntime::new(),
            margin,
            me,
            seal,
            rhythm,
            timers: BTreeMap::new(),
            timers_made: 0,
            stood_still: Duration::ZERO,
            health: LocalHealth::default(),
            probe_began_at: None,
            replays: Replays::default(),
            number: 0,
            report: NodeReport::default(),
            reports: BTreeMap::new(),
            outgoing: Vec::new(),
            events: Vec::new(),
            tally: GossipStats::default(),
        }
    }

    /// Sets the report that this node sends from now on.
    pub fn set_report(&mut self, report: NodeReport) {
        self.report = report;
    }

    /// Sets the members of the ring. A new member is assumed to be at the address that it reports until [`Swim::locate`] gives one; packets
    /// of removed members are dropped.
    pub fn set_others(&mut self, others: BTreeSet<NodeId>) {
        let mut roster = self.margin.roster.borrow_mut();
        let address_of = |node: NodeId| (node, roster.get(&node).copied().flatten());
        self.reports.retain(|node, _| others.contains(node));
        let others: MemberAddresses = others.into_iter().map(address_of).collect();
        let config = configure(&self.rhythm, nodes(&self.me, &others));
        *roster = Rc::new(others);
        drop(roster);
        // This fails only if the packets became longer, and they did not.
        let _ = self.foca.set_config(config);
    }

    /// Sets the address of a node.
    pub fn locate(&mut self, node: NodeId, address: SocketAddr) {
        let mut roster = self.margin.roster.borrow_mut();
        if roster.get(&node).is_some_and(|known| *known != Some(address)) {
            Rc::make_mut(&mut roster).insert(node, Some(address));
        }
    }

    /// Adds members as if gossip had reported them long ago: the state of a cluster that has run for a while, for simulations that are too
    /// large to start from nothing.
    pub fn recall(&mut self, now: Duration, others: impl Iterator<Item = Identity>) {
        let now = self.clock(now);
        let others = others.filter(|other| other.node != self.me.node).map(foca::Member::alive);
        // Nothing is sent, so no packet can become too long.
        let _ = self.foca.apply_many(others, false, &mut self.runtime);
        self.settle(now);
    }

    /// Announces this node to some members that it has no news of; `choice` is any random number. Must be repeated while there are such
    /// members. A node that considers all members down announces itself to them as well: it was cut off, and SWIM, which regularly asks
    /// members that are down, stops doing so when no member is left.
    pub fn join(&mut self, now: Duration, choice: u64) {
        let now = self.clock(now);
        let is_alone = self.foca.num_members() == 0;
        let members = self.foca.iter_membership_state().filter(|member| !is_alone || member.state() != State::Down);
        let known: BTreeSet<NodeId> = members.map(|member| member.id().node).collect();
        let roster = Rc::clone(&self.margin.roster.borrow());
        let unknown: Vec<Identity> = roster
            .iter()
            .filter(|(node, _)| **node != self.me.node && !known.contains(node))
            .filter_map(|(&node, address)| address.map(|address| Identity::new(node, address, 0)))
            .collect();
        let first = choice as usize % unknown.len().max(1);
        for other in unknown.iter().cycle().skip(first).take(unknown.len().min(ANNOUNCE_TO)) {
            // An error would be a bug in the encoding; the next attempt is as good.
            let _ = self.foca.announce(*other, &mut self.runtime);
        }
        self.settle(now);
    }

    /// Processes a packet.
    pub fn receive(&mut self, now: Duration, packet: &[u8]) {
        let now = self.clock(now);
        if packet.len() > PACKET_BYTES_MAX {
            self.tally.oversized += 1;
            return;
        }
        let Some(plain) = self.seal.open(packet) else {
            self.tally.forged += 1;
            return;
        };
        let mut message = plain.as_slice();
        let Ok(Envelope { sender, number, report }) = Envelope::read(&mut message) else {
            self.tally.malformed += 1;
            return;
        };
        if sender.node == self.me.node {
            // Members may still have this node's address for another node; then this node's own packets come back.
            let is_own = sender == self.me || (report.process != 0 && report.process == self.report.process);
            if !is_own {
                self.events.push(GossipEvent::DuplicateNode(sender.address));
            }
            return;
        }
        if !self.margin.roster.borrow().contains_key(&sender.node) {
            self.tally.non_members += 1;
            return;
        }
        if !self.replays.is_first(&sender, number) {
            self.tally.replayed += 1;
            return;
        }
        self.margin.sender.set(sender);
        let accused = self.margin.accused.get();
        match self.foca.handle_data(message, &mut self.runtime) {
            Ok(()) => self.tally.packets_in += 1,
            Err(_) => self.tally.malformed += 1,
        }
        if self.margin.accused.get() > accused {
            self.health.accused();
        }
        if self.reports.get(&sender.node) != Some(&report) {
            self.reports.insert(sender.node, report.clone());
            self.events.push(GossipEvent::Report(sender.node, report));
        }
        self.settle(now);
    }

    /// Fires the timers that are due.
    pub fn wake(&mut self, now: Duration) {
        let now = self.clock(now);
        while let Some(entry) = self.timers.first_entry() {
            if entry.key().0 > now {
                break;
            }
            let timer = entry.remove();
            if matches!(timer, Timer::ProbeRandomMember(_)) {
                self.judge_probe();
            }
            // Errors are timers of an earlier identity.
            let _ = self.foca.handle_timer(timer, &mut self.runtime);
            self.settle(now);
        }
    }

    /// When [`Swim::wake`] must be called next.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.timers.first_key_value().map(|((due, _), _)| *due + self.stood_still)
    }

    /// The packets to send, and their destinations.
    pub fn outgoing(&mut self) -> std::vec::Drain<'_, (SocketAddr, Vec<u8>)> {
        self.outgoing.drain(..)
    }

    /// The events since the last call.
    pub fn events(&mut self) -> std::vec::Drain<'_, GossipEvent> {
        self.events.drain(..)
    }

    /// The state of every known member.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, Liveness)> {
        self.foca.iter_membership_state().map(|member| {
            let liveness = match member.state() {
                State::Alive => Liveness::Alive,
                State::Suspect => Liveness::Suspect,
                State::Down => Liveness::Down,
            };
            (member.id().node, liveness)
        })
    }

    /// The factor by which timeouts are extended because this node was slow itself; 1 when it is healthy.
    pub fn timeout_factor(&self) -> u32 {
        self.health.multiplier()
    }

    /// The statistics.
    pub fn tally(&self) -> GossipStats {
        self.tally
    }

    /// Its own time, without its pauses.
    fn clock(&mut self, now: Duration) -> Duration {
        let now = now.saturating_sub(self.stood_still);
        let Some(((due, _), _)) = self.timers.first_key_value() else { return now };
        let lag = now.saturating_sub(*due);
        if lag <= LAG_MAX {
            return now;
        }
        self.stood_still += lag;
        self.health.lagged(lag, self.rhythm.probe_every);
        *due
    }

    /// Evaluates the probe that ends now.
    fn judge_probe(&mut self) {
        let (acknowledged, packets) = (self.margin.acknowledged.get(), self.tally.packets_in);
        match self.probe_began_at.replace((acknowledged, packets)) {
            Some((before, _)) if acknowledged > before => self.health.well(),
            Some((_, before)) if packets == before => self.health.deaf(),
            Some(_) | None => {}
        }
    }

    /// Executes the requests of `foca`.
    fn settle(&mut self, now: Duration) {
        while let Some(notification) = self.runtime.to_notify() {
            self.notice(notification);
        }
        while let Some((after, timer)) = self.runtime.to_schedule() {
            let stretch = match timer {
                Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } | Timer::ChangeSuspectToDown { .. } => {
                    self.health.multiplier()
                }
                Timer::RemoveDown(_)
                | Timer::PeriodicAnnounce(_)
                | Timer::PeriodicGossip(_)
                | Timer::PeriodicAnnounceDown(_) => 1,
            };
            self.timers_made += 1;
            self.timers.insert((now + after * stretch, self.timers_made), timer);
        }
        while let Some((to, message)) = self.runtime.to_send() {
            self.send(&to, &message);
        }
    }

    fn notice(&mut self, notification: OwnedNotification<Identity>) {
        match notification {
            OwnedNotification::MemberUp(member) => self.events.push(GossipEvent::Up(member.node)),
            OwnedNotification::MemberDown(member) => {
                self.tally.deaths += 1;
                self.events.push(GossipEvent::Down(member.node));
            }
            OwnedNotification::Rejoin(me) => {
                self.tally.renewals += 1;
                self.me = me;
                self.margin.me.set(me);
                self.events.push(GossipEvent::Refuted);
                self.forgive();
            }
            OwnedNotification::Rename(_, _)
            | OwnedNotification::Active
            | OwnedNotification::Idle
            | OwnedNotification::Defunct => {}
        }
    }

    /// Clears the suspicions of the earlier identity, whose timers are gone with it: if no other member has received a suspicion, nothing
    /// would ever end it. Members that are really down are detected again.
    fn forgive(&mut self) {
        let suspects = self.foca.iter_membership_state().filter(|member| member.state() == State::Suspect);
        let cleared: Vec<_> = suspects
            .map(|member| foca::Member::new(*member.id(), member.incarnation().saturating_add(1), State::Alive))
            .collect();
        // Nothing is sent, so no packet can become too long.
        let _ = self.foca.apply_many(cleared.into_iter(), false, &mut self.runtime);
    }

    fn send(&mut self, to: &Identity, message: &[u8]) {
        self.number += 1;
        let envelope = Envelope { sender: self.me, number: self.number, report: self.report.clone() };
        let mut plain = Vec::with_capacity(ENVELOPE_BYTES_MAX + message.len());
        envelope.put(&mut plain);
        plain.extend_from_slice(message);
        let address = self.margin.roster.borrow().get(&to.node).copied().flatten().unwrap_or(to.address);
        if let Some(packet) = self.seal.seal(&plain) {
            self.tally.packets_out += 1;
            self.tally.bytes_out += packet.len() as u64;
            self.outgoing.push((address, packet));
        }
    }
}

/// The number of members.
fn nodes(me: &Identity, roster: &MemberAddresses) -> usize {
    roster.len() + usize::from(!roster.contains_key(&me.node))
}

/// The configuration of `foca` for a cluster of this many nodes.
fn configure(rhythm: &ProbeConfig, nodes: usize) -> foca::Config {
    let size = u32::try_from(nodes).ok().and_then(NonZeroU32::new).unwrap_or(NonZeroU32::MIN);
    // A suspect member needs time to receive the news and to refute it, which takes longer the more members there are: as in memberlist's
    // and foca's settings for a local network, four probes for ten nodes, and more by the logarithm.
    let by_size = rhythm.probe_every.mul_f64(4.0 * f64::from(size.get()).log10().max(1.0));
    let message_bytes_max = PACKET_BYTES_MAX - SEAL_BYTES - ENVELOPE_BYTES_MAX;
    foca::Config {
        probe_period: rhythm.probe_every,
        probe_rtt: rhythm.probe_timeout,
        suspect_to_down_after: rhythm.suspicion.unwrap_or(by_size),
        // There are never more entries than members, and those that are down still matter.
        remove_down_after: None,
        max_packet_size: NonZeroUsize::new(message_bytes_max).unwrap_or(NonZeroUsize::MIN),
        periodic_announce_to_down_members: NonZeroUsize::new(DOWN_ASKED)
            .map(|num_members| PeriodicParams { frequency: DOWN_ASKED_EVERY, num_members }),
        ..foca::Config::new_lan(size)
    }
}
