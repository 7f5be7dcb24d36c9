//! Client diagnostics: statistics, and `explain`, which shows a key's partition, owners and current coordinators.

use std::{rc::Rc, sync::atomic::Ordering};

use dynamo::{
    ident::Id,
    layout::{NodeIndex, View},
    operation::Address,
};

use crate::{
    Error,
    driver::{Shared, jobs::NodeStats},
};

/// A key's partition and owners, and the nodes that would currently coordinate its requests.
#[derive(Clone, Debug)]
pub struct Explanation {
    /// The key's position on the ring: MD5(bucket, 0, key). The items of a group share the first 32 bits.
    pub id: Id,
    /// The key's partition.
    pub partition: u32,
    /// The partition's active configurations (sets of owners). There are several while it moves to new owners.
    pub view: View,
    /// The epoch (version number) of the layout that this result is based on.
    pub epoch: u64,
    /// The owners in order of preference.
    pub owners: Vec<NodeStats>,
    /// The node that would coordinate a read now. Reads are balanced across owners, so the next one may use another
    /// node.
    pub read_coordinator: Option<NodeIndex>,
    /// The node that would coordinate a write now.
    pub write_coordinator: Option<NodeIndex>,
}

/// A client's cumulative statistics and current load.
#[derive(Clone, Debug, Default)]
pub struct Stats {
    /// Operations that succeeded.
    pub succeeded: u64,
    /// Operations that failed.
    pub failed: u64,
    /// Operations that were canceled.
    pub cancelled: u64,
    /// Attempts beyond the first.
    pub retries: u64,
    /// Calls sent to nodes. Each carries a batch of operations.
    pub calls: u64,
    /// Operations sent in those calls.
    pub operations_sent: u64,
    /// Connections that were lost.
    pub disconnects: u64,
    /// The number of layout fetches.
    pub refreshes: u64,
    /// Operations in flight.
    pub in_flight: usize,
    /// Operations queued because the in-flight limit was reached.
    pub waiting: usize,
    /// The remaining retry budget. A retry costs up to 14 tokens, and a success refunds 1.
    pub retry_tokens: u32,
    /// The epoch of the layout.
    pub epoch: u64,
    /// The nodes in the layout.
    pub nodes: Vec<NodeStats>,
}

pub(crate) async fn stats(shared: &Shared) -> Result<Stats, Error> {
    let layout = shared.layout();
    let refreshes = shared.refreshes.load(Ordering::Relaxed);
    let mut stats = Stats { epoch: layout.epoch, refreshes, ..Stats::default() };
    for thread in 0..shared.queues.len() {
        let view = shared.on_thread(thread, |driver| std::future::ready(driver.view())).await?;
        stats.succeeded += view.counts.succeeded;
        stats.failed += view.counts.failed;
        stats.cancelled += view.counts.cancelled;
        stats.retries += view.counts.retries;
        stats.calls += view.counts.calls;
        stats.operations_sent += view.counts.operations_sent;
        stats.disconnects += view.counts.disconnects;
        stats.in_flight += view.in_flight;
        stats.waiting += view.waiting;
        stats.retry_tokens += view.budget_tokens;
        merge_nodes(&mut stats.nodes, view.nodes);
    }
    Ok(stats)
}

pub(crate) async fn explain(shared: &Shared, address: Address) -> Result<Explanation, Error> {
    let id = address.store_key.id();
    let layout = shared.layout();
    let partition = layout.partition(&id);
    let work = move |driver: Rc<crate::driver::Driver>| std::future::ready((driver.view(), driver.coordinators(&id)));
    let thread = shared.thread_of_key(&address.store_key);
    let (view, (read_coordinator, write_coordinator)) = shared.on_thread(thread, work).await?;
    let owners = layout.owners(partition).filter_map(|node| view.nodes.get(usize::from(node.0)).cloned()).collect();
    Ok(Explanation {
        id,
        partition,
        view: layout.view(partition),
        epoch: layout.epoch,
        owners,
        read_coordinator,
        write_coordinator,
    })
}

/// Merges another I/O thread's view of the nodes.
fn merge_nodes(nodes: &mut Vec<NodeStats>, seen: Vec<NodeStats>) {
    for (at, seen) in seen.into_iter().enumerate() {
        match nodes.get_mut(at) {
            Some(node) => {
                node.connected |= seen.connected;
                node.usable &= seen.usable;
                node.in_flight += seen.in_flight;
                node.latency = node.latency.max(seen.latency);
                node.load = node.load.max(seen.load);
            }
            None => nodes.push(seen),
        }
    }
}
