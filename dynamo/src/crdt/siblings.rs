//! Computes the current state of a counter, set or map by merging the CRDT states in all of its key's concurrent
//! versions.
//!
//! A TTL applies to the whole key. An expired version is still merged if a live version's state was created before it
//! expired, or shares a writer with it, because a concurrent update has then extended the key's TTL. Otherwise it
//! belongs to an earlier incarnation of the key, and is ignored.
//!
//! A version whose state is empty is stored as expired ([`Version::is_emptied`]), so that reads and garbage collection
//! treat it like a tombstone. It is always merged, because it records what was removed.

use alloc::vec::Vec;
use core::cmp::Reverse;

use bytes::Bytes;

use super::{
    State,
    codec::for_clients,
    retention::Retained,
    update::{Applied, Attempt, Change, Update},
    wrong_kind,
};
use crate::{
    bug::{self, Bug},
    ident::OpId,
    layout::ConflictRule,
    operation::{Failure, Sibling, value_hash},
    version::{Actor, Content, Dot, EXPIRES_EMPTIED, Object, Version},
};

/// The maximum number of versions of earlier incarnations that an update keeps: one for each owner that may have
/// written concurrently.
const EXPIRED_KEPT: usize = 3;

/// The joined CRDT state of a key at a given time.
#[derive(Debug, Default)]
pub struct JoinedState {
    pub state: State,
    /// The latest expiry of its live versions, with 0 for never; `None` without a live version.
    pub expires: Option<u64>,
    /// The highest clock of its versions.
    pub clock: u64,
    /// The earliest birth of its live versions. A loaded state has none.
    live_since: Option<u64>,
    /// Whether the key also has a live value that is not a CRDT state.
    has_plain: bool,
    /// The versions of earlier incarnations.
    expired: Vec<(Version, State)>,
    /// The dots of its versions, or of those that they repeat.
    origins: Vec<Dot>,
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
        let is_joined = self.versions.len() > 1 && shown.clone().any(Version::is_state);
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
    /// are CRDT states whose join is empty.
    pub fn is_hidden(&self, rule: ConflictRule, now: u64) -> bool {
        self.live().any(|version| !version.is_expired(now)) && self.siblings(rule, now).is_empty()
    }

    /// Makes every version of a hidden object dead, so that none can show once another is gone. Each state becomes the
    /// empty join, because a merge with the original object may restore any of the others.
    pub fn collapse(&mut self, now: u64) {
        let joined = JoinedState::of(self, now);
        let emptied = (!joined.is_live()).then(|| Updated::new(&joined.state, EXPIRES_EMPTIED).content);
        self.versions.retain_mut(|version| {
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
        let Updated { content, expires, .. } = Updated::new(&joined.state, joined.expires.unwrap_or(EXPIRES_EMPTIED));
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
        let mut joined = Self::default();
        for version in object.live() {
            let is_live = !version.is_expired(now);
            match version.content.bytes().and_then(State::decode) {
                None => joined.has_plain |= is_live,
                Some(state) if is_live || version.is_emptied() => joined.add(version, state, is_live),
                Some(state) => joined.expired.push((version.clone(), state)),
            }
        }
        if let Some(since) = joined.live_since {
            let overlapping: Vec<_> = joined.expired.extract_if(.., |(version, _)| since < version.expires).collect();
            overlapping.into_iter().for_each(|(version, state)| joined.add(&version, state, false));
        }
        while joined.expires.is_some()
            && let Some(at) = joined.expired.iter().position(|(_, state)| state.is_related(&joined.state))
        {
            let (version, state) = joined.expired.remove(at);
            joined.add(&version, state, false);
        }
        joined
    }

    fn add(&mut self, version: &Version, mut state: State, is_live: bool) {
        if state.is_touch(version) {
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
        if is_live {
            let later = |other: u64| if other == 0 || version.expires == 0 { 0 } else { other.max(version.expires) };
            self.expires = Some(self.expires.map_or(version.expires, later));
        }
    }

    pub(crate) fn is_live(&self) -> bool {
        self.expires.is_some() && self.state.kind().is_some()
    }

    /// Extends the state until `expires`, as a new version: a replica that has missed the touch may replace or drop the
    /// old ones. With `names_origins`, it names them, so that their contexts stay valid.
    pub fn touch(mut self, now: u64, expires: u64, names_origins: bool) -> Updated {
        if names_origins {
            self.origins.sort_unstable();
            self.origins.dedup();
            self.state.origins = self.origins;
        }
        self.state.ttl = self.state.ttl.max(expires.saturating_sub(now));
        let expires = self.expires.map_or(EXPIRES_EMPTIED, |kept| if kept == 0 { 0 } else { kept.max(expires) });
        let kept = self.expired.into_iter().map(|(version, _)| version).collect();
        Updated { kept, ..Updated::new(&self.state, expires) }
    }

    /// The one value that a read returns for all of its versions; `None` if it is empty or has expired.
    pub fn sibling(&self) -> Option<Sibling> {
        let expires = self.expires.filter(|_| self.state.kind().is_some())?;
        let value = Bytes::from(self.state.for_clients().encode());
        Some(Sibling { value_bytes: value.len() as u32, hash: value_hash(&value), value, clock: self.clock, expires })
    }

    /// Applies an update at the clock `now`. With `expires` 0, the key keeps its expiry.
    pub fn update(mut self, update: &Update, attempt: &Attempt, now: u64, expires: u64) -> Result<Updated, Failure> {
        if self.has_plain {
            return Err(wrong_kind(None, update.kind));
        }
        let kept_expiry = self.expires.filter(|_| self.state.kind().is_some());
        if self.expires.is_none() {
            self.state.born = now;
        }
        let clears = update.changes.contains(&Change::Clear);
        let may_clear =
            |state: &State| !state.has_operation(attempt.operation) && state.check_kind(update.kind).is_ok();
        if clears && may_clear(&self.state) {
            // Another replica may have extended what has expired here.
            self.expired.extract_if(.., |(_, state)| may_clear(state)).for_each(|(_, state)| self.state.join(&state));
        }
        let is_extended = attempt.has_notes || self.state.is_extended();
        for (_, state) in self.expired.iter().filter(|_| !bug::is_on(Bug::WriterNotReborn)) {
            let births = state.seen.keys().map(|writer| writer.birth);
            self.state.retired = births.fold(self.state.retired.max(state.retired), u64::max);
        }
        let Applied { is_new, retained } = self.state.apply(update, attempt)?;
        if !is_extended {
            self.state.retired = 0;
        }
        self.state.ttl = self.state.ttl.max(expires.saturating_sub(now));
        let expires = match kept_expiry {
            Some(kept) if expires == 0 || !is_new => kept,
            Some(_) | None => expires,
        };
        let updated = Updated { retained, ..Updated::new(&self.state, expires) };
        Ok(if is_new && clears { updated } else { Updated { kept: self.kept(now), ..updated } })
    }

    /// The versions of earlier incarnations that may have expired only by this node's clock. However far ahead that is,
    /// a version has expired for everybody once its whole TTL has passed since the new incarnation began.
    fn kept(self, now: u64) -> Vec<Version> {
        let Self { state, expired, .. } = self;
        let may_live = |(version, own): &(Version, State)| {
            // A touch may have extended it.
            let ttl = own.ttl.max(version.expires.saturating_sub(version.clock));
            !version.is_demoted()
                && !own.is_related(&state)
                && now < state.born.saturating_add(ttl)
                && !bug::is_on(Bug::UpdateTrustsOwnClock)
        };
        let mut kept: Vec<Version> = expired.into_iter().filter(may_live).map(|(version, _)| version).collect();
        kept.sort_by_key(|version| Reverse(version.expires));
        kept.truncate(EXPIRED_KEPT);
        kept
    }
}
