//! Spreads the two tables that all nodes share, the users and the cluster settings: to all nodes at the start and after a change, and later
//! to one after the other, so that those that were away get them, too.

use std::{sync::Arc, time::Duration};

use dynamo::{
    layout::Member,
    operation::{ErrorCode, Failure},
};
use futures_util::{StreamExt, stream};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    access::Access,
    clock::jitter,
    membership::{Membership, unblocked, upgrading::exchange_settings},
    peer::{Connector, RingClient},
};

/// How often this node compares its table with another one's. With a change that reached nobody, others are behind for about this time.
const COMPARE_EVERY: Duration = Duration::from_secs(5);

/// How many nodes are told of a change at the same time.
const AT_ONCE: usize = 32;

/// Keeps the tables of all nodes the same, for ever.
pub(crate) async fn spread(access: Arc<Access>, membership: Arc<Membership>, connector: Arc<Connector>) {
    let mut is_first = true;
    loop {
        let known = membership.ring_snapshot();
        let others: Vec<&Member> = known.others().map(|(_, member)| member).collect();
        let client = RingClient::new(Arc::clone(&connector));
        if is_first {
            let compared = stream::iter(&others).map(|member| compare(&access, &membership, &client, member));
            compared.buffer_unordered(AT_ONCE).collect::<()>().await;
        } else if !others.is_empty() {
            compare(&access, &membership, &client, others[jitter() as usize % others.len()]).await;
        }
        // The last member that was not prepared may have left the ring.
        let advancing = Arc::clone(&membership);
        if let Err(failure) = unblocked(move || advancing.advance_version()).await {
            tracing::warn!("{}", failure.message);
        }
        tokio::select! {
            () = access.changed.notified() => is_first = true,
            () = sleep(COMPARE_EVERY) => is_first = false,
        }
    }
}

/// A node that is away or older is asked again later.
async fn compare(access: &Access, membership: &Arc<Membership>, client: &RingClient, member: &Member) {
    let compared = match compare_users(access, client, member).await {
        Err(failure) if failure.code == ErrorCode::Unavailable => Err(failure),
        compared => compared.and(exchange_settings(membership, client, member, None).await),
    };
    if let Err(failure) = compared {
        tracing::debug!(peer = member.name, why = %failure.message, "users and settings could not be compared");
    }
}

/// Sends the table to a node that has another one, and merges that.
async fn compare_users(access: &Access, client: &RingClient, member: &Member) -> Result<(), Failure> {
    let table = access.snapshot().table.encode();
    let hash = xxh3_128(&table);
    let merged = match client.access(member, hash, &[]).await {
        Ok(theirs) if theirs.is_empty() => return Ok(()),
        Ok(_) => client.access(member, hash, &table).await,
        Err(failure) => Err(failure),
    };
    merged.and_then(|theirs| if theirs.is_empty() { Ok(()) } else { access.merge(&theirs) })
}
