//! The Quorate client.
//!
//! ```no_run
//! # async fn example() -> Result<(), quorate::Error> {
//! let db = quorate::Client::connect("127.0.0.1:7601").await?;
//! db.put("greeting", "hello").await?;
//! if let Some(found) = db.get("greeting").await? {
//!     println!("{:?}", found.value()?);           // an error if there are siblings: found.siblings() has them all
//!     db.put("greeting", "good day").context(found.context()).await?; // replaces exactly what was read
//! }
//! let carts = db.bucket("carts");
//! carts.update("ann", |values| values.concat()).await?; // read, merge, write
//! db.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] finds its cluster from any address, learns which nodes own which keys, and sends each operation
//! directly to an owner. Operations that are made while a call to a node is under way are batched in the next one, so a
//! thousand concurrent single gets are as fast as a batch. Futures need no particular executor: the client has its own
//! I/O threads.
//!
//! # Ways to put
//! * With the context of a read ([`Put::context`]) it replaces exactly the versions that were read.
//! * Without a context it replaces the versions that its coordinator has at that moment.
//! * In a strong bucket, with [`Put::if_absent`], it writes only if the key has no value, and a write with a context fails
//!   unless the key still has what was read.
//! * As a sibling ([`Put::as_sibling`], or with [`Context::EMPTY`]) it replaces nothing and adds a version.
//!
//! Concurrent writes become siblings: [`Found::siblings`] has more than one value. Merge them and put the result with
//! the context of that read, or let [`Client::update`] do it.
//!
//! # Errors
//! A missing key is not an error. An [`Error`] says whether the call may succeed later ([`Error::retryable`]) and
//! whether a write may have been applied all the same ([`Error::maybe_applied`]). The client has then already retried
//! what can be retried: reads at other nodes; writes with the same operation id, by which nodes recognise them, so that
//! no write is applied twice.
//!
//! # Other languages
//! [`Client::submit`], [`Client::cancel`] and [`Completer`] are the whole core; the futures of this crate are built on
//! them. [`bridge`] is the interface for clients in other languages.

#![warn(missing_docs)]

pub mod bridge;
mod bucket;
mod builder;
mod bytes_in;
mod client;
mod context;
mod credentials;
mod deadline;
mod driver;
mod engine;
mod entry;
mod error;
mod events;
mod found;
mod handle;
mod lock;
#[doc(hidden)]
pub mod machine;
mod many;
mod node;
mod open_calls;
pub mod operators;
mod outlet;
mod random;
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
mod transport;
mod update;
mod update_queue;
mod view;
mod watch;

pub use bucket::Bucket;
pub use builder::Builder;
pub use bytes_in::IntoBytes;
pub use client::Client;
pub use context::Context;
pub use driver::jobs::NodeStats;
pub use entry::{DeleteEntry, PutEntry};
pub use error::{Details, Error};
pub use found::{Absent, Found, Lookup, Stored};
pub use lock::{Lock, LockRequest};
pub use many::Batch;
pub use node::{Held, Hint, Inspection, Node};
pub use request::{Delete, Exists, Get, Put};
pub use scan::{Scan, Scanned};
pub use session::Session;
pub use submission::Completer;
pub use view::{Explanation, Stats};
pub use watch::{Change, Marker, Watch};

pub use bytes::Bytes;
pub use dynamo::{
    hlc,
    ident::{Id, NodeId, OpId},
    layout::{Layout, Level, Member, MemberState, NodeIndex, View},
    operation::{Action, Address, Basis, Consistency, Operation, Outcome, Receipt, Reply, Sibling},
    version::{Actor, CausalContext, Content, Dot, Object, Version},
};
pub use schema::convert::{Counter, HintBacklog, PeerStatus, RepairRun, RepairStatus, RepairTask, Status};
