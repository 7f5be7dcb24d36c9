//! The records and the operation mixes: plain gets and puts, and the YCSB core workloads.
//!
//! Every value that is read is checked byte for byte against its key. Whether it is the latest one is not checked.

use std::cell::RefCell;

use bytes::Bytes;
use dynamo::random::{Random, mix};
use quorate_bench::{
    keys::{self, Chooser, Keys},
    workload::Distribution,
};
use serde::Deserialize;

use crate::{
    Outcome,
    store::{Item, Slot, Store},
};

/// YCSB's defaults for the key distribution and the maximum scan length.
const ZIPF: Distribution = Distribution::Zipf { exponent: 0.99 };
const SCAN_ITEMS_MAX: u64 = 100;

/// Items per group (sorted keys, like a Cassandra partition): enough that few scans reach the end of their group.
const GROUP_ITEMS: u64 = 1_000;

/// The size of the pool of random bytes that values are sliced from: far more than a store compresses at once.
const POOL_BYTES: usize = 1 << 20;

const VERSION_BYTES: usize = size_of::<u32>();

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub(crate) enum Operation {
    /// Reads of uniformly chosen keys.
    #[serde(rename = "get")]
    Get,
    /// Writes of uniformly chosen keys.
    #[serde(rename = "put")]
    Put,
    /// 50% reads, 50% updates.
    A,
    /// 95% reads, 5% updates.
    B,
    /// Reads only.
    C,
    /// 95% scans, 5% inserts.
    E,
    /// 50% reads, 50% reads followed by an update.
    F,
}

impl Operation {
    pub(crate) fn write_percent(self) -> u64 {
        match self {
            Self::Get | Self::C => 0,
            Self::B | Self::E => 5,
            Self::A | Self::F => 50,
            Self::Put => 100,
        }
    }
}

pub(crate) struct Workload<S> {
    store: S,
    keys: Keys,
    values: Values,
    zipf: Chooser,
    random: RefCell<Random>,
}

impl<S: Store> Workload<S> {
    pub(crate) fn new(store: S, records: u64, value_bytes: usize, seed: u64) -> Outcome<Self> {
        Ok(Self {
            store,
            keys: Keys::new(records),
            values: Values::new(value_bytes)?,
            zipf: Chooser::new(records, ZIPF),
            random: RefCell::new(Random::new(seed)),
        })
    }

    pub(crate) fn records(&self) -> u64 {
        self.keys.count()
    }

    /// Writes a record's first version, as a plain key or as an item of its group.
    pub(crate) async fn load(&self, slot: Slot, record: u64, grouped: bool) -> Outcome<()> {
        if grouped {
            self.store.insert(slot, self.item(record), self.values.of(record, 0)).await
        } else {
            self.write(slot, record, 0).await
        }
    }

    /// Performs one operation, and returns whether what it read was valid.
    pub(crate) async fn step(&self, slot: Slot, operation: Operation, is_write: bool) -> Outcome<bool> {
        let (record, draw) = {
            let random = &mut *self.random.borrow_mut();
            let is_uniform = matches!(operation, Operation::Get | Operation::Put);
            let record = if is_uniform { random.below(self.records()) } else { self.zipf.choose(random) };
            (record, random.next_u64())
        };
        match (operation, is_write) {
            (Operation::Get | Operation::C, _) | (Operation::A | Operation::B | Operation::F, false) => {
                self.read(slot, record).await
            }
            (Operation::Put, _) => self.write(slot, record, 0).await.map(|()| true),
            (Operation::A | Operation::B, _) => self.write(slot, record, draw as u32).await.map(|()| true),
            (Operation::F, _) => {
                let is_valid = self.read(slot, record).await?;
                self.write(slot, record, draw as u32).await.map(|()| is_valid)
            }
            // Boxed, so that the other operations do not copy these large futures.
            (Operation::E, false) => Box::pin(self.scan(slot, record, 1 + draw % SCAN_ITEMS_MAX)).await,
            (Operation::E, _) => {
                // The top bit sorts it after the loaded items.
                let item = Item { sort_key: format!("{:x}", draw | 1 << 63).into(), ..self.item(record) };
                let value = self.values.of(self.group_end(record), draw as u32);
                Box::pin(self.store.insert(slot, item, value)).await.map(|()| true)
            }
        }
    }

    async fn read(&self, slot: Slot, record: u64) -> Outcome<bool> {
        let (mut is_found, mut is_valid) = (false, true);
        let check = |value: &[u8]| {
            is_found = true;
            is_valid &= self.values.is_valid(record, value);
        };
        self.store.get(slot, self.keys.key(record), check).await?;
        Ok(is_found && is_valid)
    }

    async fn write(&self, slot: Slot, record: u64, version: u32) -> Outcome<()> {
        self.store.put(slot, self.keys.key(record), self.values.of(record, version)).await
    }

    /// Expects the loaded items without gaps, followed by any inserted ones.
    async fn scan(&self, slot: Slot, first: u64, limit: u64) -> Outcome<bool> {
        let (end, mut next, mut is_valid) = (self.group_end(first), first, true);
        let check = |value: &[u8]| {
            is_valid &= self.values.is_valid(next.min(end), value);
            next += 1;
        };
        self.store.scan(slot, self.item(first), limit as u32, check).await?;
        Ok(is_valid && (end.min(first + limit)..=first + limit).contains(&next))
    }

    fn item(&self, record: u64) -> Item {
        Item { group: format!("group{}", record / GROUP_ITEMS).into(), sort_key: self.keys.key(record) }
    }

    fn group_end(&self, record: u64) -> u64 {
        (record + 1).next_multiple_of(GROUP_ITEMS).min(self.records())
    }
}

/// A value is a version, followed by random bytes that the record and the version determine.
struct Values {
    pool: Bytes,
    body_bytes: usize,
}

impl Values {
    fn new(value_bytes: usize) -> Outcome<Self> {
        let body_bytes = value_bytes.checked_sub(VERSION_BYTES).ok_or("values need at least 4 bytes")?;
        Ok(Self { pool: keys::value(POOL_BYTES + body_bytes, 1), body_bytes })
    }

    fn of(&self, record: u64, version: u32) -> Bytes {
        [&version.to_le_bytes(), self.body(record, version)].concat().into()
    }

    fn is_valid(&self, record: u64, value: &[u8]) -> bool {
        value.split_first_chunk().is_some_and(|(version, body)| body == self.body(record, u32::from_le_bytes(*version)))
    }

    fn body(&self, record: u64, version: u32) -> &[u8] {
        &self.pool[mix(record << 32 | u64::from(version)) as usize % POOL_BYTES..][..self.body_bytes]
    }
}

#[cfg(test)]
mod tests {
    use super::Values;

    #[test]
    fn a_value_is_valid_only_if_it_is_intact_and_under_its_own_key() {
        let values = Values::new(1_000).unwrap();
        let mut value = values.of(7, 3).to_vec();
        assert!(value.len() == 1_000 && values.is_valid(7, &value));
        assert!(!values.is_valid(8, &value) && !values.is_valid(7, &value[..999]) && !values.is_valid(7, b""));
        value[500] ^= 1;
        assert!(!values.is_valid(7, &value));
    }
}
