//! Implements the Redis string commands.

use bytes::Bytes;
use import::VALUE_BYTES_MAX;

use super::{
    add,
    expiry::{Unit, persist},
    integer, is,
};
use crate::{
    reply::{OK, Reply, SYNTAX, error, refusal},
    state::{Expiry, State, Value},
};

/// The options of `SET` and `GETEX`. Each may be repeated, but not combined with a conflicting one.
#[derive(Default)]
struct Options<'a> {
    must_exist: Option<bool>,
    returns_old: bool,
    /// Whether `KEEPTTL` or `PERSIST` was given.
    has_no_new_expiry: bool,
    expiry: Option<(Unit, &'a [u8])>,
}

impl<'a> Options<'a> {
    fn parse(arguments: &'a [Bytes], is_set: bool) -> Result<Self, Reply> {
        let (mut options, mut arguments) = (Self::default(), arguments.iter());
        while let Some(option) = arguments.next() {
            let is_valid = if let Some(unit) = Unit::of_option(option) {
                options.expiry.replace((unit, arguments.next().ok_or(SYNTAX)?)).is_none_or(|(other, _)| other == unit)
            } else if is_set && (is(option, "NX") || is(option, "XX")) {
                options.must_exist.replace(is(option, "XX")).is_none_or(|other| other == is(option, "XX"))
            } else if is_set && is(option, "GET") {
                options.returns_old = true;
                true
            } else {
                options.has_no_new_expiry = true;
                is(option, if is_set { "KEEPTTL" } else { "PERSIST" })
            };
            if !is_valid || options.has_no_new_expiry && options.expiry.is_some() {
                return Err(SYNTAX);
            }
        }
        Ok(options)
    }

    fn expiry(&self, now_ms: i64) -> Result<Expiry, Reply> {
        self.expiry.map_or(Ok(Expiry::Never), |(unit, amount)| unit.positive(amount, now_ms))
    }
}

pub(super) fn set(state: &mut State, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (value, options) = (Value::String(arguments[0].clone()), Options::parse(&arguments[1..], true)?);
    let expiry = options.expiry(state.now_ms)?;
    let old = if options.returns_old { Some(state.string()?.into()) } else { None };
    if options.must_exist.is_some_and(|must_exist| must_exist != state.entry().is_some()) {
        return Ok(old.unwrap_or(Reply::Null));
    }
    match options.has_no_new_expiry {
        true => state.update(value),
        false => state.set(value, expiry),
    }
    Ok(old.unwrap_or(OK))
}

pub(super) fn set_expiring(state: &mut State, arguments: &[Bytes], unit: Unit) -> Result<Reply, Reply> {
    state.set(Value::String(arguments[1].clone()), unit.positive(&arguments[0], state.now_ms)?);
    Ok(OK)
}

pub(super) fn set_if_absent(state: &mut State, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let is_absent = state.entry().is_none();
    if is_absent {
        state.set(Value::String(arguments[0].clone()), Expiry::Never);
    }
    Ok(is_absent.into())
}

pub(super) fn get_and_set(state: &mut State, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let old = state.string()?;
    state.set(Value::String(arguments[0].clone()), Expiry::Never);
    Ok(old.into())
}

pub(super) fn get_and_delete(state: &mut State, _: &[Bytes]) -> Result<Reply, Reply> {
    Ok(state.string()?.inspect(|_| state.replace(None)).into())
}

pub(super) fn get_and_expire(state: &mut State, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let options = Options::parse(arguments, false)?;
    let expiry = options.expiry(state.now_ms)?;
    let Some(value) = state.string()? else { return Ok(Reply::Null) };
    if options.has_no_new_expiry {
        persist(state);
    } else if options.expiry.is_some() {
        state.set_expiry(expiry);
    }
    Ok(Reply::Bulk(value))
}

pub(super) fn append(state: &mut State, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let old = state.string()?.unwrap_or_default();
    let length = old.len() + arguments[0].len();
    if length > VALUE_BYTES_MAX {
        return Err(refusal("string exceeds maximum allowed size"));
    }
    state.update(Value::String([&old[..], &arguments[0]].concat().into()));
    Ok(Reply::count(length))
}

pub(super) fn increment(state: &mut State, amount: i64) -> Result<Reply, Reply> {
    let sum = add(state.string()?.as_ref(), amount)?;
    state.update(Value::String(sum.to_string().into()));
    state.is_incremented = true;
    Ok(Reply::Integer(sum))
}

pub(super) fn decrement(state: &mut State, arguments: &[Bytes]) -> Result<Reply, Reply> {
    increment(state, integer(&arguments[0])?.checked_neg().ok_or_else(|| error("ERR decrement would overflow"))?)
}
