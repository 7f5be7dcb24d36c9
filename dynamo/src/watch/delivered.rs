//! A bounded history of the changes that a watch has delivered. It is used to drop the copies that arrive from other
//! replicas, and to keep each key's events in order.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet, VecDeque},
    vec::Vec,
};

use xxhash_rust::xxh3::xxh3_64;

use super::{StoredChange, Token, merger::ProbeResult};
use crate::{
    hlc,
    version::{CausalContext, Dot},
};

/// The number of changes remembered: a few seconds at the highest write rates, in about 40 MB.
const DELIVERED_MAX: usize = 200_000;

#[derive(Debug, Default)]
pub(super) struct DeliveryHistory {
    ids: BTreeSet<u64>,
    /// The hash of the key, the clock, the id and the operation of each change, oldest first.
    order: VecDeque<[u64; 4]>,
    /// Keyed by the hash of the key.
    latest: BTreeMap<u64, Latest>,
    /// Changes up to this clock may have been forgotten, or be older than the watch.
    horizon: u64,
    /// Like `horizon`, but by the fastest clock when the watch began. It only determines which changes are verified.
    began: u64,
    highest: u64,
    /// See [`Token::recent`].
    recent: [u64; 4],
    /// The `recent` IDs of the token from which the watch resumed.
    inherited: [u64; 4],
}

/// A summary of the changes delivered for a key.
#[derive(Debug, Default)]
pub(super) struct Latest {
    /// The highest clock, excluding versions that were overwritten by a write with a lower clock.
    pub(super) clock: u64,
    /// Whether the change with that clock is known to have taken effect.
    pub(super) is_certain: bool,
    /// Whether the last change is the result of a read.
    pub(super) is_read: bool,
    /// Whether only lagging logs contained the last change, so that it can be of any age, regardless of its clock.
    pub(super) is_lagging: bool,
    /// The dot of the last change, if it is known, and its clock.
    pub(super) dot: Option<Dot>,
    pub(super) last_clock: u64,
    /// The id of the last change, the hash of its value, and its expiry.
    pub(super) id: u64,
    value: Option<u64>,
    expires: u64,
    /// The versions that the changes have overwritten.
    pub(super) replaced: CausalContext,
    read: Option<Box<Read>>,
}

/// The last read of a key that was delivered.
#[derive(Debug)]
struct Read {
    seen: CausalContext,
    /// The clocks of the values that it found.
    live: Vec<u64>,
    /// The id and the expiry of the change that was delivered before it, if that had a TTL.
    expiring: Option<(u64, u64)>,
    /// The nodes that have logged a write which was dropped only because of a read.
    hidden_on: BTreeSet<u64>,
}

impl Read {
    /// Whether this read shows that a change is obsolete. A touch is an exception: it keeps the value's dot, and can
    /// take effect after a read has found the value expired.
    fn rules_out(&self, change: &StoredChange, dot: Dot) -> bool {
        let is_touched = self.expiring.is_some_and(|(id, expires)| change.id == id && change.expires > expires);
        self.seen.covers(dot) && !self.live.contains(&change.clock) && !is_touched
    }
}

impl Latest {
    pub(super) fn has_value_of(&self, change: &StoredChange) -> bool {
        self.value == change.value.as_deref().map(xxh3_64)
    }

    /// Whether the last change can leave its key without a value.
    pub(super) fn is_removal(&self) -> bool {
        self.value.is_none() || self.expires > 0
    }

    pub(super) fn has_expired(&self, now: u64) -> bool {
        (1..=now).contains(&self.expires)
    }

    /// `expire` keeps a version's value and clock.
    pub(super) fn has_expiry_of(&self, change: &StoredChange) -> bool {
        let shown = |expires: u64| if expires < hlc::NEVER_FROM { expires } else { 0 };
        shown(self.expires) == shown(change.expires)
    }

    pub(super) fn replaces(&self, change: &StoredChange) -> bool {
        let Some(lineage) = &change.lineage else { return false };
        // A read joins concurrent updates of a counter, set or map, and has the clock of only one of them.
        let is_joined = || {
            lineage.is_conflict && !lineage.is_overwritten && self.has_value_of(change) && self.has_expiry_of(change)
        };
        let is_gone = || self.read.as_deref().is_some_and(|read| read.rules_out(change, lineage.dot)) && !is_joined();
        self.replaced.covers(lineage.dot) || change.value.is_some() && is_gone()
    }

    pub(super) fn is_replaced_by(&self, change: &StoredChange) -> bool {
        change.lineage.as_ref().zip(self.dot).is_some_and(|(lineage, dot)| lineage.replaced.covers(dot))
    }
}

impl DeliveryHistory {
    /// For a new watch, by the slowest and the fastest clock that it has seen.
    pub(super) fn begin(slowest: u64, fastest: u64) -> Self {
        Self { horizon: slowest, began: fastest, highest: fastest, ..Self::default() }
    }

    pub(super) fn resume(horizon: u64, recent: [u64; 4]) -> Self {
        Self { horizon, highest: horizon, recent, inherited: recent, ..Self::default() }
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.ids.contains(&id)
    }

    /// Notices are rare and follow their writes closely, so they are not worth an index.
    pub(super) fn has_operation(&self, operation: u64) -> bool {
        self.order.iter().rev().any(|[.., delivered]| *delivered == operation)
    }

    pub(super) fn is_inherited(&self, id: u64) -> bool {
        id != 0 && self.inherited.contains(&id)
    }

    pub(super) fn latest(&self, key: u64) -> Option<&Latest> {
        self.latest.get(&key)
    }

    pub(super) fn horizon(&self) -> u64 {
        self.horizon
    }

    /// Whether the successor of a change may have been forgotten, or logged before the watch first read that log.
    pub(super) fn may_be_outdated(&self, clock: u64) -> bool {
        clock <= self.horizon.max(self.began)
    }

    /// Lets a resumed watch drop the copies of a change without looking at its key.
    pub(super) fn add_recent(&mut self, id: u64) {
        self.recent.rotate_right(1);
        self.recent[0] = id;
    }

    pub(super) fn add(&mut self, key: u64, change: &StoredChange, is_certain: bool, is_lagging: bool) {
        self.ids.insert(change.id);
        self.order.push_back([key, change.clock, change.id, change.operation()]);
        let latest = self.latest.entry(key).or_default();
        if latest.clock <= change.clock || !latest.is_certain || latest.is_replaced_by(change) {
            (latest.clock, latest.is_certain) = (change.clock, is_certain);
        }
        (latest.id, latest.value) = (change.id, change.value.as_deref().map(xxh3_64));
        (latest.last_clock, latest.expires, latest.is_read) = (change.clock, change.expires, false);
        latest.is_lagging = is_lagging;
        latest.dot = change.lineage.as_ref().map(|lineage| lineage.dot);
        change.lineage.iter().for_each(|lineage| latest.replaced.join(&lineage.replaced));
        self.highest = self.highest.max(change.clock);
        if self.order.len() > DELIVERED_MAX
            && let Some([key, clock, id, _]) = self.order.pop_front()
        {
            self.ids.remove(&id);
            self.horizon = self.horizon.max(clock);
            if self.latest(key).is_some_and(|latest| latest.id == id) {
                self.latest.remove(&key);
            }
        }
    }

    /// Adds the result of a read. That of an absent strong key has the clock of a vote, which may have failed.
    pub(super) fn add_read(&mut self, key: u64, state: &StoredChange, found: ProbeResult) {
        let is_certain = state.ballot == 0 || state.value.is_some() || self.latest(key).is_some_and(|it| it.is_certain);
        let expiring = self.latest(key).filter(|it| it.expires > 0).map(|it| (it.id, it.expires));
        self.add(key, state, is_certain, false);
        let live = found.siblings.iter().map(|sibling| sibling.clock).collect();
        let Some(latest) = self.latest.get_mut(&key) else { return };
        let earlier = latest.read.take().filter(|read| !latest.replaced.includes(&read.seen));
        let hidden_on = earlier.map(|read| read.hidden_on).unwrap_or_default();
        (latest.is_read, latest.read) = (true, Some(Box::new(Read { seen: found.context, live, expiring, hidden_on })));
    }

    /// Notes a dropped change. If only a read rules it out, returns how many nodes have logged such a change of its key.
    pub(super) fn add_hidden(
        &mut self,
        key: u64,
        change: &StoredChange,
        nodes: impl Iterator<Item = u64>,
    ) -> Option<usize> {
        let is_delivered = self.contains(change.id) || self.is_inherited(change.id);
        let lineage = change.lineage.as_ref().filter(|it| !is_delivered && !it.is_overwritten)?;
        let latest = self.latest.get_mut(&key).filter(|it| !it.replaced.covers(lineage.dot))?;
        let read = latest.read.as_mut().filter(|read| change.value.is_some() && read.rules_out(change, lineage.dot))?;
        read.hidden_on.extend(nodes);
        Some(read.hidden_on.len())
    }

    /// The last change of a key has turned out to have taken effect.
    pub(super) fn confirm(&mut self, key: u64) {
        self.latest.entry(key).and_modify(|latest| latest.is_certain |= latest.clock == latest.last_clock);
    }

    /// A token with the fields that describe delivered changes.
    pub(super) fn token(&self) -> Token {
        Token { horizon: self.highest, recent: self.recent, ..Token::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::{DELIVERED_MAX, DeliveryHistory, StoredChange};

    #[test]
    fn a_forgotten_change_raises_the_horizon() {
        let mut delivered = DeliveryHistory::default();
        for number in 1..=DELIVERED_MAX as u64 + 1 {
            assert_eq!(delivered.horizon(), 0);
            let change = StoredChange { id: number, clock: 10 * number, ..StoredChange::default() };
            delivered.add(number, &change, true, false);
        }
        assert_eq!(delivered.horizon(), 10);
        assert!(!delivered.contains(1) && delivered.latest(1).is_none());
        assert!(delivered.contains(2) && delivered.latest(2).is_some());
    }
}
