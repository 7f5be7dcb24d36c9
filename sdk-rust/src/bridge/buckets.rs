//! Bucket management calls for language bindings: create, list, empty and drop.

use std::time::Duration;

use dynamo::layout::{ConflictRule, Level};
use serde_json::{Value, json};
use tokio::time::timeout_at;

use super::Answer;
use crate::{
    Bucket, BucketInfo, Client, Error, IndexSpec,
    buckets::{self, Compression, OptionChange, Wanted, WhenFull},
    deadline,
};

/// A management call for the bucket that it is made on. Each is answered with [`Answer::Values`].
///
/// These calls have no default time limit. A timeout in the call's options limits the whole call.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BucketCall {
    /// [`Client::ensure_bucket`]: no values. Afterward, the binding creates the handle as usual.
    ///
    /// A conflict rule or level of `None` accepts any.
    Ensure(Option<ConflictRule>, Option<Level>, OptionChange, Vec<IndexSpec>),
    /// [`Client::buckets`], on any bucket: one value, a JSON array of objects such as
    /// `{"name":"carts","conflict_rule":"last-writer-wins","level":"quorum","r":0,"w":0}`. `max_bytes`, `when_full` and
    /// `compression` are present unless they have their defaults.
    List,
    /// [`Client::empty_bucket`]: one value, the number of deleted keys as decimal text.
    Empty,
    /// [`Client::drop_bucket`]: no values.
    Drop,
}

impl BucketCall {
    /// Parses `max_bytes`, `when_full`, `compression`, `feed`, `deletion_protection` and a JSON array of
    /// [`IndexSpec`]s into [`Self::Ensure`].
    pub fn ensure(
        rule: Option<ConflictRule>,
        level: Option<Level>,
        options: [Option<String>; 6],
    ) -> Result<Self, Error> {
        let [max_bytes, when_full, compression, feed, protection, indexes] = options;
        let indexes = serde_json::from_str(indexes.as_deref().unwrap_or("[]"));
        let indexes = indexes.map_err(|why| Error::invalid(format!("indexes: {why}")))?;
        let protection = protection.as_deref().map(str::parse::<bool>).transpose();
        let protection = protection.map_err(|_| Error::invalid("deletion_protection: expected true or false"))?;
        let feed_ms = feed.as_deref().map(buckets::parse_retention).transpose();
        let feed_ms = feed_ms.map_err(|why| Error::invalid(format!("feed: {why}")))?;
        let options = OptionChange::parse(max_bytes.as_deref(), when_full.as_deref(), compression.as_deref());
        let options = options.map_err(Error::invalid)?.with_feed(feed_ms).with_deletion_protection(protection);
        Ok(Self::Ensure(rule, level, options, indexes))
    }

    pub(super) async fn run(self, bucket: Bucket, limit: Option<Duration>) -> Result<Answer, Error> {
        let client = Client::of(&limit.into_iter().fold(bucket, Bucket::timeout));
        let name = client.default_bucket().name();
        let until = deadline::after(limit.unwrap_or(Duration::MAX));
        client.ready().await?;
        let writes = self != Self::List;
        let work = async {
            match self {
                Self::Ensure(conflict_rule, level, options, indexes) => {
                    for index in &indexes {
                        index.clone().in_bucket(name).check().map_err(Error::from_failure)?;
                    }
                    buckets::ensure(&client, name, Wanted { conflict_rule, level, options }).await?;
                    client.ensure_indexes(indexes).await.map(|()| None)
                }
                Self::List => {
                    let listed = buckets::list(&client).await?;
                    Ok(Some(listed.iter().map(as_json).collect::<Value>().to_string()))
                }
                Self::Empty => buckets::empty(&client, name, |_, _| ()).await.map(|keys| Some(keys.to_string())),
                Self::Drop => buckets::remove(&client, name, |_, _| ()).await.map(|_| None),
            }
        };
        let late = |_| Error::timeout("the call timed out; it is safe to repeat").with_doubt(writes);
        let value = timeout_at(until.into(), work).await.map_err(late)??;
        Ok(Answer::Values(value.into_iter().map(Into::into).collect()))
    }
}

fn as_json(bucket: &BucketInfo) -> Value {
    let BucketInfo { name, conflict_rule, level, r, w, max_bytes, when_full, compression } = bucket;
    let (conflict_rule, level) = (buckets::rule_name(*conflict_rule), buckets::level_name(*level));
    let mut info = json!({ "name": name, "conflict_rule": conflict_rule, "level": level, "r": r, "w": w });
    if max_bytes.is_some() {
        info["max_bytes"] = json!(max_bytes);
    }
    if *when_full != WhenFull::default() {
        info["when_full"] = json!(when_full);
    }
    if *compression != Compression::default() {
        info["compression"] = json!(compression);
    }
    info
}
