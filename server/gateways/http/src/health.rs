//! The health checks for supervisors and load balancers.

use std::sync::Arc;

use axum::{
    body::Body,
    extract::State,
    http::{Response, StatusCode},
};
use serde_json::json;

use super::{Gateway, operators::answer};

/// Whether this process serves at all.
pub(super) async fn live() -> Response<Body> {
    answer(&json!({"live": true}))
}

/// Whether clients should use this node. Draining ends it before the node refuses anything.
pub(super) async fn ready(State(gateway): State<Arc<Gateway>>) -> Response<Body> {
    readiness(gateway.node.readiness().err())
}

/// Like [`ready`], for load balancers that should also drop a node that is cut off from all others.
pub(super) async fn cluster(State(gateway): State<Arc<Gateway>>) -> Response<Body> {
    let node = &gateway.node;
    readiness(node.readiness().err().or_else(|| node.is_isolated().then_some("this node cannot reach any other node")))
}

fn readiness(obstacle: Option<&str>) -> Response<Body> {
    let Some(reason) = obstacle else { return answer(&json!({"ready": true})) };
    let mut response = answer(&json!({"ready": false, "reason": reason}));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response
}
