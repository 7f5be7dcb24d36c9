//! Converts between replies and Lua values, by Redis's rules for RESP2.

use std::{ops::Range, time::Instant};

use bytes::Bytes;
use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::out_of_time;
use crate::{
    BUFFER_BYTES_MAX,
    reply::{Reply, TOO_LARGE, error, refusal},
};

/// Maximum nesting depth of a script's result, because a Lua table may contain itself.
const DEPTH_MAX: usize = 64;

const INTEGERS: Range<f64> = i64::MIN as f64..i64::MAX as f64;

/// Converts the arguments of `redis.call` to a request.
pub(super) fn request(arguments: &MultiValue) -> Result<Vec<Bytes>, Reply> {
    let mut bytes = 0;
    let mut argument = |value: &Value| match value {
        Value::String(text) => {
            bytes += text.as_bytes().len();
            if bytes > BUFFER_BYTES_MAX { Err(TOO_LARGE) } else { Ok(Bytes::copy_from_slice(&text.as_bytes())) }
        }
        Value::Number(number) => Ok(float_text(*number).into()),
        _ => Err(error("ERR Command arguments must be strings or integers")),
    };
    match arguments.is_empty() {
        true => Err(error("ERR Please specify at least one argument for this call")),
        false => arguments.iter().map(&mut argument).collect(),
    }
}

pub(super) fn to_lua(lua: &Lua, reply: &Reply) -> mlua::Result<Value> {
    let field = |name: &str, text: &str| lua.create_table_from([(name, text)]).map(Value::Table);
    let list = |items: Vec<&Reply>| {
        let values: mlua::Result<Vec<_>> = items.into_iter().map(|item| to_lua(lua, item)).collect();
        lua.create_sequence_from(values?).map(Value::Table)
    };
    match reply {
        Reply::Status(text) => field("ok", text),
        Reply::Error(_) | Reply::Refusal(_) => field("err", &reply.message()),
        // Lua 5.1 has only floats, which do not wrap around.
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Bulk(bytes) => lua.create_string(bytes).map(Value::String),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(items) => list(items.iter().collect()),
        Reply::Map(pairs) => list(pairs.iter().flat_map(|(name, value)| [name, value]).collect()),
    }
}

/// Converts a script's result to a reply.
pub(super) fn from_lua(value: &Value, deadline: Instant) -> Reply {
    let mut spare_bytes = BUFFER_BYTES_MAX;
    convert(value, 0, &mut spare_bytes, deadline).unwrap_or_else(|refused| refused)
}

/// Converts an error that a script has raised to a reply.
pub(super) fn from_error(thrown: &Value) -> Reply {
    match thrown {
        Value::Table(table) => error(text_of(table, "err").map_or_else(|| "ERR unknown error".into(), lossy)),
        Value::String(text) => error(format!("ERR {}", lossy(until_nul(text)))),
        Value::Error(failed) => refusal(format!("the script has failed: {failed}")),
        Value::Number(number) => error(format!("ERR {}", float_text(*number))),
        _ => error("ERR unknown error"),
    }
}

fn convert(value: &Value, depth: usize, spare_bytes: &mut usize, deadline: Instant) -> Result<Reply, Reply> {
    let reply = match value {
        Value::Boolean(true) => Reply::Integer(1),
        Value::Number(number) if INTEGERS.contains(number) => Reply::Integer(*number as i64),
        // In Redis, the result depends on the CPU.
        Value::Number(number) => {
            return Err(refusal(format!(
                "the script returns {number:e}, which is no 64-bit integer; it changed nothing"
            )));
        }
        Value::String(text) => Reply::Bulk(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Table(_) if depth == DEPTH_MAX => return Err(refusal("the script's result is nested too deeply")),
        Value::Table(_) if Instant::now() > deadline => return Err(out_of_time()),
        Value::Table(table) => match (text_of(table, "err"), text_of(table, "ok")) {
            (Some(text), _) => error(lossy(text)),
            (None, Some(text)) => {
                let text = String::from_utf8(text).map_err(|_| refusal("a script's status reply must be UTF-8"))?;
                Reply::Status(text.into())
            }
            (None, None)
                if ["double", "map", "set", "big_number", "verbatim_string"].iter().any(|it| has(table, it)) =>
            {
                return Err(refusal("a script can't return the types of RESP3"));
            }
            (None, None) => {
                let items = table.sequence_values::<Value>().map_while(Result::ok);
                Reply::Array(
                    items.map(|item| convert(&item, depth + 1, spare_bytes, deadline)).collect::<Result<_, _>>()?,
                )
            }
        },
        _ => Reply::Null,
    };
    let own_bytes = size_of::<Reply>() + if matches!(reply, Reply::Array(_)) { 0 } else { reply.bytes() };
    *spare_bytes = spare_bytes.checked_sub(own_bytes).ok_or(TOO_LARGE)?;
    Ok(reply)
}

/// As in Redis: all digits of an integer up to 2^62, and otherwise the shortest that identify the number.
fn float_text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() <= (i64::MAX / 2) as f64 {
        return (number as i64).to_string();
    }
    if number.is_nan() {
        return if number.is_sign_negative() { "-nan" } else { "nan" }.to_owned();
    }
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific };
    let (digits, exponent) =
        (mantissa.bytes().filter(u8::is_ascii_digit).count() as i32, exponent.parse().unwrap_or(0));
    let is_plain = match exponent + 1 - digits {
        0.. => exponent < digits + 7,
        scale => scale > -7 || exponent.abs() < 4,
    };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

fn has(table: &Table, field: &str) -> bool {
    table.raw_get::<Value>(field).is_ok_and(|value| !value.is_nil())
}

fn text_of(table: &Table, field: &str) -> Option<Vec<u8>> {
    table.raw_get::<Value>(field).ok()?.as_string().map(until_nul)
}

/// Redis passes statuses and errors on as C strings.
fn until_nul(text: &LuaString) -> Vec<u8> {
    text.as_bytes().iter().copied().take_while(|byte| *byte != 0).collect()
}

fn lossy(text: Vec<u8>) -> String {
    String::from_utf8_lossy(&text).into_owned()
}
