//! Finds connected clients that may run Quorate's first release, which can't use a cluster that has a strong
//! (linearizable) bucket.

use std::collections::BTreeSet;

use crate::{
    client::{ClientsRequest, ClusterConnection, ConnectedClient},
    clients,
};

/// Returns the connected clients that may run the first release. Empty unless the caller is an operator.
pub async fn connected(connection: &ClusterConnection) -> BTreeSet<String> {
    let replies = clients::query(connection, &ClientsRequest::default()).await;
    let clients = replies.iter().flat_map(|reply| reply.answer.iter().flatten()).filter(|client| may_be_old(client));
    let describe = |client: &ConnectedClient| {
        let host = client.address.rsplit_once(':').map_or(&*client.address, |(host, _)| host);
        format!("{} at {host}", client.client.escape_debug())
    };
    clients.map(describe).collect()
}

/// Whether a client may run the first release, which has no users, TLS or HTTP. The client's name is not conclusive,
/// because an application may set any name.
fn may_be_old(client: &ConnectedClient) -> bool {
    let is_later = match client.client.split_once('/') {
        Some(("quorate" | "quorate-http", _)) => true,
        Some((program, version)) => program.starts_with("quorate-") && version != "0.1.0",
        None => client.client == "HTTP",
    };
    !is_later && !client.is_encrypted && client.user.is_empty()
}
