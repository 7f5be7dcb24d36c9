//! Drives [`dynamo::reap`]: runs this node's jobs in audits, leads audits if it is the leader, and strips expired
//! values while audits can't complete.

mod hints;
mod jobs;
mod leader;
mod leftovers;
mod requests;
mod tasks;

use futures_util::future::join4;

use crate::Host;

pub use self::requests::{answer, poll_run, request_run, scope};

/// Never returns. Scans may block on the disk, so this needs a thread of its own.
pub async fn run(host: &impl Host) {
    join4(jobs::run_jobs(host), jobs::strip_when_needed(host), leader::lead(host), leftovers::sync_leftovers(host))
        .await;
}
