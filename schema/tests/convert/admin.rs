//! Tests for the encoding of `Admin` messages: they survive a round trip, and malformed ones are decoded within limits.

use bytes::Bytes;
use capnp::{
    message::{Builder, HeapAllocator, ReaderOptions},
    serialize,
};
use dynamo::{
    access::{Limits, PER_USER_MAX, Right, Role, Token, UserChange},
    departures::{Departure, Departures},
    ident::NodeId,
    layout::{BucketProperties, ConflictRule, Level, Member, MemberState, NodeIndex},
    operation::{Address, ErrorCode, Failure},
    planner::QuorumCoverage,
    staging::{Change, Subject},
};
use proptest::{collection::vec, option, prelude::*};
use schema::{
    admin_capnp::{
        clients_reply, clients_request, commit_reply, commit_request, drain_reply, history_reply, hot_keys_reply,
        inspect_reply, inspect_request, overview_reply, overview_request, plan_reply, reap_many_reply,
        reap_many_request, repair_run_request, repair_status_reply, stage_request, transfers_reply, users_reply,
        users_request,
    },
    convert::{
        self, ABSENT_SETS_MAX, ClientsRequest, ClusterOverview, CommitRequest, CommitResult, ConnectedClient, Counter,
        HintBacklog, HistoryEntry, HotKey, HotKeys, INSPECT_BYTES_MAX, InspectedRecord, Inspection, LoadRange,
        NodeOverview, OverviewRequest, PeerCount, PeerStatus, PlanNode, PlanReport, ReapCheck, ReapManyRequest,
        RepairRun, RepairStatus, RepairTask, ReplyHeader, RequestHeader, StageReply, StageRequest, StagedPlan, Status,
        TRANSFERS_MAX, TokenEntry, Transfer, Transfers, UserEntry, Users, UsersRequest, Warning, read_reply,
        read_request, write_reply, write_request,
    },
    kv_capnp::{WarningCode, status_reply},
    peer_capnp::{staged_changes_reply, staged_changes_request},
};

/// Writes into a new message of the given type, and reads it back.
macro_rules! crossed {
    ($message:ident, |$wire:ident| $write:expr, $read:expr) => {{
        let mut message = Builder::new_default();
        let mut written: $message::Builder<'_> = message.init_root();
        let $wire = written.reborrow();
        $write;
        $read(written.into_reader())
    }};
}

macro_rules! assert_request_survives {
    ($message:ident, $request:expr) => {{
        let request = $request;
        assert_eq!(crossed!($message, |wire| write_request(&request, wire), read_request), Ok(request));
    }};
}

/// A failure in place of the reply must survive too.
macro_rules! assert_reply_survives {
    ($message:ident, $reply:expr) => {
        for reply in [Ok($reply), Err(Failure::new(ErrorCode::Unsupported, "this node keeps no hints"))] {
            assert_eq!(
                crossed!($message, |wire| write_reply(&reply, &ReplyHeader::default(), wire), read_reply),
                reply
            );
        }
    };
}

fn task() -> impl Strategy<Value = RepairTask> {
    ("[a-z]{0,12}", "[a-z]{0,12}", any::<(u64, u64, u64, u64)>(), option::of(0..u64::MAX)).prop_map(
        |(name, state, (done, total, repaired, failed), last_milliseconds_ago)| RepairTask {
            name,
            state,
            done,
            total,
            repaired,
            failed,
            last_milliseconds_ago,
        },
    )
}

fn backlog() -> impl Strategy<Value = HintBacklog> {
    any::<(u16, u64, u64, u64)>().prop_map(|(target, objects, bytes, refused)| HintBacklog {
        target: NodeIndex(target),
        objects,
        bytes,
        refused,
    })
}

fn held() -> impl Strategy<Value = InspectedRecord> {
    prop_oneof![
        Just(InspectedRecord::Absent),
        Just(InspectedRecord::Corrupt),
        vec(any::<u8>(), 1..300).prop_map(|record| InspectedRecord::Record(Bytes::from(record))),
    ]
}

fn inspection() -> impl Strategy<Value = Inspection> {
    let hints = vec((any::<u128>().prop_map(NodeId), held()), 0..9);
    (any::<(bool, u32)>(), held(), hints).prop_map(|((is_owner, running), held, hints)| Inspection {
        is_owner,
        record: held,
        hints,
        running,
    })
}

fn address() -> impl Strategy<Value = Address> {
    ("(default|[A-Za-z0-9._-]{1,64})", vec(any::<u8>(), 1..100))
        .prop_map(|(bucket, key)| Address::new(Bytes::from(bucket), Bytes::from(key)))
}

fn node() -> impl Strategy<Value = NodeId> {
    any::<u128>().prop_map(NodeId)
}

fn subject() -> impl Strategy<Value = Subject> {
    prop_oneof![
        node().prop_map(Subject::Node),
        "[a-z.]{1,9}".prop_map(Subject::Bucket),
        Just(Subject::Replicas),
        Just(Subject::PartitionBits),
    ]
}

fn properties() -> impl Strategy<Value = BucketProperties> {
    let level = prop_oneof![Just(Level::One), Just(Level::Available), Just(Level::Quorum), Just(Level::All)];
    let rule =
        prop_oneof![Just(ConflictRule::Siblings), Just(ConflictRule::LastWriterWins), Just(ConflictRule::Strong)];
    (level, 0u8..8, 0u8..8, rule).prop_map(|(level, r, w, conflict_rule)| BucketProperties {
        level,
        r,
        w,
        conflict_rule,
    })
}

fn member() -> impl Strategy<Value = Member> {
    (node(), "[a-z0-9]{0,9}", "[a-z]{0,9}", any::<u32>(), vec("[a-z]{1,9}:[0-9]{1,4}", 0..4)).prop_map(
        |(id, name, zone, weight, addresses)| Member { id, name, zone, weight, addresses, state: MemberState::Active },
    )
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        member().prop_map(Change::Join),
        node().prop_map(Change::Leave),
        (node(), node()).prop_map(|(old, new)| Change::Replace { old, new }),
        node().prop_map(Change::Lost),
        (node(), any::<u32>()).prop_map(|(node, weight)| Change::Reweight { node, weight }),
        (node(), "[a-z]{0,9}").prop_map(|(node, zone)| Change::Zone { node, zone }),
        (node(), vec("[a-z]{1,9}:[0-9]{1,4}", 0..4))
            .prop_map(|(node, addresses)| Change::Addresses { node, addresses }),
        ("[a-z.]{1,9}", properties()).prop_map(|(name, properties)| Change::Bucket { name, properties }),
        any::<u8>().prop_map(Change::Replicas),
        any::<u8>().prop_map(Change::PartitionBits),
        subject().prop_map(Change::Undo),
    ]
}

fn extremes() -> impl Strategy<Value = LoadRange> {
    (0.0f64..4.0, 0.0f64..4.0).prop_map(|(max, min)| LoadRange { max, min })
}

fn plan() -> impl Strategy<Value = PlanReport> {
    let texts = ("[a-z0-9]{0,9}", "[a-z]{0,9}", "[a-z]{0,9}");
    let node = (texts, any::<(u32, u32, u32, u32)>(), 0.0f64..1e6, any::<(u64, u64, u64)>()).prop_map(
        |((name, zone, state), (weight, before, after, gained), ideal, bytes)| PlanNode {
            name,
            zone,
            weight,
            state,
            before,
            after,
            gained,
            ideal,
            incoming_bytes: bytes.0,
            used_bytes: bytes.1,
            capacity_bytes: bytes.2,
        },
    );
    (
        any::<(u64, [u8; 16], u8, u8)>(),
        any::<(u64, u64, u64, u64)>(),
        (extremes(), extremes(), extremes()),
        any::<(u32, u32, u32, u32)>(),
        vec(node, 0..5),
        vec("[a-z ]{0,30}", 0..4),
    )
        .prop_map(|(frame, moves, balances, dangers, nodes, warnings)| PlanReport {
            epoch: frame.0,
            hash: frame.1,
            partition_bits: frame.2,
            replicas: frame.3,
            slots: moves.0,
            moved: moves.1,
            moved_bound: moves.2,
            moved_bytes: moves.3,
            balance: balances.0,
            balance_before: balances.1,
            balance_by_weight: balances.2,
            below_quorum: dangers.0,
            orphaned: dangers.1,
            unavailable_now: dangers.2,
            unavailable_on_the_way: dangers.3,
            nodes,
            warnings,
        })
}

fn staging() -> impl Strategy<Value = StagedPlan> {
    let texts = || vec("[a-z0-9]{0,9}", 0..4);
    (any::<(u64, u32, u64)>(), vec(change(), 0..6), option::of(plan()), texts(), "[a-z ]{0,30}").prop_map(
        |((epoch, moving, bytes), staged, plan, away, problem)| StagedPlan {
            epoch,
            staged,
            plan,
            moving,
            away,
            bytes,
            problem,
        },
    )
}

fn entry() -> impl Strategy<Value = HistoryEntry> {
    (any::<(u64, [u8; 16], u32, u8, u8, u32)>(), option::of(1..u64::MAX), vec("[a-z ]{0,30}", 0..4), "[a-z]{0,9}")
        .prop_map(
            |((epoch, hash, nodes, partition_bits, replicas, changed_partitions), learned_ms, changes, author)| {
                HistoryEntry {
                    epoch,
                    hash,
                    learned_ms,
                    nodes,
                    partition_bits,
                    replicas,
                    changes,
                    changed_partitions,
                    author,
                }
            },
        )
}

fn transfer() -> impl Strategy<Value = Transfer> {
    (any::<(u32, u8, u64, u64, u64, u64, u64)>(), "[a-z ]{0,12}", "[a-z0-9]{0,9}", "[a-z ]{0,30}").prop_map(
        |((partition, bits, records, records_total, bytes, lo, hi), state, peer, trouble)| Transfer {
            partition,
            bits,
            state,
            peer,
            records,
            records_total,
            bytes,
            lo,
            hi,
            trouble,
        },
    )
}

fn transfers() -> impl Strategy<Value = Transfers> {
    (any::<(u64, u32, u32, u32, u64, u64)>(), vec(transfer(), 0..9), 0.0f32..=1.0, any::<bool>()).prop_map(
        |((epoch, coming, going, unsettled, bytes_in, bytes_per_second), transfers, throttle, waits_for_room)| {
            Transfers {
                epoch,
                coming,
                going,
                unsettled,
                bytes_in,
                bytes_per_second,
                transfers,
                throttle,
                waits_for_space: waits_for_room,
            }
        },
    )
}

proptest! {
    #[test]
    fn statuses_of_repair_survive_the_wire(
        tasks in vec(task(), 0..6),
        hints in vec(backlog(), 0..6),
        unreadable in any::<u64>(),
        throttle in 0.02f32..=1.0,
    ) {
        assert_reply_survives!(repair_status_reply, RepairStatus { tasks, hints, unreadable, throttle });
    }

    #[test]
    fn runs_survive_the_wire((exchange, hints, scrub, accept_loss) in any::<(bool, bool, bool, bool)>()) {
        assert_request_survives!(repair_run_request, RepairRun { exchange, hints, scrub, accept_loss });
    }

    #[test]
    fn questions_for_keys_survive_the_wire(address in address()) {
        assert_request_survives!(inspect_request, address.clone());
        assert_request_survives!(reap_many_request, ReapManyRequest { addresses: vec![address; 3] });
    }

    #[test]
    fn inspections_survive_the_wire(inspection in inspection()) {
        assert_reply_survives!(inspect_reply, inspection);
        assert_reply_survives!(reap_many_reply, vec![ReapCheck { is_clear: true, digest: Some(7) }, ReapCheck::default()]);
    }

    #[test]
    fn changes_survive_the_wire(changes in vec(change(), 0..9)) {
        assert_request_survives!(stage_request, StageRequest { changes });
    }

    #[test]
    fn what_is_staged_and_what_it_would_do_survive_the_wire(staging in staging()) {
        assert_reply_survives!(plan_reply, staging);
    }

    #[test]
    fn commits_and_decisions_survive_the_wire(
        (epoch, plan, accept_loss, without_acceptors, is_conflict) in any::<(u64, [u8; 16], bool, bool, bool)>(),
        changes in vec("[a-z ]{0,30}", 0..4),
    ) {
        assert_request_survives!(commit_request, CommitRequest { epoch, plan, accept_loss, without_acceptors });
        assert_reply_survives!(commit_reply, CommitResult { epoch, hash: plan, is_conflict, changes });
    }

    #[test]
    fn histories_survive_the_wire(entries in vec(entry(), 0..6)) {
        assert_reply_survives!(history_reply, entries);
    }

    #[test]
    fn transfers_survive_the_wire(transfers in transfers(), in_flight in any::<u64>()) {
        assert_reply_survives!(transfers_reply, transfers);
        assert_reply_survives!(drain_reply, in_flight);
    }

    #[test]
    fn damaged_messages_never_panic_and_stay_bounded(
        inspection in inspection(),
        task in task(),
        staging in staging(),
        transfers in transfers(),
        entry in entry(),
        damage in vec((any::<prop::sample::Index>(), any::<u8>()), 1..12),
    ) {
        let header = ReplyHeader::default();
        let status = RepairStatus { tasks: vec![task], ..RepairStatus::default() };
        damaged(&damage, |message| write_reply(&Ok(inspection), &header, message.init_root::<inspect_reply::Builder<'_>>()));
        damaged(&damage, |message| write_reply(&Ok(status), &header, message.init_root::<repair_status_reply::Builder<'_>>()));
        damaged(&damage, |message| write_reply(&Ok(staging.clone()), &header, message.init_root::<plan_reply::Builder<'_>>()));
        damaged(&damage, |message| write_reply(&Ok(transfers), &header, message.init_root::<transfers_reply::Builder<'_>>()));
        damaged(&damage, |message| write_reply(&Ok(vec![entry]), &header, message.init_root::<history_reply::Builder<'_>>()));
        let request = StageRequest { changes: staging.staged };
        damaged(&damage, |message| write_request(&request, message.init_root::<stage_request::Builder<'_>>()));
    }
}

/// Corrupts some bytes of a message, and decodes it as every type of `Admin` request and reply.
fn damaged(damage: &[(prop::sample::Index, u8)], write: impl FnOnce(&mut Builder<HeapAllocator>)) {
    // Use a new builder: data left over from an earlier message would absorb most of the corruption.
    let mut message = Builder::new_default();
    write(&mut message);
    let mut words = serialize::write_message_to_words(&message);
    for (at, byte) in damage {
        let at = at.index(words.len());
        words[at] = *byte;
    }
    let Ok(message) = serialize::read_message(&mut &words[..], ReaderOptions::new()) else { return };
    macro_rules! read {
        ($wire:ident, $read:expr) => {
            message.get_root::<$wire::Reader<'_>>().map($read)
        };
    }
    let _ = read!(stage_request, read_request::<StageRequest>);
    let _ = read!(plan_reply, read_reply::<StagedPlan>);
    let _ = read!(commit_request, read_request::<CommitRequest>);
    let _ = read!(commit_reply, read_reply::<CommitResult>);
    let _ = read!(history_reply, read_reply::<Vec<HistoryEntry>>);
    let _ = read!(drain_reply, read_reply::<u64>);
    let _ = read!(users_request, read_request::<UsersRequest>);
    let _ = read!(users_reply, read_reply::<Users>);
    if let Ok(Ok(read)) = read!(transfers_reply, read_reply::<Transfers>) {
        assert!(read.transfers.len() <= TRANSFERS_MAX && (0.0..=1.0).contains(&read.throttle));
    }
    if let Ok(Ok(read)) = read!(inspect_reply, read_reply::<Inspection>) {
        assert!(read.record_bytes() <= INSPECT_BYTES_MAX);
    }
    if let Ok(Ok(read)) = read!(repair_status_reply, read_reply::<RepairStatus>) {
        assert!((0.0..=1.0).contains(&read.throttle));
    }
}

#[test]
fn users_and_their_changes_survive_the_wire() {
    let limits = Limits { operations: 1, bytes: 2, stored_bytes: 3 };
    let rights = [Role::Read, Role::Write, Role::Owner, Role::Operator].map(|role| Right { role, buckets: "*".into() });
    let change = UserChange {
        name: "ann".into(),
        is_removal: true,
        grant: rights[..3].into(),
        revoke: rights[3..].into(),
        add_token: Some(Token { hash: [7; 32], expires_ms: 4 }),
        remove_tokens: vec!["0badf00d".into()],
        limits: Some(limits),
    };
    for request in [
        UsersRequest::List,
        UsersRequest::User(change),
        UsersRequest::User(UserChange::default()),
        UsersRequest::Bucket { bucket: "carts".into(), limits },
        UsersRequest::TokenOnly { user: "ann".into(), is_token_only: true },
        UsersRequest::TokenOnly { user: "ann".into(), is_token_only: false },
    ] {
        assert_request_survives!(users_request, request);
    }
    // Merges can give a user more tokens than any change could.
    let tokens = vec![TokenEntry { name: "0badf00d".into(), expires_ms: 4 }; 3 * PER_USER_MAX];
    let users = vec![UserEntry { name: "ann".into(), rights: rights.into(), tokens, limits }];
    let buckets = vec![("carts".into(), limits)];
    assert_reply_survives!(users_reply, Users { users, buckets, token_only: vec!["ann".into()] });
}

#[test]
fn names_in_a_request_must_be_valid_and_few_while_a_reply_is_only_displayed() {
    let invalid = capnp::text::Reader::from(&b"\xff"[..]);
    let request = crossed!(clients_request, |wire| { wire }.set_end_user(invalid), read_request::<ClientsRequest>);
    assert_eq!(request.unwrap_err().code, ErrorCode::InvalidRequest);
    let reply = crossed!(plan_reply, |wire| { wire }.set_problem(invalid), read_reply::<StagedPlan>);
    assert_eq!(reply.unwrap().problem, "\u{fffd}");
    let many = PER_USER_MAX as u32 + 1;
    let request =
        crossed!(users_request, |wire| wire.init_user().init_remove_tokens(many), read_request::<UsersRequest>);
    assert_eq!(request.unwrap_err().code, ErrorCode::TooLarge);
}

#[test]
fn clients_hot_keys_and_statuses_survive_the_wire() {
    assert_request_survives!(clients_request, ClientsRequest { end_user: "ann".into(), end_address: "::1".into() });
    assert_reply_survives!(clients_reply, vec![ConnectedClient { seconds: 1, is_ended: true, ..Default::default() }]);
    let hot = HotKey { bucket: "carts".into(), key: "k".into(), reads: 1, writes: 2 };
    assert_reply_survives!(
        hot_keys_reply,
        HotKeys { milliseconds: 3, keys: vec![hot], buckets: vec![HotKey::default()] }
    );
    let peer = PeerStatus {
        node: NodeIndex(1),
        state: "up".into(),
        round_trip_micros: 2,
        gossip: "alive".into(),
        hints: 3,
        hint_bytes: 4,
    };
    let status = Status {
        peers: vec![peer],
        coded_warnings: vec![Warning { code: WarningCode::SlowDisk, node: "n1".into(), text: "slow".into() }],
        omitted_peers: vec![PeerCount { state: "down".into(), gossip: String::new(), count: 40 }],
        omitted_down_partners: vec![NodeIndex(7)],
        counters: vec![Counter { name: "gets".into(), value: 1, help: String::new() }],
        ..Status::default()
    };
    assert_reply_survives!(status_reply, status);
}

#[test]
fn only_audits_remove_keys() {
    let read = crossed!(reap_many_request, |wire| { wire }.set_remove(true), read_request::<ReapManyRequest>);
    assert!(read.unwrap_err().message.contains("quorate reap"));
}

#[test]
fn keys_and_buckets_of_questions_are_checked() {
    let ask = |bucket: &str, key: &[u8]| {
        let mut message = Builder::new_default();
        let mut wire: inspect_request::Builder<'_> = message.init_root();
        wire.set_bucket(bucket);
        wire.set_key(key);
        read_request::<Address>(wire.into_reader())
    };
    assert_eq!(ask("", b"k").unwrap(), ask("default", b"k").unwrap(), "no bucket is the default one");
    for (bucket, key, code) in [
        ("a/b", vec![1], ErrorCode::InvalidRequest),
        ("a", vec![], ErrorCode::InvalidRequest),
        ("a", vec![1; 1025], ErrorCode::TooLarge),
    ] {
        let failure = ask(bucket, &key).unwrap_err();
        assert!(failure.code == code && !failure.maybe_applied && !failure.retryable, "{failure:?}");
    }
}

#[test]
fn more_hints_than_a_key_can_have_and_records_beyond_a_frame_are_refused() {
    let read = crossed!(inspect_reply, |wire| wire.init_hints(65), read_reply::<Inspection>);
    assert_eq!(read.unwrap_err().code, ErrorCode::TooLarge);
    let record = Bytes::from(vec![7; INSPECT_BYTES_MAX / 2 + 1]);
    let inspection = Inspection {
        record: InspectedRecord::Record(record.clone()),
        hints: vec![(NodeId(1), InspectedRecord::Record(record))],
        ..Inspection::default()
    };
    let read = crossed!(
        inspect_reply,
        |wire| write_reply(&Ok(inspection), &ReplyHeader::default(), wire),
        read_reply::<Inspection>
    );
    assert_eq!(read.unwrap_err().code, ErrorCode::TooLarge);
}

#[test]
fn a_change_that_is_not_understood_refuses_all() {
    let mut message = Builder::new_default();
    let mut request: stage_request::Builder<'_> = message.init_root();
    let mut list = request.reborrow().init_changes(2);
    list.reborrow().get(0).set_replicas(3);
    // A leave without a node.
    list.reborrow().get(1).set_leave(());
    let failure = read_request::<StageRequest>(request.into_reader()).unwrap_err();
    assert_eq!(failure.code, ErrorCode::InvalidRequest);
    assert!(failure.message.contains("changes.node") && failure.message.contains("nothing was done"), "{failure:?}");
}

fn told(id: u128, departure: Option<Departure>) -> NodeOverview {
    NodeOverview {
        id: NodeId(id),
        answered: false,
        departure,
        is_needed: false,
        clock_ahead_ms: -3_600_000,
        clock_uncertainty_ms: 7,
    }
}

#[test]
fn an_overview_is_read_back_and_what_a_newer_node_calls_otherwise_is_asked_like_all_others() {
    let departures = [None, Some(Departure::Left), Some(Departure::Replaced), Some(Departure::Rejected)];
    let overview = ClusterOverview {
        epoch: 9,
        nodes: (1..).zip(departures).map(|(id, departure)| told(id, departure)).collect(),
        coverage: vec![QuorumCoverage { unavailable: 1, deserted: 2, bare: 3 }, QuorumCoverage::default()],
        wall_ms: 1_192_354_200_123,
    };
    let mut message = Builder::new_default();
    let mut wire: overview_reply::Builder<'_> = message.init_root();
    write_reply(&Ok(overview.clone()), &ReplyHeader::default(), wire.reborrow());
    assert_eq!(read_reply::<ClusterOverview>(wire.reborrow_as_reader()), Ok(overview));
    wire.reborrow().get_nodes().unwrap().get(1).set_departure("retired");
    assert_eq!(read_reply::<ClusterOverview>(wire.into_reader()).unwrap().nodes[1].departure, None);
}

#[test]
fn nobody_waits_for_a_node_that_is_over() {
    let is_over = |departure, is_needed, answered| NodeOverview { is_needed, answered, ..told(1, departure) }.is_gone();
    assert!(is_over(Some(Departure::Left), true, false) && is_over(Some(Departure::Replaced), false, false));
    assert!(!is_over(Some(Departure::Replaced), true, false), "its partitions still move");
    assert!(!is_over(Some(Departure::Left), false, true) && !is_over(None, false, false));
}

#[test]
fn sets_of_absent_nodes_are_read_back_and_bounded() {
    let absent = vec![vec![NodeId(1), NodeId(u128::MAX)], Vec::new()];
    assert_request_survives!(overview_request, OverviewRequest { absent });
    let many = OverviewRequest { absent: vec![Vec::new(); ABSENT_SETS_MAX + 1] };
    let read = crossed!(overview_request, |wire| write_request(&many, wire), read_request::<OverviewRequest>);
    assert_eq!(read.unwrap_err().code, ErrorCode::TooLarge);
}

#[test]
fn who_has_departed_travels_with_what_is_staged() {
    let mut departures = Departures::default();
    departures.note(NodeId(7), Departure::Left);
    let request = crossed!(
        staged_changes_request,
        |wire| convert::encode_stage(&RequestHeader::default(), b"staged", &departures.encode(), wire),
        convert::decode_stage
    );
    let (_, changes, read) = request.unwrap();
    assert_eq!((&*changes, read), (&b"staged"[..], departures.clone()));
    let reply = Ok(StageReply { departures, wall_ms: 5, ..StageReply::default() });
    let read = crossed!(staged_changes_reply, |wire| write_reply(&reply, &ReplyHeader::default(), wire), read_reply);
    assert_eq!(read, reply);
}
