//! Models which of the concurrent versions of a counter, set or map decides its expiry. A TTL that was shortened
//! overrides those that were set before, and any TTL overrides the lack of one. A change of the TTL comes after those
//! that its writer has seen, whatever the clocks.
//!
//! An update without a TTL does not keep that of an incarnation which had already ended.
//!
//! The model does not always know which versions an update has joined, so it keeps bounds.

use dynamo::version::{EXPIRES_EMPTIED, EXPIRES_LIFTED, Object, Version};

use super::{Dots, KeyNumber, Oracle, expiries::Lifetime};
use crate::invariant::Invariant;

type Lives = [(usize, Lifetime)];

/// The clocks at which the TTL of a version was changed; 0 for never.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TtlHistory {
    /// Its expiry was set then or later.
    set: u64,
    /// It was last shortened between these.
    shortened_low: u64,
    shortened_high: u64,
    /// No change of the TTL in its history is dated later.
    dated_high: u64,
    /// The number of the version that set its expiry, if that is certain.
    setter: Option<usize>,
    /// The setter of the expiry that its shortened TTL has replaced, if that is certain.
    replaced: Option<usize>,
}

/// The version that all of them name.
fn agreed(mut numbers: impl Iterator<Item = Option<usize>>) -> Option<usize> {
    let first = numbers.next()?;
    first.filter(|_| numbers.all(|other| other == first))
}

impl Lifetime {
    /// The bounds of the latest expiry; 0 without versions.
    pub(super) fn latest(lives: &Lives) -> Self {
        let ends = || lives.iter().map(|(_, life)| life);
        Self { low: ends().map(|it| it.low).max().unwrap_or(0), high: ends().map(|it| it.high).max().unwrap_or(0) }
    }
}

impl Oracle {
    /// Records the version with this number, which replaces those `before`. If it sets a TTL, `change` says whether
    /// that is certain to be shorter.
    pub(super) fn note_ttl(
        &mut self,
        (key, number): (KeyNumber, usize),
        (before, known): (&Lives, &Dots),
        (change, is_touch): (Option<bool>, bool),
        version: &Version,
    ) {
        let end = Lifetime::exactly(version.expires).low;
        let inherited = before.iter().filter(|(_, life)| life.low == end).map(|(number, _)| self.ttl(key, *number));
        let mut ttl = TtlHistory {
            set: inherited.clone().map(|it| it.set).min().unwrap_or(0),
            dated_high: version.clock.max(self.dated_high(key, known) + 1),
            // A touch may renew the date of an expiry that it does not change.
            setter: agreed(inherited.clone().map(|it| it.setter)).filter(|_| change.is_none() && !is_touch),
            replaced: agreed(inherited.clone().map(|it| it.replaced)),
            shortened_low: inherited.map(|it| it.shortened_low).min().unwrap_or(0),
            shortened_high: known.iter().map(|number| self.ttl(key, number).shortened_high).max().unwrap_or(0),
        };
        if let Some(is_shorter) = change {
            // A recognized retry may have inherited the same expiry.
            if before.iter().all(|(_, life)| life.low != end) {
                (ttl.set, ttl.shortened_low) = (version.clock, if is_shorter { version.clock } else { 0 });
                let latest = before.iter().max_by_key(|(_, life)| life.low).filter(|_| is_shorter);
                (ttl.setter, ttl.replaced) = (Some(number), latest.and_then(|(it, _)| self.ttl(key, *it).setter));
            }
            let follows_delete = before.iter().any(|(it, _)| self.keys[key].minted[*it].expires == EXPIRES_EMPTIED);
            if follows_delete || end < Lifetime::latest(before).high {
                ttl.shortened_high = ttl.dated_high;
            }
        }
        self.keys[key].expiries.ttls.insert(number, ttl);
    }

    /// The lifetimes of these versions, given the TTLs that may override theirs, and those that must.
    pub(super) fn overridden(&self, key: KeyNumber, lives: &Lives, known: &Dots) -> Vec<(usize, Lifetime)> {
        let mut overridden = self.at_earliest(key, lives, known);
        for (number, life) in &mut overridden {
            let clock = self.keys[key].minted[*number].clock;
            let own = self.ttl(key, *number);
            let overriding = lives.iter().filter(|(other, its)| {
                let theirs = self.ttl(key, *other);
                let is_replaced = own.setter.is_some() && own.setter == theirs.replaced;
                let is_earlier = clock.max(own.dated_high) < theirs.shortened_low;
                its.low > EXPIRES_EMPTIED && clock < its.low && (is_replaced || is_earlier)
            });
            life.high = overriding.map(|(_, its)| its.high).fold(life.high, u64::min);
            life.low = life.low.min(life.high);
        }
        overridden
    }

    /// The same with only the lower bounds adjusted. A key remembers a shortened TTL after its version is gone.
    pub(super) fn at_earliest(&self, key: KeyNumber, lives: &Lives, known: &Dots) -> Vec<(usize, Lifetime)> {
        let minted = &self.keys[key].minted;
        let lower = |&(number, life): &(usize, Lifetime)| {
            let is_present = |other: usize| lives.iter().any(|(present, _)| *present == other);
            let overriding = known.iter().filter(|other| self.may_override(key, (*other, is_present(*other)), number));
            let ends = overriding.map(|other| minted[other].expires).filter(|end| minted[number].clock < *end);
            (number, Lifetime { low: ends.fold(life.low, u64::min), ..life })
        };
        lives.iter().map(lower).collect()
    }

    /// Whether a live version may have an outdated TTL, so that it does not extend the version with this number.
    pub(super) fn may_be_outlived(&self, key: KeyNumber, number: usize, lives: &Lives, now: u64) -> bool {
        lives.iter().any(|(other, life)| life.high > now && self.may_override(key, (number, true), *other))
    }

    /// Whether a version that may have seen this one's TTL was a delete or had expired before this one was written.
    pub(super) fn may_be_lifted(&self, key: KeyNumber, number: usize) -> bool {
        let truth = &self.keys[key];
        let Some(states) = &truth.states else { return false };
        let set = self.ttl(key, number).set;
        let version = &truth.minted[number];
        // A touch changes an expiry without a version.
        let has_its_ttl =
            |seen: usize| truth.minted[seen].expires == version.expires || !truth.expiries.touches.is_empty();
        truth.minted.iter().enumerate().any(|(ending, it)| {
            it.clock <= version.clock
                && (EXPIRES_EMPTIED..=version.clock).contains(&it.expires)
                && states.history(ending).possible.iter().any(has_its_ttl)
                && set < it.clock.max(self.dated_high(key, &states.history(ending).possible))
        })
    }

    /// An addition must not expire if it stands beside an earlier delete that has seen every change of its TTL.
    pub(super) fn check_lifted(&mut self, key: KeyNumber, object: &Object) {
        let (truth, lives) = (&self.keys[key], self.lives(key, object));
        let Some(states) = truth.states.as_ref().filter(|_| truth.expiries.touches.is_empty()) else { return };
        let has_ended = |number: usize, delete: usize| {
            let (seen, history) = (states.history(delete).sure, states.history(number).possible);
            let mut setters = history.iter().filter(|it| self.ops[truth.minted[*it].op].ttl_ms != 0);
            states.is_delete(delete)
                && states.adds_to(number, &seen)
                && truth.minted[delete].clock < truth.minted[number].clock
                && setters.all(|it| seen.contains(it))
        };
        let expiring = lives.iter().filter(|(number, life)| {
            (truth.minted[*number].clock + 1..EXPIRES_LIFTED).contains(&life.low) && !truth.collapsed.contains(*number)
        });
        let emptied = || lives.iter().filter(|(number, _)| truth.minted[*number].expires == EXPIRES_EMPTIED);
        let mut inheriting = expiring.filter(|(number, _)| emptied().any(|(delete, _)| has_ended(*number, *delete)));
        if let Some((number, _)) = inheriting.next() {
            let text = self.text(truth.minted[*number].op);
            self.broken(Invariant::I15, || format!("{text} keeps the TTL that key {key} had before its delete"));
        }
    }

    fn may_override(&self, key: KeyNumber, (number, is_present): (usize, bool), other: usize) -> bool {
        let truth = &self.keys[key];
        let (Some(ours), Some(theirs)) = (truth.expiries.ttls.get(&number), truth.expiries.ttls.get(&other)) else {
            return false;
        };
        let [end, their_end] = [number, other].map(|it| Lifetime::exactly(truth.minted[it].expires).low);
        let has_no_ttl = is_present && their_end == u64::MAX;
        (EXPIRES_EMPTIED + 1..their_end).contains(&end) && (has_no_ttl || ours.shortened_high > theirs.set)
    }

    /// The latest date that a change of the TTL in these versions can have. One that is no update may be a delete.
    fn dated_high(&self, key: KeyNumber, versions: &Dots) -> u64 {
        let truth = &self.keys[key];
        versions.iter().fold(0, |high, number| match truth.expiries.ttls.get(&number) {
            Some(ttl) => high.max(ttl.dated_high),
            None => truth.minted[number].clock.max(high + 1),
        })
    }

    fn ttl(&self, key: KeyNumber, number: usize) -> TtlHistory {
        let truth = &self.keys[key];
        let ttl = truth.expiries.ttls.get(&number).copied().unwrap_or_default();
        // A collapse may have given it the expiry of another version.
        TtlHistory { setter: ttl.setter.filter(|_| !truth.collapsed.contains(number)), ..ttl }
    }
}
