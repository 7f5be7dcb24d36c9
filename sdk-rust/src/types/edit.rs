//! Defines the edits that an application can make to a CRDT, and encodes them into an update operation.

use std::time::Duration;

use dynamo::{
    crdt::{
        self,
        update::{CHANGES_MAX, Change, Update},
    },
    operation::Action,
};

use crate::{Error, request};

/// The type of a CRDT: a value that merges concurrent changes automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// See [`Counter`](super::Counter).
    Counter,
    /// See [`Set`](super::Set).
    Set,
    /// See [`Map`](super::Map).
    Map,
}

/// One change in [`Bucket::edit`](crate::Bucket::edit).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Edit {
    /// Adds a member to a set.
    Add(String),
    /// Sets a field of a map to a JSON text.
    Put(String, String),
    /// Adds to a field of a map, or, with an empty name, to a counter.
    Increment(String, i64),
    /// Removes a member of a set or a field of a map.
    Remove(String),
    /// Removes everything.
    Clear,
}

impl Kind {
    /// `counter`, `set` or `map`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Map => "map",
        }
    }

    pub(crate) fn of(stored: crdt::Kind) -> Self {
        match stored {
            crdt::Kind::Counter => Self::Counter,
            crdt::Kind::Set => Self::Set,
            crdt::Kind::Map => Self::Map,
        }
    }

    pub(super) fn stored(self) -> crdt::Kind {
        match self {
            Self::Counter => crdt::Kind::Counter,
            Self::Set => crdt::Kind::Set,
            Self::Map => crdt::Kind::Map,
        }
    }
}

/// An update without its operation id, which the engine sets. Without a `ttl` the key keeps its expiry.
pub(crate) fn action(
    kind: Kind,
    edits: impl IntoIterator<Item = Edit>,
    ttl: Option<Duration>,
) -> Result<Action, Error> {
    request::check_ttl(ttl)?;
    let changes = edits.into_iter().take(CHANGES_MAX + 1).map(change).collect::<Result<Vec<_>, _>>()?;
    if changes.len() > CHANGES_MAX {
        return Err(Error::too_large(format!("one call can make at most {CHANGES_MAX} changes; nothing was sent")));
    }
    let update = Update { kind: kind.stored(), changes };
    update.check().map_err(Error::from_failure)?;
    Ok(Action::update(update.encode(), ttl.map_or(0, request::ttl_ms)))
}

fn change(edit: Edit) -> Result<Change, Error> {
    Ok(match edit {
        Edit::Add(member) => Change::Add(member.into()),
        Edit::Put(field, json) => {
            // Validate it as readers will parse it. One field that they reject, such as a lone surrogate, would make
            // the whole map unreadable.
            serde_json::from_str::<serde_json::Value>(&json).map_err(|error| {
                Error::invalid(format!("field {field:?}: the value is not JSON: {error}; nothing was sent"))
            })?;
            Change::Put(field.into(), json.trim().to_owned().into())
        }
        Edit::Increment(field, by) => Change::Increment(field.into(), by),
        Edit::Remove(name) => Change::Remove(name.into()),
        Edit::Clear => Change::Clear,
    })
}
