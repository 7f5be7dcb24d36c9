//! The small cluster-wide tables that every node replicates: users, settings, staged ring changes and departed nodes.
//! Each is a CRDT, and a change is durable before readers see it.

use std::sync::Arc;

use dynamo::{access::AccessTable, departures::Departures, settings::Settings, staging::StagedChanges};
use parking_lot::{Mutex, MutexGuard};

pub trait ClusterTable: Clone + Default + PartialEq {
    const KIND: TableKind;
    const ENCODE: fn(&Self) -> Vec<u8>;
    const DECODE: fn(&[u8]) -> Result<Self, String>;

    /// Merges another replica into this one.
    fn merge(&mut self, other: &Self);

    /// Decodes what [`TableStore::save`] stored. A table that was never saved is empty.
    fn load(stored: Option<&[u8]>) -> Result<Self, String> {
        stored.map_or_else(|| Ok(Self::default()), Self::DECODE)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TableKind {
    Users,
    Settings,
    Staged,
    Departures,
}

pub trait TableStore {
    /// Replaces a table. Blocks until it is durable.
    fn save(&self, kind: TableKind, bytes: &[u8]) -> Result<(), String>;
}

/// A node's replica of a table.
pub struct Table<T> {
    current: Mutex<Arc<T>>,
    writer: Mutex<()>,
}

/// Excludes other writers until it is dropped, so derived state can be published in commit order.
pub struct Transaction<'t, T> {
    pub draft: T,
    table: &'t Table<T>,
    _writer: MutexGuard<'t, ()>,
}

impl<T: ClusterTable> Table<T> {
    pub fn new(stored: T) -> Self {
        Self { current: Mutex::new(Arc::new(stored)), writer: Mutex::default() }
    }

    /// The last committed version. Never waits for the disk.
    pub fn get(&self) -> Arc<T> {
        Arc::clone(&self.current.lock())
    }

    /// Blocks while another transaction is open.
    pub fn begin(&self) -> Transaction<'_, T> {
        let writer = self.writer.lock();
        Transaction { draft: T::clone(&self.get()), table: self, _writer: writer }
    }
}

impl<T: ClusterTable> Transaction<'_, T> {
    /// Saves and publishes the draft. Returns whether it has changed.
    pub fn commit(&self, store: &impl TableStore) -> Result<bool, String> {
        let has_changed = self.draft != *self.table.get();
        if has_changed {
            store.save(T::KIND, &T::ENCODE(&self.draft))?;
            *self.table.current.lock() = Arc::new(self.draft.clone());
        }
        Ok(has_changed)
    }
}

impl ClusterTable for AccessTable {
    const KIND: TableKind = TableKind::Users;
    const ENCODE: fn(&Self) -> Vec<u8> = Self::encode;
    const DECODE: fn(&[u8]) -> Result<Self, String> =
        |bytes| Self::decode(bytes).map_err(|error| format!("users and permissions: {error}"));

    fn merge(&mut self, other: &Self) {
        self.join(other);
    }
}

impl ClusterTable for Settings {
    const KIND: TableKind = TableKind::Settings;
    const ENCODE: fn(&Self) -> Vec<u8> = Self::encode;
    const DECODE: fn(&[u8]) -> Result<Self, String> =
        |bytes| Self::decode(bytes).map_err(|error| format!("the cluster settings: {error}"));

    fn merge(&mut self, other: &Self) {
        self.join(other);
    }
}

impl ClusterTable for StagedChanges {
    const KIND: TableKind = TableKind::Staged;
    const ENCODE: fn(&Self) -> Vec<u8> = Self::encode;
    const DECODE: fn(&[u8]) -> Result<Self, String> =
        |bytes| Self::decode(bytes).map_err(|error| format!("the staged changes: {error}"));

    fn merge(&mut self, other: &Self) {
        self.join(other);
    }
}

impl ClusterTable for Departures {
    const KIND: TableKind = TableKind::Departures;
    const ENCODE: fn(&Self) -> Vec<u8> = Self::encode;
    const DECODE: fn(&[u8]) -> Result<Self, String> = |bytes| Ok(Self::decode(bytes));

    fn merge(&mut self, other: &Self) {
        self.join(other);
    }
}
