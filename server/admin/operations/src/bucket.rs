//! Bucket administration. This module lists buckets with their sizes, properties and limits; its submodules create,
//! change and empty them.

pub mod create;
pub mod empty;
pub mod settings;

use std::collections::{BTreeMap, BTreeSet};

use dynamo::{
    access::{Role, User},
    layout::{BucketProperties, ConflictRule, Layout},
};
use futures_util::future::join3;
pub use quorate::buckets::{
    Compression, OptionChange, Options, WhenFull, effective as properties, level_name as level_word, parse_retention,
};
use quorate::buckets::{Usage, count, list_options};
use serde_json::{Value, json};

use crate::{
    AdminError,
    client::{ClusterConnection, Limits, Users, UsersRequest},
    users::limits_as_json,
};

/// Buckets with their contents, limits and storage options.
#[derive(Debug)]
pub struct Listing {
    pub buckets: BTreeMap<String, (Usage, Limits, Options)>,
    /// Whether buckets that the caller may not read may have been left out; see [`quorate::buckets::Contents`].
    pub is_restricted: bool,
}

/// Lists one bucket, or all that the caller may read. `on_progress` is passed to [`count`].
pub async fn list(
    connection: &ClusterConnection,
    name: Option<&str>,
    on_progress: impl FnMut(u32, u64),
) -> Result<Listing, AdminError> {
    let users = connection.ask_in_turn(async |node| node.users(UsersRequest::List).await);
    let client = connection.client();
    let (contents, users, options) = join3(count(client, name, on_progress), users, list_options(client, true)).await;
    let contents = contents?;
    // Only operators and a bucket's owners may see its limits.
    let users = users.ok();
    let layout = connection.layout();
    let owned = users.as_ref().map(|users| readable_names(users, &layout));
    let limits: BTreeMap<String, Limits> = users.map(|users| users.buckets).unwrap_or_default().into_iter().collect();
    let mut names: BTreeSet<String> = match name {
        Some(name) => BTreeSet::from([name.to_owned()]),
        None if contents.is_restricted => owned.unwrap_or_default(),
        None => layout.buckets.keys().chain(limits.keys()).cloned().collect(),
    };
    names.extend(contents.buckets.keys().cloned());
    let options = options?;
    names.extend(options.iter().filter(|(_, it)| name.is_none() && !it.is_plain()).map(|(name, _)| name.clone()));
    let entry = |name: String| {
        let usage = contents.buckets.get(&name).copied().unwrap_or_default();
        let limits = limits.get(&name).copied().unwrap_or_default();
        let options = options.get(&name).copied().unwrap_or_default();
        (name, (usage, limits, options))
    };
    let buckets = names.into_iter().map(entry).collect();
    Ok(Listing { buckets, is_restricted: contents.is_restricted })
}

/// The buckets that an owner may read and that are named in properties, limits or rights.
fn readable_names(users: &Users, layout: &Layout) -> BTreeSet<String> {
    // It is shown its own rights, and those of others in its buckets.
    let rights = users.users.iter().flat_map(|user| user.rights.iter().cloned());
    let shown = User { rights: rights.collect(), ..User::default() };
    let limited = users.buckets.iter().map(|(name, _)| name);
    let named = layout.buckets.keys().chain(limited).chain(shown.rights.iter().map(|right| &right.buckets));
    named.filter(|name| !name.ends_with('*') && shown.may(Role::Read, name)).cloned().collect()
}

pub fn list_as_json(listing: &Listing, layout: &Layout, name: Option<&str>) -> Value {
    let as_json = |(name, (usage, limits, options)): (&String, &(Usage, Limits, Options))| {
        let BucketProperties { level, r, w, conflict_rule } = properties(layout, name);
        json!({
            "bucket": name, "keys": usage.keys, "value_bytes": usage.value_bytes, "live_bytes": usage.live_bytes,
            "dead_records": usage.dead_records, "dead_bytes": usage.dead_bytes,
            "level": level_word(level), "r": r, "w": w, "conflict_rule": rule_word(conflict_rule),
            "limits": limits_as_json(limits), "when_full": options.when_full, "compression": options.compression,
            "feed_ms": options.feed_ms, "deletion_protection": options.deletion_protection,
            "compression_ratio": options.ratio(),
        })
    };
    let mut buckets: Vec<Value> = listing.buckets.iter().map(as_json).collect();
    if name.is_some() { buckets.pop().unwrap_or_default() } else { Value::Array(buckets) }
}

pub fn rule_word(rule: ConflictRule) -> &'static str {
    match rule {
        ConflictRule::Siblings => "siblings",
        ConflictRule::LastWriterWins => "lww",
        ConflictRule::Strong => "strong",
    }
}
