//! Implements [`Host`], the control plane's interface to its environment, for a simulated node process.

mod peers;
mod replica;
mod state;

use std::{future::poll_fn, ops::Deref, pin::pin, rc::Rc, sync::Arc, task::Poll, time::Duration};

use control::{
    ClusterState, Event as ControlEvent, Host, Tuning, reaper,
    ring::{custodians, decommission, first_owners},
    upgrade::exchange_settings,
};
use dynamo::{custody::Custody, ident::NodeId, layout::Layout, operation::Failure, staging::Change};
use futures_util::future::{Either, select};

pub(super) use self::{
    peers::Handler,
    state::{Control, Tables},
};
use super::{
    World,
    executor::Promise,
    queue::Event,
    ring::{identity, number},
};

/// Mean delay of work that a real node runs on a blocking thread.
const BLOCKING_US: u64 = 300;

/// The longest time between two exchanges of settings. It is long, so that nodes often act on old ones.
const SETTINGS_GOSSIP_US: u64 = 10_000_000;

#[derive(Clone)]
pub(super) struct NodeHost {
    control: Rc<Control>,
    /// True if this host's RPCs and sleeps follow the synchronized rounds of [`super::autopilot`] instead of the
    /// network.
    is_in_rounds: bool,
    /// Keeps [`World::is_reaping`] true while a task of the reaper (tombstone purging) runs. Each has its own copy of
    /// the host.
    _reaping: Option<Rc<()>>,
}

impl World {
    /// Starts the control plane of a new process.
    pub(super) fn start_control(&mut self, node: usize) {
        // If only some nodes may hold each partition (its custodians), the reaper also refreshes the list of locked-out
        // nodes. Without that list, a leaving node would be rejected.
        if self.plan.reaps() || self.plan.custody != Custody::OFF {
            self.spawn(node, async |host| reaper::run(&host).await);
        }
        if self.plan.changes_ring() {
            self.spawn(node, async |host| decommission::run(&host).await);
            self.spawn(node, async |host| first_owners::run(&host).await);
        }
        if self.plan.changes_ring() || self.is_region() || self.plan.custody != Custody::OFF {
            self.spawn(node, async |host| control::ring::handover::run(&host).await);
        }
        if self.plan.custody != Custody::OFF {
            self.spawn(node, async |host| custodians::run(&host).await);
            // Gossip the settings as the daemon does. They carry the clearances that let purges skip a down node.
            self.spawn(node, async |host| {
                loop {
                    host.timer(host.random() % SETTINGS_GOSSIP_US).await;
                    let peer = host.world().random.pick(&host.layout().members).clone();
                    _ = exchange_settings(&host, &peer, None).await;
                }
            });
        }
        self.start_pilot(node);
    }

    /// Starts a task in a node's process. The result is `None` if the process is down, or ends before the task does.
    pub(super) fn spawn<F: Future + 'static>(
        &mut self,
        node: usize,
        task: impl FnOnce(NodeHost) -> F,
    ) -> Promise<Option<F::Output>> {
        let Some(task) = self.host(node).map(task).map(Box::pin) else { return Promise::of(None) };
        let resumed = (self.nodes[node].paused_until_us > self.now_us).then(|| self.timer(node, 0));
        self.tasks.spawn_joinable(Some(node), async move {
            if let Some(resumed) = resumed {
                resumed.await;
            }
            task.await
        })
    }

    pub(super) fn control(&self, node: usize) -> &Control {
        &self.nodes[node].process.as_ref().expect("the node runs").control
    }

    fn host(&self, node: usize) -> Option<NodeHost> {
        let control = Rc::clone(&self.nodes[node].process.as_ref()?.control);
        Some(NodeHost { control, is_in_rounds: false, _reaping: None })
    }

    /// Expires by the node's clock.
    fn timer(&mut self, node: usize, duration_us: u64) -> Promise<()> {
        let expired = Promise::new();
        let at_us = self.now_us + (duration_us * 1_000_000).div_ceil(self.nodes[node].rate).max(1);
        self.queue.push(at_us, Event::Timer { node, expired: expired.clone() });
        expired
    }
}

impl NodeHost {
    pub(super) fn in_rounds(self) -> Self {
        Self { is_in_rounds: true, ..self }
    }

    pub(super) fn log(&self, text: impl FnOnce() -> String) {
        let world = self.world();
        world.trace.line(world.now_us, || format!("n{}: {}", self.node, text()));
    }

    fn timer(&self, duration_us: u64) -> Promise<()> {
        self.world().timer(self.node, duration_us)
    }
}

impl Deref for NodeHost {
    type Target = Control;

    fn deref(&self) -> &Control {
        &self.control
    }
}

impl Host for NodeHost {
    fn uptime(&self) -> Duration {
        let world = self.world();
        world.nodes[self.node].uptime(world.now_us)
    }

    fn random(&self) -> u64 {
        self.world().random.draw()
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> {
        if self.is_in_rounds { self.world().next_round(self.node) } else { self.timer(duration.as_micros() as u64) }
    }

    async fn timeout<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        // Unlike a sleep, it never waits for a round.
        match select(pin!(future), pin!(async { self.timer(limit.as_micros() as u64).await })).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }

    async fn blocking<T>(&self, work: impl FnOnce(&Self) -> Result<T, Failure>) -> Result<T, Failure> {
        if !self.is_in_rounds {
            let wait_us = self.world().random.around(BLOCKING_US);
            self.timer(wait_us).await;
        }
        work(self)
    }

    fn fork(&self) -> Self {
        Self { _reaping: Some(Rc::clone(&self.world().reaper_tasks)), ..self.clone() }
    }

    fn address(&self) -> String {
        self.world().new_address(identity(self.node)).unwrap_or_else(|| format!("n{}:1", self.node))
    }

    fn is_down(&self, node: NodeId) -> bool {
        let (world, peer) = (self.world(), number(node));
        match self.is_in_rounds {
            true => !world.reaches(self.node, peer),
            false => world.nodes[peer].process.is_none() || !world.network.is_whole(self.node, peer),
        }
    }

    fn is_skipped(&self, node: NodeId) -> bool {
        let is_skipped = self.members().is_large() && self.is_down(node);
        self.world().figures.sometimes.skipped_members += u64::from(is_skipped);
        is_skipped
    }

    fn has_distant_peers(&self) -> bool {
        self.world().plan.limits.distance_ms > 0
    }

    fn request_layout(&self, epoch: u64) {
        self.world().schedule_fetch(self.node, epoch);
    }

    fn apply_layout(&self, layout: Layout) -> Result<(), Failure> {
        self.world().learn(self.node, &Arc::new(layout));
        Ok(())
    }

    async fn wait_for_layout(&self, holds: impl Fn(&Layout) -> bool) {
        poll_fn(|context| {
            if holds(self.world().nodes[self.node].ring.newest()) {
                return Poll::Ready(());
            }
            let mut waiters = self.ring_waiters.borrow_mut();
            if waiters.iter().all(|waiter| waiter.data() != context.waker().data()) {
                waiters.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Simulated operators change buckets only through the primary region.
    fn check_change(&self, _: &Change) -> Result<(), Failure> {
        Ok(())
    }

    fn tuning(&self) -> Tuning {
        let world = self.world();
        let reaping = world.plan.reaping;
        // Polls matter only while audits are scheduled.
        let is_scheduling = self.reaping.progress().policy.is_some();
        Tuning {
            settle_ms: reaping.settle_ms,
            listed_max: reaping.listed_max,
            slow_audit_ms: 3_000,
            reaper_poll: Duration::from_millis(if is_scheduling { 500 } else { 5_000 }),
            space_poll_ms: 1_000,
            splits_partitions: false,
        }
    }

    fn observe(&self, event: ControlEvent<'_>) {
        let (mut world, node) = (self.world(), self.node);
        match event {
            ControlEvent::AuditStarted(plan) => world.audit_started(node, plan),
            ControlEvent::AuditRequest(request) => world.audit_requested(node, request),
            ControlEvent::AuditMissed(absent) => world.running(node).audits.absent = absent.to_vec(),
            ControlEvent::AuditEnded(result) => world.audit_ended(node, result),
            ControlEvent::LockedOut(id) => world.judge_lock_out(node, id),
            ControlEvent::AutopilotCommit(commit) => world.judge_autopilot(node, commit),
        }
    }
}
