//! Caches of records under store keys, on one thread and with the same hasher: a read, and an insertion if it finds nothing.

use std::{hash::BuildHasher, hint::black_box};

use bytes::Bytes;
use quick_cache::{UnitWeighter, sync::DefaultLifecycle};
use rustc_hash::FxBuildHasher;

use crate::Contender;

/// How many records each holds.
pub(crate) const RECORDS: u64 = 100_000;

type Key = [u8; 32];

/// For reads of so many different keys.
pub(crate) fn all(keys: u64) -> Vec<Contender> {
    let quick = quick_cache::sync::Cache::with(
        RECORDS as usize,
        RECORDS,
        UnitWeighter,
        FxBuildHasher,
        DefaultLifecycle::default(),
    );
    let moka = moka::sync::Cache::builder().max_capacity(RECORDS).build_with_hasher(FxBuildHasher);
    let foyer: foyer_memory::Cache<Key, Bytes, _> =
        foyer_memory::CacheBuilder::new(RECORDS as usize).with_hash_builder(FxBuildHasher).build();
    vec![
        reading(
            "quick_cache",
            keys,
            quick,
            |cache, key| cache.get(key),
            |cache, key, record| cache.insert(key, record),
        ),
        reading("moka", keys, moka, |cache, key| cache.get(key), |cache, key, record| cache.insert(key, record)),
        reading(
            "foyer",
            keys,
            foyer,
            |cache, key| Some(cache.get(key)?.value().clone()),
            |cache, key, record| drop(cache.insert(key, record)),
        ),
    ]
}

fn reading<C: 'static>(
    name: &'static str,
    keys: u64,
    cache: C,
    get: fn(&C, &Key) -> Option<Bytes>,
    insert: fn(&C, Key, Bytes),
) -> Contender {
    let read = move |number: u64| {
        let mut key = Key::default();
        key.as_chunks_mut().0.fill((FxBuildHasher.hash_one(number) % keys).to_le_bytes());
        if black_box(get(&cache, &key)).is_none() {
            insert(&cache, key, vec![7; 226].into());
        }
        Ok(())
    };
    (name, Box::new(read))
}
