//! The HTTP routes that list, add and drop secondary indexes. They mirror `quorate index list`, `add` and `drop`.

use admin::{
    client::IndexSpec,
    indexes::{self, explain},
};
use axum::body::Body;
use serde::Deserialize;
use serde_json::json;

use super::{Answer, Call};
use crate::{indexes::IndexPath, parameters::Scope, problem::Problem};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Definition {
    fields: Vec<String>,
    #[serde(default)]
    grouped: bool,
}

pub(crate) async fn list(call: Call) -> Answer {
    let bucket = Scope::routed(&call.head.uri)?.bucket()?;
    call.query(async move |connection| {
        Ok(indexes::list_as_json(&connection.whole_bucket(&bucket).indexes().await.map_err(explain)?))
    })
    .await
}

/// Starts the build, and does not wait for it.
pub(crate) async fn add(call: Call, body: Body) -> Answer {
    let (bucket, name) = names(&call)?;
    let Definition { fields, grouped } = call.read(body).await?;
    let spec = IndexSpec { name, fields, is_grouped: grouped };
    call.ask(async move |connection| {
        Ok(indexes::as_json(&indexes::add(&connection.whole_bucket(&bucket), spec, false).await?))
    })
    .await
}

pub(crate) async fn remove(call: Call) -> Answer {
    let (bucket, name) = names(&call)?;
    call.ask(async move |connection| {
        connection.whole_bucket(&bucket).drop_index(&name).await.map_err(explain)?;
        Ok(json!({"dropped": true}))
    })
    .await
}

/// The bucket and the index.
fn names(call: &Call) -> Result<(String, String), Problem> {
    let path = IndexPath::routed(&call.head.uri)?;
    Ok((path.scope.bucket()?, path.name()?))
}
