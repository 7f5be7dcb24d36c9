//! Registers: the state of keys in strong buckets, where each key has one value and its changes are totally ordered.
//!
//! A register is replicated with CASPaxos (Rystsov, 2018). A proposer asks a majority of the key's owners to promise a
//! new ballot, applies its change to the value with the highest ballot among their responses, and has a majority accept
//! the result. Every owner is an acceptor. Its promise and accepted value are part of the key's record, so they are
//! stored in one transaction, and are transferred, verified and repaired like all other data.
//!
//! Proposals are encoded as objects too: one with a value is an accept request, and one without is a prepare request.
//! In both, [`Register::promised`] is the ballot that the acceptor should promise. Accepting a write thus also promises
//! the proposer's next ballot, so its next change takes only one round trip.
//!
//! A replica adopts an object from read repair or anti-entropy if its ballot is higher, but does not mark it as
//! accepted. No majority may ever have accepted that value, so such a copy does not count as a vote in a read.

use alloc::{boxed::Box, vec::Vec};
use core::mem;

use xxhash_rust::xxh3::xxh3_64;

use super::{Actor, CausalContext, Content, Dot, Object, Version, pending::Pending, put::ReadContext};
use crate::{
    bug::{self, Bug},
    hlc,
    ident::OpId,
    layout::View,
};

/// Orders the proposals for one key. Ballots are unique: each prepare request uses a random number as `proposer`, and
/// every proposal that follows it raises the counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    pub counter: u64,
    pub proposer: u64,
}

impl Ballot {
    /// Below every ballot of a proposer, and above those of initial values.
    const FIRST: u64 = 1 << 48;

    /// Below the ballots of initial values, and above every counter of a [`Dot`].
    const INITIAL: u64 = 1 << 47;

    /// Each view has its own range of ballots with this many bits, more than its operations can exhaust.
    const OF_VIEW: u32 = 46;

    /// An upper bound on the milliseconds since 1970, valid for the next hundred years.
    const TIME_MAX: u64 = 1 << 42;

    /// The lower bound for the ballots of prepare requests under this view. Ballots of a later view exceed all those of
    /// an earlier view, whose owners may have made promises unknown to the current owners. Ballots of later writes
    /// usually exceed those already accepted, so that a new proposer rarely has to prepare twice.
    pub fn least(view: &View, wall_ms: u64) -> Self {
        let views = view.hi.min(1 << (63 - Self::OF_VIEW)) << Self::OF_VIEW;
        Self { counter: Self::FIRST + views + wall_ms.min(Self::TIME_MAX - 1), proposer: 0 }
    }

    /// The highest ballot base of a primary region. Combined with the highest epoch, it nearly fills a counter.
    pub const BASE_MAX: u64 = (1 << (63 - Self::OF_VIEW)) - 1_024;

    /// Whether this ballot was issued by a proposer under `base` or a later base.
    pub(crate) fn reaches(self, base: u64) -> bool {
        base == 0 || self >= Self { counter: Self::FIRST, proposer: 0 }.above_base(base)
    }

    /// This ballot, advanced by `base` epochs.
    pub(crate) fn above_base(self, base: u64) -> Self {
        Self { counter: self.counter + (base.min(Self::BASE_MAX) << Self::OF_VIEW), ..self }
    }

    /// The ballot of a value that was written before its bucket became strong. The latest value has the highest ballot,
    /// whichever replica holds it. A revision raises the ballot above those of copies with an earlier TTL.
    fn initial(object: &Object, version: &Version) -> Self {
        let mut dot = [0; 16];
        dot[..8].copy_from_slice(&version.dot.actor.0.to_le_bytes());
        dot[8..].copy_from_slice(&version.dot.seq.to_le_bytes());
        // Ordered by wall time, then by the rest of the clock, then by a number unique to the version.
        let counter = Self::INITIAL + hlc::wall_ms_of(version.clock).min(Self::INITIAL - 1);
        let revised = object.revision(version.dot).map(|revision| revision.clock.saturating_sub(version.clock));
        let own = xxh3_64(&dot).saturating_add(revised.map_or(0, |after| after.saturating_add(1 << 16)));
        Self { counter, proposer: (version.clock << 48) | (own >> 16) }
    }

    /// The next ballot of a proposer that has seen this one.
    #[must_use]
    pub fn next(self, proposer: u64) -> Self {
        Self { counter: self.counter.max(Self::FIRST) + 1, proposer }
    }

    /// Whether an acceptor that accepted this ballot has made no promise to another proposer since.
    pub(crate) fn settles(self, promised: Self) -> bool {
        promised <= self || promised == self.next(self.proposer)
    }

    /// A number that is unique to the round with this ballot, with overwhelming probability.
    pub fn token(self) -> u64 {
        xxh3_64([self.counter, self.proposer].map(u64::to_le_bytes).as_flattened())
    }

    /// The dot of the value that a proposer writes under this ballot.
    pub fn dot(self) -> Dot {
        Dot { actor: Actor(self.proposer), seq: self.counter }
    }
}

/// The highest promise and clock among a partition's removed registers. Every other key of the partition must also use
/// a higher ballot and a later clock, which costs at most one round trip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Floor {
    /// Nothing is accepted under a ballot whose counter is not above this one.
    pub counter: u64,
    /// The next value of an empty register gets a clock above this one. It also subsumes the write fences of removed
    /// records.
    pub clock: u64,
}

impl Floor {
    /// To be called before a record is removed.
    pub fn raise(&mut self, removed: &Object) {
        if !bug::is_on(Bug::ReapForgetsFence) {
            self.clock = self.clock.max(removed.write_fence());
        }
        let Some(register) = &removed.register else { return };
        self.counter = self.counter.max(register.promised.max(removed.settled()).counter);
        self.clock = removed.versions.iter().map(|version| version.clock).fold(self.clock, u64::max);
    }

    /// To be called when the record of a key was lost that no other replica has: it may have been a promise.
    pub fn raise_for_lost(&mut self, view: &View) {
        // Above what other replicas can have promised in the place of lost records ([`Object::with_lost_promise`]).
        let least = Ballot::least(view, 0).counter + (1 << (Ballot::OF_VIEW - 1));
        self.counter = self.counter.max(least) + Ballot::TIME_MAX;
    }

    /// The lowest ballot that an acceptor may accept.
    fn ballot(&self) -> Ballot {
        if self.counter == 0 { Ballot::default() } else { Ballot { counter: self.counter + 1, proposer: 0 } }
    }
}

/// The actor of a placeholder tombstone for a removed one. It has no ballot of its own.
const REMOVED: Actor = Actor(0);

/// The Paxos state that makes an object a register.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Register {
    /// The last writes that led to the value, in the stored form of [`super::applied::Applied`].
    pub applied: Vec<OpId>,
    /// Part of the value, like `applied`. It is never empty.
    pub pending: Option<Box<Pending>>,
    /// The acceptor accepts nothing below this ballot. Not part of the value: every replica has its own.
    pub promised: Ballot,
    /// Whether the value was accepted here, and not copied from another replica. In a proposal: whether a majority has
    /// accepted its version before, so that the vote is nothing new to a watch.
    pub is_accepted: bool,
}

impl Object {
    /// The ballot of the register's value; zero without one.
    pub fn ballot(&self) -> Ballot {
        let ballots = self.context.iter().map(|(actor, seq)| Ballot { counter: seq, proposer: actor.0 });
        ballots.max().unwrap_or_default()
    }

    /// Whether a proposer has written the register. Otherwise it is empty, is a placeholder for a removed record, or
    /// predates its bucket becoming strong.
    pub fn was_proposed(&self) -> bool {
        self.ballot().counter >= Ballot::FIRST
    }

    /// Whether a read may count its replica as one that has accepted the value. A vote from before the last promotion may
    /// have come too late for it, so another region may have ignored it.
    pub(crate) fn is_vote(&self, ballot_base: u64) -> bool {
        self.register.as_ref().is_some_and(|register| register.is_accepted)
            && (self.ballot().reaches(ballot_base) || bug::is_on(Bug::ReadTrustsOldTerm))
    }

    /// Whether its value is the newer one. A touch from before the bucket was strong did not raise the ballot.
    pub(crate) fn outranks(&self, other: &Self) -> bool {
        let expires = |it: &Self| it.versions.first().map(|version| version.expires);
        let order = self.ballot().cmp(&other.ballot());
        order.is_gt() || order.is_eq() && !self.was_proposed() && expires(self) > expires(other)
    }

    /// Whether it is a counter, set or map from before its bucket was strong. Each replica may have only a part of that.
    pub(crate) fn is_initial_state(&self) -> bool {
        self.versions.iter().any(Version::is_state) && !self.was_proposed()
    }

    /// The ballot that acceptors promised to the value's proposer when they accepted the value.
    fn settled(&self) -> Ballot {
        let ballot = self.ballot();
        ballot.next(ballot.proposer)
    }

    /// Whether the record may be removed. A proposer with a higher promise may have got it from this replica before the value
    /// came, and would not learn of the value from those that have removed it. Intents and saved values keep it too.
    /// `true` if it is no register.
    pub fn is_settled(&self) -> bool {
        let is_kept = self.pending().is_some_and(|pending| {
            !pending.intents.is_empty() && !bug::is_on(Bug::TxnReapIgnoresIntent)
                || !pending.saved.is_empty() && !bug::is_on(Bug::TxnReapIgnoresSaved)
        });
        !is_kept && self.register.as_ref().is_none_or(|register| self.ballot().settles(register.promised))
    }

    /// This object as a register. Of what was written before its bucket was strong, the last write is the initial value,
    /// or else the join of a counter, set or map.
    #[must_use]
    pub fn into_register(mut self) -> Self {
        if self.register.is_none() {
            let last = self.versions.iter().max_by_key(|version| Ballot::initial(&self, version));
            let last = last.map(|last| self.joined_version(last).unwrap_or_else(|| last.clone()));
            let ballot = last.as_ref().map(|last| Ballot::initial(&self, last));
            let applied = last.iter().map(|version| version.op_id).filter(|op_id| !op_id.is_none()).collect();
            self = Self::register_of(last, Register { applied, ..Register::default() });
            ballot.into_iter().for_each(|ballot| self.context.add(ballot.dot()));
        }
        self
    }

    /// A register with this value, which has the ballot of its version.
    pub fn register_of(version: Option<Version>, register: Register) -> Self {
        let versions: Vec<Version> = version.into_iter().collect();
        let context = versions.iter().map(|version| version.dot).collect();
        Self { versions, context, register: Some(register), ..Self::new() }
    }

    /// A proposal that asks for a promise alone.
    pub fn prepare(ballot: Ballot) -> Self {
        Self::register_of(None, Register { promised: ballot, ..Register::default() })
    }

    /// Merges a copy from another replica: the value with the higher ballot is kept, and this replica's promise in any
    /// case.
    pub(super) fn merge_register(&mut self, other: &Self) {
        let mut ours = mem::take(self).into_register();
        let mut theirs = other.clone().into_register();
        if ours.is_initial_state() && theirs.is_initial_state() {
            let versions = ours.versions.iter().chain(&theirs.versions).cloned().collect();
            theirs = Self { versions, ..Self::new() }.into_register();
        }
        if theirs.outranks(&ours) {
            let promised = ours.register.map_or_else(Ballot::default, |register| register.promised);
            let register = Register { promised, is_accepted: false, ..theirs.register.unwrap_or_default() };
            ours = Self { register: Some(register), ..theirs };
        }
        *self = ours;
    }

    /// Makes an acceptor promise what those of removed records had promised.
    pub fn raise_promise(&mut self, floor: &Floor) {
        if let Some(register) = &mut self.register {
            register.promised = register.promised.max(floor.ballot());
        }
    }

    /// A register without a value as a proposer is to see it, if values were removed: it shows the clock that the next one must
    /// exceed, as a tombstone.
    pub fn shown_above(&self, floor: &Floor) -> Option<Self> {
        if floor.clock == 0 || !self.versions.is_empty() || self.ballot() != Ballot::default() {
            return None;
        }
        let wall_ms = hlc::wall_ms_of(floor.clock) + 1;
        let (dot, clock) = (Dot { actor: REMOVED, seq: wall_ms }, hlc::clock_of(wall_ms));
        let version = Version { dot, op_id: OpId::NONE, clock, expires: 0, content: Content::Tombstone };
        Some(Self::register_of(Some(version), self.register.clone().unwrap_or_default()))
    }

    /// The same for a floor that the acceptors lack, because it is that of an earlier primary region.
    pub(crate) fn above_floor(&self, clock: u64) -> Option<Self> {
        let is_below = self.versions.iter().all(|version| version.dot.actor == REMOVED && version.clock <= clock);
        let empty = (clock > 0 && is_below).then(|| Self::register_of(None, self.register.clone().unwrap_or_default()));
        empty?.shown_above(&Floor { counter: 0, clock })
    }

    /// Votes on a proposal as an acceptor. `false` if it is refused; then nothing has changed.
    pub fn vote(&mut self, proposal: &Self) -> bool {
        let (Some(ours), Some(asked)) = (&self.register, &proposal.register) else { return false };
        let (promised, ballot) = (ours.promised, proposal.ballot());
        let is_prepare = ballot == Ballot::default();
        let is_granted = if is_prepare {
            asked.promised > promised && asked.promised > self.ballot()
        } else {
            (ballot >= promised || bug::is_on(Bug::AcceptBelowRegisterPromise)) && ballot >= self.ballot()
        };
        if !is_granted {
            return false;
        }
        let promised = promised.max(asked.promised);
        if is_prepare {
            self.register = self.register.take().map(|register| Register { promised, ..register });
        } else {
            *self = proposal.clone();
            self.register = self.register.take().map(|register| Register { promised, is_accepted: true, ..register });
        }
        true
    }

    /// Makes a register safe whose record was lost and rebuilt from other replicas: what it had promised is unknown, so
    /// it promises a ballot that no proposer can have reached under this view.
    #[must_use]
    pub fn with_lost_promise(mut self, view: &View) -> Self {
        let known = self.register.as_ref().map_or_else(Ballot::default, |known| known.promised);
        let highest = self.ballot().max(known).max(Ballot::least(view, 0));
        if let Some(register) = &mut self.register {
            register.promised = Ballot { counter: highest.counter + Ballot::TIME_MAX, proposer: 0 };
            register.is_accepted = false;
        }
        self
    }

    /// The read context of a register: only its value, regardless of the ballot under which it was last accepted.
    pub fn seen_value(&self) -> ReadContext {
        let dots = self.versions.iter().map(|version| version.dot);
        let context: CausalContext = dots.filter(|dot| dot.actor != REMOVED).collect();
        ReadContext { context, ..ReadContext::default() }
    }

    /// The register's value, unless it was deleted or has expired.
    pub fn value_at(&self, now: u64) -> Option<&Version> {
        self.versions.first().filter(|version| !version.is_expired(now) && version.content != Content::Tombstone)
    }
}

#[cfg(test)]
mod tests;
