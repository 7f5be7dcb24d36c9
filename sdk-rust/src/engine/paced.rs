//! Adjusts timeouts and batching for a node that is throttling (*pacing*) writes, because they are background work or
//! are waiting for memory. Such writes get a longer attempt timeout, and are batched only with writes that have a
//! similar one.

use std::time::{Duration, Instant};

use super::{link::Link, send_queue::Traffic, table::Entry};
use crate::routing::Kind;

/// A write's timeout is extended by this multiple of the node's last reported delay, which may grow with every call.
const PAUSES_TIMES: u32 = 2;

/// The fraction of a write's remaining time that is reserved for a retry.
const RESERVE_SHARE: f64 = 0.25;

/// How long a node's report that it has delayed writes stays in effect.
pub(super) const PACED_FOR: Duration = Duration::from_secs(2);

/// The timeout of an attempt at a node that delayed the last writes by `paced`. The operations waiting in the client
/// need `rounds` rounds to be sent, so each round gets only its share of the remaining time.
pub(super) fn attempt_timeout(usual: Duration, paced: Duration, rounds: f64, entry: &Entry, now: Instant) -> Duration {
    if paced.is_zero() {
        return usual;
    }
    let left = entry.submission.deadline.saturating_duration_since(now);
    (usual + paced * PAUSES_TIMES).min(left.mul_f64((1.0 - RESERVE_SHARE) / rounds)).max(usual)
}

/// Whether a write may join a batch, given its attempt timeout and that of the batch's first write. The two must be
/// similar, because the node delays the batch by a fraction of the longer time and answers both writes together.
pub(super) fn may_share(time: Duration, first_time: Duration) -> bool {
    time.abs_diff(first_time) <= first_time.mul_f64(RESERVE_SHARE)
}

impl Link {
    /// How long the node has recently delayed this kind of traffic.
    pub(super) fn paced_for(&self, traffic: Traffic) -> Duration {
        if traffic.kind() == Kind::Write { self.paced } else { Duration::ZERO }
    }

    pub(super) fn expire_pacing(&mut self, now: Instant) {
        if now >= self.paced_until {
            self.paced = Duration::ZERO;
        }
    }
}
