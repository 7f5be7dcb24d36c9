//! Secondary indexes in the simulated cluster: the documents that clients write, the operator who adds and drops indexes,
//! and the final check. The product's code derives and changes the entries, decides what an owner covers, makes its strong
//! reads, and merges, filters and pages in the client. Only the store's jobs and the calls are specific to the simulator.
//!
//! Unlike real nodes, simulated ones accept maps in an indexed bucket, so that queries meet reject entries.

mod client;
mod owner;
mod results;
mod script;
mod store;
mod strong;

use std::{
    collections::{BTreeMap, HashMap},
    rc::Rc,
    sync::Arc,
};

use bytes::Bytes;
use dynamo::{index::Definition, operation::Action};

pub(super) use self::store::{IndexMemory, StoredIndexes};
use self::{client::QueryClient, owner::Owner, results::Chosen};
use super::{BUCKET_LWW, Simulation, World, registers::BUCKET_STRONG};
use crate::{
    documents::{Document, SHAPES, Shape, Tuples},
    exemption::Exemption,
    invariant::Invariant,
    oracle::KeyNumber,
};

/// Out of a thousand values, those that are not JSON, and have no entry.
const OTHER_VALUES: u32 = 50;

/// How long indexes may take to become ready and lose their leftovers after a scrub, when the cluster has converged.
const SETTLE_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Indexing {
    /// The indexes that the run may have.
    all: Vec<Index>,
    /// The entries of each document, for each of [`SHAPES`].
    documents: HashMap<Bytes, [Tuples; SHAPES.len()]>,
    /// The latest value of each strong key that a client has seen.
    chosen: BTreeMap<KeyNumber, Chosen>,
    /// The latest time by which any node has served a request since the current query began.
    latest_ms: u64,
}

#[derive(Clone, Debug)]
struct Index {
    definition: Arc<Definition>,
    /// Its position in [`SHAPES`].
    shape: usize,
    /// Whether it is in the cluster settings. Each node notices a change at its own time.
    is_wanted: bool,
}

impl Indexing {
    pub(super) fn note_time(&mut self, wall_ms: u64) {
        self.latest_ms = self.latest_ms.max(wall_ms);
    }

    fn wanted(&self) -> impl Iterator<Item = &Index> {
        self.all.iter().filter(|index| index.is_wanted)
    }

    fn entries_of(&self, value: &Bytes, index: &Index) -> Tuples {
        self.documents.get(value).map_or(0, |entries| entries[index.shape])
    }
}

impl Index {
    fn shape(&self) -> &'static Shape {
        &SHAPES[self.shape]
    }
}

impl World {
    pub(super) fn start_indexing(&mut self) {
        let Some(plan) = self.plan.indexes else { return };
        let buckets: &[&str] = if self.plan.is_strong { &[BUCKET_STRONG] } else { &["default", BUCKET_LWW] };
        let has_groups = self.plan.extended.is_some_and(|extended| extended.items > 0);
        for bucket in buckets {
            for shape in (0..SHAPES.len()).filter(|shape| has_groups || !SHAPES[*shape].is_grouped) {
                let is_wanted = plan.change_every_ms.is_none() || self.random.chance(500);
                let definition = Arc::new(SHAPES[shape].definition(bucket));
                self.indexing.all.push(Index { definition, shape, is_wanted });
            }
        }
        let client = QueryClient::new(Rc::clone(&self.lent));
        self.tasks.spawn(None, Box::pin(async move { client.run(plan).await }));
    }

    pub(super) fn start_index_tasks(&mut self, node: usize) {
        let Some(plan) = self.plan.indexes else { return };
        self.spawn(node, async move |host| Owner::new(host).run_jobs(plan).await);
        if self.plan.is_strong {
            self.spawn(node, async |host| control::indexes::run(&Owner::new(host)).await);
        }
    }

    /// In a run with indexes, wraps the value of a put in a document with random fields.
    pub(super) fn with_document(&mut self, mut action: Action) -> Action {
        if let Action::Put { value, .. } | Action::PutIfAbsent { value, .. } = &mut action {
            *value = self.document(value.clone());
        }
        action
    }

    pub(super) fn document(&mut self, value: Bytes) -> Bytes {
        if self.plan.indexes.is_none() || self.random.chance(OTHER_VALUES) {
            return value;
        }
        let document = Document::draw(&mut self.random);
        let value = document.encode(&value);
        self.indexing.documents.insert(value.clone(), SHAPES.map(|shape| document.tuples(&shape)));
        value
    }

    /// Adds or drops a random index.
    fn change_index(&mut self) {
        let at = self.random.index(self.indexing.all.len());
        let Index { definition, is_wanted, .. } = &mut self.indexing.all[at];
        *is_wanted = !*is_wanted;
        let verb = if *is_wanted { "adds" } else { "drops" };
        self.trace.line(self.now_us, || format!("an operator {verb} index {}/{}", definition.bucket, definition.name));
    }
}

impl Simulation {
    /// Requires that the indexes of a converged cluster become ready and exact, and that each answers a query.
    pub(super) fn judge_indexes(&mut self) {
        if self.plan.indexes.is_none()
            || self.violation().is_some()
            || Exemption::LostMajority.excuses(self.has_lost_majority())
        {
            return;
        }
        // A crash loses the queue of leftovers, and only a scrub finds all of them again.
        self.nodes.iter_mut().filter_map(|node| node.process.as_mut()).for_each(|it| it.indexes.request_scrub());
        let until_us = self.now_us + SETTLE_MS * 1_000;
        while let Some(flaw) = (0..self.plan.nodes).find_map(|node| self.index_flaw(node)) {
            if self.now_us > until_us || self.violation().is_some() {
                return self.oracle.broken(Invariant::I42, || format!("{SETTLE_MS} ms after convergence, {flaw}"));
            }
            self.run_for(1_000);
        }
        let client = QueryClient::new(Rc::clone(&self.lent));
        let queries = self.tasks.spawn_joinable(None, async move { client.query_every_index().await });
        self.wait_for(queries);
        // A strong read may write.
        self.converge_again();
    }

    fn index_flaw(&mut self, node: usize) -> Option<String> {
        if !self.is_member(node) || self.oracle.is_force_removed(node) {
            return None;
        }
        let flaw = self.spawn(node, async |host| Owner::new(host).flaw());
        self.wait_for(flaw).flatten().map(|flaw| format!("n{node} {flaw}"))
    }
}
