//! Puts a backup's records into a cluster: unchanged into an empty one, or as new writes into one that is serving.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use bytes::Bytes;
use dynamo::{
    ident::{OpId, StoreKey, items_name},
    layout::ConflictRule,
    operation::{Address, Sibling},
    record::{self, Record},
    replica::OBJECT_BYTES_MAX,
    version::{Actor, Dot, Object, SIBLINGS_MAX, Version},
};
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};

use crate::{
    Observer, RANGES_IN_FLIGHT, Repository, Result,
    bug::Bug,
    cluster::{Cluster, retry},
    majority::decode,
    manifest::{Manifest, Span},
    segment::Records,
};

/// Limits of one import, unless a single record is larger: about what a node commits at once.
const BATCH_RECORDS_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Keys of one range that are written concurrently into a serving cluster.
const WRITES_IN_FLIGHT: usize = 128;

/// Which keys to restore. The default is the whole backup.
#[derive(Debug, Default)]
pub struct Selection {
    pub buckets: BTreeSet<String>,
    /// Only the items of this group.
    pub group: Option<Bytes>,
    /// Only these keys, or sort keys.
    pub keys: BTreeSet<Bytes>,
    /// Write to this bucket instead.
    pub target: Option<String>,
}

/// The selected part of one backup.
pub(crate) struct Source<'a> {
    pub(crate) repository: &'a Repository,
    pub(crate) manifest: &'a Manifest,
    pub(crate) selection: &'a Selection,
    pub(crate) observer: &'a dyn Observer,
    /// The clock by which values have expired.
    pub(crate) now: u64,
}

impl Selection {
    pub fn is_everything(&self) -> bool {
        self.buckets.is_empty()
    }

    fn contains(&self, address: &Address) -> bool {
        let name = address.name();
        let is_whole_bucket = self.group.is_none() && self.keys.is_empty();
        let has_key = || name.group == self.group.as_deref() && (self.keys.is_empty() || self.keys.contains(name.key));
        self.is_everything() || self.buckets.contains(name.bucket) && (is_whole_bucket || has_key())
    }

    fn overlaps(&self, span: Span) -> bool {
        let store_key = |bucket, key: &Bytes| Address::named(bucket, self.group.as_deref(), key.clone()).store_key;
        let has_key = |bucket| self.keys.iter().any(|key| span.contains(&store_key(bucket, key)));
        self.keys.is_empty() || self.buckets.iter().map(String::as_str).any(has_key)
    }

    pub(crate) fn renamed(&self, address: &Address) -> Address {
        match &self.target {
            Some(target) if address.is_item() => Address::new(items_name(target).into(), address.key.clone()),
            Some(target) => Address::new(target.clone().into(), address.key.clone()),
            None => address.clone(),
        }
    }
}

impl Source<'_> {
    /// Reads and checks the ranges that may have selected keys.
    pub(crate) async fn for_each_range(
        &self,
        phase: &'static str,
        visit: impl AsyncFn(Records) -> Result<()>,
    ) -> Result<()> {
        self.observer.phase(phase);
        let ranges = self.manifest.spans().filter(|(span, _)| self.selection.overlaps(*span));
        let visits = stream::iter(ranges).map(async |(span, range)| {
            visit(range.read(self.repository, span).await?).await?;
            self.observer.advance(span.share(), range.records);
            Ok(())
        });
        visits.buffer_unordered(RANGES_IN_FLIGHT).try_collect().await
    }

    /// Decodes a record, if it is selected.
    pub(crate) fn select(&self, store_key: StoreKey, bytes: &Bytes) -> Result<Option<(Address, Object)>> {
        let Record { bucket, key, object, .. } = decode(&store_key, bytes)?;
        let address = Address { store_key, bucket, key };
        Ok(self.selection.contains(&address).then_some((address, object)))
    }

    /// What a read of the key would return: values with their expiries.
    pub(crate) fn values(&self, address: &Address, mut object: Object) -> Vec<(Bytes, u64)> {
        let rule = self.manifest.properties(&address.bucket).conflict_rule;
        if rule == ConflictRule::Strong {
            object = object.into_register();
        }
        let expiry = |sibling: &Sibling| match sibling.expires {
            expires if expires != 0 && Bug::RestoreRenewsTtl.is_on() => self.now + expires - sibling.clock,
            expires => expires,
        };
        object.siblings(rule, self.now).iter().map(|sibling| (sibling.value.clone(), expiry(sibling))).collect()
    }

    /// Stores every record on all of its owners in an empty cluster.
    pub(crate) async fn import(&self, cluster: &impl Cluster, wait: Duration) -> Result<()> {
        self.for_each_range("restoring", async |mut records| {
            for (key, bytes) in &mut records {
                self.reset_ballot(key, bytes)?;
            }
            records.retain(|(_, bytes)| !bytes.is_empty());
            let mut rest = &records[..];
            while !rest.is_empty() {
                rest = &rest[retry(wait, async || import_batch(cluster, rest).await).await?..];
            }
            Ok(())
        })
        .await
    }

    /// Writes the selected keys over their current values. A merge would lose against the deletes that it should undo.
    /// Returns how many keys were skipped, because puts can't recreate siblings that only a merge could accumulate.
    pub(crate) async fn overwrite(&self, cluster: &impl Cluster, wait: Duration) -> Result<u64> {
        if Bug::RestoreMergesIntoLiveRing.is_on() {
            return self.import(cluster, wait).await.map(|()| 0);
        }
        let skipped = Cell::new(0);
        let write = async |(key, bytes): (StoreKey, Bytes)| {
            let Some((address, object)) = self.select(key, &bytes)? else { return Ok(()) };
            let (values, target) = (self.values(&address, object), self.selection.renamed(&address));
            let total: u64 = values.iter().map(|(value, _)| value.len() as u64).sum();
            if values.len() > SIBLINGS_MAX || values.len() > 1 && total > OBJECT_BYTES_MAX {
                let (bucket, key) = (address.name().bucket, String::from_utf8_lossy(&address.key));
                let why = format!("its {} siblings ({total} bytes) exceed what writes may add to a key", values.len());
                self.observer.note(&format!("skipped {key:?} in bucket {bucket}: {why}"));
                skipped.update(|count| count + 1);
            } else if !values.is_empty() {
                retry(wait, async || cluster.replace(&target, &values).await).await?;
            }
            Ok(())
        };
        self.for_each_range("restoring", async |records| {
            stream::iter(records).map(&write).buffer_unordered(WRITES_IN_FLIGHT).try_collect().await
        })
        .await?;
        Ok(skipped.get())
    }

    /// Turns a strong key into an initial value, below every ballot of the new cluster: the old ballots contain the old
    /// ring's epochs. The clock stays, so the key's next fencing token is higher. A mere promise becomes no bytes.
    fn reset_ballot(&self, store_key: &StoreKey, bytes: &mut Bytes) -> Result<()> {
        let Record { bucket, key, object, digest } = decode(store_key, bytes)?;
        let is_strong = self.manifest.properties(&bucket).conflict_rule == ConflictRule::Strong;
        if !is_strong && object.register.is_none() || Bug::RestoreImportsRegister.is_on() {
            return Ok(());
        }
        // The same for every attempt, and not the dot that old contexts name.
        let dot = Dot { actor: Actor(digest as u64 | 1), seq: 1 };
        *bytes = object.into_register().versions.pop().map_or_else(Bytes::new, |version| {
            let versions = vec![Version { dot, op_id: OpId::NONE, ..version }];
            let initial = Object { versions, context: [dot].into_iter().collect(), ..Object::new() };
            let initial = if is_strong { initial.into_register() } else { initial };
            record::encode(&Address { store_key: *store_key, bucket, key }, &initial).into()
        });
        Ok(())
    }
}

/// Imports the first records, as far as they share a partition and fit into a request. Returns how many they are.
async fn import_batch(cluster: &impl Cluster, records: &[(StoreKey, Bytes)]) -> Result<usize> {
    let (placement, mut total) = (cluster.placement(&records[0].0), 0);
    let fits = |(key, bytes): &&(StoreKey, Bytes)| {
        total += bytes.len();
        *key <= placement.last && (total <= BATCH_BYTES_MAX || total == bytes.len())
    };
    let batch: Vec<Bytes> = records.iter().take(BATCH_RECORDS_MAX).take_while(fits).map(|(_, it)| it.clone()).collect();
    try_join_all(placement.owners.iter().map(|owner| cluster.import(*owner, placement.epoch, batch.clone()))).await?;
    Ok(batch.len())
}
