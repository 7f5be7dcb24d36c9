//! The HTTP route that lists the regions and their replication lag. Changes are made with `quorate region`.

use admin::regions;
use axum::{
    extract::State,
    http::{HeaderMap, Uri},
};
use serde_json::json;

use super::{Answer, Caller, Node, query};

pub(crate) async fn status(State(gateway): Node, origin: Caller, uri: Uri, headers: HeaderMap) -> Answer {
    query(
        &gateway,
        &origin,
        (&uri, &headers),
        |connection| async move { Ok(json!(regions::status(&connection).await?)) },
    )
    .await
}
