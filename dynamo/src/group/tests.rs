//! Tests for listing groups. They compare the results with a sorted set, and check that each injected listing bug is
//! detected.

use alloc::{boxed::Box, collections::BTreeSet, format, sync::Arc, vec::Vec};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};

use super::{
    Item, Merge, OwnerList, Query, Selection,
    ranking::{Position, TopPage},
    short_id,
    skip::Skipped,
};
use crate::{
    bug::{Bug, assert_noticed},
    ident::{OpId, StoreKey},
    layout::{
        BucketProperties, ConflictRule, Layout, NodeIndex, View,
        spans::{Span, Spans},
    },
    operation::{Address, Outcome, Receipt, Reply},
    peer::PartitionStatus,
    record,
    ring::Ring,
    version::{Actor, Content, Dot, Object, Version, put::ReadContext},
};

const NOW: u64 = 1 << 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Live,
    Deleted,
    Expired,
}

type Stored = (StoreKey, Vec<u8>);

fn query(limit: usize) -> Query {
    Query { bucket: "views".into(), group: "ann".into(), limit, ..Query::default() }
}

fn stored_at(address: &Address, state: State) -> Stored {
    let content =
        if state == State::Deleted { Content::Tombstone } else { Content::Value { hash: 1, bytes: "v".into() } };
    let (dot, expires) = (Dot { actor: Actor(1), seq: 1 }, if state == State::Expired { NOW } else { 0 });
    let mut object = Object::new();
    object.put(&ReadContext::default(), Version { dot, op_id: OpId::NONE, clock: 1, expires, content });
    (address.store_key, record::encode(address, &object))
}

fn stored(sort_key: &[u8], state: State) -> Stored {
    stored_at(&query(1).address(Bytes::copy_from_slice(sort_key)), state)
}

fn live(sort_keys: &str) -> Vec<Stored> {
    sort_keys.bytes().map(|key| stored(&[key], State::Live)).collect()
}

fn select(query: &Query, records: &[Stored]) -> OwnerList {
    let mut selection = Selection::new(query.clone(), NOW);
    records.iter().for_each(|(key, bytes)| selection.offer(key, bytes));
    selection.finish()
}

/// Pages through a range as a client does. Each owner has its own limit, and `is_found` determines which items the read
/// finds.
fn list(mut query: Query, owners: &[(usize, Vec<Stored>)], is_found: impl Fn(&[u8]) -> bool) -> Vec<Bytes> {
    let mut listed = Vec::new();
    loop {
        let mut merge = Merge::new(&query);
        for (limit, records) in owners {
            assert!(merge.add(select(&Query { limit: query.limit.min(*limit), ..query.clone() }, records)));
        }
        let merged = merge.finish();
        let found: Vec<Bytes> =
            merged.items.iter().map(|item| item.sort_key.clone()).filter(|key| is_found(key)).collect();
        let next = merged.last.clone();
        assert!(found.len() <= query.limit || crate::bug::is_on(Bug::ListPassesCut));
        listed.extend(found);
        let Some(last) = next else { return listed };
        query.resume_after(&last);
    }
}

fn key(length: core::ops::Range<usize>) -> impl Strategy<Value = Bytes> {
    vec(prop_oneof![Just(0), Just(1), Just(0xfe), Just(0xff)], length).prop_map(Bytes::from)
}

fn score() -> impl Strategy<Value = i64> {
    prop_oneof![Just(i64::MIN), Just(i64::MAX), -1..2_i64, any::<i64>()]
}

proptest! {
    #[test]
    fn encoded_positions_sort_by_descending_score_and_then_by_member(
        one in (score(), key(1..4)),
        other in (score(), key(1..4)),
    ) {
        let (encoded, rival) = (Position::new(one.0, &one.1).encode(), Position::new(other.0, &other.1).encode());
        prop_assert_eq!(encoded.cmp(&rival), other.0.cmp(&one.0).then(one.1.cmp(&other.1)));
        let decoded = Position::decode(&encoded);
        prop_assert_eq!((decoded.score(), decoded.member), (one.0, &one.1[..]));
        prop_assert!(Position::decode(&[]).encode() < encoded);
    }

    #[test]
    fn pages_have_the_live_items_of_all_owners_in_the_range_once_and_in_order(
        owners in vec((1..8_usize, prop::collection::btree_map(key(1..4), 0..4_usize, 0..30)), 1..4),
        deleted in prop::collection::btree_set(key(1..4), 0..30),
        (start, end, prefix) in (key(0..3), key(0..3), key(0..3)),
        (reverse, limit) in (any::<bool>(), 1..6_usize),
    ) {
        let state = |number: usize| [State::Live, State::Live, State::Deleted, State::Expired][number];
        let live = owners.iter().flat_map(|(_, keys)| keys).filter(|(_, number)| state(**number) == State::Live);
        let is_wanted = |key: &Bytes| *key >= start && (end.is_empty() || *key < end) && key.starts_with(&prefix);
        let expected: BTreeSet<Bytes> = live.map(|(key, _)| key.clone()).filter(is_wanted).collect();
        let mut expected: Vec<Bytes> = expected.difference(&deleted).cloned().collect();
        if reverse {
            expected.reverse();
        }
        let owners = owners.iter().map(|(limit, keys)| {
            let mut records: Vec<Stored> = keys.iter().map(|(key, number)| stored(key, state(*number))).collect();
            records.sort();
            (*limit, records)
        });
        let mut query = Query { start: start.clone(), end: end.clone(), reverse, ..query(limit) };
        query.restrict_to(&prefix);
        prop_assert_eq!(list(query, &owners.collect::<Vec<_>>(), |key| !deleted.contains(key)), expected);
    }
}

#[test]
fn a_list_is_cut_only_if_a_live_item_follows() {
    let records = [live("ab"), [stored(b"c", State::Deleted)].into()].concat();
    assert_eq!([1, 2].map(|limit| select(&query(limit), &records).is_cut), [true, false]);
}

#[test]
fn a_top_page_has_each_member_once_at_its_last_score_and_only_in_the_listed_range() {
    let at = |score: i64, member: &str| Position::new(score, member.as_bytes()).encode();
    let mut page = TopPage::new(&Query { start: at(8, "b"), ..query(9) });
    for (member, score) in [("fallen", 7), ("a", 8), ("d", 5), ("c", 5), ("b", 8), ("fallen", -1)] {
        page.add(member.as_bytes(), score);
    }
    assert_eq!(page.up_to(Some(&at(5, "c"))), [at(8, "b"), at(5, "c")]);
    assert_eq!(page.up_to(None), [at(8, "b"), at(5, "c"), at(5, "d"), at(-1, "fallen")]);
}

#[test]
fn a_result_needs_the_confirmation_of_all_owners() {
    /// Each owner has one item with this digest, or lacks it. Only the `sender` adds the result.
    fn keeps_result(digests: &[Option<u128>], sender: usize) -> bool {
        let mut merge = Merge::new(&query(9));
        for (owner, digest) in digests.iter().enumerate() {
            let reply = Reply { outcome: Outcome::NotFound { context: Bytes::new() }, receipt: Receipt::default() };
            let result = (owner == sender).then(|| Box::new(reply));
            let item = digest.map(|digest| Item { digest, result, ..Item::new("a".into()) });
            assert!(merge.add(OwnerList { items: item.into_iter().collect(), ..OwnerList::default() }));
        }
        merge.finish().items[0].result.is_some()
    }
    for sender in 0..2 {
        assert!(keeps_result(&[Some(7), Some(7)], sender));
        for digests in [[Some(7), Some(8)], [Some(7), None], [None, Some(7)], [Some(7), Some(0)], [Some(0); 2]] {
            assert!(!keeps_result(&digests, sender), "{digests:?}");
        }
        assert!(!keeps_result(&[Some(7), Some(8), Some(7)], sender));
    }
}

#[test]
fn a_merge_past_a_cut_list_is_noticed() {
    assert_noticed(Bug::ListPassesCut, || {
        assert_eq!(list(query(2), &[(2, live("abcd")), (2, live("ad"))], |_| true).concat(), b"abcd");
    });
}

#[test]
fn a_page_of_deleted_items_does_not_end_the_list() {
    assert_eq!(list(query(2), &[(2, live("abc"))], |key| key == b"c"), ["c"]);
}

#[test]
fn a_list_omits_records_with_other_names() {
    let others = [("views", Some(&b"anna"[..]), "k"), ("carts", Some(b"ann"), "k"), ("views", None, "ann\0k")];
    let others = others.map(|(bucket, group, key)| stored_at(&Address::named(bucket, group, key.into()), State::Live));
    assert_eq!(select(&query(9), &others), OwnerList::default());
}

#[test]
fn an_owner_with_an_unreadable_record_does_not_count() {
    let (mut records, mut merge) = (live("ab"), Merge::new(&query(9)));
    *records[0].1.last_mut().unwrap() ^= 1;
    assert!(!merge.add(select(&query(9), &records)));
    assert!(merge.finish().items.is_empty());
}

#[test]
fn a_minority_of_an_earlier_configuration_does_not_list() {
    /// Whether node 1 may list a partition that it has not received yet, while all these configurations are active.
    fn may_list(configurations: &[&[u16]]) -> bool {
        let layout = |slots: &[u16]| Layout { slots: slots.into(), ..Layout::round_robin(5, 0, slots.len() as u8) };
        let mut ring = Ring::new(Arc::new(layout(configurations[0])));
        for (epoch, slots) in (2..).zip(&configurations[1..]) {
            let spans = Spans::from_partitions([Span { since: epoch, oldest: 1 }]);
            ring.push(Arc::new(Layout { epoch, parent_hash: ring.newest().hash(), spans, ..layout(slots) })).unwrap();
        }
        let status =
            |hi| PartitionStatus { full_epoch: 1, ..PartitionStatus::new(View { prefix: 0, bits: 0, lo: 1, hi }) };
        let [unfenced, fenced] = [1, ring.epoch()].map(|hi| status(hi).is_complete(NodeIndex(1), &ring));
        assert_eq!(unfenced, fenced);
        fenced
    }
    assert!(may_list(&[&[0, 1, 2], &[0, 1, 3]]) && may_list(&[&[0, 1, 2], &[0, 1, 2, 3, 4]]));
    assert!(!may_list(&[&[0, 1, 2, 3, 4], &[0, 1, 2]]));
    // A client accepts a single list if the other of two owners is still receiving the partition.
    assert!(!may_list(&[&[0, 1, 2], &[1, 3]]));
    // Nodes 3 and 4 may have acknowledged a write after the first configuration was retired.
    assert!(!may_list(&[&[0, 1, 2], &[0, 3, 4], &[0, 1, 3]]));
}

#[test]
fn items_that_share_a_short_id_are_noticed() {
    assert_noticed(Bug::ItemsShareShortId, || {
        let ids: BTreeSet<u64> = (0..1_000).map(|at| short_id(&query(1).address(format!("{at}").into()))).collect();
        assert_eq!(ids.len(), 1_000);
        // printf 'default\0hello' | md5sum
        assert_eq!(short_id(&Address::named("default", None, "hello".into())), 0x2251_7ac7_d8e1);
    });
}

#[test]
fn items_have_the_properties_of_their_bucket() {
    let strong = BucketProperties { conflict_rule: ConflictRule::Strong, ..BucketProperties::default() };
    let layout = Layout { buckets: [("views".into(), strong.clone())].into(), ..Layout::round_robin(3, 0, 3) };
    assert!(layout.is_strong("views+") && layout.bucket("views+") == strong);
    assert_eq!(query(1).any_address().bucket_name(), b"views");
}

#[test]
fn every_listed_member_is_a_candidate_once_although_owners_have_different_scores() {
    let at = |(score, member): (i64, &str)| Position::new(score, member.as_bytes()).encode();
    let query = Query { by_score: true, ..query(3) };
    let mut merge = Merge::new(&query);
    for list in [[(9, "a"), (7, "b"), (5, "c")], [(8, "a"), (7, "d"), (4, "c")]] {
        merge.add(OwnerList { items: list.map(at).map(Item::new).into(), is_cut: true, ..OwnerList::default() });
    }
    let merged = merge.finish();
    let members: Vec<_> = merged.items.iter().map(|item| Position::decode(&item.sort_key).member).collect();
    assert_eq!((members.concat(), merged.last.clone()), (b"abdc".to_vec(), Some(at((5, "c")))));

    // b and d have traded places, and each was read while it was high.
    let mut page = TopPage::new(&query);
    page.expect(merged.unanimous.clone());
    members.into_iter().zip([9, 7, 7, 5]).for_each(|(member, score)| page.add(member, score));
    assert!(page.has_displaced(&page.up_to(None)[..3]));
    assert_eq!(page.with_expected(3), [(9, "a"), (7, "b"), (5, "c")].map(at));
    page.add(b"b", 0);
    assert!(!page.has_displaced(&page.up_to(None)[..3]));
}

#[test]
fn skipped_items_count_only_if_all_owners_have_the_same_ones() {
    fn agreed(owners: &[Option<&str>]) -> Option<u32> {
        let mut merge = Merge::new(&query(1));
        for sort_keys in owners {
            let skipped = sort_keys.map(|sort_keys| {
                let mut skipped = Skipped::default();
                for (key, bytes) in live(sort_keys).into_iter().chain([stored(b"z", State::Expired)]) {
                    let record = record::decode(&key, &bytes.into()).unwrap();
                    skipped.add(&record.key, &record.object, ConflictRule::Siblings, NOW);
                }
                skipped
            });
            merge.add(OwnerList { skipped, ..OwnerList::default() });
        }
        merge.finish().skipped.map(|skipped| skipped.count)
    }
    assert_eq!(agreed(&[Some("abd"), Some("abd")]), Some(3));
    assert_eq!(agreed(&[Some("abd"), Some("acd"), Some("acd")]), None);
    assert_eq!(agreed(&[None, Some("abd")]), None, "an older node does not skip");
}

#[test]
fn an_item_that_no_listed_owner_has_a_value_of_is_read_unless_they_agree_on_its_delete() {
    let query = Query { with_dead: true, ..query(2) };
    let candidates = |digests: [[u128; 2]; 2]| {
        let mut merge = Merge::new(&query);
        let deleted = [stored(b"a", State::Deleted), stored(b"b", State::Expired), stored(b"c", State::Live)];
        for (records, digests) in [&deleted[..], &deleted[1..]].into_iter().zip(digests) {
            let mut list = select(&query, records);
            list.items.iter_mut().zip(digests).for_each(|(item, digest)| item.digest = digest);
            merge.add(list);
        }
        let merged = merge.finish();
        assert_eq!(merged.last.clone(), Some("b".into()));
        merged.items.into_iter().map(|item| item.sort_key).collect::<Vec<_>>()
    };
    assert_eq!(candidates([[1, 2], [2, 0]]), ["a"]);
    assert_eq!(candidates([[1, 2], [3, 0]]), ["a", "b"]);
    assert_eq!(candidates([[0, 0], [0, 0]]), ["a", "b"]);
}

#[test]
fn owners_need_not_agree_on_the_version_of_a_plain_value_but_on_that_of_one_beside_a_delete() {
    let address = query(1).address("a".into());
    let skip = |contents: &[(u64, Content)]| {
        let mut object = Object::new();
        for (actor, content) in contents {
            let dot = Dot { actor: Actor(*actor), seq: 1 };
            object.add(Version { dot, op_id: OpId::NONE, clock: 1, expires: 0, content: content.clone() });
        }
        let mut skipped = Skipped::default();
        assert!(skipped.add_record(b"a", &record::encode(&address, &object).into(), ConflictRule::Siblings, NOW));
        skipped
    };
    let (value, mut plain) = (Content::Value { bytes: "v".into(), hash: 0 }, Skipped::default());
    plain.add_plain(b"a");
    assert_eq!([skip(&[(1, value.clone())]), skip(&[(2, value.clone())])], [plain.clone(), plain]);
    assert_ne!(skip(&[(1, value.clone()), (3, Content::Tombstone)]), skip(&[(2, value), (4, Content::Tombstone)]));
}

#[test]
fn owners_that_skip_a_strong_group_must_agree_on_its_deletes() {
    let (key, bytes) = stored(b"a", State::Deleted);
    let mut skipped = Skipped::default();
    skipped.add(b"a", &record::decode(&key, &bytes.into()).unwrap().object, ConflictRule::Strong, NOW);
    assert_eq!(skipped.count, 0);
    assert_ne!(skipped, Skipped::default());
}

#[test]
fn a_record_describes_only_the_item_with_its_bucket_group_and_sort_key() {
    let (own, item) = (query(1), Item::new("a".into()));
    let describes = |query: Query, key| own.is_record_of(&item, &stored_at(&query.address(key), State::Live).1);
    assert!(describes(query(1), "a".into()));
    assert!(!describes(query(1), "b".into()));
    assert!(!describes(Query { bucket: "secrets".into(), ..query(1) }, "a".into()));
    assert!(!describes(Query { group: "secrets".into(), ..query(1) }, "a".into()));
}

#[test]
fn a_walk_that_starts_again_in_another_order_lists_each_item_once() {
    for (limit, expected, is_cut) in [(1, "a", true), (3, "abc", true), (5, "abcde", false)] {
        let list = select(&query(limit), &live("abdecbabc"));
        let listed: Vec<u8> = list.items.iter().map(|item| item.sort_key[0]).collect();
        assert_eq!((&listed[..], list.is_cut), (expected.as_bytes(), is_cut));
    }
}
