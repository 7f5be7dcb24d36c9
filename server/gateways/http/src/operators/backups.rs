//! The HTTP route that lists the backups which the cluster has recorded. Nodes hold no storage credentials, so no route
//! creates or restores a backup.

use admin::backup;
use axum::{
    extract::State,
    http::{HeaderMap, Uri},
};
use serde_json::json;

use super::{Answer, Caller, Node, query};

pub(crate) async fn history(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    query(
        &gateway,
        &origin,
        (&uri, &headers),
        |connection| async move { Ok(json!(backup::history(&connection).await?)) },
    )
    .await
}
