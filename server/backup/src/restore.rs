//! `backup restore`: verifies the backup and checks the cluster, and only then changes anything.

use std::time::Duration;

use admin::{
    AdminError,
    backup::{self, BackupAction, BackupReport},
    bucket::create::{await_quota, is_empty, replace_limits, set, set_properties},
    client::{ClusterConnection, Limits, UsersRequest, clock_now, wall_ms},
    format, upgrade, users,
};
use dynamo::{
    hlc,
    layout::{BucketProperties, ConflictRule},
    upgrade::{ClusterVersion, Feature},
};
use quorate::buckets::{Compression, OptionChange, WhenFull, rule_name};
use serde::Serialize;

use crate::{
    Observer, Repository, Result, Selection, Verified,
    cluster::retry,
    import::Source,
    manifest::{Manifest, decode_users},
    refused,
};

pub struct RestoreOptions {
    /// `None` for the latest backup.
    pub id: Option<String>,
    pub selection: Selection,
    /// Restore although a node's clock is behind the backup's fencing tokens.
    pub ignores_clocks: bool,
    /// How long to retry while a node is unavailable.
    pub wait: Duration,
}

#[derive(Debug, Serialize)]
pub struct Restored {
    pub id: String,
    /// Neither deleted nor expired.
    pub keys: u64,
    /// Keys with too many or too large siblings for a serving cluster.
    pub skipped: u64,
    pub buckets: usize,
    pub users: usize,
}

struct Restore<'a> {
    connection: &'a ClusterConnection,
    source: Source<'a>,
    options: &'a RestoreOptions,
}

/// The nodes' names and reports.
type Reports = Vec<(String, BackupReport)>;

pub async fn restore(
    connection: &ClusterConnection,
    repository: &Repository,
    options: &RestoreOptions,
    observer: &dyn Observer,
) -> Result<Restored> {
    let (manifest, selection) = (&Manifest::find(repository, options.id.as_deref()).await?, &options.selection);
    let source = Source { repository, manifest, selection, observer, now: clock_now() };
    let restore = Restore { connection, source, options };
    let (verified, skipped) =
        if selection.is_everything() { (restore.everything().await?, 0) } else { restore.selected().await? };
    let (keys, buckets) = (verified.buckets.values().sum::<u64>() - skipped, verified.buckets.len());
    Ok(Restored { id: verified.summary.id, keys, skipped, buckets, users: verified.users })
}

impl Restore<'_> {
    async fn everything(&self) -> Result<Verified> {
        let Self { connection, source: Source { manifest, .. }, .. } = *self;
        let unfinished = |error: AdminError| {
            error.next("while `quorate status` shows the restore, clients are refused; run the command again")
        };
        let verified = match self.prepare().await {
            Ok(verified) => verified,
            Err(error) => {
                let cancel = BackupAction::CancelRestore { id: manifest.summary.id.clone() };
                if backup::apply(connection, &cancel).await.is_ok_and(|report| report.history.restoring.is_some()) {
                    self.source.observer.note("the cluster refuses clients until its restore is completed");
                }
                return Err(error);
            }
        };
        self.source.import(connection, self.options.wait).await.map_err(unfinished)?;
        let finish = BackupAction::FinishRestore { backup: manifest.summary.clone(), users: manifest.users.clone() };
        let next = "the users may be restored already: with an operator's token, check `quorate status` and run the command again";
        self.apply(finish).await.map_err(|error| error.next(next))?;
        Ok(verified)
    }

    /// Closes the cluster to clients, and sets the buckets' properties and compression.
    async fn prepare(&self) -> Result<Verified> {
        let (id, reports) = (&self.source.manifest.summary.id, self.reports().await?);
        self.check_target(&reports)?;
        self.check_version().await?;
        let verified = self.source.verify().await?;
        // The verification may have taken long, and a cluster that is in use by now must not be closed.
        let reports = self.reports().await?;
        self.check_target(&reports)?;
        self.check_fit(&reports, &verified)?;
        self.apply(BackupAction::BeginRestore { id: id.clone() }).await?;
        self.check_target(&self.reports().await?)?;
        let users = decode_users(&self.source.manifest.users)?;
        for bucket in verified.buckets.keys() {
            self.configure(bucket, bucket).await?;
            // The records may not fit uncompressed. Quotas and eviction must wait until the import is complete.
            if users.bucket_storage(bucket).compresses {
                let options = OptionChange::new(None, None, Some(Compression::Zstd));
                retry(self.options.wait, async || set(self.connection, bucket, Ok, false, options).await).await?;
            }
        }
        self.apply(BackupAction::BeginImport { id: id.clone() }).await?;
        Ok(verified)
    }

    async fn apply(&self, action: BackupAction) -> Result<BackupReport> {
        retry(self.options.wait, async || backup::apply(self.connection, &action).await).await
    }

    /// Also returns the number of skipped keys.
    async fn selected(&self) -> Result<(Verified, u64)> {
        let Self { connection, source: Source { manifest, selection, .. }, .. } = *self;
        if let Some(id) = backup::history(connection).await?.restoring {
            return Err(refused(format!("backup {id} is still being restored into this cluster; nothing was changed")));
        }
        self.check_version().await?;
        let verified = Verified { users: 0, ..self.source.verify().await? };
        check_found(selection, &verified)?;
        self.check_fit(&self.reports().await?, &verified)?;
        let (users, limited) =
            (decode_users(&manifest.users)?, users::ask(connection, UsersRequest::List).await?.buckets);
        let mut recreated = Vec::new();
        for bucket in &selection.buckets {
            let target = selection.target.as_ref().unwrap_or(bucket);
            let (saved, current) = (manifest.properties(bucket.as_bytes()), connection.layout().bucket(target));
            let lacks_properties = saved != current && current == BucketProperties::default();
            let lacks_limits =
                users.bucket_limits(bucket) != Limits::default() && limited.iter().all(|(name, _)| name != target);
            let has_settings = lacks_properties || lacks_limits || users.bucket_storage(bucket).compresses;
            let is_recreated = has_settings && is_empty(connection, target).await?;
            if saved.conflict_rule != current.conflict_rule && !(is_recreated && lacks_properties) {
                let [saved, current] = [saved.conflict_rule, current.conflict_rule].map(rule_name);
                let message = format!("bucket {target} has the conflict rule {current}, but the backup has {saved}");
                return Err(refused(format!("{message}; nothing was changed")).next("use --as-bucket with a new name"));
            }
            recreated.extend(is_recreated.then_some((bucket, target, lacks_properties, lacks_limits)));
        }
        for (bucket, target, lacks_properties, lacks_limits) in recreated {
            if lacks_properties {
                self.configure(bucket, target).await?;
            }
            if lacks_limits {
                replace_limits(connection, target, users.operator_limits(bucket)).await?;
            }
            // Eviction comes back only with the quota that it was chosen for.
            let (saved, max_bytes) =
                (users.bucket_storage(bucket), users.own_max_bytes(bucket).filter(|_| lacks_limits));
            let when_full = (saved.evicts && lacks_limits).then_some(WhenFull::Evict);
            if when_full.is_some() && max_bytes.is_none() {
                await_quota(connection, target).await?;
            }
            let options = OptionChange::new(max_bytes, when_full, saved.compresses.then_some(Compression::Zstd));
            if !options.is_empty() {
                set(connection, target, Ok, false, options).await?;
            }
        }
        let written = self.source.overwrite(connection, self.options.wait).await;
        let skipped = written
            .map_err(|error| error.next("some keys may be restored already; it is safe to run the command again"))?;
        Ok((verified, skipped))
    }

    /// A whole restore needs every node; a selective one uses those that respond.
    async fn reports(&self) -> Result<Reports> {
        let mut reports = Vec::new();
        for reply in backup::ask_all(self.connection, &BackupAction::Users).await {
            match reply.answer.map_err(AdminError::from) {
                Ok(report) => reports.push((reply.name, report)),
                Err(error) if self.source.selection.is_everything() => {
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
        // Nodes check for the first version with restores, and verification refuses versions of later releases.
        if needed <= Feature::Restores.since() || needed > ClusterVersion::NEWEST {
            return Ok(());
        }
        let state = upgrade::query(self.connection).await;
        let current = state.version();
        // A new ring is prepared before its founders have met.
        if current >= needed || current < Feature::Restores.since() && state.obstacle(needed).is_none() {
            return Ok(());
        }
        let message =
            format!("the backup needs cluster version {needed}, but this cluster has {current}; nothing was changed");
        Err(refused(message).next("upgrade every node, then run `quorate upgrade finalize`"))
    }

    /// The cluster must be empty, or hold an interrupted import of this backup.
    fn check_target(&self, reports: &Reports) -> Result<()> {
        let (manifest, users) = (self.source.manifest, decode_users(&self.source.manifest.users)?);
        for (name, report) in reports {
            if !users.is_open() && !report.has_secret {
                let message = format!("the backup has users, but {name} has no cluster secret; nothing was changed");
                return Err(refused(message).next("set cluster.secret on all nodes"));
            }
            let merged = decode_users(&report.users)?.restore(&users, wall_ms(), dynamo::ident::NodeId(0));
            merged.map_err(|error| refused(format!("{error}; nothing was changed")))?;
        }
        // Once any node has finished, clients may have deleted keys that an import would bring back.
        let is_ours = |id: &Option<String>| id.as_ref() == Some(&manifest.summary.id);
        let is_resumed = reports.iter().all(|(_, it)| is_ours(&it.history.restoring) && is_ours(&it.importing));
        if is_resumed { Ok(()) } else { check_empty(reports) }
    }

    fn check_fit(&self, reports: &Reports, verified: &Verified) -> Result<()> {
        let Source { manifest, selection, .. } = self.source;
        let is_strong = |name: &String| manifest.properties(name.as_bytes()).conflict_rule == ConflictRule::Strong;
        let checks_clocks = verified.buckets.keys().any(is_strong) && !self.options.ignores_clocks;
        for (name, report) in reports {
            let is_too_large = selection.is_everything() && verified.record_bytes_max > report.record_bytes_max;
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

    /// Gives `target` the properties of the backup's `bucket`, with at most as many replicas as this cluster has.
    async fn configure(&self, bucket: &str, target: &str) -> Result<()> {
        let (saved, layout) = (self.source.manifest.properties(bucket.as_bytes()), self.connection.layout());
        let fitted = BucketProperties { r: saved.r.min(layout.replicas), w: saved.w.min(layout.replicas), ..saved };
        if fitted != saved {
            self.source.observer.note(&format!("bucket {target}: r and w are capped at N = {}", layout.replicas));
        }
        if layout.bucket(target) != fitted {
            let set = async || set_properties(self.connection, target, |_| Ok(fitted.clone())).await;
            self.connection.layout_since(retry(self.options.wait, set).await?.epoch).await;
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
        None => "restore into a new cluster, or restore single buckets with --bucket".to_owned(),
    }))
}

/// A mistyped name must not look like a successful restore.
fn check_found(selection: &Selection, verified: &Verified) -> Result<()> {
    let text = |bytes: &[u8]| format!("{:?}", String::from_utf8_lossy(bytes));
    let group = selection.group.as_ref().filter(|_| verified.buckets.values().all(|keys| *keys == 0));
    let bucket = selection.buckets.iter().find(|bucket| !verified.buckets.contains_key(*bucket));
    let missing = match (verified.absent.first(), group, bucket) {
        (Some(key), _, _) => format!("no value for the key {}", text(key)),
        (None, Some(group), _) => format!("no items in the group {}", text(group)),
        (None, None, Some(bucket)) => format!("no keys in the bucket {bucket}"),
        (None, None, None) => return Ok(()),
    };
    let error = AdminError::invalid(format!("backup {} has {missing}; nothing was changed", verified.summary.id));
    Err(error.next("check the name, or choose an earlier backup with --backup"))
}
