//! Checks the entries of strong keys on each owner. A query misses a value only if a whole majority lacks its entry, and
//! random queries seldom ask just that majority. So this checks the rule that prevents it: until a majority has a higher
//! ballot, a get can return a proposal. An owner that has replaced it, or has received a later one with the partition,
//! must not cover the key without the proposal's entries.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use control::{
    ClusterState,
    indexes::{self, IndexOwner},
};
use dynamo::{hlc, ident::StoreKey, index::Definition, record, version::register::Ballot};

use super::owner::Owner;
use crate::{
    invariant::Invariant,
    oracle::KeyNumber,
    world::{WALL_MS, World},
};

/// A value that expires within this time may have been stripped already, by clocks that are within their tolerance.
const EXPIRY_MARGIN_MS: u64 = 2_000;

/// The ballots of a strong key that a node has stored since it last had no record of it.
#[derive(Debug, Default)]
pub(super) struct Ballots {
    stored: BTreeSet<Ballot>,
    /// The last one that it stored while it was receiving the partition.
    received: Ballot,
}

pub(super) type BallotsByKey = BTreeMap<StoreKey, Ballots>;

impl Owner {
    pub(super) fn judge_kept_entries(&self) {
        let (node, known) = (self.host.node, self.host.members());
        let lacking = self.host.world().lacking_entries(node);
        for (key, entry, definition) in lacking {
            let partition = self.host.world().partition(key);
            let Some(build) = self.build(&definition) else { continue };
            if !indexes::covered(self, &known, (&definition, build), [partition].into_iter()).is_empty() {
                self.host.world().oracle.broken(Invariant::I42, || {
                    format!("n{node} covers key {key} without {entry:?}, whose value a get can return: {definition:?}")
                });
            }
        }
    }
}

impl World {
    /// A node is about to store a record of a strong key, or to remove it.
    pub(super) fn note_ballot(&mut self, node: usize, key: &StoreKey, stored: Option<&Bytes>) {
        let (me, state) = (self.position(node, node), &mut self.nodes[node]);
        let Some(ballot) = stored.and_then(|stored| ballot_of(key, stored)) else {
            state.indexes.ballots.remove(key);
            return;
        };
        let bits = state.ring.newest().partition_bits;
        let row = state.disk.row_of(key, bits).filter(|row| row.view.bits == bits);
        let ballots = state.indexes.ballots.entry(*key).or_default();
        ballots.stored.insert(ballot);
        if me.zip(row).is_some_and(|(me, row)| !row.status().is_complete(me, &state.ring)) {
            ballots.received = ballot;
        }
    }

    /// The entries that the rule requires of a node, and that it lacks.
    fn lacking_entries(&mut self, node: usize) -> Vec<(KeyNumber, Bytes, Arc<Definition>)> {
        let soon = hlc::clock_of(WALL_MS + self.now_us / 1_000 + self.excused_error_ms + EXPIRY_MARGIN_MS);
        let lives = |expires: u64| expires == 0 || expires > soon && !self.plan.has_wrong_clocks();
        let (indexes, mut lacking) = (&self.nodes[node].indexes, Vec::new());
        for (store_key, ballots) in &indexes.ballots {
            let key = self.oracle.number(store_key);
            for (ballot, proposal) in self.open_proposals(node, key) {
                if !ballots.stored.contains(&ballot) && ballot >= ballots.received {
                    continue;
                }
                self.figures.sometimes.strong_entries_kept += 1;
                for index in indexes.iter() {
                    let mut entries = index.definition.entries_of_record(&proposal).into_iter();
                    let missing =
                        entries.find(|(entry, expires)| lives(*expires) && !index.entries.contains_key(entry));
                    lacking.extend(missing.map(|(entry, _)| (key, entry.into(), Arc::clone(&index.definition))));
                }
            }
        }
        lacking
    }

    /// The records on other owners that are older than a node's own, and that a get can still return.
    fn open_proposals(&self, node: usize, key: KeyNumber) -> Vec<(Ballot, Bytes)> {
        let (layout, owners, store_key) = (self.newest(), self.oracle.owners(key), self.oracle.address(key).store_key);
        let record_at = |owner: usize| self.nodes[owner].disk.records.get(&store_key);
        let digest_at = |owner: usize| record_at(owner).and_then(|stored| record::outline(stored));
        if !owners.contains(&node)
            || self.nodes[node].ring.epoch() != layout.epoch
            || owners.iter().all(|owner| digest_at(*owner) == digest_at(node))
            || !self.oracle.is_whole(key)
        {
            return Vec::new();
        }
        let is_settled = |owner: &&usize| {
            let row = self.nodes[**owner].disk.row_of(&store_key, layout.partition_bits);
            !self.nodes[**owner].is_out
                && !self.oracle.is_force_removed(**owner)
                && row.is_some_and(|row| row.view == layout.settled_view(self.partition(key)))
        };
        let ballot_at = |owner: usize| record_at(owner).map_or(Some(Ballot::default()), |it| ballot_of(&store_key, it));
        let settled: Vec<_> = owners.iter().filter(is_settled).filter_map(|it| Some((ballot_at(*it)?, *it))).collect();
        let is_open = |ballot: Ballot| 2 * settled.iter().filter(|(other, _)| *other <= ballot).count() > owners.len();
        let own = ballot_at(node).unwrap_or_default();
        let open = settled.iter().filter(|(ballot, _)| *ballot < own && is_open(*ballot));
        open.filter_map(|(ballot, owner)| Some((*ballot, record_at(*owner)?.clone()))).collect()
    }
}

/// `None` if the record is damaged.
fn ballot_of(key: &StoreKey, stored: &Bytes) -> Option<Ballot> {
    record::decode(key, stored).ok().map(|record| record.object.ballot())
}
