//! Refuses operations that need a newer *cluster version* (the feature level that all members support), or whose value
//! a secondary index can't hold, before they are sent to any other node.

use control::ClusterState;
use dynamo::{
    command::Command,
    operation::{Action, Failure, Operation},
    upgrade::Feature,
};

use super::Driver;

impl Driver {
    /// Passes an operation on if the cluster has the feature that it needs, and can index its value.
    pub(super) fn enabled(&self, operation: Command) -> Result<Command, Failure> {
        // The version never decreases, so a cached copy avoids taking the lock that all workers share.
        if let Some(feature) = needed_feature(&operation).filter(|feature| feature.since() > self.version.get()) {
            self.node.membership.check_enabled(feature)?;
            self.version.set(feature.since());
        }
        if !operation.action.is_repeatable_commit() {
            self.node.membership.check_indexable(&operation)?;
        }
        Ok(operation)
    }
}

fn needed_feature(operation: &Operation) -> Option<Feature> {
    match operation.action {
        // A step comes from a node that knows of the version, which this one may learn a moment later.
        Action::Commit { .. } => Some(Feature::Transactions),
        _ => operation.action.idempotency_key().map(|_| Feature::IdempotencyKeys),
    }
}
