//! The strong reads that an owner makes for the secondary indexes of strong buckets ([`dynamo::index::upkeep`]): to remove
//! leftovers, and to confirm the partitions of a new index or those that it has received. It also decides which
//! partitions an owner covers in a query.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use dynamo::{
    bug::{self, Bug},
    ident::StoreKey,
    index::{
        Definition,
        upkeep::{Leftover, stays_confirmed},
    },
    operation::{Action, Address, Consistency, Failure, Operation, Outcome, Reply},
};
use futures_util::future::join;
use parking_lot::Mutex;

use crate::{ClusterState, members::Members};

/// The number of keys that are read at once.
const BATCH_KEYS: usize = 256;

/// The pause while there is nothing to do. The leftovers of that time share their reads and one commit.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The pause after reads have failed, as they do without a majority.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The pauses before a key is read again, after which its partition is put off. The first read may only bring this node up
/// to date, and a busy node refuses some.
const REREAD_PAUSES_MS: [u64; 4] = [0, 10, 50, 250];

/// What this module needs from a node.
#[expect(async_fn_in_trait, reason = "its futures stay on one thread")]
pub trait IndexOwner {
    fn cluster(&self) -> &impl ClusterState;
    fn confirmations(&self) -> &Confirmations;
    async fn sleep(&self, duration: Duration);
    /// The indexes of strong buckets. It may wait for a while if there are none.
    async fn strong_indexes(&self) -> Vec<Arc<Definition>>;
    /// `None` while the index is incomplete.
    fn build(&self, definition: &Arc<Definition>) -> Option<Build>;
    /// Asks the store to record [`Build::confirmed_epoch`], unless the index was built again.
    fn store_confirmation(&self, definition: &Arc<Definition>, build: Build);
    fn has_received(&self, known: &Members, partition: u32) -> bool;
    /// The next keys of a bucket and its groups that have a record here, in order, and the key after which more follow.
    /// Fails if a record is damaged.
    async fn keys(
        &self,
        bucket: &str,
        partition: (u32, u8),
        after: Option<StoreKey>,
    ) -> Result<(Vec<Address>, Option<StoreKey>), Failure>;
    /// Coordinates the operations on this node, once.
    async fn attempt(&self, operations: Vec<Operation>) -> Vec<Reply>;
    /// See [`Leftovers::take`](dynamo::index::upkeep::Leftovers::take).
    fn take_leftovers(&self, count: usize) -> Vec<Leftover>;
    /// See [`Leftovers::clear`](dynamo::index::upkeep::Leftovers::clear). The store then settles them.
    fn clear_leftovers(&self, leftovers: Vec<Leftover>);
}

/// A complete index on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Build {
    /// Changes when the index is built again while the process runs.
    pub id: u64,
    /// The last epoch in which the node had confirmed all its partitions; 0 for none. It is stored with the index. As in
    /// ballots, the region's ballot base is added, so that a region that is promoted has to confirm again.
    pub confirmed_epoch: u64,
}

/// The partitions that were confirmed since [`Build::confirmed_epoch`], by the hash of each definition.
#[derive(Debug, Default)]
pub struct Confirmations(Mutex<BTreeMap<u64, Confirmed>>);

#[derive(Debug, Default)]
struct Confirmed {
    /// The build, the ballot base and the number of partition bits that they refer to.
    basis: (u64, u64, u8),
    /// The epoch in which each partition was confirmed.
    epochs: BTreeMap<u32, u64>,
}

/// Where the reads of a partition were put off: the key after which they continue, by the hash of the definition and the
/// partition. It holds only for that build and that epoch plus ballot base.
type Cursors = BTreeMap<(u64, u32), ((u64, u64), Option<StoreKey>)>;

/// Never returns.
pub async fn run(owner: &impl IndexOwner) {
    join(clear_leftovers(owner), confirm_indexes(owner)).await;
}

/// Those of the partitions for which this node's complete index counts toward a majority.
pub fn covered(
    owner: &impl IndexOwner,
    known: &Members,
    (definition, build): (&Definition, Build),
    partitions: impl Iterator<Item = u32>,
) -> Vec<u32> {
    let has_received = |partition: &u32| owner.has_received(known, *partition) || bug::is_on(Bug::IndexCountsReceiving);
    let received = owned(known, partitions).filter(has_received);
    if !known.layout().is_strong(&definition.bucket) {
        return received.collect();
    }
    let (me, base) = (owner.cluster().id(), owner.cluster().region_role().ballot_base);
    let (confirmations, basis) = (owner.confirmations().0.lock(), (build.id, base, known.layout().partition_bits));
    let recent = confirmations.get(&definition.hash()).filter(|recent| recent.basis == basis);
    let is_confirmed = |partition: &u32| {
        let epoch = recent.and_then(|recent| recent.epochs.get(partition)).copied().unwrap_or(0);
        stays_confirmed(&known.ring, me, *partition, epoch.max(build.confirmed_epoch.saturating_sub(base)))
    };
    received.filter(is_confirmed).collect()
}

/// The received partitions that this node does not cover yet, and the number of those that it does.
pub fn unconfirmed(owner: &impl IndexOwner, known: &Members, index: (&Definition, Build)) -> (Vec<u32>, usize) {
    let all = 0..known.layout().partitions();
    let covered = covered(owner, known, index, all.clone());
    let rest = owned(known, all).filter(|partition| covered.binary_search(partition).is_err());
    (rest.filter(|partition| owner.has_received(known, *partition)).collect(), covered.len())
}

fn owned(known: &Members, partitions: impl Iterator<Item = u32>) -> impl Iterator<Item = u32> {
    let me = known.me.filter(|me| !known.layout().is_force_removed(*me));
    partitions.filter(move |partition| known.layout().owners(*partition).any(|owner| Some(owner) == me))
}

async fn clear_leftovers(owner: &impl IndexOwner) {
    loop {
        owner.strong_indexes().await;
        let (leftovers, known) = (owner.take_leftovers(BATCH_KEYS), owner.cluster().members());
        let is_own = |address: &Address| {
            owned(&known, [known.layout().partition(&address.store_key.id())].into_iter()).next().is_some()
        };
        // The entries of a partition that this node has lost answer no query.
        let address = |leftover: &Leftover| leftover.definition.address(&leftover.entry).filter(is_own);
        let mut unread: BTreeMap<_, _> = leftovers.iter().filter_map(address).map(|it| (it.store_key, it)).collect();
        // A secondary region answers no queries of strong buckets, and confirms its partitions if it is promoted.
        if !owner.cluster().region_role().is_primary {
            unread.clear();
        }
        read(owner, &mut unread).await;
        let is_read = |leftover: &Leftover| address(leftover).is_none_or(|it| !unread.contains_key(&it.store_key));
        let is_full = leftovers.len() >= BATCH_KEYS / 2;
        let cleared: Vec<_> = leftovers.into_iter().filter(is_read).collect();
        let has_failed = cleared.is_empty() && !unread.is_empty();
        owner.clear_leftovers(cleared);
        if has_failed || !is_full {
            owner.sleep(if has_failed { RETRY_PAUSE } else { POLL_INTERVAL }).await;
        }
    }
}

async fn confirm_indexes(owner: &impl IndexOwner) {
    let mut cursors = Cursors::new();
    loop {
        let (indexes, mut pause) = (owner.strong_indexes().await, POLL_INTERVAL);
        let exists = |hash: u64| indexes.iter().any(|index| index.hash() == hash);
        owner.confirmations().0.lock().retain(|hash, _| exists(*hash));
        cursors.retain(|(hash, _), _| exists(*hash));
        for definition in &indexes {
            if !confirm(owner, definition, &mut cursors).await {
                pause = RETRY_PAUSE;
            }
        }
        owner.sleep(pause).await;
    }
}

/// Returns false if it has to wait for other nodes.
async fn confirm(owner: &impl IndexOwner, definition: &Arc<Definition>, cursors: &mut Cursors) -> bool {
    let (known, role) = (owner.cluster().members(), owner.cluster().region_role());
    if !role.decides {
        return false;
    }
    let (epoch, bits) = (known.layout().epoch, known.layout().partition_bits);
    let confirmed_epoch = role.ballot_base + epoch;
    let Some(build) = owner.build(definition).filter(|it| it.confirmed_epoch < confirmed_epoch) else { return true };
    let (hash, attempt, basis) = (definition.hash(), (build.id, confirmed_epoch), (build.id, role.ballot_base, bits));
    let (unconfirmed, mut count) = unconfirmed(owner, &known, (definition, build));
    for partition in unconfirmed {
        let mut after = cursors.remove(&(hash, partition)).filter(|(of, _)| *of == attempt).and_then(|(_, key)| key);
        if bug::is_on(Bug::IndexBuildSkipsRead)
            || read_partition(owner, &definition.bucket, (partition, bits), &mut after).await
        {
            let mut confirmations = owner.confirmations().0.lock();
            let recent = confirmations.entry(hash).or_default();
            if recent.basis != basis {
                *recent = Confirmed { basis, epochs: BTreeMap::new() };
            }
            recent.epochs.insert(partition, epoch);
            count += 1;
        } else {
            cursors.insert((hash, partition), (attempt, after));
        }
        if owner.cluster().layout().epoch != epoch || owner.build(definition).is_none() {
            return true;
        }
    }
    let is_done = count == owned(&known, 0..known.layout().partitions()).count();
    if is_done {
        owner.store_confirmation(definition, Build { confirmed_epoch, ..build });
    }
    is_done
}

/// Returns whether this node has taken part in a read of every key. Otherwise, it has up to `after`.
async fn read_partition(
    owner: &impl IndexOwner,
    bucket: &str,
    partition: (u32, u8),
    after: &mut Option<StoreKey>,
) -> bool {
    loop {
        let Ok((keys, next)) = owner.keys(bucket, partition, *after).await else { return false };
        for batch in keys.chunks(BATCH_KEYS) {
            let mut unread = batch.iter().map(|address| (address.store_key, address.clone())).collect();
            read(owner, &mut unread).await;
            for pause_ms in REREAD_PAUSES_MS {
                if !unread.is_empty() {
                    owner.sleep(Duration::from_millis(pause_ms)).await;
                    read(owner, &mut unread).await;
                }
            }
            if !unread.is_empty() {
                return false;
            }
            *after = batch.last().map(|address| address.store_key);
        }
        *after = next;
        if next.is_none() {
            return true;
        }
    }
}

/// Reads keys, and removes those from `unread` in whose read this node has taken part. A majority of the others could agree
/// on an older value than this node's, and leave open whether that is ever chosen.
async fn read(owner: &impl IndexOwner, unread: &mut BTreeMap<StoreKey, Address>) {
    if unread.is_empty() {
        return;
    }
    let get = |address: &Address| Operation {
        address: address.clone(),
        consistency: Consistency::default(),
        action: Action::Get { without_values: true },
    };
    let mut replies = owner.attempt(unread.values().map(get).collect()).await.into_iter();
    let me = owner.cluster().members().me.filter(|_| owner.cluster().region_role().decides);
    let has_taken_part = |Reply { outcome, receipt }| {
        let has_answered = |me| receipt.answered.contains(&me) || bug::is_on(Bug::IndexReadWithoutOwner);
        !matches!(outcome, Outcome::Failed(_)) && me.is_some_and(has_answered)
    };
    unread.retain(|_, _| !replies.next().is_some_and(has_taken_part));
}
