//! Scans all keys of a bucket, or of one segment (hash range) of it, in hash order.
//!
//! A scan requests key lists from each partition's owners and merges them. At level `one` it queries a single owner. At
//! stronger levels it queries as many as a read waits for, and then reads each key at that level, so that keys which
//! one owner lacks are found and deleted ones are left out. When an owner fails, or has records that fail their
//! checksums, another continues where it stopped ([`listing`]). Several partitions are listed at a time ([`window`]).
//!
//! An export also asks the owners for digests, and one of them for values. It reads only the keys on which they disagree.
//!
//! The nodes apply a prefix filter, so only matching keys are sent, but they still read through the whole bucket.
//!
//! During a rebalance, a partition's new owner may report that it is still receiving the data, and a former owner that
//! it no longer has it. The scan then queries other owners. If too few can respond, it waits for a newer layout or for
//! the data to arrive, for at most the operation timeout. It resumes after the last key that it returned, even if
//! partitions have been renumbered.
//!
//! At level `available`, [`fallbacks`] may take the place of all but one of a partition's owners. They list nothing, so
//! keys that exist only as hints are missed until hinted handoff delivers them.

pub(crate) mod fallbacks;
mod listing;
pub(crate) mod reading;
mod window;

use std::{
    ops::Range,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    group::Detail,
    ident::{KEY_BYTES_MAX, KeyName, NameError, NodeId, StoreKey, is_bucket_name},
    layout::Level,
    operation::Consistency,
    range_read::Required,
    segment::Segment,
};
use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream};
use schema::convert::{Scan as Question, ScanPage};

use crate::{
    Bucket, Error, Found, IntoBytes, client_level, deadline,
    driver::jobs::{ScanPageError, ScanPageErrorReason},
};
use listing::PartitionListing;
use reading::{ListedKey, ListingReader};
use window::Window;

/// How long a scan waits before it checks the layout again.
const RING_PAUSE: Duration = Duration::from_millis(100);

/// A page that the scan can do without gets only one of this many parts of the timeout, because its owner may be frozen.
const OPTIONAL_PAGE_PARTS: u32 = 4;

/// A stream of keys that ends after the first error.
///
/// If corrupt records leave too few owners to read from, the scan fails with [`Error::Corrupt`] instead of silently
/// skipping keys.
#[must_use = "a scan does nothing unless it is polled"]
pub struct Scan {
    bucket: Bucket,
    all_buckets: bool,
    values: bool,
    is_export: bool,
    deleted: bool,
    with_groups: bool,
    prefix: Bytes,
    after: String,
    limit: usize,
    segment: Segment,
    consistency: Consistency,
    /// Resolves when a lazy client (one that connects on first use) has fetched its first layout.
    connecting: Option<BoxFuture<'static, Result<(), Error>>>,
    running: Option<Running>,
}

type Running = Pin<Box<dyn Stream<Item = Result<Scanned, Error>> + Send>>;

/// A key returned by a scan, or an item of a [`Page`](crate::Page).
///
/// A scan that includes groups returns their items under their stored names, which [`Scanned::name`] parses.
/// [`Client::bucket`](crate::Client::bucket) and the methods for keys accept these names, so a program that copies or
/// deletes what it has scanned does not have to know about groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scanned {
    /// The bucket that contains the key.
    pub bucket: String,
    /// The key.
    pub key: Bytes,
    /// The number of live versions.
    pub siblings: usize,
    /// The total size of the live values, in bytes.
    pub value_bytes: u64,
    /// The values, if the scan requested them.
    pub found: Option<Found>,
}

impl Scanned {
    /// Returns the bucket, the group and the key, as the application named them.
    pub fn name(&self) -> KeyName<'_> {
        KeyName::of(&self.bucket, &self.key)
    }

    /// Returns the token with which [`Scan::after`] resumes a scan after this key. It is URL-safe, works in every
    /// language and over HTTP, and stays valid when the ring changes.
    pub fn cursor(&self) -> String {
        format!("{:?}", StoreKey::of(self.bucket.as_bytes(), &self.key))
    }
}

impl Bucket {
    /// Scans the plain keys of this bucket, in hash order. Session guarantees do not apply to scans.
    ///
    /// A group can't be scanned; use [`Group::list`](crate::Group::list).
    pub fn scan(&self) -> Scan {
        Scan::new(self.outside())
    }
}

impl Scan {
    fn new(bucket: Bucket) -> Self {
        let consistency = bucket.defaults().consistency;
        Self {
            bucket,
            all_buckets: false,
            values: false,
            is_export: false,
            deleted: false,
            with_groups: false,
            prefix: Bytes::new(),
            after: String::new(),
            limit: usize::MAX,
            segment: Segment::WHOLE,
            consistency,
            connecting: None,
            running: None,
        }
    }

    /// Also reads the values.
    pub fn values(mut self) -> Self {
        self.values = true;
        self
    }

    /// Like [`Scan::values`], but cheaper: most values arrive with the key lists. They may then be as old as the scan,
    /// have no receipt, and don't count as reads of a cache. For the `quorate` command.
    #[doc(hidden)]
    pub fn export(mut self) -> Self {
        self.is_export = true;
        self.values()
    }

    /// Returns only keys that have no live value (tombstones and expired values), as reported by the owners. Intended
    /// for operators.
    pub fn deleted(mut self) -> Self {
        self.deleted = true;
        self
    }

    /// Also returns the items of the bucket's groups; see [`Scanned`]. A scan of all buckets always does.
    pub fn with_groups(mut self) -> Self {
        self.with_groups = true;
        self
    }

    /// Returns only keys with this prefix. The nodes send no other keys, but they still read through the whole bucket.
    /// To list a few keys among many, put them in a [`Group`](crate::Group).
    pub fn prefix(mut self, prefix: impl IntoBytes) -> Self {
        self.prefix = prefix.into_bytes();
        self
    }

    /// Resumes an earlier scan after the key with this [`Scanned::cursor`]. An empty token starts at the beginning.
    pub fn after(mut self, cursor: &str) -> Self {
        cursor.clone_into(&mut self.after);
        self
    }

    /// Ends the scan after this many keys.
    pub fn limit(mut self, keys: usize) -> Self {
        self.limit = keys;
        self
    }

    /// Returns only the keys of one segment, and asks only their owners. Scans of all segments, which can run in
    /// parallel anywhere, together return every key once.
    pub fn segment(mut self, segment: Segment) -> Self {
        self.segment = segment;
        self
    }

    /// Sets the consistency level, which determines how many owners list their keys and how each key is read. The
    /// default is the bucket's level.
    ///
    /// [`Level::One`] is fast, but misses keys that the chosen owner lacks. [`Level::Available`] needs as many
    /// nodes as a get, at least one of them an owner, and may miss keys held only by other owners or by fallback nodes.
    pub fn level(mut self, level: Level) -> Self {
        self.consistency.set_level(level);
        self
    }

    /// Reads each key atomically; see [`Get::atomic`](crate::Get::atomic).
    pub fn atomic(mut self) -> Self {
        self.consistency.set_atomic();
        self
    }

    /// The number of owners to query for the key listing and for each read. Overrides the consistency level's count.
    pub fn r(mut self, replicas: u8) -> Self {
        self.consistency.set_r(replicas);
        self
    }

    /// Applies the level, `r` and `w` of a consistency. For the `quorate` command and the bindings.
    #[doc(hidden)]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency.override_with(consistency);
        self
    }

    /// Reads each key from its first `replicas` owners only.
    pub fn n(mut self, replicas: u8) -> Self {
        self.consistency.n = replicas;
        self
    }

    /// Keys of every bucket.
    pub(crate) fn all_buckets(mut self) -> Self {
        (self.all_buckets, self.with_groups) = (true, true);
        self
    }

    /// Waits for the layout, and applies the client's level.
    fn poll_layout(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let bucket = self.bucket.clone();
        ready!(self.connecting.get_or_insert_with(|| async move { bucket.ready().await }.boxed()).poll_unpin(context))?;
        let shared = &self.bucket.handle().shared;
        let (asked, client, layout) = (self.consistency, shared.config.level, shared.layout());
        self.consistency = match self.all_buckets {
            true => client_level::in_all_buckets(asked, client, &layout),
            false => client_level::of_read(asked, client, &layout, self.bucket.name_bytes()),
        };
        Poll::Ready(Ok(()))
    }

    fn plan(&self) -> Result<Plan, Error> {
        if !self.all_buckets && self.bucket.group_name().is_some() {
            return Err(Error::invalid("a group can't be scanned; nothing was sent. Use `list` to read its items"));
        }
        // A node would interpret an empty name as all buckets.
        if !self.all_buckets && !is_bucket_name(self.bucket.name_bytes()) {
            return Err(Error::of_names(NameError::Bucket));
        }
        check_bound("prefix", &self.prefix)?;
        let only = (!self.all_buckets).then(|| self.bucket.name().to_owned());
        Ok(Plan {
            reading: ListingReader::new(self.bucket.clone(), only, self.values, self.consistency)?,
            consistency: self.consistency,
            is_export: self.is_export,
            deleted: self.deleted,
            with_groups: self.with_groups,
            prefix: self.prefix.clone(),
            segment: self.segment,
            left: self.limit,
            failed: Vec::new(),
            confirmed_without: None,
            waits_until: None,
        })
    }

    fn start(&self) -> Result<Running, Error> {
        let (plan, after) = (self.plan()?, parse_cursor(&self.after)?);
        if after.is_some_and(|after| !self.segment.contains(&after.id())) {
            return Err(Error::invalid(format!(
                "after: the cursor is not in segment {}; nothing was sent",
                self.segment
            )));
        }
        let first = plan.partitions().start;
        let listing = match after.filter(|after| plan.reading.layout.partition(&after.id()) >= first) {
            Some(after) => PartitionListing::after(&plan, after),
            None if first < plan.partitions().end => PartitionListing::new(&plan, first),
            None => return Ok(Box::pin(stream::empty())),
        };
        let batches = stream::unfold(Some((Window::new(&plan, listing), plan)), |open| async move {
            let (mut window, mut plan) = open?;
            let batch = match plan.next_keys(&mut window).await {
                Ok(keys) if keys.is_empty() => return None,
                Ok(keys) => plan.read(keys).await,
                Err(error) => vec![Err(error)],
            };
            let open = batch.last().is_none_or(Result::is_ok).then_some((window, plan));
            Some((stream::iter(batch), open))
        });
        Ok(Box::pin(batches.flatten().fuse()))
    }
}

impl Stream for Scan {
    type Item = Result<Scanned, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.running.is_none() {
            let started = ready!(self.poll_layout(context)).and_then(|()| self.start());
            self.running = Some(started.unwrap_or_else(|error| Box::pin(stream::iter([Err(error)]))));
        }
        match &mut self.running {
            Some(running) => running.as_mut().poll_next(context),
            None => Poll::Ready(None),
        }
    }
}

/// The options and the state of a scan.
struct Plan {
    reading: ListingReader,
    consistency: Consistency,
    is_export: bool,
    deleted: bool,
    with_groups: bool,
    prefix: Bytes,
    segment: Segment,
    /// How many more keys may be returned.
    left: usize,
    /// Nodes that have failed to respond. They are tried last, so that not every partition waits for them again.
    failed: Vec<NodeId>,
    /// The number of `failed` nodes when fallbacks were last confirmed.
    confirmed_without: Option<usize>,
    /// The deadline for waiting out a ring change, set when the scan finds no owner for its next page.
    waits_until: Option<Instant>,
}

/// Too few owners can send the next page.
struct Interrupted {
    /// Whether waiting may help, because the ring is changing.
    may_pass: bool,
    error: Error,
}

impl Plan {
    /// The partitions of the segment, in the current layout.
    fn partitions(&self) -> Range<u32> {
        self.segment.partitions(self.reading.layout.partition_bits)
    }

    async fn next_keys(&mut self, window: &mut Window) -> Result<Vec<ListedKey>, Error> {
        loop {
            match window.next(self).await {
                Ok(keys) => return Ok(keys),
                Err(interrupted) => self.wait_out(interrupted).await?,
            }
            window.reopen(self);
        }
    }

    async fn read(&mut self, keys: Vec<ListedKey>) -> Vec<Result<Scanned, Error>> {
        let scanned = match self.deleted {
            true => keys.into_iter().filter(|key| key.siblings == 0).map(|key| Ok(key.into_scanned(None))).collect(),
            false => self.reading.read_each(keys).await,
        };
        self.left -= scanned.len();
        scanned
    }

    /// Whether it may meet strong keys, and reads them from a majority of their owners.
    fn reads_strong_keys(&self) -> bool {
        let ListingReader { only, layout, .. } = &self.reading;
        let has_strong = only.as_ref().map_or_else(|| layout.has_strong_bucket(), |name| layout.is_strong(name));
        has_strong && self.reading.required() == Required::Majority && !self.deleted
    }

    /// Fails unless a get in this partition finds enough nodes. That is checked again only if another node has failed.
    async fn confirm_fallbacks(&mut self, partition: u32) -> Result<(), Error> {
        if self.confirmed_without != Some(self.failed.len()) {
            let ListingReader { bucket, only, layout, .. } = &self.reading;
            let address = fallbacks::address_in(layout, bucket.name(), partition);
            // A scan of all buckets does not use the level of any one.
            let level = self.consistency.level.or(only.is_none().then_some(Level::Available));
            let (consistency, until) =
                (Consistency { level, ..self.consistency }, deadline::after(bucket.defaults().timeout));
            fallbacks::confirm_fallbacks(bucket, address, consistency, until).await?;
            self.confirmed_without = Some(self.failed.len());
        }
        Ok(())
    }

    fn note_reply(&mut self, node: NodeId, reply: &Result<ScanPage, ScanPageError>) {
        if reply.as_ref().is_err_and(|error| error.reason == ScanPageErrorReason::Other) && !self.failed.contains(&node)
        {
            self.failed.push(node);
        }
    }

    /// Only the first of a partition's lists gets values.
    fn ask(
        &self,
        node: NodeId,
        partition: u32,
        (cursor, limit): (Bytes, u32),
        is_first: bool,
        with_dead: bool,
        is_optional: bool,
    ) -> BoxFuture<'static, Result<ScanPage, ScanPageError>> {
        let ListingReader { bucket, only, layout, .. } = &self.reading;
        let with_digests = self.is_export && self.reading.detail() == Detail::Values;
        let question = Question {
            bucket: only.clone(),
            partition,
            cursor,
            limit,
            with_tombstones: self.deleted || with_dead,
            prefix: self.prefix.clone(),
            with_groups: self.with_groups,
            with_digests,
            with_values: with_digests && is_first,
        };
        let parts = if is_optional { OPTIONAL_PAGE_PARTS } else { 1 };
        let (budget, epoch) = (bucket.defaults().timeout / parts, layout.epoch);
        let shared = Arc::clone(&bucket.handle().shared);
        async move { shared.scan(node, epoch, question, budget).await }.boxed()
    }

    /// Waits briefly and switches to the newest layout. Returns the error if waiting can't help, or has gone on too
    /// long.
    async fn wait_out(&mut self, interrupted: Interrupted) -> Result<(), Error> {
        let shared = &self.reading.bucket.handle().shared;
        let (now, timeout) = (shared.now(), self.reading.bucket.defaults().timeout);
        let until = *self.waits_until.get_or_insert(now + timeout.min(deadline::TIMEOUT_MAX));
        if !interrupted.may_pass || now >= until {
            return Err(interrupted.error);
        }
        shared.pause(RING_PAUSE).await?;
        self.reading.follow_layout()
    }
}

/// Refuses a prefix, or a bound of a range, that is longer than any key.
pub(crate) fn check_bound(field: &str, bound: &[u8]) -> Result<(), Error> {
    match bound.len() {
        ..=KEY_BYTES_MAX => Ok(()),
        got => Err(Error::too_large(format!(
            "{field}: {got} bytes, but at most {KEY_BYTES_MAX} are allowed; nothing was sent"
        ))),
    }
}

/// The store key in a [`Scanned::cursor`]; `None` for an empty one.
fn parse_cursor(text: &str) -> Result<Option<StoreKey>, Error> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(None);
    }
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from(digit(&pair[0])? << 4 | digit(pair.get(1)?)?).ok();
    let bytes: Option<Vec<u8>> = text.as_bytes().chunks(2).map(byte).collect();
    let key = bytes.and_then(|bytes| bytes.try_into().ok()).map(StoreKey);
    key.map(Some).ok_or_else(|| Error::invalid("after: not the cursor of a scanned key; nothing was sent"))
}

#[cfg(test)]
mod tests {
    use super::{Scanned, StoreKey, parse_cursor};

    #[test]
    fn a_cursor_names_the_store_key_and_nothing_else_passes_for_one() {
        let scanned = Scanned { bucket: "carts".into(), key: "ann".into(), siblings: 1, value_bytes: 0, found: None };
        for text in [scanned.cursor(), format!(" {}\n", scanned.cursor().to_uppercase())] {
            assert_eq!(parse_cursor(&text).unwrap(), Some(StoreKey::of(b"carts", b"ann")));
        }
        assert_eq!(parse_cursor("").unwrap(), None);
        for wrong in ["ann", "00", "é0", &"0".repeat(63), &"0".repeat(66), &"+1".repeat(32)] {
            assert_eq!(parse_cursor(wrong).unwrap_err().code(), "invalid_request", "{wrong}");
        }
    }
}
