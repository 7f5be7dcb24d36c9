//! An in-memory model of a cluster for the backup tests, using the protocol's real objects and records. Every node owns
//! every partition.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use admin::{
    AdminError, ErrorKind,
    backup::{BackupAction, LogPage, TransactionState},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use dynamo::{
    hlc,
    ident::{OpId, StoreKey},
    layout::{ConflictRule, NodeIndex, View},
    operation::{Address, Sibling, value_hash},
    record,
    version::{
        Actor, Content, Dot, Object, Version,
        register::{Ballot, Register},
    },
};
use schema::convert::{ExportPage, ExportRequest, encode_store_keys};

use crate::{
    Result,
    cluster::{Cluster, Placement},
};

pub(super) const STRONG: &str = "strong";

pub(super) type Replica = BTreeMap<StoreKey, (Address, Object)>;

/// The live keys with their values and expiries.
pub(super) type Contents = BTreeMap<StoreKey, Vec<(Bytes, u64)>>;

pub(super) struct Model {
    pub(super) nodes: RefCell<Vec<Replica>>,
    /// The merged result of all writes that a majority has acknowledged.
    pub(super) acknowledged: RefCell<Replica>,
    pub(super) down: Cell<Option<usize>>,
    /// All nodes fail after this many more pages.
    pub(super) pages_left: Cell<u64>,
    /// Number of records sent in full.
    pub(super) sent: Cell<usize>,
    /// Number of records that the nodes have read.
    pub(super) read: Cell<usize>,
    pub(super) has_logs: bool,
    /// The entries of all nodes' change logs. Trimmed entries have no key.
    pub(super) log: RefCell<Vec<(usize, Option<StoreKey>)>>,
    pub(super) epoch: u64,
    pub(super) page_records: usize,
    bits: u8,
    pub(super) wall_ms: Cell<u64>,
}

impl Model {
    pub(super) fn new(nodes: usize, bits: u8) -> Self {
        Self {
            nodes: RefCell::new(vec![Replica::new(); nodes]),
            acknowledged: RefCell::default(),
            down: Cell::new(None),
            pages_left: Cell::new(u64::MAX),
            sent: Cell::new(0),
            read: Cell::new(0),
            has_logs: false,
            log: RefCell::default(),
            epoch: 1,
            page_records: 3,
            bits,
            wall_ms: Cell::new(1_700_000_000_000),
        }
    }

    pub(super) fn tick(&self) -> u64 {
        self.wall_ms.update(|ms| ms + 1);
        self.wall_ms.get()
    }

    /// The object after a put or delete that no node has yet. It replaces what is acknowledged, unless it is a sibling.
    pub(super) fn mint(&self, address: &Address, value: Option<(Bytes, u64)>, is_sibling: bool) -> Object {
        let (now, expires) = (self.tick(), value.as_ref().map_or(0, |(_, expires)| *expires));
        let content = value.map_or(Content::Tombstone, |(bytes, _)| Content::Value { hash: value_hash(&bytes), bytes });
        let dot = Dot { actor: Actor(now), seq: 1 };
        let version = Version { dot, op_id: OpId::NONE, clock: hlc::clock_of(now), expires, content };
        if self.is_strong(&address.bucket) {
            let ballot = Ballot::least(&View { prefix: 0, bits: 0, lo: self.epoch, hi: self.epoch }, now).next(1);
            return Object::register_of(
                Some(Version { dot: ballot.dot(), ..version }),
                Register { is_accepted: true, ..Register::default() },
            );
        }
        let mut object = if is_sibling { Object::new() } else { self.object(address) };
        object.put(&object.seen(), version);
        object
    }

    /// Stores a write on these nodes.
    pub(super) fn store(&self, address: &Address, object: &Object, nodes: impl IntoIterator<Item = usize>) {
        let (replicas, mut count) = (&mut *self.nodes.borrow_mut(), 0);
        for node in nodes {
            merge(&mut replicas[node], address, object);
            self.log.borrow_mut().push((node, Some(address.store_key)));
            count += 1;
        }
        if count > replicas.len() / 2 {
            merge(&mut self.acknowledged.borrow_mut(), address, object);
        }
    }

    pub(super) fn put(&self, address: &Address, value: impl Into<Bytes>) {
        self.store(address, &self.mint(address, Some((value.into(), 0)), false), self.all());
    }

    pub(super) fn reap(&self, address: &Address) {
        self.log.borrow_mut().extend(self.all().map(|node| (node, Some(address.store_key))));
        for replica in self.nodes.borrow_mut().iter_mut().chain([&mut *self.acknowledged.borrow_mut()]) {
            replica.remove(&address.store_key);
        }
    }

    pub(super) fn all(&self) -> std::ops::Range<usize> {
        0..self.nodes.borrow().len()
    }

    pub(super) fn contents(&self) -> Contents {
        contents(&self.acknowledged.borrow())
    }

    fn object(&self, address: &Address) -> Object {
        self.acknowledged.borrow().get(&address.store_key).map(|(_, object)| object.clone()).unwrap_or_default()
    }
}

pub(super) fn contents(replica: &Replica) -> Contents {
    let values = |object: &Object| {
        let present = object.present(ConflictRule::Siblings, 0);
        let mut values: Vec<_> = present.map(|it| (it.content.bytes().unwrap().clone(), it.expires)).collect();
        values.sort();
        values
    };
    replica.iter().map(|(key, (_, object))| (*key, values(object))).filter(|(_, values)| !values.is_empty()).collect()
}

fn merge(replica: &mut Replica, address: &Address, object: &Object) {
    let (_, stored) = replica.entry(address.store_key).or_insert_with(|| (address.clone(), Object::new()));
    stored.merge(object);
    if stored.ballot() == object.ballot() && object.register.is_some() {
        stored.register.clone_from(&object.register);
    }
}

impl Cluster for Model {
    fn placement(&self, key: &StoreKey) -> Placement {
        let owners = self.all().map(|node| NodeIndex(node as u16)).collect();
        Placement {
            force_removed: Vec::new(),
            epoch: self.epoch,
            owners,
            since: self.epoch,
            last: StoreKey::last_with(key.first_bits(), self.bits),
        }
    }

    fn is_strong(&self, bucket: &[u8]) -> bool {
        bucket == STRONG.as_bytes()
    }

    async fn export(&self, NodeIndex(node): NodeIndex, request: ExportRequest) -> Result<ExportPage> {
        let node = usize::from(node);
        self.pages_left.update(|left| left.saturating_sub(1));
        if self.down.get() == Some(node) || self.pages_left.get() == 0 {
            return Err(AdminError::new(ErrorKind::Unavailable, "down"));
        }
        let (replicas, first) =
            (self.nodes.borrow(), request.keys.first().copied().unwrap_or(request.after.successor()));
        // The pages of different owners end at different keys.
        let (last, limit) = (self.placement(&first).last.min(request.last), self.page_records + (node + 1) % 3);
        let stored = replicas[node]
            .range(first..=last)
            .filter(|(key, _)| request.keys.is_empty() || request.keys.contains(key))
            .take(limit);
        let records: Vec<_> =
            stored.map(|(key, (address, it))| request.entry(*key, record::encode(address, it).into())).collect();
        self.read.update(|read| read + records.len());
        self.sent.update(|sent| sent + records.iter().filter(|record| record.bytes.is_some()).count());
        Ok(ExportPage { last: records.get(limit - 1).map_or(last, |record| record.key), records, floor_clock: 0 })
    }

    async fn changes(&self, NodeIndex(node): NodeIndex, cursor: Vec<u64>) -> Result<LogPage> {
        let (node, log) = (usize::from(node), self.log.borrow());
        if self.down.get() == Some(node) {
            return Err(AdminError::new(ErrorKind::Unavailable, "down"));
        }
        let start = cursor.first().map_or(log.len(), |at| *at as usize);
        let end = log.len().min(start + 20);
        let keys: Option<Vec<_>> = log[start..end].iter().filter(|(of, _)| *of == node).map(|(_, key)| *key).collect();
        let end = if keys.is_some() { end } else { log.len() };
        Ok(LogPage {
            has_gap: cursor.is_empty() || keys.is_none(),
            keys: STANDARD.encode(encode_store_keys(&keys.unwrap_or_default())),
            cursor: if self.has_logs { vec![end as u64] } else { Vec::new() },
            has_more: end < log.len(),
            records: self.nodes.borrow()[node].len() as u64,
        })
    }

    async fn import(&self, node: NodeIndex, _: u64, records: Vec<Bytes>) -> Result<()> {
        let partition = |bytes: &Bytes| record::claimed_key(bytes).unwrap().id().prefix(self.bits);
        assert_eq!(records.first().map(partition), records.last().map(partition));
        assert!(records.len() <= schema::convert::RECORDS_MAX);
        for bytes in records {
            let record = record::decode(&record::claimed_key(&bytes).unwrap(), &bytes).unwrap();
            let address = Address::new(record.bucket, record.key);
            merge(&mut self.nodes.borrow_mut()[usize::from(node.0)], &address, &record.object);
            merge(&mut self.acknowledged.borrow_mut(), &address, &record.object);
        }
        Ok(())
    }

    async fn read(&self, address: &Address) -> Result<Vec<Sibling>> {
        let sibling = |Version { content, clock, expires, .. }: &Version| {
            let value = content.bytes().unwrap().clone();
            Sibling {
                value_bytes: value.len() as u32,
                hash: value_hash(&value),
                value,
                clock: *clock,
                expires: *expires,
            }
        };
        Ok(self.object(address).live().map(sibling).collect())
    }

    async fn replace(&self, address: &Address, values: &[(Bytes, u64)]) -> Result<()> {
        for (at, value) in values.iter().enumerate() {
            self.store(address, &self.mint(address, Some(value.clone()), at > 0), self.all());
        }
        Ok(())
    }

    async fn announce(&self, _: BackupAction) -> Result<TransactionState> {
        unreachable!("a cluster without transactions needs no announcement")
    }

    async fn read_announced(&self, _: NodeIndex, _: u64, _: &[Address]) -> Result<Vec<Vec<Sibling>>> {
        unreachable!("the backup is not announced")
    }

    async fn pull(&self, _: NodeIndex, _: &StoreKey) -> Result<()> {
        unreachable!("the backup is not announced")
    }
}
