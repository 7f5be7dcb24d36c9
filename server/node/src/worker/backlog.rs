//! Limits the memory of large replies that wait to be read by slow clients. The transport limits each connection, and
//! this limits their total: a thousand clients that request a lot and read nothing would otherwise exhaust the node's
//! memory.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use dynamo::operation::{ErrorCode, Failure, Outcome, Reply};
use schema::convert::found_bytes;
use wire::ConnectionHandle;

/// Replies below this size are not counted, because the per-connection limit is enough for them.
const SMALL_BYTES: usize = 16 << 10;

/// Approximate size of a result, excluding its values.
const RESULT_BYTES: usize = 256;

/// The retry delay suggested to a caller whose reply exceeded the limit. By then, the queued replies have been read, or
/// their connections have closed.
const RETRY_AFTER_MS: u32 = 100;

/// The bytes of large replies that wait to be sent, and their limit.
#[derive(Debug)]
pub struct Backlog {
    bytes: AtomicUsize,
    bytes_max: usize,
}

/// One reply's reservation against the limit.
#[derive(Debug)]
struct Claim {
    backlog: Arc<Backlog>,
    bytes: usize,
}

impl Backlog {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes: AtomicUsize::new(0), bytes_max })
    }

    /// Waits until the connection's queue has space for these replies, and counts them until they are sent. If the node's limit is reached,
    /// the values are left out, and their operations fail with a request to try again.
    pub(crate) async fn make_room(self: &Arc<Self>, connection: &ConnectionHandle, replies: &mut [Reply]) {
        let bytes = replies.iter().map(reply_bytes).sum();
        if bytes < SMALL_BYTES {
            return;
        }
        match self.claim(bytes) {
            Some(claim) => {
                connection.wait_for_outgoing_space().await;
                tokio::task::spawn_local(claim.last(connection.clone()));
            }
            None => replies.iter_mut().filter(|reply| may_be_left_out(reply)).for_each(leave_out),
        }
    }

    fn claim(self: &Arc<Self>, bytes: usize) -> Option<Claim> {
        let taken = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let claim = Claim { backlog: Arc::clone(self), bytes };
        // A single reply is always sent, however large it is.
        (taken == 0 || taken + bytes <= self.bytes_max).then_some(claim)
    }
}

impl Claim {
    /// Counts the reply until the connection's queue has shrunk or the connection has ended.
    async fn last(self, connection: ConnectionHandle) {
        // The reply is queued when its handler returns, which is after this task was spawned and before it runs again.
        tokio::task::yield_now().await;
        connection.wait_for_outgoing_space().await;
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

fn reply_bytes(reply: &Reply) -> usize {
    RESULT_BYTES + found_bytes(reply)
}

fn may_be_left_out(reply: &Reply) -> bool {
    found_bytes(reply) > dynamo::operation::SUM_BYTES_MAX
}

fn leave_out(reply: &mut Reply) {
    let message = "too many replies on this node are waiting for slow clients; try again after the suggested delay";
    reply.outcome =
        Outcome::Failed(Failure { retry_after_ms: RETRY_AFTER_MS, ..Failure::new(ErrorCode::Overloaded, message) });
}

#[cfg(test)]
mod tests {
    use super::Backlog;

    #[test]
    fn the_sum_of_an_increment_is_never_left_out() {
        use dynamo::operation::{Outcome, Reply, Sibling};

        let found = |text: String| {
            let sibling = Sibling { value: text.into(), value_bytes: 0, clock: 0, hash: 0, expires: 0 };
            Reply {
                outcome: Outcome::Found { siblings: vec![sibling], context: "".into() },
                receipt: Default::default(),
            }
        };
        assert!(!super::may_be_left_out(&found(i64::MIN.to_string())));
        assert!(super::may_be_left_out(&found(format!("{}0", i64::MIN))));
    }

    #[test]
    fn claims_are_bounded_together_but_one_may_be_larger_when_it_is_alone() {
        let backlog = Backlog::new(100);
        let large = backlog.claim(1_000).unwrap();
        assert!(backlog.claim(1).is_none());
        drop(large);
        let claims: Vec<_> = (0..4).map(|_| backlog.claim(25).unwrap()).collect();
        assert!(backlog.claim(25).is_none());
        drop(claims);
        assert!(backlog.claim(100).is_some());
    }
}
