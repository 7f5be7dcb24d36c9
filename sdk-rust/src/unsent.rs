//! Tracks the batches that have not yet submitted all their entries, to preserve per-key order. A later call must not
//! overtake those entries, so it first forces the ones for its key to be submitted.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use dynamo::ident::StoreKey;

pub(crate) trait UnsentEntries: Send + Sync {
    /// Submits the remaining entries for a key, in order.
    fn submit_key(&self, key: &StoreKey);
}

#[derive(Default)]
pub(crate) struct UnsentBatches {
    /// The batches by sequence number, which is the order of their calls.
    batches: Mutex<BTreeMap<u64, Weak<dyn UnsentEntries>>>,
    /// Whether `batches` is non-empty, so that most calls can skip the lock.
    has_any: AtomicBool,
    /// The number of entries submitted early for later calls. They do not count against the limit of waiting
    /// operations.
    pub(crate) forced: AtomicUsize,
}

impl UnsentBatches {
    pub(crate) fn insert(&self, number: u64, batch: Weak<dyn UnsentEntries>) {
        let mut batches = self.lock();
        batches.insert(number, batch);
        self.has_any.store(true, Ordering::Release);
    }

    pub(crate) fn remove(&self, number: u64) {
        let mut batches = self.lock();
        batches.remove(&number);
        self.has_any.store(!batches.is_empty(), Ordering::Release);
    }

    /// Submits the entries for a key of all batches with a number below `before`.
    #[inline]
    pub(crate) fn submit_key(&self, key: &StoreKey, before: u64) {
        if self.has_any.load(Ordering::Acquire) {
            let earlier: Vec<_> = self.lock().range(..before).filter_map(|(_, batch)| batch.upgrade()).collect();
            earlier.iter().for_each(|batch| batch.submit_key(key));
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Weak<dyn UnsentEntries>>> {
        self.batches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
