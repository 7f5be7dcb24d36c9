//! Reads, writes, lists and deletes the objects (files) of all backups in one folder or S3 prefix, and retries while
//! the storage is unavailable.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    error::Error,
    io,
    time::{Duration, Instant},
};

use admin::AdminError;
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload, client::HttpError, path::Path};

use crate::{
    FULL, Key, Result, compute, damaged, folder,
    location::{Location, explain},
    random,
    s3_error::S3Error,
};

pub(crate) const MANIFESTS: &str = "manifests";
pub(crate) const SEGMENTS: &str = "segments";
pub(crate) const LOCKS: &str = "locks";

/// The error code of a delete that the storage's retention forbids.
pub(crate) const RETAINED: &str = "retained";

/// The pause between rounds of the storage library's retries, which have their own backoff.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub struct Repository {
    pub(crate) location: Location,
    pub(crate) key: Option<Key>,
    /// The name of this process's lease on the location's lock.
    pub(crate) holder: String,
    /// How long a request is retried while the storage is throttling or unavailable.
    pub wait: Duration,
    /// The segment files whose checksums were valid when this process last read them.
    pub(crate) verified: RefCell<BTreeSet<String>>,
    has_responded: Cell<bool>,
    needs_checksums: Cell<bool>,
}

impl Repository {
    /// Opens a location. If `creates` is true, a missing folder is created.
    pub fn open(location: &str, key: Option<Key>, creates: bool) -> Result<Self> {
        Self::new(Location::open(location, creates)?, key)
    }

    pub(crate) fn new(location: Location, key: Option<Key>) -> Result<Self> {
        let (holder, has_responded, needs_checksums) = (random_name(LOCKS)?, Cell::new(false), Cell::new(false));
        Ok(Self {
            location,
            key,
            holder,
            wait: Duration::ZERO,
            verified: RefCell::default(),
            has_responded,
            needs_checksums,
        })
    }

    /// Stores an object atomically and durably.
    pub(crate) async fn put(&self, name: &str, bytes: impl Into<PutPayload>) -> Result<()> {
        let (path, payload): (Path, PutPayload) = (name.into(), bytes.into());
        if let Some(root) = self.location.folder.clone() {
            let (name, content) = (name.to_owned(), Vec::from_iter(payload));
            let written = compute(move || Ok(folder::put(&root, &name, &content))).await?;
            return written.map_err(|error| self.failed("write to", &error));
        }
        let put = async |store: &dyn ObjectStore| self.retry(async || store.put(&path, payload.clone()).await).await;
        let stored = match &self.location.checksummed {
            Some(checksummed) if self.needs_checksums.get() => put(checksummed).await,
            checksummed => match (put(&self.location.store).await, checksummed) {
                (Err(error), Some(checksummed)) if S3Error::of(&error).is_some_and(|it| it.may_need_checksum()) => {
                    put(checksummed).await.inspect(|_| self.needs_checksums.set(true))
                }
                (stored, _) => stored,
            },
        };
        stored.map(drop).map_err(|error| self.failed("write to", &error))
    }

    /// An object, or its first `bytes`.
    pub(crate) async fn get(&self, name: &str, bytes: Option<u64>) -> Result<Bytes> {
        let (store, path) = (&self.location.store, Path::from(name));
        let read = self.retry(async || match bytes {
            Some(bytes) => store.get_range(&path, 0..bytes).await,
            None => store.get(&path).await?.bytes().await,
        });
        read.await.map_err(|error| match error {
            object_store::Error::NotFound { .. } => damaged(name, "is missing"),
            // A bad sector shows as an I/O error. Manifests are excluded: pruning deletes a damaged one's segments.
            error if self.location.folder.is_some() && name.starts_with(SEGMENTS) => {
                damaged(name, &format!("can't be read: {}", explain(&error)))
            }
            error => self.failed("read from", &error),
        })
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        match self.retry(async || self.location.store.delete(&name.into()).await).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) if S3Error::of(&error).is_some_and(|it| it.is_retained()) => {
                Err(AdminError { code: RETAINED, ..self.failed("delete from", &error) })
            }
            Err(error) => Err(self.failed("delete from", &error)),
        }
    }

    /// The objects in a folder, by their full names.
    pub(crate) async fn list(&self, folder: &str) -> Result<BTreeMap<String, ObjectMeta>> {
        let objects =
            || self.location.store.list(Some(&folder.into())).map_ok(|meta| (meta.location.to_string(), meta));
        self.retry(async || objects().try_collect().await).await.map_err(|error| self.failed("list", &error))
    }

    /// The size of each stored segment.
    pub(crate) async fn sizes(&self) -> Result<BTreeMap<String, u64>> {
        Ok(self.list(SEGMENTS).await?.into_iter().map(|(name, meta)| (name, meta.size)).collect())
    }

    async fn retry<T>(&self, request: impl AsyncFn() -> object_store::Result<T>) -> object_store::Result<T> {
        let mut failing_since = None;
        loop {
            match request().await {
                Err(error)
                    if self.is_transient(&error)
                        && failing_since.get_or_insert_with(Instant::now).elapsed() < self.wait => {}
                result => return result.inspect(|_| self.has_responded.set(true)),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    fn is_transient(&self, error: &(dyn Error + 'static)) -> bool {
        let mut causes = std::iter::successors(Some(error), |&cause| cause.source());
        match causes.find_map(|cause| cause.downcast_ref::<HttpError>()) {
            // An endpoint that has never responded is probably the wrong one.
            Some(_) => self.has_responded.get(),
            None => S3Error::of(error).is_some_and(|it| it.is_transient()),
        }
    }

    pub(crate) fn failed(&self, verb: &str, error: &(dyn Error + 'static)) -> AdminError {
        let failed = AdminError::failed(format!("can't {verb} {}: {}", self.location.name, explain(error)));
        if !is_full(error) {
            return failed;
        }
        AdminError { code: FULL, ..failed.next("add space, or run `quorate backup prune`") }
    }
}

fn is_full(error: &(dyn Error + 'static)) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(kind, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
        || S3Error::of(error).is_some_and(|it| it.is_full())
}

/// Names are never reused, so a delayed write or delete can't hit an object of a later backup.
pub(crate) fn random_name(folder: &str) -> Result<String> {
    Ok(format!("{folder}/{:032x}", u128::from_be_bytes(random()?)))
}

/// Whether [`random_name`] could have returned it. Other files are not ours to delete.
pub(crate) fn is_random_name(name: &str) -> bool {
    name.split_once('/').is_some_and(|(_, id)| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
