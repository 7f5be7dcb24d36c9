//! Bytes and clocks in JSON, without loss.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

/// Adds bytes to a JSON object: under `name` when they are UTF-8 text, under `name_base64` when they are not.
pub fn insert_json(object: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_base64")] = STANDARD.encode(bytes).into(),
    }
}

/// Adds a hybrid logical clock to a JSON object: as a number, and as text under `as_text`, because programs that read
/// numbers as JavaScript does round those above 2^53.
pub fn insert_clock(object: &mut Value, clock: u64) {
    object["as_text"] = json!({"clock": clock.to_string()});
    object["clock"] = clock.into();
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::insert_json;

    #[test]
    fn json_names_the_notation() {
        let mut object = Value::Null;
        insert_json(&mut object, "key", b"text");
        insert_json(&mut object, "value", b"\xff");
        assert_eq!(object.to_string(), r#"{"key":"text","value_base64":"/w=="}"#);
    }
}
