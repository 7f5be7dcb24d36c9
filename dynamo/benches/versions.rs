//! What versions cost: nanoseconds for the steps of a read and a write that need no input or output.
//!
//! The object is one version with a 16-byte key, a 100-byte value and an operation id, unless a line says otherwise. The
//! store is a map in memory, so "mint" and "merge" at the replica show what the writer thread adds to its LMDB calls.

#[path = "../tests/support/memory.rs"]
mod memory;
#[path = "../../bench/timing.rs"]
#[allow(dead_code, unreachable_pub)]
mod timing;

use bytes::Bytes;
use dynamo::{
    ident::OpId,
    layout::{ConflictRule, View},
    operation::Address,
    record,
    replica::{Limits, MergeKind, MintBasis, Nonce, Replica, Write, WriteOperation},
    token::{self, TokenKey},
    version::{Actor, Content, Dot, Object, Version, put::ReadContext},
};
use memory::Memory;
use xxhash_rust::xxh3::xxh3_128;

fn main() {
    objects();
    tokens();
    replicas();
}

fn objects() {
    let address = address(0);
    let one = object(1, 100);
    let bytes = Bytes::from(record::encode(&address, &one));
    println!("record of {} bytes", bytes.len());
    measure("address: MD5 and XXH3 of bucket and key", || Address::new(address.bucket.clone(), address.key.clone()));
    measure("encode", || record::encode(&address, &one));
    measure("verify", || record::verify(&address.store_key, &bytes));
    measure("decode", || record::decode(&address.store_key, &bytes));
    measure("decode_of and drop, names compared", || record::decode_of(&address, &bytes));
    measure("summary", || record::summary(&address.store_key, &bytes).map(|summary| summary.value_bytes));
    measure("present, siblings", || one.present(ConflictRule::Siblings, 0).count());
    let two = object(2, 100);
    measure("clone", || one.clone());
    measure("clone and merge of equal objects", || merged(&one, &one));
    measure("clone and merge with a concurrent version", || merged(&one, &two));
    let many = object(16, 100);
    let many_bytes = Bytes::from(record::encode(&address, &many));
    measure("decode, 16 siblings", || record::decode(&address.store_key, &many_bytes));
    let long = Bytes::from(record::encode(&address, &object(1, 1 << 20)));
    measure("verify, value of 1 MiB", || record::verify(&address.store_key, &long));
}

fn tokens() {
    let (key, address) = (TokenKey([5; 32]), address(0));
    for versions in [1, 3, 16] {
        let seen = object(versions, 8).seen();
        let token = token::seal(&key, &address.store_key, &seen);
        measure(&format!("seal, {versions} entries"), || token::seal(&key, &address.store_key, &seen));
        measure(&format!("open, {versions} entries"), || token::open(&key, &address.store_key, &token));
    }
}

fn replicas() {
    let mut rows = Memory::default();
    let mut replica = Replica::new(Nonce([1; 32]), Limits::new(1 << 20));
    for prefix in 0..1 << BITS {
        let Ok(()) = Replica::adopt(&mut rows, View { prefix, bits: BITS, lo: 1, hi: 1 });
    }
    let addresses: Vec<Address> = (0..BATCH as u64).map(address).collect();
    let merges = |records: Vec<Bytes>| -> Vec<WriteOperation> {
        addresses.iter().zip(&records).map(|(address, record)| merge(address, record)).collect()
    };
    let mut sequence = 0;
    let mut mint_next = || {
        sequence += 1;
        mint(&mut replica, &mut rows, &addresses, sequence)
    };
    timing::nanoseconds("mint at the replica, 256 per batch", BATCH, &mut mint_next);
    let equal = merges(mint_next());
    let mut replica = Replica::new(Nonce([2; 32]), Limits::new(1 << 20));
    let newer = merges(mint(&mut replica, &mut rows.clone(), &addresses, sequence + 1));
    let mut other = Replica::new(Nonce([3; 32]), Limits::new(1 << 20));
    timing::nanoseconds("merge of an equal record", BATCH, || run(&mut other, &mut rows, &equal));
    // Rows are put back each time: a map of handles, cloned, is counted in and small.
    timing::nanoseconds("merge of a newer record, with resetting the store", BATCH, || {
        run(&mut other, &mut rows.clone(), &newer)
    });
}

/// Writes a value under each address; returns the new records.
fn mint(replica: &mut Replica, rows: &mut Memory, addresses: &[Address], sequence: u64) -> Vec<Bytes> {
    let (mut batch, mut records) = (replica.begin(), Vec::new());
    for address in addresses {
        let Ok(minted) = batch.apply(rows, put(address, sequence));
        records.push(minted.expect("minted").record.clone());
    }
    let Ok(staged) = batch.stage(rows);
    staged.committed();
    records
}

fn run(replica: &mut Replica, rows: &mut Memory, operations: &[WriteOperation]) -> usize {
    let mut batch = replica.begin();
    for operation in operations {
        let Ok(_) = batch.apply(rows, operation.clone());
    }
    let Ok(staged) = batch.stage(rows);
    staged.committed().len()
}

fn measure<T>(what: &str, work: impl FnMut() -> T) {
    timing::nanoseconds(what, 1, work);
}

const BITS: u8 = 6;
const BATCH: usize = 256;

fn address(number: u64) -> Address {
    Address::new(Bytes::from_static(b"default"), Bytes::from(format!("user/{number:011}")))
}

fn object(versions: u64, value_bytes: usize) -> Object {
    let mut object = Object::new();
    for at in 1..=versions {
        let bytes = Bytes::from(vec![at as u8; value_bytes]);
        let content = Content::Value { hash: xxh3_128(&bytes), bytes };
        let dot = Dot { actor: Actor(at << 40), seq: at };
        let version = Version {
            dot,
            op_id: OpId { client: 7, sequence: at },
            clock: 1_700_000_000_000 << 16,
            expires: 0,
            content,
        };
        object.put(&ReadContext::default(), version);
    }
    object
}

fn merged(left: &Object, right: &Object) -> Object {
    let mut object = left.clone();
    object.merge(right);
    object
}

fn view(address: &Address) -> View {
    View { prefix: address.store_key.id().prefix(BITS), bits: BITS, lo: 1, hi: 1 }
}

fn put(address: &Address, sequence: u64) -> WriteOperation {
    let bytes = Bytes::from_static(&[9; 100]);
    let write = Write {
        content: Content::Value { hash: 1, bytes },
        basis: MintBasis::Local,
        op_id: OpId { client: 7, sequence },
        seen_clock: 0,
        wall_ms: 1_700_000_000_000,
        expires: 0,
        rule: Default::default(),
        update: None,
        fencing: Default::default(),
    };
    WriteOperation::Mint { view: view(address), address: address.clone(), write }
}

fn merge(address: &Address, record: &Bytes) -> WriteOperation {
    WriteOperation::Merge {
        view: view(address),
        store_key: address.store_key,
        record: record.clone(),
        kind: MergeKind::Repair,
    }
}
