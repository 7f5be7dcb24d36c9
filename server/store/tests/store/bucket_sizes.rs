//! Tests that the stored size of each bucket always matches its records, including after a restart, and after an
//! earlier release that keeps no sizes has written to the directory.

use std::{
    collections::BTreeMap,
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    ident::OpId,
    operation::Address,
    reap::CacheSize,
    record,
    replica::{MintBasis, Write, WriteOperation},
    version::Content,
};
use heed::{CommitOrAbort, EnvOpenOptions, types};
use store::Store;

use crate::support::{Worker, config, is_stored, open, value, view_of};

const BUCKETS: [&str; 3] = ["carts", "logs", "empty"];

fn write(bucket: &str, key: u32, content: Content) -> WriteOperation {
    let address = Address::new(Bytes::copy_from_slice(bucket.as_bytes()), Bytes::from(format!("key {key}")));
    let write = Write {
        content,
        basis: MintBasis::Local,
        op_id: OpId::NONE,
        seen_clock: 0,
        wall_ms: 1_000,
        expires: 0,
        rule: Default::default(),
        update: None,
        fencing: Default::default(),
    };
    WriteOperation::Mint { view: view_of(&address.store_key), address, write }
}

/// Runs puts, overwrites and deletes, some of which share a group commit.
fn fill(store: &Store, round: u32) {
    let mut worker = Worker::new(store);
    // More keys than one recount step covers.
    for some in 0..16_u32 {
        let operations = (0..400).map(|number| {
            let (bucket, length) = (BUCKETS[(number % 2) as usize], (number * 7 + some * 31 + round * 13) % 400);
            let content = if number % 11 == some { Content::Tombstone } else { value(vec![b'v'; length as usize]) };
            write(bucket, (number * 7 + some * 113) % 3_000, content)
        });
        assert!(worker.run(operations.collect()).iter().all(is_stored));
    }
}

/// The sizes as computed from the records.
fn counted(store: &Store) -> BTreeMap<String, CacheSize> {
    let (mut sizes, mut after) = (BTreeMap::new(), None);
    loop {
        let chunk = store.snapshot().scan(0, 0, after).unwrap();
        for (key, bytes) in &chunk.records {
            let bucket = String::from_utf8(record::bucket(bytes).unwrap().to_vec()).unwrap();
            let size: &mut CacheSize = sizes.entry(bucket).or_default();
            let has_value = record::summary(key, bytes).unwrap().live > 0;
            *(if has_value { &mut size.entry_bytes } else { &mut size.tombstone_bytes }) += bytes.len() as u64;
        }
        match chunk.next {
            Some(next) => after = Some(next),
            None => return sizes,
        }
    }
}

fn agrees(store: &Store) {
    let sizes = counted(store);
    assert!(sizes["carts"].entry_bytes > 10_000 && sizes["logs"].tombstone_bytes > 0);
    for bucket in BUCKETS {
        let until = Instant::now() + Duration::from_secs(30);
        while store.bucket_size(bucket).is_none() && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(store.bucket_size(bucket), Some(sizes.get(bucket).copied().unwrap_or_default()), "{bucket}");
    }
}

/// Replaces the stored sums by others, and returns them.
fn exchange_sums(directory: &Path, prefix: &str, others: &[(Vec<u8>, Vec<u8>)]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let path = directory.join("data/shard-0");
    let mut options = EnvOpenOptions::new();
    // SAFETY: the store is closed, and nothing else uses its directory.
    #[allow(unsafe_code)]
    let env = unsafe { options.map_size(1 << 30).max_dbs(8).open(path) }.unwrap();
    let open = env.open_databases_and_commit(env.read_txn().unwrap(), |opener, transaction| -> heed::Result<_> {
        let metadata = opener.open_database::<types::Bytes, types::Bytes>(transaction, Some("stamps"))?;
        Ok(CommitOrAbort::<_, ()>::Commit(metadata))
    });
    let metadata = open.unwrap().unwrap_commit().unwrap();
    let mut transaction = env.write_txn().unwrap();
    let sums = metadata.prefix_iter(&transaction, prefix.as_bytes()).unwrap().map(|entry| {
        let (name, sum) = entry.unwrap();
        (name.to_vec(), sum.to_vec())
    });
    let sums: Vec<_> = sums.collect();
    sums.iter().for_each(|(name, _)| assert!(metadata.delete(&mut transaction, name).unwrap()));
    others.iter().for_each(|(name, sum)| metadata.put(&mut transaction, name, sum).unwrap());
    transaction.commit().unwrap();
    env.prepare_for_closing().wait();
    sums
}

#[test]
fn sums_are_those_of_the_records_after_writes_starts_and_earlier_versions() {
    let directory = tempfile::tempdir().unwrap();
    let config = store::StoreConfig { shards: Some(1), ..config(directory.path()) };
    let store = open(&config);
    assert_eq!(store.bucket_bytes("carts"), Some(0));
    fill(&store, 0);
    agrees(&store);
    store.close();
    let store = open(&config);
    agrees(&store);
    store.close();

    // An earlier version has made the directory.
    let sums = exchange_sums(directory.path(), "bucket/", &[]);
    assert_eq!(sums.len(), 2);
    let store = open(&config);
    fill(&store, 1);
    agrees(&store);
    fill(&store, 2);
    agrees(&store);
    store.close();

    // An earlier version has written to it since.
    exchange_sums(directory.path(), "bucket/", &sums);
    let store = open(&config);
    agrees(&store);
    fill(&store, 3);
    agrees(&store);
}

#[test]
fn entries_are_recounted_after_a_release_that_keeps_only_the_whole_sums() {
    let directory = tempfile::tempdir().unwrap();
    let config = store::StoreConfig { shards: Some(1), ..config(directory.path()) };
    let store = open(&config);
    fill(&store, 0);
    store.close();
    // First they are missing, and then outdated.
    let mut sums = Vec::new();
    for round in 1..3 {
        sums = exchange_sums(directory.path(), "entries/", &sums);
        let store = open(&config);
        assert!(Worker::new(&store).run(vec![write("carts", 0, value("v"))]).iter().all(is_stored));
        assert!(store.bucket_bytes("carts").is_some(), "quotas stay in force");
        fill(&store, round);
        agrees(&store);
        store.close();
    }
}
