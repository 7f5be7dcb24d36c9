//! Parses the notation for byte strings in scenarios, and matches results against expected ones. The Python and Node
//! test suites implement the same notation.
//!
//! Bytes are written as `"text"`, `{"hex": "00ff"}` or `{"bytes": 16385}`. The last form means that many bytes of a
//! fill pattern that is the same in every language.

use serde_json::{Value, json};

/// Byte strings longer than this are printed as their length, if they consist of the fill pattern.
const SHOWN_BYTES_MAX: usize = 64;

/// Returns `length` bytes of the fill pattern, which reveals where a value was truncated or shifted.
pub(crate) fn fill(length: usize) -> Vec<u8> {
    (0..length).map(|at| ((at * 31 + length) % 251) as u8).collect()
}

pub(crate) fn bytes(spec: &Value) -> Result<Vec<u8>, String> {
    if let Some(text) = spec.as_str() {
        return Ok(text.as_bytes().to_vec());
    }
    let slip = || format!("{spec} are no bytes");
    if let Some(length) = spec["bytes"].as_u64() {
        return Ok(fill(length as usize));
    }
    let digits = spec["hex"].as_str().filter(|digits| digits.len() % 2 == 0).ok_or_else(slip)?;
    let pair = |at| digits.get(at..at + 2).and_then(|pair| u8::from_str_radix(pair, 16).ok()).ok_or_else(slip);
    (0..digits.len()).step_by(2).map(pair).collect()
}

pub(crate) fn show(bytes: &[u8]) -> Value {
    if bytes.len() > SHOWN_BYTES_MAX && bytes == fill(bytes.len()) {
        return json!({ "bytes": bytes.len() });
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({ "hex": bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() }),
    }
}

/// Matches `actual` against `expected`. Objects need at least the expected fields, lists need the same length, and
/// strings that start with `$` are looser matchers. The error contains the position and both values.
pub(crate) fn matches(expected: &Value, actual: &Value, place: &str) -> Result<(), String> {
    let unlike = || Err(format!("{place}: expected {expected}, was {actual}"));
    match (expected, actual) {
        (Value::Object(fields), _) if fields.keys().any(|name| name.starts_with('$')) => {
            fields.iter().try_for_each(|(word, argument)| matches_word(word, argument, actual, place))
        }
        (Value::Object(fields), Value::Object(_)) => {
            fields.iter().try_for_each(|(name, expected)| matches(expected, &actual[name], &format!("{place}.{name}")))
        }
        (Value::Array(expected), Value::Array(actual)) if expected.len() == actual.len() => (0..)
            .zip(expected.iter().zip(actual))
            .try_for_each(|(at, (expected, actual))| matches(expected, actual, &format!("{place}[{at}]"))),
        _ if expected == actual => Ok(()),
        _ => unlike(),
    }
}

fn matches_word(word: &str, argument: &Value, actual: &Value, place: &str) -> Result<(), String> {
    let fits = |expected: &Value, actual: &Value| matches(expected, actual, place).is_ok();
    let elements = actual.as_array().map(Vec::as_slice).unwrap_or_default();
    let number = actual.as_f64();
    let holds = match word {
        "$at_least" => number >= argument.as_f64() && number.is_some(),
        "$at_most" => number <= argument.as_f64() && number.is_some(),
        "$one_of" => argument.as_array().is_some_and(|several| several.iter().any(|one| fits(one, actual))),
        "$not" => !fits(argument, actual),
        "$some" => elements.iter().any(|element| fits(argument, element)),
        "$every" => actual.is_array() && elements.iter().all(|element| fits(argument, element)),
        "$count" => actual.is_array() && fits(argument, &json!(elements.len())),
        unknown => return Err(format!("{place}: no word is called {unknown}")),
    };
    if holds { Ok(()) } else { Err(format!("{place}: expected {word} {argument}, was {actual}")) }
}
