//! Reads pages of records from a majority of their owners, and merges them.
//!
//! Owners are queried in turn, and each request lists the records that the reader already has from the previous backup
//! or an earlier owner. So a record usually crosses the network once, and only if it has changed.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    time::Duration,
};

use admin::{AdminError, ErrorKind};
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

/// Number of concurrent strongly consistent reads per page, enough to fill request batches.
const READS_IN_FLIGHT: usize = 128;

pub(crate) struct MajorityReader<'a, C> {
    pub(crate) cluster: &'a C,
    wait: Duration,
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
        Self { cluster, wait, suspects: RefCell::default(), witnesses: RefCell::default(), strong_clock: Cell::new(0) }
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
        let mut strong = Vec::new();
        for entry in &mut records {
            let Some(bytes) = &entry.bytes else { continue };
            let record = decode(&entry.key, bytes)?;
            if entry.is_accepted {
                record.object.versions.iter().for_each(|version| self.note_token(version.clock));
            } else if record.object.register.is_some() || self.cluster.is_strong(&record.bucket) {
                strong.push(self.decide(entry, record));
            }
        }
        stream::iter(strong).buffer_unordered(READS_IN_FLIGHT).try_collect::<()>().await?;
        Ok((records, last))
    }

    /// The distinct copies that a majority has, sorted by key. One counts as accepted if a majority accepted it.
    async fn copies(&self, Span { after, last }: Span, known: &[RecordId], keys: &[StoreKey]) -> Result<Page> {
        let Placement { epoch, owners, force_removed, .. } =
            self.cluster.placement(keys.first().unwrap_or(&after.successor()));
        let required = if Bug::BackupReadsOneOwner.is_on() { Required::Count(1) } else { Required::Majority };
        let mut read = RangeRead::new(owners, required, |owner| self.suspects.borrow().contains(owner))
            .without(|owner| force_removed.contains(owner));
        let mut request = ExportRequest { epoch, after, last, known: known.to_vec(), keys: keys.to_vec() };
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

    /// Replaces the record of a strong key by the result of a strong read, if that differs: the copy with the highest
    /// ballot may be a proposal that was never decided.
    async fn decide(&self, entry: &mut ExportedRecord, Record { bucket, key, object, .. }: Record) -> Result<()> {
        let address = Address { store_key: entry.key, bucket, key };
        let siblings = retry(self.wait, async || self.cluster.read(&address).await).await?;
        let version = |(seq, Sibling { value, hash, clock, expires, .. })| {
            let (dot, content) = (Dot { actor: Actor(1), seq }, Content::Value { bytes: value, hash });
            Version { dot, op_id: OpId::NONE, clock, expires, content }
        };
        let mut versions: Vec<Version> = (1..).zip(siblings).map(version).collect();
        let clock = object.versions.iter().chain(&versions).map(|version| version.clock).max().unwrap_or(0);
        self.note_token(clock);
        let value = |version: &Version| (version.clock, version.expires, version.content.clone());
        if object.live().map(value).eq(versions.iter().map(value)) {
            return Ok(());
        }
        if versions.is_empty() {
            let dot = Dot { actor: Actor(1), seq: 1 };
            versions.push(Version { dot, op_id: OpId::NONE, clock, expires: 0, content: Content::Tombstone });
        }
        let context = versions.iter().map(|version| version.dot).collect();
        *entry = encode(&address, &Object { versions, context, ..Object::new() });
        Ok(())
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
