//! Scripted simulator tests for ring changes, departing nodes and lock-outs (permanently rejecting a replaced node's
//! data), through the real control plane.

use dynamo::{
    autopilot::Policy, departures::Departure, ident::NodeId, layout::MemberState, operation, reap::Scope,
    staging::Change,
};
use sim::{
    plan::{Plan, Reaping},
    world::{Outcome, Simulation},
};

const REAP_AFTER_MS: u64 = 3_000;
const LOCK_OUT_AFTER_MS: u64 = 20_000;

fn id(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

fn state(world: &Simulation, node: usize) -> MemberState {
    world.newest().members.iter().find(|member| member.id == id(node)).map_or(MemberState::Gone, |member| member.state)
}

/// Node 2 is down with a value that the other two have deleted.
fn missed_delete() -> Simulation {
    let reaping = Reaping { after_ms: Some(REAP_AFTER_MS), lock_out_after_ms: LOCK_OUT_AFTER_MS, ..Reaping::OFF };
    let mut world = Simulation::scripted(Plan { reaping, ..Plan::quiet((4, 3), 1, 1) });
    world.put_at(&[0, 1, 2], [0], 0);
    world.stop(2);
    world.delete_at(&[0, 1], 0);
    world
}

fn assert_stays_reaped(world: &mut Simulation) {
    assert_eq!([0, 1, 2, 3].map(|node| world.records(node)), [0, 0, 1, 0]);
    world.start(2);
    world.pass(20_000);
    assert_eq!([0, 1, 3].map(|node| world.records(node)), [0; 3]);
}

#[test]
fn a_replaced_node_blocks_reaping_until_it_is_locked_out() {
    let mut world = missed_delete();
    world.replace(2);
    world.pass(LOCK_OUT_AFTER_MS);
    assert_eq!((world.departure(1, 2), world.records(0)), (Some(Departure::Replaced), 1));
    world.pass(15_000);
    assert_eq!([0, 1, 3].map(|node| world.departure(node, 2)), [Some(Departure::Rejected); 3]);
    // Restart the nodes to clear their audit fences (which also reject old writes), so that only the lock-out applies.
    for node in [0, 1, 3] {
        world.stop(node);
        world.start(node);
    }
    assert_stays_reaped(&mut world);
    assert!(world.figures().sometimes.refused_senders > 0);
}

/// Five nodes and as many spares, with a deleted key.
fn five_nodes() -> Simulation {
    let reaping = Reaping { after_ms: Some(60_000), lock_out_after_ms: LOCK_OUT_AFTER_MS, ..Reaping::OFF };
    let mut world = Simulation::scripted(Plan { reaping, ..Plan::quiet((10, 5), 2, 1) });
    let owners = world.owners(0);
    world.put_at(&owners, [0], 0);
    world.delete_at(&owners, 0);
    world
}

#[test]
fn all_nodes_can_be_replaced_in_turn_between_two_audits() {
    let mut world = five_nodes();
    for node in 0..5 {
        world.stop(node);
        world.replace(node);
        world.pass(5_000);
    }
    world.pass(4 * LOCK_OUT_AFTER_MS);
    assert!((0..5).all(|node| world.departure(9, node) != Some(Departure::Replaced)));
    assert_eq!((5..10).map(|node| world.records(node)).sum::<usize>(), 0);
}

#[test]
fn nodes_that_failed_together_are_not_locked_out_although_they_were_replaced_in_turn() {
    let mut world = five_nodes();
    [3, 4].into_iter().for_each(|node| world.stop(node));
    for node in [3, 4] {
        world.replace(node);
        world.pass(5_000);
    }
    world.pass(4 * LOCK_OUT_AFTER_MS);
    assert_eq!([3, 4].map(|node| world.departure(0, node)), [Some(Departure::Replaced); 2]);
    assert_eq!(world.figures().sometimes.locked_out, 0);
}

#[test]
fn answering_an_operators_audit_restarts_the_time_until_a_lock_out() {
    let mut world = missed_delete();
    world.replace(2);
    world.pass(15_000);
    world.set_reap_after(None);
    world.pass(LOCK_OUT_AFTER_MS);
    // With a full disk, it can't finish its handoff.
    world.set_full(2, true);
    world.start(2);
    world.pass(3_000);
    let audits = world.figures().sometimes.audits;
    world.request_audit_at(0, Scope::All, true);
    world.pass(1_000);
    assert_eq!(world.figures().sometimes.audits, audits + 1);
    world.stop(2);
    world.set_reap_after(Some(REAP_AFTER_MS));
    world.pass(LOCK_OUT_AFTER_MS);
    assert_eq!(world.departure(0, 2), Some(Departure::Replaced));
    world.pass(15_000);
    assert_eq!(world.departure(0, 2), Some(Departure::Rejected));
}

#[test]
fn missing_an_operators_audit_does_not_start_the_time_until_a_lock_out() {
    let mut world = missed_delete();
    world.set_reap_after(None);
    world.pass(10_000);
    world.replace(2);
    world.pass(15_000);
    let blocked = world.figures().sometimes.audits_blocked;
    world.request_audit_at(0, Scope::All, true);
    world.pass(2 * LOCK_OUT_AFTER_MS);
    assert_eq!(world.figures().sometimes.audits_blocked, blocked + 1);
    world.set_reap_after(Some(REAP_AFTER_MS));
    world.pass(LOCK_OUT_AFTER_MS);
    assert_eq!(world.departure(0, 2), Some(Departure::Replaced));
    world.pass(15_000);
    assert_eq!(world.departure(0, 2), Some(Departure::Rejected));
}

#[test]
fn a_node_is_not_locked_out_while_its_rejoin_is_staged() {
    let mut world = missed_delete();
    let rejoin = Change::Join(world.newest().members[2].clone());
    world.replace(2);
    world.pass(1_000);
    for (change, departure) in [(rejoin, Departure::Replaced), (Change::Leave(id(2)), Departure::Rejected)] {
        // Node 0, which leads the audits, has to ask for it.
        world.stage_at(1, change);
        world.pass(2 * LOCK_OUT_AFTER_MS);
        assert_eq!(world.departure(0, 2), Some(departure));
        assert_eq!(world.lock_out(1, 2), departure == Departure::Rejected, "the same holds for an operator");
    }
}

/// Node 2 was replaced, and node 1 has committed its rejoin up to a point.
fn rejoin_until(holds: impl Fn(&Simulation) -> bool) -> Simulation {
    let mut world = missed_delete();
    let rejoin = Change::Join(world.newest().members[2].clone());
    world.replace(2);
    world.pass(10_000);
    world.change_ring_until(1, rejoin, holds);
    world
}

fn unstage_and_lock_out(world: &mut Simulation) {
    for node in [0, 3] {
        world.stage_at(node, Change::Leave(id(2)));
        assert!(world.lock_out(node, 2));
    }
}

#[test]
fn no_audit_relies_on_a_lock_out_while_a_rejoin_is_in_doubt() {
    let mut world = rejoin_until(|world| (0..4).filter(|node| world.has_accepted(*node)).count() >= 2);
    world.stop(1);
    world.start(1);
    unstage_and_lock_out(&mut world);
    world.pass(30_000);
    assert_eq!((world.records(0), state(&world, 2)), (1, MemberState::Active));
}

#[test]
fn a_node_is_not_locked_out_while_its_rejoin_is_in_doubt() {
    let mut world = rejoin_until(|world| (0..4).filter(|node| world.has_accepted(*node)).count() >= 2);
    world.stop(1);
    world.start(1);
    for node in [0, 3] {
        world.stage_at(node, Change::Leave(id(2)));
        assert!(!world.request_lock_out(node, 2));
    }
    world.pass(30_000);
    assert_eq!(state(&world, 2), MemberState::Active);
    assert_eq!([0, 1, 3].map(|node| world.departure(node, 2)), [None; 3]);
}

#[test]
fn a_rejoin_fails_although_the_only_node_with_the_lock_out_is_down() {
    for locks_out in [false, true] {
        let mut world = Simulation::scripted(Plan { accepts_loss: true, ..Plan::quiet((4, 3), 1, 1) });
        let rejoin = [Change::Join(world.newest().members[2].clone())];
        world.stop(2);
        world.replace(2);
        world.pass(15_000);
        assert!(!locks_out || world.request_lock_out(1, 2));
        world.stop(1);
        assert!(![0, 3].map(|node| world.departure(node, 2)).contains(&Some(Departure::Rejected)));
        world.change_ring(0, &rejoin);
        assert_eq!(state(&world, 2), if locks_out { MemberState::Leaving } else { MemberState::Active });
    }
}

#[test]
fn a_bar_that_lost_to_a_rejoin_does_not_prevent_the_next_one() {
    let mut world = Simulation::scripted(Plan::quiet((5, 4), 4, 1));
    let rejoin = [Change::Join(world.newest().members[3].clone())];
    for _ in 0..2 {
        assert_eq!(world.change_ring(0, &[Change::Leave(id(3))]), Outcome::Committed);
        world.pass(15_000);
        let leaving = world.newest().clone();
        assert_eq!(world.change_ring(0, &rejoin), Outcome::Committed);
        world.bar_at(0, &leaving, 3);
        world.pass(15_000);
    }
}

#[test]
fn a_node_that_learns_of_its_rejoin_and_its_next_leave_at_once_departs_again() {
    let mut world = Simulation::scripted(Plan::quiet((5, 4), 4, 1));
    let (rejoin, leave) = ([Change::Join(world.newest().members[3].clone())], [Change::Leave(id(3))]);
    assert_eq!(world.change_ring(0, &leave), Outcome::Committed);
    world.pass(15_000);
    assert_eq!(world.departure(0, 3), Some(Departure::Left));
    world.pause_for(3, 60_000);
    for change in [rejoin, leave] {
        assert_eq!(world.change_ring(0, &change), Outcome::Committed);
    }
    assert_eq!((world.departure(0, 3), world.epoch(3) + 2), (None, world.epoch(0)));
    world.deliver_layouts(3);
    world.pass(90_000);
    assert_eq!(world.departure(0, 3), Some(Departure::Left));
}

#[test]
fn a_stalled_rejoin_fails_after_a_lock_out() {
    let mut world = rejoin_until(|world| world.is_sealed(1) || world.has_accepted(1));
    world.pause_for(1, 500);
    unstage_and_lock_out(&mut world);
    world.pass(30_000);
    assert_eq!(state(&world, 2), MemberState::Leaving);
    assert_stays_reaped(&mut world);
}

#[test]
fn a_leader_that_has_missed_a_lock_out_reaps_after_a_survey() {
    let mut world = missed_delete();
    world.switch_off(2);
    world.set_reap_after(None);
    world.replace(2);
    world.pass(15_000);
    assert!(world.lock_out(1, 2));
    assert_eq!((world.departure(0, 2), world.records(0)), (Some(Departure::Replaced), 1));
    world.reap_at_last();
    world.pass(1);
    assert_eq!((world.departure(0, 2), world.records(0)), (Some(Departure::Rejected), 0));
}

#[test]
fn a_lock_out_that_is_lost_with_its_node_can_be_repeated() {
    let mut world = missed_delete();
    world.switch_off(2);
    world.set_reap_after(None);
    world.replace(2);
    world.pass(15_000);
    assert!(world.lock_out(1, 2));
    world.switch_off(1);
    assert_eq!(world.change_ring(0, &[Change::Lost(id(1))]), Outcome::Committed);
    world.pass(15_000);
    assert_eq!((world.departure(0, 2), world.records(0)), (Some(Departure::Replaced), 1));
    world.reap_at_last();
    world.pass(1);
    assert_eq!((world.departure(0, 2), world.records(0)), (Some(Departure::Rejected), 0));
}

#[test]
fn a_node_that_is_down_is_taken_back_only_if_quorums_can_do_without_it() {
    for (replicas, down, accepts_loss, outcome) in [
        (1, 3..4, false, Outcome::Refused),
        (2, 3..4, false, Outcome::Refused),
        (2, 3..4, true, Outcome::Committed),
        (3, 3..4, false, Outcome::Committed),
        (3, 2..4, false, Outcome::Refused),
    ] {
        let mut world = Simulation::scripted(Plan { replicas, accepts_loss, ..Plan::quiet((5, 4), 4, 1) });
        let rejoin = [Change::Join(world.newest().members[3].clone())];
        assert_eq!(world.change_ring(0, &[Change::Leave(id(3))]), Outcome::Committed);
        world.pass(15_000);
        down.clone().for_each(|node| world.stop(node));
        assert_eq!(world.change_ring(0, &rejoin), outcome, "N = {replicas}");
        if outcome == Outcome::Refused {
            down.for_each(|node| world.start(node));
            world.pass(5_000);
            assert_eq!(world.change_ring(0, &rejoin), Outcome::Committed);
        }
        assert_eq!(state(&world, 3), MemberState::Active);
    }
}

#[test]
fn audits_do_not_wait_for_a_node_that_has_left() {
    let mut world = missed_delete();
    world.replace(2);
    world.start(2);
    world.pass(15_000);
    assert_eq!((world.departure(0, 2), state(&world, 2)), (Some(Departure::Left), MemberState::Leaving));
    world.stop(2);
    world.put_at(&[0, 1, 3], [0], 0);
    world.delete_at(&[0, 1, 3], 0);
    world.pass(2 * REAP_AFTER_MS);
    assert_eq!(world.records(0), 0);
}

#[test]
fn a_force_removed_node_does_not_bring_back_a_reaped_key() {
    let mut world = missed_delete();
    assert_eq!(world.change_ring(0, &[Change::Lost(id(2))]), Outcome::Committed);
    world.pass(15_000);
    assert_stays_reaped(&mut world);
}

/// Simulated nodes do not remember the ids that layouts have dropped.
#[test]
fn a_removed_node_that_no_member_remembers_is_not_added_again() {
    let mut world = missed_delete();
    let join = [Change::Join(world.newest().members[2].clone())];
    let reweight = |weight| Change::Reweight { node: id(0), weight };
    for change in [Change::Lost(id(2)), reweight(2), reweight(3)] {
        assert_eq!(world.change_ring(0, &[change]), Outcome::Committed);
        world.pass(15_000);
    }
    assert_eq!(world.newest().index_of(id(2)), None);
    assert_stays_reaped(&mut world);
    assert_eq!(world.change_ring(0, &join), Outcome::Interrupted, "it has data");
    assert_eq!(world.newest().index_of(id(2)), None);
}

/// An owner of the only key is cut off and force-removed, and does not know it.
fn unaware_owner() -> (Simulation, usize) {
    let mut world = Simulation::scripted(Plan::quiet((6, 5), 2, 1));
    let owners = world.owners(0);
    world.cut_off(owners[0], 600_000_000);
    assert_eq!(world.change_ring(owners[1], &[Change::Lost(id(owners[0]))]), Outcome::Committed);
    assert_eq!(world.epoch(owners[0]), 1);
    (world, owners[0])
}

#[test]
fn a_force_removed_owner_is_no_fallback() {
    let (mut world, removed) = unaware_owner();
    world.deliver_layouts(removed);
    assert_eq!(world.epoch(removed), 2);
    let reply = world.put_through(removed, 0, 0, |_| ());
    assert!(matches!(reply.outcome, operation::Outcome::Failed(_)), "{reply:?}");
    assert_eq!((world.records(removed), world.hints(removed)), (0, 0));
}

#[test]
fn a_write_stays_in_doubt_if_its_coordinator_learns_of_its_force_removal_after_storing_it() {
    let (mut world, removed) = unaware_owner();
    let reply = world.put_through(removed, 0, 0, |world| {
        assert_eq!((world.records(removed), world.requests(removed)), (1, 1));
        world.deliver_layouts(removed);
    });
    assert!(matches!(&reply.outcome, operation::Outcome::Failed(failure) if failure.maybe_applied), "{reply:?}");
    assert_eq!((world.epoch(removed), world.hints(removed)), (2, 0));
}

#[test]
fn a_force_removed_node_whose_index_is_reused_delivers_no_hints_and_stores_no_writes() {
    let mut world = Simulation::scripted(Plan::quiet((6, 5), 2, 1));
    let owners = world.owners(0);
    let others: Vec<usize> = (0..5).filter(|node| !owners.contains(node)).collect();
    let (removed, index) = (others[0], world.newest().index_of(id(others[0])));
    world.put_at(&owners, [0], 0);
    world.cut_off(removed, 90_000_000);
    world.keep_hint(removed, 0, (owners[1], owners[0]));
    for change in [Change::Lost(id(removed)), Change::Reweight { node: id(owners[0]), weight: 2 }] {
        assert_eq!(world.change_ring(owners[0], &[change]), Outcome::Committed);
        world.pass(20_000);
    }
    world.replace(others[1]);
    world.deliver_layouts(removed);
    assert_eq!((world.newest().index_of(id(5)), world.epoch(removed)), (index, world.newest().epoch));
    world.pass(70_000);
    assert!(world.is_stable());
    world.put_through(removed, 0, 0, |_| ());
    assert_eq!((world.figures().sometimes.hints_delivered, world.hints(removed), world.records(removed)), (0, 1, 0));
}

#[test]
fn a_partition_that_has_lost_all_owners_gets_new_ones_only_if_the_loss_is_accepted() {
    for (accepts_loss, outcome) in [(false, Outcome::Refused), (true, Outcome::Committed)] {
        let mut world = Simulation::scripted(Plan { replicas: 1, accepts_loss, ..Plan::quiet((4, 3), 2, 1) });
        let owner = world.owners(0)[0];
        world.switch_off(owner);
        assert_eq!(world.change_ring((owner + 1) % 3, &[Change::Lost(id(owner))]), outcome);
        world.pass(20_000);
        assert_eq!(world.is_stable() && world.owners(0) != [owner], accepts_loss);
    }
}

/// Every quorum write is at the other owner too.
#[test]
fn force_removing_one_of_two_owners_is_no_loss() {
    let mut world = Simulation::scripted(Plan { replicas: 2, ..Plan::quiet((4, 3), 2, 1) });
    let owners = world.owners(0);
    world.put_at(&owners, [0], 0);
    world.switch_off(owners[0]);
    assert_eq!(world.change_ring(owners[1], &[Change::Lost(id(owners[0]))]), Outcome::Committed);
    world.pass(20_000);
    assert!(world.is_stable() && world.owners(0).iter().all(|owner| world.records(*owner) == 1));
}

/// Configurations must be retired while an owner is down, or they accumulate until even its replacement is refused.
#[test]
fn a_lost_node_never_keeps_the_ring_from_changing() {
    let mut world = Simulation::scripted(Plan::quiet((9, 3), 1, 4));
    world.put_at(&[0, 1, 2], 0..4, 0);
    world.switch_off(2);
    for node in [1, 3, 4, 5, 6, 2] {
        world.replace(node);
        world.pass(20_000);
    }
    assert!(world.is_stable());
    assert_eq!([0, 7, 8].map(|node| world.records(node)), [4; 3]);
}

/// Two nodes, of which the first is the only acceptor.
fn pair() -> (Simulation, usize, usize) {
    let world = Simulation::scripted(Plan::quiet((3, 2), 1, 1));
    let [acceptor] = world.newest().electors[..] else { panic!("two nodes have one acceptor") };
    (world, usize::from(acceptor.0), 1 - usize::from(acceptor.0))
}

#[test]
fn a_node_that_has_heard_of_no_region_seals_and_hands_over_the_votes() {
    let (mut world, acceptor, other) = pair();
    world.set_setting_at(acceptor, "regions.vote");
    world.change_ring_until(other, Change::Leave(id(acceptor)), |world| world.has_accepted(acceptor));
    assert!(world.is_sealed(acceptor) && world.has_setting(other, "regions.vote"));
}

#[test]
fn only_a_ring_with_votes_to_hand_over_needs_its_new_acceptors() {
    for (setting, outcome) in [("regions.vote", Outcome::Interrupted), ("other", Outcome::Committed)] {
        let (mut world, acceptor, other) = pair();
        world.set_setting_at(acceptor, setting);
        world.stop(other);
        assert_eq!(world.change_ring(acceptor, &[Change::Leave(id(acceptor))]), outcome);
    }
}

#[test]
fn a_ring_whose_acceptor_is_destroyed_stays_as_it_is() {
    let (mut world, acceptor, other) = pair();
    world.switch_off(acceptor);
    assert_eq!(world.change_ring(other, &[Change::Lost(id(acceptor))]), Outcome::Interrupted);
    assert_eq!((world.figures().sometimes.undecided, world.newest().epoch), (1, 1));
}

#[test]
fn the_autopilot_leaves_a_force_removal_after_overlapping_changes_to_an_operator() {
    let autopilot = Some(Policy { min_nodes: 3, join_delay_ms: 0, remove_dead_after_ms: Some(20_000) });
    let mut world = Simulation::scripted(Plan { autopilot, ..Plan::quiet((6, 5), 3, 1) });
    // A change of N waits for all owners, so each one adds a configuration.
    world.switch_off(4);
    let mut outcomes = [4, 3].into_iter().cycle().take(8).map(|n| world.change_ring(0, &[Change::Replicas(n)]));
    assert_eq!(outcomes.find(|outcome| *outcome != Outcome::Committed), Some(Outcome::Refused));
    // The last configuration is reserved for replacements.
    world.replace(1);
    world.pass(40_000);
    assert_eq!((world.autopilot_waits(), state(&world, 4)), (vec!["no_plan".to_owned()], MemberState::Active));
    assert_eq!(world.change_ring(0, &[Change::Lost(id(4))]), Outcome::Committed);
}

#[test]
fn the_autopilot_removes_a_dead_node_after_the_delay() {
    let autopilot = Some(Policy { min_nodes: 3, join_delay_ms: 0, remove_dead_after_ms: Some(5_000) });
    let mut world = Simulation::scripted(Plan { autopilot, ..Plan::quiet((5, 4), 2, 1) });
    world.stop(3);
    world.pass(5_000);
    assert_eq!(state(&world, 3), MemberState::Active);
    world.pass(5_000);
    assert_eq!((state(&world, 3), world.departure(0, 3)), (MemberState::Leaving, Some(Departure::Replaced)));
}

/// A node that joins later may lead without the layout in which the marked node was leaving.
#[test]
fn taking_a_node_back_clears_its_marks_on_the_acceptors() {
    let autopilot = Some(Policy { min_nodes: 3, join_delay_ms: 0, remove_dead_after_ms: None });
    let mut world = Simulation::scripted(Plan { autopilot, ..Plan::quiet((5, 4), 2, 1) });
    let join = Change::Join(world.newest().members[3].clone());
    // It stays listed as leaving while it can't hand off its data.
    world.stop(3);
    assert_eq!(world.change_ring(0, &[Change::Leave(id(3))]), Outcome::Committed);
    assert_eq!(world.change_ring(0, &[join]), Outcome::Committed);
    for name in ["autopilot.leave.3", "autopilot.maintenance.3"] {
        assert!((0..3).filter(|node| world.has_setting(*node, name)).count() >= 2, "{name}");
    }
}
