//! Runs a node: starts its threads, and shuts it down gracefully on a signal.

use std::{io, net::SocketAddr, sync::Arc, thread};

use server::{
    config::Config,
    gossip::{self, Gossip},
    maintenance,
    membership::rejoining,
    process::threads,
    worker::{NodeParts, Worker},
};
use store::Store;
use tokio::{
    runtime::{self, Runtime},
    sync::oneshot,
};

use super::{Node, NodeView, ServeError, StartCancellation};
use crate::{background, regions, rpc::accepting, signals::TerminationSignals};

const LOG: &str = "server::node::running";

pub struct RunningNode {
    node: Node,
    workers: Vec<Worker>,
    gossip: Option<Gossip>,
    /// The maintenance, reaper and regions threads.
    threads: Vec<thread::JoinHandle<()>>,
    address: SocketAddr,
}

/// Runs a node until SIGTERM, SIGINT or SIGHUP, then drains it. A second signal stops it immediately. `frontend` starts
/// another server, such as HTTP, whose guard is dropped after the drain. It is called again if the node rejoins.
/// `warnings` are logged once signals are handled.
pub fn run<B>(
    mut config: Config,
    warnings: &[String],
    mut frontend: impl FnMut(NodeView) -> Result<B, ServeError>,
) -> Result<(), ServeError> {
    // The first runtime opens six descriptors, and Tokio panics if it can't open the pair for signals.
    drop((0..3).map(|_| io::pipe()).collect::<Result<Vec<_>, _>>().map_err(ServeError::System)?);
    let runtime = runtime::Builder::new_current_thread().enable_all().build().map_err(ServeError::System)?;
    // Install the handlers first: a supervisor may send a signal as soon as the node listens.
    let mut signals = {
        let _context = runtime.enter();
        TerminationSignals::listen().map_err(ServeError::System)?
    };
    warnings.iter().for_each(|warning| tracing::warn!(target: "cli::serve", "{warning}"));
    while run_once(config.clone(), &runtime, &mut signals, &mut frontend)? == Ending::Rejoin {
        Store::discard(&config.data)?;
        // The join options applied only to the node's first start.
        config.join.found = false;
        config.join.replaces.clear();
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq)]
enum Ending {
    Exit,
    Rejoin,
}

fn run_once<B>(
    config: Config,
    runtime: &Runtime,
    signals: &mut TerminationSignals,
    frontend: impl FnOnce(NodeView) -> Result<B, ServeError>,
) -> Result<Ending, ServeError> {
    // On its own thread, because the start may wait for the ring while this thread waits for signals.
    let ((stop, stopped), (sender, mut started)) = (StartCancellation::new(), oneshot::channel());
    let start = move || drop(sender.send(RunningNode::start_until(config, &stopped)));
    let starting = thread::Builder::new().name("start".to_owned()).spawn(start).map_err(ServeError::System)?;
    let mut signal = None;
    let started = runtime.block_on(async {
        loop {
            tokio::select! {
                biased;
                started = &mut started => return started,
                received = signals.next() => signal = Some(received),
            }
            stop.send_replace(true);
        }
    });
    let running = match started {
        Ok(Err(ServeError::Stopped)) => {
            tracing::info!(target: LOG, why = signal, "stopped during startup");
            return Ok(Ending::Exit);
        }
        Ok(started) => started?,
        // The thread ended without a result.
        Err(_) => match starting.join() {
            Err(panic) => std::panic::resume_unwind(panic),
            Ok(()) => return Err(ServeError::Worker),
        },
    };
    let lifecycle = Arc::clone(&running.node.workers.lifecycle);
    let view = NodeView::new(Arc::clone(&running.node.workers), running.address);
    let frontend = match frontend(view.clone()) {
        Ok(frontend) => frontend,
        Err(error) => {
            running.stop()?;
            return Err(error);
        }
    };
    lifecycle.finish_startup();
    let mut failed = lifecycle.failure();
    let why = runtime.block_on(async {
        if let Some(signal) = signal {
            return signal;
        }
        tokio::select! {
            signal = signals.next() => signal,
            _ = failed.wait_for(|failed| *failed) => "the node can't continue after an error",
            () = rejoining::invited(&running.node.workers.membership) => {
                view.set_rejoining();
                "this node has left the ring, and restarts with a new identity to join it again"
            }
        }
    });
    tracing::info!(target: LOG, why, "stopping");
    if let Some(time) = view.time_to_leave().filter(|_| !*failed.borrow() && !view.is_rejoining()) {
        view.leave();
        runtime.block_on(signals.linger(time));
    }
    lifecycle.drain();
    let is_forced = runtime.block_on(async {
        tokio::select! {
            () = running.node.drained() => false,
            _ = signals.next() => true,
        }
    });
    if is_forced {
        tracing::warn!(target: LOG, "second signal: stopping immediately");
    } else {
        // Its connections run on the workers, so it must finish before they stop.
        drop(frontend);
    }
    running.end()?;
    Ok(if view.is_rejoining() && !is_forced { Ending::Rejoin } else { Ending::Exit })
}

impl RunningNode {
    /// Starts a node in this process.
    pub fn start(config: Config) -> Result<Self, ServeError> {
        Self::start_until(config, &StartCancellation::never())
            .inspect(|running| running.node.workers.lifecycle.finish_startup())
    }

    /// Like [`Self::start`], but cancellable.
    fn start_until(config: Config, stop: &StartCancellation) -> Result<Self, ServeError> {
        check_address_free(config.listen).map_err(ServeError::Listen)?;
        let node = Node::open(config, stop)?;
        let parts = Arc::clone(&node.workers);
        parts.membership.clock.start(&parts.membership.ring_snapshot());
        let mut address = parts.config.listen;
        let mut workers = Vec::new();
        for number in 0..parts.counters.len() {
            // If the system chose the port, all workers listen on the one that the first worker got.
            let worker = match Worker::start(Arc::clone(&parts), number, address, accepting::start) {
                Ok(worker) => worker,
                Err(error) => {
                    Self { node, workers, gossip: None, threads: Vec::new(), address }.end()?;
                    return Err(ServeError::Listen(error));
                }
            };
            address = worker.address;
            workers.push(worker);
        }
        let gossip = start_gossip(&node.gossip, address);
        let known = parts.membership.ring_snapshot();
        let (epoch, owned) = (known.ring.epoch(), known.owned_partitions().count());
        let data = parts.config.data.display();
        tracing::info!(target: LOG, name = parts.config.name, %address, epoch, partitions = owned, %data, "serving");
        if !parts.config.listen.ip().is_loopback() && (!parts.config.tls.is_on() || parts.config.tls.optional) {
            tracing::warn!(target: LOG, "the address is reachable without TLS; use it only on a trusted network");
        }
        let mut running = Self { node, workers, gossip, threads: Vec::new(), address };
        match running.start_background_threads() {
            Ok(()) => Ok(running),
            Err(error) => {
                running.end()?;
                Err(ServeError::System(error))
            }
        }
    }

    fn start_background_threads(&mut self) -> io::Result<()> {
        let parts = Arc::clone(&self.node.maintenance);
        self.start_thread("maintenance", async move |node| background::maintain(node, parts).await)?;
        self.start_thread("reaper", background::reap)?;
        self.start_thread("regions", regions::serve)
    }

    fn start_thread(
        &mut self,
        name: &'static str,
        serve: impl AsyncFnOnce(&Arc<NodeParts>) + Send + 'static,
    ) -> io::Result<()> {
        let node = Arc::clone(&self.node.workers);
        self.threads.push(threads::spawn(name, move |runtime| {
            let _lifecycle = maintenance::StopOnPanic(Arc::clone(&node.lifecycle));
            runtime.block_on(serve(&node));
        })?);
        Ok(())
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Drains and stops the node.
    pub fn stop(self) -> Result<(), ServeError> {
        self.node.workers.lifecycle.drain();
        let runtime = runtime::Builder::new_current_thread().enable_time().build().map_err(ServeError::System)?;
        runtime.block_on(self.node.drained());
        self.end()
    }

    /// Stops the node without draining: requests in flight may get no reply, but the store closes cleanly.
    pub fn end(self) -> Result<(), ServeError> {
        let lifecycle = &self.node.workers.lifecycle;
        lifecycle.stop();
        let mut is_clean = !*lifecycle.failure().borrow();
        for worker in self.workers {
            is_clean &= worker.join().is_ok();
        }
        self.gossip.into_iter().for_each(Gossip::join);
        for thread in self.threads {
            is_clean &= thread.join().is_ok();
        }
        tracing::info!(target: LOG, "stopped");
        match lifecycle.refusal() {
            Some(why) => Err(ServeError::OldCopy(why.to_owned())),
            None if is_clean => Ok(()),
            None => Err(ServeError::Worker),
        }
    }
}

/// Starts gossip if it is enabled. A bind error is not fatal: RPCs still detect failures, and `status` warns.
fn start_gossip(parts: &Arc<gossip::NodeParts>, address: SocketAddr) -> Option<Gossip> {
    if !parts.config.gossip.enabled {
        return None;
    }
    let started = Gossip::start(Arc::clone(parts), address);
    started
        .inspect_err(|error| tracing::error!(target: LOG, %address, %error, "can't listen on UDP; gossip is disabled on this node"))
        .ok()
}

/// Checks that the address is free. The workers use SO_REUSEPORT, so they would otherwise silently share the port with
/// another node of the same user. It must not listen: readiness checks take an open port to mean that the node is serving.
fn check_address_free(address: SocketAddr) -> io::Result<()> {
    use socket2::{Domain, Protocol, Socket, Type};
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Ignore a previous process's connections in TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into()).map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))
}
