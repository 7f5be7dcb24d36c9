//! The HTTP routes that query a secondary index of a bucket or of a group: `indexes/INDEX/keys` lists the results as
//! JSON lines, and `indexes/INDEX/count` counts them.

use std::sync::Arc;

use axum::{
    body::Body,
    http::{Response, Uri},
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;

use super::{
    call::Call,
    listing::{LINES_AT_ONCE, last_line, respond},
    operators,
    parameters::{self, Parameters, Scope},
    problem::Problem,
};
use admin::{
    client::{Bucket, ClusterConnection, IndexOptions},
    indexes,
    kv::listed_as_json,
};

/// Maximum number of results that are read at a time. A query always reads their values, so a whole page may hold a
/// gigabyte, and the client may read it slowly.
const ITEMS_AT_ONCE: usize = 25;

/// A path at or below `indexes/INDEX`, still percent-encoded.
#[derive(Clone, Copy, Debug)]
pub(super) struct IndexPath<'p> {
    pub(super) scope: Scope<'p>,
    name: &'p str,
    /// What follows the name: `keys`, `count` or nothing.
    pub(super) rest: &'p str,
}

impl<'p> IndexPath<'p> {
    pub(super) fn of(path: &'p str) -> Option<Self> {
        let scope = Scope::of(path)?;
        let below = scope.rest.strip_prefix("indexes/")?;
        let (name, rest) = below.split_once('/').unwrap_or((below, ""));
        Some(Self { scope, name, rest })
    }

    /// Like `of`, for a request that was already routed by its path.
    pub(super) fn routed(uri: &'p Uri) -> Result<Self, Problem> {
        Self::of(uri.path()).ok_or_else(|| Problem::invalid("expected the path /v1/buckets/BUCKET/indexes/INDEX"))
    }

    pub(super) fn name(&self) -> Result<String, Problem> {
        parameters::text(self.name)
    }
}

pub(super) async fn list(call: Call) -> Result<Response<Body>, Problem> {
    let known = ["level", "timeout", "equal", "start", "end", "limit", "after", "reverse", "values"];
    let parameters = call.parameters(&known)?;
    let path = IndexPath::routed(&call.head.uri)?;
    let (session, bucket) = open(&call, path.scope, &parameters).await?;
    let (group, values) = (path.scope.group(), parameters.values);
    let pages = indexes::pages(bucket, path.name()?, options(parameters), ITEMS_AT_ONCE, values);
    let lines = pages.map_ok(move |(page, is_last)| {
        let group = group.clone();
        let items = page.items.into_iter().map(move |item| format!("{}\n", listed_as_json(group.as_deref(), &item)));
        stream::iter(items.chain(is_last.then(|| last_line(page.next)))).map(Ok)
    });
    respond(lines.try_flatten(), if values { 1 } else { LINES_AT_ONCE }, session).await
}

pub(super) async fn count(call: Call) -> Result<Response<Body>, Problem> {
    let parameters = call.parameters(&["level", "timeout", "equal", "start", "end"])?;
    let path = IndexPath::routed(&call.head.uri)?;
    let (_session, bucket) = open(&call, path.scope, &parameters).await?;
    let query = bucket.index(&path.name()?).query_with(options(parameters));
    Ok(operators::answer(&json!({"count": query.count().await?})))
}

/// The caller's session, and its handle of the bucket or group.
async fn open(
    call: &Call,
    scope: Scope<'_>,
    parameters: &Parameters,
) -> Result<(Arc<ClusterConnection>, Bucket), Problem> {
    let name = scope.bucket()?;
    let session = call.session().await?;
    let bucket = parameters.timeout.into_iter().fold(session.whole_bucket(&name), Bucket::timeout);
    Ok((session, indexes::within(bucket.consistency(parameters.consistency), scope.group())))
}

fn options(Parameters { equal, start, end, after, limit, reverse, .. }: Parameters) -> IndexOptions {
    let text = |bound: Bytes| String::from_utf8_lossy(&bound).into_owned();
    let range = indexes::range(&equal, start.map(text).as_deref(), end.map(text).as_deref());
    IndexOptions { after: after.unwrap_or_default(), limit, reverse, ..range }
}
