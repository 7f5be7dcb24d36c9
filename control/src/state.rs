//! This node's copy of the cluster-wide state, such as settings, staged ring changes and departed nodes, and the local
//! operations on it. Nothing here contacts another node.

pub mod reaping;

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use dynamo::{
    departures::{Departure, Departures},
    ident::NodeId,
    layout::{Layout, Member, MemberState},
    operation::{ErrorCode, Failure},
    peer::PartitionStatus,
    rebalance_progress::RebalanceReport,
    region_role::RegionRole,
    ring::Ring,
    settings::Settings,
    staging::{Change, StagedChanges, StagingError},
    upgrade::{ClusterVersion, Feature, NodeVersions},
};
use parking_lot::Mutex;
use reports::{autopilot::Activity, upgrade::UpgradeState};
use schema::convert::{CommitResult, SetBucket, SettingsReply, SettingsRequest, StageReply};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{
    members::{Members, is_present},
    sync::{FairLock, Notify},
    tables::{ClusterTable, Table, TableStore},
};

const BAR_PREFIX: &str = "barred.";

/// The control-plane state that the threads of one process share.
pub struct State {
    pub settings: Table<Settings>,
    /// If the staged changes are unreadable, ring changes fail, but the node still serves.
    pub staged: Result<Table<StagedChanges>, Failure>,
    pub(crate) departures: Table<Departures>,
    /// The last epoch whose acceptors have sent their departures to this process.
    pub(crate) refreshed_epoch: AtomicU64,
    pub(crate) refresh_requested: Notify,
    /// Set before a leaving node reports that it has no data, so that the report stays true.
    pub(crate) refuses_hints: AtomicBool,
    pub(crate) is_departure_confirmed: AtomicBool,
    pub(crate) bucket_queue: BucketQueue,
    pub(crate) rollout: Rollout,
    pub(crate) autopilot: Mutex<Option<Activity>>,
}

#[derive(Default)]
pub(crate) struct BucketQueue {
    /// Held during a proposal, so that concurrent requests do not preempt each other.
    pub(crate) turn: FairLock,
    pub(crate) requests: Mutex<Vec<Weak<BucketRequest>>>,
}

pub(crate) struct BucketRequest {
    pub(crate) change: SetBucket,
    pub(crate) author: String,
    /// Whether a proposal that included this request may still be decided.
    pub(crate) is_in_doubt: AtomicBool,
    pub(crate) result: OnceLock<CommitResult>,
}

/// The latest epochs that members have confirmed to this node.
#[derive(Default)]
pub(crate) struct Rollout {
    /// Held while a large ring confirms a layout, so that concurrent changes share the result.
    pub(crate) turn: FairLock,
    pub(crate) by_all: AtomicU64,
    pub(crate) by_responding: AtomicU64,
}

impl State {
    /// Takes the stored tables, and adds the departures in the stored layouts.
    pub fn new(
        me: NodeId,
        ring: &Ring,
        settings: Settings,
        staged: Result<StagedChanges, Failure>,
        mut departures: Departures,
    ) -> Self {
        ring.layouts().for_each(|layout| departures.follow(layout));
        Self {
            refuses_hints: AtomicBool::new(departures.of(me) == Some(Departure::Left)),
            is_departure_confirmed: AtomicBool::new(false),
            settings: Table::new(settings),
            staged: staged.map(Table::new),
            departures: Table::new(departures),
            refreshed_epoch: AtomicU64::new(0),
            refresh_requested: Notify::default(),
            bucket_queue: BucketQueue::default(),
            rollout: Rollout::default(),
            autopilot: Mutex::new(Some(Activity::default())),
        }
    }

    pub fn refuses_hints(&self) -> bool {
        self.refuses_hints.load(Ordering::Relaxed)
    }

    /// Whether this node has handed off all its data, and a peer has recorded that.
    pub fn is_departure_confirmed(&self) -> bool {
        self.is_departure_confirmed.load(Ordering::Relaxed)
    }

    /// The result of the autopilot's last round; `None` if another node leads.
    pub fn autopilot_activity(&self) -> Option<Activity> {
        self.autopilot.lock().clone()
    }
}

/// The synchronous half of a host. It is separate because a node needs it before it has workers or connections.
pub trait ClusterState: TableStore + Sized {
    fn id(&self) -> NodeId;
    /// Cluster time.
    fn wall_ms(&self) -> u64;
    /// The uncorrected clock, which `status` compares.
    fn system_ms(&self) -> u64 {
        self.wall_ms()
    }
    fn state(&self) -> &State;
    fn members(&self) -> Arc<Members>;
    fn region_role(&self) -> RegionRole;
    fn partition_statuses(&self) -> Vec<PartitionStatus>;
    fn has_hints(&self) -> bool;
    /// This node's report for a plan: its tables, rebalance progress and disk usage.
    fn stage_reply(&self, staged: &StagedChanges) -> StageReply;
    fn own_versions(&self) -> NodeVersions;
    /// The version that all members are prepared for.
    fn agreed_version(&self) -> ClusterVersion;
    /// The last known release of each member. Those that are away count as unknown.
    fn upgrade_state(&self, is_away: impl Fn(NodeId) -> bool) -> UpgradeState;
    /// Prepares the data directory for `prepare` and for the edited settings' version, then commits them. Blocks.
    fn edit_settings(
        &self,
        prepare: Option<ClusterVersion>,
        edit: impl FnOnce(&mut Settings),
    ) -> Result<Settings, Failure>;

    fn ring(&self) -> Arc<Ring> {
        Arc::clone(&self.members().ring)
    }

    fn layout(&self) -> Arc<Layout> {
        Arc::clone(self.members().layout())
    }

    /// Blocks while they are written.
    fn settings(&self) -> Settings {
        self.state().settings.begin().draft
    }

    /// Blocks while they are written.
    fn staged(&self) -> Result<StagedChanges, Failure> {
        Ok(self.state().staged.as_ref().map_err(Failure::clone)?.begin().draft)
    }

    fn departures(&self) -> Departures {
        Departures::clone(&self.state().departures.get())
    }

    fn departure_of(&self, node: NodeId) -> Option<Departure> {
        self.state().departures.get().of(node)
    }

    /// Stages changes in this order. Blocks until they are durable.
    fn stage_changes(&self, changes: Vec<Change>) -> Result<StagedChanges, Failure> {
        // The autopilot commits what a node stages for itself, so an operator's change must not carry this node's id.
        self.stage_as(NodeId(!self.id().0), changes)
    }

    /// Stages changes with `author` as the node id in their timestamps.
    fn stage_as(&self, author: NodeId, changes: Vec<Change>) -> Result<StagedChanges, Failure> {
        let layout = self.layout();
        edit_staged(self, "; nothing was staged", |staged| {
            staged.forget_completed(&layout);
            changes.into_iter().try_for_each(|change| {
                let timestamp = staged.next_timestamp(self.wall_ms(), author);
                staged.stage(change, timestamp).map_err(|error| invalid_change(&error))
            })
        })
    }

    /// Merges the staged changes of another node. Blocks until they are durable, if any is new.
    fn join_staged(&self, other: &StagedChanges) -> Result<StagedChanges, Failure> {
        edit_staged(self, "", |staged| {
            staged.merge(other);
            Ok(())
        })
    }

    /// Discards everything that is staged. Blocks until that is durable.
    fn clear_staged(&self) -> Result<StagedChanges, Failure> {
        edit_staged(self, "; nothing was discarded", |staged| {
            staged.clear(staged.next_timestamp(self.wall_ms(), self.id()));
            Ok(())
        })
    }

    /// Merges a peer's staged changes and departures. Returns this node's report, and whether the merged ones match the
    /// peer's
    /// `digest`. They grow with the ring, so the report leaves them out then, and also if the peer only compares.
    /// Blocks.
    fn answer_stage(
        &self,
        changes: &[u8],
        departures: &Departures,
        digest: u64,
    ) -> Result<(StageReply, bool), Failure> {
        let only_compares = digest != 0 && changes.is_empty();
        let theirs = match only_compares {
            true => StagedChanges::default(),
            false => StagedChanges::decode(changes).map_err(|error| staging_failure("the caller", &error))?,
        };
        self.join_departures(departures)?;
        let mut reply = self.stage_reply(&self.join_staged(&theirs)?);
        let is_same = staging_digest(&reply.changes, &reply.departures.encode()) == digest;
        if is_same || only_compares {
            (reply.changes, reply.departures) = (StagedChanges::default().encode().into(), Departures::default());
        }
        Ok((reply, is_same))
    }

    /// Records that a node has left the ring. Blocks until that is durable.
    fn note_departure(&self, node: NodeId, departure: Departure) -> Result<(), Failure> {
        edit_departures(self, |known| known.note(node, departure)).map(drop)
    }

    /// Merges the departures that a peer reported. Blocks until they are durable, if any is new.
    fn join_departures(&self, other: &Departures) -> Result<Departures, Failure> {
        edit_departures(self, |known| known.merge(other))
    }

    /// Adds the departures in the next layout. A node that another one replaces does not come back, because an operator
    /// asked for the replacement. Blocks.
    fn follow_departures(&self, before: &Layout, layout: &Layout) {
        let staged = self.staged().map(|staged| staged.pending(before)).unwrap_or_default();
        let state = |id: NodeId| layout.member_with_id(id).map(|member| member.state);
        let replaced = staged.iter().filter_map(|change| match change {
            Change::Replace { old, new } => {
                let is_done = state(*new) == Some(MemberState::Active) && state(*old) == Some(MemberState::Leaving);
                is_done.then_some(*old)
            }
            _ => None,
        });
        let followed = edit_departures(self, |known| {
            known.follow(layout);
            for node in replaced {
                known.note(node, Departure::Replaced);
            }
        });
        if let Err(failure) = followed {
            tracing::warn!(target: "server::membership::departed", why = %failure.message, "could not save the list of departed nodes; other nodes will report them again");
        }
        // A bar may have arrived after this node applied the earlier layout.
        if let Err(failure) = lift_bars(self, before).and_then(|()| lift_bars(self, layout)) {
            tracing::warn!(target: "server::membership::departed", why = %failure.message, "could not lift the bar of a node that has rejoined; the next ring change tries again");
        }
    }

    /// Makes this node reject a replaced node from now on. Blocks until that is durable.
    fn lock_out(&self, node: NodeId) -> Result<(), Failure> {
        // Held until the lock-out is stored, so that a commit's survey either finds it or prevents it.
        let staged = self.state().staged.as_ref().map_err(Failure::clone)?.begin();
        self.check_lock_out(node, &staged.draft)?;
        self.note_departure(node, Departure::Rejected)
    }

    /// Fails unless a node was replaced, and is not known to be rejoining.
    fn check_lock_out(&self, node: NodeId, staged: &StagedChanges) -> Result<(), Failure> {
        if !matches!(self.departure_of(node), Some(Departure::Replaced | Departure::Rejected)) {
            return Err(Failure::new(
                ErrorCode::InvalidRequest,
                format!("this node has no record that node {node} was replaced; nothing was done"),
            ));
        }
        let is_active = |member: &Member| member.id == node && member.state == MemberState::Active;
        if rejoining(self, staged).contains(&node) || self.layout().members.iter().any(is_active) {
            let message = "the replaced node is rejoining the ring; see `quorate ring plan`";
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        Ok(())
    }

    /// Changes a setting on this node. Blocks until it is durable.
    fn set_setting(&self, name: &str, value: &[u8]) -> Result<(), Failure> {
        self.edit_settings(None, |settings| settings.set(name, value, self.wall_ms(), self.id())).map(drop)
    }

    /// Prepares the directory if that is asked for, and merges the settings of another node. Blocks until both are
    /// durable.
    fn join_settings(&self, request: &SettingsRequest) -> Result<SettingsReply, Failure> {
        let settings = self.edit_settings(request.prepare, |settings| settings.merge(&request.settings))?;
        Ok(SettingsReply { settings, versions: self.own_versions() })
    }

    /// Blocks if the version rises.
    fn raise_version(&self, version: ClusterVersion) -> Result<(), Failure> {
        if version > self.own_versions().cluster {
            self.edit_settings(None, |settings| settings.raise(version))?;
        }
        Ok(())
    }

    /// Fails unless this node knows that the cluster version has a feature. A prepared node is only waiting for the
    /// other members' reports during a finalization, so its error is one that clients wait out.
    fn check_enabled(&self, feature: Feature) -> Result<(), Failure> {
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
        Err(Failure::new(code, message))
    }

    /// The members that must support a cluster version. One that has left or was replaced may return to hand over its
    /// data; then it gets the version in the handshake, or is refused.
    fn counted_members<'l>(&self, layout: &'l Layout) -> Vec<&'l Member> {
        layout.members.iter().filter(|member| self.counts(member)).collect()
    }

    fn counts(&self, member: &Member) -> bool {
        is_present(member.state) && self.departure_of(member.id).is_none()
    }

    /// Reads the durable partition statuses, because the report counts as confirmation.
    fn rebalance_report(&self) -> RebalanceReport {
        let known = self.members();
        RebalanceReport::new(known.me, known.layout(), &self.partition_statuses(), self.has_hints())
    }

    /// Whether this node owns no partition any more, and also has no partition data and no hints left that other nodes
    /// need.
    fn has_handed_over(&self) -> bool {
        let known = self.members();
        let layout = known.layout();
        let is_owner =
            (0..layout.partitions()).any(|partition| layout.owners(partition).any(|owner| Some(owner) == known.me));
        !is_owner && self.partition_statuses().iter().all(|row| row.is_moved) && !self.has_hints()
    }
}

/// The nodes whose staged joins may be committed.
pub(crate) fn rejoining(node: &impl ClusterState, staged: &StagedChanges) -> BTreeSet<NodeId> {
    let joining = |change| if let Change::Join(member) = change { Some(member.id) } else { None };
    let layout = node.layout();
    let ids = staged.pending(&layout).into_iter().filter_map(joining);
    ids.filter(|id| !node.state().departures.get().is_locked_out(*id) && !is_barred(node, &layout, *id)).collect()
}

/// Bars a leaving member from rejoining, which precedes its lock-out.
pub fn bar(settings: &mut Settings, layout: &Layout, id: NodeId) {
    if let Some(name) = bar_setting(layout, id) {
        settings.set_versioned(&name, id.0.to_be_bytes().to_vec(), layout.epoch);
    }
}

/// Lifts the bars that lost to a rejoin. Those from after this layout have a higher version, and stay.
fn lift_bars(node: &impl ClusterState, layout: &Layout) -> Result<(), Failure> {
    let outdated = |(index, id): (&str, &[u8])| {
        let member = layout.members.get(index.parse::<usize>().ok()?)?;
        (member.state == MemberState::Active && id == member.id.0.to_be_bytes()).then(|| format!("{BAR_PREFIX}{index}"))
    };
    let names: Vec<String> = node.state().settings.get().under(BAR_PREFIX).filter_map(outdated).collect();
    for name in names {
        node.edit_settings(None, |settings| settings.set_versioned(&name, Vec::new(), layout.epoch))?;
    }
    Ok(())
}

pub fn is_barred(node: &impl ClusterState, layout: &Layout, id: NodeId) -> bool {
    bar_setting(layout, id).is_some_and(|name| node.state().settings.get().get(&name) == Some(&id.0.to_be_bytes()[..]))
}

/// Entries are permanent, so they are named by the index, which later nodes reuse. `None` unless the node is leaving.
fn bar_setting(layout: &Layout, id: NodeId) -> Option<String> {
    let index = layout.members.iter().position(|member| member.id == id && member.state == MemberState::Leaving)?;
    Some(format!("{BAR_PREFIX}{index}"))
}

/// A hash of encoded staged changes and departures; never 0. It skips the epoch that the departures begin with, or
/// every node would differ just after a commit, and exchange the whole list.
pub fn staging_digest(changes: &[u8], departures: &[u8]) -> u64 {
    let entries = departures.get(size_of::<u64>()..).unwrap_or_default();
    xxh3_64_with_seed(changes, xxh3_64(entries)).max(1)
}

/// The error when a node's staged changes can't be read.
pub fn staging_failure(whose: &str, error: &impl fmt::Display) -> Failure {
    Failure::new(ErrorCode::Internal, format!("the staged changes of {whose} can't be read: {error}"))
}

/// Applies all of `edit` or nothing. `outcome` is appended to a storage error.
fn edit_staged(
    node: &impl ClusterState,
    outcome: &str,
    edit: impl FnOnce(&mut StagedChanges) -> Result<(), Failure>,
) -> Result<StagedChanges, Failure> {
    let mut staged = node.state().staged.as_ref().map_err(Failure::clone)?.begin();
    edit(&mut staged.draft)?;
    staged.commit(node).map_err(|error| {
        let message = format!("could not persist the staged changes on this node: {error}{outcome}");
        Failure::new(ErrorCode::Internal, message)
    })?;
    Ok(staged.draft)
}

fn edit_departures<T>(
    node: &impl ClusterState,
    edit: impl FnOnce(&mut Departures) -> T,
) -> Result<Departures, Failure> {
    let mut departures = node.state().departures.begin();
    edit(&mut departures.draft);
    departures.commit(node).map_err(|error| {
        let message = format!("could not persist the list of departed nodes: {error}; nothing was recorded. Try again");
        Failure { retryable: true, ..Failure::new(ErrorCode::Internal, message) }
    })?;
    Ok(departures.draft)
}

fn invalid_change(error: &StagingError) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, format!("{error}; nothing was staged"))
}

#[cfg(test)]
mod tests {
    use dynamo::departures::Departure;

    use super::{Departures, NodeId, staging_digest};

    #[test]
    fn the_digest_covers_changes_and_departures_but_not_the_epoch() {
        let digest = |changes: &[u8], epoch: u64, departure| {
            let mut departures = Departures::decode(&epoch.to_be_bytes());
            departures.note(NodeId(1), departure);
            staging_digest(changes, &departures.encode())
        };
        let first = digest(b"a", 1, Departure::Left);
        assert_eq!(first, digest(b"a", 2, Departure::Left));
        assert_ne!(first, digest(b"b", 1, Departure::Left));
        assert_ne!(first, digest(b"a", 1, Departure::Rejected));
    }
}
