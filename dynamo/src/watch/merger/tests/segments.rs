//! Tests for which nodes a watch reads while the ring changes, if it covers only a *segment* (a range of key hashes).

use alloc::{sync::Arc, vec::Vec};

use bytes::Bytes;

use super::{Layout, Merger, StoredChange, World, id, version};
use crate::{
    layout::spans::{Span, Spans},
    segment::Segment,
};

const NODES: u16 = 12;

/// Partitions 0 and 1 of eight, which the nodes 0 to 2 and 1 to 3 own at first.
fn segment() -> Segment {
    Segment::new(0, 4).unwrap()
}

/// A version of a key in a partition.
fn version_in(partition: u32, number: u64) -> StoredChange {
    let mut keys = (0_u32..1_000).map(|key| Bytes::copy_from_slice(&key.to_le_bytes()));
    let key = keys.find(|key| Segment::new(partition, 8).unwrap().contains_key(b"b", key)).unwrap();
    StoredChange { key, ..version(number, 0) }
}

impl World {
    fn of_segment() -> Self {
        let layout = Arc::new(Layout::round_robin(NODES, 3, 3));
        let mut world = Self { merger: Merger::of_segment(Arc::clone(&layout), segment()), layout, ..Self::new(NODES) };
        world.poll();
        assert!(world.merger.try_begin());
        world
    }

    fn move_segment(&mut self, owners: [[u16; 3]; 2]) {
        self.change_layout(1, |layout| {
            layout.slots[..6].copy_from_slice(owners.as_flattened());
            layout.spans = Spans::uniform(Span { since: layout.epoch, oldest: 1 });
        });
    }

    fn polled(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.merger.nodes().contains(&id(*node))).collect()
    }
}

#[test]
fn only_the_owners_are_read_and_only_keys_of_the_segment_are_delivered() {
    let mut world = World::of_segment();
    world.change_layout(9, |_| ());
    world.resume();
    world.log(&[0, 1], &version_in(0, 1));
    world.log(&[2, 3], &version_in(2, 2));
    world.poll();
    assert_eq!(world.shown, [1]);
    assert_eq!(world.polled(), [0, 1, 2, 3]);
    assert_eq!(world.merger.token().nodes.len(), 4);
}

#[test]
fn former_owners_are_read_until_every_partition_has_moved() {
    let mut world = World::of_segment();
    world.move_segment([[4, 5, 6], [5, 6, 7]]);
    world.log(&[4, 5], &version_in(0, 1));
    world.poll();
    world.merger.rebalanced(id(4), 2);
    world.merger.rebalanced(id(7), 1);
    world.poll();
    assert_eq!(world.polled(), [0, 1, 2, 3, 4, 5, 6, 7]);
    world.log(&[2, 3], &version_in(1, 2));
    world.merger.rebalanced(id(7), 2);
    world.poll();
    world.resume();
    assert_eq!(world.shown, [1, 2]);
    assert_eq!(world.polled(), [4, 5, 6, 7]);
}

#[test]
fn writes_to_the_owners_of_an_unseen_layout_are_found() {
    let mut world = World::of_segment();
    world.move_segment([[8, 9, 10], [1, 2, 3]]);
    world.log(&[8, 9], &version_in(0, 1));
    world.move_segment([[0, 1, 2], [1, 2, 3]]);
    world.poll();
    assert_eq!(world.shown, [1]);
}

#[test]
fn a_new_watch_reads_all_nodes_only_while_the_segment_is_moving() {
    for (has_moved, nodes) in [(true, 3), (false, usize::from(NODES))] {
        let mut world = World::of_segment();
        world.move_segment([[4, 5, 6]; 2]);
        world.merger = Merger::of_segment(Arc::clone(&world.layout), segment());
        assert_eq!(world.polled(), [4, 5, 6]);
        world.merger.rebalanced(id(4), if has_moved { 2 } else { 0 });
        (4..7).for_each(|node| world.read(node));
        assert_eq!((world.merger.try_begin(), world.polled().len()), (has_moved, nodes));
    }
}

#[test]
fn the_gap_of_a_new_owner_counts_only_for_its_own_partitions() {
    for (crashed, is_incomplete) in [([8, 9], false), ([8, 1], true), ([0, 2], true)] {
        let mut world = World::of_segment();
        world.move_segment([[0, 8, 2], [9, 2, 3]]);
        world.poll();
        crashed.into_iter().for_each(|node| world.crash(node));
        world.poll();
        assert_eq!(world.merger.is_incomplete(), is_incomplete, "{crashed:?}");
    }
}

#[test]
fn a_token_remembers_which_owners_are_new_until_the_segment_has_moved() {
    let mut world = World::of_segment();
    assert!(world.merger.token().newcomers.is_empty());
    world.move_segment([[0, 8, 2], [9, 2, 3]]);
    world.poll();
    for node in [8, 9] {
        world.crash(node);
        world.read(node);
    }
    let token = world.merger.token();
    assert_eq!(token.gaps.len(), 2);
    assert!(Merger::new(Arc::clone(&world.layout), Some(&token.invalidated())).is_incomplete());
    world.resume();
    world.log(&[0, 8], &version_in(0, 1));
    world.merger.rebalanced(id(2), 2);
    world.poll();
    assert_eq!(world.shown, [1]);
    assert!(world.merger.token().newcomers.is_empty());
}

#[test]
fn a_write_that_a_single_owner_has_evicted_behind_a_partition_ends_the_watch() {
    let mut world = World::of_segment();
    world.nodes[0].is_cut = true;
    world.poll();
    world.log(&[0, 7], &version_in(0, 1));
    (world.nodes[0].evicted, world.nodes[0].is_cut) = (1, false);
    world.poll();
    assert!(world.merger.is_incomplete());
}
