//! Tracks each write in the oracle (the simulator's checker) through its stages: requested, given a version, merged,
//! committed, and acknowledged or rejected.

use std::rc::Rc;

use bytes::Bytes;
use dynamo::{
    crdt::update::{Change, Update},
    hlc,
    ident::OpId,
    layout::ConflictRule,
    operation::{Action, Basis, Operation},
    replica::{MintBasis, Minted, Pinning, Write},
    version::{Object, put::ReadContext as TokenContent},
};

use super::{
    Demand, Dots, Entitled, KeyNumber, MintedVersion, Minter, OpNumber, Oracle, WriteStatus, Written, is_expire,
};
use crate::{exemption::Exemption, invariant::Invariant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientResult {
    Stored,
    /// The write failed, but may have been stored anyway.
    Unclear,
    /// The write failed, and nothing was stored.
    Denied,
}

impl Oracle {
    pub fn asked(&mut self, operation: &Operation) {
        // Only plain puts and deletes are recorded here. A touch creates no version, and an update gets its id when
        // sent.
        if self.registers.is_some() {
            return;
        }
        let (Action::Put { op_id, basis, .. } | Action::Delete { op_id, basis, .. }) = &operation.action else {
            return;
        };
        if let Some(&op) = self.by_op_id.get(op_id) {
            let status = &mut self.ops[op].status;
            *status = if *status == WriteStatus::Denied { WriteStatus::Open } else { *status };
            return;
        }
        if is_expire(&operation.action) {
            self.add_write(*op_id, operation, None, Entitled::Revision(self.by_value[operation.action.payload()]));
            return;
        }
        let value = if let Action::Put { value, .. } = &operation.action { Some(value.clone()) } else { None };
        let entitled = match (basis, &value) {
            (Basis::Local, Some(_)) => Entitled::Local,
            (Basis::Local, None) => Entitled::Found,
            (Basis::Beside, _) => Entitled::Nothing,
            (Basis::Context(token), _) => Entitled::Context(token.clone()),
        };
        let op = self.add_write(*op_id, operation, value.clone(), entitled);
        self.by_value.extend(value.map(|value| (value, op)));
    }

    pub(super) fn add_write(
        &mut self,
        op_id: OpId,
        operation: &Operation,
        value: Option<Bytes>,
        entitled: Entitled,
    ) -> OpNumber {
        let (key, op) = (self.number(&operation.address.store_key), self.ops.len());
        self.by_op_id.insert(op_id, op);
        self.keys[key].writes.push(op);
        self.ops.push(Written {
            key,
            value,
            entitled,
            demand: self.demand(&operation.consistency),
            began_us: self.now_us,
            ttl_ms: match operation.action {
                Action::Put { ttl_ms, .. }
                | Action::PutIfAbsent { ttl_ms, .. }
                | Action::Increment { ttl_ms, .. }
                | Action::Update { ttl_ms, .. }
                | Action::Touch { ttl_ms, .. } => ttl_ms,
                Action::Get { .. } | Action::Delete { .. } | Action::Commit { .. } | Action::Step { .. } => 0,
            },
            dots: Dots::default(),
            status: WriteStatus::Open,
            acknowledged: false,
            new_write_from_ms: None,
            settled: self.settled(key),
            expects_no_change: operation.expects_no_change(),
        });
        op
    }

    /// A write has ended for its client.
    pub fn told(&mut self, op_id: &OpId, told: ClientResult) {
        let Some(&op) = self.by_op_id.get(op_id) else { return };
        match (told, self.ops[op].status) {
            // The result of an earlier call with the same id stays true.
            (ClientResult::Stored | ClientResult::Unclear, _) => self.ops[op].status = WriteStatus::Unclear,
            (ClientResult::Denied, WriteStatus::Unclear) => {}
            (ClientResult::Denied, WriteStatus::Open | WriteStatus::Denied) => self.deny(op),
        }
    }

    /// A write must never be on any disk.
    pub(super) fn deny(&mut self, op: OpNumber) {
        self.ops[op].status = WriteStatus::Denied;
        let key = self.ops[op].key;
        let is_there =
            |number: usize| self.keys[key].minted[number].durable | self.keys[key].minted[number].hinted != 0;
        if self.ops[op].dots.iter().any(is_there) {
            let text = self.text(op);
            self.broken(Invariant::I2, || {
                format!("{text} is on a disk, but its client received an error that says nothing was applied")
            });
        }
    }

    /// A replica minted a version based on the record `before`, or a fallback based on all of its hints for the key.
    /// The transaction may still fail, but the dot is used.
    pub fn minted(&mut self, key: KeyNumber, minter: Minter, write: &Write, before: &[Bytes], minted: &Minted) {
        let Some(&op) = self.by_op_id.get(&write.op_id) else {
            return self.broken(Invariant::I2, || format!("{:?} was minted but never requested", write.op_id));
        };
        let is_pinned = minted.retried || write.fencing.pinning == Pinning::Unfenced { may_be_retry: true };
        self.keys[key].history.served(&write.op_id, is_pinned);
        let Some(dot) = minted.dot.filter(|_| !minted.retried) else {
            self.seen.recognised += 1;
            self.understand(key, &minted.record);
            return;
        };
        if self.dots.contains_key(&dot) {
            self.broken(Invariant::I5, || format!("{dot:?} was minted twice"));
            return;
        }
        if self.keys[key].claimed.get(&dot.actor).is_some_and(|&claimed| claimed >= dot.seq) {
            self.broken(Invariant::I6, || {
                format!("{dot:?} of key {key} was claimed by a context before it was minted")
            });
        }
        let mut known = Dots::default();
        for record in before {
            known.unite(&self.understand(key, record).unwrap_or_default());
        }
        if let Some(read) = &write.fencing.read {
            known.unite(&self.claims(key, &read.context, "the read before a delete"));
        }
        let cleared = self.cleared((key, op), minter, write, before, minted);
        let number = self.keys[key].minted.len();
        let (mut value, mut expires, mut kept) = (self.ops[op].value.clone(), write.expires, Dots::default());
        if let Some(terms) = &write.update {
            let mut object = Object::new();
            let records: Vec<Object> = before.iter().filter_map(|record| self.object(key, record)).collect();
            records.iter().chain(&terms.read).for_each(|other| object.merge(other));
            known.unite(&self.claims(key, &object.context, "the basis of an update"));
            let Some((version, left)) =
                self.updated((key, op, number), minter, (write, terms), (&object, &known), minted)
            else {
                return self.broken(Invariant::I15, || format!("an update of key {key} has made no state"));
            };
            (value, expires, kept) = (version.content.bytes().cloned(), version.expires, left);
        } else if let Entitled::Revision(put) = self.ops[op].entitled {
            self.revised(key, put, write, &known);
        } else if self.is_needless_duplicate(key, op, write, &known) {
            let text = self.text(op);
            self.broken(Invariant::I4, || format!("{text} was minted again, although it stands where its retry came"));
        }
        let before = known;
        self.check_late_retry(op, minter, write);
        let mut removes = self.removes(op, key, write, &before);
        self.check_removal(op, write, &before);
        self.check_condition(op, write, &before, &removes);
        if let (Entitled::Context(_), Some(states)) = (&self.ops[op].entitled, &self.keys[key].states) {
            // A touch outdates no context, although that of a counter, set or map has its own dot.
            let left = self.object(key, &minted.record).unwrap_or_default().versions;
            let is_gone = |touch: usize| left.iter().all(|it| it.dot != self.keys[key].minted[touch].dot);
            let touches = states.touches_of(&removes);
            removes.unite(&touches.iter().filter(|touch| before.contains(*touch) && is_gone(*touch)).collect());
        }
        removes.unite(&self.pruned(key, write, &before, minted));
        removes.subtract(&kept);
        self.dots.insert(dot, (key, number));
        self.seen.duplicates += u64::from(!self.ops[op].dots.is_empty());
        self.ops[op].dots.insert(number);
        let (clock, truth) = (minted.clock, &mut self.keys[key]);
        truth.expiries.observe(dot, clock, expires);
        truth.history.minted(&write.op_id, self.now_us);
        if let Some(value) = write.content.bytes().filter(|_| write.fencing.undeletes.is_none()) {
            truth.history.minted_value(&write.op_id, value, self.now_us);
        }
        truth.numbers.insert(dot, number);
        truth.minted.push(MintedVersion {
            dot,
            op,
            value,
            removes: removes.clone(),
            clock,
            expires,
            durable: 0,
            hinted: 0,
        });
        let mut expected = before;
        expected.unite(&removes);
        expected.unite(&cleared.into_iter().chain([number]).collect());
        // A dot covers the earlier ones of its actor, which outlives the removal of the record.
        let earlier = truth.forgotten.iter().filter(|other| truth.minted[*other].dot.actor == dot.actor);
        expected.unite(&earlier.collect());
        self.check_knowledge(key, &minted.record, &expected, "a mint");
    }

    /// Whether a write already has a version among `known`. A put may replace that along with another write.
    fn is_needless_duplicate(&self, key: KeyNumber, op: usize, write: &Write, known: &Dots) -> bool {
        let (expected, own) = (self.expected(key, known), &self.ops[op].dots);
        let actor = |number: usize| self.keys[key].minted[number].dot.actor;
        let is_missed = |it: usize| {
            !own.contains(it) && !expected.gone.contains(it) && own.iter().any(|ours| actor(ours) != actor(it))
        };
        expected.must.iter().any(|it| own.contains(it) && !self.keys[key].collapsed.contains(it))
            && !(write.basis == MintBasis::Local
                && write.fencing.limit != 0
                && write.fencing.is_caught_up
                && known.iter().any(is_missed))
    }

    pub fn merged(&mut self, key: KeyNumber, before: Option<&Bytes>, incoming: &Bytes, after: Option<&Bytes>) {
        let Some(incoming) = self.understand(key, incoming) else {
            return self.broken(Invariant::I10, || format!("a record of key {key} that does not verify was merged"));
        };
        let mut expected = (*incoming).clone();
        if let Some(before) = before.and_then(|before| self.understand(key, before)) {
            expected.unite(&before);
        }
        match after {
            Some(after) => self.check_knowledge(key, after, &expected, "a merge"),
            None => self.broken(Invariant::I1, || format!("key {key} is gone after a merge")),
        }
    }

    pub fn committed(&mut self, node: usize, key: KeyNumber, record: Option<&Bytes>) {
        record.filter(|_| self.registers.is_some()).into_iter().for_each(|record| self.note_register(key, record));
        let known = record.and_then(|record| self.understand(key, record)).unwrap_or_default();
        let held = Rc::clone(&self.keys[key].held[node]);
        for number in known.iter().filter(|number| !held.contains(*number)) {
            self.is_on_disk(key, number);
            self.keys[key].minted[number].durable |= 1 << node;
        }
        self.keys[key].held[node] = known;
        if record.is_none() {
            // The record was handed off or reaped: this node is no longer responsible for it.
            self.keys[key].acknowledgements.iter_mut().for_each(|known| known.owners &= !(1 << node));
        }
    }

    pub fn hinted(&mut self, node: usize, key: KeyNumber, record: &Bytes) {
        let known = self.understand(key, record).unwrap_or_default();
        for number in known.iter() {
            self.is_on_disk(key, number);
            self.keys[key].minted[number].hinted |= 1 << node;
        }
    }

    /// A hint was deleted: its target must have all of it on disk, or one of the other owners if these were changed.
    /// The `sender` had the layouts up to `epoch`.
    pub fn dropped(&mut self, key: KeyNumber, record: &Bytes, target: usize, sender: usize, epoch: u64) {
        let known = self.understand(key, record).unwrap_or_default();
        let active_owners = self.keys[key].ownership.active_owners();
        // After a change of owners, hints go to the new ones.
        let mask = match self.keys[key].ownership.has_changed() {
            false => 1 << target,
            true => active_owners.iter().fold(1 << target, |mask, holder| mask | 1 << holder),
        };
        // A node that is unaware of its force-removal still delivers to owners that were force-removed too.
        let removed_since = &self.losses.all() - &self.losses.known_at(epoch);
        let believed = self.keys[key].ownership.between((0, epoch)).last().filter(|_| removed_since.contains(&sender));
        let is_missing = |number: &usize| {
            let durable = self.keys[key].minted[*number].durable;
            let is_removed_holder = |owner: &usize| removed_since.contains(owner) && durable & 1 << owner != 0;
            durable & mask == 0
                && !Exemption::ForcedRemoval.excuses(believed.is_some_and(|it| it.owners.iter().any(is_removed_holder)))
        };
        if let Some(number) = known.iter().find(is_missing) {
            let text = self.text(self.keys[key].minted[number].op);
            self.broken(Invariant::I1, || format!("a hint for n{target} was deleted, which never had {text}"));
        }
    }

    /// Whether valid records of owners have everything that a hint knows.
    pub fn is_held(&mut self, key: KeyNumber, record: &Bytes, is_sound: impl Fn(usize) -> bool) -> bool {
        let known = self.understand(key, record).unwrap_or_default();
        let truth = &self.keys[key];
        let owners: Vec<usize> = truth.ownership.active_owners().into_iter().filter(|&owner| is_sound(owner)).collect();
        known.iter().all(|number| owners.iter().any(|&owner| truth.held[owner].contains(number)))
    }

    /// A node's record was destroyed in a way that the node notices.
    pub fn destroyed(&mut self, node: usize, key: KeyNumber) {
        self.keys[key].has_lost_copy = true;
        self.unfence(node, key);
        self.keys[key].held[node] = Rc::default();
        self.keys[key].acknowledgements.iter_mut().for_each(|known| known.owners &= !(1 << node));
    }

    /// Whether a node's record may be destroyed: another owner with a valid record has every write that was or may
    /// still be acknowledged. Then every loss is a bug.
    pub fn may_destroy(&self, node: usize, key: KeyNumber, is_sound: impl Fn(usize) -> bool) -> bool {
        let truth = &self.keys[key];
        let active_owners = truth.ownership.active_owners();
        let others: Vec<usize> = active_owners.into_iter().filter(|&owner| owner != node && is_sound(owner)).collect();
        if self.registers.is_some() {
            // A majority has accepted what was acknowledged. Of two owners, one may be new and have nothing yet. While
            // a key moves off a sole owner, all the others may have nothing.
            return others.len() > 1 && self.oldest_owners(key) != [node];
        }
        let is_elsewhere = |number: usize| {
            let Written { dots, status, acknowledged, .. } = &self.ops[truth.minted[number].op];
            // A write that failed for its client and may be stored or not may also be lost.
            if *status == WriteStatus::Unclear && !acknowledged {
                return true;
            }
            others.iter().any(|&owner| truth.held[owner].meets(dots))
        };
        truth.held[node].iter().all(is_elsewhere)
    }

    pub fn held(&self, node: usize, key: KeyNumber) -> &Dots {
        &self.keys[key].held[node]
    }

    fn is_on_disk(&mut self, key: KeyNumber, number: usize) {
        let op = self.keys[key].minted[number].op;
        if self.ops[op].status == WriteStatus::Denied {
            let text = self.text(op);
            self.broken(Invariant::I2, || {
                format!("{text} reached a disk after its client received an error that says nothing was applied")
            });
        }
    }

    /// The versions that a mint at the sibling limit has dropped, and that no read would have shown.
    fn pruned(&self, key: KeyNumber, write: &Write, before: &Dots, minted: &Minted) -> Dots {
        let (truth, expected) = (&self.keys[key], self.expected(key, before));
        let standing: Vec<usize> = [expected.must, expected.may, expected.reaped].iter().flat_map(Dots::iter).collect();
        if standing.len() < self.siblings_max {
            return Dots::default();
        }
        let left = self.object(key, &minted.record).unwrap_or_default().versions;
        let is_pruned = |number: &usize| {
            let MintedVersion { dot, value, clock, expires, .. } = &truth.minted[*number];
            let is_hidden = match truth.rule {
                ConflictRule::LastWriterWins => left.iter().any(|it| (it.clock, it.dot) > (*clock, *dot)),
                ConflictRule::Siblings | ConflictRule::Strong => {
                    value.is_none()
                        || truth.stripped.contains(*number)
                        || (1..=hlc::clock_of(write.wall_ms)).contains(expires)
                        || left.iter().any(|it| it.content.bytes() == value.as_ref())
                }
            };
            is_hidden && left.iter().all(|it| it.dot != *dot)
        };
        standing.into_iter().filter(is_pruned).collect()
    }

    /// The dots that a write is entitled to replace.
    fn removes(&mut self, op: OpNumber, key: KeyNumber, write: &Write, before: &Dots) -> Dots {
        match self.ops[op].entitled.clone() {
            Entitled::Local => {
                self.check_put(op, before);
                before.clone()
            }
            Entitled::State => {
                let changes = write.content.bytes().and_then(Update::decode).map(|update| update.changes);
                let removes = |change: &Change| !matches!(change, Change::Add(_) | Change::Increment(..));
                if changes.iter().flatten().any(removes) {
                    self.check_delete(op, before);
                }
                before.clone()
            }
            Entitled::Nothing | Entitled::Revision(_) => Dots::default(),
            Entitled::Context(token) => match self.keys[key].tokens.get(&token) {
                Some(known) => (**known).clone(),
                None => {
                    let text = self.text(op);
                    self.broken(Invariant::I6, || {
                        format!("{text} was minted under a context never given out for its key")
                    });
                    Dots::default()
                }
            },
            Entitled::Found if write.basis == MintBasis::Local && self.kind(key).is_some() => {
                self.check_delete(op, before);
                before.clone()
            }
            Entitled::Found => {
                let nothing = TokenContent::default();
                let seen = match &write.basis {
                    MintBasis::Context(seen) => seen,
                    MintBasis::Local | MintBasis::Beside => &nothing,
                };
                let found = self.claims(key, &seen.context, "the basis of a delete");
                self.check_delete(op, &found);
                found
            }
        }
    }

    /// A put without a context at a quorum replaces what was acknowledged at one before it began.
    fn check_put(&mut self, op: OpNumber, found: &Dots) {
        let Written { key, demand, .. } = self.ops[op];
        if let Some(demand) = self.keys[key].ownership.levels(&demand) {
            self.check_covered(op, &demand, found);
        }
    }

    /// A delete without a context covers what was acknowledged before it began, as a read at its level would.
    fn check_delete(&mut self, op: OpNumber, found: &Dots) {
        let demand = self.ops[op].demand;
        self.check_covered(op, &demand, found);
    }

    fn check_covered(&mut self, op: OpNumber, demand: &Demand, found: &Dots) {
        let (key, began_us) = (self.ops[op].key, self.ops[op].began_us);
        let missed = self.keys[key].acknowledgements.iter().find(|known| {
            let dots = &self.ops[known.op].dots;
            !self.keys[key].forgotten.meets(dots)
                && known.at_us < began_us
                && self.keys[key].ownership.must_meet(&known.demand, demand)
                && !found.meets(&self.ops[known.op].dots)
                && !Exemption::ForcedRemoval.excuses(self.keys[key].was_bereft)
        });
        if let Some(missed) = missed.copied() {
            let (text, other) = (self.text(op), self.text(missed.op));
            self.broken(Invariant::I3, || format!("{text} does not cover {other}, which was acknowledged before"));
        }
    }

    pub(super) fn check_knowledge(&mut self, key: KeyNumber, record: &Bytes, expected: &Dots, what: &str) {
        let Some(known) = self.understand(key, record) else {
            return self.broken(Invariant::I10, || format!("{what} of key {key} made a record that does not verify"));
        };
        if let Some(number) = expected.iter().find(|number| !known.contains(*number)) {
            let text = self.text(self.keys[key].minted[number].op);
            self.broken(Invariant::I1, || format!("{what} forgot {text}"));
        }
        if let Some(number) = known.iter().find(|number| !expected.contains(*number)) {
            let text = self.text(self.keys[key].minted[number].op);
            self.broken(Invariant::I6, || format!("{what} claims {text}, which its replica never had"));
        }
    }
}
