//! Lock-outs in a ring with custodians, while another node is always down.

use dynamo::{custody::Custody, departures::Departure, layout::NodeIndex};
use sim::{
    plan::{Plan, Reaping},
    world::Simulation,
};

const FOUNDERS: usize = 10;
const KEYS: usize = 32;
const CUSTODY: Custody = Custody { fallbacks: Some(1) };
const LOCK_OUT_AFTER_MS: u64 = 20_000;
const REPLACED: usize = FOUNDERS - 1;

#[test]
fn a_replaced_node_is_locked_out_of_the_partitions_whose_other_custodians_respond() {
    let reaping = Reaping { after_ms: Some(3_000), lock_out_after_ms: LOCK_OUT_AFTER_MS, ..Reaping::OFF };
    let quiet = Plan::quiet((FOUNDERS + 1, FOUNDERS), 4, KEYS);
    let mut world = Simulation::scripted(Plan { reaping, custody: CUSTODY, ..quiet });
    world.pass(5_000);
    // Two keys of the replaced node, each with a custodian that the other lacks.
    let holds = |node: usize, key| CUSTODY.includes(world.newest(), world.partition(key), NodeIndex(node as u16));
    let only = |key, other| (1..REPLACED).find(|node| holds(*node, key) && !holds(*node, other));
    let owned: Vec<usize> = (0..KEYS).filter(|key| world.owners(*key).contains(&REPLACED)).collect();
    let first = owned[0];
    let found = owned.iter().find_map(|key| Some((*key, only(first, *key)?, only(*key, first)?)));
    let (second, of_first, of_second) = found.expect("its partitions have different custodians");
    let copies = |world: &Simulation| {
        (0..=FOUNDERS).filter(|node| *node != REPLACED).map(|node| world.records(node)).sum::<usize>()
    };

    for key in [first, second] {
        let owners = world.owners(key);
        world.put_at(&owners, [key], 0);
    }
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

    world.start(REPLACED);
    world.pass(LOCK_OUT_AFTER_MS);
    assert_eq!((copies(&world), world.records(REPLACED) > 0), (3, true), "its old value is refused");

    world.stop(of_first);
    world.start(of_second);
    world.pass(2 * LOCK_OUT_AFTER_MS);
    assert_eq!(copies(&world), 0);
    world.start(of_first);
    world.pass(LOCK_OUT_AFTER_MS);
    assert_eq!((copies(&world), world.departure(0, REPLACED)), (0, Some(Departure::Rejected)));
}
