//! JSON helpers that preserve what parsing into generic values would lose: the order of fields, and numbers exactly as
//! they were written. They also find the end of an object in partially read input.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

/// The fields of an object, in their order.
pub(crate) type Members<'a> = Vec<(Cow<'a, str>, &'a RawValue)>;

/// Maximum nesting depth. DynamoDB allows 32 levels, which take 66 in its JSON format. The limit is needed because
/// conversions recurse, and reparse each level.
pub(crate) const DEPTH_MAX: usize = 256;

/// Checks the nesting depth against the limit, in a single pass.
pub(crate) fn check_depth(text: &[u8]) -> Result<(), String> {
    let (mut depth, mut at) = (0_usize, 0);
    while let Some(byte) = text.get(at) {
        match byte {
            b'{' | b'[' if depth == DEPTH_MAX => return Err(format!("it is nested more than {DEPTH_MAX} levels deep")),
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            b'"' => at += string_length(&text[at..]).unwrap_or(text.len()) - 1,
            _ => {}
        }
        at += 1;
    }
    Ok(())
}

/// Normalizes a decimal number to JSON syntax: no plus sign, leading zeros or bare decimal point. Its digits are
/// preserved.
pub(crate) fn number(text: &str) -> Result<String, String> {
    let text = text.trim();
    let (sign, unsigned) = text.strip_prefix('-').map_or(("", text.trim_start_matches('+')), |rest| ("-", rest));
    let (digits, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let is_digits = whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
    if !is_digits || text.parse::<f64>().is_err() {
        return Err(format!("`{}` is not a number", crate::layout::excerpt(text.as_bytes())));
    }
    let point = if fraction.is_empty() { "" } else { "." };
    Ok(format!("{sign}{:0>1}{point}{fraction}{exponent}", whole.trim_start_matches('0')))
}

/// Reads the fields of an object. Other values are an error.
pub(crate) fn members(text: &[u8]) -> Result<Members<'_>, serde_json::Error> {
    serde_json::from_slice::<Object<'_>>(text).map(|object| object.0)
}

struct Object<'a>(Members<'a>);

/// A field name, borrowed from the input unless it has escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de: 'a, 'a> Deserialize<'de> for Object<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields;
        impl<'de> Visitor<'de> for Fields {
            type Value = Members<'de>;
            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("an object, such as {\"key\":\"ann\",\"value\":\"text\"}")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut members = Vec::new();
                while let Some((Name(name), value)) = map.next_entry()? {
                    members.push((name, value));
                }
                Ok(members)
            }
        }
        deserializer.deserialize_map(Fields).map(Object)
    }
}

pub(crate) fn string(raw: &RawValue) -> Option<String> {
    serde_json::from_str(raw.get()).ok()
}

/// The text that is stored for a value: a string's content, or the JSON text of any other value, with numbers exactly
/// as written. Indentation and escapes make no difference.
pub(crate) fn text(raw: &RawValue) -> Result<String, String> {
    match raw.get().as_bytes().first() {
        Some(b'"') => serde_json::from_str(raw.get()).map_err(|error| format!("malformed string: {error}")),
        Some(b'n') => Err("the value is null; use \"\" for an empty value, or omit the record".into()),
        _ => compact(raw.get()),
    }
}

/// JSON text without the white space between its parts, and with as few escapes as possible.
pub(crate) fn compact(json: &str) -> Result<String, String> {
    let mut out = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(at) = rest.find(|character: char| character == '"' || character.is_ascii_whitespace()) {
        out.push_str(&rest[..at]);
        if !rest[at..].starts_with('"') {
            rest = &rest[at + 1..];
            continue;
        }
        let length = string_length(&rest.as_bytes()[at..]).ok_or("unterminated string")?;
        let (quoted, after) = rest[at..].split_at(length);
        let plain: String = serde_json::from_str(quoted).map_err(|error| format!("malformed string: {error}"))?;
        out.push_str(&quote(&plain));
        rest = after;
    }
    out.push_str(rest);
    Ok(out)
}

pub(crate) fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// The length of the string that begins here, quotes included.
fn string_length(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// What is known of an object that may not have been read to its end.
#[derive(Debug, Default)]
pub(crate) struct Outline {
    /// Its fields so far, each with the offset of the first byte of its value.
    pub(crate) fields: Vec<(String, usize)>,
    /// The offset of the byte after it, if it ends.
    pub(crate) end: Option<usize>,
    pub(crate) has_lines: bool,
}

impl Outline {
    /// Reads the object that begins with the first byte of `text`. Its values are skipped, not checked.
    pub(crate) fn of(text: &[u8]) -> Self {
        let mut outline = Self::default();
        let (mut depth, mut at) = (0_usize, 0);
        let mut name: Option<String> = None;
        while let Some(byte) = text.get(at) {
            match byte {
                b'{' | b'[' => depth += 1,
                b'}' | b']' => {
                    depth = depth.saturating_sub(1);
                    if depth == 0 {
                        outline.end = Some(at + 1);
                        return outline;
                    }
                }
                b'"' => {
                    let Some(length) = string_length(&text[at..]) else { return outline };
                    if depth == 1 {
                        name = serde_json::from_slice(&text[at..at + length]).ok();
                    }
                    at += length;
                    continue;
                }
                b':' if depth == 1 => {
                    let value = text[at + 1..].iter().position(|byte| !byte.is_ascii_whitespace());
                    if let (Some(name), Some(value)) = (name.take(), value) {
                        outline.fields.push((name, at + 1 + value));
                    }
                }
                b'\n' => outline.has_lines = true,
                _ => {}
            }
            at += 1;
        }
        outline
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.fields.iter().any(|(field, _)| field == name)
    }

    /// The first few of its fields, for messages.
    pub(crate) fn names(&self) -> String {
        let names: Vec<&str> = self.fields.iter().take(6).map(|(name, _)| name.as_str()).collect();
        let more = if self.fields.len() > names.len() { ", …" } else { "" };
        format!("{}{more}", names.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::{Outline, compact, members};

    #[test]
    fn numbers_and_order_stay_and_white_space_goes() {
        let pretty = "{\n  \"b\": 1.50,\n  \"a\": [12345678901234567890123, \"x \\u00e9\\n \\\"\"] }";
        assert_eq!(compact(pretty).unwrap(), "{\"b\":1.50,\"a\":[12345678901234567890123,\"x é\\n \\\"\"]}");
    }

    #[test]
    fn only_objects_have_members() {
        assert_eq!(members(br#"{"b":1,"a\n":[2]}"#).unwrap().len(), 2);
        for other in ["[1,2]", "\"text\"", "7", "", "{\"a\":1} {"] {
            assert!(members(other.as_bytes()).is_err(), "{other}");
        }
    }

    #[test]
    fn an_outline_knows_fields_and_end() {
        let text = br#"{"a":{"x":"}"},"b" : [1]} {"#;
        let outline = Outline::of(text);
        assert_eq!(outline.fields, [("a".to_owned(), 5), ("b".to_owned(), 21)]);
        assert_eq!(outline.end, Some(25));
        let cut = Outline::of(&text[..10]);
        assert!(cut.has("a") && cut.end.is_none());
    }
}
