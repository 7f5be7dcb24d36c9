//! Opens the data directories of clusters below [`ClusterVersion::OLDEST`], after a full stop. A start takes three
//! steps, and the next one repeats whatever a crash has left undone:
//!
//! 1. [`check`] changes nothing. It refuses while a node of any region runs below that version, because nodes that do
//!    not support a version exit when they meet it.
//! 2. Opening the store takes formats 2 to 4 to format 5. Offline tools share that step.
//! 3. [`raise`] prepares the directory and then stores the version, as finalization does.
//!
//! Members migrate on their own, in any order. A node listens only once it has migrated, so no check finds one midway.

use std::{collections::BTreeSet, time::Duration};

use control::{ClusterState, regions, tables::TableKind};
use dynamo::{
    ident::NodeId,
    layout::{Layout, MemberState},
    operation::ErrorCode,
    settings::Settings,
    upgrade::{ClusterVersion, NodeVersions},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use reports::upgrade::ROLLBACK_RELEASE;
use schema::convert::HelloReply;
use server::{
    config::Config,
    membership::{Membership, cluster_state::stored_name, founding::drawn_id},
};
use store::Store;
use tokio::time::timeout;
use wire::Tls;

use super::{ServeError, joining};
use crate::regions::client::addresses_of;

/// How long a node has to answer before a migration takes it for stopped.
const MIGRATION_WAIT: Duration = Duration::from_secs(5);

/// The same for a founder, whose fellow founders may not exist yet.
const FOUNDING_WAIT: Duration = Duration::from_secs(1);

/// The maximum number of nodes that are asked at once.
const CALLS_MAX: usize = 256;

/// Fails if the data directory must be migrated, but a reachable node of its cluster rules that out.
pub(super) fn check(config: &Config, tls: Option<&Tls>, me: NodeId) -> Result<(), ServeError> {
    let Some(stored) = Store::read_cluster(&config.data, stored_name(TableKind::Settings))? else { return Ok(()) };
    // The oldest directories have no settings. Damage is reported when the store is opened.
    let settings = Settings::decode(&stored.table).unwrap_or_default();
    let Some(layout) = Layout::decode(&stored.layout).ok().filter(|_| settings.version() < ClusterVersion::OLDEST)
    else {
        return Ok(());
    };
    let known = regions::Membership::of(&settings);
    let remote = known.iter().flat_map(regions::Membership::others).flat_map(addresses_of).map(String::as_str);
    let addresses = other_members(&layout, me).chain(joining::seeds(config)).chain(remote);
    oldest_version(config, tls, addresses.collect(), true).map(drop)
}

/// Durably raises the node to the oldest version that it can run, unless it has that already.
pub(super) fn raise(membership: &Membership) -> Result<(), ServeError> {
    membership.raise_version(ClusterVersion::OLDEST).map_err(ServeError::Version)
}

/// The version with which a new node starts, if it founds the ring. That is the configured one, unless other founders
/// already run a lower one: a late founder must not finalize their upgrade.
pub(super) fn founding_version(
    config: &Config,
    tls: Option<&Tls>,
    layout: &Layout,
    me: NodeId,
) -> Result<Option<ClusterVersion>, ServeError> {
    if layout.index_of(me).is_none() {
        return Ok(None);
    }
    let wanted = config.cluster.version;
    if wanted < ClusterVersion::OLDEST {
        let message =
            format!("cluster.version: this release can't found a ring with version {wanted}; remove the setting");
        return Err(ServeError::Migration(message));
    }
    Ok(Some(oldest_version(config, tls, other_members(layout, me).collect(), false)?.min(wanted)))
}

/// The cluster version of a node that has answered, or why this release can't run beside it.
pub(super) fn version_of(hello: &HelloReply) -> Result<ClusterVersion, String> {
    let NodeVersions { prepared, cluster, .. } = hello.versions.unwrap_or(NodeVersions::UNSET);
    let oldest = ClusterVersion::OLDEST;
    // A node that is prepared has only to learn of the version.
    if prepared >= oldest {
        return Ok(cluster.max(oldest));
    }
    Err(format!(
        "node {} ({}) runs below cluster version {oldest}, which this release needs; nothing was changed. Stop every \
         node of every region, then start them all with this release. To avoid downtime, upgrade to \
         {ROLLBACK_RELEASE} first, and run its `quorate upgrade finalize`",
        hello.name, hello.server
    ))
}

fn other_members(layout: &Layout, me: NodeId) -> impl Iterator<Item = &str> {
    let others = layout.members.iter().filter(move |member| member.id != me && member.state != MemberState::Gone);
    others.flat_map(|member| &member.addresses).map(String::as_str)
}

/// The lowest cluster version among the nodes that answer at these addresses.
fn oldest_version(
    config: &Config,
    tls: Option<&Tls>,
    addresses: BTreeSet<&str>,
    is_migration: bool,
) -> Result<ClusterVersion, ServeError> {
    // Under its own identity, the others would check this node's data directory.
    let stranger = drawn_id().map_err(ServeError::System)?;
    let wait = if is_migration { MIGRATION_WAIT } else { FOUNDING_WAIT };
    let ask = |address| async move {
        match timeout(wait, joining::greet(config, tls, stranger, address)).await {
            Ok(Ok((hello, ..))) => version_of(&hello),
            Ok(Err(failure)) if is_migration && failure.code == ErrorCode::Unauthenticated => Err(format!(
                "the data directory must be migrated, but the node at {address} may still run an older release, and \
                 does not tell its version; nothing was changed. Stop it, or correct the settings: {}",
                failure.message
            )),
            Ok(Err(_)) | Err(_) => Ok(ClusterVersion::NEWEST),
        }
    };
    let versions = stream::iter(addresses).map(ask).buffer_unordered(CALLS_MAX);
    let oldest = versions.try_fold(ClusterVersion::NEWEST, async |oldest, version| Ok(oldest.min(version)));
    joining::block_on(oldest)?.map_err(ServeError::Migration)
}
