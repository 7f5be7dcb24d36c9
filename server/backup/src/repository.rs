//! The objects of all backups in one location.

use std::collections::BTreeMap;

use admin::AdminError;
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::{ObjectMeta, ObjectStoreExt, PutPayload};

use crate::{
    Key, Result, damaged,
    location::{Location, explain},
    random,
};

pub(crate) const MANIFESTS: &str = "manifests";
pub(crate) const SEGMENTS: &str = "segments";
pub(crate) const LOCKS: &str = "locks";

pub struct Repository {
    pub(crate) location: Location,
    pub(crate) key: Option<Key>,
    /// The name of this process's lease.
    pub(crate) holder: String,
}

impl Repository {
    /// `creates` says whether a missing folder is created.
    pub fn open(location: &str, key: Option<Key>, creates: bool) -> Result<Self> {
        Ok(Self { location: Location::open(location, creates)?, key, holder: random_name(LOCKS)? })
    }

    /// Stores an object atomically and durably.
    pub(crate) async fn put(&self, name: &str, bytes: impl Into<PutPayload>) -> Result<()> {
        self.location
            .store
            .put(&name.into(), bytes.into())
            .await
            .map(drop)
            .map_err(|error| self.failed("write to", &error))
    }

    /// An object, or its first `bytes`.
    pub(crate) async fn get(&self, name: &str, bytes: Option<u64>) -> Result<Bytes> {
        let (store, path) = (&self.location.store, name.into());
        let read = match bytes {
            Some(bytes) => store.get_range(&path, 0..bytes).await,
            None => async { store.get(&path).await?.bytes().await }.await,
        };
        read.map_err(|error| match error {
            object_store::Error::NotFound { .. } => damaged(name, "is missing"),
            error => self.failed("read from", &error),
        })
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        match self.location.store.delete(&name.into()).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed("delete from", &error)),
        }
    }

    /// The objects in a folder, by their full names.
    pub(crate) async fn list(&self, folder: &str) -> Result<BTreeMap<String, ObjectMeta>> {
        let objects = self.location.store.list(Some(&folder.into())).map_ok(|meta| (meta.location.to_string(), meta));
        objects.try_collect().await.map_err(|error| self.failed("list", &error))
    }

    /// The size of each stored segment.
    pub(crate) async fn sizes(&self) -> Result<BTreeMap<String, u64>> {
        let sizes = self.location.store.list(Some(&SEGMENTS.into())).map_ok(|meta| (meta.location.into(), meta.size));
        sizes.try_collect().await.map_err(|error| self.failed("list", &error))
    }

    pub(crate) fn failed(&self, verb: &str, error: &(dyn std::error::Error + 'static)) -> AdminError {
        AdminError::failed(format!("can't {verb} {}: {}", self.location.name, explain(error)))
    }
}

/// Names are never reused, so a delayed write or delete can't hit an object of a later backup.
pub(crate) fn random_name(folder: &str) -> Result<String> {
    Ok(format!("{folder}/{:032x}", u128::from_be_bytes(random()?)))
}

/// Whether [`random_name`] could have returned it. Other files are not ours to delete.
pub(crate) fn is_random_name(name: &str) -> bool {
    name.split_once('/').is_some_and(|(_, id)| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
