//! Simulates a node's hint storage for hinted handoff. It runs the real hint table, in transactions separate from those
//! of records.

use dynamo::{
    coordinator::Input,
    hint::{HintKey, HintOperation},
    ident::NodeId,
    operation::{ErrorCode, Failure},
    replica::ReplicaReply,
    watch::log::LoggedWrite,
};

use super::{
    World,
    hint_store::HintStore,
    node::Process,
    queue::Event,
    regions::Notice,
    ring::{identity, number},
    store::Origin,
};
use crate::{exemption::Exemption, invariant::Invariant, oracle::Minter, plan::Fault};

/// A transaction of hints whose commit has not returned.
#[derive(Debug)]
pub(super) struct HintCommit {
    hint_store: HintStore,
    logged: Vec<LoggedWrite>,
    outcomes: Vec<(Origin, ReplicaReply)>,
}

impl Process {
    /// Returns the number of submitted hint operations that have completed.
    pub(super) fn hints_ended(&self) -> u64 {
        let keeping = self.keeping.as_ref().map_or(0, |keeping| keeping.outcomes.len());
        self.hints_submitted - (self.hint_queue.len() + keeping) as u64
    }
}

impl World {
    pub(super) fn submit_hint(&mut self, node: usize, origin: Origin, operation: HintOperation) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        process.audits.noted.iter_mut().for_each(|notes| notes.add_key(operation.store_key()));
        process.hints_submitted += 1;
        process.hint_queue.push_back((origin, operation));
        self.arm_hint_writer(node);
    }

    fn arm_hint_writer(&mut self, node: usize) {
        let wait_us = self.random.around(60);
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        if process.is_hint_write_due || process.keeping.is_some() || process.hint_queue.is_empty() {
            return;
        }
        process.is_hint_write_due = true;
        let incarnation = process.incarnation;
        self.queue.push(self.now_us + wait_us, Event::WriteHints { node, incarnation });
    }

    pub(super) fn write_hints(&mut self, node: usize) {
        let aborts = self.nodes[node].is_full || self.draw_fault(Fault::CommitFailure);
        let shows = self.random.chance(850);
        let mut hint_store = self.nodes[node].hint_store.clone();
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        process.is_hint_write_due = false;
        if process.keeping.is_some() || process.hint_queue.is_empty() {
            return;
        }
        let incarnation = process.incarnation;
        let group: Vec<(Origin, HintOperation)> = process.hint_queue.drain(..).collect();
        let mut batch = process.hint_table.begin();
        let (mut shown, mut origins, mut operations) = (Vec::new(), Vec::new(), Vec::new());
        for (origin, operation) in group {
            let before = hint_store.clone();
            let Ok(minted) = batch.apply(&mut hint_store, operation.clone());
            let minted = minted.cloned();
            if let (Some(minted), Origin::Here(Some(call)), true) = (&minted, &origin, shows) {
                shown.push((*call, minted.clone()));
            }
            self.figures.sometimes.minted_by_fallback += u64::from(minted.is_some());
            if self.plan.regions.is_none() {
                judge(&mut self.oracle, node, &operation, minted.as_ref(), &before, &hint_store);
            } else if let Some(minted) = minted {
                let key = self.oracle.number(operation.store_key());
                self.region.notices.push_back((node, Notice::Minted(key, minted.record)));
            }
            origins.push(origin);
            operations.push(operation);
        }
        if aborts {
            drop(batch);
            let maybe_applied = !shown.is_empty();
            let failure = Failure { maybe_applied, ..Failure::new(ErrorCode::StorageFull, "no room for hints") };
            for (call, minted) in shown {
                self.drive(node, Input::Minted { call, minted });
            }
            for origin in origins {
                self.ended(node, origin, ReplicaReply::Failed(failure.clone()));
            }
        } else {
            let Ok(staged) = batch.stage(&mut hint_store);
            let outcomes: Vec<_> = origins.into_iter().zip(staged.committed()).collect();
            let results = operations.iter().zip(&outcomes);
            let logged =
                results.filter_map(|(operation, (_, outcome))| LoggedWrite::of_hint(operation, outcome)).collect();
            process.keeping = Some(HintCommit { hint_store, logged, outcomes });
            let took_us = 300 + self.random.around(1_500) + 1_000 * self.nodes[node].slow_ms;
            self.queue.push(self.now_us + took_us, Event::CommitHints { node, incarnation });
            for (call, minted) in shown {
                self.drive(node, Input::Minted { call, minted });
            }
        }
        self.arm_hint_writer(node);
    }

    pub(super) fn commit_hints(&mut self, node: usize) {
        let Some(HintCommit { hint_store, logged, outcomes }) =
            self.nodes[node].process.as_mut().and_then(|process| process.keeping.take())
        else {
            return;
        };
        self.commit_hint_store(node, hint_store);
        self.log_writes(node, logged);
        for (origin, outcome) in outcomes {
            let is_overflow =
                matches!(&outcome, ReplicaReply::Failed(failure) if failure.code == ErrorCode::StorageFull);
            self.figures.sometimes.hints_overflowed += u64::from(is_overflow);
            self.ended(node, origin, outcome);
        }
        self.arm_hint_writer(node);
    }

    /// A crash while a commit of hints was in progress: it may have reached the disk.
    pub(super) fn crash_hints(&mut self, node: usize, keeping: Option<HintCommit>) {
        if let Some(HintCommit { hint_store, .. }) = keeping.filter(|_| self.random.chance(500)) {
            self.commit_hint_store(node, hint_store);
        }
    }

    /// A committed transaction replaces the durable state.
    fn commit_hint_store(&mut self, node: usize, hint_store: HintStore) {
        let before = std::mem::replace(&mut self.nodes[node].hint_store, hint_store);
        let after = &self.nodes[node].hint_store;
        for (name, hint) in &after.hints {
            if before.hints.get(name) != Some(hint) {
                let key = self.oracle.number(&name.store_key);
                if self.nodes[node].is_hint_damaged(name) {
                    self.oracle.broken(Invariant::I10, || format!("n{node} stores an unreadable hint of key {key}"));
                }
                self.oracle.hinted(node, key, hint);
                if self.is_trusted(node) {
                    self.oracle.check_buried(node, key, hint);
                }
                self.figures.sometimes.hints_kept += 1;
            }
        }
        let gone: Vec<(HintKey, bytes::Bytes)> = before
            .hints
            .into_iter()
            .filter(|(name, _)| !after.hints.contains_key(name) && !after.aside.contains_key(name))
            .collect();
        for (name, hint) in gone {
            let key = self.oracle.number(&name.store_key);
            self.figures.sometimes.hints_delivered += 1;
            let target = self.index_of(name.target);
            // A node discards what it is locked out of. The owners must still have every acknowledged write at the end.
            let is_given_up = self.locked_out.contains(&node)
                && self.nodes[node].tables.departures().locks_out_key(identity(node), &name.store_key);
            if !Exemption::ForcedRemoval.excuses(is_given_up) {
                self.oracle.dropped(key, &hint, target, node, self.nodes[node].ring.epoch());
            }
            self.part(key, self.nodes[node].ring.epoch());
        }
    }

    pub(super) fn index_of(&self, node: NodeId) -> usize {
        number(node)
    }

    /// The hints of a node for a key; damaged ones must be reported as such.
    pub(super) fn read_hints(&mut self, node: usize, operation: &dynamo::replica::ReplicaRequest) -> ReplicaReply {
        let hint_store = &self.nodes[node].hint_store;
        let result = hint_store.read(operation);
        let of_key = |name: &HintKey| name.store_key == operation.store_key;
        let damaged = hint_store.aside.keys().any(of_key)
            || hint_store.hints.keys().any(|name| of_key(name) && self.nodes[node].is_hint_damaged(name));
        if damaged && matches!(result, ReplicaReply::Record(_) | ReplicaReply::Absent) {
            self.oracle.broken(Invariant::I10, || format!("n{node} can't read a hint, and answers {result:?}"));
        }
        result
    }
}

/// Checks the changes to the hint table.
fn judge(
    oracle: &mut crate::oracle::Oracle,
    node: usize,
    operation: &HintOperation,
    minted: Option<&dynamo::replica::Minted>,
    before: &HintStore,
    after: &HintStore,
) {
    let key = oracle.number(operation.store_key());
    let name = |target: NodeId, view: &dynamo::layout::View| HintKey::new(target, view, *operation.store_key());
    match operation {
        HintOperation::Keep { target, view, record, .. } => {
            let Some(name) = name(*target, view) else { return };
            if before.hints.get(&name) != after.hints.get(&name) && after.hints.contains_key(&name) {
                oracle.merged(key, before.hints.get(&name), record, after.hints.get(&name));
            }
        }
        HintOperation::Mint { target, view, write, .. } => {
            let hints = before.hints.iter().filter(|(name, _)| name.store_key == *operation.store_key());
            let all: Vec<bytes::Bytes> = hints.map(|(_, hint)| hint.clone()).collect();
            let stored = name(*target, view).and_then(|name| after.hints.get(&name)).filter(|hint| !all.contains(hint));
            if let Some(minted) = minted.cloned().or_else(|| oracle.withheld(key, stored?)) {
                oracle.minted(key, Minter { node, is_fallback: true }, write, &all, &minted);
            }
        }
        HintOperation::Drop { .. } => {}
    }
}

#[cfg(test)]
mod tests {
    use super::{HintKey, HintStore, Invariant, World, identity};
    use crate::plan::Plan;

    #[test]
    fn only_a_fault_may_make_a_hint_unreadable() {
        let mut world = World::new(Plan::quiet((3, 3), 2, 1), false);
        let name = HintKey { store_key: world.oracle.address(0).store_key, ..HintKey::first_of(identity(2)) };
        let mut damaged = HintStore::default();
        damaged.hints.insert(name, "damaged".into());
        world.nodes[0].hint_store = damaged.clone();
        world.commit_hint_store(0, damaged.clone());
        assert!(world.violation().is_none());
        world.commit_hint_store(1, damaged);
        assert_eq!(world.violation().map(|it| it.invariant), Some(Invariant::I10));
    }
}
