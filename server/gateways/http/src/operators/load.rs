//! The HTTP routes for the cluster's load: its recent history, and the reports of `quorate top`, `slow` and `disk`.

use std::{num::NonZeroUsize, time::Duration};

use admin::{disk_use, hot_keys, load, slow_requests};
use axum::body::Body;
use serde::Deserialize;

use super::{Answer, Call, fields};

const WINDOW_DEFAULT: Duration = Duration::from_secs(300);
const MEASUREMENT_DEFAULT: Duration = Duration::from_secs(2);
const KEYS_DEFAULT: usize = 20;
const SLOW_REQUESTS_DEFAULT: usize = 20;

/// Maximum duration of a hot key measurement. The response must arrive within the query timeout, and within the
/// timeouts of common proxies.
const MEASUREMENT_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Measurement {
    duration: Option<String>,
    limit: Option<NonZeroUsize>,
}

pub(crate) async fn history(mut call: Call) -> Answer {
    let window = call.take_parameters(&["window"])?.window.unwrap_or(WINDOW_DEFAULT);
    call.query(async move |connection| Ok(load::query(connection, window).await?.as_json())).await
}

pub(crate) async fn slow(mut call: Call) -> Answer {
    let limit = call.take_parameters(&["limit"])?.limit.unwrap_or(SLOW_REQUESTS_DEFAULT);
    call.query(async move |connection| {
        connection.refresh_overview().await;
        Ok(slow_requests::query(connection, &connection.present(), None, limit).await?.as_json())
    })
    .await
}

pub(crate) async fn disk(call: Call) -> Answer {
    call.query(async move |connection| {
        connection.refresh_overview().await;
        Ok(disk_use::query(connection, &connection.present()).await?.as_json())
    })
    .await
}

/// Measures the hottest keys. This is a POST, because it resets the counters on every node.
pub(crate) async fn hot_keys(call: Call, body: Body) -> Answer {
    let Measurement { duration, limit } = call.read(body).await?;
    let duration = fields::duration("duration", duration.as_deref())?.unwrap_or(MEASUREMENT_DEFAULT);
    if duration > MEASUREMENT_MAX {
        return Err(fields::invalid("duration", format!("must be at most {MEASUREMENT_MAX:?}")));
    }
    call.query(async move |connection| {
        // Reject non-operators now rather than after the measurement.
        connection.ask_in_turn(async |node| node.hot_keys(false).await).await?;
        connection.refresh_overview().await;
        let report = hot_keys::busiest(connection, duration, limit.map_or(KEYS_DEFAULT, NonZeroUsize::get)).await?;
        let mut json = report.as_json();
        json["missing"] = report.failures.into_iter().map(|(node, _)| node).collect();
        Ok(json)
    })
    .await
}
