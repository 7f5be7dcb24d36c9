//! The API for change feeds (change data capture). A feed streams the current state of each key in a bucket that has
//! changed since a resume token.

mod task;

use std::{
    future::poll_fn,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use dynamo::{ident::KeyName, segment::Segment};
use futures_util::Stream;
use tokio::{sync::mpsc, task::spawn_local};

use crate::{Bucket, Error, Found, types::Value};
use task::{Batch, Plan};

/// An item of a [`Feed`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "nearly all events are changes")]
pub enum FeedEvent {
    /// A key was written or deleted, or has expired.
    Change(FeedChange),
    /// Discard your copy of the bucket, or of the segment that the feed covers. All existing values follow.
    Reset,
    /// All existing values have been delivered since the last `Reset`.
    Synced,
    /// Nothing more is pending. The events so far reflect every write that a majority had acknowledged when you first
    /// asked for an event after the previous `CaughtUp`. An idle feed repeats it every ten seconds.
    CaughtUp,
}

/// The current state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedChange {
    /// The bucket that contains the key.
    pub bucket: String,
    /// The key's group (keys stored together in sorted order, like a Cassandra partition), if it has one.
    pub group: Option<Bytes>,
    /// The key. For an item of a group, its sort key.
    pub key: Bytes,
    /// The result of a get of the key: `None` if the key was deleted or has expired.
    pub found: Option<Found>,
}

/// An endless stream that keeps a copy of a bucket up to date. It ends after an error.
///
/// A key's events never revert to an older state, but they can repeat, and can skip intermediate values. A token stays
/// valid for the bucket's retention time, through crashes and ring changes. The feed waits while too few owners are
/// reachable.
///
/// ```no_run
/// # use futures_util::TryStreamExt;
/// # use quorate::FeedEvent;
/// # async fn example(products: quorate::Bucket, saved: &str) -> Result<(), quorate::Error> {
/// let mut feed = products.changes().since(saved);
/// while let Some(event) = feed.try_next().await? {
///     match event {
///         FeedEvent::Change(change) => println!("{:?} is now {:?}", change.key, change.found),
///         FeedEvent::Reset => println!("clear the copy"),
///         _ => {}
///     }
///     println!("save {}", feed.token());
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a feed does nothing unless it is started or polled"]
pub struct Feed {
    plan: Plan,
    batches: Option<mpsc::Receiver<Result<Batch, Error>>>,
    batch: Batch,
    has_begun: bool,
    is_asking: bool,
    is_closed: bool,
}

impl Bucket {
    /// Reads the change feed of this bucket, including the items of its groups. The feed must be enabled for the bucket.
    pub fn changes(&self) -> Feed {
        let (bucket, segment) = (self.outside(), Segment::WHOLE);
        let plan = Plan { bucket, segment, token: String::new(), existing: true, demand: Arc::default() };
        Feed { plan, batches: None, batch: Batch::default(), has_begun: false, is_asking: false, is_closed: false }
    }
}

impl Feed {
    /// Resumes from an earlier [`Feed::token`] of the same bucket and segment. An empty token starts a new feed.
    pub fn since(mut self, token: &str) -> Self {
        token.clone_into(&mut self.plan.token);
        self
    }

    /// Sets whether a feed without a token begins with [`FeedEvent::Reset`] and the existing values. The default is true.
    pub fn existing(mut self, existing: bool) -> Self {
        self.plan.existing = existing;
        self
    }

    /// Restricts the feed to one segment of the keys, so that several consumers can share a bucket.
    pub fn segment(mut self, segment: Segment) -> Self {
        self.plan.segment = segment;
        self
    }

    /// Starts the feed if it has not started yet. Writes that begin after this call completes are not missed.
    pub async fn start(&mut self) -> Result<(), Error> {
        if self.has_begun { Ok(()) } else { poll_fn(|context| self.poll_batch(context)).await }
    }

    /// Returns a token for [`since`](Self::since), usable from any language. Save it after handling an event. It advances
    /// after each batch of events, and with every event that is not a change.
    pub fn token(&self) -> String {
        self.plan.token.clone()
    }

    /// Ends the stream. Its [`token`](Self::token) remains valid. Waiting for an event is cancellation-safe.
    pub fn close(&mut self) {
        (self.batches, self.batch, self.is_closed) = (None, Batch::default(), true);
    }

    /// Waits for events, and returns all that share a token. Fails if the feed has ended.
    pub async fn next_batch(&mut self) -> Result<Vec<FeedEvent>, Error> {
        while self.batch.events.len() == 0 {
            poll_fn(|context| self.poll_batch(context)).await?;
        }
        let Batch { events, token } = mem::take(&mut self.batch);
        self.plan.token = token;
        Ok(events.collect())
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun
    }

    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if self.is_closed {
            return Poll::Ready(Err(Error::invalid("the feed has ended; start a new one from its token")));
        }
        let batches = self.batches.get_or_insert_with(|| {
            let ((sender, batches), plan) = (mpsc::channel(1), self.plan.clone());
            // A closed client drops the job, and with it the sender.
            let work = move |driver| drop(spawn_local(task::run(driver, plan, sender)));
            self.plan.bucket.handle().shared.queues[0].push_job(Box::new(work));
            batches
        });
        if self.has_begun && !mem::replace(&mut self.is_asking, true) {
            self.plan.demand.notify_one();
        }
        let batch = ready!(batches.poll_recv(context)).unwrap_or_else(|| Err(Error::closed()));
        self.batch = batch.inspect_err(|_| self.close())?;
        (self.has_begun, self.is_asking) = (true, false);
        self.advance_token();
        Poll::Ready(Ok(()))
    }

    fn advance_token(&mut self) {
        if self.batch.events.len() == 0 {
            self.plan.token = mem::take(&mut self.batch.token);
        }
    }
}

impl Stream for Feed {
    type Item = Result<FeedEvent, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while !self.is_closed {
            if let Some(event) = self.batch.events.next() {
                self.advance_token();
                return Poll::Ready(Some(Ok(event)));
            }
            ready!(self.poll_batch(context))?;
        }
        Poll::Ready(None)
    }
}

impl FeedEvent {
    /// Returns `put`, `delete`, `reset`, `synced` or `caught_up`: the event's name in other languages and in JSON.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Change(FeedChange { found: Some(_), .. }) => "put",
            Self::Change(FeedChange { found: None, .. }) => "delete",
            Self::Reset => "reset",
            Self::Synced => "synced",
            Self::CaughtUp => "caught_up",
        }
    }
}

impl FeedChange {
    /// Returns the bucket, the group and the key.
    pub fn name(&self) -> KeyName<'_> {
        KeyName { bucket: &self.bucket, group: self.group.as_deref(), key: &self.key }
    }

    /// Decodes the key's value if it is a counter, set or map.
    pub fn content(&self) -> Option<Value> {
        Value::decode(self.found.as_ref()?.value().ok()?)
    }
}
