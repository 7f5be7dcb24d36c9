//! Converts CRDT counters, sets and maps to and from readable JSON: a number, an array of strings, or an object.
//! Numbers in a map keep their exact digits.
//!
//! This form has only the content. The causal metadata with which CRDT states merge exists only in the binary form.

use std::borrow::Cow;

use bytes::Bytes;
use dynamo::{
    crdt::{self, Kind, State, Value},
    operation::value_hash,
};
use serde_json::value::RawValue;

use crate::json;

/// Returns the kind and the JSON text of a stored value, if it is a counter, set or map. Concurrent changes can leave a
/// key with several kinds, which only its bytes can represent.
pub fn decode(bytes: &Bytes) -> Option<(Kind, String)> {
    let state = State::decode(bytes)?;
    let kind = state.kind()?;
    if [Kind::Counter, Kind::Set, Kind::Map].into_iter().any(|other| other != kind && state.check_kind(other).is_ok()) {
        return None;
    }
    Some((kind, text(&state.value(kind)).ok()?))
}

/// Formats a value as one line of JSON. Fails if a client has stored something that is not text, or not JSON.
pub fn text(value: &Value) -> Result<String, String> {
    let utf8 = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).map_err(|error| error.to_string());
    match value {
        Value::Counter(total) => Ok(total.to_string()),
        Value::Set(members) => {
            let members: Result<Vec<_>, String> =
                members.iter().map(|member| Ok(json::quote(&utf8(member)?))).collect();
            Ok(format!("[{}]", members?.join(",")))
        }
        Value::Map(fields) => {
            let field = |(name, value): &(Bytes, Bytes)| {
                let name = json::quote(&utf8(name)?);
                let value = compact(&utf8(value)?).map_err(|error| format!("the field {name} is not JSON: {error}"))?;
                Ok(format!("{name}:{value}"))
            };
            Ok(format!("{{{}}}", fields.iter().map(field).collect::<Result<Vec<_>, String>>()?.join(",")))
        }
    }
}

/// Returns the `count` highest integer fields of a map, the highest first.
pub fn top(value: &Value, count: usize) -> Vec<(Cow<'_, str>, i64)> {
    let Value::Map(fields) = value else { return Vec::new() };
    crdt::top(fields, count).into_iter().map(|(name, number)| (String::from_utf8_lossy(name), number)).collect()
}

/// Checks a JSON text, and removes its white space.
pub fn compact(text: &str) -> Result<String, String> {
    let raw: &RawValue = serde_json::from_str(text).map_err(|error| error.to_string())?;
    json::compact(raw.get())
}

pub(crate) fn encode(kind: Kind, raw: &RawValue) -> Result<Bytes, String> {
    state(parse(kind, raw)?)
}

/// Encodes a new CRDT state with this content.
///
/// Its writer ID is derived from the content. If a file is loaded twice and the two writes end up as siblings, they
/// merge into one state; with random IDs, their counters would add up.
pub(crate) fn state(value: Value) -> Result<Bytes, String> {
    let writer = value_hash(text(&value)?.as_bytes()) as u64;
    let state = State::from_value(value, writer).map_err(|failure| failure.message.into_owned())?;
    match state.kind() {
        Some(_) => Ok(state.encode().into()),
        None => Err("the set or map is empty, and is therefore not stored; omit the record".into()),
    }
}

fn parse(kind: Kind, raw: &RawValue) -> Result<Value, String> {
    Ok(match kind {
        Kind::Counter => Value::Counter(raw.get().parse().map_err(|_| "the counter is not a 64-bit integer")?),
        Kind::Set => {
            let members: Vec<String> =
                serde_json::from_str(raw.get()).map_err(|_| "the set is not a list of strings")?;
            Value::Set(members.into_iter().map(Bytes::from).collect())
        }
        Kind::Map => {
            let fields = json::members(raw.get().as_bytes()).map_err(|_| "the map is not an object")?;
            let fields =
                fields.into_iter().map(|(name, raw)| Ok((name.into_owned().into(), json::compact(raw.get())?.into())));
            Value::Map(fields.collect::<Result<_, String>>()?)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Record;

    #[test]
    fn a_key_with_two_kinds_has_no_readable_form() {
        let mut state = State::from_value(Value::Counter(3), 1).unwrap();
        assert_eq!(decode(&state.encode().into()), Some((Kind::Counter, "3".to_owned())));
        state.join(&State::from_value(Value::Set(vec!["a".into()]), 2).unwrap());
        assert_eq!(decode(&state.encode().into()), None);
    }

    #[test]
    fn a_readable_record_is_written_as_it_was_read() {
        for line in [
            r#"{"key":"tea","counter":-9223372036854775808}"#,
            r#"{"key":"tea","counter":0,"expires_unix_ms":1766102400000}"#,
            r#"{"bucket":"b","group":"g","key":"tags","set":["","a\n\"","é"]}"#,
            r#"{"key":"cart","map":{"big":12345678901234567890123,"none":null,"price":1.50,"x":{"b":1,"a":[]}}}"#,
        ] {
            let (record, mut written) = (Record::parse(line.as_bytes()).unwrap(), Vec::new());
            record.write(&mut written).unwrap();
            assert_eq!(String::from_utf8(written).unwrap(), format!("{line}\n"));
            assert_eq!(Record::parse(line.as_bytes()).unwrap(), record);
        }
    }

    #[test]
    fn content_of_another_type_is_refused() {
        for (field, reason) in [
            (r#""counter":9223372036854775808"#, "not a 64-bit integer"),
            (r#""counter":1.5"#, "not a 64-bit integer"),
            (r#""set":[1]"#, "not a list of strings"),
            (r#""set":[]"#, "is empty"),
            (r#""map":[]"#, "not an object"),
            (r#""value":"v","counter":1"#, "more than one"),
        ] {
            let error = Record::parse(format!(r#"{{"key":"k",{field}}}"#).as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{field}: {error}");
        }
    }
}
