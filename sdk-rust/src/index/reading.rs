//! Reads the keys that [`dynamo::index::page`] needs to decide which candidates of an index query match.

use std::collections::HashMap;

use bytes::Bytes;
use dynamo::{
    index::{
        page::Refusal,
        query::{Candidates, REJECTS_MAX},
    },
    operation::Address,
};

use crate::{
    Error, Found, Scanned,
    scan::reading::{ListedKey, ListingReader},
};

/// Returns the entries that match, with their keys unless it `is_counting`.
pub(super) async fn matches(
    reader: &ListingReader,
    mut candidates: Candidates,
    is_counting: bool,
) -> Result<Vec<(Bytes, Option<Scanned>)>, Error> {
    let keys = candidates.take_reads(is_counting).into_iter();
    let keys = keys.map(|(address, result)| ListedKey { address, siblings: 0, value_bytes: 0, result });
    let read = reader.read(keys.collect()).await?.into_iter();
    let read: HashMap<_, _> = read.map(|key| ((key.name().group.is_some(), key.key.clone()), key)).collect();
    let key_at = |address: &Address| read.get(&(address.is_item(), address.key.clone()));
    let values_of = |address: &Address| {
        let found = key_at(address).and_then(|key| key.found.as_ref());
        found.into_iter().flat_map(Found::siblings).map(|sibling| &sibling.value[..])
    };
    let index = candidates.definition.name.clone();
    let matches = candidates.matches(is_counting, values_of).map_err(|refusal| explain(&index, refusal))?;
    Ok(matches.into_iter().map(|(entry, at)| (entry, key_at(&at).filter(|_| !is_counting).cloned())).collect())
}

fn explain(index: &str, refusal: Refusal) -> Error {
    match refusal {
        Refusal::Unindexable(address, cause) => {
            let (name, group) = (String::from_utf8_lossy(address.name().key), address.name().group);
            let group = group.map(|group| format!(" in group {:?}", String::from_utf8_lossy(group)));
            Error::invalid(format!(
                "index {index} can't hold the value of {name:?}{}: {cause}. The query failed instead of leaving it \
                 out; replace or delete that value",
                group.unwrap_or_default()
            ))
        }
        Refusal::TooManyRejects => Error::unavailable(format!(
            "owners have over {REJECTS_MAX} outdated values that index {index} can't hold; run `quorate repair run --wait`"
        )),
    }
}
