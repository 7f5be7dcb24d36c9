//! The state of a key: the join of the states among its versions.
//!
//! A TTL is for the whole key. An expired version takes part in the join if a live one was born before it expired, or is
//! related to it, because then a concurrent update has extended the key's life. Otherwise it belongs to an earlier life,
//! and is ignored.
//!
//! A version whose state is empty is stored as expired ([`Version::is_emptied`]), so that reads and reaping treat it like a
//! tombstone. It always takes part: it says what was removed.

use alloc::vec::Vec;
use core::cmp::Reverse;

use bytes::Bytes;

use super::{
    State,
    codec::is_state,
    update::{Attempt, Change, Update},
    wrong_kind,
};
use crate::{
    bug::{self, Bug},
    operation::{Failure, Sibling, value_hash},
    version::{Content, EXPIRES_EMPTIED, Object, Version},
};

/// Most versions of earlier lives that an update keeps: one for each owner that may have written concurrently.
const EXPIRED_KEPT: usize = 3;

/// The state of a key at one time.
#[derive(Debug, Default)]
pub struct Joined {
    pub state: State,
    /// The latest expiry of its live versions, with 0 for never; `None` without a live version.
    pub expires: Option<u64>,
    /// The highest clock of its versions.
    pub clock: u64,
    /// The earliest birth of its live versions. A loaded state has none.
    live_since: Option<u64>,
    /// Whether the key also has a live value that is no state.
    has_plain: bool,
    /// The versions of earlier lives.
    expired: Vec<(Version, State)>,
}

/// The new version of a key after an update.
#[derive(Debug)]
pub struct Updated {
    pub content: Content,
    pub expires: u64,
    /// The versions that it does not replace.
    pub kept: Vec<Version>,
}

impl Object {
    /// Whether any of its values claims to be a state.
    pub fn has_state(&self) -> bool {
        self.versions.iter().filter_map(|version| version.content.bytes()).any(|bytes| is_state(bytes))
    }
}

impl Joined {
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
        if joined.expires.is_some() {
            let relatives: Vec<_> =
                joined.expired.extract_if(.., |(_, state)| state.is_related(&joined.state)).collect();
            relatives.into_iter().for_each(|(version, state)| joined.add(&version, state, false));
        }
        joined
    }

    fn add(&mut self, version: &Version, state: State, is_live: bool) {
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

    /// The one value that a read returns for all of its versions; `None` if it is empty or has expired.
    pub fn sibling(&self) -> Option<Sibling> {
        let expires = self.expires.filter(|_| self.state.kind().is_some())?;
        let value = Bytes::from(self.state.encode());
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
        let is_new = self.state.apply(update, attempt)?;
        self.state.ttl = self.state.ttl.max(expires.saturating_sub(now));
        let expires = match kept_expiry {
            _ if self.state.kind().is_none() => EXPIRES_EMPTIED,
            Some(kept) if expires == 0 || !is_new => kept,
            Some(_) | None => expires,
        };
        let bytes = Bytes::from(self.state.encode());
        let kept = if is_new && update.changes.contains(&Change::Clear) { Vec::new() } else { self.kept(now) };
        Ok(Updated { content: Content::Value { hash: value_hash(&bytes), bytes }, expires, kept })
    }

    /// The versions of earlier lives that may have expired only by this node's clock. However far ahead that is, a version
    /// has expired for everybody once its whole TTL has passed since the new life began.
    fn kept(self, now: u64) -> Vec<Version> {
        let Self { state, expired, .. } = self;
        let may_live = |(version, own): &(Version, State)| {
            // A touch may have extended it.
            let ttl = own.ttl.max(version.expires.saturating_sub(version.clock));
            !own.is_related(&state) && now < state.born.saturating_add(ttl) && !bug::is_on(Bug::UpdateTrustsOwnClock)
        };
        let mut kept: Vec<Version> = expired.into_iter().filter(may_live).map(|(version, _)| version).collect();
        kept.sort_by_key(|version| Reverse(version.expires));
        kept.truncate(EXPIRED_KEPT);
        kept
    }
}
