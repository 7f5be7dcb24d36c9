//! Property tests for routing, over random layouts and sets of unreachable nodes: an operation's nodes are distinct,
//! and all coordinators choose the same fallbacks.

use std::collections::BTreeSet;

use proptest::{collection::vec, prelude::any, prop_assert, prop_assert_eq, proptest, sample::Index};

use super::{
    super::{
        consistency::{RequiredReplies, ResolvedConsistency},
        route::Route,
        state::Shared,
    },
    *,
};
use crate::{ident::StoreKey, quorum::OPERATION_REPLICAS_MAX};

const BITS: u8 = 5;

const ONE: RequiredReplies = RequiredReplies::Number(1);

/// The route under the view of the newest layout.
fn route_of(shared: &Shared, store_key: &StoreKey, consistency: &ResolvedConsistency) -> Route {
    let CoordinatorConfig { ring, me, .. } = &shared.config;
    let view = ring.newest().view(ring.newest().partition(&store_key.id()));
    Route::new(ring, *me, store_key, view, consistency.owners).unwrap()
}

/// A layout whose slots are drawn from these numbers, without the same owner twice in a partition.
fn any_layout(nodes: u16, replicas: u8, draws: &[Index]) -> Layout {
    let mut draws = draws.iter().cycle();
    let mut slots = Vec::new();
    for _ in 0..1 << BITS {
        let mut owners: Vec<u16> = Vec::new();
        for _ in 0..replicas {
            let left: Vec<u16> = (0..nodes).filter(|node| !owners.contains(node)).collect();
            owners.push(
                left.get(draws.next().map_or(0, |draw| draw.index(left.len().max(1)))).copied().unwrap_or(u16::MAX),
            );
        }
        slots.extend(owners);
    }
    let mut layout = Layout { partition_bits: BITS, slots, ..layout(nodes, replicas) };
    for (at, member) in layout.members.iter_mut().enumerate() {
        member.zone = format!("z{}", at % 3);
    }
    layout
}

fn shared_of(layout: &Layout, me: u16, away: &BTreeSet<u16>) -> Shared {
    let mut shared = Shared::new(CoordinatorConfig::new(Some(NodeIndex(me)), ring_of(layout.clone()), TOKEN_KEY));
    away.iter().filter(|&&node| node != me).for_each(|&node| shared.set_reachable(NodeIndex(node), false));
    shared
}

fn recruits(route: &mut Route, shared: &mut Shared) -> Vec<NodeIndex> {
    core::iter::from_fn(|| shared.add_fallback(route).map(|replica| route.node(replica))).collect()
}

proptest! {
    #[test]
    fn nobody_stands_twice_no_owner_stands_in_and_everyone_finds_the_same(
        (nodes, replicas, in_use) in (1..14_u16, 1..6_u8, 1..6_usize),
        draws in vec(any::<Index>(), 1..200),
        away in vec(0..14_u16, 0..8),
        key in any::<u16>(),
    ) {
        let layout = any_layout(nodes, replicas, &draws);
        let away: BTreeSet<u16> = away.into_iter().filter(|&node| node < nodes).collect();
        let store_key = StoreKey::of(b"carts", &key.to_le_bytes());
        let owners: Vec<NodeIndex> = layout.owners(layout.partition(&store_key.id())).collect();
        let in_use = in_use.min(owners.len());
        let consistency = ResolvedConsistency { owners: in_use, read: ONE, write: ONE, is_sloppy: true, is_strong: false, is_atomic: false, rule: Default::default() };
        let found_by = |me: u16| {
            let mut shared = shared_of(&layout, me, &away);
            let mut route = route_of(&shared, &store_key, &consistency);
            (recruits(&mut route, &mut shared), route)
        };
        let mut orders = BTreeSet::new();
        for me in (0..nodes).filter(|me| !away.contains(me)) {
            let (named, route) = found_by(me);
            let all: BTreeSet<NodeIndex> = route.nodes(route.replicas()).into_iter().collect();
            prop_assert_eq!(all.len(), usize::from(route.replicas().len()), "no node is in the route twice");
            prop_assert_eq!(route.nodes(route.owners()).into_iter().collect::<BTreeSet<_>>(), owners[..in_use].iter().copied().collect());
            prop_assert!(named.iter().all(|node| !owners.contains(node) && !away.contains(&node.0)));
            let has_a_share = |node: &u16| layout.slots.contains(node) && !owners.contains(&NodeIndex(*node));
            let able = (0..nodes).filter(|node| !away.contains(node) && has_a_share(node)).count();
            prop_assert_eq!(named.len(), able.min(OPERATION_REPLICAS_MAX - in_use), "every possible fallback is found");
            orders.insert(named);
        }
        prop_assert!(orders.len() <= 1, "{orders:?}");
    }

    #[test]
    fn a_fallback_that_coordinates_comes_first_and_once(
        draws in vec(any::<Index>(), 1..200),
        me in 0..9_u16,
        key in any::<u16>(),
    ) {
        let layout = any_layout(9, 3, &draws);
        let store_key = StoreKey::of(b"carts", &key.to_le_bytes());
        let owners: Vec<NodeIndex> = layout.owners(layout.partition(&store_key.id())).collect();
        let consistency = ResolvedConsistency { owners: 3, read: RequiredReplies::Majority, write: RequiredReplies::Majority, is_sloppy: true, is_strong: false, is_atomic: false, rule: Default::default() };
        if !owners.contains(&NodeIndex(me)) {
            let mut shared = shared_of(&layout, me, &owners.iter().map(|owner| owner.0).collect());
            let mut route = route_of(&shared, &store_key, &consistency);
            recruits(&mut route, &mut shared);
            let mut route = route.with_fallback_coordinator(NodeIndex(me));
            prop_assert_eq!(route.nodes(route.replicas()), [&[NodeIndex(me)], &owners[..]].concat());
            prop_assert_eq!(route.nodes(route.owners()), owners);
            prop_assert!(route.is_local() && route.is_fallback());
            let quorums = route.write_quorums(&consistency).unwrap();
            prop_assert_eq!(quorums.fallbacks(), route.fallbacks());
            prop_assert!(!recruits(&mut route, &mut shared).contains(&NodeIndex(me)));
            route.remove_fallbacks();
            prop_assert_eq!(route.replicas().len(), 4);
        }
    }
}
