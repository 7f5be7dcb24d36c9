//! The Rust client for Quorate, a replicated key-value store modeled on Amazon Dynamo.
//!
//! ```no_run
//! # async fn example() -> Result<(), quorate::Error> {
//! let db = quorate::Client::connect("127.0.0.1:7601").await?;
//! db.put("greeting", "hello").await?;
//! if let Some(found) = db.get("greeting").await? {
//!     println!("{:?}", found.value()?); // fails if there are siblings; see found.siblings()
//!     db.put("greeting", "good day").context(found.context()).await?; // replaces exactly what was read
//! }
//! let carts = db.bucket("carts");
//! carts.update("ann", |values| values.concat()).await?; // read, merge, write
//! db.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] discovers the cluster from any node's address and sends each operation directly to an owner of its key.
//! Concurrent operations are batched automatically, so a thousand concurrent gets are as fast as one explicit batch.
//! The client runs its own I/O threads, and its futures work on any executor.
//!
//! # Writes
//!
//! * A put with the context of a read ([`Put::context`]) replaces exactly the versions that were read.
//! * A put without a context replaces the versions that its coordinator currently holds.
//! * A put with [`Put::as_sibling`] or [`Context::EMPTY`] replaces nothing and adds a version.
//! * In a strong bucket, [`Put::if_absent`] writes only if the key has no value, and a put with a context fails if the
//!   key has changed since the read.
//!
//! Concurrent writes become siblings: [`Found::siblings`] returns more than one value. Merge them and put the result
//! with that read's context, or let [`Bucket::update`] do it for you.
//!
//! # Errors
//!
//! A missing key is not an error. An [`Error`] reports whether the call may succeed later ([`Error::retryable`]) and
//! whether a failed write may still have been applied ([`Error::maybe_applied`]). By the time you see an error, the
//! client has already retried where it could. Reads are retried on other nodes. Writes are retried with the same
//! operation ID, which lets nodes deduplicate them.
//!
//! # Language bindings
//!
//! This crate's futures are built on [`Client::submit`], [`Client::cancel`] and [`Completer`]. The [`bridge`] module is
//! the interface for bindings to other languages.

#![warn(missing_docs)]

pub mod bridge;
mod bucket;
#[doc(hidden)]
pub mod buckets;
mod builder;
mod bytes_in;
mod client;
mod client_level;
#[doc(hidden)]
pub mod cluster_clock;
pub mod codec;
mod context;
mod credentials;
mod deadline;
mod driver;
mod engine;
mod entry;
mod error;
mod events;
mod expire;
mod expiry;
mod feed;
mod found;
#[doc(hidden)]
pub mod frontend;
mod group;
mod handle;
mod index;
mod list;
mod lock;
#[doc(hidden)]
pub mod machine;
mod many;
mod node;
mod open_calls;
pub mod operators;
mod random;
mod ranking;
mod read_cache;
mod recent_reads;
mod request;
mod retry;
mod routing;
mod scan;
mod session;
mod single_value;
mod submission;
#[cfg(feature = "testing")]
pub mod testing;
mod trace;
mod transaction;
mod transport;
pub mod types;
mod unsent;
mod update;
mod update_queue;
mod url;
mod view;
mod watch;

pub use bucket::Bucket;
pub use buckets::{BucketInfo, Compression, EnsureBucket, WhenFull};
pub use builder::Builder;
pub use bytes_in::IntoBytes;
pub use client::Client;
pub use codec::{Codec, TypedBucket};
pub use context::Context;
#[doc(hidden)]
pub use credentials::read_token_file;
pub use driver::jobs::NodeStats;
pub use entry::{DeleteEntry, PutEntry};
pub use error::{Details, Error};
pub use feed::{Feed, FeedChange, FeedEvent};
pub use found::{Absent, Found, Lookup, Stored};
pub use group::Group;
pub use index::{Index, IndexOptions, IndexQuery};
pub use list::{List, Page};
pub use lock::{Lock, LockRequest};
pub use many::{Batch, BatchError};
pub use node::{Held, Hint, Inspection, Node};
pub use ranking::{Ranking, RankingPage};
pub use request::{Delete, Exists, Get, Put, Touch};
pub use scan::{Scan, Scanned};
pub use session::Session;
pub use submission::Completer;
pub use transaction::{Accepts, Transaction};
pub use update::{Merged, Updated};
#[doc(hidden)]
pub use url::Url;
pub use view::{Explanation, Stats};
pub use watch::{Change, Marker, Watch};

pub use bytes::Bytes;
pub use dynamo::{
    hlc,
    ident::{Id, KeyName, NodeId, OpId},
    layout::{ConflictRule, Layout, Level, Member, MemberState, NodeIndex, View},
    operation::{Action, Address, Basis, Consistency, Operation, Outcome, Receipt, Reply, Sibling},
    segment::{InvalidSegment, Segment},
    version::{Actor, CausalContext, Content, Dot, Object, Version},
};
pub use schema::convert::{Counter, HintBacklog, PeerCount, PeerStatus, RepairRun, RepairStatus, RepairTask, Status};
pub use schema::indexes::{IndexInfo, IndexSpec};
