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
//! In version 2, the limits of users end before `stored`. That version is written as long as no user has such a limit,
//! so that nodes that know no later version can still exchange tables during an upgrade. In version 1, a user had one
//! timestamp for all its entries ([`first`]). The grant without content marks a token-only user. It is written only
//! from cluster version 3 on.
//!
//! Version 4 is written from cluster version 4 on. It appends to each grant, and to the table:
//!
//! ```text
//! grant     revocations u64, count u32, { node u128, clock u64 }, ascending by node
//! table     opened u8, then stamp, fingerprint u128
//! ```
//!
//! From cluster version 4 on, the storage options of buckets follow, if there are any. They do not change the version,
//! which decides how users are merged.
//!
//! ```text
//! max bytes   count u32, { name text, stamp, present u8, then u64 }, ascending by name
//! evicting    count u32, { name text, stamp, present u8 }, ascending by name
//! compressed  the same
//! protected   the same
//! feeds       like max bytes, in milliseconds
//! ```

mod first;

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use super::{AccessTable, Account, Entry, Grant, GrantState, Limits, Options, Right, Role};
use crate::{
    ident::NodeId,
    layout::codec::{DecodeError, Reader, Writer},
    staging::Timestamp,
};

const FORMAT_CAUSAL: u8 = 4;
const FORMAT: u8 = 3;
const FORMAT_OF_RATES: u8 = 2;

const KIND_RIGHT: u8 = 0;
const KIND_TOKEN: u8 = 1;
const KIND_TOKEN_ONLY: u8 = 2;

/// The minimum size of an entry and of a grant. A table whose counts exceed the remaining bytes is rejected.
const ENTRY_BYTES_MIN: usize = 4 + STAMP_BYTES + 1;
const GRANT_BYTES_MIN: usize = 1 + STAMP_BYTES + 1;
const STAMP_BYTES: usize = 8 + 16;

impl AccessTable {
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer(Vec::new());
        let mut limits = self.accounts.values().filter_map(|account| account.limits.value);
        let has_stored = self.is_causal || limits.any(|limits| limits.stored_bytes > 0);
        writer.u8(if self.is_causal {
            FORMAT_CAUSAL
        } else if has_stored {
            FORMAT
        } else {
            FORMAT_OF_RATES
        });
        writer.count(self.accounts.len());
        for (name, account) in &self.accounts {
            writer.text(name);
            account.since.write(&mut writer);
            write_entry(&mut writer, &account.limits, if has_stored { write_limits } else { write_rates });
            writer.count(account.grants.len());
            for (grant, GrantState { entry, revocations, seen }) in &account.grants {
                write_grant(&mut writer, grant);
                write_entry(&mut writer, entry, |writer, expires_ms| writer.bytes(&expires_ms.to_be_bytes()));
                if self.is_causal {
                    writer.bytes(&revocations.to_be_bytes());
                    writer.count(seen.len());
                    for (node, clock) in seen {
                        writer.bytes(&node.0.to_be_bytes());
                        writer.bytes(&clock.to_be_bytes());
                    }
                }
            }
        }
        write_entries(&mut writer, &self.buckets, write_limits);
        write_entries(&mut writer, &self.commits, |writer, user| writer.text(user));
        if self.is_causal {
            writer.u8(self.opening.is_some().into());
        }
        if let Some((timestamp, fingerprint)) = self.opening {
            timestamp.write(&mut writer);
            writer.bytes(&fingerprint.to_be_bytes());
        }
        if self.options != Options::default() {
            write_entries(&mut writer, &self.options.max_bytes, |writer, bytes| writer.bytes(&bytes.to_be_bytes()));
            write_entries(&mut writer, &self.options.evicting, |_, ()| ());
            write_entries(&mut writer, &self.options.compressed, |_, ()| ());
            write_entries(&mut writer, &self.options.protected, |_, ()| ());
            write_entries(&mut writer, &self.options.feeds, |writer, ms| writer.bytes(&ms.to_be_bytes()));
        }
        writer.0
    }

    /// Decodes a table. Any input gives a table or an error, never a panic.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader(bytes);
        let mut table = match reader.u8()? {
            first::FORMAT => first::read(&mut reader)?,
            format @ (FORMAT_CAUSAL | FORMAT | FORMAT_OF_RATES) => Self {
                accounts: read_map(&mut reader, ENTRY_BYTES_MIN, read_text, |reader| read_account(reader, format))?,
                buckets: read_entries(&mut reader, read_limits)?,
                commits: read_entries(&mut reader, read_text)?,
                is_causal: format == FORMAT_CAUSAL,
                ..Self::default()
            },
            other => return Err(DecodeError::Choice { field: "format for users and permissions", value: other }),
        };
        if table.is_causal && reader.flag()? {
            table.opening = Some((Timestamp::read(&mut reader)?, u128::from_be_bytes(reader.array()?)));
        }
        if !reader.0.is_empty() {
            table.options = Options {
                max_bytes: read_entries(&mut reader, read_u64)?,
                evicting: read_entries(&mut reader, |_| Ok(()))?,
                compressed: read_entries(&mut reader, |_| Ok(()))?,
                protected: read_entries(&mut reader, |_| Ok(()))?,
                feeds: read_entries(&mut reader, read_u64)?,
            };
        }
        if !reader.0.is_empty() {
            return Err(DecodeError::Trailing(reader.0.len()));
        }
        table.list_users();
        Ok(table)
    }
}

fn write_entries<T>(writer: &mut Writer, entries: &BTreeMap<String, Entry<T>>, write: fn(&mut Writer, &T)) {
    writer.count(entries.len());
    for (name, entry) in entries {
        writer.text(name);
        write_entry(writer, entry, write);
    }
}

fn write_entry<T>(writer: &mut Writer, Entry { timestamp, value }: &Entry<T>, write: fn(&mut Writer, &T)) {
    timestamp.write(writer);
    writer.u8(u8::from(value.is_some()));
    if let Some(value) = value {
        write(writer, value);
    }
}

fn write_grant(writer: &mut Writer, grant: &Grant) {
    match grant {
        Grant::Right(Right { role, buckets }) => {
            writer.u8(KIND_RIGHT);
            writer.u8(*role as u8);
            writer.text(buckets);
        }
        Grant::Token(hash) => {
            writer.u8(KIND_TOKEN);
            writer.bytes(hash);
        }
        Grant::TokenOnly => writer.u8(KIND_TOKEN_ONLY),
    }
}

/// Reads pairs whose keys ascend.
fn read_map<K: Ord, V>(
    reader: &mut Reader<'_>,
    pair_bytes_min: usize,
    read_key: fn(&mut Reader<'_>) -> Result<K, DecodeError>,
    read_value: impl Fn(&mut Reader<'_>) -> Result<V, DecodeError>,
) -> Result<BTreeMap<K, V>, DecodeError> {
    let mut pairs = BTreeMap::new();
    for _ in 0..reader.count(pair_bytes_min)? {
        let (key, value) = (read_key(reader)?, read_value(reader)?);
        if pairs.last_key_value().is_some_and(|(last, _)| *last >= key) {
            return Err(DecodeError::BucketOrder);
        }
        pairs.insert(key, value);
    }
    Ok(pairs)
}

fn read_entries<T>(
    reader: &mut Reader<'_>,
    read: fn(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<BTreeMap<String, Entry<T>>, DecodeError> {
    // Merges can exceed any limit on the number of entries.
    read_map(reader, ENTRY_BYTES_MIN, read_text, |reader| read_entry(reader, read))
}

fn read_entry<T>(
    reader: &mut Reader<'_>,
    read: fn(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<Entry<T>, DecodeError> {
    let timestamp = Timestamp::read(reader)?;
    Ok(Entry { timestamp, value: if reader.flag()? { Some(read(reader)?) } else { None } })
}

fn read_account(reader: &mut Reader<'_>, format: u8) -> Result<Account, DecodeError> {
    let since = Timestamp::read(reader)?;
    let limits = read_entry(reader, if format >= FORMAT { read_limits } else { read_rates })?;
    let grants = read_map(reader, GRANT_BYTES_MIN, read_grant, |reader| {
        let mut state = GrantState::from(read_entry(reader, read_u64)?);
        if format == FORMAT_CAUSAL {
            state.revocations = read_u64(reader)?;
            state.seen = read_map(reader, STAMP_BYTES, |it| it.array().map(u128::from_be_bytes).map(NodeId), read_u64)?;
        }
        Ok(state)
    })?;
    Ok(Account { since, limits, grants })
}

fn read_grant(reader: &mut Reader<'_>) -> Result<Grant, DecodeError> {
    match reader.u8()? {
        KIND_RIGHT => read_right(reader).map(Grant::Right),
        KIND_TOKEN => reader.array().map(Grant::Token),
        KIND_TOKEN_ONLY => Ok(Grant::TokenOnly),
        value => Err(DecodeError::Choice { field: "grant", value }),
    }
}

fn read_right(reader: &mut Reader<'_>) -> Result<Right, DecodeError> {
    let role = match reader.u8()? {
        0 => Role::Read,
        1 => Role::Write,
        2 => Role::Owner,
        3 => Role::Operator,
        value => return Err(DecodeError::Choice { field: "role", value }),
    };
    Ok(Right { role, buckets: reader.text()? })
}

fn write_rates(writer: &mut Writer, limits: &Limits) {
    writer.bytes(&limits.operations.to_be_bytes());
    writer.bytes(&limits.bytes.to_be_bytes());
}

fn write_limits(writer: &mut Writer, limits: &Limits) {
    write_rates(writer, limits);
    writer.bytes(&limits.stored_bytes.to_be_bytes());
}

fn read_rates(reader: &mut Reader<'_>) -> Result<Limits, DecodeError> {
    Ok(Limits { operations: u32::from_be_bytes(reader.array()?), bytes: read_u64(reader)?, stored_bytes: 0 })
}

fn read_limits(reader: &mut Reader<'_>) -> Result<Limits, DecodeError> {
    let rates = read_rates(reader)?;
    Ok(Limits { stored_bytes: read_u64(reader)?, ..rates })
}

fn read_text(reader: &mut Reader<'_>) -> Result<String, DecodeError> {
    reader.text()
}

fn read_u64(reader: &mut Reader<'_>) -> Result<u64, DecodeError> {
    reader.array().map(u64::from_be_bytes)
}
