//! `backup create`: the records, and with them the bucket properties, users and limits.

use std::time::{Duration, Instant};

use admin::{
    AdminError, ErrorKind,
    backup::{self, BackupAction, BackupSummary},
    client::{ClusterConnection, sleep, wall_ms},
    upgrade,
};
use dynamo::{access::AccessTable, upgrade::ClusterVersion};
use serde::Serialize;

use crate::{
    Observer, Repository, Result,
    cluster::retry,
    export::Export,
    lock::LEASE,
    majority::MajorityReader,
    manifest::{Manifest, Properties, decode_users, encode_users},
    random, refused,
};

/// How long a backup waits for hinted handoff. Under load, new hints may keep arriving.
const HINTS_WAIT_MAX: Duration = Duration::from_secs(30);
const HINTS_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub struct CreateOptions {
    /// Share no segment with earlier backups.
    pub is_full: bool,
    /// How long to retry while a partition has no majority.
    pub wait: Duration,
}

#[derive(Debug, Serialize)]
pub struct Created {
    #[serde(flatten)]
    pub summary: BackupSummary,
    pub resumed: bool,
    /// The hints that were not delivered when it began.
    pub hints: u64,
}

pub async fn create(
    connection: &ClusterConnection,
    repository: &Repository,
    options: &CreateOptions,
    observer: &dyn Observer,
) -> Result<Created> {
    let history = backup::history(connection).await?;
    if let Some(id) = &history.restoring {
        return Err(refused(format!("backup {id} is still being restored into this cluster; nothing was written")));
    }
    let layout = connection.layout();
    let ring = format!("{:032x}", layout.cluster);
    let identify = BackupAction::Identify { lineage: format!("{:032x}", u128::from_be_bytes(random()?)) };
    let cluster = backup::apply(connection, &identify).await?.lineage.unwrap_or_else(|| ring.clone());
    let summary = BackupSummary { cluster: cluster.clone(), started_ms: wall_ms(), ..BackupSummary::default() };
    let complete = async |manifest: &mut Manifest| {
        manifest.users = encode_users(&retry(options.wait, async || users(connection).await).await?);
        // A bucket that was dropped meanwhile may have records in the backup.
        let epoch = connection.overview(&[]).await.map_or(0, |overview| overview.epoch);
        let buckets = layout.buckets.clone().into_iter().chain(connection.layout_since(epoch).await.buckets.clone());
        manifest.buckets = buckets.map(|(name, properties)| (name, Properties(properties))).collect();
        (manifest.cluster_version, manifest.summary.finished_ms) = (format_version(connection).await.0, wall_ms());
        Ok(())
    };
    let created = repository.locked(LEASE, observer, async |lock| {
        let reader = MajorityReader::new(connection, options.wait);
        let export = Export::begin(repository, lock, reader, summary, options.is_full, observer).await?;
        // Otherwise the schedule of an empty replacement cluster would bury, and then prune, the backups that it needs.
        let is_related = |previous: &String| [&cluster, &ring].contains(&previous);
        if !options.is_full && !export.previous_cluster.as_ref().is_none_or(is_related) {
            return Err(refused("the latest backup in this location is of another cluster; nothing was written")
                .next("restore it first, use another location, or take this one over with --full"));
        }
        let hints = await_handoff(connection, options.wait.min(HINTS_WAIT_MAX)).await;
        Ok(Created { summary: export.run(complete).await?, resumed: export.is_resumed, hints })
    });
    let created = created.await?;
    if let Err(error) = backup::apply(connection, &BackupAction::Record(created.summary.clone())).await {
        observer.note(&format!("the backup is complete, but the cluster's metrics won't show it: {error}"));
    }
    Ok(created)
}

/// The newest cluster version whose formats the data may have. No node uses a version until all are prepared for it.
async fn format_version(connection: &ClusterConnection) -> ClusterVersion {
    let programs = upgrade::query(connection).await.0.into_iter().filter_map(|(_, program)| program);
    programs.map(|program| program.versions.prepared).min().unwrap_or(ClusterVersion::NEWEST)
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
