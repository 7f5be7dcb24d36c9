//! Benchmarks of the store: durable puts and warm reads compared with plain LMDB, and hints compared with merges.
//! `TMPDIR` selects the disk that is measured.

#[path = "../../../bench/timing.rs"]
#[allow(dead_code, unreachable_pub)]
mod timing;

use std::{
    cell::{Cell, RefCell},
    fs,
    hint::black_box,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    hint::{HintKey, HintOperation},
    ident::{NodeId, OpId},
    layout::View,
    operation::Address,
    random::Random,
    record,
    replica::{MergeKind, MintBasis, ReplicaAction, ReplicaReply, ReplicaRequest, Write, WriteOperation},
    version::{Actor, Content, Dot, Object, Version, put::ReadContext},
};
use heed::{CommitOrAbort, Database, Env, EnvOpenOptions, WithoutTls, types};
use store::{CompletionQueue, HintSubmission, Progress, Store, StoreConfig, Submission};

const VALUE_BYTES: usize = 100;
const BITS: u8 = 8;
const GROUPS: [usize; 4] = [1, 64, 256, 1024];
const READ_BATCHES: [usize; 3] = [1, 64, 1024];

/// Reads per round: enough that the cost of reading the clock is negligible.
const READS: usize = 64 << 10;

/// The hint benchmark uses one in this many keys, because in a cluster few keys have hints.
const HINTED_PART: u64 = 5;

/// The target node of the hints.
const TARGET: NodeId = NodeId(2);

fn main() {
    let keys = if timing::is_measuring() { 1_000_000 } else { 2_000 };
    let directory = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &str| directory.path().join(name);
    let store = open(&path("store"));
    let raw = RawEngine::create(&path("raw")).expect("LMDB opens");
    let worker = Worker::new(&store, keys);
    let (_, record) = worker.record(0);
    println!("{keys} keys, values of {VALUE_BYTES} bytes, {} shard(s)", store.identity().shards);
    for first in (0..keys).step_by(8_192) {
        let some: Vec<u64> = (first..keys.min(first + 8_192)).collect();
        worker.put(&some);
        put_raw(&raw, &some, &record);
    }
    println!("the hash trees take {:.2} bytes of memory for each key", store.tree_bytes() as f64 / keys as f64);
    for size in GROUPS {
        timing::compare(
            &format!("puts, {size} a commit"),
            &mut [
                ("store", &mut || worker.put(&worker.choose(size))),
                ("LMDB alone", &mut || put_raw(&raw, &worker.choose(size), &record)),
            ],
        );
    }
    let operations: Vec<ReplicaRequest> = worker.choose(READS).into_iter().map(read).collect();
    let store_keys: Vec<[u8; 32]> = operations.iter().map(|operation| operation.store_key.0).collect();
    for size in READ_BATCHES {
        let mut results = Vec::new();
        let mut read = |operations: &[ReplicaRequest]| {
            results.clear();
            store.snapshot().read_all(operations, &mut results);
            results.iter().filter(|result| matches!(result, ReplicaReply::Record(_))).count()
        };
        let read_raw = |keys: &[[u8; 32]]| raw.read_all(keys).expect("LMDB reads");
        timing::compare(
            &format!("reads, {size} a snapshot"),
            &mut [
                ("store", &mut || operations.chunks(size).map(&mut read).sum()),
                ("LMDB alone", &mut || store_keys.chunks(size).map(read_raw).sum()),
            ],
        );
    }
    if timing::is_chosen("hints") {
        hints(&open(&path("hinted")), keys / HINTED_PART);
    }
}

/// Hints are kept, and listed and deleted when their owner is back.
fn hints(store: &Store, keys: u64) {
    let worker = Worker::new(store, keys);
    for first in (0..keys).step_by(8_192) {
        let some: Vec<u64> = (first..keys.min(first + 8_192)).collect();
        worker.merge(&some);
        worker.keep(&some);
    }
    for size in GROUPS {
        timing::compare(
            &format!("hints, {size} a commit"),
            &mut [
                ("hints", &mut || worker.keep(&worker.choose(size))),
                ("merges", &mut || worker.merge(&worker.choose(size))),
            ],
        );
    }
    let (began, mut listing, mut listed, mut after) = (Instant::now(), Duration::ZERO, 0, None);
    loop {
        let started = Instant::now();
        let page = store.hints().scan(TARGET, after, 256, 1 << 20).expect("hints are listed");
        listing += started.elapsed();
        let Some((last, _)) = page.last() else { break };
        after = Some(*last);
        listed += worker.drop_delivered(&page);
    }
    let rate = |time: Duration| listed as f64 / time.as_secs_f64();
    println!("hints: {:.0} listed a second, {:.0} listed and deleted", rate(listing), rate(began.elapsed()));
}

fn open(directory: &Path) -> Store {
    let initial_layout = Some(Vec::new());
    let config =
        StoreConfig { initial_layout, is_filesystem_forced: true, ..StoreConfig::new(directory, 1, NodeId(1)) };
    let store = Store::open(&config).expect("the store opens");
    store.create_partitions((0..1 << BITS).map(|prefix| View { prefix, bits: BITS, lo: 1, hi: 1 })).expect("it is new");
    store
}

struct Worker<'s> {
    store: &'s Store,
    keys: u64,
    queue: Arc<CompletionQueue>,
    runtime: tokio::runtime::Runtime,
    random: RefCell<Random>,
    /// Makes every record newer than those before.
    count: Cell<u64>,
}

impl<'s> Worker<'s> {
    fn new(store: &'s Store, keys: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        let (random, count) = (RefCell::new(Random::new(1)), Cell::new(0));
        Self { store, keys, queue: CompletionQueue::new(), runtime, random, count }
    }

    fn choose(&self, size: usize) -> Vec<u64> {
        (0..size).map(|_| self.random.borrow_mut().below(self.keys)).collect()
    }

    fn put(&self, keys: &[u64]) -> usize {
        self.write(keys.iter().map(|key| {
            let (address, content, sequence) = self.value(*key);
            let op_id = OpId { client: 1, sequence };
            let write = Write {
                content,
                basis: MintBasis::Local,
                op_id,
                seen_clock: 0,
                wall_ms: 1,
                expires: 0,
                rule: Default::default(),
                update: None,
                fencing: Default::default(),
            };
            WriteOperation::Mint { view: view(&address), address, write }
        }))
    }

    fn merge(&self, keys: &[u64]) -> usize {
        self.write(keys.iter().map(|key| {
            let (address, record) = self.record(*key);
            WriteOperation::Merge {
                view: view(&address),
                store_key: address.store_key,
                record,
                kind: MergeKind::Repair,
            }
        }))
    }

    fn keep(&self, keys: &[u64]) -> usize {
        self.change_hints(keys.iter().map(|key| {
            let (address, record) = self.record(*key);
            HintOperation::Keep { view: view(&address), target: TARGET, store_key: address.store_key, record }
        }))
    }

    fn drop_delivered(&self, page: &[(HintKey, Bytes)]) -> usize {
        self.change_hints(page.iter().map(|(key, hint)| {
            let HintKey { target, store_key, bits, prefix } = *key;
            let digest = record::verify(&store_key, hint).expect("the hint is sound");
            HintOperation::Drop { target, view: View { prefix, bits, lo: 1, hi: 1 }, store_key, digest }
        }))
    }

    /// Executes writes, and waits until all are durable.
    fn write(&self, operations: impl Iterator<Item = WriteOperation>) -> usize {
        let mut by_shard: Vec<Vec<Submission>> = (0..self.store.identity().shards).map(|_| Vec::new()).collect();
        for operation in operations {
            by_shard[self.store.shard_of(&operation.store_key())].push(Submission { token: Some(0), operation });
        }
        let count = by_shard.iter().map(Vec::len).sum();
        for (shard, submissions) in by_shard.into_iter().enumerate().filter(|(_, list)| !list.is_empty()) {
            self.store.submit(shard, &self.queue, submissions).expect("the queue has room");
        }
        self.wait(count)
    }

    fn change_hints(&self, operations: impl Iterator<Item = HintOperation>) -> usize {
        let submissions: Vec<_> = operations.map(|operation| HintSubmission { token: Some(0), operation }).collect();
        let count = submissions.len();
        self.store.hints().submit(&self.queue, submissions).expect("the queue has room");
        self.wait(count)
    }

    fn wait(&self, count: usize) -> usize {
        let (mut ended, mut arrived) = (0, Vec::new());
        while ended < count {
            self.runtime.block_on(self.queue.arrived());
            self.queue.drain(&mut arrived);
            for completion in arrived.drain(..) {
                match completion.progress {
                    Progress::Minted(_) => {}
                    Progress::Finished(ReplicaReply::Minted(_) | ReplicaReply::Stored) => ended += 1,
                    Progress::Finished(other) => panic!("{other:?}"),
                }
            }
        }
        count
    }

    /// A new value for a key, with its number.
    fn value(&self, key: u64) -> (Address, Content, u64) {
        self.count.set(self.count.get() + 1);
        let bytes = Bytes::from(self.count.get().to_le_bytes().repeat(VALUE_BYTES.div_ceil(8))).slice(..VALUE_BYTES);
        let content = Content::Value { hash: xxhash_rust::xxh3::xxh3_128(&bytes), bytes };
        (address(key), content, self.count.get())
    }

    /// A record that replaces every earlier one of its key when it is merged with it.
    fn record(&self, key: u64) -> (Address, Bytes) {
        let (address, content, seq) = self.value(key);
        let mut object = Object::new();
        let dot = Dot { actor: Actor(1), seq };
        object.put(&ReadContext::default(), Version { dot, op_id: OpId::NONE, clock: seq, expires: 0, content });
        let record = record::encode(&address, &object).into();
        (address, record)
    }
}

/// The baseline: plain LMDB with the store's settings and batching, but without its journal, record format or
/// replication logic.
struct RawEngine {
    env: Env<WithoutTls>,
    table: Database<'static, types::Bytes, types::Bytes>,
}

impl RawEngine {
    #[allow(unsafe_code)]
    fn create(directory: &Path) -> heed::Result<Self> {
        fs::create_dir(directory)?;
        let mut options = EnvOpenOptions::new().read_txn_without_tls();
        options.map_size(1 << 40).max_readers(2048).max_dbs(8);
        // SAFETY: the folder is new, and only this environment uses it.
        let env = unsafe { options.open(directory) }?;
        let created = env.create_databases_and_commit(env.write_txn()?, |opener, transaction| -> heed::Result<_> {
            Ok(CommitOrAbort::<_, ()>::Commit(opener.create_database(transaction, Some("records"))?))
        });
        let table = created?.unwrap_commit();
        Ok(Self { env, table })
    }

    /// Writes a batch in one synchronous transaction, in the order given.
    fn put_all(&self, keys: &[[u8; 32]], value: &[u8]) -> heed::Result<()> {
        let mut transaction = self.env.write_txn()?;
        for key in keys {
            self.table.put(&mut transaction, key, value)?;
        }
        transaction.commit()
    }

    /// Reads a batch in one snapshot, with the first byte of each value. Returns how many keys were found.
    fn read_all(&self, keys: &[[u8; 32]]) -> heed::Result<usize> {
        let transaction = self.env.read_txn()?;
        let mut found = 0;
        for key in keys {
            if let Some(value) = self.table.get(&transaction, key)? {
                found += 1;
                black_box(value.first().copied());
            }
        }
        Ok(found)
    }
}

fn put_raw(raw: &RawEngine, keys: &[u64], record: &[u8]) -> usize {
    let mut keys: Vec<[u8; 32]> = keys.iter().map(|key| address(*key).store_key.0).collect();
    keys.sort_unstable();
    raw.put_all(&keys, record).expect("LMDB writes");
    keys.len()
}

fn address(key: u64) -> Address {
    Address::new(Bytes::from_static(b"default"), Bytes::from(format!("key-{key:012}")))
}

fn view(address: &Address) -> View {
    View { prefix: address.store_key.id().prefix(BITS), bits: BITS, lo: 1, hi: 1 }
}

fn read(key: u64) -> ReplicaRequest {
    let address = address(key);
    ReplicaRequest { view: view(&address), store_key: address.store_key, action: ReplicaAction::Read }
}
