//! Scripted tests for locking out a replaced node (permanently rejecting its data) while some other node is always
//! down. In these rings, only some nodes may hold a given partition's data: its *custodians*.

use dynamo::{custody::Custody, departures::Departure, layout::NodeIndex};
use sim::{
    plan::{Plan, Reaping},
    runs,
    world::Simulation,
};

const FOUNDERS: usize = 10;
const KEYS: usize = 32;
const CUSTODY: Custody = Custody { fallbacks: Some(1) };
const LOCK_OUT_AFTER_MS: u64 = 20_000;
const REPLACED: usize = FOUNDERS - 1;

fn cleared(spares: usize) -> Simulation {
    let reaping = Reaping { after_ms: Some(3_000), lock_out_after_ms: LOCK_OUT_AFTER_MS, ..Reaping::OFF };
    let quiet = Plan::quiet((FOUNDERS + spares, FOUNDERS), 4, KEYS);
    let mut world = Simulation::scripted(Plan { reaping, custody: CUSTODY, ..quiet });
    world.pass(5_000);
    world
}

#[test]
fn a_node_asks_for_missed_lock_outs_even_after_fallbacks_were_raised_or_without_settings() {
    let mut world = cleared(2);
    world.stop(REPLACED);
    for node in [REPLACED, REPLACED - 1] {
        world.replace(node);
        world.pass(3_000);
    }
    world.enforce_fallbacks("14");
    for is_new in [false, true] {
        world.stop(1);
        if is_new {
            world.clear_settings(1);
        }
        world.start(1);
        assert!(!world.trusts(1, REPLACED, 0));
        world.pass(2_000);
        assert!(world.trusts(1, REPLACED, 0));
    }
}

fn copies(world: &Simulation) -> usize {
    (0..=FOUNDERS).filter(|node| *node != REPLACED).map(|node| world.records(node)).sum()
}

/// Builds a cluster in which the replaced node has missed deletes of two keys, and is locked out for the first key.
/// Also returns a custodian of each key; the second key's custodian is down.
fn partly_locked_out() -> (Simulation, usize, usize) {
    let mut world = cleared(1);
    // Two keys of the replaced node, each with a custodian that the other lacks.
    let holds = |node: usize, key| CUSTODY.includes(world.newest(), world.partition(key), NodeIndex(node as u16));
    let only = |key, other| (1..REPLACED).find(|node| holds(*node, key) && !holds(*node, other));
    let owned: Vec<usize> = (0..KEYS).filter(|key| world.owners(*key).contains(&REPLACED)).collect();
    let first = owned[0];
    let found = owned.iter().find_map(|key| Some((*key, only(first, *key)?, only(*key, first)?)));
    let (second, of_first, of_second) = found.expect("its partitions have different custodians");

    for key in [first, second] {
        let owners = world.owners(key);
        world.put_at(&owners, [key], 0);
    }
    let owner = world.owners(first).into_iter().find(|node| *node != REPLACED).unwrap();
    world.cut_off(REPLACED, 70_000);
    // No other node ever gets this write.
    world.put_at(&[REPLACED], [first], 0);
    world.keep_hint(REPLACED, first, (REPLACED, owner));
    world.stop(REPLACED);
    for key in [first, second] {
        let others: Vec<usize> = world.owners(key).into_iter().filter(|node| *node != REPLACED).collect();
        world.delete_at(&others, key);
    }
    world.replace(REPLACED);
    world.pass(LOCK_OUT_AFTER_MS / 2);
    world.stop(of_second);
    world.pass(LOCK_OUT_AFTER_MS / 4);
    assert_eq!(copies(&world), 6, "it is not overdue");
    world.pass(2 * LOCK_OUT_AFTER_MS);
    assert_eq!((copies(&world), world.departure(0, REPLACED)), (3, Some(Departure::Replaced)));
    (world, of_first, of_second)
}

#[test]
fn a_partly_locked_out_node_that_returns_discards_what_would_be_refused() {
    let (mut world, ..) = partly_locked_out();
    assert_eq!((world.hints(REPLACED), world.records(REPLACED)), (1, 2));
    world.start(REPLACED);
    world.pass(2 * LOCK_OUT_AFTER_MS);
    assert_eq!((copies(&world), world.hints(REPLACED), world.records(REPLACED) < 2), (3, 0, true));
}

#[test]
fn a_replaced_node_is_locked_out_of_the_partitions_whose_other_custodians_respond() {
    let (mut world, of_first, of_second) = partly_locked_out();
    for _ in 0..4 {
        world.start(of_second);
        world.finish_audit();
        world.stop(of_second);
        world.pass(200);
    }
    assert_eq!(world.departure(0, REPLACED), Some(Departure::Replaced), "a custodian has missed every survey");

    world.stop(of_first);
    world.start(of_second);
    world.pass(2 * LOCK_OUT_AFTER_MS);
    assert_eq!(copies(&world), 0);
    world.start(of_first);
    world.pass(LOCK_OUT_AFTER_MS);
    assert_eq!((copies(&world), world.departure(0, REPLACED)), (0, Some(Departure::Rejected)));
}

/// Normally the leader notifies the other nodes at once as acceptors, or a status query reaches them.
#[test]
fn an_audit_alone_spreads_a_lock_out() {
    let reaping = Reaping { after_ms: Some(3_000), ..Reaping::OFF };
    let run = runs::run_script(Plan { reaping, ..Plan::quiet((4, 3), 1, 1) }, false, |world| {
        world.begin_script();
        world.set_reap_after(None);
        world.stop(2);
        world.replace(2);
        world.pass(15_000);
        assert!(world.lock_out(0, 2));
        world.set_reap_after(Some(3_000));
        world.run_for(9_000);
    });
    assert!(run.violation.is_none(), "{:?}", run.violation);
}
