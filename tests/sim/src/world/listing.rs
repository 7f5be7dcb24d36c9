//! Simulated clients that list the items of groups (keys stored together in sort order) at `quorum`, page by page. The
//! real code selects the items on each owner, and counts and merges the owners' lists in the client. Items on which the
//! owners agree are checked as reads, and the others are read through the client's engine. Only the calls to the owners
//! are specific to the simulator: it queries all of them at once, and abandons a listing if no majority responds.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use control::{ClusterState, listing::check_complete};
use dynamo::{
    group::{Detail, Merge, Merged, OwnerList, Query, Selection, short_id},
    hlc,
    ident::GROUP_BITS,
    layout::{Level, NodeIndex},
    operation::{Action, Consistency, Operation, Outcome, Receipt, Reply},
    range_read::{RangeRead, Required},
};
use quorate::Error;

use super::{
    BUCKET_LWW, World,
    queue::{Body, Party},
    ring::{identity, number},
};
use crate::{
    invariant::Invariant,
    oracle::{KeyNumber, Request},
    plan::Plan,
};

/// The bucket and name of each test group. The ids of the first two collide in their first 32 bits.
pub(super) const GROUPS: [(&str, &str); 4] =
    [("default", "user 24733"), ("default", "user 70552"), ("default", "user 24733"), (BUCKET_LWW, "user 24733")];

/// The page that a client is listing.
#[derive(Debug)]
pub(super) struct Listing {
    query: Query,
    /// Start time of the listing, which also identifies its calls.
    began_us: u64,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Merging the owners' lists. `counted` has the owner and wall clock of each list that counts toward the quorum.
    Merging {
        merge: Merge,
        owners: RangeRead<usize>,
        epoch: u64,
        counted: Vec<(usize, u64)>,
    },
    Reading {
        merged: Merged,
        reads: BTreeMap<u64, KeyNumber>,
        found: BTreeSet<KeyNumber>,
        has_failed: bool,
    },
}

/// The bucket, group and sort key of a key that is an item.
pub(super) fn item_of(plan: &Plan, key: KeyNumber) -> Option<(&'static str, &'static str, Bytes)> {
    let extended = plan.extended?;
    let item = key.checked_sub(extended.typed_keys).filter(|item| *item < extended.items)?;
    let (bucket, group) = GROUPS[item % GROUPS.len()];
    // Some sort keys are prefixes of others.
    Some((bucket, group, item.to_string().into()))
}

impl Listing {
    /// Whether it waits for the read with this token.
    pub(super) fn reads(&self, token: u64) -> bool {
        matches!(&self.stage, Stage::Reading { reads, .. } if reads.contains_key(&token))
    }
}

impl World {
    pub(super) fn check_short_ids(&mut self) {
        let mut keys = BTreeMap::new();
        for key in 0..self.plan.keys {
            if let Some(other) = keys.insert(short_id(self.oracle.address(key)), key) {
                self.oracle.broken(Invariant::I20, || format!("keys {other} and {key} have the same short id"));
            }
        }
    }

    pub(super) fn begin_listing(&mut self, client: usize, items: usize) {
        let is_busy = |other: &Listing| other.began_us == self.now_us || matches!(other.stage, Stage::Reading { .. });
        if self.clients[client].listing.as_ref().is_some_and(is_busy) {
            return;
        }
        let random = &mut self.random;
        let (bucket, group) = *random.pick(&GROUPS);
        let mut bound =
            || Bytes::from(if random.chance(200) { random.index(items).to_string() } else { String::new() });
        let (start, end) = (bound(), bound());
        let (reverse, limit) = (random.chance(500), *random.pick(&[1, 2, 3, 100]));
        let (bucket, group, detail) = (bucket.to_owned(), Bytes::from(group), Detail::Values);
        self.begin_page(client, Query { bucket, group, start, end, reverse, limit, detail, ..Query::default() });
    }

    fn begin_page(&mut self, client: usize, query: Query) {
        self.trace.line(self.now_us, || format!("c{client} lists {query:?}"));
        let layout = self.clients[client].machine.layout();
        let owners = layout.owners(layout.partition(&query.any_address().store_key.id()));
        let owners = owners.filter_map(|owner| layout.member(owner)).map(|owner| number(owner.id));
        let mut owners = RangeRead::new(owners, Required::Majority, |_| ())
            .without(|owner| layout.index_of(identity(*owner)).is_some_and(|it| layout.is_force_removed(it)));
        let (epoch, began_us) = (layout.epoch, self.now_us);
        while let Some(owner) = owners.next_spare(|_| true) {
            self.send(self.plan.nodes + client, owner, 0, Body::AskList { began_us, epoch, query: query.clone() });
        }
        let stage = Stage::Merging { merge: Merge::new(&query), owners, epoch, counted: Vec::new() };
        self.clients[client].listing = Some(Listing { query, began_us, stage });
    }

    /// An owner answers if it has the whole partition, and the client counts its quorum among the same owners.
    pub(super) fn serve_list(&mut self, node: usize, client: Party, (began_us, epoch): (u64, u64), query: Query) {
        let (layout, wall_ms) = (self.nodes[node].ring.newest(), self.nodes[node].wall_ms(self.now_us));
        if !layout.has_same_owners_at(layout.partition(&query.any_address().store_key.id()), epoch) {
            self.serve_client_layout(node, client);
        } else if let Some(list) = self.list_at(node, epoch, &query) {
            self.send(node, client, 0, Body::AnswerList { began_us, wall_ms, list });
        }
    }

    pub(super) fn list_at(&self, node: usize, epoch: u64, query: &Query) -> Option<OwnerList> {
        let (state, store_key) = (&self.nodes[node], query.any_address().store_key);
        let (layout, process) = (state.ring.newest(), state.process.as_ref()?);
        let partition = layout.partition(&store_key.id());
        check_complete(&process.control.members(), epoch, partition, |it| self.has_received(node, it)).ok()?;
        let view = state.disk.row_of(&store_key, layout.partition_bits).map(|row| row.view);
        let (prefix, wall_ms) = (query.prefix(), state.wall_ms(self.now_us));
        let mut selection = Selection::new(query.clone(), hlc::clock_of(wall_ms));
        for (store_key, record) in state.disk.records.iter().filter(|(key, _)| key.id().prefix(GROUP_BITS) == prefix) {
            selection.offer(store_key, record);
        }
        let mut list = selection.finish();
        let describer = process.coordinator.item_describer(&query.any_address(), view, hlc::clock_of(wall_ms));
        for (store_key, item) in query.store_keys(&list.items).iter().zip(&mut list.items) {
            if let Some(record) = state.disk.records.get(store_key).filter(|it| query.is_record_of(item, it)) {
                describer.describe(item, store_key, record, query.detail);
            }
        }
        layout.has_same_owners_at(partition, epoch).then_some(list)
    }

    pub(super) fn hear_list(&mut self, client: usize, (owner, wall_ms): (usize, u64), began_us: u64, list: OwnerList) {
        let listing = self.clients[client].listing.as_mut().filter(|listing| listing.began_us == began_us);
        let Some(Listing { query, stage: Stage::Merging { merge, owners, epoch, counted }, .. }) = listing else {
            return;
        };
        if merge.add(list) {
            owners.on_answer(owner);
            counted.push((owner, wall_ms));
        }
        if !owners.has_quorum() || !self.has_active_faults {
            return;
        }
        let answered: BTreeSet<usize> = counted.iter().map(|(owner, _)| *owner).collect();
        // The oracle only counts the nodes of a receipt.
        let nodes = (0..answered.len() as u16).map(NodeIndex).collect();
        let receipt = Receipt { answered: nodes, epoch: *epoch, need: owners.needed() as u8, ..Receipt::default() };
        // The merge keeps the results of the first list.
        let Some(&(first, wall_ms)) = counted.first() else { return };
        let (merged, query) = (std::mem::replace(merge, Merge::new(query)).finish(), query.clone());
        let (items, mut reads, mut found) = (self.items_in(&query), BTreeMap::new(), BTreeSet::new());
        // At the level `one` these would be the page, without a read.
        let mut allowed = items.iter();
        for item in &merged.items {
            let Some((_, key)) = allowed.find(|(sort_key, _)| *sort_key == item.sort_key) else {
                let problem = || format!("{item:?} is out of order in {merged:?}, or is no item of {query:?}");
                return self.oracle.broken(Invariant::I17, problem);
            };
            let (address, action) = (query.address(item.sort_key.clone()), Action::Get { without_values: false });
            let consistency = Consistency { level: Some(Level::Quorum), ..Consistency::default() };
            let read = Operation { address, consistency, action };
            let Some(result) = &item.result else {
                reads.insert(self.submit_operation(client, read, false, self.plan.timeout_ms), *key);
                continue;
            };
            let request = Request { operation: read, arrived_us: began_us, wall_ms };
            let reply = Reply { outcome: result.outcome.clone(), receipt: receipt.clone() };
            self.trace.line(self.now_us, || format!("c{client} takes key {key} from the lists of {answered:?}"));
            self.oracle.replied(first, &request, &reply, &answered);
            self.oracle.succeeded(&request.operation, began_us, &reply);
            if let Outcome::Found { context, .. } = &reply.outcome {
                self.clients[client].remember(*key, context);
                found.insert(*key);
            }
        }
        let stage = Stage::Reading { merged, reads, found, has_failed: false };
        self.clients[client].listing = Some(Listing { query, began_us, stage });
        self.end_page(client);
    }

    /// A read has ended. Returns whether it was part of a listing.
    pub(super) fn hear_item(&mut self, client: usize, token: u64, result: &Result<Reply, Error>) -> bool {
        let stage = self.clients[client].listing.as_mut().map(|listing| &mut listing.stage);
        let Some(Stage::Reading { reads, found, has_failed, .. }) = stage else { return false };
        let Some(key) = reads.remove(&token) else { return false };
        found.extend(matches!(result, Ok(Reply { outcome: Outcome::Found { .. }, .. })).then_some(key));
        *has_failed |= result.is_err();
        self.end_page(client);
        true
    }

    /// Once all its items were read, checks a page and begins the next.
    fn end_page(&mut self, client: usize) {
        let is_read =
            |listing: &mut Listing| matches!(&listing.stage, Stage::Reading { reads, .. } if reads.is_empty());
        let listing = self.clients[client].listing.take_if(is_read);
        let Some(Listing { mut query, began_us, stage: Stage::Reading { merged, found, has_failed: false, .. } }) =
            listing
        else {
            return;
        };
        let (items, next) = (self.items_in(&query), merged.last.clone());
        self.figures.sometimes.pages += 1;
        self.figures.sometimes.pages_empty += u64::from(found.is_empty() && next.is_some());
        let (covered, rest) = items
            .split_at(items.iter().position(|(key, _)| Some(key) == next.as_ref()).map_or(items.len(), |at| at + 1));
        let missing =
            covered.iter().find(|(_, key)| !found.contains(key) && self.oracle.must_be_listed(*key, began_us));
        if let Some((sort_key, key)) = missing {
            self.oracle
                .broken(Invariant::I17, || format!("{sort_key:?} (key {key}) is missing: {merged:?} of {query:?}"));
        }
        if let Some(last) = next.filter(|_| self.has_active_faults) {
            query.resume_after(&last);
            if self.items_in(&query) != rest {
                self.oracle.broken(Invariant::I17, || format!("{query:?} does not continue after {last:?}"));
            }
            self.begin_page(client, query);
        }
    }

    /// All keys of the run in the range of a query, in its order, with their sort keys.
    fn items_in(&self, query: &Query) -> Vec<(Bytes, KeyNumber)> {
        let item = |key| {
            let (bucket, group, sort_key) = item_of(&self.plan, key)?;
            let is_in_range = sort_key >= query.start && (query.end.is_empty() || sort_key < query.end);
            (bucket == query.bucket && group == query.group && is_in_range).then_some((sort_key, key))
        };
        let mut items: Vec<(Bytes, KeyNumber)> = (0..self.plan.keys).filter_map(item).collect();
        items.sort();
        if query.reverse {
            items.reverse();
        }
        items
    }
}
