//! Decodes version 1 of the access control table, in which a change to a user replaced all of that user's entries.
//! Below, `stamp` is the timestamp of an entry's last change.
//!
//! ```text
//! users     count u32, { name text, stamp, present u8, then the user }, ascending by name
//! user      rights  count u32, { role u8, buckets text }
//!           tokens  count u32, { hash 32 bytes, expires u64 }
//!           limits
//! limits    operations u32, bytes u64
//! buckets   count u32, { name text, stamp, present u8, then limits }, ascending by name
//! commits   as in later versions
//! removed   count u32, { hash 32 bytes }: tokens that no user has any more; left out in the earliest tables
//! ```

use alloc::collections::BTreeMap;

use super::{
    super::{AccessTable, Account, Entry, Grant, Limits},
    DecodeError, Reader, read_entries, read_rates, read_right, read_text, read_u64,
};

pub(super) const FORMAT: u8 = 1;

const RIGHT_BYTES_MIN: usize = 1 + 4;
const HASH_BYTES: usize = 32;
const TOKEN_BYTES: usize = HASH_BYTES + 8;

pub(super) fn read(reader: &mut Reader<'_>) -> Result<AccessTable, DecodeError> {
    let users = read_entries(reader, read_user)?;
    let accounts = users.into_iter().map(|(name, Entry { timestamp, value })| {
        let (limits, granted) = value.map_or((None, BTreeMap::new()), |(limits, granted)| (Some(limits), granted));
        let grants =
            granted.into_iter().map(|(grant, expires_ms)| (grant, Entry { timestamp, value: Some(expires_ms) }.into()));
        (name, Account { since: timestamp, limits: Entry { timestamp, value: limits }, grants: grants.collect() })
    });
    let accounts = accounts.collect();
    let buckets = read_entries(reader, read_rates)?;
    let commits = read_entries(reader, read_text)?;
    if !reader.0.is_empty() {
        let removed = reader.count(HASH_BYTES)?;
        reader.take(removed * HASH_BYTES)?;
    }
    Ok(AccessTable { accounts, buckets, commits, ..AccessTable::default() })
}

fn read_user(reader: &mut Reader<'_>) -> Result<(Limits, BTreeMap<Grant, u64>), DecodeError> {
    let mut granted = BTreeMap::new();
    for _ in 0..reader.count(RIGHT_BYTES_MIN)? {
        granted.insert(Grant::Right(read_right(reader)?), 0);
    }
    for _ in 0..reader.count(TOKEN_BYTES)? {
        granted.insert(Grant::Token(reader.array()?), read_u64(reader)?);
    }
    Ok((read_rates(reader)?, granted))
}
