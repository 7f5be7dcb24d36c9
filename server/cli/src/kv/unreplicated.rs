//! `quorate kv dump --data --unreplicated`: reduces a stopped node's records to the versions that a cluster has never seen.
//! It compares causal contexts and not values, so what the cluster has since overwritten or deleted is left out.

use admin::{client::Key, encoding::insert_name};
use dynamo::{
    ident::KeyName,
    layout::{ConflictRule, Level},
    operation::Consistency,
    record::Record,
    token,
    version::{CausalContext, Content},
};
use futures_util::future::try_join_all;
use serde_json::json;

use crate::{client::ClusterConnection, exit::CommandError};

/// Drops the versions that the cluster has seen, and lists the deletes that it has missed on standard error.
pub(super) async fn retain(connection: &ClusterConnection, records: &mut [Record]) -> Result<(), CommandError> {
    try_join_all(records.iter_mut().map(|record| retain_versions(connection, record))).await.map(drop)
}

async fn retain_versions(connection: &ClusterConnection, record: &mut Record) -> Result<(), CommandError> {
    let Ok(bucket) = str::from_utf8(&record.bucket) else { return Ok(()) };
    let quorum = Consistency { level: Some(Level::Quorum), ..Consistency::default() };
    let get = connection.bucket(Key { bucket, key: &record.key }, quorum).get(record.key.clone());
    let current = get.without_values().lookup().await?;
    let seen = match current.context().as_bytes() {
        [] => CausalContext::new(),
        context => token::covered(context)
            .map_err(|_| CommandError::failed("the cluster's contexts are unreadable; upgrade this command"))?,
    };
    let versions = &mut record.object.versions;
    if connection.layout().bucket(bucket).conflict_rule == ConflictRule::LastWriterWins {
        // These versions lost under last-writer-wins. Loading them would give them a new clock, and replace the later
        // write.
        versions.retain(|version| current.siblings().iter().all(|winner| winner.clock <= version.clock));
    }
    // The states of a counter, set or map only have a meaning together.
    let has_updates = versions.iter().any(|version| version.is_state() && !seen.covers(version.dot));
    versions.retain(|version| !seen.covers(version.dot) || has_updates && version.is_state());
    let has_delete = versions.iter().any(|version| version.content == Content::Tombstone || version.is_emptied());
    if has_delete && current.found().is_some() {
        let mut name = json!({});
        insert_name(&mut name, KeyName::of(bucket, &record.key));
        eprintln!("deleted: {name}");
    }
    Ok(())
}
