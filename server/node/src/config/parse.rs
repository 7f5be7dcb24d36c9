//! Deserializers for the settings that are more than a plain string, number or boolean.

use std::{collections::BTreeMap, net::SocketAddr};

use dynamo::{
    layout::{BucketProperties, ConflictRule, Level},
    upgrade::ClusterVersion,
};
use serde::{
    Deserialize, Deserializer,
    de::{Error, IntoDeserializer},
};
use tracing::level_filters::LevelFilter;
use wire::bare_address;

use super::{ClusterMember, WEIGHT_DEFAULT, ZONE_DEFAULT};

pub(super) fn address<'de, D: Deserializer<'de>>(from: D) -> Result<SocketAddr, D::Error> {
    optional_address(from)?.ok_or_else(not_an_address)
}

/// An empty string means `None`.
pub(super) fn optional_address<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    let text = host_and_port(from)?;
    if text.is_empty() { Ok(None) } else { text.parse().map(Some).map_err(|_| not_an_address()) }
}

fn not_an_address<E: Error>() -> E {
    E::custom("expected an IP address and port, such as \"127.0.0.1:7601\" or \"[::1]:7601\"")
}

pub(super) fn host_and_port<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    bare_address(&String::deserialize(from)?).map(str::to_owned).map_err(Error::custom)
}

pub(super) fn addresses<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Vec::<String>::deserialize(from)?.into_iter().map(|text| host_and_port(text.into_deserializer())).collect()
}

/// Host names, in lower case.
pub(super) fn host_names<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    let names = Vec::<String>::deserialize(from)?;
    let is_bare = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    match names.iter().find(|name| !is_bare(name)) {
        Some(name) => {
            Err(Error::custom(format!("expected a host name without a scheme, port or wildcard, not {name:?}")))
        }
        None => Ok(names.iter().map(|name| name.to_ascii_lowercase()).collect()),
    }
}

/// A variant of an enum, in any case.
pub(super) fn keyword<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    T::deserialize(String::deserialize(from)?.trim().to_ascii_lowercase().into_deserializer())
}

/// `tracing` takes a misspelled level for a target, so a word that is not a level is accepted only beside one. A filter
/// with only targets gets the level `warn`, because it would hide the errors of all other targets.
pub(super) fn log_filter<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    let directives = text.split(',').map(str::trim).filter(|directive| !directive.is_empty());
    let directives: Vec<&str> =
        directives.map(|word| if word.eq_ignore_ascii_case("warning") { "warn" } else { word }).collect();
    let has_level = directives.iter().any(|word| word.parse::<LevelFilter>().is_ok());
    match directives.iter().find(|word| !has_level && !word.contains(['=', ':'])) {
        Some(word) => Err(Error::custom(format!(
            "{word:?} is not a level; use error, warn, info, debug or trace, or per-target levels such as \
             info,server::gossip=debug"
        ))),
        None if has_level || directives.is_empty() => Ok(directives.join(",")),
        None => Ok(format!("warn,{}", directives.join(","))),
    }
}

/// An integer inside a list or table, which templates often put in quotes.
pub(super) fn number<'de, D: Deserializer<'de>, T: TryFrom<i64>>(from: D) -> Result<T, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected an integer")]
    enum Number {
        Bare(i64),
        Quoted(String),
    }
    let number = match Number::deserialize(from)? {
        Number::Bare(number) => number,
        Number::Quoted(text) => text.trim().parse::<i64>().map_err(|_| D::Error::custom("expected an integer"))?,
    };
    T::try_from(number).map_err(|_| Error::custom(format!("{number} is out of range")))
}

pub(super) fn version<'de, D: Deserializer<'de>>(from: D) -> Result<ClusterVersion, D::Error> {
    u16::deserialize(from).map(ClusterVersion)
}

/// Sorted by name: every node plans the same layout from its own file, so the order in the file must not matter.
pub(super) fn members<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<ClusterMember>, D::Error> {
    let mut members = Vec::<ClusterMember>::deserialize(from)?;
    members.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(members)
}

pub(super) fn zone_default() -> String {
    ZONE_DEFAULT.to_owned()
}

pub(super) fn weight_default() -> u32 {
    WEIGHT_DEFAULT
}

pub(super) fn buckets<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, BucketProperties>, D::Error> {
    let buckets = BTreeMap::<String, Bucket>::deserialize(from)?;
    let properties = |Bucket { level, r, w, conflict_rule }| BucketProperties { level, r, w, conflict_rule };
    Ok(buckets.into_iter().map(|(name, bucket)| (name, properties(bucket))).collect())
}

/// An entry of `buckets`. `dynamo` does not depend on `serde`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table with level, r, w or conflict_rule")]
struct Bucket {
    #[serde(deserialize_with = "level")]
    level: Level,
    #[serde(deserialize_with = "number")]
    r: u8,
    #[serde(deserialize_with = "number")]
    w: u8,
    #[serde(deserialize_with = "conflict_rule")]
    conflict_rule: ConflictRule,
}

fn level<'de, D: Deserializer<'de>>(from: D) -> Result<Level, D::Error> {
    match keyword::<D, String>(from)?.as_str() {
        "one" => Ok(Level::One),
        "available" => Ok(Level::Available),
        "quorum" => Ok(Level::Quorum),
        "all" => Ok(Level::All),
        other => Err(Error::unknown_variant(other, &["one", "available", "quorum", "all"])),
    }
}

fn conflict_rule<'de, D: Deserializer<'de>>(from: D) -> Result<ConflictRule, D::Error> {
    match keyword::<D, String>(from)?.as_str() {
        "siblings" => Ok(ConflictRule::Siblings),
        "lww" | "last-writer-wins" => Ok(ConflictRule::LastWriterWins),
        "strong" => Ok(ConflictRule::Strong),
        other => Err(Error::unknown_variant(other, &["siblings", "lww", "strong"])),
    }
}
