//! `Regions`: calls from the replicators of other nodes, which the regions thread answers.

use std::rc::Rc;

use bytes::Bytes;
use capnp::Error;
use dynamo::{
    operation::{ErrorCode, Failure},
    regions::{Call, Codec, Origin, Response},
};
use schema::node_capnp::regions;
use tokio::task::spawn_local;

use crate::{
    region_handle::Message,
    worker::{ConnectionQuota, Driver},
};

pub(super) struct Regions {
    pub(super) driver: Rc<Driver>,
    pub(super) share: Rc<ConnectionQuota>,
    pub(super) origin: Origin,
}

impl Regions {
    async fn answer(self: Rc<Self>, request: Bytes) -> Result<Response, Failure> {
        self.driver.node.lifecycle.check_serving()?;
        let mut admitted = self.share.admit(1)?;
        admitted.grow(request.len());
        let message = "the request is malformed, or from a newer release; nothing was done";
        let call = Call::decode(&request).ok_or_else(|| Failure::new(ErrorCode::Unsupported, message))?;
        self.driver.node.regions.ask(|answer| Message::Call(self.origin, Box::new(call), answer)).await
    }
}

impl regions::Server for Regions {
    async fn call(self: Rc<Self>, params: regions::CallParams, mut wire: regions::CallResults) -> Result<(), Error> {
        let request = Bytes::copy_from_slice(params.get()?.get_request()?);
        drop(params);
        // A task, so that a cancelled call counts against the quota for as long as it runs.
        let answered = spawn_local(self.answer(request)).await.map_err(|error| Error::failed(error.to_string()))?;
        let response = answered.unwrap_or_else(|failure| Response { newer: None, token: 0, reply: Err(failure) });
        wire.get().set_response(&response.encode());
        Ok(())
    }
}
