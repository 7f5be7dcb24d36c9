//! Encodes and decodes the commits of clients, and the steps of transactions that nodes forward to each other.

use bytes::Bytes;
use dynamo::{
    codec::Codec,
    ident::{BUCKET_BYTES_MAX, BUCKET_DEFAULT, KEY_BYTES_MAX, OpId},
    operation::{Action, Address, Failure, Operation, Part, PartWrite, Precondition, Step, Transaction},
    reserved, token,
    transaction::{BYTES_MAX, KEYS_MAX},
};

use super::{
    CONTEXT_BYTES_MAX, bounded_data, check_limit, decode_fixed,
    failure::{decode_consistency, encode_consistency},
    invalid, list_length, malformed,
};
use crate::kv_capnp::{commit, part, step};

pub(super) fn encode_commit(mut wire: commit::Builder<'_>, operation: &Operation, transaction: &Transaction, id: OpId) {
    wire.set_record(&operation.address.key);
    wire.set_has_idempotency_key(transaction.has_idempotency_key);
    wire.set_op_client(id.client);
    wire.set_op_sequence(id.sequence);
    encode_consistency(wire.reborrow().init_consistency(), &operation.consistency);
    let mut parts = wire.init_parts(list_length(transaction.parts.len()));
    (0..).zip(&transaction.parts).for_each(|(at, part)| encode_part(parts.reborrow().get(at), part));
}

pub(super) fn decode_commit(wire: commit::Reader<'_>, value_bytes_max: usize) -> Result<Operation, Failure> {
    let list = wire.get_parts().map_err(|error| malformed("parts", error))?;
    check_limit("parts", KEYS_MAX, list.len() as usize, "keys")?;
    let (mut parts, mut bytes) = (Vec::with_capacity(list.len() as usize), 0);
    for part in list {
        let part = decode_part(part, value_bytes_max)?;
        bytes += part.bytes();
        check_limit("parts", BYTES_MAX, bytes, "bytes")?;
        parts.push(part);
    }
    let transaction = Transaction { parts, has_idempotency_key: wire.get_has_idempotency_key() };
    let record = decode_fixed("record", wire.get_record())?;
    let mut operation = transaction.into_operation(record, decode_consistency(wire.get_consistency())?);
    operation.action.set_op_id(OpId { client: wire.get_op_client(), sequence: wire.get_op_sequence() });
    Ok(operation)
}

pub(super) fn encode_step(mut wire: step::Builder<'_>, operation: &Operation, step: &Step, id: OpId) {
    wire.set_bucket(&operation.address.bucket);
    wire.set_key(&operation.address.key);
    wire.set_step(&step.encode());
    wire.set_op_client(id.client);
    wire.set_op_sequence(id.sequence);
    encode_consistency(wire.init_consistency(), &operation.consistency);
}

pub(super) fn decode_step(wire: step::Reader<'_>) -> Result<Operation, Failure> {
    let encoded = wire.get_step().map_err(|error| malformed("step", error))?;
    let step = Step::decode(encoded).map_err(|error| invalid("step", error))?;
    let bucket = bounded_data("bucket", wire.get_bucket(), BUCKET_BYTES_MAX)?;
    let address = Address::new(bucket, bounded_data("key", wire.get_key(), KEY_BYTES_MAX)?);
    let op_id = OpId { client: wire.get_op_client(), sequence: wire.get_op_sequence() };
    let action = Action::Step { step: step.into(), op_id };
    Ok(Operation { address, consistency: decode_consistency(wire.get_consistency())?, action })
}

fn encode_part(mut wire: part::Builder<'_>, Part { address, precondition, write }: &Part) {
    wire.set_bucket(capnp::text::Reader::from(&*address.bucket));
    wire.set_key(&address.key);
    match precondition {
        Precondition::None => {}
        Precondition::Absent => wire.set_if_absent(true),
        Precondition::Context(context) => {
            let (context, expires_by) = token::split_untouched(context);
            wire.set_context(context);
            wire.set_expires_by(expires_by);
        }
    }
    match *write {
        PartWrite::Nothing => wire.set_check(()),
        PartWrite::Delete => wire.set_delete(()),
        PartWrite::Put { ref value, ttl_ms } => {
            wire.set_put(value);
            wire.set_ttl_ms(ttl_ms);
        }
        PartWrite::Increment { by, minimum, maximum, ttl_ms } => {
            wire.set_increment(by);
            wire.set_minimum(minimum);
            wire.set_maximum(maximum);
            wire.set_ttl_ms(ttl_ms);
        }
    }
}

fn decode_part(wire: part::Reader<'_>, value_bytes_max: usize) -> Result<Part, Failure> {
    let bucket = match bounded_data("bucket", wire.get_bucket().map(|name| name.as_bytes()), BUCKET_BYTES_MAX)? {
        name if name.is_empty() => Bytes::from_static(BUCKET_DEFAULT.as_bytes()),
        name => name,
    };
    let address = Address::new(bucket, bounded_data("key", wire.get_key(), KEY_BYTES_MAX)?);
    address.check()?;
    let context = bounded_data("context", wire.get_context(), CONTEXT_BYTES_MAX)?;
    reserved::check_context(&context)?;
    let precondition = match (context.is_empty(), wire.get_if_absent(), wire.get_expires_by()) {
        (true, false, _) => Precondition::None,
        (true, true, _) => Precondition::Absent,
        (false, false, 0) => Precondition::Context(context),
        (false, false, clock) => Precondition::Context(token::untouched(&context, clock)),
        (false, true, _) => return Err(invalid("ifAbsent", "a part cannot also have a context")),
    };
    let ttl_ms = wire.get_ttl_ms();
    let write = match wire.which().map_err(|unknown| invalid("part", format_args!("kind {} is unknown", unknown.0)))? {
        part::Check(()) => PartWrite::Nothing,
        part::Put(value) => PartWrite::Put { value: bounded_data("value", value, value_bytes_max)?, ttl_ms },
        part::Delete(()) => PartWrite::Delete,
        part::Increment(by) => {
            PartWrite::Increment { by, minimum: wire.get_minimum(), maximum: wire.get_maximum(), ttl_ms }
        }
    };
    Ok(Part { address, precondition, write })
}
