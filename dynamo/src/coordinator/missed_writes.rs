//! When this node has stalled, which peers may have writes that it lacks, and which have missed its own.

use alloc::collections::{BTreeMap, BTreeSet};
use core::mem;

use crate::{layout::NodeIndex, tick::Tick};

/// The interval of [`heartbeat`](super::Coordinator::heartbeat).
pub const HEARTBEAT_MS: u64 = 200;

/// A longer time without any input is a stall. It is below the default timeout of a client's attempt.
const STALL_MS: u64 = 450;

/// For this long after a stall, a request may have been waiting in a socket since the stall began.
const BACKLOG_MS: u64 = 250;

#[derive(Debug, Default)]
pub(super) struct MissedWrites {
    /// The time of the last input; `None` before the first heartbeat.
    pub(super) awake: Option<Tick>,
    /// The start and the end of the last stall.
    stall: Option<(Tick, Tick)>,
    /// The time until which writes that bypassed this node during a short stall may still be in flight.
    pub(super) avoided_until: Tick,
    pub(super) behind: BTreeMap<NodeIndex, Tick>,
    /// First owners that have missed a write which this node coordinated.
    pub(super) bypassed: BTreeSet<NodeIndex>,
}

impl MissedWrites {
    pub(super) fn fall_behind(&mut self, node: NodeIndex, now: Tick) {
        self.behind.insert(node, now);
    }

    /// How long a request that is read now may have waited because this node was stalled.
    pub(super) fn backlog_ms(&self, now: Tick) -> u64 {
        self.stall.filter(|(_, end)| now.since(*end) < BACKLOG_MS).map_or(0, |(start, _)| now.since(start))
    }

    /// Whether a stall may have delayed a request that was read `age_ms` ago, before or after it was read.
    pub(super) fn has_delayed(&self, now: Tick, age_ms: u64) -> bool {
        self.stall.is_some_and(|(_, end)| now.since(end).saturating_sub(age_ms) < BACKLOG_MS)
    }

    /// Notes an input, and returns whether it ends a stall.
    pub(super) fn wake(&mut self, now: Tick) -> bool {
        let before = self.awake.as_mut().map_or(now, |awake| mem::replace(awake, now));
        let has_stalled = now.since(before) > STALL_MS;
        if has_stalled {
            self.stall = Some((before, now));
        }
        has_stalled
    }
}
