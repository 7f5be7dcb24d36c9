//! Helpers for scripted simulations, in which nothing happens except what the test does and the work that this causes
//! on the nodes. A test can thus choose which owners have a write, and measure what maintenance then costs.

use std::sync::Arc;

use bytes::Bytes;
use control::ClusterState;
use dynamo::{
    custody::{Custody, SETTING_FALLBACKS},
    departures::Departure,
    hint::HintOperation,
    layout::{Layout, Level, View},
    maintenance::MaintenanceScheduler,
    operation::{Action, Address, Basis, Consistency, Operation, Reply},
    record,
    replica::{MergeKind, MintBasis, Write, WriteOperation},
    staging::Change,
    version::Content,
};
use xxhash_rust::xxh3::xxh3_128;

use super::{
    Outcome, Simulation, World, executor::Promise, network::flipped, ring::identity, serving::Asker, store::Origin,
};
use crate::plan::Plan;

/// Maximum time that a batch of writes takes.
const WRITE_MS: u64 = 20;

const REQUEST_MS: u64 = 2_000;

/// Time for newly started processes to finish their catch-up syncs.
const START_MS: u64 = 2_000;

impl Simulation {
    /// Creates the cluster of a plan for a script, and lets its nodes catch up.
    pub fn scripted(plan: Plan) -> Self {
        let mut world = Self::new(plan, false);
        world.begin_script();
        world
    }

    /// Switches random faults off in a new cluster, and lets its nodes catch up.
    pub fn begin_script(&mut self) {
        self.has_active_faults = false;
        self.pass(START_MS);
    }

    /// Lets time pass, in which no invariant may break.
    pub fn pass(&mut self, duration_ms: u64) {
        self.run_for(duration_ms);
        assert!(self.violation().is_none(), "{:?}", self.violation());
    }

    /// Writes new values of about `bytes` bytes to these keys, on exactly the given nodes.
    pub fn put_at(&mut self, nodes: &[usize], keys: impl IntoIterator<Item = usize>, bytes: usize) {
        self.write_at(nodes, keys, Some(bytes));
    }

    /// Sends a put at `available` to a coordinator, and calls `meanwhile` once that has had time to store it.
    pub fn put_through(&mut self, node: usize, key: usize, ttl_ms: u64, meanwhile: impl FnOnce(&mut Self)) -> Reply {
        let op_id = self.op_id(0);
        // Pad the value, because short values are not freed when they expire.
        let value = format!("{key}-{:.<64}", op_id.sequence).into();
        let action = Action::Put { value, hash: None, basis: Basis::Local, op_id, seen_clock: 0, ttl_ms };
        let consistency = Consistency { level: Some(Level::Available), ..Consistency::default() };
        let operation = Operation { address: self.oracle.address(key).clone(), consistency, action };
        self.oracle.asked(&operation);
        let reply = Promise::new();
        self.request(node, Asker::Task(reply.clone()), operation.into(), 0, REQUEST_MS);
        self.pass(WRITE_MS);
        meanwhile(self);
        self.pass(REQUEST_MS);
        reply.take().expect("a request ends by its deadline")
    }

    /// Gives a node the layouts that it has missed, even if it is cut off.
    pub fn deliver_layouts(&mut self, node: usize) {
        for layout in self.decided.clone().values() {
            self.learn(node, layout);
        }
        self.pass(WRITE_MS);
    }

    pub fn delete_at(&mut self, nodes: &[usize], key: usize) {
        self.write_at(nodes, [key], None);
    }

    /// Deletes on one node what a read of another has shown.
    pub(super) fn delete_as_read_at(&mut self, node: usize, read_at: usize, key: usize) {
        self.mint((node, read_at), key, None);
        self.pass(WRITE_MS);
    }

    fn write_at(&mut self, nodes: &[usize], keys: impl IntoIterator<Item = usize>, bytes: Option<usize>) {
        let (first, others) = nodes.split_first().expect("a write has a coordinator");
        let keys: Vec<usize> = keys.into_iter().collect();
        keys.iter().for_each(|key| self.mint((*first, *first), *key, bytes));
        self.pass(WRITE_MS);
        for node in others {
            for key in &keys {
                let (address, view) = self.address_and_view(*node, *key);
                let (store_key, record) = (address.store_key, self.record(*first, &address));
                self.submit(
                    *node,
                    Origin::Here(None),
                    WriteOperation::Merge { view, store_key, record, kind: MergeKind::Repair },
                );
            }
        }
        self.pass(WRITE_MS);
    }

    fn mint(&mut self, (node, read_at): (usize, usize), key: usize, bytes: Option<usize>) {
        let (address, view) = self.address_and_view(node, key);
        let op_id = self.op_id(0);
        let mut value = format!("{key}-{}", op_id.sequence).into_bytes();
        value.resize(value.len().max(bytes.unwrap_or(0)), b'.');
        let value = Bytes::from(value);
        let (hash, wall_ms) = (xxh3_128(&value), self.nodes[node].wall_ms(self.now_us));
        let put =
            Action::Put { value: value.clone(), hash: None, basis: Basis::Local, op_id, seen_clock: 0, ttl_ms: 0 };
        let (action, content, basis) = match bytes {
            Some(_) => (put, Content::Value { bytes: value, hash }, MintBasis::Local),
            None => {
                let object = record::decode_of(&address, &self.record(read_at, &address)).expect("it is intact");
                let seen = MintBasis::Context(object.seen());
                (Action::Delete { basis: Basis::Local, op_id, seen_clock: 0 }, Content::Tombstone, seen)
            }
        };
        let consistency = Consistency { level: Some(Level::One), ..Consistency::default() };
        self.oracle.asked(&Operation { address: address.clone(), consistency, action });
        let write = Write {
            content,
            basis,
            op_id,
            seen_clock: 0,
            wall_ms,
            expires: 0,
            rule: Default::default(),
            update: None,
            fencing: Default::default(),
        };
        self.submit(node, Origin::Here(None), WriteOperation::Mint { view, address, write });
    }

    /// Keeps a hint at a node: the record of a key that one of its owners has, for another one.
    pub fn keep_hint(&mut self, node: usize, key: usize, (from, target): (usize, usize)) {
        let (address, view) = self.address_and_view(from, key);
        let (target, store_key, record) = (identity(target), address.store_key, self.record(from, &address));
        self.submit_hint(node, Origin::Here(None), HintOperation::Keep { view, target, store_key, record });
        self.pass(WRITE_MS);
    }

    /// Stores a lock-out at one node only, as a former leader has it. Returns whether that node has accepted it.
    pub fn lock_out(&mut self, at: usize, node: usize) -> bool {
        let stored = self.spawn(at, async move |host| host.lock_out(identity(node)).is_ok());
        let is_stored = self.wait_for(stored).expect("the node runs");
        self.locked_out.extend(is_stored.then_some(node));
        is_stored
    }

    /// Locks out a node as `quorate reap --yes` does, which asks the acceptors first.
    pub fn request_lock_out(&mut self, at: usize, node: usize) -> bool {
        let id = identity(node);
        let stored = self.spawn(at, async move |host| control::lock_out::reject_for_operator(&host, id).await.is_ok());
        let is_stored = self.wait_for(stored).expect("the node runs");
        self.locked_out.extend(is_stored.then_some(node));
        is_stored
    }

    /// Stores the bar of a lock-out that gave up under this layout.
    pub fn bar_at(&mut self, at: usize, layout: &Layout, node: usize) {
        self.edit_settings(at, |settings| control::state::bar(settings, layout, identity(node)));
    }

    /// Leaves a stopped node without settings, like a real one that has just joined.
    pub fn clear_settings(&mut self, node: usize) {
        self.edit_settings(node, |settings| *settings = Default::default());
    }

    /// Stores a setting at one node only.
    pub fn set_setting_at(&mut self, node: usize, name: &str) {
        self.edit_settings(node, |settings| settings.set_versioned(name, Vec::new(), 1));
    }

    pub fn has_setting(&self, node: usize, name: &str) -> bool {
        self.nodes[node].tables.settings().get(name).is_some()
    }

    /// Runs until the moment at which an audit ends.
    pub fn finish_audit(&mut self) {
        let ended = |world: &Self| world.figures.sometimes.audits + world.figures.sometimes.audits_blocked;
        let before = ended(self);
        while ended(self) == before && self.violation().is_none() {
            self.step();
        }
    }

    /// Changes `ring.fallbacks` on all nodes at once.
    pub fn enforce_fallbacks(&mut self, value: &str) {
        for node in 0..self.plan.nodes {
            self.edit_settings(node, |settings| {
                settings.set_versioned(SETTING_FALLBACKS, value.into(), self.now_us);
                Custody::enforce(settings, self.newest(), |_| true);
            });
        }
    }

    pub fn stage_at(&mut self, node: usize, change: Change) {
        let staged = self.spawn(node, async move |host| host.stage_changes(vec![change]).is_ok());
        assert_eq!(self.wait_for(staged), Some(true));
    }

    pub fn pause_for(&mut self, node: usize, duration_ms: u64) {
        self.nodes[node].paused_until_us = self.now_us + duration_ms * 1_000;
    }

    /// Fills a node's disk, or frees space.
    pub fn set_full(&mut self, node: usize, is_full: bool) {
        self.nodes[node].is_full = is_full;
    }

    pub fn damage(&mut self, node: usize, key: usize) {
        let address = self.oracle.address(key).clone();
        let damaged = flipped(&self.record(node, &address), 0);
        self.spoil(node, key, damaged);
    }

    /// Replaces a member of the ring with a new node.
    pub fn replace(&mut self, node: usize) {
        let newest = Arc::clone(self.newest());
        let index = newest.index_of(identity(node)).expect("only a member can be replaced");
        let member = newest.member(index).expect("an index leads to its member").clone();
        let changes = self.replacement(&newest, &member);
        let is_running = |other: usize| self.nodes[other].process.is_some();
        let office = (0..self.plan.nodes).find(|other| *other != node && self.is_member(*other) && is_running(*other));
        assert_eq!(self.change_ring(office.expect("another member is left"), &changes), Outcome::Committed);
    }
}

impl World {
    pub fn maintenance(&self, node: usize) -> &MaintenanceScheduler {
        &self.nodes[node].process.as_ref().expect("the node runs").scheduler
    }

    /// The number of keys of which the owners have different records.
    pub fn differences(&self) -> usize {
        (0..self.plan.keys).filter(|key| !self.is_key_in_sync(*key)).count()
    }

    /// What a node has stored about the departure of another.
    pub fn departure(&self, at: usize, of: usize) -> Option<Departure> {
        self.nodes[at].tables.departures().of(identity(of))
    }

    /// Whether lock-outs let a node take a key from another.
    pub fn trusts(&self, node: usize, sender: usize, key: usize) -> bool {
        !self.locks_out(node, identity(sender), &self.oracle.address(key).store_key)
    }

    pub fn tick(&self, node: usize) -> dynamo::tick::Tick {
        self.nodes[node].tick(self.now_us)
    }

    pub fn epoch(&self, node: usize) -> u64 {
        self.nodes[node].ring.epoch()
    }

    /// The number of requests that a node has yet to answer.
    pub fn requests(&self, node: usize) -> usize {
        self.nodes[node].process.as_ref().map_or(0, |process| process.requests.len())
    }

    pub fn records(&self, node: usize) -> usize {
        self.nodes[node].disk.records.len()
    }

    pub fn hints(&self, node: usize) -> usize {
        self.nodes[node].hint_store.hints.len()
    }

    pub fn owners(&self, key: usize) -> Vec<usize> {
        self.oracle.owners(key).to_vec()
    }

    pub fn partition(&self, key: usize) -> u32 {
        self.newest().partition(&self.oracle.address(key).store_key.id())
    }

    fn record(&self, node: usize, address: &Address) -> Bytes {
        self.nodes[node].disk.records.get(&address.store_key).expect("the node has the key").clone()
    }

    /// A key, and the view that a node has of its partition.
    fn address_and_view(&self, node: usize, key: usize) -> (Address, View) {
        let address = self.oracle.address(key).clone();
        let row = self.nodes[node].disk.row_of(&address.store_key, self.newest().partition_bits);
        (address, row.expect("the node has the partition").view)
    }
}
