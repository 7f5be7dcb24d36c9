//! Atomic operations on keys in strong buckets, where a key has only one value: counter increments and compare-and-set.

use std::{
    ops::{Bound, RangeBounds},
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    ident::OpId,
    operation::{Action, Increment, Outcome, Reply, Sibling, Waiter},
};

use crate::{
    Bucket, Error, IntoBytes, Lookup, PutEntry, Stored, deadline, request, submission::Started, update::pause_after,
};

/// How often the client checks whether a new bucket has appeared in its layout.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Bucket {
    /// Atomically adds `by` to a counter and returns the new value. Requires a strong bucket.
    ///
    /// A missing key counts as 0. The counter is stored as decimal text, so `put` can set it and `get` can read it. It
    /// keeps its expiry time, unless the bucket handle has a [`ttl`](Bucket::ttl), which every increment resets.
    ///
    /// After an error with [`Error::maybe_applied`], the increment may or may not have been applied. To repeat it safely,
    /// use [`increment_once`](Bucket::increment_once).
    ///
    /// ```no_run
    /// # async fn example(strong: quorate::Bucket) -> Result<(), quorate::Error> {
    /// if strong.increment("requests/ann/12:05", 1).await? > 100 {
    ///     println!("too many requests");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn increment(&self, key: impl IntoBytes, by: i64) -> Result<i64, Error> {
        self.increment_within(key, by, .., None).await
    }

    /// Like [`increment`](Bucket::increment), but sets a TTL if this call creates the counter. Later calls keep the
    /// expiry time, so the count restarts in each window.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(strong: quorate::Bucket) -> Result<(), quorate::Error> {
    /// if strong.increment_with_ttl("requests/ann", 1, Duration::from_secs(60)).await? > 100 {
    ///     println!("too many requests");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn increment_with_ttl(&self, key: impl IntoBytes, by: i64, ttl: Duration) -> Result<i64, Error> {
        self.increment_within(key, by, .., Some(ttl)).await
    }

    /// Like [`increment`](Bucket::increment), but fails with [`Error::Conflict`] and changes nothing unless the new
    /// value is in `range`. `ttl` applies if this call creates the counter.
    ///
    /// ```no_run
    /// # async fn example(stock: quorate::Bucket) -> Result<(), quorate::Error> {
    /// let left = stock.increment_within("tea", -2, 0.., None).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn increment_within(
        &self,
        key: impl IntoBytes,
        by: i64,
        range: impl RangeBounds<i64>,
        ttl: Option<Duration>,
    ) -> Result<i64, Error> {
        let bounds = bounds(range)?;
        self.without_client_level().add(key.into_bytes(), by, bounds, ttl, None).await
    }

    /// Like [`increment_within`](Bucket::increment_within), but counts once, even if the application repeats it with the
    /// same idempotency key. A repeat returns the first result. See
    /// [`Update::idempotency_key`](crate::types::Update::idempotency_key) for the limits.
    ///
    /// ```no_run
    /// # async fn example(stock: quorate::Bucket) -> Result<(), quorate::Error> {
    /// let left = stock.increment_once("tea", -2, 0.., None, "order-17").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn increment_once(
        &self,
        key: impl IntoBytes,
        by: i64,
        range: impl RangeBounds<i64>,
        ttl: Option<Duration>,
        idempotency_key: impl AsRef<[u8]>,
    ) -> Result<i64, Error> {
        let idempotency_key = request::idempotency_key(idempotency_key.as_ref())?;
        self.clone().with_idempotency_key(Some(idempotency_key)).increment_within(key, by, range, ttl).await
    }

    /// Rejects a sum whose absolute value exceeds `magnitude_max`. The call's position among the client's calls on the
    /// key is fixed immediately.
    pub(crate) fn add(
        &self,
        key: Bytes,
        by: i64,
        bounds: Option<(i64, i64)>,
        ttl_if_new: Option<Duration>,
        magnitude_max: Option<u64>,
    ) -> Started<i64> {
        let until = deadline::after(self.defaults().timeout);
        let ttl = ttl_if_new.or(self.defaults().ttl);
        if let Err(error) = request::check_ttl(ttl) {
            return Box::pin(std::future::ready(Err(error)));
        }
        let resets_ttl = ttl_if_new.is_none() && ttl.is_some();
        let idempotency_key = self.defaults().idempotency_key;
        let increment =
            Increment { by, magnitude_max: magnitude_max.unwrap_or(0), resets_ttl, bounds, idempotency_key };
        let ttl_ms = ttl.map_or(0, request::ttl_ms);
        let action = Action::Increment { increment, op_id: OpId::NONE, seen_clock: 0, ttl_ms };
        let (bucket, mut request) = (self.clone(), self.execute(self.operation(key.clone(), action), until));
        request.submit();
        Box::pin(async move { bucket.finish_add(request.await, key, until).await })
    }

    async fn finish_add(&self, result: Result<Reply, Error>, key: Bytes, until: Instant) -> Result<i64, Error> {
        match result {
            Ok(Reply { outcome: Outcome::Found { siblings, .. }, .. }) => {
                let sum = siblings.first().and_then(|sum| str::from_utf8(&sum.value).ok()?.parse().ok());
                sum.ok_or_else(|| Error::internal("a node's reply to an increment is not a number").with_doubt(true))
            }
            Ok(_) => Err(Error::internal("a node's reply to an increment has no result").with_doubt(true)),
            Err(error @ Error::InvalidRequest(_)) if !error.maybe_applied() && !self.is_strong() => {
                let read = self.execute(self.operation(key, Action::Get { without_values: true }), until).await?;
                self.check_strong(read.receipt.epoch, until).await.and(Err(error))
            }
            // An earlier attempt that is still in flight may find a number that is within the bounds.
            Err(error) if error.maybe_applied() => Err(undecided(error)),
            Err(error) => Err(error),
        }
    }

    /// Writes an entry if its key has no value and no other waiter has waited longer. A conflict says when to try again.
    pub(crate) async fn put_in_turn(
        &self,
        entry: PutEntry,
        waiter: u64,
        waited: Duration,
        patience: Duration,
    ) -> Result<Stored, Error> {
        let milliseconds = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let waiter = Waiter { id: waiter, waited_ms: milliseconds(waited), patience_ms: milliseconds(patience) };
        let (value, waiter, ttl_ms) = (entry.value, Some(waiter), entry.ttl.map_or(0, request::ttl_ms));
        let action = Action::PutIfAbsent { value, hash: None, waiter, op_id: OpId::NONE, seen_clock: 0, ttl_ms };
        let operation = self.operation(entry.key, action);
        self.execute(operation, deadline::after(self.defaults().timeout)).await.and_then(Stored::from_reply)
    }

    /// Writes a value if the current value equals the expected one, and fails with [`Error::Conflict`] otherwise.
    /// Requires a strong bucket.
    ///
    /// To write only if the key has no value, use [`Put::if_absent`](crate::Put::if_absent). To compare versions
    /// instead of values, which also detects a value that was changed and changed back, use
    /// [`Put::context`](crate::Put::context).
    ///
    /// ```no_run
    /// # async fn example(strong: quorate::Bucket) -> Result<(), quorate::Error> {
    /// strong.compare_and_set("order 17", "paid", "shipped").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn compare_and_set(
        &self,
        key: impl IntoBytes,
        expected: impl IntoBytes,
        value: impl IntoBytes,
    ) -> Result<Stored, Error> {
        self.without_client_level().put_if_equal(PutEntry::new(key, value), expected.into_bytes()).await
    }

    /// Starts the call immediately, which fixes its position among the client's calls on the key.
    pub(crate) fn put_if_equal(&self, entry: PutEntry, expected: Bytes) -> Started<Stored> {
        let until = deadline::after(self.defaults().timeout);
        self.read_then(entry.key.clone(), false, until, move |bucket, seen| async move {
            bucket.check_strong(seen.receipt().epoch, until).await?;
            let put = bucket.put_operation(PutEntry { context: None, ..entry.clone() })?.action;
            let compare = |seen: Option<&Sibling>| match seen {
                Some(seen) if seen.value == expected => Ok(put.clone()),
                _ => {
                    let has = if seen.is_none() { "no value" } else { "another value" };
                    Err(Error::conflict(format!(
                        "the key has {has}; nothing was written. Read the key again before retrying"
                    )))
                }
            };
            bucket.replace(entry.key, Some(seen), until, compare).await
        })
    }

    /// Reads a key and replaces that version with the put that `decide` derives from it. Retries until no concurrent
    /// write intervenes.
    pub(crate) async fn replace(
        &self,
        key: Bytes,
        mut first_read: Option<Lookup>,
        until: Instant,
        mut decide: impl FnMut(Option<&Sibling>) -> Result<Action, Error>,
    ) -> Result<Stored, Error> {
        let mut conflicts = 0;
        loop {
            let read = self.operation(key.clone(), Action::Get { without_values: false });
            let seen = match first_read.take() {
                Some(seen) => seen,
                None => Lookup::from_reply(self.execute(read, until).await?)?,
            };
            let mut put = decide(seen.siblings().first())?;
            request::set_context(&mut put, seen.context().clone())?;
            let written = self.execute(self.operation(key.clone(), put), until).await.and_then(Stored::from_reply);
            match written {
                Err(ref error @ Error::Conflict(_)) if !error.maybe_applied() && Instant::now() < until => {
                    conflicts += 1;
                    let pause = pause_after(conflicts);
                    self.handle().shared.on_thread(0, move |_| tokio::time::sleep(pause)).await?;
                }
                _ => return written,
            }
        }
    }

    /// Waits for the layout that a reply has announced, which may have another conflict rule for the bucket.
    pub(crate) async fn await_epoch(&self, epoch: u64, until: Instant) -> Result<(), Error> {
        let waiting = self.clone();
        let follow = move |_| async move {
            while waiting.handle().shared.layout().epoch < epoch && Instant::now() < until {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        self.handle().shared.on_thread(0, follow).await
    }

    /// Fails unless the bucket is strong. In other buckets, a key has no single value to compare or increment.
    async fn check_strong(&self, epoch: u64, until: Instant) -> Result<(), Error> {
        if self.is_strong() {
            return Ok(());
        }
        // The bucket may be new. Every reply shows the newest epoch, and the client then fetches its layout.
        self.await_epoch(epoch, until).await?;
        if self.is_strong() {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "the bucket {} is not strong, so its keys can have concurrent values; nothing was written. Create a \
             strong bucket with `ensure_bucket` or `quorate bucket create NAME --conflict-rule strong`",
            dynamo::layout::bucket_of_str(self.name())
        )))
    }
}

/// The inclusive bounds of a range; `None` if it is unbounded.
pub(crate) fn bounds(range: impl RangeBounds<i64>) -> Result<Option<(i64, i64)>, Error> {
    let end = |bound: Bound<&i64>, inwards: i64, last: i64| match bound {
        Bound::Included(number) => Some(*number),
        Bound::Excluded(number) => number.checked_add(inwards),
        Bound::Unbounded => Some(last),
    };
    match end(range.start_bound(), 1, i64::MIN).zip(end(range.end_bound(), -1, i64::MAX)) {
        Some((i64::MIN, i64::MAX)) => Ok(None),
        Some((minimum, maximum)) if minimum <= maximum => Ok(Some((minimum, maximum))),
        _ => Err(Error::invalid("the minimum is above the maximum; nothing was sent")),
    }
}

/// Callers interpret a conflict as a bounds violation, so any other conflict is reported as a timeout.
fn undecided(error: Error) -> Error {
    let message = "the increment could not be decided in time; nothing was written. Read the key before retrying";
    if matches!(error, Error::Conflict(_)) { Error::timeout(message).with_doubt(error.maybe_applied()) } else { error }
}
