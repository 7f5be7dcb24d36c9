//! Decides which candidates of an index query match. An owner may list an entry that a later write has replaced, so the
//! keys on which the owners disagree are read, as in Cassandra's replica filtering protection.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use dynamo::{
    group::Item,
    index::{
        Definition,
        entry::Unindexable,
        query::{Candidates, REJECTS_MAX},
    },
    operation::{Address, Reply},
};

use crate::{
    Error, Found, Scanned,
    scan::reading::{ListedKey, ListingReader},
};

/// Returns the entries that match, with their keys. If it `is_counting`, undisputed entries are not read, and have none.
pub(super) async fn matches(
    reader: &ListingReader,
    Candidates { definition, mut entries, rejects, .. }: Candidates,
    is_counting: bool,
) -> Result<Vec<(Bytes, Option<Scanned>)>, Error> {
    if !rejects.is_empty() {
        check_rejects(reader, &definition, &rejects).await?;
    }
    let is_counted = |item: &Item| is_counting && item.digest != 0;
    let unread = entries.iter_mut().filter(|(item, _)| !is_counted(item));
    let unread = unread.map(|(item, address)| (address.clone(), item.result.take())).collect();
    let (read, mut matches) = (read_once(reader, unread).await?, Vec::with_capacity(entries.len()));
    for (item, address) in entries {
        if is_counted(&item) {
            matches.push((item.sort_key, None));
        } else if let Some(key) = read.get(&(address.is_item(), address.key))
            && yields(&definition, key, &item.sort_key)?
        {
            matches.push((item.sort_key, Some(key.clone())));
        }
    }
    Ok(matches)
}

/// Fails unless the keys that owners could not index have other values by now.
async fn check_rejects(reader: &ListingReader, definition: &Definition, rejects: &[Bytes]) -> Result<(), Error> {
    let keys = rejects.iter().filter_map(|entry| Some((definition.address(entry)?, None))).collect();
    read_once(reader, keys).await?.values().try_for_each(|key| yields(definition, key, &[]).map(drop))?;
    if rejects.len() > REJECTS_MAX {
        return Err(Error::unavailable(format!(
            "owners have over {REJECTS_MAX} outdated values that index {} can't hold; run `quorate repair run --wait`",
            definition.name
        )));
    }
    Ok(())
}

/// Reads each key once, however many entries it has, and not at all if each of them has a result. Returns those that have
/// a value, by whether they are items and by their stored keys.
async fn read_once(
    reader: &ListingReader,
    keys: Vec<(Address, Option<Box<Reply>>)>,
) -> Result<HashMap<(bool, Bytes), Scanned>, Error> {
    let mut distinct = BTreeMap::new();
    for (address, result) in keys {
        let is_unknown = result.is_none();
        let key =
            distinct.entry(address.store_key).or_insert(ListedKey { address, siblings: 0, value_bytes: 0, result });
        key.result.take_if(|_| is_unknown);
    }
    let read = reader.read(distinct.into_values().collect()).await?;
    Ok(read.into_iter().map(|key| ((key.name().group.is_some(), key.key.clone()), key)).collect())
}

/// Whether a visible value of a key yields an entry. Fails if one can't be indexed.
fn yields(definition: &Definition, key: &Scanned, entry: &[u8]) -> Result<bool, Error> {
    let mut siblings = key.found.iter().flat_map(Found::siblings);
    let matches = siblings.try_fold(false, |any, sibling| Ok(any | definition.yields(&sibling.value, entry)?));
    matches.map_err(|cause: Unindexable| {
        let (name, index) = (String::from_utf8_lossy(key.name().key), &definition.name);
        let group = key.name().group.map(|group| format!(" in group {:?}", String::from_utf8_lossy(group)));
        Error::invalid(format!(
            "index {index} can't hold the value of {name:?}{}: {cause}. The query failed instead of leaving it out; \
             replace or delete that value",
            group.unwrap_or_default()
        ))
    })
}
