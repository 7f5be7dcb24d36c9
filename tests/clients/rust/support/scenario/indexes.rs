//! Executes the scenario steps that query, list and drop secondary indexes.

use futures_util::TryStreamExt;
use quorate::Bucket;
use serde_json::{Value, json};

use super::{Scenario, calls::Called, results};

impl Scenario<'_> {
    pub(super) async fn index(&self, step: &Value, bucket: &Bucket) -> Called {
        self.check_call(step, &["name", "call", "equal", "start", "end", "reverse", "limit", "after", "page_size"])?;
        let mut query = self.with_defaults(bucket, step)?.index(name_of(step)?).query();
        for (name, given) in step.as_object().into_iter().flatten() {
            query = match name.as_str() {
                "equal" => {
                    given.as_array().ok_or("equal is a list")?.iter().fold(query, |it, one| it.equal(one.clone()))
                }
                "start" => query.start(given.clone()),
                "end" => query.end(given.clone()),
                "after" => query.after(&self.cursor(given)?),
                "limit" | "page_size" => query.limit(given.as_u64().ok_or("a limit is a number")? as usize),
                "reverse" if given == true => query.reverse(),
                _ => query,
            };
        }
        Ok(match step["call"].as_str().unwrap_or_default() {
            "list" => query.await.map(|page| self.page(step, page)),
            "iterate" => query.stream().try_collect().await.map(|items: Vec<_>| results::page(&items, false)),
            "count" => query.count().await.map(|number| json!({ "is": "number", "number": number })),
            unknown => return Err(format!("an index has no method {unknown}")),
        })
    }

    pub(super) async fn indexes(&self, step: &Value, bucket: &Bucket) -> Called {
        self.check_call(step, &[])?;
        Ok(bucket.indexes().await.map(|indexes| json!({ "is": "value", "value": indexes })))
    }

    pub(super) async fn drop_index(&self, step: &Value, bucket: &Bucket) -> Called {
        self.check_call(step, &["name"])?;
        Ok(bucket.drop_index(name_of(step)?).await.map(|()| json!({ "is": "done" })))
    }
}

/// The names and fields in the `indexes` or `group_indexes` of a step.
pub(super) fn definitions(named: &Value) -> impl Iterator<Item = (&String, impl Iterator<Item = &str>)> {
    let named = named.as_object().into_iter().flatten();
    named.map(|(name, fields)| (name, fields.as_array().into_iter().flatten().filter_map(Value::as_str)))
}

fn name_of(step: &Value) -> Result<&str, &'static str> {
    step["name"].as_str().ok_or("an index has a name")
}
