//! Tests for the copies of a write that its quorum does not need, and that are held back to share a flush.

use super::*;
use crate::bug::{Bug, assert_noticed};

/// A coordinator whose client has other writes in flight.
fn pipelined(replicas: u8) -> TestCoordinator {
    let mut desk = TestCoordinator::new(replicas.into(), replicas);
    desk.coordinator.set_pipelined(true);
    desk
}

/// The nodes to which a copy has been sent and not answered.
fn receivers(desk: &TestCoordinator) -> Vec<u16> {
    let receiver = |effect: &Effect| match effect {
        Effect::Peer { to, .. } => Some(to.0),
        _ => None,
    };
    desk.effects.iter().filter_map(receiver).collect()
}

#[test]
fn a_spare_copy_follows_the_reply_within_a_few_milliseconds() {
    assert_noticed(Bug::HeldCopyCounts, || {
        let mut desk = pipelined(3);
        let local = desk.put_and_mint(Level::Quorum);
        assert_eq!(receivers(&desk), [1]);
        desk.commit(local, minted(&written(1, "v"), true));
        assert!(!desk.has_reply());
        desk.store_at(1);
        assert_eq!(desk.reply().receipt.answered, [NodeIndex(0), NodeIndex(1)]);
        desk.pass(5);
        desk.store_at(2);
        assert!(desk.is_done());
    });
}

#[test]
fn the_copies_of_lone_writes_are_held_only_while_many_arrive() {
    let mut desk = TestCoordinator::new(3, 3);
    let is_held = |desk: &mut TestCoordinator, pause_ms| {
        desk.pass(pause_ms);
        desk.effects.clear();
        let local = desk.put_and_mint(Level::Quorum);
        let is_held = receivers(desk) == [1];
        desk.commit(local, minted(&written(1, "v"), true));
        desk.store_at(1);
        desk.coordinator.release_spare_copies(&mut desk.effects);
        desk.store_at(2);
        is_held
    };
    assert!((0..600).all(|_| !is_held(&mut desk, 3)), "333 writes a second");
    assert!(!is_held(&mut desk, 1_000));
    assert!((1..500).all(|_| !is_held(&mut desk, 1)));
    assert!((0..2_000).all(|_| is_held(&mut desk, 1)), "1,000 writes a second");
    assert!(!is_held(&mut desk, 1_000));
}

#[test]
fn held_copies_leave_together_when_they_reach_512_or_512_kib() {
    for (value_bytes, puts) in [(1, 512), (100 << 10, 6), (512 << 10, 1)] {
        let (mut desk, version) = (pipelined(3), minted(&written(1, &"v".repeat(value_bytes)), true));
        let mut put = || {
            desk.effects.clear();
            desk.put(Level::Quorum);
            let (call, _) = desk.local_write();
            desk.step(Input::Minted { call, minted: version.clone() });
            receivers(&desk).into_iter().filter(|node| *node == 2).count()
        };
        // The second time shows that the bounds count from the last release.
        for _ in 0..2 {
            assert!((1..puts).all(|_| put() == 0), "values of {value_bytes} bytes");
            assert_eq!(put(), puts, "values of {value_bytes} bytes");
        }
        desk.effects.clear();
        desk.pass(5);
        assert!(receivers(&desk).is_empty(), "no copy is left, or sent twice");
    }
}

#[test]
fn a_failed_copy_releases_the_spare_one_and_ends_the_holding_for_a_second() {
    let mut desk = pipelined(3);
    let local = desk.put_and_mint(Level::Quorum);
    desk.commit(local, minted(&written(1, "v"), true));
    let (needed, _) = desk.merge_at(1);
    desk.answer(needed, ReplicaReply::Failed(Failure::new(ErrorCode::StorageFull, "full")));
    desk.store_at(2);
    assert_eq!(desk.reply().receipt.answered, [NodeIndex(0), NodeIndex(2)]);
    for (pause_ms, expected) in [(999, &[1, 2][..]), (1, &[1])] {
        desk.pass(pause_ms);
        desk.effects.clear();
        desk.put_and_mint(Level::Quorum);
        assert_eq!(receivers(&desk), expected);
    }
}

#[test]
fn a_frozen_owner_delays_a_write_by_the_holding_time_only() {
    let mut desk = pipelined(3);
    let local = desk.put_and_mint(Level::Quorum);
    desk.commit(local, minted(&written(1, "v"), true));
    desk.pass(5);
    desk.store_at(2);
    assert_eq!(desk.reply().receipt.answered, [NodeIndex(0), NodeIndex(2)]);
}

#[test]
fn every_copy_leaves_at_once_unless_all_is_well() {
    let causes: [fn(&mut TestCoordinator); 4] = [
        |desk| desk.coordinator.set_pipelined(false),
        |desk| desk.coordinator.send_promptly_to(desk.now, NodeIndex(2)),
        |desk| desk.step(Input::Disk { node: NodeIndex(1), wait_ms: 20 }),
        |desk| desk.step(Input::Distance { node: NodeIndex(1), round_trip_ms: 20 }),
    ];
    for (at, cause) in causes.into_iter().enumerate() {
        let mut desk = pipelined(3);
        cause(&mut desk);
        desk.put_and_mint(Level::Quorum);
        assert_eq!(receivers(&desk), [1, 2], "cause {at}");
    }
    for level in [Level::One, Level::All] {
        let mut desk = pipelined(3);
        desk.put_and_mint(level);
        assert_eq!(receivers(&desk), [1, 2], "{level:?}");
    }
}

#[test]
fn a_new_layout_or_the_driver_releases_held_copies() {
    let releases: [fn(&mut TestCoordinator); 2] = [
        |desk| desk.coordinator.release_spare_copies(&mut desk.effects),
        |desk| {
            let ring = ring_of(Layout { epoch: 5, ..layout(5, 5) });
            desk.coordinator.set_ring(desk.now, Some(NodeIndex(0)), ring, &mut desk.effects);
        },
    ];
    for release in releases {
        let mut desk = pipelined(5);
        desk.put_and_mint(Level::Quorum);
        assert_eq!(receivers(&desk), [1, 2]);
        release(&mut desk);
        assert_eq!(receivers(&desk), [1, 2, 3, 4]);
    }
}

#[test]
fn an_owner_that_reads_only_its_own_replica_asks_for_prompt_copies() {
    for (me, level, asks) in [(2, Level::One, true), (2, Level::Quorum, false), (0, Level::One, false)] {
        let mut desk = TestCoordinator::with(3, 3, |config| config.me = Some(NodeIndex(me)));
        desk.get(level);
        assert_eq!(desk.coordinator.wants_prompt_copies_until() > desk.now, asks, "node {me} at {level:?}");
    }
}
