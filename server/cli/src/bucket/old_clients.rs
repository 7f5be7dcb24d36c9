//! The warning that a cluster's first strong bucket locks out clients of the first release, which refuse a ring with a conflict rule that they
//! don't know. A node can't serve them another ring: their requests are the same, byte for byte, as those of c68df649, which need the rule.

use std::collections::BTreeSet;

use dynamo::layout::{BucketProperties, ConflictRule};
use server::upgrade_state::STRONG_BUCKET_WARNING;

use crate::client::{ClientsRequest, ConnectedClient, Session};

/// Most clients that are named.
const NAMED_MAX: usize = 20;

/// Warns if a bucket with these properties would be the first strong one, and names the connected clients that may be of that release.
/// Only operators may list clients; others get the warning alone.
pub(super) async fn warn(session: &Session, properties: &BucketProperties) {
    if properties.conflict_rule != ConflictRule::Strong || session.layout().has_strong_bucket() {
        return;
    }
    eprintln!("warning: {STRONG_BUCKET_WARNING}");
    let replies = session.ask(&session.present(), async |node| node.clients(ClientsRequest::default()).await).await;
    let clients = replies.iter().flat_map(|reply| reply.answer.iter().flatten()).filter(|client| may_be_old(client));
    let describe = |client: &ConnectedClient| {
        let host = client.address.rsplit_once(':').map_or(&*client.address, |(host, _)| host);
        format!("{} at {host}", client.client.escape_debug())
    };
    let suspects: BTreeSet<String> = clients.map(describe).collect();
    if !suspects.is_empty() {
        eprintln!(
            "warning: these connected clients may be of that release; upgrade them before they restart or the ring changes:"
        );
    }
    suspects.iter().take(NAMED_MAX).for_each(|client| eprintln!("  {client}"));
    if suspects.len() > NAMED_MAX {
        eprintln!("  and {} more; `quorate clients` lists all", suspects.len() - NAMED_MAX);
    }
}

/// That release has no users, TLS or HTTP. An application may give its client any name.
fn may_be_old(client: &ConnectedClient) -> bool {
    let is_later = match client.client.split_once('/') {
        Some(("quorate" | "quorate-http", _)) => true,
        Some((program, version)) => program.starts_with("quorate-") && version != "0.1.0",
        None => client.client == "HTTP",
    };
    !is_later && !client.is_encrypted && client.user.is_empty()
}
