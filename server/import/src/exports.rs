//! Parses records in the export formats of other stores: Redis (redis-dump), DynamoDB (exports to S3, scans, batch
//! writes), etcd (`etcdctl get -w json`) and Consul (`consul kv export`, its HTTP API). Each format is recognised by
//! fields that Quorate's own records do not have.
//!
//! Base64 in an export is stored decoded, except inside JSON. Data that a record can't hold is refused, not dropped.

use bytes::Bytes;
use dynamo::operation::value_hash;
use serde_json::value::RawValue;

use crate::{
    Options, Origin,
    clock::now_unix_ms,
    json::{self, Members, Outline},
    record::{self, Record, Value},
    sort_key,
};

const ATTRIBUTE_TYPES: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "M", "L", "SS", "NS", "BS"];

/// The types of values in Redis, as exports name them.
const REDIS_TYPES: [&str; 7] = ["string", "hash", "list", "set", "zset", "stream", "ReJSON-RL"];

/// DynamoDB does not delete an item whose TTL is further in the past than five years.
const TTL_AGE_MAX_MS: u64 = 1_826 * 86_400_000;

const REDIS_DUMP_NOTE: &str = "redis-dump's hashes, sets, lists and sorted sets are stored as JSON text, and its TTLs \
    restart now; `quorate kv load redis://HOST` keeps types and expiry times";

/// Parses an object that another store has exported. Returns `None` if it is not in a known export format.
pub(crate) fn read(members: &Members<'_>, options: &Options, origin: &mut Origin) -> Option<Result<Record, String>> {
    let has = |name: &str| members.iter().any(|(field, _)| field == name);
    let field = |name: &str| members.iter().find(|(field, _)| field == name).map(|(_, raw)| *raw);
    if let [(only, raw)] = members.as_slice()
        && matches!(only.as_ref(), "Item" | "PutRequest")
    {
        if let Err(reason) = json::check_depth(raw.get().as_bytes()) {
            return Some(Err(reason));
        }
        let inner = json::members(raw.get().as_bytes()).ok()?;
        return if only == "Item" { Some(item(&inner, options, origin)) } else { read(&inner, options, origin) };
    }
    if !members.is_empty() && members.iter().all(|(_, raw)| attribute(raw).is_some()) {
        return Some(item(members, options, origin));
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

/// An item of DynamoDB. Its key is one of its attributes, and exports do not say which.
fn item(attributes: &Members<'_>, options: &Options, origin: &mut Origin) -> Result<Record, String> {
    let field = |wanted: &str| {
        let found = attributes.iter().find(|(name, _)| name == wanted).and_then(|(_, raw)| attribute(raw));
        found.ok_or_else(|| format!("the attribute `{wanted}` is missing"))
    };
    let Some(key) = &options.key_field else {
        return Err("this is a DynamoDB item; specify its key attribute with --key-field".into());
    };
    attributes.iter().try_for_each(|(_, raw)| json::check_depth(raw.get().as_bytes()))?;
    // A binary partition key stays in base64, because the name of a group can't contain a zero byte.
    let group = options.group_field.as_deref().map(field).transpose()?.map(|(_, content)| json::string(content));
    let group = group.map(|name| name.ok_or("the group is not a string, number or binary attribute")).transpose()?;
    let key = match field(key)? {
        number @ ("N", _) if group.is_some() => sort_key::of_number(&plain(number)?)?.into(),
        other => scalar(other)?.ok_or("the key is not a string, number or binary attribute")?,
    };
    let whole = object(attributes)?;
    origin.digest = Some(digest(whole.as_bytes()));
    let value = match &options.value_field {
        Some(value) => {
            let value = field(value)?;
            scalar(value)?.map_or_else(|| plain(value).map(Bytes::from), Ok)?
        }
        None => whole.into(),
    };
    let expires_unix_ms = item_expiry(attributes, options, &mut origin.note);
    Record::checked(None, key, vec![Value { bytes: value, expires_unix_ms }])?.in_group(group.map(Bytes::from))
}

/// When DynamoDB would delete an item. It keeps those whose TTL attribute is invalid.
fn item_expiry(attributes: &Members<'_>, options: &Options, note: &mut Option<String>) -> Option<u64> {
    let is_ttl =
        |name: &str| options.expires_field.as_ref().map_or_else(|| record::is_time_to_live(name), |it| it == name);
    let (name, raw) = attributes.iter().find(|(name, _)| is_ttl(name))?;
    let seconds = attribute(raw).filter(|(kind, _)| *kind == "N").and_then(|(_, content)| json::string(content));
    if options.expires_field.is_none() {
        *note =
            seconds.map(|_| format!("the items will not expire; if `{name}` is their TTL, add --expires-field {name}"));
        return None;
    }
    let time = seconds.and_then(|seconds| record::expiry_in_seconds(&seconds).ok()?);
    let time = time.filter(|time| time + TTL_AGE_MAX_MS > now_unix_ms());
    *note = time.is_none().then(|| {
        format!(
            "as in DynamoDB, items do not expire if `{name}` is not a number of seconds since 1970, or is more than \
             five years old"
        )
    });
    time
}

fn attribute(raw: &RawValue) -> Option<(&'static str, &RawValue)> {
    if !raw.get().starts_with('{') {
        return None;
    }
    let members = json::members(raw.get().as_bytes()).ok()?;
    let [(kind, content)] = members.as_slice() else { return None };
    ATTRIBUTE_TYPES.iter().find(|known| *known == kind).map(|kind| (*kind, *content))
}

/// The bytes of an attribute that is text, a number or binary.
fn scalar((kind, content): (&str, &RawValue)) -> Result<Option<Bytes>, String> {
    match kind {
        "S" | "N" => json::string(content).map(|text| Some(text.into())).ok_or_else(|| "malformed string".into()),
        "B" => record::decode("an attribute of type B", content).map(Some),
        _ => Ok(None),
    }
}

/// An attribute as ordinary JSON. Binary data stays in base64.
fn plain((kind, content): (&str, &RawValue)) -> Result<String, String> {
    let texts = || {
        serde_json::from_str::<Vec<String>>(content.get()).map_err(|_| "a set contains an element that is not a string")
    };
    match kind {
        "S" | "B" | "BOOL" => json::compact(content.get()),
        "N" => json::number(&json::string(content).ok_or("a number attribute is not encoded as a string")?),
        "NULL" => Ok("null".into()),
        "SS" | "BS" => Ok(format!("[{}]", texts()?.iter().map(|text| json::quote(text)).collect::<Vec<_>>().join(","))),
        "NS" => {
            let numbers: Result<Vec<String>, String> = texts()?.iter().map(|text| json::number(text)).collect();
            Ok(format!("[{}]", numbers?.join(",")))
        }
        "M" => object(&json::members(content.get().as_bytes()).map_err(|_| "malformed map")?),
        "L" => {
            let list: Vec<&RawValue> = serde_json::from_str(content.get()).map_err(|_| "malformed list")?;
            let items: Result<Vec<String>, String> =
                list.into_iter().map(|raw| plain(attribute(raw).ok_or("malformed list")?)).collect();
            Ok(format!("[{}]", items?.join(",")))
        }
        _ => Err(format!("unknown attribute type {kind}")),
    }
}

fn object(attributes: &Members<'_>) -> Result<String, String> {
    let fields: Result<Vec<String>, String> = attributes
        .iter()
        .map(|(name, raw)| {
            Ok(format!("{}:{}", json::quote(name), plain(attribute(raw).ok_or("an attribute has no type")?)?))
        })
        .collect();
    Ok(format!("{{{}}}", fields?.join(",")))
}

/// Whether an object is a value as redis-dump-load writes it: `{"type":"string","value":"x"}`.
pub(crate) fn is_typed_value_of_redis(text: &[u8]) -> bool {
    let outline = Outline::of(text);
    let kind = outline.fields.iter().find(|(name, _)| name == "type").map(|(_, at)| &text[*at..]);
    let is_of_redis = |kind: &[u8]| REDIS_TYPES.iter().any(|known| kind.starts_with(format!("\"{known}\"").as_bytes()));
    text.starts_with(b"{") && outline.has("value") && kind.is_some_and(is_of_redis)
}

/// Whether objects with these fields are recognised as exports, by their names.
pub(crate) fn is_export(outline: &Outline) -> bool {
    ["Item", "PutRequest"].iter().any(|name| outline.fields.len() == 1 && outline.has(name))
        || outline.has("Key") && outline.has("Value")
}

/// The attributes of the first item, if this object is an item of DynamoDB or contains some.
pub(crate) fn item_attributes(text: &[u8], outline: &Outline) -> Option<String> {
    // An item is in at most two wrappers, `PutRequest` and `Item`.
    let (mut text, mut inner) = (text, None);
    for _ in 0..2 {
        if let [(only, at)] = inner.as_ref().unwrap_or(outline).fields.as_slice()
            && matches!(only.as_str(), "Item" | "PutRequest")
        {
            text = &text[*at..];
            inner = Some(Outline::of(text));
        }
    }
    let outline = inner.as_ref().unwrap_or(outline);
    let is_typed = |at: usize| {
        let inner = Outline::of(&text[at..]);
        text[at] == b'{' && inner.fields.len() == 1 && ATTRIBUTE_TYPES.contains(&inner.fields[0].0.as_str())
    };
    let is_item = !outline.fields.is_empty() && outline.fields.iter().all(|(_, at)| is_typed(*at));
    is_item.then(|| outline.names())
}

#[cfg(test)]
mod tests;
