//! The clients that are connected to each node.

use serde_json::{Value, json};

use crate::client::{ClientsRequest, ClusterConnection, ConnectedClient, NodeReply};

/// Lists the clients of all nodes, and ends the connections that the request names.
pub async fn query(connection: &ClusterConnection, request: &ClientsRequest) -> Vec<NodeReply<Vec<ConnectedClient>>> {
    connection.refresh_overview().await;
    connection.ask(&connection.present(), async |node| node.clients(request.clone()).await).await
}

/// The clients of some nodes, as JSON.
pub fn as_json(replies: &[NodeReply<Vec<ConnectedClient>>]) -> Value {
    let client = |client: &ConnectedClient| {
        json!({
            "user": client.user, "address": client.address, "client": client.client, "tls": client.is_encrypted,
            "seconds": client.seconds, "operations": client.operations, "bytes": client.bytes, "ended": client.is_ended,
        })
    };
    replies
        .iter()
        .map(|reply| match &reply.answer {
            Ok(clients) => json!({"node": reply.name, "clients": clients.iter().map(client).collect::<Vec<_>>()}),
            Err(error) => json!({"node": reply.name, "error": error.to_string()}),
        })
        .collect()
}
