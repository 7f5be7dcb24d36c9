//! The state of a read-your-writes session: the versions that it has seen of each key. Checks whether a reply is at
//! least that recent.

use std::collections::BTreeMap;

use dynamo::{group::short_id, hlc, operation::Address, version::CausalContext};

use super::evidence::{Evidence, Holders};
use crate::Error;

/// The size limit for remembering reads, which keeps a session's token short enough for a cookie.
const SIZE_MAX: usize = 400;

/// The total size limit. It is higher because writes at `one` or `available` can't be forgotten. At this size, the
/// token has nearly the 4,096 characters that browsers allow in a cookie.
const SIZE_OF_WRITES_MAX: usize = 488;

/// How long, in seconds, the session keeps requiring versions that no owner has, unless it can prove that they were
/// reaped (deleted and purged). Such versions may still be stored as hints.
const IN_FLIGHT_S: u64 = 600;

/// A 48-bit hash that identifies a key. A collision occurs once in billions of sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ShortId(pub(super) u64);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    /// 64 bits of the cluster's ID; 0 until it is known.
    pub(super) cluster: u64,
    /// Whether the session has seen keys that it no longer tracks. The versions seen are on a majority of their owners,
    /// so a quorum read of such a key is recent enough.
    pub(super) has_forgotten: bool,
    pub(super) keys: BTreeMap<ShortId, SeenKey>,
    size: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SeenKey {
    /// A causal context that covers every version that was seen.
    pub(super) context: CausalContext,
    /// The timestamps of writes whose replies had no context.
    pub(super) clocks: Vec<u64>,
    /// When the newest version that was seen was written, in seconds since 1970.
    pub(super) newest_s: u64,
    /// Whether this entry is incomplete: the key was dropped from the session before being written again, or a write
    /// that returned no context is stored on a majority.
    pub(super) is_partial: bool,
    pub(super) evidence: Evidence,
}

/// The answer to a read.
#[derive(Clone, Debug, Default)]
pub(super) struct Answer {
    pub(super) context: CausalContext,
    /// The timestamps of the versions that were returned.
    pub(super) clocks: Vec<u64>,
    /// The time in seconds since 1970.
    pub(super) now_s: u64,
    pub(super) evidence: Evidence,
    /// True if every node of the cluster replied, so that no fallback node can hold newer versions as hints.
    pub(super) is_from_every_node: bool,
    pub(super) reach: Reach,
}

/// The regions whose owners were queried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Reach {
    #[default]
    Local,
    AllRegions,
    /// The local region again, after a read of all regions did not help.
    LocalAgain,
}

/// Which nodes a read has queried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Asked {
    /// As many nodes as the application requested.
    Some,
    /// A majority of the owners, which all store the returned result.
    Majority,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The reply is at least as recent as what the session has seen.
    Shown,
    /// The session is too full to remember the reply, so a majority must have it.
    Unsettled,
    /// The reply is older than what the session has seen.
    Behind,
}

impl ShortId {
    pub(super) fn of(address: &Address) -> Self {
        Self(short_id(address))
    }
}

impl Seen {
    pub(super) fn new(cluster: u64, has_forgotten: bool, keys: BTreeMap<ShortId, SeenKey>) -> Self {
        let size = keys.values().map(SeenKey::size).sum();
        Self { cluster, has_forgotten, keys, size }
    }

    /// A session belongs to the first cluster that it is used with.
    pub(super) fn enter(&mut self, cluster: u128) -> Result<(), Error> {
        let half = half_of(cluster);
        if self.cluster != 0 && self.cluster != half {
            return Err(Error::invalid(
                "session: the token belongs to another cluster; nothing was sent. Start a new session",
            ));
        }
        self.cluster = half;
        Ok(())
    }

    /// Moves the session to `ring` if it was last used in one of the `linked` rings. What it saw there may not have
    /// arrived here, so only a read of all regions can prove a reap.
    pub(super) fn change_region(&mut self, ring: u128, linked: &[u128]) {
        if self.cluster != half_of(ring) && linked.iter().any(|other| half_of(*other) == self.cluster) {
            self.cluster = half_of(ring);
            self.keys.values_mut().for_each(|key| key.evidence.is_remote = true);
        }
    }

    /// Returns the quorum to read in every region, if the versions that the session has seen of a key may exist only in
    /// another region.
    pub(super) fn remote_quorum(&self, key: ShortId) -> Option<Asked> {
        let evidence = self.keys.get(&key)?.evidence;
        let asked = if evidence.holders == Holders::Majority { Asked::Majority } else { Asked::All };
        evidence.has_remote_holders().then_some(asked)
    }

    /// Whether a key needs a quorum read, because the session no longer knows which of its versions it has seen.
    pub(super) fn needs_majority(&self, key: ShortId) -> bool {
        self.keys.get(&key).map_or(self.has_forgotten, |known| known.is_partial)
    }

    /// Whether the session is too full to remember a write. A majority must then have it, so that it can be forgotten.
    pub(super) fn is_full(&self) -> bool {
        self.size >= SIZE_OF_WRITES_MAX
    }

    /// Checks a read's reply against the session, and records it. `before` is the key's entry from when the read was
    /// sent.
    pub(super) fn read(&mut self, key: ShortId, answer: Answer, asked: Asked, before: Option<&SeenKey>) -> Verdict {
        let was_reaped = before.is_some_and(|before| before.was_reaped(&answer, asked));
        let Answer { context, clocks, now_s, mut evidence, reach, .. } = answer;
        if asked == Asked::Some && self.needs_majority(key) {
            return Verdict::Unsettled;
        }
        // Reads do not return the clocks of tombstones, but those were written by now.
        let newest_s = clocks.iter().map(|clock| seconds(*clock)).max().unwrap_or(now_s);
        let Some(known) = self.keys.get(&key) else {
            if self.size < SIZE_MAX {
                self.remember(key, SeenKey { context, newest_s, evidence, ..SeenKey::default() });
                return Verdict::Shown;
            }
            self.has_forgotten |= asked == Asked::Majority;
            return if asked == Asked::Majority { Verdict::Shown } else { Verdict::Unsettled };
        };
        let newest_s = newest_s.max(known.newest_s);
        // A write without a context is reflected if it is one of the returned versions, or if a majority has later
        // ones.
        let has = |write: &u64| {
            clocks.contains(write)
                || asked != Asked::Some && clocks.iter().any(|clock| clock > write)
                || asked == Asked::All && clocks.is_empty() && !context.is_empty()
        };
        let is_current = known.clocks.iter().all(has) && context.includes(&known.context);
        if !is_current && was_reaped && before != Some(known) {
            // The read may have missed what the session has seen since it was sent, so that must stay in the entry.
            let mut both = SeenKey { newest_s, ..known.clone() };
            both.join(&context, evidence);
            self.remember(key, both);
            return Verdict::Shown;
        }
        if !is_current && !was_reaped {
            // The result is the same, reaped or not. The entry stays, because another replica may have a deleted value.
            if known.evidence.is_absent && context.is_empty() {
                return Verdict::Shown;
            }
            // The owners have nothing, or only later writes. The versions seen may be in a hint, lost or reaped. After
            // a while the session forgets them, and reports that once.
            let is_settled = known.newest_s + IN_FLIGHT_S < now_s;
            let is_last = asked == Asked::All && !(reach == Reach::Local && known.evidence.has_remote_holders());
            if is_settled && is_last && clocks.iter().all(|clock| seconds(*clock) >= known.newest_s) {
                self.forget(key);
            }
            return Verdict::Behind;
        }
        // A local node that has the versions is cheaper to reach than any remote ones.
        let is_useful = !known.evidence.is_remote || evidence.holders == Holders::Unknown;
        if context == known.context && is_useful && known.evidence.holders > evidence.holders {
            (evidence.holders, evidence.is_remote) = (known.evidence.holders, known.evidence.is_remote);
        }
        if self.size >= SIZE_MAX && asked == Asked::Majority {
            self.forget(key);
            self.has_forgotten = true;
        } else {
            self.remember(key, SeenKey { context, newest_s, evidence, ..SeenKey::default() });
        }
        Verdict::Shown
    }

    /// Records a write by its reply's context, or else by its timestamp. `is_safe` is true if its level needs a
    /// majority.
    pub(super) fn wrote(
        &mut self,
        key: ShortId,
        context: Option<CausalContext>,
        clock: u64,
        is_safe: bool,
        evidence: Evidence,
    ) {
        let known = self.keys.get(&key);
        if known.is_none() && is_safe && self.size >= SIZE_MAX {
            self.has_forgotten = true;
            return;
        }
        let mut now = known.cloned().unwrap_or(SeenKey { is_partial: self.has_forgotten, ..SeenKey::default() });
        now.newest_s = now.newest_s.max(seconds(clock));
        match context {
            Some(context) => now.join(&context, evidence),
            None => {
                // The key has live siblings, even if this was a delete.
                now.evidence.is_absent = false;
                if now.context.is_empty() && now.clocks.is_empty() {
                    now.evidence.holders = Holders::Majority;
                }
                now.evidence.holders = now.evidence.holders.min(evidence.holders);
                now.evidence.is_remote |= evidence.is_remote;
                if is_safe {
                    now.is_partial = true;
                } else {
                    now.clocks.push(clock);
                }
            }
        }
        self.remember(key, now);
    }

    fn remember(&mut self, key: ShortId, seen: SeenKey) {
        self.forget(key);
        if !seen.context.is_empty() || !seen.clocks.is_empty() || seen.is_partial {
            self.size += seen.size();
            self.keys.insert(key, seen);
        }
    }

    fn forget(&mut self, key: ShortId) {
        self.size -= self.keys.remove(&key).map_or(0, |seen| seen.size());
    }
}

fn half_of(ring: u128) -> u64 {
    ring as u64 | 1
}

/// Converts a timestamp into seconds.
fn seconds(clock: u64) -> u64 {
    hlc::wall_ms_of(clock) / 1_000
}

impl SeenKey {
    /// Whether any version of this entry that is missing from a later reply must have been reaped.
    fn was_reaped(&self, answer: &Answer, asked: Asked) -> bool {
        let is_in_reach = !self.evidence.is_remote || answer.reach == Reach::AllRegions;
        let holders = if is_in_reach { self.evidence.holders } else { Holders::Unknown };
        let has_reached_holder = match holders {
            Holders::Majority => asked >= Asked::Majority,
            Holders::Owner => asked == Asked::All,
            Holders::Unknown => asked == Asked::All && answer.is_from_every_node,
        };
        // After a reap, a key has no record or one with a new dot. An earlier state of the record means data was lost.
        let is_earlier =
            self.evidence.is_one_record && !answer.context.is_empty() && self.context.includes(&answer.context);
        has_reached_holder && !is_earlier
    }

    /// Adds the versions that a context covers.
    fn join(&mut self, context: &CausalContext, evidence: Evidence) {
        let covers_all = self.clocks.is_empty() && context.includes(&self.context);
        self.evidence = if covers_all { evidence } else { self.evidence.union(evidence) };
        self.context.join(context);
    }

    /// About a quarter of its bytes in the token.
    fn size(&self) -> usize {
        3 + self.context.len() + 2 * self.clocks.len()
    }
}

#[cfg(test)]
mod tests;
