//! The [`LinkOwner`] trait, through which the tasks that maintain peer connections and send calls access their worker.
//! The worker owns the [`Links`] (per-peer queues and circuit breakers), because its coordinator changes them in the
//! same step in which it makes a decision.

use std::{cell::Ref, rc::Rc, sync::Arc};

use dynamo::{
    coordinator::{ForwardFailed, PeerCallResult},
    ident::NodeId,
    layout::NodeIndex,
    operation::Reply,
    tick::Tick,
};

use super::{Caller, Connector, links::Links};
use crate::{
    membership::{PeerGauge, RingSnapshot},
    process::counters::Counters,
};

pub trait LinkOwner: Sized + 'static {
    fn connector(&self) -> &Connector;

    fn counters(&self) -> &Counters;

    /// The node's monotonic clock.
    fn now(&self) -> Tick;

    /// The ring by which the worker routes. Must not be held across an await.
    fn ring_snapshot(&self) -> Ref<'_, Arc<RingSnapshot>>;

    /// Returns this worker's health gauge for a peer.
    fn gauge(&self, node: NodeIndex) -> Arc<PeerGauge>;

    /// Reads the links to other nodes.
    fn links<T>(&self, look: impl FnOnce(&Links) -> T) -> T;

    /// Changes the links to other nodes, and reports peers that became reachable or unreachable to the coordinator.
    fn change_links(self: &Rc<Self>, change: impl FnOnce(Tick, &mut Links));

    /// Passes the results of calls to a peer to the coordinator.
    fn peer_answered(self: &Rc<Self>, node: NodeIndex, answers: impl Iterator<Item = (Caller, PeerCallResult)>);

    /// Passes the results of forwarded operations to the coordinator.
    fn forwarded(self: &Rc<Self>, answers: impl Iterator<Item = (Caller, Result<Reply, ForwardFailed>)>);

    /// Records a peer's reported disk write latency.
    fn note_disk_wait(&self, node: NodeIndex, wait_ms: u32);

    /// A peer has asked that no copies of writes be held back for it.
    fn send_promptly_to(&self, _node: NodeIndex) {}

    /// Changes the link to a node, and updates its gauge.
    fn change_peer(self: &Rc<Self>, node: NodeIndex, change: impl FnOnce(Tick, &mut Links)) {
        self.change_links(|now, links| {
            change(now, links);
            self.gauge(node).suspect(links.breaker(node).is_suspect(now));
        });
    }

    /// Records the epoch (layout version) that a peer reported. If it is newer than this node's, the layout is fetched.
    fn note_reported_epoch(&self, epoch: u64, from: Option<NodeId>) {
        if epoch > self.ring_snapshot().ring.epoch() {
            self.connector().membership.fetch_layout(epoch, from);
        }
    }
}
