//! Transactions in the simulated cluster: the hooks that pass calls to the [oracle](crate::oracle::transactions), and the
//! final checks. Nodes run the product's coordinator, sweep and list of backups.
//!
//! The keys of the reserved bucket are not among the run's keys, so no other oracle sees them.

mod backups;
mod host;
mod workload;

use std::{
    cell::{RefCell, RefMut},
    collections::BTreeSet,
    rc::Rc,
};

use dynamo::{
    codec::Codec,
    ident::StoreKey,
    operation::{Action, Address, Operation, Outcome, Reply},
    record,
    transaction::{RecordKey, Status},
};
use quorate::Error;

use self::{host::TransactionHost, workload::Workload};
use super::{World, network::flipped, ring::number};
use crate::{
    exemption::Exemption,
    invariant::Invariant,
    oracle::{
        strong::ClockError,
        transactions::{Told, TransactionHistory},
    },
    plan::{Fault, TransactionPlan},
};

/// All rings of a run share it.
#[derive(Clone, Debug)]
pub(super) struct Transactions {
    history: Rc<RefCell<TransactionHistory>>,
    workload: Rc<RefCell<Workload>>,
}

impl Transactions {
    pub(super) fn new(keys: Vec<Address>) -> Self {
        let workload = Rc::new(RefCell::new(Workload::new(keys.len())));
        Self { history: Rc::new(RefCell::new(TransactionHistory::new(keys))), workload }
    }
}

impl World {
    pub(super) fn has_transactions(&self) -> bool {
        self.plan.transactions.is_some()
    }

    pub(super) fn start_transaction_tasks(&mut self, node: usize) {
        let Some(plan) = self.plan.transactions else { return };
        self.spawn(node, async |host| control::transactions::sweep(&TransactionHost(host)).await);
        if let Some(every_ms) = plan.backup_every_ms {
            self.spawn(node, async move |host| TransactionHost(host).back_up_every(every_ms).await);
        }
    }

    /// Returns the number of the call.
    pub(super) fn begin_transactional(&mut self, operation: &Operation) -> usize {
        self.history().begin(operation, self.now_us)
    }

    pub(super) fn end_transactional(&mut self, call: usize, operation: &Operation, told: Told<'_>) {
        let verdict = self.history().end(call, told, self.now_us);
        self.judge_outcome(verdict);
        self.learn_from(operation, told);
        if let (Action::Get { .. }, Told::Done(Outcome::Found { siblings, .. })) = (&operation.action, told)
            && !self.is_region()
        {
            self.note_read_for_watches(operation.address.store_key, siblings[0].clock);
        }
        if operation.action.is_transactional() {
            self.figures.sometimes.transaction_commits += u64::from(matches!(told, Told::Done(_)));
            self.figures.sometimes.transaction_conflicts += u64::from(matches!(told, Told::Conflict(_)));
            self.figures.sometimes.transaction_doubts += u64::from(matches!(told, Told::Unknown));
        }
    }

    pub(super) fn judge_transactions(&mut self, error: ClockError) {
        if self.has_transactions() && self.violation().is_none() {
            let verdict = self.history().judge(error);
            verdict.unwrap_or_else(|(invariant, what)| self.oracle.broken(invariant, || what));
        }
    }

    /// Describes work of transactions that remains. An intent of an aborted attempt may stay until its key is used.
    pub(super) fn unfinished_transactions(&self) -> Option<String> {
        if !self.has_transactions() || Exemption::LostMajority.excuses(self.has_lost_majority()) {
            return None;
        }
        if Rc::strong_count(&self.backups) > 1 {
            return Some("a backup never ends".to_owned());
        }
        let stored: BTreeSet<&StoreKey> = self.nodes.iter().flat_map(|node| node.disk.records.keys()).collect();
        stored.into_iter().find_map(|store_key| self.unfinished_at(store_key))
    }

    /// Destroys a node's copy of a key in the reserved bucket, if its other owners will stay and can replace it.
    pub(super) fn rot_reserved(&mut self, node: usize) -> bool {
        let loses_nodes = self.plan.faults.on().any(|fault| matches!(fault, Fault::Wipe | Fault::Restore));
        let stored = self.nodes[node].disk.records.keys().copied();
        let reserved: Vec<StoreKey> = stored.filter(|key| self.oracle.find(key).is_none()).collect();
        if reserved.is_empty() || loses_nodes || self.plan.changes_ring() || self.plan.replicas < 3 {
            return false;
        }
        // The records that may still have intents matter most.
        let unfinished = reserved.iter().find(|key| self.unfinished_at(key).is_some()).copied();
        let key = unfinished.unwrap_or_else(|| *self.random.pick(&reserved));
        if self.nodes.iter().filter_map(|it| it.disk.records.get(&key)).any(|it| record::verify(&key, it).is_err()) {
            return false;
        }
        let damaged = flipped(&self.nodes[node].disk.records[&key], self.random.draw());
        self.nodes[node].disk.records.insert(key, damaged);
        true
    }

    fn unfinished_at(&self, store_key: &StoreKey) -> Option<String> {
        let layout = self.newest();
        let owners = layout.owners(layout.partition(&store_key.id())).filter_map(|it| layout.member(it));
        let left =
            owners.map(|it| number(it.id)).filter(|it| !self.nodes[*it].is_out && !self.oracle.is_force_removed(*it));
        let copies: Vec<_> = left.map(|owner| self.nodes[owner].disk.records.get(store_key)).collect();
        let digests: BTreeSet<_> = copies.iter().map(|it| it.map(|it| record::verify(store_key, it).ok())).collect();
        if digests.len() > 1 {
            return Some(format!("the owners of {store_key:?} differ"));
        }
        let record::Record { key, object, .. } = record::decode(store_key, copies.first().copied()??).ok()?;
        if let Some(saved) = object.pending().and_then(|pending| pending.saved.first()) {
            return Some(format!("{key:?} keeps {saved:?}"));
        }
        let value = object.versions.first()?.content.bytes().filter(|_| key.len() == size_of::<RecordKey>())?;
        let status = Status::decode(value).ok().filter(|status| !status.is_finished())?;
        Some(format!("the record {key:x} stays unfinished: {status:?}"))
    }

    fn judge_outcome(&mut self, verdict: Result<(), String>) {
        verdict.unwrap_or_else(|what| self.oracle.broken(Invariant::I43, || what));
    }

    fn history(&self) -> RefMut<'_, TransactionHistory> {
        self.transactions.history.borrow_mut()
    }

    fn transaction_plan(&self) -> TransactionPlan {
        self.plan.transactions.expect("only such runs have commits")
    }
}

/// What the client's engine has told an application.
pub(super) fn told_by_engine(result: &Result<Reply, Error>) -> Told<'_> {
    match result {
        Ok(reply) => told_by_node(&reply.outcome),
        Err(error) => told_by_error(error.failed_action(), error.maybe_applied()),
    }
}

pub(super) fn told_by_node(outcome: &Outcome) -> Told<'_> {
    match outcome {
        Outcome::Failed(failure) => told_by_error(failure.failed_part(), failure.maybe_applied),
        _ => Told::Done(outcome),
    }
}

fn told_by_error(failed: Option<usize>, maybe_applied: bool) -> Told<'static> {
    failed.map_or(if maybe_applied { Told::Unknown } else { Told::Denied }, Told::Conflict)
}
