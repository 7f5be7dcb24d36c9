//! The Rust API of read-modify-write: [`Bucket::update`] and [`Bucket::update_with`], which run the steps of an
//! [`Update`] around a closure. The language bindings have their own loops.

use std::sync::Arc;

use bytes::Bytes;

use super::{Step, Update};
use crate::{Bucket, Error, IntoBytes, Lookup, Stored};

/// What the function of [`Bucket::update_with`] does with a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Merged<V = Bytes> {
    /// Replaces the values that the function received with this one.
    Value(V),
    /// Deletes them.
    Delete,
    /// Writes nothing, so the key also keeps its expiry time and its siblings.
    Unchanged,
}

/// The result of [`Bucket::update_with`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Updated<V = Bytes> {
    /// The values that the update has left: the one it wrote, none after a delete, or those it left unchanged.
    pub values: Vec<V>,
    /// The result of its write. If it wrote nothing, this describes what it read.
    pub stored: Stored,
}

/// Ends the update when the future that executes it is dropped.
struct EndedOnDrop(Arc<Update>);

impl<V> Merged<V> {
    pub(crate) fn try_map<U>(self, convert: impl FnOnce(V) -> Result<U, Error>) -> Result<Merged<U>, Error> {
        match self {
            Self::Value(value) => convert(value).map(Merged::Value),
            Self::Delete => Ok(Merged::Delete),
            Self::Unchanged => Ok(Merged::Unchanged),
        }
    }
}

impl<V> Updated<V> {
    /// Returns the resulting value, or `None` if the key has none. Fails with [`Error::Siblings`] if the update left
    /// several values unchanged.
    pub fn value(&self) -> Result<Option<&V>, Error> {
        match &self.values[..] {
            [] | [_] => Ok(self.values.first()),
            several => Err(Error::siblings(several.len())),
        }
    }
}

impl Bucket {
    /// Performs a read-modify-write: reads the key, passes its values to `merge`, and replaces them with the result.
    ///
    /// `merge` receives no values if the key is absent, and several after concurrent writes. If another client writes
    /// in between, nothing is stored, and the update reads and merges again until the bucket's timeout. `merge` may
    /// therefore run more than once, but only its last result is stored.
    ///
    /// Outside strong buckets, that is exact while one node coordinates the key. During a failover or a partition,
    /// concurrent results become siblings, of which an `lww` bucket shows the latest.
    ///
    /// The new value inherits the expiry time of the values it replaces, unless the bucket handle has a
    /// [`ttl`](Bucket::ttl). A client serializes its own updates to the same key.
    pub async fn update<V: IntoBytes>(
        &self,
        key: impl IntoBytes,
        mut merge: impl FnMut(&[Bytes]) -> V,
    ) -> Result<Stored, Error> {
        Ok(self.update_with(key, |values| Merged::Value(merge(values).into_bytes())).await?.stored)
    }

    /// Like [`update`](Bucket::update), but `merge` can also delete the key or leave it unchanged, and the result has
    /// the key's value.
    pub async fn update_with(
        &self,
        key: impl IntoBytes,
        mut merge: impl FnMut(&[Bytes]) -> Merged,
    ) -> Result<Updated, Error> {
        self.try_update(key.into_bytes(), |values| Ok(merge(values))).await
    }

    /// Like `update_with`, with a merge function that can fail. An error from it ends the update.
    pub(crate) async fn try_update(
        &self,
        key: Bytes,
        mut merge: impl FnMut(&[Bytes]) -> Result<Merged, Error>,
    ) -> Result<Updated, Error> {
        let update = EndedOnDrop(Arc::new(Update::new(self.clone(), key, self.defaults())));
        let update = &update.0;
        loop {
            let values = if update.has_turn() {
                let read = self.execute(update.read(), update.deadline()).await;
                update.values(read.and_then(Lookup::from_reply))?
            } else {
                let update = Arc::clone(update);
                self.handle().shared.on_thread(0, |_| async move { update.read_in_turn().await }).await??
            };
            let ended = match update.merged(merge(&values)?)? {
                Step::Done(ended) => ended,
                Step::Wait(result) => {
                    let update = Arc::clone(update);
                    self.handle().shared.on_thread(0, |_| async move { update.written_by_next(result).await }).await??
                }
                Step::Write(operation) => {
                    let written = self.execute(operation, update.deadline()).await;
                    update.finish_round(written.and_then(Stored::from_reply))?
                }
            };
            if let Some(updated) = ended {
                return Ok(updated);
            }
        }
    }
}

impl Drop for EndedOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}
