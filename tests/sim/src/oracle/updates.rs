//! Checks counters, sets and maps. It matches each application call to the update that the client sends for it, and
//! checks every state that a replica creates or a read returns against the model in [`super::states`].
//!
//! An update is a write like any other, so the other invariants cover its acknowledgement, its durability, and the reads
//! and removals that must see it.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use dynamo::{
    crdt::{
        Kind, State, Value,
        retention::Bounds,
        update::{Change, Update},
    },
    hlc,
    ident::OpId,
    operation::{Action, Operation, Sibling},
    record,
    replica::{MintBasis, Minted, UpdateTerms, Write},
    version::{Dot, EXPIRES_EMPTIED, Object, Version},
};

use super::{
    ClientResult, Dots, Entitled, KeyNumber, MintedVersion, OpNumber, Oracle, WriteStatus, Written,
    expiries::Lifetime,
    states::{Applied, Attempt, Effects, History, States},
};
use crate::{exemption::Exemption, invariant::Invariant};

/// The maximum number of versions that an update leaves: its own, and some expired ones.
const VERSIONS_MAX: usize = 8;

/// The calls of applications. Each makes one change.
#[derive(Debug, Default)]
pub(super) struct Calls {
    calls: Vec<Call>,
    /// The calls that each update batches.
    carried: HashMap<OpNumber, Vec<usize>>,
    /// For each node, how many times it may have switched to a new writer ID.
    generations: HashMap<usize, u64>,
    /// For each write: when its client saw it succeed, and whether that is an old client, whose attempts have no time
    /// limit.
    confirmed: HashMap<OpNumber, (u64, bool)>,
}

#[derive(Debug)]
struct Call {
    client: usize,
    key: KeyNumber,
    change: Change,
    began_us: u64,
    op: Option<OpNumber>,
    result: Option<ClientResult>,
}

/// The replica that creates a version.
#[derive(Clone, Copy, Debug)]
pub struct Minter {
    pub node: usize,
    pub is_fallback: bool,
}

impl Oracle {
    /// Declares that this key holds a counter, set or map.
    pub fn declare(&mut self, key: KeyNumber, kind: Kind, bounds: Bounds) {
        self.keys[key].states = Some(States::new(kind, bounds));
    }

    pub fn kind(&self, key: KeyNumber) -> Option<Kind> {
        self.keys[key].states.as_ref().map(|states| states.kind)
    }

    /// A node has rebuilt a record or moved a partition.
    pub fn may_take_writer(&mut self, node: usize) {
        *self.calls.generations.entry(node).or_default() += 1;
    }

    /// Whether a client has asked for this change since then. Two such calls could not be distinguished in an update.
    pub fn has_called(&self, client: usize, key: KeyNumber, change: &Change, since_us: u64) -> bool {
        self.call_of(client, key, change).is_some_and(|call| self.calls.calls[call].began_us >= since_us)
    }

    /// An application makes a call; returns its number.
    pub fn called(&mut self, client: usize, key: KeyNumber, change: Change) -> usize {
        self.calls.calls.push(Call { client, key, change, began_us: self.now_us, op: None, result: None });
        self.calls.calls.len() - 1
    }

    /// A client sends an attempt of an update.
    pub fn sent(&mut self, client: usize, operation: &Operation) {
        let Action::Update { changes: value, op_id, .. } = &operation.action else { return };
        if self.by_op_id.contains_key(op_id) {
            return;
        }
        let key = self.number(&operation.address.store_key);
        let op = self.add_write(*op_id, operation, Some(value.clone()), Entitled::State);
        let changes = Update::decode(value).map(|update| update.changes).unwrap_or_default();
        self.seen.updates += 1;
        self.seen.updates_combined += u64::from(changes.len() > 1);
        let mut carried = Vec::new();
        for change in changes {
            let call = self.call_of(client, key, &change).filter(|call| !carried.contains(call));
            let Some(call) = call else {
                return self.broken(Invariant::I15, || format!("c{client} sends {change:?}, which no call asks for"));
            };
            carried.push(call);
            // A call may move on to another update only if the first was refused.
            if let Some(first) = self.calls.calls[call].op.replace(op) {
                self.deny(first);
            }
            if self.calls.calls[call].result == Some(ClientResult::Denied) {
                self.deny(op);
            }
        }
        self.calls.carried.insert(op, carried);
    }

    /// A call has ended.
    pub fn call_ended(&mut self, call: usize, result: ClientResult) {
        self.calls.calls[call].result = Some(result);
        let op = self.calls.calls[call].op;
        if result == ClientResult::Stored && !op.is_some_and(|op| self.ops[op].acknowledged) {
            let change = self.calls.calls[call].change.clone();
            return self.broken(Invariant::I15, || format!("{change:?} succeeded, but no node has acknowledged it"));
        }
        let Some(op) = op else { return };
        let has_ended = |call: &usize| self.calls.calls[*call].result.is_some();
        if result == ClientResult::Denied {
            self.deny(op);
        } else if self.ops[op].status == WriteStatus::Open && self.calls.carried[&op].iter().all(has_ended) {
            self.ops[op].status = WriteStatus::Unclear;
        }
    }

    /// A client has learned that its operation succeeded. For an update, `call` is the number of its call.
    pub fn confirmed(&mut self, action: &Action, call: usize, is_released: bool) {
        let op = match action {
            Action::Put { op_id, .. } | Action::Delete { op_id, .. } => self.by_op_id.get(op_id).copied(),
            Action::Update { .. } => self.calls.calls[call].op,
            Action::Get { .. } | Action::PutIfAbsent { .. } | Action::Increment { .. } | Action::Touch { .. } => None,
            Action::Commit { .. } | Action::Step { .. } => None,
        };
        // No write fence rejects the attempts of an earlier call that failed.
        if let Some(op) = op.filter(|op| self.ops[*op].status == WriteStatus::Open) {
            self.calls.confirmed.entry(op).or_insert((self.now_us, is_released));
        }
    }

    /// Whether a write has succeeded for a client that sends limits.
    pub(super) fn is_fenced(&self, op: OpNumber) -> bool {
        self.calls.confirmed.get(&op).is_some_and(|(_, is_released)| !is_released)
    }

    /// Whether one write had succeeded for its client when another began.
    fn precedes(&self, earlier: OpNumber, later: OpNumber) -> bool {
        self.calls.confirmed.get(&earlier).is_some_and(|(at_us, _)| *at_us < self.ops[later].began_us)
    }

    /// The writes that precede a removal, each with whether its read must find them.
    fn follows(&self, key: KeyNumber, op: OpNumber) -> BTreeMap<OpNumber, bool> {
        let truth = &self.keys[key];
        let must_meet = |earlier: OpNumber| {
            !truth.was_bereft && truth.ownership.must_meet(&self.ops[earlier].demand, &self.ops[op].demand)
        };
        truth.writes.iter().filter(|it| self.precedes(**it, op)).map(|it| (*it, must_meet(*it))).collect()
    }

    /// The attempt of `removal` that was just minted must not erase an update that began after the removal had succeeded.
    fn check_late_removal(&mut self, key: KeyNumber, removal: OpNumber) {
        let truth = &self.keys[key];
        let Some(states) = truth.states.as_ref().filter(|_| self.calls.confirmed.contains_key(&removal)) else {
            return;
        };
        let has_read = |update: OpNumber| {
            let read = truth.ownership.levels(&self.ops[update].demand);
            read.is_some_and(|read| truth.ownership.must_meet(&self.ops[removal].demand, &read))
        };
        let erased = states.erased().into_iter().filter(|update| self.precedes(removal, *update));
        if let Some(update) = erased.max_by_key(|update| has_read(*update))
            && !Exemption::ReleasedClient.excuses(!self.is_fenced(removal))
            && !Exemption::FenceNotSeen.excuses(!has_read(update) && truth.history.has_wrong_clocks)
            && !Exemption::ForcedRemoval.excuses(truth.was_bereft)
        {
            let (removal, update) = (self.text(removal), self.text(update));
            self.broken(Invariant::I15, || format!("a late attempt of {removal} erases the later {update}"));
        }
    }

    fn call_of(&self, client: usize, key: KeyNumber, change: &Change) -> Option<usize> {
        self.calls.calls.iter().rposition(|call| (call.client, call.key, &call.change) == (client, key, change))
    }

    /// The mint that has made this record, for one that its replica withholds until the commit.
    pub fn withheld(&mut self, key: KeyNumber, record: &Bytes) -> Option<Minted> {
        let object = record::decode_of(&self.keys[key].address, record).ok()?;
        // A recognized retry may change the record without a new dot.
        let version = object.versions.iter().rfind(|version| !self.dots.contains_key(&version.dot))?;
        let (record, dot, clock) = (record.clone(), Some(version.dot), version.clock);
        Some(Minted { record, dot, retried: false, clock, siblings: 0, is_sole: false, is_held: true, retained: None })
    }

    /// A plain delete counts as a removal of all states that it replaces. Returns the dot of the version that records this.
    pub(super) fn cleared(
        &mut self,
        (key, op): (KeyNumber, OpNumber),
        minter: Minter,
        write: &Write,
        before: &[Bytes],
        minted: &Minted,
    ) -> Option<usize> {
        let is_eviction = matches!(self.ops[op].entitled, Entitled::Context(_));
        self.kind(key).filter(|_| write.update.is_none() && (write.basis == MintBasis::Local || is_eviction))?;
        let mut object = write.fencing.read.as_deref().cloned().unwrap_or_default();
        before.iter().filter_map(|record| self.object(key, record)).for_each(|other| object.merge(&other));
        let after = self.object(key, &minted.record)?;
        if is_eviction {
            // It leaves the states that its read did not find.
            object.versions.retain(|version| !after.versions.contains(version));
            self.may_take_writer(minter.node);
        }
        let (number, lives) = (self.keys[key].minted.len(), self.lives(key, &object));
        let (before, effects) = (self.all_of(key, &lives), Effects::of(&[Change::Clear]));
        let (delete, follows) = (op, if is_eviction { BTreeMap::new() } else { self.follows(key, op) });
        // Each attempt of the delete removes on its own.
        let (entitled, dots, status) = (Entitled::State, Dots::default(), WriteStatus::Unclear);
        self.ops.push(Written { entitled, dots, status, acknowledged: false, ..self.ops[op].clone() });
        let (op, node, generation) = (self.ops.len() - 1, minter.node, self.generation(minter, minted.dot?));
        let attempt = Attempt { op, node, generation, effects, before, follows, ..Attempt::default() };
        self.keys[key].states.as_mut()?.add(number, attempt);
        self.check_late_removal(key, delete);
        self.keys[key].expiries.cuts.push((number, u64::MAX));

        let Version { dot, clock, expires, content, .. } =
            after.live().find(|it| !self.dots.contains_key(&it.dot))?.clone();
        self.dots.insert(dot, (key, number));
        self.ops[op].dots.insert(number);
        let (truth, value, removes) = (&mut self.keys[key], content.bytes().cloned(), Dots::default());
        truth.numbers.insert(dot, number);
        truth.minted.push(MintedVersion { dot, op, value, removes, clock, expires, durable: 0, hinted: 0 });
        Some(number)
    }

    fn generation(&self, minter: Minter, dot: Dot) -> u64 {
        if minter.is_fallback { dot.actor.0 } else { self.calls.generations.get(&minter.node).copied().unwrap_or(0) }
    }

    /// The versions that were minted as states, whatever a replica has done to them since.
    pub(super) fn lives(&self, key: KeyNumber, object: &Object) -> Vec<(usize, Lifetime)> {
        let truth = &self.keys[key];
        let life = |version: &Version| Some((*truth.numbers.get(&version.dot)?, Lifetime::exactly(version.expires)));
        object.versions.iter().filter_map(life).filter(|(number, _)| truth.minted[*number].value.is_some()).collect()
    }

    /// What these versions include, expired or not.
    pub(super) fn all_of<'l>(&self, key: KeyNumber, lives: impl IntoIterator<Item = &'l (usize, Lifetime)>) -> History {
        let mut all = History::default();
        if let Some(states) = &self.keys[key].states {
            lives.into_iter().for_each(|(number, _)| all.unite(&states.history(*number)));
        }
        all
    }

    /// Checks the version of an update, which has the dot with this number. Returns it, with the dots of the versions that
    /// it has kept.
    pub(super) fn updated(
        &mut self,
        (key, op, number): (KeyNumber, OpNumber, usize),
        minter: Minter,
        (write, terms): (&Write, &UpdateTerms),
        (before, known): (&Object, &Dots),
        minted: &Minted,
    ) -> Option<(Version, Dots)> {
        let after = self.object(key, &minted.record)?;
        let version = after.versions.iter().find(|version| Some(version.dot) == minted.dot)?.clone();
        let now = hlc::clock_of(write.wall_ms);
        let is_live = |version: &&Version| !version.is_expired(now);
        let written = self.lives(key, before);
        let lives = self.overridden(key, &written, known);
        let (history, generation) = (self.history(key, &lives, now, known), self.generation(minter, version.dot));
        let kept: Vec<&Version> = after.versions.iter().filter(|other| other.dot != version.dot).collect();
        let kept_dots = kept.iter().filter_map(|version| self.keys[key].numbers.get(&version.dot).copied()).collect();
        let end = Lifetime::exactly(version.expires).low;
        let ended = written.iter().zip(&lives).filter(|((_, own), (_, life))| own.low > end || life.low <= now);
        let cut = ended.map(|((_, own), _)| own.low).max();
        self.keys[key].expiries.cuts.extend(cut.map(|from| (number, from)));
        let latest = Lifetime::latest(&lives);
        if terms.is_touch {
            let extended = latest.low.max(write.expires)..=latest.high.max(write.expires);
            self.note_ttl((key, number), (&written, known), ((end > latest.high).then_some(false), true), &version);
            if !version.is_emptied() && (latest.high <= now || !extended.contains(&end)) {
                self.broken(Invariant::I16, || {
                    format!("a touch moves the expiry of key {key} from {latest:?} to {end}")
                });
            }
            self.keys[key].states.as_mut()?.add_touch(number, history);
            return Some((version, kept_dots));
        }
        let update = Update::decode(write.content.bytes()?)?;
        let effects = Effects::of(&update.changes);
        let (OpId { client: lane, .. }, clears) = (write.op_id, effects.clears);
        let (is_retry, clock, node) = (terms.is_retry, version.clock, minter.node);
        let follows =
            if update.kind == Kind::Map && update.overwrites() { self.follows(key, op) } else { BTreeMap::new() };
        let truth = &self.keys[key];
        let is_released = write.fencing.limit == 0;
        let is_exposed = is_released || truth.was_bereft || truth.history.has_wrong_clocks;
        let mut attempt = Attempt {
            op,
            lane,
            is_retry,
            is_exposed,
            clock,
            node,
            is_by_fallback: minter.is_fallback,
            generation,
            effects,
            before: history.clone(),
            follows,
        };
        if latest.high <= now {
            attempt.before.born = now;
        }
        // A delete also removes what has expired by its coordinator's clock, unless it is recognized there.
        if clears {
            let all = self.all_of(key, &lives);
            attempt.before.possible.unite(&all.possible);
            attempt.before.ended.unite(&all.ended);
            if !all.possible.meets(&self.ops[op].dots) {
                attempt.before.sure.unite(&all.sure);
            }
        }
        let states = self.keys[key].states.as_mut()?;
        let applied = states.add(number, attempt);
        self.seen.updates_repeated += u64::from(applied == Applied::No);
        self.seen.updates_forgotten += u64::from(Exemption::UpdateForgotten.excuses(applied == Applied::Maybe));
        self.seen.updates_by_fallback += u64::from(minter.is_fallback);

        let value = value_of(version.content.bytes()?, states.kind);
        let is_expiry_right = match Lifetime::exactly(version.expires).low {
            _ if value.is_none() => version.expires == EXPIRES_EMPTIED,
            kept if (latest.low.max(now + 1)..=latest.high).contains(&kept)
                && (write.expires == 0 || applied != Applied::Yes) =>
            {
                true
            }
            _ => version.expires == write.expires && (write.expires != 0 || states.check(&history, None).is_ok()),
        };
        let shortens = end < latest.low && latest.low > now && states.check(&history, None).is_err();
        let (history, bytes) = (states.history(number), version.content.len() as usize);
        let (checked, bytes_max) = (states.check(&history, value.as_ref()), states.bytes_max(&history));
        let problem = match checked {
            Err(problem) => Some(problem),
            Ok(()) if !is_expiry_right => Some(format!("it expires at {}, after {latest:?}", version.expires)),
            Ok(()) if bytes > bytes_max => Some(format!("it has {bytes} bytes, but needs at most {bytes_max}")),
            Ok(()) if after.versions.len() > VERSIONS_MAX || kept.iter().any(is_live) => {
                Some(format!("it leaves {} other versions", kept.len()))
            }
            // One clock does not decide that a key has expired, and that its content can be dropped.
            Ok(()) => match &before.versions[..] {
                [only] if kept.is_empty() && !clears && !is_live(&only) && self.is_within_ttl(key, only) => {
                    Some("it drops a state that has expired by its coordinator's clock alone".to_owned())
                }
                _ => None,
            },
        };
        if let Some(problem) = problem {
            let text = self.text(op);
            self.broken(Invariant::I15, || format!("n{node} mints {text}: {problem}"));
        }
        let change = (write.expires != 0 && version.expires == write.expires).then_some(shortens);
        self.note_ttl((key, number), (&written, known), (change, false), &version);
        self.check_late_removal(key, op);
        Some((version, kept_dots))
    }

    /// Checks what a read returns of a counter, set or map whose versions have these lifetimes.
    pub(super) fn judge_state(
        &mut self,
        key: KeyNumber,
        (lives, now): (&[(usize, Lifetime)], u64),
        known: &Dots,
        (shown, count): (Option<&[Sibling]>, usize),
    ) {
        let lives = &self.overridden(key, lives, known);
        let history = self.history(key, lives, now, known);
        let Some(states) = &self.keys[key].states else { return };
        let checked = match (shown, count) {
            (_, 0) if lives.iter().all(|(_, life)| life.low <= now) => Ok(()),
            (_, 0) => states.check(&history, None),
            _ if lives.iter().all(|(_, life)| life.high <= now) => Err("it has expired or was deleted".to_owned()),
            (None, 1) => Ok(()),
            (Some([only]), _) => match value_of(&only.value, states.kind) {
                Some(value) => states.check(&history, Some(&value)),
                None => Err("it has no value".to_owned()),
            },
            _ => Err(format!("it has {count} siblings")),
        };
        if let Err(problem) = checked {
            self.broken(Invariant::I15, || format!("a read of key {key}: {problem}"));
        }
    }

    /// What the join of these versions includes. An expired one counts if a live one continues the same life. It may count
    /// if a live one began before it expired, at a node that had missed it.
    fn history(&self, key: KeyNumber, lives: &[(usize, Lifetime)], now: u64, known: &Dots) -> History {
        let (truth, mut history) = (&self.keys[key], History::default());
        let Some(states) = &truth.states else { return history };
        let may_live = lives.iter().filter(|(_, life)| life.high > now);
        let (born, mut expired) = (may_live.map(|(number, _)| states.history(*number).born).min(), Vec::new());
        let live = self.all_of(key, lives.iter().filter(|(_, life)| life.low > now));
        for (number, life) in lives {
            let own = states.history(*number);
            if life.low <= now && self.may_be_outlived(key, *number, lives, now) {
                history.ended.insert(*number);
            }
            if life.low > now
                || life.low == EXPIRES_EMPTIED
                || life.low > 0 && states.are_related(&own.sure, &live.sure)
            {
                history.unite(&own);
            } else if life.high == EXPIRES_EMPTIED || life.high > now {
                history.unite(&History { sure: Dots::default(), born: 0, ..own });
                history.expired.insert(*number);
            } else {
                history.expired.insert(*number);
                expired.push((life.high, own));
            }
        }
        while let Some(born) = born
            && let Some(at) = expired.iter().position(|(end, own)| born < *end || own.possible.meets(&history.possible))
        {
            Exemption::ConcurrentExtension.fire();
            history.unite(&History { sure: Dots::default(), born: 0, ..expired.swap_remove(at).1 });
        }
        for delete in self.expected(key, known).must.iter().filter(|number| truth.minted[*number].value.is_none()) {
            history.unite(&states.history(delete));
        }
        history
    }

    /// Whether an update gave this version a TTL that has not passed in real time.
    fn is_within_ttl(&self, key: KeyNumber, version: &Version) -> bool {
        let minting = self.keys[key].numbers.get(&version.dot).map(|number| &self.keys[key].minted[*number]);
        let op = minting.filter(|_| version.content.bytes().is_some()).map(|minting| &self.ops[minting.op]);
        version.expires != EXPIRES_EMPTIED && op.is_some_and(|op| self.now_us < op.began_us + 1_000 * op.ttl_ms)
    }
}

/// `None` for an empty state, and for other bytes.
fn value_of(bytes: &Bytes, kind: Kind) -> Option<Value> {
    State::decode(bytes).filter(|state| state.kind().is_some()).map(|state| state.value(kind))
}
