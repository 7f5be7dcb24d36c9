//! For clients in other languages: every call of this crate in a form that needs no futures, no generics and no borrowed data.
//!
//! A client in another language converts types and wakes its own kind of waiting thread; every decision is made in this
//! crate. It makes a call ([`Ask`]) with [`Bucket::ask`](crate::Bucket::ask) and receives one [`Answer`] or
//! [`Error`](crate::Error) through a [`Sink`]:
//!
//! * an [`Outbox`] collects the answers of any number of calls and wakes its owner once for all that are ready: for
//!   event loops and promises;
//! * a [`Waiter`] blocks one thread until one answer arrives.
//!
//! Every call ends: with its answer, at its deadline, or with `ClientClosed` when the client is closed first. Its sink
//! then receives exactly one result. After [`Client::withdraw`](crate::Client::withdraw), or once the sink is
//! abandoned, it receives none.
//!
//! ```no_run
//! use std::{sync::Arc, time::{Duration, Instant}};
//! use quorate::{Client, bridge::{self, Answer, Ask, CallOptions, Waiter}};
//!
//! # fn example() -> Result<(), quorate::Error> {
//! let waiter = Waiter::new();
//! bridge::connect(Client::builder().endpoints("127.0.0.1:7601"), 0, &waiter)?;
//! let far_away = || Instant::now() + Duration::from_secs(60); // `wait` returns at the call's deadline in any case
//! let Some(Ok(Answer::Connected(client))) = waiter.wait(far_away()) else { return Ok(()) };
//!
//! let ask = Ask::Get { key: "greeting".into(), without_values: false };
//! client.default_bucket().ask(ask, &CallOptions::default(), 1, &waiter)?;
//! if let Some(answer) = waiter.wait(far_away()) {
//!     println!("{:?}", answer?);
//! }
//! # Ok(())
//! # }
//! ```

mod ask;
mod batch;
mod call;
mod events;
pub mod log;
mod outbox;
mod pages;
mod request;
mod tasks;
mod waiter;

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::layout::{Level, NodeIndex};

use crate::{Client, Completer, Error, Explanation, Lookup, Scanned, Stats, Stored};

pub use crate::{
    entry::{DeleteEntry, PutEntry},
    events::Event,
    lock::LockHandle,
    update::Update,
};
pub use call::{Ticket, connect};
pub use outbox::Outbox;
pub use pages::{ScanOptions, ScanPages, WatchOptions};
pub use request::{LockCall, Request};
pub use waiter::Waiter;

/// Prepares this process after a `fork`. The child's only thread must call it before anything else of this crate: locks
/// and counters that the parent's threads held at the fork are never released in the child. Clients made before the
/// fork belong to the parent; the child must neither use nor drop them. Records of the [`log`] that were not drained
/// stay with the parent, and a callback set with [`log::on_records`] must be set again.
pub fn forked_child() {
    log::forked_child();
    waiter::forked_child();
}

/// The options of one call. A field that is `None` or 0 takes the bucket's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallOptions {
    /// The consistency level: how many replicas must answer.
    pub level: Option<Level>,
    /// The number of replicas that must answer its reads, instead of what the level asks for.
    pub r: u8,
    /// The number of replicas that must store its writes, instead of what the level asks for.
    pub w: u8,
    /// Uses only the first `n` owners of a key.
    pub n: u8,
    /// The timeout of the whole call, retries included.
    pub timeout: Option<Duration>,
}

impl CallOptions {
    /// The same at the level `atomic`; see [`Get::atomic`](crate::Get::atomic).
    #[must_use]
    pub fn atomic(self) -> Self {
        let dynamo::operation::Consistency { level, r, .. } = dynamo::operation::Consistency::ATOMIC;
        Self { level, r, ..self }
    }
}

/// A call to make.
#[derive(Clone)]
pub enum Ask {
    /// Read a key: [`Answer::Read`].
    Get {
        /// The key.
        key: Bytes,
        /// Omits the values: returns only their lengths, clocks and the context.
        without_values: bool,
    },
    /// Whether a key has values: [`Answer::Exists`].
    Exists {
        /// The key.
        key: Bytes,
    },
    /// Write a value: [`Answer::Stored`].
    Put(PutEntry),
    /// Take a lock ([`Lock`](crate::Lock)) within this time, or renew it if the entry has its context: [`Answer::Stored`].
    /// Unlike [`Request::Lock`], it leaves the order of calls and their cancellation to the caller.
    Hold(PutEntry, Duration),
    /// Write a value if the key has this one, in a strong bucket: [`Answer::Stored`].
    CompareAndSet(PutEntry, Bytes),
    /// Add to the number that a key of a strong bucket has: [`Answer::Values`], the result as text.
    Increment(Bytes, i64),
    /// Delete a key: [`Answer::Stored`].
    Delete(DeleteEntry),
    /// Read many keys: [`Answer::Reads`].
    GetMany {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Write many values: [`Answer::Writes`].
    PutMany {
        /// What to write.
        entries: Vec<PutEntry>,
    },
    /// Delete many keys: [`Answer::Writes`].
    DeleteMany {
        /// What to delete.
        entries: Vec<DeleteEntry>,
    },
    /// Begin a round of an update: [`Answer::Values`], which the caller merges.
    UpdateRead(Arc<Update>),
    /// End the round with the merged value: [`Answer::Updated`], where `None` means that another round is needed.
    UpdateWrite(Arc<Update>, Bytes),
    /// Read the next page of a scan or a watch: [`Answer::Page`]. One page at a time.
    ScanPage(Arc<ScanPages>),
    /// Which partition and owners a key has: [`Answer::Explanation`].
    Explain {
        /// The key.
        key: Bytes,
    },
    /// The client's statistics: [`Answer::Stats`].
    Stats,
    /// The response time of each node: [`Answer::Pings`].
    Ping,
    /// Accept no more calls, let those under way end, then close the connections: [`Answer::Closed`], after the last
    /// answer of any other call.
    Close,
}

/// The result of a call.
#[derive(Clone, Debug)]
pub enum Answer {
    /// Of [`Ask::Get`].
    Read(Lookup),
    /// Of [`Ask::Exists`].
    Exists(bool),
    /// Of [`Ask::Put`], [`Ask::Hold`], [`Ask::CompareAndSet`] and [`Ask::Delete`].
    Stored(Stored),
    /// Of [`Ask::GetMany`], a result for each key in their order.
    Reads(Vec<Result<Lookup, Error>>),
    /// Of [`Ask::PutMany`] and [`Ask::DeleteMany`], a result for each entry in their order.
    Writes(Vec<Result<Stored, Error>>),
    /// Of [`Ask::UpdateRead`]: none when the key is absent, several when writes were concurrent. Of [`Ask::Increment`]: one.
    Values(Vec<Bytes>),
    /// Of [`Ask::UpdateWrite`]. `None`: another writer stored a value first; read and merge again.
    Updated(Option<Stored>),
    /// Of [`Ask::ScanPage`]; empty at the end.
    Page(Vec<Scanned>),
    /// Of [`Ask::Explain`].
    Explanation(Box<Explanation>),
    /// Of [`Ask::Stats`].
    Stats(Box<Stats>),
    /// Of [`Ask::Ping`].
    Pings(Vec<Pinged>),
    /// Of [`Ask::Close`].
    Closed,
    /// Of [`connect`].
    Connected(Client),
    /// Of [`Client::subscribe`](crate::Client::subscribe), any number of times.
    Event(Event),
}

/// A node's answer to a ping.
#[derive(Clone, Debug)]
pub struct Pinged {
    /// Its node index in the layout.
    pub node: NodeIndex,
    /// Its name.
    pub name: String,
    /// Its response time.
    pub took: Result<Duration, Error>,
}

/// One call that has ended, as [`Outbox::drain`] returns it.
#[derive(Debug)]
pub struct Ended {
    /// The token of the call.
    pub token: u64,
    /// Its result.
    pub result: Result<Answer, Error>,
}

/// Receives the results of calls. Its methods run on I/O threads, which are blocked meanwhile, so they must only store
/// the result. [`Completer::flush`] is called after one or more results: the place to wake the thread that waits for
/// them.
pub trait Sink: Completer {
    /// The call that was made with `token` has ended.
    fn deliver(&self, token: u64, result: Result<Answer, Error>);

    /// A call is about to be made with `token`; it ends by `deadline`. `writes` says whether it may change data.
    fn expect(&self, token: u64, deadline: Instant, writes: bool) {
        let _ = (token, deadline, writes);
    }

    /// The call announced last has a result for each of its parts; they can be collected even when the caller stops
    /// waiting.
    fn expect_parts(&self, parts: Weak<dyn Parts>) {
        drop(parts);
    }
}

/// A call under way that has a result for each of its parts.
pub trait Parts: Send + Sync {
    /// Ends it at once: parts that have ended keep their results, the others have timed out. `None` if the answer is
    /// being delivered at this moment.
    fn give_up(&self) -> Option<Answer>;
}
