//! The entry point for a connection's operations on a worker. It applies admission control, checks the caller's rights,
//! and passes the operations to the worker's event loop, which starts and counts them.

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use dynamo::{
    command::Command,
    operation::{Failure, Reply},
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
                for Command { operation, .. } in operations.iter_mut().flatten() {
                    if let Some(key) = operation.action.idempotency_key() {
                        operation.action.set_idempotency_key(key.of_user(caller.user()));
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
