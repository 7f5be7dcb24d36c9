//! Encodes and decodes client operations (get, put, delete, increment, update, touch and commit), singly and in batches.

use bytes::Bytes;
use dynamo::{
    command::{Attempt, Command},
    ident::{BUCKET_DEFAULT, KEY_BYTES_MAX, OpId, RECORDS_BUCKET, idempotency::IdempotencyKey, is_stored_name},
    layout::NodeIndex,
    operation::{Action, Address, Basis, Consistency, Failure, Increment, Operation, Waiter},
    reserved, token,
};

use super::{
    BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX, CONTEXT_BYTES_MAX,
    batch_buffer::{BatchBuffer, SharedBuffer, Span},
    check_limit,
    failure::{decode_consistency, encode_consistency},
    invalid, malformed, too_large,
    transaction::{decode_commit, decode_step, encode_commit, encode_step},
};
use crate::kv_capnp as wire;

/// The maximum size of an operation, excluding its value.
const OPERATION_BYTES_BESIDE_VALUE: usize = 16 * 1024;

/// What each part of a transaction adds to its size in a message, besides its names, value and context.
const PART_BYTES: usize = 128;

/// Reads a batch. An invalid operation gets an error of its own. A batch that is too large is refused as a whole, and
/// none of its operations is decoded.
pub fn decode_operations(
    operations: capnp::struct_list::Reader<'_, wire::operation::Owned>,
    value_bytes_max: usize,
) -> Result<Vec<Result<Command, Failure>>, Failure> {
    let count = operations.len() as usize;
    check_limit("operations", BATCH_OPERATIONS_MAX, count, "operations")?;
    let mut reading = Reading::new(count, value_bytes_max);
    let mut drafts = Vec::with_capacity(count);
    for operation in operations.iter() {
        match reading.operation(operation) {
            Err(Refusal::Batch { bytes, bytes_max }) => return Err(too_large("operations", bytes_max, bytes, "bytes")),
            Err(Refusal::Operation(failure)) => drafts.push(Err(failure)),
            Ok(draft) => drafts.push(Ok(draft)),
        }
    }
    let gathered = reading.gather.finish();
    Ok(drafts.into_iter().map(|draft| draft.map(|draft| draft.finish(&gathered))).collect())
}

/// Reads a single get.
pub fn decode_get(get: wire::get::Reader<'_>) -> Result<Command, Failure> {
    alone(0, |reading| reading.get(get))
}

/// Reads a single put.
pub fn decode_put(put: wire::put::Reader<'_>, value_bytes_max: usize) -> Result<Command, Failure> {
    alone(value_bytes_max, |reading| reading.put(put))
}

/// Reads a single delete.
pub fn decode_delete(delete: wire::delete::Reader<'_>) -> Result<Command, Failure> {
    alone(0, |reading| reading.delete(delete))
}

/// Writes a batch without limits into a list of the same length.
pub fn encode_operations<'a>(
    list: capnp::struct_list::Builder<'_, wire::operation::Owned>,
    operations: impl IntoIterator<Item = &'a Operation>,
) {
    encode_attempts(list, operations.into_iter().map(|operation| (operation, Attempt::default())));
}

/// Writes a batch into a list of the same length.
pub fn encode_attempts<'a>(
    mut list: capnp::struct_list::Builder<'_, wire::operation::Owned>,
    attempts: impl IntoIterator<Item = (&'a Operation, Attempt)>,
) {
    for (at, (operation, attempt)) in (0..list.len()).zip(attempts) {
        encode_operation(list.reborrow().get(at), operation, attempt);
    }
}

pub fn encode_operation(mut wire: wire::operation::Builder<'_>, operation: &Operation, attempt: Attempt) {
    if let Some(key) = operation.action.idempotency_key() {
        let (mut idempotent, key) = (wire.init_idempotent(), u128::from_be_bytes(key.0));
        idempotent.set_key_high((key >> 64) as u64);
        idempotent.set_key_low(key as u64);
        wire = idempotent.init_operation();
    }
    let (bucket, key) = (capnp::text::Reader::from(&*operation.address.bucket), &*operation.address.key);
    match &operation.action {
        Action::Commit { transaction, op_id } => encode_commit(wire.init_commit(), operation, transaction, *op_id),
        Action::Step { step, op_id } => encode_step(wire.init_step(), operation, step, *op_id),
        Action::Increment { increment: add, op_id, seen_clock, ttl_ms } => {
            let mut increment = match add.bounds {
                None => wire.init_increment(),
                Some((minimum, maximum)) => {
                    let mut bounded = wire.init_bounded_increment();
                    bounded.set_minimum(minimum);
                    bounded.set_maximum(maximum);
                    bounded.init_increment()
                }
            };
            increment.set_bucket(bucket);
            increment.set_key(key);
            increment.set_by(add.by);
            increment.set_magnitude_max(add.magnitude_max);
            increment.set_resets_ttl(add.resets_ttl);
            increment.set_op_client(op_id.client);
            increment.set_op_sequence(op_id.sequence);
            increment.set_seen_clock(*seen_clock);
            increment.set_ttl_ms(*ttl_ms);
            if attempt != Attempt::default() {
                encode_attempt(increment.reborrow().init_attempt(), attempt);
            }
            encode_consistency(increment.init_consistency(), &operation.consistency);
        }
        Action::Update { changes, is_retry, op_id, seen_clock, ttl_ms, .. } => {
            let mut update = wire.init_update();
            update.set_bucket(bucket);
            update.set_key(key);
            update.set_changes(changes);
            update.set_op_client(op_id.client);
            update.set_op_sequence(op_id.sequence);
            update.set_is_retry(*is_retry);
            update.set_seen_clock(*seen_clock);
            if attempt != Attempt::default() {
                encode_attempt(update.reborrow().init_attempt(), attempt);
            }
            update.set_ttl_ms(*ttl_ms);
            encode_consistency(update.init_consistency(), &operation.consistency);
        }
        Action::Touch { ttl_ms, .. } => {
            let mut touch = wire.init_touch();
            touch.set_bucket(bucket);
            touch.set_key(key);
            if attempt != Attempt::default() {
                encode_attempt(touch.reborrow().init_attempt(), attempt);
            }
            touch.set_ttl_ms(*ttl_ms);
            touch.set_is_each_quorum(operation.consistency.is_each_quorum() || operation.consistency.is_settling());
        }
        Action::Get { without_values } => {
            let mut get = wire.init_get();
            if *bucket.as_bytes() != *BUCKET_DEFAULT.as_bytes() {
                get.set_bucket(bucket);
            }
            get.set_key(key);
            get.set_without_values(*without_values);
            if operation.consistency != Consistency::default() {
                encode_consistency(get.init_consistency(), &operation.consistency);
            }
        }
        Action::Put { value, hash, op_id, seen_clock, ttl_ms, .. }
        | Action::PutIfAbsent { value, hash, op_id, seen_clock, ttl_ms, .. } => {
            let mut put = wire.init_put();
            put.set_bucket(bucket);
            put.set_key(key);
            put.set_value(value);
            if let Action::Put { basis, .. } = &operation.action {
                match basis {
                    Basis::Local => {}
                    Basis::Beside => put.set_beside(true),
                    Basis::Context(context) => {
                        let (context, expires_by) = token::split_untouched(context);
                        put.set_context(context);
                        put.set_expires_by(expires_by);
                    }
                }
            } else {
                // Not `ifAbsent`: a node of the first release refuses this context, but would ignore that field and
                // let every caller take a lock.
                put.set_context(&token::ABSENT);
            }
            if let Action::PutIfAbsent { waiter: Some(waiter), .. } = &operation.action {
                let mut wire = put.reborrow().init_waiter();
                wire.set_id(waiter.id);
                wire.set_waited_ms(waiter.waited_ms);
                wire.set_patience_ms(waiter.patience_ms);
            }
            put.set_op_client(op_id.client);
            put.set_op_sequence(op_id.sequence);
            put.set_seen_clock(*seen_clock);
            put.set_ttl_ms(*ttl_ms);
            let (high, low) = halves(hash.unwrap_or(0));
            put.set_value_hash_high(high);
            put.set_value_hash_low(low);
            if attempt != Attempt::default() {
                encode_attempt(put.reborrow().init_attempt(), attempt);
            }
            encode_consistency(put.init_consistency(), &operation.consistency);
        }
        Action::Delete { basis, op_id, seen_clock } => {
            let mut delete = wire.init_delete();
            delete.set_bucket(bucket);
            delete.set_key(key);
            if let Basis::Context(context) = basis {
                let (context, expires_by) = token::split_untouched(context);
                delete.set_context(context);
                delete.set_expires_by(expires_by);
            }
            delete.set_op_client(op_id.client);
            delete.set_op_sequence(op_id.sequence);
            delete.set_seen_clock(*seen_clock);
            if attempt != Attempt::default() {
                encode_attempt(delete.reborrow().init_attempt(), attempt);
            }
            encode_consistency(delete.init_consistency(), &operation.consistency);
        }
    }
}

fn encode_attempt(mut wire: wire::attempt::Builder<'_>, attempt: Attempt) {
    wire.set_limit(attempt.limit);
    wire.set_after(attempt.after);
    wire.set_since(attempt.since);
    wire.set_catches_up(attempt.catches_up);
    wire.set_has_alternative(attempt.has_alternative);
    wire.set_witness(attempt.witness.map_or(0, |node| node.0.wrapping_add(1)));
}

fn decode_attempt(wire: capnp::Result<wire::attempt::Reader<'_>>) -> Result<Attempt, Failure> {
    let wire = wire.map_err(|error| malformed("attempt", error))?;
    let (catches_up, has_alternative) = (wire.get_catches_up(), wire.get_has_alternative());
    let witness = wire.get_witness().checked_sub(1).map(NodeIndex);
    Ok(Attempt {
        limit: wire.get_limit(),
        after: wire.get_after(),
        since: wire.get_since(),
        catches_up,
        has_alternative,
        witness,
    })
}

/// The size of an operation, for keeping within [`BATCH_BYTES_MAX`].
pub fn operation_bytes(operation: &Operation) -> usize {
    let address = operation.address.bucket.len() + operation.address.key.len();
    let context = match &operation.action {
        Action::Get { .. } => 0,
        Action::Put { basis, .. } | Action::Delete { basis, .. } => token::of(basis).len(),
        // Older nodes count the reserved contexts of `dynamo::reserved` towards the limit.
        Action::PutIfAbsent { waiter, .. } => waiter.map_or(1, |_| 18),
        Action::Increment { .. } => 19,
        Action::Update { .. } | Action::Touch { .. } => 2,
        Action::Commit { .. } | Action::Step { .. } => PART_BYTES * operation.action.parts().len().max(1),
    };
    address + operation.action.payload_bytes() + context
}

/// Why an operation could not be read.
enum Refusal {
    /// The operation itself is invalid.
    Operation(Failure),
    /// The batch is too large with it.
    Batch { bytes: usize, bytes_max: usize },
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self::Operation(failure)
    }
}

/// An operation whose byte strings are ranges of the buffer.
struct Draft {
    bucket: Option<Span>,
    key: Span,
    consistency: Consistency,
    action: DraftAction,
    idempotency_key: Option<IdempotencyKey>,
    attempt: Attempt,
}

/// `Ready` is an action that refers to no bytes of the batch.
enum DraftAction {
    Ready(Action),
    /// An operation that has copied its bytes, including its names.
    Whole(Box<Operation>),
    Put {
        value: Span,
        hash: Option<u128>,
        basis: Basis<Span>,
        expires_by: u64,
        op_id: OpId,
        seen_clock: u64,
        ttl_ms: u64,
    },
    PutIfAbsent {
        value: Span,
        hash: Option<u128>,
        waiter: Option<Waiter>,
        op_id: OpId,
        seen_clock: u64,
        ttl_ms: u64,
    },
    Delete {
        basis: Basis<Span>,
        expires_by: u64,
        op_id: OpId,
        seen_clock: u64,
    },
    Update {
        changes: Span,
        is_retry: bool,
        op_id: OpId,
        seen_clock: u64,
        ttl_ms: u64,
    },
}

impl Draft {
    fn finish(self, bytes: &SharedBuffer) -> Command {
        let bucket = match self.bucket {
            None => Bytes::from_static(BUCKET_DEFAULT.as_bytes()),
            Some(span) => bytes.slice(span),
        };
        let context = |span, expires_by| match expires_by {
            0 => bytes.slice(span),
            clock => token::untouched(&bytes.slice(span), clock),
        };
        let mut action = match self.action {
            DraftAction::Ready(action) => action,
            DraftAction::Whole(operation) => return (*operation).into(),
            DraftAction::Put { value, hash, basis, expires_by, op_id, seen_clock, ttl_ms } => {
                let (value, basis) = (bytes.slice(value), basis.map_context(|span| context(span, expires_by)));
                Action::Put { value, hash, basis, op_id, seen_clock, ttl_ms }
            }
            DraftAction::Delete { basis, expires_by, op_id, seen_clock } => {
                Action::Delete { basis: basis.map_context(|span| context(span, expires_by)), op_id, seen_clock }
            }
            DraftAction::PutIfAbsent { value, hash, waiter, op_id, seen_clock, ttl_ms } => {
                Action::PutIfAbsent { value: bytes.slice(value), hash, waiter, op_id, seen_clock, ttl_ms }
            }
            DraftAction::Update { changes, is_retry, op_id, seen_clock, ttl_ms } => Action::Update {
                changes: bytes.slice(changes),
                is_retry,
                idempotency_key: None,
                op_id,
                seen_clock,
                ttl_ms,
            },
        };
        self.idempotency_key.into_iter().for_each(|key| action.set_idempotency_key(key));
        let address = Address::new(bucket, bytes.slice(self.key));
        Command { operation: Operation { address, consistency: self.consistency, action }, attempt: self.attempt }
    }
}

struct Reading<'m> {
    gather: BatchBuffer<'m>,
    bytes_max: usize,
    value_bytes_max: usize,
    /// The last bucket name: most batches use one bucket, and its name is copied once.
    bucket: Option<Span>,
    /// The size of the operations that are not in the buffer.
    copied_bytes: usize,
}

impl<'m> Reading<'m> {
    fn new(count: usize, value_bytes_max: usize) -> Self {
        let bytes_max = match count {
            0 | 1 => value_bytes_max.saturating_add(OPERATION_BYTES_BESIDE_VALUE),
            _ => BATCH_BYTES_MAX,
        };
        let gather = BatchBuffer::new(bytes_max, 2 * count);
        Self { gather, bytes_max, value_bytes_max, bucket: None, copied_bytes: 0 }
    }

    fn operation(&mut self, operation: wire::operation::Reader<'m>) -> Result<Draft, Refusal> {
        match operation.which() {
            Ok(wire::operation::Get(get)) => self.get(get.map_err(|error| malformed("get", error))?),
            Ok(wire::operation::Put(put)) => self.put(put.map_err(|error| malformed("put", error))?),
            Ok(wire::operation::Delete(delete)) => self.delete(delete.map_err(|error| malformed("delete", error))?),
            Ok(wire::operation::Increment(increment)) => {
                self.increment(increment.map_err(|error| malformed("increment", error))?, None)
            }
            Ok(wire::operation::BoundedIncrement(bounded)) => {
                let bounded = bounded.map_err(|error| malformed("boundedIncrement", error))?;
                let bounds = Some((bounded.get_minimum(), bounded.get_maximum()));
                self.increment(bounded.get_increment().map_err(|error| malformed("increment", error))?, bounds)
            }
            Ok(wire::operation::Update(update)) => self.update(update.map_err(|error| malformed("update", error))?),
            Ok(wire::operation::Touch(touch)) => self.touch(touch.map_err(|error| malformed("touch", error))?),
            Ok(wire::operation::Idempotent(idempotent)) => {
                self.idempotent(idempotent.map_err(|error| malformed("idempotent", error))?)
            }
            Ok(wire::operation::Commit(commit)) => {
                self.whole(decode_commit(commit.map_err(|error| malformed("commit", error))?, self.value_bytes_max)?)
            }
            Ok(wire::operation::Step(step)) => {
                self.whole(decode_step(step.map_err(|error| malformed("step", error))?)?)
            }
            Err(unknown) => {
                Err(invalid("operation", format_args!("kind {} is unknown to this node", unknown.0)).into())
            }
        }
    }

    fn whole(&mut self, operation: Operation) -> Result<Draft, Refusal> {
        self.copied_bytes += operation.action.payload_bytes();
        if self.copied_bytes > BATCH_BYTES_MAX {
            return Err(Refusal::Batch { bytes: self.copied_bytes, bytes_max: BATCH_BYTES_MAX });
        }
        let (consistency, action) = (operation.consistency, DraftAction::Whole(operation.into()));
        Ok(Draft {
            bucket: None,
            key: self.add(&[])?,
            consistency,
            action,
            idempotency_key: None,
            attempt: Attempt::default(),
        })
    }

    fn idempotent(&mut self, wire: wire::idempotent::Reader<'m>) -> Result<Draft, Refusal> {
        use wire::operation::{BoundedIncrement, Increment, Update};
        let operation = wire.get_operation().map_err(|error| malformed("operation", error))?;
        if !matches!(operation.which(), Ok(Increment(_) | BoundedIncrement(_) | Update(_))) {
            return Err(invalid("idempotent", "only increments and updates can have an idempotency key").into());
        }
        let key = IdempotencyKey(whole(wire.get_key_high(), wire.get_key_low()).to_be_bytes());
        Ok(Draft { idempotency_key: Some(key), ..self.operation(operation)? })
    }

    fn get(&mut self, get: wire::get::Reader<'m>) -> Result<Draft, Refusal> {
        Ok(Draft {
            idempotency_key: None,
            bucket: self.bucket(get.get_bucket())?,
            key: self.key(get.get_key())?,
            attempt: Attempt::default(),
            consistency: decode_consistency(get.get_consistency())?,
            action: DraftAction::Ready(Action::Get { without_values: get.get_without_values() }),
        })
    }

    fn put(&mut self, put: wire::put::Reader<'m>) -> Result<Draft, Refusal> {
        // `None` for a put-if-absent.
        let basis = match (self.context(put.get_context())?, put.get_beside()) {
            (None, false) if put.get_if_absent() => None,
            (_, _) if put.get_if_absent() => {
                return Err(
                    invalid("ifAbsent", "a put-if-absent cannot have a context or be written as a sibling").into()
                );
            }
            (None, false) => Some(Basis::Local),
            (None, true) => Some(Basis::Beside),
            (Some(context), false) => (self.gather.get(context) != token::ABSENT).then_some(Basis::Context(context)),
            (Some(_), true) => {
                return Err(invalid("beside", "a put cannot both have a context and be written as a sibling").into());
            }
        };
        let waiter = if basis.is_none() && put.has_waiter() {
            let wire = put.get_waiter().map_err(|error| malformed("waiter", error))?;
            Some(Waiter { id: wire.get_id(), waited_ms: wire.get_waited_ms(), patience_ms: wire.get_patience_ms() })
        } else {
            None
        };
        let (bucket, key) = (self.bucket(put.get_bucket())?, self.key(put.get_key())?);
        let (attempt, consistency) = (decode_attempt(put.get_attempt())?, decode_consistency(put.get_consistency())?);
        let value = self.bytes("value", put.get_value(), self.value_bytes_max)?;
        let hash = Some(whole(put.get_value_hash_high(), put.get_value_hash_low())).filter(|hash| *hash != 0);
        let op_id = OpId { client: put.get_op_client(), sequence: put.get_op_sequence() };
        let (seen_clock, ttl_ms) = (put.get_seen_clock(), put.get_ttl_ms());
        let action = match basis {
            Some(basis) => {
                DraftAction::Put { value, hash, basis, expires_by: put.get_expires_by(), op_id, seen_clock, ttl_ms }
            }
            None => DraftAction::PutIfAbsent { value, hash, waiter, op_id, seen_clock, ttl_ms },
        };
        Ok(Draft { bucket, key, consistency, action, idempotency_key: None, attempt })
    }

    fn increment(&mut self, wire: wire::increment::Reader<'m>, bounds: Option<(i64, i64)>) -> Result<Draft, Refusal> {
        let (magnitude_max, resets_ttl) = (wire.get_magnitude_max(), wire.get_resets_ttl());
        let increment = Increment { by: wire.get_by(), magnitude_max, resets_ttl, bounds, idempotency_key: None };
        Ok(Draft {
            idempotency_key: None,
            bucket: self.bucket(wire.get_bucket())?,
            key: self.key(wire.get_key())?,
            attempt: decode_attempt(wire.get_attempt())?,
            consistency: decode_consistency(wire.get_consistency())?,
            action: DraftAction::Ready(Action::Increment {
                increment,
                op_id: OpId { client: wire.get_op_client(), sequence: wire.get_op_sequence() },
                seen_clock: wire.get_seen_clock(),
                ttl_ms: wire.get_ttl_ms(),
            }),
        })
    }

    fn update(&mut self, wire: wire::update::Reader<'m>) -> Result<Draft, Refusal> {
        Ok(Draft {
            idempotency_key: None,
            bucket: self.bucket(wire.get_bucket())?,
            key: self.key(wire.get_key())?,
            attempt: decode_attempt(wire.get_attempt())?,
            consistency: decode_consistency(wire.get_consistency())?,
            action: DraftAction::Update {
                changes: self.bytes("changes", wire.get_changes(), self.value_bytes_max)?,
                is_retry: wire.get_is_retry(),
                op_id: OpId { client: wire.get_op_client(), sequence: wire.get_op_sequence() },
                seen_clock: wire.get_seen_clock(),
                ttl_ms: wire.get_ttl_ms(),
            },
        })
    }

    fn touch(&mut self, wire: wire::touch::Reader<'m>) -> Result<Draft, Refusal> {
        Ok(Draft {
            idempotency_key: None,
            bucket: self.bucket(wire.get_bucket())?,
            key: self.key(wire.get_key())?,
            attempt: decode_attempt(wire.get_attempt())?,
            consistency: if wire.get_is_each_quorum() { Consistency::EACH_QUORUM } else { Consistency::default() },
            action: DraftAction::Ready(Action::touch(wire.get_ttl_ms())),
        })
    }

    fn delete(&mut self, delete: wire::delete::Reader<'m>) -> Result<Draft, Refusal> {
        let basis = self.context(delete.get_context())?.map_or(Basis::Local, Basis::Context);
        Ok(Draft {
            idempotency_key: None,
            bucket: self.bucket(delete.get_bucket())?,
            key: self.key(delete.get_key())?,
            attempt: decode_attempt(delete.get_attempt())?,
            consistency: decode_consistency(delete.get_consistency())?,
            action: DraftAction::Delete {
                basis,
                expires_by: delete.get_expires_by(),
                op_id: OpId { client: delete.get_op_client(), sequence: delete.get_op_sequence() },
                seen_clock: delete.get_seen_clock(),
            },
        })
    }

    /// `None` for the default bucket.
    fn bucket(&mut self, name: capnp::Result<capnp::text::Reader<'m>>) -> Result<Option<Span>, Refusal> {
        let name = name.map_err(|error| malformed("bucket", error))?.as_bytes();
        if name.is_empty() || name == BUCKET_DEFAULT.as_bytes() {
            return Ok(None);
        }
        if let Some(last) = self.bucket
            && self.gather.get(last) == name
        {
            return Ok(Some(last));
        }
        // Nodes forward the reaper's operations on the records of transactions. They refuse those of clients.
        if !is_stored_name(name) && name != RECORDS_BUCKET.as_bytes() {
            let problem =
                format!("a name must be 1 to 64 bytes from [A-Za-z0-9._-]; this one has {} bytes", name.len());
            return Err(invalid("bucket", problem).into());
        }
        self.bucket = Some(self.add(name)?);
        Ok(self.bucket)
    }

    fn key(&mut self, key: capnp::Result<&'m [u8]>) -> Result<Span, Refusal> {
        let key = key.map_err(|error| malformed("key", error))?;
        if key.is_empty() {
            return Err(invalid("key", "0 bytes, but a key must have 1 to 1024").into());
        }
        self.bytes("key", Ok(key), KEY_BYTES_MAX)
    }

    fn context(&mut self, context: capnp::Result<&'m [u8]>) -> Result<Option<Span>, Refusal> {
        match context {
            Ok([]) => Ok(None),
            context => {
                let context = self.bytes("context", context, CONTEXT_BYTES_MAX)?;
                // Nodes forward the reaper's deletes to each other.
                if token::expiry_of(self.gather.get(context)).is_none() {
                    reserved::check_context(self.gather.get(context))?;
                }
                Ok(Some(context))
            }
        }
    }

    fn bytes(&mut self, field: &'static str, data: capnp::Result<&'m [u8]>, limit: usize) -> Result<Span, Refusal> {
        let data = data.map_err(|error| malformed(field, error))?;
        check_limit(field, limit, data.len(), "bytes")?;
        self.add(data)
    }

    fn add(&mut self, data: &'m [u8]) -> Result<Span, Refusal> {
        self.gather.add(data).map_err(|bytes| Refusal::Batch { bytes, bytes_max: self.bytes_max })
    }
}

fn alone<'m>(
    value_bytes_max: usize,
    read: impl FnOnce(&mut Reading<'m>) -> Result<Draft, Refusal>,
) -> Result<Command, Failure> {
    let mut reading = Reading::new(1, value_bytes_max);
    match read(&mut reading) {
        Ok(draft) => Ok(draft.finish(&reading.gather.finish())),
        Err(Refusal::Operation(failure)) => Err(failure),
        Err(Refusal::Batch { bytes, bytes_max }) => Err(too_large("operation", bytes_max, bytes, "bytes")),
    }
}

pub(super) fn halves(number: u128) -> (u64, u64) {
    ((number >> 64) as u64, number as u64)
}

pub(super) fn whole(high: u64, low: u64) -> u128 {
    u128::from(high) << 64 | u128::from(low)
}
