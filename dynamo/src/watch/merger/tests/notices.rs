//! Tests for watches on retries that are acknowledged after their writes were overwritten. The owners log only a
//! *notice* for such a retry, which identifies the write but has no value.

use super::{
    UNSEEN_WAIT_MS, World,
    conflicts::{after, put},
};
use crate::{
    ident::StoreKey,
    watch::{Merger, Notice, Token},
};

/// These nodes store a retry of write 1.
fn retry(world: &mut World, nodes: &[usize]) {
    world.log(nodes, &Default::default());
    for node in nodes {
        let node = &mut world.nodes[*node];
        let position = node.changes.len() as u64;
        let logged_clock = node.changes.iter().find(|it| it.id == 1).map_or(0, |it| it.clock);
        node.notices.push(Notice { store_key: StoreKey::of(b"b", b"k"), operation: 1, logged_clock, position });
    }
    world.poll();
}

#[test]
fn the_retry_of_a_delivered_write_changes_nothing() {
    let mut world = after(&[put(1, &[]), put(2, &[1])]);
    world.nodes[0].is_cut = true;
    retry(&mut world, &[2]);
    world.resume();
    retry(&mut world, &[1, 2]);
    assert_eq!(world.shown, [1, 2]);
    assert!(world.merger.is_idle() && !world.merger.is_incomplete());
}

#[test]
fn the_retry_of_a_write_that_was_dropped_before_a_resume_is_a_gap() {
    let mut world = after(&[put(2, &[1])]);
    world.log(&[2], &put(1, &[]));
    world.poll();
    world.answer(&[2]);
    assert!(world.merger.is_idle() && world.shown == [2]);
    world.resume();
    retry(&mut world, &[1, 2]);
    assert!(world.merger.is_incomplete());
}

#[test]
fn a_notice_waits_for_its_held_write() {
    let mut world = World::new(3);
    world.nodes[2].is_cut = true;
    world.log(&[0, 1], &put(1, &[]));
    world.log(&[0, 1], &put(2, &[1]));
    retry(&mut world, &[0, 1]);
    assert!(world.shown.is_empty());
    world.wait(UNSEEN_WAIT_MS);
    assert_eq!(world.shown, [1, 2]);
    assert!(world.merger.is_idle() && !world.merger.is_incomplete());
}

#[test]
fn a_missed_write_is_a_gap_if_a_majority_may_have_acknowledged_its_retry() {
    for (nodes, is_cut, is_gap) in [(&[0, 1][..], false, true), (&[0], true, true), (&[0], false, false)] {
        let mut world = after(&[put(2, &[1])]);
        world.nodes[2].is_cut = is_cut;
        retry(&mut world, nodes);
        assert_eq!((world.merger.is_incomplete(), world.merger.is_idle()), (is_gap, !is_gap));
    }
}

#[test]
fn no_token_passes_the_notice_of_a_retry_in_flight() {
    let mut world = after(&[put(2, &[1])]);
    world.nodes[0].is_writing = true;
    retry(&mut world, &[0]);
    assert!(!world.merger.is_incomplete());
    world.resume();
    world.nodes[0].is_writing = false;
    retry(&mut world, &[1]);
    assert!(world.merger.is_incomplete());
}

#[test]
fn a_token_of_an_earlier_release_may_have_skipped_only_what_the_logs_had() {
    let mut world = after(&[put(1, &[]), put(2, &[1])]);
    let token = Token { skipped: Token::UNKNOWN, ..world.merger.token() };
    world.merger = Merger::new(world.merger.layout.clone(), Some(&token));
    world.nodes[0].is_cut = true;
    world.poll();
    assert_eq!(world.merger.token().skipped, Token::UNKNOWN);
    world.nodes[0].is_cut = false;
    world.poll();
    assert_eq!(world.merger.token().skipped, put(2, &[1]).clock);
    assert!(!world.merger.is_incomplete());
    retry(&mut world, &[1, 2]);
    assert!(world.merger.is_incomplete());
}
