//! Implements the writes that acquire and renew a distributed lock, including waiting while another client holds it.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use dynamo::operation::{ErrorCode, Failure};

use crate::{Bucket, Error, PutEntry, Stored, deadline, random::Random};

/// How many times a lock is renewed per TTL. A renewal then has two thirds of the TTL to succeed.
pub(super) const RENEWALS_PER_TTL: u32 = 3;

/// The minimum TTL of a lock, which is the same as for any value.
const TTL_MIN: Duration = Duration::from_millis(1);

/// The delay between attempts if the node suggests none, because it is unavailable. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The last write that acquired or renewed a lock.
pub(super) struct Grant {
    /// The write's result, which always has a causal context.
    pub(super) stored: Stored,
    /// When the write was submitted. The lock's TTL began no earlier.
    pub(super) at: Instant,
}

/// Validates and returns the TTL of a lock's entry.
pub(super) fn ttl_of(entry: &PutEntry) -> Result<Duration, Error> {
    let ttl = entry.ttl.filter(|ttl| *ttl >= TTL_MIN).map(|ttl| ttl.min(deadline::TIMEOUT_MAX));
    ttl.ok_or_else(|| Error::invalid("a lock's TTL must be at least one millisecond; nothing was locked"))
}

/// Tries to acquire a lock until `until`, and starts no attempt once `is_wanted` is false.
///
/// Give the bucket a timeout that outlasts the wait. An attempt then remains a single operation throughout an outage,
/// and nodes recognise its retries. A second operation would conflict with the first if that was applied but its reply
/// was lost.
pub(super) async fn acquire(
    bucket: &Bucket,
    entry: &PutEntry,
    until: Instant,
    is_wanted: &Cell<bool>,
) -> Result<Grant, Error> {
    let (ttl, began, mut random) = (ttl_of(entry)?, Instant::now(), Random::from_system());
    let waiter = random.next();
    let (mut pause, mut is_in_doubt) = (PAUSE_MIN, false);
    while is_wanted.get() {
        let at = Instant::now();
        let put = bucket.put_in_turn(entry.clone(), waiter, at - began, until.saturating_duration_since(at)).await;
        let named_pause = put.as_ref().err().map(Error::retry_after).filter(|pause| !pause.is_zero());
        let granted = match put.and_then(still_current) {
            // After a slow attempt, little or none of the TTL may be left.
            Ok(stored) if at.elapsed() > ttl / RENEWALS_PER_TTL && is_wanted.get() => {
                refresh(bucket, entry, Grant { stored, at }).await
            }
            put => put.map(|stored| Grant { stored, at }),
        };
        let error = match granted {
            Ok(grant) => return Ok(grant),
            Err(error @ Error::Conflict(_)) if !error.maybe_applied() => Error::conflict("the lock is already held"),
            Err(error) => error,
        };
        is_in_doubt |= error.maybe_applied();
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() || !is_worth_waiting(&error) {
            return Err(error.with_doubt(is_in_doubt));
        }
        let drawn_pause = pause / 2 + Duration::from_micros(random.below(pause.as_micros() as u64));
        pause = (pause * 2).min(PAUSE_MAX);
        tokio::time::sleep(named_pause.unwrap_or(drawn_pause).min(left)).await;
    }
    Err(Error::closed())
}

/// Rewrites an entry with its context. It remains a single operation until `until`, so that a retry does not conflict
/// with an earlier attempt.
pub(super) async fn renew(bucket: &Bucket, entry: PutEntry, until: Instant) -> Result<Stored, Error> {
    let reply = bucket.execute(bucket.put_operation(entry)?, until).await?;
    still_current(Stored::from_reply(reply)?)
}

/// The error for a caller that times out while its write is still being retried.
pub(super) fn unavailable(consequence: &str) -> Error {
    let message = format!("too few owners of the lock's key are responding; {consequence}");
    let failure = Failure { retryable: true, maybe_applied: true, ..Failure::new(ErrorCode::Unavailable, message) };
    Error::from_failure(failure)
}

async fn refresh(bucket: &Bucket, entry: &PutEntry, grant: Grant) -> Result<Grant, Error> {
    let (at, entry) = (Instant::now(), PutEntry { context: grant.stored.context.clone(), ..entry.clone() });
    match renew(bucket, entry, deadline::after(bucket.defaults().timeout)).await {
        // Keep the grant's clock: only that is a fencing token higher than those of a removed primary region.
        Ok(stored) => Ok(Grant { stored: Stored { clock: grant.stored.clock, ..stored }, at }),
        Err(error @ Error::Conflict(_)) => Err(error),
        // The lock was still granted, and must be returned to a caller that can release it.
        Err(_) => Ok(grant),
    }
}

/// A retry is answered without a context if the key was written again since the attempt that succeeded.
fn still_current(stored: Stored) -> Result<Stored, Error> {
    match stored.context {
        Some(_) => Ok(stored),
        None => {
            Err(Error::conflict("the lock expired before the response arrived, and another holder has acquired it"))
        }
    }
}

fn is_worth_waiting(error: &Error) -> bool {
    match error {
        // A stale stamp can't be retried, but the next attempt is another write.
        Error::Conflict(_) | Error::QuorumTimeout(_) => true,
        Error::Timeout(_) | Error::Unavailable(_) | Error::Overloaded(_) | Error::Connection(_) => error.retryable(),
        _ => false,
    }
}
