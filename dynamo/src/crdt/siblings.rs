//! Computes the current state of a counter, set or map by merging the CRDT states in all of its key's concurrent
//! versions.
//!
//! A TTL applies to the whole key. An expired version is still merged if a live version's state was created before it
//! expired, or shares a writer with it, because a concurrent update has then extended the key's TTL. Otherwise it
//! belongs to an earlier incarnation of the key, and is ignored. An outdated TTL extends nothing ([`super::expiry`]).
//!
//! A version whose state is empty is stored as expired ([`Version::is_emptied`]), so that reads and garbage collection
//! treat it like a tombstone. It is always merged, because it records what was removed.

use alloc::{collections::BTreeSet, vec::Vec};
use core::mem;

use bytes::Bytes;

use super::{
    Kind, State,
    codec::for_clients,
    expiry::{Expiry, Lifetime, TtlClock},
    retention::Retained,
    update::{Applied, Attempt, Change, Update},
    wrong_kind,
};
use crate::{
    hlc::clock_of,
    ident::OpId,
    layout::ConflictRule,
    operation::{Failure, Sibling, value_hash},
    version::{Actor, Content, Dot, EXPIRES_EMPTIED, EXPIRES_LIFTED, Object, Version},
};

/// The maximum number of versions of earlier incarnations that an update keeps: one for each owner that may have
/// written concurrently.
const EXPIRED_KEPT: usize = 3;

/// How long an expired version whose TTL was shortened is kept at least. It tells the expired content from the rest in
/// the versions of a node that has missed the new TTL. Every update replicates it for that long.
const SHORTENED_KEPT_MS: u64 = 3_600_000;

/// The joined CRDT state of a key at a given time.
#[derive(Debug, Default)]
pub struct JoinedState {
    pub state: State,
    /// The latest expiry of its live versions; `None` without a live version.
    expiry: Option<Expiry>,
    /// The highest clock of its versions.
    pub clock: u64,
    /// The earliest birth of its live versions. A loaded state has none.
    live_since: Option<u64>,
    /// Whether the key also has a live value that is not a CRDT state.
    has_plain: bool,
    /// The versions of earlier incarnations.
    expired: Vec<Part>,
    /// The [`Lifetime::ending`]s that any of the key's versions remembers.
    endings: Vec<Lifetime>,
    /// Covers all of the key's versions, including those of earlier incarnations.
    ttl_clock: TtlClock,
    /// The dots of its versions, or of those that they repeat.
    origins: Vec<Dot>,
}

/// One version of a counter, set or map.
#[derive(Debug)]
struct Part {
    version: Version,
    state: State,
    lifetime: Lifetime,
    /// The version's own expiry, or the one that overrides it.
    expiry: Expiry,
}

/// The new version of a key after an update.
#[derive(Debug)]
pub struct Updated {
    pub content: Content,
    pub expires: u64,
    /// The versions that the update does not replace.
    pub kept: Vec<Version>,
    pub retained: Retained,
}

impl Object {
    /// Whether any of the object's values is marked as a CRDT state.
    pub fn has_state(&self) -> bool {
        self.versions.iter().any(Version::is_state)
    }

    /// The values that a read returns. Concurrent CRDT states are joined into one value. That value comes first,
    /// because a restore can bring back a deleted state only with the put that replaces the key.
    pub fn siblings(&self, rule: ConflictRule, now: u64) -> Vec<Sibling> {
        let shown = self.present(rule, now);
        // Counted first, so that the list is allocated once: nearly always there is one value.
        let mut siblings = Vec::with_capacity(shown.clone().count());
        let needs_join = |version: &Version| self.versions.len() > 1 || version.expires == EXPIRES_LIFTED;
        let is_joined = shown.clone().any(|version| needs_join(version) && version.is_state());
        if is_joined {
            siblings.extend(JoinedState::of(self, now).sibling());
        }
        for &Version { ref content, clock, expires, .. } in shown {
            let Content::Value { bytes, hash } = content else { continue };
            if is_joined && State::decode(bytes).is_some() {
                continue;
            }
            let (hash, value) = for_clients(bytes).map_or_else(|| (*hash, bytes.clone()), |it| (value_hash(&it), it));
            siblings.push(Sibling { value_bytes: value.len() as u32, value, clock, hash, expires });
        }
        siblings
    }

    /// Whether the object has unexpired values although a read finds none: either they lost to a dead write, or they
    /// are CRDT states whose join is empty or has expired.
    pub fn is_hidden(&self, rule: ConflictRule, now: u64) -> bool {
        self.live().any(|version| !version.is_expired(now)) && self.siblings(rule, now).is_empty()
    }

    /// Makes every version of a hidden object dead, so that none can show once another is gone. Each state becomes the
    /// empty join, because a merge with the original object may restore any of the others. One whose TTL was overridden
    /// gets the expiry that applied to it.
    pub fn collapse(&mut self, now: u64) {
        let joined = JoinedState::of(self, now);
        let emptied = (!joined.is_live()).then(|| Updated::new(&joined.state, EXPIRES_EMPTIED).content);
        self.versions.retain_mut(|version| {
            if let Some(part) = joined.expired.iter().find(|part| part.version.dot == version.dot) {
                version.expires = part.expiry.expires();
            }
            if let Some(emptied) = emptied.as_ref().filter(|_| version.is_state() && !version.is_expired(now)) {
                (version.content, version.expires) = (emptied.clone(), EXPIRES_EMPTIED);
            }
            version.content.bytes().is_none() || version.is_expired(now)
        });
        self.forget_revisions();
    }

    /// Whether it holds a counter, set or map of which some version expires before `expires`.
    pub(crate) fn has_state_to_extend(&self, now: u64, expires: u64) -> bool {
        let is_due =
            |version: &Version| version.is_state() && (EXPIRES_EMPTIED + 1..expires).contains(&version.expires);
        self.versions.iter().any(is_due) && JoinedState::of(self, now).is_live()
    }

    /// One version for all of its states, unless the `last` one is enough or a plain value wins. It must be the same at
    /// every replica, so it does not depend on the time.
    pub(crate) fn joined_version(&self, last: &Version) -> Option<Version> {
        let states = self.versions.iter().filter(|version| version.is_state());
        let last_live = states.map(|version| version.expires.wrapping_sub(1)).max()?;
        if let Some(winner) = self.plain_winner() {
            return Some(winner.clone());
        }
        let joined = JoinedState::of(self, last.clock.min(last_live).max(EXPIRES_EMPTIED));
        let expires = joined.expiry.map_or(EXPIRES_EMPTIED, Expiry::expires);
        let Updated { content, expires, .. } = Updated::new(&joined.state, expires);
        let dot = Dot { actor: Actor((value_hash(content.bytes()?) as u64 ^ expires) | 1), seq: 1 };
        let is_new = content != last.content && !joined.state.seen.is_empty();
        is_new.then_some(Version { dot, op_id: OpId::NONE, clock: last.clock.saturating_add(1), expires, content })
    }
}

impl Updated {
    pub(crate) fn new(state: &State, expires: u64) -> Self {
        let bytes = Bytes::from(state.encode());
        let expires = if state.kind().is_some() { expires } else { EXPIRES_EMPTIED };
        Self {
            content: Content::Value { hash: value_hash(&bytes), bytes },
            expires,
            kept: Vec::new(),
            retained: Retained::default(),
        }
    }
}

impl JoinedState {
    pub fn of(object: &Object, now: u64) -> Self {
        let (mut joined, mut parts) = (Self::default(), Vec::new());
        for version in object.live() {
            match version.content.bytes().and_then(State::decode) {
                None => joined.has_plain |= !version.is_expired(now),
                Some(state) => parts.push(Part::new(version, state)),
            }
        }
        for at in 0..parts.len() {
            let Part { state, version, .. } = &parts[at];
            let names = parts.iter().flat_map(|other| other.state.fields_put_over(state, version.clock));
            let names: BTreeSet<Bytes> = names.collect();
            if !names.is_empty() {
                parts[at].remove_increments(&names);
            }
        }
        joined.endings = parts.iter().flat_map(|part| part.state.endings()).collect();
        let ttl_clocks = parts.iter().map(|part| TtlClock::of(&part.state).with(part.lifetime.expiry));
        joined.ttl_clock = ttl_clocks.max().unwrap_or_default();
        let with_content = parts.iter().filter(|part| !part.version.is_emptied());
        let lifetimes: Vec<Lifetime> = with_content.map(|part| part.lifetime).collect();
        for part in &mut parts {
            let missed = joined.endings.iter().filter(|ending| part.state.has_missed(ending));
            part.expiry = part.lifetime.among(lifetimes.iter().chain(missed), part.version.clock);
        }
        joined.expired =
            parts.extract_if(.., |part| part.expiry.has_passed(now) && !part.version.is_emptied()).collect();
        let ended = joined.expired.iter().filter(|part| part.has_ended_beside(&parts));
        let ended: Vec<Dot> = ended.map(|part| part.version.dot).collect();
        for part in parts {
            let is_live = !part.version.is_emptied();
            joined.add(part, is_live);
        }
        while let Some(at) = joined.expired.iter().position(|part| joined.continues(part)) {
            let mut part = joined.expired.remove(at);
            if ended.contains(&part.version.dot) {
                part.clear();
            }
            joined.add(part, false);
        }
        joined
    }

    /// Whether an expired version belongs to the live incarnation.
    fn continues(&self, part: &Part) -> bool {
        let overlaps = self.live_since.is_some_and(|since| !part.expiry.has_passed(since));
        overlaps || self.expiry.is_some() && part.state.is_related(&self.state)
    }

    fn add(&mut self, Part { version, mut state, expiry, .. }: Part, is_live: bool) {
        if state.is_touch(&version) {
            self.origins.extend(&state.origins);
        } else {
            self.origins.push(version.dot);
        }
        state.origins.clear();
        if is_live && state.born != 0 {
            self.live_since = Some(self.live_since.map_or(state.born, |since| since.min(state.born)));
        }
        if self.state.seen.is_empty() {
            self.state = state;
        } else {
            self.state.join(&state);
        }
        self.clock = self.clock.max(version.clock);
        self.expiry = self.expiry.max(is_live.then_some(expiry));
    }

    pub(crate) fn is_live(&self) -> bool {
        self.expiry.is_some() && self.state.kind().is_some()
    }

    /// Extends the state until `expires`, as a new version: a replica that has missed the touch may replace or drop the
    /// old ones. It names them, so that their contexts stay valid.
    pub fn touch(mut self, now: u64, expires: u64) -> Updated {
        self.origins.sort_unstable();
        self.origins.dedup();
        self.state.origins = self.origins;
        self.state.ttl = self.state.ttl.max(expires.saturating_sub(now));
        let extended = |kept: u64| if kept == 0 { 0 } else { kept.max(expires) };
        let expires = self.expiry.map(Expiry::expires).map_or(EXPIRES_EMPTIED, extended);
        let kept = self.expired.into_iter().map(|part| part.version).collect();
        Updated { kept, ..Updated::new(&self.state, expires) }
    }

    /// The one value that a read returns for all of its versions; `None` if it is empty or has expired.
    pub fn sibling(&self) -> Option<Sibling> {
        let expires = self.expiry.filter(|_| self.state.kind().is_some())?.expires();
        let value = Bytes::from(self.state.for_clients().encode());
        Some(Sibling { value_bytes: value.len() as u32, hash: value_hash(&value), value, clock: self.clock, expires })
    }

    /// Applies an update at the clock `now`. With `expires` 0, the key keeps its expiry.
    pub fn update(mut self, update: &Update, attempt: &Attempt, now: u64, expires: u64) -> Result<Updated, Failure> {
        if self.has_plain {
            return Err(wrong_kind(None, update.kind));
        }
        let kept_expiry = self.expiry.filter(|_| self.state.kind().is_some());
        // Other replicas may still have the deleted TTL, so the first one after a delete counts as shortened.
        let expiry_before = kept_expiry.or_else(|| self.state.deleted_at().map(Expiry::unset));
        if self.expiry.is_none() {
            self.state.born = now;
        }
        let last_clock = self.expired.iter().map(|part| part.version.clock).fold(self.clock, u64::max);
        let mut endings = mem::take(&mut self.endings);
        endings.extend(self.expired.iter().filter_map(|part| part.lifetime.ending(part.expiry)));
        let clears = update.changes.contains(&Change::Clear);
        let may_clear =
            |state: &State| !state.has_operation(attempt.operation) && state.check_kind(update.kind).is_ok();
        if clears && may_clear(&self.state) {
            // Another replica may have extended what has expired here.
            self.expired.extract_if(.., |part| may_clear(&part.state)).for_each(|part| self.state.join(&part.state));
        }
        let is_extended = attempt.has_notes || self.state.is_extended();
        for Part { state, .. } in &self.expired {
            let births = state.seen.keys().map(|writer| writer.birth);
            self.state.retired = births.fold(self.state.retired.max(state.retired), u64::max);
        }
        let Applied { is_new, retained } = self.state.apply(update, attempt)?;
        if !is_extended {
            self.state.retired = 0;
        }
        self.state.ttl = self.state.ttl.max(expires.saturating_sub(now));
        let date = self.ttl_clock.next(attempt.clock);
        let expiry = match kept_expiry {
            _ if is_new && clears && self.state.kind().is_none() => Expiry::unset(date),
            Some(kept) if expires == 0 || !is_new => kept,
            None if expires == 0 => Expiry::unset(self.ttl_clock.current(last_clock)),
            Some(_) | None => Expiry::set(expires, date),
        };
        self.state.record_expiry(attempt, expiry_before, expiry, &endings);
        self.state.record_fallback_put(update, attempt);
        let updated = Updated { retained, ..Updated::new(&self.state, expiry.expires()) };
        Ok(if is_new && clears {
            updated
        } else {
            Updated { kept: self.kept(now, attempt.retention.is_partitioned), ..updated }
        })
    }

    /// The versions of earlier incarnations that may have expired only by this node's clock. However far ahead that is,
    /// a version has expired for everybody once its whole TTL has passed since the new incarnation began.
    ///
    /// During a partition, the oldest with a shortened TTL stay however long it lasts: those that were kept when it
    /// began, and the one that was live then. The other side may be updating that one.
    fn kept(self, now: u64, is_partitioned: bool) -> Vec<Version> {
        let Self { state, mut expired, .. } = self;
        expired.retain(|part| {
            part.version.is_expired(now) && !part.version.is_demoted() && !part.state.is_related(&state)
        });
        expired.sort_by_key(|part| part.version.expires);
        let shortened = expired.extract_if(.., |part| is_partitioned && part.lifetime.shortened != 0);
        let oldest: Vec<Part> = shortened.take(EXPIRED_KEPT + 1).collect();
        let may_live = |Part { version, state: own, lifetime, .. }: &Part| {
            // A touch may have extended it.
            let ttl = own.ttl.max(version.expires.saturating_sub(version.clock));
            let ttl = if lifetime.shortened == 0 { ttl } else { ttl.max(clock_of(SHORTENED_KEPT_MS)) };
            now < state.born.saturating_add(ttl)
        };
        let newest = expired.into_iter().rev().filter(may_live).take(EXPIRED_KEPT);
        newest.chain(oldest).map(|part| part.version).collect()
    }
}

impl Part {
    fn new(version: &Version, state: State) -> Self {
        let lifetime = Lifetime::of(version, &state);
        Self { version: version.clone(), state, lifetime, expiry: lifetime.expiry }
    }

    /// Whether this expired version is outlived only by versions with an outdated TTL, which do not extend it.
    fn has_ended_beside(&self, others: &[Self]) -> bool {
        let live = || others.iter().filter(|other| !other.version.is_emptied());
        let is_outdated = |other: &Self| self.lifetime.overrides(&other.lifetime);
        let continues = |other: &Self| {
            other.state.born != 0 && !self.expiry.has_passed(other.state.born) || other.state.is_related(&self.state)
        };
        live().any(is_outdated) && live().all(|other| is_outdated(other) || !continues(other))
    }

    /// Turns its expiry into a removal of its content.
    fn clear(&mut self) {
        let update = Update { kind: self.state.kind().unwrap_or(Kind::Set), changes: Vec::from([Change::Clear]) };
        let mut cleared = self.state.clone();
        if cleared.apply(&update, &self.derived_attempt(u128::MAX)).is_ok() {
            self.state = cleared;
        }
    }

    fn remove_increments(&mut self, names: &BTreeSet<Bytes>) {
        let hash = names.iter().fold(0, |hash, name| hash ^ value_hash(name));
        self.state.remove_increments(names, &self.derived_attempt(hash));
    }

    /// Its writer is derived from the version and a hash of the change, so that all replicas make the same change.
    fn derived_attempt(&self, change: u128) -> Attempt {
        let (_, hash) = self.version.content.digest();
        let attempt = Attempt::only(Dot { actor: Actor((hash ^ change) as u64), seq: 1 });
        Attempt { has_notes: self.state.is_extended(), ..attempt }
    }
}
