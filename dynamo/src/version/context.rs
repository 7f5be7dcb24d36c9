//! Causal contexts: version vectors that record which writes of one key have been seen. A write's ID (*dot*) is an
//! actor ID and a counter, and a context holds the highest counter of each actor.
//!
//! An entry covers *all* of that actor's dots on this key, up to the counter. That is correct only because an actor has
//! seen every version that it ever created. For the same reason, a context must never be used for another key, or
//! extended by guessing.

use alloc::vec::Vec;
use core::mem;

use super::{Actor, Dot};

/// A version vector for one key: the highest counter seen from each actor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CausalContext {
    /// Sorted by actor, with no duplicate actors and no zero counters.
    entries: Vec<(Actor, u64)>,
}

impl CausalContext {
    pub const fn new() -> Self {
        Self { entries: Vec::new() }
    }

    /// A context from the entries of a record or token; `None` unless they strictly ascend by actor and no counter is
    /// zero.
    pub fn from_entries(entries: Vec<(Actor, u64)>) -> Option<Self> {
        let ascends = entries.windows(2).all(|pair| pair[0].0 < pair[1].0);
        (ascends && entries.iter().all(|&(_, seq)| seq > 0)).then_some(Self { entries })
    }

    pub fn covers(&self, dot: Dot) -> bool {
        dot.seq <= self.seen(dot.actor)
    }

    /// The highest counter seen from `actor`; 0 for none.
    pub fn seen(&self, actor: Actor) -> u64 {
        match self.position(actor) {
            Ok(at) => self.entries[at].1,
            Err(_) => 0,
        }
    }

    /// Whether this context covers every dot that `other` covers.
    pub fn includes(&self, other: &Self) -> bool {
        other.entries.iter().all(|&(actor, seq)| seq <= self.seen(actor))
    }

    /// Adds a dot, which implicitly covers all earlier dots of its actor on this key.
    pub fn add(&mut self, dot: Dot) {
        match self.position(dot.actor) {
            Ok(at) => self.entries[at].1 = self.entries[at].1.max(dot.seq),
            Err(at) => self.entries.insert(at, (dot.actor, dot.seq)),
        }
    }

    pub fn join(&mut self, other: &Self) {
        if self.includes(other) {
            return;
        }
        let joined = Vec::with_capacity(self.entries.len() + other.entries.len());
        let ours = mem::replace(&mut self.entries, joined);
        let (mut ours, mut theirs) = (ours.into_iter().peekable(), other.entries.iter().copied().peekable());
        while let Some(entry) = match (ours.peek(), theirs.peek()) {
            (Some(our), Some(their)) if our.0 == their.0 => ours.next().max(theirs.next()),
            (Some(our), Some(their)) if our.0 > their.0 => theirs.next(),
            (Some(_), _) => ours.next(),
            (None, _) => theirs.next(),
        } {
            self.entries.push(entry);
        }
    }

    /// The entries, ascending by actor.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (Actor, u64)> + '_ {
        self.entries.iter().copied()
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn entry(&self, at: usize) -> Option<(Actor, u64)> {
        self.entries.get(at).copied()
    }

    /// The position of an actor's entry, or where it would be inserted.
    pub(crate) fn position(&self, actor: Actor) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&actor, |&(known, _)| known)
    }
}

impl FromIterator<Dot> for CausalContext {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut context = Self::new();
        for dot in dots {
            context.add(dot);
        }
        context
    }
}
