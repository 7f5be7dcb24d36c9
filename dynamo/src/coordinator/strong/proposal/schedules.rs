//! Randomized tests of Paxos on one strong key. Proposers' messages are arbitrarily delayed or lost, and replicas copy
//! from each other, lose their records and have their tombstones purged. In every schedule, the values that took effect
//! must form a single chain with increasing clocks.

use alloc::{collections::BTreeMap, vec::Vec};

use bytes::Bytes;

use super::{Change, Expected, Mutation, Round, Rules};
use crate::{
    bug::{Bug, assert_noticed},
    ident::OpId,
    layout::View,
    random::Random,
    version::{
        Content, Object,
        register::{Ballot, Floor},
    },
};

const VIEW: View = View { prefix: 0, bits: 0, lo: 1, hi: 1 };
const ACCEPTORS: usize = 3;
const MAJORITY: usize = 2;
const STEPS: usize = 160;

/// Enough schedules to find every injected bug.
const SCHEDULES: u64 = 4_000;

#[derive(Default)]
struct Acceptor {
    register: Option<Object>,
    floor: Floor,
}

impl Acceptor {
    /// The reply to a proposal: `None` if it was accepted.
    fn vote(&mut self, proposal: &Object) -> Option<Object> {
        let mut register = self.register.clone().unwrap_or_default().into_register();
        register.raise_promise(&self.floor);
        if register.vote(proposal) {
            self.register = Some(register.clone());
            if proposal.ballot() != Ballot::default() {
                return None;
            }
        }
        Some(register.shown_above(&self.floor).unwrap_or(register))
    }
}

/// A write that has started. Its number identifies the value that it writes.
struct Proposer {
    is_delete: bool,
    ballot: Ballot,
    promises: Vec<Object>,
    accepted: usize,
    /// The number and clock of the value that it replaces; the number is 0 if there is none.
    replaces: (u64, u64),
}

struct World {
    random: Random,
    acceptors: [Acceptor; ACCEPTORS],
    proposers: Vec<Proposer>,
    /// Proposals in flight: the proposer, the acceptor and the proposal.
    messages: Vec<(usize, usize, Object)>,
    /// The writes that have taken effect, each with the value that it replaced.
    chain: BTreeMap<u64, u64>,
    /// The tombstones that were removed, and their highest clock.
    removed: (Vec<u64>, u64),
    has_lost: bool,
}

/// The number of a register's value; 0 without one.
fn number(object: &Object) -> u64 {
    object.versions.first().map_or(0, |version| version.op_id.client)
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            acceptors: Default::default(),
            proposers: Vec::new(),
            messages: Vec::new(),
            chain: BTreeMap::new(),
            removed: (Vec::new(), 0),
            has_lost: false,
        }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            match self.random.below(100) {
                0..10 => self.begin(),
                10..15 => self.read(),
                15..25 => self.copy(),
                25..31 => self.remove(),
                // What one replica promises afterwards is above everything but the same of another.
                31..33 if !self.has_lost => self.lose(),
                33..36 if !self.messages.is_empty() => {
                    let lost = self.random.index(self.messages.len());
                    self.messages.swap_remove(lost);
                }
                _ if !self.messages.is_empty() => {
                    let next = self.random.index(self.messages.len());
                    let (whose, to, proposal) = self.messages.swap_remove(next);
                    let reply = self.acceptors[to].vote(&proposal);
                    self.answered(whose, &proposal, reply);
                }
                _ => self.begin(),
            }
        }
    }

    fn send(&mut self, whose: usize, proposal: &Object) {
        self.messages.extend((0..ACCEPTORS).map(|to| (whose, to, proposal.clone())));
    }

    fn begin(&mut self) {
        let whose = self.proposers.len();
        // Some have seen what the others have promised.
        let known = self.acceptors[self.random.index(ACCEPTORS)].register.as_ref();
        let known = known.and_then(|register| register.register.as_ref()).map_or(Ballot::default(), |it| it.promised);
        let least = Ballot::least(&VIEW, self.random.below(4));
        let ballot = known.max(least).next(whose as u64 + 1);
        let is_delete = self.random.below(10) < 3;
        self.proposers.push(Proposer { is_delete, ballot, promises: Vec::new(), accepted: 0, replaces: (0, 0) });
        self.send(whose, &Object::prepare(ballot));
    }

    fn answered(&mut self, whose: usize, proposal: &Object, reply: Option<Object>) {
        let ballot = self.proposers[whose].ballot;
        let proposer = &mut self.proposers[whose];
        match reply {
            None => {
                proposer.accepted += 1;
                if proposer.accepted == MAJORITY {
                    let clock = proposal.versions[0].clock;
                    assert!(clock > proposer.replaces.1, "a clock went back");
                    let is_new = !self.chain.contains_key(&(whose as u64 + 1)) && proposer.replaces.0 == 0;
                    assert!(!is_new || clock > self.removed.1, "the clock of a removed value came back");
                    self.establish(whose as u64 + 1);
                    if self.random.below(3) == 0 {
                        self.go_on(proposal);
                    }
                }
            }
            Some(seen) if proposal.ballot() == Ballot::default() => {
                if seen.register.as_ref().map(|register| register.promised) != Some(ballot) {
                    return;
                }
                proposer.promises.push(seen);
                if proposer.promises.len() != MAJORITY {
                    return;
                }
                let Some(current) = proposer.promises.iter().max_by_key(|seen| seen.ballot()).cloned() else { return };
                self.propose(whose, &current);
            }
            Some(_) => {}
        }
    }

    /// The proposer of an accepted value changes it again, under the ballot that it was promised with it.
    fn go_on(&mut self, accepted: &Object) {
        let Some(ballot) = accepted.register.as_ref().map(|register| register.promised) else { return };
        let (promises, is_delete) = (Vec::new(), self.random.below(10) < 3);
        self.proposers.push(Proposer { is_delete, ballot, promises, accepted: 0, replaces: (0, 0) });
        self.propose(self.proposers.len() - 1, accepted);
    }

    /// Asks every acceptor to replace what a proposer knows as the current value.
    fn propose(&mut self, whose: usize, current: &Object) {
        let (proposer, wall_ms) = (&mut self.proposers[whose], self.random.below(3));
        let content =
            if proposer.is_delete { Content::Tombstone } else { Content::Value { bytes: Bytes::new(), hash: 0 } };
        let op_id = OpId { client: whose as u64 + 1, sequence: 1 };
        let change = Change { mutation: Mutation::Set(content, Expected::Anything), op_id, seen_clock: 0, expires: 0 };
        proposer.replaces = (number(current), current.versions.first().map_or(0, |version| version.clock));
        let rules = Rules { patience_ms: 500, wall_ms, lanes_max: 1, is_chosen: true };
        let mut round = Round::new(current, proposer.ballot, rules);
        round.decide(&change, false);
        self.send(whose, &round.proposal());
    }

    /// A value has taken effect, and so has what it replaced.
    fn establish(&mut self, value: u64) {
        if value == 0 || self.chain.contains_key(&value) {
            return;
        }
        let replaced = self.proposers[value as usize - 1].replaces.0;
        let is_gone = |value: &u64| *value == 0 || self.removed.0.contains(value);
        let gone = self.chain.values().filter(|value| is_gone(value)).count();
        let is_taken = if is_gone(&replaced) {
            gone > self.removed.0.len()
        } else {
            self.chain.values().any(|value| *value == replaced)
        };
        assert!(!is_taken, "{value} has replaced {replaced}, and so has another write");
        self.chain.insert(value, replaced);
        self.establish(replaced);
    }

    /// Two replicas are read, and agree.
    fn read(&mut self) {
        let left_out = self.random.index(ACCEPTORS);
        let seen = (0..ACCEPTORS).filter(|at| *at != left_out).map(|at| self.acceptors[at].register.clone());
        let seen: Vec<Object> = seen.map(|register| register.unwrap_or_default().into_register()).collect();
        let is_accepted = |seen: &Object| seen.register.as_ref().is_some_and(|register| register.is_accepted);
        if seen[0].ballot() == seen[1].ballot() && seen.iter().all(is_accepted) {
            self.establish(number(&seen[0]));
        }
    }

    /// One replica takes over what another has, as by read repair and sync.
    fn copy(&mut self) {
        let (from, to) = (self.random.index(ACCEPTORS), self.random.index(ACCEPTORS));
        if let Some(copied) = self.acceptors[from].register.clone().filter(|_| from != to) {
            let mut register = self.acceptors[to].register.clone().unwrap_or_default();
            register.merge(&copied);
            self.acceptors[to].register = Some(register);
        }
    }

    /// An operator removes a tombstone that all replicas have. One of them may miss that.
    fn remove(&mut self) {
        let held: Vec<&Object> = self.acceptors.iter().filter_map(|acceptor| acceptor.register.as_ref()).collect();
        let is_same = held.len() == ACCEPTORS && held.iter().all(|one| one.ballot() == held[0].ballot());
        let is_settled = held.iter().all(|one| one.is_settled());
        if !is_same || !is_settled || held[0].value_at(0).is_some() || held[0].versions.is_empty() {
            return;
        }
        let (value, clock) = (number(held[0]), held[0].versions[0].clock);
        if value > 0 && !self.removed.0.contains(&value) {
            self.establish(value);
            self.removed.0.push(value);
        }
        let missing = self.random.index(2 * ACCEPTORS);
        for (_, acceptor) in self.acceptors.iter_mut().enumerate().filter(|(at, _)| *at != missing) {
            if let Some(register) = acceptor.register.take() {
                acceptor.floor.raise(&register);
            }
        }
        self.removed.1 = self.removed.1.max(clock);
    }

    /// Makes a record unreadable, and rebuilds it from the other acceptors' records. The record is not recent: no
    /// proposer that knows it was accepted is still waiting for the other acceptors.
    fn lose(&mut self) {
        let at = self.random.index(ACCEPTORS);
        self.messages.retain(|(whose, ..)| self.proposers[*whose].accepted == 0);
        let mut others =
            (0..ACCEPTORS).filter(|other| *other != at).filter_map(|at| self.acceptors[at].register.clone());
        let merged = others.next().map(|first| {
            others.fold(first.into_register(), |mut merged, other| {
                merged.merge(&other);
                merged
            })
        });
        let acceptor = &mut self.acceptors[at];
        if acceptor.register.is_some() {
            self.has_lost = true;
            match merged {
                Some(merged) => acceptor.register = Some(merged.with_lost_promise(&VIEW)),
                None => {
                    acceptor.register = None;
                    acceptor.floor.raise_for_lost(&VIEW);
                }
            }
        }
    }
}

#[test]
fn what_takes_effect_forms_one_chain() {
    (0..SCHEDULES).for_each(|seed| World::new(seed).run());
}

#[test]
#[ignore = "long"]
fn mistakes_of_acceptors_are_noticed() {
    assert_noticed(Bug::AcceptBelowRegisterPromise, what_takes_effect_forms_one_chain);
}
