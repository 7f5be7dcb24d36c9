//! Ordered groups: a bucket's handle whose keys are the sort keys of one group.

use std::{fmt, ops::Deref, time::Duration};

use bytes::Bytes;
use dynamo::{group::PAGE_ITEMS_MAX, layout::Level};

use crate::{Bucket, Client, Error, IntoBytes, List, Session};

/// The items of a bucket that share a partition, and can be listed in byte order of their sort keys.
///
/// A group dereferences to a [`Bucket`] whose keys are its sort keys, so it has every method for keys, and
/// [`watch`](Bucket::watch). Its items are separate from the bucket's plain keys. They have the bucket's properties,
/// permissions and limits.
///
/// ```no_run
/// # async fn example(db: quorate::Client) -> Result<(), quorate::Error> {
/// let views = db.bucket("views").group("ann");
/// views.put("2025-03-05T10:00", "tea").await?;
/// let latest = views.list().reverse().limit(100).values().await?;
/// for item in &latest.items {
///     println!("{:?}: {:?}", item.key, item.found);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Group(Bucket);

impl Bucket {
    /// Returns a handle to a group of this bucket, with this handle's defaults. A group does not have to be created.
    ///
    /// The name must not be empty or contain a zero byte, and may have 1,023 bytes together with a sort key. Each call
    /// on the group checks this. Groups do not nest: on a group, this returns another group of the same bucket.
    pub fn group(&self, name: impl IntoBytes) -> Group {
        Group(self.in_group(name.into_bytes()))
    }
}

impl Client {
    /// Returns a handle to a group of the default bucket. See [`Bucket::group`].
    pub fn group(&self, name: impl IntoBytes) -> Group {
        self.own_bucket().group(name)
    }
}

impl Group {
    /// Returns the group's name.
    pub fn name(&self) -> &[u8] {
        self.0.group_name().map_or(&[], |name| name)
    }

    /// Returns the name of the group's bucket.
    pub fn bucket_name(&self) -> &str {
        self.0.name()
    }

    /// Lists a page of items in the order of their sort keys: the first 100, unless the request says otherwise.
    pub fn list(&self) -> List {
        List::new(&self.0)
    }

    /// Counts the items by listing their keys. The timeout applies to each page.
    pub async fn count(&self) -> Result<u64, Error> {
        Ok(self.delete_beyond(u64::MAX).await?.0)
    }

    /// Deletes all items but those with the `keep_last` highest sort keys, and returns how many it deleted.
    ///
    /// It lists and deletes a page at a time, each with its own timeout. It is not atomic, and can be repeated after an
    /// error. An item that is written meanwhile may or may not be deleted.
    pub async fn trim(&self, keep_last: u64) -> Result<u64, Error> {
        Ok(self.delete_beyond(keep_last).await?.1)
    }

    /// Deletes all items, as [`trim`](Self::trim) does.
    pub async fn clear(&self) -> Result<u64, Error> {
        self.trim(0).await
    }

    /// Returns how many items were kept, and how many deleted.
    async fn delete_beyond(&self, keep_last: u64) -> Result<(u64, u64), Error> {
        let (mut kept, mut deleted, mut next) = (0, 0, Some(String::new()));
        while let Some(after) = next {
            let page = self.list().reverse().limit(PAGE_ITEMS_MAX).after(&after).await;
            let mut page = page.map_err(|error| error.with_doubt(deleted > 0))?;
            let rest = page.items.split_off((keep_last - kept).min(page.items.len() as u64) as usize);
            let keys: Vec<Bytes> = rest.into_iter().map(|item| item.key).collect();
            let results = self.delete_many(keys).await;
            deleted += results.iter().flatten().count() as u64;
            if let Some(error) = results.into_iter().filter_map(Result::err).max_by_key(Error::maybe_applied) {
                let is_partial = deleted > 0 || error.maybe_applied();
                return Err(error.with_doubt(is_partial));
            }
            (kept, next) = (kept + page.items.len() as u64, page.next);
        }
        Ok((kept, deleted))
    }

    /// See [`Bucket::level`].
    #[must_use]
    pub fn level(self, level: Level) -> Self {
        Self(self.0.level(level))
    }

    /// See [`Bucket::atomic`].
    #[must_use]
    pub fn atomic(self) -> Self {
        Self(self.0.atomic())
    }

    /// Sets the consistency level to `each_quorum`. See [`Put::each_quorum`](crate::Put::each_quorum).
    #[must_use]
    pub fn each_quorum(self) -> Self {
        Self(self.0.each_quorum())
    }

    /// See [`Bucket::replicas`].
    #[must_use]
    pub fn replicas(self, r: u8, w: u8) -> Self {
        Self(self.0.replicas(r, w))
    }

    /// See [`Bucket::timeout`].
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self(self.0.timeout(timeout))
    }

    /// See [`Bucket::ttl`].
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// See [`Bucket::session`]. Session guarantees do not apply to [`list`](Self::list).
    #[must_use]
    pub fn session(self, session: &Session) -> Self {
        Self(self.0.session(session))
    }

    /// See [`Bucket::max_staleness`]. [`list`](Self::list) bypasses the cache.
    #[must_use]
    pub fn max_staleness(self, max: Duration) -> Self {
        Self(self.0.max_staleness(max))
    }

    /// See [`Bucket::traceparent`].
    #[must_use]
    pub fn traceparent(self, traceparent: &str) -> Self {
        Self(self.0.traceparent(traceparent))
    }
}

impl Deref for Group {
    type Target = Bucket;

    fn deref(&self) -> &Bucket {
        &self.0
    }
}

impl From<Group> for Bucket {
    fn from(group: Group) -> Self {
        group.0
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Bytes::copy_from_slice(self.name());
        formatter
            .debug_struct("Group")
            .field("bucket", &self.bucket_name())
            .field("name", &name)
            .finish_non_exhaustive()
    }
}
