//! Consistency logic shared by scans and by listings of groups (keys stored together in sorted order, like a Cassandra
//! partition): how many owners must list their keys, and how the listed keys are then read.

use std::sync::Arc;

use dynamo::{
    group::Detail,
    layout::{ConflictRule, Layout, Level},
    operation::{Action, Address, Consistency, Operation, Outcome, ReadQuorum, Reply, WriteQuorum, value_hash},
    range_read::Required,
};

use super::Scanned;
use crate::{Bucket, Error, Found, Lookup, error::Origin};

pub(crate) struct ListingReader {
    pub(crate) bucket: Bucket,
    /// The bucket to list; `None` for all buckets.
    pub(super) only: Option<String>,
    pub(super) values: bool,
    consistency: Consistency,
    pub(crate) layout: Arc<Layout>,
}

/// A key in the list of one owner.
pub(crate) struct ListedKey {
    pub(crate) address: Address,
    pub(crate) siblings: u16,
    pub(crate) value_bytes: u64,
    /// The result of a get of this key, if the owners' lists already determine it.
    pub(crate) result: Option<Box<Reply>>,
}

impl ListingReader {
    pub(crate) fn new(
        bucket: Bucket,
        only: Option<String>,
        values: bool,
        consistency: Consistency,
    ) -> Result<Self, Error> {
        let layout = bucket.handle().shared.layout();
        let is_default =
            matches!(consistency, Consistency { level: None | Some(Level::Quorum), r: ReadQuorum::OfLevel, n: 0, .. });
        if !is_default && only.as_ref().is_some_and(|name| layout.is_strong(name)) {
            return Err(Error::invalid(
                "the bucket is strong and is always read from a majority of the owners, so a scan or list takes no \
                 level, r or n; omit them",
            ));
        }
        let mut reading = Self { bucket, only, values, consistency, layout };
        reading.follow_layout()?;
        Ok(reading)
    }

    /// Switches to the client's newest layout. Fails if the client has failed over to another region, and this
    /// consistency level is not allowed there.
    pub(crate) fn follow_layout(&mut self) -> Result<(), Error> {
        let (layout, rules) = self.bucket.handle().shared.layout_and_rules();
        self.layout = layout;
        if rules.refuses_quorum && matches!(self.level(), Level::Quorum | Level::All) {
            return Err(Error::failed_over());
        }
        Ok(())
    }

    /// How many owners' lists are needed.
    pub(crate) fn required(&self) -> Required {
        match (self.level(), self.consistency.r) {
            (_, ReadQuorum::Count(r)) => Required::Count(r),
            (Level::One, _) => Required::Count(1),
            (Level::Available, ReadQuorum::OfLevel) if self.only.is_some() || !self.layout.has_strong_bucket() => {
                Required::Available
            }
            (Level::Available | Level::Quorum, _) => Required::Majority,
            (Level::All, _) => Required::All,
        }
    }

    /// The results that a list can supply in place of gets.
    pub(crate) fn detail(&self) -> Detail {
        match self.consistency {
            Consistency { r: ReadQuorum::Atomic | ReadQuorum::Settling, .. } | Consistency { n: 1.., .. } => {
                Detail::Digest
            }
            Consistency { r: ReadQuorum::Count(r), .. } if r > self.layout.replicas => Detail::Digest,
            _ if self.values => Detail::Values,
            _ => Detail::Versions,
        }
    }

    fn level(&self) -> Level {
        if self.only.as_ref().is_some_and(|name| self.layout.is_strong(name)) {
            return Level::Quorum;
        }
        let of_bucket = || self.only.as_ref().map(|name| self.layout.bucket(name).level).unwrap_or_default();
        self.consistency.level.unwrap_or_else(of_bucket)
    }

    fn is_lww(&self, address: &Address) -> bool {
        self.layout.bucket(address.name().bucket).conflict_rule == ConflictRule::LastWriterWins
    }

    /// Reads the keys where necessary, to get their values or to check that they are live at the consistency level.
    pub(crate) async fn read(&self, keys: Vec<ListedKey>) -> Result<Vec<Scanned>, Error> {
        self.read_each(keys).await.into_iter().collect()
    }

    /// Like `read`, but returns the keys before the first error, followed by that error.
    pub(super) async fn read_each(&self, keys: Vec<ListedKey>) -> Vec<Result<Scanned, Error>> {
        let trusts_lists = !self.values
            && self.level() == Level::One
            && matches!(self.consistency.r, ReadQuorum::OfLevel | ReadQuorum::Count(1));
        // Owners also list values that a later write or delete has superseded.
        let needs_read = |key: &ListedKey| key.result.is_none() && (!trusts_lists || self.is_lww(&key.address));
        let action = Action::Get { without_values: !self.values };
        let operations = keys.iter().filter(|key| needs_read(key)).map(|key| {
            Ok(Operation {
                address: key.address.clone(),
                consistency: Consistency { w: WriteQuorum::OfLevel, ..self.consistency }
                    .in_bucket(&key.address.bucket, &self.layout),
                action: action.clone(),
            })
        });
        let mut answers = self
            .bucket
            .batch(operations, |reply| Lookup::from_reply(reply).map(Lookup::found))
            .return_errors()
            .await
            .into_iter();
        let mut scanned = Vec::with_capacity(keys.len());
        for mut key in keys {
            let listed = key.result.take().map(|reply| {
                self.bucket.handle().shared.seen_clocks.observe(&key.address, &reply.outcome, &self.layout);
                Lookup::from_reply(*reply).map(Lookup::found)
            });
            let Some(found) = listed.or_else(|| needs_read(&key).then(|| answers.next()).flatten()) else {
                scanned.extend((key.siblings > 0).then(|| Ok(key.into_scanned(None))));
                continue;
            };
            match found {
                Ok(Some(found)) => {
                    let found = found.with_origin(Origin::of(&key.address));
                    let key = key.into_scanned(Some(found));
                    scanned.push(Ok(Scanned { found: key.found.filter(|_| self.values), ..key }));
                }
                Ok(None) => {}
                Err(error) => {
                    scanned.push(Err(error));
                    break;
                }
            }
        }
        scanned
    }
}

/// Whether a result that an owner has listed can stand for a get.
pub(crate) fn is_usable(outcome: &Outcome, has_values: bool) -> bool {
    match outcome {
        Outcome::Found { siblings, .. } => !has_values || siblings.iter().all(|it| value_hash(&it.value) == it.hash),
        Outcome::NotFound { .. } => true,
        Outcome::Stored { .. } | Outcome::Failed(_) => false,
    }
}

impl ListedKey {
    pub(super) fn into_scanned(self, found: Option<Found>) -> Scanned {
        let (siblings, value_bytes) = match &found {
            Some(found) => {
                (found.siblings().len(), found.siblings().iter().map(|sibling| u64::from(sibling.value_bytes)).sum())
            }
            None => (self.siblings.into(), self.value_bytes),
        };
        let bucket = String::from_utf8_lossy(&self.address.bucket).into_owned();
        Scanned { bucket, key: self.address.key, siblings, value_bytes, found }
    }
}
