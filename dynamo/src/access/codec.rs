//! Encodes and decodes the access control table, for storage and for exchange between nodes. Below, `stamp` is the
//! timestamp of an entry's last change.
//!
//! ```text
//! version u8 = 3
//! users     count u32, { name text, since stamp, stamp, present u8, then limits; grants }, ascending by name
//! grants    count u32, { kind u8, then a right, the hash of a token (32 bytes) or nothing; stamp, present u8, then expires u64 }, ascending
//! right     role u8, buckets text
//! buckets   count u32, { name text, stamp, present u8, then limits }, ascending by name
//! commits   count u32, { epoch text, stamp, present u8, then user text }, ascending by epoch
//! stamp     clock u64, node u128
//! limits    operations u32, bytes u64, stored u64
//! ```
//!
//! In version 2, the limits of users end before `stored`. A table that is not migrated to version 4 yet is written in
//! version 2, or in version 3 if a user has such a limit. In version 1, a user had one timestamp for all its entries
//! ([`first`]). The grant without content marks a token-only user.
//!
//! Version 4 appends to each grant, and to the table:
//!
//! ```text
//! grant     revocations u64, count u32, { node u128, clock u64 }, ascending by node
//! table     opened u8, then stamp, fingerprint u128
//! ```
//!
//! The storage options of buckets follow, if there are any. They do not change the version, which decides how users are
//! merged.
//!
//! ```text
//! max bytes   count u32, { name text, stamp, present u8, then u64 }, ascending by name
//! evicting    count u32, { name text, stamp, present u8 }, ascending by name
//! compressed  the same
//! protected   the same
//! feeds       like max bytes, in milliseconds
//! ```

mod first;

use super::{AccessTable, Account, Entry, Grant, GrantState, Limits, Options, Right, Role};
use crate::codec::{Buffer, Codec, Malformed, expect_end, read, read_map, structure, variants, write_all, write_map};

const FORMAT_CAUSAL: u8 = 4;
const FORMAT: u8 = 3;
const FORMAT_OF_RATES: u8 = 2;

structure!(Entry<T> { timestamp, value });
structure!(Limits { operations, bytes, stored_bytes });
structure!(Right { role, buckets });
structure!(GrantState { entry, revocations, seen });
structure!(Options { max_bytes, evicting, compressed, protected, feeds });
variants!(Role { 0 Read, 1 Write, 2 Owner, 3 Operator });
variants!(Grant { 0 Right(right), 1 Token(hash), 2 TokenOnly });

/// The operations and bytes of [`Limits`].
type Rates = (u32, u64);

impl AccessTable {
    pub fn encode(&self) -> Buffer {
        let mut encoded = Buffer::new();
        let bytes = &mut encoded;
        let mut limits = self.accounts.values().filter_map(|account| account.limits.value);
        let format = if self.is_causal {
            FORMAT_CAUSAL
        } else if limits.any(|limits| limits.stored_bytes > 0) {
            FORMAT
        } else {
            FORMAT_OF_RATES
        };
        format.write(bytes);
        write_map(&self.accounts, bytes, |account, bytes| write_account(account, format, bytes));
        write_all!(bytes, self.buckets, self.commits);
        if self.is_causal {
            self.opening.write(bytes);
        }
        if self.options != Options::default() {
            self.options.write(bytes);
        }
        encoded
    }

    /// Decodes a table. Any input gives a table or an error, never a panic.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, Malformed> {
        let bytes = &mut bytes;
        let mut table = match u8::read(bytes)? {
            first::FORMAT => first::read_table(bytes)?,
            format @ (FORMAT_CAUSAL | FORMAT | FORMAT_OF_RATES) => Self {
                accounts: read_map(bytes, |bytes| read_account(format, bytes))?,
                buckets: read(bytes)?,
                commits: read(bytes)?,
                is_causal: format == FORMAT_CAUSAL,
                ..Self::default()
            },
            value => return Err(Malformed::Choice { field: "format for users and permissions", value }),
        };
        if table.is_causal {
            table.opening = read(bytes)?;
        }
        if !bytes.is_empty() {
            table.options = read(bytes)?;
        }
        expect_end(bytes)?;
        table.list_users();
        Ok(table)
    }
}

fn write_account(Account { since, limits, grants }: &Account, format: u8, bytes: &mut Buffer) {
    match format {
        FORMAT_OF_RATES => write_all!(bytes, since, limits.timestamp, limits.value.map(|it| (it.operations, it.bytes))),
        _ => write_all!(bytes, since, limits),
    }
    match format {
        FORMAT_CAUSAL => grants.write(bytes),
        _ => write_map(grants, bytes, |state, bytes| state.entry.write(bytes)),
    }
}

fn read_account(format: u8, bytes: &mut &[u8]) -> Result<Account, Malformed> {
    let read_entry = |bytes: &mut &[u8]| Entry::<u64>::read(bytes).map(GrantState::from);
    Ok(Account {
        since: read(bytes)?,
        limits: if format == FORMAT_OF_RATES { read_rates(bytes)? } else { read(bytes)? },
        grants: if format == FORMAT_CAUSAL { read(bytes)? } else { read_map(bytes, read_entry)? },
    })
}

fn read_rates(bytes: &mut &[u8]) -> Result<Entry<Limits>, Malformed> {
    Entry::<Rates>::read(bytes).map(|Entry { timestamp, value }| Entry { timestamp, value: value.map(limits_of) })
}

fn limits_of((operations, bytes): Rates) -> Limits {
    Limits { operations, bytes, stored_bytes: 0 }
}
