//! Gauges for the health of each peer as each worker thread sees it, for `status`. The worker updates them from its own
//! traffic, and any thread can read them.

use std::{
    sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering},
    time::Duration,
};

use tokio::sync::{Notify, watch};

#[derive(Debug, Default)]
pub struct PeerGauge {
    state: AtomicU8,
    round_trip_micros: AtomicU32,
    disk_wait_ms: AtomicU32,
    is_distant: AtomicBool,
    called: Notify,
    doubted: Notify,
    is_alive_in_gossip: AtomicBool,
    is_reached: watch::Sender<bool>,
}

/// The health of a node's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum PeerHealth {
    Unknown = 0,
    /// The node answers. If the connection was closed as idle, it answered until then, and is still alive in gossip.
    Up = 1,
    /// The last call to it timed out.
    Suspect = 2,
    /// There is no connection to it.
    Down = 3,
}

impl PeerGauge {
    pub fn health(&self) -> PeerHealth {
        match self.state.load(Ordering::Relaxed) {
            1 => PeerHealth::Up,
            2 => PeerHealth::Suspect,
            3 => PeerHealth::Down,
            _ => PeerHealth::Unknown,
        }
    }

    /// Returns the smoothed round-trip time; 0 before the first sample.
    pub fn round_trip_micros(&self) -> u32 {
        self.round_trip_micros.load(Ordering::Relaxed)
    }

    /// Returns the peer's last reported disk write latency.
    pub fn disk_wait_ms(&self) -> u32 {
        self.disk_wait_ms.load(Ordering::Relaxed)
    }

    /// Stores the peer's disk write latency, and returns the previous value.
    pub(crate) fn waits_for_disk(&self, wait_ms: u32) -> u32 {
        self.disk_wait_ms.swap(wait_ms, Ordering::Relaxed)
    }

    /// Whether the network's round trip to the peer is long enough to matter.
    pub fn is_distant(&self) -> bool {
        self.is_distant.load(Ordering::Relaxed)
    }

    pub(crate) fn set_distant(&self, is_distant: bool) {
        self.is_distant.store(is_distant, Ordering::Relaxed);
    }

    /// Stores the state after a connection was opened or closed.
    pub fn set(&self, visible: PeerHealth) {
        self.state.store(visible as u8, Ordering::Relaxed);
        let is_reached = visible.is_reached();
        self.is_reached.send_if_modified(|before| std::mem::replace(before, is_reached) != is_reached);
    }

    /// Subscribes to changes of [`PeerHealth::is_reached`]. The receiver sees a change even if it has since been
    /// undone.
    pub(crate) fn watch_reached(&self) -> watch::Receiver<bool> {
        self.is_reached.subscribe()
    }

    /// Whether gossip monitors the node and has not declared it down. Only then may an idle connection be closed.
    pub(crate) fn is_alive_in_gossip(&self) -> bool {
        self.is_alive_in_gossip.load(Ordering::Relaxed)
    }

    pub(crate) fn set_alive_in_gossip(&self, is_alive: bool) {
        if self.is_alive_in_gossip.swap(is_alive, Ordering::Relaxed) && !is_alive {
            self.request_ping();
        }
    }

    /// The node called, so it is alive: wakes the task that waits before it reconnects.
    pub(crate) fn notify_called(&self) {
        self.called.notify_one();
    }

    /// Waits until the node calls.
    pub(crate) async fn wait_for_call(&self) {
        self.called.notified().await;
    }

    /// Has the worker ping the node, or reopen its idle connection.
    pub(crate) fn request_ping(&self) {
        self.doubted.notify_one();
    }

    pub(crate) async fn wait_for_ping_request(&self) {
        self.doubted.notified().await;
    }

    /// Stores whether calls time out on an open connection.
    pub(crate) fn suspect(&self, is_suspect: bool) {
        match (self.health(), is_suspect) {
            (PeerHealth::Up, true) => self.set(PeerHealth::Suspect),
            (PeerHealth::Suspect, false) => self.set(PeerHealth::Up),
            (PeerHealth::Unknown | PeerHealth::Up | PeerHealth::Suspect | PeerHealth::Down, _) => {}
        }
    }

    /// Adds a round trip to the smoothed one with a weight of an eighth, so that one slow call does not hide the usual.
    pub(crate) fn answered_after(&self, round_trip: Duration) {
        let new = u32::try_from(round_trip.as_micros()).unwrap_or(u32::MAX);
        let old = self.round_trip_micros();
        let smoothed = if old == 0 { new } else { old - old / 8 + new / 8 };
        self.round_trip_micros.store(smoothed, Ordering::Relaxed);
    }
}

impl PeerHealth {
    pub fn is_reached(self) -> bool {
        matches!(self, Self::Up | Self::Suspect)
    }

    /// The value in `status`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Up => "up",
            Self::Suspect => "suspect",
            Self::Down => "down",
        }
    }
}
