//! A simulated node as the owner of secondary indexes. It gives [`control::indexes`] access to its store and coordinator,
//! and answers queries as the server's `Kv.query` does.

use std::{collections::BTreeMap, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use control::{
    ClusterState, Host,
    indexes::{self, Build, Confirmations, IndexOwner},
    members::Members,
};
use dynamo::{
    group::{self, Detail, Item, OwnerList, Selection},
    hlc,
    ident::StoreKey,
    index::{
        Definition,
        query::{Listing, Query},
        upkeep::{Leftover, keeps_leftovers, outlasts},
    },
    layout::bucket_of,
    operation::{Address, ErrorCode, Failure, Operation, Outcome, Reply},
    record,
};

use super::store::key_of;
use crate::{
    plan::IndexPlan,
    world::{World, executor::Promise, host::NodeHost, serving::Asker},
};

/// The mean time between two looks at the definitions and the scrub's schedule, while no index is being built.
const IDLE_MS: u64 = 500;

/// The mean time between the walk over a query's entries and the reads of their records.
const DESCRIBE_US: u64 = 500;

/// The shortest pause of [`control::indexes`] after faults have ended. Its own would fill the rest of a run with events.
const CALM_PAUSE: Duration = Duration::from_millis(500);

const READ_TIMEOUT_MS: u64 = 2_000;

/// The records per page of a partition: few, so that partitions have several.
const PAGE_RECORDS: usize = 3;

/// It may be used only within a task.
pub(super) struct Owner {
    pub(super) host: NodeHost,
    confirmations: Rc<Confirmations>,
}

/// A node's answer to a query, with what the checks need to know about it.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) listing: Listing,
    /// For each entry with a digest: what a get of its record would have returned, and the node's time then.
    pub(super) gets: BTreeMap<Bytes, (Outcome, u64)>,
}

impl Owner {
    pub(super) fn new(host: NodeHost) -> Self {
        let confirmations = Rc::clone(&host.world().running(host.node).indexes.confirmations);
        Self { host, confirmations }
    }

    /// Runs the store's jobs, forever.
    pub(super) async fn run_jobs(&self, plan: IndexPlan) {
        loop {
            let is_building = self.host.world().step_index_jobs(self.host.node);
            self.judge_kept_entries();
            self.pause(1_000 * if is_building { plan.step_ms } else { IDLE_MS }).await;
        }
    }

    /// `None` if the node refuses, for example while it builds the index.
    pub(super) async fn answer(&self, definition: &Arc<Definition>, query: &Query, epoch: u64) -> Option<Answer> {
        let (node, known) = (self.host.node, self.host.members());
        let build = self.build(definition).filter(|_| known.layout().epoch == epoch)?;
        let covered = indexes::covered(self, &known, (definition, build), query.partitions(known.layout()));
        let walk = |range| self.host.world().walk_index(node, definition, range, &covered);
        let (mut list, rejects) = (walk(query.range.clone())?, walk(query.rejects())?);
        self.pause(DESCRIBE_US).await;
        let mut world = self.host.world();
        if world.nodes[node].ring.epoch() != epoch || !world.knows_time(node) {
            return None;
        }
        let mut gets = BTreeMap::new();
        for item in &mut list.items {
            match world.describe_entry(node, definition, item, query.range.detail) {
                Ok(get) => gets.extend(get.map(|get| (item.sort_key.clone(), get))),
                Err(damaged) => {
                    list.unreadable += 1;
                    world.found_corrupt(node, damaged);
                }
            }
        }
        let rejects = rejects.items.into_iter().map(|item| item.sort_key).collect();
        Some(Answer { listing: Listing { covered, list, rejects }, gets })
    }

    /// Describes how this node's indexes differ from the final state, if they do.
    pub(super) fn flaw(&self) -> Option<String> {
        let (known, all) = (self.host.members(), self.host.world().indexing.all.clone());
        all.iter().find_map(|index| {
            let (definition, node) = (&index.definition, self.host.node);
            let flaw = match self.build(definition) {
                None => index.is_wanted.then(|| "has not built".to_owned()),
                Some(build) => match indexes::unconfirmed(self, &known, (definition, build)).0.first() {
                    Some(partition) => Some(format!("has not confirmed partition {partition} of")),
                    None => self.host.world().wrong_entry(node, definition),
                },
            };
            flaw.map(|flaw| format!("{flaw} {definition:?}"))
        })
    }

    async fn pause(&self, mean_us: u64) {
        let pause = Duration::from_micros(self.host.world().random.around(mean_us));
        self.host.sleep(pause).await;
    }

    /// Delays the background task, as a busy node does.
    async fn lag(&self) {
        let lag_ms = {
            let world = self.host.world();
            world.plan.indexes.filter(|_| world.has_active_faults).map_or(0, |plan| plan.lag_ms)
        };
        self.pause(1_000 * lag_ms).await;
    }
}

impl IndexOwner for Owner {
    fn cluster(&self) -> &impl ClusterState {
        &*self.host
    }

    fn confirmations(&self) -> &Confirmations {
        &self.confirmations
    }

    async fn sleep(&self, duration: Duration) {
        let has_faults = self.host.world().has_active_faults;
        self.host.sleep(if has_faults { duration } else { duration.max(CALM_PAUSE) }).await;
        self.lag().await;
    }

    async fn strong_indexes(&self) -> Vec<Arc<Definition>> {
        let world = self.host.world();
        world.nodes[self.host.node].indexes.iter().map(|index| Arc::clone(&index.definition)).collect()
    }

    fn build(&self, definition: &Arc<Definition>) -> Option<Build> {
        self.host.world().nodes[self.host.node].index_build(definition)
    }

    fn store_confirmation(&self, definition: &Arc<Definition>, build: Build) {
        self.host.world().nodes[self.host.node].confirm_index(definition, build);
    }

    fn has_received(&self, known: &Members, partition: u32) -> bool {
        let world = self.host.world();
        world.nodes[self.host.node].ring.epoch() == known.layout().epoch
            && world.has_received(self.host.node, partition)
    }

    async fn keys(
        &self,
        bucket: &str,
        (partition, bits): (u32, u8),
        after: Option<StoreKey>,
    ) -> Result<(Vec<Address>, Option<StoreKey>), Failure> {
        let (mut world, node) = (self.host.world(), self.host.node);
        let records = world.nodes[node].disk.records.keys().copied();
        let rest = records.filter(|key| key.id().prefix(bits) == partition && Some(*key) > after);
        let (page, mut keys): (Vec<_>, _) = (rest.take(PAGE_RECORDS).collect(), Vec::new());
        for key in &page {
            if world.nodes[node].verified_record(key).is_err() {
                world.found_corrupt(node, *key);
                return Err(Failure::new(ErrorCode::Corrupt, "the partition has damaged records"));
            }
            let Some(address) = world.oracle.find(key).map(|key| world.oracle.address(key)) else { continue };
            keys.extend((bucket_of(&address.bucket) == bucket.as_bytes()).then(|| address.clone()));
        }
        Ok((keys, page.get(PAGE_RECORDS - 1).copied()))
    }

    async fn attempt(&self, operations: Vec<Operation>) -> Vec<Reply> {
        let begin = |operation: Operation| {
            let (reply, node) = (Promise::new(), self.host.node);
            self.host.world().request(node, Asker::Task(reply.clone()), operation.into(), 0, READ_TIMEOUT_MS);
            reply
        };
        let replies = Promise::all(operations.into_iter().map(begin)).await;
        if self.host.random().is_multiple_of(4) {
            self.lag().await;
        }
        replies
    }

    fn take_leftovers(&self, count: usize) -> Vec<Leftover> {
        self.host.world().running(self.host.node).indexes.leftovers.take(count)
    }

    fn clear_leftovers(&self, leftovers: Vec<Leftover>) {
        if leftovers.is_empty() {
            return;
        }
        for leftover in leftovers {
            self.host.world().running(self.host.node).indexes.leftovers.clear(leftover);
        }
        // Otherwise they wait for the next step of the jobs.
        if self.host.random().is_multiple_of(2) {
            self.host.world().settle_leftovers(self.host.node);
            self.judge_kept_entries();
        }
    }
}

impl World {
    /// The first entries in a range that have not expired, and belong to these partitions.
    fn walk_index(
        &mut self,
        node: usize,
        definition: &Arc<Definition>,
        range: group::Query,
        covered: &[u32],
    ) -> Option<OwnerList> {
        let state = &self.nodes[node];
        let (wall_ms, layout) = (state.wall_ms(self.now_us), state.ring.newest());
        let index = state.indexes.find(definition).filter(|_| self.knows_time(node))?;
        self.indexing.note_time(wall_ms);
        let mut selection = Selection::new(range.clone(), hlc::clock_of(wall_ms));
        let is_live = |expires: u64| expires == 0 || expires > hlc::clock_of(wall_ms);
        for (entry, _) in index.entries.iter().filter(|(entry, expires)| range.contains(entry) && is_live(**expires)) {
            let key = key_of(definition, entry);
            if covered.contains(&layout.partition(&key.id())) {
                selection.offer_key(&key, entry, false);
            }
        }
        Some(selection.finish())
    }

    /// Reads the record of an entry, and returns its part of [`Answer::gets`]. Fails with the key of a damaged record.
    fn describe_entry(
        &mut self,
        node: usize,
        definition: &Arc<Definition>,
        item: &mut Item,
        detail: Detail,
    ) -> Result<Option<(Outcome, u64)>, StoreKey> {
        let (state, key) = (&self.nodes[node], key_of(definition, &item.sort_key));
        let (stored, wall_ms) = (state.verified_record(&key)?.cloned(), state.wall_ms(self.now_us));
        let layout = state.ring.newest();
        let view = state.disk.row_of(&key, layout.partition_bits).map(|row| row.view);
        let is_first = layout.owners(layout.partition(&key.id())).next() == self.position(node, node);
        let address = self.oracle.address(self.oracle.number(&key)).clone();
        let is_leftover = stored.as_ref().map_or(self.plan.is_strong, |stored| {
            keeps_leftovers(stored) && !definition.entries_of_record(stored).contains_key(&item.sort_key[..])
        });
        self.indexing.note_time(wall_ms);
        let process = self.running(node);
        if is_leftover {
            process
                .indexes
                .leftovers
                .recall(Leftover { definition: Arc::clone(definition), entry: item.sort_key.to_vec() });
        }
        let Some(stored) = stored else { return Ok(None) };
        let (describer, mut whole) =
            (process.coordinator.item_describer(&address, view, hlc::clock_of(wall_ms)), item.clone());
        describer.describe_entry(item, (definition, &key), &stored, if is_first { detail } else { Detail::Digest });
        if item.result.is_none() {
            describer.describe(&mut whole, &key, &stored, Detail::Values);
        }
        Ok(item.result.clone().or(whole.result).map(|reply| (reply.outcome, wall_ms)))
    }

    /// Describes a difference between a node's entries and those of its records.
    fn wrong_entry(&self, node: usize, definition: &Arc<Definition>) -> Option<String> {
        let state = &self.nodes[node];
        let entries = &state.indexes.find(definition)?.entries;
        let records = state.disk.records.iter().filter(|(key, stored)| record::verify(key, stored).is_ok());
        let needed: BTreeMap<_, _> = records.flat_map(|(_, stored)| definition.entries_of_record(stored)).collect();
        let is_there = |entry: &Vec<u8>| entries.get(entry).is_some_and(|expires| outlasts(*expires, needed[entry]));
        let missing = needed.keys().find(|entry| !is_there(entry)).map(|entry| ("lacks", entry));
        let surplus = entries.keys().find(|entry| !needed.contains_key(*entry)).map(|entry| ("still has", entry));
        missing.or(surplus).map(|(verb, entry)| format!("{verb} the entry {:?} in", Bytes::copy_from_slice(entry)))
    }
}
