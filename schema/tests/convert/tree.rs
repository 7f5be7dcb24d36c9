//! Tests for the encoding of Merkle tree queries and replies: they survive a round trip, and malformed ones are decoded
//! within limits.

use capnp::{
    message::{Builder, HeapAllocator, ReaderOptions},
    serialize,
};
use dynamo::{
    ident::StoreKey,
    layout::View,
    merkle::{CELLS_MAX, Sketch},
    operation::{ErrorCode, Failure},
    peer::{AbridgedKeys, TreeAnswer, TreePath, TreeQuery, TreeRequest, TreeSum},
};
use proptest::{
    collection::{btree_map, vec},
    prelude::*,
};
use schema::{
    convert::{self, TREE_KEYS_MAX, TREE_QUESTIONS_MAX},
    peer_capnp,
};

fn message() -> Builder<HeapAllocator> {
    Builder::new_default()
}

fn asked(questions: &[(TreeRequest, Sketch)]) -> Vec<Result<(TreeRequest, Sketch), Failure>> {
    let mut message = message();
    let root = message.init_root::<peer_capnp::tree_request::Builder<'_>>();
    let mut list = root.init_questions(questions.len() as u32);
    convert::encode_tree_questions(list.reborrow(), questions);
    convert::decode_tree_questions(list.into_reader()).unwrap()
}

fn answered(answers: &[TreeAnswer]) -> Result<Vec<TreeAnswer>, Failure> {
    let mut message = message();
    let root = message.init_root::<peer_capnp::tree_reply::Builder<'_>>();
    let mut list = root.init_answers(answers.len() as u32);
    convert::encode_tree_answers(list.reborrow(), answers);
    convert::decode_tree_answers(list.into_reader(), answers.len())
}

fn view(prefix: u32, bits: u8) -> View {
    View { prefix, bits, lo: 3, hi: 4 }
}

fn question() -> impl Strategy<Value = (TreeRequest, Sketch)> {
    let ask = prop_oneof![Just(TreeQuery::Sum), Just(TreeQuery::Children), any::<u32>().prop_map(TreeQuery::Keys)];
    (any::<u64>(), 0..=20_u8, 0..=36_u8, ask, vec(any::<u8>(), 0..40)).prop_map(|(id, bits, deeper, ask, sketch)| {
        let path_bits = bits + deeper;
        let first = |bits: u8| if bits == 0 { 0 } else { id >> (64 - bits) << (64 - bits) };
        let prefix = if bits == 0 { 0 } else { (id >> (64 - bits)) as u32 };
        let path = TreePath { prefix: first(path_bits), bits: path_bits };
        (TreeRequest { view: view(prefix, bits), path, ask }, Sketch(sketch))
    })
}

fn sum() -> impl Strategy<Value = TreeSum> {
    any::<(u64, u64)>().prop_map(|(count, sum)| TreeSum { count, sum })
}

fn keys() -> impl Strategy<Value = Vec<(StoreKey, u128)>> {
    btree_map(any::<[u8; 32]>().prop_map(StoreKey), any::<u128>(), 0..50).prop_map(Vec::from_iter)
}

fn answer() -> impl Strategy<Value = TreeAnswer> {
    prop_oneof![
        sum().prop_map(TreeAnswer::Sum),
        vec(sum(), 256).prop_map(TreeAnswer::Children),
        (keys(), any::<bool>()).prop_map(|(keys, more)| TreeAnswer::Keys { keys, more }),
        (vec(any::<bool>(), 0..40), keys(), sum())
            .prop_map(|(matched, keys, whole)| TreeAnswer::Abridged(AbridgedKeys { matched, keys, whole })),
        Just(TreeAnswer::Stale(view(5, 3))),
        Just(TreeAnswer::Failed(Failure::new(ErrorCode::StaleView, "this node holds no such partition"))),
    ]
}

proptest! {
    #[test]
    fn questions_arrive_as_they_were_asked(questions in vec(question(), 0..20)) {
        let expected: Vec<Result<_, Failure>> = questions.iter().cloned().map(Ok).collect();
        prop_assert_eq!(asked(&questions), expected);
    }

    #[test]
    fn answers_arrive_as_they_were_given(answers in vec(answer(), 0..8)) {
        prop_assert_eq!(answered(&answers), Ok(answers));
    }

    #[test]
    fn damaged_messages_end_in_failures_and_not_in_panics(
        answers in vec(answer(), 1..4),
        questions in vec(question(), 1..4),
        flips in vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
    ) {
        let mut message = message();
        let root = message.init_root::<peer_capnp::tree_reply::Builder<'_>>();
        convert::encode_tree_answers(root.init_answers(answers.len() as u32), &answers);
        let mut bytes = serialize::write_message_to_words(&message);
        for (at, flip) in &flips {
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
        }
        if let Ok(reader) = serialize::read_message(&bytes[..], ReaderOptions::new())
            && let Ok(reply) = reader.get_root::<peer_capnp::tree_reply::Reader<'_>>()
            && let Ok(list) = reply.get_answers()
        {
            let read = convert::decode_tree_answers(list, answers.len());
            let keys: usize = read.iter().flatten().map(|answer| answer.keys().len()).sum();
            prop_assert!(keys <= TREE_KEYS_MAX);
        }
        let mut message = Builder::new_default();
        let root = message.init_root::<peer_capnp::tree_request::Builder<'_>>();
        convert::encode_tree_questions(root.init_questions(questions.len() as u32), &questions);
        let mut bytes = serialize::write_message_to_words(&message);
        for (at, flip) in &flips {
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
        }
        if let Ok(reader) = serialize::read_message(&bytes[..], ReaderOptions::new())
            && let Ok(request) = reader.get_root::<peer_capnp::tree_request::Reader<'_>>()
            && let Ok(list) = request.get_questions()
            && let Ok(read) = convert::decode_tree_questions(list)
        {
            for (question, _) in read.into_iter().flatten() {
                prop_assert!(question.path.bits >= question.view.bits && question.path.bits <= 64);
            }
        }
    }
}

#[test]
fn paths_that_lead_out_of_their_partition_are_refused() {
    let odd = [
        (view(1, 4), TreePath { prefix: 2 << 60, bits: 8 }, TreeQuery::Sum, "path"),
        (view(1, 4), TreePath { prefix: 1 << 60, bits: 3 }, TreeQuery::Sum, "pathBits"),
        (view(1, 4), TreePath { prefix: 1 << 60, bits: 65 }, TreeQuery::Sum, "pathBits"),
        (view(1, 4), TreePath { prefix: 1 << 60 | 1, bits: 12 }, TreeQuery::Sum, "path"),
        (view(0, 0), TreePath { prefix: 0, bits: 60 }, TreeQuery::Children, "children"),
        (view(9, 3), TreePath { prefix: 0, bits: 3 }, TreeQuery::Sum, "view"),
    ];
    for (view, path, ask, field) in odd {
        let failure = asked(&[(TreeRequest { view, path, ask }, Sketch::default())]).remove(0).unwrap_err();
        assert_eq!(failure.code, ErrorCode::InvalidRequest);
        assert!(failure.message.starts_with(field), "{}", failure.message);
    }
}

#[test]
fn sketches_and_their_answers_have_a_bounded_number_of_cells() {
    let question = TreeRequest { view: view(0, 0), path: TreePath { prefix: 0, bits: 0 }, ask: TreeQuery::Keys(9) };
    for (cells, is_accepted) in [(CELLS_MAX, true), (CELLS_MAX + 1, false)] {
        assert_eq!(asked(&[(question, Sketch(vec![1; cells]))])[0].is_ok(), is_accepted);
        let answer = AbridgedKeys { matched: vec![true; cells], keys: Vec::new(), whole: TreeSum::default() };
        let read = answered(&[TreeAnswer::Abridged(answer)]).unwrap();
        assert_eq!(matches!(read[0], TreeAnswer::Abridged(_)), is_accepted);
    }
}

#[test]
fn a_call_has_at_most_1024_questions() {
    let mut message = message();
    let root = message.init_root::<peer_capnp::tree_request::Builder<'_>>();
    let list = root.init_questions(TREE_QUESTIONS_MAX as u32 + 1).into_reader();
    assert_eq!(convert::decode_tree_questions(list).unwrap_err().code, ErrorCode::TooLarge);
}

#[test]
fn the_number_of_answers_must_be_right_unless_one_error_speaks_for_all() {
    let failure = Failure::new(ErrorCode::ShuttingDown, "this node is shutting down");
    let mut message = message();
    let root = message.init_root::<peer_capnp::tree_reply::Builder<'_>>();
    let mut list = root.init_answers(1);
    convert::encode_tree_answers(list.reborrow(), [&TreeAnswer::Failed(failure.clone())]);
    assert_eq!(convert::decode_tree_answers(list.reborrow().into_reader(), 3), Err(failure));
    convert::encode_tree_answers(list.reborrow(), [&TreeAnswer::Sum(TreeSum::default())]);
    assert!(convert::decode_tree_answers(list.into_reader(), 3).unwrap_err().message.contains("1 responses"));
}

#[test]
fn answers_of_a_peer_that_is_wrong_are_failures() {
    let too_few = TreeAnswer::Children(vec![TreeSum::default(); 255]);
    let backwards = TreeAnswer::Keys { keys: vec![(StoreKey([2; 32]), 1), (StoreKey([1; 32]), 1)], more: false };
    let read = answered(&[too_few, backwards, TreeAnswer::Sum(TreeSum { count: 1, sum: 2 })]).unwrap();
    assert!(matches!(read[0], TreeAnswer::Failed(_)) && matches!(read[1], TreeAnswer::Failed(_)), "{read:?}");
    assert_eq!(read[2], TreeAnswer::Sum(TreeSum { count: 1, sum: 2 }), "the others stand");
}

#[test]
fn keys_are_bounded_over_all_answers_together() {
    let many = |first: u8| {
        let keys = (0..TREE_KEYS_MAX as u32 / 2 + 1).map(|at| {
            let mut key = [first; 32];
            key[1..5].copy_from_slice(&at.to_be_bytes());
            (StoreKey(key), 7)
        });
        TreeAnswer::Keys { keys: keys.collect(), more: false }
    };
    let read = answered(&[many(1), many(2)]).unwrap();
    assert!(matches!(read[0], TreeAnswer::Keys { .. }));
    assert!(matches!(read[1], TreeAnswer::Failed(_)));
}
