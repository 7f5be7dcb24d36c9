//! The API for groups: sets of items that are stored together and listed in sort key order, like a Cassandra partition.
//! A `Group` is a bucket handle whose keys are the sort keys of one group.

use std::{
    fmt,
    ops::Deref,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use dynamo::{
    group::{
        PAGE_ITEMS_MAX, Query,
        skip::{SKIP_MAX, Skipped},
    },
    layout::Level,
};

use crate::{Bucket, Error, IntoBytes, List, Session, deadline, list::Part};

/// When counting or trimming, the number of items to list the first time that the owners disagree about which items
/// exist. Usually they disagree only about the newest.
const DISPUTED_ITEMS: usize = 8;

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

    /// Counts the items, in time proportional to their number. The timeout applies to each request.
    pub async fn count(&self) -> Result<u64, Error> {
        Ok(self.skip_last(u64::MAX).await?.0)
    }

    /// Deletes all items but those with the `keep_last` highest sort keys, and returns how many it deleted.
    ///
    /// It lists and deletes a page at a time, each with its own timeout. It is not atomic, and can be repeated after an
    /// error. An item that is written meanwhile may or may not be deleted.
    pub async fn trim(&self, keep_last: u64) -> Result<u64, Error> {
        let Some(rest) = self.skip_last(keep_last).await?.1 else { return Ok(0) };
        let (mut deleted, mut next) = (0, Some(String::new()));
        while let Some(after) = next {
            let page = self.list().reverse().end(rest.clone()).limit(PAGE_ITEMS_MAX).after(&after).await;
            let page = page.map_err(|error| error.with_doubt(deleted > 0))?;
            let keys: Vec<Bytes> = page.items.into_iter().map(|item| item.key).collect();
            let results = self.delete_many(keys).await.map_err(|batch| batch.error.with_doubt(deleted > 0))?;
            deleted += results.len() as u64;
            next = page.next;
        }
        Ok(deleted)
    }

    /// Deletes all items, as [`trim`](Self::trim) does.
    pub async fn clear(&self) -> Result<u64, Error> {
        self.trim(0).await
    }

    /// Counts up to `wanted` of the last items. Also returns the [`List::end`] of the others, unless there are none.
    ///
    /// Items are listed only where the owners disagree, because a stale owner would count deleted ones.
    async fn skip_last(&self, wanted: u64) -> Result<(u64, Option<Bytes>), Error> {
        let list = self.list().reverse();
        let (mut query, mut count, mut skip, mut limit) = (list.query()?, 0, SKIP_MAX, DISPUTED_ITEMS);
        let deadline = || deadline::after(self.defaults().timeout);
        while count < wanted {
            let left = usize::try_from(wanted - count).unwrap_or(usize::MAX);
            let mut skipping = Query { skip: skip.min(left), limit: 1, ..query.clone() };
            let (found, last) = match list.part(&mut skipping, deadline()).await?.skipped {
                Some(Skipped { count, last, .. }) => {
                    skip = (2 * skip).min(SKIP_MAX);
                    (count.into(), Some(last).filter(|last| !last.is_empty()))
                }
                None => {
                    query.limit = limit.min(left);
                    let Part { items, last, .. } = list.part(&mut query, deadline()).await?;
                    (skip, limit) = ((skip / 2).max(PAGE_ITEMS_MAX), (4 * limit).min(PAGE_ITEMS_MAX));
                    (items.len() as u64, last)
                }
            };
            count += found;
            let Some(last) = last else { return Ok((count, None)) };
            query.resume_after(&last);
        }
        Ok((count, Some(query.end)))
    }

    /// Makes everything that is written through this handle expire at one time, so that the group expires as a whole.
    /// This replaces the handle's [`ttl`](Self::ttl); the TTL of a single call still overrides it.
    #[must_use]
    pub fn expires_at(self, time: SystemTime) -> Self {
        Self(self.0.expiring_at(time))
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
