//! Failure detection by gossip (Dynamo paper, sections 4.8.2 and 4.8.3). The members run SWIM in encrypted UDP packets,
//! on the same port number as their TCP listener. Each packet also carries the version (epoch) of its sender's ring
//! layout, and its *positions*: the number of durable changes in each shard of its store.
//!
//! Gossip is only advisory. It makes an idle worker check a peer at once instead of at its next call or reconnect,
//! starts hinted handoff, and appears in `status`. It never decides ownership and moves no data, and without it a node
//! learns the same facts later from its own calls. The result of a worker's own call always overrides gossip (see the
//! circuit breaker in [`crate::peer`]).

mod codec;
mod envelope;
mod health;
mod identity;
mod membership_view;
mod replays;
mod seal;
mod silence;
mod swim;
#[cfg(test)]
mod tests;

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use dynamo::ident::NodeId;
use futures_util::{StreamExt, stream};
use silence::Silence;
use store::Store;
use tokio::{
    net::UdpSocket,
    runtime,
    sync::{mpsc, watch},
};
use wire::Resolver;

use crate::{
    config::{Config, Secret},
    membership::{Membership, PeerGauge, PeerHealth, ProcessId, RingSnapshot},
    process::{
        clock::{jitter, wall_ms},
        lifecycle::{Lifecycle, NodePhase},
    },
};

pub use envelope::NodeReport;
pub use identity::Identity;
pub use membership_view::MembershipView;
pub use seal::Seal;
pub use swim::{GossipEvent, GossipStats, Liveness, MemberAddresses, PACKET_BYTES_MAX, ProbeConfig, Swim, SwimConfig};

/// How often this node announces itself to members from which it has received nothing, refreshes its own status report,
/// and publishes peers' liveness to its other threads.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often host names are resolved again, in case their addresses have changed.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(60);

/// How many host names are resolved at once. Each lookup takes a thread.
const LOOKUPS_MAX: usize = 32;

/// Maximum number of packets to read in a row: more than arrive in a second even while half of a large cluster fails.
const PACKETS_AT_ONCE: usize = 1_024;

/// The parts of the node that gossip works with.
pub struct NodeParts {
    pub config: Arc<Config>,
    pub store: Arc<Store>,
    pub lifecycle: Arc<Lifecycle>,
    pub membership: Arc<Membership>,
    /// The peers' liveness according to gossip, for the rest of the node.
    pub view: Arc<MembershipView>,
}

#[derive(Debug)]
pub struct Gossip(thread::JoinHandle<()>);

impl Gossip {
    /// Starts gossip over UDP on `address`. Returns when the socket is open.
    pub fn start(node: Arc<NodeParts>, address: SocketAddr) -> io::Result<Self> {
        let socket = std::net::UdpSocket::bind(address)?;
        socket.set_nonblocking(true)?;
        let body = move |runtime: &runtime::LocalRuntime| {
            let running = WhileRunning(&node);
            running.0.view.set_running(true);
            let serve = async { GossipLoop::new(&node, UdpSocket::from_std(socket)?, address).last().await };
            if let Err(error) = runtime.block_on(serve) {
                tracing::error!(%error, "gossip stopped; the node keeps running and detects failures only through its own calls");
            }
        };
        crate::process::threads::spawn("gossip", body).map(Self)
    }

    /// Waits until the thread has ended. A panic was logged already, and does not make the node fail.
    pub fn join(self) {
        let _ = self.0.join();
    }
}

/// Records that gossip has ended, also after a panic.
struct WhileRunning<'n>(&'n NodeParts);

impl Drop for WhileRunning<'_> {
    fn drop(&mut self) {
        self.0.view.set_running(false);
        if self.0.lifecycle.check_serving().is_ok() {
            let known = self.0.membership.ring_snapshot();
            known
                .others()
                .flat_map(|(index, _)| known.gauges(index))
                .for_each(|gauge| gauge.set_alive_in_gossip(false));
        }
        if thread::panicking() {
            tracing::error!("gossip panicked; the node keeps running without it. Please report this with the log");
        }
    }
}

/// The driver of one node's gossip, with its socket and clock.
struct GossipLoop<'n> {
    node: &'n NodeParts,
    socket: UdpSocket,
    swim: Swim,
    located: mpsc::Receiver<(NodeId, SocketAddr)>,
    changes: watch::Receiver<Arc<RingSnapshot>>,
    /// The version of the secrets that packets are encrypted with.
    secrets: u64,
    started: Instant,
    silence: Silence,
}

/// The encryption of packets with the cluster's secrets as they are now.
fn seal(membership: &Membership) -> Seal {
    let secrets = membership.secrets.known();
    let seal = Seal::new(secrets.current.bytes(), membership.layout().cluster);
    seal.accept(secrets.others.iter().map(Secret::bytes))
}

impl<'n> GossipLoop<'n> {
    fn new(node: &'n NodeParts, socket: UdpSocket, address: SocketAddr) -> Self {
        let config = &node.config.gossip;
        let known = node.membership.ring_snapshot();
        let others: MemberAddresses = known.others().map(|(_, member)| (member.id, None)).collect();
        let suspicion_ms = u64::from(config.suspicion_ms);
        let membership = SwimConfig {
            me: Identity::new(node.membership.id, address, wall_ms()),
            others: others.into(),
            seal: seal(&node.membership),
            rhythm: ProbeConfig {
                probe_every: Duration::from_millis(config.probe_every_ms.into()),
                probe_timeout: Duration::from_millis(config.probe_timeout_ms.into()),
                suspicion: (suspicion_ms > 0).then(|| Duration::from_millis(suspicion_ms)),
            },
        };
        let (changes, secrets) = (node.membership.changes(), node.membership.secrets.version());
        let swim = Swim::new(membership, jitter());
        Self {
            node,
            socket,
            swim,
            located: locate(&node.membership),
            changes,
            secrets,
            started: Instant::now(),
            silence: Silence::default(),
        }
    }

    /// Runs until the node stops.
    async fn last(mut self) -> io::Result<()> {
        let mut stage = self.node.lifecycle.phase();
        let mut next_look = Instant::now();
        let mut buffer = [0; PACKET_BYTES_MAX + 1];
        loop {
            self.read(&mut buffer);
            self.swim.wake(self.started.elapsed());
            if Instant::now() >= next_look {
                next_look = Instant::now() + POLL_INTERVAL;
                self.look();
            }
            self.write();
            self.react();
            let due = self.swim.next_deadline().map_or(next_look, |due| next_look.min(self.started + due));
            tokio::select! {
                stopped = stage.wait_for(|stage| *stage == NodePhase::Stopped) => {
                    drop(stopped);
                    return Ok(());
                }
                readable = self.socket.readable() => readable?,
                Some((node, address)) = self.located.recv() => self.swim.locate(node, address),
                Ok(()) = self.changes.changed() => self.follow(),
                () = tokio::time::sleep_until(due.into()) => {}
            }
        }
    }

    /// Reads all packets that have arrived, before a missing one counts as a failure.
    fn read(&mut self, buffer: &mut [u8]) {
        for _ in 0..PACKETS_AT_ONCE {
            match self.socket.try_recv_from(buffer) {
                Ok((length, _)) => self.swim.receive(self.started.elapsed(), &buffer[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                // An ICMP error of an earlier packet; it does not concern the next one.
                Err(_) => {}
            }
        }
    }

    /// Sends the outgoing packets. A packet that the system does not accept is lost, as on any network.
    fn write(&mut self) {
        for (to, packet) in self.swim.outgoing() {
            let _ = self.socket.try_send_to(&packet, to);
        }
    }

    fn look(&mut self) {
        let node = self.node;
        let secrets = node.membership.secrets.version();
        if std::mem::replace(&mut self.secrets, secrets) != secrets {
            self.swim.set_seal(seal(&node.membership));
        }
        let known = node.membership.ring_snapshot();
        self.swim.set_report(NodeReport {
            process: node.membership.known_peers.me().0,
            epoch: known.ring.epoch(),
            layout_hash: known.layout_hash,
            positions: node.store.positions(),
        });
        self.swim.join(self.started.elapsed(), jitter());
        for (id, liveness) in self.swim.members() {
            if let Some(index) = known.index_of(id) {
                node.view.set_liveness(id, liveness);
                known.gauges(index).for_each(|gauge| gauge.set_alive_in_gossip(liveness != Liveness::Down));
            }
        }
        // An open connection shows a peer's address best: its host name may have several addresses, and it listens at one of them.
        for (_, member) in known.others() {
            if let Some(at) = node.membership.peer_addresses.last_reached(member.id) {
                self.swim.locate(member.id, at);
            }
        }
        self.watch_for_silence(&known);
        node.view.publish(&self.swim.tally(), self.swim.timeout_factor());
    }

    /// Detects peers that answer calls but send no gossip: then the network, or a firewall, lets TCP through, but not UDP.
    fn watch_for_silence(&mut self, known: &RingSnapshot) {
        let node = self.node;
        let is_alive = |id| matches!(node.view.liveness(id), Some(Liveness::Alive | Liveness::Suspect));
        let is_silent = |index, id| {
            // Members send no gossip to a node that waits to join.
            known.me.is_some()
                && known.gauges(index).next().is_some()
                && known.gauges(index).all(|gauge| gauge.health() == PeerHealth::Up)
                && !is_alive(id)
        };
        let silent = known.others().filter(|(index, member)| is_silent(*index, member.id)).map(|(_, member)| member.id);
        for id in self.silence.watch(self.started.elapsed(), silent) {
            tracing::warn!(
                peer = known.name_of(id),
                "this peer responds over TCP, but no gossip arrives from it over UDP: allow UDP on port {} in both \
                 directions, or set gossip.enabled = false on all nodes",
                node.config.listen.port()
            );
        }
        node.view.set_silent(self.silence.silent());
    }

    fn follow(&mut self) {
        let known = Arc::clone(&self.changes.borrow_and_update());
        self.swim.set_others(known.others().map(|(_, member)| member.id).collect());
        self.node.view.retain(|id| known.index_of(id).is_some());
        self.look();
    }

    fn react(&mut self) {
        let node = self.node;
        let known = node.membership.ring_snapshot();
        for event in self.swim.events() {
            match event {
                GossipEvent::Up(id) => {
                    tracing::info!(peer = known.name_of(id), "gossip reports a node as alive");
                    if let Some(index) = known.index_of(id) {
                        node.view.set_liveness(id, Liveness::Alive);
                        node.membership.note_peer_alive(&known, index);
                        // Starts hinted handoff, whatever state the workers see.
                        node.membership.alive_peers.add(index);
                    }
                }
                GossipEvent::Down(id) => {
                    tracing::warn!(peer = known.name_of(id), "gossip reports a node as down");
                    if let Some(index) = known.index_of(id) {
                        node.view.set_liveness(id, Liveness::Down);
                        // Workers that have a connection to it send a ping now instead of waiting for the next client's call; the outcome
                        // of that ping decides, not gossip.
                        known.gauges(index).for_each(PeerGauge::request_ping);
                    }
                }
                GossipEvent::Report(id, report) => note_report(&node.membership, id, &report),
                GossipEvent::Refuted => {
                    tracing::warn!("gossip reported this node as down; the node refuted the report");
                }
                GossipEvent::DuplicateNode(address) => {
                    if node.view.set_duplicate() {
                        tracing::error!(%address, "another process is running with this node's identity; stop one of the two");
                    }
                }
            }
        }
    }
}

/// Receives what a peer reported about itself.
fn note_report(membership: &Membership, node: NodeId, report: &NodeReport) {
    membership.known_peers.note_positions(node, ProcessId(report.process), &report.positions);
    let known = membership.ring_snapshot();
    if report.epoch > known.ring.epoch() {
        membership.fetch_layout(report.epoch, Some(node));
    } else if report.epoch == known.ring.epoch() && report.layout_hash != known.layout_hash {
        tracing::warn!(%node, "the peer has a different layout for the same epoch; compare [cluster] and [buckets] in both nodes' \
             configuration files");
    }
}

/// Resolves the addresses of the other nodes regularly, in a task of its own because a name server may be slow.
fn locate(membership: &Arc<Membership>) -> mpsc::Receiver<(NodeId, SocketAddr)> {
    let (found, located) = mpsc::channel(64);
    let membership = Arc::clone(membership);
    let mut changes = membership.changes();
    tokio::task::spawn_local(async move {
        loop {
            let known = Arc::clone(&changes.borrow_and_update());
            let unreached =
                known.others().filter(|(_, member)| membership.peer_addresses.last_reached(member.id).is_none());
            let lookups = unreached.map(async |(_, member)| {
                let address = membership.addresses_of(member).into_iter().next()?;
                // A name that can't be resolved now is tried again later.
                let resolved = Resolver::global().resolve(&address, Resolver::TIMEOUT).await.ok()?;
                Some((member.id, *resolved.first()?))
            });
            let mut lookups = stream::iter(lookups).buffer_unordered(LOOKUPS_MAX);
            while let Some(lookup) = lookups.next().await {
                if let Some(located) = lookup
                    && found.send(located).await.is_err()
                {
                    return;
                }
            }
            tokio::select! {
                () = tokio::time::sleep(RESOLVE_INTERVAL) => {}
                changed = changes.changed() => if changed.is_err() { return },
            }
        }
    });
    located
}
