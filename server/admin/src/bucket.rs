//! What buckets contain, their properties and limits, and creating, changing and emptying them.

pub mod create;
pub mod empty;
pub mod old_clients;

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
};

use dynamo::{
    access::{Role, User},
    layout::{BucketProperties, ConflictRule, Layout, Level},
    operation::Consistency,
};
use futures_util::StreamExt;
use serde_json::{Value, json};

use crate::{
    AdminError,
    client::{ClusterConnection, Limits, UsersRequest},
    users::limits_as_json,
};

/// What a scan has found in a bucket.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub keys: u64,
    pub value_bytes: u64,
}

/// The buckets by name.
pub type Buckets = BTreeMap<String, (Usage, Limits)>;

/// What is in one bucket, or in all, with its limits.
pub async fn list(connection: &ClusterConnection, name: Option<&str>) -> Result<Buckets, AdminError> {
    let contents = count(connection, name, Consistency::default()).await?;
    // Only operators and a bucket's owners may see its limits.
    let users = connection.ask_in_turn(async |node| node.users(UsersRequest::List).await).await;
    let limits: BTreeMap<String, Limits> = users.map(|users| users.buckets).unwrap_or_default().into_iter().collect();
    let layout = connection.layout();
    let configured = layout.buckets.keys().chain(limits.keys()).filter(|_| name.is_none()).cloned();
    let names: BTreeSet<String> = configured.chain(name.map(str::to_owned)).chain(contents.keys().cloned()).collect();
    let of = |name: &String| {
        (contents.get(name).copied().unwrap_or_default(), limits.get(name).copied().unwrap_or_default())
    };
    Ok(names.into_iter().map(|name| (name.clone(), of(&name))).collect())
}

/// The buckets of a user who may not read all, as far as their names are known without that. `None` if it owns none.
pub async fn list_owned(connection: &ClusterConnection) -> Result<Option<Buckets>, AdminError> {
    let Ok(table) = connection.ask_in_turn(async |node| node.users(UsersRequest::List).await).await else {
        return Ok(None);
    };
    // It is shown its own rights, and those of others in its buckets.
    let shown = User { rights: table.users.into_iter().flat_map(|user| user.rights).collect(), ..User::default() };
    let (layout, limited) = (connection.layout(), table.buckets.iter().map(|(name, _)| name));
    let named = layout.buckets.keys().chain(limited).chain(shown.rights.iter().map(|right| &right.buckets));
    let names: BTreeSet<&String> = named.filter(|name| !name.ends_with('*') && shown.may(Role::Read, name)).collect();
    let mut found = Buckets::new();
    for name in names {
        found.extend(list(connection, Some(name)).await?);
    }
    Ok(Some(found))
}

pub fn list_as_json(found: &Buckets, layout: &Layout, name: Option<&str>) -> Value {
    let mut buckets: Vec<Value> = found.iter().map(|(name, of)| as_json(name, layout, *of)).collect();
    if name.is_some() { buckets.pop().unwrap_or_default() } else { Value::Array(buckets) }
}

/// Counts the keys of one bucket, or of all.
pub async fn count(
    connection: &ClusterConnection,
    name: Option<&str>,
    consistency: Consistency,
) -> Result<BTreeMap<String, Usage>, AdminError> {
    let (mut scan, mut contents) = (pin!(connection.scan(name, consistency)), BTreeMap::<String, Usage>::new());
    while let Some(scanned) = scan.next().await {
        let scanned = scanned?;
        let content = contents.entry(scanned.bucket).or_default();
        content.keys += 1;
        content.value_bytes += scanned.value_bytes;
    }
    Ok(contents)
}

fn as_json(name: &str, layout: &Layout, (content, limits): (Usage, Limits)) -> Value {
    let BucketProperties { level, r, w, conflict_rule } = properties(layout, name);
    json!({
        "bucket": name, "keys": content.keys, "value_bytes": content.value_bytes, "level": level_word(level), "r": r, "w": w,
        "conflict_rule": rule_word(conflict_rule), "limits": limits_as_json(&limits),
    })
}

/// How a bucket works. A strong one has one level, whatever was set.
pub fn properties(layout: &Layout, name: &str) -> BucketProperties {
    match layout.bucket(name) {
        BucketProperties { conflict_rule: ConflictRule::Strong, .. } => {
            BucketProperties { level: Level::Quorum, r: 0, w: 0, conflict_rule: ConflictRule::Strong }
        }
        other => other,
    }
}

pub fn level_word(level: Level) -> &'static str {
    match level {
        Level::One => "one",
        Level::Available => "available",
        Level::Quorum => "quorum",
        Level::All => "all",
    }
}

pub fn rule_word(rule: ConflictRule) -> &'static str {
    match rule {
        ConflictRule::Siblings => "siblings",
        ConflictRule::LastWriterWins => "lww",
        ConflictRule::Strong => "strong",
    }
}
