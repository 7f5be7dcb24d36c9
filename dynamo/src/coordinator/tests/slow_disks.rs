//! Tests that writes avoid slow disks, both the coordinator's own and those of other owners.

use super::*;
use crate::operation::Receipt;

fn told(desk: &mut TestCoordinator, waits_ms: [u32; 3]) {
    for (node, wait_ms) in (0..).map(NodeIndex).zip(waits_ms) {
        desk.step(Input::Disk { node, wait_ms });
    }
}

fn stored() -> Reply {
    let outcome = Outcome::Stored { context: None, siblings: 1, clock: 1 };
    Reply { outcome, receipt: Receipt::default() }
}

#[test]
fn an_owner_with_a_slow_disk_hands_writes_to_the_first_with_a_quick_one() {
    let mut desk = TestCoordinator::new(3, 3);
    told(&mut desk, [400, 300, 2]);
    for level in [Level::Quorum, Level::Available, Level::One] {
        desk.put(level);
        let (call, to) = desk.forwarded();
        assert_eq!(to, 2);
        desk.step(Input::Forwarded { call, result: Ok(stored()) });
        assert!(matches!(desk.reply().outcome, Outcome::Stored { .. }));
    }
    desk.get(Level::One);
    desk.local_read();
    assert_eq!(desk.coordinator.counters().slow_disk_avoided, 3, "reads need no flush");
}

#[test]
fn where_all_disks_are_slow_or_none_is_writes_stay() {
    for waits_ms in [[400, 300, 200], [40, 1, 1], [1, 400, 400]] {
        let mut desk = TestCoordinator::new(3, 3);
        told(&mut desk, waits_ms);
        desk.put(Level::Quorum);
        desk.local_write();
    }
}

#[test]
fn a_write_that_was_handed_over_is_not_handed_on() {
    let mut desk = TestCoordinator::new(3, 3);
    told(&mut desk, [400, 2, 2]);
    desk.ask_with_hops(1, at(Level::One), put_of("v", Basis::Beside));
    desk.local_write();
}

#[test]
fn what_nobody_quicker_takes_is_done_here_after_all() {
    for sent in [false, true] {
        let mut desk = TestCoordinator::new(3, 3);
        told(&mut desk, [400, 2, 400]);
        desk.ask(Level::Quorum, put_of("v", Basis::Beside));
        let (call, to) = desk.forwarded();
        assert_eq!(to, 1);
        desk.step(Input::Forwarded { call, result: Err(super::super::ForwardFailed { sent }) });
        let (local, _) = desk.local_write();
        desk.refuse(local);
        let failure = desk.failure();
        assert_eq!(failure.maybe_applied, sent, "the other node may have done it");
        assert_eq!(failure.message.contains("nothing was"), !sent, "{}", failure.message);
    }
}

#[test]
fn a_write_that_a_full_node_with_an_idle_disk_refuses_is_coordinated_here() {
    let mut desk = TestCoordinator::new(3, 3);
    told(&mut desk, [400, 2, 400]);
    desk.ask(Level::Quorum, put_of("v", Basis::Beside));
    let (call, _) = desk.forwarded();
    let outcome = Outcome::Failed(Failure::new(ErrorCode::StorageFull, "full"));
    desk.step(Input::Forwarded { call, result: Ok(Reply { outcome, receipt: Receipt::default() }) });
    desk.local_write();
    assert!(!desk.has_reply());
}

#[test]
fn a_write_is_forwarded_to_each_owner_before_it_fails_for_lack_of_space() {
    let mut desk = TestCoordinator::with(4, 3, |config| config.me = Some(NodeIndex(3)));
    desk.put(Level::Available);
    for _ in 0..3 {
        let (call, _) = desk.forwarded();
        let outcome = Outcome::Failed(Failure::new(ErrorCode::StorageFull, "full"));
        desk.step(Input::Forwarded { call, result: Ok(Reply { outcome, receipt: Receipt::default() }) });
    }
    assert_eq!(desk.failure().code, ErrorCode::StorageFull);
}

#[test]
fn a_full_owner_is_not_the_reason_while_a_quorum_has_space() {
    for second in [ErrorCode::Unavailable, ErrorCode::StorageFull] {
        let mut desk = TestCoordinator::new(3, 3);
        let local = desk.put_and_mint(Level::Quorum);
        desk.commit(local, minted(&written(1, "v"), true));
        for (node, code) in [(1, ErrorCode::StorageFull), (2, second)] {
            let (call, _) = desk.merge_at(node);
            desk.answer(call, ReplicaReply::Failed(Failure::new(code, "")));
        }
        assert_eq!(desk.failure().code, second);
    }
}

#[test]
fn a_node_that_owns_nothing_of_a_key_hands_its_writes_to_a_quick_disk_too() {
    let mut desk = TestCoordinator::with(4, 3, |config| config.me = Some(NodeIndex(3)));
    told(&mut desk, [400, 2, 2]);
    desk.put(Level::Quorum);
    assert_eq!(desk.forwarded().1, 1);
    desk.get(Level::Quorum);
    assert_eq!(desk.forwarded().1, 0);
}

#[test]
fn a_write_that_a_majority_has_does_not_wait_for_the_disk_here() {
    let mut desk = TestCoordinator::new(3, 3);
    let local = desk.put_and_mint(Level::Quorum);
    for node in [1, 2] {
        desk.store_at(node);
    }
    assert!(!desk.has_reply());
    desk.pass(100);
    let reply = desk.reply();
    assert_eq!((reply.receipt.answered, reply.receipt.durable), (vec![NodeIndex(1), NodeIndex(2)], 2));
    assert_eq!(desk.coordinator.in_flight(), 1, "it may still fail here, and then a fallback must keep a hint");
    desk.commit(local, minted(&written(1, "v"), true));
    assert!(desk.is_done());
}

#[test]
fn an_unrouted_write_goes_to_the_first_owner_unless_that_is_unreachable_or_slow() {
    let put = |prepare: fn(&mut TestCoordinator)| {
        let mut desk = TestCoordinator::with(3, 3, |config| config.me = Some(NodeIndex(1)));
        prepare(&mut desk);
        let operation =
            Operation { address: address(), consistency: at(Level::One), action: put_of("v", Basis::Beside) };
        let deadline = desk.now.after(BUDGET_MS);
        desk.step(Input::Unrouted {
            request: RequestId(1),
            operation: operation.into(),
            deadline,
            now_wall_ms: WALL_MS,
        });
        desk
    };
    let mut desk = put(|_| {});
    let (call, to) = desk.forwarded();
    assert_eq!(to, 0);
    desk.step(Input::Forwarded { call, result: Err(super::super::ForwardFailed { sent: false }) });
    desk.local_write();
    put(|desk| desk.cut_off(0)).local_write();
    put(|desk| told(desk, [400, 2, 2])).local_write();
}
