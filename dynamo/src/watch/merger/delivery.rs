//! Orders the changes that a watch delivers for each key, and ensures that a key's last event matches what a read
//! returns.
//!
//! A new change needs no further check if a majority of the owners has logged it, and it either is a Paxos vote on a
//! strong key or overwrites the previous change. After any other change, the key is *verified*: the watch reads it and
//! delivers its newest value, or a delete, unless that was already the last event. The read starts after the change was
//! received, and the logs are read again afterward. Until then, one of the key's changes stays buffered, so that no
//! resume token advances past it.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use super::{
    Held, Holder, Merger, Place, ProbeState, StoredChange,
    verdict::{GAP_WAIT_MS, Verdict},
};
use crate::{
    bug::{self, Bug},
    hlc,
    ident::StoreKey,
    version::Dot,
    watch::delivered::Latest,
};

impl Merger {
    /// The changes that are ready: in clock order, as far as the order of each key allows.
    pub(super) fn decide_all(&mut self) -> Vec<StoredChange> {
        let mut keys: BTreeMap<StoreKey, Vec<Place>> = BTreeMap::new();
        for (place, held) in &self.held {
            keys.entry(held.store_key).or_default().push(*place);
        }
        let (mut ready, mut of_key) = (Vec::new(), Vec::new());
        self.stuck_bytes = 0;
        for places in keys.values_mut() {
            self.order(places);
            self.decide(places, &mut of_key);
            let mut highest = (0, 0);
            for change in of_key.drain(..) {
                highest = highest.max((change.clock, change.id));
                ready.push((highest, change));
            }
        }
        ready.sort_by_key(|(place, _)| *place);
        ready.into_iter().map(|(_, change)| change).collect()
    }

    /// See [`crate::watch::Token::needed`]. Losing the logs of a majority is a gap anyway.
    pub(super) fn needed_logs(&self) -> BTreeSet<u64> {
        let unverified = self.held.iter().filter(|(_, held)| held.is_decided && held.verify_after.is_some());
        let nodes = unverified.filter(|(_, held)| !self.is_on_majority(held)).map(|(place, held)| {
            let is_open =
                |it: &&Holder| self.cursors.get(&it.node).and_then(|log| log.open.get(&it.position)) == Some(place);
            held.holders.iter().find(is_open).map_or(0, |holder| holder.node)
        });
        nodes.chain(self.needed.0.iter().copied()).collect()
    }

    /// Ends a resumed watch that has waited too long for one of those logs. Only that log can reveal which key to
    /// correct.
    pub(super) fn check_needed_logs(&mut self) {
        let unread = self.needed.0.iter().filter_map(|node| self.cursors.get(node)).filter(|it| it.read_until == 0);
        self.is_incomplete |=
            unread.filter_map(|it| it.failed_ms).any(|since_ms| self.time_ms >= since_ms + GAP_WAIT_MS);
    }

    /// A resumed watch needs those logs until it has delivered or dropped every change that they held.
    pub(super) fn release_needed_logs(&mut self) {
        let is_read = |node| self.cursors.get(node).is_none_or(|cursor| cursor.read_until > 0);
        if !self.needed.0.is_empty() && self.needed.0.iter().all(is_read) {
            let turn = *self.needed.1.get_or_insert(self.turn);
            if self.has_decided(turn) {
                self.needed.0.clear();
            }
        }
    }

    /// Keeps the clock order of a key's changes, unless that would put one after a change that has overwritten it.
    fn order(&self, places: &mut [Place]) {
        if places.len() == 1 {
            return;
        }
        let lineage = |place: &Place| self.held[place].change.lineage.as_ref();
        let mut pending: BTreeSet<(Dot, Place)> =
            places.iter().filter_map(|it| Some((lineage(it)?.dot, *it))).collect();
        // A depth-first topological sort. Contexts can't be compared, because they include those of siblings.
        let (mut sorted, mut path) = (Vec::with_capacity(places.len()), Vec::new());
        for place in places.iter() {
            if lineage(place).is_none_or(|lineage| pending.remove(&(lineage.dot, *place))) {
                path.push(*place);
            }
            while let Some(last) = path.last() {
                let overwritten =
                    lineage(last).into_iter().flat_map(|it| it.replaced.iter()).find_map(|(actor, seq)| {
                        let first = pending.range((Dot { actor, seq: 0 }, (0, 0))..).next();
                        first.copied().filter(|(dot, _)| *dot <= Dot { actor, seq })
                    });
                match overwritten.and_then(|entry| pending.take(&entry)) {
                    Some((_, earlier)) => path.push(earlier),
                    None => sorted.extend(path.pop()),
                }
            }
        }
        places.copy_from_slice(&sorted);
        places.sort_by_key(|place| !self.held[place].is_decided);
    }

    /// Decides on the changes of one key, up to the first that has to wait.
    fn decide(&mut self, places: &[Place], ready: &mut Vec<StoredChange>) {
        let (mut unverified, mut newest) = (None, 0);
        for (at, place) in places.iter().enumerate() {
            self.forget_probes(&[*place], newest);
            let held = &self.held[place];
            let verdict = if held.is_decided { Verdict::Drop } else { self.verdict(held, &places[at + 1..]) };
            if !matches!(verdict, Verdict::Deliver { .. } | Verdict::Drop) {
                self.forget_probes(&places[at..], newest);
                return self.wait(verdict, &places[at..]);
            }
            let own = held.verify_after.or(self.is_irregular(held, verdict).then_some(held.received));
            if verdict == Verdict::Drop && self.completes_hidden_majority(place) {
                return self.wait(Verdict::Incomplete, &places[at..]);
            }
            // A busy key is verified once, after its last change.
            let verify_after = own.max(unverified.take().and_then(|earlier| self.release(&earlier)?.verify_after));
            let change = &self.held[place].change;
            if verdict != Verdict::Drop || self.delivered.is_inherited(change.id) {
                self.release_notices(change.operation());
            } else if change.operation() != 0 && !self.delivered.contains(change.id) {
                self.skipped = self.skipped.max(change.clock);
            }
            let held = &self.held[place];
            if let Verdict::Deliver { is_certain } = verdict {
                self.delivered.add(held.key(), &held.change, is_certain, self.is_lagging(held));
                ready.push(held.change.clone());
                newest = newest.max(held.received);
            }
            let is_final = self.is_final_vote(held);
            if is_final {
                self.delivered.confirm(held.key());
            }
            if is_final || verify_after.is_none() || bug::is_on(Bug::WatchSkipsVerification) {
                if is_final || verdict != Verdict::Drop {
                    self.delivered.add_recent(held.change.id);
                }
                self.release(place);
            } else if let Some(held) = self.held.get_mut(place) {
                (held.is_decided, held.verify_after, unverified) = (true, verify_after, Some(*place));
            }
        }
        ready.extend(unverified.and_then(|place| self.verify(place)));
    }

    /// Repeats the probes that began before a delivered change was received in this turn. They may not have seen its value.
    fn forget_probes(&mut self, places: &[Place], turn: u64) {
        for place in places.iter().filter(|_| turn > 0) {
            if let Some(held) = self.held.get_mut(place)
                && matches!(held.probe, ProbeState::InFlight { began } | ProbeState::Done { began, .. } if began <= turn)
            {
                held.probe = ProbeState::Idle { not_before_ms: 0 };
            }
        }
    }

    fn wait(&mut self, verdict: Verdict, places: &[Place]) {
        match verdict {
            Verdict::Deliver { .. } | Verdict::Drop | Verdict::Wait => {}
            Verdict::AwaitWrites => self.quiet_wanted = self.quiet_wanted.max(self.held[&places[0]].received),
            Verdict::AwaitCopies => self.await_copies(places),
            Verdict::Probe => self.start_probe(places),
            Verdict::Stuck => {
                self.stuck_bytes += places.iter().map(|place| self.held[place].change.bytes()).sum::<usize>()
            }
            Verdict::Incomplete => self.is_incomplete = true,
        }
    }

    fn await_copies(&mut self, places: &[Place]) {
        for place in places {
            if self.held[place].ended.is_none() && self.is_quiet(&self.held[place]) {
                let turn = self.read_again();
                self.held.entry(*place).and_modify(|held| held.ended = Some(turn));
            }
        }
    }

    /// Whether a change may not be the successor of the one that was delivered last.
    fn is_irregular(&self, held: &Held, verdict: Verdict) -> bool {
        if held.is_vote() {
            // A dropped vote may have been completed by repair, which logs no votes, or delivered before a resume.
            return verdict != Verdict::Drop || matches!(held.probe, ProbeState::Done { .. });
        }
        let change = &held.change;
        match (self.delivered.latest(held.key()), &change.lineage) {
            // Both may be late copies of changes whose successor was delivered before a resume.
            (Some(latest), Some(_)) => !latest.is_replaced_by(change) || self.may_be_outdated(held),
            (Some(latest), None) => change.clock < latest.clock,
            (None, Some(_)) => self.may_be_outdated(held) && !self.delivered.is_inherited(change.id),
            (None, None) => false,
        }
    }

    /// Releases a key's last change once the key was read. Returns its state, if that was not delivered last.
    fn verify(&mut self, place: Place) -> Option<StoredChange> {
        let held = self.held.get_mut(&place)?;
        if matches!(held.probe, ProbeState::Done { began, .. } if Some(began) < held.verify_after) {
            held.probe = ProbeState::Idle { not_before_ms: 0 };
        }
        let held = &self.held[&place];
        if self.awaits_votes(held) {
            return None;
        }
        let found = match if self.is_quiet(held) { self.probe_result(held) } else { Err(Verdict::AwaitWrites) } {
            Ok(found) => found.clone(),
            Err(verdict) => {
                self.wait(verdict, &[place]);
                return None;
            }
        };
        // A removal may have been reaped before these values were written. If the read has only missed it, the owners
        // log a conflict when they get it, and the key is verified again.
        let is_outlived =
            |last: &Latest| last.is_removal() && !found.siblings.is_empty() && !last.replaced.includes(&found.context);
        let last = self.delivered.latest(held.key()).filter(|last| !is_outlived(last));
        let last = last.and_then(|last| Some((last, last.dot?)));
        let is_stale = last
            .is_some_and(|(last, dot)| self.has_missed(held, dot, last.last_clock, &last.replaced, last.is_lagging));
        // Only its age suggests that the last change was reaped, and it may come from a slow clock.
        let now = hlc::clock_of(self.live().map(|cursor| cursor.now_ms).max().unwrap_or(0));
        let is_guess = last.is_some_and(|(last, dot)| held.may_be_missed(dot) && !last.has_expired(now));
        let (key, newest) = (held.key(), found.siblings.iter().max_by_key(|sibling| sibling.clock));
        let latest = self.delivered.latest(key);
        let state = StoredChange {
            value: newest.map(|sibling| sibling.value.clone()),
            clock: newest.map(|sibling| sibling.clock).or(latest.map(|latest| latest.clock)).unwrap_or(place.0),
            expires: newest.map_or(0, |sibling| sibling.expires),
            id: held.change.id.wrapping_add(self.turn),
            lineage: None,
            ..held.change.clone()
        };
        // A failed change of a strong key's TTL has the same value.
        let is_same_version = |last: &Latest| match last.last_clock == state.clock {
            true => last.has_expiry_of(&state),
            false => state.ballot == 0,
        };
        let is_shown = |last: &Latest| last.has_value_of(&state) && (state.value.is_none() || is_same_version(last));
        let is_shown = latest.is_some_and(is_shown);
        if is_guess && !is_stale && !is_shown {
            self.is_incomplete = true;
            return None;
        }
        self.release(&place);
        if is_stale {
            return None;
        }
        if is_shown {
            if state.ballot != 0 && state.value.is_some() {
                self.delivered.confirm(key);
            }
            return None;
        }
        self.delivered.add_read(key, &state, found);
        Some(state)
    }
}
