//! Mints the version that an update of a counter, set or map makes, over all versions that this node has of the key.
//!
//! The dots inside a state belong to a *writer*. Unlike an actor it outlives the process, which is safe because an update
//! is sent to peers only after its local commit. An owner keeps its writer in the partition's row, and takes a new one
//! whenever it may have lost a record. A fallback writes under the actor of its hints.

use bytes::Bytes;

use super::{Limits, Minted, Minting, PartitionId, UpdateTerms, Write, actors::Actors};
use crate::{
    bug::{self, Bug},
    crdt::{
        siblings::{Joined, Updated},
        update::{Attempt, Update},
    },
    hlc,
    ident::OpId,
    operation::{Address, ErrorCode, Failure},
    record,
    version::{Dot, Object, Version},
};

/// No update grows a state beyond this, since each one rewrites and replicates all of it.
pub const STATE_BYTES_MAX: u64 = 1 << 20;

/// Where the dots of an update come from.
pub(crate) struct Minter<'m> {
    pub(crate) actors: &'m mut Actors,
    pub(crate) partition: PartitionId,
    /// An owner's writer, with its last counter; `None` for a fallback.
    pub(crate) writer: Option<&'m mut Option<Dot>>,
    /// The highest fence of the partition's reaped records.
    pub(crate) floor: u64,
}

/// `write` has the encoded update as its value.
pub(super) fn mint(
    minter: Minter<'_>,
    limits: &Limits,
    mut object: Object,
    address: &Address,
    (write, terms): (Write, UpdateTerms),
) -> Result<Minting, Failure> {
    let Minter { actors, partition, writer, .. } = minter;
    let update = decode(write.content.bytes().unwrap_or(&Bytes::new()))?;
    if let Some(read) = &terms.read {
        actors.detect_lost_state(partition, &object.context, &read.context);
        object.merge(read);
    }
    let now = hlc::clock_of(write.wall_ms);
    let clock = object.next_clock(write.wall_ms, write.seen_clock);
    let joined = Joined::of(&object, now);
    let dot = actors.mint(partition);
    let inner = match writer.as_deref() {
        None if bug::is_on(Bug::FallbackKeepsWriter) => actors.unretired(dot),
        None => dot,
        // A state with a higher counter than the row's shows that the directory is an old copy.
        Some(Some(last)) if joined.state.highest(last.actor.0) <= last.seq => Dot { seq: last.seq + 1, ..*last },
        Some(_) => Dot { actor: actors.fresh(partition), seq: 1 },
    };
    let is_reborn = !bug::is_on(Bug::WriterNotReborn) && (writer.is_some() || !bug::is_on(Bug::FallbackKeepsWriter));
    let birth = if is_reborn { inner.seq } else { 1 };
    let attempt =
        Attempt { dot: inner, birth, operation: write.op_id, is_retry: terms.is_retry, clock, bounds: terms.bounds };
    let Updated { content, expires, kept } = joined.update(&update, &attempt, now, write.expires)?;
    let bytes_max = STATE_BYTES_MAX.min(limits.value_bytes_max);
    let bytes_before = object.live().map(|version| version.content.len()).max().unwrap_or(0);
    if content.len() > bytes_max.max(bytes_before) && !update.only_removes() {
        let (kind, bytes) = (update.kind, content.len());
        let message = alloc::format!(
            "the {kind} would grow to {bytes} bytes, but at most {bytes_max} are allowed; nothing was done. Remove \
             entries, or use an ordered group"
        );
        return Err(Failure::with_message(ErrorCode::TooLarge, message));
    }
    if let Some(writer) = writer {
        *writer = Some(inner);
    }
    object.overwrite(&object.seen(), clock, None);
    object.versions = kept;
    object.versions.sort_by_key(|version| version.dot);
    // The state recognises retries. With the operation's id, a retry on a newer state would look like a reused id.
    let version = Version { dot, op_id: OpId::NONE, clock, expires, content };
    let siblings = u16::from(!version.is_expired(now));
    object.add(version);
    object.settle();
    let (record, seen) = (Bytes::from(record::encode(address, &object)), Some(object.seen()));
    let minted = Minted {
        record,
        dot: Some(dot),
        retried: false,
        clock,
        siblings,
        seen,
        is_held: !bug::is_on(Bug::UpdateSentBeforeCommit),
    };
    Ok(Minting::New { object, minted })
}

/// Decodes and checks the update that a put carries as its value.
pub(crate) fn decode(bytes: &Bytes) -> Result<Update, Failure> {
    let malformed =
        || Failure::new(ErrorCode::InvalidRequest, "the update is malformed or has too many changes; nothing was done");
    let update = Update::decode(bytes).ok_or_else(malformed)?;
    update.check().map(|()| update)
}
