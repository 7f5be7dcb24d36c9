//! Handles the `Admin` requests that affect all regions, by passing them to the cross-region replication thread.

use dynamo::operation::Failure;
use reports::regions::{RegionAction, RegionsReport};
use schema::convert::{CommitResult, SetBucket};
use serde_json::json;
use server::worker::region_handle::Message;

use super::Admin;

impl Admin {
    pub(super) async fn answer_regions(&self, action: RegionAction) -> Result<RegionsReport, Failure> {
        self.audit((action != RegionAction::Status).then(|| format!("regions {}", json!(action))));
        self.driver.node.regions.ask(|answer| Message::Operator(action, answer)).await
    }

    /// Changes a bucket's properties in all regions. `act` describes the change for the audit log and the reply.
    pub(super) async fn set_bucket_in_regions(&self, change: SetBucket, act: String) -> Result<CommitResult, Failure> {
        let node = &self.driver.node;
        let changed = node.regions.ask(|answer| Message::SetBucket(change, answer)).await;
        self.audit(match &changed {
            Ok(is_changed) => is_changed.then(|| format!("setBucket: {act}")),
            Err(failure) => failure.maybe_applied.then(|| format!("setBucket (may have been applied): {act}")),
        });
        let (known, changes) = (node.membership.ring_snapshot(), Vec::from_iter(changed?.then_some(act)));
        Ok(CommitResult { epoch: known.ring.epoch(), hash: known.layout_hash, is_conflict: false, changes })
    }
}
