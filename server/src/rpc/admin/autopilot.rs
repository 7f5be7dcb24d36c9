//! `Admin.autopilot`: requests of operators, and the reports that nodes ask each other for.

use dynamo::operation::Failure;
use reports::autopilot::{AutopilotAction, AutopilotReport, NodeReport};
use serde::Serialize;
use serde_json::json;

use super::Admin;
use crate::membership::autopilot::requests;

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Reply {
    Node(NodeReport),
    Cluster(AutopilotReport),
}

impl Admin {
    pub(super) async fn answer_autopilot(&self, action: Option<AutopilotAction>) -> Result<Reply, Failure> {
        let (membership, peers) = (&self.driver.node.membership, &self.driver.node.ring_client());
        match action {
            None => Ok(Reply::Node(membership.autopilot_report())),
            Some(AutopilotAction::Status) => requests::status(membership, peers).await.map(Reply::Cluster),
            Some(action) => {
                self.note(Some(format!("autopilot {}", json!(action))));
                requests::apply(membership, peers, action).await.map(Reply::Cluster)
            }
        }
    }
}
