//! Checks the ways in which nodes purge data: reaping (removing dead records), stripping (freeing expired values) and
//! collapsing (dropping hidden values). None may lose a live value (invariant I1), and no member of the ring may later
//! store a value that a removed record had replaced (I3).
//!
//! There is one exception. If a write's outcome is unknown or it has no time limit, and it arrives after its key was
//! reaped, it counts as a new write with a new version ID. That is allowed only after the grace period for reaping.

use bytes::Bytes;
use dynamo::{
    hlc,
    layout::ConflictRule,
    record,
    replica::Write,
    version::{Object, Version},
};

use super::{Dots, KeyNumber, Kind, Minter, OpNumber, Oracle, Written};
use crate::{exemption::Exemption, invariant::Invariant};

/// The latest time that at least two nodes' clocks have reached. A single clock counts only in a one-node ring.
#[derive(Clone, Debug, Default)]
pub(super) struct ConfirmedTime {
    /// The highest time that each node's clock has shown.
    highest_ms: Vec<u64>,
    confirmed_ms: u64,
}

impl Oracle {
    /// Records the current clocks of all nodes. `alone_ms` is the clock of a node that is its ring's only member.
    pub fn clocks(&mut self, clocks_ms: impl ExactSizeIterator<Item = u64>, alone_ms: Option<u64>) {
        let ConfirmedTime { highest_ms, confirmed_ms } = &mut self.witnesses;
        highest_ms.resize(clocks_ms.len(), 0);
        highest_ms.iter_mut().zip(clocks_ms).for_each(|(highest, now)| *highest = now.max(*highest));
        let mut sorted = highest_ms.clone();
        sorted.sort_unstable();
        let second = sorted.iter().rev().nth(1).copied();
        *confirmed_ms = second.max(alone_ms).unwrap_or(0).max(*confirmed_ms);
    }

    /// Checks a record that a replica has reaped with the given grace period.
    pub fn reaped(&mut self, key: KeyNumber, record: &Bytes, grace_ms: u64) {
        let Some((known, object)) = self.understand(key, record).zip(self.object(key, record)) else {
            return self.broken(Invariant::I10, || format!("a record of key {key} that does not verify was reaped"));
        };
        self.seen.reaped += 1;
        self.seen.reaped_after_grace += u64::from(grace_ms > 0);
        self.seen.reaped_expired += u64::from(object.versions.iter().any(|version| version.expires != 0));
        object.live().for_each(|version| self.check_expired(key, version, "reaped"));
        let mut replaced = (*known).clone();
        replaced.subtract(&self.standing(key, &object));
        let truth = &mut self.keys[key];
        truth.history.reaped();
        truth.reaped_fence = truth.reaped_fence.max(object.write_fence());
        truth.forgotten.unite(&known);
        // A record's context may cover versions that were reaped earlier, without having replaced them.
        replaced.subtract(&truth.dead);
        truth.buried.unite(&replaced);
        let written_ms = object.versions.iter().map(|version| hlc::wall_ms_of(version.clock)).max().unwrap_or(0);
        for number in replaced.iter() {
            let op = &mut self.ops[truth.minted[number].op];
            if op.value.is_some() {
                op.new_write_from_ms.get_or_insert(if grace_ms > 0 { written_ms + grace_ms } else { 0 });
            }
        }
        let standing = self.standing(key, &object);
        self.keys[key].dead.unite(&standing);
    }

    /// Notes that a replica kept a demoted copy (one with the lowest possible timestamp) of a [`Self::reaped`] record.
    pub fn demoted(&mut self, key: KeyNumber, before: &Bytes, after: &Bytes) {
        let standing = self.standing(key, &self.object(key, before).unwrap_or_default());
        self.keys[key].demoted.unite(&standing);
        self.stripped(key, before, after);
    }

    /// A replica has stripped a record.
    pub fn stripped(&mut self, key: KeyNumber, before: &Bytes, after: &Bytes) {
        let Some((full, stripped)) = self.object(key, before).zip(self.object(key, after)) else {
            return self.broken(Invariant::I10, || format!("a record of key {key} that does not verify was stripped"));
        };
        self.seen.stripped += 1;
        for version in full.live().filter(|version| !stripped.versions.contains(version)) {
            self.check_expired(key, version, "stripped");
            let truth = &mut self.keys[key];
            truth.numbers.get(&version.dot).into_iter().for_each(|number| truth.stripped.insert(*number));
            let latest = truth.expiries.stripped.entry(version.dot).or_default();
            *latest = version.expires.max(*latest);
        }
        let known = self.understand(key, before).unwrap_or_default();
        self.check_knowledge(key, after, &known, "stripping");
    }

    /// A replica has released pins or collapsed a record, in an audit at this clock. Later reads are still judged by the
    /// original versions.
    pub fn rewritten(&mut self, key: KeyNumber, before: &Bytes, after: &Bytes, clock: u64, grace_ms: u64) {
        let Some((full, left)) = self.object(key, before).zip(self.object(key, after)) else {
            return self.broken(Invariant::I10, || format!("a record of key {key} that does not verify was rewritten"));
        };
        let mut changed = full.clone();
        changed.versions.retain(|version| !left.versions.contains(version));
        if changed.versions.is_empty() {
            return;
        }
        // A state whose TTL was overridden keeps its content, and gets the expiry that applied to it.
        for version in left.versions.iter().filter(|version| version.is_state() && !version.is_emptied()) {
            self.check_collapsed_expiry(key, version);
            changed.versions.retain(|other| other.dot != version.dot);
        }
        let (known, changed) = (self.understand(key, before).unwrap_or_default(), self.standing(key, &changed));
        let winner = full.versions.iter().max_by_key(|version| (version.clock, version.dot));
        if self.kind(key).is_some() {
            self.seen.collapsed_states += 1;
            let now = clock.min(hlc::clock_of(self.witnesses.confirmed_ms));
            self.judge_state(key, (&self.lives(key, &full), now), &known, (None, 0));
        } else if let Some(winner) = winner.filter(|winner| left.versions.contains(winner))
            && self.keys[key].rule == ConflictRule::LastWriterWins
        {
            self.seen.collapsed += 1;
            winner.content.bytes().into_iter().for_each(|_| self.check_expired(key, winner, "collapsed"));
            let (truth, from_ms) = (&mut self.keys[key], hlc::wall_ms_of(winner.clock) + grace_ms);
            truth.history.reaped();
            truth.reaped_fence = truth.reaped_fence.max(full.write_fence());
            for number in changed.iter() {
                self.ops[truth.minted[number].op].new_write_from_ms.get_or_insert(if grace_ms > 0 {
                    from_ms
                } else {
                    0
                });
            }
        } else {
            self.broken(Invariant::I1, || format!("a collapse of key {key} drops a version that nothing hides"));
        }
        self.keys[key].collapsed.unite(&changed);
        self.check_knowledge(key, after, &known, "a collapse");
    }

    /// Whether a read of this record would find nothing.
    pub fn is_dead(&self, key: KeyNumber, record: &Bytes, wall_ms: u64) -> bool {
        self.object(key, record).is_some_and(|it| it.siblings(self.keys[key].rule, hlc::clock_of(wall_ms)).is_empty())
    }

    /// Checks a record or a hint that a member of the ring has on its disk.
    pub fn check_buried(&mut self, node: usize, key: KeyNumber, record: &Bytes) {
        if self.keys[key].buried.is_empty() {
            return;
        }
        let Some(object) = self.object(key, record) else { return };
        let truth = &self.keys[key];
        let is_back =
            |number: &usize| truth.buried.contains(*number) && self.ops[truth.minted[*number].op].value.is_some();
        if let Some(number) = self.standing(key, &object).iter().find(is_back) {
            let text = self.text(truth.minted[number].op);
            self.broken(Invariant::I3, || format!("n{node} has {text}, and the record that replaced it was reaped"));
        }
    }

    /// A write is minted once more.
    pub(super) fn check_late_retry(&mut self, op: OpNumber, minter: Minter, write: &Write) {
        let Written { key, demand, new_write_from_ms: Some(from_ms), .. } = self.ops[op] else { return };
        self.seen.retried_after_reaping += 1;
        let (truth, limit) = (&self.keys[key], write.fencing.limit);
        // Below a quorum, the write fence of the retry may have been lost with its only disk.
        let has_lost_fence = truth.reaped_fence < limit && !truth.ownership.is_majority(&demand, Kind::Write);
        let is_excused = self.witnesses.confirmed_ms >= from_ms
            && (Exemption::RetryAfterReaping.excuses(!self.is_fenced(op))
                || Exemption::FenceNotSeen.excuses(minter.is_fallback || has_lost_fence)
                || self.loss_exemption().excuses(!self.is_whole(key)));
        if !is_excused {
            let text = self.text(op);
            self.broken(Invariant::I3, || format!("{text} was deleted and reaped, and a late attempt restores it"));
        }
    }

    pub(super) fn check_expired(&mut self, key: KeyNumber, version: &Version, what: &str) {
        if !version.is_expired(hlc::clock_of(self.witnesses.confirmed_ms)) {
            self.broken(Invariant::I1, || format!("{version:?} of key {key} was {what} before it expired"));
        }
        if self.registers.is_some() {
            self.keys[key].expiries.end_promises(version);
        }
    }

    pub(super) fn object(&self, key: KeyNumber, record: &Bytes) -> Option<Object> {
        record::decode_of(&self.keys[key].address, record).ok()
    }

    fn standing(&self, key: KeyNumber, object: &Object) -> Dots {
        object.versions.iter().filter_map(|version| self.keys[key].numbers.get(&version.dot).copied()).collect()
    }
}
