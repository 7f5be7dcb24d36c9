//! Checks that each stored record contains exactly the versions that it should. A record is checked once, when the
//! oracle first sees its bytes.

use std::rc::Rc;

use bytes::Bytes;
use dynamo::{
    record,
    version::{CausalContext, Dot, Object, Version},
};

use super::{Dots, Entitled, KeyNumber, Oracle};
use crate::invariant::Invariant;

#[derive(Debug, Default)]
pub(super) struct Expected {
    /// The versions that must be present.
    pub(super) must: Dots,
    /// Optional versions: a retried write created two versions, and the other one was replaced.
    pub(super) may: Dots,
    /// The versions that were replaced.
    pub(super) gone: Dots,
    /// Versions of a reaped (purged) record. A causal context may cover them although nothing has replaced them.
    pub(super) reaped: Dots,
}

impl Oracle {
    /// Returns the dots (version IDs) that a record knows, or `None` if its checksum fails. Checks the record if it is
    /// new.
    pub fn understand(&mut self, key: KeyNumber, bytes: &Bytes) -> Option<Rc<Dots>> {
        let truth = &self.keys[key];
        let digest = record::verify(&truth.address.store_key, bytes).ok()?;
        if self.registers.is_some() || self.is_region {
            return Some(Rc::default());
        }
        if let Some(known) = truth.records.get(&digest) {
            return Some(Rc::clone(known));
        }
        let object = match record::decode_of(&truth.address, bytes) {
            Ok(object) => object,
            Err(error) => {
                self.broken(Invariant::I2, || format!("a record of key {key} verifies and can't be read: {error:?}"));
                return None;
            }
        };
        let known = Rc::new(self.claims(key, &object.context, "a record"));
        self.check_versions(key, &object, &known);
        self.keys[key].history.observe(&object);
        self.judged += 1;
        self.keys[key].records.insert(digest, Rc::clone(&known));
        Some(known)
    }

    /// Returns the dots that a causal context covers. Each must have been created for this key; otherwise the context
    /// covers versions that never existed.
    pub(super) fn claims(&mut self, key: KeyNumber, context: &CausalContext, whose: &str) -> Dots {
        let mut unknown = None;
        let truth = &mut self.keys[key];
        for (actor, seq) in context.iter() {
            let claimed = truth.claimed.entry(actor).or_insert(0);
            *claimed = (*claimed).max(seq);
            if !truth.numbers.contains_key(&Dot { actor, seq }) {
                unknown = Some((actor, seq));
            }
        }
        let below = truth.minted.iter().enumerate().filter(|(_, minting)| context.covers(minting.dot));
        let dots = below.map(|(number, _)| number).collect();
        if let Some(claim) = unknown {
            self.broken(Invariant::I6, || format!("{whose} of key {key} claims {claim:?}, which is no dot of it"));
        }
        dots
    }

    /// The versions that must remain among these dots.
    pub(super) fn expected(&self, key: KeyNumber, known: &Dots) -> Expected {
        let truth = &self.keys[key];
        let mut gone = Dots::default();
        known.iter().for_each(|number| gone.unite(&truth.minted[number].removes));
        // A force-removed node may still have these; `check_buried` finds them on any other.
        gone.subtract(&truth.buried);
        let mut must = known.clone();
        must.subtract(&gone);
        must.subtract(&truth.revisions.iter().map(|revision| revision.number).collect());
        let reaped: Dots = must.iter().filter(|number| truth.forgotten.contains(*number)).collect();
        must.subtract(&reaped);
        let mut may = Dots::default();
        for number in must.clone().iter() {
            let op = truth.minted[number].op;
            // The versions of an update have no operation id, and so no duplicates.
            if self.ops[op].dots.iter().nth(1).is_none() || self.ops[op].entitled == Entitled::State {
                continue;
            }
            let is_other = |by: &usize| truth.minted[*by].op != op;
            if known.iter().filter(is_other).any(|by| truth.minted[by].removes.meets(&self.ops[op].dots)) {
                may.insert(number);
            }
        }
        must.subtract(&may);
        Expected { must, may, gone, reaped }
    }

    fn check_versions(&mut self, key: KeyNumber, object: &Object, known: &Dots) {
        let mut stands = Dots::default();
        for version in &object.versions {
            if let Some(number) = self.check_origin(key, version) {
                stands.insert(number);
            }
        }
        self.check_lifted(key, object);
        if !known.includes(&stands) {
            self.broken(Invariant::I4, || format!("a record of key {key} holds versions above its own context"));
        }
        let expected = self.expected(key, known);
        let returned = stands.iter().find(|number| expected.gone.contains(*number));
        stands.unite(&self.keys[key].collapsed);
        let missing = expected.must.iter().find(|number| !stands.contains(*number));
        let describe = |oracle: &Self, number: usize| oracle.text(oracle.keys[key].minted[number].op);
        if let Some(number) = returned {
            let text = describe(self, number);
            self.broken(Invariant::I3, || format!("{text} was replaced, and stands in a record that knows it"));
        }
        if let Some(number) = missing {
            let text = describe(self, number);
            self.broken(Invariant::I4, || format!("{text} is missing from a record that knows it and nothing newer"));
        }
    }

    /// A version must be the one that was minted with its dot.
    fn check_origin(&mut self, key: KeyNumber, version: &Version) -> Option<usize> {
        let truth = &self.keys[key];
        let number = truth.numbers.get(&version.dot).copied();
        if version.is_emptied() && number.is_some_and(|number| truth.collapsed.contains(number)) {
            return number;
        }
        let demoted = number.filter(|number| version.is_demoted() && truth.demoted.contains(*number));
        let original = demoted.map(|number| Version { clock: truth.minted[number].clock, ..version.clone() });
        let version = original.as_ref().unwrap_or(version);
        let is_sound = number.is_some_and(|number| {
            let minting = &truth.minted[number];
            (minting.value.as_ref() == version.content.bytes()
                || version.is_stripped() && truth.stripped.contains(number))
                && minting.clock == version.clock
        });
        if !is_sound {
            self.broken(Invariant::I2, || {
                format!("a record of key {key} has {version:?}, which was never minted like this")
            });
        }
        self.check_expiry(key, version);
        number
    }
}
