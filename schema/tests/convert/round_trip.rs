//! Round-trip property tests: every type that is sent over the wire decodes to the value that was encoded.

use bytes::Bytes;
use capnp::message::{Builder, HeapAllocator};
use dynamo::{
    command::{Attempt, Command},
    group::{Detail, Item, OwnerList, PAGE_ITEMS_MAX, Query, ranking::Standing},
    ident::{NodeId, OpId, StoreKey, idempotency::IdempotencyKey},
    layout::{BucketProperties, ConflictRule, Layout, Level, Member, MemberState, NodeIndex, View},
    operation::{
        Action, Address, Basis, Consistency, ErrorCode, Failure, Increment, Operation, Outcome, Part, PartWrite,
        Precondition, Receipt, Reply, Sibling, Transaction, Waiter,
    },
    replica::{MergeKind, ReplicaAction, ReplicaReply, ReplicaRequest},
};
use proptest::{collection::vec, option, prelude::*};
use schema::{
    convert::{self, PartialLayout, ReplyHeader, RequestHeader, Scan, ScanKey, ScanPage},
    kv_capnp, peer_capnp,
};

const VALUE_BYTES_MAX: usize = 4096;

fn bytes(length: impl Into<proptest::collection::SizeRange>) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), length).prop_map(Bytes::from)
}

fn level() -> impl Strategy<Value = Option<Level>> {
    option::of(prop_oneof![Just(Level::One), Just(Level::Available), Just(Level::Quorum), Just(Level::All)])
}

fn consistency() -> impl Strategy<Value = Consistency> {
    let number = || prop_oneof![0..8u8, 253..=255u8];
    (level(), number(), number(), 0..8u8, any::<bool>()).prop_map(|(level, r, w, n, is_for_update)| Consistency {
        is_for_update,
        level,
        r: r.into(),
        w: w.into(),
        n,
    })
}

fn op_id() -> impl Strategy<Value = OpId> {
    (any::<u64>(), any::<u64>()).prop_map(|(client, sequence)| OpId { client, sequence })
}

fn context() -> impl Strategy<Value = Basis> {
    bytes(1..60).prop_filter("no token begins with zero", |token| token[0] != 0).prop_map(Basis::Context)
}

fn action() -> impl Strategy<Value = Action> {
    let hash = option::of(1..u128::MAX);
    prop_oneof![
        any::<bool>().prop_map(|without_values| Action::Get { without_values }),
        (
            bytes(0..VALUE_BYTES_MAX),
            hash,
            prop_oneof![Just(Basis::Local), Just(Basis::Beside), context()],
            op_id(),
            any::<(u64, u64)>()
        )
            .prop_map(|(value, hash, basis, op_id, (seen_clock, ttl_ms))| Action::Put {
                value,
                hash,
                basis,
                op_id,
                seen_clock,
                ttl_ms
            }),
        (prop_oneof![Just(Basis::Local), context()], op_id(), any::<u64>())
            .prop_map(|(basis, op_id, seen_clock)| Action::Delete { basis, op_id, seen_clock }),
        (bytes(0..100), any::<(bool, Option<[u8; 16]>)>(), op_id(), any::<(u64, u64)>()).prop_map(
            |(changes, (is_retry, key), op_id, (seen_clock, ttl_ms))| Action::Update {
                changes,
                is_retry,
                idempotency_key: key.map(IdempotencyKey),
                op_id,
                seen_clock,
                ttl_ms
            }
        ),
        any::<u64>().prop_map(Action::touch),
        (bytes(0..100), option::of(1..u128::MAX), any::<Option<(u64, u32, u32)>>(), op_id(), any::<(u64, u64)>())
            .prop_map(|(value, hash, waiter, op_id, (seen_clock, ttl_ms))| {
                let waiter = waiter.map(|(id, waited_ms, patience_ms)| Waiter { id, waited_ms, patience_ms });
                Action::PutIfAbsent { value, hash, waiter, op_id, seen_clock, ttl_ms }
            }),
        (any::<(i64, u64, bool, Option<(i64, i64)>, Option<[u8; 16]>)>(), op_id(), any::<(u64, u64)>()).prop_map(
            |((by, magnitude_max, resets_ttl, bounds, key), op_id, (seen_clock, ttl_ms))| {
                Action::Increment {
                    increment: Increment {
                        by,
                        magnitude_max,
                        resets_ttl,
                        bounds,
                        idempotency_key: key.map(IdempotencyKey),
                    },
                    op_id,
                    seen_clock,
                    ttl_ms,
                }
            }
        ),
    ]
}

fn operation() -> impl Strategy<Value = Operation> {
    ("(default|[A-Za-z0-9._-]{1,64})", bytes(1..100), consistency(), action()).prop_map(
        |(bucket, key, consistency, action)| Operation {
            address: Address::new(Bytes::from(bucket), key),
            consistency: if matches!(action, Action::Touch { .. }) { Consistency::default() } else { consistency },
            action,
        },
    )
}

fn part() -> impl Strategy<Value = Part> {
    let precondition =
        prop_oneof![Just(Precondition::None), Just(Precondition::Absent), bytes(1..60).prop_map(Precondition::Context)];
    let ttl_ms = || 0..1_u64 << 40;
    let write = prop_oneof![
        Just(PartWrite::Nothing),
        Just(PartWrite::Delete),
        (bytes(0..300), ttl_ms()).prop_map(|(value, ttl_ms)| PartWrite::Put { value, ttl_ms }),
        (any::<(i64, i64, i64)>(), ttl_ms()).prop_map(|((by, minimum, maximum), ttl_ms)| PartWrite::Increment {
            by,
            minimum,
            maximum,
            ttl_ms
        }),
    ];
    ("[a-z]{1,20}", bytes(1..100), precondition, write).prop_map(|(bucket, key, precondition, write)| Part {
        address: Address::new(Bytes::from(bucket), key),
        precondition,
        write,
    })
}

fn commit() -> impl Strategy<Value = Operation> {
    (vec(part(), 1..6), any::<(bool, [u8; 16])>(), consistency()).prop_map(
        |(parts, (has_idempotency_key, record), consistency)| {
            Transaction { parts, has_idempotency_key }.into_operation(record, consistency)
        },
    )
}

fn nodes() -> impl Strategy<Value = Vec<NodeIndex>> {
    vec(any::<u16>().prop_map(NodeIndex), 0..7)
}

fn receipt() -> impl Strategy<Value = Receipt> {
    (nodes(), any::<u64>(), any::<(u8, u8, u8, bool, u8)>()).prop_map(
        |(answered, epoch, (need, durable, stand_ins, repaired, replicas))| Receipt {
            answered,
            epoch,
            need,
            durable,
            stand_ins,
            repaired,
            replicas,
        },
    )
}

fn error_code() -> impl Strategy<Value = ErrorCode> {
    prop::sample::select(vec![
        ErrorCode::Internal,
        ErrorCode::InvalidRequest,
        ErrorCode::TooLarge,
        ErrorCode::TooManySiblings,
        ErrorCode::Unavailable,
        ErrorCode::QuorumTimeout,
        ErrorCode::Overloaded,
        ErrorCode::Unsupported,
        ErrorCode::Unauthenticated,
        ErrorCode::Forbidden,
        ErrorCode::Corrupt,
        ErrorCode::StaleView,
        ErrorCode::StorageFull,
        ErrorCode::ShuttingDown,
        ErrorCode::WrongCluster,
        ErrorCode::Conflict,
    ])
}

fn failure() -> impl Strategy<Value = Failure> {
    (error_code(), ".{0,40}", any::<(bool, bool, u32, u8, u8)>(), nodes()).prop_map(
        |(code, message, (retryable, maybe_applied, retry_after_ms, need, got), owners)| Failure {
            stale_stamp: retryable
                .then(|| Box::new(dynamo::operation::StaleStamp { now: need.into(), least: got.into() })),
            code,
            message: message.into(),
            retryable,
            maybe_applied,
            retry_after_ms,
            need,
            got,
            owners,
        },
    )
}

fn sibling() -> impl Strategy<Value = Sibling> {
    let numbers = (any::<u32>(), any::<u64>(), any::<u128>(), any::<u64>());
    (bytes(0..200), numbers).prop_map(|(value, (value_bytes, clock, hash, expires))| Sibling {
        value,
        value_bytes,
        clock,
        hash,
        expires,
    })
}

fn reply() -> impl Strategy<Value = Reply> {
    let outcome =
        prop_oneof![
            (vec(sibling(), 1..5), bytes(0..60)).prop_map(|(siblings, context)| Outcome::Found { siblings, context }),
            bytes(0..60).prop_map(|context| Outcome::NotFound { context }),
            (option::of(bytes(0..60)), any::<u16>(), any::<u64>())
                .prop_map(|(context, siblings, clock)| Outcome::Stored { context, siblings, clock }),
            failure().prop_map(Outcome::Failed),
        ];
    (outcome, receipt()).prop_map(|(outcome, receipt)| Reply { outcome, receipt })
}

fn view() -> impl Strategy<Value = View> {
    (0..=20u8, any::<u32>(), any::<u32>(), any::<u32>()).prop_map(|(bits, prefix, lo, more)| View {
        bits,
        prefix: prefix & ((1 << bits) - 1),
        lo: lo.into(),
        hi: u64::from(lo) + u64::from(more),
    })
}

fn peer_operation() -> impl Strategy<Value = ReplicaRequest> {
    let hint = (any::<u128>(), bytes(1..300));
    let action = prop_oneof![
        Just(ReplicaAction::Read),
        Just(ReplicaAction::Digest),
        (bytes(1..300), option::of(0..3_u64)).prop_map(|(record, tag)| {
            let write = |tag| dynamo::ident::OpTag::from_bits(tag).map_or(MergeKind::Write, MergeKind::Retry);
            ReplicaAction::Merge { record, kind: tag.map_or(MergeKind::Repair, write) }
        }),
        bytes(1..300).prop_map(ReplicaAction::Vote),
        Just(ReplicaAction::ReadHint),
        hint.prop_map(|(target, record)| ReplicaAction::Hint { target: NodeId(target), record }),
    ];
    (view(), any::<[u8; 32]>(), action).prop_map(|(view, store_key, action)| ReplicaRequest {
        view,
        store_key: StoreKey(store_key),
        action,
    })
}

fn peer_result() -> impl Strategy<Value = ReplicaReply> {
    prop_oneof![
        bytes(0..300).prop_map(ReplicaReply::Record),
        any::<u128>().prop_map(ReplicaReply::Digest),
        Just(ReplicaReply::Absent),
        Just(ReplicaReply::Stored),
        view().prop_map(ReplicaReply::Stale),
        Just(ReplicaReply::Corrupt),
        failure().prop_map(ReplicaReply::Failed),
    ]
}

fn message() -> Builder<HeapAllocator> {
    Builder::new_default()
}

proptest! {
    #[test]
    fn operations_survive_the_wire(operations in vec(prop_oneof![9 => operation(), 1 => commit()], 0..40)) {
        let mut message = message();
        let mut request: kv_capnp::execute_request::Builder<'_> = message.init_root();
        convert::encode_operations(request.reborrow().init_operations(operations.len() as u32), &operations);
        let list = request.into_reader().get_operations().unwrap();
        let decoded = convert::decode_operations(list, VALUE_BYTES_MAX).unwrap();
        let expected: Vec<_> = operations.into_iter().map(|operation| Ok(operation.into())).collect();
        prop_assert_eq!(decoded, expected);
    }

    #[test]
    fn an_operation_alone_reads_as_in_a_batch(operation in operation(), limit in 1_u64.., after: u64, catches_up: bool) {
        let attempt = if Attempt::applies_to(&operation.action) { Attempt { limit, after, since: after / 2, catches_up, has_alternative: !catches_up, witness: catches_up.then_some(NodeIndex(0)) } } else { Attempt::default() };
        let mut message = message();
        let mut wire: kv_capnp::operation::Builder<'_> = message.init_root();
        convert::encode_operation(wire.reborrow(), &operation, attempt);
        let decoded = match wire.into_reader().which().unwrap() {
            kv_capnp::operation::Get(get) => convert::decode_get(get.unwrap()),
            kv_capnp::operation::Put(put) => convert::decode_put(put.unwrap(), VALUE_BYTES_MAX),
            kv_capnp::operation::Delete(delete) => convert::decode_delete(delete.unwrap()),
            // They have no calls of their own.
            kv_capnp::operation::BoundedIncrement(_) | kv_capnp::operation::Idempotent(_) => return Ok(()),
            kv_capnp::operation::Increment(_) | kv_capnp::operation::Update(_) | kv_capnp::operation::Touch(_) => return Ok(()),
            kv_capnp::operation::Commit(_) | kv_capnp::operation::Step(_) => return Ok(()),
        };
        prop_assert_eq!(decoded, Ok(Command { operation, attempt }));
    }

    #[test]
    fn replies_survive_the_wire(replies in vec(reply(), 0..20)) {
        let mut message = message();
        let mut wire: kv_capnp::execute_reply::Builder<'_> = message.init_root();
        convert::encode_replies(wire.reborrow().init_results(replies.len() as u32), &replies);
        let decoded = convert::decode_replies(wire.into_reader().get_results().unwrap(), replies.len());
        prop_assert_eq!(decoded, Ok(replies));
    }

    #[test]
    fn peer_operations_survive_the_wire(operations in vec(peer_operation(), 0..40)) {
        let mut message = message();
        let mut request: peer_capnp::peer_request::Builder<'_> = message.init_root();
        convert::encode_peer_operations(request.reborrow().init_operations(operations.len() as u32), &operations);
        let decoded = convert::decode_peer_operations(request.into_reader().get_operations().unwrap(), 300).unwrap();
        let expected: Vec<_> = operations.into_iter().map(Ok).collect();
        prop_assert_eq!(decoded, expected);
    }

    #[test]
    fn peer_results_survive_the_wire(results in vec(peer_result(), 0..40)) {
        let mut message = message();
        let mut wire: peer_capnp::peer_reply::Builder<'_> = message.init_root();
        convert::encode_peer_results(wire.reborrow().init_results(results.len() as u32), &results);
        let decoded = convert::decode_peer_results(wire.into_reader().get_results().unwrap(), results.len(), 300);
        prop_assert_eq!(decoded, Ok(results));
    }

    #[test]
    fn headers_survive_the_wire(
        (epoch, budget_ms, hops) in any::<(u64, u32, u8)>(),
        traceparent in option::of("[0-9a-f-]{1,60}"),
        (load, server_micros, disk_ms) in any::<(u8, u32, u32)>(),
        coordinator in option::of(0..u16::MAX),
    ) {
        let mut message = message();
        let header = RequestHeader { epoch, budget_ms, traceparent, hops };
        let mut wire: schema::common_capnp::request_header::Builder<'_> = message.init_root();
        header.encode(wire.reborrow());
        prop_assert_eq!(RequestHeader::decode(Ok(wire.into_reader())), Ok(header));
        let header = ReplyHeader { wants_prompt_copies: load % 3 == 0, epoch, coordinator: coordinator.map(NodeIndex), load, server_micros, disk_ms, paced_ms: !disk_ms, distance_ms: !server_micros, region_term: !epoch, is_region_closed: load > 99, wall_ms: epoch / 2, is_time_agreed: load % 2 == 0 };
        let mut wire: schema::common_capnp::reply_header::Builder<'_> = message.init_root();
        header.encode(wire.reborrow());
        prop_assert_eq!(ReplyHeader::decode(Ok(wire.into_reader())), header);
    }

    #[test]
    fn lists_of_groups_survive_the_wire_up_to_their_limit(
        (bucket, group) in ("[a-z]{1,63}", "[a-z]{1,99}"),
        (start, end) in (bytes(0..40), bytes(0..40)),
        (reverse, by_score, is_cut, unreadable) in any::<(bool, bool, bool, u32)>(),
        detail in prop_oneof![Just(Detail::Digest), Just(Detail::Versions), Just(Detail::Values)],
        standing in option::of(any::<(u64, u64)>().prop_map(|(members, ahead)| Standing { members, ahead })),
        limit in 1..=PAGE_ITEMS_MAX,
        skipped in option::of((any::<u32>(), any::<u64>(), bytes(0..100))),
        items in vec((bytes(1..100), any::<(u16, u64, u128)>()), 1..20),
        results in vec(reply(), 0..20),
    ) {
        let mut message = message();
        let query = Query { bucket, group: group.into(), start, end, reverse, limit, by_score, detail, skip: limit - 1, ..Query::default() };
        let mut wire: kv_capnp::list_request::Builder<'_> = message.init_root();
        convert::encode_list_query(wire.reborrow(), &query);
        prop_assert_eq!(convert::decode_list_query(wire.reborrow_as_reader()), Ok(query));
        wire.set_limit(PAGE_ITEMS_MAX as u32 + 1);
        prop_assert_eq!(convert::decode_list_query(wire.into_reader()).unwrap_err().code, ErrorCode::TooLarge);
        let mut results = results.into_iter().map(Box::new);
        let item = |(sort_key, (siblings, value_bytes, digest))| {
            Item { siblings, value_bytes, digest, result: results.next(), ..Item::new(sort_key) }
        };
        let skipped = skipped.map(|(count, checksum, last)| dynamo::group::skip::Skipped { count, checksum, last });
        let list = Ok(OwnerList { items: items.into_iter().map(item).collect(), is_cut, unreadable, standing, skipped });
        let mut wire: kv_capnp::list_reply::Builder<'_> = message.init_root();
        convert::encode_owner_list(wire.reborrow(), &list);
        prop_assert_eq!(convert::decode_owner_list(wire.into_reader()), list);
    }

    #[test]
    fn scans_survive_the_wire(
        bucket in option::of("[a-z]{1,64}"),
        (partition, with_tombstones, with_groups) in any::<(u32, bool, bool)>(),
        prefix in bytes(0..100),
        limit in 1..=convert::SCAN_LIMIT_MAX,
        cursor in bytes(0..40),
        keys in vec(("[a-z]{1,64}", bytes(1..100), any::<(u16, u64)>()), 0..20),
        unreadable in any::<u32>(),
    ) {
        let mut message = message();
        let (with_digests, with_values) = (limit % 2 == 0, limit % 3 == 0);
        let scan = Scan {
            bucket, partition, cursor: cursor.clone(), limit, with_tombstones, prefix, with_groups, with_digests, with_values,
        };
        let mut wire: kv_capnp::scan_request::Builder<'_> = message.init_root();
        convert::encode_scan(wire.reborrow(), &scan);
        prop_assert_eq!(convert::decode_scan(wire.into_reader()), Ok(scan));
        let key = |(bucket, key, (siblings, value_bytes)): (String, Bytes, (u16, u64))| {
            let reply = Reply { outcome: Outcome::NotFound { context: key.clone() }, receipt: Default::default() };
            let (digest, result) = (u128::from(value_bytes) << 32, (siblings % 2 == 0).then(|| Box::new(reply)));
            ScanKey { bucket: Bytes::from(bucket), key, siblings, value_bytes, digest, result }
        };
        let page = Ok(ScanPage { keys: keys.into_iter().map(key).collect(), cursor, unreadable });
        let mut wire: kv_capnp::scan_reply::Builder<'_> = message.init_root();
        convert::encode_scan_page(wire.reborrow(), &page);
        prop_assert_eq!(convert::decode_scan_page(wire.into_reader()), page);
    }
}

/// A layout in which four nodes own 2^`partition_bits` partitions round-robin, and another node is leaving.
fn layout(partition_bits: u8, replicas: u8) -> Layout {
    let properties = BucketProperties { level: Level::All, r: 1, w: 1, conflict_rule: ConflictRule::LastWriterWins };
    let mut layout = Layout {
        cluster: 99,
        generation: 3,
        epoch: 12,
        parent_hash: [5; 16],
        electors: vec![NodeIndex(0), NodeIndex(1), NodeIndex(2)],
        buckets: [("carts".to_owned(), properties)].into(),
        spans: dynamo::layout::spans::Spans::stable(12),
        ..Layout::round_robin(4, partition_bits, replicas)
    };
    layout.members.push(Member {
        id: NodeId(7),
        name: "leaving".to_owned(),
        weight: 5,
        state: MemberState::Leaving,
        ..layout.members[0].clone()
    });
    layout
}

fn with_pages<T>(layout: &Layout, pages: &[u32], read: impl FnOnce(kv_capnp::ring::Reader<'_>) -> T) -> T {
    let (mut question, mut answer) = (message(), message());
    let mut request: kv_capnp::ring_request::Builder<'_> = question.init_root();
    request.set_pages(pages).unwrap();
    let mut ring: kv_capnp::ring::Builder<'_> = answer.init_root();
    convert::encode_ring(ring.reborrow(), layout, &layout.hash(), request.into_reader().get_pages());
    read(ring.into_reader())
}

#[test]
fn a_small_layout_travels_in_one_piece() {
    for (partition_bits, replicas) in [(0, 1), (8, 3), (12, 3), (13, 3)] {
        let layout = layout(partition_bits, replicas);
        let partial = with_pages(&layout, &[], PartialLayout::decode).unwrap();
        assert!(partial.complete() == Ok(layout), "2^{partition_bits} partitions of {replicas} replicas");
    }
}

#[test]
fn a_large_layout_travels_page_by_page() {
    let layout = layout(18, 3);
    let mut partial = with_pages(&layout, &[], PartialLayout::decode).unwrap();
    let at_first = partial.missing().len();
    assert!((1..64).contains(&at_first), "{at_first} of 64 pages are missing after the first reply");
    assert!(partial.clone().complete().is_err());
    while !partial.missing().is_empty() {
        let missing = partial.missing();
        with_pages(&layout, &missing, |ring| partial.add_pages(ring)).unwrap();
        assert!(partial.missing().len() < missing.len(), "every reply brings at least one page");
    }
    assert!(partial.complete() == Ok(layout));
}

#[test]
fn only_the_pages_asked_for_are_sent() {
    let layout = layout(14, 3);
    let partial = with_pages(&layout, &[2, 2, 900], PartialLayout::decode).unwrap();
    assert_eq!(partial.missing(), [0, 1, 3]);
}

#[test]
fn pages_of_another_layout_are_refused() {
    let mut partial = with_pages(&layout(13, 3), &[0], PartialLayout::decode).unwrap();
    let newer = Layout { epoch: 13, ..layout(13, 3) };
    assert!(with_pages(&newer, &[1], |ring| partial.add_pages(ring)).is_err());
}

fn stored_change() -> impl Strategy<Value = convert::StoredChange> {
    let names = ("[A-Za-z0-9._-]{1,64}", bytes(1..100), option::of(bytes(0..100)));
    (names, any::<[u64; 5]>()).prop_map(|((bucket, key, value), [clock, expires, id, ballot, position])| {
        let dot = |actor, seq: u64| dynamo::version::Dot { actor: dynamo::version::Actor(actor), seq: seq | 1 };
        let lineage = (id & 1 == 0).then(|| dynamo::watch::Lineage {
            dot: dot(id, clock),
            operation: !id,
            replaced: [dot(id, expires), dot(ballot, position)].into_iter().collect(),
            is_conflict: id & 2 == 0,
            is_overwritten: id & 4 == 0,
        });
        convert::StoredChange { bucket: Bytes::from(bucket), key, value, clock, expires, id, ballot, position, lineage }
    })
}

proptest! {
    #[test]
    fn requests_for_changes_survive(
        bucket in option::of("[A-Za-z0-9._-]{1,64}"),
        prefix in bytes(0..100),
        [log, after, since_ms] in any::<[u64; 3]>(),
        wait_ms in 0..=convert::CHANGES_WAIT_MS_MAX,
        with_groups in any::<bool>(),
        index in 0..7_u32,
    ) {
        let segment = dynamo::segment::Segment::new(index, 7).unwrap();
        let request = convert::ChangesRequest { bucket, prefix, log, after, since_ms, wait_ms, with_groups, segment };
        let mut message = Builder::new_default();
        request.encode(message.init_root());
        let wire = message.get_root_as_reader::<kv_capnp::changes_request::Reader<'_>>().unwrap();
        prop_assert_eq!(convert::ChangesRequest::decode(wire), Ok(request));
    }

    #[test]
    fn pages_of_changes_survive(changes in vec(stored_change(), 0..5), numbers in any::<[u64; 9]>(), has_view_fence in any::<bool>()) {
        let [log, from, next, last, since_ms, now_ms, writes_begun, writes_ended, rebalanced_epoch] = numbers;
        let notices = vec![dynamo::watch::Notice { store_key: StoreKey::of(b"b", b"k"), operation: log, logged_clock: from, position: last }];
        // The epoch is in the header, which is written separately.
        let page = dynamo::watch::Page { epoch: 0, log, from, next, last, now_ms, writes_begun, writes_ended, has_view_fence, departed: vec![NodeIndex(7); usize::from(has_view_fence)], has_primary_moved: !has_view_fence, replicated_since: !log, announcement: dynamo::watch::Announcement { position: !last, at_ms: !now_ms }, changes, notices, highest_clock: !next };
        let page = convert::ChangesPage { page, since_ms, rebalanced_epoch };
        let mut message = Builder::new_default();
        convert::encode_changes_page(message.init_root(), &Ok(page.clone()));
        let wire = message.get_root_as_reader::<kv_capnp::changes_reply::Reader<'_>>().unwrap();
        prop_assert_eq!(convert::decode_changes_page(wire, VALUE_BYTES_MAX), Ok(page));
    }
}
