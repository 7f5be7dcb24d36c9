//! A user's entries in the access control table, and the rules for merging concurrent changes to them
//! (`docs/design/security.md`).

use alloc::{collections::BTreeMap, vec::Vec};

use super::{Credential, Entry, Limits, Right, Role, User};
use crate::{
    bug::{self, Bug},
    ident::NodeId,
    staging::Timestamp,
};

/// Something that can be granted to a user and revoked. The derived order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Grant {
    Right(Right),
    /// A token, identified by its hash.
    Token([u8; 32]),
    /// See [`User::is_token_only`].
    TokenOnly,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GrantState {
    /// The value is the expiry, in milliseconds since 1970; 0 for never.
    pub(super) entry: Entry<u64>,
    /// Takes precedence over the timestamp, so that a revocation beats a concurrent grant regardless of clocks.
    pub(super) revocations: u64,
    /// A version vector of the account when this was granted. Empty if the table did not track causality.
    pub(super) seen: BTreeMap<NodeId, u64>,
}

/// The stored state of a user, who may have been deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Account {
    /// When the user was created or deleted. Earlier grants do not count.
    pub(super) since: Timestamp,
    pub(super) limits: Entry<Limits>,
    /// Revoked grants stay here, so that a node that has missed the revocation can't bring them back.
    pub(super) grants: BTreeMap<Grant, GrantState>,
}

impl From<Entry<u64>> for GrantState {
    fn from(entry: Entry<u64>) -> Self {
        Self { entry, revocations: 0, seen: BTreeMap::new() }
    }
}

impl GrantState {
    fn rank(&self) -> (u64, Timestamp) {
        (if bug::is_on(Bug::GrantBeatsRevocation) { 0 } else { self.revocations }, self.entry.timestamp)
    }

    fn has_seen(&self, other: &Self) -> bool {
        self.seen.get(&other.entry.timestamp.node).is_some_and(|clock| *clock >= other.entry.timestamp.clock)
    }

    fn is_concurrent_with(&self, other: &Self) -> bool {
        let is_untracked = self.seen.is_empty() && other.seen.is_empty();
        !(is_untracked || self.has_seen(other) || other.has_seen(self))
    }

    fn see(&mut self, timestamps: impl Iterator<Item = (NodeId, u64)>) {
        for (node, clock) in timestamps {
            let seen = self.seen.entry(node).or_default();
            *seen = clock.max(*seen);
        }
    }
}

impl Account {
    /// The user, unless it was deleted.
    pub(super) fn user(&self) -> Option<User> {
        let granted = self.current().filter_map(|(grant, state)| Some((grant, state.entry.value?)));
        Some(User::with(self.limits.value?, granted))
    }

    /// When the user lost the operator role or was deleted as an operator, and the user's state before that.
    pub(super) fn former_operator(&self) -> Option<(Timestamp, User)> {
        let right = Right { role: Role::Operator, buckets: "*".into() };
        let entry = &self.grants.get(&Grant::Right(right.clone()))?.entry;
        match (entry.value, self.user()) {
            (None, Some(mut user)) => {
                user.rights.push(right);
                Some((entry.timestamp, user))
            }
            (Some(_), None) => {
                let all = self.grants.iter().filter_map(|(grant, state)| Some((grant, state.entry.value?)));
                Some((self.since, User::with(Limits::default(), all)))
            }
            (None, None) | (Some(_), Some(_)) => None,
        }
    }

    /// The grants with clocks just after `since`, in the same order, so that restricted credentials stay restricted.
    pub(super) fn grants_after(&self, since: Timestamp) -> BTreeMap<Grant, GrantState> {
        let mut clocks: Vec<u64> = self.current().map(|(_, state)| state.entry.timestamp.clock).collect();
        clocks.sort_unstable();
        let mut grants: BTreeMap<_, _> = self.current().map(|(grant, state)| (grant.clone(), state.clone())).collect();
        for clock in grants.values_mut().flat_map(|it| it.seen.values_mut().chain([&mut it.entry.timestamp.clock])) {
            *clock = since.clock.saturating_add(clocks.partition_point(|other| *other <= *clock) as u64);
        }
        grants
    }

    fn current(&self) -> impl Iterator<Item = (&Grant, &GrantState)> {
        self.grants.iter().filter(|(_, state)| state.entry.timestamp >= self.since)
    }

    /// The credentials that lack some of the user's rights, because they were added concurrently with them.
    pub(super) fn restrictions(&self, user: &User) -> BTreeMap<Credential, User> {
        let rights: Vec<_> = user.rights.iter().map(|it| (it, &self.grants[&Grant::Right(it.clone())])).collect();
        let restrict = |(grant, state): (&Grant, &GrantState)| {
            let credential = match (grant, state.entry.value) {
                (Grant::Token(hash), Some(_)) => Some(*hash),
                (Grant::TokenOnly, None) => None,
                _ => return None,
            };
            let kept = rights.iter().filter(|(_, right)| !right.is_concurrent_with(state)).map(|(right, _)| *right);
            let is_restricted = kept.clone().count() < rights.len();
            is_restricted.then(|| (credential, User { rights: kept.cloned().collect(), ..user.clone() }))
        };
        self.current().filter_map(restrict).collect()
    }

    /// Grants or revokes something.
    pub(super) fn set(&mut self, grant: Grant, entry: Entry<u64>, is_causal: bool) {
        // Certificates are accepted by default, with all rights.
        let is_default = grant == Grant::TokenOnly && entry.value.is_none() && !self.grants.contains_key(&grant);
        if is_causal && is_default {
            return;
        }
        let known: Vec<Timestamp> =
            self.current().map(|(_, state)| state.entry.timestamp).chain([entry.timestamp]).collect();
        let is_revocation = entry.value.is_some() == (grant == Grant::TokenOnly);
        let state = self.grants.entry(grant).or_insert_with(|| entry.clone().into());
        if !is_causal {
            *state = entry.into();
        } else if is_revocation {
            *state = GrantState { revocations: state.revocations.saturating_add(1), ..entry.into() };
        } else {
            // A repeated grant keeps its timestamp, which concurrently added tokens have seen.
            if state.entry.value != entry.value || state.entry.timestamp < self.since {
                state.entry = entry;
            }
            state.see(known.iter().map(|timestamp| (timestamp.node, timestamp.clock)));
        }
    }

    pub(super) fn join(&mut self, other: &Self) {
        // Changes belong to one incarnation of a user, and end with it.
        if self.since != other.since {
            if self.since < other.since {
                self.clone_from(other);
            }
            return;
        }
        if self.limits.timestamp < other.limits.timestamp {
            self.limits = other.limits.clone();
        }
        for (grant, theirs) in &other.grants {
            let ours = self.grants.entry(grant.clone()).or_insert_with(|| theirs.clone());
            if ours.rank() < theirs.rank() {
                ours.clone_from(theirs);
            } else if ours.rank() == theirs.rank() {
                ours.see(theirs.seen.iter().map(|(node, clock)| (*node, *clock)));
            }
        }
    }

    pub(super) fn newest(&self) -> u64 {
        let clocks = self.grants.values().flat_map(|state| state.seen.values().chain([&state.entry.timestamp.clock]));
        clocks.copied().fold(self.limits.timestamp.clock.max(self.since.clock), u64::max)
    }
}
