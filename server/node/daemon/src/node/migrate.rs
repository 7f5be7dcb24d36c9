//! Opens the data directories of clusters below [`ClusterVersion::OLDEST`], after a full stop. A start takes three
//! steps, and the next one repeats whatever a crash has left undone:
//!
//! 1. [`check`] changes nothing. It refuses while a node of any region runs below that version, because nodes that do
//!    not support a version exit when they meet it. Release 0.3.0 counts as such a node, so clusters at that version
//!    are checked too.
//! 2. The store's `migrate` module takes formats 2 to 4 to format 5, in offline tools too.
//! 3. [`raise`] prepares the directory and then stores the version, as finalization does.
//!
//! Members migrate on their own, in any order. A node listens only once it has migrated, so no check finds one midway.

use std::{collections::BTreeSet, panic, thread, time::Duration};

use control::{ClusterState, regions, tables::TableKind};
use dynamo::{
    custody::Custody,
    ident::NodeId,
    layout::{Layout, MemberState},
    operation::ErrorCode,
    settings::Settings,
    upgrade::{ClusterVersion, NodeVersions},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use reports::{release, upgrade::ROLLBACK_RELEASE};
use schema::convert::HelloReply;
use server::{
    config::Config,
    membership::{
        Membership,
        cluster_state::stored_name,
        founding::{first_layout, random_id},
    },
};
use store::Store;
use tokio::time::timeout;
use wire::Tls;

use super::{ServeError, joining, waiting::Reservation};
use crate::regions::client::addresses_of;

/// How long a node has to answer before a migration takes it for stopped.
const MIGRATION_WAIT: Duration = Duration::from_secs(5);

/// The same at other starts, which a silent node must not hold up for long.
const START_WAIT: Duration = Duration::from_secs(1);

/// The maximum number of nodes that are asked at once.
const CALLS_MAX: usize = 256;

/// Fails if a reachable node of the cluster is too old for this release. Later cluster versions have no such node.
pub(super) fn check(config: &Config, tls: Option<&Tls>, me: NodeId) -> Result<(), ServeError> {
    let Some(stored) = Store::read_cluster(&config.data, stored_name(TableKind::Settings))? else { return Ok(()) };
    // The oldest directories have no settings. Damage is reported when the store is opened.
    let settings = Settings::decode(&stored.table).unwrap_or_default();
    let Some(layout) = Layout::decode(&stored.layout).ok().filter(|_| settings.version() <= ClusterVersion::OLDEST)
    else {
        return Ok(());
    };
    let known = regions::Membership::of(&settings);
    let remote = known.iter().flat_map(regions::Membership::others).flat_map(addresses_of).map(String::as_str);
    let addresses = other_members(&layout, me).chain(joining::seeds(config)).chain(remote);
    survey(config, tls, addresses.collect(), settings.version() < ClusterVersion::OLDEST).map(drop)
}

/// Durably raises the node to the oldest version that it can run, unless it has that already.
pub(super) fn raise(membership: &Membership) -> Result<(), ServeError> {
    membership.raise_version(ClusterVersion::OLDEST).map_err(ServeError::Version)
}

/// The first layout of a ring. A founder that starts late plans the one that the others have.
pub(super) fn founders_layout(config: &Config, tls: Option<&Tls>, me: NodeId) -> Result<Layout, ServeError> {
    let own = first_layout(config, me)?;
    let answers = survey(config, tls, other_members(&own, me).collect(), false)?;
    for version in [ClusterVersion::OLDEST, ClusterVersion::NEWEST] {
        let mut theirs = config.clone();
        theirs.cluster.version = Some(version);
        let layout = first_layout(&theirs, me)?;
        if answers.iter().any(|(ring, _)| *ring == layout.cluster) {
            return Ok(layout);
        }
    }
    Ok(own)
}

/// What a founder stores at its first start.
pub(super) struct Founding {
    prepared: ClusterVersion,
    cluster: ClusterVersion,
    /// If another founder runs, the ring has its settings already.
    is_first: bool,
}

impl Founding {
    /// `None` if the layout does not list this node. A founder may be late, or have lost its disk, and must not finalize
    /// an upgrade then. So it follows the founders that answer. If none does, and nothing shows that the ring is new,
    /// it only prepares, and the version rises once all founders have met.
    pub(super) fn of(
        config: &Config,
        tls: Option<&Tls>,
        layout: &Layout,
        me: NodeId,
    ) -> Result<Option<Self>, ServeError> {
        if layout.index_of(me).is_none() {
            return Ok(None);
        }
        let wanted = config.cluster.founding_version();
        if wanted < ClusterVersion::OLDEST {
            let message =
                format!("cluster.version: this release can't found a ring with version {wanted}; remove the setting");
            return Err(ServeError::Migration(message));
        }
        let answers = survey(config, tls, other_members(layout, me).collect(), false)?;
        let is_new = layout.members.len() == 1 || config.join.found || Reservation::read(config)?.is_some();
        let unconfirmed = if is_new { wanted } else { ClusterVersion::OLDEST };
        Ok(Some(Self {
            prepared: answers.iter().map(|(_, versions)| versions.prepared).fold(wanted, Ord::min),
            cluster: answers.iter().map(|(_, versions)| versions.cluster.min(wanted)).min().unwrap_or(unconfirmed),
            is_first: answers.is_empty(),
        }))
    }

    /// Whether a crash has left a new directory without its [`Self::store`]. Those of the oldest releases lack a version
    /// too, but have met a peer or hold records.
    pub(super) fn was_interrupted(config: &Config, store: &Store, membership: &Membership) -> bool {
        membership.own_versions().cluster == ClusterVersion::UNSET
            && config.cluster.founding_version() >= ClusterVersion::OLDEST
            && membership.layout().epoch == 1
            && membership.known_peers.is_empty()
            && store.status().records() == 0
    }

    pub(super) fn store(&self, membership: &Membership) -> Result<(), ServeError> {
        let found = |settings: &mut Settings| {
            settings.raise(self.cluster);
            if self.is_first {
                Custody::DEFAULT.found(settings);
            }
        };
        membership.edit_settings(Some(self.prepared), found).map(drop).map_err(ServeError::Version)
    }
}

/// The versions of a node that has answered, or why this release can't run beside it.
pub(super) fn versions_of(hello: &HelloReply) -> Result<NodeVersions, String> {
    let versions = release::peer_versions(&hello.server, hello.versions);
    let oldest = ClusterVersion::OLDEST;
    // A node that is prepared has only to learn of the version.
    if versions.prepared >= oldest {
        return Ok(NodeVersions { cluster: versions.cluster.max(oldest), ..versions });
    }
    let cause = match hello.versions.is_some_and(|reported| reported.prepared >= oldest) {
        true => format!("a release before {ROLLBACK_RELEASE}, which can't run beside this one"),
        false => format!("below cluster version {oldest}, which this release needs"),
    };
    Err(format!(
        "node {} ({}) runs {cause}; nothing was changed. Stop every node of every region, then start them all with \
         this release. To avoid downtime, upgrade to {ROLLBACK_RELEASE} first, and run its `quorate upgrade finalize`",
        hello.name, hello.server
    ))
}

fn other_members(layout: &Layout, me: NodeId) -> impl Iterator<Item = &str> {
    let others = layout.members.iter().filter(move |member| member.id != me && member.state != MemberState::Gone);
    others.flat_map(|member| &member.addresses).map(String::as_str)
}

/// The ring ids and versions of the nodes that answer at these addresses.
fn survey(
    config: &Config,
    tls: Option<&Tls>,
    addresses: BTreeSet<&str>,
    is_migration: bool,
) -> Result<Vec<(u128, NodeVersions)>, ServeError> {
    // Under its own identity, the others would check this node's data directory.
    let stranger = random_id().map_err(ServeError::System)?;
    let wait = if is_migration { MIGRATION_WAIT } else { START_WAIT };
    // The operator may turn TLS on together with the upgrade, while older nodes still run without it.
    let may_be_plain = is_migration || config.tls.optional;
    let ask = |address| async move {
        match timeout(wait, joining::greet(config, tls, may_be_plain, stranger, address)).await {
            Ok(Ok((hello, ..))) => versions_of(&hello).map(|versions| Some((hello.cluster, versions))),
            Ok(Err(failure)) if is_migration && failure.code == ErrorCode::Unauthenticated => Err(format!(
                "the data directory must be migrated, but the node at {address} may still run an older release, and \
                 does not tell its version; nothing was changed. Stop it, or correct the settings: {}",
                failure.message
            )),
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    };
    let ask_all =
        move || joining::block_on(stream::iter(addresses).map(ask).buffer_unordered(CALLS_MAX).try_collect::<Vec<_>>());
    // A node may be started from a thread that already runs a runtime.
    let answers = thread::scope(|scope| {
        let asking = thread::Builder::new().spawn_scoped(scope, ask_all).map_err(ServeError::System)?;
        asking.join().unwrap_or_else(|cause| panic::resume_unwind(cause))
    })?;
    Ok(answers.map_err(ServeError::Migration)?.into_iter().flatten().collect())
}
