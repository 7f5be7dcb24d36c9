//! Encodes and decodes the results of client operations, singly and in batches. Each result has a *receipt*, which
//! lists the nodes that responded.

use std::ops::Range;

use dynamo::{
    cpu_cache,
    operation::{ErrorCode, Failure, Outcome, Receipt, Reply, SUM_BYTES_MAX, Sibling},
    token,
};

use super::{
    BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX, CONTEXT_BYTES_MAX,
    batch_buffer::{BatchBuffer, SharedBuffer, Span},
    decode_failure, encode_failure,
    failure::{decode_receipt, encode_receipt},
    list_length,
    operation::{halves, whole},
};
use crate::kv_capnp as wire;

/// Maximum number of siblings (concurrent values) accepted in one result. A merge can combine the siblings of every
/// owner and fallback in all regions, so this is far above the limit for a write.
const SIBLINGS_MAX: usize = u16::MAX as usize;

/// Maximum total size of the values, keys and contexts in a reply: no frame is larger.
const REPLY_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Writes the results of a batch into a list of the same length. A thousand gets may find more than fits into a frame:
/// values beyond [`BATCH_BYTES_MAX`] are replaced by errors that ask for a smaller batch. The first value is always
/// sent, so that a single get succeeds.
pub fn encode_replies<'a>(
    mut list: capnp::struct_list::Builder<'_, wire::result::Owned>,
    replies: impl IntoIterator<Item = &'a Reply> + Clone,
) {
    for reply in replies.clone() {
        if let Outcome::Stored { context: Some(context), .. } = &reply.outcome {
            cpu_cache::prefetch(&context[..]);
        }
    }
    let mut bytes_left = BATCH_BYTES_MAX;
    for (at, reply) in (0..list.len()).zip(replies) {
        let result = list.reborrow().get(at);
        let bytes = found_bytes(reply);
        if bytes > bytes_left.max(SUM_BYTES_MAX) && bytes_left < BATCH_BYTES_MAX {
            encode_failure(result.init_error(), &reply_too_large(bytes));
        } else {
            bytes_left = bytes_left.saturating_sub(bytes);
            encode_reply(result, reply);
        }
    }
}

pub fn encode_reply(mut result: wire::result::Builder<'_>, reply: &Reply) {
    if reply.receipt != Receipt::default() {
        encode_receipt(result.reborrow().init_receipt(), &reply.receipt);
    }
    match &reply.outcome {
        Outcome::Found { siblings, context } => {
            let mut found = result.init_found();
            found.set_context(context);
            let mut list = found.init_siblings(list_length(siblings.len()));
            for (at, sibling) in (0..).zip(siblings) {
                encode_sibling(list.reborrow().get(at), sibling);
            }
        }
        Outcome::NotFound { context } => {
            let mut not_found = result.init_not_found();
            if !context.is_empty() {
                not_found.set_context(context);
            }
        }
        Outcome::Stored { context, siblings, clock } => {
            let mut stored = result.init_stored();
            match context {
                Some(context) if token::is_sealed(context) => stored.set_context(context),
                Some(covered) => stored.set_covered(covered),
                None => {}
            }
            stored.set_siblings(*siblings);
            stored.set_clock(*clock);
        }
        Outcome::Failed(failure) => encode_failure(result.init_error(), failure),
    }
}

/// Reads the results of a batch of `expected` operations, which must be as many and in the same order. A node that
/// refused the whole batch sends a single error, which applies to all of them.
pub fn decode_replies(
    results: capnp::struct_list::Reader<'_, wire::result::Owned>,
    expected: usize,
) -> Result<Vec<Reply>, Failure> {
    let count = results.len() as usize;
    if count == expected {
        return Ok(decode_all(results.iter(), count));
    }
    if count == 1
        && let Outcome::Failed(failure) = decode_reply(results.get(0)).outcome
    {
        return Err(failure);
    }
    Err(malformed_reply(format!("received {count} results for {expected} operations")))
}

pub fn decode_reply(result: wire::result::Reader<'_>) -> Reply {
    let mut replies = decode_all(std::iter::once(result), 1);
    replies.pop().unwrap_or_else(|| refusal(malformed_reply("no result".to_owned())))
}

fn decode_all<'a>(results: impl Iterator<Item = wire::result::Reader<'a>>, count: usize) -> Vec<Reply> {
    let mut reading = Reading {
        gather: BatchBuffer::new(REPLY_BYTES_MAX, 2 * count.min(BATCH_OPERATIONS_MAX)),
        siblings: Vec::with_capacity(count),
    };
    let drafts: Vec<(Draft, Receipt)> =
        results.map(|result| (reading.result(result).unwrap_or_else(Draft::Failed), receipt(result))).collect();
    let (gathered, siblings) = (reading.gather.finish(), reading.siblings);
    drafts.into_iter().map(|(draft, receipt)| Reply { outcome: draft.finish(&gathered, &siblings), receipt }).collect()
}

/// A result whose byte strings and siblings are ranges of the batch's shared buffers.
enum Draft {
    Found { siblings: Range<usize>, context: Span },
    NotFound { context: Span },
    Stored { context: Option<Span>, siblings: u16, clock: u64 },
    Failed(Failure),
}

struct DraftSibling {
    value: Span,
    value_bytes: u32,
    clock: u64,
    hash: u128,
    expires: u64,
}

impl Draft {
    fn finish(self, bytes: &SharedBuffer, all: &[DraftSibling]) -> Outcome {
        match self {
            Self::Found { siblings, context } => {
                let siblings = all[siblings].iter().map(|sibling| sibling.finish(bytes)).collect();
                Outcome::Found { siblings, context: bytes.slice(context) }
            }
            Self::NotFound { context } => Outcome::NotFound { context: bytes.slice(context) },
            Self::Stored { context, siblings, clock } => {
                Outcome::Stored { context: context.map(|context| bytes.slice(context)), siblings, clock }
            }
            Self::Failed(failure) => Outcome::Failed(failure),
        }
    }
}

impl DraftSibling {
    fn finish(&self, bytes: &SharedBuffer) -> Sibling {
        let Self { value, value_bytes, clock, hash, expires } = *self;
        Sibling { value: bytes.slice(value), value_bytes, clock, hash, expires }
    }
}

struct Reading<'m> {
    gather: BatchBuffer<'m>,
    siblings: Vec<DraftSibling>,
}

impl<'m> Reading<'m> {
    fn result(&mut self, result: wire::result::Reader<'m>) -> Result<Draft, Failure> {
        match result.which() {
            Ok(wire::result::Found(found)) => self.found(found.map_err(unreadable)?),
            Ok(wire::result::NotFound(not_found)) => {
                Ok(Draft::NotFound { context: self.context(not_found.map_err(unreadable)?.get_context())? })
            }
            Ok(wire::result::Stored(stored)) => {
                let stored = stored.map_err(unreadable)?;
                let context = match stored.has_context() {
                    true => Some(self.context(stored.get_context())?),
                    false if stored.has_covered() => Some(self.context(stored.get_covered())?),
                    false => None,
                };
                Ok(Draft::Stored { context, siblings: stored.get_siblings(), clock: stored.get_clock() })
            }
            Ok(wire::result::Error(error)) => Err(error.map_or_else(unreadable, decode_failure)),
            Err(unknown) => Err(malformed_reply(format!("unknown result kind {}", unknown.0))),
        }
    }

    fn found(&mut self, found: wire::found::Reader<'m>) -> Result<Draft, Failure> {
        let list = found.get_siblings().map_err(unreadable)?;
        let (first, count) = (self.siblings.len(), list.len() as usize);
        if !(1..=SIBLINGS_MAX).contains(&count) {
            return Err(malformed_reply(format!("found.siblings: {count} entries instead of 1 to {SIBLINGS_MAX}")));
        }
        for sibling in list.iter() {
            let draft = DraftSibling {
                value: self.add(sibling.get_value().map_err(unreadable)?)?,
                value_bytes: sibling.get_value_bytes(),
                clock: sibling.get_clock(),
                hash: whole(sibling.get_hash_high(), sibling.get_hash_low()),
                expires: sibling.get_expires(),
            };
            self.siblings.push(draft);
        }
        Ok(Draft::Found { siblings: first..first + count, context: self.context(found.get_context())? })
    }

    fn context(&mut self, context: capnp::Result<&'m [u8]>) -> Result<Span, Failure> {
        let context = context.map_err(unreadable)?;
        if context.len() > CONTEXT_BYTES_MAX {
            let got = context.len();
            return Err(malformed_reply(format!("context: {got} bytes, but at most {CONTEXT_BYTES_MAX} are allowed")));
        }
        self.add(context)
    }

    fn add(&mut self, bytes: &'m [u8]) -> Result<Span, Failure> {
        self.gather
            .add(bytes)
            .map_err(|got| malformed_reply(format!("{got} bytes of results, but the limit is {REPLY_BYTES_MAX}")))
    }
}

fn receipt(result: wire::result::Reader<'_>) -> Receipt {
    match result.has_receipt() {
        true => result.get_receipt().map_or_else(|_| Receipt::default(), decode_receipt),
        false => Receipt::default(),
    }
}

/// The bytes of the values in a reply.
pub fn found_bytes(reply: &Reply) -> usize {
    match &reply.outcome {
        Outcome::Found { siblings, .. } => siblings.iter().map(|sibling| sibling.value.len()).sum(),
        Outcome::NotFound { .. } | Outcome::Stored { .. } | Outcome::Failed(_) => 0,
    }
}

fn reply_too_large(bytes: usize) -> Failure {
    let message = format!("the values do not fit in one reply; request these {bytes} bytes in a smaller batch");
    Failure { retryable: true, ..Failure::new(ErrorCode::TooLarge, message) }
}

fn encode_sibling(mut wire: wire::sibling::Builder<'_>, sibling: &Sibling) {
    if !sibling.value.is_empty() {
        wire.set_value(&sibling.value);
    }
    wire.set_value_bytes(sibling.value_bytes);
    wire.set_clock(sibling.clock);
    let (high, low) = halves(sibling.hash);
    wire.set_hash_high(high);
    wire.set_hash_low(low);
    wire.set_expires(sibling.expires);
}

fn unreadable(error: capnp::Error) -> Failure {
    malformed_reply(error.to_string())
}

/// The error for a malformed reply: it is unknown what the node did.
fn malformed_reply(problem: String) -> Failure {
    Failure {
        maybe_applied: true,
        ..Failure::new(ErrorCode::Internal, format!("cannot decode the node's reply: {problem}"))
    }
}

/// The reply to an operation that was refused.
pub fn refusal(failure: Failure) -> Reply {
    Reply { outcome: Outcome::Failed(failure), receipt: Receipt::default() }
}
