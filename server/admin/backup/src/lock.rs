//! A lock that admits one `create` or `prune` at a time to a backup location. Without it, pruning would delete segments
//! whose manifest is not written yet.
//!
//! A folder uses a file lock, which is released when its process exits. In S3, each contender writes a lease and then
//! lists the other leases, so at least one of any two sees the other. That needs consistent listings, but no
//! conditional writes.

use std::{
    cell::Cell,
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    path::Path,
    time::{Duration, Instant, SystemTime},
};

use admin::{AdminError, ErrorKind};
use object_store::ObjectMeta;
use tokio::time::{sleep, timeout};

use crate::{
    Observer, Repository, Result,
    repository::{LOCKS, SEGMENTS, is_random_name},
};

/// Lease duration: how long a killed process keeps blocking other processes.
pub(crate) const LEASE: Duration = Duration::from_secs(60);

/// Number of renewals per lease duration. A contender waits for a renewal to distinguish a live holder from a dead one.
const RENEWALS: u32 = 20;

/// The error code of an expired lease.
const EXPIRED: &str = "lock_expired";

/// Maximum number of times that an operation reacquires the lock. Each time means that the storage has stalled for most
/// of a minute.
const RELOCKS_MAX: usize = 20;

/// Repeats an operation whose lease has expired. It must start over, because another process may have pruned meanwhile.
pub(crate) async fn relocking<T>(observer: &dyn Observer, operation: impl AsyncFn() -> Result<T>) -> Result<T> {
    for _ in 0..RELOCKS_MAX {
        match operation().await {
            Err(error) if error.code == EXPIRED => observer.note(&format!("{}; resuming", error.message)),
            result => return result,
        }
    }
    operation().await
}

pub(crate) struct Lock {
    lease: Duration,
    /// When the last successful renewal began; `None` for a file lock. Both clocks are kept, because the monotonic
    /// clock stops during a suspend, and the wall clock can be set back.
    renewed: Cell<Option<(Instant, SystemTime)>>,
}

impl Lock {
    /// Fails if the lease is so close to expiry that another process may soon take over.
    pub(crate) fn check(&self) -> Result<()> {
        let age = |(instant, time): (Instant, SystemTime)| instant.elapsed().max(time.elapsed().unwrap_or_default());
        if self.renewed.get().is_some_and(|renewed| age(renewed) > self.lease * 3 / 4) {
            let message = "the lock on the backup location has expired, because this process or the storage stalled";
            let error = AdminError::new(ErrorKind::Unavailable, message).next("run the command again");
            return Err(AdminError { code: EXPIRED, ..error });
        }
        Ok(())
    }
}

impl Repository {
    pub(crate) async fn locked<T>(
        &self,
        lease: Duration,
        observer: &dyn Observer,
        work: impl AsyncFnOnce(&Lock) -> Result<T>,
    ) -> Result<T> {
        let lock = Lock { lease, renewed: Cell::new(None) };
        if let Some(folder) = &self.location.folder {
            let _file = self.lock_folder(folder)?;
            return work(&lock).await;
        }
        self.renew(&lock).await?;
        let renewals = async {
            while lock.check().is_ok() {
                sleep(lease / RENEWALS).await;
                // One request that hangs must not cost the lease.
                drop(timeout(lease / 2, self.renew(&lock)).await);
            }
            // The work fails at its own next check, where it can clean up.
            std::future::pending().await
        };
        let work = async {
            self.wait_for_other_leases(&lock, observer).await?;
            work(&lock).await
        };
        let result = tokio::select! { biased; result = work => result, result = renewals => result };
        self.unlock().await;
        result
    }

    /// Gives up the lease of a cancelled operation. If that fails, the lease expires.
    pub async fn unlock(&self) {
        if let Ok(Err(_)) = timeout(LEASE / RENEWALS, self.delete(&self.holder)).await {
            // Where objects can't be deleted, an empty lease is a released one.
            drop(timeout(LEASE / RENEWALS, self.put(&self.holder, "")).await);
        }
    }

    async fn renew(&self, lock: &Lock) -> Result<()> {
        let began = (Instant::now(), SystemTime::now());
        self.put(&self.holder, "lease").await?;
        lock.check()?;
        lock.renewed.set(Some(began));
        Ok(())
    }

    /// Returns when all other leases are gone or have expired by the storage's clock, and fails if one is renewed.
    async fn wait_for_other_leases(&self, lock: &Lock, observer: &dyn Observer) -> Result<()> {
        let (lease, mut first_seen) = (lock.lease, BTreeMap::new());
        loop {
            lock.check()?;
            let mut leases = self.list(LOCKS).await?;
            let unlisted = || AdminError::failed("the storage does not list an object that was just written");
            let now = leases.remove(&self.holder).ok_or_else(unlisted)?.last_modified;
            leases.retain(|name, rival| is_random_name(name) && rival.size > 0);
            let is_expired = |rival: &ObjectMeta| (now - rival.last_modified).to_std().is_ok_and(|age| age > lease);
            for (name, _) in leases.iter().filter(|(_, rival)| is_expired(rival)) {
                // Its holder has stopped, whether or not the storage permits this.
                drop(self.delete(name).await);
            }
            leases.retain(|_, rival| !is_expired(rival));
            if leases.is_empty() {
                return Ok(());
            }
            for (name, rival) in leases {
                match first_seen.insert(name, rival.last_modified) {
                    None => observer.note(&format!("waiting up to {lease:?} for the lock of another process")),
                    Some(before) if before != rival.last_modified => return Err(self.busy()),
                    Some(_) => {}
                }
            }
            sleep(lease / RENEWALS).await;
        }
    }

    fn lock_folder(&self, folder: &Path) -> Result<File> {
        let file = crate::folder::open_lock(folder).map_err(|error| self.failed("write to", &error))?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => self.busy(),
            TryLockError::Error(error) => self.failed("lock", &error),
        })?;
        // A killed process leaves partial files named `NAME#1`, which listings hide.
        for entry in fs::read_dir(folder.join(SEGMENTS)).into_iter().flatten().flatten() {
            let name = format!("{SEGMENTS}/{}", entry.file_name().display());
            if name.split_once('#').is_some_and(|(name, _)| is_random_name(name)) {
                drop(fs::remove_file(entry.path()));
            }
        }
        Ok(file)
    }

    fn busy(&self) -> AdminError {
        let message = format!("another backup or prune is running in {}; nothing was changed", self.location.name);
        AdminError::new(ErrorKind::Unavailable, message).next("try again when it has finished")
    }
}
