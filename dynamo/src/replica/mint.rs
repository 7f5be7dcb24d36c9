//! Mints a new version with a new dot, at the coordinator's replica.

use bytes::Bytes;

use super::{
    Limits, MintBasis, Minted, OBJECT_BYTES_MAX, ReplicaReply, Rows, Write,
    apply::{Before, Work},
    merge::StoredRecord,
    update::{self, Minter},
};
use crate::{
    bug::{self, Bug},
    hlc,
    layout::ConflictRule,
    operation::{Address, ErrorCode, Failure},
    record::{self, RecordError},
    version::{
        self, Object, SIBLINGS_MAX, Version,
        prune::NewVersion,
        put::{DuplicateCheck, ReadContext},
    },
};

impl<R: Rows> Work<'_, R> {
    pub(super) fn mint(
        mut self,
        stored: Option<StoredRecord>,
        address: &Address,
        write: Write,
    ) -> Result<ReplicaReply, R::Error> {
        let before = stored.as_ref().map(Before::of);
        let mut writer = self.replica.partitions.get(&self.partition).and_then(|row| row.writer);
        let minter = Minter { actors: &mut self.replica.actors, partition: self.partition, writer: Some(&mut writer) };
        let (object, minted) = match mint(minter, &self.replica.limits, stored, address, write) {
            Minting::Ended(outcome) => return Ok(outcome),
            Minting::New { object, minted } => (object, minted),
        };
        // Must come first: if anything fails from here on, this actor must not mint again.
        self.changed.insert(self.partition);
        if let Some(row) = self.replica.partitions.get_mut(&self.partition) {
            (row.last, row.writer) = (minted.dot, writer);
        }
        self.store(before, &object, minted.record.clone())?;
        Ok(ReplicaReply::Minted(minted))
    }
}

pub(crate) enum Minting {
    /// Nothing was minted and nothing is to be stored: the write was a retry, or was refused.
    Ended(ReplicaReply),
    /// A version was minted, and its record must be stored. If that fails, its actor must not mint again.
    New {
        /// The object, including the new version.
        object: Object,
        /// The object as a record, and what the coordinator needs.
        minted: Minted,
    },
}

/// Mints a version on the object that this node stores of a key, under the current actor of the partition, unless the
/// write is a retry or is refused. All dots are minted here, for owners and for fallbacks.
pub(crate) fn mint(
    minter: Minter<'_>,
    limits: &Limits,
    stored: Option<StoredRecord>,
    address: &Address,
    mut write: Write,
) -> Minting {
    let now = hlc::clock_of(write.wall_ms);
    if let Some(stored) = &stored
        && let Some(outcome) = answer_without_minting(stored, address, &write, now)
    {
        return Minting::Ended(outcome);
    }
    let mut object = stored.map_or_else(Object::new, |stored| stored.record.object);
    if let Some(terms) = write.update.take() {
        let minting = update::mint(minter, limits, object, address, (write, *terms));
        return minting.unwrap_or_else(|failure| Minting::Ended(ReplicaReply::Failed(failure)));
    }
    let Minter { actors, partition, .. } = minter;
    let seen = match write.basis {
        MintBasis::Local => object.seen(),
        MintBasis::Beside => ReadContext::default(),
        MintBasis::Context(seen) => seen,
    };
    actors.detect_lost_state(partition, &object.context, &seen.context);
    let known = object.versions.iter().map(|version| version.clock).chain([write.seen_clock]);
    let clock = hlc::next(write.wall_ms, known);
    let size = Size::of(&object);
    object.overwrite(&seen, clock, version::fingerprint(&write.op_id, &write.content));
    let new = NewVersion { clock, expires: write.expires, content: &write.content };
    if let Err(failure) = make_room(&mut object, size, limits, write.rule, now, new) {
        return Minting::Ended(ReplicaReply::Failed(failure));
    }
    let dot = actors.mint(partition);
    let version = Version { dot, op_id: write.op_id, clock, expires: write.expires, content: write.content };
    object.add(version.clone());
    let record = Bytes::from(record::encode(address, &object));
    let minted = Minted::of(&object, Some(&version), record, now);
    Minting::New { object, minted }
}

impl Minted {
    /// What the coordinator needs of an object that has the operation's `version`; `None` if that was overwritten.
    fn of(object: &Object, version: Option<&Version>, record: Bytes, now: u64) -> Self {
        let is_ours = |other: &Version| {
            version.is_some_and(|ours| {
                let twins = ours.fingerprint().is_some() && ours.fingerprint() == other.fingerprint();
                twins || ours.dot == other.dot
            })
        };
        // Expired siblings count here, although reads do not return them: this node's clock alone must not decide that
        // the next put under this context overwrites them.
        let is_sole = version.is_some() && (object.live().all(is_ours) || bug::is_on(Bug::PutReturnsWholeContext));
        let highest = object.versions.iter().map(|version| version.clock).max().unwrap_or(0);
        Self {
            record,
            dot: version.map(|version| version.dot),
            retried: false,
            clock: version.map_or(highest, |version| version.clock),
            siblings: u16::try_from(object.present(ConflictRule::Siblings, now).count()).unwrap_or(u16::MAX),
            seen: is_sole.then(|| object.seen()),
            is_held: object.has_state(),
        }
    }
}

/// The outcome of a write that must not be minted: a retry, a reused operation id, or a record of another key.
fn answer_without_minting(stored: &StoredRecord, address: &Address, write: &Write, now: u64) -> Option<ReplicaReply> {
    if !stored.record.is_of(address) {
        return Some(ReplicaReply::Failed(RecordError::OtherKey.failure()));
    }
    let object = &stored.record.object;
    if object.register.is_some() {
        let message = "the key's bucket is strong, but the coordinator of this write does not know that yet; nothing was \
             done. Try again";
        return Some(ReplicaReply::Failed(Failure::new(ErrorCode::StaleView, message)));
    }
    if write.update.is_some() {
        return None;
    }
    let version = match object.recognise(&write.op_id, &write.content) {
        DuplicateCheck::New => return None,
        DuplicateCheck::Present(version) => Some(version),
        DuplicateCheck::Overwritten => None,
        DuplicateCheck::IdReused => {
            return Some(ReplicaReply::Failed(Failure::new(
                ErrorCode::InvalidRequest,
                "this operation id was already used for a different write to this key; nothing was done. Use a new \
                 id",
            )));
        }
    };
    let minted = Minted::of(object, version, stored.bytes.clone(), now);
    Some(ReplicaReply::Minted(Minted { retried: true, ..minted }))
}

#[derive(Clone, Copy)]
struct Size {
    versions: usize,
    value_bytes: u64,
}

impl Size {
    fn of(object: &Object) -> Self {
        Self { versions: object.versions.len(), value_bytes: object.value_bytes() }
    }
}

/// Checks that a version may be added to an object from which it has removed what it replaces. At the limits, versions
/// that no read shows give way, so a write is refused only for siblings that a client can see and merge.
fn make_room(
    object: &mut Object,
    before: Size,
    limits: &Limits,
    rule: ConflictRule,
    now: u64,
    new: NewVersion<'_>,
) -> Result<(), Failure> {
    if new.content.len() > limits.value_bytes_max {
        return Err(Failure::new(
            ErrorCode::TooLarge,
            "the value exceeds this node's size limit; nothing was done. Store large data elsewhere and put a \
             reference to it",
        ));
    }
    let has_room = |left: &Object| {
        let versions = left.versions.len() + 1;
        let value_bytes = left.value_bytes() + new.content.len();
        // Writes that make an object smaller are always allowed, or a key above a limit could never get below it.
        let too_many = versions > SIBLINGS_MAX && versions > before.versions;
        let too_long = value_bytes > OBJECT_BYTES_MAX.max(limits.value_bytes_max) && value_bytes > before.value_bytes;
        !too_many && !too_long
    };
    if has_room(object) {
        return Ok(());
    }
    object.prune(rule, now, new, has_room);
    // One value may need up to three versions, which can exceed the limit of bytes.
    let is_one_value = rule == ConflictRule::LastWriterWins
        || object.present(rule, now).all(|version| version.content == *new.content);
    if is_one_value || has_room(object) {
        return Ok(());
    }
    Err(Failure::new(
        ErrorCode::TooManySiblings,
        "the key has too many siblings, or they are too large; nothing was done. Get the key, merge the siblings \
         and put the result with the returned context",
    ))
}
