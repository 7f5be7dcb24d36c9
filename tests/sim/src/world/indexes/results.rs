//! Checks the results of an index query against the [model](crate::documents) and the acknowledged writes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dynamo::{
    crdt::Kind,
    hlc,
    index::query::Query,
    layout::{Layout, NodeIndex, bucket_of},
    operation::{Action, Address, Consistency, Operation, Outcome, PartWrite, Receipt, Reply, Sibling},
    range_read::{RangeRead, Required},
};

use super::Index;
use crate::{
    documents::{Conditions, Tuple, Tuples},
    invariant::Invariant,
    oracle::{KeyNumber, Request},
    world::World,
};

/// What one query has returned so far.
#[derive(Debug)]
pub(super) struct Results {
    index: Index,
    /// As it was before the first page.
    query: Query,
    /// The entries that meet its conditions.
    matching: Tuples,
    began_us: u64,
    /// The values of strong keys that had been seen when it began.
    chosen: BTreeMap<KeyNumber, Chosen>,
    found: BTreeMap<KeyNumber, Tuples>,
    /// The place of the last result in the index: its fields, whether it is an item, and its key.
    last: Option<(Tuple, bool, Bytes)>,
}

/// A value of a strong key that a client has written or read.
#[derive(Clone, Debug)]
pub(super) struct Chosen {
    value: Bytes,
    /// 0 if a transaction has written it, which returns no clock. Such values never recur.
    clock: u64,
    /// It lives at least until this clock.
    expires: u64,
}

/// The owners whose lists agree on a record, which then stands for a get.
#[derive(Debug)]
pub(super) struct Agreement<'l> {
    pub(super) layout: &'l Layout,
    pub(super) owners: BTreeSet<usize>,
    pub(super) began_us: u64,
}

impl World {
    /// Notes the result of a client's operation.
    pub(in crate::world) fn note_chosen(&mut self, Operation { address, action, .. }: &Operation, outcome: &Outcome) {
        if !self.plan.is_strong || self.plan.indexes.is_none() {
            return;
        }
        for part in action.parts() {
            if let PartWrite::Put { value, ttl_ms: 0 } = &part.write {
                let chosen = Chosen { value: value.clone(), clock: 0, expires: u64::MAX };
                self.indexing.chosen.insert(self.oracle.number(&part.address.store_key), chosen);
            }
        }
        let (value, clock, expires) = match (action, outcome) {
            (Action::Get { without_values: false }, Outcome::Found { siblings, .. }) => {
                let Some(Sibling { value, clock, expires, .. }) = siblings.first() else { return };
                (value, *clock, if *expires == 0 { u64::MAX } else { *expires })
            }
            (
                Action::Put { value, ttl_ms: 0, .. } | Action::PutIfAbsent { value, ttl_ms: 0, .. },
                Outcome::Stored { clock, .. },
            ) => (value, *clock, u64::MAX),
            _ => return,
        };
        let key = self.oracle.number(&address.store_key);
        let known = self.indexing.chosen.get(&key).map_or((0, u64::MAX), |known| (known.clock, known.expires));
        if (clock, expires) > known {
            self.indexing.chosen.insert(key, Chosen { value: value.clone(), clock, expires });
        }
    }

    pub(super) fn begin_results(&mut self, index: &Index, query: &Query, conditions: &Conditions) -> Results {
        self.indexing.latest_ms = 0;
        Results {
            index: index.clone(),
            query: query.clone(),
            matching: conditions.tuples(index.shape()),
            began_us: self.now_us,
            chosen: self.indexing.chosen.clone(),
            found: BTreeMap::new(),
            last: None,
        }
    }

    /// Judges what one owner has listed at this time as a `quorum` get.
    pub(super) fn judge_agreement(
        &mut self,
        get: Operation,
        lists: &Agreement<'_>,
        (outcome, wall_ms): (Outcome, u64),
    ) {
        let Agreement { layout, owners, began_us } = lists;
        let quorum =
            RangeRead::new(layout.owners(layout.partition(&get.address.store_key.id())), Required::Majority, |_| ());
        let need = quorum.without(|owner| layout.is_force_removed(*owner)).needed() as u8;
        // The oracle only counts the nodes of a receipt.
        let answered = (0..owners.len() as u16).map(NodeIndex).collect();
        let reply = Reply { outcome, receipt: Receipt { answered, epoch: layout.epoch, need, ..Receipt::default() } };
        let request = Request { operation: get, arrived_us: *began_us, wall_ms };
        self.oracle.replied(owners.first().copied().unwrap_or(0), &request, &reply, owners);
        self.oracle.succeeded(&request.operation, *began_us, &reply);
    }

    /// Checks the next result. `values` are those of a read that was judged.
    pub(super) fn judge_result(&mut self, results: &mut Results, entry: &[u8], address: &Address, values: &[Bytes]) {
        let (key, tuple) = (self.oracle.number(&address.store_key), results.index.shape().tuple_of(entry));
        let entries = values.iter().fold(0, |entries, value| entries | self.indexing.entries_of(value, &results.index));
        let place = (tuple, address.is_item(), address.key.clone());
        let is_next = |last: &_| if results.query.range.reverse { place < *last } else { place > *last };
        let problem = if entries & results.matching & 1 << tuple == 0 || !self.is_searched(results, key) {
            "does not match"
        } else if !results.last.as_ref().is_none_or(is_next) {
            "is out of order"
        } else {
            *results.found.entry(key).or_default() |= 1 << tuple;
            results.last = Some(place);
            return;
        };
        let (entry, query) = (Bytes::copy_from_slice(entry), &results.query);
        self.oracle.broken(Invariant::I42, || format!("{entry:?} of key {key} with {values:?} {problem} in {query:?}"));
    }

    /// Checks that a query which has ended is complete. Returns the values of strong keys that it has missed. That is
    /// wrong if a later get returns them.
    pub(super) fn judge_completeness(&mut self, results: &Results) -> Vec<(KeyNumber, Chosen)> {
        // The time of a coordinator advances while it waits for replicas.
        let until = hlc::clock_of(self.indexing.latest_ms + 2 * self.plan.timeout_ms);
        let (mut missed, query) = (Vec::new(), &results.query);
        self.figures.sometimes.index_queries += 1;
        for key in 0..self.plan.keys {
            if !self.is_searched(results, key) || !self.oracle.is_whole(key) {
                continue;
            }
            let entries_of = |value: &Bytes| self.indexing.entries_of(value, &results.index) & results.matching;
            let chosen = results.chosen.get(&key).filter(|chosen| chosen.expires > until);
            let owed = match self.plan.is_strong {
                true => chosen.map_or(0, |chosen| entries_of(&chosen.value)),
                false => self.oracle.owed_entries(key, (results.began_us, until), entries_of),
            };
            self.figures.sometimes.index_keys_owed += u64::from(owed != 0);
            let missing = owed & !results.found.get(&key).unwrap_or(&0);
            let since_us = results.began_us;
            match chosen {
                _ if self.has_lasting_map(key, since_us) => {
                    self.oracle.broken(Invariant::I42, || format!("the map of key {key} is left out of {query:?}"));
                }
                _ if missing == 0 => {}
                Some(chosen) => missed.push((key, chosen.clone())),
                None => self.oracle.broken(Invariant::I42, || {
                    format!(
                        "entry {} of key {key} is missing since {since_us} us in {query:?}",
                        missing.trailing_zeros()
                    )
                }),
            }
        }
        missed
    }

    /// Checks a get that began after a query had missed this value.
    pub(super) fn judge_missed(&mut self, results: &Results, (key, missed): &(KeyNumber, Chosen), outcome: &Outcome) {
        let Outcome::Found { siblings, .. } = outcome else { return };
        if self.oracle.is_whole(*key)
            && siblings.iter().any(|it| [0, it.clock].contains(&missed.clock) && it.value == missed.value)
        {
            let (value, query) = (&missed.value, &results.query);
            self.oracle.broken(Invariant::I42, || format!("key {key} still has {value:?}, which {query:?} has missed"));
        }
    }

    /// Whether a key is in the bucket or group of a query.
    fn is_searched(&self, Results { query: Query { range, .. }, .. }: &Results, key: KeyNumber) -> bool {
        let address = self.oracle.address(key);
        bucket_of(&address.bucket) == range.bucket.as_bytes()
            && (range.group.is_empty() || address.name().group == Some(&range.group))
    }

    /// Whether a key has certainly held a map since then.
    fn has_lasting_map(&self, key: KeyNumber, since_us: u64) -> bool {
        self.oracle.kind(key) == Some(Kind::Map)
            && self.plan.extended.is_some_and(|extended| extended.removals == 0 && extended.expiring == 0)
            && self.oracle.must_be_listed(key, since_us)
    }
}

pub(super) fn get(address: Address, consistency: Consistency) -> Operation {
    Operation { address, consistency, action: Action::Get { without_values: false } }
}
