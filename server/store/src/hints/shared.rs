//! The state that the hint store's writer thread shares with its readers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicU64},
};

use dynamo::{
    hint::{HintBounds, HintOperation, HintUsage},
    ident::{NodeId, StoreKey},
    reap::Notes,
};
use parking_lot::{Mutex, RwLock};

use super::environment::{HintTables, NAME, OpenHints};
use crate::{
    disk::health::SharedHealth,
    group_commit::{completion::CompletionQueue, queue::Queue},
    recent_writes::RecentWrites,
    wal::shared_tables::{SharedTables, has_failed},
};

pub(super) struct SharedHints {
    pub(super) tables: Arc<SharedTables<HintTables>>,
    pub(super) queue: Queue<HintOperation>,
    pub(super) health: SharedHealth,
    pub(super) bounds: HintBounds,
    pub(super) gauges: Gauges,
    /// Receives the results of this module's own operations, which are ignored.
    pub(super) ignored_completions: Arc<CompletionQueue>,
    pub(super) recent: Arc<RecentWrites>,
    /// The keys of the operations submitted during an audit (the cluster-wide check before tombstones are purged).
    pub(super) noted: Mutex<Option<Notes>>,
    committed: RwLock<CommittedState>,
}

/// An in-memory summary of the committed hints. The writer updates it before it acknowledges a commit, so the target of
/// an acknowledged hint is always listed here.
struct CommittedState {
    backlog: Vec<(NodeId, HintUsage)>,
    /// The keys that have a quarantined (corrupt) hint.
    aside: BTreeSet<StoreKey>,
    /// Number of quarantined hints.
    aside_count: u64,
}

#[derive(Debug, Default)]
pub(super) struct Gauges {
    pub(super) kept: AtomicU64,
    /// Number of refused hints by target node. It shows operators whether a node that is down will lack writes when it
    /// returns.
    pub(super) refused: Mutex<BTreeMap<NodeId, u64>>,
    pub(super) delivered: AtomicU64,
    pub(super) commits: AtomicU64,
    pub(super) commit_us: AtomicU64,
    /// Percentage of the file in use before the last group commit.
    pub(super) used_percent: AtomicU64,
}

impl SharedHints {
    pub(super) fn new(opened: OpenHints, bounds: HintBounds, recent: Arc<RecentWrites>) -> Self {
        let OpenHints { tables, health, backlog, aside } = opened;
        let aside_count = aside.len() as u64;
        let aside = aside.into_iter().map(|key| key.store_key).collect();
        Self {
            tables: Arc::new(tables),
            queue: Queue::default(),
            health,
            bounds,
            gauges: Gauges::default(),
            ignored_completions: CompletionQueue::new(),
            recent,
            noted: Mutex::default(),
            committed: RwLock::new(CommittedState { backlog, aside, aside_count }),
        }
    }

    /// The number of refused hints of each owner that has any.
    pub(super) fn refused(&self) -> BTreeMap<NodeId, u64> {
        self.gauges.refused.lock().clone()
    }

    pub(super) fn note_refused(&self, target: NodeId) {
        *self.gauges.refused.lock().entry(target).or_insert(0) += 1;
    }

    /// The hints of each owner.
    pub(super) fn backlog(&self) -> Vec<(NodeId, HintUsage)> {
        self.committed.read().backlog.clone()
    }

    /// Whether a hint of the key was set aside.
    pub(super) fn is_aside(&self, store_key: &StoreKey) -> bool {
        self.committed.read().aside.contains(store_key)
    }

    pub(super) fn aside_count(&self) -> u64 {
        self.committed.read().aside_count
    }

    /// Shows readers the hints that are about to be set aside. This happens before the commit, so that a reader finds a
    /// hint either among the hints or here. If the commit fails, the hints still can't be verified.
    pub(super) fn publish_set_aside(&self, aside: &[StoreKey]) {
        if !aside.is_empty() {
            self.committed.write().aside.extend(aside);
        }
    }

    /// Shows readers what a commit has changed: the hints of each owner, and the number that were set aside.
    pub(super) fn publish(&self, backlog: Vec<(NodeId, HintUsage)>, aside: &[StoreKey]) {
        let mut committed = self.committed.write();
        committed.backlog = backlog;
        committed.aside_count += aside.len() as u64;
    }

    /// Records damage, and returns its description.
    pub(super) fn damaged(&self, what: impl Into<String>) -> String {
        let what = what.into();
        // For a moment after a failed commit LMDB refuses readers. That is no damage.
        if !has_failed(&self.tables.for_reading().env) {
            self.health.damaged(NAME, &*what);
        }
        what
    }
}
