//! This node's part in rolling upgrades ([`dynamo::upgrade`]): its cluster settings, the version that its directory is prepared for, and
//! what it has heard of the other members' programs.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use dynamo::{
    ident::NodeId,
    layout::{Layout, Member},
    operation::{ErrorCode, Failure},
    settings::Settings,
    upgrade::{ClusterVersion, Feature, NodeVersions, RaiseStep, agreed},
};
use reports::{
    backup::{RESTORING, restoring},
    release,
    upgrade::{Program, UpgradeState},
};
use schema::convert::{SETTINGS_BYTES_MAX, SettingsReply, SettingsRequest};
use store::{OpenError, Store};
use tokio::sync::watch;

use super::{Membership, is_asked};
use crate::clock::wall_ms;

pub(super) struct Versions {
    /// Durable before they are published.
    own: watch::Sender<NodeVersions>,
    /// Locked while the directory or the settings are written.
    settings: Mutex<Settings>,
    /// What the settings say, readable without their lock.
    is_restoring: AtomicBool,
    /// The last report of each member since this process started.
    heard: Mutex<BTreeMap<NodeId, Report>>,
}

struct Report {
    program: Program,
    /// The epoch of the member's layout at that time.
    epoch: u64,
}

impl Versions {
    pub(super) fn recall(store: &Store) -> Result<Self, OpenError> {
        let (settings, prepared) = (store.settings()?, store.prepared_at_open());
        let own =
            NodeVersions { supported: ClusterVersion::NEWEST, prepared, cluster: settings.version().min(prepared) };
        let is_restoring = AtomicBool::new(restoring(&settings).is_some());
        Ok(Self { is_restoring, own: watch::Sender::new(own), settings: Mutex::new(settings), heard: Mutex::default() })
    }

    fn heard(&self) -> MutexGuard<'_, BTreeMap<NodeId, Report>> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Membership {
    pub(crate) fn own_versions(&self) -> NodeVersions {
        *self.versions.own.borrow()
    }

    /// Fails unless this node knows that the cluster version has a feature. A prepared node only has to hear from the other members,
    /// as just after a cluster was founded, so its error is one that clients wait out.
    pub(crate) fn check_enabled(&self, feature: Feature) -> Result<(), Failure> {
        let (own, version) = (self.own_versions(), feature.since());
        if own.cluster >= version {
            return Ok(());
        }
        let (code, advice) = match own.prepared >= version {
            true => (
                ErrorCode::Unavailable,
                "It rises once every member has confirmed it; retry, or see `quorate upgrade status`",
            ),
            false => (ErrorCode::Unsupported, "Upgrade every node, then run `quorate upgrade finalize`"),
        };
        let current = own.cluster;
        let message = format!(
            "{feature} need cluster version {version}, but the cluster has version {current}; nothing was done. {advice}"
        );
        Err(Failure::with_message(code, message))
    }

    /// Completes when a peer that was admitted while this node had the versions `before` has to shake hands again.
    pub(crate) async fn outgrown(self: Arc<Self>, peer: NodeId, supported: ClusterVersion, before: NodeVersions) {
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
    pub(crate) fn check_supported(&self, peer: NodeId, name: &str, supported: ClusterVersion) -> Result<(), Failure> {
        let own = self.own_versions();
        let version = own.cluster;
        if own.prepared.admits(supported) || own.required_of(self.is_counted(peer)).admits(supported) {
            return Ok(());
        }
        if version.admits(supported) {
            // Not final: it may be a member in a layout that this node does not have yet.
            let message = format!(
                "node {} is prepared for cluster version {}, which this release does not support, and accepts no \
                 new nodes running it; use release {}",
                self.config.name,
                own.prepared,
                release::NUMBER
            );
            return Err(Failure::with_message(ErrorCode::Unavailable, message));
        }
        let message = format!(
            "node {name} runs a release that is too old: it supports cluster version {supported}, and this cluster has version {version}. \
             No data is lost; start it with release {} on the same directory",
            release::NUMBER
        );
        Err(Failure::with_message(ErrorCode::Corrupt, message))
    }

    /// Records what a member runs, and raises the cluster version if that follows. Blocks if it does. Fails if this node must not exchange
    /// data with the member, because it can't prepare its directory for the member's cluster version.
    pub(crate) fn note_program(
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
        let mut heard = self.versions.heard();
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

    /// The version that all members are prepared for. A report from a later epoch does not count: that layout may have more members.
    pub(super) fn agreed_version(&self) -> ClusterVersion {
        let own = self.own_versions();
        if own.cluster == own.prepared {
            return own.cluster;
        }
        let layout = self.layout();
        let members = self.counted_members(&layout);
        let heard = self.versions.heard();
        let reported =
            |id| heard.get(&id).filter(|report| report.epoch <= layout.epoch).map(|report| report.program.versions);
        agreed(members.iter().map(|member| if member.id == self.id { Some(own) } else { reported(member.id) }))
    }

    /// The version that this node may adopt on its own. It can't tell whether other regions are prepared.
    fn automatic_version(&self) -> ClusterVersion {
        if self.regions.role().is_linked { self.own_versions().cluster } else { self.agreed_version() }
    }

    /// Raises the cluster version to what all members are prepared for, unless there are other regions. Blocks.
    pub(crate) fn advance_version(&self) -> Result<(), Failure> {
        self.raise_version(self.automatic_version())
    }

    /// The members that must support a cluster version. One that has left or was replaced may return to hand over its data; then it gets
    /// the version in the handshake, or is refused.
    pub(crate) fn counted_members<'l>(&self, layout: &'l Layout) -> Vec<&'l Member> {
        layout.members.iter().filter(|member| self.counts(member)).collect()
    }

    fn is_counted(&self, node: NodeId) -> bool {
        let known = self.ring_snapshot();
        known.index_of(node).and_then(|index| known.layout().member(index)).is_some_and(|member| self.counts(member))
    }

    fn counts(&self, member: &Member) -> bool {
        is_asked(member.state) && self.departure_of(member.id).is_none()
    }

    /// The members' programs as this node last heard of them, without those of the members that are `away`.
    pub(crate) fn upgrade_state(&self, is_away: impl Fn(NodeId) -> bool) -> UpgradeState {
        let layout = self.layout();
        let members = self.counted_members(&layout);
        let heard = self.versions.heard();
        let program = |id| match id == self.id {
            true => Some(Program { release: release::version(), versions: self.own_versions() }),
            false => heard.get(&id).filter(|_| !is_away(id)).map(|report| report.program.clone()),
        };
        UpgradeState(members.iter().map(|member| (member.name.clone(), program(member.id))).collect())
    }

    pub(crate) fn is_restoring(&self) -> bool {
        self.versions.is_restoring.load(Ordering::Acquire)
    }

    /// Keeps clients from reading partial data, and from writing beside the restored values.
    pub(crate) fn check_not_restoring(&self) -> Result<(), Failure> {
        if self.is_restoring() { Err(Failure::new(ErrorCode::Unavailable, RESTORING)) } else { Ok(()) }
    }

    /// Waits while the settings are written.
    pub(crate) fn settings(&self) -> Settings {
        self.versions.settings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Changes a setting on this node. Blocks until it is durable.
    pub(crate) fn set_setting(&self, name: &str, value: &[u8]) -> Result<(), Failure> {
        self.edit_settings(None, |settings| settings.set(name, value, wall_ms(), self.id)).map(drop)
    }

    /// Prepares the directory if that is asked for, and merges the settings of another node. Blocks until both are durable.
    pub(crate) fn join_settings(&self, request: &SettingsRequest) -> Result<SettingsReply, Failure> {
        let settings = self.edit_settings(request.prepare, |settings| settings.join(&request.settings))?;
        Ok(SettingsReply { settings, versions: self.own_versions() })
    }

    /// Prepares the directory for a version: programs that lack it refuse the directory from now on. Blocks.
    pub(crate) fn prepare_directory(&self, version: ClusterVersion) -> Result<(), Failure> {
        self.edit_settings(Some(version), |_| ()).map(drop)
    }

    /// Blocks if the version rises.
    pub(crate) fn raise_version(&self, version: ClusterVersion) -> Result<(), Failure> {
        if version > self.own_versions().cluster {
            self.edit_settings(None, |settings| settings.raise(version))?;
        }
        Ok(())
    }

    pub(super) fn edit_settings(
        &self,
        prepare: Option<ClusterVersion>,
        edit: impl FnOnce(&mut Settings),
    ) -> Result<Settings, Failure> {
        let mut stored = self.versions.settings.lock().unwrap_or_else(PoisonError::into_inner);
        let mut settings = stored.clone();
        edit(&mut settings);
        let (before, version) = (self.own_versions(), settings.version());
        let needed = prepare.map_or(version, |prepare| prepare.max(version));
        if needed > before.supported {
            let (name, newest) = (&self.config.name, before.supported);
            let message =
                format!("node {name} supports cluster version {newest}, not {needed}; nothing was changed. Upgrade it");
            return Err(Failure::with_message(ErrorCode::Unsupported, message));
        }
        if settings.encode().len() > SETTINGS_BYTES_MAX {
            let message = format!("the cluster settings would exceed {SETTINGS_BYTES_MAX} bytes; nothing was changed");
            return Err(Failure::with_message(ErrorCode::TooLarge, message));
        }
        for step in before.steps_to(needed) {
            match step {
                RaiseStep::PrepareDirectory => {
                    self.store.prepare(needed).map_err(|error| self.unsaved_version(&error))?;
                    self.versions.own.send_modify(|own| own.prepared = needed);
                }
                RaiseStep::StoreSettings if settings != *stored => {
                    self.store.put_settings(&settings).map_err(|error| self.unsaved_version(&error))?;
                    stored.clone_from(&settings);
                    self.regions.publish(&settings);
                    self.versions.is_restoring.store(restoring(&settings).is_some(), Ordering::Release);
                }
                RaiseStep::StoreSettings => {}
            }
        }
        if version > before.cluster {
            self.versions.own.send_modify(|own| own.cluster = version);
            tracing::info!(%version, "the cluster version has risen");
        }
        Ok(settings)
    }

    fn unsaved_version(&self, error: &OpenError) -> Failure {
        let message = format!("node {} could not store the cluster version and settings: {error}", self.config.name);
        Failure::with_message(ErrorCode::Internal, message)
    }
}
