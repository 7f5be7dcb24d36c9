//! Tracks force-removed nodes, and decides which data losses they may cause. By force-removing a node, an operator
//! declares that its copies no longer count. Every node that has the resulting layout stops waiting for it, querying it
//! and counting it toward quorums.
//!
//! A *configuration* is one set of owners of a partition; several are active while the partition moves. If some of its
//! owners are force-removed, enough of the remaining ones must respond that any two quorums intersect, and that each
//! intersects the remainder of every earlier majority ([`majority`]). So nothing is lost while a majority of the
//! configuration remains. Otherwise, the quorum is all remaining owners, and these exceptions apply:
//!
//! * An acknowledged write is **forsaken**, meaning that reads may miss it, if no remaining owner in the key's
//!   *carrier* has it. The carrier is the oldest configuration that no replica has retired. Every request includes it,
//!   and newer configurations have its data once they are FULL (have finished copying), so whatever it still has is
//!   always found. If one remaining owner has the write, reads must return it as before, because they query all of
//!   them.
//! * A coordinator that does not yet know of a force-removal may acknowledge a write, or answer a read, using only
//!   removed nodes. Such a write is forsaken, and such a read need only return what those nodes acknowledged. A request
//!   that counted even one remaining owner must meet all rules, because nodes that know of the removal query all
//!   remaining owners.
//! * A node that does not yet know of a force-removal may retire a configuration although owners of the next one were
//!   removed. Writes that the remaining owners of the next one lack are forsaken, as if they had been missing when the
//!   layout was decided.
//! * A write whose only copies (records or hints) are on force-removed nodes is **abandoned**: the owners need not have
//!   it at the end of the run. So is a write whose last other copy was handed off to a removed node by a node that did
//!   not know of the removal. Every other acknowledged write must end up on all owners, whichever node acknowledged it.
//!
//! Faults such as bit rot or a lost directory destroy a copy only if a node that is not force-removed has all of its
//! data. That node may leave, or be removed, before the damage is detected. The record then stays unreadable until an
//! operator accepts the loss ([`Oracle::accept_loss`]). Exactly the versions that only damaged records had are then
//! abandoned and forsaken.

use std::collections::BTreeSet;

use super::{
    Dots, KeyNumber, Oracle,
    rings::{Configuration, Ownership, ViewEpochs},
};
use crate::exemption::Exemption;

#[derive(Clone, Debug, Default)]
pub(super) struct Losses {
    /// The force-removed nodes, each with the epoch of the layout that removed it, in epoch order.
    nodes: Vec<(u64, usize)>,
}

/// The quorum size for a configuration of `all` owners, of which `left` remain. Any two quorums intersect, and each
/// intersects the remainder of any majority of all owners, if there is a remainder.
pub fn majority(all: usize, left: usize) -> usize {
    let lost = all - left;
    // The minimum number of owners that remain of any original majority.
    let fewest = (all / 2 + 1).saturating_sub(lost).max(1);
    let meets = |count: &usize| 2 * count > left && count + fewest > left;
    (1..=left).find(meets).unwrap_or(left)
}

impl Losses {
    fn note(&mut self, epoch: u64, node: usize) -> bool {
        let is_new = self.nodes.iter().all(|(_, known)| *known != node);
        if is_new {
            self.nodes.push((epoch, node));
        }
        is_new
    }

    /// Returns the force-removed nodes as of the layout with this epoch.
    pub(super) fn known_at(&self, epoch: u64) -> BTreeSet<usize> {
        self.nodes.iter().filter(|(since, _)| *since <= epoch).map(|(_, node)| *node).collect()
    }

    /// Returns every set of force-removed nodes that a node may have known up to this epoch, latest first.
    pub(super) fn known_until(&self, epoch: u64) -> Vec<BTreeSet<usize>> {
        let mut epochs: Vec<u64> = self.nodes.iter().map(|(since, _)| *since).filter(|since| *since <= epoch).collect();
        epochs.push(0);
        epochs.sort_unstable_by(|one, other| other.cmp(one));
        epochs.dedup();
        epochs.into_iter().map(|epoch| self.known_at(epoch)).collect()
    }

    /// The lowest epoch at which an owner must have become FULL for these configurations, except the newest, to be
    /// retired, as seen by a node that knows of these force-removals: an owner that was FULL before most of the owners
    /// were removed may lack what is left there.
    pub(super) fn full_since(&self, sets: &[Configuration], lost: &BTreeSet<usize>) -> u64 {
        let newest = sets.last().map_or(0, |newest| newest.epoch);
        let is_reduced = |one: &&Configuration| one.has_lost_owner_majority(lost) && one.left(lost).next().is_some();
        let since = |one: &Configuration| {
            let mut epochs = self.nodes.iter().map(|(since, _)| *since);
            epochs.find(|epoch| one.has_lost_owner_majority(&self.known_at(*epoch)))
        };
        sets.iter().filter(is_reduced).filter_map(since).fold(newest, u64::max)
    }

    pub(super) fn all(&self) -> BTreeSet<usize> {
        self.known_at(u64::MAX)
    }
}

impl Configuration {
    /// The owners that were not force-removed.
    pub(super) fn left<'c>(&'c self, lost: &'c BTreeSet<usize>) -> impl Iterator<Item = usize> + 'c {
        self.owners.iter().copied().filter(|owner| !lost.contains(owner))
    }

    /// Whether fewer than half of the owners remain. Those need not have a write that was acknowledged by a majority.
    pub(super) fn has_lost_owner_majority(&self, lost: &BTreeSet<usize>) -> bool {
        2 * self.left(lost).count() < self.owners.len()
    }
}

impl Ownership {
    /// The oldest configuration that no row has retired; or the newest one of a view, if the view is older.
    fn carrier(&self, view: ViewEpochs) -> Option<&Configuration> {
        let named = self.between(view);
        named.iter().find(|one| one.epoch >= self.retired).or(named.last())
    }

    /// Whether too few owners are left of the configuration that carries a key under a view, and none of them is among
    /// these nodes.
    pub(super) fn forsakes(&self, view: ViewEpochs, lost: &BTreeSet<usize>, nodes: &BTreeSet<usize>) -> bool {
        self.carrier(view)
            .is_some_and(|one| one.has_lost_owner_majority(lost) && !one.left(lost).any(|owner| nodes.contains(&owner)))
    }
}

impl Oracle {
    pub fn is_force_removed(&self, node: usize) -> bool {
        self.losses.nodes.iter().any(|(_, known)| *known == node)
    }

    pub fn has_losses(&self) -> bool {
        !self.losses.nodes.is_empty()
    }

    /// Whether operators have given up data of this key: most owners of a configuration, or the last copy of a write.
    pub fn has_given_up(&self, key: KeyNumber) -> bool {
        let (truth, lost) = (&self.keys[key], self.losses.all());
        let has_lost_owner_majority =
            truth.ownership.between((0, u64::MAX)).iter().any(|one| one.has_lost_owner_majority(&lost));
        Exemption::LastCopyCorrupt.excuses(truth.is_loss_accepted)
            || Exemption::ForcedRemoval.excuses(has_lost_owner_majority || !self.is_whole(key))
    }

    /// Why a write is forsaken or abandoned. A run with both causes counts all under the first.
    pub(super) fn loss_exemption(&self) -> Exemption {
        if self.has_losses() { Exemption::ForcedRemoval } else { Exemption::LastCopyCorrupt }
    }

    /// A decided layout force-removes these nodes; returns the new ones among them. Acknowledged writes without a copy
    /// where reads look for it are forsaken.
    pub(super) fn force_remove(&mut self, epoch: u64, nodes: impl Iterator<Item = usize>) -> Vec<usize> {
        let new: Vec<usize> = nodes.filter(|node| self.losses.note(epoch, *node)).collect();
        if new.is_empty() {
            return new;
        }
        let bereft = (0..self.keys.len())
            .map(|key| self.forsake(key))
            .filter(|has_lost_owner_majority| *has_lost_owner_majority)
            .count();
        self.seen.bereft += u64::from(bereft > 0);
        new
    }

    /// Forsakes acknowledged writes of a key that the remaining owners of its carrier do not have, if those are too
    /// few. Returns whether they are.
    fn forsake(&mut self, key: KeyNumber) -> bool {
        let (lost, truth) = (self.losses.all(), &mut self.keys[key]);
        let view = (truth.ownership.retired, u64::MAX);
        let Some(carrier) = truth.ownership.carrier(view).filter(|one| one.has_lost_owner_majority(&lost)) else {
            return false;
        };
        truth.was_bereft = true;
        let left: Vec<usize> = carrier.left(&lost).collect();
        for known in truth.acknowledgements.iter_mut().filter(|known| !known.is_forsaken) {
            known.is_forsaken = !left.iter().any(|owner| truth.held[*owner].meets(&self.ops[known.op].dots));
            self.seen.forsaken += u64::from(known.is_forsaken);
        }
        true
    }

    /// A node that has the layouts up to `epoch` has retired the configurations before a key's carrier. If it does not
    /// know of all force-removals, it has counted owners that do not count any more.
    pub(super) fn retired(&mut self, key: KeyNumber, epoch: u64) {
        let (known, all) = (self.losses.known_at(epoch), self.losses.all());
        let ownership = &self.keys[key].ownership;
        let carrier = ownership.carrier((ownership.retired, u64::MAX));
        if carrier.is_some_and(|one| one.left(&known).count() > one.left(&all).count()) {
            self.seen.retired_unaware += 1;
            self.forsake(key);
        }
    }

    /// Copies of a key are gone or do not count any more: writes without a copy on any other disk are abandoned.
    /// `hinted` are the hints that each node keeps; `epoch` is the newest layout that the node knew which gave up a
    /// copy, and a node that was removed by then is no excuse.
    pub fn part(&mut self, key: KeyNumber, hinted: &[Dots], epoch: u64) {
        let truth = &mut self.keys[key];
        for op in &truth.writes {
            let dots = &self.ops[*op].dots;
            if dots.is_empty() || truth.abandoned.meets(dots) {
                continue;
            }
            let holds = |node: usize| truth.held[node].meets(dots) || hinted[node].meets(dots);
            let is_left = |node: usize| self.losses.nodes.iter().all(|(_, lost)| *lost != node);
            let has_copy = (0..truth.held.len()).any(|node| is_left(node) && holds(node));
            if !has_copy && self.losses.nodes.iter().any(|(since, node)| *since > epoch && holds(*node)) {
                truth.abandoned.unite(dots);
                self.seen.abandoned += 1;
            }
        }
    }
}

impl Oracle {
    /// An operator accepts the loss of what only damaged records of a key had. `hinted` are the hints that each node
    /// keeps, and `is_there` says which disks still count.
    pub fn accept_loss(&mut self, key: KeyNumber, hinted: &[Dots], is_there: impl Fn(usize) -> bool) {
        let lost = self.losses.all();
        let truth = &mut self.keys[key];
        truth.is_loss_accepted = true;
        for op in &truth.writes {
            let dots = &self.ops[*op].dots;
            let has_copy = |node: &usize| truth.held[*node].meets(dots) || hinted[*node].meets(dots);
            let is_left = |node: &usize| is_there(*node) && !lost.contains(node);
            let is_kept = (0..truth.held.len()).filter(is_left).any(|node| has_copy(&node));
            if is_kept || truth.abandoned.meets(dots) || !truth.ownership.was_damaged(dots) {
                continue;
            }
            truth.abandoned.unite(dots);
            truth
                .acknowledgements
                .iter_mut()
                .filter(|known| known.op == *op)
                .for_each(|known| known.is_forsaken = true);
            self.seen.abandoned += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::majority;

    #[test]
    fn a_quorum_of_those_who_are_left_is_what_the_nodes_count_too() {
        for all in 1..=7 {
            for left in 0..=all {
                assert_eq!(majority(all, left), dynamo::quorum::majority(left, all - left), "{left} of {all} are left");
            }
        }
    }
}
