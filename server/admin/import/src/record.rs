//! Converts a record to and from the JSON object that represents it in a file:
//! ```text
//! {"key":"ann","value":"text"}
//! {"bucket":"carts","key_base64":"AP8=","value_base64":"AAEC"}
//! {"bucket":"views","group":"ann","key":"10:00","value":"tea"}   an item of a group; also "group_base64"
//! {"key":"bob","values":["one","two"]}                       concurrent values; also "values_base64"
//! {"key":"session","value":"open","expires_unix_ms":1766102400000}
//! {"key":"tea","counter":3}                                  the content of a counter; also "set" and "map"
//! ```
//! Concurrent values share one line, so that a line can be retried and resumed as a whole: its first value replaces
//! what an interrupted load left behind, and the others are then added as siblings. Bytes that are not UTF-8 are
//! written in base64. Unknown fields are refused, because a misspelt one would lose data.

use std::{
    borrow::Cow,
    io::{self, Write},
    ops::Range,
};

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, STANDARD_PAD_INDIFFERENT},
};
use bytes::Bytes;
use dynamo::{
    crdt::Kind,
    ident::{BUCKET_BYTES_MAX, BUCKET_DEFAULT, KEY_BYTES_MAX, check_names, is_bucket_name, item_key, items_name},
    operation::{Address, value_hash},
};
use serde::{Serializer, ser::SerializeMap};
use serde_json::value::RawValue;

use crate::{
    DumpMark, GROUP_ADVICE, Options, Origin, VALUE_BYTES_MAX, exports,
    json::{self, Members},
    readable, sort_key,
};

/// Field names that identify a record: an object with any of them is parsed as a record, even if it is malformed.
pub(crate) const RECORD_FIELDS: [&str; 6] = ["key", "key_base64", "value", "value_base64", "values", "values_base64"];

/// The field with the time at which values expire.
const EXPIRES: &str = "expires_unix_ms";

/// The JSON text of a field that has no value.
const NULL: &str = "null";

/// Times in this range are probably seconds since 1970 (from 2001 to 5138): as milliseconds, they would be in the first
/// years after 1970.
const SECONDS: Range<u64> = 1_000_000_000..100_000_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The bucket, if the file names one.
    pub bucket: Option<String>,
    /// The group (like a Cassandra partition key), if any. The key is then the sort key within that group.
    pub group: Option<Bytes>,
    pub key: Bytes,
    /// The key's values: at least one, and several if there are siblings.
    pub values: Vec<Value>,
    /// True if a counter, set or map is represented by its readable content rather than by its binary CRDT state.
    pub is_readable: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub bytes: Bytes,
    /// The expiry time in milliseconds since 1970; `None` if the value never expires.
    pub expires_unix_ms: Option<u64>,
}

impl<B: Into<Bytes>> From<B> for Value {
    fn from(bytes: B) -> Self {
        Self { bytes: bytes.into(), expires_unix_ms: None }
    }
}

impl Record {
    /// Reads an object; the error says what is wrong with it.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        Self::read(text, &Options::default())
    }

    pub(crate) fn read(text: &[u8], options: &Options) -> Result<Self, String> {
        Self::read_with_origin(text, options, &mut Origin::default())
    }

    pub(crate) fn read_with_origin(text: &[u8], options: &Options, origin: &mut Origin) -> Result<Self, String> {
        origin.dump_mark = DumpMark::of(text);
        let members = json::members(text).map_err(|error| match std::str::from_utf8(text) {
            Ok(_) => format!("not a record: {error}"),
            Err(_) => not_utf8(text),
        })?;
        if let Some(record) = exports::read(&members, options, origin) {
            return record
                .inspect(|record| _ = origin.digest.get_or_insert_with(|| exports::digest(&record.values[0].bytes)));
        }
        origin.is_own_format = options.key_field.is_none();
        match &options.key_field {
            Some(key) => Self::from_chosen_fields(&members, key, options),
            None => Self::of(&members),
        }
    }

    /// A record whose key and bucket are allowed.
    pub(crate) fn checked(bucket: Option<String>, key: Bytes, values: Vec<Value>) -> Result<Self, String> {
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Err(format!("the key has {} bytes, not 1 to {KEY_BYTES_MAX}", key.len()));
        }
        if bucket.as_ref().is_some_and(|name| !is_bucket_name(name.as_bytes())) {
            return Err(format!("a bucket name must be 1 to {BUCKET_BYTES_MAX} bytes of [A-Za-z0-9._-]"));
        }
        if values.is_empty() {
            return Err("the list of values is empty".into());
        }
        if let Some(bytes) = values.iter().map(|value| value.bytes.len()).find(|bytes| *bytes > VALUE_BYTES_MAX) {
            return Err(format!("the value has {bytes} bytes; no cluster stores more than {VALUE_BYTES_MAX}"));
        }
        if let Some(seconds) = values.iter().filter_map(|value| value.expires_unix_ms).find(|at| SECONDS.contains(at)) {
            return Err(format!("{EXPIRES} {seconds} appears to be in seconds; use milliseconds: {seconds}000"));
        }
        Ok(Self { bucket, group: None, key, values, is_readable: false })
    }

    /// Returns this record as an item of `group`, if one is given. Fails if the name is not allowed.
    pub(crate) fn in_group(self, group: Option<Bytes>) -> Result<Self, String> {
        let record = Self { group, ..self };
        if record.group.is_some() {
            let (bucket, key) = record.stored_names();
            check_names(bucket.as_bytes(), &key).map_err(|error| error.to_string())?;
        }
        Ok(record)
    }

    /// Where the record is stored.
    pub fn address(&self) -> Address {
        Address::named(self.bucket.as_deref().unwrap_or(BUCKET_DEFAULT), self.group.as_deref(), self.key.clone())
    }

    /// The bucket and the key of its [address](Self::address), without the cost of hashing them.
    pub fn stored_names(&self) -> (Cow<'_, str>, Bytes) {
        let bucket = self.bucket.as_deref().unwrap_or(BUCKET_DEFAULT);
        match &self.group {
            Some(group) => (items_name(bucket).into(), item_key(group, &self.key)),
            None => (bucket.into(), self.key.clone()),
        }
    }

    /// A fast hash that is equal for records with the same address.
    pub fn name_hash(&self) -> u128 {
        let bucket = value_hash(self.bucket.as_deref().unwrap_or(BUCKET_DEFAULT).as_bytes());
        let hashes = [bucket, self.group.as_deref().map_or(0, value_hash), value_hash(&self.key)];
        value_hash(hashes.map(u128::to_le_bytes).as_flattened())
    }

    /// Reads an object with the fields of a record.
    fn of(members: &Members<'_>) -> Result<Self, String> {
        let (mut bucket, mut group, mut key, mut values, mut expires) = (None, None, None, None, None);
        let mut is_readable = false;
        let mut state = |kind, raw| {
            is_readable = true;
            readable::encode(kind, raw).map(|state| vec![state])
        };
        for (name, raw) in members {
            // Spreadsheets and other languages begin names with capitals.
            let name = name.to_ascii_lowercase();
            if is_left_out(&name, raw, members) {
                continue;
            }
            let twice = match name.as_str() {
                "bucket" => bucket.replace(json::string(raw).ok_or("the bucket name is not a string")?).is_some(),
                "group" => group.replace(json::string(raw).ok_or("the group name is not a string")?.into()).is_some(),
                "group_base64" => group.replace(decode(&name, raw)?).is_some(),
                "key" => key.replace(key_text(raw)?).is_some(),
                "key_base64" => key.replace(decode(&name, raw)?).is_some(),
                "value" => values.replace(vec![Bytes::from(json::text(raw)?)]).is_some(),
                "value_base64" => values.replace(vec![decode(&name, raw)?]).is_some(),
                "values" => values.replace(list(raw, |one| json::text(one).map(Bytes::from))?).is_some(),
                "values_base64" => values.replace(list(raw, |one| decode(&name, one))?).is_some(),
                "counter" => values.replace(state(Kind::Counter, raw)?).is_some(),
                "set" => values.replace(state(Kind::Set, raw)?).is_some(),
                "map" => values.replace(state(Kind::Map, raw)?).is_some(),
                EXPIRES => expires.replace(*raw).is_some(),
                _ => {
                    return Err(format!(
                        "not a record: unknown field `{name}`; expected bucket, group, group_base64, key, key_base64, \
                         value, value_base64, values, values_base64, counter, set, map, {EXPIRES}"
                    ));
                }
            };
            if twice {
                return Err(match name.as_str() {
                    "key" | "key_base64" => "the record has two keys".into(),
                    "group" | "group_base64" => "the record has two groups".into(),
                    "bucket" | EXPIRES => format!("{name} appears twice"),
                    _ => {
                        "the record has more than one of value, value_base64, values, values_base64, counter, set, map"
                            .into()
                    }
                });
            }
        }
        let key = key.ok_or("the key is missing")?;
        let values = values.ok_or("the value is missing")?;
        let expiries = expires.map_or(Ok(vec![None; values.len()]), |raw| expiries(raw, values.len()))?;
        let values = values.into_iter().zip(expiries).map(|(bytes, expires_unix_ms)| Value { bytes, expires_unix_ms });
        Self { is_readable, ..Self::checked(bucket, key, values.collect())? }.in_group(group)
    }

    /// Reads an object of another format; the user has named the field with its key.
    fn from_chosen_fields(members: &Members<'_>, key: &str, options: &Options) -> Result<Self, String> {
        let chosen = [&options.key_field, &options.value_field, &options.group_field, &options.expires_field];
        let is_repeated = |wanted: &&String| members.iter().filter(|(name, _)| name == *wanted).count() > 1;
        if let Some(name) = chosen.into_iter().flatten().find(is_repeated) {
            return Err(format!("the field `{name}` appears twice"));
        }
        let field = |wanted: &str| {
            let found = members.iter().find(|(name, _)| name == wanted).map(|(_, raw)| *raw);
            found.ok_or_else(|| format!("the field `{wanted}` is missing"))
        };
        // The user has chosen these fields, so a whole number is accepted as a name.
        let name_in = |wanted: &str| {
            let raw = field(wanted)?;
            json::string(raw)
                .or_else(|| whole_number(raw))
                .ok_or_else(|| format!("`{wanted}` is neither a string nor an integer"))
        };
        let group = options.group_field.as_deref().map(name_in).transpose()?.map(Bytes::from);
        let key = match field(key)?.get() {
            number if group.is_some() && !number.starts_with('"') => sort_key::of_number(number)?,
            _ => name_in(key)?,
        };
        let value = match &options.value_field {
            Some(value) => json::text(field(value)?)?,
            None => {
                let bytes: usize =
                    members.iter().map(|(name, raw)| name.len() + raw.get().len() + r#""":,"#.len()).sum();
                let mut object = String::with_capacity(bytes + 1);
                object.push('{');
                for (name, raw) in members {
                    json::push_name(&mut object, name);
                    json::push_compact(&mut object, raw.get())?;
                }
                object + "}"
            }
        };
        let (mut bucket, mut expires_unix_ms) = (None, None);
        if options.are_of_records() {
            for (name, raw) in members.iter().filter(|(_, raw)| raw.get() != NULL) {
                match name.to_ascii_lowercase().as_str() {
                    "bucket" => bucket = Some(json::string(raw).ok_or("the bucket name is not a string")?),
                    EXPIRES => expires_unix_ms = expiries(raw, 1)?[0],
                    _ => {}
                }
            }
        }
        if let Some(raw) = options.expires_field.as_deref().and_then(|name| field(name).ok()) {
            expires_unix_ms = expiry_in_seconds(json::string(raw).as_deref().unwrap_or(raw.get()))?;
        }
        Self::checked(bucket, key.into(), vec![Value { bytes: value.into(), expires_unix_ms }])?.in_group(group)
    }

    /// The kind and the JSON text of a readable counter, set or map.
    pub fn content(&self) -> Option<(Kind, String)> {
        match self.values.as_slice() {
            [only] if self.is_readable => readable::decode(&only.bytes),
            _ => None,
        }
    }

    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let mut writer = serde_json::Serializer::new(&mut *out);
        let mut fields = writer.serialize_map(None)?;
        if let Some(bucket) = &self.bucket {
            fields.serialize_entry("bucket", bucket)?;
        }
        for (name, bytes) in self.group.iter().map(|group| ("group", group)).chain([("key", &self.key)]) {
            match std::str::from_utf8(bytes) {
                Ok(text) => fields.serialize_entry(name, text)?,
                Err(_) => fields.serialize_entry(&format!("{name}_base64"), &STANDARD.encode(bytes))?,
            }
        }
        let texts: Result<Vec<&str>, _> = self.values.iter().map(|value| std::str::from_utf8(&value.bytes)).collect();
        let encoded = || self.values.iter().map(|value| STANDARD.encode(&value.bytes)).collect::<Vec<_>>();
        match (self.content(), texts) {
            (Some((kind, content)), _) => {
                fields.serialize_entry(&kind.to_string(), &RawValue::from_string(content)?)?
            }
            (None, Ok(texts)) if texts.len() == 1 => fields.serialize_entry("value", texts[0])?,
            (None, Ok(texts)) => fields.serialize_entry("values", &texts)?,
            (None, Err(_)) if self.values.len() == 1 => fields.serialize_entry("value_base64", &encoded()[0])?,
            (None, Err(_)) => fields.serialize_entry("values_base64", &encoded())?,
        }
        let expiries: Vec<Option<u64>> = self.values.iter().map(|value| value.expires_unix_ms).collect();
        match expiries.as_slice() {
            all if all.iter().all(Option::is_none) => {}
            [one] => fields.serialize_entry(EXPIRES, one)?,
            each => fields.serialize_entry(EXPIRES, each)?,
        }
        fields.end()?;
        out.write_all(b"\n")
    }

    pub fn weight_bytes(&self) -> usize {
        self.key.len() + self.values.iter().map(|value| value.bytes.len()).sum::<usize>()
    }
}

/// Whether a field is there without a content. Programs write null for what they leave out; a key or a value needs another
/// form of the same field then, such as `value_base64`.
fn is_left_out(name: &str, raw: &RawValue, members: &Members<'_>) -> bool {
    let has_other_form = || {
        let is_other = |other: &str| other.len() > name.len() && other.to_ascii_lowercase().starts_with(name);
        members.iter().any(|(other, raw)| is_other(other) && raw.get() != NULL)
    };
    let is_known = RECORD_FIELDS.contains(&name) || matches!(name, "bucket" | "group" | "group_base64" | EXPIRES);
    raw.get() == NULL && is_known && (!matches!(name, "key" | "value") || has_other_form())
}

/// Whether a field or column of this name probably says when a value expires, in a form that is not read here. Leaving it
/// out would make a session permanent.
pub(crate) fn is_time_to_live(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    (name.starts_with("expir") && name != EXPIRES)
        || matches!(name.as_str(), "time_to_live" | "timetolive")
        || name.split(['_', '-', '.']).any(|word| word.starts_with("ttl"))
}

fn expiries(raw: &RawValue, count: usize) -> Result<Vec<Option<u64>>, String> {
    let one = |raw: &RawValue| expiry(json::string(raw).as_deref().unwrap_or(raw.get()));
    if !raw.get().starts_with('[') {
        return Ok(vec![one(raw)?; count]);
    }
    let each: Vec<&RawValue> = serde_json::from_str(raw.get()).map_err(|_| format!("{EXPIRES} is malformed"))?;
    if each.len() != count {
        return Err(format!("{EXPIRES} has {} timestamps for {count} values", each.len()));
    }
    each.into_iter().map(one).collect()
}

/// A time in milliseconds since 1970, also as text or with a fraction of zeros, as tables with empty fields have it. 0 and
/// the words for an empty field mean that the value does not expire. An exponent is refused: a spreadsheet that shows one
/// has rounded the number.
pub(crate) fn expiry(text: &str) -> Result<Option<u64>, String> {
    let text = text.trim();
    if text.is_empty() || text.eq_ignore_ascii_case(NULL) || text == "\\N" {
        return Ok(None);
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    match whole.parse::<u64>() {
        Ok(time) if fraction.bytes().all(|digit| digit == b'0') => Ok(Some(time).filter(|time| *time > 0)),
        _ => Err(format!("{EXPIRES} must be an integer (milliseconds since 1970), not `{text}`")),
    }
}

/// Converts the content of `--expires-field` to milliseconds. A duration or another unit would expire at once or never.
pub(crate) fn expiry_in_seconds(text: &str) -> Result<Option<u64>, String> {
    match text.trim().parse::<f64>() {
        _ if expiry(text) == Ok(None) => Ok(None),
        Ok(seconds) if SECONDS.contains(&(seconds as u64)) => Ok(Some((seconds * 1_000.0).round() as u64)),
        _ => Err(format!("the expiry time `{text}` is not in seconds since 1970")),
    }
}

/// Replaces [`extra_field_advice`] for records with a group.
pub(crate) const GROUPED_FIELD_ADVICE: &str =
    "--key-field key --value-field value --group-field group ignores unknown fields";

/// Returns advice for an object with a field other than `key` and `value`. Storing the whole record would ignore its
/// bucket.
pub(crate) fn extra_field_advice(has_bucket: bool) -> String {
    let whole = if has_bucket { "" } else { "; --key-field key alone stores the whole record as the value" };
    format!("--key-field key --value-field value ignores unknown fields and groups{whole}. {GROUP_ADVICE}")
}

fn key_text(raw: &RawValue) -> Result<Bytes, String> {
    let read: Result<String, _> = serde_json::from_str(raw.get());
    read.map(Bytes::from).map_err(|error| match raw.get().starts_with('"') {
        true => format!("the key is malformed: {error}"),
        false => {
            format!("the key is not a string; put it in quotes: \"{}\"", raw.get().chars().take(40).collect::<String>())
        }
    })
}

fn whole_number(raw: &RawValue) -> Option<String> {
    let text = raw.get();
    let digits = text.strip_prefix('-').unwrap_or(text);
    (!digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())).then(|| text.to_owned())
}

fn list<T>(raw: &RawValue, read: impl Fn(&RawValue) -> Result<T, String>) -> Result<Vec<T>, String> {
    let list: Vec<&RawValue> = serde_json::from_str(raw.get()).map_err(|_| "the values are not a list")?;
    list.into_iter().map(read).collect()
}

/// Bytes from a field in base64.
pub(crate) fn decode(field: &str, raw: &RawValue) -> Result<Bytes, String> {
    let encoded: Cow<'_, str> = serde_json::from_str(raw.get()).map_err(|_| format!("{field} is not a string"))?;
    decode_text(field, &encoded)
}

pub(crate) fn decode_text(field: &str, encoded: &str) -> Result<Bytes, String> {
    decode_base64(encoded).map(Bytes::from).map_err(|error| format!("{field} is not base64: {error}"))
}

/// Decodes base64 as programs write it: in one line or in several, with or without padding, also in the alphabet for URLs.
pub fn decode_base64(text: &str) -> Result<Vec<u8>, String> {
    STANDARD.decode(text).or_else(|_| {
        let plain = |byte| match byte {
            b'-' => b'+',
            b'_' => b'/',
            other => other,
        };
        let lines = text.trim().bytes().filter(|byte| !matches!(byte, b'\r' | b'\n'));
        STANDARD_PAD_INDIFFERENT.decode(lines.map(plain).collect::<Vec<u8>>()).map_err(|error| error.to_string())
    })
}

/// The error for text that is not UTF-8: where that begins, and what to do.
pub(crate) fn not_utf8(text: &[u8]) -> String {
    let valid = text.utf8_chunks().next().map_or(0, |chunk| chunk.valid().len());
    let from = text[..valid].utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let before: String = from.chars().rev().take(20).collect::<Vec<_>>().into_iter().rev().collect();
    let byte = text.get(valid).copied().unwrap_or_default();
    format!(
        "not a record: the text is not UTF-8 after `{before}` (byte {byte:02x}); specify its encoding, such as \
         --encoding windows-1252"
    )
}
