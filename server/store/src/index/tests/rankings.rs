//! Tests for rankings (groups ordered by score): scores, expiry, values of the wrong type, and the memory limit.

use bytes::Bytes;
use dynamo::{
    crdt::{
        Kind, State,
        update::{Attempt, Change, Update},
    },
    group::{
        Query,
        ranking::{Position, Standing},
        score::score_of,
    },
    ident::{GROUP_BITS, OpId, user_key},
    operation::{Address, ErrorCode, Failure},
    record::{self, Record},
    replica::{MergeKind, WriteOperation},
    version::{Actor, Dot, Object, Version},
};

use super::{Fixture, item, name, page, value, wait_until};
use crate::{
    index::ranking::Ranked,
    tests::{BITS, view},
};

impl Fixture {
    pub(super) fn add(&self, address: Address, by: i64, ttl_ms: u64) -> WriteOperation {
        let mut operation = self.mint(address, value(increment(by).encode()), ttl_ms);
        if let WriteOperation::Mint { write, .. } = &mut operation {
            write.update = Some(Box::default());
        }
        operation
    }

    /// Merges a concurrent increment from another replica.
    pub(super) fn merge(&self, address: &Address, actor: u64, by: i64, ttl_ms: u64) -> WriteOperation {
        let (dot, mut state, mut object) = (Dot { actor: Actor(actor), seq: 1 }, State::default(), Object::new());
        state.apply(&increment(by), &Attempt::only(dot)).unwrap();
        let (content, store_key) = (value(state.encode()), address.store_key);
        object.add(Version { dot, op_id: OpId::NONE, clock: self.now(), expires: self.expiry(ttl_ms), content });
        let record = record::encode(address, &object).into();
        WriteOperation::Merge { view: view(store_key.id().prefix(BITS)), store_key, record, kind: MergeKind::Repair }
    }

    pub(super) fn is_pending(&self, query: &Query) -> bool {
        matches!(self.store.rank(query, None, self.now()..=self.now()), Ok(Ranked::Pending))
    }

    pub(super) fn rank(&self, query: &Query) -> Result<Ranked, Failure> {
        let mut result = Ok(Ranked::Pending);
        wait_until("the ranking is built", || {
            result = self.store.rank(query, None, self.now()..=self.now());
            !matches!(result, Ok(Ranked::Pending))
        });
        result
    }

    /// Returns all scores in order.
    pub(super) fn check_ranking(&self, query: &Query) -> Vec<i64> {
        let position = |it: &Record| {
            let score = score_of(&it.object.siblings(Default::default(), self.now())).unwrap();
            score.map(|score| Position::new(score, user_key(&it.bucket, &it.key)).encode())
        };
        let mut all: Vec<Bytes> = self.scan(None, (query.prefix(), GROUP_BITS)).iter().filter_map(position).collect();
        all.sort();
        for (ahead, limit) in [(0, usize::MAX), (all.len() * 2 / 3, 10)] {
            let start = all.get(ahead).cloned().unwrap_or_default();
            let ranked = self.rank(&Query { start, limit, ..query.clone() }).unwrap();
            let Ranked::List(list) = ranked else { panic!("a record is unreadable") };
            let expected: Vec<_> = all[ahead..].iter().take(limit).collect();
            assert_eq!(list.items.iter().map(|it| &it.sort_key).collect::<Vec<_>>(), expected);
            assert_eq!(list.standing, Some(Standing { members: all.len() as u64, ahead: ahead as u64 }));
            assert_eq!(list.is_cut, all.len() - ahead > limit);
        }
        all.iter().map(|it| Position::decode(it).score()).collect()
    }
}

fn increment(by: i64) -> Update {
    Update { kind: Kind::Counter, changes: vec![Change::Increment(Bytes::new(), by)] }
}

#[test]
fn a_warm_ranking_follows_adds_siblings_wrong_types_and_the_clock() {
    let mut node = Fixture::new();
    node.write([node.add(item(0), 6, 0), node.add(item(1), 10, 5_000), node.add(item(2), 1, 0)]);
    assert_eq!(node.check_ranking(&page()), [10, 6, 1]);
    node.write([node.merge(&item(0), 7, 6, 0), node.add(item(2), -3, 0)]);
    assert!(!node.is_pending(&page()));
    node.put([item(3)], 0);
    assert_eq!(node.rank(&page()).unwrap_err().code, ErrorCode::InvalidRequest);
    node.delete([item(3)]);
    let began_ms = node.now_ms;
    for (after_ms, scores) in [(4_999, vec![12, 10, -2]), (5_000, vec![12, -2]), (0, vec![12, 10, -2])] {
        node.now_ms = began_ms + after_ms;
        assert_eq!(node.check_ranking(&page()), scores);
    }
}

#[test]
fn rankings_are_evicted_or_refused_at_the_memory_limit() {
    let node = Fixture::new();
    let [first, second, third] = ["a", "b", "c"].map(|group| Query { group: group.into(), ..page() });
    for query in [&first, &second, &third] {
        node.write((0..100).map(|number| node.add(query.address(name(number)), 1, 0)));
    }
    node.check_ranking(&first);
    let bytes = node.store.ranking_bytes();
    let node = node.reopen(2 * bytes);
    for query in [&first, &second, &first, &third] {
        node.check_ranking(query);
    }
    assert_eq!(node.store.ranking_bytes(), 2 * bytes);
    assert!(!node.is_pending(&first) && node.is_pending(&second), "the least recently read one is evicted");
    let node = node.reopen(bytes);
    node.check_ranking(&first);
    node.write([node.add(first.address(name(100)), 1, 0)]);
    assert_eq!(node.rank(&first).unwrap_err().code, ErrorCode::TooLarge);
    assert!(node.store.ranking_bytes() < bytes);
    assert_eq!(node.reopen(bytes - 1).rank(&second).unwrap_err().code, ErrorCode::TooLarge);
}
