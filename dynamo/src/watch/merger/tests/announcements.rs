//! Tests for watches on writes that a majority has acknowledged but only one node may have logged. These are old writes
//! from another region, and writes whose second copy was confirmed by the forwarding owner. The other owners log only
//! an *announcement*, a placeholder without the value.

use super::{Announcement, NOW_MS, StoredChange, World, conflicts::put};
use crate::watch::announcement::IMPORT_MS;

fn announced_to(nodes: &[usize]) -> World {
    let mut world = World::new(4);
    // An entry without a key only takes a position.
    world.log(nodes, &StoredChange::default());
    nodes.iter().for_each(|node| world.nodes[*node].announcement = Announcement { position: 1, at_ms: NOW_MS });
    world
}

fn survives_crash(mut world: World, node: usize) -> bool {
    world.crash(node);
    world.poll();
    !world.merger.is_incomplete()
}

#[test]
fn losing_the_log_of_a_possible_importer_is_a_gap() {
    assert!(!survives_crash(announced_to(&[0, 1]), 0));
    assert!(!survives_crash(announced_to(&[0, 1]), 2));
    assert!(survives_crash(announced_to(&[0, 1]), 3), "it is no owner");
    assert!(survives_crash(announced_to(&[0]), 0), "the others already had the write");
}

#[test]
fn an_announcement_outlasts_a_resume_and_ends_with_a_sweep_after_the_import() {
    for (waited_ms, is_cut, survives) in
        [(IMPORT_MS - 1, false, false), (IMPORT_MS, true, false), (IMPORT_MS, false, true)]
    {
        let mut world = announced_to(&[0, 1]);
        world.poll();
        world.resume();
        world.nodes[0].is_cut = is_cut;
        world.wait(waited_ms);
        assert!(!world.merger.is_incomplete());
        assert_eq!(survives_crash(world, 0), survives);
    }
}

#[test]
fn a_crash_is_no_gap_once_the_other_owners_have_logged_the_import() {
    let mut world = announced_to(&[1, 2]);
    world.nodes[0].is_cut = true;
    world.poll();
    world.nodes.iter_mut().for_each(|node| node.announcement = Announcement::default());
    world.poll();
    assert!(survives_crash(world, 0));
}

#[test]
fn a_late_write_in_one_log_is_a_gap_if_another_owner_may_have_witnessed_it() {
    for (witness, is_gap) in [(1, true), (0, false), (3, false)] {
        let mut world = announced_to(&[witness]);
        world.log(&[1, 2], &put(2, &[1]));
        world.poll();
        world.log(&[0], &put(1, &[]));
        world.poll();
        world.answer(&[2]);
        assert_eq!((world.merger.is_incomplete(), world.shown), (is_gap, [2].into()));
    }
}

#[test]
fn a_gap_waits_for_the_nodes_whose_announcements_may_have_ended() {
    for (resumes, is_cut) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = announced_to(&[2]);
        world.poll();
        if resumes {
            world.resume();
        }
        (world.nodes[2].announcement, world.nodes[2].is_cut) = (Announcement::default(), is_cut);
        assert_eq!(survives_crash(world, 0), !is_cut);
    }
}
