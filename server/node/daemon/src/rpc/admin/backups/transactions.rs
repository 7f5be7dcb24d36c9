//! Lets a backup take each transaction wholly or not at all: lists it as running, and reads strong keys as it is to see
//! them. Also keeps the reserved bucket out of a backup's counts, and refuses commands that would split transactions.

use std::{rc::Rc, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use control::{
    ClusterState,
    transactions::{self, backups},
};
use dynamo::{
    codec::Codec,
    ident::{RECORDS_BUCKET, StoreKey, check_names},
    operation::{Address, Answer, ErrorCode, Failure, Outcome, Sibling},
    record,
    replica::ReplicaReply,
    transaction::{
        RecordKey,
        backups::{BackupList, COPIES},
    },
    upgrade::Feature,
};
use futures_util::{StreamExt, stream};
use reports::backup::{BackupReport, READ_KEYS_MAX, StrongKey, StrongValue, TransactionState};
use server::{
    membership::unblocked,
    worker::{TransactionHost, region_handle::Message},
};
use tokio::{sync::oneshot, task::spawn_local};

use super::{Admin, PAGE_BYTES, invalid};

/// Half of a command's timeout.
const READ_TIMEOUT_MS: u64 = 5_000;

/// The size of the sample from which the share of transactions' records is estimated: some thousand small records.
const SAMPLE_BYTES: usize = 1 << 20;

impl Admin {
    pub(super) fn allows_transactions(&self) -> bool {
        let membership = &self.driver.node.membership;
        membership.layout().has_strong_bucket() && membership.check_enabled(Feature::Transactions).is_ok()
    }

    pub(super) async fn begin_backup(&self) -> Result<BackupReport, Failure> {
        let (host, (sender, begun)) = (self.transaction_host()?, oneshot::channel());
        // A command that is interrupted meanwhile never learns the ID, and so can't end its backup.
        spawn_local(async move {
            if let Err(Ok(id)) = sender.send(backups::begin(&host).await) {
                backups::end(&host, id).await;
            }
        });
        let id = begun.await.map_err(|_| Failure::new(ErrorCode::ShuttingDown, "the node is shutting down"))??;
        let state = self.transaction_state(Some(id)).await;
        if state.is_err() {
            self.end_backup(id).await?;
        }
        state
    }

    pub(super) async fn renew_backup(&self, id: u64) -> Result<BackupReport, Failure> {
        let is_running = backups::renew(&self.transaction_host()?, id).await?;
        self.transaction_state(is_running.then_some(id)).await
    }

    pub(super) async fn end_backup(&self, id: u64) -> Result<BackupReport, Failure> {
        backups::end(&self.transaction_host()?, id).await;
        Ok(BackupReport::default())
    }

    pub(super) async fn transaction_state(&self, backup: Option<u64>) -> Result<BackupReport, Failure> {
        let are_used = backups::is_used(&self.transaction_host()?).await?;
        let are_remote = !self.driver.node.membership.regions.role().decides;
        Ok(BackupReport { transactions: TransactionState { backup, are_used, are_remote }, ..BackupReport::default() })
    }

    pub(super) async fn pull_from_primary(&self, position: u64) -> Result<BackupReport, Failure> {
        self.driver.node.membership.regions.role().check_open()?;
        self.driver.node.regions.ask(|answer| Message::Pull(position, answer)).await?;
        Ok(BackupReport::default())
    }

    pub(super) async fn read_for_backup(&self, id: u64, keys: &[StrongKey]) -> Result<BackupReport, Failure> {
        let (host, deadline) = (self.transaction_host()?, self.driver.now().after(READ_TIMEOUT_MS));
        let addresses: Option<Vec<_>> = keys.iter().map(address_of).collect();
        let addresses = addresses.ok_or_else(|| invalid("a key is malformed"))?;
        self.audit((!self.has_exported.replace(true)).then(|| "exportRecords".to_owned()));
        let read = |address| transactions::read(&host, address, false, Some(id), deadline);
        let (mut replies, mut values, mut bytes) =
            (stream::iter(addresses).map(read).buffered(READ_KEYS_MAX), vec![], 0);
        while bytes < PAGE_BYTES
            && let Some(reply) = replies.next().await
        {
            let sibling = match reply.outcome {
                Outcome::Found { mut siblings, .. } => siblings.pop(),
                Outcome::NotFound { .. } => None,
                Outcome::Failed(failure) => return Err(failure),
                Outcome::Stored { .. } => return Err(Answer::unexpected()),
            };
            values.push(sibling.map(|Sibling { value, clock, expires, .. }| {
                bytes += value.len();
                StrongValue { value: STANDARD.encode(value), clock, expires }
            }));
        }
        Ok(BackupReport { values, ..BackupReport::default() })
    }

    /// Fails if these records, or this node's copies of the list of backups, show that transactions were used.
    pub(super) async fn check_no_transactions(&self, records: &[(StoreKey, Bytes)]) -> Result<(), Failure> {
        let shows_use =
            |record: &[u8]| record::has_intents(record) || record::has_saved(record) || is_transaction(record);
        let is_used = |(key, bytes): &(StoreKey, Bytes)| {
            let stored = record::decode(key, bytes).map(|record| record.object.versions).unwrap_or_default();
            let mut lists = stored.iter().filter_map(|version| BackupList::decode(version.content.bytes()?).ok());
            lists.any(|list| list.is_used)
        };
        if records.iter().any(|(_, record)| shows_use(record)) || self.stored_lists().await?.iter().any(is_used) {
            let message = "the cluster uses transactions, which this backup command would split; upgrade it";
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        Ok(())
    }

    /// The number of records in this node's replicas, apart from those that backups themselves create.
    pub(super) async fn records_without_lists(&self) -> Result<u64, Failure> {
        let lists = self.stored_lists().await?.len() as u64;
        Ok(self.driver.node.store.status().records().saturating_sub(lists))
    }

    /// The same without the records of transactions. The store does not count those, so their share is sampled.
    pub(super) async fn records_without_transactions(&self) -> Result<u64, Failure> {
        let (total, node) = (self.records_without_lists().await?, Arc::clone(&self.driver.node));
        if !self.allows_transactions() {
            return Ok(total);
        }
        unblocked(move || {
            let (layout, mut sample, mut bytes) = (node.membership.layout(), Vec::new(), 0);
            for partition in 0..layout.partitions() {
                let Ok(chunk) = node.store.snapshot().scan(partition, layout.partition_bits, None) else { continue };
                bytes += chunk.records.iter().map(|(_, record)| record.len()).sum::<usize>();
                sample.extend(chunk.records.into_iter().map(|(_, record)| record));
                if bytes >= SAMPLE_BYTES {
                    break;
                }
            }
            sample.retain(|record| record::bucket(record) != Some(RECORDS_BUCKET.as_bytes()) || is_transaction(record));
            let transactions = sample.iter().filter(|record| is_transaction(record)).count() as u64;
            Ok(total - total * transactions / sample.len().max(1) as u64)
        })
        .await
    }

    async fn stored_lists(&self) -> Result<Vec<(StoreKey, Bytes)>, Failure> {
        let store = Arc::clone(&self.driver.node.store);
        let stored = move |key: StoreKey| match store.snapshot().record(key) {
            ReplicaReply::Record(record) => Some((key, record)),
            _ => None,
        };
        unblocked(move || Ok((0..COPIES).map(|copy| backups::address(copy).store_key).filter_map(stored).collect()))
            .await
    }

    fn transaction_host(&self) -> Result<TransactionHost, Failure> {
        let membership = &self.driver.node.membership;
        membership.check_open()?;
        membership.check_enabled(Feature::Transactions)?;
        Ok(TransactionHost(Rc::clone(&self.driver)))
    }
}

fn address_of(StrongKey { bucket, key }: &StrongKey) -> Option<Address> {
    let (bucket, key) = (STANDARD.decode(bucket).ok()?, STANDARD.decode(key).ok()?);
    check_names(&bucket, &key).ok()?;
    Some(Address::new(bucket.into(), key.into())).filter(|address| !address.is_reserved())
}

/// Whether it is the record of a transaction.
fn is_transaction(record: &[u8]) -> bool {
    record::names(record)
        .is_some_and(|(bucket, key)| bucket == RECORDS_BUCKET.as_bytes() && key.len() == size_of::<RecordKey>())
}
