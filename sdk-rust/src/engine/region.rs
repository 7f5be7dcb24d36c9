//! The client's multi-region rules. They decide which operations may be sent to another region after a failover, and
//! identify the operations whose reply depends on a remote region.
//!
//! A node replies to a batch only as a whole. So operations that wait for a remote region are sent in separate batches,
//! which neither delay local operations nor count toward the node's measured latency.

use std::{sync::Arc, time::Instant};

use dynamo::{
    layout::{Layout, Level},
    operation::Operation,
};

use super::{
    Engine, level_of,
    table::{Entry, Stage},
};
use crate::{Error, retry::Budget, routing::Kind};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RegionRules {
    /// True if the client has failed over, and the application has not allowed operations at `quorum` or above to go to
    /// the new region.
    pub(crate) refuses_quorum: bool,
    /// True if the ring is one of several regions.
    pub(crate) is_linked: bool,
}

impl Engine {
    /// Like [`Engine::set_layout`], for a layout that may be of another region.
    pub(crate) fn set_region(&mut self, layout: Arc<Layout>, rules: RegionRules, now: Instant) {
        self.region = rules;
        if layout.cluster != self.layout.cluster {
            // Reset the retry budget and backoffs, which only protected the former region.
            self.budget = Budget::full(self.settings.in_flight_max, now);
            for entry in self.table.entries_mut() {
                (entry.has_moved, entry.prefer, entry.pauses) = (entry.is_doubtful(), None, 0);
                if entry.stage == Stage::Paused {
                    entry.due = now;
                }
            }
        }
        self.set_layout(layout, now);
    }

    /// Returns an error if an operation must not be sent to the current region. Operations on strong keys are always
    /// allowed, because one region decides them wherever they are sent. Reads of all regions are allowed too.
    pub(super) fn region_refusal(&self, entry: &Entry) -> Option<Error> {
        let operation = &entry.submission.operation;
        if !(self.region.refuses_quorum || entry.has_moved)
            || self.is_strong(operation)
            || operation.reads_all_regions()
        {
            return None;
        }
        if entry.has_moved && entry.maybe_applied && operation.action.is_update() {
            let message = "the client changed regions while this update was unconfirmed, and sending it again could apply \
                           it twice; read the key before you retry";
            return Some(Error::unavailable(message).with_something_applied());
        }
        let level = operation.consistency.level.unwrap_or_else(|| level_of(&self.layout, &operation.address.bucket));
        let is_refused = self.region.refuses_quorum && matches!(level, Level::Quorum | Level::All);
        is_refused.then(|| Error::failed_over().with_doubt(entry.maybe_applied))
    }

    /// Whether the node may have to wait for another region, or for other transactions.
    pub(super) fn is_remote(&self, entry: &Entry) -> bool {
        let operation = &entry.submission.operation;
        entry.kind == Kind::Write && operation.consistency.is_each_quorum()
            || entry.is_commit()
            || operation.reads_all_regions()
            || self.region.is_linked && self.is_strong(operation)
    }

    pub(super) fn is_strong(&self, operation: &Operation) -> bool {
        !self.layout.buckets.is_empty()
            && str::from_utf8(&operation.address.bucket).is_ok_and(|name| self.layout.is_strong(name))
    }
}
