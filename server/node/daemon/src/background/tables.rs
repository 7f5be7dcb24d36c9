//! Anti-entropy for the user table and the cluster settings. A node pushes both to all peers at startup and after a
//! change, and otherwise syncs with one random peer at a time. While its user table is *pending* (not received yet), it
//! polls all peers.
//!
//! In a large ring, a node pushes only to a logarithmic number of peers ([`topology::successors`]), and each node whose
//! user table changes as a result does the same.

use std::time::{Duration, Instant};

use control::{Host, upgrade::exchange_settings};
use dynamo::{
    layout::{Member, NodeIndex},
    operation::{ErrorCode, Failure},
    ring::topology,
};
use futures_util::{StreamExt, stream};
use server::{membership::RingSnapshot, process::clock::jitter};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_128;

use crate::host::NodeHost;

const LOG: &str = "server::maintenance::spread";

/// The interval between syncs, and so the typical staleness after a failed push.
const SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// While the user table is pending, the backoff is the time waited so far divided by this, within the limits below. The
/// initial members of a new ring therefore sync quickly, and a long wait costs little.
const PENDING_PAUSE_DIVISOR: u32 = 20;
const PENDING_PAUSE_MIN: Duration = Duration::from_millis(10);
const PENDING_PAUSE_MAX: Duration = Duration::from_millis(500);

/// How often to log a warning that the user table is still pending.
const PENDING_WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The fan-out of a push.
const CALLS_MAX: usize = 32;

/// Runs the sync loop. Never returns.
pub(crate) async fn spread(host: &NodeHost) {
    let (access, membership) = (&host.node.access, &host.node.membership);
    let (mut is_first, started) = (true, Instant::now());
    let (mut warned, mut is_overdue) = (started, false);
    loop {
        let known = membership.ring_snapshot();
        let others: Vec<&Member> = known.others().map(|(_, member)| member).collect();
        let client = host.fork();
        let mut answers: Vec<Option<bool>> = Vec::new();
        if is_first || access.is_pending() {
            let asks_all = match access.is_pending() {
                // In a new ring, one node must get replies from a majority, or from all: a Paxos acceptor or, if that takes too
                // long, any node.
                true => std::mem::take(&mut is_overdue) || known.is_acceptor(membership.id) || !known.is_large(),
                false => !access.is_relayed(),
            };
            let asked = if asks_all { others.clone() } else { successors(&known) };
            let compared = stream::iter(asked).map(|member| compare(&client, member));
            answers = compared.buffer_unordered(CALLS_MAX).collect().await;
            // The majority is counted over all members, not only those asked.
            answers.resize(others.len(), None);
        } else if !others.is_empty() {
            compare(&client, others[jitter() as usize % others.len()]).await;
        }
        // The last member that was not prepared for an upgrade may have left the ring.
        if let Err(failure) = host.blocking(|host| host.advance_version()).await {
            tracing::warn!(target: LOG, "{}", failure.message);
        }
        if access.is_pending()
            && access.is_settled_by(&answers, known.me.is_some())
            && let Err(failure) = host.blocking(|host| host.node.access.end_pending()).await
        {
            tracing::warn!(target: LOG, "{}", failure.message);
        }
        let mut pause = SYNC_INTERVAL;
        if access.is_pending() {
            pause = (started.elapsed() / PENDING_PAUSE_DIVISOR).clamp(PENDING_PAUSE_MIN, PENDING_PAUSE_MAX);
            if known.is_large() {
                pause = PENDING_PAUSE_MAX;
            }
            if warned.elapsed() >= PENDING_WARNING_INTERVAL {
                (warned, is_overdue) = (Instant::now(), true);
                tracing::warn!(
                    target: LOG,
                    "this node started on an empty disk and will not serve clients until it knows whether its \
                     cluster has users; start the other nodes. If the cluster is new and some of its founding nodes \
                     are down, restart this node once with --found"
                );
            }
        }
        tokio::select! {
            () = access.changed.notified() => is_first = true,
            () = sleep(pause) => is_first = false,
        }
    }
}

/// This node's successors among the members that are not known to be down.
fn successors(known: &RingSnapshot) -> Vec<&Member> {
    let live = known.others().filter(|(_, member)| !known.is_skipped(member.id));
    let live: Vec<NodeIndex> = live.map(|(index, _)| index).collect();
    let me = known.me.unwrap_or_else(|| NodeIndex((jitter() % known.nodes() as u64) as u16));
    topology::successors(me, &live).filter_map(|index| known.layout().member(index)).collect()
}

/// Syncs both tables with a peer. Returns whether its users are pending, or `None` if their sync failed.
async fn compare(client: &NodeHost, member: &Member) -> Option<bool> {
    let users = compare_users(client, member).await;
    let is_pending = users.as_ref().ok().copied();
    let compared = match users {
        Err(failure) if failure.code == ErrorCode::Unavailable => Err(failure),
        compared => compared.and(exchange_settings(client, member, None).await),
    };
    if let Err(failure) = compared {
        tracing::debug!(target: LOG, peer = member.name, why = %failure.message, "could not sync users and settings");
    }
    is_pending
}

/// Exchanges and merges the users if the hashes differ. Returns whether the peer's table is pending.
pub(crate) async fn compare_users(client: &NodeHost, member: &Member) -> Result<bool, Failure> {
    let access = &client.node.access;
    let table = access.snapshot().table.encode();
    let hash = xxh3_128(&table);
    let (mut theirs, mut is_pending) = client.access(member, hash, &[]).await?;
    if !theirs.is_empty() {
        (theirs, is_pending) = client.access(member, hash, &table).await?;
    }
    if !theirs.is_empty() {
        access.merge(&theirs)?;
    }
    Ok(is_pending)
}
