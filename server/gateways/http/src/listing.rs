//! The routes that list keys as JSON lines: `/v1/buckets/BUCKET/keys` for a bucket, and
//! `/v1/buckets/BUCKET/groups/GROUP/keys` for a page of a group (keys stored together in sorted order, like a Cassandra
//! partition). The last line gives the position to resume from, or marks the end; a response without it was truncated.

use std::{convert::Infallible, future::ready, sync::Arc};

use axum::{body::Body, http::Response};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use serde_json::json;

use super::{
    call::Call,
    parameters::{Parameters, Scope},
    problem::Problem,
    streaming::{error_line, lines_response},
};
use admin::{
    client::{Bucket, ClusterConnection, Error, Group, List, Page, Scanned},
    kv::{listed_as_json, scanned_as_json},
};

/// Maximum number of ready lines that are sent in one chunk.
pub(super) const LINES_AT_ONCE: usize = 64;

/// Maximum value bytes that are read at a time, unless a single item is larger. A whole page may hold a gigabyte, and
/// the client may read it slowly.
const VALUE_BYTES_AT_ONCE: u64 = 256 << 10;

pub(super) async fn list(call: Call) -> Result<Response<Body>, Problem> {
    let Parameters { consistency, prefix, limit, after, timeout, segment, groups, .. } =
        call.parameters(&["level", "r", "timeout", "prefix", "limit", "after", "segment", "groups"])?;
    let name = Scope::routed(&call.head.uri)?.bucket()?;
    let session = call.session().await?;
    let bucket = timeout.into_iter().fold(session.whole_bucket(&name), Bucket::timeout);
    let scan = bucket.scan().consistency(consistency);
    let scan = if groups { scan.with_groups() } else { scan };
    let limit = limit.unwrap_or(usize::MAX);
    // Fetch one extra key to detect whether more follow.
    let scan = scan.prefix(prefix).segment(segment).after(&after.unwrap_or_default()).limit(limit.saturating_add(1));
    let lines = stream::try_unfold(Some((scan, limit, None::<Scanned>)), |listing| async move {
        let Some((mut scan, left, last)) = listing else { return Ok(None) };
        Ok(Some(match scan.try_next().await? {
            None => (last_line(None), None),
            Some(_) if left == 0 => (last_line(last.map(|last| last.cursor())), None),
            Some(key) => (format!("{}\n", scanned_as_json(&key)), Some((scan, left - 1, Some(key)))),
        }))
    });
    respond(lines, LINES_AT_ONCE, session).await
}

pub(super) async fn list_group(call: Call) -> Result<Response<Body>, Problem> {
    let known = ["level", "r", "timeout", "prefix", "start", "end", "limit", "after", "reverse", "values"];
    let Parameters { consistency, timeout, prefix, start, end, limit, after, reverse, values, .. } =
        call.parameters(&known)?;
    let scope = Scope::routed(&call.head.uri)?;
    let name = scope.bucket()?;
    let session = call.session().await?;
    let bucket = timeout.into_iter().fold(session.whole_bucket(&name), Bucket::timeout).consistency(consistency);
    let group = bucket.group(scope.group().unwrap_or_default());
    let list = group.list().prefix(prefix).start(start.unwrap_or_default()).end(end.unwrap_or_default());
    let list = list.after(&after.unwrap_or_default());
    let list = if values { list.listed_values() } else { list };
    let Page { items, next, .. } =
        limit.into_iter().fold(if reverse { list.reverse() } else { list }, List::limit).await?;
    let lines = stream::iter(runs(items)).then(move |items| item_lines(group.clone(), items, values));
    respond(lines.chain(stream::once(ready(Ok(last_line(next))))), 1, session).await
}

/// Divides items into runs whose values can be read together.
fn runs(items: Vec<Scanned>) -> Vec<Vec<Scanned>> {
    let (mut runs, mut bytes) = (Vec::<Vec<Scanned>>::new(), 0);
    for item in items {
        bytes += item.value_bytes;
        match runs.last_mut().filter(|_| bytes <= VALUE_BYTES_AT_ONCE) {
            Some(run) => run.push(item),
            None => {
                bytes = item.value_bytes;
                runs.push(vec![item]);
            }
        }
    }
    runs
}

async fn item_lines(group: Group, mut items: Vec<Scanned>, with_values: bool) -> Result<String, Error> {
    if with_values {
        let unread: Vec<Bytes> =
            items.iter().filter(|item| item.found.is_none()).map(|item| item.key.clone()).collect();
        let read = group.get_many(unread).await?;
        for (item, found) in items.iter_mut().filter(|item| item.found.is_none()).zip(read) {
            item.found = found;
            let siblings = item.found.as_ref().map_or(&[][..], |found| found.siblings());
            item.siblings = siblings.len();
            item.value_bytes = siblings.iter().map(|sibling| u64::from(sibling.value_bytes)).sum();
        }
        // Some may have been deleted since they were listed.
        items.retain(|item| item.found.is_some());
    }
    Ok(items.iter().map(|item| format!("{}\n", listed_as_json(Some(group.name()), item))).collect())
}

pub(super) fn last_line(next: Option<String>) -> String {
    format!("{}\n", json!({"next": next}))
}

/// Sends lines up to the first error, `at_once` together if they are ready. An error before the first line has a status of its own.
pub(super) async fn respond(
    lines: impl Stream<Item = Result<String, Error>> + Send + 'static,
    at_once: usize,
    session: Arc<ClusterConnection>,
) -> Result<Response<Body>, Problem> {
    let mut lines = Box::pin(lines);
    let first = lines.try_next().await?;
    // The session keeps the client from counting as idle.
    let rest = stream::unfold(Some((lines, session)), |open| async {
        let (mut lines, session) = open?;
        Some(match lines.next().await? {
            Ok(line) => (line, Some((lines, session))),
            Err(error) => (error_line(&Problem::of(&error)), None),
        })
    });
    let chunks = stream::iter(first).chain(rest).ready_chunks(at_once);
    Ok(lines_response(Body::from_stream(chunks.map(|lines| Ok::<_, Infallible>(Bytes::from(lines.concat()))))))
}
