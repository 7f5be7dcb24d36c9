//! The entry point for a connection's operations on a worker. It applies admission control, checks the caller's rights,
//! and passes the operations to the worker's event loop, which starts and counts them.

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use dynamo::{
    command::Command,
    ident::idempotency::IdempotencyKey,
    operation::{Action, Address, ErrorCode, Failure, Operation, Reply},
};
use schema::convert::{found_bytes, operation_bytes};

use super::{CallOptions, ConnectionQuota, Driver, Kind, RangeRead, Results, Target};
use crate::access::Caller;

/// The entry point for the operations of one connection.
pub struct Intake {
    pub driver: Rc<Driver>,
    pub quota: Rc<ConnectionQuota>,
    /// The authenticated client; `None` for another node, which has already authorized the client that it forwards for.
    pub caller: Option<Rc<Caller>>,
    /// False for work that continues on a drained node, such as eviction.
    pub is_for_clients: bool,
}

/// Operations that were started.
pub(crate) struct StartedOperations {
    pub(crate) results: Results<Reply>,
    /// The operations' buckets, if the bytes that they read count toward rate limits.
    pub buckets: Vec<Bytes>,
}

impl Intake {
    /// Admits `count` operations, decodes them subject to the value size limit, and starts them. On failure, none has
    /// been started, and the rejection is not yet counted in the metrics.
    pub(crate) fn begin(
        &self,
        terms: CallOptions,
        count: usize,
        decode: impl FnOnce(usize) -> Result<Vec<Result<Command, Failure>>, Failure>,
    ) -> Result<StartedOperations, Failure> {
        let admitted = self.quota.admit(count)?;
        let mut admitted = if self.is_for_clients { admitted.for_client() } else { admitted };
        let mut operations = decode(self.driver.node.config.value_bytes_max as usize)?;
        let buckets = match &self.caller {
            Some(caller) => {
                for operation in &mut operations {
                    if let Ok(command) = operation
                        && let Err(failure) = scope_to_user(&mut command.operation, caller.user())
                    {
                        *operation = Err(failure);
                    }
                }
                caller.admit(&mut operations)?
            }
            None => Vec::new(),
        };
        admitted.grow(operations.iter().flatten().map(|command| operation_bytes(command)).sum());
        if terms.hops > 0 {
            self.driver.counters.forwarded_here.add(count as u64);
        }
        let identity = self.caller.as_ref().map(|caller| Arc::clone(caller.identity()));
        Ok(StartedOperations { results: self.driver.execute(operations, terms, admitted, identity), buckets })
    }

    /// Authorizes, runs and records a range read. Rate limits never reject one, because a scan would then miss keys,
    /// and a watch (change stream) would miss changes. `items` returns the size of the result.
    pub(crate) async fn read_range<T>(
        &self,
        read: &RangeRead<'_>,
        serve: impl Future<Output = Result<T, Failure>>,
        items: impl FnOnce(&T) -> usize,
    ) -> Result<T, Failure> {
        self.check_range(read).inspect_err(|failure| self.driver.refuse(failure.code, 1))?;
        self.driver.read_range(read, self.caller.as_deref(), serve, items).await
    }

    /// Fails unless the caller may make a range read.
    pub(crate) fn check_range(&self, read: &RangeRead<'_>) -> Result<(), Failure> {
        let Some(caller) = &self.caller else { return Ok(()) };
        let bucket = match read.request.target {
            Target::Key(address) => Some(address.name().bucket),
            Target::Group { bucket, .. } => Some(bucket),
            Target::Keys { bucket, .. } => bucket,
        };
        if read.request.asked.kind == Kind::Feed { caller.check_feed(bucket) } else { caller.check_page(bucket) }
    }

    /// Counts what the caller has read. `buckets` are those of [`StartedOperations`].
    pub(crate) fn note_read(&self, buckets: &[Bytes], replies: &[Reply]) {
        if let Some(caller) = &self.caller {
            caller.note_read(buckets, replies.iter().map(|reply| found_bytes(reply) as u64));
        }
    }
}

/// Keeps a client's operation from affecting the requests of other users.
fn scope_to_user(Operation { address, action, .. }: &mut Operation, user: &str) -> Result<(), Failure> {
    match action {
        Action::Commit { transaction, .. } => {
            // Without an idempotency key, the record's key is random. It must still not be one of another user's.
            let key = IdempotencyKey(address.key[..].try_into().unwrap_or_default());
            let mut key = if transaction.has_idempotency_key { key.of_user(user).0 } else { key.0 };
            key[0] = key[0] & !1 | u8::from(transaction.has_idempotency_key);
            *address = Address::reserved(&key);
        }
        _ if action.is_transactional() || address.is_reserved() => {
            let message = "only nodes may access the records of transactions; nothing was done";
            return Err(Failure::new(ErrorCode::Forbidden, message));
        }
        _ => action.idempotency_key().into_iter().for_each(|key| action.set_idempotency_key(key.of_user(user))),
    }
    Ok(())
}
