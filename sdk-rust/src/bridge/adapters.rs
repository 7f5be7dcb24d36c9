//! The calls behind the bindings' cache and session adapters.

use bytes::Bytes;
use dynamo::reap::{EntryFormat, Keyspace};

use super::Answer;
use crate::{
    Bucket, Client, Error,
    buckets::{
        OptionChange, WhenFull, cache,
        claim::{self, Claimant},
        parse_conflict_rule,
    },
};

/// A call of an adapter on its bucket. A cache's `format` is `pickle`, `serialized` or `text`.
///
/// The client's timeout applies to each step, not to the whole call.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum AdapterCall {
    /// Create and claim the bucket: [`Answer::Values`], with the reason if the cache's options were not applied.
    Claim {
        /// The conflict rule.
        rule: String,
        /// The cache's format, or `None` for a session store.
        format: Option<String>,
        /// The prefix of the cache's keys.
        prefix: Bytes,
        /// The cache's quota, which turns on eviction unless `when_full` is `reject`.
        max_bytes: Option<String>,
        /// What the bucket does at its quota.
        when_full: Option<String>,
    },
    /// Delete the entries with this format and prefix: an empty [`Answer::Values`].
    Clear(String, Bytes),
    /// Delete an entry after a refused write, if it expires or the bucket evicts: [`Answer::Exists`], true if it stays.
    Discard(Bytes),
}

impl AdapterCall {
    pub(super) async fn run(self, bucket: Bucket) -> Result<Answer, Error> {
        bucket.ready().await?;
        match self {
            Self::Claim { rule, format, prefix, max_bytes, when_full } => {
                let options = OptionChange::parse(max_bytes.as_deref(), when_full.as_deref(), None);
                let mut options = options.map_err(Error::invalid)?;
                options.when_full = options.when_full.or((options.max_bytes > Some(0)).then_some(WhenFull::Evict));
                let claimant = match format {
                    Some(format) => Claimant::Cache(keyspace(&format, &prefix)?, options),
                    None => Claimant::Sessions,
                };
                let (client, rule) = (Client::of(&bucket), parse_conflict_rule(&rule)?);
                let refusal = claim::open(&client, bucket.name(), rule, &claimant).await?;
                Ok(Answer::Values(refusal.iter().map(|error| error.message().to_owned().into()).collect()))
            }
            Self::Clear(format, prefix) => {
                cache::clear(&bucket, &keyspace(&format, &prefix)?).await.map(|()| Answer::Values(Vec::new()))
            }
            Self::Discard(key) => cache::discard(&bucket, key).await.map(Answer::Exists),
        }
    }
}

fn keyspace(format: &str, prefix: &[u8]) -> Result<Keyspace, Error> {
    let format = match format {
        "pickle" => EntryFormat::Pickle,
        "serialized" => EntryFormat::Serialized,
        "text" => EntryFormat::Text,
        _ => return Err(Error::invalid(format!("format: expected pickle, serialized or text, not {format:?}"))),
    };
    Ok(Keyspace { format, prefix: prefix.to_vec() })
}
