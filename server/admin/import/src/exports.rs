//! Parses records in the export formats of other stores: Redis (redis-dump), DynamoDB (in
//! [`dynamodb`]), etcd (`etcdctl get -w json`) and Consul (`consul kv export`, its HTTP API). Each format is recognised by
//! fields that Quorate's own records do not have.
//!
//! Base64 in an export is stored decoded, except inside JSON. Data that a record can't hold is refused, not dropped.

use bytes::Bytes;
use dynamo::operation::value_hash;
use serde_json::value::RawValue;

use crate::{
    Options, Origin,
    clock::now_unix_ms,
    dynamodb,
    json::{self, Members, Outline},
    record::{self, Record, Value},
};

/// The types of values in Redis, as exports name them.
const REDIS_TYPES: [&str; 7] = ["string", "hash", "list", "set", "zset", "stream", "ReJSON-RL"];

const REDIS_DUMP_NOTE: &str = "redis-dump's hashes, sets, lists and sorted sets are stored as JSON text, and its TTLs \
    restart now; `quorate kv load redis://HOST` keeps types and expiry times";

/// Parses an object that another store has exported. Returns `None` if it is not in a known export format.
pub(crate) fn read(members: &Members<'_>, options: &Options, origin: &mut Origin) -> Option<Result<Record, String>> {
    let has = |name: &str| members.iter().any(|(field, _)| field == name);
    let field = |name: &str| members.iter().find(|(field, _)| field == name).map(|(_, raw)| *raw);
    if let Some(item) = dynamodb::read(members, options, origin) {
        return Some(item);
    }
    if has("key") && (has("create_revision") || has("mod_revision")) {
        return Some(etcd(field));
    }
    if has("Key") && has("Value") && (has("ModifyIndex") || has("CreateIndex")) {
        return Some(consul(field("Key")?, field("Value"), field("Flags")));
    }
    let is_of_consul = |name: &str| matches!(name, "key" | "value" | "flags" | "namespace" | "partition");
    if has("key") && has("value") && has("flags") && members.iter().all(|(name, _)| is_of_consul(name)) {
        return Some(consul(field("key")?, field("value"), field("flags")));
    }
    let kind = field("type").and_then(json::string).filter(|kind| REDIS_TYPES.contains(&kind.as_str()));
    (has("key") && has("value") && kind.is_some()).then(|| {
        let record = redis(field)?;
        let is_exact = kind.as_deref() == Some("string") && record.values[0].expires_unix_ms.is_none();
        origin.note = (!is_exact).then(|| REDIS_DUMP_NOTE.into());
        Ok(record)
    })
}

pub(crate) fn digest(bytes: &[u8]) -> u64 {
    value_hash(bytes) as u64
}

/// Whether an object looks like an export of another store, even if it is invalid.
pub(crate) fn is_read(text: &[u8], options: &Options) -> bool {
    json::members(text).is_ok_and(|members| read(&members, options, &mut Origin::default()).is_some())
}

/// redis-dump writes `{"db":0,"key":"a","ttl":-1,"type":"string","value":"x","size":1}`, with the remaining TTL in
/// seconds. Other tools write the same fields with other units.
fn redis<'a>(field: impl Fn(&str) -> Option<&'a RawValue>) -> Result<Record, String> {
    let raw = |name: &str| field(name).map_or("null", RawValue::get);
    if !matches!(raw("db"), "0" | "null") {
        return Err(format!(
            "the record is from Redis database {}; load each database separately into its own bucket (jq -c \
             'select(.db=={0}) | .db=0')",
            raw("db")
        ));
    }
    let ttl: f64 = match raw("ttl") {
        "null" => -1.0,
        text => text.parse().map_err(|_| "the ttl is not a number")?,
    };
    if ttl > 0.0 && field("db").is_none() {
        return Err("the unit of the ttl is unknown; use expires_unix_ms (milliseconds since 1970) instead".into());
    }
    // redis-dump writes -1 for a key that does not expire, and 0 for one in its last second.
    let is_expiring = ttl >= 0.0 && field("db").is_some();
    let expires_unix_ms = is_expiring.then(|| now_unix_ms() + (ttl * 1_000.0) as u64);
    let key = field("key").and_then(json::string).ok_or("the key is not a string")?;
    let bytes = json::text(field("value").ok_or("the value is missing")?)?.into();
    Record::checked(None, key.into(), vec![Value { bytes, expires_unix_ms }])
}

/// Keys and values in base64; an empty value is left out.
fn etcd<'a>(field: impl Fn(&str) -> Option<&'a RawValue>) -> Result<Record, String> {
    if field("lease").is_some_and(|lease| !matches!(lease.get(), "0" | "\"0\"")) {
        return Err("the key has an etcd lease whose expiry is not in the export; put it with --ttl".into());
    }
    let key = record::decode("key", field("key").ok_or("the key is missing")?)?;
    let value = field("value").map_or(Ok(Bytes::new()), |raw| record::decode("value", raw))?;
    Record::checked(None, key, vec![value.into()])
}

/// The value in base64, the key as it is.
fn consul(key: &RawValue, value: Option<&RawValue>, flags: Option<&RawValue>) -> Result<Record, String> {
    if let Some(flags) = flags.filter(|flags| flags.get() != "0") {
        return Err(format!("the entry has Consul flags {}, which can't be stored", flags.get()));
    }
    let value = match value.filter(|value| value.get() != "null") {
        Some(value) => record::decode("value", value)?,
        None => Bytes::new(),
    };
    Record::checked(None, json::string(key).ok_or("the key is not a string")?.into(), vec![value.into()])
}

/// Whether an object is a value as redis-dump-load writes it: `{"type":"string","value":"x"}`.
pub(crate) fn is_typed_value_of_redis(outline: &Outline<'_>) -> bool {
    let is_of_redis = |kind: &[u8]| REDIS_TYPES.iter().any(|known| kind.starts_with(json::quote(known).as_bytes()));
    outline.has("value") && outline.field("type").is_some_and(is_of_redis)
}

#[cfg(test)]
mod tests;
