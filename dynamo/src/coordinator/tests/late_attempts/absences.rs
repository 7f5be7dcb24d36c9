//! Tests that an owner which has missed a put replaces it with the next one, instead of adding a sibling.

use super::*;

#[test]
fn an_owner_that_may_have_missed_a_put_replaces_it() {
    fn rule() {
        let absences: [fn(&mut TestCoordinator); 3] = [
            |desk| desk.pass(MARGIN_MS),
            |desk| desk.cut_off(2),
            |desk| desk.coordinator.note_missed(desk.now, NodeIndex(1)),
        ];
        let mut owners = Owners::new(Level::Available);
        for absence in absences {
            let desk = &mut owners.nodes[0].0;
            desk.step(Input::PeerState { node: NodeIndex(2), reachable: true });
            let behind = desk.coordinator.heartbeat(desk.now, false).behind;
            desk.coordinator.note_synced(&behind);
            assert!(!behind.is_empty() && desk.coordinator.heartbeat(desk.now, false).behind.is_empty());
            absence(desk);
            owners.put(&[1, 2], "first");
            assert_eq!(owners.nodes[1].0.coordinator.heartbeat(Tick(1_000), false).bypassed, [NodeIndex(0)]);
            owners.put(&[0, 1], "second");
            owners.put(&[2, 1], "third");
            assert_eq!(owners.nodes[0].2.versions.len(), 1);
            assert_eq!(owners.values(), ["third"]);
        }
        assert_eq!(owners.nodes[0].0.coordinator.counters().caught_up, 3);
    }
    assert_noticed(Bug::ReturnedOwnerTrustsItself, rule);
}

#[test]
fn an_owner_that_becomes_first_replaces_a_put_whose_copy_it_lacks() {
    assert_noticed(Bug::NewFirstOwnerTrustsItself, || {
        let mut owners = Owners::new(Level::Available);
        owners.put(&[0, 1], "first");
        let desk = &mut owners.nodes[2].0;
        let behind = desk.coordinator.heartbeat(desk.now, false).behind;
        desk.coordinator.note_synced(&behind);
        let reordered = ring_of(Layout { epoch: 5, slots: vec![2, 1, 0], ..layout(3, 3) });
        desk.coordinator.set_ring(desk.now, Some(NodeIndex(2)), reordered, &mut desk.effects);
        owners.put(&[2, 1], "second");
        assert!(owners.nodes[2].2.guard.is_none(), "it has read first, instead of writing twice");
        assert_eq!(owners.values(), ["second"]);
    });
}

#[test]
fn an_owner_that_is_unaware_of_its_absence_replaces_the_put_that_it_missed() {
    // Node 2 has nothing to report, and the retry's clock is ahead of the new put's.
    for peer in [1, 2] {
        let mut owners = Owners::new(Level::Available);
        owners.retry("old");
        let put = owners.call("new", Basis::Local).0;
        let outcome = owners.run(&[0, peer], (put, Attempts::default().next(WALL_MS, 2 * MARGIN_MS)));
        assert!(matches!(outcome, Outcome::Stored { siblings: 1, .. }), "{outcome:?}");
        assert_eq!(owners.nodes[peer].2.versions.len(), 1);
        assert_eq!(owners.values(), ["new"]);
    }
}
