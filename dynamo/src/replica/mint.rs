//! Creates (*mints*) the new version for a client's write, on the coordinator's own replica. The version gets a clock
//! and a new *dot*. A retry that the record already contains is recognized instead of being applied again.

#[cfg(test)]
mod tests;

use alloc::{boxed::Box, vec::Vec};

use bytes::Bytes;

use super::{
    Limits, MintBasis, Minted, OBJECT_BYTES_MAX, Pinning, ReplicaReply, Rows, Write,
    apply::{PreviousRecord, Work},
    condition,
    merge::StoredRecord,
    update::{self, Minter, ReplacedStates},
};
use crate::{
    bug::{self, Bug},
    crdt::State,
    hlc,
    layout::ConflictRule,
    operation::{Address, ErrorCode, Failure, Sibling, StaleStamp},
    record::{self, RecordError},
    token::Undelete,
    version::{
        self, Content, Dot, Object, Version,
        guard::CONTENDED_PINS,
        prune::NewVersion,
        put::{DuplicateCheck, ReadContext},
        revision::Revision,
    },
};

/// How far in the future a write fence may be. No clock is wrong by two centuries, and a write fence near the maximum
/// clock would leave no clock values for later writes.
const FENCE_AHEAD_MS_MAX: u64 = 200 * 365 * 86_400_000;

impl<R: Rows> Work<'_, R> {
    pub(super) fn mint(
        mut self,
        stored: Option<StoredRecord>,
        address: &Address,
        write: Write,
    ) -> Result<ReplicaReply, R::Error> {
        let before = stored.as_ref().map(PreviousRecord::of);
        let on_conflict = write.fence_on_conflict().and_then(|fence| Some((stored.clone()?, fence)));
        let row = self.replica.partitions.get(&self.partition);
        let (mut writer, floor) = row.map_or((None, 0), |row| (row.writer, row.floor.clock));
        let (actors, reaped_clock) = (&mut self.replica.actors, self.replica.reaped_clock);
        let minter = Minter { actors, partition: self.partition, writer: Some(&mut writer), floor, reaped_clock };
        let (object, minted) = match mint(minter, &self.replica.limits, stored, address, write) {
            MintOutcome::Ended(outcome) => {
                let is_conflict = matches!(outcome, ReplicaReply::Failed(Failure { code: ErrorCode::Conflict, .. }));
                if is_conflict && let Some((stored, fence)) = on_conflict {
                    self.rewrite(stored, |object| object.raise_write_fence(fence))?;
                }
                return Ok(outcome);
            }
            MintOutcome::New { object, minted } => (object, minted),
        };
        // Must come first: if anything fails from here on, this actor must not mint again.
        self.changed.insert(self.partition);
        if let Some(row) = self.replica.partitions.get_mut(&self.partition).filter(|_| !minted.retried) {
            (row.last, row.writer) = (minted.dot, writer);
        }
        self.store(before, &object, minted.record.clone())?;
        Ok(ReplicaReply::Minted(minted))
    }
}

pub(crate) enum MintOutcome {
    /// No version is to be stored: the write was refused, or was a retry that changes nothing.
    Ended(ReplicaReply),
    /// A version was minted or pinned, and its record must be stored. If that fails, its actor must not mint again.
    New {
        /// The object, including the new version.
        object: Object,
        /// The encoded object, and the details that the coordinator needs.
        minted: Minted,
    },
}

/// Mints a version on this node's stored object for a key, under the partition's current actor, unless the write is a
/// retry or is rejected. All dots are minted here, for both owners and fallbacks.
pub(crate) fn mint(
    minter: Minter<'_>,
    limits: &Limits,
    stored: Option<StoredRecord>,
    address: &Address,
    mut write: Write,
) -> MintOutcome {
    let minting = stored.iter().try_for_each(|stored| check_record(stored, address)).and_then(|()| {
        let (bytes, object) = stored.map(|stored| (stored.bytes, stored.record.object)).unwrap_or_default();
        match write.update.take() {
            Some(terms) => update::mint(minter, limits, object, address, (write, *terms)),
            None => mint_plain(minter, limits, (bytes, object), address, write),
        }
    });
    minting.unwrap_or_else(|failure| MintOutcome::Ended(ReplicaReply::Failed(failure)))
}

fn mint_plain(
    mut minter: Minter<'_>,
    limits: &Limits,
    (stored, mut object): (Bytes, Object),
    address: &Address,
    mut write: Write,
) -> Result<MintOutcome, Failure> {
    let Minter { partition, floor, .. } = minter;
    let (now, pinning) = (hlc::clock_of(write.wall_ms), write.fencing.pinning);
    if let Some(read) = write.fencing.read.as_ref().filter(|read| read.register.is_none()) {
        minter.actors.detect_lost_state(partition, &object.context, &read.context);
        object.merge(read);
    }
    if let MintBasis::Context(ReadContext { guard: Some(seen), .. }) = &write.basis {
        if write.fencing.may_catch_up
            && object.guard_summary().is_none_or(|own| (own.fence, own.digest) != (seen.fence, seen.digest))
        {
            return Ok(MintOutcome::Ended(ReplicaReply::NeedsQuorumRead));
        }
        object.raise_write_fence(seen.fence);
    }
    if write.fencing.may_catch_up_later && object.fenced_pins() >= CONTENDED_PINS {
        return Ok(MintOutcome::Ended(ReplicaReply::NeedsQuorumRead));
    }
    let (is_known, mut version) = match object.recognise(&write.op_id, &write.content) {
        DuplicateCheck::New => (write.fencing.minted.is_some_and(|dot| object.context.covers(dot)), None),
        DuplicateCheck::Present(version) if must_mint_again(&object, version, &write) => (false, None),
        DuplicateCheck::Present(version) => (true, Some(version.clone())),
        DuplicateCheck::Overwritten => (true, None),
        DuplicateCheck::IdReused => return Err(id_reused()),
    };
    // Probably nobody waits for it, and its notice could end the watches that are younger than the write.
    if is_known && version.is_none() && write.fencing.tag.is_some() && write.fencing.minted.is_none() {
        check_limit(now.max(object.write_fence().saturating_add(1)), write.fencing.limit, write.wall_ms)?;
    }
    let pin_clock = match pinning {
        _ if is_known && write.fencing.minted.is_some() => None,
        Pinning::Never => None,
        Pinning::Fenced { after } => {
            let clock = apply_write_fence(&mut object, after, &write)?;
            (!is_known || !object.is_pinned_after(&write.op_id, &write.content, after)).then_some(clock)
        }
        Pinning::Unfenced { may_be_retry } => (is_known || may_be_retry).then(|| object.next_pin_clock(now)),
    };
    let mut retried = is_known;
    if let Some((Undelete::Current, written)) = write.fencing.undeletes {
        // Even a recognized retry revises again, so that it outranks the attempts that this replica has missed.
        if !is_known || matches!(pinning, Pinning::Fenced { .. }) {
            version = revise(&mut minter, &mut object, &write, written)?;
            retried = version.is_none();
        }
        if !is_known && version.is_none() {
            return Err(Failure::new(ErrorCode::Conflict, "the key has changed; nothing was written"));
        }
    } else if !is_known {
        let mut clock = clock_within_limit(&object, floor, &write)?;
        if write.may_undo_touch() {
            return needs_majority(write.fencing.may_catch_up, condition::unknown_expiry());
        }
        condition::apply(&object, &mut write, limits.memory, minter.reaped_clock)?;
        let spared = spared_by_delete(&object, &write, now);
        let (mut basis, mut restored) = (write.basis, Vec::<Version>::new());
        if let Some((step, written)) = write.fencing.undeletes {
            // This may be below the write fence, but every duplicate that gave way to the replaced versions gives way
            // to it, too.
            clock =
                clock.min(undelete_clock(&object, &object.siblings(write.rule, now), &write.content, step, written)?);
            let is_plain = |it: &mut Version| it.content.bytes().is_some() && !it.is_state() && !it.is_expired(now);
            match step {
                Undelete::Only | Undelete::Current => {}
                Undelete::Earlier => basis = MintBasis::Beside,
                // No context covers the tombstones but not the earlier siblings, so those are set aside.
                Undelete::Last => restored.extend(object.versions.extract_if(.., is_plain)),
            }
        }
        let seen = match basis {
            MintBasis::Local => {
                object.seen_except(object.versions.iter().filter(|it| it.op_id == write.op_id).chain(&restored))
            }
            MintBasis::Beside => ReadContext::default(),
            MintBasis::Context(seen) => seen,
        };
        minter.actors.detect_lost_state(partition, &object.context, &seen.context);
        let (size, states) = (Size::of(&object), ReplacedStates::take(&mut object, &seen.context, &write.content));
        object.overwrite(&seen, clock, version::fingerprint(&write.op_id, &write.content));
        if let Some(winner) = object.versions.iter().find(|version| Some(version.dot) == spared) {
            // This may be below the write fence, but the winner hides whatever the tombstone would have hidden.
            clock = clock.min(winner.clock.saturating_sub(1));
        }
        if !restored.is_empty() {
            object.versions.append(&mut restored);
            object.versions.sort_by_key(|version| version.dot);
        }
        let new = NewVersion { clock, expires: write.expires, content: &write.content };
        let touchable = count_touchable(&object);
        make_room(&mut object, size, limits, write.rule, now, new)?;
        // Pruning has judged those versions by their expiries here, which may lack a touch.
        if write.rule == ConflictRule::Siblings && !write.fencing.is_caught_up && count_touchable(&object) < touchable {
            return needs_majority(write.fencing.may_catch_up, cannot_prune());
        }
        if let Some(states) = states {
            object.add(states.clear(&mut minter, new)?);
        }
        let (dot, content) = (minter.actors.mint(partition), write.content.clone());
        object.add(version.insert(Version { dot, op_id: write.op_id, clock, expires: write.expires, content }).clone());
    }
    if let Some(clock) = pin_clock {
        object.pin(&write.op_id, &write.content, clock, matches!(pinning, Pinning::Fenced { .. }));
    }
    object.settle();
    object.forget(limits.memory);
    let record = Bytes::from(record::encode(address, &object));
    let minted = Minted { retried, ..Minted::of(&object, version.as_ref(), record, now) };
    Ok(match is_known && minted.record == stored {
        true => MintOutcome::Ended(ReplicaReply::Minted(minted)),
        false => MintOutcome::New { object, minted },
    })
}

/// Has the coordinator catch up, or refuses the write if it has already tried.
fn needs_majority(may_catch_up: bool, refusal: Failure) -> Result<MintOutcome, Failure> {
    if may_catch_up { Ok(MintOutcome::Ended(ReplicaReply::NeedsQuorumRead)) } else { Err(refusal) }
}

/// The value of an `lww` key that stays visible if a delete's context does not cover it. The tombstone must then rank
/// below it. A delete without a context, which has just read the key, spares nothing. Neither does a replica that has
/// missed what was read, because its winner may have lost to that.
fn spared_by_delete(object: &Object, write: &Write, now: u64) -> Option<Dot> {
    let MintBasis::Context(seen) = &write.basis else { return None };
    let is_delete = write.rule == ConflictRule::LastWriterWins && write.content == Content::Tombstone;
    if !is_delete || write.fencing.read.is_some() || !object.context.includes(&seen.context) {
        return None;
    }
    let winner = object.plain_winner().filter(|winner| winner.content.bytes().is_some() && !winner.is_expired(now));
    winner.map(|winner| winner.dot)
}

/// Whether a put replaces its own `version`, together with the writes of other coordinators that it had missed. Only a
/// replica that has caught up knows the write fence that stops a late attempt from doing so.
fn must_mint_again(object: &Object, version: &Version, write: &Write) -> bool {
    let is_missed = |other: &Version| {
        other.dot.actor != version.dot.actor && other.op_id != version.op_id && other.content.bytes().is_some()
    };
    write.fencing.may_mint_again
        && write.fencing.is_caught_up
        && !version.is_state()
        && object.versions.iter().any(is_missed)
}

/// Changes the TTL of the value that was `written` then, and returns its newest version; `None` if the key has changed.
fn revise(
    minter: &mut Minter<'_>,
    object: &mut Object,
    write: &Write,
    written: u64,
) -> Result<Option<Version>, Failure> {
    let values: Vec<Version> = object.present(write.rule, hlc::clock_of(write.wall_ms)).cloned().collect();
    // Clients show equal siblings as one value.
    let plain = write.content.bytes().filter(|bytes| State::decode(bytes).is_none());
    if values.iter().all(|it| it.clock != written) || values.iter().any(|it| it.content.bytes() != plain) {
        return Ok(None);
    }
    let latest = object.revised_at();
    let clock = clock_within_limit(object, minter.floor.max(latest), write)?;
    let revision = Revision { clock: clock.max(latest.saturating_add(1)), dot: minter.actors.mint(minter.partition) };
    object.revise(revision, write.expires, |version| values.iter().any(|it| it.dot == version.dot));
    // A retry that finds a later value must not report a conflict, or the client would change that value's TTL too.
    let own = version::fingerprint(&write.op_id, &write.content);
    object.overwrite(&ReadContext { spent: own.into_iter().collect(), ..ReadContext::default() }, clock, None);
    Ok(values.into_iter().max_by_key(|version| version.clock))
}

/// The clock of a value that was first `written` then, unless it conflicts with one of the key's `values`.
fn undelete_clock(
    object: &Object,
    values: &[Sibling],
    content: &Content,
    step: Undelete,
    written: u64,
) -> Result<u64, Failure> {
    let own = written.saturating_add(1);
    let is_earlier_sibling = |it: &Sibling| {
        let is_repeated = it.clock == own && content.bytes() == Some(&it.value);
        step != Undelete::Only && it.clock <= own && !is_repeated && State::decode(&it.value).is_none()
    };
    if !values.iter().all(is_earlier_sibling) {
        return Err(Failure::new(ErrorCode::Conflict, "the key has a value; nothing was written"));
    }
    let dated = object.versions.iter().filter(|version| !version.is_demoted());
    let next = dated.map(|version| version.clock.saturating_add(1)).max().unwrap_or(own);
    Ok(match step {
        Undelete::Only | Undelete::Current => next,
        Undelete::Earlier => own,
        Undelete::Last => next.max(own),
    })
}

/// Raises the write fence above the earlier attempts of a retry, and returns it. The retry may be late itself: then it
/// must not replace the pin of a later one, even if it is recognized.
pub(super) fn apply_write_fence(object: &mut Object, after: u64, write: &Write) -> Result<u64, Failure> {
    if hlc::wall_ms_of(after) > write.wall_ms.saturating_add(FENCE_AHEAD_MS_MAX) {
        let message = "the limit of an earlier attempt is centuries in the future; nothing was done";
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    let fence = object.next_pin_clock(after);
    check_limit(fence, write.fencing.limit, write.wall_ms)?;
    object.raise_write_fence(fence);
    Ok(fence)
}

/// The clock of a write's version, unless the write is too late.
pub(super) fn clock_within_limit(object: &Object, floor: u64, write: &Write) -> Result<u64, Failure> {
    let clock = object.next_clock(write.wall_ms, write.seen_clock);
    let least = clock.max(floor.max(object.write_fence()).saturating_add(1));
    check_limit(least, write.fencing.limit, write.wall_ms).map(|()| clock)
}

pub(crate) fn check_limit(least: u64, limit: u64, wall_ms: u64) -> Result<(), Failure> {
    if (1..least).contains(&limit) && !bug::is_on(Bug::LateAttemptMinted) {
        let stale_stamp = Some(Box::new(StaleStamp { now: hlc::clock_of(wall_ms), least }));
        let message = "the write was delayed past its time limit; nothing was written. Try again";
        return Err(Failure { stale_stamp, ..Failure::new(ErrorCode::QuorumTimeout, message) });
    }
    Ok(())
}

impl Minted {
    /// Extracts the details that the coordinator needs from an object that has the operation. `version` is the
    /// operation's version, or `None` if it was overwritten.
    fn of(object: &Object, version: Option<&Version>, record: Bytes, now: u64) -> Self {
        let records_removal = |other: &Version| {
            other.is_state()
                && version.is_some_and(|ours| {
                    ours.clock == other.clock && ours.dot == Dot { seq: other.dot.seq + 1, ..other.dot }
                })
        };
        let shown = object.present(ConflictRule::Siblings, now).filter(|other| !records_removal(other));
        let is_ours = |other: &Version| {
            version.is_some_and(|ours| {
                let duplicates = ours.fingerprint().is_some() && ours.fingerprint() == other.fingerprint();
                duplicates || ours.dot == other.dot || records_removal(other)
            })
        };
        // Expired siblings count here, although reads do not return them: this node's clock alone must not decide that
        // the next put under this context overwrites them. Even a stripped one may have been touched elsewhere.
        let mut values = object.versions.iter().filter(|other| other.content.bytes().is_some() || other.is_stripped());
        let is_sole = version.is_some() && (values.all(is_ours) || bug::is_on(Bug::PutReturnsWholeContext));
        let highest = object.versions.iter().map(|version| version.clock).max().unwrap_or(0);
        Self {
            record,
            dot: version.map(|version| object.change_dot(version)),
            retried: false,
            clock: version.map_or(highest, |version| version.clock),
            siblings: u16::try_from(shown.count()).unwrap_or(u16::MAX),
            is_sole,
            is_held: object.has_state(),
            retained: None,
        }
    }
}

fn check_record(stored: &StoredRecord, address: &Address) -> Result<(), Failure> {
    if !stored.record.is_of(address) {
        return Err(RecordError::OtherKey.failure());
    }
    if stored.record.object.register.is_some() {
        let message = "the key's bucket is strong, but the coordinator of this write does not know that yet; nothing was \
             done. Try again";
        return Err(Failure::new(ErrorCode::StaleView, message));
    }
    Ok(())
}

fn count_touchable(object: &Object) -> usize {
    object.versions.iter().filter(|version| version.expires > version::EXPIRES_EMPTIED).count()
}

fn cannot_prune() -> Failure {
    Failure::new(
        ErrorCode::Unavailable,
        "the key is at its sibling or size limit, and dropping values with a TTL needs a majority of its owners; \
         nothing was written. Try again, or put with the context from a get",
    )
}

pub(crate) fn value_too_large() -> Failure {
    let message = "the value exceeds this node's size limit; nothing was done. Store large data elsewhere and put a \
                   reference to it";
    Failure::new(ErrorCode::TooLarge, message)
}

fn id_reused() -> Failure {
    Failure::new(
        ErrorCode::InvalidRequest,
        "this operation id was already used for a different write to this key; nothing was done. Use a new id",
    )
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
        return Err(value_too_large());
    }
    let has_room = |left: &Object| {
        let versions = left.versions.len() + 1;
        let value_bytes = left.value_bytes() + new.content.len();
        // Writes that make an object smaller are always allowed, or a key above a limit could never get below it.
        let too_many = versions > limits.siblings_max && versions > before.versions;
        let too_long = value_bytes > OBJECT_BYTES_MAX.max(limits.value_bytes_max) && value_bytes > before.value_bytes;
        !too_many && !too_long
    };
    if has_room(object) {
        return Ok(());
    }
    object.prune(rule, now, new, has_room);
    // One value may need up to three versions, which can exceed the limit of bytes.
    let is_one_value = rule == ConflictRule::LastWriterWins && !new.content.is_state()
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
