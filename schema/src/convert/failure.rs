//! Encodes and decodes the types that nearly every message contains: errors, consistency levels and receipts (the lists
//! of nodes that responded to an operation).

use dynamo::{
    layout::{Level, NodeIndex},
    operation::{Consistency, ErrorCode, Failure, Receipt, StaleStamp},
};

use super::{lenient_text, list_length, malformed};
use crate::common_capnp as wire;

/// Maximum number of nodes kept from a list of owners or responders: seven old and seven new owners, and their
/// fallbacks.
const NODES_LISTED_MAX: usize = 32;

pub fn encode_failure(mut error: wire::error::Builder<'_>, failure: &Failure) {
    error.set_code(wire_code(failure.code));
    error.set_message(&*failure.message);
    error.set_retryable(failure.retryable);
    error.set_maybe_applied(failure.maybe_applied);
    error.set_retry_after_ms(failure.retry_after_ms);
    error.set_need(failure.need);
    error.set_got(failure.got);
    if let Some(stale) = &failure.stale_stamp {
        let mut wire = error.reborrow().init_stale_stamp();
        wire.set_now(stale.now);
        wire.set_least(stale.least);
    }
    if !failure.owners.is_empty() {
        encode_nodes(error.init_owners(list_length(failure.owners.len())), &failure.owners);
    }
}

/// Reads a failure. Reading one can't fail: as the schema says, an unknown code becomes [`ErrorCode::Internal`].
pub fn decode_failure(error: wire::error::Reader<'_>) -> Failure {
    let stale = error.has_stale_stamp().then(|| error.get_stale_stamp().ok()).flatten();
    Failure {
        stale_stamp: stale.map(|stale| Box::new(StaleStamp { now: stale.get_now(), least: stale.get_least() })),
        code: error.get_code().map_or(ErrorCode::Internal, error_code),
        message: lenient_text(error.get_message()).into(),
        retryable: error.get_retryable(),
        maybe_applied: error.get_maybe_applied(),
        retry_after_ms: error.get_retry_after_ms(),
        need: error.get_need(),
        got: error.get_got(),
        owners: decode_nodes(error.get_owners()),
    }
}

/// Reads the error field of a reply, where null means success.
pub fn decode_optional_failure(has: bool, error: capnp::Result<wire::error::Reader<'_>>) -> Result<(), Failure> {
    if !has {
        return Ok(());
    }
    Err(error.map_or_else(|problem| malformed("error", problem), decode_failure))
}

/// Defines both conversions from one list. Their matches are exhaustive, so a missing code does not compile.
macro_rules! error_codes {
    ($($name:ident),*) => {
        /// Converts the schema's error code.
        pub fn error_code(code: wire::ErrorCode) -> ErrorCode {
            match code {
                $(wire::ErrorCode::$name => ErrorCode::$name,)*
            }
        }

        fn wire_code(code: ErrorCode) -> wire::ErrorCode {
            match code {
                $(ErrorCode::$name => wire::ErrorCode::$name,)*
            }
        }
    };
}

error_codes! {
    Internal, InvalidRequest, TooLarge, TooManySiblings, Unavailable, QuorumTimeout, Overloaded, Unsupported,
    Unauthenticated, Forbidden, Corrupt, StaleView, StorageFull, ShuttingDown, WrongCluster, Conflict
}

pub(super) fn encode_consistency(mut wire: wire::consistency::Builder<'_>, consistency: &Consistency) {
    wire.set_level(wire_level(consistency.level));
    wire.set_r(consistency.r.into());
    wire.set_w(consistency.w.into());
    wire.set_n(consistency.n);
    wire.set_for_update(consistency.is_for_update);
}

pub(super) fn decode_consistency(
    consistency: capnp::Result<wire::consistency::Reader<'_>>,
) -> Result<Consistency, Failure> {
    let consistency = consistency.map_err(|error| malformed("consistency", error))?;
    let level = match consistency.get_level() {
        Ok(wire::Level::Bucket) => None,
        Ok(wire::Level::One) => Some(Level::One),
        Ok(wire::Level::Available) => Some(Level::Available),
        Ok(wire::Level::Quorum) => Some(Level::Quorum),
        Ok(wire::Level::All) => Some(Level::All),
        Err(unknown) => {
            return Err(super::invalid(
                "consistency.level",
                format_args!("{} is not a known consistency level; expected 0 to 4", unknown.0),
            ));
        }
    };
    Ok(Consistency {
        level,
        r: consistency.get_r().into(),
        w: consistency.get_w().into(),
        n: consistency.get_n(),
        is_for_update: consistency.get_for_update(),
    })
}

fn wire_level(level: Option<Level>) -> wire::Level {
    match level {
        None => wire::Level::Bucket,
        Some(Level::One) => wire::Level::One,
        Some(Level::Available) => wire::Level::Available,
        Some(Level::Quorum) => wire::Level::Quorum,
        Some(Level::All) => wire::Level::All,
    }
}

pub(super) fn encode_receipt(mut wire: wire::receipt::Builder<'_>, receipt: &Receipt) {
    wire.set_epoch(receipt.epoch);
    wire.set_need(receipt.need);
    wire.set_durable(receipt.durable);
    wire.set_stand_ins(receipt.stand_ins);
    wire.set_repaired(receipt.repaired);
    wire.set_replicas(receipt.replicas);
    if !receipt.answered.is_empty() {
        encode_nodes(wire.init_answered(list_length(receipt.answered.len())), &receipt.answered);
    }
}

pub(super) fn decode_receipt(receipt: wire::receipt::Reader<'_>) -> Receipt {
    Receipt {
        answered: decode_nodes(receipt.get_answered()),
        epoch: receipt.get_epoch(),
        need: receipt.get_need(),
        durable: receipt.get_durable(),
        stand_ins: receipt.get_stand_ins(),
        repaired: receipt.get_repaired(),
        replicas: receipt.get_replicas(),
    }
}

pub(super) fn encode_nodes(mut list: capnp::primitive_list::Builder<'_, u16>, nodes: &[NodeIndex]) {
    for (at, node) in (0..).zip(nodes) {
        list.set(at, node.0);
    }
}

/// The nodes are only information, so a malformed list counts as empty.
fn decode_nodes(list: capnp::Result<capnp::primitive_list::Reader<'_, u16>>) -> Vec<NodeIndex> {
    list.map_or_else(|_| Vec::new(), |list| list.iter().take(NODES_LISTED_MAX).map(NodeIndex).collect())
}
