//! Reports the cluster's recent request rates and latencies, by summing the load history that each node keeps.

use std::time::Duration;

use reports::load::{Latencies, LoadCounts, LoadRequest, NodeLoad, STEPS, WINDOW_MAX};
use serde_json::{Value, json};

use crate::{
    AdminError,
    client::{ClusterConnection, JsonMethod, NodeReply, wall_ms},
};

/// Minimum report window. A shorter one would only interpolate between the same samples.
const WINDOW_MIN: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct LoadReport {
    asked_ms: u64,
    request: LoadRequest,
    nodes: Vec<NodeReply<NodeLoad>>,
}

/// Asks every node for its load during the last `window`.
pub async fn query(connection: &ClusterConnection, window: Duration) -> Result<LoadReport, AdminError> {
    if !(WINDOW_MIN..=WINDOW_MAX).contains(&window) {
        return Err(AdminError::invalid("window: must be between 1m and 1h"));
    }
    connection.refresh_overview().await;
    let (asked_ms, step_ms) = (wall_ms(), window.as_millis() as u64 / STEPS);
    // Intervals end at multiples of their length, so that a chart keeps its shape from one report to the next.
    let request = LoadRequest { step_ms: step_ms as u32, end_age_ms: (asked_ms % step_ms) as u32 };
    let nodes = connection
        .ask(&connection.present(), async |node| node.call_serialized(JsonMethod::Load, &request).await)
        .await;
    Ok(LoadReport { asked_ms, request, nodes })
}

impl LoadReport {
    pub fn as_json(&self) -> Value {
        let node = |reply: &NodeReply<NodeLoad>| match &reply.answer {
            Ok(load) => {
                let started_ms = self.asked_ms.saturating_sub(load.uptime_ms);
                json!({"node": reply.name, "started_ms": started_ms, "latest": self.point(&[load], STEPS - 1)})
            }
            Err(error) => json!({"node": reply.name, "error": error.to_string()}),
        };
        let loads: Vec<&NodeLoad> = self.nodes.iter().flat_map(|reply| &reply.answer).collect();
        json!({
            "from_ms": self.time_ms(0),
            "to_ms": self.time_ms(STEPS),
            "step_ms": self.request.step_ms,
            "points": (0..STEPS).filter_map(|step| self.point(&loads, step)).collect::<Value>(),
            "nodes": self.nodes.iter().map(node).collect::<Value>(),
        })
    }

    /// The rates and latencies of some nodes together in one interval; `None` if all of them started after it.
    fn point(&self, loads: &[&NodeLoad], step: u64) -> Option<Value> {
        let running_at = |step| loads.iter().filter(move |load| load.uptime_ms > self.request.age_ms(step));
        let counts = running_at(step + 1).filter_map(|load| load.steps.get(step as usize).copied());
        let LoadCounts { gets, puts, deletes, lists, failed, refused, reads, writes } =
            counts.reduce(|sum, counts| sum.zip_with(&counts, u64::saturating_add))?;
        let rate = |count: u64| count as f64 * 1e3 / f64::from(self.request.step_ms);
        let quantiles = |latencies: Latencies| json!({"p50": latencies.quantile(0.5), "p99": latencies.quantile(0.99)});
        Some(json!({
            "at_ms": self.time_ms(step + 1), "nodes": running_at(step).count(),
            "gets": rate(gets), "puts": rate(puts), "deletes": rate(deletes), "lists": rate(lists),
            "failed": rate(failed), "refused": rate(refused),
            "read_seconds": quantiles(reads), "write_seconds": quantiles(writes),
        }))
    }

    fn time_ms(&self, step: u64) -> u64 {
        self.asked_ms.saturating_sub(self.request.age_ms(step))
    }
}
