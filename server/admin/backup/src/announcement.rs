//! Announces a backup to the coordinators of transactions, so that each one falls wholly inside or outside of it
//! ([`dynamo::transaction::backups`]). An announcement is a lease, and a backup that has lost it is not published.

use std::{cell::Cell, time::Duration};

use admin::{
    AdminError, ErrorKind,
    backup::{BackupAction, TransactionState},
    client::ClusterConnection,
};
use dynamo::transaction::backups::RUNNING_MS;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{sleep, timeout};

use crate::{
    Result,
    bug::Bug,
    cluster::{Cluster, retry},
    majority::MajorityReader,
};

/// It leaves time for a renewal to try several nodes.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(RUNNING_MS / 4);

/// How long a backup tries to end its announcement, which otherwise expires.
const END_WAIT: Duration = Duration::from_secs(3);

/// Number of partitions that are pulled concurrently. Each takes a few round trips between regions.
const PULLS_IN_FLIGHT: usize = 32;

/// The announcement of the backup that is running, if any. It outlives the backup, so that a caller can still end it
/// after cancelling that.
#[derive(Debug, Default)]
pub struct Announcement {
    id: Cell<Option<u64>>,
}

impl Announcement {
    /// Ends the announcement of a cancelled backup.
    pub async fn cancel(&self, connection: &ClusterConnection) {
        self.end(connection).await;
    }

    /// Runs `copy`, which learns whether transactions have preceded the backup, and must do all of its reads. Also
    /// returns whether the cluster has used transactions by the end.
    pub(crate) async fn cover<T>(
        &self,
        reader: &MajorityReader<'_, impl Cluster>,
        copy: impl AsyncFnOnce(bool) -> Result<T>,
    ) -> Result<(T, bool)> {
        let begun = retry(reader.wait, async || reader.cluster.announce(BackupAction::BeginBackup).await).await?;
        let id = begun.backup.ok_or_else(expired)?;
        self.id.set(Some(id));
        reader.backup.set(Some(id));
        let work = async {
            if begun.are_used && begun.are_remote && !Bug::BackupSkipsPull.is_on() {
                pull(reader).await?;
            }
            let copied = copy(begun.are_used).await?;
            let renewed = renew(reader, id).await?;
            let is_whole = renewed.backup.is_some() || Bug::BackupIgnoresExpiry.is_on();
            if is_whole { Ok((copied, renewed.are_used)) } else { Err(expired()) }
        };
        let renewals = async {
            loop {
                sleep(RENEWAL_INTERVAL).await;
                // After an error, the next renewal tells whether that has mattered.
                if renew(reader, id).await.is_ok_and(|renewed| renewed.backup.is_none()) {
                    return expired();
                }
            }
        };
        let result = tokio::select! { biased; result = work => result, error = renewals => Err(error) };
        self.end(reader.cluster).await;
        result
    }

    async fn end(&self, cluster: &impl Cluster) {
        if let Some(id) = self.id.get() {
            drop(timeout(END_WAIT, cluster.announce(BackupAction::EndBackup { id })).await);
            self.id.set(None);
        }
    }
}

/// Fails if transactions have run during a backup that had no announcement, because the cluster did not allow them yet.
pub(crate) async fn check_unused(cluster: &impl Cluster, wait: Duration) -> Result<()> {
    let state = retry(wait, async || cluster.announce(BackupAction::CheckTransactions).await).await?;
    if state.are_used { Err(may_be_split("the cluster began to use transactions during the backup")) } else { Ok(()) }
}

async fn renew(reader: &MajorityReader<'_, impl Cluster>, id: u64) -> Result<TransactionState> {
    retry(reader.wait, async || reader.cluster.announce(BackupAction::RenewBackup { id }).await).await
}

/// Brings a secondary region up to date, which may lack some keys of a transaction that the backup includes.
async fn pull(reader: &MajorityReader<'_, impl Cluster>) -> Result<()> {
    let pulls = stream::iter(reader.cluster.partitions()).map(async |partition| {
        reader.ask_any_owner(&partition.last, async |owner| reader.cluster.pull(owner, &partition.last).await).await
    });
    pulls.buffer_unordered(PULLS_IN_FLIGHT).try_collect().await.map_err(|error| {
        let message = format!("can't catch up with the primary region, as transactions require ({})", error.message);
        AdminError { message, ..error }.next("check `quorate region status`, or back up the primary region")
    })
}

fn expired() -> AdminError {
    may_be_split("the backup has lost its place among the two that may run, as it does after a minute without contact")
}

fn may_be_split(cause: &str) -> AdminError {
    let message = format!("{cause}. It may have only parts of transactions, and was not completed");
    AdminError::new(ErrorKind::Unavailable, message).next("run the command again to resume")
}
