//! The reaper thread of a node: it carries out what [`dynamo::reap`] decides. It does this node's jobs in audits, leads
//! the audits if this node is the leader, and strips expired values while audits can't complete.
//!
//! It has a thread of its own because its scans may wait for the disk, and its own connections, opened for each task.

mod hints;
mod jobs;
mod leading;
mod leftovers;
mod requests;
mod tasks;

use std::sync::Arc;

pub(crate) use self::requests::{answer, answer_operator, status};
use crate::{lifecycle::NodePhase, worker::NodeParts};

/// The body of the thread. It ends when the node drains, and the audit with it.
pub(crate) async fn serve(node: &Arc<NodeParts>) {
    let mut phase = node.lifecycle.phase();
    tokio::select! {
        _ = phase.wait_for(|phase| *phase != NodePhase::Serving) => {}
        () = jobs::run_jobs(node) => {}
        () = jobs::strip_when_needed(node) => {}
        () = leading::lead(node) => {}
        () = leftovers::sync_leftovers(node) => {}
    }
}
