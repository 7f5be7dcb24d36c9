//! The *guard*: per-key metadata about retried writes, which keeps their earlier attempts from undoing later writes. It
//! has two parts.
//!
//! The *write fence* is a minimum clock for new versions, which rejects delayed attempts that have not executed yet. It
//! is a single number, so it cannot overflow.
//!
//! A *pin* remembers one retried write, so that merges can drop its *duplicates*: the versions that its earlier
//! attempts have already created on other nodes. Unlike the object's short list of overwritten operations, pins stay
//! until an audit (the cluster-wide check that precedes purging tombstones) has shown that no duplicate is left. If
//! there are too many pins to keep, a duplicate can reappear as a sibling, but it overwrites nothing.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Content, Dot, Object, SPENT_RECENT_MAX, Version, fingerprint, revision::Revision, stripped_fingerprint};
use crate::{
    bug::{self, Bug},
    hlc,
    ident::OpId,
};

/// The maximum number of pins of each kind (with and without a write fence). They take 17 KiB, and suffice for a
/// thousand writers of one key that retry at once.
pub const PINS_MAX: usize = 1_024;

/// From this many pins on, a put without a context always reads first. Creating its version a second time would add a
/// pin, and concurrent puts in two regions must leave space for the pins of retries.
pub(crate) const CONTENDED_PINS: usize = 64;

/// The bits of a pin's hash that depend on the content. The others also match a stripped version.
const CONTENT_BITS: u64 = 0xffff;

/// Limits on the history that an object retains. Simulations lower them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    pub spent_max: usize,
    pub pins_max: usize,
}

/// Invariants: `pins` ascend by hash, with each hash once; their clocks, and `overflow` unless it is 0, exceed `released`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guard {
    /// The write fence. Every new version gets a higher clock, so an attempt whose limit does not exceed it is
    /// rejected.
    pub fence: u64,
    /// An audit has released the pins up to this clock.
    pub released: u64,
    /// The highest clock of a pin with a write fence that did not fit; 0 if all did.
    pub overflow: u64,
    pub pins: Vec<Pin>,
    /// The TTL revisions, keyed by the dot of the version that they changed.
    pub revisions: BTreeMap<Dot, Revision>,
}

/// A write that may have duplicates. Of two pins with the same hash, a merge keeps the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pin {
    pub hash: u64,
    /// Higher than the clocks of all earlier pins.
    pub clock: u64,
    /// Whether the write's attempts had clock limits. If so, the pin is *fenced*: `clock` is the write fence that it
    /// set, and no earlier attempt has a higher clock.
    pub is_fenced: bool,
    /// Whether the write was overwritten. A fenced pin is spent only by a write that has read the pin and has a higher
    /// clock.
    pub is_spent: bool,
    /// For a fenced pin that is not spent: the clock of an earlier attempt's spent pin, or 0 if there is none.
    pub spent_below: u64,
}

/// The summary of the guard that a read puts into its context token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuardSummary {
    pub fence: u64,
    pub digest: u64,
    /// The hash and clock of each fenced pin that was not spent. `None` if they did not fit into the token.
    pub unspent: Option<Box<[[u64; 2]]>>,
}

impl Memory {
    pub const DEFAULT: Self = Self { spent_max: SPENT_RECENT_MAX, pins_max: PINS_MAX };
}

impl Object {
    pub fn write_fence(&self) -> u64 {
        self.guard.as_ref().map_or(0, |guard| guard.fence)
    }

    pub fn has_overflowed(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.overflow != 0)
    }

    pub(crate) fn fenced_pins(&self) -> usize {
        self.guard.iter().flat_map(|guard| &guard.pins).filter(|pin| pin.is_fenced).count()
    }

    /// The clock of a new version. The write fence counts however far ahead it is.
    pub fn next_clock(&self, wall_ms: u64, seen_clock: u64) -> u64 {
        let fence = if bug::is_on(Bug::ClockBelowFence) { 0 } else { self.write_fence() };
        let known = self.versions.iter().map(|version| version.clock).chain([seen_clock, fence]);
        hlc::next(wall_ms.max(hlc::wall_ms_of(fence)), known)
    }

    pub(crate) fn raise_write_fence(&mut self, fence: u64) {
        if fence > self.write_fence() {
            self.guard.get_or_insert_default().fence = fence;
        }
    }

    /// The clock of a new pin: above `least`, and above everything that an audit may be about to release.
    pub(crate) fn next_pin_clock(&self, least: u64) -> u64 {
        let Some(guard) = &self.guard else { return least.saturating_add(1) };
        let clocks = guard.pins.iter().map(|pin| pin.clock).chain([guard.fence, guard.released]);
        clocks.fold(least, u64::max).saturating_add(1)
    }

    /// Pins a write that this object has, or has overwritten.
    pub(crate) fn pin(&mut self, op_id: &OpId, content: &Content, clock: u64, is_fenced: bool) {
        let Some(hash) = pin_hash(op_id, content).filter(|_| !bug::is_on(Bug::RetryNotPinned)) else { return };
        let guard = self.guard.get_or_insert_default();
        let is_spent = !self.versions.iter().any(|version| version.op_id == *op_id) && !is_fenced;
        guard.insert(Pin { hash, clock, is_fenced, is_spent, spent_below: 0 });
    }

    /// Whether this retry was pinned. A duplicate of it must not renew the pin, which a write may have spent.
    pub(crate) fn is_pinned_after(&self, op_id: &OpId, content: &Content, after: u64) -> bool {
        let pin = self.guard.as_ref().and_then(|guard| Some(guard.pins[guard.find(pin_hash(op_id, content)?).ok()?]));
        pin.is_some_and(|pin| pin.is_fenced && pin.clock > after)
    }

    pub(super) fn is_pinned(&self, op_id: &OpId, content: &Content) -> bool {
        self.guard.as_ref().is_some_and(|guard| pin_hash(op_id, content).is_some_and(|hash| guard.find(hash).is_ok()))
    }

    pub(super) fn pin_of(&self, version: &Version) -> Option<&Pin> {
        let (pins, hash) = (&self.guard.as_ref()?.pins, pin_hash(&version.op_id, &version.content)?);
        let ignored = if version.is_stripped() { CONTENT_BITS } else { 0 };
        pins.get(pins.partition_point(|pin| pin.hash < hash & !ignored)).filter(|pin| pin.hash ^ hash <= ignored)
    }

    fn present_pins(&self) -> impl Iterator<Item = &Pin> {
        self.versions.iter().filter_map(|version| self.pin_of(version))
    }

    /// Spends the unfenced pins that have no version left.
    pub(super) fn spend_pins(&mut self) {
        let live: BTreeSet<u64> = self.present_pins().map(|pin| pin.hash).collect();
        for pin in self.guard.iter_mut().flat_map(|guard| &mut guard.pins).filter(|pin| !pin.is_fenced) {
            pin.is_spent = pin.is_spent || !live.contains(&pin.hash);
        }
    }

    /// Spends the fenced pins that a write at `clock` has read. No other write may: the operation may have a duplicate
    /// elsewhere, which has replaced the write that overwrote it here.
    pub(super) fn spend_read_pins(&mut self, seen: &GuardSummary, clock: u64) {
        for [hash, pinned] in seen.unspent.clone().unwrap_or_else(|| self.overwritten_pins(seen.fence)) {
            if pinned < clock {
                self.guard.get_or_insert_default().insert(Pin::spent(hash, pinned));
            }
        }
    }

    /// The pins that a read of this write fence has probably included.
    fn overwritten_pins(&self, fence: u64) -> Box<[[u64; 2]]> {
        let live = self.versions.iter().filter(|it| it.fingerprint().is_none_or(|hash| !self.is_spent(hash)));
        let live: BTreeSet<u64> = live.filter_map(|version| Some(self.pin_of(version)?.hash)).collect();
        let pins = self.guard.iter().flat_map(|guard| &guard.pins);
        let read = pins.filter(|pin| pin.is_fenced && pin.clock <= fence && !live.contains(&pin.hash));
        read.map(|pin| [pin.hash, pin.clock]).collect()
    }

    pub(super) fn join_guard(&mut self, other: &Self) {
        let Some(theirs) = other.guard.as_ref().filter(|_| self.guard != other.guard) else { return };
        let ours = self.guard.get_or_insert_default();
        ours.fence = ours.fence.max(theirs.fence);
        ours.overflow = ours.overflow.max(theirs.overflow);
        theirs.pins.iter().for_each(|pin| ours.insert(*pin));
        ours.release(theirs.released);
        for (&dot, &revision) in &theirs.revisions {
            ours.revisions.entry(dot).and_modify(|known| *known = revision.max(*known)).or_insert(revision);
        }
    }

    /// Applies bounds. The oldest pins stay: a duplicate usually dates from the start of an outage. Each kind has its
    /// own bound, so that older clients, which pin far more, can't crowd out the others. Most of their pins are mere
    /// guesses, so half of that space goes to the newest ones.
    ///
    /// A fenced pin also stays while its version does, because [`Self::settle`] knows a retry only by its pin.
    pub fn forget(&mut self, memory: Memory) {
        self.spent.truncate(memory.spent_max);
        self.forget_revisions();
        if self.guard.as_ref().is_none_or(|guard| guard.pins.len() <= memory.pins_max) {
            return;
        }
        let kept: BTreeSet<Pin> = self.present_pins().filter(|pin| pin.is_fenced).copied().collect();
        let Some(guard) = &mut self.guard else { return };
        for is_fenced in [false, true] {
            let of_kind = guard.pins.iter().filter(|pin| pin.is_fenced == is_fenced);
            let mut ages: Vec<(u64, u64)> = of_kind.map(|pin| (pin.clock, pin.hash)).collect();
            if ages.len() <= memory.pins_max {
                continue;
            }
            let newest = if is_fenced { 0 } else { memory.pins_max / 2 };
            let (first, last) = (memory.pins_max - newest, ages.len() - 1 - newest);
            let dropped = *ages.select_nth_unstable(first).1..=*ages.select_nth_unstable(last).1;
            guard.pins.retain(|pin| {
                pin.is_fenced != is_fenced || !dropped.contains(&(pin.clock, pin.hash)) || kept.contains(pin)
            });
            if is_fenced {
                guard.overflow = ages.iter().map(|(clock, _)| *clock).fold(guard.overflow, u64::max);
            }
        }
    }

    /// The guard state that a replica must have to apply a write based on a read of this object. `None` if there is
    /// none: once the pins are released, every owner has the write fence.
    pub(crate) fn guard_summary(&self) -> Option<GuardSummary> {
        let pins = self.guard.as_ref().map_or(&[][..], |guard| &guard.pins);
        // A write over a counter, set or map records what it removes, so it needs the state itself.
        let needs_versions = self.has_overflowed() || self.has_state();
        let mut digest = pins.iter().fold(self.write_fence(), Pin::digest);
        if needs_versions {
            digest = self.context.iter().fold(digest, |digest, (actor, seq)| mix(digest, actor.0, seq));
        }
        let unspent = pins.iter().filter(|pin| pin.is_fenced && !pin.is_spent).map(|pin| [pin.hash, pin.clock]);
        (needs_versions || !pins.is_empty()).then(|| GuardSummary {
            fence: self.write_fence(),
            digest,
            unspent: Some(unspent.collect()),
        })
    }

    /// The digest that owners compare before they release the pins up to `horizon`: the last clock among those pins,
    /// then a hash of the pins and of all versions that could be their duplicates. Unlike the record's digest, it does
    /// not change with each write of a hot key. `None` if no pin is that old.
    ///
    /// It stops before the pin of a value that is also remembered as overwritten, which any sibling would then remove.
    pub fn pins_digest(&self, horizon: u64) -> Option<u128> {
        let guard = self.guard.as_ref()?;
        let is_at_risk =
            |it: &&Version| it.content.bytes().and(it.fingerprint()).is_some_and(|hash| self.is_spent(hash));
        let needed = self.versions.iter().filter(is_at_risk).filter_map(|it| self.pin_of(it));
        let needed = needed.filter(|pin| pin.is_fenced);
        let horizon = needed.map(|pin| pin.clock.saturating_sub(1)).fold(horizon, u64::min);
        let last = guard.clocks().filter(|clock| *clock <= horizon).max()?;
        let is_old = |pin: &Pin| pin.clock <= last;
        let pins = guard.pins.iter().filter(|pin| is_old(pin)).fold(0, Pin::digest);
        let duplicates = self.versions.iter().filter(|it| it.clock <= last || self.pin_of(it).is_some_and(is_old));
        let hash = duplicates.fold(pins, |digest, version| mix(digest, version.dot.actor.0, version.dot.seq));
        Some(u128::from(last) << 64 | u128::from(hash))
    }

    /// Whether this is one of its [`Self::pins_digest`]s.
    pub(crate) fn has_pins(&self, digest: u128) -> bool {
        self.pins_digest((digest >> 64) as u64) == Some(digest)
    }

    pub(crate) fn release_pins(&mut self, digest: u128) {
        self.guard.iter_mut().for_each(|guard| guard.release((digest >> 64) as u64));
    }
}

impl Guard {
    pub(crate) fn is_valid(&self) -> bool {
        self.pins.is_sorted_by(|left, right| left.hash < right.hash) && self.clocks().all(|clock| clock > self.released)
    }

    /// The pins as a record stores them: [`Pin::spent_below`] is a spent pin before its own.
    pub(crate) fn stored_pins(&self) -> impl Iterator<Item = Pin> {
        let earlier = |pin: &Pin| (pin.spent_below > 0).then(|| Pin::spent(pin.hash, pin.spent_below));
        self.pins.iter().flat_map(move |pin| earlier(pin).into_iter().chain([*pin]))
    }

    /// The reverse of [`Self::stored_pins`]. Any other repeated hash remains, and makes the guard invalid.
    pub(crate) fn fold_stored_pins(&mut self) {
        self.pins.dedup_by(|pin, earlier| {
            let is_pair = *earlier == Pin::spent(pin.hash, earlier.clock)
                && pin.is_fenced
                && !pin.is_spent
                && self.released < earlier.clock
                && earlier.clock < pin.clock;
            if is_pair {
                *earlier = Pin { spent_below: earlier.clock, ..*pin };
            }
            is_pair
        });
    }

    /// The clocks of everything that an audit has yet to release.
    fn clocks(&self) -> impl Iterator<Item = u64> {
        self.pins.iter().map(|pin| pin.clock).chain(Some(self.overflow).filter(|clock| *clock != 0))
    }

    fn find(&self, hash: u64) -> Result<usize, usize> {
        self.pins.binary_search_by_key(&hash, |pin| pin.hash)
    }

    fn insert(&mut self, pin: Pin) {
        match self.find(pin.hash) {
            Ok(at) => {
                let known = &mut self.pins[at];
                // Without limits, the later pin may well be that of the earlier attempt.
                let stays_spent = !pin.is_fenced && !known.is_fenced && (pin.is_spent || known.is_spent);
                let spent = [pin, *known].into_iter().filter(|it| it.is_fenced).map(|it| it.spent_clock()).max();
                *known = pin.max(*known);
                known.is_spent |= stays_spent;
                if known.is_fenced && !known.is_spent {
                    known.spent_below = spent.filter(|clock| *clock > self.released).unwrap_or(0);
                }
            }
            Err(at) if pin.clock > self.released => self.pins.insert(at, pin),
            Err(_) => {}
        }
    }

    fn release(&mut self, clock: u64) {
        self.released = self.released.max(clock);
        self.pins.retain(|pin| pin.clock > self.released);
        self.pins.iter_mut().filter(|pin| pin.spent_below <= self.released).for_each(|pin| pin.spent_below = 0);
        if self.overflow <= self.released {
            self.overflow = 0;
        }
    }
}

impl Pin {
    pub(crate) fn spent(hash: u64, clock: u64) -> Self {
        Self { hash, clock, is_fenced: true, is_spent: true, spent_below: 0 }
    }

    /// The operation's versions with lower clocks were overwritten.
    pub(super) fn spent_clock(&self) -> u64 {
        if self.is_spent { self.clock } else { self.spent_below }
    }

    fn digest(before: u64, pin: &Self) -> u64 {
        mix(before ^ u64::from(pin.is_spent) ^ pin.spent_below, pin.hash, pin.clock)
    }
}

fn pin_hash(op_id: &OpId, content: &Content) -> Option<u64> {
    Some(stripped_fingerprint(op_id)? & !CONTENT_BITS | fingerprint(op_id, content)? & CONTENT_BITS)
}

fn mix(digest: u64, first: u64, second: u64) -> u64 {
    xxh3_64_with_seed(&(u128::from(first) << 64 | u128::from(second)).to_le_bytes(), digest)
}
