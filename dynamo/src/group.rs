//! Listing of groups. Like a Cassandra partition, a group is a set of *items* that are stored together and listed in
//! the order of their sort keys.
//!
//! Each owner that is asked builds a [`Selection`] from its records or its index, and one of them adds what a get of
//! each item would return. The client combines their lists in a [`Merge`], and reads only the items on which they
//! disagree. [`crate::range_read`] chooses the owners.

mod first_items;
pub mod ranking;
pub mod score;
pub mod skip;
#[cfg(test)]
mod tests;

use alloc::{boxed::Box, collections::BTreeMap, string::String, vec::Vec};

use bytes::{Bytes, BytesMut};

use self::first_items::FirstItems;
use crate::{
    bug::{self, Bug},
    ident::{GROUP_BITS, NameError, StoreKey, item_key, split_item, user_key, without_mark},
    operation::{Address, Reply},
    record::{self, Summary},
};

/// The maximum number of items in a page. With the longest keys, they take 1 MiB.
pub const PAGE_ITEMS_MAX: usize = 1_000;

/// The size of one allocation for sort keys: enough for a page with short ones.
const SORT_KEYS_BYTES: usize = 4 << 10;

/// A request for the first items of a range of sort keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    pub bucket: String,
    pub group: Bytes,
    /// The lowest sort key of the range; empty for no bound.
    pub start: Bytes,
    /// The lowest sort key above the range; empty for no bound.
    pub end: Bytes,
    /// Whether the highest sort key comes first.
    pub reverse: bool,
    /// From 1 to [`PAGE_ITEMS_MAX`].
    pub limit: usize,
    /// Lists a ranking: sort keys are [positions](ranking::Position). `end` and `reverse` apply only together, and
    /// `start` is then ignored.
    pub by_score: bool,
    pub detail: Detail,
    /// Requests to [`skip`] at most this many items instead of listing any.
    pub skip: usize,
    /// Also lists deleted and expired items. In a strong bucket, a majority of the owners may hold no value of an item
    /// that still has one: the first has a delete that was never chosen, and the second has missed the value.
    pub with_dead: bool,
}

/// The data that an owner returns with each sort key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Detail {
    #[default]
    Digest,
    /// Also the result of a get without values.
    Versions,
    Values,
}

/// An item that has a value on one owner, or any record [if requested](Query::with_dead).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Item {
    pub sort_key: Bytes,
    /// The key of its record, if the owner's walk has found that. It is not sent.
    pub store_key: Option<StoreKey>,
    /// Whether the walk has found that it has a [plain](Summary::is_plain) value. It is not sent.
    pub is_plain: bool,
    /// The number of live versions.
    pub siblings: u16,
    /// The size of all live values.
    pub value_bytes: u64,
    /// Its record's digest; 0 if agreement would prove nothing, as for a strong value or in a moving partition.
    pub digest: u128,
    /// The result of a get of that record. After a [`Merge`], set only if all lists have the same record.
    pub result: Option<Box<Reply>>,
}

/// One owner's answer to a [`Query`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnerList {
    /// In the query's order.
    pub items: Vec<Item>,
    /// Whether the owner has more items in the range, after the last of these.
    pub is_cut: bool,
    /// The number of records that may belong to the group but fail verification on this owner.
    pub unreadable: u32,
    /// Set for a ranking.
    pub standing: Option<ranking::Standing>,
    pub skipped: Option<skip::Skipped>,
}

/// An owner's walk over the records that have a group's [`Query::prefix`], in any order.
#[derive(Debug)]
pub struct Selection {
    query: Query,
    /// The stored bucket name of the items.
    stored_name: Bytes,
    now: u64,
    best: FirstItems,
    /// Room for the next sort keys, which share allocations.
    sort_keys: BytesMut,
    unreadable: u32,
}

/// The lists of several owners.
#[derive(Debug)]
pub struct Merge {
    best: FirstItems,
    /// The last sort key up to which all lists are complete; `None` if none was cut.
    horizon: Option<Bytes>,
    lists: usize,
    with_dead: bool,
    /// For a ranking: where each member is in `best`, and how many lists have it.
    members: Option<BTreeMap<Bytes, (Bytes, usize)>>,
    skipped: Option<skip::Skipped>,
}

/// The candidates for a page. An owner may list an item whose delete it has missed, so those without a result
/// still have to be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Merged {
    /// In the query's order.
    pub items: Vec<Item>,
    /// For a ranking: the members that are in every list.
    pub unanimous: Vec<Bytes>,
    /// The items that all owners have skipped, if they agree.
    pub skipped: Option<skip::Skipped>,
    /// The sort key for [`Query::resume_after`]; `None` at the end of the range. It does not depend on which items a read
    /// then finds: a page of deleted items is empty, but not the last.
    pub last: Option<Bytes>,
}

impl Query {
    /// Fails unless the group can have an item.
    pub fn check(&self) -> Result<(), NameError> {
        self.any_address().check()
    }

    /// The address of an item.
    pub fn address(&self, sort_key: Bytes) -> Address {
        Address::named(&self.bucket, Some(&self.group), sort_key)
    }

    /// Returns the function that gives the address of an item in this query's list.
    pub fn addresses(&self) -> impl Fn(&Item) -> Address + '_ {
        let any = self.any_address();
        move |item| {
            let key = item_key(&self.group, self.member(item));
            let store_key = item.store_key.unwrap_or_else(|| any.store_key.of_neighbor(&any.bucket, &key));
            Address { store_key, bucket: any.bucket.clone(), key }
        }
    }

    /// The keys of the records of a list's items.
    pub fn store_keys(&self, items: &[Item]) -> Vec<StoreKey> {
        let address_of = self.addresses();
        items.iter().map(|item| item.store_key.unwrap_or_else(|| address_of(item).store_key)).collect()
    }

    /// Whether a record has the names of an item. An index knows its groups only by hashes, and a collision must not
    /// reveal the records of another bucket.
    pub fn is_record_of(&self, item: &Item, record: &[u8]) -> bool {
        record::names(record).is_some_and(|(bucket, key)| {
            without_mark(bucket) == self.bucket.as_bytes()
                && split_item(bucket, key) == Some((&self.group, self.member(item)))
        })
    }

    /// An item's key within the group.
    fn member<'i>(&self, item: &'i Item) -> &'i [u8] {
        if self.by_score { ranking::Position::decode(&item.sort_key).member } else { &item.sort_key }
    }

    /// The address of an item that the group could have. All of them are in the same partition.
    pub fn any_address(&self) -> Address {
        self.address(Bytes::from_static(&[0]))
    }

    /// The first [`GROUP_BITS`] of the items' ids. Other keys may have them, too.
    pub fn prefix(&self) -> u32 {
        self.any_address().store_key.id().prefix(GROUP_BITS)
    }

    /// Narrows the range to the sort keys that begin with `prefix`.
    pub fn restrict_to(&mut self, prefix: &[u8]) {
        self.raise_start(prefix);
        if let Some(at) = prefix.iter().rposition(|byte| *byte < u8::MAX) {
            self.lower_end(&[&prefix[..at], &[prefix[at] + 1]].concat());
        }
    }

    /// Narrows the range to the sort keys that follow `last` in the query's order.
    pub fn resume_after(&mut self, last: &[u8]) {
        if self.reverse { self.lower_end(last) } else { self.raise_start(&[last, &[0]].concat()) }
    }

    /// Whether a sort key is in the range.
    pub fn contains(&self, sort_key: &[u8]) -> bool {
        *sort_key >= *self.start && (self.end.is_empty() || *sort_key < *self.end)
    }

    fn raise_start(&mut self, start: &[u8]) {
        if *start > *self.start {
            self.start = Bytes::copy_from_slice(start);
        }
    }

    fn lower_end(&mut self, end: &[u8]) {
        if self.end.is_empty() || *end < *self.end {
            self.end = Bytes::copy_from_slice(end);
        }
    }
}

impl Item {
    pub fn new(sort_key: Bytes) -> Self {
        Self { sort_key, ..Self::default() }
    }
}

impl Selection {
    /// `now` is the clock that decides which values have expired.
    pub fn new(query: Query, now: u64) -> Self {
        let (stored_name, best) = (query.any_address().bucket, FirstItems::new(query.reverse, query.limit));
        Self { query, stored_name, now, best, sort_keys: BytesMut::new(), unreadable: 0 }
    }

    pub fn query(&self) -> &Query {
        &self.query
    }

    /// Whether more items were offered than fit. If they came out of order, that may show only after further ones.
    pub fn is_cut(&self) -> bool {
        self.best.is_cut()
    }

    /// Considers a stored record.
    pub fn offer(&mut self, store_key: &StoreKey, bytes: &[u8]) {
        match record::summary(store_key, bytes) {
            Ok(summary) => self.offer_summary(store_key, summary),
            Err(_) => self.note_unreadable(),
        }
    }

    /// The same for a record that is already verified.
    pub fn offer_summary(&mut self, store_key: &StoreKey, summary: Summary<'_>) {
        let is_of_group = summary.bucket == self.stored_name
            && split_item(summary.bucket, summary.key).is_some_and(|(group, _)| group == self.query.group);
        let is_wanted = self.query.with_dead || summary.live_at(self.now) > 0;
        if is_wanted && is_of_group {
            let is_plain = summary.is_plain && summary.live_at(self.now) > 0;
            self.offer_key(store_key, user_key(summary.bucket, summary.key), is_plain);
        }
    }

    /// Considers an item that has a value.
    pub fn offer_key(&mut self, store_key: &StoreKey, sort_key: &[u8], is_plain: bool) {
        if !self.query.contains(sort_key) || !self.best.admits(sort_key) {
            return;
        }
        if self.sort_keys.capacity() < sort_key.len() {
            self.sort_keys = BytesMut::with_capacity(SORT_KEYS_BYTES);
        }
        self.sort_keys.extend_from_slice(sort_key);
        self.best.add(Item { store_key: Some(*store_key), is_plain, ..Item::new(self.sort_keys.split().freeze()) });
    }

    /// Counts a record that can't be verified. Its names can't be trusted either, so it may be any item of the group.
    pub fn note_unreadable(&mut self) {
        self.unreadable = self.unreadable.saturating_add(1);
    }

    /// To be called when all records were offered. The items still have to be
    /// [described](crate::coordinator::ItemDescriber).
    pub fn finish(self) -> OwnerList {
        let (items, is_cut) = self.best.finish();
        let items = items.into_iter().map(|(item, _)| item).collect();
        OwnerList { items, is_cut, unreadable: self.unreadable, ..OwnerList::default() }
    }
}

impl Merge {
    pub fn new(query: &Query) -> Self {
        // A member's score can change before the next round, which would then miss it. So every listed member is read.
        let members = query.by_score.then(BTreeMap::new);
        let limit = if members.is_some() || passes_cut() { usize::MAX } else { query.limit };
        let best = FirstItems::new(query.reverse, limit);
        Self { best, horizon: None, lists: 0, with_dead: query.with_dead, members, skipped: None }
    }

    /// Adds an owner's list. Returns whether it counts: one with unreadable records may lack any item.
    pub fn add(&mut self, list: OwnerList) -> bool {
        if list.unreadable > 0 {
            return false;
        }
        if let Some(last) = list.items.last().filter(|_| list.is_cut)
            && self.horizon.as_ref().is_none_or(|horizon| self.best.order()(&last.sort_key, horizon).is_lt())
        {
            self.horizon = Some(last.sort_key.clone());
        }
        self.skipped = list.skipped.filter(|skipped| self.lists == 0 || self.skipped.as_ref() == Some(skipped));
        self.lists += 1;
        for mut item in list.items {
            if let Some(members) = &mut self.members {
                let member = item.sort_key.slice_ref(ranking::Position::decode(&item.sort_key).member);
                let (first, lists) = members.entry(member).or_insert((item.sort_key, 0));
                (item.sort_key, *lists) = (first.clone(), *lists + 1);
            }
            if self.best.admits(&item.sort_key) {
                self.best.add(item);
            }
        }
        true
    }

    /// To be called when as many lists count as the level needs.
    pub fn finish(mut self) -> Merged {
        let (lists, with_dead) = (self.lists, self.with_dead);
        let members = self.members.iter_mut().flat_map(core::mem::take);
        let unanimous = members.filter(|(_, (_, count))| *count == lists).map(|(member, _)| member).collect();
        let skipped = self.skipped.take();
        let (items, last) = self.into_counted();
        let judge = |(mut item, copies): (Item, usize)| {
            let is_agreed = item.digest != 0 && copies >= lists;
            item.result.take_if(|_| !is_agreed);
            let is_dead = with_dead && is_agreed && item.siblings == 0;
            (!is_dead).then_some(item)
        };
        Merged { items: items.into_iter().filter_map(judge).collect(), unanimous, skipped, last }
    }

    /// The items, each with the number of lists that have its digest, and [`Merged::last`].
    pub fn into_counted(mut self) -> (Vec<(Item, usize)>, Option<Bytes>) {
        let order = self.best.order();
        let (mut items, is_cut) = self.best.finish();
        let is_cut = is_cut || self.horizon.is_some();
        // Beyond the horizon, an owner has items that it did not send, and that the others may lack.
        if let Some(horizon) = self.horizon.take_if(|_| self.members.is_none() && !passes_cut()) {
            items.truncate(items.partition_point(|(item, _)| order(&item.sort_key, &horizon).is_le()));
        }
        let last = match self.members {
            Some(_) => self.horizon,
            None => items.last().filter(|_| is_cut).map(|(item, _)| item.sort_key.clone()),
        };
        (items, last)
    }
}

/// The 48 bits by which a session remembers a key. The ids of a group's items differ in only 16 of their first 48 bits,
/// so items use the second hash. Plain keys keep the id, which released session tokens have.
pub fn short_id(address: &Address) -> u64 {
    let is_second = address.is_item() && !bug::is_on(Bug::ItemsShareShortId);
    (if is_second { address.store_key.seed() } else { address.store_key.first_bits() }) >> 16
}

fn passes_cut() -> bool {
    bug::is_on(Bug::ListPassesCut) || bug::is_on(Bug::IndexPassesCut)
}
