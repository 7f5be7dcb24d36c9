//! Adds, lists and queries secondary indexes for the command and the HTTP interface, which both take values as text.

use std::collections::BTreeMap;

use bytes::Bytes;
use dynamo::layout::NodeIndex;
use futures_util::{Stream, stream};
use quorate::operators::IndexesRequest;
use serde::{Serialize, de::IgnoredAny};
use serde_json::{Value, json};

use crate::{
    AdminError, ErrorKind,
    client::{Bucket, ClusterConnection, Error, IndexInfo, IndexOptions, IndexSpec, Page},
};

/// The number of results of a query that has no limit, as in the clients.
const LIMIT_DEFAULT: usize = 100;

/// An index that some node is still building.
#[derive(Debug, Serialize)]
pub struct Build {
    pub bucket: String,
    pub name: String,
    /// That of the slowest node, from 0 to 1.
    pub progress: f64,
}

/// The unfinished builds on these nodes, in the buckets that the caller may use. A node that fails is left out.
pub(crate) async fn builds(connection: &ClusterConnection, nodes: &[NodeIndex]) -> Vec<Build> {
    let request = IndexesRequest::List { bucket: None };
    let (first, others) = nodes.split_at(nodes.len().min(1));
    let mut replies = connection.ask(first, async |node| node.indexes(&request).await).await;
    // All nodes have the same definitions, so a cluster without indexes needs only one request.
    if replies.iter().any(|reply| reply.answer.as_ref().is_ok_and(|indexes| !indexes.is_empty())) {
        replies.extend(connection.ask(others, async |node| node.indexes(&request).await).await);
    }
    let indexes = replies.into_iter().filter_map(|reply| reply.answer.ok()).flatten();
    let mut slowest = BTreeMap::new();
    for (bucket, index) in indexes.filter(|(_, index)| !index.is_ready) {
        let progress = slowest.entry((bucket, index.name)).or_insert(index.progress);
        *progress = index.progress.min(*progress);
    }
    slowest.into_iter().map(|((bucket, name), progress)| Build { bucket, name, progress }).collect()
}

/// Adds an index unless it exists, and returns its state. With `waits`, that is after its build.
pub async fn add(bucket: &Bucket, spec: IndexSpec, waits: bool) -> Result<IndexInfo, AdminError> {
    let name = spec.name.clone();
    let added = if waits { bucket.ensure_indexes(vec![spec]).await } else { bucket.add_indexes(vec![spec]).await };
    added.map_err(explain)?;
    let index = bucket.indexes().await.map_err(explain)?.into_iter().find(|index| index.name == name);
    index.ok_or_else(|| AdminError::new(ErrorKind::Refused, format!("the index {name} was added, and then dropped")))
}

/// Converts an error, with a next step that is about indexes and not about a key.
pub fn explain(error: Error) -> AdminError {
    let error = AdminError::from(error);
    match (error.code, error.kind) {
        ("unsupported", _) => error.next("quorate upgrade status"),
        ("index_building" | "conflict", _) | (_, ErrorKind::MaybeApplied) => {
            error.next("quorate index list --bucket BUCKET")
        }
        _ => error,
    }
}

pub fn as_json(index: &IndexInfo) -> Value {
    json!({
        "name": index.name,
        "fields": index.fields,
        "grouped": index.is_grouped,
        "ready": index.is_ready,
        "progress": index.progress,
    })
}

pub fn list_as_json(indexes: &[IndexInfo]) -> Value {
    json!({"indexes": indexes.iter().map(as_json).collect::<Value>()})
}

/// The handle whose indexes a query uses: the group's if there is one, or else the bucket's.
pub fn within(bucket: Bucket, group: Option<Bytes>) -> Bucket {
    match group {
        Some(group) => Bucket::clone(&bucket.group(group)),
        None => bucket,
    }
}

/// The range of a query, from values as a user has typed them.
pub fn range(equal: &[String], start: Option<&str>, end: Option<&str>) -> IndexOptions {
    IndexOptions {
        equal: equal.iter().map(|typed| json_text(typed)).collect(),
        start: start.map(json_text),
        end: end.map(json_text),
        ..IndexOptions::default()
    }
}

/// JSON stays as it is, so that a number keeps all its digits. Any other text is a string.
fn json_text(typed: &str) -> String {
    let is_json = typed.trim() == typed && serde_json::from_str::<IgnoredAny>(typed).is_ok();
    if is_json { typed.to_owned() } else { Value::from(typed).to_string() }
}

/// Reads a query's results up to its limit, in pages of at most `items_at_once`. Each page comes with whether it is the
/// last one, whose `next` continues the query. The items keep their values only `with_values`.
pub fn pages(
    bucket: Bucket,
    name: String,
    options: IndexOptions,
    items_at_once: usize,
    with_values: bool,
) -> impl Stream<Item = Result<(Page, bool), Error>> + Send {
    let first = (options.after.clone(), options.limit.unwrap_or(LIMIT_DEFAULT));
    stream::try_unfold(Some(first), move |rest| {
        let step = rest.map(|(after, left)| {
            let options = IndexOptions { after, limit: Some(left.min(items_at_once)), ..options.clone() };
            (bucket.index(&name).query_with(options), left)
        });
        async move {
            let Some((query, left)) = step else { return Ok(None) };
            let mut page = query.await?;
            if !with_values {
                page.items.iter_mut().for_each(|item| item.found = None);
            }
            let left = left.saturating_sub(page.items.len());
            let rest = page.next.clone().filter(|_| left > 0).map(|after| (after, left));
            Ok(Some(((page, rest.is_none()), rest)))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::json_text;

    #[test]
    fn typed_text_is_a_string_unless_it_is_json() {
        for json in ["10", "-1.50", "12345678901234567890123", "true", "null", r#""10""#] {
            assert_eq!(json_text(json), json);
        }
        for text in ["ann", "", "007", "2025-03-05", " 10", "True", "[draft]", r#"say "hi""#] {
            assert_eq!(serde_json::from_str::<String>(&json_text(text)).unwrap(), text);
        }
    }
}
