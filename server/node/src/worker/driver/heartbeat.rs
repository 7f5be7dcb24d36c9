//! Sends the coordinator a periodic heartbeat, by which it detects that this process has stalled. After each one, it
//! starts a sync with the peers whose writes this node may have missed, and notifies the peers that have missed this
//! node's writes.

use std::{rc::Rc, sync::Arc, time::Duration};

use control::ClusterState;
use dynamo::{
    coordinator::{HEARTBEAT_MS, Heartbeat},
    layout::NodeIndex,
    tick::Tick,
};
use tokio::{
    task::{JoinHandle, spawn_local},
    time::sleep,
};

use super::Driver;
use crate::peer::LinkOwner;

/// The minimum interval between warnings that a key has too many *pins* (deduplication entries for retried writes). The
/// key stays in that state until the next audit. The metric still counts every occurrence.
const WARNING_INTERVAL_MS: u64 = 10_000;

impl Driver {
    /// Runs the heartbeat loop. Never returns.
    pub(crate) async fn send_heartbeats(self: Rc<Self>) {
        let (mut syncing, mut next_warning) = (None, Tick(0));
        loop {
            let (now, suspects_region) = (self.now(), self.node.regions.links.borrow().iter().any(|(_, it)| !it.is_up));
            self.state.borrow_mut().coordinator.set_departures(&self.node.membership.departures());
            self.state.borrow_mut().coordinator.set_clearances(&self.node.membership.state.settings.get());
            let Heartbeat { behind, bypassed, overflowed } =
                self.state.borrow_mut().coordinator.heartbeat(now, suspects_region);
            if !behind.is_empty() && syncing.as_ref().is_none_or(JoinHandle::is_finished) {
                let (driver, synced) = (Rc::clone(&self), self.node.maintenance.catch_up(behind));
                syncing = Some(spawn_local(async move {
                    let synced = synced.await.unwrap_or_default();
                    driver.state.borrow_mut().coordinator.note_synced(&synced);
                }));
            }
            for peer in bypassed {
                let known = self.ring_snapshot();
                let worker = if known.shares_links { known.link_worker(peer) } else { self.number };
                self.on_worker(worker, move |driver| driver.report_bypass(peer));
            }
            if let Some(address) = overflowed.filter(|_| now >= next_warning) {
                next_warning = now.after(WARNING_INTERVAL_MS);
                tracing::warn!(
                    bucket = %String::from_utf8_lossy(address.bucket_name()),
                    id = %address.store_key.id(),
                    "a key's pins have overflowed: it had too many retried writes, and an overwritten value can return as \
                     a sibling. `quorate reap` releases the pins once all nodes are up"
                );
            }
            let next = self.now().after(HEARTBEAT_MS);
            while let left_ms @ 1.. = next.since(self.now()) {
                sleep(Duration::from_millis(self.node.stalls.tick(self.number, self.now()).min(left_ms))).await;
            }
        }
    }

    /// Whether a request of this age may have waited through a stall.
    pub(crate) fn has_delayed(&self, age: Duration) -> bool {
        self.state.borrow_mut().coordinator.has_delayed(self.now(), age.as_millis() as u64)
    }

    /// Records a peer's report of a write that did not reach this node.
    pub(crate) fn note_missed(&self, peer: NodeIndex) {
        for worker in 0..self.node.counters.len() {
            self.on_worker(worker, move |driver| driver.state.borrow_mut().coordinator.note_missed(driver.now(), peer));
        }
    }

    /// Notifies a peer that it has missed a write. If that fails, a later heartbeat repeats it.
    fn report_bypass(self: &Rc<Self>, peer: NodeIndex) {
        let Some(id) = self.ring_snapshot().layout().member(peer).map(|member| member.id) else { return };
        let sent = self.links(|links| links.connection(id)).map(|connection| {
            let mut request = connection.capabilities.peer.execute_request();
            request.get().init_request().set_was_bypassed(true);
            request.send().promise
        });
        let driver = Rc::clone(self);
        spawn_local(async move {
            let is_delivered = if let Some(sent) = sent { sent.await.is_ok() } else { false };
            if !is_delivered && driver.ring_snapshot().is_partner(peer) {
                driver.state.borrow_mut().coordinator.note_bypassed(peer);
            }
        });
    }

    fn on_worker(&self, worker: usize, task: impl FnOnce(&Rc<Self>) + Send + 'static) {
        let node = Arc::clone(&self.node);
        spawn_local(async move { node.worker_tasks.give(worker, task).await });
    }
}
