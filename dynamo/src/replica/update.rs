//! Applies an update to a counter, set or map on the coordinator's replica. It merges the CRDT states of all local
//! versions of the key, applies the change, and writes the result as one new version.
//!
//! The entries of a CRDT state are tagged with a *writer* ID. Unlike the *actor* ID that tags versions, it survives
//! restarts, which is safe because an update is sent to peers only after its local commit. An owner keeps its writer in
//! the partition's metadata row, and takes a new one whenever it may have lost a record. A fallback node uses the actor
//! of its hints as its writer.

use alloc::{boxed::Box, format, vec::Vec};

use bytes::Bytes;

use super::{
    Limits, MintOutcome, Minted, OBJECT_BYTES_MAX, PartitionId, Pinning, UpdateTerms, Write,
    actors::Actors,
    mint::{apply_write_fence, clock_within_limit},
};
use crate::{
    bug::{self, Bug},
    crdt::{
        State,
        retention::{Bounds, Retained},
        siblings::{JoinedState, Updated},
        update::{Attempt, Update},
    },
    hlc,
    ident::OpId,
    layout::ConflictRule,
    operation::{Address, ErrorCode, Failure},
    record,
    version::{Actor, CausalContext, Content, Dot, Object, Version, guard::Memory, prune::NewVersion},
};

/// No update grows a state beyond this, since each one rewrites and replicates all of it.
pub const STATE_BYTES_MAX: u64 = 1 << 20;

/// The source of an update's dots.
pub(crate) struct Minter<'m> {
    pub(crate) actors: &'m mut Actors,
    pub(crate) partition: PartitionId,
    /// An owner's writer, with its last counter; `None` for a fallback.
    pub(crate) writer: Option<&'m mut Option<Dot>>,
    /// The highest write fence of the partition's reaped records.
    pub(crate) floor: u64,
    /// See [`super::Replica::reaped_clock`].
    pub(crate) reaped_clock: u64,
}

/// The states that a plain write replaces.
pub(super) struct ReplacedStates {
    joined: State,
    /// Whether the key has no other states at this replica.
    is_complete: bool,
}

impl Minter<'_> {
    /// The dot inside the state of the version `dot`, which continues from `state`.
    fn next_inner(&mut self, dot: Dot, state: &State) -> Dot {
        let salt = self.actors.writer_salt;
        let inner = match self.writer.as_deref() {
            None => dot,
            // A state with a higher counter than the row's shows that the directory is an old copy.
            Some(Some(last)) if state.highest(last.actor.0 ^ salt) <= last.seq => Dot { seq: last.seq + 1, ..*last },
            Some(_) => Dot { actor: self.actors.fresh(self.partition), seq: 1 },
        };
        let Some(writer) = self.writer.as_deref_mut() else { return inner };
        *writer = Some(inner);
        Dot { actor: Actor(inner.actor.0 ^ salt), ..inner }
    }
}

impl ReplacedStates {
    /// Also removes the versions that touches have derived from those states, which `seen` need not cover.
    pub(super) fn take(object: &mut Object, seen: &CausalContext, content: &Content) -> Option<Self> {
        let is_touched = |version: &mut Version| !seen.covers(version.dot) && State::repeats(version, seen);
        let touched: Vec<Version> = object.versions.extract_if(.., is_touched).collect();
        let covered = object.versions.iter().filter(|version| seen.covers(version.dot));
        let joined = State::replaced(covered.chain(&touched), content)?;
        let is_complete = object.versions.iter().all(|version| !version.is_state() || seen.covers(version.dot));
        Some(Self { joined, is_complete })
    }

    /// The version that records the removal of the states. It has the write's clock and an earlier dot, so that watches
    /// report the write.
    pub(super) fn clear(mut self, minter: &mut Minter<'_>, new: NewVersion<'_>) -> Result<Version, Failure> {
        let dot = minter.actors.mint(minter.partition);
        // This replica's writer would also cover its entries in the states that remain.
        let inner = match self.is_complete {
            true => minter.next_inner(dot, &self.joined),
            false => Dot { actor: minter.actors.fresh(minter.partition), seq: 1 },
        };
        self.joined.overwrite(new.content, &Attempt { clock: new.clock, ..Attempt::only(inner) })?;
        let Updated { content, expires, .. } = Updated::new(&self.joined, new.expires);
        Ok(Version { dot, op_id: OpId::NONE, clock: new.clock, expires, content })
    }
}

/// `write` has the encoded update as its value.
pub(super) fn mint(
    mut minter: Minter<'_>,
    limits: &Limits,
    mut object: Object,
    address: &Address,
    (write, terms): (Write, UpdateTerms),
) -> Result<MintOutcome, Failure> {
    let update = decode(write.content.bytes().unwrap_or(&Bytes::new()))?;
    if let Some(read) = &terms.read {
        minter.actors.detect_lost_state(minter.partition, &object.context, &read.context);
        object.merge(read);
    }
    let now = hlc::clock_of(write.wall_ms);
    // The state forgets old operations, and a late removal would then erase later updates. It needs no pins.
    if let Pinning::Fenced { after } = write.fencing.pinning {
        apply_write_fence(&mut object, after, &write)?;
    }
    let clock = clock_within_limit(&object, minter.floor, &write)?;
    let joined = JoinedState::of(&object, now);
    if terms.is_touch && !joined.is_live() {
        // The state has ended since the touch read it. A new version would look like a delete.
        object.touch(now, write.expires);
        let record = Bytes::from(record::encode(address, &object));
        let minted = Minted {
            record,
            dot: None,
            retried: true,
            clock,
            siblings: 0,
            is_sole: false,
            is_held: true,
            retained: None,
        };
        return Ok(MintOutcome::New { object, minted });
    }
    let bytes_max = STATE_BYTES_MAX.min(limits.value_bytes_max);
    let bounds = terms.retention.bounds;
    let dot = minter.actors.mint(minter.partition);
    let Updated { content, expires, kept, retained } = if terms.is_touch {
        let mut touched = joined.touch(now, write.expires);
        object.touch(now, write.expires);
        let is_plain = |version: &mut Version| version.content.bytes().and_then(State::decode).is_none();
        // Values that lost to a loaded state would win over the new version.
        if write.rule != ConflictRule::LastWriterWins || object.plain_winner().is_some() {
            touched.kept.extend(object.versions.extract_if(.., is_plain));
        }
        touched
    } else {
        let inner = minter.next_inner(dot, &joined.state);
        let UpdateTerms { is_retry, retention, .. } = terms;
        let attempt = Attempt {
            dot: inner,
            birth: inner.seq,
            operation: write.op_id,
            is_retry,
            has_notes: true,
            is_by_fallback: minter.writer.is_none(),
            clock,
            now,
            retention,
        };
        let attempt = attempt.with_idempotent_id(&update, &joined.state);
        joined.update(&update, &attempt, now, write.expires)?
    };
    if !update.only_removes() {
        check_size(&update, &content, &object, bytes_max, bounds)?;
    }
    object.overwrite(&object.seen_except(&kept), clock, None);
    object.versions = kept;
    object.versions.sort_by_key(|version| version.dot);
    // The state recognises retries. With the operation's id, a retry on a newer state would look like a reused id.
    let version = Version { dot, op_id: OpId::NONE, clock, expires, content };
    let siblings = u16::from(!version.is_expired(now));
    object.add(version);
    object.settle();
    object.forget(Memory { pins_max: limits.memory.pins_max, ..Memory::DEFAULT });
    let record = Bytes::from(record::encode(address, &object));
    let minted = Minted {
        record,
        dot: Some(dot),
        retried: false,
        clock,
        siblings,
        is_sole: true,
        is_held: !bug::is_on(Bug::UpdateSentBeforeCommit),
        retained: (retained != Retained::default()).then(|| Box::new(retained)),
    };
    Ok(MintOutcome::New { object, minted })
}

/// The limit applies to [`State::limited_bytes`]. What only joins need may take more, so that removals free space.
fn check_size(
    update: &Update,
    content: &Content,
    before: &Object,
    bytes_max: u64,
    bounds: Bounds,
) -> Result<(), Failure> {
    if content.len() <= bytes_max {
        return Ok(());
    }
    let shown =
        |content: &Content| content.bytes().and_then(State::decode).map_or(0, |state| state.limited_bytes(bounds));
    let (kind, bytes) = (update.kind, shown(content));
    let message = if bytes > bytes_max && before.live().all(|version| shown(&version.content) < bytes) {
        format!(
            "the {kind} would grow to {bytes} bytes, but at most {bytes_max} are allowed; nothing was done. Remove \
             entries, or use an ordered group"
        )
    } else if content.len() > OBJECT_BYTES_MAX && before.live().all(|version| version.content.len() < content.len()) {
        format!("the {kind} has to remember too many removed entries; nothing was done. Use another key")
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::TooLarge, message))
}

/// Decodes and checks the update that a put carries as its value.
pub(crate) fn decode(bytes: &Bytes) -> Result<Update, Failure> {
    let malformed =
        || Failure::new(ErrorCode::InvalidRequest, "the update is malformed or has too many changes; nothing was done");
    let update = Update::decode(bytes).ok_or_else(malformed)?;
    update.check().map(|()| update)
}
