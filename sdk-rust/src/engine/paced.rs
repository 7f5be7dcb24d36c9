//! Writes for a node that holds them back, because they are background work or wait for memory. They get more time, and
//! share a call only with writes that have about as much.

use std::time::{Duration, Instant};

use super::{link::Link, send_queue::Traffic, table::Entry};
use crate::routing::Kind;

/// A write gets so many times the last pauses in addition: they may grow with every call.
const PAUSES_TIMES: u32 = 2;

/// This share of a write's time stays for a retry.
const RESERVE_SHARE: f64 = 0.25;

/// For how long it counts that a node has held writes back.
pub(super) const PACED_FOR: Duration = Duration::from_secs(2);

/// The timeout of an attempt at a node that held back the last writes for so long. Operations that wait in the client are sent in so
/// many rounds, and need their share of the time.
pub(super) fn attempt_timeout(usual: Duration, paced: Duration, rounds: f64, entry: &Entry, now: Instant) -> Duration {
    if paced.is_zero() {
        return usual;
    }
    let left = entry.submission.deadline.saturating_duration_since(now);
    (usual + paced * PAUSES_TIMES).min(left.mul_f64((1.0 - RESERVE_SHARE) / rounds)).max(usual)
}

/// Whether a write may share a call with the first one, if the node pauses for a share of the longer time and answers
/// both together.
pub(super) fn may_share(time: Duration, first_time: Duration) -> bool {
    time.abs_diff(first_time) <= first_time.mul_f64(RESERVE_SHARE)
}

impl Link {
    /// For how long the node has lately held back such operations.
    pub(super) fn paced_for(&self, traffic: Traffic) -> Duration {
        if traffic.kind() == Kind::Write { self.paced } else { Duration::ZERO }
    }

    pub(super) fn expire_pacing(&mut self, now: Instant) {
        if now >= self.paced_until {
            self.paced = Duration::ZERO;
        }
    }
}
