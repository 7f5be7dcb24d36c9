//! Checks what the level `available` promises beyond durability: fallbacks alone neither report a key as absent (I39)
//! nor delete it (I40), and one coordinator orders the writes of `update` calls (I41).

use dynamo::{
    crdt::update::{Change, Update},
    layout::ConflictRule,
    replica::{Pinning, Write},
};

use super::{Dots, Entitled, KeyNumber, OpNumber, Oracle, judging::Request};
use crate::invariant::Invariant;

impl Oracle {
    /// The dots that all owners of a key have on disk.
    pub(super) fn settled(&self, key: KeyNumber) -> Dots {
        let (truth, owners) = (&self.keys[key], self.keys[key].ownership.active_owners());
        let Some(&first) = owners.iter().next() else { return Dots::default() };
        truth.held[first].iter().filter(|dot| owners.iter().all(|&owner| truth.held[owner].contains(*dot))).collect()
    }

    /// Judges a successful get that only fallbacks have answered, with `count` values.
    pub(super) fn check_read_without_owner(&mut self, key: KeyNumber, request: &Request, known: &Dots, count: usize) {
        let truth = &self.keys[key];
        let becomes_sibling = request.operation.consistency.is_for_update && truth.rule == ConflictRule::Siblings;
        if becomes_sibling || count > 0 && truth.states.is_none() {
            return;
        }
        let mut earlier = truth.acknowledgements.iter().filter(|it| it.at_us < request.arrived_us).map(|it| it.op);
        if let Some(op) = earlier.find(|op| !known.meets(&self.ops[*op].dots)) {
            let text = self.text(op);
            self.broken(Invariant::I39, || format!("a get of key {key} has reached no owner, and misses {text}"));
        }
    }

    /// Judges the mint of a write whose replica, together with the read before it, knows the dots `known`.
    pub(super) fn check_removal(&mut self, op: OpNumber, write: &Write, known: &Dots) {
        let (written, truth) = (&self.ops[op], &self.keys[self.ops[op].key]);
        let update = write.update.as_ref().and(write.content.bytes()).and_then(Update::decode);
        let is_removal = |change: &Change| matches!(change, Change::Remove(_) | Change::Clear);
        let removes = written.entitled == Entitled::Found || update.is_some_and(|it| it.changes.iter().any(is_removal));
        // An owner that is new, or has lost its copy, may lack what the others had.
        if !removes || truth.ownership.has_changed() || truth.has_lost_copy {
            return;
        }
        let missed = written.settled.iter().find(|dot| !known.contains(*dot) && !truth.forgotten.contains(*dot));
        if let Some(dot) = missed {
            let (text, missed) = (self.text(op), self.text(truth.minted[dot].op));
            self.broken(Invariant::I40, || format!("{text} misses {missed}, which all owners had before it began"));
        }
    }

    fn is_duplicate_of(&self, key: KeyNumber, dot: usize, others: &Dots) -> bool {
        let written = &self.ops[self.keys[key].minted[dot].op];
        written.entitled != Entitled::State && others.meets(&written.dots)
    }

    /// Judges the mint of a write that replaces `removes` on a replica that knows the dots `known`.
    pub(super) fn check_condition(&mut self, op: OpNumber, write: &Write, known: &Dots, removes: &Dots) {
        let has_failed_over =
            write.fencing.condition.is_none() && matches!(write.fencing.pinning, Pinning::Fenced { .. });
        if !self.ops[op].expects_no_change || has_failed_over {
            return;
        }
        let (key, truth) = (self.ops[op].key, &self.keys[self.ops[op].key]);
        let standing = self.expected(key, known).must;
        // A write that was minted twice is read if either of its versions is.
        let is_read = |dot| removes.contains(dot) || self.is_duplicate_of(key, dot, removes);
        let unread = standing.iter().find(|dot| !is_read(*dot) && !truth.collapsed.contains(*dot));
        if let Some(dot) = unread {
            let (text, unread) = (self.text(op), self.text(truth.minted[dot].op));
            self.broken(Invariant::I41, || {
                format!("the update {text} is stored beside {unread}, which it has not read")
            });
        }
    }
}
