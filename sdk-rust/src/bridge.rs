//! The interface for language bindings: every call of this crate, without futures, generics or borrowed data.
//!
//! A binding only converts types and wakes its own waiting threads; all client logic stays in this crate. The binding
//! submits a call ([`Request`]) with [`Bucket::call`](crate::Bucket::call) and receives one [`Answer`] or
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
//! For a group, a binding holds `Bucket::from(bucket.group(name))`, on which every call takes sort keys. It takes
//! the names of each item from [`Scanned::name`].
//!
//! ```no_run
//! use std::{sync::Arc, time::{Duration, Instant}};
//! use quorate::{Client, bridge::{self, Answer, CallOptions, Request, Waiter}};
//!
//! # fn example() -> Result<(), quorate::Error> {
//! let waiter = Waiter::new();
//! bridge::connect(Client::builder().endpoints("127.0.0.1:7601"), 0, &waiter)?;
//! let far_away = || Instant::now() + Duration::from_secs(60); // `wait` always returns by the call's deadline
//! let Some(Ok(Answer::Connected(client))) = waiter.wait(far_away()) else { return Ok(()) };
//!
//! let get = Request::Get { key: "greeting".into(), without_values: false };
//! client.default_bucket().call(get, &CallOptions::default(), 1, &waiter)?;
//! if let Some(answer) = waiter.wait(far_away()) {
//!     println!("{:?}", answer?);
//! }
//! # Ok(())
//! # }
//! ```

mod adapters;
mod batch;
mod buckets;
mod call;
mod dispatch;
mod events;
mod groups;
mod indexes;
pub mod json;
pub mod log;
mod outbox;
mod pages;
mod request;
mod tasks;
mod transactions;
mod waiter;

use std::{
    sync::Weak,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::layout::NodeIndex;

use crate::{
    Client, Completer, Consistency, Error, Explanation, Lookup, Page, Scanned, Stats, Stored, Updated,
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
pub use indexes::IndexCall;
pub use outbox::Outbox;
pub use pages::{ScanOptions, ScanPages, WatchOptions, cursor};
pub use request::{LockCall, Request};
pub use transactions::{ActionKind, TransactionAction};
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

/// Options for one call. Whatever is not set has the bucket's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallOptions {
    /// The consistency level and the numbers of replicas.
    pub consistency: Consistency,
    /// The timeout for the whole call, including retries.
    pub timeout: Option<Duration>,
}

impl CallOptions {
    /// Combines a level, such as [`Consistency::ATOMIC`], with the counts `r`, `w` and `n`, of which 0 sets nothing.
    pub fn new(level: Consistency, [r, w, n]: [u8; 3], timeout: Option<Duration>) -> Self {
        let mut consistency = Consistency { n, ..level };
        consistency.set_r(r);
        consistency.set_w(w);
        Self { consistency, timeout }
    }
}

/// The result of a call.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The result of [`Request::Get`].
    Read(Lookup),
    /// The result of [`Request::Exists`].
    Exists(bool),
    /// The result of [`Request::Put`], [`Request::CompareAndSet`] or [`Request::Delete`].
    Stored(Stored),
    /// The result of [`Request::GetMany`]: one item per key, in input order.
    Reads(Vec<Result<Lookup, Error>>),
    /// The result of [`Request::PutMany`] or [`Request::DeleteMany`]: one item per entry, in input order.
    Writes(Vec<Result<Stored, Error>>),
    /// The result of [`Request::UpdateRead`]: empty if the key is absent, several values after concurrent writes. For
    /// [`Request::Increment`], exactly one value.
    Values(Vec<Bytes>),
    /// The result of [`Request::UpdateWrite`]. `None` means that another writer got there first: read and merge again.
    Updated(Option<Updated>),
    /// The result of [`Request::ScanPage`], where an empty page marks the end of a scan.
    Page(Vec<Scanned>),
    /// The result of [`Request::List`] or [`IndexCall::Page`].
    List(Page),
    /// The result of [`Request::Explain`].
    Explanation(Box<Explanation>),
    /// The result of [`Request::Stats`].
    Stats(Box<Stats>),
    /// The result of [`Request::Ping`].
    Pings(Vec<Pinged>),
    /// The result of [`Request::Close`].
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
