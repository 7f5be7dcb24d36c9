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

use alloc::vec::Vec;

use super::{
    super::{AccessTable, Account, Entry, Grant, Right},
    Rates, limits_of, read_rates,
};
use crate::codec::{Codec, Malformed, read, read_map, structure};

pub(super) const FORMAT: u8 = 1;

#[derive(Default)]
struct User {
    rights: Vec<Right>,
    tokens: Vec<([u8; 32], u64)>,
    rates: Rates,
}

structure!(User { rights, tokens, rates });

pub(super) fn read_table(bytes: &mut &[u8]) -> Result<AccessTable, Malformed> {
    let table = AccessTable {
        accounts: read_map(bytes, read_account)?,
        buckets: read_map(bytes, read_rates)?,
        commits: read(bytes)?,
        ..AccessTable::default()
    };
    if !bytes.is_empty() {
        let _removed: Vec<[u8; 32]> = read(bytes)?;
    }
    Ok(table)
}

fn read_account(bytes: &mut &[u8]) -> Result<Account, Malformed> {
    let Entry { timestamp, value } = Entry::<User>::read(bytes)?;
    let limits = Entry { timestamp, value: value.as_ref().map(|user| limits_of(user.rates)) };
    let User { rights, tokens, .. } = value.unwrap_or_default();
    let rights = rights.into_iter().map(|right| (Grant::Right(right), 0));
    let granted = rights.chain(tokens.into_iter().map(|(hash, expires_ms)| (Grant::Token(hash), expires_ms)));
    let grants = granted.map(|(grant, expires_ms)| (grant, Entry { timestamp, value: Some(expires_ms) }.into()));
    Ok(Account { since: timestamp, limits, grants: grants.collect() })
}
