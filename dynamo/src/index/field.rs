//! Reads the fields of a JSON value, and encodes them so that byte order is the order of an index:
//! missing < null < false < true < numbers < strings.
//!
//! A field is a tag, its content and a zero byte, which occurs nowhere else in it.
//!
//! | type | content |
//! |---|---|
//! | string | its UTF-8 bytes, each plus one |
//! | positive number | the decimal exponent in 4 bytes of 7 bits, then the significant digits as text |
//! | negative number | the same with the exponent negated and the digits complemented, then `0xff` |

use alloc::{borrow::Cow, collections::BTreeMap, vec, vec::Vec};
use core::ops::Range;

use serde::Deserialize;
use serde_json::value::RawValue;

/// Takes the place of all fields in the entry of a value that can't be indexed.
pub(super) const REJECTED: u8 = 1;
pub(super) const MISSING: u8 = 2;
const NULL: u8 = 3;
const FALSE: u8 = 4;
const TRUE: u8 = 5;
const NEGATIVE: u8 = 6;
const ZERO: u8 = 7;
const POSITIVE: u8 = 8;
const STRING: u8 = 9;
pub(super) const END: u8 = 0;

/// Exponents are stored with this added, in 28 bits.
const EXPONENT_BIAS: i64 = 1 << 27;

/// The members of a JSON object, unparsed.
#[derive(Deserialize)]
#[serde(transparent)]
pub(super) struct Members<'j>(#[serde(borrow)] BTreeMap<Text<'j>, &'j RawValue>);

/// A JSON string as bytes, because it may have unpaired surrogates.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(transparent)]
struct Text<'j>(#[serde(borrow)] Cow<'j, [u8]>);

/// A number whose exponent is too large to encode.
#[derive(Debug)]
pub(super) struct HugeExponent;

impl<'j> Members<'j> {
    /// `None` unless the value is a JSON object.
    pub(super) fn parse(json: &'j [u8]) -> Option<Self> {
        serde_json::from_slice(json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)).ok()
    }

    /// Adds the encoded scalars at a path. An array stands for its elements.
    pub(super) fn collect(&self, path: &str, fields: &mut Vec<Vec<u8>>) -> Result<(), HugeExponent> {
        let (name, rest) = path.split_once('.').map_or((path, None), |(name, rest)| (name, Some(rest)));
        let Some((_, &member)) = self.0.iter().find(|(key, _)| *key.0 == *name.as_bytes()) else { return Ok(()) };
        let mut add = |element: &RawValue| match rest {
            None => encode(element).map(|field| fields.extend(field)),
            Some(rest) => Members::parse(element.get().as_bytes()).map_or(Ok(()), |it| it.collect(rest, fields)),
        };
        if !member.get().starts_with('[') {
            return add(member);
        }
        serde_json::from_str::<Vec<&RawValue>>(member.get()).unwrap_or_default().into_iter().try_for_each(add)
    }
}

/// `None` for an object or an array.
pub(super) fn encode(value: &RawValue) -> Result<Option<Vec<u8>>, HugeExponent> {
    let json = value.get();
    Ok(Some(match json.as_bytes().first() {
        Some(b'n') => vec![NULL, END],
        Some(b'f') => vec![FALSE, END],
        Some(b't') => vec![TRUE, END],
        Some(b'-' | b'0'..=b'9') => encode_number(json)?,
        Some(b'"') if let Ok(Text(bytes)) = serde_json::from_str(json) => {
            [STRING].into_iter().chain(bytes.iter().map(|byte| byte + 1)).chain([END]).collect()
        }
        Some(_) | None => return Ok(None),
    }))
}

/// The tags of the fields that have the same type as this one.
pub(super) fn tags_of_type(field: &[u8]) -> Range<u8> {
    match field[0] {
        FALSE | TRUE => FALSE..TRUE + 1,
        NEGATIVE..=POSITIVE => NEGATIVE..POSITIVE + 1,
        tag => tag..tag + 1,
    }
}

/// Encodes the exact decimal, so that 1, 1.0 and 10e-1 are equal, and integers beyond 2^53 are not.
fn encode_number(json: &str) -> Result<Vec<u8>, HugeExponent> {
    let (is_negative, magnitude) = json.strip_prefix('-').map_or((false, json), |magnitude| (true, magnitude));
    let (mantissa, exponent) = magnitude.split_once(['e', 'E']).unwrap_or((magnitude, "0"));
    let fraction = mantissa.split_once('.').map_or("", |(_, fraction)| fraction);
    let mut digits = Vec::with_capacity(mantissa.len());
    digits.extend(mantissa.bytes().filter(u8::is_ascii_digit).skip_while(|digit| *digit == b'0'));
    let Some(last) = digits.iter().rposition(|digit| *digit != b'0') else { return Ok(vec![ZERO, END]) };
    let exponent = i64::from(exponent.parse::<i32>().map_err(|_| HugeExponent)?);
    let exponent = exponent + digits.len() as i64 - fraction.len() as i64;
    if exponent.abs() >= EXPONENT_BIAS {
        return Err(HugeExponent);
    }
    digits.truncate(last + 1);
    if is_negative {
        digits = digits.iter().map(|digit| b'9' - digit + b'0').chain([u8::MAX]).collect();
    }
    let (tag, biased) =
        if is_negative { (NEGATIVE, EXPONENT_BIAS - exponent) } else { (POSITIVE, EXPONENT_BIAS + exponent) };
    let exponent = [21, 14, 7, 0].map(|shift| 0x80 | (biased >> shift).to_le_bytes()[0]);
    Ok([&[tag][..], &exponent, &digits, &[END]].concat())
}
