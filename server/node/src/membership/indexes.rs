//! The secondary indexes of the cluster, decoded from its settings whenever those change, and passed on to the store.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use control::indexes::Confirmations;
use dynamo::{
    index::Catalog,
    operation::{Failure, Operation},
    settings::Settings,
};
use parking_lot::RwLock;
use store::Store;
use tokio::sync::Notify;

use super::Membership;

#[derive(Default)]
pub(crate) struct KnownIndexes {
    catalog: RwLock<Arc<Catalog>>,
    /// Spares writes the lock while there is no index.
    exist: AtomicBool,
    pub(crate) changed: Notify,
    pub(crate) confirmations: Confirmations,
}

impl KnownIndexes {
    pub(super) fn of(settings: &Settings, store: &Store) -> Self {
        let known = Self::default();
        known.publish(settings, store);
        known
    }

    pub(super) fn publish(&self, settings: &Settings, store: &Store) {
        let catalog = Arc::new(Catalog::of(settings));
        store.set_indexes(&catalog);
        self.exist.store(!catalog.is_empty(), Ordering::Relaxed);
        *self.catalog.write() = catalog;
        self.changed.notify_waiters();
    }
}

impl Membership {
    pub fn indexes(&self) -> Arc<Catalog> {
        Arc::clone(&self.indexes.catalog.read())
    }

    /// Refuses a write whose value can't be indexed.
    pub(crate) fn check_indexable(&self, operation: &Operation) -> Result<(), Failure> {
        if !self.indexes.exist.load(Ordering::Relaxed) || !operation.action.is_write() {
            return Ok(());
        }
        self.indexes.catalog.read().check_write(operation)
    }
}
