//! Tests for watches on changes whose clocks do not reflect their order. A key's last event must still match what a
//! read returns.

use super::{Bug, Merger, Page, ProbeResult, StoredChange, World, assert_noticed, clock, dot, id, version};
use crate::watch::Lineage;

pub(super) fn put(id: u64, replaced: &[u64]) -> StoredChange {
    let replaced = replaced.iter().copied().map(dot).collect();
    let lineage = Lineage { dot: dot(id), operation: id, replaced, is_conflict: false, is_overwritten: false };
    StoredChange { lineage: Some(lineage), ..version(id, 0) }
}

pub(super) fn delete(id: u64, replaced: &[u64]) -> StoredChange {
    StoredChange { value: None, ..put(id, replaced) }
}

pub(super) fn conflicting(change: StoredChange) -> StoredChange {
    StoredChange { lineage: change.lineage.map(|lineage| Lineage { is_conflict: true, ..lineage }), ..change }
}

/// A majority logs these changes, and the watch reads each before the next.
pub(super) fn after(changes: &[StoredChange]) -> World {
    let mut world = World::new(3);
    for change in changes {
        world.log(&[0, 1], change);
        world.poll();
    }
    world
}

/// Node 2 logs a change while node 1 is cut off from the watch, so that a read of a quorum can miss it.
fn log_on_minority(world: &mut World, change: &StoredChange) {
    world.nodes[1].is_cut = true;
    world.log(&[2], change);
    world.wait(super::UNSEEN_WAIT_MS);
}

#[test]
fn overwrites_with_falling_clocks_arrive_in_their_order_without_a_read() {
    let changes = [put(3, &[]), delete(2, &[3]), put(1, &[2, 3])];
    let mut together = World::new(3);
    changes.iter().for_each(|change| together.log(&[0, 1], change));
    together.poll();
    for world in [after(&changes), together] {
        assert_eq!(world.shown, [3, 0, 1]);
        assert!(world.merger.is_idle());
    }
}

#[test]
fn a_fast_clock_does_not_bring_an_overwritten_value_back() {
    let mut world = after(&[put(1, &[2])]);
    world.log(&[2], &put(2, &[]));
    world.poll();
    world.answer(&[1]);
    assert!(world.shown == [1] && world.merger.is_idle());
}

#[test]
fn a_late_delete_removes_a_value_that_a_touch_may_have_extended() {
    let expired = StoredChange { expires: clock(0), ..put(2, &[]) };
    let mut world = after(&[expired]);
    // As an older node reports it.
    world.log(&[2], &StoredChange { lineage: None, ..delete(1, &[]) });
    world.poll();
    world.answer(&[]);
    assert_eq!(world.shown, [2, 0]);
}

#[test]
fn an_older_concurrent_write_is_delivered_and_the_winner_follows() {
    for (older, shown) in [(put(1, &[]), [2, 1, 2]), (delete(1, &[]), [2, 0, 2])] {
        let mut world = after(&[put(2, &[]), conflicting(older)]);
        world.answer(&[2]);
        assert_eq!(world.shown, shown);
    }
}

#[test]
fn a_value_that_outlives_a_concurrent_delete_comes_last_even_after_resuming() {
    assert_noticed(Bug::WatchSkipsVerification, || {
        let mut world = after(&[put(1, &[]), delete(2, &[])]);
        world.resume();
        world.poll();
        world.answer(&[1]);
        assert_eq!(world.shown, [1, 0, 0, 1]);
    });
}

#[test]
fn a_conflict_that_one_owner_finds_later_is_verified() {
    let mut world = after(&[delete(2, &[])]);
    world.log(&[2], &conflicting(delete(2, &[])));
    world.poll();
    world.answer(&[1]);
    assert_eq!(world.shown, [0, 1]);
}

#[test]
fn a_read_that_missed_the_last_change_does_not_undo_it() {
    let mut world = after(&[put(1, &[])]);
    log_on_minority(&mut world, &conflicting(put(10, &[1])));
    world.answer(&[1]);
    assert!(world.shown == [1, 10] && world.merger.is_idle());
}

#[test]
fn the_old_log_of_a_former_owner_does_not_revive_a_reaped_key() {
    let mut world = after(&[delete(11, &[10])]);
    world.resume();
    world.log(&[2], &put(10, &[]));
    world.poll();
    world.answer(&[]);
    assert_eq!(world.shown, [0, 0]);
}

#[test]
fn a_reaped_sibling_in_a_lagging_log_does_not_come_after_a_new_value() {
    let mut world = after(&[delete(11, &[10])]);
    world.resume();
    world.log(&[0, 1], &put(12, &[]));
    world.poll();
    world.log(&[2], &conflicting(put(10, &[])));
    world.poll();
    world.answer(&[12]);
    assert_eq!(world.shown.last(), Some(&12));
}

/// A new watch has read this change from two nodes, and still waits for the third.
fn starting(change: &StoredChange) -> World {
    let mut world = World::new(3);
    world.merger = Merger::new(world.layout.clone(), None);
    for node in 0..2 {
        world.read(node);
        world.log(&[node], change);
        world.read(node);
    }
    world
}

#[test]
fn a_change_from_before_the_watch_began_is_verified_whatever_its_clock() {
    let mut world = starting(&delete(2, &[]));
    world.log(&[2], &conflicting(delete(2, &[])));
    world.read(2);
    assert!(world.merger.try_begin());
    world.poll();
    world.answer(&[1]);
    assert_eq!(world.shown, [0, 1]);
}

#[test]
fn a_gap_before_the_watch_begins_discards_what_it_has_read() {
    let mut world = starting(&version(1, 7));
    let in_flight = world.merger.ask(id(1));
    // After a promotion, nodes serve their old entries under a new id.
    world.nodes.iter_mut().for_each(|node| node.log += 1);
    world.read(0);
    let page = Page { log: 2, next: 1, last: 1, changes: world.nodes[1].changes.clone(), ..Page::default() };
    world.merger.answered(id(1), in_flight.turn, page);
    (0..3).for_each(|node| world.read(node));
    assert!(world.merger.try_begin() && world.merger.is_idle());
    world.log(&[0, 1], &version(3, 8));
    world.poll();
    assert_eq!(world.shown, [3]);
}

#[test]
fn an_older_sibling_that_is_read_together_with_its_successor_is_no_gap() {
    let mut world = after(&[put(2, &[])]);
    world.log(&[0, 1], &put(1, &[]));
    world.log(&[0, 1], &put(3, &[1, 2]));
    world.poll();
    world.answer(&[3]);
    assert_eq!(world.shown, [2, 1, 3]);
}

#[test]
fn the_context_of_a_sibling_does_not_put_a_change_after_its_successor() {
    let mut world = World::new(3);
    world.log(&[0, 1], &put(2, &[7, 8]));
    world.log(&[0, 1], &put(1, &[2]));
    world.poll();
    assert_eq!(world.shown, [2, 1]);
}

#[test]
fn a_stripped_copy_does_not_hide_the_value_that_other_owners_have_logged() {
    let mut world = World::new(3);
    world.log(&[0], &conflicting(delete(1, &[])));
    world.log(&[1, 2], &put(1, &[]));
    world.poll();
    world.answer(&[]);
    assert_eq!(world.shown, [1, 0]);
}

#[test]
fn a_fast_clock_at_the_start_does_not_let_a_read_undo_a_write_that_it_missed() {
    let mut world = starting(&put(1, &[]));
    world.nodes[2].ahead_ms = 60_000;
    world.read(2);
    assert!(world.merger.try_begin());
    log_on_minority(&mut world, &put(10, &[1]));
    world.answer(&[1]);
    assert_eq!(world.shown, [1, 10]);
}

#[test]
fn a_read_that_knows_only_replaced_versions_has_missed_a_write_from_a_slow_clock() {
    let mut world = after(&[delete(9, &[])]);
    world.resume();
    log_on_minority(&mut world, &StoredChange { clock: clock(1), ..put(10, &[1, 2, 3, 4, 5, 6, 7, 8, 9]) });
    world.answer(&[]);
    assert_eq!(world.shown, [0, 10]);
}

#[test]
fn a_value_comes_last_again_when_its_copy_has_replaced_a_write_that_a_read_missed() {
    let mut world = after(&[put(2, &[])]);
    log_on_minority(&mut world, &StoredChange { clock: clock(1), ..put(10, &[]) });
    world.answer(&[2]);
    world.log(&[0], &put(2, &[10]));
    world.poll();
    world.answer_having_seen(10, &[2]);
    assert_eq!(world.shown, [2, 10, 2]);
}

#[test]
fn a_quorum_that_lacks_a_logged_write_is_not_trusted_while_more_owners_respond() {
    for (is_cut, seen, owners) in [(false, 2, Some(3)), (false, 1, None), (true, 2, None)] {
        let mut world = after(&[put(2, &[])]);
        world.nodes[0].is_cut = is_cut;
        world.log(&[2], &put(1, &[]));
        world.wait(super::UNSEEN_WAIT_MS);
        let found = ProbeResult { context: (seen..=2).map(dot).collect(), ..ProbeResult::default() };
        assert_eq!(world.merger.take_probes()[0].owners_to_reread(&found), owners);
    }
}

#[test]
fn a_probe_that_keeps_failing_settles_for_a_quorum() {
    let mut world = after(&[put(2, &[]), put(1, &[])]);
    for owners in [Some(3), Some(3), Some(3), Some(3), None] {
        let probe = world.merger.take_probes().remove(0);
        assert_eq!(probe.owners_to_reread(&ProbeResult::default()), owners);
        world.merger.probed(&probe, None);
        world.wait(super::PROBE_RETRY_MS);
    }
}

#[test]
fn of_concurrent_changes_of_a_ttl_the_winner_comes_last() {
    for (expires, events) in [(clock(9), 3), (crate::hlc::NEVER_FROM, 2)] {
        let mut world =
            after(&[put(1, &[]), StoredChange { id: 2, expires, lineage: put(2, &[]).lineage, ..version(1, 0) }]);
        world.answer(&[1]);
        assert_eq!(world.shown, [1].repeat(events));
    }
}

#[test]
fn a_late_copy_is_verified_even_if_it_overwrites_the_late_copy_before_it() {
    let mut world = after(&[delete(3, &[1, 2])]);
    world.resume();
    for change in [delete(1, &[]), put(2, &[1])] {
        world.log(&[2], &change);
        world.poll();
        world.answer(&[]);
    }
    assert_eq!(world.shown.last(), Some(&0));
}

#[test]
fn a_value_from_a_slow_clock_comes_after_a_reaped_delete_that_only_former_owners_have_logged() {
    let mut world = World::new(5);
    world.log(&[3, 4], &delete(10, &[]));
    world.log(&[0, 1], &put(1, &[]));
    world.poll();
    world.answer(&[1]);
    assert_eq!(world.shown, [1, 0, 1]);
}
