//! The API for watches, which stream writes as they happen. A watch covers a bucket, a key prefix or a group.

mod polling;
mod resync;
mod token_text;

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use dynamo::{
    hlc,
    ident::{KeyName, NameError, is_bucket_name},
    segment::Segment,
    watch::{StoredChange, Token},
};
use futures_util::Stream;
use tokio::{sync::mpsc, task::spawn_local};

use crate::{Bucket, Client, Error, IntoBytes};
use polling::{Batch, Plan};

/// Maximum number of batches buffered for a slow application before the watch stops polling the nodes.
const BATCHES_WAITING: usize = 2;

/// A write reported by a watch, or a [`Marker`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The bucket that contains the key.
    pub bucket: String,
    /// The group, if the key is an item of one.
    pub group: Option<Bytes>,
    /// The key that was written. For an item of a group, its sort key.
    pub key: Bytes,
    /// The value that was written, or `None` for a delete.
    pub value: Option<Bytes>,
    /// The write's hybrid logical clock timestamp. The upper 48 bits are milliseconds since the Unix epoch.
    pub clock: u64,
    /// The clock timestamp at which the value expires, or 0 if it has no TTL. Expiry does not produce a change event.
    pub expires: u64,
    /// Set only by a watch with [`resync`](Watch::resync). If set, this item is not a write and the other fields are
    /// empty.
    pub marker: Option<Marker>,
}

/// Marks where a watch with [`resync`](Watch::resync) recovers from a gap (a point at which it may have missed writes).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Marker {
    /// Changes may have been missed. The current values of all watched keys follow as changes.
    Reset,
    /// All current values have been listed. Any key that has not appeared since the last `Reset` no longer exists.
    Synced,
}

/// A stream of changes.
///
/// A watch delivers every write that a majority of the key's owners acknowledged after the watch started. Delivery is
/// at least once and ordered per key. The watch survives node failures and ring changes, and waits while too few owners
/// are reachable.
///
/// ```no_run
/// # use futures_util::StreamExt;
/// # async fn example(carts: quorate::Bucket) -> Result<(), quorate::Error> {
/// let mut watch = carts.watch().prefix("eu/");
/// watch.start().await?; // later writes are guaranteed to be delivered
/// while let Some(change) = watch.next().await {
///     let change = change?;
///     println!("{:?}: {:?}; resume token: {}", change.key, change.value, watch.token());
/// }
/// # Ok(())
/// # }
/// ```
///
/// A watch never skips changes silently. After a gap it fails with `compacted`, unless [`resync`](Self::resync) is
/// enabled.
#[must_use = "a watch does nothing unless it is started or polled"]
pub struct Watch {
    bucket: Bucket,
    all_buckets: bool,
    prefix: Bytes,
    segment: Segment,
    since: String,
    resync: bool,
    state: State,
}

enum State {
    New,
    Running(Box<Running>),
    Over,
}

struct Running {
    /// Whether the nodes' logs have been read. No write is missed from then on.
    has_begun: bool,
    batches: mpsc::Receiver<Result<Batch, Error>>,
    ready: VecDeque<Change>,
    /// The resume token for the position after `ready`.
    next: Token,
    /// The resume token for the position after the changes returned so far.
    token: Token,
}

impl Bucket {
    /// Watches the plain keys of this bucket for changes. On a [`Group`](crate::Group), watches its items.
    pub fn watch(&self) -> Watch {
        Watch {
            bucket: self.clone(),
            all_buckets: false,
            prefix: Bytes::new(),
            segment: Segment::WHOLE,
            since: String::new(),
            resync: false,
            state: State::New,
        }
    }
}

impl Client {
    /// Watches all buckets for changes, including the items of their groups.
    pub fn watch_all(&self) -> Watch {
        self.watch().of_all_buckets(true)
    }
}

impl Watch {
    /// Restricts the watch to keys with this prefix.
    pub fn prefix(mut self, prefix: impl IntoBytes) -> Self {
        self.prefix = prefix.into_bytes();
        self
    }

    /// Restricts the watch to one segment of the keys. It then polls only their owners, and its token lists only those.
    /// The token is valid for the same segment only. A watch on a group can't have a segment.
    pub fn segment(mut self, segment: Segment) -> Self {
        self.segment = segment;
        self
    }

    /// Resumes from another watch's [`Watch::token`]. The most recent changes may be delivered again.
    pub fn since(mut self, token: &str) -> Self {
        token.clone_into(&mut self.since);
        self
    }

    /// Recovers from a gap instead of failing with `compacted`.
    ///
    /// The watch yields [`Marker::Reset`], the current values of all watched keys and [`Marker::Synced`], and then
    /// continues. The nodes read through all their records for this, regardless of the prefix, unless the watch is on a
    /// group.
    pub fn resync(mut self, resync: bool) -> Self {
        self.resync = resync;
        self
    }

    /// The changes of every bucket, if `all`.
    pub(crate) fn of_all_buckets(mut self, all: bool) -> Self {
        self.all_buckets = all;
        self
    }

    /// Starts the watch if it has not started yet. Writes that begin after this call completes are not missed.
    pub async fn start(&mut self) -> Result<(), Error> {
        if self.has_begun() {
            return Ok(());
        }
        poll_fn(|context| self.poll_batch(context)).await
    }

    /// Returns a resume token for [`since`](Self::since), usable from any language.
    ///
    /// The token is empty until the watch has started. It advances only after all changes that arrived together have
    /// been returned.
    pub fn token(&self) -> String {
        match &self.state {
            State::Running(running) if running.token != Token::default() => token_text::to_text(&running.token),
            State::New | State::Running(_) | State::Over => self.since.clone(),
        }
    }

    /// Ends the stream. Its [`token`](Self::token) remains valid for resuming.
    ///
    /// Waiting for the next change is cancellation-safe, so you can close a watch after a timeout or a `select!`.
    pub fn close(&mut self) {
        self.since = self.token();
        self.state = State::Over;
    }

    pub(crate) fn has_begun(&self) -> bool {
        matches!(&self.state, State::Running(running) if running.has_begun)
    }

    /// Returns whether any received changes are still buffered. The token advances only when none are.
    #[doc(hidden)]
    pub fn has_more(&self) -> bool {
        matches!(&self.state, State::Running(running) if !running.ready.is_empty())
    }

    /// Waits for the next changes, or for just a newer token.
    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if let State::New = self.state {
            self.state = State::Running(Box::new(self.begin()?));
        }
        let State::Running(running) = &mut self.state else {
            return Poll::Ready(Err(Error::invalid("the watch has ended; start a new one")));
        };
        match ready!(running.batches.poll_recv(context)) {
            Some(Ok(Batch { changes, token })) => {
                if changes.is_empty() {
                    running.token = token.clone();
                }
                (running.ready, running.next, running.has_begun) = (changes.into(), token, true);
                Poll::Ready(Ok(()))
            }
            ended => {
                self.close();
                Poll::Ready(Err(ended.and_then(Result::err).unwrap_or_else(Error::closed)))
            }
        }
    }

    fn begin(&self) -> Result<Running, Error> {
        match self.bucket.group_name() {
            Some(_) if !self.segment.is_whole() => {
                return Err(Error::invalid("segment: a group can't be divided into segments; nothing was sent"));
            }
            Some(_) => self.bucket.address("?").check().map_err(Error::of_names)?,
            None if !is_bucket_name(self.bucket.name_bytes()) => return Err(Error::of_names(NameError::Bucket)),
            None => {}
        }
        let (sender, batches) = mpsc::channel(BATCHES_WAITING);
        let since = if self.since.is_empty() { None } else { Some(token_text::parse(&self.since)?) };
        if let Some(token) = since.as_ref().filter(|token| token.segment != self.segment) {
            return Err(Error::invalid(format!(
                "since: the token is for segment {}, but this watch is of segment {}; nothing was sent",
                token.segment, self.segment
            )));
        }
        let plan = Plan {
            bucket: self.bucket.outside(),
            all_buckets: self.all_buckets,
            resync: self.resync,
            prefix: self.prefix.clone(),
            segment: self.segment,
            timeout: self.bucket.defaults().timeout.max(Duration::from_millis(1)),
            since,
        };
        let work = move |driver| drop(spawn_local(polling::run(driver, plan, sender)));
        if !self.bucket.handle().shared.queues[0].push_job(Box::new(work)) {
            return Err(Error::closed());
        }
        Ok(Running {
            has_begun: false,
            batches,
            ready: VecDeque::new(),
            next: Token::default(),
            token: Token::default(),
        })
    }
}

impl Stream for Watch {
    type Item = Result<Change, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match &mut self.state {
                State::Over => return Poll::Ready(None),
                State::Running(running) => {
                    if let Some(change) = running.ready.pop_front() {
                        if running.ready.is_empty() {
                            running.token = running.next.clone();
                        }
                        return Poll::Ready(Some(Ok(change)));
                    }
                }
                State::New => {}
            }
            if let Err(error) = ready!(self.poll_batch(context)) {
                self.state = State::Over;
                return Poll::Ready(Some(Err(error)));
            }
        }
    }
}

impl Change {
    /// The expiry time according to the nodes' clocks, or `None` if the value has no TTL.
    pub fn expires_at(&self) -> Option<SystemTime> {
        let since = Duration::from_millis(hlc::wall_ms_of(self.expires));
        (self.expires > 0).then(|| SystemTime::UNIX_EPOCH + since)
    }
}

impl From<StoredChange> for Change {
    fn from(change: StoredChange) -> Self {
        let StoredChange { bucket, key, value, clock, expires, .. } = change;
        let bucket = String::from_utf8_lossy(&bucket);
        let name = KeyName::of(&bucket, &key);
        let (group, key) = (name.group.map(|group| key.slice_ref(group)), key.slice_ref(name.key));
        let expires = if expires < hlc::NEVER_FROM { expires } else { 0 };
        Self { bucket: name.bucket.to_owned(), group, key, value, clock, expires, marker: None }
    }
}

impl From<Marker> for Change {
    fn from(marker: Marker) -> Self {
        Self {
            bucket: String::new(),
            group: None,
            key: Bytes::new(),
            value: None,
            clock: 0,
            expires: 0,
            marker: Some(marker),
        }
    }
}

impl Marker {
    /// Returns `reset` or `synced`, the marker's name in other languages and in the CLI.
    pub fn word(self) -> &'static str {
        match self {
            Self::Reset => "reset",
            Self::Synced => "synced",
        }
    }
}
