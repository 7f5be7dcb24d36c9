//! Decides whether a watch delivers a buffered change, drops it, or keeps waiting. No change is ever dropped because of
//! a timeout. A timeout only starts a quorum read of the key (a *probe*), gives up on ordering concurrent writes, or
//! ends the watch with an error.

use alloc::{collections::BTreeSet, vec::Vec};

use super::{Contact, Held, Merger, Place, ProbeResult, ProbeState};
use crate::{
    ident::StoreKey,
    version::{CausalContext, Dot},
};

/// How long a change waits for writes in flight, which may have lower clocks. Nearly all writes take less.
pub(super) const CONCURRENT_WAIT_MS: u64 = 500;

/// How long a change waits for the in-flight writes of an unresponsive node. Every change waits this long until the
/// node is back.
pub(super) const UNSEEN_WAIT_MS: u64 = 100;

/// How long a proposal that only a minority has accepted may wait for more votes before a Paxos round settles it.
pub(super) const SETTLE_AFTER_MS: u64 = 2_000;

/// How long a change waits for an owner whose log must fill a gap in another's: about the duration of a restart.
pub(super) const GAP_WAIT_MS: u64 = 30_000;

/// How often an open gap is checked against all partitions.
const GAP_CHECK_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Deliver {
        /// Whether the change is known to have taken effect.
        is_certain: bool,
    },
    /// The change was already delivered, or no majority has acknowledged it.
    Drop,
    Wait,
    /// The change waits until the writes in flight have completed.
    AwaitWrites,
    /// The change waits until all logs have been read after those writes completed.
    AwaitCopies,
    Probe,
    /// Too few of the key's owners can be read.
    Stuck,
    /// The watch can't be both complete and in order.
    Incomplete,
}

const DELIVER: Verdict = Verdict::Deliver { is_certain: true };

/// The nodes that may have acknowledged the writes of a key.
struct Voters {
    /// Whether the voters are exactly the owners. Otherwise a majority of them is not necessarily a quorum.
    are_owners: bool,
    majority: usize,
    /// The voters that are unresponsive or have a gap, and so may have any write.
    unknown: Vec<u64>,
    /// The number of unresponsive voters.
    failed: usize,
    /// The voters with an open announcement. They may have acknowledged a write, though not a vote, without logging it.
    announced: Vec<u64>,
}

impl Merger {
    /// The verdict on the oldest held change of a key; `later` are the others.
    pub(super) fn verdict(&self, held: &Held, later: &[Place]) -> Verdict {
        if !self.is_confirmed(held) {
            return Verdict::Wait;
        }
        let voters = self.voters(self.layout.partition(&held.store_key.id()));
        if let Err(verdict) = self.require_overlap(held, &voters) {
            return verdict;
        }
        // Once an earlier change of the key was repeated, the later ones have to be repeated too.
        if self.delivered.is_inherited(held.change.id) && self.delivered.latest(held.key()).is_none() {
            return Verdict::Drop;
        }
        if held.is_vote() {
            self.verdict_on_vote(held, later, &voters)
        } else {
            self.verdict_on_write(held, later, &voters)
        }
    }

    /// No change of a key is delivered unless the logs being read overlap every majority of its owners.
    fn require_overlap(&self, held: &Held, voters: &Voters) -> Result<(), Verdict> {
        if voters.unknown.len() < voters.majority {
            Ok(())
        } else if voters.are_behind_gap() && self.has_waited(held, GAP_WAIT_MS) {
            Err(Verdict::Incomplete)
        } else {
            Err(Verdict::Stuck)
        }
    }

    /// A version of a strong key takes effect when a majority has accepted it under one ballot, and the next one is only
    /// proposed after that.
    fn verdict_on_vote(&self, held: &Held, later: &[Place], voters: &Voters) -> Verdict {
        let (clock, has_majority) = (held.change.clock, voters.have_majority(held));
        let newer = self.delivered.latest(held.key()).filter(|latest| clock < latest.clock);
        match newer {
            // While a partition moves, either of two versions with a majority may be the one that took effect.
            None if has_majority => return Verdict::Deliver { is_certain: voters.are_owners },
            // Either the partition is moving, or the key's clock has fallen because most of its owners lost their data.
            Some(newer) if has_majority && (newer.is_certain || !newer.is_read) => return Verdict::Incomplete,
            Some(newer) if newer.is_certain => return Verdict::Drop,
            _ => {}
        }
        let by_count = match (voters.may_have_majority(held), newer) {
            (false, _) => Verdict::Drop,
            (true, None) => Verdict::Deliver { is_certain: false },
            // It is late if the newer version took effect, and owed if not.
            (true, Some(_)) => Verdict::Incomplete,
        };
        let mut later = later.iter().map(|place| &self.held[place]);
        if let Some(chosen) = later.clone().find(|other| other.change.clock > clock && voters.have_majority(other)) {
            return if self.is_confirmed(chosen) { by_count } else { Verdict::Wait };
        }
        if !has_majority && self.awaits_votes(held) {
            return Verdict::Wait;
        }
        // Rival proposals that follow one version can have the same clock.
        let (found, change) = (self.probe_result(held), &held.change);
        let read = found.ok().and_then(|it| it.siblings.iter().find(|it| Some(&it.value) == change.value.as_ref()));
        match found.map(newest_clock) {
            Err(verdict) => verdict,
            Ok(Some(current)) if clock == current && read.is_some_and(|it| it.expires == change.expires) => DELIVER,
            // Either it was touched since, or a rival has the same value.
            Ok(Some(current)) if clock == current && read.is_some() => by_count,
            Ok(Some(current)) if clock < current => by_count,
            Ok(None) if has_majority || is_removal(held) || later.any(is_removal) => by_count,
            Ok(_) => Verdict::Drop,
        }
    }

    /// Whether it is too early to settle a proposal.
    pub(super) fn awaits_votes(&self, held: &Held) -> bool {
        held.is_vote() && held.change.clock > self.delivered.horizon() && !self.has_waited(held, SETTLE_AFTER_MS)
    }

    /// Whether a vote was delivered last, and only a vote that is yet to be decided can replace it.
    pub(super) fn is_final_vote(&self, held: &Held) -> bool {
        held.is_vote()
            && self
                .delivered
                .latest(held.key())
                .is_some_and(|it| it.id == held.change.id && (it.is_certain || !self.may_be_outdated(held)))
    }

    /// Whether a change may have a successor that was delivered before a resume, or is older than the watch. No clock
    /// rules that out. Only a majority of the owners does: one of them would have logged the change as overwritten.
    pub(super) fn may_be_outdated(&self, held: &Held) -> bool {
        self.delivered.may_be_outdated(held.change.clock) || !self.is_on_majority(held)
    }

    /// Whether only lagging logs show a change, so that it can be of any age.
    pub(super) fn is_lagging(&self, held: &Held) -> bool {
        held.holders.iter().all(|holder| holder.is_backlog) && !self.is_on_majority(held)
    }

    /// Whether a majority of the present owners has logged a change, so that every later quorum includes one of them.
    pub(super) fn is_on_majority(&self, held: &Held) -> bool {
        let owners = self.owners(self.layout.partition(&held.store_key.id()));
        held.holders.iter().any(|first| {
            let holds = |owner: &&u64| held.holders.iter().any(|it| it.node == **owner && it.ballot == first.ballot);
            owners.iter().filter(holds).count() > owners.len() / 2
        })
    }

    /// A write to an ordinary bucket has taken effect. The question is whether it would take its key back in time.
    fn verdict_on_write(&self, held: &Held, later: &[Place], voters: &Voters) -> Verdict {
        let clock = held.change.clock;
        let waits_for_live = !self.is_quiet(held) && !self.has_waited(held, CONCURRENT_WAIT_MS);
        if waits_for_live || (voters.failed > 0 && !self.has_waited(held, UNSEEN_WAIT_MS)) {
            return Verdict::Wait;
        }
        // The end of a write can be reported before its copies are read, which would spare it a verification.
        let has_all_copies = held.ended.is_some_and(|turn| self.read_since(turn).is_some());
        if !voters.have_majority(held) && self.is_quiet(held) && !has_all_copies {
            return Verdict::AwaitCopies;
        }
        let latest = self.delivered.latest(held.key());
        let is_replaced = latest.is_some_and(|latest| latest.replaces(&held.change));
        let is_in_order = match latest {
            Some(latest) => !is_replaced && (latest.clock <= clock || latest.is_replaced_by(&held.change)),
            // An old change that only a minority shows is most often the late copy of one that was delivered.
            None => clock > self.delivered.horizon() || voters.have_majority(held),
        };
        if is_in_order {
            return DELIVER;
        }
        if !self.is_quiet(held) {
            return Verdict::AwaitWrites;
        }
        let found = match self.probe_result(held) {
            Ok(found) => found,
            Err(verdict) => return verdict,
        };
        let is_current =
            |held: &Held| newest_clock(found).map_or(is_removal(held), |newest| held.change.clock >= newest);
        let leads_to_current = || is_current(held) || later.iter().any(|place| is_current(&self.held[place]));
        let is_live = found.siblings.iter().any(|sibling| sibling.clock == clock);
        // A read does not show a concurrent delete, the loser in an `lww` bucket, or a write that its quorum has missed.
        let is_concurrent = held.change.lineage.as_ref().is_some_and(|lineage| {
            !lineage.is_overwritten
                && (lineage.is_conflict || self.has_missed(held, lineage.dot, clock, &lineage.replaced, false))
        });
        if !is_replaced && (is_live || is_concurrent) || (latest.is_none() && leads_to_current()) {
            DELIVER
        } else if voters.failed > 0 || voters.may_have_majority(held) || self.is_skewed {
            // It is not too late while the write that overwrote it is still held.
            let mut successors = later.iter().filter_map(|place| self.held[place].change.lineage.as_ref());
            let has_successor =
                held.change.lineage.as_ref().is_some_and(|own| successors.any(|it| it.replaced.covers(own.dot)));
            let is_in_time = has_successor && !is_replaced && latest.is_some_and(|latest| latest.dot.is_some());
            if is_in_time { DELIVER } else { Verdict::Incomplete }
        } else {
            Verdict::Drop
        }
    }

    /// Whether a change that is about to be dropped may have reached a majority one owner at a time, as a repeated import
    /// does. A read does not show whether it was overwritten, or has only lost to a concurrent write.
    pub(super) fn completes_hidden_majority(&mut self, place: &Place) -> bool {
        let held = &self.held[place];
        let count = self.delivered.add_hidden(held.key(), &held.change, held.holders.iter().map(|holder| holder.node));
        count.is_some_and(|count| count >= self.voters(self.layout.partition(&held.store_key.id())).majority)
    }

    /// Whether the probe of `held` has missed a write. It has not if it read an owner that had the write. Otherwise an old
    /// one that it does not know was probably deleted and reaped, unless the key still has an older value, and an earlier
    /// dot of the same actor, or the quorum knows only versions that were `replaced`.
    pub(super) fn has_missed(
        &self,
        held: &Held,
        dot: Dot,
        clock: u64,
        replaced: &CausalContext,
        may_be_old: bool,
    ) -> bool {
        let ProbeState::Done { found, .. } = &held.probe else { return false };
        let is_behind = || !found.context.is_empty() && replaced.includes(&found.context);
        let is_unreaped = || {
            found.context.covers(Dot { seq: 1, ..dot }) && found.siblings.iter().any(|sibling| sibling.clock < clock)
        };
        held.may_be_missed(dot) && (clock > self.delivered.horizon() && !may_be_old || is_unreaped() || is_behind())
    }

    /// The result of a probe, once every write that was acknowledged before it has been read from a log. Until then,
    /// returns the verdict to act on as an error.
    pub(super) fn probe_result<'h>(&self, held: &'h Held) -> Result<&'h ProbeResult, Verdict> {
        self.require_overlap(held, &self.voters(self.layout.partition(&held.store_key.id())))?;
        match &held.probe {
            ProbeState::Idle { not_before_ms } if *not_before_ms <= self.time_ms => Err(Verdict::Probe),
            ProbeState::Done { turn, found, .. } if self.read_since(*turn).is_some() => Ok(found),
            ProbeState::Idle { .. } | ProbeState::InFlight { .. } | ProbeState::Done { .. } => Err(Verdict::Wait),
        }
    }

    /// Whether everything that came before a change was read from every node that answers.
    fn is_confirmed(&self, held: &Held) -> bool {
        self.reachable().all(|(node, cursor)| held.is_confirmed_by(*node, cursor))
    }

    /// Whether the writes have ended that were in flight when a change was received.
    pub(super) fn is_quiet(&self, held: &Held) -> bool {
        self.reachable().all(|(_, cursor)| cursor.quiet_until > held.received)
    }

    fn has_waited(&self, held: &Held, duration_ms: u64) -> bool {
        self.time_ms >= held.received_ms + duration_ms
    }

    /// Ends a watch that has waited too long for the log that must fill a gap, even if it has no pending change.
    pub(super) fn check_gaps(&mut self) {
        if self.gaps.is_empty() || self.reachable().count() == self.cursors.len() {
            self.behind_gap_ms = None;
        } else if self.time_ms >= self.next_gap_check_ms {
            self.next_gap_check_ms = self.time_ms + GAP_CHECK_MS;
            let is_behind = self.partitions().any(|partition| self.voters(partition).are_behind_gap());
            self.behind_gap_ms = is_behind.then(|| self.behind_gap_ms.unwrap_or(self.time_ms));
            self.is_incomplete |= self.behind_gap_ms.is_some_and(|since_ms| self.time_ms >= since_ms + GAP_WAIT_MS);
        }
    }

    /// Whether a majority may have stored what these nodes have. An owner that does not respond may still be sending it.
    pub(super) fn may_be_acknowledged(&self, store_key: &StoreKey, holders: impl Iterator<Item = u64>) -> bool {
        let Voters { failed, unknown, majority, .. } = self.voters(self.layout.partition(&store_key.id()));
        failed > 0 || holders.chain(unknown).collect::<BTreeSet<u64>>().len() >= majority
    }

    fn voters(&self, partition: u32) -> Voters {
        // Of a partition that has moved, the client does not know the former owners.
        let are_owners = !self.has_moved(partition);
        let owners = self.owners(partition);
        let (nodes, majority) = if are_owners {
            let majority = owners.len() / 2 + 1;
            (owners, majority)
        } else {
            let left = self.gaps.iter().filter(|node| !self.cursors.contains_key(*node));
            let may_own = |node: &u64| owners.contains(node) || !self.is_newcomer(*node);
            (self.cursors.keys().chain(left).copied().filter(may_own).collect(), self.majority)
        };
        let has_failed = |node: &u64| self.cursors.get(node).is_some_and(|cursor| cursor.contact == Contact::Failed);
        let announced = nodes.iter().copied().filter(|node| self.announced.contains_key(node)).collect();
        let unknown: Vec<u64> = nodes.into_iter().filter(|node| has_failed(node) || self.gaps.contains(node)).collect();
        let failed = unknown.iter().filter(|node| has_failed(node)).count();
        Voters { are_owners, majority, unknown, failed, announced }
    }
}

impl Voters {
    /// Whether a write may be unreadable although a majority responds.
    fn are_behind_gap(&self) -> bool {
        self.unknown.len() >= self.majority && self.failed < self.majority
    }

    fn have_majority(&self, held: &Held) -> bool {
        self.is_majority_with(held, &[])
    }

    fn may_have_majority(&self, held: &Held) -> bool {
        let announced = if held.is_vote() { &[][..] } else { &self.announced };
        self.is_majority_with(held, &[&self.unknown, announced].concat())
    }

    fn is_majority_with(&self, held: &Held, others: &[u64]) -> bool {
        held.holders.iter().any(|first| {
            let alike = held.holders.iter().filter(|holder| holder.ballot == first.ballot).map(|holder| holder.node);
            alike.chain(others.iter().copied()).collect::<BTreeSet<u64>>().len() >= self.majority
        })
    }
}

/// Whether a change can leave its key without a value.
fn is_removal(held: &Held) -> bool {
    held.change.value.is_none() || held.change.expires > 0
}

fn newest_clock(found: &ProbeResult) -> Option<u64> {
    found.siblings.iter().map(|sibling| sibling.clock).max()
}
