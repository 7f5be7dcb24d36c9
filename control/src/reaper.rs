//! The background tasks that purge tombstones and expired values, by the rules in [`dynamo::reap`].
//!
//! A record is purged only after an *audit*, a cluster-wide check that no older copy of it is left. These tasks execute
//! this node's steps of each audit, and start audits if it is the leader. They also free the bytes of expired values
//! while audits can't complete, and evict entries from cache buckets.

mod backlog;
mod eviction;
mod hints;
mod jobs;
mod leader;
mod leftovers;
mod registers;
mod requests;
mod tasks;
mod warm_up;

use futures_util::future::{join, join5};

use crate::Host;

pub use self::{
    requests::{answer, leader, poll_run, request_run, scope},
    tasks::check_newest,
};

/// Never returns. Scans may block on the disk, so this needs a thread of its own.
pub async fn run(host: &impl Host) {
    let leftovers = join(leftovers::sync_leftovers(host), registers::settle_after_audits(host));
    let space = join(jobs::watch_space(host), jobs::strip_when_needed(host));
    join5(jobs::run_jobs(host), space, leader::lead(host), leftovers, eviction::evict(host)).await;
}
