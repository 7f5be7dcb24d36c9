//! Implements the `Regions` RPC interface, which receives cross-region replication calls from other nodes and passes
//! them to this node's replication thread.

use std::rc::Rc;

use bytes::Bytes;
use capnp::Error;
use control::{
    ClusterState,
    regions::{Call, Codec, Origin, Response},
};
use dynamo::{
    operation::{ErrorCode, Failure},
    upgrade::{ClusterVersion, NodeVersions},
};
use schema::{convert::write_reply, node_capnp::regions};
use server::{
    rpc::Arrival,
    worker::{ConnectionQuota, Driver, WorkerHandle, region_handle::Message},
};
use tokio::task::spawn_local;

use super::finalize;

pub(super) struct Regions {
    pub(super) driver: Rc<Driver>,
    pub(super) share: Rc<ConnectionQuota>,
    /// The calling node if it is in another region; `None` if it is in this ring.
    pub(super) remote: Option<RemoteNode>,
}

/// The handshake information of a node in another ring. That node reconnects when its versions change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RemoteNode {
    pub(super) ring: u128,
    pub(super) versions: NodeVersions,
}

impl Regions {
    async fn answer(self: Rc<Self>, request: Bytes) -> Result<Response, Failure> {
        self.driver.node.lifecycle.check_serving()?;
        let origin = match self.remote {
            Some(remote) => self.check_versions(remote.versions).map(|()| Origin::OtherRing)?,
            None => Origin::OwnRing,
        };
        let mut admitted = self.share.admit(1)?;
        admitted.grow(request.len());
        let message = "the request is malformed, or from a newer release; nothing was done";
        let call = Call::decode(&request).map_err(|_| Failure::new(ErrorCode::Unsupported, message))?;
        let arrived = WorkerHandle::new(&self.driver).backlog_start();
        self.driver.node.regions.ask(|answer| Message::Call(origin, Box::new(call), arrived, answer)).await
    }

    fn check_versions(&self, theirs: NodeVersions) -> Result<(), Failure> {
        let membership = &self.driver.node.membership;
        let own = membership.own_versions();
        if own.can_replicate_with(theirs, membership.regions.role().is_linked) {
            return Ok(());
        }
        let message = format!(
            "its cluster version is {}, but this region has {}; nothing was done. Run `quorate upgrade finalize` where \
             the version is lower, or create the new region with the same cluster.version",
            own.cluster, theirs.cluster
        );
        Err(Failure::new(ErrorCode::Unsupported, message))
    }

    /// Rejects a caller whose ring is not in the list of regions. A ring that is being added may have no list yet, and
    /// then accepts the call.
    fn check_listed(&self) -> Result<(), Failure> {
        match (self.remote, self.driver.node.membership.regions.get()) {
            (Some(remote), Some(known)) if known.list.regions.iter().all(|region| region.ring.id != remote.ring) => {
                Err(Failure::new(ErrorCode::InvalidRequest, "it is not linked to this region; nothing was changed"))
            }
            _ => Ok(()),
        }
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

    async fn finalize(
        self: Rc<Self>,
        params: regions::FinalizeParams,
        mut wire: regions::FinalizeResults,
    ) -> Result<(), Error> {
        let (arrival, node) = (Arrival::now(&self.driver), &self.driver.node);
        let (step, target) = (params.get()?.get_step()?.into(), ClusterVersion(params.get()?.get_version()));
        let version = async {
            self.check_listed()?;
            finalize::run_step(node, step, target).await.map(|()| node.membership.own_versions().cluster)
        };
        write_reply(&version.await, &arrival.reply_header(&node.client_limit), wire.get().init_reply());
        Ok(())
    }
}
