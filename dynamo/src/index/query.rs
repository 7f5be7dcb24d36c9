//! Queries of an index. Every node that is asked returns its first entries in a range, and the partitions that it
//! *covers*. Once enough owners cover every partition, the client merges the lists as for a [group](crate::group), and
//! reads the keys on which the owners disagree.

use alloc::{collections::BTreeSet, format, string::String, sync::Arc, vec, vec::Vec};

use bytes::Bytes;
use serde_json::value::RawValue;

use super::{
    Definition,
    entry::ENTRY_BYTES_MAX,
    field::{self, END, MISSING, REJECTED},
};
use crate::{
    bug::{self, Bug},
    group::{self, Item, Merge, OwnerList},
    layout::{Layout, NodeIndex},
    operation::{Address, ErrorCode, Failure},
    range_read::{RangeRead, Required},
};

/// The maximum number of reject entries that an owner returns. Every page has to read their keys.
pub const REJECTS_MAX: usize = 100;

/// A request for the first entries of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    pub index: String,
    /// How many leading fields the range fixes or bounds.
    pub fields: usize,
    /// Its sort keys are entries. The group is empty unless a group index is queried.
    pub range: group::Query,
}

/// One node's answer to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub definition: Arc<Definition>,
    /// `None` while the node is building the index.
    pub listing: Option<Listing>,
}

/// The entries of one node. [`Item::siblings`] counts the visible values that yield the entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The partitions that the node owns and has received completely, in order. In a strong bucket, it must also have
    /// [confirmed](super::upkeep) them. It lists no others.
    pub covered: Vec<u32>,
    pub list: OwnerList,
    /// The first reject entries, in any range.
    pub rejects: Vec<Bytes>,
}

/// Combines the listings of several nodes, each of which has the layout of the same epoch.
#[derive(Debug)]
pub struct Coverage<'l> {
    layout: &'l Layout,
    definition: Arc<Definition>,
    /// For each partition: how many listings cover it, and how many are needed.
    counts: Vec<(u8, u8)>,
    merge: Merge,
    rejects: BTreeSet<Bytes>,
}

/// The entries that may be on a page.
#[derive(Debug)]
pub struct Candidates {
    pub definition: Arc<Definition>,
    /// In the query's order. An entry with a digest matches. The key of any other has to be read.
    pub entries: Vec<(Item, Address)>,
    /// The reject entries. Their keys have to be read too.
    pub rejects: Vec<Bytes>,
    /// See [`group::Merged::last`].
    pub last: Option<Bytes>,
}

impl Query {
    /// Restricts the query to the entries whose first fields are `equal`, and whose next is from `start` up to `end`. All
    /// are JSON scalars. A range that is open at one end stays within the type of the other.
    pub fn restrict(&mut self, equal: &[String], start: Option<&str>, end: Option<&str>) -> Result<(), Failure> {
        let mut prefix = self.group_prefix();
        for value in equal {
            prefix.extend(encode_bound(value)?);
        }
        let (start, end) = (start.map(encode_bound).transpose()?, end.map(encode_bound).transpose()?);
        let types = [&start, &end].map(|bound| bound.as_deref().map(field::tags_of_type));
        let tags = match types {
            [Some(one), Some(other)] if one != other => return Err(invalid("start and end must have the same type")),
            [Some(tags), _] | [None, Some(tags)] => tags,
            [None, None] => MISSING..u8::MAX,
        };
        self.fields = equal.len() + usize::from(start.is_some() || end.is_some());
        let bound = |field: Option<Vec<u8>>, tag| [&prefix[..], &field.unwrap_or_else(|| vec![tag])].concat().into();
        (self.range.start, self.range.end) = (bound(start, tags.start), bound(end, tags.end));
        if self.range.start.len().max(self.range.end.len()) > ENTRY_BYTES_MAX {
            return Err(Failure::new(ErrorCode::TooLarge, "the query's values are longer than any indexed value"));
        }
        Ok(())
    }

    /// Fails unless the query suits the index.
    pub fn check(&self, Definition { name, fields, is_grouped, .. }: &Definition) -> Result<(), Failure> {
        if *is_grouped == self.range.group.is_empty() {
            let (kind, usage) = if *is_grouped { ("a", "within") } else { ("not a", "without") };
            return Err(invalid(&format!("index {name} is {kind} group index; query it {usage} a group")));
        }
        if self.fields > fields.len() {
            return Err(invalid(&format!(
                "index {name} has only the fields {fields:?}, but the query uses {}",
                self.fields
            )));
        }
        Ok(())
    }

    /// The range of the reject entries. Its limit shows whether there are too many.
    pub fn rejects(&self) -> group::Query {
        let bound = |tag| [self.group_prefix(), vec![tag]].concat().into();
        let (start, end) = (bound(REJECTED), bound(REJECTED + 1));
        group::Query { start, end, reverse: false, limit: REJECTS_MAX + 1, ..self.range.clone() }
    }

    /// The partitions that can have matching keys.
    pub fn partitions(&self, layout: &Layout) -> core::ops::Range<u32> {
        if self.range.group.is_empty() {
            return 0..layout.partitions();
        }
        let partition = layout.partition(&self.range.any_address().store_key.id());
        partition..partition + 1
    }

    fn group_prefix(&self) -> Vec<u8> {
        if self.range.group.is_empty() { Vec::new() } else { [&self.range.group[..], &[END]].concat() }
    }
}

impl<'l> Coverage<'l> {
    pub fn new(layout: &'l Layout, definition: Arc<Definition>, query: &Query, required: Required) -> Self {
        let mut counts = vec![(0, 0); layout.partitions() as usize];
        for partition in query.partitions(layout) {
            let read = RangeRead::new(layout.owners(partition), required, |_| ());
            let needed = read.without(|owner: &NodeIndex| layout.is_force_removed(*owner)).needed();
            counts[partition as usize].1 = if bug::is_on(Bug::IndexAcceptsMinority) { 1 } else { needed as u8 };
        }
        Self { layout, definition, counts, merge: Merge::new(&query.range), rejects: BTreeSet::new() }
    }

    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// Adds a node's listing. Returns whether it counts: one with unreadable records does not.
    pub fn add(&mut self, Listing { covered, list, rejects }: Listing) -> bool {
        if !self.merge.add(list) {
            return false;
        }
        for partition in covered {
            self.counts.get_mut(partition as usize).into_iter().for_each(|(listings, _)| *listings += 1);
        }
        self.rejects.extend(rejects);
        true
    }

    pub fn is_complete(&self) -> bool {
        self.counts.iter().all(|(listings, needed)| listings >= needed)
    }

    /// To be called once it is complete.
    pub fn finish(self) -> Candidates {
        let Self { layout, definition, counts, merge, rejects } = self;
        let (items, last) = merge.into_counted();
        let judge = |(mut item, copies): (Item, usize)| {
            let address = definition.address(&item.sort_key)?;
            let (listings, _) = counts[layout.partition(&address.store_key.id()) as usize];
            if item.digest == 0 || copies < listings.into() && !bug::is_on(Bug::IndexTrustsOneOwner) {
                (item.digest, item.result) = (0, None);
            }
            (item.digest == 0 || item.siblings > 0).then_some((item, address))
        };
        let entries = items.into_iter().filter_map(judge).collect();
        Candidates { definition, entries, rejects: rejects.into_iter().collect(), last }
    }
}

fn encode_bound(json: &str) -> Result<Vec<u8>, Failure> {
    let field = serde_json::from_str::<&RawValue>(json).ok().and_then(|value| field::encode(value).ok()?);
    field.ok_or_else(|| invalid("a query's values must be strings, finite numbers, booleans or null"))
}

fn invalid(message: &str) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, String::from(message))
}
