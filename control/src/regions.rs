//! Asynchronous replication between *regions*, which are separate rings, like Cassandra datacenters
//! (`docs/design/regions.md`).
//!
//! Every node runs one [`Replicator`]. It streams the writes that the node coordinates to the other regions, and runs
//! anti-entropy with them for the partitions of which it is the first live owner. It also serves as a *gateway*: it
//! executes the requests of other regions on the owners in its ring.
//!
//! These protocols have many sequential steps, so they are `async` functions rather than explicit state machines. Like
//! the rest of the crate, they do no I/O themselves: time, randomness, storage and the network all come from a
//! [`Host`].

mod changes;
mod consensus;
mod forwarding;
mod gateway;
mod generations;
mod host;
mod import_fence;
mod list;
mod message;
mod owner;
mod queue;
mod reaping;
mod report;
mod routing;
mod shared;
mod stream;
mod sync;
mod tasks;
#[cfg(test)]
mod tests;

use std::{
    borrow::Cow,
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
};

use dynamo::codec;
pub use dynamo::codec::Codec;

pub(crate) use self::reaping::failed_region;
pub use self::{
    changes::{Command, Progress},
    generations::{Generation, Series, has_region_state, seal, sealed_epoch},
    host::{Host, LocalState, Sender, Target},
    import_fence::ImportTag,
    list::{Change, Membership, OWNERS_MAX, Phase, Region, RegionId, RegionList, RingInfo},
    message::{Answer, Call, Query, Reply, Request, Response},
    report::{LinkReport, Report},
    routing::Origin,
};
use dynamo::{
    layout::{NodeIndex, View},
    operation::{ErrorCode, Failure},
    tick::Tick,
};
use reports::autopilot::refused as invalid;

use self::{
    queue::Queue,
    sync::SyncState,
    tasks::{InFlight, Signal, race},
};

#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The maximum number of bytes queued for one region. Further writes reach it by anti-entropy.
    pub queue_bytes_max: usize,
    /// The interval between two syncs of a partition.
    pub sync_interval_ms: u64,
    /// How long a background sync waits before it compares again: the difference may be a write in flight.
    pub recheck_ms: u64,
    /// Ranges with at most this many keys are compared key by key.
    pub leaf_keys_max: u64,
    /// The time between checks of links, partitions and shared tables.
    pub tick_ms: u64,
}

/// One node's cross-region replication. It runs on a single thread.
pub struct Replicator<H> {
    host: H,
    config: Config,
    links: RefCell<BTreeMap<RegionId, Rc<Link>>>,
    /// Notified when the list of regions has changed.
    changed: Signal,
    /// Tracks the tasks that hold records which they may still send.
    in_flight: InFlight,
    /// The token that imports must present. Replacing it invalidates the imports that are still in flight.
    token: Cell<u64>,
    /// The lowest import fence that this node accepts in an import's tag, and the one with which it tags imports.
    import_fence: Cell<u64>,
    /// By partition: views that owners have reported under the layout of this epoch.
    views: RefCell<(u64, BTreeMap<u32, View>)>,
    /// The partitions that this node owns under the layout of this epoch.
    owned: RefCell<(u64, Vec<u32>)>,
    /// Oldest first. Only the last one can be running.
    barriers: RefCell<Vec<reaping::Barrier>>,
    is_checking_empty: Cell<bool>,
    /// Each command that is adding this ring's first region holds a clone.
    founders: Rc<()>,
}

/// This node's state for another region.
#[derive(Default)]
struct Link {
    region: RegionId,
    queue: RefCell<Queue>,
    /// Notified when a record was queued, a batch has ended, or the region responds again.
    ready: Signal,
    sync: RefCell<SyncState>,
    /// The token of the region's gateway.
    token: Cell<u64>,
    round_trip_ms: Cell<u64>,
    /// The region's cluster time in its last reply to forwarded operations, and when that arrived.
    clock: Cell<Option<(u64, Tick)>>,
    /// Why the region does not respond.
    error: RefCell<Option<String>>,
    /// Why its users or bucket properties can't be applied.
    shared_error: RefCell<Option<String>>,
    sent_records: Cell<u64>,
    synced_records: Cell<u64>,
    /// Whether this process has found that its ring is no older than the region remembers.
    is_verified: Cell<bool>,
    /// Whether records were replicated since this node last started a generation.
    has_traffic: Cell<bool>,
}

impl Config {
    pub const DEFAULT: Self = Self {
        queue_bytes_max: 64 << 20,
        sync_interval_ms: 600_000,
        recheck_ms: 1_000,
        leaf_keys_max: 128,
        tick_ms: 500,
    };
}

impl<H: Host> Replicator<H> {
    /// Starts the replicator's tasks on the host.
    pub fn start(host: H, config: Config) -> Rc<Self> {
        let this = Rc::new(Self {
            token: Cell::new(host.random()),
            host,
            config,
            links: RefCell::default(),
            changed: Signal::default(),
            in_flight: InFlight::default(),
            import_fence: Cell::new(0),
            views: RefCell::default(),
            owned: RefCell::default(),
            barriers: RefCell::default(),
            is_checking_empty: Cell::new(false),
            founders: Rc::default(),
        });
        this.load_import_fence();
        this.on_list_changed();
        // The previous process may have lost its queues.
        for link in this.links() {
            this.owned_ranges().into_iter().for_each(|(_, range)| link.sync.borrow_mut().mark_dirty(range));
        }
        this.spawn(Rc::clone(&this).lead());
        this
    }

    pub fn host(&self) -> &H {
        &self.host
    }

    /// The host calls this after its membership has changed in any other way than by [`Host::save_membership`].
    pub fn on_list_changed(self: &Rc<Self>) {
        let membership = self.host.membership();
        let others: Vec<RegionId> = membership.iter().flat_map(|known| known.others()).map(|other| other.id).collect();
        self.links.borrow_mut().retain(|region, _| others.contains(region));
        for region in others {
            if !self.links.borrow().contains_key(&region) {
                self.start_link(region);
            }
        }
        self.changed.notify();
    }

    fn start_link(self: &Rc<Self>, region: RegionId) {
        let link = Rc::new(Link {
            region,
            queue: RefCell::new(Queue::new(self.config.queue_bytes_max)),
            sync: RefCell::new(SyncState::new(self.host.now())),
            error: RefCell::new(Some("connecting".into())),
            ..Link::default()
        });
        self.links.borrow_mut().insert(region, Rc::clone(&link));
        let this = Rc::clone(self);
        self.spawn(async move {
            let removed = this.changed.until(|| !this.links.borrow().contains_key(&region));
            let records = race(this.send_queue(&link), this.keep_in_sync(&link));
            let state = race(this.follow_shared(&link), this.keep_generations(&link));
            race(removed, race(records, race(this.monitor(&link), state))).await;
        });
    }

    fn links(&self) -> Vec<Rc<Link>> {
        self.links.borrow().values().cloned().collect()
    }

    fn link(&self, region: RegionId) -> Result<Rc<Link>, Failure> {
        self.links.borrow().get(&region).cloned().ok_or_else(|| unavailable("the region was removed"))
    }

    fn membership(&self) -> Result<Arc<Membership>, Failure> {
        self.host.membership().ok_or_else(|| invalid("this cluster has no regions"))
    }

    fn term(&self) -> u64 {
        self.host.membership().map_or(0, |known| known.list.term)
    }

    fn is_up(&self, node: NodeIndex) -> bool {
        Some(node) == self.host.me() || self.host.is_up(node)
    }

    /// Whether this node does the work that one node per ring must do. It is safe for two nodes to do it at once.
    fn is_leader(&self) -> bool {
        let (ring, me) = (self.host.ring(), self.host.me());
        let mut members = (0..ring.newest().members.len() as u16).map(NodeIndex);
        me.is_some() && members.find(|node| ring.newest().is_active(*node) && self.is_up(*node)) == me
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.host.spawn(Box::pin(task));
    }

    /// Sleeps, at most until the list of regions changes.
    async fn pause(&self, duration_ms: u64) {
        race(self.changed.next(), self.host.sleep(duration_ms)).await;
    }
}

fn unavailable(message: impl Into<Cow<'static, str>>) -> Failure {
    Failure::new(ErrorCode::Unavailable, message)
}

fn unexpected() -> Failure {
    Failure::new(ErrorCode::Internal, "unexpected reply to a request about regions; please report this bug")
}
