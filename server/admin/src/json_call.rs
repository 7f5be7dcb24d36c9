//! Calls the administrative methods whose requests and replies are JSON.

pub use quorate::operators::JsonMethod;
use quorate::{Error, Node};
use serde::{Serialize, de::DeserializeOwned};

/// Sends a request to one node. A node of an older release fails with `unsupported`.
pub async fn call<Reply: DeserializeOwned>(
    node: &Node,
    method: JsonMethod,
    request: &impl Serialize,
) -> Result<Reply, Error> {
    node.call_serialized(method, request).await
}
