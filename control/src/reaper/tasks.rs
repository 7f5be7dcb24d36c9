//! Runs a [`Task`] of reaping: its requests go to the store, to this node's own handler, or to peers.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    layout::Layout,
    operation::{ErrorCode, Failure},
    reap::{Answer, Ask, Next, Request, Task},
    replica::WriteOperation,
};
use futures_util::{StreamExt, stream};
use store::SweepPage;
use tokio::time::sleep;

use super::requests::{answer, write_all};
use crate::{peer::RingClient, region_handle::Message, worker::NodeParts};

/// Most nodes that are asked at the same time.
const CALLS_MAX: usize = 32;

/// Timers have this resolution, so shorter pauses are added up.
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// Runs a task that was created under `layout`, unless `is_wanted` says that its audit was abandoned. After scans and
/// writes it pauses for as long as they took, which leaves the CPU and the store's writers to clients half of the time.
pub(super) async fn run<T: Task>(
    node: &Arc<NodeParts>,
    layout: &Layout,
    task: &mut T,
    is_wanted: impl Fn() -> bool,
) -> Result<T::Output, Failure> {
    let (peers, mut answers, mut owed) = (node.ring_client(), Vec::new(), Duration::ZERO);
    while is_wanted() {
        match task.next(std::mem::take(&mut answers)) {
            Next::End(output) => return Ok(output),
            Next::Wait(ms) => sleep(Duration::from_millis(ms)).await,
            Next::Ask(asks) => {
                let (began, is_paced) = (
                    Instant::now(),
                    asks.iter().any(is_heavy) && !asks.iter().any(|ask| matches!(ask, Ask::Regions(_))),
                );
                let calls = stream::iter(asks).map(|ask| carry_out(node, &peers, layout, ask));
                answers = calls.buffered(CALLS_MAX).map(|answer| answer.unwrap_or_else(Answer::Failed)).collect().await;
                if is_paced {
                    owed += began.elapsed();
                }
                if owed >= PAUSE_MIN {
                    sleep(std::mem::take(&mut owed)).await;
                }
            }
        }
    }
    Err(Failure::new(ErrorCode::Unavailable, "the audit was abandoned"))
}

fn is_heavy(ask: &Ask) -> bool {
    matches!(ask, Ask::Scan { .. } | Ask::Strip { .. } | Ask::Node { request: Request::Remove { .. }, .. })
}

async fn carry_out(node: &Arc<NodeParts>, peers: &RingClient, layout: &Layout, ask: Ask) -> Result<Answer, Failure> {
    match ask {
        Ask::Scan { view, after, filter } => {
            // A damaged page must not stop reaping elsewhere. The store reports the damage itself.
            let SweepPage { candidates, next } = node.store.sweep(&view, after, &filter).unwrap_or_else(|failure| {
                tracing::debug!(partition = view.prefix, why = %failure.message, "reaping skipped a partition");
                SweepPage::default()
            });
            Ok(Answer::Page { candidates, next })
        }
        Ask::Strip { view, clock, store_keys } => {
            let strip = |store_key| WriteOperation::Strip { view, store_key, clock };
            Ok(Answer::Reply(write_all(node, store_keys.into_iter().map(strip).collect()).await))
        }
        Ask::Regions(ask) => node.regions.ask(|answer| Message::Audit(ask, answer)).await.map(Answer::Reply),
        Ask::Node { to, request } => {
            let reply = match layout.member(to) {
                Some(member) if member.id == node.membership.id => answer(node, request).await,
                Some(member) => peers.reap(member, &request).await,
                None => Err(Failure::new(ErrorCode::StaleView, "the node is not in the ring")),
            };
            reply.map(Answer::Reply)
        }
    }
}
