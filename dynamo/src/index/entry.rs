//! The entries of an index. An entry is a byte string that sorts by its fields and then by its key:
//!
//! ```text
//! group 0x00, only in a group index | fields | 0x02 for a plain key, 0x03 for an item | key
//! ```
//!
//! An item's key is its stored key, or its sort key in a group index. A value that can't be indexed has one *reject
//! entry*, whose only field sorts before all others. Queries read those keys, so that none is silently left out.

use alloc::{collections::BTreeMap, vec, vec::Vec};

use bytes::Bytes;

use super::{
    Definition, FIELDS_MAX,
    field::{END, HugeExponent, MISSING, Members, REJECTED},
};
use crate::{
    bug::{self, Bug},
    crdt::{Kind, State},
    ident::{KEY_BYTES_MAX, is_items_name, items_name, split_item},
    layout::bucket_of,
    operation::Address,
    record,
    version::{EXPIRES_EMPTIED, EXPIRES_LIFTED, STATE_MAGICS},
};

/// The maximum number of entries of one value in one index, all of which are written in its commit.
pub const ENTRIES_MAX: usize = 256;

/// The maximum size of an entry's fields, without their tags and ends.
pub const FIELD_BYTES_MAX: usize = 1_024;

/// The maximum size of the fields of all those entries. A long field beside a long array would otherwise make a write
/// hundreds of times larger.
const ALL_FIELDS_BYTES_MAX: usize = 32 << 10;

/// The maximum size of an entry, or of the bound of a range.
pub const ENTRY_BYTES_MAX: usize = FIELD_BYTES_MAX + 2 * FIELDS_MAX + KEY_BYTES_MAX + 2;

const PLAIN_KEY: u8 = 2;
const ITEM: u8 = 3;

/// Why a value can't be indexed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unindexable {
    #[error("its arrays would need more than {ENTRIES_MAX} entries, or more than 32 KiB")]
    TooManyEntries,
    #[error("its indexed fields have more than {FIELD_BYTES_MAX} bytes")]
    TooLong,
    #[error("an indexed number has an exponent beyond 100,000,000")]
    HugeExponent,
    /// Each owner may have some of its fields, so that none would list the merged value.
    #[error("it is a map, and only JSON values can be indexed")]
    Map,
}

struct Parts<'e> {
    group: Option<&'e [u8]>,
    fields: &'e [u8],
    /// The kind of key, and the key.
    rest: &'e [u8],
}

impl Definition {
    /// The entries of a verified record, each with the latest expiry of the values that yield it, or 0 for never. Every
    /// stored value counts, because another owner may lack the write that hides it here.
    pub fn entries_of_record(&self, record: &[u8]) -> BTreeMap<Vec<u8>, u64> {
        let mut entries = BTreeMap::new();
        let Some((bucket, key)) = record::names(record) else { return entries };
        for (value, expires) in record::values(record).filter(|(_, expires)| *expires != EXPIRES_EMPTIED) {
            let expires = if expires == EXPIRES_LIFTED { 0 } else { expires };
            let fields = self.fields_of(value).unwrap_or_else(|_| vec![vec![REJECTED, END]]);
            for entry in fields.iter().filter_map(|fields| self.entry(bucket, key, fields)) {
                let latest = entries.entry(entry).or_insert(expires);
                *latest = if *latest == 0 || expires == 0 { 0 } else { expires.max(*latest) };
            }
            if bug::is_on(Bug::IndexFirstSiblingOnly) {
                break;
            }
        }
        entries
    }

    /// Whether a value yields an entry of its own key.
    pub fn yields(&self, value: &[u8], entry: &[u8]) -> Result<bool, Unindexable> {
        let wanted = self.split(entry).map(|parts| parts.fields);
        Ok(self.fields_of(value)?.iter().any(|fields| Some(&fields[..]) == wanted))
    }

    /// The key that an entry refers to; `None` if it is malformed.
    pub fn address(&self, entry: &[u8]) -> Option<Address> {
        let Parts { group, rest, .. } = self.split(entry)?;
        let (&kind, key) = rest.split_first()?;
        let key = Bytes::copy_from_slice(key);
        let address = match kind {
            ITEM if !self.is_grouped => Address::new(items_name(&self.bucket).into(), key),
            _ => Address::named(&self.bucket, group, key),
        };
        address.check().is_ok().then_some(address)
    }

    /// The encoded fields of each entry of a value.
    pub(super) fn fields_of(&self, value: &[u8]) -> Result<Vec<Vec<u8>>, Unindexable> {
        let Some(members) = Members::parse(value) else {
            let is_rejected = is_map(value) && !bug::is_on(Bug::IndexOfMaps);
            return if is_rejected { Err(Unindexable::Map) } else { Ok(Vec::new()) };
        };
        let mut combinations: Vec<Vec<u8>> = Vec::new();
        for (at, path) in self.fields.iter().enumerate() {
            let mut choices = Vec::new();
            members.collect(path, &mut choices).map_err(|HugeExponent| Unindexable::HugeExponent)?;
            choices.sort_unstable();
            choices.dedup();
            if choices.is_empty() && (at == 0 || bug::is_on(Bug::IndexNeedsAllFields)) {
                return Ok(Vec::new());
            }
            if choices.is_empty() {
                choices.push(vec![MISSING, END]);
            }
            if combinations.len().max(1) * choices.len() > ENTRIES_MAX {
                return Err(Unindexable::TooManyEntries);
            }
            if longest(&combinations) + longest(&choices) > FIELD_BYTES_MAX + 2 * (at + 1) {
                return Err(Unindexable::TooLong);
            }
            let pairs = combinations.iter().flat_map(|earlier| choices.iter().map(move |field| [&earlier[..], field]));
            combinations = if at == 0 { choices } else { pairs.map(|pair| pair.concat()).collect() };
        }
        let bytes: usize = combinations.iter().map(Vec::len).sum();
        if bytes > ALL_FIELDS_BYTES_MAX { Err(Unindexable::TooManyEntries) } else { Ok(combinations) }
    }

    /// `None` if the index does not apply to a record with these names.
    fn entry(&self, bucket: &[u8], key: &[u8], fields: &[u8]) -> Option<Vec<u8>> {
        if bucket_of(bucket) != self.bucket.as_bytes() {
            return None;
        }
        if self.is_grouped {
            let (group, sort_key) = split_item(bucket, key)?;
            return Some([group, &[END], fields, &[ITEM], sort_key].concat());
        }
        Some([fields, &[if is_items_name(bucket) { ITEM } else { PLAIN_KEY }], key].concat())
    }

    fn split<'e>(&self, entry: &'e [u8]) -> Option<Parts<'e>> {
        let ends = |bytes: &'e [u8]| (0..bytes.len()).filter(move |at| bytes[*at] == END);
        let (group, entry) = match self.is_grouped {
            true => ends(entry).next().map(|end| (Some(&entry[..end]), &entry[end + 1..]))?,
            false => (None, entry),
        };
        let count = if *entry.first()? == REJECTED { 1 } else { self.fields.len() };
        let (fields, rest) = entry.split_at(ends(entry).nth(count.checked_sub(1)?)? + 1);
        Some(Parts { group, fields, rest })
    }
}

fn longest(fields: &[Vec<u8>]) -> usize {
    fields.iter().map(Vec::len).max().unwrap_or(0)
}

fn is_map(value: &[u8]) -> bool {
    value.first_chunk().is_some_and(|magic| STATE_MAGICS.contains(magic))
        && State::decode(&Bytes::copy_from_slice(value)).is_some_and(|state| state.kind() == Some(Kind::Map))
}
