//! The thread for cross-region replication. It runs the [`Replicator`], and passes it messages from the node's other
//! threads. It sleeps if the cluster has no regions.

pub(crate) mod client;
mod host;
mod operator;

use std::{rc::Rc, sync::Arc, time::Duration};

use control::regions::{Config, Host, Replicator, Request};
use dynamo::operation::{ErrorCode, Failure};
use schema::convert::SetBucket;
use server::{
    process::lifecycle::NodePhase,
    worker::{NodeParts, region_handle::Message},
};
use tokio::{sync::oneshot, time::sleep};

use self::host::RegionHost;

const LOG: &str = "server::regions";

/// How often a stopping node checks whether its queues are empty.
const FLUSH_POLL_MS: u64 = 5;

type Shared = Rc<Replicator<RegionHost>>;

/// The body of the thread. It ends when the node has stopped.
pub(crate) async fn serve(node: &Arc<NodeParts>) {
    let Some(mut messages) = node.regions.take_receiver() else { return };
    let (mut phase, mut lists) = (node.lifecycle.phase(), node.membership.regions.known.subscribe());
    let queue_bytes_max = node.config.memory.scale(Config::DEFAULT.queue_bytes_max);
    let replicator = Replicator::start(RegionHost::new(node), Config { queue_bytes_max, ..Config::DEFAULT });
    let receiving = async {
        loop {
            let message = tokio::select! {
                message = messages.recv() => message,
                _ = lists.changed() => None,
            };
            // Apply a new list of regions first, because the message's sender may already have acted on it.
            if lists.borrow_and_update().has_changed() || message.is_none() {
                replicator.on_list_changed();
            }
            message.into_iter().for_each(|message| handle(&replicator, message));
        }
    };
    replicator.host().spawn(Box::pin(fetch_lists(Rc::clone(&replicator))));
    replicator.host().spawn(Box::pin(publish_links(Rc::clone(&replicator))));
    tokio::select! {
        _ = phase.wait_for(|phase| *phase == NodePhase::Stopped) => {}
        () = receiving => {}
    }
}

fn handle(replicator: &Shared, message: Message) {
    let (this, host) = (Rc::clone(replicator), replicator.host());
    match message {
        Message::Stream(records) => {
            host.node.regions.note_received(&records);
            records.into_iter().for_each(|(store_key, record)| this.stream(store_key, record));
        }
        Message::Replicate(writes, deadline, to) => {
            let replies = this.replicate(writes, deadline);
            answer(host, to, async { Ok(replies.await) });
        }
        Message::Forward(operations, deadline, to) => {
            answer(host, to, async move { Ok(this.forward(operations, deadline).await) });
        }
        Message::Call(origin, mut call, arrived, to) => answer(host, to, async move {
            deduct_wait(&mut call.request, arrived.elapsed())?;
            Ok(this.receive(origin, *call).await)
        }),
        Message::Operator(action, to) => answer(host, to, async move { operator::answer(&this, action).await }),
        Message::SetBucket(SetBucket { bucket, properties, before }, to) => {
            answer(host, to, async move { this.set_bucket(bucket, before, properties).await });
        }
        Message::ConfirmBucket(name, properties, to) => {
            answer(host, to, async move { this.confirm_bucket(name, properties).await });
        }
        Message::Audit(ask, to) => answer(host, to, async move { this.answer_audit(ask).await }),
        Message::Drain(to) => answer(host, to, async move { this.drain().await }),
        Message::AwaitQueues(to) => answer(host, to, async move { this.await_queues().await }),
        Message::Pull(position, to) => answer(host, to, async move { this.pull_from_primary(position).await }),
        Message::Turn(to) => drop(to.send(Ok(()))),
        Message::Flush(to) => answer(host, to, async move {
            while !this.is_flushed() {
                this.host().sleep(FLUSH_POLL_MS).await;
            }
            Ok(())
        }),
    }
}

/// Charges forwarded strong operations for the time that they may have waited in a stall of this node. Otherwise a
/// write could overwrite what its client wrote after giving up. The wait is an upper bound, so operations that it would
/// leave little time are refused, and a sender that is still waiting repeats them.
fn deduct_wait(request: &mut Request, waited: Duration) -> Result<(), Failure> {
    let Request::Execute { budget_ms, .. } = request else { return Ok(()) };
    let waited_ms = waited.as_millis() as u64;
    if waited_ms > *budget_ms / 2 {
        return Err(Failure::new(ErrorCode::Unavailable, "the request has waited in a stalled node; nothing was done"));
    }
    *budget_ms -= waited_ms;
    Ok(())
}

fn answer<T: 'static>(host: &RegionHost, to: oneshot::Sender<T>, work: impl Future<Output = T> + 'static) {
    host.spawn(Box::pin(async { drop(to.send(work.await)) }));
}

/// Fetches the list from members that report a later term, forever.
async fn fetch_lists(replicator: Shared) {
    let mut ahead = replicator.host().node.membership.regions.ahead.subscribe();
    ahead.mark_changed();
    while ahead.changed().await.is_ok() {
        let Some(node) = *ahead.borrow() else { continue };
        replicator.learn_from(node).await;
    }
}

/// Publishes the links for metrics and status, and logs those that go up or down, forever.
async fn publish_links(replicator: Shared) {
    let host = replicator.host();
    drop(host.node.membership.regions.known.subscribe().wait_for(Option::is_some).await);
    while let Some(known) = host.membership() {
        let named = replicator.link_reports().into_iter().map(|link| (known.list.name(link.region).to_owned(), link));
        let before = host.node.regions.links.send_replace(named.collect());
        for (region, link) in &*host.node.regions.links.borrow() {
            match (before.iter().any(|(_, old)| old.region == link.region && old.is_up), link.is_up) {
                (false, true) => tracing::info!(target: LOG, region, "connected to a region"),
                (true, false) => {
                    tracing::warn!(target: LOG, region, why = link.error, "lost the connection to a region")
                }
                (true, true) | (false, false) => {}
            }
        }
        host.client.close_idle();
        sleep(Duration::from_millis(Config::DEFAULT.tick_ms)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, ErrorCode, Request, deduct_wait};

    #[test]
    fn a_stall_shortens_a_forwarded_timeout_by_up_to_half() {
        let left_after = |waited_ms| {
            let mut request = Request::Execute { operations: Vec::new(), budget_ms: 2_000 };
            deduct_wait(&mut request, Duration::from_millis(waited_ms)).map_err(|failure| failure.code)?;
            let Request::Execute { budget_ms, .. } = request else { unreachable!() };
            Ok(budget_ms)
        };
        assert_eq!([0, 1_000, 1_001].map(left_after), [Ok(2_000), Ok(1_000), Err(ErrorCode::Unavailable)]);
    }
}
