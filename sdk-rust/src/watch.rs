//! Watches: the changes of a bucket, or of the keys with a prefix, as they happen.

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
    ident::is_bucket_name,
    watch::{StoredChange, Token},
};
use futures_util::Stream;
use tokio::{sync::mpsc, task::spawn_local};

use crate::{Bucket, Client, Error, IntoBytes};
use polling::{Batch, Plan};

/// Batches that wait for a slow application before the nodes are asked for more.
const BATCHES_WAITING: usize = 2;

/// A write that has taken place, or a [`Marker`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// Its bucket.
    pub bucket: String,
    /// Its key.
    pub key: Bytes,
    /// The value that was written; `None` for a delete.
    pub value: Option<Bytes>,
    /// The hybrid logical clock of the write: milliseconds since 1970 in the upper 48 bits.
    pub clock: u64,
    /// The clock at which the value expires; 0 for never. That is no change of its own.
    pub expires: u64,
    /// Set only by a watch with [`resync`](Watch::resync). Then this is no write, and the other fields are empty.
    pub marker: Option<Marker>,
}

/// Marks where a watch with [`resync`](Watch::resync) recovers from a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Marker {
    /// Changes may have been missed. The values of all watched keys follow, as changes.
    Reset,
    /// All values were listed. A key that has not appeared since the last `Reset` no longer exists.
    Synced,
}

/// A stream of changes. It has every write that a majority of the key's owners has acknowledged since the watch began, at
/// least once, and those of a key in their order. It goes on through failures of nodes and changes of the ring, and waits
/// while too few owners can be read.
///
/// ```no_run
/// # use futures_util::StreamExt;
/// # async fn example(carts: quorate::Bucket) -> Result<(), quorate::Error> {
/// let mut watch = carts.watch().prefix("eu/");
/// watch.start().await?; // from here on nothing is missed
/// while let Some(change) = watch.next().await {
///     let change = change?;
///     println!("{:?}: {:?}; go on after it with {}", change.key, change.value, watch.token());
/// }
/// # Ok(())
/// # }
/// ```
///
/// It ends with an error (`compacted`) instead of leaving changes out, unless it is told to [`resync`](Self::resync).
#[must_use = "a watch does nothing unless it is started or polled"]
pub struct Watch {
    bucket: Bucket,
    all_buckets: bool,
    prefix: Bytes,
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
    /// Whether the nodes were read: nothing is missed from then on.
    has_begun: bool,
    batches: mpsc::Receiver<Result<Batch, Error>>,
    ready: VecDeque<Change>,
    /// Continues after `ready`.
    next: Token,
    /// Continues after what was returned.
    token: Token,
}

impl Bucket {
    /// The changes of this bucket from now on.
    pub fn watch(&self) -> Watch {
        Watch {
            bucket: self.clone(),
            all_buckets: false,
            prefix: Bytes::new(),
            since: String::new(),
            resync: false,
            state: State::New,
        }
    }
}

impl Client {
    /// The changes of the default bucket from now on.
    pub fn watch(&self) -> Watch {
        self.own_bucket().watch()
    }

    /// The changes of every bucket from now on.
    pub fn watch_all(&self) -> Watch {
        self.watch().of_all_buckets(true)
    }
}

impl Watch {
    /// Only keys that begin with it.
    pub fn prefix(mut self, prefix: impl IntoBytes) -> Self {
        self.prefix = prefix.into_bytes();
        self
    }

    /// Continues another watch after what that had returned, by its [`Watch::token`]. The last changes may come again.
    pub fn since(mut self, token: &str) -> Self {
        token.clone_into(&mut self.since);
        self
    }

    /// Recovers from a gap instead of ending with `compacted`: returns [`Marker::Reset`], the values of all watched keys,
    /// and [`Marker::Synced`], and then continues. It scans the whole bucket for that, whatever the prefix is.
    pub fn resync(mut self, resync: bool) -> Self {
        self.resync = resync;
        self
    }

    /// The changes of every bucket, if `all`.
    pub(crate) fn of_all_buckets(mut self, all: bool) -> Self {
        self.all_buckets = all;
        self
    }

    /// Begins the watch, if that has not happened yet: writes that begin later are not missed.
    pub async fn start(&mut self) -> Result<(), Error> {
        if self.has_begun() {
            return Ok(());
        }
        poll_fn(|context| self.poll_batch(context)).await
    }

    /// How far this watch has come, as text: another one, in any language, can go on [`since`](Self::since) there. Empty
    /// before the watch has begun. It advances once all changes that arrived together have been returned.
    pub fn token(&self) -> String {
        match &self.state {
            State::Running(running) if running.token != Token::default() => token_text::to_text(&running.token),
            State::New | State::Running(_) | State::Over => self.since.clone(),
        }
    }

    /// Ends the watch: the stream has no more items, and [`token`](Self::token) still resumes it. Waiting for
    /// the next change is cancellation-safe, so a watch that waits can be closed after a timeout or a `select!`.
    pub fn close(&mut self) {
        self.since = self.token();
        self.state = State::Over;
    }

    pub(crate) fn has_begun(&self) -> bool {
        matches!(&self.state, State::Running(running) if running.has_begun)
    }

    /// Whether a change is here that was not returned yet. The token moves on only when there is none.
    #[doc(hidden)]
    pub fn has_more(&self) -> bool {
        matches!(&self.state, State::Running(running) if !running.ready.is_empty())
    }

    /// Waits for the next changes, or for a newer token alone.
    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if let State::New = self.state {
            self.state = State::Running(Box::new(self.begin()?));
        }
        let State::Running(running) = &mut self.state else {
            return Poll::Ready(Err(Error::invalid("the watch has ended; begin another one")));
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
        if !is_bucket_name(self.bucket.name_bytes()) {
            return Err(Error::invalid("bucket: a name has 1 to 64 bytes of [A-Za-z0-9._-]; nothing was asked"));
        }
        let (sender, batches) = mpsc::channel(BATCHES_WAITING);
        let since = if self.since.is_empty() { None } else { Some(token_text::parse(&self.since)?) };
        let plan = Plan {
            bucket: self.bucket.outside(),
            all_buckets: self.all_buckets,
            resync: self.resync,
            prefix: self.prefix.clone(),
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
    /// When the value expires, by the nodes' clocks; `None` if it never does.
    pub fn expires_at(&self) -> Option<SystemTime> {
        let since = Duration::from_millis(hlc::wall_ms_of(self.expires));
        (self.expires > 0).then(|| SystemTime::UNIX_EPOCH + since)
    }
}

impl From<StoredChange> for Change {
    fn from(change: StoredChange) -> Self {
        let StoredChange { bucket, key, value, clock, expires, .. } = change;
        Self { bucket: String::from_utf8_lossy(&bucket).into_owned(), key, value, clock, expires, marker: None }
    }
}

impl From<Marker> for Change {
    fn from(marker: Marker) -> Self {
        Self { bucket: String::new(), key: Bytes::new(), value: None, clock: 0, expires: 0, marker: Some(marker) }
    }
}

impl Marker {
    /// `reset` or `synced`, as other languages and the command name it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Reset => "reset",
            Self::Synced => "synced",
        }
    }
}
