//! Tests for `expire`, which sets the TTL of a plain value, when its coordinator has missed other writes of the key.

use dynamo::{
    hlc,
    ident::OpId,
    layout::ConflictRule::{LastWriterWins, Siblings},
    operation::Address,
    replica::{MintBasis, Pinning, Write, WriteOperation},
    token::Undelete,
    version::{Content, Object, SPENT_RECENT_MAX},
};
use proptest::{collection::vec, prelude::*};

use crate::support::node::{Node, address, delete, key_and_two_nodes, mint, named, put, shown, value, write};

fn attempt(content: Content, is_retry: bool) -> Write {
    let mut attempt = write(content, MintBasis::Local);
    if is_retry {
        attempt.fencing.pinning = Pinning::Fenced { after: hlc::clock_of(1_500) };
    }
    attempt
}

/// Calls with the same expiry are attempts of one operation.
fn expire(node: &Node, address: &Address, at_ms: u64, is_retry: bool) -> WriteOperation {
    let mut expire = Write { expires: hlc::clock_of(at_ms), ..attempt(value("old"), is_retry) };
    expire.fencing.undeletes = Some((Undelete::Current, node.object(address).siblings(Siblings, 0)[0].clock));
    named(mint(address, expire), at_ms)
}

fn merged<'n>(nodes: impl IntoIterator<Item = &'n Node>, address: &Address) -> Object {
    let mut all = Object::new();
    nodes.into_iter().for_each(|node| all.merge(&node.object(address)));
    all
}

fn expiries_ms(object: &Object) -> Vec<u64> {
    object.live().map(|version| hlc::wall_ms_of(version.expires)).collect()
}

#[test]
fn a_concurrent_write_replaces_the_value_only_if_it_has_seen_it() {
    for (has_seen, expected) in [(true, &[][..]), (true, &["new"]), (false, &["old"])] {
        let (address, mut node, mut other) = key_and_two_nodes();
        let record = node.mint(named(put(&address, "old"), 1)).record;
        if has_seen {
            other.merge(&address, &record);
        } else {
            other.mint(put(&address, "unrelated"));
        }
        other.mint(if expected == ["new"] { put(&address, "new") } else { delete(&address) });
        let operation = expire(&node, &address, 9_000, false);
        assert_eq!([operation.clone(), operation].map(|attempt| node.mint(attempt).retried), [false, true]);
        assert_eq!(shown(&merged([&node, &other], &address)), expected);
    }
}

#[test]
fn a_concurrent_delete_wins_whatever_its_clock_and_the_history_of_the_key() {
    // The ids of the puts, whether they are retries, and the number of deletes.
    let histories = [
        (&[Some(1)][..], false, SPENT_RECENT_MAX as u64 + 2),
        (&[Some(1)], true, 1),
        (&[Some(1), Some(2)], false, 1),
        (&[None], false, 1),
    ];
    for (ids, is_retry, deletes) in histories {
        let (address, mut node, mut other) = key_and_two_nodes();
        for id in ids {
            let op_id = id.map_or(OpId::NONE, |sequence| OpId { client: 1, sequence });
            let put = Write { op_id, basis: MintBasis::Beside, wall_ms: 3_000, ..attempt(value("old"), is_retry) };
            other.merge(&address, &node.mint(mint(&address, put)).record);
        }
        (0..deletes).for_each(|number| _ = other.mint(named(delete(&address), 10 + number)));
        node.mint(expire(&node, &address, 9_000, false));
        assert_eq!(expiries_ms(&node.object(&address)), [9_000].repeat(ids.len()));
        assert_eq!(merged([&node, &other], &address).live().count(), 0, "{ids:?}, {is_retry}");
    }
}

#[test]
fn a_replica_that_missed_a_call_restores_no_ttl_even_if_the_bucket_becomes_strong() {
    let (address, mut node) = (address("k"), Node::new(1));
    node.mint(put(&address, "old"));
    for (at_ms, is_retry) in [(9_000, false), (8_500, false), (8_000, true)] {
        let before = node.object(&address);
        node.mint(expire(&node, &address, at_ms, is_retry));
        for mut stale in [before.clone(), before.into_register()] {
            stale.merge(&node.object(&address));
            assert_eq!(expiries_ms(&stale), [at_ms]);
        }
    }
}

#[test]
fn an_attempt_that_the_retry_has_missed_does_not_undo_a_later_touch() {
    let (address, mut node, mut other) = key_and_two_nodes();
    other.merge(&address, &node.mint(put(&address, "old")).record);
    node.mint(expire(&node, &address, 9_000, false));
    let mut missed = expire(&other, &address, 9_000, false);
    let WriteOperation::Mint { write, .. } = &mut missed else { unreachable!() };
    write.wall_ms = 1_400;
    other.mint(missed);
    node.mint(expire(&node, &address, 9_000, true));
    let mut touched = node.object(&address);
    touched.versions[0].expires = hlc::clock_of(20_000);
    touched.merge(&other.object(&address));
    assert_eq!(expiries_ms(&touched), [20_000]);
}

#[test]
fn a_retried_put_still_survives_an_earlier_delete_of_its_first_attempt() {
    let (address, mut node, mut other) = key_and_two_nodes();
    other.mint(named(put(&address, "old"), 1));
    other.mint(delete(&address));
    node.mint(named(mint(&address, attempt(value("old"), true)), 1));
    assert_eq!(shown(&merged([&node, &other], &address)), ["old"]);
    node.mint(expire(&node, &address, 9_000, false));
    assert_eq!(shown(&merged([&node, &other], &address)), ["old"]);
}

#[test]
fn neither_a_duplicate_nor_a_retry_of_the_put_restores_its_ttl() {
    let (address, mut node, mut other) = key_and_two_nodes();
    let original = named(put(&address, "old"), 1);
    node.mint(original.clone());
    other.mint(named(mint(&address, Write { wall_ms: 1_500, ..attempt(value("old"), false) }), 1));
    node.mint(expire(&node, &address, 9_000, false));
    assert!(node.mint(original).retried);
    assert_eq!(expiries_ms(&merged([&other, &node], &address)), [9_000; 2]);
}

#[test]
fn a_retry_spares_a_later_value() {
    let (address, mut node) = (address("k"), Node::new(1));
    node.mint(named(put(&address, "old"), 1));
    let [first, retry] = [false, true].map(|is_retry| expire(&node, &address, 9_000, is_retry));
    node.mint(first);
    node.mint(named(put(&address, "new"), 2));
    assert!(node.mint(retry).retried);
    assert_eq!(shown(&node.object(&address)), ["new"]);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(100) })]

    #[test]
    fn a_history_leaves_the_same_values_with_and_without_its_calls(
        steps in vec((0..3_usize, 0..10_u64, 0..4_u64, any::<bool>()), 1..30),
    ) {
        let [with, without] = [true, false].map(|has_calls| {
            let (address, mut nodes) = (address("k"), [1, 2, 3].map(Node::new));
            for &(at, step, second, is_retry) in &steps {
                let next = nodes[(at + 1) % 3].record(&address);
                let node = &mut nodes[at];
                let content = if step == 0 { Content::Tombstone } else { value("old") };
                let write = Write { wall_ms: 1_000 * second + 1, ..attempt(content, is_retry) };
                match (step, next, node.object(&address).siblings(Siblings, 0).first()) {
                    (0..=2, ..) => _ = node.mint(named(mint(&address, write), step + 1)),
                    (3..=5, _, Some(read)) if has_calls => {
                        let mut call = Write { expires: hlc::clock_of(9_000 + step), fencing: Default::default(), ..write };
                        call.fencing.undeletes = Some((Undelete::Current, read.clock));
                        node.mint(mint(&address, call));
                    }
                    (6.., Some(record), _) => _ = node.merge(&address, &record),
                    _ => {}
                }
            }
            let all = merged(&nodes, &address);
            [Siblings, LastWriterWins].map(|rule| all.present(rule, 0).map(|it| (it.op_id, it.clock)).collect::<Vec<_>>())
        });
        prop_assert_eq!(with, without);
    }

    #[test]
    fn the_value_survives_any_mix_of_calls_and_retries_but_no_delete(
        steps in vec((0..3_usize, 0..8_u64, any::<bool>()), 1..16),
    ) {
        let (address, mut nodes) = (address("k"), [1, 2, 3].map(Node::new));
        for (at, step, is_retry) in steps {
            let next = nodes[(at + 1) % 3].record(&address);
            let node = &mut nodes[at];
            match (step, next) {
                (0..=2, _) if node.record(&address).is_some() => {
                    node.mint(expire(node, &address, 7_000 + step, is_retry));
                }
                (4.., Some(record)) => _ = node.merge(&address, &record),
                _ => _ = node.mint(named(mint(&address, attempt(value("old"), is_retry)), 1)),
            }
            prop_assert!(!shown(&merged(&nodes, &address)).is_empty());
        }
        let node = nodes.iter_mut().find(|node| node.record(&address).is_some()).unwrap();
        node.mint(mint(&address, Write { wall_ms: 2_000, ..attempt(Content::Tombstone, false) }));
        prop_assert!(shown(&merged(&nodes, &address)).is_empty());
    }
}

#[test]
fn a_replica_that_missed_a_touch_does_not_undo_it_when_the_bucket_becomes_strong() {
    let (address, mut node) = (address("k"), Node::new(1));
    node.mint(put(&address, "old"));
    let [stale, touched] = [8_000, 9_000].map(|at_ms| {
        let mut object = node.object(&address);
        object.versions[0].expires = hlc::clock_of(at_ms);
        object.into_register()
    });
    for (mut ours, theirs) in [(stale.clone(), &touched), (touched.clone(), &stale)] {
        ours.merge(theirs);
        assert_eq!(ours, touched);
    }
}
