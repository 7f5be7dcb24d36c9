//! Handles this node's part in backups and restores: it exports and imports the records of its own replicas, and keeps
//! the cluster closed to clients during a restore. The backup command chooses the replicas and counts their replies.

mod log;
mod transactions;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use control::ClusterState;
use dynamo::{
    access::{AccessTable, Role},
    ident::{RECORDS_BUCKET, StoreKey},
    index::{Catalog, Definition},
    operation::{ErrorCode, Failure},
    record,
    region_role::SETTING_TAKEOVERS,
    replica::{MergeKind, ReplicaReply, WriteOperation},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use reports::{
    backup::{
        BackupAction, BackupHistory, BackupReport, BackupSummary, READ_KEYS_MAX, SETTING_HISTORY, SETTING_IMPORTING,
        SETTING_LINEAGE, SETTING_PROGRESS, SETTING_RESTORED, SETTING_RESTORING, drops, lineages, record_drop, text_of,
    },
    names::list,
    settings::{Saved, saved, saved_indexes, saved_names},
};
use schema::convert::{ExportPage, ExportRequest};
use server::{
    membership::unblocked,
    process::clock::wall_ms,
    rpc::listing::check_owner_of,
    worker::{Kind, RangeRead, Target},
};

use super::Admin;
use crate::{background::tables::compare_users, host::NodeHost};

/// Maximum number of members to which the user table is sent concurrently.
const CALLS_MAX: usize = 32;

/// How long dropping a bucket waits for the other members to record it. Slower ones learn of it in the background.
const SPREAD_WAIT: Duration = Duration::from_millis(500);

/// Size limit for a page of records or values; the same as for a scan.
const PAGE_BYTES: usize = 1 << 20;

/// Maximum change log retention for backups: enough for weekly ones. After a longer interval, an incremental backup
/// scans all keys.
pub(super) const RETENTION_MS_MAX: u64 = 8 * 86_400_000;

impl Admin {
    pub(super) async fn record_drop(&self, bucket: String) -> Result<(), Failure> {
        let membership = Arc::clone(&self.driver.node.membership);
        unblocked(move || membership.edit_settings(None, |it| record_drop(it, &bucket, wall_ms(), membership.id)))
            .await?;
        _ = tokio::time::timeout(SPREAD_WAIT, self.spread_settings()).await;
        Ok(())
    }

    /// A backup counts as a scan of all buckets.
    pub(super) async fn export_counted(&self, request: ExportRequest) -> Result<ExportPage, Failure> {
        let read = RangeRead::new(Kind::Scan, Target::Keys { bucket: None, prefix: &[] }, Instant::now());
        self.driver.read_range(&read, self.caller.as_deref(), self.export(request), |page| page.records.len()).await
    }

    async fn export(&self, request: ExportRequest) -> Result<ExportPage, Failure> {
        let (node, first) = (&self.driver.node, request.keys.first().copied().unwrap_or(request.after.successor()));
        node.membership.check_open()?;
        check_owner_of(&self.driver, request.epoch, &first)?;
        self.audit((!self.has_exported.replace(true)).then(|| "exportRecords".to_owned()));
        let bits = node.membership.layout().partition_bits;
        let (partition, last) =
            (first.id().prefix(bits), StoreKey::last_with(first.first_bits(), bits).min(request.last));
        let (mut records, last) = match request.keys.is_empty() {
            true => self.scan_records(partition, bits, request.after, last).await?,
            false => self.look_up(request.keys.clone(), last).await?,
        };
        // The partition may have been handed off and removed during the read.
        check_owner_of(&self.driver, request.epoch, &first)?;
        if !request.with_transactions {
            self.check_no_transactions(&records).await?;
        }
        records.retain(|(key, record)| *key <= last && record::bucket(record) != Some(RECORDS_BUCKET.as_bytes()));
        let floor_clock = node.store.partition_status(bits, partition).map_or(0, |status| status.floor_clock);
        let mut records: Vec<_> = records.into_iter().map(|(key, record)| request.entry(key, record)).collect();
        // After a promotion, only a strong read can determine whether votes still count.
        let role = node.membership.regions.role();
        records.iter_mut().for_each(|record| record.is_accepted &= role.decides && role.ballot_base == 0);
        Ok(ExportPage { records, last, floor_clock: floor_clock.max(role.floor_clock) })
    }

    /// A page of a partition's records, and the key up to which they are complete.
    async fn scan_records(
        &self,
        partition: u32,
        bits: u8,
        after: StoreKey,
        last: StoreKey,
    ) -> Result<(Vec<(StoreKey, Bytes)>, StoreKey), Failure> {
        let store = Arc::clone(&self.driver.node.store);
        let corrupt = |message| Failure::new(ErrorCode::Corrupt, message);
        let scan = move || store.snapshot().scan(partition, bits, Some(after)).map_err(|why| corrupt(why.to_string()));
        let chunk = unblocked(scan).await?;
        let mut last = chunk.next.unwrap_or(last).min(last);
        if let Some(&damaged) = chunk.unreadable.first().filter(|key| **key <= last) {
            self.driver.node.maintenance.corrupt(damaged);
            // The page ends before the corrupt record, so that other owners only have to cover the rest.
            let before = chunk.records.iter().map(|(key, _)| *key).rfind(|key| *key < damaged);
            last = before.ok_or_else(|| corrupt(format!("partition {partition} has damaged records")))?;
        }
        Ok((chunk.records, last))
    }

    pub(super) async fn import(&self, epoch: u64, records: Vec<Bytes>) -> Result<(), Failure> {
        let (node, layout) = (&self.driver.node, self.driver.node.membership.layout());
        // In a serving cluster, an old record could bring back a value whose tombstone was reaped.
        if !node.membership.is_restoring() {
            return Err(Failure::new(ErrorCode::Unavailable, "this node knows of no restore in progress"));
        }
        let (mut merges, mut checked) = (Vec::with_capacity(records.len()), None);
        for record in records {
            let store_key = record::claimed_key(&record).ok_or_else(|| invalid("a record is malformed"))?;
            let partition = layout.partition(&store_key.id());
            if checked.replace(partition) != Some(partition) {
                check_owner_of(&self.driver, epoch, &store_key)?;
            }
            merges.push(WriteOperation::Merge {
                view: layout.settled_view(partition),
                store_key,
                record,
                kind: MergeKind::Repair,
            });
        }
        let moving =
            || Failure::new(ErrorCode::StaleView, "the partition is moving; wait for the ring change to finish");
        // A write under the settled view must not be what retires a partition's previous owners.
        let is_settled = |merge: &WriteOperation| {
            let view = layout.settled_view(layout.partition(&merge.store_key().id()));
            node.store.partition_status(view.bits, view.prefix).is_some_and(|status| status.view == view)
        };
        if !merges.iter().all(is_settled) {
            return Err(moving());
        }
        node.store.write_all(merges).await.into_iter().try_for_each(|reply| match reply? {
            ReplicaReply::Stored => Ok(()),
            ReplicaReply::Failed(failure) => Err(failure),
            ReplicaReply::Corrupt => Err(record::RecordError::Damaged.failure()),
            _ => Err(moving()),
        })
    }

    pub(super) async fn answer_backups(&self, action: BackupAction) -> Result<BackupReport, Failure> {
        let (node, mut users) = (&self.driver.node, String::new());
        if let BackupAction::BeginRestore { .. }
        | BackupAction::BeginImport { .. }
        | BackupAction::NoteProgress(_)
        | BackupAction::CancelRestore { .. }
        | BackupAction::FinishRestore { .. } = action
        {
            self.caller.as_ref().map_or(Ok(()), |caller| caller.check(Role::Operator, "*"))?;
        }
        match bounded(action)? {
            BackupAction::Status => {}
            BackupAction::Changes { cursor, with_transactions } => {
                if !with_transactions {
                    self.check_no_transactions(&[]).await?;
                }
                return Ok(BackupReport { log: self.log_page(&cursor).await?, ..BackupReport::default() });
            }
            BackupAction::BeginBackup => return self.begin_backup().await,
            BackupAction::RenewBackup { id } => return self.renew_backup(id).await,
            BackupAction::CheckTransactions => return self.transaction_state(None).await,
            BackupAction::EndBackup { id } => return self.end_backup(id).await,
            BackupAction::Pull { position } => return self.pull_from_primary(position).await,
            BackupAction::Read { id, keys } => return self.read_for_backup(id, &keys).await,
            BackupAction::KeepLog { retention_ms, is_explicit } => {
                return self.keep_log(retention_ms, is_explicit).await;
            }
            BackupAction::Users => {
                self.audit(Some("export users".to_owned()));
                users = STANDARD.encode(node.access.snapshot().table.encode());
            }
            BackupAction::Record(backup) => {
                self.audit(Some(format!("record backup {:?}", backup.id)));
                self.remember(backup).await?;
                self.spread_settings().await;
            }
            BackupAction::Identify { lineage } => {
                // A backup starts here. Refused exports would be retried until its timeout.
                node.membership.regions.role().check_open()?;
                // Another node may know of one.
                if self.setting(SETTING_LINEAGE).await?.is_none() {
                    self.spread_settings().await;
                }
                if self.setting(SETTING_LINEAGE).await?.is_none() {
                    self.set(SETTING_LINEAGE, lineage).await?;
                    self.spread_settings().await;
                }
            }
            BackupAction::BeginRestore { id } => {
                node.membership.regions.check_unlinked("Restore into a new cluster, then add regions to that")?;
                if let Some(other) = self.setting(SETTING_IMPORTING).await?.filter(|other| *other != id) {
                    return Err(invalid(&format!("backup {other:?} is being restored")));
                }
                self.audit(Some(format!("begin restoring backup {id:?}")));
                self.advance_restore(SETTING_RESTORING, id).await?;
            }
            BackupAction::BeginImport { id } => {
                self.check_restoring(&id).await?;
                self.audit(Some(format!("begin importing backup {id:?}")));
                self.advance_restore(SETTING_IMPORTING, id).await?;
            }
            BackupAction::CancelRestore { id } => {
                self.spread_settings().await;
                if self.check_restoring(&id).await.is_ok() && self.setting(SETTING_IMPORTING).await?.is_none() {
                    self.audit(Some(format!("cancel restoring backup {id:?}")));
                    self.set(SETTING_RESTORING, "").await?;
                    self.spread_settings().await;
                }
            }
            BackupAction::NoteProgress(progress) => {
                self.check_restoring(&progress.id).await?;
                self.set(SETTING_PROGRESS, serde_json::json!(progress).to_string()).await?;
            }
            BackupAction::FinishRestore { backup, users, settings } => {
                self.finish_restore(backup, &users, settings).await?;
            }
        }
        let membership = Arc::clone(&node.membership);
        let table = unblocked(move || Ok(membership.settings())).await?;
        let mut settings = saved(&table);
        // Fencing tokens include this count, and would go back without it.
        let takeovers = node.membership.regions.role().takeovers;
        settings.extend((takeovers > 0).then(|| (SETTING_TAKEOVERS.to_owned(), takeovers.to_string())));
        let hints: u64 = node.store.hints().status().backlog.iter().map(|(_, usage)| usage.records).sum();
        Ok(BackupReport {
            history: self.backup_history().await?,
            lineage: self.setting(SETTING_LINEAGE).await?,
            importing: self.setting(SETTING_IMPORTING).await?,
            progress: self.setting(SETTING_PROGRESS).await?.and_then(|json| serde_json::from_str(&json).ok()),
            settings,
            users,
            records: self.records_without_lists().await? + hints,
            wall_ms: wall_ms(),
            value_bytes_max: node.config.value_bytes_max.into(),
            record_bytes_max: node.membership.record_bytes_max() as u64,
            has_secret: !node.membership.secrets.known().current.is_default(),
            lineages: lineages(&table),
            drops: Some(drops(&table)),
            allows_transactions: self.allows_transactions(),
            ..BackupReport::default()
        })
    }

    async fn finish_restore(&self, backup: BackupSummary, users: &str, mut settings: Saved) -> Result<(), Failure> {
        let (node, history) = (&self.driver.node, self.backup_history().await?);
        if history.restoring.is_none() && history.backups.iter().any(|known| known.id == backup.id) {
            return Ok(());
        }
        self.check_restoring(&backup.id).await?;
        let table = STANDARD.decode(users).ok().and_then(|bytes| AccessTable::decode(&bytes).ok());
        let (table, access) = (table.ok_or_else(|| invalid("the users are malformed"))?, Arc::clone(&node.access));
        let indexes = saved_indexes(&settings).ok_or_else(|| invalid("the index definitions are malformed"))?;
        self.audit(Some(format!("finish restoring backup {:?}", backup.id)));
        unblocked(move || access.restore(&table)).await?;
        // A node that admitted clients before it had the users would be open to everyone.
        let (layout, peers) = (node.membership.layout(), NodeHost::new(node));
        let others = node.membership.counted_members(&layout).into_iter().filter(|one| one.id != node.membership.id);
        let syncs = stream::iter(others).map(|member| compare_users(&peers, member));
        syncs.buffer_unordered(CALLS_MAX).try_collect::<Vec<_>>().await?;
        for name in saved_names().chain([SETTING_TAKEOVERS]) {
            if let (Some(value), None) = (settings.remove(name), self.setting(name).await?) {
                self.set(name, value).await?;
            }
        }
        self.restore_indexes(indexes).await?;
        self.set(SETTING_RESTORED, wall_ms().max(backup.finished_ms).to_string()).await?;
        self.set(SETTING_LINEAGE, backup.cluster.clone()).await?;
        self.remember(backup).await?;
        self.set(SETTING_RESTORING, "").await?;
        self.set(SETTING_IMPORTING, "").await?;
        self.set(SETTING_PROGRESS, "").await?;
        self.spread_settings().await;
        Ok(())
    }

    /// Defines a backup's indexes, which every node then builds. Those that the cluster already has take precedence.
    async fn restore_indexes(&self, indexes: Vec<Definition>) -> Result<(), Failure> {
        let membership = Arc::clone(&self.driver.node.membership);
        let define = move || {
            membership.edit_settings(None, |settings| {
                for index in indexes {
                    if Catalog::of(settings).check_addition(&index).is_ok() {
                        index.store(settings, wall_ms(), membership.id);
                    }
                }
            })
        };
        unblocked(define).await.map(drop)
    }

    /// Stores a step of a restore on every member.
    async fn advance_restore(&self, setting: &'static str, id: String) -> Result<(), Failure> {
        self.set(setting, id.clone()).await?;
        let unconfirmed = self.spread_settings().await;
        if !unconfirmed.is_empty() {
            let message = format!("{} did not confirm the start of the restore", list(&unconfirmed));
            return Err(Failure::new(ErrorCode::Unavailable, message));
        }
        // The exchange may have revealed a concurrent restore.
        self.check_restoring(&id).await
    }

    async fn check_restoring(&self, id: &str) -> Result<(), Failure> {
        let (restoring, importing) = (self.setting(SETTING_RESTORING).await?, self.setting(SETTING_IMPORTING).await?);
        let is_ours = restoring.as_deref() == Some(id) && importing.is_none_or(|importing| importing == id);
        if is_ours { Ok(()) } else { Err(invalid("another command has cancelled or replaced this restore")) }
    }

    async fn backup_history(&self) -> Result<BackupHistory, Failure> {
        let membership = Arc::clone(&self.driver.node.membership);
        unblocked(move || Ok(BackupHistory::of(&membership.settings()))).await
    }

    async fn remember(&self, backup: BackupSummary) -> Result<(), Failure> {
        self.set(SETTING_HISTORY, self.backup_history().await?.with(backup)).await
    }

    async fn setting(&self, name: &'static str) -> Result<Option<String>, Failure> {
        let membership = Arc::clone(&self.driver.node.membership);
        unblocked(move || Ok(text_of(&membership.settings(), name))).await
    }

    async fn set(&self, name: &'static str, value: impl Into<Vec<u8>>) -> Result<(), Failure> {
        let (membership, value) = (Arc::clone(&self.driver.node.membership), value.into());
        unblocked(move || membership.set_setting(name, &value)).await
    }
}

/// Limits what the backup role can make nodes store or do.
fn bounded(action: BackupAction) -> Result<BackupAction, Failure> {
    /// Twice what `backup create` sends.
    const LINEAGE_BYTES_MAX: usize = 64;
    match action {
        BackupAction::KeepLog { retention_ms, is_explicit } => {
            Ok(BackupAction::KeepLog { retention_ms: retention_ms.min(RETENTION_MS_MAX), is_explicit })
        }
        BackupAction::Identify { lineage } if lineage.len() > LINEAGE_BYTES_MAX => {
            Err(invalid("the lineage is too long"))
        }
        BackupAction::Read { keys, .. } if keys.len() > READ_KEYS_MAX => Err(invalid("a read has too many keys")),
        other => Ok(other),
    }
}

fn invalid(what: &str) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, format!("{what}; nothing was done"))
}

#[cfg(test)]
mod tests {
    use reports::backup::StrongKey;

    use super::{BackupAction, READ_KEYS_MAX, bounded};

    #[test]
    fn the_retention_and_the_lineage_are_bounded() {
        let kept = bounded(BackupAction::KeepLog { retention_ms: u64::MAX, is_explicit: true });
        assert!(matches!(kept, Ok(BackupAction::KeepLog { retention_ms: 691_200_000, .. })));
        let is_accepted = |bytes: usize| bounded(BackupAction::Identify { lineage: "a".repeat(bytes) }).is_ok();
        assert_eq!([32, 65].map(is_accepted), [true, false]);
    }

    #[test]
    fn the_keys_of_a_read_are_bounded() {
        let key = StrongKey { bucket: String::new(), key: String::new() };
        let is_accepted = |count| bounded(BackupAction::Read { id: 1, keys: vec![key.clone(); count] }).is_ok();
        assert_eq!([READ_KEYS_MAX, READ_KEYS_MAX + 1].map(is_accepted), [true, false]);
    }
}
