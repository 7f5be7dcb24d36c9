//! The background work of this node's secondary indexes. It gives [`control::indexes`] access to the store and the
//! coordinator, and applies quotas to builds.

use std::{collections::BTreeSet, rc::Rc, sync::Arc, time::Duration};

use control::{
    ClusterState,
    indexes::{self, Build, Confirmations, IndexOwner},
    members::Members,
};
use dynamo::{
    ident::StoreKey,
    index::{Definition, upkeep::Leftover},
    layout::bucket_of,
    operation::{Address, ErrorCode, Failure, Operation, Reply},
    record,
};
use store::Store;
use tokio::{task::yield_now, time::timeout};

use super::{Driver, OwnOperations};
use crate::range_reads::FOR_PEERS;

/// How often to check whether an indexed bucket has become strong while none is, and whether a build has stopped.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// How often quotas are checked during a build, which can add a few megabytes in that time.
const QUOTA_INTERVAL: Duration = Duration::from_millis(20);

/// The timeout of a batch of reads.
const READ_TIMEOUT_MS: u32 = 2_000;

/// This node, as one of its workers sees it.
pub struct NodeIndexes<'d>(pub &'d Rc<Driver>);

impl NodeIndexes<'_> {
    /// How much of an index is built, from 0 to 1; `None` if it answers queries. In a strong bucket, the second half is
    /// confirming the partitions.
    pub fn progress(&self, definition: &Arc<Definition>) -> Option<f64> {
        let (known, built) = (self.cluster().members(), self.0.node.store.index_progress(definition));
        if !known.layout().is_strong(&definition.bucket) || !self.cluster().region_role().is_primary {
            return built;
        }
        let Some(build) = self.build(definition) else { return Some(built.unwrap_or(0.0) / 2.0) };
        let (unconfirmed, covered) = indexes::unconfirmed(self, &known, (definition, build));
        (!unconfirmed.is_empty()).then(|| f64::midpoint(1.0, covered as f64 / (covered + unconfirmed.len()) as f64))
    }

    /// Has the damaged records rebuilt that keep an index from being built.
    pub fn report_blockers(&self) {
        self.0.node.store.take_index_blockers().into_iter().for_each(|key| self.0.node.maintenance.corrupt(key));
    }
}

impl IndexOwner for NodeIndexes<'_> {
    fn cluster(&self) -> &impl ClusterState {
        &*self.0.node.membership
    }

    fn confirmations(&self) -> &Confirmations {
        &self.0.node.membership.indexes.confirmations
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn strong_indexes(&self) -> Vec<Arc<Definition>> {
        let membership = &self.0.node.membership;
        let current = || {
            let (catalog, layout) = (membership.indexes(), membership.layout());
            catalog.iter().filter(|index| layout.is_strong(&index.bucket)).cloned().collect::<Vec<_>>()
        };
        let changed = membership.indexes.changed.notified();
        if current().is_empty() {
            drop(timeout(IDLE_INTERVAL, changed).await);
        }
        current()
    }

    fn build(&self, definition: &Arc<Definition>) -> Option<Build> {
        let build = self.0.node.store.index_build(definition);
        if build.is_none() {
            self.report_blockers();
        }
        build.map(|(id, confirmed_epoch)| Build { id, confirmed_epoch })
    }

    fn store_confirmation(&self, definition: &Arc<Definition>, build: Build) {
        self.0.node.store.confirm_index(definition, build.id, build.confirmed_epoch);
    }

    fn has_received(&self, known: &Members, partition: u32) -> bool {
        let row = self.0.node.store.partition_state(known.layout().partition_bits, partition);
        known.me.zip(row).is_some_and(|(me, row)| row.is_complete(me, &known.ring))
    }

    async fn keys(
        &self,
        bucket: &str,
        partition: (u32, u8),
        after: Option<StoreKey>,
    ) -> Result<(Vec<Address>, Option<StoreKey>), Failure> {
        yield_now().await;
        let name = bucket.to_owned();
        let scan = move |store: &Store| store.snapshot().scan_bucket(Some(&name), partition, after);
        let chunk = FOR_PEERS.read(&self.0.node.store, scan).await?;
        let chunk = chunk.map_err(|error| Failure::new(ErrorCode::Corrupt, error.to_string()))?;
        if !chunk.unreadable.is_empty() {
            chunk.unreadable.into_iter().for_each(|key| self.0.node.maintenance.corrupt(key));
            return Err(Failure::new(ErrorCode::Corrupt, "the partition has damaged records"));
        }
        let names = chunk.records.iter().filter_map(|(_, record)| record::names(record));
        let own = names.filter(|(name, _)| bucket_of(name) == bucket.as_bytes());
        Ok((own.map(|(name, key)| Address::new(name.to_vec().into(), key.to_vec().into())).collect(), chunk.next))
    }

    async fn attempt(&self, operations: Vec<Operation>) -> Vec<Reply> {
        self.0.counters.index_reads.add(operations.len() as u64);
        OwnOperations::new(self.0).attempt(operations, self.0.deadline(READ_TIMEOUT_MS), false).await
    }

    fn take_leftovers(&self, count: usize) -> Vec<Leftover> {
        self.0.node.store.take_leftovers(count)
    }

    fn clear_leftovers(&self, leftovers: Vec<Leftover>) {
        self.0.node.store.clear_leftovers(leftovers);
    }
}

/// Never returns.
pub(super) async fn run(driver: Rc<Driver>) {
    let owner = NodeIndexes(&driver);
    tokio::join!(indexes::run(&owner), apply_quotas(&driver));
}

/// Pauses the builds of buckets that are far over a quota. Otherwise an owner could fill the node by indexing what fits.
async fn apply_quotas(driver: &Driver) {
    let node = &driver.node;
    loop {
        let (changed, catalog) = (node.membership.indexes.changed.notified(), node.membership.indexes());
        let building = catalog.iter().filter(|index| node.store.index_progress(index).is_some());
        let mut buckets: BTreeSet<String> = building.map(|index| index.bucket.clone()).collect();
        let pause = if buckets.is_empty() { IDLE_INTERVAL } else { QUOTA_INTERVAL };
        buckets.retain(|bucket| node.access.is_far_over_quota(bucket));
        node.store.pause_index_builds(&buckets);
        drop(timeout(pause, changed).await);
    }
}
