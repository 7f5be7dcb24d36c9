//! The HTTP routes that show which release each node runs, and finalize a rolling upgrade. They mirror
//! `quorate upgrade`.

use admin::upgrade;
use axum::{
    extract::State,
    http::{HeaderMap, Uri},
};
use serde_json::json;

use super::{Answer, Caller, Node, ask, query};

pub(crate) async fn status(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    query(&gateway, &origin, (&uri, &headers), |connection| async move {
        Ok(upgrade::as_json(&upgrade::query(&connection).await))
    })
    .await
}

pub(crate) async fn finalize(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    ask(&gateway, &origin, (&uri, &headers), |connection| async move {
        let (before, version) = upgrade::finalize(&connection).await?;
        Ok(json!({"cluster_version": version.0, "changed": version > before}))
    })
    .await
}
