//! Puts a backup's records into a cluster: unchanged into an empty one, or as new writes into one that is serving.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    time::Duration,
};

use bytes::Bytes;
use dynamo::{
    crdt::State,
    ident::{OpId, StoreKey, items_name},
    layout::ConflictRule,
    operation::{Address, Sibling, value_hash},
    record::{self, Record},
    replica::OBJECT_BYTES_MAX,
    version::{Actor, Dot, Object, SIBLINGS_MAX, Version},
};
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use serde::Serialize;

use crate::{
    Observer, RANGES_IN_FLIGHT, Repository, Result,
    bug::Bug,
    cluster::{Cluster, retry},
    layer::LayerReader,
    majority::decode,
    manifest::{Manifest, Span},
    segment::Records,
};

/// Size limits of one import request, unless a single record is larger: about one commit's worth on a node.
const BATCH_RECORDS_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Number of keys per range that are read or written concurrently when restoring into a serving cluster.
const KEYS_IN_FLIGHT: usize = 128;

/// Which keys to restore. The default is the whole backup.
#[derive(Debug, Default)]
pub struct Selection {
    pub buckets: BTreeSet<String>,
    /// Restore only the items of this group (keys stored together, like a Cassandra partition).
    pub group: Option<Bytes>,
    /// Restore only these keys, or these sort keys of the group.
    pub keys: BTreeSet<Bytes>,
    /// Restore into this bucket instead of the original one.
    pub target: Option<String>,
}

/// The selected part of one backup.
pub(crate) struct Source<'a> {
    pub(crate) repository: &'a Repository,
    pub(crate) manifest: &'a Manifest,
    pub(crate) selection: &'a Selection,
    pub(crate) observer: &'a dyn Observer,
    /// The clock value against which expiry times are compared.
    pub(crate) now: u64,
    pub(crate) skips_damaged: bool,
    /// Whether distributed locks are skipped, because no client would release them.
    pub(crate) skips_locks: bool,
    /// The target cluster's maximum value size. Larger counters, sets and maps are written without their history.
    pub(crate) value_bytes_max: u64,
    /// The damaged parts that have been skipped so far.
    pub(crate) damage: RefCell<BTreeSet<Damage>>,
}

/// A part of a backup that can't be read. The names of its keys are lost with it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Damage {
    /// Keys between these positions on the ring may be missing.
    pub from: String,
    pub to: String,
    /// How many records the backup had there when it last read all keys.
    pub records: u64,
    pub problem: String,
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

impl<'a> Source<'a> {
    pub(crate) fn new(
        repository: &'a Repository,
        manifest: &'a Manifest,
        selection: &'a Selection,
        observer: &'a dyn Observer,
        now: u64,
    ) -> Self {
        Self {
            repository,
            manifest,
            selection,
            observer,
            now,
            skips_damaged: false,
            skips_locks: false,
            value_bytes_max: u64::MAX,
            damage: RefCell::default(),
        }
    }

    /// Reads and checks the ranges that may have selected keys.
    pub(crate) async fn for_each_range(
        &self,
        phase: &'static str,
        visit: impl AsyncFn(Records) -> Result<()>,
    ) -> Result<()> {
        self.for_ranges_from(0, phase, visit, async |_| ()).await
    }

    /// Like `for_each_range`, but skips the `first` ranges. `on_progress` gets the number of leading ranges that are
    /// done.
    async fn for_ranges_from(
        &self,
        first: usize,
        phase: &'static str,
        visit: impl AsyncFn(Records) -> Result<()>,
        on_progress: impl AsyncFn(usize),
    ) -> Result<()> {
        self.observer.phase(phase);
        let layers = LayerReader::new(self.repository, &self.manifest.layers).skipping(self.skips_damaged);
        let ranges = self.manifest.spans().enumerate().filter(|(_, (span, _))| self.selection.overlaps(*span));
        let visits = stream::iter(ranges).map(async |(index, (span, range))| -> Result<usize> {
            if index >= first {
                layers.visit(span, range, &visit).await?;
            }
            self.observer.advance(span.share(), range.records);
            Ok(index + 1)
        });
        let mut visits = visits.buffered(RANGES_IN_FLIGHT);
        while let Some(done) = visits.try_next().await? {
            on_progress(done).await;
        }
        self.damage.borrow_mut().extend(layers.damage().into_iter().map(|(lost, error)| {
            let [from, to] = [lost.after, lost.last].map(|key| format!("{:016x}", key.first_bits()));
            let ranges = self.manifest.spans().filter(|(span, _)| span.after < lost.last && lost.after < span.last);
            Damage { from, to, records: ranges.map(|(_, range)| range.records).sum(), problem: error.message }
        }));
        Ok(())
    }

    /// Visits the selected keys that have values, under the names that they are restored to. Returns how many were
    /// skipped, because puts can't recreate siblings that only a merge could accumulate.
    pub(crate) async fn for_each_key(
        &self,
        phase: &'static str,
        visit: impl AsyncFn(Address, Vec<Sibling>) -> Result<()>,
    ) -> Result<u64> {
        let skipped = Cell::new(0);
        let visit = async |(key, bytes): (StoreKey, Bytes)| {
            let Some((address, object)) = self.select(key, &bytes)? else { return Ok(()) };
            if self.skips_locks && is_lock(&object) {
                return Ok(());
            }
            let values = self.siblings(&address, object);
            let total: u64 = values.iter().map(|sibling| sibling.value.len() as u64).sum();
            if values.len() > SIBLINGS_MAX || values.len() > 1 && total > OBJECT_BYTES_MAX {
                let (bucket, key) = (address.name().bucket, String::from_utf8_lossy(&address.key));
                let why = format!("its {} siblings ({total} bytes) exceed what writes may add to a key", values.len());
                self.observer.note(&format!("{phase}: skipped {key:?} in bucket {bucket}: {why}"));
                skipped.update(|count| count + 1);
            } else if !values.is_empty() {
                return visit(self.selection.renamed(&address), values).await;
            }
            Ok(())
        };
        self.for_each_range(phase, async |records| {
            stream::iter(records).map(&visit).buffer_unordered(KEYS_IN_FLIGHT).try_collect().await
        })
        .await?;
        Ok(skipped.get())
    }

    /// Decodes a record, if it is selected.
    pub(crate) fn select(&self, store_key: StoreKey, bytes: &Bytes) -> Result<Option<(Address, Object)>> {
        let Record { bucket, key, object, .. } = decode(&store_key, bytes)?;
        let address = Address { store_key, bucket, key };
        Ok(self.selection.contains(&address).then_some((address, object)))
    }

    /// What a read of the key would return.
    pub(crate) fn siblings(&self, address: &Address, mut object: Object) -> Vec<Sibling> {
        let rule = self.manifest.properties(&address.bucket).conflict_rule;
        if rule == ConflictRule::Strong {
            object = object.into_register();
        }
        let mut siblings = object.siblings(rule, self.now);
        for sibling in siblings.iter_mut().filter(|sibling| sibling.value.len() as u64 > self.value_bytes_max) {
            if let Some(value) = State::compacted(&sibling.value) {
                *sibling = Sibling { hash: value_hash(&value), value_bytes: value.len() as u32, value, ..*sibling };
            }
        }
        siblings
    }

    /// Stores the records of all but the `first` ranges on all of their owners, in a cluster that has no others.
    pub(crate) async fn import(
        &self,
        cluster: &impl Cluster,
        wait: Duration,
        first: usize,
        on_progress: impl AsyncFn(usize),
    ) -> Result<()> {
        let import = async |mut records: Records| {
            for (key, bytes) in &mut records {
                self.reset_ballot(key, bytes)?;
            }
            records.retain(|(_, bytes)| !bytes.is_empty());
            let mut rest = &records[..];
            while !rest.is_empty() {
                rest = &rest[retry(wait, async || import_batch(cluster, rest).await).await?..];
            }
            Ok(())
        };
        self.for_ranges_from(first, "restoring", import, on_progress).await
    }

    /// Writes the selected keys over their current values. A merge would lose against the deletes that it should undo.
    /// Returns how many keys were skipped.
    pub(crate) async fn overwrite(&self, cluster: &impl Cluster, wait: Duration) -> Result<u64> {
        let expiry = |sibling: &Sibling| match sibling.expires {
            expires if expires != 0 && Bug::RestoreRenewsTtl.is_on() => self.now + expires - sibling.clock,
            expires => expires,
        };
        self.for_each_key("restoring", async |target, siblings| {
            let values: Vec<_> = siblings.iter().map(|sibling| (sibling.value.clone(), expiry(sibling))).collect();
            retry(wait, async || cluster.replace(&target, &values).await).await
        })
        .await
    }

    /// Turns a strong key into an initial value, below every ballot of the new cluster: the old ballots contain the old
    /// ring's epochs. The clock stays, so the key's next fencing token is higher. A mere promise becomes no bytes.
    fn reset_ballot(&self, store_key: &StoreKey, bytes: &mut Bytes) -> Result<()> {
        let Record { bucket, key, object, digest } = decode(store_key, bytes)?;
        let is_strong = self.manifest.properties(&bucket).conflict_rule == ConflictRule::Strong;
        if !is_strong && object.register.is_none() || Bug::RestoreImportsRegister.is_on() {
            return Ok(());
        }
        // The dot is identical on every attempt, and differs from the dot that old contexts name.
        let dot = Dot { actor: Actor(digest as u64 | 1), seq: 1 };
        *bytes = object.into_register().versions.pop().map_or_else(Bytes::new, |version| {
            let op_id = if version.op_id.is_lock() { OpId::NONE.of_lock() } else { OpId::NONE };
            let versions = vec![Version { dot, op_id, ..version }];
            let initial = Object { versions, context: [dot].into_iter().collect(), ..Object::new() };
            let initial = if is_strong { initial.into_register() } else { initial };
            record::encode(&Address { store_key: *store_key, bucket, key }, &initial).into()
        });
        Ok(())
    }
}

/// Before cluster version 4, only the default holder, `process PID`, distinguishes a lock from other values.
fn is_lock(object: &Object) -> bool {
    let (Some(_), [only]) = (&object.register, &object.versions[..]) else { return false };
    let is_pid = |text: &[u8]| !text.is_empty() && text.iter().all(u8::is_ascii_digit);
    let pid = only.content.bytes().and_then(|holder| holder.strip_prefix(b"process "));
    only.expires != 0 && (only.op_id.is_lock() || pid.is_some_and(is_pid))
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
