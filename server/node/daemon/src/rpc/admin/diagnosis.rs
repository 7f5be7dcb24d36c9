//! Handles the `Admin.diagnose` RPC, which supplies this node's data for `quorate top`, `slow`, `clients` and `disk`.

use std::{sync::Arc, time::Instant};

use dynamo::operation::Failure;
use reports::diagnosis::DiagnosisRequest;
use serde_json::{Value, json};
use server::membership::unblocked;

use super::Admin;

impl Admin {
    pub(super) async fn answer_diagnose(&self, request: DiagnosisRequest) -> Result<Value, Failure> {
        // A connection occupies at most one thread.
        let _turn = self.turn.lock().await;
        let node = Arc::clone(&self.driver.node);
        unblocked(move || {
            Ok(match request {
                DiagnosisRequest::HotGroups => json!(node.hot_keys.groups()),
                DiagnosisRequest::SlowRequests => json!(node.slow_requests.report(node.config.log.slow_ms)),
                DiagnosisRequest::ClientRates => json!(node.access.clients.rates(Instant::now())),
                DiagnosisRequest::DiskUse => json!(node.disk_use()),
            })
        })
        .await
    }
}
