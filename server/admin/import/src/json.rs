//! JSON helpers that preserve what parsing into generic values would lose: the order of fields, and numbers exactly as
//! they were written. They also find the end of an object in partially read input.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{IgnoredAny, MapAccess, Visitor},
};
use serde_json::value::RawValue;

/// The fields of an object, in their order.
pub(crate) type Members<'a> = Vec<(Cow<'a, str>, &'a RawValue)>;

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
    serde_json::from_slice(text).map(|Object(members)| members)
}

/// An object whose fields keep their order.
pub(crate) struct Object<'a, V>(pub(crate) Vec<(Cow<'a, str>, V)>);

/// A string, borrowed from the input unless it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de: 'a, 'a, V: Deserialize<'de>> Deserialize<'de> for Object<'a, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de: 'a, 'a, V: Deserialize<'de>> Visitor<'de> for Object<'a, V> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object, such as {\"key\":\"ann\",\"value\":\"text\"}")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((Text(name), value)) = map.next_entry()? {
            self.0.push((name, value));
        }
        Ok(self)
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
    push_compact(&mut out, json).map(|()| out)
}

pub(crate) fn push_compact(out: &mut String, json: &str) -> Result<(), String> {
    let mut rest = json;
    while let Some(at) = rest.find('"') {
        out.extend(rest[..at].split_ascii_whitespace());
        let (Text(string), after) = split_first(&rest.as_bytes()[at..]).ok_or("malformed string")?;
        push_quoted(out, &string);
        rest = &rest[rest.len() - after.len()..];
    }
    out.extend(rest.split_ascii_whitespace());
    Ok(())
}

/// Appends the name of a field to an unfinished object.
pub(crate) fn push_name(object: &mut String, name: &str) {
    if object.len() > 1 {
        object.push(',');
    }
    push_quoted(object, name);
    object.push(':');
}

pub(crate) fn push_quoted(out: &mut String, text: &str) {
    if text.bytes().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
        return out.push_str(&quote(text));
    }
    out.push('"');
    out.push_str(text);
    out.push('"');
}

pub(crate) fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// What is known of an object that may be cut off, or malformed further on.
#[derive(Debug, Default)]
pub(crate) struct Outline<'a> {
    /// Its fields so far, each with the text from its value on.
    pub(crate) fields: Vec<(String, &'a [u8])>,
    /// The text after the object, if it ends.
    pub(crate) after: Option<&'a [u8]>,
}

impl<'a> Outline<'a> {
    /// Reads the object with which `text` begins. Other values have no fields.
    pub(crate) fn of(text: &'a [u8]) -> Self {
        let mut outline = Self::default();
        outline.after = outline.read_fields(text);
        outline
    }

    fn read_fields(&mut self, text: &'a [u8]) -> Option<&'a [u8]> {
        let mut rest = after_sign(text, b"{")?;
        while !rest.starts_with(b"}") {
            let (name, after) = split_first(rest)?;
            let value = after_sign(after, b":")?;
            self.fields.push((name, value));
            let (IgnoredAny, after) = split_first(value)?;
            rest = after_sign(after, b",").unwrap_or(after.trim_ascii_start());
        }
        Some(&rest[1..])
    }

    /// The text from the value of a field on.
    pub(crate) fn field(&self, name: &str) -> Option<&'a [u8]> {
        self.fields.iter().find(|(field, _)| field == name).map(|(_, value)| *value)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.field(name).is_some()
    }

    /// The first few of its fields, for messages.
    pub(crate) fn names(&self) -> String {
        let names: Vec<&str> = self.fields.iter().take(6).map(|(name, _)| name.as_str()).collect();
        let more = if self.fields.len() > names.len() { ", …" } else { "" };
        format!("{}{more}", names.join(", "))
    }
}

/// The text after a punctuation mark and the white space around it.
pub(crate) fn after_sign<'a>(text: &'a [u8], sign: &[u8]) -> Option<&'a [u8]> {
    text.trim_ascii_start().strip_prefix(sign).map(<[u8]>::trim_ascii_start)
}

/// Parses the value with which `text` begins, and returns it with the rest.
fn split_first<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Option<(T, &'a [u8])> {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter();
    Some((values.next()?.ok()?, &text[values.byte_offset()..]))
}

#[cfg(test)]
mod tests {
    use super::{Outline, compact, members, push_quoted, quote};

    #[test]
    fn every_character_is_quoted_as_the_library_does_it() {
        for text in ('\0'..='\u{2030}').map(|letter| format!("a{letter}")) {
            let mut quoted = String::new();
            push_quoted(&mut quoted, &text);
            assert_eq!(quoted, quote(&text));
        }
    }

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
        assert_eq!(outline.fields, [("a".to_owned(), &text[5..]), ("b".to_owned(), &text[21..])]);
        assert_eq!(outline.after, Some(&text[25..]));
        let cut = Outline::of(&text[..10]);
        assert!(cut.has("a") && cut.after.is_none());
    }
}
