//! Which absent nodes keep a counter, set or map from forgetting attempts.

use super::*;
use crate::{
    bug::{Bug, assert_noticed},
    coordinator::{checkpoints::HANDOFF_MS, context::Shared},
};

const FORMER_OWNER: NodeIndex = NodeIndex(2);

/// A node of a ring whose only partition has just moved from node 2 to node 3.
fn after_a_move(former_state: MemberState) -> Shared {
    let before = layout(4, 3);
    let mut after = Layout { epoch: 5, parent_hash: before.hash(), slots: vec![0, 1, 3], ..before.clone() };
    after.members[2].state = former_state;
    let mut ring = Ring::new(Arc::new(before));
    ring.push(Arc::new(after)).unwrap();
    Shared::new(CoordinatorConfig::new(Some(NodeIndex(0)), Arc::new(ring), TOKEN_KEY))
}

fn keeps_attempts(shared: &Shared) -> bool {
    shared.has_absent_holder(&address().store_key.id())
}

#[test]
fn attempts_are_kept_until_an_absent_former_owner_has_had_time_to_hand_over() {
    assert_noticed(Bug::CheckpointIgnoresFormerOwners, || {
        for state in [MemberState::Active, MemberState::Leaving] {
            let mut shared = after_a_move(state);
            assert!(!keeps_attempts(&shared));
            shared.set_reachable(FORMER_OWNER, false);
            shared.now = shared.now.after(10 * HANDOFF_MS);
            assert!(keeps_attempts(&shared));

            shared.set_reachable(FORMER_OWNER, true);
            shared.now = shared.now.after(HANDOFF_MS - 1);
            assert!(keeps_attempts(&shared));
            shared.now = shared.now.after(1);
            assert!(!keeps_attempts(&shared));
        }
    });
}

#[test]
fn removed_nodes_and_current_owners_delay_nothing() {
    for state in [MemberState::Lost, MemberState::Gone] {
        let mut shared = after_a_move(state);
        shared.set_reachable(FORMER_OWNER, false);
        shared.set_reachable(NodeIndex(1), false);
        shared.set_reachable(NodeIndex(1), true);
        assert!(!keeps_attempts(&shared));
    }
}
