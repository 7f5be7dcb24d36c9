//! The lifecycle phases that all threads of a node follow: serving, draining and stopped. A thread that hits a fatal
//! error stops the whole node through this module.
//!
//! An operator can also drain a node without stopping it. It then refuses new client operations, so that clients switch
//! to other nodes, but still serves its peers. A drained node can be stopped without failing any request, or the
//! operator can undo the drain.

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, Ordering},
};

use dynamo::operation::{ErrorCode, Failure};
use tokio::sync::watch;

const LOG: &str = "server::lifecycle";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodePhase {
    #[default]
    Serving,
    /// New requests are refused, requests in flight finish.
    Draining,
    Stopped,
}

#[derive(Debug, Default)]
pub struct Lifecycle {
    phase: watch::Sender<NodePhase>,
    has_failed: watch::Sender<bool>,
    has_started: watch::Sender<bool>,
    /// True if an operator has drained this node.
    sends_clients_away: AtomicBool,
    /// Why a peer rejected this node permanently.
    refusal: OnceLock<String>,
}

impl Lifecycle {
    /// Subscribes to phase changes.
    pub fn phase(&self) -> watch::Receiver<NodePhase> {
        self.phase.subscribe()
    }

    /// Signals that every thread has opened the file descriptors that it cannot run without.
    pub fn finish_startup(&self) {
        self.has_started.send_replace(true);
    }

    /// Waits until startup has finished. Listeners call this before they accept, or clients could use up all file
    /// descriptors first.
    pub async fn started(&self) {
        let _ = self.has_started.subscribe().wait_for(|has_started| *has_started).await;
    }

    pub(crate) fn is_draining(&self) -> bool {
        *self.phase.borrow() != NodePhase::Serving
    }

    /// Refuses new requests from now on.
    pub fn drain(&self) {
        self.phase.send_if_modified(|phase| {
            let is_serving = *phase == NodePhase::Serving;
            if is_serving {
                *phase = NodePhase::Draining;
            }
            is_serving
        });
    }

    /// Ends all threads.
    pub fn stop(&self) {
        self.phase.send_replace(NodePhase::Stopped);
    }

    /// Stops the node after an error that it can't recover from.
    pub fn failed(&self) {
        self.has_failed.send_replace(true);
        self.stop();
    }

    /// Whether the node stopped after an error, now and later.
    pub fn failure(&self) -> watch::Receiver<bool> {
        self.has_failed.subscribe()
    }

    /// Stops this node because a peer rejected it for a permanent reason: the peer remembers a later state of this node's store than the
    /// store has (positions never go back, and starts are counted). Writes that this node acknowledged may therefore be missing here.
    pub fn stop_as_rejected(&self, failure: &Failure) {
        if self.refusal.set(failure.message.to_string()).is_ok() {
            tracing::error!(target: LOG, "{}", failure.message);
        }
        self.failed();
    }

    /// Why a peer rejected this node permanently, if one did.
    pub fn refusal(&self) -> Option<&str> {
        self.refusal.get().map(String::as_str)
    }

    /// Drains this node for clients, or undoes that.
    pub fn send_clients_away(&self, is_away: bool) {
        let was_away = self.sends_clients_away.swap(is_away, Ordering::Relaxed);
        match (was_away, is_away) {
            (false, true) => {
                tracing::info!(target: LOG, "drained by an operator: new client operations are refused until the drain is undone")
            }
            (true, false) => tracing::info!(target: LOG, "drain undone: this node accepts client operations again"),
            (true, true) | (false, false) => {}
        }
    }

    /// Whether new operations of clients are refused.
    pub fn refuses_clients(&self) -> bool {
        self.sends_clients_away.load(Ordering::Relaxed) || self.is_draining()
    }

    /// Refuses operations of clients and forwarded operations while the node drains or an operator has drained it: clients then use other
    /// nodes, and nodes forward to the next owner. Requests to this node as a replica go on.
    pub fn check_welcome(&self) -> Result<(), Failure> {
        if self.refuses_clients() {
            return Err(Failure::new(
                ErrorCode::ShuttingDown,
                "this node is being drained for a restart; nothing was done. Use another node",
            ));
        }
        Ok(())
    }

    /// Refuses new requests while the node stops.
    pub fn check_serving(&self) -> Result<(), Failure> {
        if self.is_draining() {
            return Err(Failure::new(
                ErrorCode::ShuttingDown,
                "this node is shutting down; nothing was done. Use another node",
            ));
        }
        Ok(())
    }
}
