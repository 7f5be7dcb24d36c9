//! Reads pages of records from a majority of their owners, and merges them.
//!
//! Owners are queried in turn, and each request lists the records that the reader already has from the previous backup
//! or an earlier owner. So a record usually crosses the network once, and only if it has changed.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    time::Duration,
};

use admin::{AdminError, ErrorKind, backup::READ_KEYS_MAX};
use bytes::Bytes;
use dynamo::{
    ident::{OpId, StoreKey},
    layout::NodeIndex,
    operation::{Address, Sibling},
    range_read::{Cause, RangeRead, Required},
    record::{self, Record},
    version::{Actor, Content, Dot, Object, Version},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use schema::convert::{ExportRequest, ExportedRecord, RECORDS_MAX, RecordId};

use crate::{
    Result,
    bug::Bug,
    cluster::{Cluster, Placement, retry},
    manifest::Span,
};

/// Maximum number of already known records that one request lists. It equals the number that a node reads at once.
pub(crate) const KNOWN_MAX: usize = 1000;

pub(crate) struct MajorityReader<'a, C> {
    pub(crate) cluster: &'a C,
    pub(crate) wait: Duration,
    /// The ID under which the backup is [announced](crate::announcement), if it is.
    pub(crate) backup: Cell<Option<u64>>,
    /// The nodes whose last request failed. They are asked last.
    pub(crate) suspects: RefCell<BTreeSet<NodeIndex>>,
    /// The nodes whose change logs the backup relies on ([`crate::changes`]). They are read even if the majority does
    /// not need them. A node that fails is removed from the set.
    pub(crate) witnesses: RefCell<BTreeSet<u16>>,
    /// The highest fencing token seen so far.
    pub(crate) strong_clock: Cell<u64>,
}

/// One record per key, and the last key that the page covers.
pub(crate) type Page = (Vec<ExportedRecord>, StoreKey);

impl<'a, C: Cluster> MajorityReader<'a, C> {
    pub(crate) fn new(cluster: &'a C, wait: Duration) -> Self {
        let (backup, suspects, witnesses, strong_clock) = Default::default();
        Self { cluster, wait, backup, suspects, witnesses, strong_clock }
    }

    /// Returns the first page of a key range. Records in `known`, which is sorted, may be returned without their bytes.
    pub(crate) async fn page(&self, mut span: Span, known: &[RecordId]) -> Result<Page> {
        let mut known = &known[known.partition_point(|id| id.position() < span.after.successor().first_bits())..];
        if known.len() > KNOWN_MAX {
            known = &known[..KNOWN_MAX];
            span.last = span.last.min(StoreKey::last_with(known[KNOWN_MAX - 1].position(), 64));
        }
        self.read(span, known, &[]).await
    }

    /// Returns the first page of the records of `keys`, which must be sorted and not empty.
    pub(crate) async fn lookup(&self, keys: &[StoreKey]) -> Result<Page> {
        self.read(Span { last: keys[keys.len() - 1], ..Span::ALL }, &[], keys).await
    }

    async fn read(&self, span: Span, known: &[RecordId], keys: &[StoreKey]) -> Result<Page> {
        let (mut records, last) = retry(self.wait, async || {
            // If only some owners still have a known record, its bytes are needed after all.
            for known in [known, &[]] {
                let (copies, last) = self.copies(span, known, keys).await?;
                let merged = copies.chunk_by(|one, other| one.key == other.key).map(merge);
                if let Some(records) = merged.collect::<Result<Option<Vec<_>>>>()? {
                    return Ok((records, last));
                }
            }
            Err(withheld())
        })
        .await?;
        self.decide(&mut records).await?;
        Ok((records, last))
    }

    /// The distinct copies that a majority has, sorted by key. One counts as accepted if a majority accepted it.
    async fn copies(&self, Span { after, last }: Span, known: &[RecordId], keys: &[StoreKey]) -> Result<Page> {
        let Placement { epoch, owners, force_removed, .. } =
            self.cluster.placement(keys.first().unwrap_or(&after.successor()));
        let required = if Bug::BackupReadsOneOwner.is_on() { Required::Count(1) } else { Required::Majority };
        let mut read = RangeRead::new(owners, required, |owner| self.suspects.borrow().contains(owner))
            .without(|owner| force_removed.contains(owner));
        let mut request =
            ExportRequest { epoch, after, last, known: known.to_vec(), keys: keys.to_vec(), with_transactions: true };
        let (mut copies, mut errors) = (Vec::new(), Vec::new());
        let is_witness = |owner: &NodeIndex| self.witnesses.borrow().contains(&owner.0);
        while let Some(owner) = read.next_spare(is_witness).or_else(|| read.next_needed()) {
            let page = match self.cluster.export(owner, request.clone()).await {
                Ok(page) => page,
                Err(error) => {
                    self.suspects.borrow_mut().insert(owner);
                    self.witnesses.borrow_mut().remove(&owner.0);
                    read.on_failure(owner, Cause::Other);
                    errors.push(error);
                    continue;
                }
            };
            self.suspects.borrow_mut().remove(&owner);
            self.note_token(page.floor_clock);
            request.last = request.last.min(page.last);
            request.known.extend(page.records.iter().filter(|copy| copy.bytes.is_some()).map(|copy| copy.id));
            request.known.sort();
            request.known.truncate(RECORDS_MAX);
            copies.extend(page.records);
            read.on_answer(owner);
        }
        if read.has_quorum() {
            copies.retain(|copy| copy.key <= request.last);
            // The sort is stable, so the copy with the bytes stays.
            copies.sort_by_key(|copy| (copy.key, copy.id));
            for equal in copies.chunk_by_mut(|one, other| (one.key, one.id) == (other.key, other.id)) {
                equal[0].is_accepted = equal.iter().filter(|copy| copy.is_accepted).count() >= read.needed();
            }
            copies.dedup_by_key(|copy| (copy.key, copy.id));
            return Ok((copies, request.last));
        }
        let reasons: Vec<&str> = errors.iter().map(|error| &*error.message).collect();
        let message = format!("can't read a partition from a majority of its owners ({})", reasons.join("; "));
        let kinds = errors.iter().map(|error| error.kind);
        let kind = kinds.max_by_key(|kind| *kind == ErrorKind::Unavailable).unwrap_or(ErrorKind::Unavailable);
        Err(AdminError::new(kind, message).next("check `quorate status`, then run the command again to resume"))
    }

    /// Replaces the records of strong keys by the results of strong reads, where those may differ: the copy with the
    /// highest ballot may be a proposal that was never decided, and a transaction may have a part in a decided one.
    async fn decide(&self, records: &mut [ExportedRecord]) -> Result<()> {
        let (mut addresses, mut undecided) = (Vec::new(), Vec::new());
        for entry in records {
            // A known record is as a backup has stored it, and so has neither intents nor saved values.
            let Some(bytes) = &entry.bytes else { continue };
            let Record { bucket, key, mut object, .. } = decode(&entry.key, bytes)?;
            let address = Address { store_key: entry.key, bucket, key };
            let is_decided = entry.is_accepted
                && (!record::has_intents(bytes) || Bug::BackupIgnoresIntent.is_on())
                && (!record::has_saved(bytes) || Bug::BackupIgnoresSaved.is_on());
            if object.register.is_none() && !self.cluster.is_strong(&address.bucket) {
                continue;
            }
            object.versions.iter().for_each(|version| self.note_token(version.clock));
            let pending = object.register.as_mut().and_then(|register| register.pending.take());
            if pending.is_some() && !Bug::BackupStoresPending.is_on() {
                *entry = encode(&address, &object);
            }
            if !is_decided {
                addresses.push(address);
                undecided.push((entry, object));
            }
        }
        let results = self.read_strong(&addresses).await?;
        for ((address, (entry, object)), siblings) in addresses.iter().zip(undecided).zip(results) {
            siblings.iter().for_each(|sibling| self.note_token(sibling.clock));
            if let Some(decided) = corrected(&object, siblings) {
                *entry = encode(address, &decided);
            }
        }
        Ok(())
    }

    /// The values of strong keys of one partition, in the same order.
    async fn read_strong(&self, addresses: &[Address]) -> Result<Vec<Vec<Sibling>>> {
        let Some(id) = self.backup.get() else {
            let read = |address| retry(self.wait, async move || self.cluster.read(address).await);
            return stream::iter(addresses).map(read).buffered(READ_KEYS_MAX).try_collect().await;
        };
        let mut results = Vec::with_capacity(addresses.len());
        while let Some(first) = addresses.get(results.len()) {
            let batch = &addresses[results.len()..addresses.len().min(results.len() + READ_KEYS_MAX)];
            let read = async |owner| self.cluster.read_announced(owner, id, batch).await;
            results.extend(self.ask_any_owner(&first.store_key, read).await?);
        }
        Ok(results)
    }

    /// Sends a request to the owners of a key in turn, until one answers.
    pub(crate) async fn ask_any_owner<T>(
        &self,
        key: &StoreKey,
        ask: impl AsyncFn(NodeIndex) -> Result<T>,
    ) -> Result<T> {
        retry(self.wait, async || {
            let Placement { mut owners, force_removed, .. } = self.cluster.placement(key);
            owners.retain(|owner| !force_removed.contains(owner));
            owners.sort_by_key(|owner| self.suspects.borrow().contains(owner));
            let mut first_error = None;
            for owner in owners {
                match ask(owner).await {
                    Err(error) if error.kind == ErrorKind::Unavailable => {
                        self.suspects.borrow_mut().insert(owner);
                        first_error.get_or_insert(error);
                    }
                    result => return result,
                }
            }
            Err(first_error.unwrap_or_else(|| AdminError::new(ErrorKind::Unavailable, "a partition has no owner")))
        })
        .await
    }

    fn note_token(&self, clock: u64) {
        self.strong_clock.set(self.strong_clock.get().max(clock));
    }
}

/// `None` if the copies differ and one lacks its bytes.
fn merge(copies: &[ExportedRecord]) -> Result<Option<ExportedRecord>> {
    if let [only] = copies {
        return Ok(Some(only.clone()));
    }
    let (mut merged, mut address) = (Object::new(), None);
    for copy in copies {
        let Some(bytes) = &copy.bytes else { return Ok(None) };
        let Record { bucket, key, object, .. } = decode(&copy.key, bytes)?;
        merged.merge(&object);
        address = Some(Address { store_key: copy.key, bucket, key });
    }
    Ok(address.map(|address| encode(&address, &merged)))
}

/// The object that has the result of a strong read; `None` if this one does.
fn corrected(object: &Object, siblings: Vec<Sibling>) -> Option<Object> {
    let version = |(seq, Sibling { value, hash, clock, expires, .. })| {
        let (dot, content) = (Dot { actor: Actor(1), seq }, Content::Value { bytes: value, hash });
        Version { dot, op_id: OpId::NONE, clock, expires, content }
    };
    let mut versions: Vec<Version> = (1..).zip(siblings).map(version).collect();
    let value = |version: &Version| (version.clock, version.expires, version.content.clone());
    if object.live().map(value).eq(versions.iter().map(value)) {
        return None;
    }
    if versions.is_empty() {
        let clock = object.versions.iter().map(|version| version.clock).max().unwrap_or(0);
        let dot = Dot { actor: Actor(1), seq: 1 };
        versions.push(Version { dot, op_id: OpId::NONE, clock, expires: 0, content: Content::Tombstone });
    }
    let context = versions.iter().map(|version| version.dot).collect();
    Some(Object { versions, context, ..Object::new() })
}

fn encode(address: &Address, object: &Object) -> ExportedRecord {
    let bytes = record::encode(address, object);
    ExportedRecord {
        key: address.store_key,
        is_accepted: false,
        id: RecordId::of(&address.store_key, &bytes),
        bytes: Some(bytes.into()),
    }
}

pub(crate) fn withheld() -> AdminError {
    AdminError::failed("a node withheld a record; please report this bug")
}

pub(crate) fn decode(key: &StoreKey, bytes: &Bytes) -> Result<Record> {
    record::decode(key, bytes).map_err(|error| AdminError::failed(format!("can't decode a record ({error:?})")))
}
