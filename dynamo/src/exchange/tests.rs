//! Tests for anti-entropy between two owners, whose stores are in-memory maps. They check what each owner has
//! afterward, and how many requests the sync took.

use std::{collections::BTreeMap, format, mem, vec, vec::Vec};

use bytes::Bytes;

use super::{Exchange, ExchangeReport};
use crate::{
    ident::{OpId, StoreKey},
    layout::{NodeIndex, View},
    merkle::{self, Listing},
    operation::{Address, ErrorCode, Failure},
    peer::{MoveAnswer, MoveQuery, MoveRequest, TreeAnswer, TreeQuery, TreeRequest, TreeSum},
    record,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    round::{RoundAnswer, RoundRequest, RoundSize, TaskResult, TaskStep},
    tick::Tick,
    version::{Actor, Content, Dot, Object, Version, put::ReadContext},
};

mod sketches;
mod streams;

const VIEW: View = View { prefix: 0, bits: 0, lo: 1, hi: 1 };
const PEER: NodeIndex = NodeIndex(1);
const CONFIRM_MS: u64 = 250;

type Records = BTreeMap<StoreKey, Bytes>;

/// The two replicas, and a log of the requests to the remote one.
#[derive(Debug, Default)]
struct Owners {
    here: Records,
    there: Records,
    queries: Vec<TreeQuery>,
    keys_listed: usize,
    /// The cells of all sketches, which take a byte each.
    cells: usize,
    /// Like a node of 0.4.0.
    ignores_sketches: bool,
    operations: usize,
    streams: bool,
    /// The number of records in each page that was read.
    pages: Vec<usize>,
    /// Range reads leave this record out, as if it were unreadable.
    skipped: Option<StoreKey>,
    refuses_ranges: bool,
}

fn address(number: usize) -> Address {
    Address::new(Bytes::from_static(b"carts"), Bytes::from(format!("{number}")))
}

/// A record with a concurrent version by each of these actors.
fn record_by(address: &Address, actors: &[u64]) -> Bytes {
    let mut object = Object::new();
    for &actor in actors {
        let (dot, op_id) = (Dot { actor: Actor(actor), seq: 1 }, OpId { client: actor, sequence: 1 });
        let content = Content::Value { bytes: Bytes::from_static(b"v"), hash: xxhash_rust::xxh3::xxh3_128(b"v") };
        object.put(&ReadContext::default(), Version { dot, op_id, clock: 1, expires: 0, content });
    }
    Bytes::from(record::encode(address, &object))
}

fn merge(records: &mut Records, store_key: StoreKey, incoming: &Bytes) {
    let mut merged = record::decode(&store_key, incoming).unwrap();
    if let Some(stored_record) = records.get(&store_key) {
        merged.object.merge(&record::decode(&store_key, stored_record).unwrap().object);
    }
    let address = Address { store_key, bucket: merged.bucket, key: merged.key };
    records.insert(store_key, Bytes::from(record::encode(&address, &merged.object)));
}

fn digest(store_key: &StoreKey, record: &Bytes) -> u128 {
    record::verify(store_key, record).unwrap()
}

fn tree(records: &Records, question: &TreeRequest) -> TreeAnswer {
    let path = &question.path;
    let keys = records.range(path.first_key()..=path.last_key()).map(|(key, record)| (*key, digest(key, record)));
    merkle::answer_of(path, question.ask, Listing { keys: keys.collect(), more: false })
}

fn read(records: &Records, operation: &ReplicaRequest) -> ReplicaReply {
    let key = &operation.store_key;
    match (records.get(key), &operation.action) {
        (None, _) => ReplicaReply::Absent,
        (Some(record), ReplicaAction::Digest) => ReplicaReply::Digest(digest(key, record)),
        (Some(record), _) => ReplicaReply::Record(record.clone()),
    }
}

fn page(records: &Records, after: Option<StoreKey>, bytes_max: u32) -> (Vec<(StoreKey, Bytes)>, bool) {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for (key, record) in records.iter().filter(|(key, _)| Some(**key) > after) {
        bytes += record.len();
        if bytes > bytes_max as usize && !page.is_empty() {
            return (page, true);
        }
        page.push((*key, record.clone()));
    }
    (page, false)
}

impl Owners {
    /// Two replicas with this many equal records.
    fn in_sync(keys: usize) -> Self {
        let addresses = (0..keys).map(address);
        let here: Records = addresses.map(|address| (address.store_key, record_by(&address, &[1]))).collect();
        Self { there: here.clone(), here, ..Self::default() }
    }

    /// Syncs the replicas. `meanwhile` runs between the comparison and the second check of the differences.
    fn sync(&mut self, meanwhile: impl FnOnce(&mut Self)) -> ExchangeReport {
        let mut exchange = Exchange::new(VIEW, PEER, CONFIRM_MS).streaming(if self.streams { 64 } else { u64::MAX });
        let (mut now, mut answers, mut meanwhile) = (Tick(0), Vec::new(), Some(meanwhile));
        loop {
            match exchange.next(now, mem::take(&mut answers), RoundSize::MAX) {
                TaskStep::Ask(asks) => answers = asks.into_iter().map(|ask| self.answer(ask)).collect(),
                TaskStep::Wait(until) => {
                    assert_eq!(until, now.after(CONFIRM_MS));
                    now = until;
                    meanwhile.take().into_iter().for_each(|happens| happens(self));
                }
                TaskStep::End(end) => {
                    assert_eq!(end, TaskResult::Complete);
                    return exchange.report().clone();
                }
            }
        }
    }

    fn answer(&mut self, ask: RoundRequest) -> RoundAnswer {
        match ask {
            RoundRequest::LocalTree { question } => RoundAnswer::Tree(tree(&self.here, &question)),
            RoundRequest::LocalRead { operation } => RoundAnswer::Peer(read(&self.here, &operation)),
            RoundRequest::LocalWrite { operation: WriteOperation::Merge { store_key, record, .. } } => {
                merge(&mut self.here, store_key, &record);
                RoundAnswer::Written(ReplicaReply::Stored)
            }
            RoundRequest::Tree { question, sketch, .. } => {
                let answer = tree(&self.there, &question);
                let answer = if self.ignores_sketches { answer } else { sketch.abridge(answer) };
                self.cells += sketch.0.len();
                self.queries.push(question.ask);
                self.keys_listed += answer.keys().len();
                RoundAnswer::Tree(answer)
            }
            RoundRequest::Peer { operation, .. } => {
                self.operations += 1;
                let ReplicaAction::Merge { record, .. } = &operation.action else {
                    return RoundAnswer::Peer(read(&self.there, &operation));
                };
                merge(&mut self.there, operation.store_key, record);
                RoundAnswer::Peer(ReplicaReply::Stored)
            }
            RoundRequest::LocalRange { after, bytes_max, .. } => {
                let (records, more) = page(&self.here, after, bytes_max);
                RoundAnswer::Move(MoveAnswer::Range { records, more })
            }
            RoundRequest::Move { .. } if self.refuses_ranges => RoundAnswer::Move(MoveAnswer::Unknown),
            RoundRequest::Move { question: MoveRequest { ask: MoveQuery::Range { after, bytes_max }, .. }, .. } => {
                let (mut records, more) = page(&self.there, after, bytes_max);
                records.retain(|(key, _)| Some(*key) != self.skipped);
                self.pages.push(records.len());
                RoundAnswer::Move(MoveAnswer::Range { records, more })
            }
            other => panic!("no sync sends {other:?}"),
        }
    }
}

#[test]
fn each_side_gets_what_it_lacks() {
    let mut owners = Owners::in_sync(400);
    for number in 0..400 {
        let address = address(number);
        let (only_one, both) = (record_by(&address, &[2]), record_by(&address, &[1, 2]));
        match number % 8 {
            0 => drop(owners.here.remove(&address.store_key)),
            1 => drop(owners.there.remove(&address.store_key)),
            2 => drop(owners.here.insert(address.store_key, both)),
            3 => drop(owners.there.insert(address.store_key, both)),
            // Neither has all: one merge makes them equal.
            4 => drop(owners.here.insert(address.store_key, only_one)),
            _ => {}
        }
    }
    let report = owners.sync(|_| {});
    assert_eq!(owners.here, owners.there);
    assert_eq!((owners.here.len(), report.pulled, report.pushed), (400, 150, 150));
    assert_eq!(owners.sync(|_| {}), ExchangeReport::default(), "nothing is left to sync");
}

#[test]
fn a_partition_in_sync_costs_one_sum() {
    let mut owners = Owners::in_sync(2_000);
    owners.sync(|_| panic!("nothing differs"));
    assert_eq!((owners.queries, owners.operations), (vec![TreeQuery::Sum], 0));
}

#[test]
fn a_difference_costs_one_path_down_the_tree_and_its_record() {
    let mut owners = Owners::in_sync(5_000);
    for number in 0..4 {
        let address = address(number * 1_000);
        owners.here.insert(address.store_key, record_by(&address, &[1, 2]));
    }
    owners.sync(|_| {});
    assert_eq!(owners.here, owners.there);
    // The sum of the partition, those of 256 ranges, and the keys of at most four of these.
    assert_eq!(owners.queries[..2], [TreeQuery::Sum, TreeQuery::Children]);
    assert!(owners.queries.len() <= 2 + 4 && owners.keys_listed < 4 * 50, "{:?}", owners.queries);
    // Of each difference the digest again, the record there, and the merge.
    assert_eq!(owners.operations, 4 * 3);
}

#[test]
fn a_leaf_is_listed_once() {
    let mut owners = Owners::in_sync(25_000);
    owners.here.remove(&address(7).store_key);
    assert_eq!(owners.sync(|_| {}).pulled, 1);
    assert!(matches!(owners.queries[..], [TreeQuery::Sum, TreeQuery::Children, TreeQuery::Keys(_)]));
}

#[test]
fn a_write_that_is_on_its_way_is_no_difference() {
    let (mut owners, address) = (Owners::in_sync(500), address(7));
    let newer = record_by(&address, &[1, 2]);
    owners.here.insert(address.store_key, newer.clone());
    let report = owners.sync(|owners| drop(owners.there.insert(address.store_key, newer)));
    assert_eq!(report, ExchangeReport::default());
}

/// The node syncs its other partitions with this peer, and does not try this one again soon.
#[test]
fn a_store_that_can_not_be_compared_is_a_matter_for_an_operator() {
    for (code, end) in [(ErrorCode::Corrupt, TaskResult::NeedsOperator), (ErrorCode::Overloaded, TaskResult::Failed)] {
        let mut exchange = Exchange::new(VIEW, PEER, CONFIRM_MS);
        for answers in [Vec::new(), vec![RoundAnswer::Tree(TreeAnswer::Sum(TreeSum::default()))]] {
            assert!(matches!(exchange.next(Tick(0), answers, RoundSize::MAX), TaskStep::Ask(_)));
        }
        let there = RoundAnswer::Tree(TreeAnswer::Failed(Failure::new(code, "no tree")));
        let next = exchange.next(Tick(0), vec![there], RoundSize::MAX);
        assert_eq!(next, TaskStep::End(end), "{code:?}");
    }
}
