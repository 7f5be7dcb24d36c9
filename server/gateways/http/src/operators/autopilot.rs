//! The HTTP routes for the status and policy of the autopilot, which commits routine ring changes. They mirror
//! `quorate autopilot`.

use std::sync::Arc;

use admin::{
    AdminError,
    autopilot::{self, AutopilotAction},
    client::ClusterConnection,
    format::parse_seconds,
};
use axum::{
    body::Body,
    extract::State,
    http::{HeaderMap, Method, Request, Uri},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Answer, Caller, Node, ask, fields::duration, query, read};
use crate::problem::Problem;

/// A change to the autopilot's policy. An omitted field keeps its value.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Policy {
    min_nodes: Option<u32>,
    remove_dead_after: Option<String>,
    join_delay: Option<String>,
}

pub(crate) async fn status(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    query(&gateway, &origin, (&uri, &headers), |connection| apply(connection, AutopilotAction::Status)).await
}

pub(crate) async fn set(State(gateway): Node, origin: Caller, request: Request<Body>) -> Answer {
    let (head, Policy { min_nodes, remove_dead_after, join_delay }) = read(&gateway, &origin, request).await?;
    let remove_dead_after_ms = match remove_dead_after.as_deref() {
        Some(text) if text.trim().eq_ignore_ascii_case("off") => Some(0),
        text => positive_ms("remove_dead_after", text)?,
    };
    let join_delay_ms = match join_delay.as_deref() {
        Some(text) if parse_seconds(text) == Ok(0.0) => Some(0),
        text => positive_ms("join_delay", text)?,
    };
    let action = AutopilotAction::Set { min_nodes, remove_dead_after_ms, join_delay_ms };
    ask(&gateway, &origin, (&head.uri, &head.headers), |connection| apply(connection, action)).await
}

pub(crate) async fn pause(
    State(gateway): Node,
    origin: Caller,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
) -> Answer {
    let action = if method == Method::DELETE { AutopilotAction::Resume } else { AutopilotAction::Pause };
    ask(&gateway, &origin, (&uri, &headers), |connection| apply(connection, action)).await
}

async fn apply(connection: Arc<ClusterConnection>, action: AutopilotAction) -> Result<Value, AdminError> {
    Ok(json!(autopilot::apply(&connection, &action).await?))
}

fn positive_ms(field: &str, text: Option<&str>) -> Result<Option<u64>, Problem> {
    Ok(duration(field, text)?.map(|time| (time.as_millis() as u64).max(1)))
}
