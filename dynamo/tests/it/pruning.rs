//! Tests for pruning versions that no read returns. Such versions must never make a replica refuse a write, and
//! dropping them must not change any read.

use dynamo::{
    hlc,
    layout::ConflictRule::{self, LastWriterWins, Siblings},
    operation::ErrorCode,
    replica::{MintBasis, ReplicaReply, Write, WriteFencing},
    version::{Content, Object, SIBLINGS_MAX, prune::HIDDEN_KEPT},
};

use crate::support::node::{key_and_node, key_and_two_nodes, mint, named, shown, value, write};

/// One more write than a key's limit on siblings.
const PAST_LIMIT: u64 = SIBLINGS_MAX as u64 + 1;

/// A write that replaces nothing, as one with an old context does.
fn beside(content: Content, rule: ConflictRule, wall_ms: u64) -> Write {
    let fencing = WriteFencing { is_caught_up: true, ..WriteFencing::default() };
    Write { rule, wall_ms, fencing, ..write(content, MintBasis::Beside) }
}

fn winner(object: &Object) -> Option<Content> {
    object.present(LastWriterWins, 0).next().map(|version| version.content.clone())
}

#[test]
fn the_last_writer_wins_past_the_limit_and_recent_retries_are_recognised() {
    let (address, mut node) = key_and_node();
    let put = |at: u64| named(mint(&address, beside(value(&at.to_string()), LastWriterWins, at)), at);
    for at in 1..=PAST_LIMIT {
        node.mint(put(at));
    }
    assert_eq!(node.object(&address).versions.len(), HIDDEN_KEPT + 1);
    assert!(node.mint(put(PAST_LIMIT - HIDDEN_KEPT as u64)).retried);
    assert_eq!(winner(&node.object(&address)), Some(value(&PAST_LIMIT.to_string())));
}

#[test]
fn a_winner_with_a_clock_that_is_ahead_stays_even_if_it_is_a_tombstone() {
    let (address, mut node) = key_and_node();
    node.mint(mint(&address, beside(Content::Tombstone, LastWriterWins, 3_600_000)));
    for at in 1..=PAST_LIMIT {
        node.mint(mint(&address, beside(value("behind"), LastWriterWins, at)));
    }
    assert_eq!(winner(&node.object(&address)), None);
}

#[test]
fn large_values_give_way_too() {
    for (rule, letters) in [(LastWriterWins, ["a", "b", "c", "d", "e"]), (Siblings, ["a"; 5])] {
        let (address, mut node) = key_and_node();
        for letter in letters {
            node.mint(mint(&address, beside(value(&letter.repeat(1 << 20)), rule, 1)));
        }
        assert_eq!(node.object(&address).versions.len(), 4);
    }
}

#[test]
fn renewals_keep_other_values_and_the_longest_lifetime() {
    let (address, mut node) = key_and_node();
    let renew =
        |at, until| mint(&address, Write { expires: hlc::clock_of(until), ..beside(value("ann"), Siblings, at) });
    node.mint(mint(&address, beside(value("bob"), Siblings, 1)));
    node.mint(renew(1, 9_000));
    for at in 2..=PAST_LIMIT {
        node.mint(renew(at, at + 1_000));
    }
    let object = node.object(&address);
    let late: Vec<Content> = object.present(Siblings, hlc::clock_of(8_000)).map(|it| it.content.clone()).collect();
    assert_eq!(late, [value("bob"), value("ann")]);
}

#[test]
fn tombstones_and_expired_values_give_way_but_visible_siblings_do_not() {
    let (address, mut node) = key_and_node();
    node.mint(mint(&address, beside(value("stays"), Siblings, 1)));
    for _ in 0..PAST_LIMIT {
        node.mint(mint(&address, beside(Content::Tombstone, Siblings, 1)));
    }
    let put = |number: u64, wall_ms| {
        let expires = hlc::clock_of(wall_ms + 1_000);
        mint(&address, Write { expires, ..beside(value(&number.to_string()), Siblings, wall_ms) })
    };
    for number in 1..SIBLINGS_MAX as u64 {
        node.mint(put(number, 1));
    }
    let refused = node.apply(put(0, 1_000));
    assert!(matches!(refused, ReplicaReply::Failed(failure) if failure.code == ErrorCode::TooManySiblings));
    assert_eq!(node.mint(put(0, 1_001)).siblings, 2);
    assert!(shown(&node.object(&address)).contains(&"stays".to_owned()));
}

#[test]
fn replicas_that_prune_concurrently_converge_and_keep_every_value() {
    let (address, mut here, mut there) = key_and_two_nodes();
    // Both create a version for every operation, so each version has a duplicate.
    for at in 1..=SIBLINGS_MAX as u64 / 2 {
        here.mint(named(mint(&address, beside(value("old"), Siblings, at)), at));
        there.mint(named(mint(&address, beside(value("old"), Siblings, 100 - at)), at));
    }
    for text in ["new", "newer"] {
        let (ours, theirs) = (here.record(&address).unwrap(), there.record(&address).unwrap());
        here.merge(&address, &theirs);
        there.merge(&address, &ours);
        assert_eq!(here.record(&address), there.record(&address));
        here.mint(mint(&address, beside(value(text), Siblings, 200)));
        there.mint(mint(&address, beside(value(text), Siblings, 300)));
    }
    let object = here.object(&address);
    assert!(object.versions.len() < 2 * HIDDEN_KEPT);
    let mut values = shown(&object);
    values.dedup();
    assert_eq!(values, ["new", "newer", "old"]);
}
