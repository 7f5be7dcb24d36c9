//! The cluster's recent slow requests, merged from those that each node keeps in memory.

use std::cmp::Reverse;

use dynamo::layout::NodeIndex;
pub use reports::diagnosis::SlowRequest;
use reports::diagnosis::{DiagnosisRequest, SlowRequests};
use serde_json::{Value, json};

use crate::{
    AdminError,
    client::{Answers, ClusterConnection, JsonMethod},
    encoding::insert_json,
};

#[derive(Debug)]
pub struct SlowReport {
    /// Newest first, each with the node that received it.
    pub requests: Vec<(String, SlowRequest)>,
    /// Number of further slow requests that the nodes have, but that this report leaves out.
    pub omitted: usize,
    /// The nodes' thresholds and totals, without their requests.
    pub nodes: Answers<SlowRequests>,
}

/// Returns the latest `count` slow requests of these nodes, optionally limited to one bucket.
pub async fn query(
    connection: &ClusterConnection,
    nodes: &[NodeIndex],
    bucket: Option<&str>,
    count: usize,
) -> Result<SlowReport, AdminError> {
    let replies = connection
        .ask(nodes, async |node| node.call_serialized(JsonMethod::Diagnose, &DiagnosisRequest::SlowRequests).await)
        .await;
    let (mut nodes, mut requests) = (Answers::<SlowRequests>::of(replies)?, Vec::new());
    for (name, report) in &mut nodes.answers {
        let wanted = report.requests.drain(..).filter(|request| bucket.is_none_or(|bucket| request.bucket == bucket));
        requests.extend(wanted.map(|request| (name.clone(), request)));
    }
    requests.sort_by_key(|(_, request)| Reverse(request.at_ms));
    let omitted = requests.len().saturating_sub(count);
    requests.truncate(count);
    Ok(SlowReport { requests, omitted, nodes })
}

impl SlowReport {
    pub fn as_json(&self) -> Value {
        let Answers { answers, failures } = &self.nodes;
        let answered =
            answers.iter().map(|(node, it)| json!({"node": node, "threshold_ms": it.threshold_ms, "total": it.total}));
        let failed = failures.iter().map(|(node, error)| json!({"node": node, "error": error.to_string()}));
        json!({
            "requests": self.requests.iter().map(|(node, request)| request_as_json(node, request)).collect::<Value>(),
            "omitted": self.omitted,
            "nodes": answered.chain(failed).collect::<Value>(),
        })
    }
}

fn request_as_json(node: &str, request: &SlowRequest) -> Value {
    let SlowRequest { at_ms, took_ms, operation, outcome, bucket, items, user, client, address, .. } = request;
    let SlowRequest { group, key, timing, cause, cause_node, .. } = request;
    let mut entry = json!({
        "node": node, "at_ms": at_ms, "took_ms": took_ms, "operation": operation, "outcome": outcome, "bucket": bucket,
        "items": items, "user": user, "client": client, "address": address,
        "cause": cause, "cause_node": cause_node, "says": cause.describe(cause_node), "timing": timing,
    });
    for (field, name) in [("group", group), ("key", key)] {
        name.iter().for_each(|name| insert_json(&mut entry, field, name));
    }
    entry
}
