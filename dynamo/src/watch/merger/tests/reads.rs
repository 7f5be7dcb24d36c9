//! Tests for how a watch combines its own quorum reads with the nodes' logs. The logs can be behind or ahead of a read,
//! and in neither case may the events take a key back to an older value.

use super::{
    GAP_WAIT_MS, MemberState, Merger, SETTLE_AFTER_MS, Span, Spans, StoredChange, UNSEEN_WAIT_MS, World, clock,
    conflicts::{after, conflicting, delete, put},
    version,
};
use crate::watch::Token;

/// The only event is a delete from a read, which a minority's vote for version 5 has caused.
fn after_reading_nothing() -> World {
    let mut world = World::new(3);
    world.log(&[0], &StoredChange { value: None, ..version(5, 6) });
    world.wait(SETTLE_AFTER_MS);
    world.answer(&[]);
    assert_eq!(world.shown, [0]);
    world
}

#[test]
fn an_older_vote_does_not_follow_a_read_that_found_no_value() {
    for (nodes, is_incomplete) in [(&[1, 2][..], true), (&[2], false)] {
        let mut world = after_reading_nothing();
        world.log(nodes, &version(1, 5));
        world.wait(SETTLE_AFTER_MS);
        world.answer(&[]);
        assert_eq!(world.shown, [0]);
        assert_eq!(world.merger.is_incomplete(), is_incomplete);
    }
}

#[test]
fn a_failed_delete_from_a_fast_clock_does_not_make_the_next_version_late() {
    let mut world = after_reading_nothing();
    world.log(&[1, 2], &version(2, 7));
    world.poll();
    world.answer(&[2]);
    world.log(&[1, 2], &version(3, 8));
    world.poll();
    assert_eq!(world.shown, [0, 2, 3]);
}

#[test]
fn a_vote_that_may_have_a_majority_is_not_dropped_for_one_that_may_have_failed() {
    let mut world = World::new(3);
    world.nodes[2].is_cut = true;
    world.log(&[0], &StoredChange { value: None, ..version(9, 6) });
    world.wait(SETTLE_AFTER_MS);
    world.answer(&[]);
    world.answer_any(&[]);
    world.log(&[1, 2], &version(2, 7));
    world.log(&[0, 1], &version(10, 8));
    world.poll();
    assert!(world.shown == [0] && world.merger.is_incomplete());
}

#[test]
fn a_late_rival_of_a_version_that_took_effect_on_a_moving_partition_is_no_gap() {
    for nodes in [[0, 1], [0, 3]] {
        let mut world = World::new(4);
        world.change_layout(1, |layout| layout.spans = Spans::uniform(Span { since: layout.epoch, oldest: 1 }));
        world.nodes[2].is_cut = true;
        world.log(&nodes, &version(2, 6));
        world.wait(SETTLE_AFTER_MS);
        world.answer_any(&[2]);
        world.log(&[1], &version(1, 5));
        world.log(&[0, 1], &version(3, 7));
        world.poll();
        assert!(world.shown == [2, 3] && !world.merger.is_incomplete());
    }
}

#[test]
fn a_read_is_not_shown_before_writes_that_only_unreachable_owners_have_logged() {
    let mut world = after(&[conflicting(put(1, &[]))]);
    (1..3).for_each(|node| world.nodes[node].is_cut = true);
    world.log(&[1, 2], &put(2, &[1]));
    world.log(&[1, 2], &put(3, &[1, 2]));
    world.answer(&[3]);
    assert_eq!(world.shown, [1]);
    (1..3).for_each(|node| world.nodes[node].is_cut = false);
    world.poll();
    world.answer(&[3]);
    assert!(world.shown == [1, 2, 3] && world.merger.is_idle());
}

#[test]
fn a_read_that_began_before_the_last_event_is_repeated() {
    let mut world = after(&[put(1, &[5])]);
    world.log(&[2], &put(5, &[]));
    world.poll();
    world.log(&[0, 1], &delete(2, &[1]));
    world.answer(&[1]);
    world.answer(&[]);
    assert!(world.shown == [1, 0] && world.merger.is_idle());
}

#[test]
fn a_lagging_log_does_not_end_a_resumed_watch_on_a_value_from_a_fast_clock() {
    // The owners still know version 8, and have reaped version 10.
    for id in [8, 10] {
        let mut world = after(&[delete(1, &[id])]);
        world.resume();
        world.log(&[2], &put(id, &[]));
        world.poll();
        world.answer(&[]);
        assert!(world.shown.last() == Some(&0) && world.merger.is_idle());
    }
}

#[test]
fn a_write_that_a_read_lacks_is_reaped_only_if_the_read_included_an_owner_that_had_it() {
    for (nodes, is_cut, last) in [(&[0][..], false, 0), (&[0, 1], true, 0), (&[0], true, 10), (&[3], false, 10)] {
        let mut world = World::new(4);
        world.nodes[2].is_cut = is_cut;
        world.log(nodes, &conflicting(put(10, &[])));
        world.wait(UNSEEN_WAIT_MS);
        world.answer_having_seen(0, &[]);
        assert_eq!(world.shown.last(), Some(&last));
    }
}

#[test]
fn a_resumed_watch_reports_a_gap_if_it_has_lost_the_only_entry_of_an_unverified_change() {
    // Node 0 has the entry. It crashes before, between or after two resumes, or after the key was verified.
    for (node, when, is_incomplete) in [(0, 0, true), (0, 1, true), (0, 2, true), (0, 3, false), (1, 1, false)] {
        let mut world = World::new(3);
        world.log(&[0], &conflicting(put(1, &[])));
        world.poll();
        for step in 0..4 {
            if step == when {
                world.crash(node);
            }
            world.poll();
            if step == 2 && !world.merger.is_incomplete() {
                world.answer(&[2]);
                world.answer_any(&[2]);
            }
            if !world.merger.is_incomplete() {
                world.resume();
            }
        }
        assert_eq!(world.merger.is_incomplete(), is_incomplete, "node {node} at step {when}");
        assert!(is_incomplete || world.shown.last() == Some(&2));
    }
}

#[test]
fn a_resumed_watch_reports_a_gap_if_the_only_node_that_logged_an_unverified_change_stays_down() {
    for (node, returns, is_incomplete) in [(0, false, true), (0, true, false), (1, false, false)] {
        let mut world = World::new(3);
        world.log(&[0], &conflicting(put(1, &[])));
        world.poll();
        world.resume();
        world.nodes[node].is_cut = true;
        world.wait(GAP_WAIT_MS - 1);
        assert!(!world.merger.is_incomplete());
        world.nodes[node].is_cut = !returns;
        world.wait(1);
        assert_eq!(world.merger.is_incomplete(), is_incomplete);
    }
}

#[test]
fn a_needed_log_that_was_read_to_its_fence_can_leave_while_another_is_awaited() {
    for has_view_fence in [true, false] {
        let mut world = World::new(4);
        let token = Token { needed: [1, 4].into(), ..world.merger.token() };
        world.merger = Merger::new(world.layout.clone(), Some(&token));
        (world.nodes[0].is_cut, world.nodes[3].has_view_fence) = (true, has_view_fence);
        world.poll();
        world.change_layout(1, |layout| layout.members[3].state = MemberState::Gone);
        world.poll();
        world.resume();
        assert_eq!(world.merger.is_incomplete(), !has_view_fence);
    }
}

#[test]
fn a_reaped_value_from_a_fast_clock_in_a_former_owners_log_is_a_gap() {
    let mut world = World::new(4);
    world.resume();
    world.log(&[3], &put(200, &[]));
    world.poll();
    world.answer_having_seen(0, &[]);
    assert!(world.shown == [200] && world.merger.is_incomplete());
}

#[test]
fn an_old_write_that_no_owner_has_logged_is_not_taken_for_reaped() {
    let mut world = World::new(4);
    world.log(&[0, 1], &StoredChange { key: "other".into(), ..put(20, &[]) });
    world.poll();
    world.resume();
    world.log(&[2, 3], &put(10, &[]));
    world.nodes[2].is_cut = true;
    world.change_layout(1, |layout| layout.spans = Spans::uniform(Span { since: layout.epoch, oldest: 1 }));
    world.poll();
    world.nodes[2].is_cut = false;
    world.wait(UNSEEN_WAIT_MS);
    world.answer_having_seen(0, &[]);
    assert!(world.shown == [20, 10] && world.merger.is_incomplete());
}

#[test]
fn a_lagging_log_does_not_bring_back_a_value_that_a_read_found_overwritten() {
    let mut world = after(&[conflicting(put(1, &[]))]);
    world.answer(&[3]);
    world.log(&[2], &put(5, &[]));
    world.poll();
    world.answer_any(&[3]);
    assert!(world.shown == [1, 3] && world.merger.is_idle());
}

#[test]
fn a_concurrent_update_that_a_read_has_joined_gets_its_own_event() {
    for nodes in [&[2][..], &[1, 2]] {
        let mut world = after(&[conflicting(put(1, &[]))]);
        world.answer(&[3]);
        world.log(nodes, &StoredChange { value: put(3, &[]).value, ..conflicting(put(2, &[])) });
        world.poll();
        world.answer(&[3]);
        world.answer_any(&[3]);
        assert!(world.shown == [1, 3, 3] && world.merger.is_idle() && !world.merger.is_incomplete());
    }
}

#[test]
fn a_write_that_a_read_has_hidden_is_a_gap_if_a_majority_logs_it_one_by_one() {
    let mut world = after(&[conflicting(put(1, &[]))]);
    world.answer(&[3]);
    for node in [2, 2, 1] {
        assert!(!world.merger.is_incomplete());
        world.log(&[node], &conflicting(put(2, &[])));
        world.poll();
        world.answer(&[3]);
        world.answer_any(&[3]);
    }
    assert!(world.shown == [1, 3] && world.merger.is_incomplete());
}

#[test]
fn a_value_that_a_read_found_expired_is_delivered_again_after_a_late_touch() {
    let until = |time| StoredChange { expires: clock(time), ..put(1, &[]) };
    let mut world = after(&[conflicting(until(5))]);
    world.answer(&[]);
    world.log(&[2], &until(5));
    world.poll();
    assert!(world.shown == [1, 0] && world.merger.is_idle());
    world.log(&[0, 1], &until(50));
    world.poll();
    world.answer(&[1]);
    assert!(world.shown == [1, 0, 1] && world.merger.is_idle());
}

#[test]
fn a_dropped_change_from_a_lagging_log_casts_no_doubt_on_the_last_event() {
    let mut world = World::new(5);
    world.resume();
    world.nodes[4].is_cut = true;
    world.poll();
    world.log(&[3], &put(200, &[100]));
    world.wait(UNSEEN_WAIT_MS);
    world.answer_any(&[]);
    world.log(&[4], &put(100, &[]));
    world.nodes[4].is_cut = false;
    world.poll();
    world.answer_having_seen(0, &[]);
    assert!(world.shown == [200] && world.merger.is_idle() && !world.merger.is_incomplete());
}

#[test]
fn a_change_that_no_majority_of_owners_has_logged_is_verified_whatever_its_clock() {
    for nodes in [&[2][..], &[3], &[2, 3]] {
        // Version 2 was written before the watch began.
        let mut world = World::new(4);
        world.log(nodes, &put(1, &[]));
        world.poll();
        world.answer(&[2]);
        assert!(world.shown == [1, 2] && world.merger.is_idle());
    }
}

#[test]
fn a_write_whose_end_is_reported_before_its_second_copy_needs_no_read() {
    let mut world = World::new(3);
    world.log(&[0], &put(1, &[]));
    [0, 1, 2, 1, 2].into_iter().for_each(|node| world.read(node));
    world.log(&[1], &put(1, &[]));
    (0..2).for_each(|_| world.read(0));
    assert!(world.merger.take_ready().is_empty());
    world.poll();
    assert!(world.shown == [1] && world.merger.is_idle());
}
