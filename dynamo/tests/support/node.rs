//! A node for tests: a replica over an in-memory store with transactions that commit, abort, or are lost in a crash.

// Each test program uses its own part of this.
#![allow(dead_code)]

#[path = "disk.rs"]
#[allow(unreachable_pub)]
mod disk;

use bytes::Bytes;
use dynamo::{
    ident::{OpId, StoreKey},
    layout::View,
    operation::Address,
    record,
    replica::{
        Limits, MergeKind, MintBasis, Minted, Nonce, PartitionCounts, PartitionRow, Replica, ReplicaReply, Write,
        WriteOperation,
    },
    version::{Content, Object, put::ReadContext},
};
use xxhash_rust::xxh3::xxh3_128;

pub(crate) use disk::Disk;

/// The number of partition bits in these tests.
pub(crate) const BITS: u8 = 4;

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) disk: Disk,
    pub(crate) replica: Replica,
}

impl Node {
    /// A node that holds every partition under the view of epoch 1.
    pub(crate) fn new(nonce: u64) -> Self {
        let mut node = Self { disk: Disk::default(), replica: replica(nonce) };
        let mut transaction = node.disk.begin();
        for prefix in 0..1 << BITS {
            let Ok(()) = Replica::adopt(&mut transaction, View { prefix, bits: BITS, lo: 1, hi: 1 });
        }
        let changes = transaction.finish();
        node.disk.apply(&changes);
        node
    }

    /// The process ends and another one starts on the same disk.
    pub(crate) fn restart(&mut self, nonce: u64) {
        self.replica = replica(nonce);
    }

    pub(crate) fn apply(&mut self, operation: WriteOperation) -> ReplicaReply {
        self.apply_batch([operation]).remove(0)
    }

    pub(crate) fn apply_batch(&mut self, operations: impl IntoIterator<Item = WriteOperation>) -> Vec<ReplicaReply> {
        let mut transaction = self.disk.begin();
        let mut batch = self.replica.begin();
        for operation in operations {
            let Ok(_) = batch.apply(&mut transaction, operation);
        }
        let Ok(staged) = batch.stage(&mut transaction);
        let changes = transaction.finish();
        self.disk.apply(&changes);
        staged.committed()
    }

    pub(crate) fn mint(&mut self, operation: WriteOperation) -> Minted {
        match self.apply(operation) {
            ReplicaReply::Minted(minted) => minted,
            other => panic!("not minted: {other:?}"),
        }
    }

    /// Applies one operation that must mint a version, returns the result, and never commits.
    pub(crate) fn mint_and_abort(&mut self, operation: WriteOperation) -> Minted {
        let mut transaction = self.disk.begin();
        let mut batch = self.replica.begin();
        let Ok(shown) = batch.apply(&mut transaction, operation);
        shown.expect("minted").clone()
    }

    pub(crate) fn merge(&mut self, address: &Address, record: &Bytes) -> ReplicaReply {
        self.apply(merge(address, record))
    }

    /// Recounts a key's partition and corrects its row, as a store does after a full scan.
    pub(crate) fn recount(&mut self, address: &Address) {
        let View { prefix, bits, .. } = view(address);
        let mut counted = PartitionCounts::default();
        for (key, record) in self.disk.records.iter().filter(|(key, _)| key.id().prefix(bits) == prefix) {
            let summary = record::summary(key, record).expect("no record is damaged any more");
            counted.records += 1;
            counted.deleted += u64::from(summary.live == 0);
            counted.sum = counted.sum.wrapping_add(summary.digest);
        }
        let mut transaction = self.disk.begin();
        let mut batch = self.replica.begin();
        assert_eq!(batch.recounted(&mut transaction, prefix, bits, &counted), Ok(true));
        let Ok(staged) = batch.stage(&mut transaction);
        let changes = transaction.finish();
        self.disk.apply(&changes);
        staged.committed();
    }

    pub(crate) fn record(&self, address: &Address) -> Option<Bytes> {
        self.disk.records.get(&address.store_key).cloned()
    }

    pub(crate) fn object(&self, address: &Address) -> Object {
        match self.record(address) {
            Some(bytes) => record::decode_of(address, &bytes).expect("the record is sound"),
            None => Object::new(),
        }
    }

    pub(crate) fn row(&self, address: &Address) -> PartitionRow {
        let View { prefix, bits, .. } = view(address);
        PartitionRow::decode(prefix, bits, &self.disk.rows[&(bits, prefix)]).expect("the row is sound")
    }

    /// The row that a key's records are counted in.
    pub(crate) fn row_of(&self, store_key: &StoreKey) -> Option<PartitionRow> {
        self.disk.row_of(store_key, BITS)
    }

    /// Changes the view of a key's partition, as the view fence of a ring change does.
    pub(crate) fn fence(&mut self, address: &Address, lo: u64, hi: u64) {
        let mut row = self.row(address);
        (row.view.lo, row.view.hi) = (lo, hi);
        self.disk.rows.insert((row.view.bits, row.view.prefix), row.encode());
        // Rows change only by the writer; a writer that did this would know it.
        self.restart(u64::from(row.view.prefix) << 32 | hi);
    }
}

fn replica(nonce: u64) -> Replica {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&nonce.to_le_bytes());
    Replica::new(Nonce(bytes), Limits::new(1 << 20))
}

/// A key, and a node that does not hold it yet.
pub(crate) fn key_and_node() -> (Address, Node) {
    (address("k"), Node::new(1))
}

pub(crate) fn key_and_two_nodes() -> (Address, Node, Node) {
    (address("k"), Node::new(1), Node::new(2))
}

pub(crate) fn address(key: &str) -> Address {
    Address::new(Bytes::from_static(b"default"), Bytes::copy_from_slice(key.as_bytes()))
}

pub(crate) fn view(address: &Address) -> View {
    View { prefix: address.store_key.id().prefix(BITS), bits: BITS, lo: 1, hi: 1 }
}

pub(crate) fn value(text: &str) -> Content {
    Content::Value { bytes: Bytes::copy_from_slice(text.as_bytes()), hash: xxh3_128(text.as_bytes()) }
}

/// A write of `content` at second one, without an operation id.
pub(crate) fn write(content: Content, basis: MintBasis) -> Write {
    Write {
        content,
        basis,
        op_id: OpId::NONE,
        seen_clock: 0,
        wall_ms: 1_000,
        expires: 0,
        rule: Default::default(),
        update: None,
        fencing: Default::default(),
    }
}

pub(crate) fn mint(address: &Address, write: Write) -> WriteOperation {
    WriteOperation::Mint { view: view(address), address: address.clone(), write }
}

/// A put of `text` over what the coordinator holds.
pub(crate) fn put(address: &Address, text: &str) -> WriteOperation {
    mint(address, write(value(text), MintBasis::Local))
}

pub(crate) fn delete(address: &Address) -> WriteOperation {
    mint(address, write(Content::Tombstone, MintBasis::Local))
}

pub(crate) fn put_beside(address: &Address, text: &str) -> WriteOperation {
    mint(address, write(value(text), MintBasis::Beside))
}

pub(crate) fn put_over(address: &Address, text: &str, seen: &ReadContext) -> WriteOperation {
    mint(address, write(value(text), MintBasis::Context(seen.clone())))
}

pub(crate) fn named(operation: WriteOperation, sequence: u64) -> WriteOperation {
    match operation {
        WriteOperation::Mint { view, address, write } => {
            let write = Write { op_id: OpId { client: 1, sequence }, ..write };
            WriteOperation::Mint { view, address, write }
        }
        unnamed => unnamed,
    }
}

pub(crate) fn merge(address: &Address, record: &Bytes) -> WriteOperation {
    WriteOperation::Merge {
        view: view(address),
        store_key: address.store_key,
        record: record.clone(),
        kind: MergeKind::Repair,
    }
}

/// The values an object shows, in order.
pub(crate) fn shown(object: &Object) -> Vec<String> {
    let versions = object.present(dynamo::layout::ConflictRule::Siblings, 0);
    let texts = versions.filter_map(|version| version.content.bytes());
    let mut texts: Vec<String> = texts.map(|bytes| String::from_utf8_lossy(bytes).into_owned()).collect();
    texts.sort();
    texts
}

/// The context that a coordinator returns for a write; `None` if the version has siblings.
pub(crate) fn context_of(minted: &Minted) -> Option<ReadContext> {
    minted.is_sole.then(|| record::versions(&minted.record).unwrap().seen())
}
