//! `/health/cluster`: the readiness check for load balancers that should also drop a node that is cut off from all others.

use std::sync::Arc;

use axum::{
    extract::State,
    http::{StatusCode, header},
    response::IntoResponse,
};
use serde_json::json;

use super::Gateway;

pub(super) async fn cluster(State(gateway): State<Arc<Gateway>>) -> impl IntoResponse {
    let node = &gateway.node;
    let reason =
        node.readiness().err().or_else(|| node.is_isolated().then_some("this node cannot reach any other node"));
    let (status, body) = match reason {
        None => (StatusCode::OK, json!({"ready": true})),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, json!({"ready": false, "reason": reason})),
    };
    (status, [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")], body.to_string())
}
