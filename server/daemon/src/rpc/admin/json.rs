//! The `Admin` methods whose requests and replies are JSON.

use bytes::Bytes;
use dynamo::operation::{ErrorCode, Failure};
use schema::{admin_capnp::json_reply, convert::encode_json_reply};
use serde::{Serialize, de::DeserializeOwned};

use super::{Admin, Arrival};

impl Admin {
    /// Parses a request, has `handle` answer it, and writes the reply or the error.
    pub(super) async fn answer_json<Request: DeserializeOwned, Reply: Serialize>(
        &self,
        request: Result<Bytes, Failure>,
        wire: json_reply::Builder<'_>,
        handle: impl AsyncFnOnce(Request) -> Result<Reply, Failure>,
    ) {
        let arrival = Arrival::now(&self.driver);
        let reply = async {
            arrival.lifecycle().check_serving()?;
            let request = serde_json::from_slice(&request?).map_err(|error| {
                Failure::with_message(ErrorCode::InvalidRequest, format!("json: {error}; nothing was done"))
            })?;
            let reply = handle(request).await?;
            serde_json::to_vec(&reply).map_err(|error| Failure::with_message(ErrorCode::Internal, error.to_string()))
        };
        encode_json_reply(&reply.await, &arrival.reply_header(&self.driver.node.client_limit), wire);
    }
}
