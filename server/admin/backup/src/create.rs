//! Implements `backup create`, which backs up the records together with the bucket properties, users and limits.

use std::time::{Duration, Instant};

use admin::{
    AdminError, ErrorKind,
    backup::{self, BackupAction, BackupHistory, BackupReport, BackupSummary},
    client::{ClusterConnection, cluster_ms, sleep},
    format, upgrade,
};
use dynamo::{
    access::AccessTable,
    upgrade::{ClusterVersion, Feature, NodeVersions},
};
use serde::Serialize;

use crate::{
    Announcement, Observer, Repository, Result, Retention,
    announcement::check_unused,
    changes::Positions,
    cluster::retry,
    export::{Export, Previous},
    lock::{LEASE, Lock, relocking},
    majority::MajorityReader,
    manifest::{Manifest, Properties, decode_users, encode_users, ids},
    prune::prune_ahead,
    random, refused,
};

/// How long a backup waits for hinted handoff. Under load, new hints may keep arriving.
const HINTS_WAIT_MAX: Duration = Duration::from_secs(30);
const HINTS_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Incremental backups that are at most this far apart count as frequent. For such a schedule, keeping a change log
/// costs less than scanning all records each time.
const FREQUENT: Duration = Duration::from_secs(15 * 60);

/// The log's retention exceeds the backup interval by this much, to allow for backups that are slow or fail.
const LOG_MARGIN: Duration = Duration::from_secs(6 * 3600);

pub struct CreateOptions {
    /// The interval at which the caller repeats the backup.
    pub every: Option<Duration>,
    /// True if an earlier run of the schedule has already configured the change log, so that an operator's later
    /// setting is not overridden.
    pub is_repeated: bool,
    /// True for a full backup, which shares no segment files with earlier backups.
    pub is_full: bool,
    /// True if the location may have lost the backups that the cluster made there.
    pub starts_over: bool,
    /// How long to retry while a partition has no majority.
    pub wait: Duration,
}

#[derive(Debug, Serialize)]
pub struct Created {
    #[serde(flatten)]
    pub summary: BackupSummary,
    pub resumed: bool,
    /// Number of hints that were still undelivered when the backup began.
    pub hints: u64,
}

pub async fn create(
    connection: &ClusterConnection,
    repository: &Repository,
    options: &CreateOptions,
    announcement: &Announcement,
    observer: &dyn Observer,
) -> Result<Created> {
    let history = backup::history(connection).await?;
    if let Some(id) = &history.restoring {
        return Err(refused(format!("backup {id} is still being restored into this cluster; nothing was written")));
    }
    if !options.starts_over {
        check_not_emptied(repository, &history).await?;
    }
    let layout = connection.layout();
    let ring = format!("{:032x}", layout.cluster);
    let identify = BackupAction::Identify { lineage: format!("{:032x}", u128::from_be_bytes(random()?)) };
    let report = backup::apply(connection, &identify).await?;
    let announcement = report.allows_transactions.then_some(announcement);
    let complete = async |manifest: &mut Manifest| -> Result<()> {
        manifest.users = encode_users(&retry(options.wait, async || users(connection).await).await?);
        manifest.settings.clone_from(&report.settings);
        manifest.last_drop = report.drops.as_ref().map(|drops| drops.values().copied().max().unwrap_or(0));
        // A bucket that was dropped meanwhile may have records in the backup.
        let epoch = connection.overview(&[]).await.map_or(0, |overview| overview.epoch);
        let newest = connection.layout_since(epoch).await;
        let buckets = layout.buckets.clone().into_iter().chain(newest.buckets.clone());
        manifest.buckets = buckets.map(|(name, properties)| (name, Properties(properties))).collect();
        let versions = node_versions(connection).await;
        let may_have_transactions = versions.iter().any(|it| it.cluster >= Feature::Transactions.since());
        if announcement.is_none() && may_have_transactions && newest.has_strong_bucket() {
            check_unused(connection, options.wait).await?;
        }
        // The newest version whose formats the data may have. No node uses a version until all are prepared for it.
        manifest.cluster_version = versions.iter().map(|it| it.prepared).min().unwrap_or(ClusterVersion::NEWEST).0;
        manifest.summary.finished_ms = cluster_ms();
        Ok(())
    };
    let attempt = async |lock: &Lock| -> Result<Created> {
        let (mut previous, started_ms) = (Previous::find(repository, observer).await?, cluster_ms());
        let base = previous.manifest.as_ref().filter(|_| !options.is_full);
        // All regions continue a location under the lineage that began it.
        let lineage = base.map(|base| &base.summary.cluster).filter(|it| report.lineages.contains_key(*it));
        let cluster = lineage.or(report.lineage.as_ref()).unwrap_or(&ring).clone();
        let restored_ms = report.lineages.get(&cluster).copied().unwrap_or(0);
        // Otherwise the schedule of an empty replacement cluster would bury, and then prune, the backups that it needs.
        if base.is_some_and(|base| ![&cluster, &ring].contains(&&base.summary.cluster)) {
            return Err(refused("the latest backup in this location is of another cluster; nothing was written")
                .next("restore it first, use another location, or take this one over with --full"));
        }
        let is_exclusive = match base {
            Some(base) if base.restored_ms == restored_ms => base.is_exclusive,
            Some(base) => check_succession(base, restored_ms, observer).map(|()| false)?,
            None => options.is_full,
        };
        let elapsed = base.map(|base| Duration::from_millis(started_ms.abs_diff(base.summary.started_ms)));
        if options.every.is_some() || elapsed.is_some_and(|elapsed| elapsed <= FREQUENT) {
            keep_log(connection, options, observer).await;
        }
        // Another region or a restored copy has other logs, which may well have the same positions.
        let source = format!("{ring}/{}/{restored_ms}", report.lineage.as_deref().unwrap_or_default());
        if let Some(previous) = previous.manifest.as_mut().filter(|previous| previous.source != source) {
            previous.positions = Positions::default();
        }
        let summary = BackupSummary { cluster, started_ms, incremental: !options.is_full, ..BackupSummary::default() };
        let reader = MajorityReader::new(connection, options.wait);
        let export = Export::begin(repository, lock, reader, summary, previous, observer).await?;
        let hints = await_handoff(connection, options.wait.min(HINTS_WAIT_MAX)).await;
        let summary = export.run(announcement, async |manifest: &mut Manifest| {
            (manifest.source, manifest.restored_ms, manifest.is_exclusive) = (source, restored_ms, is_exclusive);
            complete(manifest).await
        });
        Ok(Created { summary: summary.await?, resumed: export.is_resumed, hints })
    };
    let created = relocking(observer, async || Box::pin(repository.locked(LEASE, observer, &attempt)).await).await?;
    if let Err(error) = backup::apply(connection, &BackupAction::Record(created.summary.clone())).await {
        observer.note(&format!("the backup is complete, but the cluster's metrics won't show it: {error}"));
    }
    Ok(created)
}

/// Applies a retention to a full location, unless its latest backup is another cluster's. Returns how many it has removed.
pub async fn make_room(
    connection: &ClusterConnection,
    repository: &Repository,
    retention: &Retention,
    observer: &dyn Observer,
) -> Result<usize> {
    let lineages = backup::apply(connection, &BackupAction::Status).await?.lineages;
    let ring = format!("{:032x}", connection.layout().cluster);
    let is_own = |latest: &Manifest| match lineages.get(&latest.summary.cluster) {
        Some(restored_ms) => *restored_ms == latest.restored_ms,
        None => latest.summary.cluster == ring,
    };
    if !Previous::find(repository, observer).await?.manifest.as_ref().is_some_and(is_own) {
        return Ok(0);
    }
    Ok(prune_ahead(repository, retention, observer).await?.removed.len())
}

/// Fails if the location has lost all its backups, as a folder does whose volume is not mounted. The error is not a
/// refusal, so that schedules try again.
async fn check_not_emptied(repository: &Repository, history: &BackupHistory) -> Result<()> {
    let location = &repository.location.name;
    let Some(BackupSummary { id, .. }) = history.latest_in(location) else { return Ok(()) };
    if !ids(repository).await?.is_empty() {
        return Ok(());
    }
    let message = format!("{location} has no backups, although backup {id} was made there; nothing was written");
    Err(AdminError::failed(message).next("mount its volume or, if you have deleted the backups, pass --start-over"))
}

/// Decides between clusters of one lineage. A restored copy may be a drill, whose backups would bury and then prune those
/// of its original, so it must take the location over explicitly.
fn check_succession(latest: &Manifest, restored_ms: u64, observer: &dyn Observer) -> Result<()> {
    let (writer, is_refused) = match restored_ms > latest.restored_ms {
        true => ("the cluster of which this one is a restored copy", true),
        false => ("a restored copy of this cluster", latest.is_exclusive),
    };
    let message = format!("the latest backup, {}, was made by {writer}", latest.summary.id);
    if is_refused {
        return Err(refused(format!("{message}; nothing was written"))
            .next("use another location or, if this cluster replaces that one, take the location over with --full"));
    }
    observer
        .note(&format!("warning: {message}, and is now superseded; if both clusters run, give each its own location"));
    Ok(())
}

/// Has the nodes log all buckets. Without a log, backups are only slower.
async fn keep_log(connection: &ClusterConnection, options: &CreateOptions, observer: &dyn Observer) {
    let retention_ms = (options.every.unwrap_or_default() + LOG_MARGIN).as_millis() as u64;
    let is_explicit = options.every.is_some() && !options.is_repeated;
    match backup::apply(connection, &BackupAction::KeepLog { retention_ms, is_explicit }).await {
        Ok(BackupReport { replaced_log_ms: Some(replaced_ms), .. }) => {
            let before = if replaced_ms == 0 { "off".to_owned() } else { format::duration(replaced_ms / 1_000) };
            observer.note(&format!(
                "warning: --every has enabled the change log for all buckets for longer than its setting, which was \
                 {before}; `quorate bucket set '*' --feed` changes it until the schedule is restarted"
            ));
        }
        Ok(report) if report.has_enabled_log => {
            observer.note(
                "enabled the change log for all buckets, so that increments read only the changed keys; \
                 `quorate bucket set '*' --feed off` disables it",
            );
        }
        Err(error) if options.every.is_some() => {
            observer.note(&format!("can't enable the change log, so increments may read all keys: {error}"));
        }
        Ok(_) | Err(_) => {}
    }
}

/// The versions of the nodes that respond.
async fn node_versions(connection: &ClusterConnection) -> Vec<NodeVersions> {
    upgrade::query(connection).await.0.into_iter().filter_map(|(_, program)| Some(program?.versions)).collect()
}

/// Waits for the hints whose owners are up. Returns how many hints are left.
async fn await_handoff(connection: &ClusterConnection, wait: Duration) -> u64 {
    let began = Instant::now();
    loop {
        let replies = connection.ask(&connection.present(), async |node| node.status().await).await;
        let peers = replies.into_iter().filter_map(|reply| reply.answer.ok()).flat_map(|status| status.peers);
        let behind: Vec<_> = peers.filter(|peer| peer.hints > 0).collect();
        if behind.iter().all(|peer| peer.state != "up") || began.elapsed() >= wait {
            return behind.iter().map(|peer| peer.hints).sum();
        }
        sleep(HINTS_POLL_INTERVAL).await;
    }
}

/// The merged tables of the nodes that respond: a change is acknowledged before it has spread.
async fn users(connection: &ClusterConnection) -> Result<AccessTable> {
    let (mut table, mut error) = (None, AdminError::new(ErrorKind::Unavailable, "no node responded"));
    for reply in backup::ask_all(connection, &BackupAction::Users).await {
        match reply.answer {
            Ok(report) => table.get_or_insert_with(AccessTable::default).join(&decode_users(&report.users)?),
            Err(failed) => error = failed.into(),
        }
    }
    table.ok_or(error)
}
