//! Tests the order of owners: partitions with the same owners share the first, unless the nodes are far apart.

use dynamo::{
    layout::Layout,
    planner::{FirstOwners, plan_change},
    rebalance_progress::RebalanceProgress::Complete,
    staging::Change,
    upgrade::ClusterVersion,
};

use super::changes::{first_of, member, owners, staged};

/// For how many partitions each node is first, or first on duty.
fn shares(layout: &Layout, is_duty: bool) -> Vec<u32> {
    let mut shares = vec![0; layout.members.len()];
    for partition in 0..layout.partitions() {
        let first = if is_duty {
            layout.owners_on_duty(partition, ClusterVersion::NEWEST).next()
        } else {
            layout.owners(partition).next()
        };
        shares[usize::from(first.unwrap().0)] += 1;
    }
    shares
}

fn is_even(shares: &[u32], tolerance: f64) -> bool {
    let mean = f64::from(shares.iter().sum::<u32>()) / shares.len() as f64;
    shares.iter().all(|share| f64::from(*share) <= mean * tolerance)
}

#[test]
fn a_new_order_moves_nothing_and_is_final() {
    for nodes in [3, 4, 5, 9, 40] {
        let old = first_of(nodes);
        let new = old.reordered(FirstOwners::Shared, &Complete).unwrap();
        assert_eq!((new.check_after(&old), owners(&new)), (Ok(()), owners(&old)));
        assert!((0..new.partitions()).all(|partition| new.spans.of(partition) == old.spans.of(partition)));
        assert!(new.only_reorders(&old) && !new.only_reorders(&new));
        assert!(new.shares_first_owners() && new.reordered(FirstOwners::Shared, &Complete).is_none());
        assert!(nodes == 3 || is_even(&shares(&new, false), 1.4), "{:?}", shares(&new, false));
    }
}

#[test]
fn three_nodes_have_one_coordinator_but_share_the_background_work() {
    let shared = first_of(3).reordered(FirstOwners::Shared, &Complete).unwrap();
    assert_eq!(shares(&shared, false).iter().filter(|share| **share > 0).count(), 1);
    assert!(is_even(&shares(&shared, true), 1.3), "{:?}", shares(&shared, true));

    let spread = shared.reordered(FirstOwners::Spread, &Complete).unwrap();
    assert!(is_even(&shares(&spread, false), 1.1) && spread.reordered(FirstOwners::Spread, &Complete).is_none());
}

#[test]
fn a_growing_ring_keeps_its_kind_of_order() {
    for is_shared in [true, false] {
        let mut layout = first_of(3);
        if is_shared {
            layout.share_first_owners();
        }
        for number in 3..12 {
            let next = plan_change(&layout, &staged([Change::Join(member(number, 0, 1))]), &Complete).unwrap().layout;
            assert_eq!((next.check_after(&layout), next.shares_first_owners()), (Ok(()), is_shared));
            assert!(is_even(&shares(&next, false), 1.5), "{:?}", shares(&next, false));
            layout = next;
        }
    }
}
