//! Tests for the client engine during ring changes: nodes that leave, drain or change their addresses, and replies from
//! nodes with a newer layout.

use std::{collections::BTreeSet, sync::Arc};

use dynamo::{
    layout::{Layout, MemberState, NodeIndex},
    operation::{ErrorCode, Failure, Outcome, Receipt, Reply},
};
use schema::convert::ReplyHeader;

use super::{Bench, LinkId, failed, layout, stored};

impl Bench {
    /// Switches to a layout with this many nodes. `changed` selects a node whose address has changed, and a node that
    /// may be leaving.
    pub(super) fn change_ring(&mut self, nodes: u16, changed: u8) {
        let mut layout = Layout { epoch: self.engine.layout().epoch + 1, ..layout(nodes) };
        let count = layout.members.len();
        layout.members[usize::from(changed & 3) % count].addresses = vec![format!("10.1.0.{changed}:1")];
        layout.members[usize::from(changed >> 2 & 3) % count].state = match changed >> 4 {
            0 => MemberState::Leaving,
            1 => MemberState::Gone,
            2 => MemberState::Lost,
            _ => MemberState::Active,
        };
        self.engine.set_layout(Arc::new(layout), self.now);
    }

    fn follow(&mut self, change: impl FnOnce(&mut Layout)) {
        let mut layout = Layout::clone(self.engine.layout());
        layout.epoch += 1;
        change(&mut layout);
        self.engine.set_layout(Arc::new(layout), self.now);
        self.settle();
    }
}

fn refused(code: ErrorCode, owners: &[u16]) -> Reply {
    let owners = owners.iter().copied().map(NodeIndex).collect();
    let failure = Failure { owners, ..Failure::new(code, "refused") };
    Reply { outcome: Outcome::Failed(failure), receipt: Receipt::default() }
}

#[test]
fn puts_of_one_key_reach_every_node_where_nodes_are_chosen_at_random() {
    let mut bench = Bench::new(5, 1024);
    bench.engine.settings.random_node = true;
    for _ in 0..100 {
        bench.put("k", 1000);
        bench.answer(0, &stored());
    }
    let reached: BTreeSet<usize> = bench.sent.iter().map(|(link, _)| link.0).collect();
    assert_eq!(reached.len(), 5);
}

#[test]
fn a_stale_view_asks_for_the_layout() {
    let mut bench = Bench::new(3, 1024);
    bench.put("k", 1000);
    bench.answer(0, &failed(ErrorCode::StaleView));
    assert_eq!((bench.refreshes, bench.calls.len()), (1, 1));
}

#[test]
fn a_stale_view_that_names_the_owners_is_healed_by_the_next_call() {
    let mut bench = Bench::new(5, 1024);
    for (token, steps) in [(1, 2), (2, 3), (3, 4)] {
        bench.put("k", 1000);
        let first = bench.engine.link(bench.calls[0].1).member.unwrap();
        let named = (first.0 + steps) % 5;
        bench.answer(0, &refused(ErrorCode::StaleView, &[named]));
        let to = bench.calls[0].1;
        assert_eq!(bench.engine.link(to).member, Some(NodeIndex(named)));
        bench.answer(0, &stored());
        assert!(bench.notes.only(token).is_ok());
        let ids = &bench.sent[bench.sent.len() - 2..];
        assert_eq!(ids[0].1, ids[1].1, "the same operation under the same id");
    }
    // Unknown node indexes in an error must not make the operation fail.
    bench.put("k", 1000);
    bench.answer(0, &refused(ErrorCode::StaleView, &[77]));
    bench.answer(0, &stored());
    assert!(bench.notes.only(4).is_ok());
}

#[test]
fn every_answer_with_a_newer_epoch_asks_for_its_layout() {
    let mut bench = Bench::new(3, 1024);
    bench.put("k", 1000);
    let (call, _) = bench.calls.remove(0);
    let header = ReplyHeader { epoch: 2, ..ReplyHeader::default() };
    bench.engine.answered(bench.now, call, &header, vec![stored()]);
    bench.settle();
    assert_eq!(bench.refreshes, 1);
    bench.follow(|_| {});
    bench.put("k", 1000);
    let (call, _) = bench.calls.remove(0);
    bench.engine.answered(bench.now, call, &header, vec![stored()]);
    bench.settle();
    assert_eq!(bench.refreshes, 1, "this layout is known");
}

#[test]
fn nodes_that_shut_down_one_after_another_cost_an_operation_no_attempt() {
    let mut bench = Bench::new(5, 1024);
    let tokens = bench.engine.budget_tokens();
    bench.put("k", 1000);
    for _ in 0..4 {
        bench.answer(0, &failed(ErrorCode::ShuttingDown));
    }
    let nodes: BTreeSet<_> = bench.sent.iter().map(|(link, _)| link.0).collect();
    assert_eq!(nodes.len(), 5, "each is left at once and not asked again");
    bench.answer(0, &stored());
    assert_eq!(bench.notes.only(1).unwrap(), stored());
    assert_eq!(bench.engine.budget_tokens(), tokens);
    // Other operations learn from it and avoid the node for a while.
    bench.put("k", 1000);
    assert_eq!(bench.sent[5].0, bench.sent[4].0);
}

#[test]
fn a_member_that_left_is_hung_up_on_when_its_calls_have_ended() {
    let mut bench = Bench::new(4, 1024);
    bench.put("k", 1000);
    let left = bench.calls[0].1;
    let id = bench.engine.link(left).node;
    bench.follow(|layout| {
        let at = usize::from(layout.index_of(id).unwrap().0);
        layout.members[at].id = dynamo::ident::NodeId(99);
        layout.members[at].name = "newcomer".to_owned();
    });
    assert_eq!(bench.disconnects, []);
    bench.answer(0, &stored());
    assert_eq!(bench.disconnects, [left]);
    assert!(bench.notes.only(1).is_ok());
    bench.put("k", 1000);
    assert_ne!(bench.calls[0].1, left, "the place is the newcomer's now");
}

#[test]
fn a_node_that_moved_is_called_at_its_new_address_when_its_calls_have_ended() {
    let mut bench = Bench::new(1, 1024);
    bench.put("k", 1000);
    bench.follow(|layout| layout.members[0].addresses = vec!["10.9.9.9:1".to_owned()]);
    bench.put("k", 1000);
    assert_eq!((bench.sent.len(), bench.disconnects.len()), (1, 0), "nothing new leaves on the old connection");
    bench.answer(0, &stored());
    assert_eq!((bench.disconnects.len(), bench.connects.len()), (1, 2));
    assert_eq!(bench.engine.link(LinkId(0)).addresses, ["10.9.9.9:1"]);
    assert_eq!(bench.sent.len(), 2);
    bench.answer(0, &stored());
    assert!(bench.notes.only(1).is_ok() && bench.notes.only(2).is_ok());
}

#[test]
fn a_node_that_refuses_connections_is_left_for_the_next_owner_at_once() {
    let mut bench = Bench::new(3, 1024);
    bench.up = false;
    bench.put("k", 1000);
    assert_eq!((bench.connects.len(), bench.sent.len()), (1, 0));
    bench.up = true;
    let refused = bench.connects[0];
    bench.engine.unreachable(bench.now, refused);
    bench.settle();
    assert_eq!(bench.sent.len(), 1, "no time has passed");
    assert_ne!(bench.sent[0].0, refused);
}

#[test]
fn a_node_that_was_away_and_moved_is_tried_at_once() {
    let mut bench = Bench::new(1, 1024);
    bench.up = false;
    bench.put("k", 5000);
    for _ in 0..6 {
        bench.engine.unreachable(bench.now, LinkId(0));
        bench.pass(300);
    }
    bench.engine.unreachable(bench.now, LinkId(0));
    bench.settle();
    bench.up = true;
    bench.follow(|layout| layout.members[0].addresses = vec!["10.9.9.9:1".to_owned()]);
    bench.pass(1);
    assert!(bench.engine.link(LinkId(0)).is_up());
}
