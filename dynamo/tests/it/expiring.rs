//! `expire` of a plain value, against the writes that its coordinator has missed.

use dynamo::{
    hlc,
    layout::ConflictRule::{LastWriterWins, Siblings},
    operation::Address,
    replica::{MintBasis, Pinning, Write, WriteOperation},
    token::Undelete,
    version::{Content, Object},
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
fn a_concurrent_delete_wins_even_if_its_clock_is_behind() {
    // At 0 the delete's clock is below the value's. At 1,000 it ties with that of the first call.
    for (rule, wall_ms) in [(Siblings, 0), (Siblings, 1_000), (LastWriterWins, 0), (LastWriterWins, 1_000)] {
        let (address, mut node, mut other) = key_and_two_nodes();
        other.merge(&address, &node.mint(named(put(&address, "old"), 1)).record);
        other.mint(mint(&address, Write { rule, wall_ms, ..attempt(Content::Tombstone, false) }));
        for (at_ms, is_retry) in [(9_000, false), (8_000, true)] {
            let mut operation = expire(&node, &address, at_ms, is_retry);
            let WriteOperation::Mint { write, .. } = &mut operation else { unreachable!() };
            write.rule = rule;
            node.mint(operation);
            assert_eq!(node.object(&address).siblings(rule, 0)[0].expires, hlc::clock_of(at_ms));
            assert_eq!(merged([&node, &other], &address).siblings(rule, 0), [], "{rule:?} at {wall_ms}");
        }
    }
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
fn neither_a_twin_nor_a_retry_of_the_put_restores_its_ttl() {
    let (address, mut node, mut other) = key_and_two_nodes();
    let original = named(put(&address, "old"), 1);
    node.mint(original.clone());
    other.mint(named(mint(&address, Write { wall_ms: 1_500, ..attempt(value("old"), false) }), 1));
    node.mint(expire(&node, &address, 9_000, false));
    assert!(node.mint(original).retried);
    let expiries: Vec<u64> = merged([&other, &node], &address).versions.iter().map(|it| it.expires).collect();
    assert_eq!(expiries, [hlc::clock_of(9_000)]);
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
