//! Golden tests for causal context tokens captured from a release. Applications keep tokens across upgrades, and every
//! node must accept those of any other node.

use dynamo::{
    ident::StoreKey,
    token::{self, TokenKey},
    version::{Actor, Dot, guard::GuardSummary, put::ReadContext, register::Ballot},
};
use quorate::Context;

use super::{SECRET, assert_frozen, bytes, hex};

#[track_caller]
fn check(bucket: &str, key: &str, text: &str, seen: ReadContext) {
    // The server's own derivation is private; `directories::format_5` tests it with an old context.
    let token_key = TokenKey(blake3::derive_key("quorate 2026-11 context token key, version 1", SECRET));
    let store_key = StoreKey::of(bucket.as_bytes(), key.as_bytes());
    let golden: Context = text.parse().expect("a context in base64url");
    let golden = golden.as_bytes();
    assert_frozen("the encoded context", hex(&token::seal(&token_key, &store_key, &seen)), hex(golden));
    assert_frozen("the context as clients read it", token::covered(golden), Ok(seen.context.clone()));
    assert_frozen("the decoded context", token::open(&token_key, &store_key, golden), Ok(seen));
}

#[test]
fn the_context_of_two_siblings_is_frozen() {
    let seen = ReadContext {
        guard: None,
        context: [Dot { actor: Actor(0xf12a5d5d3ea0fc0a), seq: 26 }].into_iter().collect(),
        spent: vec![0x3137d48123d9a0aa, 0x72f8e079f269819a],
    };
    check("carts", "c0", "AQEACvygPl1dKvEaAAAAAAAAAAIAqqDZI4HUNzGagWnyeeD4ci0k38QcYwh4pbS5zwHio_4", seen);
}

#[test]
fn the_context_of_a_strong_value_is_frozen() {
    let ballot = Ballot { counter: 353_641_990_325_365, proposer: 0xa952ba05b177009e };
    let seen = ReadContext { context: [ballot.dot()].into_iter().collect(), spent: Vec::new(), guard: None };
    check("strong", "visits", "AQEAngB3sQW6Uql1BDaxokEBAAAAxC11tiAGJ8ROnUsx3Y54TQ", seen);
}

#[test]
fn the_contexts_of_missing_keys_are_frozen() {
    check("carts", "nothing", "AQAAAADWuUxKiOXcOEtMxpWm8sh5", ReadContext::default());
    check("strong", "nothing", "AQAAAABKAGiUcwWksDd7s-2iAeQ_", ReadContext::default());
    assert_frozen("the condition that a key is absent", &token::ABSENT[..], &[0]);
}

/// Release 0.3.0 added guards (the state that protects a key from late retries) to contexts, as 64-bit words that older
/// nodes parse as ordinary fingerprints (hashes of versions). These tokens are written out field by field.
#[test]
fn the_contexts_with_guards_are_frozen() {
    const TAG_BYTES: usize = 16;
    let (token_key, store_key) = (TokenKey([7; 32]), StoreKey::of(b"carts", b"c0"));
    let (guard_mark, pins_mark) = (hex(b"guarded:"), hex(b"unspent:"));
    // The guard's words: its write fence (a cutoff time for late retries), its digest and one fingerprint.
    let words = format!("{guard_mark} 0100000000000000 0200000000000000 0300000000000000");
    for (pins, golden) in [
        (Some(Vec::new()), format!("01 0000 0400 {words}")),
        (Some(vec![[4, 5]]), format!("01 0000 0700 {words} {pins_mark} 0400000000000000 0500000000000000")),
        (None, format!("01 0000 0500 {words} {pins_mark}")),
    ] {
        let guard = GuardSummary { fence: 1, digest: 2, unspent: pins.map(Vec::into_boxed_slice) };
        let seen = ReadContext { guard: Some(guard), spent: vec![3], ..ReadContext::default() };
        let sealed = token::seal(&token_key, &store_key, &seen);
        assert_frozen("the encoded context", hex(&sealed[..sealed.len() - TAG_BYTES]), hex(&bytes(&golden)));
        assert_frozen("the decoded context", token::open(&token_key, &store_key, &sealed), Ok(seen));
    }
}
