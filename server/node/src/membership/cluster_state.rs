//! Implements the control plane's [`ClusterState`] trait for this node, and loads and saves the cluster's replicated
//! tables in its store.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use control::{
    ClusterState,
    members::Members,
    state::{State, staging_failure},
    tables::{ClusterTable, TableKind, TableStore},
};
use dynamo::{
    departures::Departure,
    ident::NodeId,
    operation::{ErrorCode, Failure},
    peer::PartitionStatus,
    region_role::RegionRole,
    ring::Ring,
    settings::Settings,
    staging::StagedChanges,
    upgrade::{ClusterVersion, NodeVersions, RaiseStep, agreed},
};
use reports::{
    backup::restoring,
    release,
    upgrade::{Program, UpgradeState},
};
use schema::convert::{SETTINGS_BYTES_MAX, StageReply};
use store::{OpenError, Store};

use super::Membership;
use crate::process::clock::{system_ms, wall_ms};

pub(crate) fn load(store: &Store, me: NodeId, ring: &Ring) -> Result<State, OpenError> {
    let staged = load_table(store).map_err(|error| staging_failure("this node", &error));
    Ok(State::new(me, ring, load_table(store)?, staged, load_table(store)?))
}

pub fn load_table<T: ClusterTable>(store: &Store) -> Result<T, OpenError> {
    store.table(stored_name(T::KIND), T::load)
}

/// Writes a table directly to the store, for offline tools. A running node commits a transaction instead.
pub fn save_table<T: ClusterTable>(store: &Store, table: &T) -> Result<(), OpenError> {
    store.put_table(stored_name(T::KIND), &T::ENCODE(table))
}

/// Returns the name under which a table is stored. These names are part of the on-disk format.
pub fn stored_name(kind: TableKind) -> &'static str {
    match kind {
        TableKind::Users => "access",
        TableKind::Settings => "settings",
        TableKind::Staged => "staged",
        TableKind::Departures => "departures",
    }
}

impl TableStore for Membership {
    fn save(&self, kind: TableKind, bytes: &[u8]) -> Result<(), String> {
        self.store.put_table(stored_name(kind), bytes).map_err(|error| error.to_string())
    }
}

impl ClusterState for Membership {
    fn id(&self) -> NodeId {
        self.id
    }

    fn wall_ms(&self) -> u64 {
        wall_ms()
    }

    fn system_ms(&self) -> u64 {
        system_ms()
    }

    fn state(&self) -> &State {
        &self.state
    }

    fn members(&self) -> Arc<Members> {
        Arc::clone(&self.ring_snapshot.borrow().members)
    }

    fn region_role(&self) -> RegionRole {
        self.regions.role()
    }

    fn partition_statuses(&self) -> Vec<PartitionStatus> {
        self.store.partition_statuses()
    }

    fn has_hints(&self) -> bool {
        self.store.hints().backlog().iter().any(|(_, usage)| usage.records > 0)
    }

    fn stage_reply(&self, staged: &StagedChanges) -> StageReply {
        let store = self.store.status();
        let disk = self.store.disk_usage();
        // The node that plans may have joined too late to remember them.
        let mut departures = self.departures();
        for node in self.former_members(&staged.pending(&self.layout())) {
            departures.note(node, Departure::Rejected);
        }
        StageReply {
            changes: Bytes::from(staged.encode()),
            rebalance_report: self.rebalance_report(),
            unstable: self.moving_partitions(),
            records: store.records(),
            bytes: self.store.record_bytes(),
            departures,
            wall_ms: system_ms(),
            used_bytes: disk.used_bytes,
            capacity_bytes: disk.capacity_bytes,
        }
    }

    fn own_versions(&self) -> NodeVersions {
        *self.versions.own.borrow()
    }

    fn agreed_version(&self) -> ClusterVersion {
        let own = self.own_versions();
        if own.cluster == own.prepared {
            return own.cluster;
        }
        let layout = self.layout();
        let members = self.counted_members(&layout);
        let heard = self.versions.heard.lock();
        // A report from a later epoch does not count: that layout may have more members.
        let reported =
            |id| heard.get(&id).filter(|report| report.epoch <= layout.epoch).map(|report| report.program.versions);
        agreed(members.iter().map(|member| if member.id == self.id { Some(own) } else { reported(member.id) }))
    }

    fn upgrade_state(&self, is_away: impl Fn(NodeId) -> bool) -> UpgradeState {
        let layout = self.layout();
        let members = self.counted_members(&layout);
        let heard = self.versions.heard.lock();
        let program = |id| match id == self.id {
            true => Some(Program { release: release::version(), versions: self.own_versions() }),
            false => heard.get(&id).filter(|_| !is_away(id)).map(|report| report.program.clone()),
        };
        UpgradeState(members.iter().map(|member| (member.name.clone(), program(member.id))).collect())
    }

    fn edit_settings(
        &self,
        prepare: Option<ClusterVersion>,
        edit: impl FnOnce(&mut Settings),
    ) -> Result<Settings, Failure> {
        let mut transaction = self.state.settings.begin();
        edit(&mut transaction.draft);
        let settings = &transaction.draft;
        let (before, version) = (self.own_versions(), settings.version());
        let needed = prepare.map_or(version, |prepare| prepare.max(version));
        if needed > before.supported {
            let (name, newest) = (&self.config.name, before.supported);
            let message =
                format!("node {name} supports cluster version {newest}, not {needed}; nothing was changed. Upgrade it");
            return Err(Failure::new(ErrorCode::Unsupported, message));
        }
        if settings.encode().len() > SETTINGS_BYTES_MAX {
            let message = format!("the cluster settings would exceed {SETTINGS_BYTES_MAX} bytes; nothing was changed");
            return Err(Failure::new(ErrorCode::TooLarge, message));
        }
        for step in before.steps_to(needed) {
            match step {
                RaiseStep::PrepareDirectory => {
                    self.store.prepare(needed).map_err(|error| self.unsaved_version(&error))?;
                    self.versions.own.send_modify(|own| own.prepared = needed);
                }
                RaiseStep::StoreSettings => {
                    if transaction.commit(self).map_err(|error| self.unsaved_version(&error))? {
                        self.regions.publish(settings);
                        self.indexes.publish(settings, &self.store);
                        // Audits read the settings under this transaction's lock, so requests follow them first.
                        self.versions.publish_custody(settings);
                        self.versions.is_restoring.store(restoring(settings).is_some(), Ordering::Release);
                    }
                }
            }
        }
        if version > before.cluster {
            self.versions.own.send_modify(|own| own.cluster = version);
            tracing::info!(target: "server::membership::versions", %version, "the cluster version has risen");
        }
        Ok(transaction.draft)
    }
}
