//! Tests for writes sent through a node that forwards them, either because the client connects to only a subset of the
//! nodes or because that node is in the client's zone.

use super::{Address, Arc, Bench, Duration, LinkId, layout, stored};

fn owners(bench: &Bench, key: &str) -> Vec<LinkId> {
    let layout = bench.engine.layout();
    let id = Address::new("default".into(), key.to_owned().into()).store_key.id();
    layout.owners(layout.partition(&id)).map(|node| LinkId(usize::from(node.0))).collect()
}

/// A client in the zone of the first `near` nodes, which have reported distant peers.
fn in_distant_zone(nodes: u16, near: usize) -> Bench {
    let (mut bench, mut layout) = (Bench::new(nodes, 1024), layout(nodes));
    layout.members[..near].iter_mut().for_each(|member| member.zone = "here".into());
    bench.engine.settings.zone = Some("here".into());
    bench.engine.set_layout(Arc::new(layout), bench.now);
    (0..near).for_each(|link| bench.engine.note_distance(bench.now, LinkId(link), 80));
    bench.settle();
    bench
}

#[test]
fn a_write_that_timed_out_twice_in_the_subset_is_coordinated_by_an_owner() {
    for key in ["a", "b", "c", "d"] {
        let mut bench = Bench::new(9, 1024);
        bench.engine.use_subset(3, 7);
        bench.put(key, 2000);
        assert!(bench.engine.is_unrouted(bench.calls[0].0));
        bench.pass(1400);
        assert_eq!(bench.sent.len(), 3);
        let (call, link) = *bench.calls.last().unwrap();
        assert!(owners(&bench, key).contains(&link));
        assert!(!bench.engine.is_unrouted(call));
    }
}

#[test]
fn a_client_does_not_connect_to_every_node_of_a_large_zone() {
    assert_eq!(in_distant_zone(40, 33).connects.len(), 32);
}

#[test]
fn an_idle_connection_in_the_zone_is_reopened_for_a_write_but_not_for_a_new_distance() {
    let mut bench = in_distant_zone(3, 1);
    for (distance_ms, key) in (81..).zip(["a", "b", "c", "d", "e", "f"]) {
        bench.connects.clear();
        bench.engine.close_if_idle(bench.now, LinkId(0), Duration::ZERO);
        bench.engine.note_distance(bench.now, LinkId(1), distance_ms);
        bench.engine.note_distance(bench.now, LinkId(0), distance_ms);
        bench.settle();
        assert!(bench.connects.is_empty());
        bench.put(key, 2000);
        assert_eq!(bench.connects, [LinkId(0)]);
        bench.answer(0, &stored());
    }
}
