//! The sweep: finds the keys in a bucket that do not exist in the Redis server it is loaded from, so that they can be
//! counted, reported or deleted. It also covers the items of groups (keys stored together in sorted order). It looks
//! each one up in Redis, and keeps no set of keys in memory.

use std::sync::Arc;

use admin::bucket::settings::is_protected;
use bytes::Bytes;
use dynamo::{
    layout::Level,
    operation::{Consistency, ReadQuorum},
};
use futures_util::{StreamExt, future::join_all};
use import::live::Presence;

use super::{
    bulk::{Bulk, RetryPolicy},
    live::{Live, blocking},
    pipeline::{NotDone, Rejects, StopSignal},
};
use crate::{
    client::{ClusterConnection, Error, Key, Scanned},
    encoding::key_cell,
    exit::{CommandError, Exit},
    output::{self, grouped},
    progress::{Progress, Unit},
};

pub(super) struct Sweep<'a> {
    pub(super) live: &'a mut Live,
    pub(super) connection: &'a ClusterConnection,
    pub(super) consistency: Consistency,
    pub(super) bulk: &'a Bulk,
}

/// What a sweep does with keys and items that the source lacks.
pub(super) enum Action<'a> {
    Count,
    Report(&'a mut Rejects),
    /// Deletes only data whose Redis key still exists at the source.
    DeleteStale,
    /// Deletes everything that the source lacks, but stops before exceeding `count_max` deletions.
    DeleteAll {
        count_max: u64,
    },
}

/// The keys and items in the bucket or under the prefix, and how many of them the source lacks.
#[derive(Clone, Copy, Default)]
pub(super) struct SweepCounts {
    pub(super) total: u64,
    pub(super) lacking: u64,
    /// The two counts above in terms of Redis keys, so that one long list does not outweigh all other keys.
    names: u64,
    absent_names: u64,
}

impl Sweep<'_> {
    /// Deletes all that the source lacks. If that is most of the bucket, the source is probably the wrong one.
    pub(super) async fn prune(&mut self, is_confirmed: bool) -> Result<(), CommandError> {
        let (is_protected, mut count_max) = (self.is_protected().await?, u64::MAX);
        let gap = self.live.gaps.first().filter(|_| !(is_confirmed && self.bulk.allow_incomplete)).cloned();
        if is_protected || gap.is_some() || !is_confirmed {
            let census = self.run(Action::Count).await?;
            if let Some(gap) = gap.filter(|_| census.lacking > 0) {
                let message = format!("{}, but {gap}; nothing was changed", self.describe(census));
                return Err(CommandError::new(Exit::Refused, message)
                    .next("read a complete source, or pass --yes and --allow-incomplete"));
            }
            if is_protected {
                // The source may still be emptied meanwhile.
                count_max = self.check_protected(census)?;
            } else if census.is_most() && !is_confirmed {
                eprintln!("{}", self.describe(census));
                if !output::is_confirmed().await {
                    return Err(output::unconfirmed().next("check the URL; to proceed, repeat the command with --yes"));
                }
            }
        }
        self.run(Action::DeleteAll { count_max }).await.map(drop)
    }

    /// Prints what [`Self::prune`] would delete, and fails if it would refuse.
    pub(super) async fn preview(&mut self) -> Result<(), CommandError> {
        let census = self.run(Action::Count).await?;
        eprintln!("{}", self.describe(census));
        if self.is_protected().await? { self.check_protected(census).map(drop) } else { Ok(()) }
    }

    pub(super) async fn run(&mut self, mut action: Action<'_>) -> Result<SweepCounts, CommandError> {
        let (connection, bulk, consistency) = (self.connection, self.bulk, self.consistency());
        let (database, bucket) = (Arc::clone(&self.live.database), self.live.bucket.clone());
        let mut lookups = blocking(move || database.lookups()).await?;
        let scan = |after: &str| {
            connection.scan(Some(&bucket), consistency).with_groups().after(after).chunks(bulk.in_flight.into())
        };
        let (mut batches, mut cursor, mut checked, mut census) = (scan(""), String::new(), 0, SweepCounts::default());
        let mut last_name = None;
        let mut progress = Progress::new("looking for removed keys", Unit::Share, None, 0);
        loop {
            let next = async || {
                let batch: Result<Vec<Scanned>, Error> = batches.next().await.into_iter().flatten().collect();
                batch.inspect_err(|_| batches = scan(&cursor))
            };
            let mut batch = with_retries(bulk, next).await?;
            let Some(last) = batch.last() else { break };
            (cursor, checked) = (last.cursor(), checked + batch.len() as u64);
            let prefix = self.live.conversion.prefix.as_bytes();
            batch.retain(|key| key.name().group.unwrap_or(key.name().key).starts_with(prefix));
            census.total += batch.len() as u64;
            let names: Vec<_> = batch.iter().map(source_name).collect();
            let presence;
            (presence, lookups) = blocking(move || Ok((lookups.presence(&names)?, lookups))).await?;
            // The items of a group are adjacent.
            for (name, presence) in batch.iter().map(|key| source_name(key).0).zip(&presence) {
                if last_name.replace(name.clone()) != Some(name) {
                    census.names += 1;
                    census.absent_names += u64::from(*presence == Presence::Absent);
                }
            }
            let lacking: Vec<_> = batch.iter().zip(presence).filter(|(_, it)| *it != Presence::Present).collect();
            census.lacking += lacking.len() as u64;
            match action {
                Action::Count => {}
                Action::DeleteAll { count_max } if census.lacking > count_max => {
                    return Err(self.protected("Redis has lost keys since they were counted, so --prune has stopped"));
                }
                _ => self.act_on(lacking, &mut action).await?,
            }
            progress.show(checked, checked);
        }
        progress.finish();
        Ok(census)
    }

    async fn act_on(
        &mut self,
        lacking: Vec<(&Scanned, Presence)>,
        action: &mut Action<'_>,
    ) -> Result<(), CommandError> {
        let (connection, consistency) = (self.connection, self.consistency());
        let outcomes = join_all(lacking.into_iter().map(|(scanned, presence)| {
            let deletes =
                matches!((&*action, presence), (Action::DeleteAll { .. }, _) | (Action::DeleteStale, Presence::Stale));
            with_retries(self.bulk, async move || {
                let key = Key { bucket: &scanned.bucket, key: &scanned.key };
                // It may have expired since the scan.
                let Some(context) = connection.present_versions(key, consistency).await? else { return Ok(None) };
                if deletes {
                    connection.delete(key, Some(context), consistency).await?;
                }
                Ok(Some((scanned, deletes)))
            })
        }));
        for outcome in outcomes.await {
            let Some((key, is_deleted)) = outcome? else { continue };
            *if is_deleted { &mut self.live.removed } else { &mut self.live.extra } += 1;
            if let Action::Report(rejects) = action {
                rejects.report(None, &format!("{}: the source does not have it", key_cell(key.name())))?;
            }
        }
        Ok(())
    }

    fn consistency(&self) -> Consistency {
        let mut consistency = self.consistency;
        if consistency.level.is_none() && self.connection.defaults_to_each_quorum() {
            consistency.set_each_quorum();
        } else if consistency.level.is_none() && consistency.r == ReadQuorum::OfLevel {
            // A scan at `available` may skip keys.
            consistency.level = Some(Level::Quorum);
        }
        consistency.in_bucket(self.live.bucket.as_bytes(), &self.connection.layout())
    }

    async fn is_protected(&self) -> Result<bool, CommandError> {
        with_retries(self.bulk, async || is_protected(self.connection, &self.live.bucket).await).await
    }

    /// Returns how many keys a protected bucket may lose.
    fn check_protected(&self, census: SweepCounts) -> Result<u64, CommandError> {
        if census.is_most() {
            return Err(self.protected(&format!("{}; nothing was changed", self.describe(census))));
        }
        Ok(census.total / 2)
    }

    fn protected(&self, reason: &str) -> CommandError {
        let bucket = &self.live.bucket;
        CommandError::new(Exit::Refused, format!("bucket {bucket} has deletion protection: {reason}")).next(format!(
            "check the URL and its database number, or run quorate bucket set {bucket} --deletion-protection off"
        ))
    }

    fn describe(&self, SweepCounts { total, lacking, .. }: SweepCounts) -> String {
        let (lacking, total, Live { bucket, database, .. }) = (grouped(lacking), grouped(total), &*self.live);
        let scope = if self.live.conversion.prefix.is_empty() { "" } else { " with that prefix" };
        format!(
            "--prune would delete {lacking} of the {total} keys{scope} in {bucket}, which {} does not have",
            database.name
        )
    }
}

impl SweepCounts {
    fn is_most(self) -> bool {
        self.lacking > self.total / 2 || self.absent_names > self.names / 2
    }
}

/// The Redis key from which a key or an item would come, and the item's sort key.
fn source_name(scanned: &Scanned) -> (Bytes, Option<Bytes>) {
    let name = scanned.name();
    (Bytes::copy_from_slice(name.group.unwrap_or(name.key)), name.group.map(|_| Bytes::copy_from_slice(name.key)))
}

async fn with_retries<T>(bulk: &Bulk, mut attempt: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, CommandError> {
    let mut retries = RetryPolicy::new(bulk.wait_timeout);
    loop {
        let error = match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        match retries.retry_after(error, &StopSignal::never()).await {
            Ok(()) | Err(NotDone::Expired) => {}
            Err(NotDone::Refused(reason)) => return Err(CommandError::new(Exit::Refused, reason)),
            Err(NotDone::Stop(error)) => return Err(error),
        }
    }
}
