//! Assigns sequence numbers to the write calls that this node coordinates, so that a watch (a client's stream of
//! changes) can wait until all calls that began before some point have finished.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use dynamo::{command::Command, operation::Failure};
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct WritesInFlight(Mutex<Calls>);

#[derive(Debug, Default)]
struct Calls {
    begun: u64,
    /// The calls in flight by sequence number, each with its bucket, or `None` if it writes to several.
    running: BTreeMap<u64, Option<Bytes>>,
}

/// Counts a call as in flight until it is dropped.
#[derive(Debug)]
pub struct WriteCall {
    calls: Arc<WritesInFlight>,
    number: u64,
}

impl WritesInFlight {
    /// Registers a call as in flight. Returns `None` if it contains no write.
    pub(super) fn begin(self: &Arc<Self>, operations: &[Result<Command, Failure>]) -> Option<WriteCall> {
        let writes = operations.iter().flatten().filter(|operation| operation.action.is_write());
        let mut buckets = writes.map(|operation| &operation.address.bucket);
        let first = buckets.next()?;
        Some(self.begin_in(buckets.all(|bucket| bucket == first).then(|| first.clone())))
    }

    pub fn begin_in(self: &Arc<Self>, bucket: Option<Bytes>) -> WriteCall {
        let mut calls = self.0.lock();
        calls.begun += 1;
        let number = calls.begun;
        calls.running.insert(number, bucket);
        WriteCall { calls: Arc::clone(self), number }
    }

    /// Returns the number of calls that have begun, and the sequence number up to which all calls that write to
    /// `bucket` (any bucket if `None`) have finished.
    pub fn counts(&self, bucket: Option<&[u8]>) -> (u64, u64) {
        let calls = self.0.lock();
        let mut running = calls.running.iter();
        let oldest =
            running.find(|(_, written)| written.as_deref().zip(bucket).is_none_or(|(one, other)| one == other));
        (calls.begun, oldest.map_or(calls.begun, |(number, _)| number - 1))
    }
}

impl Drop for WriteCall {
    fn drop(&mut self) {
        self.calls.0.lock().running.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::{Arc, Bytes, WritesInFlight};

    #[test]
    fn a_watch_waits_only_for_the_writes_to_its_bucket() {
        let calls = Arc::new(WritesInFlight::default());
        let (locks, mixed) = (calls.begin_in(Some(Bytes::from_static(b"locks"))), calls.begin_in(None));
        let counts = || [Some("locks"), Some("carts"), None].map(|bucket| calls.counts(bucket.map(str::as_bytes)));
        assert_eq!(counts(), [(2, 0), (2, 1), (2, 0)]);
        drop(mixed);
        assert_eq!(counts(), [(2, 0), (2, 2), (2, 0)]);
        drop(locks);
        assert_eq!(counts(), [(2, 2); 3]);
    }
}
