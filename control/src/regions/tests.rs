//! Unit tests for the parts of cross-region replication that need no node, such as the send queue. The simulator tests
//! the protocol.

use bytes::Bytes;
use dynamo::{
    ident::{NodeId, OpId, StoreKey},
    layout::ConflictRule,
    operation::{Address, Outcome, value_hash},
    peer::TreePath,
    record,
    settings::Settings,
    tick::Tick,
    token::{self, TokenKey},
    version::{Actor, Content, Dot, Object, Version},
};

use super::{
    Call, Change, Codec, Membership, Phase, Query, Region, RegionId, RegionList, Request, RingInfo,
    forwarding::ImportedVersion,
    message::BATCH_BYTES_MAX,
    queue::{ENTRY_BYTES, Queue},
};

fn written(key: u8, actor: u64, value_bytes: usize) -> (StoreKey, Bytes) {
    let (address, bytes) = (Address::named("b", None, vec![key].into()), Bytes::from(vec![0; value_bytes]));
    let (dot, content) = (Dot { actor: Actor(actor), seq: 1 }, Content::Value { hash: value_hash(&bytes), bytes });
    let mut object = Object::new();
    object.put(&object.seen(), Version { dot, op_id: OpId::NONE, clock: 1, expires: 0, content });
    (address.store_key, record::encode(&address, &object).into())
}

fn push(queue: &mut Queue, (key, record): (StoreKey, Bytes), now: u64) -> bool {
    queue.push(key, record, Tick(now))
}

fn membership(version: u64) -> Membership {
    let ring = RingInfo { id: 1, epoch: 2, replicas: 3, acceptors: vec![NodeId(4)], addresses: vec!["a:1".into()] };
    let region = Region { id: RegionId(1), name: "eu".into(), endpoints: vec!["e:1".into()], ring };
    let (primary, change) = (region.id, Some(Change { region: region.id, phase: Phase::Recovering }));
    let regions = vec![region];
    let list = RegionList {
        lineage: 9,
        version,
        term: 5,
        regions,
        primary,
        change,
        ballot_base: 6,
        floor_clock: 8,
        peak_owners: 3,
    };
    Membership { me: primary, list }
}

#[test]
fn a_queue_refuses_the_first_byte_beyond_its_limit_even_while_records_are_in_flight() {
    let mut queue = Queue::new(2 * (ENTRY_BYTES + written(0, 1, 10).1.len()));
    assert!(push(&mut queue, written(1, 1, 10), 0));
    let id = queue.start_batch().unwrap().0;
    assert!(!push(&mut queue, written(2, 1, 11), 0) && push(&mut queue, written(2, 1, 10), 0));
    queue.end_batch(id);
    assert!(push(&mut queue, written(3, 1, 10), 0));
}

#[test]
fn a_failed_record_merges_with_a_later_one_and_keeps_its_age() {
    let mut queue = Queue::new(1 << 20);
    push(&mut queue, written(1, 1, 10), 5);
    let id = queue.start_batch().unwrap().0;
    push(&mut queue, written(1, 2, 20), 9);
    let failed = queue.end_batch(id).remove(0);
    assert!(queue.insert(failed));
    assert_eq!((queue.records(), queue.oldest()), (1, Some(Tick(5))));
    let entry = &queue.start_batch().unwrap().1[0];
    assert_eq!(record::decode(&entry.store_key, &entry.record).unwrap().object.versions.len(), 2);
}

#[test]
fn a_discarded_record_is_not_sent_again_when_its_batch_fails() {
    let mut queue = Queue::new(1 << 20);
    push(&mut queue, written(1, 1, 10), 0);
    let id = queue.start_batch().unwrap().0;
    push(&mut queue, written(2, 1, 10), 0);
    assert_eq!(queue.discard_below(queue.next_serial()), [written(2, 1, 10).0]);
    let failed = queue.end_batch(id).remove(0);
    assert!(!queue.insert(failed));
    assert_eq!((queue.bytes(), queue.oldest()), (0, None));
}

#[test]
fn a_region_that_stalls_gets_one_window_of_batches() {
    for (value_bytes, batches) in [(BATCH_BYTES_MAX, 4), (1, 64)] {
        let mut queue = Queue::new(64 << 20);
        let mut is_sent = |key| push(&mut queue, written(key, 1, value_bytes), 0) && queue.start_batch().is_some();
        assert!((0..batches).all(&mut is_sent) && !is_sent(batches));
    }
}

#[test]
fn the_stored_list_is_frozen_and_the_highest_version_wins() {
    let words = |words: &[u64]| words.iter().flat_map(|word| word.to_be_bytes()).collect::<Vec<u8>>();
    let expected = [
        &words(&[1, 9, 7, 5])[..],
        b"\0\0\0\x01",
        &words(&[1]),
        b"\0\0\0\x02eu\0\0\0\x01\0\0\0\x03e:1",
        &words(&[0, 1, 2]),
        b"\x03\0\0\0\x01",
        &words(&[0, 4]),
        b"\0\0\0\x01\0\0\0\x03a:1",
        &words(&[1]),
        &[1],
        &words(&[1]),
        &[5],
        &words(&[6, 8]),
        &[3],
    ];
    assert_eq!(membership(7).encode(), expected.concat());
    let mut settings = Settings::default();
    [7, 8, 6].into_iter().for_each(|version| membership(version).store(&mut settings));
    assert_eq!(Membership::of(&settings), Some(membership(8)));
    assert_eq!(Membership::of(&settings.shared()), None);
    settings.set_versioned("regions", expected[..expected.len() - 1].concat(), 9);
    assert_eq!(Membership::of(&settings).unwrap().list, RegionList { peak_owners: 0, ..membership(7).list });
}

#[test]
fn a_removed_region_counts_toward_the_size_of_records_but_not_toward_the_limit_on_replicas() {
    let mut known = membership(7);
    let first = known.list.regions[0].clone();
    known.list.regions.extend((2..=10).map(|id| Region { id: RegionId(id), ..first.clone() }));
    assert_eq!((known.remote_owners(), known.allows_replicas(3), known.allows_replicas(4)), (27, true, false));
    known.list = RegionList { regions: vec![first], ..known.list.with_change(None) }.with_change(None);
    assert_eq!((known.remote_owners(), known.allows_replicas(4)), (27, true));
}

#[test]
fn frames_fit_the_records_of_regions_that_together_exceed_the_limit_on_replicas() {
    let mut known = membership(7);
    known.list.peak_owners = 42;
    assert_eq!(known.remote_owners(), 39);
}

#[test]
fn takeovers_use_up_no_ballots_and_their_limit_is_announced_halfway() {
    let mut known = membership(7);
    known.list.regions.push(Region { id: RegionId(2), ..Region::default() });
    known.list.ballot_base = 2 * super::list::TAKEOVER_UNIT + 30_000;
    let role = known.role();
    assert_eq!((role.takeovers, role.ballot_base), (2, 30_000));
    assert_eq!([1, 5_024, 40_000].map(|epoch| role.promotion_epochs_left(epoch)), [None, Some(30_000), Some(0)]);
}

#[test]
fn damaged_calls_are_refused_or_decode_to_exactly_their_bytes() {
    let ((key, record), Membership { me, list }) = (written(1, 1, 3), membership(7));
    let queries = vec![Query::Import(key, record), Query::Sum(TreePath::around(&key, 9)), Query::Remove(key, 1, 2)];
    let request = Request::Records { queries, needs_all: true };
    let call = Call { from: me, to: me, lineage: 1, version: 2, list: Some(list), token: 3, request };
    let bytes = Bytes::from(call.encode());
    assert_eq!(Call::decode(&bytes), Ok(call));
    for at in 0..bytes.len() {
        assert!(Call::decode(&bytes[..at]).is_err());
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 0xff;
        assert!(Call::decode(&damaged).ok().is_none_or(|call| call.encode() == damaged));
    }
}

#[test]
fn a_forwarded_read_settles_only_a_version_that_could_change_its_result() {
    let (key, bytes) = written(0, 1, 1);
    let object = record::decode(&key, &bytes).unwrap().object;
    let context = token::seal(&TokenKey([0; 32]), &key, &object.seen_value());
    let found = Outcome::Found { siblings: object.siblings(ConflictRule::Strong, 0), context: context.clone() };
    let expired = Outcome::NotFound { context };
    let settles = |clock, has_value| {
        let version = ImportedVersion { dot: Dot { actor: Actor(1), seq: clock }, clock, expires: 0, has_value };
        (version.may_follow(&found), version.may_follow(&expired))
    };
    assert_eq!([settles(1, true), settles(2, true), settles(2, false)], [(false, false), (true, true), (true, false)]);
}
