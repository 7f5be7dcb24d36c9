//! Injects network faults into a local cluster. Every node has a TCP proxy and a UDP proxy at the address that other
//! nodes and clients use. A proxy determines which process connected, so each direction between two nodes, or between a
//! node and the clients, can have its own faults.
//!
//! A cut link behaves like a black hole: connections stay open and their bytes are held back. When the link is healed,
//! the bytes arrive late, as after a TCP retransmission. Datagrams are lost.

mod lsof;
mod origin;
mod relays;

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    runtime,
    sync::{oneshot, watch},
};

/// How many ports are tried until one is free for both TCP and datagrams.
const PORT_TRIES: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LinkEnd {
    /// A node, by its number.
    Node(usize),
    /// All clients together.
    Clients,
}

/// The faults of a link in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkFaults {
    pub is_cut: bool,
    pub delay: Duration,
    /// One in this many chunks of a stream resets its connection instead of arriving, and one in this many datagrams is
    /// lost. 0 disables both.
    pub breaks_one_in: u32,
    /// When this number changes, open connections are reset.
    resets: u64,
}

/// The proxies of a cluster. Dropping it stops them.
#[derive(Debug)]
pub struct Links {
    advertised: Vec<SocketAddr>,
    shared: Arc<Shared>,
    /// The thread that runs the proxies ends when this is dropped.
    _alive: oneshot::Sender<()>,
}

#[derive(Debug)]
struct Shared {
    listen: Vec<SocketAddr>,
    /// The process of each node, while it has one.
    processes: Mutex<Vec<Option<u32>>>,
    /// For each pair of ends, the faults from the first to the second.
    weather: Vec<Vec<watch::Sender<LinkFaults>>>,
}

impl Links {
    /// Starts proxies for nodes that listen at `listen`, at addresses that the system chooses.
    pub fn new(listen: &[SocketAddr]) -> io::Result<Self> {
        Self::start(listen, (0..listen.len()).map(|_| bind_any()).collect::<Result<_, _>>()?)
    }

    /// Like `new`, but the proxies listen at the given addresses, one for each node.
    pub fn at(listen: &[SocketAddr], advertised: &[SocketAddr]) -> io::Result<Self> {
        Self::start(listen, advertised.iter().map(|address| bind(*address)).collect::<Result<_, _>>()?)
    }

    fn start(listen: &[SocketAddr], proxies: Vec<(TcpListener, UdpSocket)>) -> io::Result<Self> {
        let ends = listen.len() + 1;
        let row = || (0..ends).map(|_| watch::Sender::new(LinkFaults::default())).collect();
        let shared = Arc::new(Shared {
            listen: listen.to_vec(),
            processes: Mutex::new(vec![None; listen.len()]),
            weather: (0..ends).map(|_| row()).collect(),
        });
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let origins = origin::start(&shared)?;
        let context = runtime.enter();
        let (mut advertised, mut sockets) = (Vec::new(), Vec::new());
        for (node, (streams, datagrams)) in proxies.into_iter().enumerate() {
            advertised.push(streams.local_addr()?);
            sockets.push(tokio::net::UdpSocket::from_std(datagrams)?);
            let streams = tokio::net::TcpListener::from_std(streams)?;
            runtime.spawn(relays::accept(Arc::clone(&shared), node, streams, origins.clone()));
        }
        let sockets: Arc<[_]> = sockets.into();
        for node in 0..listen.len() {
            runtime.spawn(relays::relay(Arc::clone(&shared), node, Arc::clone(&sockets)));
        }
        drop(context);
        let (alive, ended) = oneshot::channel::<()>();
        // Nothing is ever sent: the wait ends when the sender is dropped, and with the runtime end all its tasks.
        thread::Builder::new().name("links".to_owned()).spawn(move || runtime.block_on(ended).ok())?;
        Ok(Self { advertised, shared, _alive: alive })
    }

    /// The addresses that nodes and clients use.
    pub fn advertised(&self) -> &[SocketAddr] {
        &self.advertised
    }

    pub fn set_process(&self, node: usize, process: Option<u32>) {
        self.shared.processes.lock()[node] = process;
    }

    /// Starts a node's process. Until its id is known, the proxies wait with the question who connected, so that no
    /// connection of the new process is taken for a client's.
    pub fn start_process<T, E>(
        &self,
        node: usize,
        start: impl FnOnce() -> Result<T, E>,
        id: impl FnOnce(&T) -> u32,
    ) -> Result<T, E> {
        let mut processes = self.shared.processes.lock();
        let started = start()?;
        processes[node] = Some(id(&started));
        Ok(started)
    }

    pub fn change(&self, from: LinkEnd, to: LinkEnd, change: impl FnOnce(&mut LinkFaults)) {
        self.shared.weather(from, to).send_modify(change);
    }

    /// Cuts both directions between two ends.
    pub fn cut(&self, one: LinkEnd, other: LinkEnd) {
        self.change(one, other, |weather| weather.is_cut = true);
        self.change(other, one, |weather| weather.is_cut = true);
    }

    pub fn break_connections(&self, one: LinkEnd, other: LinkEnd) {
        self.change(one, other, |weather| weather.resets += 1);
        self.change(other, one, |weather| weather.resets += 1);
    }

    /// Cuts every link between ends that are not in the same group, and heals those within one. An end that is in no
    /// group is isolated. Connections over links that stay as they are continue.
    pub fn partition(&self, groups: &[Vec<LinkEnd>]) {
        let group = |end: LinkEnd| groups.iter().position(|group| group.contains(&end));
        for from in self.ends() {
            for to in self.ends().filter(|to| *to != from) {
                let is_cut = group(from).is_none() || group(from) != group(to);
                self.change(from, to, |weather| weather.is_cut = is_cut);
            }
        }
    }

    pub fn heal(&self) {
        for weather in self.shared.weather.iter().flatten() {
            weather.send_modify(|weather| *weather = LinkFaults { resets: weather.resets, ..LinkFaults::default() });
        }
    }

    pub fn ends(&self) -> impl Iterator<Item = LinkEnd> + use<> {
        (0..self.advertised.len()).map(LinkEnd::Node).chain([LinkEnd::Clients])
    }
}

impl Shared {
    fn weather(&self, from: LinkEnd, to: LinkEnd) -> &watch::Sender<LinkFaults> {
        &self.weather[self.place(from)][self.place(to)]
    }

    fn place(&self, end: LinkEnd) -> usize {
        match end {
            LinkEnd::Node(node) => node,
            LinkEnd::Clients => self.listen.len(),
        }
    }
}

/// A free port for both TCP and datagrams.
fn bind_any() -> io::Result<(TcpListener, UdpSocket)> {
    let bind = || bind((Ipv4Addr::LOCALHOST, 0).into());
    (1..PORT_TRIES).find_map(|_| bind().ok()).map_or_else(bind, Ok)
}

fn bind(address: SocketAddr) -> io::Result<(TcpListener, UdpSocket)> {
    let streams = TcpListener::bind(address)?;
    let datagrams = UdpSocket::bind(streams.local_addr()?)?;
    streams.set_nonblocking(true)?;
    datagrams.set_nonblocking(true)?;
    Ok((streams, datagrams))
}
