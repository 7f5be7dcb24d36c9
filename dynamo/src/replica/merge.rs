//! Merges a record from another replica into the local one, or rebuilds a corrupt record from the merged copies of
//! enough other owners. [`crate::rebuild`] chooses those owners and decides how many are enough.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{
    ReplicaReply, Rows,
    apply::{PreviousRecord, Work, is_deleted},
    condition,
};
use crate::{
    bug::{self, Bug},
    ident::StoreKey,
    layout::View,
    operation::{Address, ErrorCode, Failure},
    record::{self, Record, RecordError},
    version::{Dot, Object, Version},
};

/// The details of a merge that the watch log needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MergeReport {
    /// The incoming versions that the replica did not hold. Only filled in for imports, rebuilds and several versions.
    pub arrived: Vec<Dot>,
    /// The incoming versions that the replica does not hold afterwards.
    pub overwritten: Vec<Dot>,
    /// Whether the merge found concurrent writes, took the key back to a lower clock, or only removed versions, even
    /// ones that the replica never held.
    pub is_conflict: bool,
    /// Whether the replica holds several versions after the merge. A late copy of one sibling does not reveal the
    /// others.
    pub has_siblings: bool,
    /// The stored record, if it equals the incoming one. The log shares it instead of making a copy.
    pub adopted: Option<Bytes>,
}

impl MergeReport {
    /// Whether one version has simply replaced an older one.
    pub fn is_plain(&self) -> bool {
        self.arrived.is_empty() && self.overwritten.is_empty() && !self.is_conflict && !self.has_siblings
    }
}

/// Where a record to merge comes from, which determines the reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Write,
    Repair,
    Import,
    Touch(u64),
}

/// The versions of `object` that `other` does not hold, or holds with another revision.
fn missing_from<'o>(other: &'o Object, object: &'o Object) -> impl Iterator<Item = Dot> + 'o {
    let is_missing = move |version: &&Version| {
        other.versions.binary_search_by_key(&version.dot, |it| it.dot).is_err()
            || other.change_dot(version) != object.change_dot(version)
    };
    object.versions.iter().filter(is_missing).map(|version| version.dot)
}

impl<R: Rows> Work<'_, R> {
    pub(super) fn merge(
        mut self,
        stored: Option<StoredRecord>,
        bytes: &Bytes,
        source: Source,
    ) -> Result<ReplicaReply, R::Error> {
        let is_import = source == Source::Import;
        if stored.as_ref().is_some_and(|stored| stored.bytes == bytes) {
            return Ok(ReplicaReply::Stored);
        }
        let Received { address, object: incoming } = match receive(&self.store_key, stored.as_ref(), bytes) {
            Ok(received) => received,
            Err(failure) => return Ok(ReplicaReply::Failed(failure)),
        };
        let before = stored.as_ref().map(PreviousRecord::of);
        let mut object = stored.map_or_else(Object::new, |stored| stored.record.object);
        self.replica.actors.detect_lost_state(self.partition, &object.context, &incoming.context);
        if is_import && bug::is_on(Bug::SkipEqualContext) && before.is_some() && object.context == incoming.context {
            return Ok(ReplicaReply::Stored);
        }
        let is_new = |version: &&Version| {
            is_import && incoming.register.is_none() && !object.context.covers(incoming.change_dot(version))
        };
        let new = incoming.versions.iter().find(is_new);
        let newest = |object: &Object| object.versions.iter().map(|version| version.clock).max();
        let (clock, held) = (newest(&object), object.versions.len());
        let has_news = incoming.versions.iter().any(|version| !object.context.covers(incoming.change_dot(version)));
        let arrived: Vec<Dot> =
            missing_from(&object, &incoming).filter(|_| is_import || incoming.versions.len() > 1).collect();
        let extends_context = !object.context.includes(&incoming.context);
        if source == Source::Repair && bug::is_on(Bug::RepairOverwrites) {
            object = Object::new();
        }
        object.merge(&incoming);
        let overwritten: Vec<Dot> = missing_from(&object, &incoming).collect();
        let is_replaced = overwritten.is_empty() && object.versions.len() == incoming.versions.len();
        let has_removed =
            extends_context && overwritten.is_empty() && incoming.register.is_none() || object.versions.len() < held;
        // The incoming record has the replica's newest version too, but adds an older sibling to it.
        let adds_older = object.versions.len() > 1 && newest(&object) == clock;
        // The key has more siblings, or a new one beside an old one. If they were merged in a hint, no owner has logged
        // that.
        let adds_sibling = [held, arrived.len()].iter().any(|count| (1..object.versions.len()).contains(count));
        let is_concurrent = !is_replaced || adds_older || adds_sibling;
        let is_conflict = newest(&object) < clock || if has_news { is_concurrent } else { has_removed };
        self.replica.report =
            MergeReport { arrived, overwritten, is_conflict, has_siblings: object.versions.len() > 1, adopted: None };
        let has_extended =
            matches!(source, Source::Touch(expires) if condition::extend_updates(&mut object, &incoming, expires));
        object.forget(self.replica.limits.memory);
        // A copy, because the record is part of a whole message.
        let merged = Bytes::from(if object == incoming { bytes.to_vec() } else { record::encode(&address, &object) });
        self.replica.report.adopted = (merged == bytes).then(|| merged.clone());
        let reply = match new {
            Some(_) => ReplicaReply::Record(merged.clone()),
            None if has_extended => ReplicaReply::Record(merged.clone()),
            None if source == Source::Write && object.reveals_missed_write() => {
                ReplicaReply::Digest(record::digest(&merged))
            }
            None => ReplicaReply::Stored,
        };
        self.store(before, &object, merged)?;
        Ok(reply)
    }
}

/// An object from another node, verified and allowed to be merged into the key's record.
pub(crate) struct Received {
    pub(crate) address: Address,
    pub(crate) object: Object,
}

pub(crate) fn receive(store_key: &StoreKey, stored: Option<&StoredRecord>, bytes: &Bytes) -> Result<Received, Failure> {
    let incoming = record::decode(store_key, bytes).map_err(refuse)?;
    let address = Address { store_key: *store_key, bucket: incoming.bucket, key: incoming.key };
    check_names(&address, stored)?;
    Ok(Received { address, object: incoming.object })
}

/// Checks that the bucket and key in a record belong to its store key.
fn check_names(address: &Address, stored: Option<&StoredRecord>) -> Result<(), Failure> {
    match stored {
        Some(stored) if stored.record.is_of(address) => return Ok(()),
        Some(_) => return Err(RecordError::OtherKey.failure()),
        None => {}
    }
    if address.check().is_ok() && StoreKey::of(&address.bucket, &address.key) == address.store_key {
        Ok(())
    } else {
        Err(refuse(RecordError::Malformed))
    }
}

fn refuse(error: RecordError) -> Failure {
    let message = match error {
        RecordError::OtherKey => return error.failure(),
        RecordError::UnknownFormat(_) => {
            "the record to merge has a format that this node does not support; nothing was done. Upgrade this node"
        }
        RecordError::Damaged => "the record to merge was corrupted in transit; nothing was done. Send it again",
        RecordError::Malformed => "the record to merge is malformed; nothing was done. See the sender's log",
    };
    Failure::new(ErrorCode::InvalidRequest, message)
}

/// The verified record of a key before an operation changes it.
#[derive(Clone)]
pub(crate) struct StoredRecord {
    pub(crate) bytes: Bytes,
    pub(crate) record: Record,
}

impl StoredRecord {
    pub(crate) fn read(store_key: &StoreKey, bytes: Bytes) -> Result<Self, RecordError> {
        let record = record::decode(store_key, &bytes)?;
        Ok(Self { bytes, record })
    }
}

impl<R: Rows> Work<'_, R> {
    /// Replaces an unreadable record by another, or removes it.
    ///
    /// The partition gets a new actor and writer, because the damaged record may have had dots of the current one, and the context of
    /// the next dot would then delete their versions at the peers. The number of records is exact at once, and the tree
    /// recomputes the range from its keys. Recomputing the row's sums needs every record of the partition, so the row marks
    /// them as unreliable until a scan has read all records.
    pub(super) fn rebuild(
        self,
        view: &View,
        bytes: Option<&Bytes>,
        is_acceptor: bool,
    ) -> Result<ReplicaReply, R::Error> {
        let received = bytes.map(|bytes| receive(&self.store_key, None, bytes)).transpose();
        if let Ok(Some(Received { object, .. })) = &received {
            self.replica.report.arrived = object.versions.iter().map(|version| version.dot).collect();
        }
        let mut safe = None;
        if let Ok(Some(Received { address, object })) = &received
            && object.register.is_some()
        {
            let mut object = if is_acceptor { object.clone().with_lost_promise(view) } else { object.clone() };
            object.register.iter_mut().for_each(|register| register.is_accepted &= is_acceptor);
            safe = Some(Bytes::from(record::encode(address, &object)));
        }
        let bytes = safe.as_ref().or(bytes);
        let after = match received {
            Ok(received) => {
                received.zip(bytes).map(|(received, bytes)| (record::digest(bytes), is_deleted(&received.object)))
            }
            Err(failure) => return Ok(ReplicaReply::Failed(failure)),
        };
        self.replica.actors.retire(self.partition);
        self.changed.insert(self.partition);
        if let Some(row) = self.replica.partitions.get_mut(&self.partition) {
            row.inexact = row.inexact.saturating_add(1);
            row.writer = None;
            match after {
                Some((digest, is_deleted)) => {
                    row.sum = row.sum.wrapping_add(digest);
                    row.deleted = row.deleted.saturating_add(u64::from(is_deleted));
                }
                None => {
                    row.records = row.records.saturating_sub(1);
                    row.floor.raise_for_lost(view);
                }
            }
        }
        match bytes {
            // A copy: the bytes are part of a whole message.
            Some(bytes) => self.rows.put_record(&self.store_key, Bytes::copy_from_slice(bytes))?,
            None => self.rows.remove_record(&self.store_key)?,
        }
        self.rows.replaced_unknown(&self.store_key, after.map(|(digest, _)| digest))?;
        Ok(ReplicaReply::Stored)
    }
}
