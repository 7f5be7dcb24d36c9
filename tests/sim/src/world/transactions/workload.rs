//! Draws the operations of clients in a run with transactions: commits of a few keys, and gets and writes of single ones.
//!
//! A number counts whole [`UNIT`]s, which bounds limit, plus a random remainder from each write, which makes it unique.

use bytes::Bytes;
use dynamo::{
    ident::OpId,
    operation::{
        Action, Basis, Consistency, Increment, Operation, Outcome, Part, PartWrite, Precondition, Transaction,
    },
    transaction::RecordKey,
};

use crate::{
    oracle::{KeyNumber, strong::encode, transactions::Told},
    world::World,
};

const UNIT: i64 = 1_000_000_000_000_000;

/// The remainders of a whole run add up to less than a unit.
const REMAINDER_END: u64 = 100_000_000_000;

/// Bounds keep a number between zero and so many units, which is few, so that they often decide.
const UNITS_MAX: i64 = 5;

const PARTS_MAX: u64 = 3;

/// Each write in doubt multiplies the orders that the oracle has to try. Beyond so many on a key, clients commit instead.
const OPEN_WRITES_MAX: usize = 4;

/// What the clients know. They share it, so one may repeat the commit of another.
#[derive(Debug)]
pub(super) struct Workload {
    /// The context of each key's last get, if that found a value.
    contexts: Vec<Option<Bytes>>,
    /// The latest commit with an idempotency key, whatever became of it.
    latest: Option<Operation>,
    /// The commits with idempotency keys that have reported no outcome.
    undecided: Vec<Operation>,
}

impl Workload {
    pub(super) fn new(keys: usize) -> Self {
        Self { contexts: vec![None; keys], latest: None, undecided: Vec::new() }
    }
}

impl World {
    /// The caller gives it an ID.
    pub(in crate::world) fn draw_transactional(&mut self) -> Operation {
        let key = self.random.index(self.plan.keys);
        let (commits, is_get) = (self.random.chance(self.transaction_plan().commits), self.random.chance(500));
        if commits || !is_get && self.history().open_writes(key) >= OPEN_WRITES_MAX {
            return self.draw_repeat().unwrap_or_else(|| self.draw_commit());
        }
        let (op_id, seen_clock) = (OpId::NONE, 0);
        let action = match if is_get { PartWrite::Nothing } else { self.draw_write() } {
            PartWrite::Nothing => Action::Get { without_values: false },
            PartWrite::Put { value, ttl_ms } => Action::put(value, Basis::Local, ttl_ms),
            PartWrite::Delete => Action::Delete { basis: Basis::Local, op_id, seen_clock },
            PartWrite::Increment { by, ttl_ms, .. } => {
                Action::Increment { increment: Increment { by, ..Increment::default() }, op_id, seen_clock, ttl_ms }
            }
        };
        Operation { address: self.oracle.address(key).clone(), consistency: Consistency::default(), action }
    }

    pub(super) fn learn_from(&mut self, operation: &Operation, told: Told<'_>) {
        let mut workload = self.transactions.workload.borrow_mut();
        match (&operation.action, told) {
            (Action::Get { .. }, Told::Done(outcome)) => {
                let context = if let Outcome::Found { context, .. } = outcome { Some(context.clone()) } else { None };
                workload.contexts[self.oracle.number(&operation.address.store_key)] = context;
            }
            (Action::Commit { transaction, .. }, Told::Denied | Told::Unknown) if transaction.has_idempotency_key => {
                workload.undecided.push(operation.clone());
            }
            _ => {}
        }
    }

    fn draw_repeat(&mut self) -> Option<Operation> {
        let mut workload = self.transactions.workload.borrow_mut();
        let repeat = match self.random.below(10) {
            0..4 => workload.undecided.pop(),
            4 => workload.latest.clone(),
            _ => None,
        };
        // The key of a commit that only checks is kept for a minute, which wrong clocks can end at once.
        let repeat = repeat.filter(|commit| !(self.plan.has_wrong_clocks() && only_checks(commit)));
        self.figures.sometimes.transaction_repeats += u64::from(repeat.is_some());
        repeat
    }

    fn draw_commit(&mut self) -> Operation {
        let mut keys: Vec<KeyNumber> = (0..self.plan.keys).collect();
        let mut parts = Vec::new();
        for _ in 0..self.random.between(1, PARTS_MAX).min(keys.len() as u64) {
            let key = keys.swap_remove(self.random.index(keys.len()));
            parts.push(self.draw_part(key));
        }
        let has_idempotency_key = self.random.chance(self.transaction_plan().idempotent);
        let record: RecordKey = (u128::from(self.random.draw()) << 64 | u128::from(self.random.draw())).to_le_bytes();
        let is_each_quorum = self.plan.regions.as_ref().is_some_and(|it| self.random.chance(it.each_quorum));
        let consistency = if is_each_quorum { Consistency::EACH_QUORUM } else { Consistency::default() };
        let commit = Transaction { parts, has_idempotency_key }.into_operation(record, consistency);
        if has_idempotency_key {
            self.transactions.workload.borrow_mut().latest = Some(commit.clone());
        }
        commit
    }

    fn draw_part(&mut self, key: KeyNumber) -> Part {
        let write = self.draw_write();
        let is_conditional = match write {
            PartWrite::Nothing => true,
            PartWrite::Put { .. } | PartWrite::Delete => self.random.chance(300),
            PartWrite::Increment { .. } => false,
        };
        let precondition = match &self.transactions.workload.borrow().contexts[key] {
            _ if !is_conditional => Precondition::None,
            Some(context) if self.random.chance(900) => Precondition::Context(context.clone()),
            _ => Precondition::Absent,
        };
        Part { address: self.oracle.address(key).clone(), precondition, write }
    }

    fn draw_write(&mut self) -> PartWrite {
        let mut plan = self.transaction_plan();
        // A document can't be incremented.
        if self.plan.indexes.is_some() {
            plan.actions[3] = 0;
        }
        let ttl_ms = if self.random.chance(self.plan.expiring) { self.random.between(1, plan.ttl_ms_max) } else { 0 };
        let remainder = 1 + self.random.below(REMAINDER_END) as i64;
        match self.weighted(&plan.actions) {
            0 => PartWrite::Nothing,
            1 => {
                let number = self.random.below(UNITS_MAX as u64) as i64 * UNIT + remainder;
                PartWrite::Put { value: self.document(encode(number, ttl_ms)), ttl_ms }
            }
            2 => PartWrite::Delete,
            _ => {
                let by = *self.random.pick(&[-2, -1, -1, 1, 1, 2]) * UNIT + remainder;
                let minimum = if self.random.chance(700) { 0 } else { i64::MIN };
                let maximum = if self.random.chance(700) { UNITS_MAX * UNIT } else { i64::MAX };
                PartWrite::Increment { by, minimum, maximum, ttl_ms }
            }
        }
    }
}

fn only_checks(commit: &Operation) -> bool {
    let Action::Commit { transaction, .. } = &commit.action else { return false };
    transaction.parts.iter().all(|part| part.write == PartWrite::Nothing)
}
