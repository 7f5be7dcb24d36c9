//! Handles the `Admin.autopilot` RPC: operators' requests to the autopilot (the service that commits routine ring
//! changes), and the status reports that nodes request from each other for it.

use control::autopilot::requests;
use dynamo::operation::Failure;
use reports::autopilot::{AutopilotAction, AutopilotReport, NodeReport};
use serde::Serialize;
use serde_json::json;

use super::Admin;
use crate::host::NodeHost;

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Reply {
    Node(NodeReport),
    Cluster(AutopilotReport),
}

impl Admin {
    pub(super) async fn answer_autopilot(&self, action: Option<AutopilotAction>) -> Result<Reply, Failure> {
        let host = NodeHost::new(&self.driver.node);
        match action {
            None => Ok(Reply::Node(control::autopilot::node_report(&host))),
            Some(AutopilotAction::Status) => requests::status(&host).await.map(Reply::Cluster),
            Some(action) => {
                self.audit(Some(format!("autopilot {}", json!(action))));
                requests::apply(&host, action).await.map(Reply::Cluster)
            }
        }
    }
}
