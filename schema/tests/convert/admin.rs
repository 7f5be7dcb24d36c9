//! Tests for the encoding of `Admin` messages: they survive a round trip, and malformed ones are decoded within limits.

use bytes::Bytes;
use capnp::{
    message::{Builder, HeapAllocator, ReaderOptions},
    serialize,
};
use dynamo::{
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
        commit_reply, commit_request, drain_reply, history_reply, inspect_reply, inspect_request, overview_reply,
        overview_request, plan_reply, reap_many_reply, reap_many_request, reap_reply, reap_request, repair_run_request,
        repair_status_reply, stage_request, transfers_reply,
    },
    convert::{
        self, ABSENT_SETS_MAX, ClusterOverview, CommitRequest, CommitResult, HintBacklog, HistoryEntry,
        INSPECT_BYTES_MAX, InspectedRecord, Inspection, LoadRange, NodeOverview, PlanNode, PlanReport, Reap, ReapCheck,
        ReapManyRequest, RepairRun, RepairStatus, RepairTask, ReplyHeader, RequestHeader, StageReply, StagedPlan,
        TRANSFERS_MAX, Transfer, Transfers,
    },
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
        let status = RepairStatus { tasks, hints, unreadable, throttle };
        let read = crossed!(
            repair_status_reply,
            |wire| status.encode(&ReplyHeader::default(), wire),
            RepairStatus::decode
        );
        prop_assert_eq!(read, Ok(status));
    }

    #[test]
    fn runs_survive_the_wire((exchange, hints, scrub) in any::<(bool, bool, bool)>()) {
        let run = RepairRun { exchange, hints, scrub };
        prop_assert_eq!(crossed!(repair_run_request, |wire| run.encode(wire), RepairRun::decode), run);
    }

    #[test]
    fn questions_for_keys_survive_the_wire(address in address(), digest in any::<u128>()) {
        let read = crossed!(inspect_request, |wire| convert::encode_inspect(wire, &address), convert::decode_inspect);
        prop_assert_eq!(read, Ok(address.clone()));
        let reap = Reap { address, digest };
        let read = crossed!(reap_request, |wire| convert::encode_reap(wire, &reap), convert::decode_reap);
        prop_assert_eq!(read, Ok(reap.clone()));
        let many = ReapManyRequest { keys: vec![reap; 3], is_removal: digest % 2 == 0 };
        let read = crossed!(reap_many_request, |wire| many.encode(wire), ReapManyRequest::decode);
        prop_assert_eq!(read, Ok(many));
    }

    #[test]
    fn inspections_survive_the_wire(inspection in inspection()) {
        let read =
            crossed!(inspect_reply, |wire| inspection.encode(&ReplyHeader::default(), wire), Inspection::decode);
        prop_assert_eq!(read, Ok(inspection));
    }

    #[test]
    fn changes_survive_the_wire(changes in vec(change(), 0..9)) {
        let mut message = Builder::new_default();
        let request: stage_request::Builder<'_> = message.init_root();
        let mut list = request.init_changes(changes.len() as u32);
        convert::encode_changes(list.reborrow(), &changes);
        prop_assert_eq!(convert::decode_changes(list.into_reader()), Ok(changes));
    }

    #[test]
    fn what_is_staged_and_what_it_would_do_survive_the_wire(staging in staging()) {
        let read = crossed!(plan_reply, |wire| staging.encode(&ReplyHeader::default(), wire), StagedPlan::decode);
        prop_assert_eq!(read, Ok(staging));
    }

    #[test]
    fn commits_and_decisions_survive_the_wire(
        (epoch, plan, accept_loss, is_conflict) in any::<(u64, [u8; 16], bool, bool)>(),
        changes in vec("[a-z ]{0,30}", 0..4),
    ) {
        let commit = CommitRequest { epoch, plan, accept_loss };
        let read = crossed!(commit_request, |wire| commit.encode(wire), CommitRequest::decode);
        prop_assert_eq!(read, Ok(commit));
        let decision = Ok(CommitResult { epoch, hash: plan, is_conflict, changes });
        let read = crossed!(
            commit_reply,
            |wire| CommitResult::encode(&decision, &ReplyHeader::default(), wire),
            CommitResult::decode
        );
        prop_assert_eq!(read, decision);
    }

    #[test]
    fn histories_survive_the_wire(entries in vec(entry(), 0..6)) {
        let history = Ok(entries);
        let read = crossed!(
            history_reply,
            |wire| convert::encode_history(&history, &ReplyHeader::default(), wire),
            convert::decode_history
        );
        prop_assert_eq!(read, history);
    }

    #[test]
    fn transfers_survive_the_wire(transfers in transfers(), in_flight in any::<u64>()) {
        let read = crossed!(transfers_reply, |wire| transfers.encode(&ReplyHeader::default(), wire), Transfers::decode);
        prop_assert_eq!(read, Ok(transfers));
        let read = crossed!(
            drain_reply,
            |wire| convert::encode_drained(&Ok(in_flight), &ReplyHeader::default(), wire),
            convert::decode_drained
        );
        prop_assert_eq!(read, Ok(in_flight));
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
        damaged(&damage, |message| inspection.encode(&header, message.init_root()));
        damaged(&damage, |message| status.encode(&header, message.init_root()));
        damaged(&damage, |message| staging.encode(&header, message.init_root()));
        damaged(&damage, |message| transfers.encode(&header, message.init_root()));
        damaged(&damage, |message| convert::encode_history(&Ok(vec![entry]), &header, message.init_root()));
        damaged(&damage, |message| {
            let request: stage_request::Builder<'_> = message.init_root();
            convert::encode_changes(request.init_changes(staging.staged.len() as u32), &staging.staged);
        });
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
    if let Ok(Ok(changes)) = message.get_root::<stage_request::Reader<'_>>().map(|request| request.get_changes()) {
        let _ = convert::decode_changes(changes);
    }
    let _ = message.get_root().map(StagedPlan::decode);
    let _ = message.get_root().map(CommitRequest::decode);
    let _ = message.get_root().map(CommitResult::decode);
    let _ = message.get_root().map(convert::decode_history);
    let _ = message.get_root().map(convert::decode_drained);
    if let Ok(Ok(read)) = message.get_root().map(Transfers::decode) {
        assert!(read.transfers.len() <= TRANSFERS_MAX && (0.0..=1.0).contains(&read.throttle));
    }
    if let Ok(Ok(read)) = message.get_root().map(Inspection::decode) {
        assert!(read.record_bytes() <= INSPECT_BYTES_MAX);
    }
    if let Ok(Ok(read)) = message.get_root().map(RepairStatus::decode) {
        assert!((0.0..=1.0).contains(&read.throttle));
    }
}

#[test]
fn answers_that_failed_are_failures() {
    let header = ReplyHeader::default();
    let failure = Failure::new(ErrorCode::Unsupported, "this node keeps no hints");
    let read = [
        crossed!(inspect_reply, |wire| Inspection::encode_failure(&header, &failure, wire), Inspection::decode).err(),
        crossed!(
            repair_status_reply,
            |wire| RepairStatus::encode_failure(&header, &failure, wire),
            RepairStatus::decode
        )
        .err(),
        crossed!(plan_reply, |wire| StagedPlan::encode_failure(&header, &failure, wire), StagedPlan::decode).err(),
        crossed!(transfers_reply, |wire| Transfers::encode_failure(&header, &failure, wire), Transfers::decode).err(),
        crossed!(commit_reply, |wire| CommitResult::encode(&Err(failure.clone()), &header, wire), CommitResult::decode)
            .err(),
        crossed!(
            overview_reply,
            |wire| ClusterOverview::encode(&Err(failure.clone()), &header, wire),
            ClusterOverview::decode
        )
        .err(),
        crossed!(
            history_reply,
            |wire| convert::encode_history(&Err(failure.clone()), &header, wire),
            convert::decode_history
        )
        .err(),
        crossed!(
            drain_reply,
            |wire| convert::encode_drained(&Err(failure.clone()), &header, wire),
            convert::decode_drained
        )
        .err(),
    ];
    assert!(read.iter().all(|read| read.as_ref() == Some(&failure)), "{read:?}");
    for reaped in [Ok(true), Ok(false), Err(failure)] {
        let read = crossed!(reap_reply, |wire| convert::encode_reaped(&header, &reaped, wire), convert::decode_reaped);
        assert_eq!(read, reaped);
    }
}

#[test]
fn an_answer_for_other_keys_is_refused() {
    let results = vec![ReapCheck { is_clear: true, digest: Some(7) }, ReapCheck::default()];
    let mut message = Builder::new_default();
    let mut wire: reap_many_reply::Builder<'_> = message.init_root();
    convert::encode_reapable(&ReplyHeader::default(), &Ok(results.clone()), wire.reborrow());
    assert_eq!(convert::decode_reapable(wire.reborrow_as_reader(), 2), Ok(results));
    assert!(convert::decode_reapable(wire.into_reader(), 3).is_err());
}

#[test]
fn keys_and_buckets_of_questions_are_checked() {
    let ask = |bucket: &str, key: &[u8]| {
        let mut message = Builder::new_default();
        let mut wire: inspect_request::Builder<'_> = message.init_root();
        wire.set_bucket(bucket);
        wire.set_key(key);
        convert::decode_inspect(wire.into_reader())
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
    let read = crossed!(inspect_reply, |wire| wire.init_hints(65), Inspection::decode);
    assert_eq!(read.unwrap_err().code, ErrorCode::TooLarge);
    let record = Bytes::from(vec![7; INSPECT_BYTES_MAX / 2 + 1]);
    let inspection = Inspection {
        record: InspectedRecord::Record(record.clone()),
        hints: vec![(NodeId(1), InspectedRecord::Record(record))],
        ..Inspection::default()
    };
    let read = crossed!(inspect_reply, |wire| inspection.encode(&ReplyHeader::default(), wire), Inspection::decode);
    assert_eq!(read.unwrap_err().code, ErrorCode::TooLarge);
}

#[test]
fn a_change_that_is_not_understood_refuses_all() {
    let mut message = Builder::new_default();
    let request: stage_request::Builder<'_> = message.init_root();
    let mut list = request.init_changes(2);
    list.reborrow().get(0).set_replicas(3);
    // A leave without a node.
    list.reborrow().get(1).set_leave(());
    let failure = convert::decode_changes(list.into_reader()).unwrap_err();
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
    ClusterOverview::encode(&Ok(overview.clone()), &ReplyHeader::default(), wire.reborrow());
    assert_eq!(ClusterOverview::decode(wire.reborrow_as_reader()), Ok(overview));
    wire.reborrow().get_nodes().unwrap().get(1).set_departure("retired");
    assert_eq!(ClusterOverview::decode(wire.into_reader()).unwrap().nodes[1].departure, None);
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
    let read = crossed!(overview_request, |wire| convert::encode_absent(wire, &absent), convert::decode_absent);
    assert_eq!(read, Ok(absent));
    let many = vec![Vec::new(); ABSENT_SETS_MAX + 1];
    let read = crossed!(overview_request, |wire| convert::encode_absent(wire, &many), convert::decode_absent);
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
    let read = crossed!(
        staged_changes_reply,
        |wire| StageReply::encode(&reply, &ReplyHeader::default(), wire),
        StageReply::decode
    );
    assert_eq!(read, reply);
}
