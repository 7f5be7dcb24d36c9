//! Checks that transactions and strong operations are strictly serializable, and that backups hold whole transactions.
//! This file records what clients were told, and [`search`] looks for an order in which the [`model`] gives those results.
//!
//! It takes two facts from the records of transactions instead of guessing them: whether a commit in doubt has happened,
//! and which backups exclude it. If a record is wrong about either, no order fits.
//!
//! Every key holds a number, and no number recurs. So a number stands for its version.

mod model;
mod search;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use dynamo::{
    operation::{Action, Address, Operation, Outcome, Part, PartWrite, Precondition},
    transaction::Commit,
};

use self::model::{Change, Condition, Event, Kind, Model, Write};
use super::{
    KeyNumber,
    strong::{ClockError, parse},
};
use crate::{exemption::Exemption, invariant::Invariant};

/// Both the writer's and the reader's time are rounded to milliseconds.
const ROUNDING_MS: u64 = 2;

#[derive(Debug)]
pub struct TransactionHistory {
    keys: Vec<Address>,
    moments: u64,
    calls: Vec<Call>,
    /// By the key of their record.
    transactions: BTreeMap<Bytes, Transaction>,
    /// The number that each context was returned with.
    contexts: HashMap<Bytes, i64>,
    /// The events of the backups that have succeeded.
    backups: Vec<Event>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    serial: u64,
    /// The true time since the start of the run.
    ms: u64,
}

/// What a client was told.
#[derive(Clone, Copy, Debug)]
pub enum Told<'o> {
    Done(&'o Outcome),
    /// The condition of the commit's action with this index was false.
    Conflict(usize),
    /// An error without `maybe_applied`.
    Denied,
    Unknown,
}

/// A backup's read of one key.
#[derive(Debug)]
pub struct Export {
    pub key: KeyNumber,
    pub began: Moment,
    pub ended: Moment,
    pub outcome: Outcome,
}

#[derive(Debug)]
struct Call {
    subject: Subject,
    began: Moment,
    /// [`Moment::NEVER`] unless it has succeeded.
    ended: Moment,
    is_denied: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Subject {
    Single(Change),
    /// With the key of its record. Several calls may commit the same transaction.
    Commit(Bytes),
}

#[derive(Debug)]
struct Transaction {
    changes: Vec<Change>,
    /// The index of the false condition, or `None` for a commit; and when that was first known.
    outcome: Option<(Option<usize>, Moment)>,
    /// The attempt that has committed, and the backups that exclude it.
    attempt: Option<(u64, Vec<u64>)>,
}

type Verdict = Result<(), String>;

impl TransactionHistory {
    pub fn new(keys: Vec<Address>) -> Self {
        let (calls, transactions, contexts, backups) = Default::default();
        Self { keys, moments: 0, calls, transactions, contexts, backups }
    }

    pub fn moment(&mut self, now_us: u64) -> Moment {
        self.moments += 1;
        Moment { serial: self.moments, ms: now_us / 1_000 }
    }

    /// Returns the number of the call.
    pub fn begin(&mut self, Operation { address, action, .. }: &Operation, now_us: u64) -> usize {
        let single = |write| Subject::Single(Change { key: self.key(address), condition: Condition::None, write });
        let subject = match *action {
            Action::Get { .. } => single(Write::Nothing),
            Action::Put { ref value, ttl_ms, .. } => single(Write::Put { number: number(value), ttl_ms }),
            Action::Delete { .. } => single(Write::Delete),
            Action::Increment { increment, ttl_ms, .. } => {
                single(Write::Add { by: increment.by, minimum: i64::MIN, maximum: i64::MAX, ttl_ms })
            }
            Action::Commit { ref transaction, .. } => {
                let changes = transaction.parts.iter().map(|part| self.change(part)).collect();
                let transaction = Transaction { changes, outcome: None, attempt: None };
                self.transactions.entry(address.key.clone()).or_insert(transaction);
                Subject::Commit(address.key.clone())
            }
            _ => unreachable!("no client of a run with transactions sends {action:?}"),
        };
        let began = self.moment(now_us);
        self.calls.push(Call { subject, began, ended: Moment::NEVER, is_denied: false });
        self.calls.len() - 1
    }

    pub fn end(&mut self, call: usize, told: Told<'_>, now_us: u64) -> Verdict {
        let (now, call) = (self.moment(now_us), &mut self.calls[call]);
        call.is_denied = matches!(told, Told::Denied);
        match (&mut call.subject, told) {
            (Subject::Commit(record), _) => {
                let record = record.clone();
                return self.report(&record, told, now_us);
            }
            (Subject::Single(change), Told::Done(outcome)) => {
                call.ended = now;
                match (&mut change.write, found(outcome)) {
                    (Write::Nothing, None) => change.condition = Condition::Absent,
                    (Write::Nothing, Some(number)) => change.condition = Condition::Is(number),
                    (Write::Add { minimum, maximum, .. }, Some(sum)) => (*minimum, *maximum) = (sum, sum),
                    _ => {}
                }
                if let (Condition::Is(number), Outcome::Found { context, .. }) = (change.condition, outcome) {
                    self.contexts.insert(context.clone(), number);
                }
            }
            (Subject::Single(_), _) => {}
        }
        Ok(())
    }

    /// Notes a reply to a commit. All that report an outcome must report the same one.
    pub fn report(&mut self, record: &Bytes, told: Told<'_>, now_us: u64) -> Verdict {
        match told {
            Told::Done(_) => self.decide(record, None, now_us),
            Told::Conflict(index) => self.decide(record, Some(index), now_us),
            Told::Denied | Told::Unknown => Ok(()),
        }
    }

    /// A step has found that an attempt is committed.
    pub fn committed(&mut self, record: &Bytes, number: u64, commit: &Commit, now_us: u64) -> Verdict {
        let transaction = self.transactions.get_mut(record).expect("a client has sent it");
        if transaction.attempt.get_or_insert_with(|| (number, commit.exclusions.backups().to_vec())).0 != number {
            return Err(format!("two attempts have committed {:?}", transaction.changes));
        }
        self.decide(record, None, now_us)
    }

    /// A backup has read every key, and was still listed after that.
    pub fn backed_up(&mut self, backup: u64, began: Moment, exports: Vec<Export>) {
        self.backups.push(Event { kind: Kind::BeginBackup(backup), began, ended: began });
        for Export { key, began, ended, outcome } in exports {
            self.backups.push(Event { kind: Kind::Export { backup, key, found: found(&outcome) }, began, ended });
        }
    }

    /// The writes of a key outside transactions that may still take effect, or may have.
    pub fn open_writes(&self, key: KeyNumber) -> usize {
        let is_open = |call: &&Call| call.ended == Moment::NEVER && !call.is_denied;
        let writes = |call: &&Call| matches!(call.subject, Subject::Single(it) if it.key == key && it.writes());
        self.calls.iter().filter(is_open).filter(writes).count()
    }

    pub fn judge(&self, error: ClockError) -> Result<(), (Invariant, String)> {
        let events = self.events().map_err(|what| (Invariant::I43, what))?;
        let search = |events: &[Event]| {
            let within = |error_ms| search::run(Model::new(self.keys.len(), 2 * error_ms + ROUNDING_MS), events);
            match within(error.allowed_ms) {
                Err(_) if error.excused_ms > 0 => {
                    within(error.allowed_ms + error.excused_ms).inspect(|()| Exemption::FastClock.fire())
                }
                verdict => verdict,
            }
        };
        search(&events).map_err(|what| (Invariant::I43, what))?;
        search(&[&events[..], &self.backups].concat()).map_err(|what| (Invariant::I44, what))
    }

    fn events(&self) -> Result<Vec<Event>, String> {
        let mut events = Vec::new();
        for &Call { ref subject, began, ended, is_denied } in &self.calls {
            if let Subject::Single(change) = *subject
                && !is_denied
                && (change.writes() || ended != Moment::NEVER)
            {
                events.push(Event { kind: Kind::Single(change), began, ended });
            }
        }
        for (record, Transaction { changes, outcome, attempt }) in &self.transactions {
            let Some((failed, ended)) = *outcome else { continue };
            let subject = Subject::Commit(record.clone());
            // A call that reports no outcome may still have stored a false condition, which changes no key.
            let cause = self.calls.iter().find(|call| call.subject == subject && (!call.is_denied || failed.is_some()));
            let Some(began) = cause.map(|call| call.began).filter(|began| *began < ended) else {
                return Err(format!("{changes:?} has committed by {} ms, after an error without effect", ended.ms));
            };
            let kind = match failed {
                Some(index) => Kind::Conflict(changes[index]),
                None => {
                    let exclusions = attempt.as_ref().map(|(_, backups)| backups.clone()).unwrap_or_default();
                    Kind::Commit { changes: changes.clone(), exclusions }
                }
            };
            events.push(Event { kind, began, ended });
        }
        Ok(events)
    }

    fn decide(&mut self, record: &Bytes, failed: Option<usize>, now_us: u64) -> Verdict {
        let now = self.moment(now_us);
        let Transaction { changes, outcome, .. } = self.transactions.get_mut(record).expect("a client has sent it");
        match *outcome.get_or_insert((failed, now)) {
            (first, _) if first == failed => Ok(()),
            (first, at) => {
                Err(format!("{changes:?} had the false condition {first:?} at {} ms, now {failed:?}", at.ms))
            }
        }
    }

    fn key(&self, address: &Address) -> KeyNumber {
        self.keys.iter().position(|key| key == address).expect("clients use only the run's keys")
    }

    fn change(&self, Part { address, precondition, write }: &Part) -> Change {
        let condition = match precondition {
            Precondition::None => Condition::None,
            Precondition::Absent => Condition::Absent,
            Precondition::Context(context) => Condition::Is(self.contexts[context]),
        };
        let write = match *write {
            PartWrite::Nothing => Write::Nothing,
            PartWrite::Put { ref value, ttl_ms } => Write::Put { number: number(value), ttl_ms },
            PartWrite::Delete => Write::Delete,
            PartWrite::Increment { by, minimum, maximum, ttl_ms } => Write::Add { by, minimum, maximum, ttl_ms },
        };
        Change { key: self.key(address), condition, write }
    }
}

impl Moment {
    const NEVER: Self = Self { serial: u64::MAX, ms: u64::MAX };
}

fn found(outcome: &Outcome) -> Option<i64> {
    let Outcome::Found { siblings, .. } = outcome else { return None };
    Some(number(&siblings[0].value))
}

fn number(value: &[u8]) -> i64 {
    parse(value).expect("every value is a number")
}
