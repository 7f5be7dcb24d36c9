//! Performs the I/O for a [`Task`], one of the state machines that purge tombstones. It sends the task's requests to
//! the store, to this node's own handler or to peers, and feeds the answers back.

use std::time::Duration;

use dynamo::{
    acceptor::{AcceptorReply, Ballot},
    layout::{Layout, Member, NodeIndex},
    operation::{ErrorCode, Failure},
    reap::{Answer, Ask, Next, Reply, Request, Task},
    replica::WriteOperation,
};
use futures_util::{
    FutureExt, StreamExt,
    stream::{self, FuturesUnordered},
};
use schema::convert::BallotRequest;

use super::{
    registers,
    requests::{answer, write_all},
};
use crate::{ClusterState, Event, Host};

/// The maximum number of a task's concurrent calls.
const CALLS_MAX: usize = 32;

/// Limits on the reaper's own operations in flight, and on the bytes of their records. A batch shares its commits.
pub(super) const BATCH_OPERATIONS_MAX: usize = 256;
pub(super) const BATCH_BYTES_MAX: u64 = 2 << 20;

/// Timers have this resolution, so shorter pauses are added up.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(2);

/// Runs a task that was created under `layout`, unless `is_wanted` reports that its audit was abandoned. After scans
/// and writes it pauses for as long as they took, which leaves the CPU and the store's writers to clients half of the
/// time. A node that is short of space pauses only after scans that have found nothing: clients would otherwise fill it
/// faster than it is freed, and have their writes refused.
pub(super) async fn run<T: Task>(
    host: &impl Host,
    layout: &Layout,
    task: &mut T,
    is_wanted: impl Fn() -> bool,
) -> Result<T::Output, Failure> {
    let (peers, mut answers, mut owed) = (host.fork(), Vec::new(), Duration::ZERO);
    while is_wanted() {
        let is_urgent = host.reaping().progress().is_short_of_space;
        task.set_urgent(is_urgent);
        match task.next(std::mem::take(&mut answers)) {
            Next::End(output) => return Ok(output),
            Next::Wait(ms) => host.sleep(Duration::from_millis(ms)).await,
            Next::Ask(asks) => {
                let (began, is_paced) = (
                    host.uptime(),
                    asks.iter().any(is_heavy) && !asks.iter().any(|ask| matches!(ask, Ask::Regions(_))),
                );
                // Unordered, so that the timeouts of silent nodes overlap.
                let call = |(at, ask)| execute(&peers, layout, ask).map(move |answer| (at, answer));
                let mut ended: Vec<(usize, _)> =
                    stream::iter(asks).enumerate().map(call).buffer_unordered(CALLS_MAX).collect().await;
                ended.sort_unstable_by_key(|(at, _)| *at);
                answers = ended.into_iter().map(|(_, answer)| answer.unwrap_or_else(Answer::Failed)).collect();
                let is_fruitless = matches!(&answers[..], [Answer::Page { candidates, .. }] if candidates.is_empty());
                if is_paced && is_urgent && !is_fruitless {
                    // A scan does not yield to this thread's other tasks.
                    host.sleep(Duration::ZERO).await;
                } else if is_paced {
                    owed += host.elapsed(began);
                }
                if owed >= PAUSE_MIN {
                    host.sleep(std::mem::take(&mut owed)).await;
                }
            }
        }
    }
    Err(Failure::new(ErrorCode::Unavailable, "the audit was abandoned"))
}

/// Whether this node is the first live one of a partition's owners. Any owner may free a key, but each starts with the
/// partitions for which it is first.
pub(super) fn is_first(host: &impl Host, mut owners: impl Iterator<Item = NodeIndex>) -> bool {
    let known = host.members();
    let is_up = |owner: &NodeIndex| {
        Some(*owner) == known.me || known.layout().member(*owner).is_some_and(|member| !host.is_down(member.id))
    };
    owners.find(is_up) == known.me
}

fn is_heavy(ask: &Ask) -> bool {
    matches!(
        ask,
        Ask::Scan { .. } | Ask::Strip { .. } | Ask::Settle { .. } | Ask::Node { request: Request::Remove { .. }, .. }
    )
}

async fn execute(host: &impl Host, layout: &Layout, ask: Ask) -> Result<Answer, Failure> {
    match ask {
        Ask::Scan { view, after, filter } => {
            // A damaged page must not stop reaping elsewhere. The store reports the damage itself.
            host.scan(&view, after, &filter).or_else(|failure| {
                tracing::debug!(target: "server::reaper::tasks", partition = view.prefix, why = %failure.message, "reaping skipped a partition");
                Ok(Answer::Page { candidates: Vec::new(), next: None }) })
        }
        Ask::Strip { view, clock, store_keys } => {
            let strip = |store_key| WriteOperation::Strip { view, store_key, clock };
            Ok(Answer::Reply(write_all(host, store_keys.into_iter().map(strip).collect()).await))
        }
        Ask::Settle { view, records } => registers::settle(host, view, &records).await.map(Answer::Reply),
        Ask::Regions(ask) => host.ask_regions(ask).await.map(Answer::Reply),
        Ask::Acceptors => check_newest(host, layout).await.map(|()| Answer::Reply(Reply::Working)),
        Ask::Node { to, request } => {
            host.observe(Event::AuditRequest(&request));
            let reply = match layout.member(to) {
                Some(member) if member.id == host.id() => answer(host, request).await,
                Some(member) if host.is_skipped(member.id) => {
                    let message = format!("node {} is down; the request was not sent", member.name);
                    Err(Failure::new(ErrorCode::Unavailable, message))
                }
                Some(member) => host.reap(member, &request).await,
                None => Err(Failure::new(ErrorCode::StaleView, "the node is not in the ring")),
            };
            reply.map(Answer::Reply)
        }
    }
}

/// Succeeds only if no successor of the layout was decided before the call.
pub async fn check_newest(host: &impl Host, layout: &Layout) -> Result<(), Failure> {
    let mut votes: FuturesUnordered<_> =
        layout.acceptors().map(|to| has_accepted_nothing(host, to, layout.epoch + 1)).collect();
    let mut count = 0;
    while let Some(vote) = votes.next().await {
        count += usize::from(vote);
        if count > layout.electors.len() / 2 {
            return Ok(());
        }
    }
    Err(Failure::new(ErrorCode::Unavailable, "a ring change is being decided, or most acceptors are not responding"))
}

/// Prepares with the ballot that the acceptor has already promised, which preempts no proposer.
async fn has_accepted_nothing(host: &impl Host, to: &Member, epoch: u64) -> bool {
    let mut reply = host.vote(to, &BallotRequest { epoch, ballot: Ballot::NONE, layout: None }).await;
    if let Ok(AcceptorReply::Refused(ballot)) = reply {
        reply = host.vote(to, &BallotRequest { epoch, ballot, layout: None }).await;
    }
    if let Ok(AcceptorReply::Promised(Some(_))) = reply {
        host.reaping().progress().undecided_epoch = epoch;
    }
    reply == Ok(AcceptorReply::Promised(None))
}
