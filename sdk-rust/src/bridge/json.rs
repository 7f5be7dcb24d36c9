//! The parts of the bindings' JSON codecs that work on text: writing scalars, and finding the numbers that a float
//! would round. Each language parses JSON itself, because its own parser creates its objects fastest.

use std::io::BufRead;

use serde::Serialize;

/// A float keeps every number that has fewer digits than this, unless its exponent is long.
const LONG_DIGITS: usize = 16;

/// An exponent with fewer digits than this is within the range of normal floats.
const LONG_EXPONENT_DIGITS: usize = 3;

/// Appends a string or a number. A float gets the fewest digits that identify it.
pub fn write_scalar(scalar: &(impl Serialize + ?Sized), json: &mut Vec<u8>) {
    // Neither a scalar nor a vector can fail.
    _ = serde_json::to_writer(json, scalar);
}

/// Returns the numbers of a document that have enough digits for a float to round them, in their order.
///
/// The document is not validated.
pub fn long_numbers(json: &[u8]) -> Vec<&str> {
    let (mut numbers, mut rest) = (Vec::new(), json);
    while let Some((first, others)) = rest.split_first() {
        rest = match first {
            b'"' => after_string(others),
            b'-' | b'0'..=b'9' => {
                let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
                let (number, after) = rest.split_at(rest.iter().take_while(is_part).count());
                if is_long(number) {
                    numbers.extend(str::from_utf8(number));
                }
                after
            }
            _ => others,
        };
    }
    numbers
}

/// Whether a number is written with another value after a float has held it.
pub fn is_rounded(number: &str) -> bool {
    let Some(float) = number.parse().ok().filter(|float: &f64| float.is_finite()) else { return true };
    // The longest form of a float has 24 characters.
    let mut written = [0; 32];
    _ = serde_json::to_writer(&mut written[..], &float);
    let is_verbatim = written.strip_prefix(number.as_bytes()).is_some_and(|rest| rest.starts_with(&[0]));
    // The float is the nearest to the number, so equal digits imply equal exponents.
    !is_verbatim && !significant_digits(number.as_bytes()).eq(significant_digits(&written))
}

/// Skips the rest of a string, including its closing quote.
fn after_string(string: &[u8]) -> &[u8] {
    let mut rest = string;
    while rest.skip_until(b'"').is_ok() && !rest.is_empty() {
        let content = &string[..string.len() - rest.len() - 1];
        if content.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 0 {
            break;
        }
    }
    rest
}

fn is_long(number: &[u8]) -> bool {
    let mantissa = mantissa(number).len();
    mantissa >= LONG_DIGITS
        || number[mantissa..].iter().filter(|byte| byte.is_ascii_digit()).count() >= LONG_EXPONENT_DIGITS
}

fn mantissa(number: &[u8]) -> &[u8] {
    number.split(|byte| matches!(byte, b'e' | b'E')).next().unwrap_or(number)
}

/// The digits from the first to the last that is not zero.
fn significant_digits(number: &[u8]) -> impl Iterator<Item = &u8> {
    let (mantissa, is_significant) = (mantissa(number), |byte: &u8| matches!(byte, b'1'..=b'9'));
    let end = mantissa.iter().rposition(is_significant).map_or(0, |last| last + 1);
    mantissa[..end].iter().skip_while(move |byte| !is_significant(byte)).filter(|byte| byte.is_ascii_digit())
}
