//! The interface for language bindings: every call of this crate, without futures, generics or borrowed data.
//!
//! A binding only converts types and wakes its own waiting threads; all client logic stays in this crate. The binding
//! submits a call ([`Ask`]) with [`Bucket::ask`](crate::Bucket::ask) and receives one [`Answer`] or
//! [`Error`](crate::Error) through a [`Sink`]:
//!
//! * An [`Outbox`] collects the answers to any number of calls and wakes its owner once per batch. Use it for event
//!   loops and promises.
//! * A [`Waiter`] blocks one thread until one answer arrives.
//!
//! Every call completes: with its answer, at its deadline, or with `ClientClosed` if the client is closed first. The
//! sink receives exactly one result, or none after [`Client::withdraw`](crate::Client::withdraw) or once the sink is
//! abandoned.
//!
//! For a group, a binding holds `Bucket::from(bucket.group(name))`, on which every call takes sort keys. It converts
//! each [`Answer::Page`] with [`Page::from`](crate::Page), and takes the names of each item from [`Scanned::name`].
//!
//! ```no_run
//! use std::{sync::Arc, time::{Duration, Instant}};
//! use quorate::{Client, bridge::{self, Answer, Ask, CallOptions, Waiter}};
//!
//! # fn example() -> Result<(), quorate::Error> {
//! let waiter = Waiter::new();
//! bridge::connect(Client::builder().endpoints("127.0.0.1:7601"), 0, &waiter)?;
//! let far_away = || Instant::now() + Duration::from_secs(60); // `wait` always returns by the call's deadline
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

mod adapters;
mod ask;
mod batch;
mod buckets;
mod call;
mod events;
mod groups;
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

use crate::{
    Client, Completer, Consistency, Error, Explanation, Lookup, Merged, Scanned, Stats, Stored, Updated,
    types::{self, Kind},
};

pub use crate::{
    buckets::{OptionChange, parse_conflict_rule},
    driver::Lease,
    entry::{DeleteEntry, PutEntry},
    events::Event,
    list::ListOptions,
    lock::LockHandle,
    update::Update,
};
pub use adapters::AdapterCall;
pub use buckets::BucketCall;
pub use call::{Ticket, connect};
pub use groups::GroupCall;
pub use outbox::Outbox;
pub use pages::{ScanOptions, ScanPages, ScanRange, WatchOptions, cursor};
pub use request::{LockCall, Request};
pub use waiter::Waiter;

/// Resets this crate's process-wide state after a `fork`.
///
/// The child's only thread must call this before anything else in this crate, because locks and counters that the
/// parent's threads held during the fork are never released in the child. The child must neither use nor drop clients
/// created before the fork, except lazy ones that had made no call. Undrained [`log`] records stay with the parent, and a callback registered with
/// [`log::on_records`] must be registered again.
pub fn forked_child() {
    log::forked_child();
    waiter::forked_child();
}

/// Decodes a stored counter, set or map, such as the value of a watch's change, into the strings that [`Request::View`]
/// returns. `None` for any other value.
pub fn view(value: &Bytes) -> Option<(Kind, Vec<Bytes>)> {
    view_siblings(std::slice::from_ref(value))
}

/// Like [`view`], for all values of a key, which it merges. `None` if any of them is not a counter, set or map.
pub fn view_siblings(values: &[Bytes]) -> Option<(Kind, Vec<Bytes>)> {
    let mut states = values.iter().map(dynamo::crdt::State::decode);
    let mut state = states.next()??;
    for other in states {
        state.join(&other?);
    }
    let kind = state.kind()?;
    Some((Kind::of(kind), types::flatten(state.value(kind))))
}

/// Options for one call. A field that is `None` or 0 uses the bucket's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallOptions {
    /// The consistency level: how many replicas must answer.
    pub level: Option<Level>,
    /// The number of replicas that must answer a read. Overrides the consistency level's count.
    pub r: u8,
    /// The number of replicas that must have a write on disk. Overrides the consistency level's count.
    pub w: u8,
    /// Uses only the first `n` owners of a key.
    pub n: u8,
    /// The timeout for the whole call, including retries.
    pub timeout: Option<Duration>,
}

impl CallOptions {
    /// Sets the consistency level to `atomic`. See [`Get::atomic`](crate::Get::atomic).
    #[must_use]
    pub fn atomic(self) -> Self {
        self.with(Consistency::set_atomic)
    }

    /// Sets the consistency level to `each_quorum`. See [`Put::each_quorum`](crate::Put::each_quorum).
    #[must_use]
    pub fn each_quorum(self) -> Self {
        self.with(Consistency::set_each_quorum)
    }

    fn consistency(&self) -> Consistency {
        Consistency { level: self.level, r: self.r, w: self.w, n: self.n }
    }

    fn with(self, change: fn(&mut Consistency)) -> Self {
        let mut consistency = self.consistency();
        change(&mut consistency);
        Self { level: consistency.level, r: consistency.r, w: consistency.w, ..self }
    }
}

/// A call to make.
#[derive(Clone)]
pub enum Ask {
    /// Read a key: [`Answer::Read`].
    Get {
        /// The key.
        key: Bytes,
        /// Omits the values and returns only their lengths, their clocks and the context.
        without_values: bool,
    },
    /// Check whether a key has a value: [`Answer::Exists`].
    Exists {
        /// The key.
        key: Bytes,
    },
    /// Write a value: [`Answer::Stored`].
    Put(PutEntry),
    /// Acquire a [`Lock`](crate::Lock), waiting up to this long, or renew it if the entry carries the lock's context:
    /// [`Answer::Stored`]. Unlike [`Request::Lock`], this leaves ordering and cancellation to the caller.
    Hold(PutEntry, Duration),
    /// Write a value to a strong bucket if the current value equals the given bytes: [`Answer::Stored`].
    CompareAndSet(PutEntry, Bytes),
    /// Increment a counter in a strong bucket: [`Answer::Values`], with the result as decimal text.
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
        /// The entries to write.
        entries: Vec<PutEntry>,
    },
    /// Delete many keys: [`Answer::Writes`].
    DeleteMany {
        /// The entries to delete.
        entries: Vec<DeleteEntry>,
    },
    /// Start a round of an update: [`Answer::Values`], which the caller merges.
    UpdateRead(Arc<Update>),
    /// Finish the round by writing the merged value: [`Answer::Updated`]. `None` means that another round is needed.
    UpdateWrite(Arc<Update>, Merged),
    /// Read the next page of a scan or a watch: [`Answer::Page`]. Request only one page at a time.
    ScanPage(Arc<ScanPages>),
    /// Look up a key's partition and owners: [`Answer::Explanation`].
    Explain {
        /// The key.
        key: Bytes,
    },
    /// Get the client's statistics: [`Answer::Stats`].
    Stats,
    /// Measure the round-trip time to each node: [`Answer::Pings`].
    Ping,
    /// Stop accepting calls, wait for those in flight, and close the connections: [`Answer::Closed`], which is
    /// delivered after all other answers.
    Close,
}

/// The result of a call.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The result of [`Ask::Get`].
    Read(Lookup),
    /// The result of [`Ask::Exists`].
    Exists(bool),
    /// The result of [`Ask::Put`], [`Ask::Hold`], [`Ask::CompareAndSet`] or [`Ask::Delete`].
    Stored(Stored),
    /// The result of [`Ask::GetMany`]: one item per key, in input order.
    Reads(Vec<Result<Lookup, Error>>),
    /// The result of [`Ask::PutMany`] or [`Ask::DeleteMany`]: one item per entry, in input order.
    Writes(Vec<Result<Stored, Error>>),
    /// The result of [`Ask::UpdateRead`]: empty if the key is absent, several values after concurrent writes. For
    /// [`Ask::Increment`], exactly one value.
    Values(Vec<Bytes>),
    /// The result of [`Ask::UpdateWrite`]. `None` means that another writer got there first: read and merge again.
    Updated(Option<Updated>),
    /// The result of [`Ask::ScanPage`], where an empty page marks the end of a scan, or of [`Request::List`].
    Page(Vec<Scanned>),
    /// The result of [`Ask::Explain`].
    Explanation(Box<Explanation>),
    /// The result of [`Ask::Stats`].
    Stats(Box<Stats>),
    /// The result of [`Ask::Ping`].
    Pings(Vec<Pinged>),
    /// The result of [`Ask::Close`].
    Closed,
    /// The result of [`connect`].
    Connected(Client),
    /// An event for [`Client::subscribe`](crate::Client::subscribe). Delivered any number of times.
    Event(Event),
}

/// A node's answer to a ping.
#[derive(Clone, Debug)]
pub struct Pinged {
    /// The node's index in the layout.
    pub node: NodeIndex,
    /// The node's name.
    pub name: String,
    /// The round-trip time.
    pub took: Result<Duration, Error>,
}

/// A completed call, as returned by [`Outbox::drain`].
#[derive(Debug)]
pub struct Ended {
    /// The token of the call.
    pub token: u64,
    /// The result of the call.
    pub result: Result<Answer, Error>,
}

/// Receives the results of calls.
///
/// Its methods block an I/O thread, so they must do no more than store the result. [`Completer::flush`] is called after
/// each batch of results; wake the waiting thread there.
pub trait Sink: Completer {
    /// Delivers the result of the call identified by `token`.
    fn deliver(&self, token: u64, result: Result<Answer, Error>);

    /// Announces a call with `token` that will complete by `deadline`. `writes` is true if the call may modify data.
    fn expect(&self, token: u64, deadline: Instant, writes: bool) {
        let _ = (token, deadline, writes);
    }

    /// Announces that the most recent call has one result per item. The results can be collected even if the caller
    /// stops waiting.
    fn expect_parts(&self, parts: Weak<dyn Parts>) {
        drop(parts);
    }
}

/// An in-flight call that has one result per item.
pub trait Parts: Send + Sync {
    /// Completes the call immediately. Finished items keep their results and the rest time out. Returns `None` if the
    /// answer is already being delivered.
    fn give_up(&self) -> Option<Answer>;
}
