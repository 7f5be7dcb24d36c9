//! Implements the cross-region replicator's interface to its node, for a simulated process.

use std::{
    cell::{RefCell, RefMut},
    collections::BTreeMap,
    pin::Pin,
    rc::Rc,
    sync::{
        Arc,
        mpsc::{self, TryRecvError},
    },
};

use bytes::Bytes;
use control::regions::{
    Call, Codec, Host, LocalState, Membership, Origin, RegionId, Replicator, Response, Sender, Target, sealed_epoch,
};
use dynamo::{
    coordinator::RequestId,
    departures::Departures,
    ident::StoreKey,
    layout::{BucketProperties, NodeIndex, View},
    operation::{ErrorCode, Failure, Operation, Reply},
    peer::{TreeAnswer, TreeRequest},
    reap::{self, Notes},
    replica::{MoveOperation, ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    ring::Ring,
    settings::Settings,
    tick::Tick,
    upgrade::{ClusterVersion, NodeVersions},
    version::Dot,
};
use schema::convert::SetBucket;

use super::{MultiRegionWorld, Place, Promise, hooks::Stored, links::unavailable};
use crate::{
    invariant::Invariant,
    oracle::regions::ring_of,
    world::{
        World,
        queue::Connection,
        ring::{identity, number},
        serving::Asker,
        store,
    },
};

/// The time between two checks of a condition in the ring.
const POLL_MS: u64 = 20;

const FETCH_TIMEOUT_MS: u64 = 1_000;

/// Maximum time between two exchanges of settings. It is long, so that nodes often act on an outdated list of regions.
const GOSSIP_MS_MAX: u64 = 4_000;

pub(super) struct SimHost {
    pub(super) globe: Rc<MultiRegionWorld>,
    place: Place,
    pub(super) gateways: RefCell<BTreeMap<RegionId, Place>>,
    /// When this process first knew of each region.
    pub(super) linked: RefCell<BTreeMap<RegionId, Tick>>,
}

/// Periodically fetches the list of regions and the users from other members, as the server does with its settings.
pub(super) async fn gossip(replicator: Rc<Replicator<SimHost>>) {
    let host @ SimHost { globe, place, .. } = replicator.host();
    loop {
        globe.sleep(globe.below(GOSSIP_MS_MAX)).await;
        // A change of Paxos acceptors may have delivered a list of regions that no remaining member has stored.
        let own = host.settings();
        if sealed_epoch(&own) > 0 && Membership::of(&own).is_some_and(|known| host.store(&known)) {
            replicator.on_list_changed();
        }
        let peer = globe.any_member(place.ring);
        if globe.replicator(peer).is_none() || globe.is_cut(peer, *place) {
            continue;
        }
        let Stored { membership, users, .. } = host.world().region.stored[peer.node].clone();
        host.stored().users |= users;
        let settings = host.world().nodes[peer.node].tables.settings();
        host.world().edit_settings(place.node, |own| own.join(&settings));
        if membership.is_some_and(|known| host.store(&known)) {
            replicator.on_list_changed();
        }
    }
}

impl SimHost {
    pub(super) fn new(globe: &Rc<MultiRegionWorld>, place: Place) -> Self {
        let host = Self { globe: Rc::clone(globe), place, gateways: RefCell::default(), linked: RefCell::default() };
        host.note_links();
        host
    }

    pub(super) fn world(&self) -> RefMut<'_, World> {
        self.globe.ring(self.place.ring)
    }

    pub(super) fn stored(&self) -> RefMut<'_, Stored> {
        RefMut::map(self.world(), |world| &mut world.region.stored[self.place.node])
    }

    pub(super) fn reply(&self, request: RequestId, replies: Vec<Reply>) {
        replies.into_iter().for_each(|reply| self.world().reply(self.place.node, request, reply));
    }

    pub(super) fn request(&self, operation: Operation, budget_ms: u64) -> Promise<Reply> {
        let reply = Promise::new();
        self.world().request(self.place.node, Asker::Task(reply.clone()), operation.into(), 0, budget_ms);
        reply
    }

    /// Returns whether the list was newer than the stored one.
    fn store(&self, membership: &Membership) -> bool {
        let is_newer = self.membership().is_none_or(|known| known.list.version < membership.list.version);
        if is_newer {
            self.globe.log(|| format!("{} stores list {:x}", self.place, membership.list.version));
            let before = self.stored().membership.replace(Arc::new(membership.clone()));
            self.globe.seen().region_rejoins += u64::from(before.is_some_and(|before| before.me != membership.me));
            self.world().edit_settings(self.place.node, |settings| membership.store(settings));
            self.world().apply_role(self.place.node);
            self.note_links();
        }
        is_newer
    }

    fn note_links(&self) {
        let (known, before) = (self.membership(), self.linked.take());
        let others = known.iter().flat_map(|known| known.others());
        self.linked.replace(others.map(|it| (it.id, before.get(&it.id).copied().unwrap_or(self.now()))).collect());
    }

    fn submit(&self, operation: WriteOperation) -> Promise<ReplicaReply> {
        let reply = Promise::new();
        self.world().submit(self.place.node, store::Origin::Task(reply.clone()), operation);
        reply
    }

    async fn until(&self, holds: impl Fn(&mut World, usize) -> bool) {
        while !holds(&mut self.world(), self.place.node) {
            self.sleep(POLL_MS).await;
        }
    }
}

impl Host for SimHost {
    type Write = Arc<()>;

    fn now(&self) -> Tick {
        Tick(self.globe.now_us() / 1_000)
    }

    fn wall_ms(&self) -> u64 {
        let world = self.world();
        world.nodes[self.place.node].wall_ms(world.now_us)
    }

    fn random(&self) -> u64 {
        self.globe.below(u64::MAX)
    }

    async fn sleep(&self, duration_ms: u64) {
        self.globe.sleep(duration_ms).await;
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()>>>) {
        self.globe.executor.spawn(Some(self.place), task);
    }

    async fn call(&self, to: Target<'_>, call: &Call, timeout_ms: u64) -> Result<Response, Failure> {
        let callee = match to {
            Target::Node(index) => {
                let node = self.world().number_at(self.place.node, index).ok_or_else(|| unavailable("no such node"))?;
                Place { node, ..self.place }
            }
            Target::Region(region) if region.id == RegionId::default() => self.globe.any_member(ring_of(region)),
            Target::Region(region) => {
                *self.gateways.borrow_mut().entry(region.id).or_insert_with(|| self.globe.any_member(ring_of(region)))
            }
        };
        // As in the server, the connection's role decides, even if a region's endpoint leads to the caller's own ring.
        let origin = if matches!(to, Target::Node(_)) { Origin::OwnRing } else { Origin::OtherRing };
        self.globe
            .call(self.place, callee, origin, call, timeout_ms)
            .await
            .inspect_err(|_| self.change_gateway(call.to))
    }

    fn change_gateway(&self, region: RegionId) {
        self.gateways.borrow_mut().remove(&region);
    }

    fn ring(&self) -> Arc<Ring> {
        Arc::clone(&self.world().nodes[self.place.node].ring)
    }

    fn me(&self) -> Option<NodeIndex> {
        self.world().position(self.place.node, self.place.node)
    }

    fn is_up(&self, index: NodeIndex) -> bool {
        let (world, node) = (self.world(), self.place.node);
        let is_up = |peer: usize| world.nodes[peer].process.is_some() && world.network.is_whole(node, peer);
        world.number_at(node, index).is_some_and(is_up)
    }

    fn departures(&self) -> Departures {
        self.world().nodes[self.place.node].tables.departures()
    }

    fn fetch_layout(&self, epoch: u64) {
        // The server also fetches older layouts, one by one, as far back as a partition is moving.
        let ring = self.ring();
        let oldest = ring.layouts().next().map_or(1, |layout| layout.epoch);
        self.world().schedule_fetch(self.place.node, if oldest > ring.oldest_wanted() { oldest - 1 } else { epoch });
    }

    fn state(&self) -> LocalState {
        let has_users = self.stored().users != 0;
        let node = &self.world().nodes[self.place.node];
        LocalState {
            records: node.disk.records.len() as u64,
            hints: node.hint_store.hints.len() as u64,
            is_moving: node.process.as_ref().is_none_or(|process| process.scheduler.unstable_partitions() > 0),
            has_users,
        }
    }

    fn membership(&self) -> Option<Arc<Membership>> {
        self.stored().membership.clone()
    }

    fn save_membership(&self, membership: &Membership) -> Result<(), Failure> {
        self.store(membership);
        self.globe.check_list(&membership.list);
        Ok(())
    }

    fn votes(&self) -> Result<Bytes, Failure> {
        Ok(self.stored().votes.clone())
    }

    fn save_votes(&self, votes: &[u8]) -> Result<(), Failure> {
        if self.world().nodes[self.place.node].is_full {
            return Err(Failure::new(ErrorCode::StorageFull, "no space"));
        }
        self.stored().votes = Bytes::copy_from_slice(votes);
        Ok(())
    }

    fn versions(&self) -> NodeVersions {
        let version = ClusterVersion::NEWEST;
        NodeVersions { supported: version, prepared: version, cluster: version }
    }

    fn settings(&self) -> Settings {
        self.world().nodes[self.place.node].tables.settings()
    }

    async fn merge_settings(&self, settings: Settings) -> Result<(), Failure> {
        if self.world().nodes[self.place.node].is_full {
            return Err(Failure::new(ErrorCode::StorageFull, "no space"));
        }
        self.world().edit_settings(self.place.node, |own| own.join(&settings));
        Ok(())
    }

    fn stop_as_old_copy(&self, reason: &Failure) {
        if !self.stored().is_old_copy {
            self.globe
                .oracle()
                .broken(Invariant::I12, format!("{} is wrongly rejected: {}", self.place, reason.message));
        }
        self.world().stop(self.place.node);
    }

    async fn catch_up(&self, view: View) -> Result<(), Failure> {
        let fetched = self.until(|world, node| {
            let is_behind = world.lacks_layouts(node, &view);
            if is_behind {
                world.schedule_fetch(node, world.nodes[node].ring.epoch() + 1);
            }
            !is_behind && !world.running(node).is_follow_due
        });
        self.globe.executor.timeout(FETCH_TIMEOUT_MS * 1_000, fetched).await.ok_or_else(|| unavailable("no layout"))?;
        if self.world().is_behind(self.place.node, &view) {
            self.submit(WriteOperation::Move(MoveOperation::Adopt { view })).await;
        }
        Ok(())
    }

    fn read(&self, view: View, store_key: StoreKey) -> ReplicaReply {
        self.world().read(self.place.node, &ReplicaRequest { view, store_key, action: ReplicaAction::Read })
    }

    fn tree(&self, question: &TreeRequest) -> TreeAnswer {
        self.world().nodes[self.place.node].disk.answer_tree(question)
    }

    fn floor_clock(&self, view: &View) -> u64 {
        self.world().nodes[self.place.node].disk.row_of(&view.first_key(), view.bits).map_or(0, |row| row.floor.clock)
    }

    fn sender(&self) -> Sender {
        let epoch = self.ring().epoch();
        Sender {
            id: identity(self.place.node),
            epoch,
            mark: self.world().control(self.place.node).reaping.participant().mark(),
        }
    }

    async fn write(&self, Sender { id, epoch, mark }: Sender, operations: Vec<WriteOperation>) -> Vec<ReplicaReply> {
        let is_locked_out = operations.iter().any(|it| self.world().locks_out(self.place.node, id, &it.store_key()));
        if is_locked_out
            || !self.world().admits(self.place.node, number(id), &Connection { mark, epoch, ..Connection::default() })
        {
            return vec![ReplicaReply::Failed(reap::refusal()); operations.len()];
        }
        let replies = Promise::all(operations.iter().map(|operation| self.submit(operation.clone()))).await;
        for (operation, reply) in operations.iter().zip(&replies) {
            if let WriteOperation::Import { store_key, record, .. } = operation {
                self.world().note_import(self.place.node, number(id), *store_key, record, reply);
            }
        }
        replies
    }

    fn begin_write(&self) -> Arc<()> {
        self.world().begin_import(self.place.node)
    }

    fn announce(&self, store_key: StoreKey, dot: Dot) {
        self.world().announce(self.place.node, store_key, dot);
    }

    async fn execute(&self, operations: Vec<Operation>, deadline: Tick) -> Vec<Reply> {
        Promise::all(operations.into_iter().map(|operation| self.request(operation, deadline.since(self.now())))).await
    }

    async fn drain_operations(&self) {
        let since = self.now();
        self.until(|world, node| world.running(node).coordinator.oldest_begun().is_none_or(|it| it > since)).await;
    }

    fn hurry(&self, full: Vec<String>) {
        self.world().control(self.place.node).reaping.hurry(full);
    }

    async fn barrier(&self, salt: u64, bits: u8) -> Result<Notes, Failure> {
        let (answer, answered) = mpsc::channel();
        self.world()
            .control(self.place.node)
            .reaping
            .request_barrier(salt, bits, move |notes| drop(answer.send(notes)));
        loop {
            match answered.try_recv() {
                Ok(notes) => return notes,
                Err(TryRecvError::Empty) => self.sleep(POLL_MS).await,
                Err(TryRecvError::Disconnected) => return Err(unavailable("another barrier was requested")),
            }
        }
    }

    fn tables(&self) -> Vec<Bytes> {
        vec![self.stored().users.encode().into()]
    }

    async fn merge_tables(&self, tables: Vec<Bytes>) -> Result<(), Failure> {
        self.stored().users |= u64::decode(&tables[0]).expect("tables arrive as they were sent");
        Ok(())
    }

    async fn set_bucket(&self, name: &str, before: BucketProperties, after: BucketProperties) -> Result<bool, Failure> {
        let change = SetBucket { bucket: name.to_owned(), properties: after, before };
        let task = self.world().set_bucket(self.place.node, change);
        task.await.ok_or_else(|| unavailable("the process has ended"))?
    }
}
