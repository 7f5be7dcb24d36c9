//! A client's decisions about the [`Candidates`] of an index query: which keys to read and at which level, which entries
//! match, and when a page is full. An owner may list an entry that a later write has replaced, so the keys on which the
//! owners disagree are read, as in Cassandra's replica filtering protection. The calls are up to the client.

use alloc::{boxed::Box, collections::BTreeMap, vec::Vec};

use bytes::Bytes;

use super::{
    entry::Unindexable,
    field::END,
    query::{Candidates, Query, REJECTS_MAX},
};
use crate::{
    bug::{self, Bug},
    group::{Item, PAGE_ITEMS_MAX},
    layout::Level,
    operation::{Address, Reply},
};

/// Collects matches until they fill a page. `R` is what the client keeps with each entry.
#[derive(Debug)]
pub struct Pager<R> {
    limit: usize,
    reverse: bool,
    results: Vec<(Bytes, R)>,
}

/// The results of one page, with their entries.
#[derive(Debug)]
pub struct Page<R> {
    pub results: Vec<(Bytes, R)>,
    /// The entry after which the next page begins; `None` at the end of the range.
    pub next: Option<Bytes>,
}

/// Why a query has to fail, although enough owners have answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A key has a visible value that the index can't hold, and that may belong to the results.
    Unindexable(Address, Unindexable),
    /// The owners have more than [`REJECTS_MAX`] reject entries, so not all were checked.
    TooManyRejects,
}

/// The level of a query that was requested at this one, and of its reads. Fallbacks have no index, and their "not found"
/// would drop a result.
pub fn level(requested: Option<Level>) -> Level {
    match requested {
        Some(Level::Available) if bug::is_on(Bug::IndexRereadAtAvailable) => Level::Available,
        Some(Level::Available) | None => Level::Quorum,
        Some(level @ (Level::One | Level::Quorum | Level::All)) => level,
    }
}

impl Query {
    /// Continues after [`Candidates::last`]. It asks for more, because an owner that has missed some writes may have missed
    /// many.
    pub fn advance(&mut self, last: &[u8]) {
        self.range.resume_after(last);
        self.range.limit = (2 * self.range.limit).min(PAGE_ITEMS_MAX);
    }
}

impl Candidates {
    /// The keys whose values are needed, each once, with the result of a get if the lists have one for all its entries. If
    /// the query `is_counting`, the values of undisputed entries are not needed.
    pub fn take_reads(&mut self, is_counting: bool) -> Vec<(Address, Option<Box<Reply>>)> {
        let mut distinct = BTreeMap::new();
        for (item, address) in self.entries.iter_mut().filter(|(item, _)| !is_counted(item, is_counting)) {
            let is_unknown = item.result.is_none();
            let (_, known) = distinct.entry(address.store_key).or_insert_with(|| (address.clone(), item.result.take()));
            known.take_if(|_| is_unknown);
        }
        distinct.extend(self.rejected().map(|address| (address.store_key, (address, None))));
        distinct.into_values().collect()
    }

    /// The entries that match, given the visible values of the [keys that were needed](Self::take_reads).
    pub fn matches<'v, V: Iterator<Item = &'v [u8]>>(
        self,
        is_counting: bool,
        values_of: impl Fn(&Address) -> V,
    ) -> Result<Vec<(Bytes, Address)>, Refusal> {
        let yields = |address: &Address, entry: &[u8]| {
            let add =
                |any, value| Ok(any | self.definition.yields(value, entry)? | bug::is_on(Bug::IndexKeepsMovedKey));
            values_of(address).try_fold(false, add).map_err(|cause| Refusal::Unindexable(address.clone(), cause))
        };
        self.rejected().try_for_each(|address| yields(&address, &[]).map(drop))?;
        if self.rejects.len() > REJECTS_MAX {
            return Err(Refusal::TooManyRejects);
        }
        let mut matches: Vec<(Bytes, Address)> = Vec::with_capacity(self.entries.len());
        for (item, address) in self.entries {
            let is_skipped = bug::is_on(Bug::IndexOncePerKey) && matches.iter().any(|(_, known)| *known == address);
            if !is_skipped && (is_counted(&item, is_counting) || yields(&address, &item.sort_key)?) {
                matches.push((item.sort_key, address));
            }
        }
        Ok(matches)
    }

    fn rejected(&self) -> impl Iterator<Item = Address> {
        self.rejects.iter().filter_map(|entry| self.definition.address(entry))
    }
}

impl<R> Pager<R> {
    /// For a query that has not advanced yet. Its limit is the size of the page.
    pub fn new(Query { range, .. }: &Query) -> Self {
        Self { limit: range.limit, reverse: range.reverse, results: Vec::new() }
    }

    /// Adds the matches among candidates that end at `last`. Returns the page if it is full or the range has ended.
    /// Otherwise, the client [advances](Query::advance) and asks again.
    pub fn add(&mut self, matches: Vec<(Bytes, R)>, last: Option<Bytes>) -> Option<Page<R>> {
        let mut next = last.filter(|_| !(bug::is_on(Bug::IndexEmptyPageEnds) && matches.is_empty()));
        self.results.extend(matches);
        if self.results.len() > self.limit {
            self.results.truncate(self.limit);
            next = self.results.last().map(|(entry, _)| entry.clone());
        }
        if self.results.len() < self.limit && next.is_some() {
            return None;
        }
        if bug::is_on(Bug::IndexCursorOmitsKey) {
            next = next.map(|entry| self.beyond_fields(&entry));
        }
        Some(Page { results: core::mem::take(&mut self.results), next })
    }

    fn beyond_fields(&self, entry: &[u8]) -> Bytes {
        let fields = entry.iter().rposition(|byte| *byte == END).map_or(entry, |end| &entry[..=end]);
        [fields, &[if self.reverse { END } else { u8::MAX }]].concat().into()
    }
}

fn is_counted(item: &Item, is_counting: bool) -> bool {
    is_counting && item.digest != 0
}
