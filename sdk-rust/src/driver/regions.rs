//! Tracks which region (datacenter) the client uses, and fails over to other regions and back.
//!
//! Each region is a separate ring, so a failover just publishes the new region's layout to the I/O threads. They then
//! route to the new nodes, and operations keep their IDs. [`crate::engine::region`] decides which operations may be
//! sent to the new region.

use std::{
    iter,
    rc::Rc,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use dynamo::{
    bug::{self, Bug},
    ident::NodeId,
    layout::Layout,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use schema::{convert::ReplyHeader, kv_capnp::kv};
use tokio::{
    sync::Notify,
    task::spawn_local,
    time::{sleep, timeout},
};

use super::{
    Config, Driver, Shared,
    endpoints::{DiscoveredCluster, find_cluster},
    jobs::connection_lost,
};
use crate::{Error, engine::region::RegionRules, random::Random};

/// The default delay before a failover. It outlasts a node restart or route convergence, which should not cause one.
const FAILOVER_AFTER: Duration = Duration::from_secs(5);

/// The default delay before a failback, which keeps clients from following a flapping link.
const FAILBACK_AFTER: Duration = Duration::from_secs(60);

/// The number of health checks of a region during a failover or failback delay.
const CHECKS: u32 = 6;

/// The minimum pause between two health checks, or between two searches for another region.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The minimum ping timeout, so that a very short `failover_after` does not make pings to a healthy region time out.
const PING_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// How many nodes are pinged in each check after one has failed, so that a few dead nodes cause no failover.
const PINGS_MAX: usize = 5;

/// The failover settings.
#[derive(Clone, Debug)]
pub(crate) struct Failover {
    /// The endpoints of each other region, in order of preference.
    pub(crate) regions: Vec<Vec<String>>,
    pub(crate) allows_quorum: bool,
    pub(crate) after: Duration,
    pub(crate) back_after: Duration,
}

/// A node's description of its region. The default represents a ring that is linked to no other.
#[derive(Clone, Debug, Default)]
pub(crate) struct Region {
    name: Option<Arc<str>>,
    linked_rings: Vec<u128>,
    term: u64,
    is_closed: bool,
}

/// Tracks the client's current region.
#[derive(Default)]
pub(crate) struct Regions {
    state: Mutex<State>,
    /// The current region's term, for comparison without the lock.
    term: AtomicU64,
    has_answered: AtomicBool,
    term_changed: Notify,
    closed: Notify,
}

#[derive(Default)]
struct State {
    /// 0 for the client's own region, then those of [`Failover::regions`].
    position: usize,
    region: Region,
    /// The rings that the client has left.
    former_rings: Vec<u128>,
    /// A ring that has refused operations because its region is closed.
    closed_ring: Option<u128>,
    /// How often the client has changed regions, and when it last did.
    moves: u64,
    moved_at: Option<Instant>,
}

impl Default for Failover {
    fn default() -> Self {
        Self { regions: Vec::new(), allows_quorum: false, after: FAILOVER_AFTER, back_after: FAILBACK_AFTER }
    }
}

impl Region {
    pub(super) async fn fetch(kv: &kv::Client, have: &Layout, budget: Duration) -> Result<Self, Error> {
        let mut request = kv.ring_request();
        let mut wire = request.get().init_request();
        wire.set_have_epoch(have.epoch);
        wire.set_have_hash(&have.hash());
        let fetching = async {
            let response = request.send().promise.await?;
            let reply = response.get()?.get_reply()?;
            let header = ReplyHeader::decode(reply.get_header());
            Ok(Self {
                name: Some(reply.get_region()?.to_str()?).filter(|name| !name.is_empty()).map(Arc::from),
                linked_rings: reply
                    .get_linked_rings()?
                    .as_chunks()
                    .0
                    .iter()
                    .copied()
                    .map(u128::from_be_bytes)
                    .collect(),
                term: header.region_term,
                is_closed: header.is_region_closed,
            })
        };
        let late = |_| Error::timeout("the node did not name its region in time");
        timeout(budget, fetching).await.map_err(late)?.map_err(connection_lost)
    }
}

impl Regions {
    pub(crate) fn name(&self) -> Option<Arc<str>> {
        self.lock().region.name.clone()
    }

    /// The rings whose sessions are valid here. Empty if the client knows of no other region.
    pub(crate) fn linked_rings(&self) -> Vec<u128> {
        let state = self.lock();
        [&state.region.linked_rings[..], &state.former_rings].concat()
    }

    /// Records that a member of `ring` has replied to a call.
    pub(super) fn note_reply(&self, ring: u128, header: &ReplyHeader) {
        self.has_answered.store(true, Relaxed);
        if header.region_term > self.term.load(Relaxed) {
            self.term_changed.notify_one();
        }
        if header.is_region_closed {
            self.lock().closed_ring = Some(ring);
            self.closed.notify_one();
        }
    }

    pub(super) fn position(&self) -> usize {
        self.lock().position
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Config {
    /// Returns the settings for discovering the region at this position.
    pub(super) fn of_region(&self, position: usize) -> Self {
        let endpoints = iter::once(&self.endpoints).chain(&self.failover.regions).nth(position);
        Self { endpoints: endpoints.cloned().unwrap_or_default(), ..self.clone() }
    }
}

impl Shared {
    /// The newest layout, and the rules of its region.
    pub(crate) fn layout_and_rules(&self) -> (Arc<Layout>, RegionRules) {
        let state = self.regions.lock();
        let refuses_quorum = state.position > 0 && !self.config.failover.allows_quorum;
        (self.layout(), RegionRules { refuses_quorum, is_linked: state.region.linked_rings.len() > 1 })
    }

    /// Changes whenever the client changes regions, even if it returns to the same one.
    /// `None` if the client has changed regions within `age`.
    pub(crate) fn region_generation(&self, age: Option<Duration>) -> Option<u64> {
        if bug::is_on(Bug::SessionMissesFailback) {
            return Some(self.layout().cluster as u64);
        }
        let state = self.regions.lock();
        state.moved_at.zip(age).is_none_or(|(at, age)| at.elapsed() > age).then_some(state.moves)
    }

    fn adopt_ring(&self, state: &mut State, layout: Layout) {
        let former = self.layout();
        let has_moved = !former.members.is_empty() && former.cluster != layout.cluster;
        self.adopt(layout);
        if has_moved {
            (state.moves, state.moved_at) = (state.moves + 1, Some(Instant::now()));
        }
    }

    /// Moves a simulated client to a ring, and stays linked to the one that it leaves.
    pub(crate) fn move_to(&self, layout: Layout) {
        let mut state = self.regions.lock();
        if !state.region.linked_rings.contains(&layout.cluster) {
            state.region.linked_rings.push(layout.cluster);
        }
        self.adopt_ring(&mut state, layout);
    }

    /// Finds the region for the first connection. If the client's own can't be reached or is closed, others are tried.
    pub(super) async fn find_first_region(&self) -> Result<(usize, DiscoveredCluster), Error> {
        let own = find_cluster(&self.config, None).await;
        // A failover must not mask wrong credentials or endpoints.
        let is_out = own.as_ref().map_or_else(Error::retryable, |found| found.region.is_closed);
        let other = if is_out { self.find_other_region(0).await } else { None };
        other.map_or_else(|| own.map(|found| (0, found)), Ok)
    }

    pub(super) fn enter_region(&self, position: usize, found: DiscoveredCluster) {
        self.record_addresses(found.observed_addresses);
        // Set before the first operation: a value larger than any frame would break the connection, and the client
        // could not determine whether it was stored.
        self.saw_value_limit(found.value_bytes_max);
        let (mut state, former) = (self.regions.lock(), self.layout().cluster);
        if self.is_connected() && !state.former_rings.contains(&former) {
            state.former_rings.push(former);
        }
        let (left, name) = (std::mem::replace(&mut state.position, position), found.region.name.clone());
        self.regions.term.store(found.region.term, Relaxed);
        state.region = found.region;
        // Under the lock, so that no engine gets this layout with the rules of another region.
        self.adopt_ring(&mut state, found.layout);
        drop(state);
        self.announce_layout();
        match (left, position) {
            (0, 0) => {}
            (_, 0) => tracing::info!(region = name.as_deref(), "the client has returned to its own region"),
            _ => tracing::warn!(region = name.as_deref(), position, "the client has failed over to another region"),
        }
    }

    async fn find_other_region(&self, current: usize) -> Option<(usize, DiscoveredCluster)> {
        for position in (0..=self.config.failover.regions.len()).filter(|position| *position != current) {
            if let Some(found) = self.find_open_region(position).await {
                return Some((position, found));
            }
        }
        None
    }

    async fn find_open_region(&self, position: usize) -> Option<DiscoveredCluster> {
        let found = find_cluster(&Config { fail_fast: true, ..self.config.of_region(position) }, None).await;
        let found = found.inspect_err(|error| tracing::debug!(%error, position, "a region can't be reached")).ok()?;
        if position > 0 && self.is_connected() && found.layout.cluster == self.layout().cluster {
            // The failover list may name the current region, too.
            return None;
        }
        let is_linked = self.is_linked_to(position, &found);
        if !is_linked {
            tracing::warn!(position, "ignoring the addresses of a ring that is not linked to the client's region");
        }
        (is_linked && !found.region.is_closed).then_some(found)
    }

    /// Applies to the client's own region, too: it may have been removed by force, or rebuilt as an empty ring.
    fn is_linked_to(&self, position: usize, found: &DiscoveredCluster) -> bool {
        let is_region = !found.region.linked_rings.is_empty();
        if !is_region || !self.is_connected() {
            return is_region;
        }
        let lists_current = found.region.linked_rings.contains(&self.layout().cluster);
        let state = self.regions.lock();
        let was_added = lists_current && found.region.term > state.region.term;
        // The first connection could not check that the failover addresses belong to the right cluster.
        let started_in_wrong_cluster = position == 0 && state.former_rings.is_empty() && !lists_current;
        state.region.linked_rings.contains(&found.layout.cluster) || was_added || started_in_wrong_cluster
    }
}

impl Driver {
    /// Starts the tasks that monitor the regions, once the client is connected.
    pub(super) fn follow_regions(self: &Rc<Self>) {
        spawn_local(Rc::clone(self).follow_term());
        if !self.shared.config.failover.regions.is_empty() {
            spawn_local(Rc::clone(self).fail_over());
        }
    }

    async fn follow_term(self: Rc<Self>) {
        let (shared, regions) = (&self.shared, &self.shared.regions);
        loop {
            regions.term_changed.notified().await;
            let layout = shared.layout();
            let link = self.sample(1).first().and_then(|node| self.engine().find(*node));
            let kv = link.and_then(|link| Some(self.connections.borrow().get(&link)?.kv.clone()));
            if let Some(kv) = kv
                && let Ok(region) = Region::fetch(&kv, &layout, shared.config.timeout).await
                && shared.layout().cluster == layout.cluster
                && regions.term.fetch_max(region.term, Relaxed) < region.term
            {
                regions.lock().region = region;
                shared.announce_layout();
            }
            sleep(PAUSE_MIN).await;
        }
    }

    async fn fail_over(self: Rc<Self>) {
        loop {
            let current = self.shared.regions.position();
            let (position, found) = tokio::select! {
                other = self.leave_when_silent(current) => other,
                other = self.leave_when_closed(current) => other,
                own = self.wait_for_own_region(), if current > 0 => (0, own),
            };
            self.shared.enter_region(position, found);
            self.input(|engine, now| engine.follow_layouts(&self.shared, now));
        }
    }

    async fn leave_when_silent(self: &Rc<Self>, current: usize) -> (usize, DiscoveredCluster) {
        let limit = self.shared.config.failover.after;
        let (mut heard_at, mut failures) = (Instant::now(), 0);
        loop {
            sleep((limit / CHECKS).max(PAUSE_MIN)).await;
            if self.is_answering(if failures == 0 { 1 } else { PINGS_MAX }).await {
                (heard_at, failures) = (Instant::now(), 0);
                continue;
            }
            failures += 1;
            // One failure may only mean that this process was suspended.
            if failures > 1
                && heard_at.elapsed() >= limit
                && let Some(other) = self.shared.find_other_region(current).await
                && !self.shared.regions.has_answered.load(Relaxed)
            {
                return other;
            }
        }
    }

    async fn leave_when_closed(&self, current: usize) -> (usize, DiscoveredCluster) {
        loop {
            self.shared.regions.closed.notified().await;
            let closed_ring = self.shared.regions.lock().closed_ring.take();
            if closed_ring == Some(self.shared.layout().cluster)
                && let Some(other) = self.shared.find_other_region(current).await
            {
                return other;
            }
            sleep(PAUSE_MIN).await;
        }
    }

    async fn wait_for_own_region(&self) -> DiscoveredCluster {
        let (needed, mut healthy_since) = (self.shared.config.failover.back_after, None);
        loop {
            // An idle client gets no replies that would show the removal of its own region.
            self.shared.regions.term_changed.notify_one();
            sleep((needed / CHECKS).max(PAUSE_MIN)).await;
            match self.shared.find_open_region(0).await {
                Some(own) if healthy_since.get_or_insert_with(Instant::now).elapsed() >= needed => return own,
                Some(_) => {}
                None => healthy_since = None,
            }
        }
    }

    /// Whether a node has answered an operation since the last check, or answers a ping now.
    async fn is_answering(self: &Rc<Self>, pings: usize) -> bool {
        if self.shared.regions.has_answered.swap(false, Relaxed) {
            return true;
        }
        let config = &self.shared.config;
        let budget = config.connect_timeout.min(config.failover.after.max(PING_TIMEOUT_MIN));
        let pings = self.sample(pings).into_iter().map(|node| Rc::clone(self).ping(node, budget));
        pings.collect::<FuturesUnordered<_>>().any(async |ping| ping.is_ok()).await
    }

    /// Samples random members. The first has the most recently used connection, if any, so that the other connections
    /// can become idle.
    fn sample(&self, count: usize) -> Vec<NodeId> {
        let (engine, mut random) = (self.engine(), Random::from_system());
        let mut links: Vec<_> = engine.members().map(|(_, link, _)| link).collect();
        links.sort_by_cached_key(|link| (link.is_down(), random.next()));
        let connected = (0..links.len()).filter(|at| links[*at].is_up()).max_by_key(|at| links[*at].used_at);
        connected.into_iter().for_each(|at| links.swap(0, at));
        links.iter().take(count).map(|link| link.node).collect()
    }
}
