//! Writes for a node that holds them back, because they are background work or wait for memory. They get more time, and
//! calls of their own.

use std::time::{Duration, Instant};

use super::{Engine, link::LinkId, table::Entry};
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
    if paced.is_zero() || entry.kind == Kind::Read {
        return usual;
    }
    let left = entry.submission.deadline.saturating_duration_since(now);
    (usual + paced * PAUSES_TIMES).min(left.mul_f64((1.0 - RESERVE_SHARE) / rounds)).max(usual)
}

/// Whether an operation may share a call with the first one, if the node pauses for a share of the longer time and answers both together.
pub(super) fn may_share((kind, time): (Kind, Duration), (first_kind, first_time): (Kind, Duration)) -> bool {
    kind == first_kind && (kind == Kind::Read || time.abs_diff(first_time) <= first_time.mul_f64(RESERVE_SHARE))
}

impl Engine {
    /// Prepares a link whose operations are about to leave. If its node holds writes back, reads overtake them, so that each kind fills
    /// calls of its own. Returns whether it does.
    pub(super) fn sort_if_paced(&mut self, link: LinkId, now: Instant) -> bool {
        let (link, table) = (&mut self.links[link.0], &self.table);
        if now >= link.paced_until {
            link.paced = Duration::ZERO;
        }
        if !link.paced.is_zero() {
            let is_write = |ticket: &_| table.get(*ticket).is_some_and(|entry| entry.kind == Kind::Write);
            link.gathered.make_contiguous().sort_by_key(is_write);
        }
        !link.paced.is_zero()
    }
}
