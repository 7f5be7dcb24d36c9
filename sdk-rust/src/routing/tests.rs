//! Tests for the choice of a coordinator: each routing rule separately, and a comparison with a simple reference model.

use dynamo::{
    custody::Custody,
    ident::Id,
    layout::{Layout, MemberState, NodeIndex},
};
use proptest::prelude::*;

use super::{Health, Kind, LOAD_BUSY, Route, coordinator, random_node};
use crate::random::Random;

const HEALTHY: Health = Health { usable: true, near: false, in_flight: 0, latency_micros: 100.0, load: 0 };
const BUSY: Health = Health { load: LOAD_BUSY, ..HEALTHY };
const DOWN: Health = Health { usable: false, ..HEALTHY };

/// Returns a layout of five nodes, in which partition p is owned by the nodes p, p + 1 and p + 2, modulo 5.
fn layout() -> Layout {
    Layout::round_robin(5, 4, 3)
}

/// An identifier in partition 1, whose owners are the nodes 1, 2 and 3.
fn id() -> Id {
    let mut bytes = [0; 16];
    bytes[0] = 0x10;
    Id(bytes)
}

fn choose(health: &[Health], kind: Kind, tried: &[u16], seed: u64) -> Option<u16> {
    let tried: Vec<NodeIndex> = tried.iter().copied().map(NodeIndex).collect();
    let route = Route { id: &id(), kind, owners_used: 0, fallbacks: false, tried: &tried };
    coordinator(&layout(), health, route, &mut Random::new(seed)).map(|node| node.0)
}

/// Counts how often each node is chosen in a thousand reads.
fn shares(health: &[Health]) -> [usize; 5] {
    let mut shares = [0; 5];
    let mut random = Random::new(7);
    for _ in 0..1000 {
        let route = Route { id: &id(), kind: Kind::Read, owners_used: 0, fallbacks: false, tried: &[] };
        let node = coordinator(&layout(), health, route, &mut random).unwrap();
        shares[usize::from(node.0)] += 1;
    }
    shares
}

#[test]
fn reads_go_to_the_first_owner_unless_it_is_busy_or_slow() {
    assert_eq!(shares(&[HEALTHY; 5])[1], 1000);
    for (first, share) in [
        (Health { in_flight: 60, latency_micros: 900.0, ..HEALTHY }, 1000),
        (Health { latency_micros: 900.0, ..HEALTHY }, 0),
        (Health { in_flight: 300, ..HEALTHY }, 0),
        (Health { load: 250, ..HEALTHY }, 0),
    ] {
        assert_eq!(shares(&[HEALTHY, first, HEALTHY, HEALTHY, HEALTHY])[1], share, "{first:?}");
    }
}

#[test]
fn busy_owners_share_the_reads() {
    let shares = shares(&[BUSY; 5]);
    assert_eq!((shares[0], shares[4]), (0, 0));
    assert!(shares[1..4].iter().all(|share| (250..420).contains(share)), "{shares:?}");
}

#[test]
fn a_random_node_is_any_that_can_be_used() {
    let mut health = [HEALTHY; 5];
    health[1] = DOWN;
    let mut shares = [0; 5];
    let mut random = Random::new(7);
    for _ in 0..1000 {
        let route = Route { id: &id(), kind: Kind::Write, owners_used: 0, fallbacks: false, tried: &[NodeIndex(4)] };
        shares[usize::from(random_node(&layout(), &health, route, &mut random).unwrap().0)] += 1;
    }
    assert_eq!((shares[1], shares[4]), (0, 0));
    assert!([0, 2, 3].iter().all(|node| shares[*node] > 150), "{shares:?}");
    let route = Route { id: &id(), kind: Kind::Write, owners_used: 0, fallbacks: false, tried: &[] };
    assert_eq!(random_node(&layout(), &[DOWN; 5], route, &mut random), Some(NodeIndex(1)));
}

#[test]
fn reads_leave_the_worst_of_three_alone() {
    for worse in
        [Health { latency_micros: 500.0, ..BUSY }, Health { in_flight: 40, ..BUSY }, Health { load: 250, ..BUSY }]
    {
        let mut health = [BUSY; 5];
        health[2] = worse;
        let shares = shares(&health);
        assert_eq!(shares[2], 0, "{worse:?}: {shares:?}");
    }
}

#[test]
fn two_owners_share_by_cost() {
    let mut health = [BUSY; 5];
    health[3] = DOWN;
    health[1].latency_micros = 101.0;
    assert_eq!(shares(&health)[2], 1000);
}

#[test]
fn nobody_asks_a_member_that_has_left_and_one_that_leaves_only_as_the_last() {
    let mut layout = layout();
    (layout.members[0].state, layout.members[4].state) = (MemberState::Gone, MemberState::Leaving);
    let choose = |layout: &Layout, health: &[Health], tried: &[NodeIndex], seed| {
        let route = Route { id: &id(), kind: Kind::Write, owners_used: 0, fallbacks: false, tried };
        coordinator(layout, health, route, &mut Random::new(seed)).map(|node| node.0)
    };
    let owners_down = [HEALTHY, DOWN, DOWN, DOWN, HEALTHY];
    assert!((0..50).all(|seed| choose(&layout, &owners_down, &[], seed) == Some(4)));
    layout.members[0].state = MemberState::Active;
    assert!((0..50).all(|seed| choose(&layout, &owners_down, &[], seed) == Some(0)));
    for state in [MemberState::Gone, MemberState::Lost] {
        layout.members[0].state = state;
        let tried = [1, 2, 3, 4].map(NodeIndex);
        assert_eq!(choose(&layout, &owners_down, &tried, 1), None);
    }
}

#[test]
fn where_fallbacks_may_coordinate_all_clients_choose_the_same_one() {
    let layout = layout();
    let partition = layout.partition(&id());
    let owners: Vec<_> = layout.owners(partition).map(|owner| owner.0).collect();
    let mut health = [HEALTHY; 5];
    owners.iter().for_each(|owner| health[usize::from(*owner)] = DOWN);
    let is_alive = |node: NodeIndex| !owners.contains(&node.0);
    let first = layout.fallbacks(partition, is_alive).next().unwrap();
    for seed in 0..20 {
        for kind in [Kind::Read, Kind::Write] {
            let route = Route { id: &id(), kind, owners_used: 0, fallbacks: true, tried: &[] };
            assert_eq!(coordinator(&layout, &health, route, &mut Random::new(seed)), Some(first));
        }
    }
    // A fallback that has failed is not tried again, and an owner that is back is preferred.
    let route = Route { id: &id(), kind: Kind::Write, owners_used: 0, fallbacks: true, tried: &[first] };
    assert_ne!(coordinator(&layout, &health, route, &mut Random::new(1)), Some(first));
    health[usize::from(owners[2])] = HEALTHY;
    let route = Route { tried: &[], ..route };
    assert_eq!(coordinator(&layout, &health, route, &mut Random::new(1)).unwrap().0, owners[2]);
}

#[test]
fn a_custodian_is_preferred_to_another_node_of_the_owners_zone() {
    let mut layout = Layout::round_robin(60, 8, 3);
    let custodians = Custody::DEFAULT.custodians(&layout, layout.partition(&id())).unwrap();
    let (last, tried) = custodians.split_last().unwrap();
    layout.members.iter_mut().for_each(|member| member.zone = "a".into());
    layout.members[usize::from(last.0)].zone = "b".into();
    let route = Route { id: &id(), kind: Kind::Write, owners_used: 0, fallbacks: true, tried };
    assert_eq!(coordinator(&layout, &[HEALTHY; 60], route, &mut Random::new(1)), Some(*last));
}

#[test]
fn only_the_owners_that_the_operation_uses_coordinate_it() {
    let mut health = [HEALTHY; 5];
    let mut random = Random::new(3);
    for _ in 0..100 {
        let route = Route { id: &id(), kind: Kind::Read, owners_used: 2, fallbacks: false, tried: &[] };
        let node = coordinator(&layout(), &health, route, &mut random).unwrap().0;
        assert!(node == 1 || node == 2);
    }
    health[1] = DOWN;
    let route = Route { id: &id(), kind: Kind::Write, owners_used: 1, fallbacks: false, tried: &[] };
    let node = coordinator(&layout(), &health, route, &mut random).unwrap();
    assert_ne!(node.0, 1, "a healthy node forwards to the only owner that counts");
}

proptest! {
    #[test]
    fn the_choice_is_never_worse_than_the_rules_allow(
        usable in proptest::array::uniform5(any::<bool>()),
        near in proptest::array::uniform5(any::<bool>()),
        in_flight in proptest::array::uniform5(0u32..50),
        tried in proptest::collection::vec(0u16..5, 0..5),
        write in any::<bool>(),
        seed in any::<u64>(),
    ) {
        let health: Vec<Health> = (0..5).map(|at| Health { usable: usable[at], near: near[at], in_flight: in_flight[at], ..HEALTHY }).collect();
        let kind = if write { Kind::Write } else { Kind::Read };
        let free = |node: &u16| !tried.contains(node);
        let good = |node: &u16| free(node) && usable[usize::from(*node)];
        let Some(chosen) = choose(&health, kind, &tried, seed) else {
            prop_assert!(!(0..5).any(|node| free(&node)));
            return Ok(());
        };
        prop_assert!(free(&chosen));
        let owners = [1, 2, 3];
        if owners.iter().any(good) {
            prop_assert!(owners.contains(&chosen) && good(&chosen));
            if kind == Kind::Write {
                prop_assert_eq!(Some(&chosen), owners.iter().find(|node| good(node)));
            }
            if kind == Kind::Read && owners.iter().any(|node| good(node) && near[usize::from(*node)]) {
                prop_assert!(near[usize::from(chosen)]);
            }
        } else if (0..5).any(|node| good(&node)) {
            prop_assert!(good(&chosen));
        } else if owners.iter().any(free) {
            prop_assert_eq!(Some(&chosen), owners.iter().find(|node| free(node)));
        }
    }
}
