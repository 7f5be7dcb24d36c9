//! Anti-entropy between regions, with Merkle trees. One complete sync of a range is a *pass*. Afterward, a majority of
//! the owners in the receiving region (the *sink*) has every write that a majority of the source's owners had when it
//! began.
//!
//! One live owner of a partition pulls it from each other region: periodically, and in every new *term*, which
//! begins when the regions or their roles change. A node whose write stream has dropped writes pushes their partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use dynamo::{ident::StoreKey, layout::NodeIndex, merkle::UNREADABLE, operation::Failure, peer::TreePath, tick::Tick};

use super::{
    Answer, Host, Link, Membership, Phase, Query, RegionId, Replicator, Reply, Request,
    tasks::{join, join_all, race},
    unavailable, unexpected,
};

/// The maximum number of ranges compared in one round trip.
const RANGES_MAX: usize = 256;

/// A range that differs is split into at most 2^4 parts.
const SPLIT_BITS_MAX: u32 = 4;

/// The maximum number of keys fetched in one call, and of such calls in flight.
const FETCH_KEYS_MAX: usize = 1_024;
const FETCHES_MAX: usize = 4;

/// The pause after a failure doubles up to this many ticks.
const BACKOFF_TICKS_MAX: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct SyncState {
    pub(super) started: Tick,
    /// The last completed pull of each partition.
    pub(super) passes: BTreeMap<TreePath, Pass>,
    /// Partitions to push, each with the value of `marks` when it was last marked.
    pub(super) dirty: BTreeMap<TreePath, u64>,
    marks: u64,
    /// The co-owners that were down at the last check.
    down: BTreeSet<NodeIndex>,
    /// The highest epoch that the other region has reported.
    pub(super) epoch: u64,
    pub(super) floor_clock: u64,
    pub(super) error: Option<String>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Pass {
    pub(super) began: Tick,
    pub(super) term: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Direction {
    pub(super) source: RegionId,
    pub(super) sink: RegionId,
    /// Whether every owner in the source is read, because the region is leaving.
    pub(super) needs_all: bool,
}

/// The work that remains after two answers were compared.
#[derive(Default)]
struct Differences {
    ranges: Vec<Query>,
    keys: Vec<StoreKey>,
    failures: Vec<(StoreKey, Failure)>,
}

impl SyncState {
    pub(super) fn new(started: Tick) -> Self {
        Self { started, ..Self::default() }
    }

    pub(super) fn mark_dirty(&mut self, range: TreePath) {
        self.marks += 1;
        self.dirty.insert(range, self.marks);
    }
}

impl<H: Host> Replicator<H> {
    /// Syncs with a region whenever a sync is due. Never returns.
    pub(super) async fn keep_in_sync(self: &Rc<Self>, link: &Link) {
        let mut ticks = 1;
        while let Ok(known) = self.membership() {
            let round = async {
                self.cover_failed_owners(link);
                self.discard_if_departed(link);
                if link.error.borrow().is_none() {
                    let pulled = self.pull(link, &known).await;
                    let failure = self.push(link, &known).await.and(pulled).err();
                    ticks = if failure.is_some() { (2 * ticks).min(BACKOFF_TICKS_MAX) } else { 1 };
                    // The gateway may be cut off from its own ring.
                    failure.iter().for_each(|_| self.host.change_gateway(link.region));
                    link.sync.borrow_mut().error = failure.map(|failure| failure.message.to_string());
                }
                self.host.sleep(ticks * self.config.tick_ms).await;
            };
            race(self.changed.until(|| self.term() != known.list.term), round).await;
        }
    }

    /// The partitions that this node owns.
    pub(super) fn owned_ranges(&self) -> Vec<(u32, TreePath)> {
        let (ring, me) = (self.host.ring(), self.host.me());
        let (layout, (epoch, owned)) = (ring.newest(), &mut *self.owned.borrow_mut());
        if std::mem::replace(epoch, layout.epoch) != layout.epoch {
            *owned = (0..layout.partitions()).filter(|at| layout.owners(*at).any(|node| Some(node) == me)).collect();
        }
        owned.iter().map(|at| (*at, TreePath::of_partition(*at, layout.partition_bits))).collect()
    }

    /// The partitions that this node syncs for all their owners.
    pub(super) fn led_ranges(&self) -> Vec<TreePath> {
        let (mut owned, ring, me) = (self.owned_ranges(), self.host.ring(), self.host.me());
        let version = self.host.versions().cluster;
        owned.retain(|(at, _)| ring.newest().owners_on_duty(*at, version).find(|node| self.is_up(*node)) == me);
        owned.into_iter().map(|(_, range)| range).collect()
    }

    /// An owner that fails takes its queue with it, so the next one pushes their partitions.
    fn cover_failed_owners(&self, link: &Link) {
        let (led, ring, mut state) = (self.led_ranges(), self.host.ring(), link.sync.borrow_mut());
        let before = std::mem::take(&mut state.down);
        for range in led {
            let owners = ring.newest().owners(ring.newest().partition(&range.first_key().id()));
            for node in owners.filter(|node| !self.is_up(*node)) {
                state.down.insert(node);
                if !before.contains(&node) {
                    state.mark_dirty(range);
                }
            }
        }
    }

    async fn pull(self: &Rc<Self>, link: &Link, Membership { me, list }: &Membership) -> Result<(), Failure> {
        let pass = Pass { began: self.host.now(), term: list.term };
        let is_awaited = list.awaits(link.region, *me);
        if list.phase(link.region) == Some(Phase::Joining) || !list.is_open(*me) && !is_awaited {
            return Ok(());
        }
        let is_fresh =
            |last: &Pass| last.term == pass.term && pass.began.since(last.began) < self.config.sync_interval_ms;
        let mut due = self.led_ranges();
        due.retain(|range| !link.sync.borrow().passes.get(range).is_some_and(is_fresh));
        // A new region copies from the primary first, and from the others only what is still missing.
        if list.phase(*me) == Some(Phase::Joining) && link.region != list.primary {
            let primary = self.link(list.primary)?;
            due.retain(|range| primary.sync.borrow().passes.contains_key(range));
        }
        let needs_all = list.phase(link.region) == Some(Phase::Leaving);
        let done = |range| link.sync.borrow_mut().passes.extend([(range, pass)]);
        self.pass(link, Direction { source: link.region, sink: *me, needs_all }, due, is_awaited, done).await
    }

    /// Makes a pass from the primary over the partition with this ring position, which this node must own.
    pub async fn pull_from_primary(self: &Rc<Self>, position: u64) -> Result<(), Failure> {
        let known = self.membership()?;
        if known.me == known.list.primary {
            return if known.role().decides { Ok(()) } else { Err(unavailable("this region is being promoted")) };
        }
        let key = StoreKey::last_with(position, 64);
        let owned = self.owned_ranges().into_iter().find(|(_, range)| range.contains(&key));
        let (_, range) = owned.ok_or_else(|| unavailable("this node does not own the partition"))?;
        let direction = Direction { source: known.list.primary, sink: known.me, needs_all: false };
        let link = self.link(direction.source)?;
        self.pass(&link, direction, vec![range], true, |_| ()).await
    }

    async fn push(self: &Rc<Self>, link: &Link, Membership { me, list }: &Membership) -> Result<(), Failure> {
        if !list.is_open(link.region) {
            return Ok(());
        }
        let dirty = link.sync.borrow().dirty.clone();
        let done = |range| {
            let mut state = link.sync.borrow_mut();
            if state.dirty.get(&range) == dirty.get(&range) {
                state.dirty.remove(&range);
            }
        };
        let direction = Direction { source: *me, sink: link.region, needs_all: false };
        self.pass(link, direction, dirty.keys().copied().collect(), false, done).await
    }

    /// Passes over ranges, and reports each that is `done`. A range that fails does not stop the others.
    async fn pass(
        self: &Rc<Self>,
        link: &Link,
        direction: Direction,
        mut roots: Vec<TreePath>,
        is_urgent: bool,
        done: impl Fn(TreePath),
    ) -> Result<(), Failure> {
        let (mut stack, mut result): (Vec<Query>, _) = (roots.iter().copied().map(Query::Sum).collect(), Ok(()));
        while !stack.is_empty() {
            let batch = stack.split_off(stack.len().saturating_sub(RANGES_MAX));
            let mut found = self.compare(link, direction, &batch).await?;
            if !is_urgent && !found.keys.is_empty() {
                self.host.sleep(self.config.recheck_ms).await;
                let again = self.compare(link, direction, &batch).await?;
                let is_open = |key: &StoreKey| {
                    again.keys.binary_search(key).is_ok() || again.ranges.iter().any(|query| covers(query, key))
                };
                found.keys.retain(|key| is_open(key) || !again.failures.is_empty());
            }
            let transfers = found.keys.chunks(FETCH_KEYS_MAX).map(|keys| self.transfer(link, direction, keys));
            for failures in join(FETCHES_MAX, transfers).await {
                found.failures.extend(failures?);
            }
            stack.extend(found.ranges);
            for (key, failure) in found.failures {
                roots.retain(|root| !root.contains(&key));
                result = Err(failure);
            }
            let is_done = |root: &mut TreePath| !stack.iter().any(|query| root.contains(&query.key()));
            roots.extract_if(.., is_done).for_each(&done);
        }
        result
    }

    async fn compare(
        self: &Rc<Self>,
        link: &Link,
        direction: Direction,
        batch: &[Query],
    ) -> Result<Differences, Failure> {
        let sides = [(direction.source, direction.needs_all), (direction.sink, false)];
        let mut both = join_all(sides.map(|(region, needs_all)| self.query(region, batch, needs_all))).await;
        let (source, sink) = (both.remove(0)?, both.remove(0)?);
        if direction.source == link.region {
            let state = &mut *link.sync.borrow_mut();
            (state.epoch, state.floor_clock) =
                (state.epoch.max(source.epoch), state.floor_clock.max(source.floor_clock));
        }
        let mut found = Differences::default();
        for (query, answers) in batch.iter().zip(source.answers.into_iter().zip(sink.answers)) {
            if let Query::Sum(range) | Query::Keys(range) = query {
                found.add(*range, answers, self.config.leaf_keys_max);
            }
        }
        found.keys.sort_unstable();
        Ok(found)
    }

    /// Copies records. Returns the keys for which that failed.
    pub(super) async fn transfer(
        self: &Rc<Self>,
        link: &Link,
        direction: Direction,
        keys: &[StoreKey],
    ) -> Result<Vec<(StoreKey, Failure)>, Failure> {
        let (mut fetches, mut failures): (Vec<Query>, _) = (keys.iter().copied().map(Query::Fetch).collect(), vec![]);
        while !fetches.is_empty() {
            let (_guard, mut imports) = (self.in_flight.begin(), Vec::new());
            let pinned = self.pin(direction.sink, keys);
            let fetched = self.query_first(direction.source, &fetches, direction.needs_all).await?.answers;
            for (query, answer) in fetches.drain(..fetched.len()).zip(fetched) {
                match answer {
                    Answer::Record(record) => imports.extend(record.map(|record| Query::Import(query.key(), record))),
                    other => failures.push((query.key(), other.into_failure())),
                }
            }
            let answers = match pinned.filter(|_| !imports.is_empty()) {
                None => self.query(direction.sink, &imports, false).await?.answers,
                Some(token) => {
                    match self.ask_region(direction.sink, Request::Pinned { token, queries: imports.clone() }).await? {
                        Reply::Answers { answers, .. } if answers.len() == imports.len() => answers,
                        _ => return Err(unexpected()),
                    }
                }
            };
            for (query, answer) in imports.iter().zip(answers) {
                match answer {
                    Answer::Flag(true) => link.synced_records.update(|synced| synced + 1),
                    other => failures.push((query.key(), other.into_failure())),
                }
            }
        }
        Ok(failures)
    }
}

impl Differences {
    fn add(&mut self, range: TreePath, (source, sink): (Answer, Answer), leaf_keys_max: u64) {
        match (source, sink) {
            (Answer::Sum { sum, .. }, _) if sum.count == 0 => {}
            (source @ Answer::Sum { is_agreed: true, .. }, sink) if source == sink => {}
            (Answer::Sum { sum: one, .. }, Answer::Sum { sum: other, .. }) => {
                match one.count.max(other.count).div_ceil(leaf_keys_max) {
                    parts @ 2.. if range.bits < 64 => self.split(range, (parts - 1).ilog2() + 1),
                    _ => self.ranges.push(Query::Keys(range)),
                }
            }
            (Answer::Keys(source), Answer::Keys(sink)) => {
                let differs = |entry: &(StoreKey, u128)| entry.1 == UNREADABLE || sink.binary_search(entry).is_err();
                self.keys.extend(source.into_iter().filter(differs).map(|(key, _)| key));
            }
            (Answer::Failed(failure), _) | (_, Answer::Failed(failure)) => {
                self.failures.push((range.first_key(), failure));
            }
            // The number of partitions grows by factors of four.
            (Answer::Split, _) | (_, Answer::Split) if range.bits < 64 => self.split(range, 2),
            _ => self.failures.push((range.first_key(), unavailable("a range has too many keys to compare"))),
        }
    }

    fn split(&mut self, range: TreePath, by_bits: u32) {
        let bits = (range.bits + by_bits.min(SPLIT_BITS_MAX) as u8).min(64);
        let part = |at: u64| Query::Sum(TreePath { prefix: range.prefix | at << (64 - bits), bits });
        self.ranges.extend((0..1 << (bits - range.bits)).map(part));
    }
}

fn covers(query: &Query, key: &StoreKey) -> bool {
    matches!(query, Query::Sum(range) | Query::Keys(range) if range.contains(key))
}
