//! Checks touches, the operations that extend a value's TTL. An expiry may move only to a time that a touch requested,
//! and only while the value is live. Once a touch is acknowledged, every majority read must see the later expiry. A
//! touch of a plain value creates no version, so the invariants on versions already ensure that it can't undo a delete.

use std::collections::HashMap;

use bytes::Bytes;
use dynamo::{
    hlc,
    ident::OpId,
    operation::{Action, Consistency, Operation, Outcome, Sibling},
    version::{Dot, EXPIRES_EMPTIED, EXPIRES_LIFTED, Version},
};

use super::{
    ClientResult, Demand, Dots, Entitled, KeyNumber, KeyTruth, Oracle, Request, states::History,
    ttl_changes::TtlHistory,
};
use crate::{exemption::Exemption, invariant::Invariant};

/// The earliest and the latest expiry that a version may have in a reply; [`u64::MAX`] for never.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lifetime {
    pub(super) low: u64,
    pub(super) high: u64,
}

/// The expiry history of one key. Versions are identified by their dot (version ID) and clock (timestamp).
#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// Touches that nodes have received and not rejected, each with the node's clock and the requested expiry.
    pub(super) touches: Vec<(u64, u64, OpId)>,
    /// The acknowledged touches of a counter, set or map, with the updates that they found.
    contents: Vec<(Promise, History)>,
    /// Writes that cancelled an expiry that they knew of: the number of each write's dot, and that expiry.
    pub(super) cuts: Vec<(usize, u64)>,
    /// For the versions of a counter, set or map, by the numbers of their dots.
    pub(super) ttls: HashMap<usize, TtlHistory>,
    /// All expiries that copies of a version have had.
    seen: HashMap<(Dot, u64), Vec<u64>>,
    promises: Vec<Promise>,
    /// The latest expiry at which each version was stripped (its expired value replaced with a tombstone).
    pub(super) stripped: HashMap<Dot, u64>,
    /// In a strong bucket: the highest clock on any disk.
    latest: u64,
}

/// An acknowledged touch of one version. In a strong bucket, the clock alone identifies the version.
#[derive(Clone, Copy, Debug)]
struct Promise {
    dot: Option<Dot>,
    clock: u64,
    until: u64,
    at_us: u64,
}

impl Lifetime {
    pub(super) fn exactly(expires: u64) -> Self {
        let end = if expires == 0 { u64::MAX } else { expires };
        Self { low: end, high: end }
    }
}

impl Request {
    /// Returns the requested expiry, if this request is a touch.
    pub(super) fn touches_until(&self) -> Option<u64> {
        let Action::Touch { ttl_ms, .. } = self.operation.action else { return None };
        Some(hlc::clock_of(self.wall_ms + ttl_ms))
    }
}

impl Expiries {
    /// Drops the touch guarantees of a strong version whose expiry two nodes' clocks have passed. The version is then
    /// gone, even for a node whose clock is behind.
    pub(super) fn end_promises(&mut self, version: &Version) {
        self.promises.retain(|promise| promise.clock != version.clock || promise.until > version.expires);
    }

    /// Notes the expiry of a version's copy. Returns whether it is the first one, or one that a touch justifies.
    pub(super) fn observe(&mut self, dot: Dot, clock: u64, expires: u64) -> bool {
        let seen = self.seen.entry((dot, clock)).or_default();
        if seen.contains(&expires) {
            return true;
        }
        let extends = |&(now, until, _): &(u64, u64, OpId)| {
            until == expires && seen.iter().any(|old| (now + 1..until).contains(old))
        };
        let is_justified = seen.is_empty() || self.touches.iter().any(extends);
        seen.push(expires);
        is_justified
    }
}

impl Oracle {
    /// A request has arrived at a node whose time may jump by so much.
    pub fn arrived(&mut self, request: &Request, jump_ms: u64) {
        let Some(until) = request.touches_until() else { return };
        let key = self.number(&request.operation.address.store_key);
        // A round of a strong bucket decides several requests by the clock of one, which may have arrived before a jump.
        // Otherwise that clock differs from this one by rounding.
        let now_ms =
            if self.registers.is_some() { (request.wall_ms - 1).saturating_sub(jump_ms) } else { request.wall_ms };
        let Action::Touch { op_id, .. } = request.operation.action else { return };
        self.keys[key].expiries.touches.push((hlc::clock_of(now_ms), until, op_id));
        if self.kind(key).is_some() && !self.by_op_id.contains_key(&op_id) {
            self.add_write(op_id, &request.operation, None, Entitled::State);
        }
    }

    /// A call has ended. If it is a touch that failed without `maybe_applied`, it must never extend anything.
    pub fn touch_ended(&mut self, operation: &Operation, result: ClientResult) {
        let Action::Touch { op_id, .. } = &operation.action else { return };
        self.told(op_id, result);
        let key = self.number(&operation.address.store_key);
        let KeyTruth { expiries: Expiries { touches, seen, .. }, revisions, .. } = &mut self.keys[key];
        // A collapse or a lifted TTL also changes an expiry, but not to one that this touch has requested.
        let is_only_cause = |expires: &u64| {
            touches.iter().any(|(_, until, by)| until == expires && by == op_id)
                && revisions.iter().all(|revision| revision.expires != *expires)
                && touches.iter().all(|(_, until, by)| until != expires || by == op_id)
        };
        let has_effect = result != ClientResult::Stored && seen.values().any(|all| all[1..].iter().any(is_only_cause));
        touches.retain(|(_, _, by)| by != op_id || result != ClientResult::Denied);
        if has_effect && !Exemption::TouchInDoubt.excuses(result == ClientResult::Unclear) {
            self.broken(Invariant::I16, || format!("a touch has extended key {key}, but reports that it did nothing"));
        }
    }

    /// Whether a record has an extension that the other lacks.
    pub fn is_touched_beyond(&self, key: KeyNumber, record: &Bytes, other: Option<&Bytes>) -> bool {
        let truth = &self.keys[key];
        let Some(object) = self.object(key, record).filter(|_| !truth.expiries.touches.is_empty()) else {
            return false;
        };
        let other = other.and_then(|other| self.object(key, other)).unwrap_or_default();
        object.live().any(|version| {
            let first = truth.expiries.seen.get(&(version.dot, version.clock)).and_then(|seen| seen.first());
            let is_behind = match other.versions.iter().find(|theirs| theirs.dot == version.dot) {
                Some(theirs) => theirs.expires < version.expires,
                None => !other.context.covers(version.dot),
            };
            first != Some(&version.expires) && is_behind
        })
    }

    /// A collapse may lower the expiry of a state, but only to a time that has passed.
    pub(super) fn check_collapsed_expiry(&mut self, key: KeyNumber, version: &Version) {
        self.check_expired(key, version, "collapsed");
        self.keys[key].expiries.observe(version.dot, version.clock, version.expires);
    }

    pub(super) fn check_expiry(&mut self, key: KeyNumber, version: &Version) {
        let number = self.keys[key].numbers.get(&version.dot).copied();
        let is_lifted = version.expires == EXPIRES_LIFTED && number.is_some_and(|it| self.may_be_lifted(key, it));
        let truth = &mut self.keys[key];
        let put = truth.numbers.get(&version.dot).map(|number| truth.minted[*number].op);
        // A duplicate inherits the expiry of the revised version, which a touch may have extended.
        let is_touched = truth.expiries.touches.iter().any(|(_, until, _)| *until == version.expires);
        let may_inherit = is_touched && put.is_some_and(|put| self.ops[put].dots.iter().nth(1).is_some());
        let mut revisions = truth.revisions.iter().filter(|revision| Some(revision.put) == put);
        if !truth.expiries.observe(version.dot, version.clock, version.expires)
            && !is_lifted
            && !revisions.any(|revision| revision.expires == version.expires || may_inherit)
        {
            self.broken(Invariant::I16, || {
                format!("no touch of a live value gave {version:?} of key {key} its expiry")
            });
        }
    }

    /// The expiries that the version with this dot may have for a read that began then and knows these dots.
    pub(super) fn lifetime(
        &self,
        key: KeyNumber,
        number: usize,
        known: &Dots,
        demand: &Demand,
        began_us: u64,
    ) -> Lifetime {
        let (truth, minting) = (&self.keys[key], &self.keys[key].minted[number]);
        if let Some(life) = self.revised_lifetime(key, number, known) {
            // An `expire` overrides the touches that it has missed, and later ones extend it.
            let seen = truth.expiries.seen.get(&(minting.dot, minting.clock)).into_iter().flatten().copied();
            let touched = seen.filter(|expires| truth.expiries.touches.iter().any(|(_, until, _)| until == expires));
            return Lifetime { high: touched.fold(life.high, u64::max), ..life };
        }
        let mut life = Lifetime::exactly(minting.expires);
        let seen = truth.expiries.seen.get(&(minting.dot, minting.clock)).into_iter().flatten();
        life.high = seen.copied().fold(life.high, u64::max);
        // A read may be the first to merge it with the version that ends its TTL.
        if truth.states.is_some() && minting.expires > minting.clock && self.may_be_lifted(key, number) {
            life.high = EXPIRES_LIFTED;
        }
        if !truth.expiries.touches.is_empty() {
            let is_bound = truth.ownership.must_meet(&self.demand(&Consistency::ATOMIC), demand) && self.is_whole(key);
            let promises = truth.expiries.promises.iter().filter(|_| is_bound);
            let promises = promises.filter(|promise| promise.dot == Some(minting.dot) && promise.at_us < began_us);
            life.low = promises.map(|promise| promise.until).fold(life.low, u64::max);
        }
        if truth.states.is_some() && truth.collapsed.contains(number) {
            life.low = EXPIRES_EMPTIED;
        }
        life
    }

    /// Whether a version with at least this expiry may be stripped at some replica.
    pub(super) fn may_be_stripped(&self, key: KeyNumber, number: usize, expires: u64) -> bool {
        let truth = &self.keys[key];
        truth.states.is_none()
            && truth.expiries.stripped.get(&truth.minted[number].dot).is_some_and(|stripped| *stripped >= expires)
    }

    /// Checks the expiries in a reply, given the versions that it must know. Those that a touch has found keep their new
    /// expiry from now on.
    pub(super) fn judge_expiries(
        &mut self,
        key: KeyNumber,
        request: &Request,
        lives: &[(usize, Lifetime)],
        siblings: &[Sibling],
    ) {
        let (now, until) = (hlc::clock_of(request.wall_ms), request.touches_until());
        let live = lives.iter().filter(|(_, life)| life.low > now);
        for sibling in siblings {
            let truth = &self.keys[key];
            let shown = live.clone().filter(|(number, _)| truth.minted[*number].clock == sibling.clock);
            // A joined state has the latest expiry of all. Plain values with one clock can't be distinguished.
            let least = match truth.states {
                Some(_) => live.clone().map(|(_, life)| life.low).max(),
                None if truth.minted.iter().filter(|minting| minting.clock == sibling.clock).count() > 1 => None,
                None => shown.map(|(_, life)| life.low).min(),
            };
            let expires = Lifetime::exactly(sibling.expires).high;
            // A touch reports its own expiry, which no replica stores if a concurrent write has replaced the value.
            if truth.states.is_none() && until != Some(expires) && lives.iter().all(|(_, life)| life.high < expires) {
                self.broken(Invariant::I16, || format!("a value of key {key} expires at {expires}, after {lives:?}"));
            }
            self.check_shown_expiry(key, sibling, least.max(until));
        }
        self.judge_touched_content(key, request, lives);
        if let Some(until) = until.filter(|_| !siblings.is_empty()) {
            self.seen.touched += 1;
            let (promise, found) =
                (Promise { dot: None, clock: 0, until, at_us: self.now_us }, self.all_of(key, live.clone()));
            self.keys[key].expiries.contents.extend((!found.sure.is_empty()).then_some((promise, found)));
            let truth = &mut self.keys[key];
            for minting in live.map(|(number, _)| &truth.minted[*number]) {
                let (dot, clock) = (Some(minting.dot), minting.clock);
                truth.expiries.promises.push(Promise { dot, clock, until, at_us: self.now_us });
            }
        }
    }

    /// What a touch has found of a counter, set or map lives until the new expiry, unless a write that knew of it ends it.
    fn judge_touched_content(&mut self, key: KeyNumber, request: &Request, lives: &[(usize, Lifetime)]) {
        let (truth, now) = (&self.keys[key], hlc::clock_of(request.wall_ms));
        let is_lost = |(Promise { until, at_us, .. }, found): &(Promise, History)| {
            let is_cut = |(number, from): &(usize, u64)| from >= until && !found.sure.contains(*number);
            (*at_us < request.arrived_us && now < *until && !truth.expiries.cuts.iter().any(is_cut))
                && !truth.forgotten.includes(&found.sure)
                && !self
                    .all_of(key, lives.iter().filter(|(_, life)| life.high >= *until))
                    .possible
                    .includes(&found.sure)
        };
        let (touch, read) = (self.demand(&Consistency::ATOMIC), self.demand(&request.operation.consistency));
        if truth.ownership.must_meet(&touch, request.touches_until().map_or(&read, |_| &touch))
            && truth.expiries.contents.iter().any(is_lost)
            && !Exemption::ForcedRemoval.excuses(!self.is_whole(key))
        {
            self.broken(Invariant::I16, || format!("content of key {key} expires although a touch has extended it"));
        }
    }

    /// A record of a strong bucket is on a disk.
    pub(super) fn note_register(&mut self, key: KeyNumber, record: &Bytes) {
        for version in self.object(key, record).map(|object| object.versions).unwrap_or_default() {
            self.check_expiry(key, &version);
            if version.is_stripped() {
                self.check_expired(key, &version, "stripped");
            }
            self.keys[key].expiries.latest = self.keys[key].expiries.latest.max(version.clock);
        }
    }

    /// Checks a reply of a strong bucket against the touches that were acknowledged before its request.
    pub(super) fn judge_register_expiry(&mut self, request: &Request, outcome: &Outcome) {
        let key = self.number(&request.operation.address.store_key);
        let Expiries { promises, latest, .. } = &self.keys[key].expiries;
        let promised = |clock: u64| {
            let earlier =
                promises.iter().filter(|promise| promise.clock == clock && promise.at_us < request.arrived_us);
            earlier.map(|promise| promise.until).max()
        };
        match outcome {
            Outcome::Found { siblings, .. } => {
                let (until, Some(sibling)) = (request.touches_until(), siblings.first()) else { return };
                self.check_shown_expiry(key, sibling, promised(sibling.clock).max(until));
                self.seen.touched += u64::from(until.is_some());
                let promise = until.map(|until| Promise { dot: None, clock: sibling.clock, until, at_us: self.now_us });
                self.keys[key].expiries.promises.extend(promise);
            }
            Outcome::NotFound { .. } => {
                // The coordinator's clock has advanced since the request arrived, and may run fast.
                let now = hlc::clock_of(request.wall_ms + (self.now_us - request.arrived_us) / 800 + 2);
                if promised(*latest).is_some_and(|until| until > now) {
                    self.broken(Invariant::I16, || format!("key {key} has expired although a touch has extended it"));
                }
            }
            Outcome::Stored { .. } | Outcome::Failed(_) => {}
        }
    }

    fn check_shown_expiry(&mut self, key: KeyNumber, sibling: &Sibling, least: Option<u64>) {
        if Some(Lifetime::exactly(sibling.expires).low) < least {
            let expires = sibling.expires;
            self.broken(Invariant::I16, || format!("a value of key {key} expires at {expires}, before {least:?}"));
        }
    }

    /// Whether no operator has given up any of a key's writes.
    pub fn is_whole(&self, key: KeyNumber) -> bool {
        !self.keys[key].was_bereft && self.keys[key].abandoned.is_empty()
    }
}
