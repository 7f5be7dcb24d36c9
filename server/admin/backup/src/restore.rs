//! Implements `backup restore`. It verifies the backup and checks the target cluster before it changes anything.

mod live;

use std::{
    cell::Cell,
    collections::BTreeMap,
    time::{Duration, Instant},
};

use admin::{
    AdminError, ErrorKind,
    backup::{self, BackupAction, BackupReport, RestoreProgress},
    bucket::create::{set, set_properties},
    client::{ClusterConnection, clock_now, cluster_ms},
    format, upgrade,
};
use dynamo::{
    hlc,
    layout::{BucketProperties, ConflictRule},
    operation::{Address, value_hash},
    region_role::SETTING_TAKEOVERS,
    upgrade::ClusterVersion,
};
use quorate::buckets::{Compression, OptionChange};
use serde::Serialize;

use crate::{
    Observer, Repository, Result, Selection, Verified,
    cluster::retry,
    import::{Damage, Source},
    manifest::{Manifest, decode_users, ids, name_of},
    refused,
    timeline::{Dated, Timeline, utc},
};

/// How often progress is saved, which bounds the work repeated after an interruption. Each save costs the nodes a disk
/// write.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub struct RestoreOptions {
    /// The backup to restore. `None` selects the backup whose restore was interrupted, or else the latest.
    pub id: Option<String>,
    /// Instead of an id, select the latest backup that was complete at this time.
    pub at_ms: Option<u64>,
    pub selection: Selection,
    /// Restore only missing keys, and skip those that currently have a value.
    pub is_only_missing: bool,
    pub is_dry_run: bool,
    pub skips_damaged: bool,
    /// Restore although a node's clock is behind the backup's fencing tokens.
    pub ignores_clocks: bool,
    /// How long to retry while a node is unavailable.
    pub wait: Duration,
}

/// What a restore did, or what a dry run would do.
#[derive(Debug, Default, Serialize)]
pub struct Restored {
    pub id: String,
    pub dry_run: bool,
    /// Number of keys that are written: neither deleted nor expired in the backup.
    pub keys: u64,
    /// Number of written keys that previously had a different value.
    pub overwritten: u64,
    /// Number of keys left unchanged because they have a value.
    pub kept: u64,
    /// Number of keys skipped because their siblings are too many or too large to write to a serving cluster.
    pub skipped: u64,
    pub buckets: usize,
    pub users: usize,
    pub resumed: bool,
    pub damaged: Vec<Damage>,
}

struct Restore<'a> {
    connection: &'a ClusterConnection,
    source: Source<'a>,
    options: &'a RestoreOptions,
}

/// The nodes' names and reports.
type Reports = Vec<(String, BackupReport)>;

/// In a serving cluster, a dry run calls `list` with `restore` or `overwrite` for each key that would change, and a real
/// one calls `confirm` if it has warned of anything.
pub async fn restore(
    connection: &ClusterConnection,
    repository: &Repository,
    options: &RestoreOptions,
    observer: &dyn Observer,
    list: impl Fn(&'static str, &Address) -> Result<()>,
    confirm: impl AsyncFnOnce() -> bool,
) -> Result<Restored> {
    let status = backup::apply(connection, &BackupAction::Status).await?;
    let manifest = &match options.at_ms {
        Some(at_ms) => find_at(repository, at_ms, observer).await?,
        None => Manifest::find(repository, options.id.as_deref().or(status.importing.as_deref())).await?,
    };
    let source = Source::new(repository, manifest, &options.selection, observer, clock_now());
    let source = Source {
        skips_damaged: options.skips_damaged,
        skips_locks: options.is_only_missing,
        value_bytes_max: status.value_bytes_max,
        ..source
    };
    let restore = Restore { connection, source, options };
    let restored =
        if restore.is_whole() { restore.whole().await? } else { restore.live(status, list, confirm).await? };
    let damaged = restore.source.damage.take().into_iter().collect();
    Ok(Restored { id: manifest.summary.id.clone(), dry_run: options.is_dry_run, damaged, ..restored })
}

async fn find_at(repository: &Repository, at_ms: u64, observer: &dyn Observer) -> Result<Manifest> {
    let timeline = Timeline::read(repository, cluster_ms()).await?;
    let (Dated { id, started_ms, .. }, misdated) = timeline.at(at_ms)?;
    let manifest = Manifest::read(repository, &name_of(id)).await?;
    observer.note(&format!(
        "the last backup before {} is {id}, with the writes up to {}",
        utc(at_ms),
        utc(*started_ms)
    ));
    if let Some(next) = misdated.map(Dated::describe) {
        observer.note(&format!("warning: {next}, which is in the future. It is the next one, and may be closer"));
    }
    Ok(manifest)
}

impl Restore<'_> {
    /// Whether the target is an empty cluster, not a serving one.
    fn is_whole(&self) -> bool {
        self.options.selection.is_everything() && !self.options.is_only_missing
    }

    async fn whole(&self) -> Result<Restored> {
        let Self { connection, source: Source { manifest, .. }, .. } = *self;
        let progress = match self.prepare().await {
            Ok(progress) => progress,
            Err(error) if self.options.is_dry_run => return Err(error),
            Err(error) => {
                let cancel = BackupAction::CancelRestore { id: manifest.summary.id.clone() };
                if backup::apply(connection, &cancel).await.is_ok_and(|report| report.history.restoring.is_some()) {
                    self.source.observer.note("the cluster refuses clients until its restore is completed");
                }
                return Err(error);
            }
        };
        if !self.options.is_dry_run {
            self.complete(&progress).await?;
        }
        let (RestoreProgress { keys, buckets, ranges, .. }, users) =
            (progress, decode_users(&manifest.users)?.users().count());
        Ok(Restored { keys, buckets, users, resumed: ranges > 0, ..Restored::default() })
    }

    /// Imports the remaining ranges, and opens the cluster.
    async fn complete(&self, start: &RestoreProgress) -> Result<()> {
        let due = Cell::new(Instant::now());
        let note = async |ranges: usize| {
            if ranges > start.ranges && Instant::now() >= due.get() {
                // If this fails, the next attempt merely repeats more.
                let action = BackupAction::NoteProgress(RestoreProgress { ranges, ..start.clone() });
                _ = backup::apply(self.connection, &action).await;
                due.set(Instant::now() + PROGRESS_INTERVAL);
            }
        };
        let next = "while `quorate status` shows the restore, clients are refused; run the command again";
        let imported = self.source.import(self.connection, self.options.wait, start.ranges, note).await;
        imported.map_err(|error| error.next(next))?;
        let Manifest { summary, users, .. } = self.source.manifest;
        let settings = self.settings().await.map_err(|error| error.next(next))?;
        let finish = BackupAction::FinishRestore { backup: summary.clone(), users: users.clone(), settings };
        let next = "the users may be restored already: with an operator's token, check `quorate status` and run the command again";
        self.apply(finish).await.map(drop).map_err(|error| error.next(next))
    }

    /// The backup's cluster settings, with the takeovers of the latest readable backup, so that lock tokens do not go back.
    async fn settings(&self) -> Result<BTreeMap<String, String>> {
        let Source { repository, manifest, .. } = self.source;
        let takeovers = |it: &Manifest| it.settings.get(SETTING_TAKEOVERS)?.parse::<u64>().ok();
        let mut settings = manifest.settings.clone();
        for id in ids(repository).await?.iter().rev().take_while(|id| **id > manifest.summary.id) {
            let Ok(latest) = Manifest::read(repository, &name_of(id)).await else { continue };
            let count = takeovers(&latest).max(takeovers(manifest));
            settings.extend(count.map(|count| (SETTING_TAKEOVERS.to_owned(), count.to_string())));
            break;
        }
        Ok(settings)
    }

    /// Does everything that precedes the import, and returns where that starts.
    async fn prepare(&self) -> Result<RestoreProgress> {
        let (id, reports) = (&self.source.manifest.summary.id, self.reports().await?);
        self.check_target(&reports)?;
        self.check_version().await?;
        // After a ring change, the owners that got the first ranges may be gone.
        let is_valid = |it: &&RestoreProgress| it.id == *id && it.epoch == self.connection.layout().epoch;
        let noted = reports.iter().filter_map(|(_, report)| report.progress.as_ref()).filter(is_valid);
        let noted = noted.max_by_key(|noted| noted.ranges).filter(|_| self.is_interrupted(&reports));
        if let Some(noted) = noted.filter(|noted| noted.damage.is_none() && !self.options.skips_damaged) {
            return Ok(noted.clone());
        }
        let verified = self.verify().await?;
        if !self.source.damage.borrow().is_empty() {
            self.warn_of_split_transactions(&verified);
        }
        // The verification may have taken long, and a cluster that is in use by now must not be closed.
        let reports = self.reports().await?;
        self.check_target(&reports)?;
        self.check_fit(&reports, &verified)?;
        if !self.options.is_dry_run {
            self.begin(id, &verified).await?;
        }
        let damage =
            self.options.skips_damaged.then(|| value_hash(format!("{:?}", self.source.damage).as_bytes()) as u64);
        // Files that were skipped last time may have been repaired.
        let ranges =
            noted.filter(|noted| noted.damage.is_none() || noted.damage == damage).map_or(0, |noted| noted.ranges);
        let (keys, buckets) = (verified.buckets.values().sum(), verified.buckets.len());
        Ok(RestoreProgress { id: id.clone(), epoch: self.connection.layout().epoch, ranges, damage, keys, buckets })
    }

    async fn verify(&self) -> Result<Verified> {
        self.source.verify().await.map_err(|error| match error.code {
            crate::DAMAGED => error.next("choose another with --backup, or restore the rest with --skip-damaged"),
            _ => error,
        })
    }

    fn warn_of_split_transactions(&self, verified: &Verified) {
        if self.source.manifest.has_transactions && self.has_strong_keys(verified) {
            self.source.observer.note(
                "warning: the backup's cluster used transactions, and this may restore only some of the keys of one; \
                 only a complete restore into an empty cluster keeps them whole",
            );
        }
    }

    fn has_strong_keys(&self, verified: &Verified) -> bool {
        let rule = |name: &String| self.source.manifest.properties(name.as_bytes()).conflict_rule;
        verified.buckets.keys().any(|name| rule(name) == ConflictRule::Strong)
    }

    /// Closes the cluster to clients, and sets the buckets' properties and compression.
    async fn begin(&self, id: &str, verified: &Verified) -> Result<()> {
        self.apply(BackupAction::BeginRestore { id: id.into() }).await?;
        self.check_target(&self.reports().await?)?;
        let users = decode_users(&self.source.manifest.users)?;
        for bucket in verified.buckets.keys() {
            self.configure(bucket, self.source.manifest.properties(bucket.as_bytes())).await?;
            // The records may not fit uncompressed. Quotas and eviction must wait until the import is complete.
            if users.bucket_storage(bucket).compresses {
                self.set_options(bucket, OptionChange::new(None, None, Some(Compression::Zstd))).await?;
            }
        }
        self.apply(BackupAction::BeginImport { id: id.into() }).await.map(drop)
    }

    async fn set_options(&self, bucket: &str, options: OptionChange) -> Result<()> {
        if !options.is_empty() {
            retry(self.options.wait, async || set(self.connection, bucket, Ok, false, options).await).await?;
        }
        Ok(())
    }

    async fn apply(&self, action: BackupAction) -> Result<BackupReport> {
        retry(self.options.wait, async || backup::apply(self.connection, &action).await).await
    }

    /// A whole restore needs every node; a selective one uses those that respond.
    async fn reports(&self) -> Result<Reports> {
        let mut reports = Vec::new();
        for reply in backup::ask_all(self.connection, &BackupAction::Users).await {
            match reply.answer.map_err(AdminError::from) {
                Ok(report) => reports.push((reply.name, report)),
                Err(error) if self.is_whole() => {
                    return Err(AdminError { message: format!("can't restore to {}: {error}", reply.name), ..error });
                }
                Err(_) => {}
            }
        }
        Ok(reports)
    }

    /// No node may be able to run a release that can't read the backup's records.
    async fn check_version(&self) -> Result<()> {
        let needed = ClusterVersion(self.source.manifest.cluster_version);
        // Verification refuses versions of later releases.
        if needed <= ClusterVersion::OLDEST || needed > ClusterVersion::NEWEST {
            return Ok(());
        }
        let current = upgrade::query(self.connection).await.version();
        if current >= needed {
            return Ok(());
        }
        let message =
            format!("the backup needs cluster version {needed}, but this cluster has {current}; nothing was changed");
        Err(refused(message).next("upgrade every node, then run `quorate upgrade finalize`"))
    }

    /// The cluster must be empty, or hold an interrupted import of this backup.
    fn check_target(&self, reports: &Reports) -> Result<()> {
        let users = decode_users(&self.source.manifest.users)?;
        for (name, report) in reports {
            if !users.is_open() && !report.has_secret {
                let message = format!("the backup has users, but {name} has no cluster secret; nothing was changed");
                return Err(refused(message).next("set cluster.secret on all nodes"));
            }
            let merged = decode_users(&report.users)?.restore(&users, cluster_ms(), dynamo::ident::NodeId(0));
            merged.map_err(|error| refused(format!("{error}; nothing was changed")))?;
        }
        if self.is_interrupted(reports) { Ok(()) } else { check_empty(reports) }
    }

    /// Once any node has finished, clients may have deleted keys that an import would bring back.
    fn is_interrupted(&self, reports: &Reports) -> bool {
        let is_ours = |id: &Option<String>| id.as_ref() == Some(&self.source.manifest.summary.id);
        reports.iter().all(|(_, it)| is_ours(&it.history.restoring) && is_ours(&it.importing))
    }

    fn check_fit(&self, reports: &Reports, verified: &Verified) -> Result<()> {
        let manifest = self.source.manifest;
        let checks_clocks = self.has_strong_keys(verified) && !self.options.ignores_clocks;
        for (name, report) in reports {
            let is_too_large = self.is_whole() && verified.record_bytes_max > report.record_bytes_max;
            if is_too_large || verified.value_bytes_max > report.value_bytes_max {
                let bytes = if is_too_large { verified.record_bytes_max } else { verified.value_bytes_max };
                let message =
                    format!("a key in the backup holds {bytes} bytes, more than {name} accepts; nothing was changed");
                return Err(refused(message).next("raise value_bytes_max on all nodes"));
            }
            if checks_clocks && hlc::clock_of(report.wall_ms) <= manifest.strong_clock {
                let message = format!(
                    "the clock of {name} is behind the backup's latest fencing token ({}), so tokens could go back; \
                     nothing was changed",
                    format::clock(manifest.strong_clock)
                );
                return Err(refused(message).next("correct the clock, wait until then, or pass --ignore-clocks"));
            }
        }
        Ok(())
    }

    /// Gives `target` these properties, with at most as many replicas as this cluster has.
    async fn configure(&self, target: &str, saved: BucketProperties) -> Result<()> {
        let layout = self.connection.layout();
        let fitted = BucketProperties { r: saved.r.min(layout.replicas), w: saved.w.min(layout.replicas), ..saved };
        if fitted != saved {
            self.source.observer.note(&format!("bucket {target}: r and w are capped at N = {}", layout.replicas));
        }
        if layout.bucket(target) != fitted {
            let is_committed = || self.connection.layout().bucket(target) == fitted;
            let set = async || match set_properties(self.connection, target, |_| Ok(fitted.clone())).await {
                // An absent node has not confirmed a strong bucket. That does not affect the restore's own writes.
                Err(error) if error.kind == ErrorKind::MaybeApplied && is_committed() => {
                    self.source.observer.note(&format!("warning: {}", error.message));
                    Ok(self.connection.layout().epoch)
                }
                result => result.map(|committed| committed.epoch),
            };
            self.connection.layout_since(retry(self.options.wait, set).await?).await;
        }
        Ok(())
    }
}

fn check_empty(reports: &Reports) -> Result<()> {
    let Some((name, report)) = reports.iter().find(|(_, report)| report.records > 0) else { return Ok(()) };
    let records = format::grouped(report.records);
    let message =
        format!("the cluster is not empty: {name} has {records} records, counting deleted keys; nothing was changed");
    Err(refused(message).next(match &report.importing {
        Some(id) => format!("finish the interrupted restore with --backup {id}, or restore into a new cluster"),
        None => "restore into a new cluster, or into this one with --bucket or --only-missing".to_owned(),
    }))
}
