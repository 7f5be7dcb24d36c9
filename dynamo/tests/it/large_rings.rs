//! Tests for the connection topology of large rings, and for the limits on one ring's size and number of changes.

use std::{collections::BTreeSet, sync::Arc};

use dynamo::{
    custody::Custody,
    layout::{BucketProperties, ConflictRule, Layout, Member, MemberState, NodeIndex, View},
    planner::{
        Desired, PlanError,
        limits::{self, ACTIVE_NODES_MAX, BUCKET_EPOCH_MAX, LAYOUT_BYTES_MAX, Limit, STRONG_EPOCH_MAX},
        plan, plan_change,
    },
    rebalance_progress::RebalanceProgress,
    ring::{Ring, topology},
    staging::{Change, StagedChanges},
    version::register::Ballot,
};

fn layout(old: Option<&Layout>, nodes: u16) -> Layout {
    let member = |number| Member { zone: format!("z{}", number % 3), ..Member::numbered(number) };
    plan(old, &Desired::of((0..nodes).map(member).collect())).unwrap().layout
}

#[test]
fn a_ring_is_large_from_seventeen_present_nodes() {
    let mut ring = layout(None, 17);
    assert!(topology::is_large(&ring));
    ring.members[3].state = MemberState::Gone;
    assert!(!topology::is_large(&ring));
    assert_eq!(
        [16, 17, 100, 101].map(|nodes| topology::ping_interval(nodes).as_millis()),
        [5_000, 5_100, 30_000, 30_000]
    );
    assert_eq!([3, 512, 513].map(topology::fan_out), [64, 64, 65]);
}

#[test]
fn custodians_span_the_zones_and_few_change_when_a_node_joins() {
    let before = layout(None, 60);
    let after = layout(Some(&before), 61);
    let (mut shares, mut changed) = ([0; 60], 0);
    for partition in 0..before.partitions() {
        let [old, new] = [&before, &after].map(|layout| Custody::DEFAULT.custodians(layout, partition).unwrap());
        assert!((0..3).all(|zone| old.iter().filter(|node| node.0 % 3 == zone).count() >= 2), "{old:?}");
        old.iter().for_each(|node| shares[usize::from(node.0)] += 1);
        changed += new.iter().filter(|node| !old.contains(node)).count() as u32;
    }
    assert!(changed < before.partitions() / 2, "{changed} of 17 times {}", before.partitions());
    assert!(shares.iter().all(|share| (13..=21).contains(&(share * 60 / before.partitions()))), "{shares:?}");
}

#[test]
fn partners_are_mutual_and_include_former_owners_across_a_split() {
    let before = Arc::new(layout(None, 39));
    let mut ring = Ring::new(Arc::clone(&before));
    let in_own_zone =
        |ring: &Ring, me: u16| topology::partners(ring, NodeIndex(me)).iter().any(|other| other.0 % 3 == me % 3);
    assert!(!in_own_zone(&ring, 36));
    assert!(in_own_zone(&ring, before.electors[0].0), "acceptors are partners");
    ring.push(Arc::new(layout(Some(&before), 40))).unwrap();
    assert!(ring.newest().partition_bits > before.partition_bits && in_own_zone(&ring, 39));
    let all: Vec<BTreeSet<_>> = (0..40).map(|me| topology::partners(&ring, NodeIndex(me))).collect();
    for (me, partners) in (0..).map(NodeIndex).zip(&all) {
        assert!(partners.iter().all(|other| *other != me && all[usize::from(other.0)].contains(&me)));
    }
}

#[test]
fn a_ring_with_strong_buckets_stops_changing_before_its_ballots_stop_growing() {
    let least = |hi| Ballot::least(&View { prefix: 0, bits: 0, lo: hi, hi }, 0);
    assert!(least(STRONG_EPOCH_MAX - 1) < least(STRONG_EPOCH_MAX));
    let strong = BucketProperties { conflict_rule: ConflictRule::Strong, ..BucketProperties::default() };
    let plain = layout(None, 4);
    let with_strong = Layout { buckets: [("locks".to_owned(), strong.clone())].into(), ..plain.clone() };
    let refusal = |old: &Layout, epoch: u64, change: &Change| {
        let mut staged = StagedChanges::default();
        staged.stage(change.clone(), staged.next_timestamp(1, old.members[0].id)).unwrap();
        plan_change(
            &Layout { epoch: epoch - 1, parent_hash: [1; 16], ..old.clone() },
            &staged,
            &RebalanceProgress::Complete,
        )
        .err()
    };
    let bucket = Change::Bucket { name: "more".to_owned(), properties: strong };
    let leave = Change::Leave(plain.members[3].id);
    for (last, change, limit) in
        [(BUCKET_EPOCH_MAX, &bucket, Limit::BucketEpochs), (STRONG_EPOCH_MAX, &leave, Limit::Epochs)]
    {
        assert_eq!(refusal(&with_strong, last, change), None);
        assert_eq!(refusal(&with_strong, last + 1, change), Some(PlanError::Limit(limit)));
    }
    assert_eq!(refusal(&plain, STRONG_EPOCH_MAX + 1, &leave), None);
    let left = |old: &Layout| {
        [59_999, 60_001, 125_000].map(|epoch| limits::bucket_epochs_left(&Layout { epoch, ..old.clone() }))
    };
    assert_eq!([left(&with_strong), left(&plain)], [[None, Some(59_999), Some(0)], [None; 3]]);
}

#[test]
fn a_ring_may_not_grow_beyond_what_can_be_proposed() {
    let small = layout(None, 3);
    let of = |nodes: usize| Layout { members: (0..nodes as u16).map(Member::numbered).collect(), ..small.clone() };
    let beyond = of(ACTIVE_NODES_MAX + 1);
    assert_eq!(limits::check(&small, &of(ACTIVE_NODES_MAX)), Ok(()));
    assert_eq!(limits::check(&small, &beyond), Err(Limit::Nodes));
    assert_eq!(limits::check(&beyond, &beyond), Ok(()));
    let mut long = small.clone();
    long.slots.extend(vec![0; (LAYOUT_BYTES_MAX - small.encode().len()) / 2]);
    assert_eq!(limits::check(&small, &long), Ok(()));
    long.slots.push(0);
    assert_eq!(limits::check(&small, &long), Err(Limit::LayoutBytes));
}
