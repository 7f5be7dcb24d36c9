//! The API for CRDTs: counters, sets and maps that merge concurrent changes automatically.
//!
//! They are stored in buckets with the `siblings` conflict rule, but never have siblings themselves, and stay writable
//! while any W nodes respond. A change is one request, and an increment counts once even if the client retries it
//! through another node (`docs/guides/data-types.md` has the exact limits).
//!
//! ```no_run
//! # async fn example(shop: quorate::Bucket) -> Result<(), quorate::Error> {
//! shop.counter("visits").add(1).await?;
//! shop.set("tags").add(["green", "loose"]).await?;
//! let sold = shop.map("sold");
//! sold.increment("tea", 2).await?;
//! println!("{:?}", sold.top(10).await?);
//! # Ok(())
//! # }
//! ```

mod edit;
mod value;

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use dynamo::{crdt, layout::Level};
use serde::Serialize;

pub use crate::request::Update;
use crate::{Bucket, Error, Found, Get, IntoBytes};
pub(crate) use edit::action;
pub use edit::{Edit, Kind};
pub use value::Value;
pub(crate) use value::{flatten, read, top};

/// A 64-bit counter. An absent key counts as 0. To enforce a limit, use [`Bucket::increment_within`].
#[derive(Clone, Debug)]
pub struct Counter(Key);

/// A set of strings. An addition wins over a concurrent removal.
#[derive(Clone, Debug)]
pub struct Set(Key);

/// A map from strings to JSON values and counters. For concurrent puts of one field, the last writer wins.
#[derive(Clone, Debug)]
pub struct Map(Key);

/// A read of a counter, set or map.
#[must_use = "a request does nothing unless it is awaited"]
pub struct Read<T> {
    get: Get,
    kind: Kind,
    convert: Box<dyn Fn(crdt::Value) -> Result<T, Error> + Send + Sync>,
}

#[derive(Clone, Debug)]
struct Key {
    bucket: Bucket,
    key: Bytes,
    kind: Kind,
}

impl Bucket {
    /// Returns a handle to the counter at `key`.
    pub fn counter(&self, key: impl IntoBytes) -> Counter {
        Counter(Key { bucket: self.clone(), key: key.into_bytes(), kind: Kind::Counter })
    }

    /// Returns a handle to the set at `key`.
    pub fn set(&self, key: impl IntoBytes) -> Set {
        Set(Key { bucket: self.clone(), key: key.into_bytes(), kind: Kind::Set })
    }

    /// Returns a handle to the map at `key`.
    pub fn map(&self, key: impl IntoBytes) -> Map {
        Map(Key { bucket: self.clone(), key: key.into_bytes(), kind: Kind::Map })
    }

    /// Applies several edits to one counter, set or map, in order and atomically.
    pub fn edit(&self, key: impl IntoBytes, kind: Kind, edits: impl IntoIterator<Item = Edit>) -> Update {
        Update(self.checked_request(key, action(kind, edits, self.defaults().ttl)))
    }
}

impl Found {
    /// The decoded counter, set or map; `None` if the key holds a plain value.
    pub fn content(&self) -> Option<Value> {
        Value::decode(self.value().ok()?)
    }
}

impl Counter {
    /// Adds `by`, which may be negative.
    pub fn add(&self, by: i64) -> Update {
        self.0.edit([Edit::Increment(String::new(), by)])
    }

    /// Reads the total.
    pub fn get(&self) -> Read<i64> {
        self.0.read(|value| Ok(if let crdt::Value::Counter(total) = value { total } else { 0 }))
    }

    /// Deletes the counter. Concurrent increments survive.
    pub fn delete(&self) -> Update {
        self.0.edit([Edit::Clear])
    }
}

impl Set {
    /// Adds members.
    pub fn add<M: Into<String>>(&self, members: impl IntoIterator<Item = M>) -> Update {
        self.0.edit(members.into_iter().map(|member| Edit::Add(member.into())))
    }

    /// Removes members, if a read at the same consistency level would see them.
    pub fn remove<M: Into<String>>(&self, members: impl IntoIterator<Item = M>) -> Update {
        self.0.edit(members.into_iter().map(|member| Edit::Remove(member.into())))
    }

    /// Reads the members.
    pub fn get(&self) -> Read<BTreeSet<String>> {
        self.0.read(|value| Ok(if let Value::Set(members) = Value::of(value)? { members } else { BTreeSet::new() }))
    }

    /// Deletes the set. Concurrent additions survive.
    pub fn delete(&self) -> Update {
        self.0.edit([Edit::Clear])
    }
}

impl Map {
    /// Sets a field to a value, which is stored as JSON.
    pub fn put(&self, field: impl Into<String>, value: &(impl Serialize + ?Sized)) -> Update {
        let json = serde_json::to_string(value)
            .map_err(|error| Error::invalid(format!("value: cannot be written as JSON: {error}; nothing was sent")));
        let Key { bucket, key, kind } = &self.0;
        let put = json.and_then(|json| action(*kind, [Edit::Put(field.into(), json)], bucket.defaults().ttl));
        Update(bucket.checked_request(key.clone(), put))
    }

    /// Adds `by` to a field that is absent or an integer.
    pub fn increment(&self, field: impl Into<String>, by: i64) -> Update {
        self.0.edit([Edit::Increment(field.into(), by)])
    }

    /// Removes fields, if a read at the same consistency level would see them.
    pub fn remove<F: Into<String>>(&self, fields: impl IntoIterator<Item = F>) -> Update {
        self.0.edit(fields.into_iter().map(|field| Edit::Remove(field.into())))
    }

    /// Applies several changes, in order and atomically.
    pub fn edit(&self, edits: impl IntoIterator<Item = Edit>) -> Update {
        self.0.edit(edits)
    }

    /// Reads all fields.
    pub fn get(&self) -> Read<BTreeMap<String, serde_json::Value>> {
        self.0.read(|value| Ok(if let Value::Map(fields) = Value::of(value)? { fields } else { BTreeMap::new() }))
    }

    /// Reads the `count` highest integer fields, in descending order. Ties are broken by name.
    pub fn top(&self, count: usize) -> Read<Vec<(String, i64)>> {
        self.0.read(move |value| top(value, count))
    }

    /// Deletes the map. Concurrent changes survive.
    pub fn delete(&self) -> Update {
        self.0.edit([Edit::Clear])
    }
}

impl Key {
    fn edit(&self, edits: impl IntoIterator<Item = Edit>) -> Update {
        self.bucket.edit(self.key.clone(), self.kind, edits)
    }

    fn read<T>(&self, convert: impl Fn(crdt::Value) -> Result<T, Error> + Send + Sync + 'static) -> Read<T> {
        Read { get: self.bucket.get(self.key.clone()), kind: self.kind, convert: Box::new(convert) }
    }
}

impl<T> Read<T> {
    /// The consistency level: how many replicas must answer.
    pub fn level(self, level: Level) -> Self {
        Self { get: self.get.level(level), ..self }
    }

    /// Makes the read atomic. See [`Get::atomic`].
    pub fn atomic(self) -> Self {
        Self { get: self.get.atomic(), ..self }
    }

    /// Sets the timeout for the whole request, including retries.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { get: self.get.timeout(timeout), ..self }
    }
}

impl<T> Future for Read<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let found = std::task::ready!(Pin::new(&mut self.get).poll(context))?;
        Poll::Ready(read(found.as_ref().map_or(&[], Found::siblings), self.kind).and_then(&self.convert))
    }
}
