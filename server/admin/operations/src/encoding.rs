//! Encodes byte strings, key names and hybrid logical clocks as JSON without losing information.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use dynamo::ident::KeyName;
use quorate::types::Kind;
use serde_json::Value;

/// Adds bytes to a JSON object: under `name` when they are UTF-8 text, under `name_base64` when they are not.
pub fn insert_json(object: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_base64")] = STANDARD.encode(bytes).into(),
    }
}

/// Adds a stored value to a JSON object: a counter, set or map under the name of its type, anything else as `value`.
pub fn insert_value(object: &mut Value, bytes: &Bytes) {
    let Some(typed) = quorate::types::Value::decode(bytes) else { return insert_json(object, "value", bytes) };
    object[typed.kind().name()] = typed.to_json();
    if let quorate::types::Value::Counter(total) = typed {
        object["as_text"]["counter"] = total.to_string().into();
    }
    if let Some(text) = map_with_long_numbers(bytes) {
        object["as_text"]["map"] = text.into();
    }
}

/// The JSON text of a map, if it may have a number that a 64-bit float would round.
fn map_with_long_numbers(bytes: &Bytes) -> Option<String> {
    /// A float holds every number that has fewer digits.
    const LONG_DIGITS: usize = 16;
    let (Kind::Map, texts) = quorate::bridge::view(bytes)? else { return None };
    let field = |[name, value]: &[Bytes; 2]| {
        format!("{}:{}", Value::from(String::from_utf8_lossy(name)), String::from_utf8_lossy(value))
    };
    let text = format!("{{{}}}", texts.as_chunks().0.iter().map(field).collect::<Vec<_>>().join(","));
    let is_long = text.split(|next: char| !next.is_ascii_digit() && next != '.').any(|run| run.len() >= LONG_DIGITS);
    is_long.then_some(text)
}

/// Adds the bucket, the group if there is one, and the key to a JSON object.
pub fn insert_name(object: &mut Value, name: KeyName<'_>) {
    object["bucket"] = name.bucket.into();
    if let Some(group) = name.group {
        insert_json(object, "group", group);
    }
    insert_json(object, "key", name.key);
}

/// Adds a hybrid logical clock to a JSON object: as a number, and as text under `as_text`, because programs that read
/// numbers as JavaScript does round those above 2^53.
pub fn insert_clock(object: &mut Value, clock: u64) {
    object["as_text"]["clock"] = clock.to_string().into();
    object["clock"] = clock.into();
}

#[cfg(test)]
mod tests {
    use dynamo::crdt::{self, State};
    use serde_json::Value;

    use super::{insert_json, insert_value};

    #[test]
    fn a_map_with_a_long_number_comes_with_its_exact_text() {
        let as_text = |number: &'static str| {
            let state = State::from_value(crdt::Value::Map(vec![("a".into(), number.into())]), 1).unwrap();
            let mut object = Value::Null;
            insert_value(&mut object, &state.encode().into());
            object["as_text"]["map"].clone()
        };
        assert_eq!(as_text("1234.123456789012345678"), r#"{"a":1234.123456789012345678}"#);
        assert_eq!(as_text("0.1"), Value::Null);
    }

    #[test]
    fn json_names_the_notation() {
        let mut object = Value::Null;
        insert_json(&mut object, "key", b"text");
        insert_json(&mut object, "value", b"\xff");
        assert_eq!(object.to_string(), r#"{"key":"text","value_base64":"/w=="}"#);
    }
}
