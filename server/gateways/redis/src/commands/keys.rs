//! Implements the Redis commands whose effect on one key depends on another.

use bytes::Bytes;

use crate::{
    reply::{OK, Reply, error},
    state::{Expiry, States, Value},
};

pub(super) fn rename(states: &mut States, keys: &[Bytes]) -> Result<Reply, Reply> {
    let source = states.of(&keys[0]);
    let entry = source.entry().cloned().ok_or_else(no_such_key)?;
    if keys[0] != keys[1] {
        source.is_expiry_observed = true;
        source.replace(None);
        states.of(&keys[1]).replace(Some(entry));
    }
    Ok(OK)
}

pub(super) fn rename_if_absent(states: &mut States, keys: &[Bytes]) -> Result<Reply, Reply> {
    states.of(&keys[0]).entry().ok_or_else(no_such_key)?;
    if states.of(&keys[1]).entry().is_some() { Ok(false.into()) } else { rename(states, keys).map(|_| true.into()) }
}

pub(super) fn set_all_if_absent(states: &mut States, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (pairs, _) = arguments.as_chunks::<2>();
    let are_absent = pairs.iter().all(|[key, _]| states.of(key).entry().is_none());
    if are_absent {
        for [key, value] in pairs {
            states.of(key).set(Value::String(value.clone()), Expiry::Never);
        }
    }
    Ok(are_absent.into())
}

fn no_such_key() -> Reply {
    error("ERR no such key")
}
