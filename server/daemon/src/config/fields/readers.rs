//! Parsers for the TOML values of settings. Each error message states what was expected.

use std::{collections::BTreeMap, net::SocketAddr};

use dynamo::layout::{BucketProperties, ConflictRule, Level};
use server::config::{ClusterMember, Config, LogFormat, WEIGHT_DEFAULT, ZONE_DEFAULT};
use toml::{Table, Value};
use wire::bare_address;

use crate::config::nearest::nearest;

pub(super) fn text(value: &Value) -> Result<String, String> {
    value.as_str().map(str::to_owned).ok_or_else(|| "expected a quoted string".into())
}

/// The address of a node.
pub(super) fn host_and_port(value: &Value) -> Result<String, String> {
    bare_address(&text(value)?).map(str::to_owned)
}

/// An array of addresses, or a comma-separated string.
pub(super) fn addresses(value: &Value) -> Result<Vec<String>, String> {
    match value {
        Value::Array(list) => list.iter().map(host_and_port).collect(),
        Value::String(list) => {
            let each = list.split(',').map(str::trim).filter(|text| !text.is_empty());
            each.map(|address| bare_address(address).map(str::to_owned)).collect()
        }
        _ => Err("expected a list of quoted addresses".into()),
    }
}

/// An array of host names, or a comma-separated string.
pub(super) fn host_names(value: &Value) -> Result<Vec<String>, String> {
    let names = match value {
        Value::Array(list) => list.iter().map(text).collect::<Result<Vec<_>, _>>()?.join(","),
        Value::String(list) => list.clone(),
        _ => return Err("expected a list of quoted host names".into()),
    };
    let parse = |name: &str| match name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
        true => Ok(name.to_ascii_lowercase()),
        false => Err(format!("expected a host name without a scheme, port or wildcard, not {name:?}")),
    };
    names.split(',').map(str::trim).filter(|name| !name.is_empty()).map(parse).collect()
}

pub(super) fn path(value: &Value) -> Result<std::path::PathBuf, String> {
    text(value).map(Into::into)
}

/// A boolean, also in the spellings of environment variables and other formats.
pub(super) fn boolean(value: &Value) -> Result<bool, String> {
    let text = value.as_str().map(|text| text.trim().to_ascii_lowercase());
    match (value, text.as_deref()) {
        (Value::Boolean(value), _) => Ok(*value),
        (Value::Integer(1), _) | (_, Some("true" | "yes" | "on" | "1")) => Ok(true),
        (Value::Integer(0), _) | (_, Some("false" | "no" | "off" | "0")) => Ok(false),
        _ => Err("expected true or false".into()),
    }
}

/// An integer, optionally quoted.
pub(super) fn number<T: TryFrom<i64>>(value: &Value) -> Result<T, String> {
    let in_quotes = || value.as_str().and_then(|text| text.trim().parse().ok());
    let number = value.as_integer().or_else(in_quotes).ok_or("expected an integer")?;
    T::try_from(number).map_err(|_| format!("{number} is out of range"))
}

pub(super) fn address(value: &Value) -> Result<SocketAddr, String> {
    let wrong = || "expected an IP address and port, such as \"127.0.0.1:7601\" or \"[::1]:7601\"".to_owned();
    let text = value.as_str().ok_or_else(wrong)?;
    bare_address(text)?.parse().map_err(|_| wrong())
}

/// An optional socket address; an empty string means `None`.
pub(super) fn optional_address(value: &Value) -> Result<Option<SocketAddr>, String> {
    if value.as_str().is_some_and(|text| text.trim().is_empty()) { Ok(None) } else { address(value).map(Some) }
}

/// A keyword, in lower case.
fn word(value: &Value) -> Option<String> {
    value.as_str().map(|text| text.trim().to_ascii_lowercase())
}

pub(super) fn log_format(value: &Value) -> Result<LogFormat, String> {
    match word(value).as_deref() {
        Some("text") => Ok(LogFormat::Text),
        Some("json") => Ok(LogFormat::Json),
        Some(_) | None => Err("expected \"text\" or \"json\"".into()),
    }
}

fn level(value: &Value) -> Result<Level, String> {
    match word(value).as_deref() {
        Some("one") => Ok(Level::One),
        Some("available") => Ok(Level::Available),
        Some("quorum") => Ok(Level::Quorum),
        Some("all") => Ok(Level::All),
        Some(_) | None => Err("expected \"one\", \"available\", \"quorum\" or \"all\"".into()),
    }
}

fn conflict_rule(value: &Value) -> Result<ConflictRule, String> {
    match word(value).as_deref() {
        Some("siblings") => Ok(ConflictRule::Siblings),
        Some("lww" | "last-writer-wins") => Ok(ConflictRule::LastWriterWins),
        Some("strong") => Ok(ConflictRule::Strong),
        Some(_) | None => Err("expected \"siblings\", \"lww\" (\"last-writer-wins\") or \"strong\"".into()),
    }
}

/// Parses the entries of a small table and collects the errors.
fn entries(
    table: &Table,
    known: &[&'static str],
    mut read: impl FnMut(&str, &Value) -> Result<(), String>,
) -> Vec<String> {
    let mut errors = Vec::new();
    for (name, value) in table {
        if known.contains(&name.as_str()) {
            errors.extend(read(name, value).err().map(|error| format!("{name}: {error}")));
        } else {
            errors.push(unknown(name, known.iter().copied()));
        }
    }
    errors
}

/// The error for an unknown name, with the nearest known one.
fn unknown<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    match nearest(name, known) {
        Some(near) => format!("{name}: no such key; did you mean {near}?"),
        None => format!("{name}: no such key; `quorate config default` prints all of them"),
    }
}

pub(super) fn members(config: &mut Config, value: &Value) -> Result<(), Vec<String>> {
    let list = value.as_array().ok_or_else(|| vec!["expected a list of tables with name and address".to_owned()])?;
    let mut errors = Vec::new();
    config.cluster.members.clear();
    for (at, entry) in list.iter().enumerate() {
        let mut member = ClusterMember {
            name: String::new(),
            address: String::new(),
            zone: ZONE_DEFAULT.into(),
            weight: WEIGHT_DEFAULT,
        };
        let Some(table) = entry.as_table() else {
            errors.push(format!(
                "entry {}: expected a table such as {{ name = \"n1\", address = \"host:7601\" }}",
                at + 1
            ));
            continue;
        };
        let found = entries(table, &["name", "address", "zone", "weight"], |name, value| {
            match name {
                "name" => member.name = text(value)?,
                "address" => member.address = host_and_port(value)?,
                "zone" => member.zone = text(value)?,
                _ => member.weight = number(value)?,
            }
            Ok(())
        });
        errors.extend(found.into_iter().map(|error| format!("entry {}: {error}", at + 1)));
        config.cluster.members.push(member);
    }
    // Every node plans the same layout from its own file, so the order in the file must not matter.
    config.cluster.members.sort_by(|left, right| left.name.cmp(&right.name));
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

pub(super) fn buckets(config: &mut Config, value: &Value) -> Result<(), Vec<String>> {
    let table = value.as_table().ok_or_else(|| vec!["expected a table keyed by bucket name".to_owned()])?;
    let mut errors = Vec::new();
    let mut read = BTreeMap::new();
    for (bucket, entry) in table {
        let mut properties = BucketProperties::default();
        let Some(fields) = entry.as_table() else {
            errors.push(format!("{bucket}: expected a table such as {{ level = \"quorum\" }}"));
            continue;
        };
        let found = entries(fields, &["level", "r", "w", "conflict_rule"], |name, value| {
            match name {
                "level" => properties.level = level(value)?,
                "r" => properties.r = number(value)?,
                "w" => properties.w = number(value)?,
                _ => properties.conflict_rule = conflict_rule(value)?,
            }
            Ok(())
        });
        errors.extend(found.into_iter().map(|error| format!("{bucket}: {error}")));
        read.insert(bucket.clone(), properties);
    }
    config.buckets = read;
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}
