//! Restores a backup into a cluster that keeps serving clients. It compares the backup with the cluster before it
//! writes.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    time::{Duration, UNIX_EPOCH},
};

use admin::{
    AdminError,
    backup::{BackupAction, BackupReport, FORGOTTEN_DROPS, drop_hash},
    bucket::create::{await_quota, is_empty, replace_limits},
    client::{Context, Error, IndexSpec, Limits, clock_now},
    format,
    settings::saved_indexes,
};
use dynamo::{
    access::AccessTable,
    crdt::State,
    hlc,
    layout::{BucketProperties, ConflictRule},
    operation::{Address, Sibling},
    token::{self, Undelete},
};
use quorate::buckets::{Compression, OptionChange, WhenFull, rule_name};

use super::{Restore, Restored};
use crate::{
    Result, Selection, Verified,
    cluster::{Cluster, quorum, retry},
    import::Source,
    manifest::decode_users,
    refused,
};

/// The settings to restore for a bucket that was dropped or is new.
struct Recreation<'a> {
    bucket: &'a str,
    has_keys: bool,
    /// Whether the limits are set only after the keys are written, because the keys may exceed the quota.
    defers_limits: bool,
    properties: BucketProperties,
    options: OptionChange,
    /// The limits that an operator had set. `quota` is the bucket's own quota and eviction setting.
    limits: Option<Limits>,
    quota: OptionChange,
    indexes: Vec<IndexSpec>,
}

impl Restore<'_> {
    pub(super) async fn live(
        &self,
        status: BackupReport,
        list: impl Fn(&'static str, &Address) -> Result<()>,
        confirm: impl AsyncFnOnce() -> bool,
    ) -> Result<Restored> {
        let Self { connection, source: Source { manifest, selection, observer, .. }, options } = *self;
        if let Some(id) = status.history.restoring {
            return Err(refused(format!("backup {id} is still being restored into this cluster; nothing was changed")));
        }
        self.check_version().await?;
        let verified = self.verify().await?;
        if self.source.damage.borrow().is_empty() {
            check_found(selection, &verified)?;
        }
        let (reports, mut table) =
            (self.reports().await?, decode_users(&self.apply(BackupAction::Users).await?.users)?);
        self.check_fit(&reports, &verified)?;
        for (_, report) in &reports {
            table.join(&decode_users(&report.users)?);
        }
        let (mut restored, surviving) = self.compare(list).await?;
        restored.buckets = verified.buckets.len();
        let (saved, mut recreations) = (decode_users(&manifest.users)?, Vec::new());
        let cluster = &manifest.summary.cluster;
        // Only the cluster that made the backup knows which buckets were dropped since.
        let last_drop = manifest.last_drop.filter(|_| status.lineages.get(cluster) == Some(&manifest.restored_ms));
        let may_follow_backup = |hash: u64| {
            let mut drops = reports.iter().filter_map(|(_, it)| it.drops.as_ref()?.get(&hash));
            last_drop.is_none_or(|last| drops.any(|time| *time > last))
        };
        for bucket in verified.buckets.keys() {
            // A guess must not put keys under a rule or quota that could discard them.
            let may_be_dropped = may_follow_backup(drop_hash(bucket))
                || may_follow_backup(FORGOTTEN_DROPS) && is_empty(connection, bucket).await?;
            let has_survivors = surviving.contains(bucket);
            recreations.extend(self.recreation(bucket, has_survivors, may_be_dropped, &saved, &table).await?);
        }
        let is_foreign = match status.lineages.get(cluster) {
            // A copy shares the original's history only up to its restore.
            Some(&restored_ms) => restored_ms != manifest.restored_ms && restored_ms < manifest.summary.finished_ms,
            None => {
                status.lineage.as_ref() != Some(cluster) && *cluster != format!("{:032x}", connection.layout().cluster)
            }
        };
        if is_foreign {
            observer.note(&format!("warning: backup {} is of another cluster", manifest.summary.id));
        }
        self.warn_of_split_transactions(&verified);
        if restored.overwritten > 0 {
            let keys = format::grouped(restored.overwritten);
            observer
                .note(&format!("warning: this overwrites the newer values of {keys} keys; --only-missing keeps them"));
        }
        if options.is_dry_run {
            return Ok(restored);
        }
        let is_risky = is_foreign || restored.overwritten > 0 || recreations.iter().any(|it| it.has_keys);
        if is_risky && !confirm().await {
            return Err(AdminError::invalid("not confirmed; nothing was changed")
                .next("list the changes with --dry-run; to proceed, repeat the command with --yes"));
        }
        let written = self.write(&recreations, restored).await;
        written.map_err(|error| error.next("some keys may be restored already; it is safe to run the command again"))
    }

    /// Counts what would change. Also returns the buckets that still have a write of the backup, and so were not dropped.
    async fn compare(
        &self,
        list: impl Fn(&'static str, &Address) -> Result<()>,
    ) -> Result<(Restored, BTreeSet<String>)> {
        let tally = RefCell::new((Restored::default(), BTreeSet::new()));
        let hashes = |siblings: &[Sibling]| siblings.iter().map(|sibling| sibling.hash).collect::<BTreeSet<_>>();
        let compare = async |address: Address, saved: Vec<Sibling>| {
            let current = self.current(&address).await?;
            let (counts, surviving) = &mut *tally.borrow_mut();
            if current.iter().any(|current| saved.iter().any(|saved| saved.clock == current.clock)) {
                surviving.insert(address.name().bucket.to_owned());
            }
            if self.options.is_only_missing && !is_missing(&saved, &current) {
                counts.kept += 1;
                return Ok(());
            }
            let overwrites = !self.options.is_only_missing && !current.is_empty();
            let differs = hashes(&current) != hashes(&saved);
            counts.keys += 1;
            counts.overwritten += u64::from(differs && overwrites);
            match differs && self.options.is_dry_run {
                true => list(if overwrites { "overwrite" } else { "restore" }, &address),
                false => Ok(()),
            }
        };
        let skipped = self.source.for_each_key("comparing", compare).await?;
        let (counts, surviving) = tally.take();
        Ok((Restored { skipped, ..counts }, surviving))
    }

    /// What the target lacks of the settings of the backup's `bucket`, if it is new or was dropped. Settings that it was
    /// given since stay. Fails if the conflict rules would still differ.
    async fn recreation<'b>(
        &'b self,
        bucket: &'b str,
        has_survivors: bool,
        may_be_dropped: bool,
        saved: &AccessTable,
        table: &AccessTable,
    ) -> Result<Option<Recreation<'b>>> {
        let Source { manifest, selection, observer, .. } = self.source;
        let target = selection.target.as_deref().unwrap_or(bucket);
        let (old, current) = (manifest.properties(bucket.as_bytes()), self.connection.layout().bucket(target));
        let (rule, usual) = (old.conflict_rule, BucketProperties::default());
        let has_level = (current.level, current.r, current.w) != (usual.level, usual.r, usual.w);
        let properties = if has_level { BucketProperties { conflict_rule: rule, ..current } } else { old };
        let limits = Some(saved.operator_limits(bucket))
            .filter(|limits| *limits != Limits::default() && table.operator_limits(target) == Limits::default());
        let max_bytes = saved.own_max_bytes(bucket).filter(|_| table.own_max_bytes(target).is_none());
        let (was, is) = (saved.bucket_storage(bucket), table.bucket_storage(target));
        // Eviction comes back only with the quota that it was chosen for.
        let evicts = was.evicts && !is.evicts && !is.is_protected && table.bucket_limits(target).stored_bytes == 0;
        let mut quota = OptionChange::new(max_bytes, evicts.then_some(WhenFull::Evict), None);
        let mut options =
            OptionChange::new(None, None, (was.compresses && !is.compresses).then_some(Compression::Zstd));
        options.deletion_protection =
            (was.is_protected && !is.is_protected && !is.evicts && target == bucket).then_some(true);
        let indexes = self.missing_indexes(bucket, target).await?;
        if properties == current && limits.is_none() && quota.is_empty() && options.is_empty() && indexes.is_empty() {
            return Ok(None);
        }
        let has_keys = has_survivors || !is_empty(self.connection, target).await?;
        let is_whole_bucket = target == bucket && selection.group.is_none() && selection.keys.is_empty();
        let is_recreated = !has_keys || is_whole_bucket && !has_survivors;
        // A drop leaves a strong bucket strong, and gives any other the default rule.
        let may_change_rule =
            current.conflict_rule == usual.conflict_rule && (rule != ConflictRule::Strong || !has_keys);
        if rule != current.conflict_rule && !(is_recreated && may_change_rule) {
            let [saved, current] = [rule, current.conflict_rule].map(rule_name);
            let message = format!("bucket {target} has the conflict rule {current}, but the backup has {saved}");
            let next = "change the rule with `quorate bucket set`, or use --as-bucket with a new name";
            return Err(refused(format!("{message}; nothing was changed")).next(next));
        }
        if !is_recreated {
            return Ok(None);
        }
        if target == bucket && !may_be_dropped {
            observer
                .note(&format!("no drop of bucket {target} is on record, so it keeps the settings that it has now"));
            return Ok(None);
        }
        observer.note(&format!("bucket {target} gets back the rule, level, limits, options and indexes that it lacks"));
        if has_keys && self.options.is_only_missing && quota.when_full.take().is_some() {
            observer.note(&format!(
                "eviction could delete newer keys; to turn it on: quorate bucket set {target} --when-full evict"
            ));
        }
        // After an interruption, only a whole bucket still counts as dropped, and so gets its limits.
        let defers_limits = has_keys || is_whole_bucket && quota.when_full.is_none();
        Ok(Some(Recreation { bucket: target, has_keys, defers_limits, properties, options, limits, quota, indexes }))
    }

    /// The indexes of the backup's `bucket` whose names `target` does not use.
    async fn missing_indexes(&self, bucket: &str, target: &str) -> Result<Vec<IndexSpec>> {
        let mut saved = saved_indexes(&self.source.manifest.settings)
            .ok_or_else(|| refused("the backup's index definitions are malformed; nothing was changed"))?;
        saved.retain(|index| index.bucket == bucket);
        if !saved.is_empty() {
            let target = self.connection.whole_bucket(target);
            let current = retry(self.options.wait, async || Ok(target.indexes().await?)).await?;
            saved.retain(|index| current.iter().all(|current| current.name != index.name));
        }
        Ok(saved
            .into_iter()
            .map(|it| IndexSpec { name: it.name, fields: it.fields, is_grouped: it.is_grouped })
            .collect())
    }

    async fn write(&self, recreations: &[Recreation<'_>], mut restored: Restored) -> Result<Restored> {
        for recreation in recreations {
            self.configure(recreation.bucket, recreation.properties.clone()).await?;
            self.set_options(recreation.bucket, recreation.options).await?;
        }
        self.limit(recreations.iter().filter(|it| !it.defers_limits)).await?;
        if self.options.is_only_missing {
            let (keys, kept) = (Cell::new(0), Cell::new(0));
            let undelete = async |address: Address, saved: Vec<Sibling>| {
                let count = if self.undelete(&address, saved).await? { &keys } else { &kept };
                count.update(|count| count + 1);
                Ok(())
            };
            self.source.for_each_key("restoring", undelete).await?;
            (restored.keys, restored.kept) = (keys.get(), kept.get());
        } else {
            self.source.overwrite(self.connection, self.options.wait).await?;
        }
        self.limit(recreations.iter().filter(|it| it.defers_limits)).await?;
        // Last, because an index refuses the maps and large values that a bucket may have had before it.
        for recreation in recreations {
            self.add_indexes(recreation).await?;
        }
        Ok(restored)
    }

    /// Does not wait for the builds. An index that does not fit beside the bucket's newer ones is left out.
    async fn add_indexes(&self, Recreation { bucket, indexes, .. }: &Recreation<'_>) -> Result<()> {
        let handle = self.connection.whole_bucket(bucket);
        for index in indexes {
            let add = async || match handle.add_indexes(vec![index.clone()]).await {
                Err(error @ (Error::Conflict(_) | Error::TooLarge(_))) => {
                    self.source.observer.note(&format!("warning: index {} is not restored: {error}", index.name));
                    Ok(())
                }
                result => Ok(result?),
            };
            retry(self.options.wait, add).await?;
        }
        Ok(())
    }

    async fn limit<'r>(&self, recreations: impl Iterator<Item = &'r Recreation<'r>>) -> Result<()> {
        for &Recreation { bucket, limits, quota, .. } in recreations {
            if let Some(limits) = limits {
                replace_limits(self.connection, bucket, limits).await?;
            }
            if quota.when_full.is_some() && quota.max_bytes.is_none() {
                await_quota(self.connection, bucket).await?;
            }
            self.set_options(bucket, quota).await?;
        }
        Ok(())
    }

    /// Writes a key unless it has a value, and returns whether it did.
    async fn undelete(&self, address: &Address, mut saved: Vec<Sibling>) -> Result<bool> {
        saved.retain(|sibling| sibling.expires == 0 || sibling.expires > clock_now());
        let current = self.current(address).await?;
        if !is_missing(&saved, &current) {
            return Ok(false);
        }
        // A counter, set or map comes last, because it must replace the record of its removal.
        saved.sort_by_cached_key(|sibling| (State::decode(&sibling.value).is_some(), sibling.clock));
        let newest = saved.iter().map(|sibling| sibling.clock).max().unwrap_or(0);
        for (at, sibling) in saved.iter().enumerate() {
            if current.iter().any(|current| is_copy(sibling, current)) {
                continue;
            }
            let condition = match saved.len() {
                _ if self.connection.is_strong(&address.bucket) => Context::ABSENT,
                1 => Context::from_bytes(token::undelete(Undelete::Only, newest))?,
                count if at + 1 == count => Context::from_bytes(token::undelete(Undelete::Last, newest))?,
                _ => Context::from_bytes(token::undelete(Undelete::Earlier, sibling.clock))?,
            };
            // A retry may conflict with its own first attempt.
            let is_written = self.put(address, sibling, condition).await?
                || self.current(address).await?.iter().any(|current| current.hash == sibling.hash);
            if !is_written {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns false after a conflict.
    async fn put(&self, address: &Address, sibling: &Sibling, context: Context) -> Result<bool> {
        let bucket = self.connection.bucket(address.into(), quorum(self.connection, address));
        retry(self.options.wait, async || {
            let mut put = bucket.put(address.key.clone(), sibling.value.clone()).context(context.clone());
            if sibling.expires != 0 {
                put = put.expires_at(UNIX_EPOCH + Duration::from_millis(hlc::wall_ms_of(sibling.expires)));
            }
            match put.await {
                Ok(_) => Ok(true),
                Err(Error::Conflict(_)) => Ok(false),
                Err(error) => Err(error.into()),
            }
        })
        .await
    }

    /// A key's siblings, without their values.
    async fn current(&self, address: &Address) -> Result<Vec<Sibling>> {
        let bucket = self.connection.bucket(address.into(), quorum(self.connection, address));
        let read = async || Ok(bucket.get(address.key.clone()).without_values().lookup().await?.siblings().to_vec());
        retry(self.options.wait, read).await
    }
}

/// Whether a key has no value, or only the siblings that an interrupted restore has written.
fn is_missing(saved: &[Sibling], current: &[Sibling]) -> bool {
    current.iter().all(|current| saved.iter().any(|saved| is_copy(saved, current)))
        && saved.iter().any(|saved| !current.iter().any(|current| is_copy(saved, current)))
}

/// See [`Undelete::Earlier`].
fn is_copy(saved: &Sibling, current: &Sibling) -> bool {
    (current.hash, current.clock) == (saved.hash, saved.clock.saturating_add(1))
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
