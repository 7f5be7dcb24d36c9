//! Encodes and decodes the batched Merkle tree queries and replies that nodes exchange for anti-entropy.
//!
//! A decoded reply takes more memory than its message, and a message may point to the same list many times. The limit
//! therefore applies to the total number of hash sums and keys in all replies to a call.

use dynamo::{
    ident::StoreKey,
    merkle::{CELLS_MAX, Sketch},
    operation::Failure,
    peer::{AbridgedKeys, TreeAnswer, TreePath, TreeQuery, TreeRequest, TreeSum},
};

use super::{
    check_limit, decode_failure, decode_fixed, encode_failure, invalid, list_length, malformed,
    operation::{halves, whole},
    peer::{decode_view, encode_view, malformed_reply},
};
use crate::peer_capnp as wire;

/// Maximum number of requests per call.
pub const TREE_QUESTIONS_MAX: usize = 1024;

/// Maximum total number of keys in all replies to one call: 4 MiB when encoded, the limit of a batch.
pub const TREE_KEYS_MAX: usize = 65_536;

/// The fan-out of the tree.
const CHILDREN: usize = 256;

/// Maximum length of a path in the tree, in bits.
const PATH_BITS_MAX: u8 = 64;

/// The requests of a call, or the reason why one is invalid.
pub type TreeQuestions = Vec<Result<(TreeRequest, Sketch), Failure>>;

/// Reads the requests of a call. An invalid one gets an error of its own; if there are too many, the whole call is
/// refused.
pub fn decode_tree_questions(
    questions: capnp::struct_list::Reader<'_, wire::tree_question::Owned>,
) -> Result<TreeQuestions, Failure> {
    check_limit("questions", TREE_QUESTIONS_MAX, questions.len() as usize, "questions")?;
    Ok(questions.iter().map(question).collect())
}

/// Writes requests into a list of the same length.
pub fn encode_tree_questions<'a>(
    mut list: capnp::struct_list::Builder<'_, wire::tree_question::Owned>,
    questions: impl IntoIterator<Item = &'a (TreeRequest, Sketch)>,
) {
    for (at, (TreeRequest { view, path, ask }, Sketch(sketch))) in (0..list.len()).zip(questions) {
        let mut wire = list.reborrow().get(at);
        encode_view(wire.reborrow().init_view(), view);
        wire.set_path(path.prefix);
        wire.set_path_bits(path.bits);
        if !sketch.is_empty() {
            wire.set_sketch(sketch);
        }
        match ask {
            TreeQuery::Sum => wire.set_sum(()),
            TreeQuery::Children => wire.set_children(()),
            TreeQuery::Keys(most) => wire.set_keys(*most),
        }
    }
}

/// Reads the replies to `expected` requests, which must be as many and in the same order. A single error for several
/// requests applies to all of them.
pub fn decode_tree_answers(
    answers: capnp::struct_list::Reader<'_, wire::tree_answer::Owned>,
    expected: usize,
) -> Result<Vec<TreeAnswer>, Failure> {
    let count = answers.len() as usize;
    if count != expected {
        if count == 1
            && let Ok(wire::tree_answer::Error(Ok(error))) = answers.get(0).which()
        {
            return Err(decode_failure(error));
        }
        return Err(malformed_reply(format!("received {count} responses to {expected} queries")));
    }
    let mut keys_left = TREE_KEYS_MAX;
    let read = |wire| answer(wire, &mut keys_left).unwrap_or_else(TreeAnswer::Failed);
    Ok(answers.iter().map(read).collect())
}

/// Writes replies into a list of the same length.
pub fn encode_tree_answers<'a>(
    mut list: capnp::struct_list::Builder<'_, wire::tree_answer::Owned>,
    answers: impl IntoIterator<Item = &'a TreeAnswer>,
) {
    for (at, answer) in (0..list.len()).zip(answers) {
        let mut wire = list.reborrow().get(at);
        match answer {
            TreeAnswer::Sum(sum) => encode_sum(wire.init_sum(), sum),
            TreeAnswer::Children(children) => {
                let mut list = wire.init_children(list_length(children.len()));
                for (at, child) in (0..list.len()).zip(children) {
                    encode_sum(list.reborrow().get(at), child);
                }
            }
            TreeAnswer::Keys { keys, more } => {
                wire.set_more(*more);
                encode_keys(wire.init_keys(list_length(keys.len())), keys);
            }
            TreeAnswer::Abridged(AbridgedKeys { matched, keys, whole }) => {
                let mut wire = wire.init_abridged();
                let mut list = wire.reborrow().init_matched(list_length(matched.len()));
                (0..list.len()).zip(matched).for_each(|(at, is_matched)| list.set(at, *is_matched));
                encode_keys(wire.reborrow().init_keys(list_length(keys.len())), keys);
                encode_sum(wire.init_whole(), whole);
            }
            TreeAnswer::Stale(view) => encode_view(wire.init_stale(), view),
            TreeAnswer::Failed(failure) => encode_failure(wire.init_error(), failure),
        }
    }
}

fn question(question: wire::tree_question::Reader<'_>) -> Result<(TreeRequest, Sketch), Failure> {
    let view = decode_view(question.get_view())?;
    let path = TreePath { prefix: question.get_path(), bits: question.get_path_bits() };
    if path.bits > PATH_BITS_MAX || path.bits < view.bits {
        let (bits, least) = (path.bits, view.bits);
        return Err(invalid(
            "pathBits",
            format_args!("{bits}, but a path in this partition must have {least} to 64 bits"),
        ));
    }
    let beyond = u64::MAX.checked_shr(u32::from(path.bits)).unwrap_or(0);
    let partition = path.prefix.checked_shr(64 - u32::from(view.bits)).unwrap_or(0);
    if path.prefix & beyond != 0 || partition != u64::from(view.prefix) {
        return Err(invalid("path", "it has more bits than pathBits, or belongs to another partition"));
    }
    let ask = match question.which() {
        Ok(wire::tree_question::Sum(())) => TreeQuery::Sum,
        Ok(wire::tree_question::Children(())) if path.bits > PATH_BITS_MAX - 8 => {
            return Err(invalid("children", format_args!("a path of {} bits has no children", path.bits)));
        }
        Ok(wire::tree_question::Children(())) => TreeQuery::Children,
        Ok(wire::tree_question::Keys(most)) => TreeQuery::Keys(most),
        Err(unknown) => return Err(invalid("question", format_args!("kind {} is unknown to this node", unknown.0))),
    };
    let sketch = question.get_sketch().map_err(|error| malformed("sketch", error))?;
    check_limit("sketch", CELLS_MAX, sketch.len(), "cells")?;
    Ok((TreeRequest { view, path, ask }, Sketch(sketch.to_vec())))
}

fn answer(wire: wire::tree_answer::Reader<'_>, keys_left: &mut usize) -> Result<TreeAnswer, Failure> {
    match wire.which() {
        Ok(wire::tree_answer::Sum(sum)) => Ok(TreeAnswer::Sum(decode_sum(sum.map_err(unreadable)?))),
        Ok(wire::tree_answer::Children(children)) => {
            let children = children.map_err(unreadable)?;
            if children.len() as usize != CHILDREN {
                return Err(malformed_reply(format!("{} children instead of {CHILDREN}", children.len())));
            }
            Ok(TreeAnswer::Children(children.iter().map(decode_sum).collect()))
        }
        Ok(wire::tree_answer::Keys(keys)) => {
            Ok(TreeAnswer::Keys { keys: decode_keys(keys.map_err(unreadable)?, keys_left)?, more: wire.get_more() })
        }
        Ok(wire::tree_answer::Abridged(abridged)) => {
            let abridged = abridged.map_err(unreadable)?;
            let matched = abridged.get_matched().map_err(unreadable)?;
            if matched.len() as usize > CELLS_MAX {
                return Err(malformed_reply(format!("{} cells, but a sketch has at most {CELLS_MAX}", matched.len())));
            }
            Ok(TreeAnswer::Abridged(AbridgedKeys {
                matched: matched.iter().collect(),
                keys: decode_keys(abridged.get_keys().map_err(unreadable)?, keys_left)?,
                whole: decode_sum(abridged.get_whole().map_err(unreadable)?),
            }))
        }
        Ok(wire::tree_answer::Stale(view)) => {
            decode_view(view).map(TreeAnswer::Stale).map_err(|failure| malformed_reply(failure.message.into_owned()))
        }
        Ok(wire::tree_answer::Error(error)) => Ok(TreeAnswer::Failed(error.map_or_else(unreadable, decode_failure))),
        Err(unknown) => Err(malformed_reply(format!("unknown response kind {}", unknown.0))),
    }
}

fn decode_keys(
    keys: capnp::struct_list::Reader<'_, wire::tree_key::Owned>,
    keys_left: &mut usize,
) -> Result<Vec<(StoreKey, u128)>, Failure> {
    let count = keys.len() as usize;
    *keys_left = keys_left
        .checked_sub(count)
        .ok_or_else(|| malformed_reply(format!("received more than {TREE_KEYS_MAX} keys at once")))?;
    let mut read: Vec<(StoreKey, u128)> = Vec::with_capacity(count);
    for key in keys.iter() {
        let store_key = StoreKey(
            decode_fixed("storeKey", key.get_store_key())
                .map_err(|failure| malformed_reply(failure.message.into_owned()))?,
        );
        if read.last().is_some_and(|(last, _)| *last >= store_key) {
            return Err(malformed_reply("keys are not in ascending order".to_owned()));
        }
        let digest = key.get_digest().map_err(unreadable)?;
        read.push((store_key, whole(digest.get_high(), digest.get_low())));
    }
    Ok(read)
}

fn encode_keys(mut list: capnp::struct_list::Builder<'_, wire::tree_key::Owned>, keys: &[(StoreKey, u128)]) {
    for (at, (store_key, digest)) in (0..list.len()).zip(keys) {
        let mut entry = list.reborrow().get(at);
        entry.set_store_key(&store_key.0);
        let (high, low) = halves(*digest);
        let mut digest = entry.init_digest();
        digest.set_high(high);
        digest.set_low(low);
    }
}

fn unreadable(error: capnp::Error) -> Failure {
    malformed_reply(error.to_string())
}

fn decode_sum(sum: wire::tree_sum::Reader<'_>) -> TreeSum {
    TreeSum { count: sum.get_count(), sum: sum.get_sum() }
}

fn encode_sum(mut wire: wire::tree_sum::Builder<'_>, sum: &TreeSum) {
    wire.set_count(sum.count);
    wire.set_sum(sum.sum);
}
