//! This node's state for rolling upgrades ([`dynamo::upgrade`]): its cluster settings, the version that its data
//! directory is prepared for, and the releases that the other members have reported.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    },
};

use control::ClusterState;
use dynamo::{
    custody::Custody,
    ident::NodeId,
    operation::{ErrorCode, Failure},
    settings::Settings,
    upgrade::{ClusterVersion, NodeVersions},
};
use parking_lot::Mutex;
use reports::{
    backup::{RESTORING, restoring},
    release,
    upgrade::Program,
};
use store::{OpenError, Store};
use tokio::sync::watch;

use super::Membership;

pub(super) struct Versions {
    /// This node's versions. They are made durable before they are published.
    pub(super) own: watch::Sender<NodeVersions>,
    /// True while a backup is being restored. A copy of that cluster setting, readable without the settings' lock.
    pub(super) is_restoring: AtomicBool,
    /// Lock-free copies of the number of fallback nodes that may hold a partition's data ([`Custody::of`], `u8::MAX`
    /// for no limit), and of when it last changed ([`Custody::changed_at`]).
    custody: (AtomicU8, AtomicU64),
    /// The last report of each member since this process started.
    pub(super) heard: Mutex<BTreeMap<NodeId, Report>>,
}

pub(super) struct Report {
    pub(super) program: Program,
    /// The epoch of the member's layout at that time.
    pub(super) epoch: u64,
}

impl Versions {
    pub(super) fn recall(store: &Store) -> Result<Self, OpenError> {
        let (settings, prepared) = (super::cluster_state::load_table::<Settings>(store)?, store.prepared_at_open());
        let own =
            NodeVersions { supported: ClusterVersion::NEWEST, prepared, cluster: settings.version().min(prepared) };
        let is_restoring = AtomicBool::new(restoring(&settings).is_some());
        let versions =
            Self { is_restoring, own: watch::Sender::new(own), custody: Default::default(), heard: Mutex::default() };
        versions.publish_custody(&settings);
        Ok(versions)
    }

    pub(super) fn publish_custody(&self, settings: &Settings) {
        self.custody.1.store(Custody::changed_at(settings), Ordering::Release);
        self.custody.0.store(Custody::of(settings).fallbacks.unwrap_or(u8::MAX), Ordering::Release);
    }
}

impl Membership {
    /// Completes when this node's versions have changed so that a peer must repeat its handshake. `before` are the
    /// versions at the time of the last handshake.
    pub async fn outgrown(self: Arc<Self>, peer: NodeId, supported: ClusterVersion, before: NodeVersions) {
        let mut changes = self.versions.own.subscribe();
        loop {
            let (own, is_member) = (*changes.borrow_and_update(), self.is_counted(peer));
            if !own.cluster.admits(supported) || !is_member && own.prepared > before.prepared {
                return;
            }
            // This holds the sender, so the channel stays open.
            drop(changes.changed().await);
        }
    }

    /// Refuses a peer whose program does not support the cluster version. Nodes of every release stop when their handshake fails with
    /// `corrupt`; one that went on alone would serve stale data, and ignore users and strong buckets.
    pub fn check_supported(&self, peer: NodeId, name: &str, supported: ClusterVersion) -> Result<(), Failure> {
        let own = self.own_versions();
        let version = own.cluster;
        if own.prepared.admits(supported) || own.required_of(self.is_counted(peer)).admits(supported) {
            return Ok(());
        }
        // Not final: it may be a member in a layout that this node does not have yet. And a founder that has met no
        // member may be the one that is wrong, so it must not stop them.
        if version.admits(supported) || self.is_counted(peer) && self.known_peers.is_empty() {
            let message = format!(
                "node {} is prepared for cluster version {}, which this release does not support, and accepts no \
                 new nodes running it; use release {}",
                self.config.name,
                own.prepared,
                release::NUMBER
            );
            return Err(Failure::new(ErrorCode::Unavailable, message));
        }
        let message = format!(
            "node {name} runs a release that is too old for this cluster, which has version {version}. \
             No data is lost; start it with release {} on the same directory",
            release::NUMBER
        );
        Err(Failure::new(ErrorCode::Corrupt, message))
    }

    /// Records what a member runs, and raises the cluster version if that follows. Blocks if it does. Fails if this node must not exchange
    /// data with the member, because it can't prepare its directory for the member's cluster version.
    pub fn note_program(
        &self,
        peer: NodeId,
        software: &str,
        versions: NodeVersions,
        epoch: u64,
    ) -> Result<(), Failure> {
        if self.ring_snapshot().index_of(peer).is_none() {
            return Ok(());
        }
        if versions.prepared > self.own_versions().prepared && !self.is_counted(self.id) {
            self.prepare_directory(versions.required_of(false))?;
        }
        let release = software.strip_prefix("quorate/").unwrap_or(software).to_owned();
        let mut program = Program { release, versions };
        let mut heard = self.versions.heard.lock();
        // Reports of one process can overtake each other, and a directory stays prepared.
        if let Some(before) = heard.get(&peer).map(|report| report.program.versions.prepared) {
            program.versions.prepared = versions.prepared.max(before.min(versions.supported));
        }
        heard.insert(peer, Report { program, epoch });
        drop(heard);
        match self.raise_version(versions.cluster.max(self.automatic_version())) {
            // A node whose disk fails still serves reads. It goes on with the lower version.
            Err(failure) if versions.cluster <= self.own_versions().prepared => {
                tracing::warn!("{}", failure.message);
                Ok(())
            }
            raised => raised,
        }
    }

    /// The version that this node may adopt on its own. It does not know whether other regions are prepared.
    fn automatic_version(&self) -> ClusterVersion {
        if self.regions.role().is_linked { self.own_versions().cluster } else { self.agreed_version() }
    }

    /// Raises the cluster version to what all members are prepared for, unless there are other regions. Blocks.
    pub fn advance_version(&self) -> Result<(), Failure> {
        self.raise_version(self.automatic_version())
    }

    fn is_counted(&self, node: NodeId) -> bool {
        let known = self.ring_snapshot();
        known.index_of(node).and_then(|index| known.layout().member(index)).is_some_and(|member| self.counts(member))
    }

    pub fn custody(&self) -> Custody {
        Custody { fallbacks: Some(self.versions.custody.0.load(Ordering::Acquire)).filter(|count| *count != u8::MAX) }
    }

    pub fn custody_changed_at(&self) -> u64 {
        self.versions.custody.1.load(Ordering::Acquire)
    }

    pub fn is_restoring(&self) -> bool {
        self.versions.is_restoring.load(Ordering::Acquire)
    }

    /// Keeps clients from reading partial data, and from writing beside the restored values.
    pub fn check_not_restoring(&self) -> Result<(), Failure> {
        if self.is_restoring() { Err(Failure::new(ErrorCode::Unavailable, RESTORING)) } else { Ok(()) }
    }

    /// Prepares the directory for a version: programs that lack it refuse the directory from now on. Blocks.
    pub fn prepare_directory(&self, version: ClusterVersion) -> Result<(), Failure> {
        self.edit_settings(Some(version), |_| ()).map(drop)
    }

    pub(super) fn unsaved_version(&self, error: &dyn std::fmt::Display) -> Failure {
        let message = format!("node {} could not store the cluster version and settings: {error}", self.config.name);
        Failure::new(ErrorCode::Internal, message)
    }
}
