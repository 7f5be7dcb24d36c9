//! Reads the records of every replica from the data directories of stopped nodes, so that no read repair hides a
//! difference.

use std::{collections::BTreeMap, path::PathBuf};

use dynamo::{
    ident::{Id, NodeId, StoreKey},
    layout::Layout,
    record,
    version::Content,
};
use quorate_history::{Event, Kind, Stage};
use store::{OpenError, Store, StoreConfig};

use crate::{proxied::CLUSTER, values};

/// The encoded records of one replica, by their store keys.
#[derive(Debug, Default)]
pub struct Replica {
    pub records: BTreeMap<StoreKey, bytes::Bytes>,
    /// The keys of records that fail their checksum.
    pub unreadable: Vec<StoreKey>,
}

/// The configuration to open the store of a test's node.
pub fn config(directory: impl Into<PathBuf>, node: usize) -> StoreConfig {
    let id = NodeId(u128::from_be_bytes(Id::of(CLUSTER.as_bytes(), format!("n{}", node + 1).as_bytes()).0));
    config_of(directory, CLUSTER, id)
}

fn config_of(directory: impl Into<PathBuf>, name: &str, id: NodeId) -> StoreConfig {
    let cluster = u128::from_be_bytes(Id::of(b"quorate cluster", name.as_bytes()).0);
    StoreConfig { is_filesystem_forced: true, ..StoreConfig::new(directory, cluster, id) }
}

/// Reads all records of a stopped node.
pub fn read(directory: impl Into<PathBuf>, node: usize) -> Result<Replica, OpenError> {
    read_with(&config(directory, node))
}

/// Like `read`, for a node that joined later and therefore has a random id.
pub fn read_of(directory: impl Into<PathBuf>, id: NodeId) -> Result<Replica, OpenError> {
    read_with(&config_of(directory, CLUSTER, id))
}

/// Like `read_of`, for a node of the cluster with the given name.
pub fn read_in(directory: impl Into<PathBuf>, name: &str, id: NodeId) -> Result<Replica, OpenError> {
    read_with(&config_of(directory, name, id))
}

fn read_with(config: &StoreConfig) -> Result<Replica, OpenError> {
    let store = Store::open(config)?;
    let (mut replica, mut after) = (Replica::default(), None);
    loop {
        let chunk = store.snapshot().scan(0, 0, after).expect("the pages of a stopped node can be read");
        replica.records.extend(chunk.records);
        replica.unreadable.extend(chunk.unreadable);
        after = chunk.next;
        if after.is_none() {
            return Ok(replica);
        }
    }
}

/// Converts each owner's record of the given keys to the final events of a history. If an owner lacks a key, its event
/// has no values.
pub fn finals<'k>(
    replicas: &[Replica],
    layout: &Layout,
    keys: impl IntoIterator<Item = &'k str>,
    bucket: &str,
    time_us: u64,
) -> Vec<Event> {
    let replica = |name: &str| {
        let number: usize = name[1..].parse().expect("tests' nodes are called n1, n2 and so on");
        (number - 1, &replicas[number - 1])
    };
    finals_of(replica, layout, keys, bucket, time_us)
}

/// The same, where `replica` returns the number and the records of an owner by its name.
pub fn finals_of<'k, 'r>(
    replica: impl Fn(&str) -> (usize, &'r Replica),
    layout: &Layout,
    keys: impl IntoIterator<Item = &'k str>,
    bucket: &str,
    time_us: u64,
) -> Vec<Event> {
    let mut events = Vec::new();
    for key in keys {
        let store_key = StoreKey::of(bucket.as_bytes(), key.as_bytes());
        for owner in layout.owners(layout.partition(&store_key.id())) {
            let (number, replica) = replica(&layout.member(owner).expect("an owner is a member").name);
            let mut event = Event::new(time_us, number as u32, Kind::Get, key, Stage::Final);
            if let Some(bytes) = replica.records.get(&store_key) {
                event.values = live(&store_key, bytes);
                event.context = Some(format!("{:032x}", xxhash_rust::xxh3::xxh3_128(bytes)));
            }
            events.push(event);
        }
    }
    events
}

/// The ids of the live values of a record, ascending.
fn live(store_key: &StoreKey, bytes: &bytes::Bytes) -> Vec<u64> {
    let record = record::decode(store_key, bytes).expect("the scan verified it");
    let mut ids: Vec<u64> = record
        .object
        .live()
        .map(|version| match &version.content {
            Content::Value { bytes, .. } => values::decode(bytes),
            Content::Tombstone => values::NOBODY,
        })
        .collect();
    ids.sort_unstable();
    ids
}
