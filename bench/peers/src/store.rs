//! The operations that the workloads need from a store's client.

use bytes::Bytes;

use crate::Outcome;

/// The index of a concurrent task. No two operations in flight have the same slot.
pub(crate) type Slot = usize;

pub(crate) trait Store: 'static {
    /// Calls `found` with each value of the key.
    async fn get(&self, slot: Slot, key: Bytes, found: impl FnMut(&[u8])) -> Outcome<()>;

    /// Returns when the value is on disk on a majority of the replicas.
    async fn put(&self, slot: Slot, key: Bytes, value: Bytes) -> Outcome<()>;

    /// Adds an item to a group (keys stored together in sorted order, like a Cassandra partition), as durably as `put`.
    async fn insert(&self, slot: Slot, item: Item, value: Bytes) -> Outcome<()>;

    /// Calls `found` with the values of up to `limit` items of a group, in order.
    async fn scan(&self, slot: Slot, start: Item, limit: u32, found: impl FnMut(&[u8])) -> Outcome<()>;
}

/// A position in an ordered group. All sort keys have the same length.
#[derive(Clone)]
pub(crate) struct Item {
    pub(crate) group: Bytes,
    pub(crate) sort_key: Bytes,
}
