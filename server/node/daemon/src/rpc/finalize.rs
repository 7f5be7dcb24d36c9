//! Finalizes an upgrade in this ring and in all linked regions. Regions exchange records, so no ring may raise its
//! version until every member of every ring is prepared.

use std::sync::Arc;

use control::{ClusterState, regions::Region, upgrade};
use dynamo::{
    operation::{ErrorCode, Failure},
    upgrade::{ClusterVersion, FinalizeStep},
};
use futures_util::future::try_join_all;
use server::worker::NodeParts;

use crate::{host::NodeHost, regions::client::RegionClient};

/// Raises the cluster version to the newest that the members support. Repeating it completes an interrupted run.
pub(super) async fn finalize(node: &Arc<NodeParts>) -> Result<ClusterVersion, Failure> {
    let (membership, host) = (&node.membership, NodeHost::new(node));
    let target = upgrade::check(&host, None).await?;
    let term = membership.regions.term();
    let regions = if membership.own_versions().cluster < target { other_regions(node) } else { Vec::new() };
    let client = RegionClient::new(Arc::clone(&node.connector));
    let ask_regions = |step| try_join_all(regions.iter().map(|region| client.finalize(region, step, target)));
    ask_regions(FinalizeStep::Check).await?;
    let raised = async {
        upgrade::prepare(&host, target).await?;
        ask_regions(FinalizeStep::Prepare).await?;
        if membership.regions.term() != term {
            return Err(Failure::new(ErrorCode::Unavailable, "the regions changed concurrently"));
        }
        // This ring is last, so that a repeated command still finds work to do.
        ask_regions(FinalizeStep::Raise).await?;
        upgrade::raise(&host, target).await
    };
    raised.await.map(|()| target).map_err(|cause| interrupted(&cause))
}

/// Runs one step of finalization in this ring, on behalf of the coordinating region.
pub(super) async fn run_step(node: &Arc<NodeParts>, step: FinalizeStep, target: ClusterVersion) -> Result<(), Failure> {
    let host = NodeHost::new(node);
    match step {
        FinalizeStep::Check => upgrade::check(&host, Some(target)).await.map(drop),
        FinalizeStep::Prepare => upgrade::prepare(&host, target).await,
        FinalizeStep::Raise => upgrade::raise(&host, target).await,
    }
}

fn other_regions(node: &Arc<NodeParts>) -> Vec<Region> {
    let regions = &node.membership.regions;
    let Some(known) = regions.get().filter(|_| !regions.is_removed()) else { return Vec::new() };
    known.list.regions.iter().filter(|region| region.id != known.me).cloned().collect()
}

fn interrupted(cause: &Failure) -> Failure {
    let message = format!(
        "finalization was interrupted ({}). No data is lost, but some nodes can no longer roll back to the previous \
         release; fix the cause and finalize again",
        cause.message
    );
    Failure { maybe_applied: true, ..Failure::new(ErrorCode::Unavailable, message) }
}
