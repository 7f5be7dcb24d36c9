//! A check shared by watches and change feeds (both are streams of changes): once writes have stopped, the *mirror*
//! that a consumer has built from the events must equal the store.

use dynamo::{
    hlc,
    layout::{ConflictRule, MemberState, NodeIndex},
    operation::Sibling,
    record,
    version::{EXPIRES_EMPTIED, Object},
};

use super::{World, ring::number};
use crate::{exemption::Exemption, invariant::Invariant, oracle::KeyNumber};

/// A sentinel timestamp that is so early that no value has expired.
pub(super) const EARLY: u64 = EXPIRES_EMPTIED + 1;

impl World {
    /// Whether the ring is stable and the owners of every key agree.
    pub(super) fn has_converged(&self) -> bool {
        (!self.plan.changes_ring() || self.is_stable()) && (0..self.plan.keys).all(|key| self.is_key_in_sync(key))
    }

    /// True if mirrors can be checked. A ring that has lost a majority needs an operator, and consumers may stall until
    /// then.
    pub(super) fn can_judge_mirrors(&self) -> bool {
        self.has_converged() && self.has_majorities() || !Exemption::LostMajority.excuses(self.has_lost_majority())
    }

    pub(super) fn has_lost_majority(&self) -> bool {
        !self.has_majorities() || self.plan.changes_ring() && self.has_lost_acceptors()
    }

    /// True if a majority of every partition's owners remains.
    fn has_majorities(&self) -> bool {
        let layout = self.newest();
        let is_left = |node: &usize| !self.nodes[*node].is_out && !self.oracle.is_force_removed(*node);
        let has_majority = |partition| {
            let owners = layout.owners(partition).filter_map(|owner| Some(number(layout.member(owner)?.id)));
            2 * owners.clone().filter(is_left).count() > owners.count()
        };
        (0..layout.partitions()).all(has_majority)
    }

    /// Checks that a mirror `shows` what a read of the key returns. Expiry alone produces no event, so the read may use
    /// any time that some clock has reached.
    pub(super) fn judge_mirror(
        &mut self,
        consumer: &str,
        key: KeyNumber,
        shows: impl Fn(&[Sibling]) -> bool,
        is_excused: impl FnOnce(&Self, &Object) -> bool,
    ) {
        let object = self.owners_left(key).first().and_then(|owner| self.object_at(*owner, key)).unwrap_or_default();
        // The primary region serves the reads of strong keys, by its own clocks.
        let primary_ms = if self.rule_of(key) == ConflictRule::Strong { self.feeds.primary_fastest_ms } else { 0 };
        let is_equal_by = |wall_ms: u64| {
            let reached = EARLY..=hlc::clock_of(wall_ms + 1_000);
            let expiries = object.versions.iter().map(|version| version.expires).filter(|it| reached.contains(it));
            expiries.chain([EARLY]).any(|now| shows(&object.siblings(self.rule_of(key), now)))
        };
        let is_equal = is_equal_by(self.true_ms())
            || Exemption::FastClock.excuses(is_equal_by(self.watches.fastest_ms.max(primary_ms)));
        if !is_equal && !is_excused(self, &object) {
            let stored: Vec<_> = object.versions.iter().map(|it| (it.clock, it.content.len(), it.expires)).collect();
            let what = format!("{consumer} is wrong about key {key}, whose clocks, sizes and expiries are {stored:?}");
            self.oracle.broken(Invariant::I34, || what);
        }
    }

    /// Returns a node's stored versions of a key; `None` if the record is damaged.
    pub(super) fn object_at(&self, node: usize, key: KeyNumber) -> Option<Object> {
        let address = self.oracle.address(key);
        let stored = self.nodes[node].disk.records.get(&address.store_key);
        stored.map_or(Some(Object::new()), |bytes| record::decode_of(address, bytes).ok())
    }

    pub(super) fn rule_of(&self, key: KeyNumber) -> ConflictRule {
        self.newest().bucket(&String::from_utf8_lossy(&self.oracle.address(key).bucket)).conflict_rule
    }

    /// The leaving members of a node's layout that will not run again.
    pub(super) fn departed_at(&self, node: usize) -> Vec<NodeIndex> {
        let members = (0..).map(NodeIndex).zip(&self.nodes[node].ring.newest().members);
        let departed = members.filter(|(_, it)| it.state == MemberState::Leaving && self.nodes[number(it.id)].is_out);
        departed.map(|(index, _)| index).collect()
    }
}
