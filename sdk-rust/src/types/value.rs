//! Decodes the stored state of a CRDT into its plain value, for reads, watches, dumps and inspection.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dynamo::{
    crdt::{self, State, wrong_kind},
    operation::Sibling,
};

use super::Kind;
use crate::Error;

/// The content of a counter, set or map.
///
/// A plain get, a scan or a watch returns such a key as the bytes of its state, which [`Value::decode`] makes readable.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Value {
    /// The total of a counter.
    Counter(i64),
    /// The members of a set.
    Set(BTreeSet<String>),
    /// The fields of a map.
    Map(BTreeMap<String, serde_json::Value>),
}

impl Value {
    /// Decodes a stored value. Returns `None` if it is not a counter, set or map.
    pub fn decode(bytes: &Bytes) -> Option<Self> {
        let state = State::decode(bytes)?;
        Self::of(state.value(state.kind()?)).ok()
    }

    /// The value's type.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Counter(_) => Kind::Counter,
            Self::Set(_) => Kind::Set,
            Self::Map(_) => Kind::Map,
        }
    }

    /// The value as a JSON number, array or object.
    pub fn to_json(&self) -> serde_json::Value {
        match self {
            Self::Counter(total) => (*total).into(),
            Self::Set(members) => members.iter().cloned().collect(),
            Self::Map(fields) => fields.clone().into_iter().collect(),
        }
    }

    pub(super) fn of(value: crdt::Value) -> Result<Self, Error> {
        let field = |(name, json): (Bytes, Bytes)| {
            let name = text(&name)?;
            let json =
                serde_json::from_slice(&json).map_err(|error| undecodable(format!("field {name:?}: {error}")))?;
            Ok((name, json))
        };
        Ok(match value {
            crdt::Value::Counter(total) => Self::Counter(total),
            crdt::Value::Set(members) => Self::Set(members.iter().map(text).collect::<Result<_, _>>()?),
            crdt::Value::Map(fields) => Self::Map(fields.into_iter().map(field).collect::<Result<_, Error>>()?),
        })
    }
}

/// Decodes the siblings that a get returned as a CRDT of the given kind.
pub(crate) fn read(siblings: &[Sibling], kind: Kind) -> Result<crdt::Value, Error> {
    let states = siblings.iter().map(|sibling| State::decode(&sibling.value));
    crdt::read(states, kind.stored()).map_err(Error::from_failure)
}

/// The highest integer fields of a map.
pub(crate) fn top(value: crdt::Value, count: usize) -> Result<Vec<(String, i64)>, Error> {
    let crdt::Value::Map(fields) = value else { return Err(Error::from_failure(wrong_kind(None, crdt::Kind::Map))) };
    crdt::top(&fields, count).into_iter().map(|(name, number)| Ok((text(name)?, number))).collect()
}

/// Flattens a value into strings: a counter's total, a set's members, or a map's alternating names and JSON values.
pub(crate) fn flatten(value: crdt::Value) -> Vec<Bytes> {
    match value {
        crdt::Value::Counter(total) => vec![total.to_string().into()],
        crdt::Value::Set(members) => members,
        crdt::Value::Map(fields) => fields.into_iter().flat_map(<[Bytes; 2]>::from).collect(),
    }
}

fn text(bytes: &Bytes) -> Result<String, Error> {
    String::from_utf8(bytes.to_vec()).map_err(|error| undecodable(error.to_string()))
}

fn undecodable(problem: String) -> Error {
    Error::decode(format!("the stored value cannot be decoded: {problem}"))
}
