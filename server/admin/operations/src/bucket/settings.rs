//! Reads the properties, limits and options of buckets without counting their keys, which would need a scan.

use std::collections::BTreeMap;

use dynamo::layout::{BucketProperties, ConflictRule, Layout};
use quorate::buckets::{Options, claim_for_caches, list_options};
use serde_json::{Value, json};

use super::{create::checked, level_word, properties, readable_names, rule_word};
use crate::{
    AdminError,
    client::{ClusterConnection, Limits, UsersRequest},
    users::limits_as_json,
};

/// Lists, as JSON, the caller's buckets that have properties, limits, options or permissions. Only operators and bucket
/// owners may call this.
pub async fn list(connection: &ClusterConnection) -> Result<Value, AdminError> {
    let users = connection.ask_in_turn(async |node| node.users(UsersRequest::List).await).await?;
    let (layout, limits) = (connection.layout(), users.buckets.iter().cloned().collect::<BTreeMap<_, _>>());
    let options = list_options(connection.client(), false).await?;
    let mut names = match users.users.is_empty() {
        true => layout.buckets.keys().chain(limits.keys()).cloned().collect(),
        false => readable_names(&users, &layout),
    };
    names.extend(options.keys().filter(|name| *name != dynamo::feed::log::ALL_BUCKETS).cloned());
    let entry = |name: &String| {
        let (limits, options) = (limits.get(name).copied(), options.get(name).copied());
        as_json(&layout, name, &limits.unwrap_or_default(), &options.unwrap_or_default())
    };
    Ok(names.iter().map(entry).collect())
}

/// Whether a bucket has deletion protection.
pub async fn is_protected(connection: &ClusterConnection, name: &str) -> Result<bool, quorate::Error> {
    let options = list_options(connection.client(), false).await?;
    Ok(options.get(name).is_some_and(|options| options.deletion_protection))
}

/// Lets cache adapters use a bucket although it has keys that they do not recognize.
pub async fn claim(connection: &ClusterConnection, name: &str) -> Result<(), AdminError> {
    Ok(claim_for_caches(connection.client(), name).await?)
}

fn as_json(layout: &Layout, name: &str, limits: &Limits, options: &Options) -> Value {
    let BucketProperties { level, r, w, conflict_rule } = properties(layout, name);
    let (level, rule) = (level_word(level), rule_word(conflict_rule));
    json!({
        "bucket": name, "level": level, "r": r, "w": w, "conflict_rule": rule, "limits": limits_as_json(limits),
        "when_full": options.when_full, "compression": options.compression,
        "feed_ms": options.feed_ms, "deletion_protection": options.deletion_protection,
    })
}

/// Returns the properties after a change, and whether the change makes the bucket strong (linearizable). That resets
/// the other properties and can't be undone.
pub fn changed(
    before: BucketProperties,
    apply: impl Fn(BucketProperties) -> BucketProperties,
) -> Result<(BucketProperties, bool), AdminError> {
    let is_strong = |properties: &BucketProperties| properties.conflict_rule == ConflictRule::Strong;
    let becomes_strong = is_strong(&apply(before.clone())) && !is_strong(&before);
    Ok((checked(apply(if becomes_strong { BucketProperties::default() } else { before }))?, becomes_strong))
}
