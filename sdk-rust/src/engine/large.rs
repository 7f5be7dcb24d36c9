//! Flow control for operations with large values. It limits their bytes in flight on a connection, and extends their
//! attempt timeouts. Otherwise the last of them would time out behind the others and be resent needlessly. Small
//! operations do not count toward the limit.

use std::time::Duration;

use dynamo::operation::{Action, Outcome, Reply};
use schema::convert::operation_bytes;

use super::table::Entry;

/// Operations of this size or more are large.
const LARGE_BYTES: usize = 64 * 1024;

/// Maximum bytes of large operations in flight per send queue: two values of the default maximum length, plus overhead.
/// That keeps a connection within a data centre busy, and no attempt has to wait behind more data.
pub(super) const IN_FLIGHT_MAX: usize = 2 * 1024 * 1024 + LARGE_BYTES;

/// The lowest throughput to expect, in bytes per millisecond: 2 MiB per second, which even a busy disk sustains.
const BYTES_PER_MS: usize = 2 * 1024;

/// The assumed reply size of a read that is sent alone because its reply did not fit into a batch: a value of the
/// default maximum length.
const ANSWER_BYTES: usize = 1024 * 1024;

/// The weight of one reply in a connection's average reply size. It is low enough that a single 1 MiB value among small
/// ones does not make reads count as large.
const ANSWER_WEIGHT: f32 = 1.0 / 32.0;

/// The bytes that an operation counts towards [`IN_FLIGHT_MAX`]. `answer_bytes` is the average reply size of reads on
/// its connection: the size of a value is not known before it is read, but where all values are large, the average is
/// good enough.
pub(super) fn large_bytes(entry: &Entry, answer_bytes: f32) -> usize {
    let operation = &entry.submission.operation;
    let has_values = matches!(operation.action, Action::Get { without_values: false });
    let usual = if has_values { answer_bytes as usize } else { 0 };
    let answer = if entry.alone { ANSWER_BYTES } else { usual };
    match operation_bytes(operation).max(answer) {
        bytes if bytes >= LARGE_BYTES => bytes,
        _ => 0,
    }
}

/// Returns a connection's average reply size, updated with the replies of one call.
pub(super) fn average_answer(mut average: f32, replies: &[Reply]) -> f32 {
    for reply in replies {
        if let Outcome::Found { siblings, .. } = &reply.outcome {
            let bytes: usize = siblings.iter().map(|sibling| sibling.value.len()).sum();
            average += (bytes as f32 - average) * ANSWER_WEIGHT;
        }
    }
    average
}

/// Whether `more` bytes of large operations may join those in flight. A single operation may always be sent alone.
pub(super) fn has_room(under_way: usize, more: usize) -> bool {
    under_way == 0 || more == 0 || under_way + more <= IN_FLIGHT_MAX
}

/// The extra time that attempts get while this many bytes of large operations are in flight.
pub(super) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis((bytes / BYTES_PER_MS) as u64)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dynamo::operation::{Outcome, Receipt, Reply, Sibling};

    use super::{LARGE_BYTES, average_answer};

    fn found(length: usize) -> Reply {
        let sibling =
            Sibling { value: Bytes::from(vec![0; length]), value_bytes: length as u32, clock: 1, hash: 1, expires: 0 };
        let outcome = Outcome::Found { siblings: vec![sibling], context: Bytes::new() };
        Reply { outcome, receipt: Receipt::default() }
    }

    #[test]
    fn reads_are_large_where_most_values_are() {
        let large = average_answer(0.0, &[found(1 << 20), found(1 << 20), found(1 << 20)]);
        assert!(large as usize >= LARGE_BYTES);
        let mixed: Vec<Reply> = (0..3000).map(|at| found(if at % 300 == 0 { 1 << 20 } else { 100 })).collect();
        assert!((average_answer(large, &mixed) as usize) < LARGE_BYTES, "a few large ones do not hold up small ones");
    }
}
