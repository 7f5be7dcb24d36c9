//! Creates, verifies, restores and prunes backups of a running cluster (`docs/guides/backups.md`). This crate is a
//! client: nodes hold no storage credentials and know nothing of the format.
//!
//! A backup is a *manifest* that divides the key space into *ranges*. Each range is a chain of immutable files, called
//! *segments*: one with all its records, then one for each *walk* that found changes. Incremental backups from the
//! change log instead add *layers* of segments on top of the ranges. Backups share segments.
//!
//! From the bottom up: `envelope`, `folder`, `repository`, `lock`, `manifest`, `timeline`, `segment`, `layer` and
//! `scrub` are the storage; `cluster` is the interface to the nodes; `changes`, `majority`, `announcement`, `export`
//! and `import` move records; `create`, `verify`, `restore` and `prune` are the operations.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod announcement;
mod bug;
mod changes;
mod cluster;
mod create;
mod envelope;
mod export;
mod folder;
mod import;
mod layer;
mod location;
mod lock;
mod majority;
mod manifest;
mod prune;
mod repository;
mod restore;
mod s3_error;
mod scrub;
mod segment;
#[cfg(test)]
mod tests;
mod timeline;
mod verify;

use admin::{AdminError, ErrorKind};

pub use announcement::Announcement;
pub use create::{CreateOptions, Created, create, make_room};
pub use envelope::Key;
pub use import::Selection;
pub use manifest::{ids, summaries, summary};
pub use prune::{Pruned, Retention, prune};
pub use repository::Repository;
pub use restore::{RestoreOptions, Restored, restore};
pub use verify::{Verified, verify};

type Result<T> = std::result::Result<T, AdminError>;

/// Number of ranges processed concurrently: enough to overlap node requests, compression and storage I/O. It bounds
/// memory use.
const RANGES_IN_FLIGHT: usize = 4;

/// Number of manifests read concurrently, so that a day of backups, one per minute, takes few round trips.
const MANIFESTS_IN_FLIGHT: usize = 32;

/// Receives the progress of an operation.
pub trait Observer {
    /// Reports the start of a phase, such as "verifying".
    fn phase(&self, name: &'static str);
    /// Reports that a further fraction `share` of the phase is done.
    fn advance(&self, share: f64, records: u64);
    /// Reports a message for the operator. The operation continues.
    fn note(&self, message: &str);
}

/// The error code of a missing, truncated or altered object.
pub const DAMAGED: &str = "corrupt";

/// The error code of a write for which the location has no space or quota.
pub const FULL: &str = "location_full";

fn damaged(name: &str, problem: &str) -> AdminError {
    let error = AdminError::failed(format!("the backup is damaged: {name} {problem}"));
    AdminError { code: DAMAGED, ..error.next("choose another with --backup, or run `quorate backup create --full`") }
}

fn refused(message: impl Into<String>) -> AdminError {
    AdminError::new(ErrorKind::Refused, message)
}

fn random<const BYTES: usize>() -> Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes).map_err(|error| AdminError::failed(format!("can't get random numbers: {error}")))?;
    Ok(bytes)
}

/// Runs CPU-bound work on another thread.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|error| AdminError::failed(error.to_string()))?
}
