//! Decides which of the concurrent versions of a counter, set or map determines its expiry
//! (`docs/design/data-types.md`, "Expiry").
//!
//! The later expiry wins, unless it is outdated: a replica that has missed a change of the TTL still writes the old
//! expiry, or none, into its versions. So a state records when its expiry was set, and when it was last shortened.
//! The records are marks of reserved lanes, which every release can store and join. A [`TtlClock`] dates them.
//!
//! A replica that has missed the end of a key writes the old expiry too. If its update has no TTL of its own, merging
//! lifts that expiry, because the update belongs to a new incarnation ([`Object::lift_ended_ttls`]).

use alloc::vec::Vec;

use super::{Item, Mark, State, retention::TTL_LANES, update::Attempt};
use crate::{
    bug::{self, Bug},
    version::{EXPIRES_LIFTED, Object, Version},
};

/// Its mark has the state's [`Expiry`]: the end as its sequence, or 0 if no TTL was set, and the clock as its tick.
const SET_LANE: u64 = TTL_LANES[0];

/// Its mark has the date of the latest update that shortened the TTL as its tick.
const SHORTENED_LANE: u64 = TTL_LANES[1];

/// Its mark has the [`Lifetime::ending`] of the latest earlier incarnation whose TTL was shortened.
const ENDED_LANE: u64 = TTL_LANES[2];

/// Its marks have the dots of the latest updates that set the TTL.
const SETTER_LANE: u64 = TTL_LANES[3];

const NEVER: u64 = u64::MAX;

/// An expiry time and its origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Expiry {
    end: u64,
    /// False if the key never expires only because no update has given it a TTL.
    is_set: bool,
    /// When it was set ([`TtlClock`]). If it never was: the date of the last version of the key's earlier incarnations.
    clock: u64,
}

/// What one version says about the key's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lifetime {
    pub(super) expiry: Expiry,
    /// The date at which its TTL was last shortened; 0 if it never was.
    pub(super) shortened: u64,
    /// False for a state that a release up to 0.4.0 wrote. It overrides nothing.
    is_recorded: bool,
}

/// The date of the latest TTL event that a writer has seen: a TTL that was set or shortened, a delete, or an ending.
/// The writer's own event comes after it, even if the writer's clock is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TtlClock(u64);

impl TtlClock {
    pub(super) fn of(state: &State) -> Self {
        let marks = [SET_LANE, SHORTENED_LANE, ENDED_LANE].into_iter().flat_map(|lane| state.lane(lane));
        Self(marks.map(|mark| mark.tick).max().unwrap_or(0))
    }

    /// Includes an expiry that may have no mark.
    pub(super) fn with(self, expiry: Expiry) -> Self {
        Self(self.0.max(expiry.clock))
    }

    /// The date of an event that a write with this clock records.
    pub(super) fn next(self, clock: u64) -> u64 {
        Self(self.0.saturating_add(1)).current(clock)
    }

    /// The date of a write that records no event, such as a touch. It shares the date of the latest event, so that the
    /// next one comes after both. An event overrides only what has an earlier date.
    pub(super) fn current(self, clock: u64) -> u64 {
        if bug::is_on(Bug::ReplacedTtlOverrides) { clock } else { clock.max(self.0) }
    }
}

impl Expiry {
    /// `expires` is 0 for never, as in a version.
    pub(super) fn set(expires: u64, clock: u64) -> Self {
        Self { end: if expires == 0 { NEVER } else { expires }, is_set: true, clock }
    }

    pub(super) fn unset(clock: u64) -> Self {
        Self { end: NEVER, is_set: false, clock }
    }

    /// The expiry of a version: 0 for never.
    pub(super) fn expires(self) -> u64 {
        if self.end == NEVER { 0 } else { self.end }
    }

    pub(super) fn has_passed(self, now: u64) -> bool {
        self.end != NEVER && self.end <= now
    }

    /// The sequence of its mark.
    fn sequence(self) -> u64 {
        if self.is_set { self.end } else { 0 }
    }
}

impl Lifetime {
    /// A touch, a restore and an older release set a version's expiry without a mark, so it counts as set by that
    /// version.
    pub(super) fn of(version: &Version, state: &State) -> Self {
        let own = Expiry::set(version.expires, TtlClock::of(state).current(version.clock));
        let decode = |mark: &Mark| match mark.operation.sequence {
            0 => Expiry::unset(mark.tick),
            end => Expiry::set(end, mark.tick),
        };
        let is_recorded = state.lane(SET_LANE).next().is_some();
        let recorded = state.lane(SET_LANE).map(decode).chain((!is_recorded).then_some(Expiry::unset(0)));
        let expiry = match version.expires {
            EXPIRES_LIFTED => Expiry::unset(recorded.map(|it| it.clock).max().unwrap_or(0)),
            _ => recorded.filter(|it| it.end == own.end && version.op_id.is_none()).max().unwrap_or(own),
        };
        let shortened = state.lane(SHORTENED_LANE).map(|mark| mark.tick).max().unwrap_or(0);
        Self { expiry, shortened, is_recorded }
    }

    /// Whether it has an earlier expiry than the other, and has replaced the other's.
    pub(super) fn overrides(&self, other: &Self) -> bool {
        let changed = if other.expiry.is_set { self.shortened } else { self.expiry.clock };
        self.is_recorded
            && self.expiry.end < other.expiry.end
            && changed > other.expiry.clock
            && !bug::is_on(Bug::OutdatedTtlWins)
    }

    /// The expiry that applies to a version with this lifetime and this clock, beside the `others`. A version that was
    /// written after an overriding expiry keeps its own, because that update belongs to the next incarnation.
    pub(super) fn among<'l>(&self, others: impl Iterator<Item = &'l Self>, clock: u64) -> Expiry {
        let overriding = others.filter(|other| other.overrides(self) && clock < other.expiry.end);
        overriding.map(|other| other.expiry).min().unwrap_or(self.expiry)
    }

    /// What later incarnations remember of one that has ended at `expiry`, if its TTL was shortened: its versions may
    /// still exist elsewhere, with the longer TTL.
    pub(super) fn ending(&self, expiry: Expiry) -> Option<Self> {
        (self.shortened != 0).then(|| Self::ended(expiry.end, self.shortened))
    }

    fn ended(end: u64, shortened: u64) -> Self {
        Self { expiry: Expiry::set(end, shortened), shortened, is_recorded: true }
    }
}

impl Object {
    /// Removes each expiry that a version has only inherited from an incarnation that had already ended: a concurrent
    /// version has seen that TTL, and was deleted or had expired when this one was written.
    pub(crate) fn lift_ended_ttls(&mut self) {
        let is_lifted = |version: &&Version| self.has_ended_ttl(version) && !bug::is_on(Bug::EndedTtlInherited);
        let lifted: Vec<_> = self.versions.iter().filter(is_lifted).map(|version| version.dot).collect();
        for version in self.versions.iter_mut().filter(|version| lifted.contains(&version.dot)) {
            version.expires = EXPIRES_LIFTED;
        }
    }

    fn has_ended_ttl(&self, version: &Version) -> bool {
        let decode = |version: &Version| version.content.bytes().and_then(State::decode);
        let mut ended = self.versions.iter().filter(|it| it.is_state() && it.is_expired(version.clock)).peekable();
        if !(version.clock.saturating_add(1)..EXPIRES_LIFTED).contains(&version.expires) || ended.peek().is_none() {
            return false;
        }
        let Some(state) = decode(version) else { return false };
        let lifetime = Lifetime::of(version, &state);
        ended.any(|other| {
            let Some(theirs) = decode(other) else { return false };
            let has_ended = match other.is_emptied() {
                // A delete's date may be ahead of its clock, and only clocks order it with an update.
                true => theirs
                    .deleted_at()
                    .is_some_and(|at| lifetime.expiry.clock < at && at.min(other.clock) <= version.clock),
                // A clock that is behind gives a later version an expiry in the past.
                false => other.clock <= version.clock && Lifetime::of(other, &theirs).overrides(&lifetime),
            };
            has_ended && state.has_inherited_ttl_from(&theirs)
        })
    }
}

impl State {
    /// Whether it has gained content since `other`, from updates that did not set a TTL.
    fn has_inherited_ttl_from(&self, other: &Self) -> bool {
        let mut content = self.entries.iter().filter(|it| !matches!(it.item, Item::Note(_) | Item::Reset { .. }));
        // Releases up to 0.4.0 do not record that they set a TTL, but neither do they renew the mark of the expiry.
        let is_recorded = self.lane(SET_LANE).any(|mark| !other.has_seen(mark.dot));
        is_recorded
            && self.lane(SETTER_LANE).all(|mark| other.has_seen(mark.dot))
            && content.any(|entry| !other.has_seen(entry.dot))
    }

    /// When an empty state lost its TTL. Removing the last entry is no delete, and keeps the record of the TTL.
    pub(super) fn deleted_at(&self) -> Option<u64> {
        self.lane(SET_LANE).filter(|mark| mark.operation.sequence == 0).map(|mark| mark.tick).max()
    }

    /// The [`Lifetime::ending`]s that it remembers.
    pub(super) fn endings(&self) -> impl Iterator<Item = Lifetime> {
        self.lane(ENDED_LANE).map(|mark| Lifetime::ended(mark.operation.sequence, mark.tick))
    }

    /// Whether it was written without knowing of this ending. Otherwise its expiry already takes that into account.
    pub(super) fn has_missed(&self, ending: &Lifetime) -> bool {
        self.endings().all(|known| known != *ending) || bug::is_on(Bug::ReplacedTtlOverrides)
    }

    /// Records the expiry after an attempt that was just applied, and the latest of the `endings`. `before` is `None`
    /// if the key had neither a value nor a delete.
    pub(super) fn record_expiry(
        &mut self,
        attempt: &Attempt,
        before: Option<Expiry>,
        expiry: Expiry,
        endings: &[Lifetime],
    ) {
        let Some(dot) = self.dot_of(attempt) else { return };
        if expiry != Expiry::unset(0) {
            self.replace_lane(SET_LANE, dot, expiry.sequence(), expiry.clock);
        }
        if !expiry.is_set {
            self.clear_lane(SETTER_LANE);
        } else if before != Some(expiry) {
            self.replace_lane(SETTER_LANE, dot, 0, 0);
        }
        if before.is_some_and(|before| expiry.end < before.end) {
            self.replace_lane(SHORTENED_LANE, dot, 0, expiry.clock);
        }
        if let Some(ending) = endings.iter().max_by_key(|it| (it.shortened, it.expiry)) {
            self.replace_lane(ENDED_LANE, dot, ending.expiry.end, ending.shortened);
        }
    }
}
