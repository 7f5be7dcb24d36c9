//! Converts Redis values to Quorate records, and counts them by type. Values without an exact equivalent are rejected.

use std::collections::BTreeMap;

use bytes::Bytes;
use dynamo::crdt;

use crate::{Record, Value, json, proxy_value::ProxyValue, readable, sort_key::DIGITS};

/// Maximum encoded size of a set or map. Quorate would reject every addition to a larger one.
pub(super) const STATE_BYTES_MAX: usize = dynamo::replica::STATE_BYTES_MAX as usize;

/// The largest integer that JavaScript represents exactly. Larger integers in a map stay strings.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

/// The prefixes of session keys in the Redis stores of web frameworks. Django is matched separately, because its keys
/// start with a cache prefix and a version.
const SESSION_PREFIXES: [&str; 8] = [
    "sess:",
    "session:",
    "_session_id:",
    "koa:sess:",
    "starsessions.",
    "spring:session:",
    "PHPREDIS_SESSION:",
    "scs:session:",
];
const DJANGO_SESSION: &str = ":django.contrib.sessions.cache";

#[derive(Debug, Default)]
pub struct Tally {
    /// Number of keys read, by Redis type.
    pub types: BTreeMap<String, u64>,
    /// Number of keys and elements that have no Quorate equivalent, by category.
    pub unsupported: BTreeMap<String, u64>,
    /// Number of keys whose names look like web framework sessions.
    pub sessions: u64,
    /// Whether a scan has started over, because its server may have restarted.
    pub has_restarted: bool,
}

pub(super) struct Key {
    pub(super) name: Bytes,
    /// The key's type, as returned by `TYPE`.
    pub(super) kind: String,
}

pub(super) struct Unsupported {
    category: String,
    detail: String,
}

type Converted = Result<Record, Unsupported>;

impl Tally {
    pub fn merge(&mut self, other: Self) {
        self.sessions += other.sessions;
        self.has_restarted |= other.has_restarted;
        for (ours, theirs) in [(&mut self.types, other.types), (&mut self.unsupported, other.unsupported)] {
            theirs.into_iter().for_each(|(name, count)| *ours.entry(name).or_default() += count);
        }
    }

    pub(super) fn count(&mut self, key: &Key, elements: &[Bytes]) {
        let name = str::from_utf8(&key.name).unwrap_or_default();
        self.sessions +=
            u64::from(SESSION_PREFIXES.iter().any(|it| name.starts_with(it)) || name.contains(DJANGO_SESSION));
        let is_sketch = key.kind == "string" && elements.iter().any(|value| value.starts_with(b"HYLL"));
        *self.types.entry(if is_sketch { "hyperloglog".into() } else { key.kind.clone() }).or_default() += 1;
    }

    /// Counts a refusal, and returns its message.
    pub(super) fn refuse(&mut self, key: &Key, Unsupported { category, detail }: Unsupported) -> String {
        let message = format!("{}: {category}: {detail}", shown(&key.name));
        *self.unsupported.entry(category).or_default() += 1;
        message
    }
}

impl Unsupported {
    pub(super) fn new(category: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { category: category.into(), detail: detail.into() }
    }
}

impl Key {
    /// The record of a whole string, hash or set.
    pub(super) fn record(&self, mut elements: Vec<Bytes>, expires: Option<u64>, hash_numbers: bool) -> Converted {
        if self.kind == "string" {
            return self.named(None, elements.swap_remove(0), expires);
        }
        self.check_text(&elements)?;
        // Scans may repeat elements, in any order. Equal content must give equal bytes, so that two writes merge.
        let content = if self.kind == "set" {
            elements.sort_unstable();
            elements.dedup();
            crdt::Value::Set(elements)
        } else {
            let field = |[name, value]: &[Bytes; 2]| (name.clone(), field_json(value, hash_numbers));
            let fields: BTreeMap<_, _> = elements.as_chunks::<2>().0.iter().map(field).collect();
            crdt::Value::Map(fields.into_iter().collect())
        };
        let state = self.state(content)?;
        if state.len() > STATE_BYTES_MAX {
            return Err(self.oversized());
        }
        self.named(None, state, expires)
    }

    /// The record of a whole string or hash, as `quorate redis` stores it.
    pub(super) fn proxy_record(&self, mut elements: Vec<Bytes>, expires: Option<u64>) -> Converted {
        let pairs = elements.as_chunks::<2>().0.iter().map(|[field, value]| (field.clone(), value.clone()));
        let bytes = match self.kind.as_str() {
            "hash" => ProxyValue::encode_hash(&pairs.collect()),
            _ => ProxyValue::encode_string(elements.swap_remove(0)),
        };
        self.named(None, bytes, expires).map(|record| Record { is_readable: false, ..record })
    }

    pub(super) fn list_item(&self, index: u64, value: Bytes, expires: Option<u64>) -> Converted {
        self.named(Some(format!("{index:0>DIGITS$}").into()), value, expires)
    }

    pub(super) fn ranking_member(&self, member: &Bytes, score: &[u8], expires: Option<u64>) -> Converted {
        self.check_text(std::slice::from_ref(member))?;
        let number: f64 = String::from_utf8_lossy(score).parse().unwrap_or(f64::NAN);
        let is_in_range = (i64::MIN as f64..i64::MAX as f64).contains(&number);
        if !is_in_range || number.fract() != 0.0 {
            let detail = format!("`{}` has {number}, and a ranking holds 64-bit integers", shown(member));
            return Err(Unsupported::new(if is_in_range { "fractional score" } else { "score out of range" }, detail));
        }
        self.named(Some(member.clone()), self.state(crdt::Value::Counter(number as i64))?, expires)
    }

    pub(super) fn oversized(&self) -> Unsupported {
        let limit = match self.kind.as_str() {
            "hash" | "set" => "a map or set holds 1 MiB; split it, or use a group",
            _ => "no cluster stores a value of more than 16 MiB",
        };
        Unsupported::new(format!("oversized {}", self.kind), limit)
    }

    fn check_text(&self, elements: &[Bytes]) -> Result<(), Unsupported> {
        match elements.iter().all(|element| str::from_utf8(element).is_ok()) {
            true => Ok(()),
            false => {
                Err(Unsupported::new(format!("binary data in a {}", self.kind), "fields and members must be UTF-8"))
            }
        }
    }

    fn state(&self, content: crdt::Value) -> Result<Bytes, Unsupported> {
        readable::state(content).map_err(|reason| Unsupported::new(format!("invalid {}", self.kind), reason))
    }

    /// The record for this key, or for an item of the group of its name.
    fn named(&self, item: Option<Bytes>, bytes: Bytes, expires_unix_ms: Option<u64>) -> Converted {
        let (group, key) = item.map_or_else(|| (None, self.name.clone()), |item| (Some(self.name.clone()), item));
        let is_readable = !matches!(self.kind.as_str(), "string" | "list");
        Record::checked(None, key, vec![Value { bytes, expires_unix_ms }])
            .and_then(|record| Record { is_readable, ..record }.in_group(group))
            .map_err(|reason| Unsupported::new("invalid name", reason))
    }
}

/// The index of the list element that has this sort key.
pub(super) fn list_index(key: &[u8]) -> Option<u64> {
    let is_index = key.len() == DIGITS && key.iter().all(u8::is_ascii_digit);
    str::from_utf8(key).ok().filter(|_| is_index)?.parse().ok()
}

/// A string. On request, an integer whose text can be recovered becomes a number, so that `increment` works on it.
fn field_json(value: &Bytes, hash_numbers: bool) -> Bytes {
    let text = String::from_utf8_lossy(value);
    let is_exact = |number: i64| number.unsigned_abs() <= SAFE_INTEGER_MAX && number.to_string() == text;
    if hash_numbers && text.parse().is_ok_and(is_exact) { value.clone() } else { json::quote(&text).into() }
}

fn shown(name: &[u8]) -> String {
    str::from_utf8(name).map_or_else(|_| name.escape_ascii().to_string(), |text| text.escape_debug().to_string())
}
