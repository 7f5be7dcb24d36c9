//! Parses the items of DynamoDB, as exports to S3, scans and batch writes have them.

use bytes::Bytes;
use serde::{Deserialize, de::IgnoredAny};

use crate::{
    Options, Origin,
    clock::now_unix_ms,
    exports::digest,
    json::{self, Members, Object, Outline},
    record::{self, Record, Value},
    sort_key,
};

const ATTRIBUTE_TYPES: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "M", "L", "SS", "NS", "BS"];

/// DynamoDB does not delete an item whose TTL is further in the past than five years.
const TTL_AGE_MAX_MS: u64 = 1_826 * 86_400_000;

type Item<'a> = Object<'a, Attribute<'a>>;

/// `serde_json` limits the nesting to about twice the 32 levels that DynamoDB allows.
#[derive(Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Attribute<'a> {
    S(String),
    N(String),
    B(String),
    Bool(bool),
    Null(IgnoredAny),
    M(#[serde(borrow)] Item<'a>),
    L(Vec<Self>),
    #[serde(alias = "BS")]
    Ss(Vec<String>),
    Ns(Vec<String>),
}

#[derive(Deserialize)]
struct PutRequest<'a> {
    #[serde(borrow, rename = "Item")]
    item: Item<'a>,
}

/// Parses an object if it is an item, or the wrapper of one.
pub(crate) fn read(members: &Members<'_>, options: &Options, origin: &mut Origin) -> Option<Result<Record, String>> {
    let item = match members.as_slice() {
        [(only, raw)] if only == "Item" && raw.get().starts_with('{') => serde_json::from_str(raw.get()),
        [(only, raw)] if only == "PutRequest" => serde_json::from_str(raw.get()).map(|PutRequest { item }| item),
        [(_, first), ..] if first.get().starts_with('{') => {
            let typed = members.iter().map(|(name, raw)| Some((name.clone(), serde_json::from_str(raw.get()).ok()?)));
            Ok(Object(typed.collect::<Option<_>>()?))
        }
        _ => return None,
    };
    let item = item.map_err(|error| format!("malformed DynamoDB item: {error}"));
    Some(item.and_then(|item| convert(&item, options, origin)))
}

/// The names of the attributes, if an object is an item or the wrapper of one.
pub(crate) fn attribute_names(outline: &Outline<'_>) -> Option<String> {
    // An item is in at most two wrappers, `PutRequest` and `Item`.
    let once = unwrapped(outline);
    let twice = once.as_ref().and_then(unwrapped);
    let item = twice.as_ref().or(once.as_ref()).unwrap_or(outline);
    let is_typed = |value| matches!(&Outline::of(value).fields[..], [(kind, _)] if ATTRIBUTE_TYPES.contains(&&**kind));
    let is_item = !item.fields.is_empty() && item.fields.iter().all(|(_, value)| is_typed(value));
    is_item.then(|| item.names())
}

fn unwrapped<'a>(outline: &Outline<'a>) -> Option<Outline<'a>> {
    let inner = outline.field("Item").or(outline.field("PutRequest"));
    inner.filter(|_| outline.fields.len() == 1).map(Outline::of)
}

/// The key of an item is one of its attributes, and exports do not say which.
fn convert(item: &Item<'_>, options: &Options, origin: &mut Origin) -> Result<Record, String> {
    let field = |wanted: &str| {
        let found = item.0.iter().find(|(name, _)| name == wanted).map(|(_, attribute)| attribute);
        found.ok_or_else(|| format!("the attribute `{wanted}` is missing"))
    };
    let key =
        options.key_field.as_ref().ok_or("this is a DynamoDB item; specify its key attribute with --key-field")?;
    let group = match options.group_field.as_deref().map(field).transpose()? {
        // A binary partition key stays in base64, because the name of a group can't contain a zero byte.
        Some(Attribute::S(name) | Attribute::N(name) | Attribute::B(name)) => Some(name.clone().into()),
        Some(_) => return Err("the group is not a string, number or binary attribute".into()),
        None => None,
    };
    let key = match field(key)? {
        Attribute::N(number) if group.is_some() => sort_key::of_number(&json::number(number)?)?.into(),
        scalar @ (Attribute::S(_) | Attribute::N(_) | Attribute::B(_)) => scalar.bytes()?,
        _ => return Err("the key is not a string, number or binary attribute".into()),
    };
    let whole = object(item)?;
    origin.digest = Some(digest(whole.as_bytes()));
    let bytes = options.value_field.as_ref().map_or(Ok(whole.into()), |value| field(value)?.bytes())?;
    let expires_unix_ms = expiry(item, options, &mut origin.note);
    Record::checked(None, key, vec![Value { bytes, expires_unix_ms }])?.in_group(group)
}

/// When DynamoDB would delete an item. It keeps those whose TTL attribute is invalid.
fn expiry(item: &Item<'_>, options: &Options, note: &mut Option<String>) -> Option<u64> {
    let is_ttl =
        |name: &str| options.expires_field.as_ref().map_or_else(|| record::is_time_to_live(name), |it| it == name);
    let (name, attribute) = item.0.iter().find(|(name, _)| is_ttl(name))?;
    let seconds = if let Attribute::N(seconds) = attribute { Some(seconds) } else { None };
    if options.expires_field.is_none() {
        *note =
            seconds.map(|_| format!("the items will not expire; if `{name}` is their TTL, add --expires-field {name}"));
        return None;
    }
    let time = seconds.and_then(|seconds| record::expiry_in_seconds(seconds).ok()?);
    let time = time.filter(|time| time + TTL_AGE_MAX_MS > now_unix_ms());
    *note = time.is_none().then(|| {
        format!(
            "as in DynamoDB, items do not expire if `{name}` is not a number of seconds since 1970, or is more than \
             five years old"
        )
    });
    time
}

impl Attribute<'_> {
    /// The attribute as a key or a value of its own.
    fn bytes(&self) -> Result<Bytes, String> {
        match self {
            Self::S(text) | Self::N(text) => Ok(text.clone().into()),
            Self::B(encoded) => record::decode_text("an attribute of type B", encoded),
            _ => self.json().map(Bytes::from),
        }
    }

    /// The attribute as ordinary JSON. Binary data stays in base64.
    fn json(&self) -> Result<String, String> {
        match self {
            Self::S(text) | Self::B(text) => Ok(json::quote(text)),
            Self::N(number) => json::number(number),
            Self::Bool(truth) => Ok(truth.to_string()),
            Self::Null(_) => Ok("null".into()),
            Self::M(fields) => object(fields),
            Self::L(list) => Ok(format!("[{}]", joined(list.iter().map(Self::json))?)),
            Self::Ss(texts) => Ok(serde_json::Value::from(texts.clone()).to_string()),
            Self::Ns(numbers) => Ok(format!("[{}]", joined(numbers.iter().map(|number| json::number(number)))?)),
        }
    }
}

fn object(item: &Item<'_>) -> Result<String, String> {
    let fields = item.0.iter().map(|(name, attribute)| Ok(format!("{}:{}", json::quote(name), attribute.json()?)));
    Ok(format!("{{{}}}", joined(fields)?))
}

fn joined(parts: impl Iterator<Item = Result<String, String>>) -> Result<String, String> {
    Ok(parts.collect::<Result<Vec<_>, _>>()?.join(","))
}
