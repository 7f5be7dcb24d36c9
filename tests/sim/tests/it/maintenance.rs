//! Scripted simulator tests for background maintenance: when it runs, what it waits for, what it sends, and what it
//! reports to operators. As in every simulation, the oracle also checks that no data is lost.

use std::collections::BTreeSet;

use dynamo::maintenance::{Input, TaskState, TransferState, WORK_PER_SECOND_MIN};
use sim::{
    plan::{Limits, Plan, Reaping},
    world::Simulation,
};

const SYNC: Input = Input::Run { exchange: true, hints: false };

/// Three nodes that all have the same record of each key.
fn in_sync(keys: usize) -> Simulation {
    let mut world = Simulation::scripted(Plan::quiet((3, 3), 4, keys));
    world.put_at(&[0, 1, 2], 0..keys, 0);
    assert_eq!(world.differences(), 0);
    world
}

#[test]
fn a_node_that_comes_back_soon_has_what_it_missed() {
    let mut world = in_sync(300);
    world.stop(2);
    world.put_at(&[0, 1], 0..50, 0);
    world.pass(5_000);
    assert_eq!(world.differences(), 50);
    world.start(2);
    world.pass(10_000);
    assert_eq!(world.differences(), 0);
}

#[test]
fn a_sync_waits_for_owners_that_are_away() {
    let mut world = in_sync(100);
    world.stop(1);
    world.stop(2);
    world.put_at(&[0], [3], 0);
    world.step_maintenance(0, SYNC);
    world.pass(60_000);
    assert_eq!(world.maintenance(0).status().exchange.state, TaskState::Waiting);
    world.start(1);
    world.start(2);
    world.pass(60_000);
    assert_eq!(world.differences(), 0);
    assert_eq!(world.maintenance(0).status().exchange.state, TaskState::Idle);
}

#[test]
fn a_partition_is_at_work_from_the_first_query_to_the_last_write() {
    let mut world = in_sync(10);
    world.put_at(&[1, 2], [3], 0);
    let partition = world.partition(3);
    world.step_maintenance(0, SYNC);
    assert!(world.maintenance(0).partitions_at_work().contains(&partition));
    world.pass(100);
    assert_eq!(world.differences(), 1, "a difference is looked at twice");
    assert!(world.maintenance(0).partitions_at_work().contains(&partition));
    world.pass(60_000);
    assert!(world.differences() == 0 && world.maintenance(0).partitions_at_work().is_empty());
}

/// A rate limit for background work, of about 500 small records per second.
const BUSY: Option<u64> = Some(1_100_000);

/// Lets time pass until a condition holds, and returns the seconds that it took.
fn seconds_until(world: &mut Simulation, is_done: impl Fn(&Simulation) -> bool) -> u64 {
    let seconds = (1..300).find(|_| {
        world.pass(1_000);
        is_done(world)
    });
    seconds.expect("it ends")
}

#[test]
fn a_sync_yields_at_either_end_and_in_either_direction() {
    let seconds = |busy: usize, source: usize, limit| {
        let mut world = Simulation::scripted(Plan { replicas: 2, ..Plan::quiet((2, 2), 1, 1_200) });
        world.put_at(&[source], 0..1_200, 0);
        world.maintenance(busy).limiter().set_work_limit(limit);
        world.step_maintenance(0, SYNC);
        seconds_until(&mut world, |world| world.differences() == 0)
    };
    for source in [0, 1] {
        let [idle, here, there] = [(0, None), (0, BUSY), (1, BUSY)].map(|(busy, limit)| seconds(busy, source, limit));
        assert!(idle == 1 && (3..=4).contains(&here) && (3..=4).contains(&there), "{idle}, {here} and {there} s");
    }
}

#[test]
fn several_receivers_share_the_limit_of_one_source() {
    let mut world = Simulation::scripted(Plan::quiet((3, 3), 1, 4_000));
    world.put_at(&[0], 0..4_000, 0);
    world.maintenance(0).limiter().set_work_limit(BUSY);
    (1..3).for_each(|node| world.step_maintenance(node, SYNC));
    world.pass(2_000);
    let before = world.maintenance(0).limiter().work_total();
    world.pass(4_000);
    let per_second = (world.maintenance(0).limiter().work_total() - before) / 4;
    assert!((900_000..1_300_000).contains(&per_second), "{per_second}");
    assert!(world.records(1) > 0 && world.records(2) > 0);
}

#[test]
fn the_time_left_predicts_the_end_of_a_sync_and_of_a_move() {
    for is_move in [false, true] {
        let mut world = Simulation::scripted(Plan::quiet((4, 3), 3, 4_000));
        // The syncs of the empty ring at startup must have left the estimate's window.
        world.pass(8_000);
        world.put_at(if is_move { &[0, 1, 2] } else { &[0, 1] }, 0..4_000, 0);
        let node = if is_move { 3 } else { 2 };
        if is_move {
            world.replace(0)
        } else {
            world.step_maintenance(node, SYNC)
        }
        world.maintenance(node).limiter().set_work_limit(BUSY);
        world.pass(4_000);
        let progress = world.maintenance(node).progress(world.tick(node));
        let work = if is_move { progress.moves } else { progress.sync };
        let predicted = work.records_left / work.records_per_second;
        let actual = seconds_until(&mut world, |world| world.records(node) == 4_000);
        assert!(progress.is_throttled && predicted.abs_diff(actual) <= actual / 2, "{actual} s after {progress:?}");
    }
}

#[test]
fn a_full_node_is_offered_its_hints_now_and_then_until_it_has_space() {
    let mut world = Simulation::scripted(Plan::quiet((5, 5), 2, 1));
    let owners = world.owners(0);
    let fallback = (0..5).find(|node| !owners.contains(node)).expect("two nodes are no owners");
    world.put_at(&owners[1..], [0], 0);
    world.set_full(owners[0], true);
    world.keep_hint(fallback, 0, (owners[1], owners[0]));
    let mut ends = Vec::new();
    for _ in 0..600 {
        world.pass(100);
        ends.extend(world.maintenance(fallback).status().hints.ended_at);
    }
    ends.dedup();
    assert!(world.hints(fallback) == 1 && (5..40).contains(&ends.len()), "it was offered {} times", ends.len());
    assert_eq!(world.maintenance(fallback).status().hints.failed, 1);
    world.set_full(owners[0], false);
    world.pass(10_000);
    assert_eq!((world.hints(fallback), world.differences()), (0, 0));
}

#[test]
fn an_expired_value_is_stripped_from_a_hint_while_its_owner_is_down() {
    let reaping = Reaping { after_ms: Some(3_000), ..Reaping::OFF };
    let mut world = Simulation::scripted(Plan { reaping, ..Plan::quiet((4, 4), 2, 1) });
    let owners = world.owners(0);
    let fallback = (0..4).find(|node| !owners.contains(node)).expect("one node is no owner");
    world.stop(owners[0]);
    world.put_through(owners[1], 0, 20_000, |_| ());
    world.keep_hint(fallback, 0, (owners[1], owners[0]));
    world.pass(15_000);
    assert_eq!((world.hints(fallback), world.figures().sometimes.stripped_hints), (1, 0));
    world.pass(30_000);
    assert_eq!((world.hints(fallback), world.figures().sometimes.stripped_hints), (1, 1));
}

/// Maximum number of records per page that the new node receives in [`moving`].
const PAGE: u64 = 12;

/// Three nodes with all of these keys. A fourth one replaces the first, and gets some ten records at once.
fn moving(keys: usize) -> Simulation {
    let plan = Plan::quiet((4, 3), 1, keys);
    let limits = Limits { page_bytes_max: 1_500, ..plan.limits };
    let mut world = Simulation::scripted(Plan { limits, ..plan });
    world.put_at(&[0, 1, 2], 0..keys, 0);
    world.replace(0);
    world
}

/// Lets time pass until the new node has received the given number of records.
fn copy(world: &mut Simulation, records: u64) {
    let is_there = (0..10_000).any(|_| {
        world.pass(1);
        world.figures().copied >= records
    });
    assert!(is_there, "only {} records were copied", world.figures().copied);
}

#[test]
fn a_copy_continues_where_the_process_before_stopped() {
    const KEYS: u64 = 2_000;
    let mut world = moving(KEYS as usize);
    let mut crashes = 0;
    while world.figures().copied < KEYS - 200 && crashes < 20 {
        let copied = world.figures().copied;
        copy(&mut world, copied + 150);
        world.stop(3);
        world.pass(5);
        world.start(3);
        crashes += 1;
    }
    world.pass(20_000);
    assert!(world.is_stable() && crashes >= 5, "{crashes} crashes");
    // Of each of two partitions the page that was merged and not noted yet, the one being merged and the one being fetched.
    let most = KEYS + crashes * 2 * 3 * PAGE;
    let copied = world.figures().copied;
    assert!(copied <= most, "{copied} of {KEYS} records were sent, with {crashes} crashes");
}

/// Clients wait for longer than they should all the while, as on a machine that is busy with something else.
#[test]
fn five_mebibytes_move_in_good_time_although_clients_wait() {
    const KEYS: usize = 5 << 10;
    let mut world = Simulation::scripted(Plan::quiet((4, 3), 4, KEYS));
    world.put_at(&[0, 1, 2], 0..KEYS, 1 << 10);
    world.replace(0);
    (0..4).for_each(|node| world.maintenance(node).limiter().set_work_limit(Some(WORK_PER_SECOND_MIN)));
    let seconds = (0..300).find(|_| {
        world.pass(1_000);
        world.is_stable()
    });
    let seconds = seconds.expect("the move ends");
    assert!(
        world.figures().copied == KEYS as u64 && seconds <= 15,
        "{seconds} s for {} records",
        world.figures().copied
    );
}

#[test]
fn what_moves_to_a_full_node_waits_there_and_is_not_sent_again() {
    let mut world = moving(800);
    copy(&mut world, 250);
    world.set_full(3, true);
    world.pass(1_000);
    let (copied, records) = (world.figures().copied, world.records(3));
    assert!(copied < 400 && copied <= records as u64 + 2 * 2 * 2 * PAGE, "{copied} were sent, {records} are there");
    world.pass(3_600_000);
    assert_eq!((world.figures().copied, world.records(3)), (copied, records), "an hour later");
    let (totals, transfers) = (world.maintenance(3).transfer_totals(), world.maintenance(3).transfers());
    assert!(totals.waits_for_space && totals.coming == 2 && totals.bytes_per_second == 0, "{totals:?}");
    for transfer in &transfers {
        assert!(transfer.reason.as_ref().is_some_and(|reason| reason.contains("waiting for space")), "{transfer:?}");
    }
    world.set_full(3, false);
    world.pass(20_000);
    assert!(world.is_stable() && !world.maintenance(3).transfer_totals().waits_for_space);
    assert_eq!(world.figures().copied, 800, "each record was sent once");
}

#[test]
fn a_former_owner_keeps_its_records_while_the_sole_owner_has_a_corrupt_one() {
    for is_corrupt_everywhere in [false, true] {
        let plan = Plan::quiet((3, 2), 1, 400);
        let limits = Limits { page_bytes_max: 1_500, ..plan.limits };
        let mut world = Simulation::scripted(Plan { replicas: 1, limits, ..plan });
        let (former, owner) = (world.owners(0)[0], 2);
        let keys: Vec<usize> = (0..400).filter(|key| world.partition(*key) == world.partition(0)).collect();
        let count = keys.len();
        world.put_at(&[former], keys, 0);
        world.replace(former);
        let is_copied = (0..10_000).any(|_| {
            world.pass(1);
            world.records(owner) == count
        });
        assert!(is_copied);
        world.damage(owner, 0);
        if is_corrupt_everywhere {
            world.damage(former, 0);
        }
        world.pass(20_000);
        assert_eq!((world.records(former), world.maintenance(owner).status().unreadable), (count, 1));
        let transfers = world.maintenance(former).transfers();
        let mut reasons = transfers.iter().filter_map(|transfer| transfer.reason.as_ref());
        assert!(reasons.any(|reason| reason.contains("--allow-data-loss")), "{transfers:?}");

        world.step_maintenance(owner, Input::AcceptLoss);
        world.pass(20_000);
        assert!(world.is_stable() && world.differences() == 0);
        assert_eq!((world.records(former), world.records(owner)), (0, count - usize::from(is_corrupt_everywhere)));
    }
}

/// Its copy is there, and it has to merge the last writes of the other owners.
#[test]
fn a_node_without_space_for_the_last_writes_says_so_and_blames_no_other() {
    let mut world = moving(100);
    let is_copied = (0..10_000).any(|_| {
        world.pass(1);
        world.maintenance(3).transfers().iter().any(|transfer| transfer.state == TransferState::ViewFencing)
    });
    assert!(is_copied);
    world.set_full(3, true);
    world.pause_for(3, 50);
    world.put_at(&[1, 2], 0..100, 0);
    world.pass(60_000);
    assert!(world.maintenance(3).transfer_totals().waits_for_space);
    let reasons: Vec<String> =
        world.maintenance(3).transfers().into_iter().filter_map(|transfer| transfer.reason).collect();
    assert!(reasons.iter().any(|reason| reason.contains("space")), "{reasons:?}");
    // Those that name other nodes say "owners".
    assert!(!reasons.iter().any(|reason| reason.contains("owners")), "{reasons:?}");
    world.set_full(3, false);
    world.pass(20_000);
    assert!(world.is_stable());
}

#[test]
fn operators_see_how_far_a_partition_is_and_that_nothing_is_left_when_it_has_moved() {
    let mut world = moving(800);
    let mut seen = BTreeSet::new();
    for _ in 0..3_000 {
        world.pass(1);
        let maintenance = world.maintenance(3);
        let transfers = maintenance.transfers();
        assert_eq!(transfers.len(), maintenance.unstable_partitions() as usize);
        for transfer in transfers {
            if transfer.state == TransferState::Copying && transfer.records > 0 {
                assert!(transfer.peer.is_some() && transfer.records <= transfer.records_total, "{transfer:?}");
            }
            seen.insert(transfer.state.name());
        }
    }
    for state in [TransferState::Copying, TransferState::ViewFencing, TransferState::Merging, TransferState::Retiring] {
        assert!(seen.contains(state.name()), "{seen:?}");
    }
    let totals = world.maintenance(3).transfer_totals();
    assert_eq!((totals.coming, totals.going, totals.unstable), (0, 0, 0));
    assert!(totals.bytes_in > 0 && world.is_stable());
    assert_eq!((world.records(0), world.records(3)), (0, 800), "the node that was replaced has deleted its records");
}
