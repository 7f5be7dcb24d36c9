//! The HTTP routes for the status and policy of the autopilot, which commits routine ring changes. They mirror
//! `quorate autopilot`.

use admin::{
    autopilot::{self, AutopilotAction},
    format::parse_seconds,
};
use axum::{body::Body, http::Method};
use serde::Deserialize;

use super::{Answer, Call, fields::duration};
use crate::problem::Problem;

/// A change to the autopilot's policy. An omitted field keeps its value.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Policy {
    min_nodes: Option<u32>,
    remove_dead_after: Option<String>,
    join_delay: Option<String>,
}

pub(crate) async fn status(call: Call) -> Answer {
    call.query(async move |connection| autopilot::apply(connection, &AutopilotAction::Status).await).await
}

pub(crate) async fn set(call: Call, body: Body) -> Answer {
    let Policy { min_nodes, remove_dead_after, join_delay } = call.read(body).await?;
    let remove_dead_after_ms = match remove_dead_after.as_deref() {
        Some(text) if text.trim().eq_ignore_ascii_case("off") => Some(0),
        text => positive_ms("remove_dead_after", text)?,
    };
    let join_delay_ms = match join_delay.as_deref() {
        Some(text) if parse_seconds(text) == Ok(0.0) => Some(0),
        text => positive_ms("join_delay", text)?,
    };
    let action = AutopilotAction::Set { min_nodes, remove_dead_after_ms, join_delay_ms };
    call.ask(async move |connection| autopilot::apply(connection, &action).await).await
}

pub(crate) async fn pause(call: Call) -> Answer {
    let action = if call.head.method == Method::DELETE { AutopilotAction::Resume } else { AutopilotAction::Pause };
    call.ask(async move |connection| autopilot::apply(connection, &action).await).await
}

fn positive_ms(field: &str, text: Option<&str>) -> Result<Option<u64>, Problem> {
    Ok(duration(field, text)?.map(|time| (time.as_millis() as u64).max(1)))
}
