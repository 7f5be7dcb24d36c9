//! The `Cluster` trait: the operations that backup and restore need from a cluster, and their implementation over a
//! real connection. The simulation in the tests is the other implementation.

use std::time::{Duration, Instant, UNIX_EPOCH};

use admin::{
    AdminError, ErrorKind,
    backup::{BackupAction, BackupReport, LogPage, StrongKey, StrongValue, TransactionState},
    client::{ClusterConnection, Context, JsonMethod, Key, clock_now},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use dynamo::{
    hlc,
    ident::StoreKey,
    layout::{Level, NodeIndex},
    operation::{Address, Consistency, Sibling, value_hash},
};
use schema::convert::{ExportPage, ExportRequest};

use crate::{Result, manifest::Span};

/// The pause between retries doubles from `PAUSE_MIN` up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A partition and its owners in one layout.
pub(crate) struct Placement {
    pub(crate) epoch: u64,
    pub(crate) owners: Vec<NodeIndex>,
    /// The owners that were force-removed, and so no longer get writes.
    pub(crate) force_removed: Vec<NodeIndex>,
    /// The epoch since which the partition has had these owners.
    pub(crate) since: u64,
    pub(crate) last: StoreKey,
}

pub(crate) trait Cluster {
    fn placement(&self, key: &StoreKey) -> Placement;
    fn is_strong(&self, bucket: &[u8]) -> bool;
    async fn export(&self, node: NodeIndex, request: ExportRequest) -> Result<ExportPage>;
    async fn changes(&self, node: NodeIndex, cursor: Vec<u64>) -> Result<LogPage>;
    async fn import(&self, node: NodeIndex, epoch: u64, records: Vec<Bytes>) -> Result<()>;
    /// Reads a key at `quorum`, or with a strongly consistent read.
    async fn read(&self, address: &Address) -> Result<Vec<Sibling>>;
    /// Overwrites a key with `values`, each of which is written as a new version with its expiry time.
    async fn replace(&self, address: &Address, values: &[(Bytes, u64)]) -> Result<()>;
    /// Has any node execute an action on the list of running backups.
    async fn announce(&self, action: BackupAction) -> Result<TransactionState>;
    /// Reads strong keys as an announced backup is to see them. It may return only the first ones.
    async fn read_announced(&self, node: NodeIndex, id: u64, addresses: &[Address]) -> Result<Vec<Vec<Sibling>>>;
    /// Has an owner copy a key's partition from the primary region.
    async fn pull(&self, node: NodeIndex, key: &StoreKey) -> Result<()>;

    fn partitions(&self) -> Vec<Placement> {
        let next = |it: &Placement| (it.last < Span::ALL.last).then(|| self.placement(&it.last.successor()));
        std::iter::successors(Some(self.placement(&Span::ALL.after)), next).collect()
    }
}

impl Cluster for ClusterConnection {
    fn placement(&self, key: &StoreKey) -> Placement {
        let layout = self.layout();
        let partition = layout.partition(&key.id());
        let (owners, since) = (layout.owners(partition).collect(), layout.settled_view(partition).lo);
        Placement {
            epoch: layout.epoch,
            owners,
            force_removed: layout.owners(partition).filter(|owner| layout.is_force_removed(*owner)).collect(),
            since,
            last: StoreKey::last_with(key.first_bits(), layout.partition_bits),
        }
    }

    fn is_strong(&self, bucket: &[u8]) -> bool {
        str::from_utf8(bucket).is_ok_and(|name| self.layout().is_strong(name))
    }

    async fn export(&self, node: NodeIndex, request: ExportRequest) -> Result<ExportPage> {
        self.node_with_long_timeout(node).export_records(request).await.map_err(|error| of_node(self, node, error))
    }

    async fn changes(&self, node: NodeIndex, cursor: Vec<u64>) -> Result<LogPage> {
        Ok(ask(self, node, &BackupAction::Changes { cursor, with_transactions: true }).await?.log)
    }

    async fn import(&self, node: NodeIndex, epoch: u64, records: Vec<Bytes>) -> Result<()> {
        self.node_with_long_timeout(node)
            .import_records(epoch, records)
            .await
            .map_err(|error| of_node(self, node, error))
    }

    async fn read(&self, address: &Address) -> Result<Vec<Sibling>> {
        Ok(self.get(address.into(), quorum(self, address)).await?.siblings().to_vec())
    }

    async fn replace(&self, address: &Address, values: &[(Bytes, u64)]) -> Result<()> {
        let (key, consistency) = (Key::from(address), quorum(self, address));
        let mut context = None;
        if !self.is_strong(&address.bucket) {
            // The context also covers tombstones, which could win where the last writer wins.
            let read = self.bucket(key, consistency).get(address.key.clone()).without_values();
            context = Some(read.lookup().await?.context().clone());
        }
        // A value that has expired during the restore must not replace a live one.
        for (value, expires) in values.iter().filter(|(_, expires)| *expires == 0 || *expires > clock_now()) {
            let (value, context) = (value.clone(), context.replace(Context::EMPTY));
            match Duration::from_millis(hlc::wall_ms_of(*expires)) {
                Duration::ZERO => self.put(key, value, context, consistency, None).await?,
                time => self.put_until(key, value, context, consistency, UNIX_EPOCH + time).await?,
            };
        }
        Ok(())
    }

    async fn announce(&self, action: BackupAction) -> Result<TransactionState> {
        admin::backup::apply(self, &action).await.map(|report| report.transactions).map_err(|error| {
            // An announcement that nobody knows of expires by itself.
            let kind = if error.kind == ErrorKind::MaybeApplied { ErrorKind::Unavailable } else { error.kind };
            AdminError { kind, ..error }.next("check `quorate status`, then run the command again")
        })
    }

    async fn read_announced(&self, node: NodeIndex, id: u64, addresses: &[Address]) -> Result<Vec<Vec<Sibling>>> {
        let key = |it: &Address| StrongKey { bucket: STANDARD.encode(&it.bucket), key: STANDARD.encode(&it.key) };
        let values =
            ask(self, node, &BackupAction::Read { id, keys: addresses.iter().map(key).collect() }).await?.values;
        let malformed = || AdminError::failed("a node sent malformed values");
        if !(1..=addresses.len()).contains(&values.len()) {
            return Err(malformed());
        }
        let sibling = |StrongValue { value, clock, expires }| {
            let value = Bytes::from(STANDARD.decode(value).map_err(|_| malformed())?);
            Ok(Sibling { value_bytes: value.len() as u32, hash: value_hash(&value), value, clock, expires })
        };
        values.into_iter().map(|value| value.into_iter().map(sibling).collect()).collect()
    }

    async fn pull(&self, node: NodeIndex, key: &StoreKey) -> Result<()> {
        ask(self, node, &BackupAction::Pull { position: key.first_bits() }).await.map(drop)
    }
}

pub(crate) fn quorum(connection: &ClusterConnection, address: &Address) -> Consistency {
    Consistency { level: Some(Level::Quorum), ..Consistency::default() }
        .in_bucket(&address.bucket, &connection.layout())
}

async fn ask(connection: &ClusterConnection, node: NodeIndex, action: &BackupAction) -> Result<BackupReport> {
    let report = connection.node_with_long_timeout(node).call_serialized(JsonMethod::Backups, action).await;
    report.map_err(|error| of_node(connection, node, error))
}

fn of_node(connection: &ClusterConnection, node: NodeIndex, error: quorate::Error) -> AdminError {
    let name = connection.layout().member(node).map(|member| member.name.clone()).unwrap_or_default();
    let (is_transient, error) = (error.retryable() && error.code() != "unsupported", AdminError::from(error));
    let kind = if is_transient { ErrorKind::Unavailable } else { error.kind };
    AdminError { kind, message: format!("{name}: {}", error.message), ..error }
}

/// Repeats an idempotent step for up to `wait` while nodes are unavailable.
pub(crate) async fn retry<T>(wait: Duration, step: impl AsyncFn() -> Result<T>) -> Result<T> {
    let (mut failing_since, mut pause) = (None, PAUSE_MIN);
    loop {
        match step().await {
            Err(AdminError { kind: ErrorKind::Unavailable | ErrorKind::MaybeApplied, .. })
                if failing_since.get_or_insert_with(Instant::now).elapsed() < wait => {}
            result => return result,
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}
