//! Implements the Redis hash commands. A hash is stored as one value, so each change rewrites all of it.

use bytes::Bytes;

use super::{add, integer, wrong_arity};
use crate::{reply::Reply, state::State};

pub(super) fn set(state: &mut State, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (pairs, []) = arguments.as_chunks::<2>() else { return Err(wrong_arity(b"hset")) };
    state.edit_hash(|hash| {
        Reply::count(pairs.iter().filter(|[field, value]| hash.insert(field.clone(), value.clone()).is_none()).count())
    })
}

pub(super) fn set_if_absent(state: &mut State, arguments: &[Bytes]) -> Result<Reply, Reply> {
    if state.hash()?.contains_key(&arguments[0]) { Ok(false.into()) } else { set(state, arguments) }
}

pub(super) fn get_many(state: &mut State, fields: &[Bytes]) -> Result<Reply, Reply> {
    let hash = state.hash()?;
    Ok(Reply::Array(fields.iter().map(|field| hash.get(field).cloned().into()).collect()))
}

pub(super) fn get_all(state: &mut State, _: &[Bytes]) -> Result<Reply, Reply> {
    let hash = state.hash()?;
    Ok(Reply::Map(hash.iter().map(|(field, value)| (Reply::Bulk(field.clone()), Reply::Bulk(value.clone()))).collect()))
}

pub(super) fn delete(state: &mut State, fields: &[Bytes]) -> Result<Reply, Reply> {
    if !state.hash().map(|hash| fields.iter().any(|field| hash.contains_key(field)))? {
        return Ok(Reply::Integer(0));
    }
    state.edit_hash(|hash| Reply::count(fields.iter().filter(|field| hash.remove(*field).is_some()).count()))
}

pub(super) fn increment(state: &mut State, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (field, amount) = (&arguments[0], integer(&arguments[1])?);
    let sum = add(state.hash()?.get(field), amount)?;
    state.edit_hash(|hash| hash.insert(field.clone(), sum.to_string().into()))?;
    Ok(Reply::Integer(sum))
}
