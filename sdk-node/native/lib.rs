//! The native addon of the Node.js client. It only converts types and wakes the event loop; all client logic is in the
//! Rust client.
//!
//! Requests and replies cross the language boundary as bytes, in batches: the requests of one event loop iteration are
//! submitted together, and all available replies are drained together ([`request`], [`reply`]). Promises, abort signals
//! and classes are implemented in TypeScript, in `../src`.

mod client;
mod codes {
    include!("generated/codes.rs");
}
mod failure;
mod log;
mod reply;
mod request;
mod ring;
mod session;
mod settings;

use bytes::Bytes;
use napi::bindgen_prelude::{Buffer, Either, Function};
use napi_derive::napi;
use quorate::{Context, KeyName, bridge};

use failure::Failure;

/// The version of the package.
#[napi(catch_unwind)]
pub fn version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}

/// Checks whether bytes can be a context. Returns the error if they can't.
#[napi(catch_unwind)]
pub fn check_context(bytes: &[u8]) -> Option<Failure> {
    Context::from_bytes(bytes.to_vec()).err().map(Failure::from)
}

/// The bytes of a context from its text form.
#[napi(catch_unwind)]
pub fn parse_context(text: String) -> Either<Buffer, Failure> {
    match text.parse::<Context>() {
        Ok(context) => Either::A(context.as_bytes().into()),
        Err(error) => Either::B(error.into()),
    }
}

/// The content of a counter, set or map.
#[napi(object, object_from_js = false)]
pub struct NativeView {
    /// `counter`, `set` or `map`.
    pub kind: &'static str,
    /// A counter's total, a set's members, or a map's names and JSON values in turn.
    pub texts: Vec<String>,
}

/// Decodes the values of a key, if it is a counter, set or map.
#[napi(catch_unwind)]
pub fn view(values: Vec<Buffer>) -> Option<NativeView> {
    let values: Vec<Bytes> = values.into_iter().map(|value| Bytes::copy_from_slice(&value)).collect();
    let (kind, texts) = bridge::view_siblings(&values)?;
    let texts = texts.iter().map(|text| String::from_utf8_lossy(text).into_owned()).collect();
    Some(NativeView { kind: kind.name(), texts })
}

/// Returns the encoded result of an update with the stored fields that its codec does not know, or why they would be
/// lost. `reencode` decodes a value and encodes it again, or returns why it can't.
#[napi(catch_unwind)]
pub fn keep_unknown_fields(
    result: &[u8],
    stored: Vec<Buffer>,
    reencode: Function<Buffer, Either<Buffer, String>>,
) -> Either<Buffer, String> {
    let stored: Vec<Bytes> = stored.iter().map(|value| Bytes::copy_from_slice(value)).collect();
    let reencode = |bytes: &[u8]| match reencode.call(bytes.to_vec().into()).map_err(|error| error.to_string())? {
        Either::A(known) => Ok(Bytes::copy_from_slice(&known)),
        Either::B(why) => Err(why),
    };
    match quorate::codec::keep_unknown_fields(Bytes::copy_from_slice(result), &stored, reencode, |why| why) {
        Ok(merged) => Either::A(merged.to_vec().into()),
        Err(why) => Either::B(why),
    }
}

/// The numbers of a JSON document that a `number` would round, and the integers beyond `Number.MAX_SAFE_INTEGER`.
#[napi(catch_unwind)]
pub fn unsafe_numbers(json: String) -> Vec<String> {
    let is_unsafe = |number: &&str| match number.contains(['.', 'e', 'E']) {
        true => bridge::json::is_rounded(number),
        false => !number.parse().is_ok_and(|integer: i64| integer.unsigned_abs() <= request::SAFE_INTEGER_MAX),
    };
    bridge::json::long_numbers(json.as_bytes()).into_iter().filter(is_unsafe).map(str::to_owned).collect()
}

/// The token that resumes a scan after this key.
#[napi(catch_unwind)]
pub fn scan_cursor(bucket: String, group: Option<Buffer>, key: &[u8]) -> String {
    bridge::cursor(KeyName { bucket: &bucket, group: group.as_deref(), key })
}
