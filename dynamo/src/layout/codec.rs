//! The canonical encoding of a layout. Each layout has exactly one, so its hash identifies the layout. It is stored on
//! disk and hashed by [`Layout::hash`]; clients receive the schema's `Ring` instead.
//!
//! ```text
//! version u8 = 2
//! cluster u128, generation u64, epoch u64, parent_hash [16], partition_bits u8, replicas u8
//! acceptors count u32, { index u16 }
//! members   count u32, { id u128, state u8, weight u32, name, zone, addresses: count u32, { text } }
//! buckets   count u32, { name, level u8, r u8, w u8, conflict_rule u8 }, ascending by name
//! spans     count u32, { first u32, since u64, oldest u64 }, ascending by first
//! slots     2^partition_bits × replicas × u16
//! text = length u32, UTF-8;  integers are big-endian
//! ```
//!
//! [`Layout::decode`] is safe for untrusted input: it allocates at most a small multiple of the input's size. Whatever
//! it accepts has passed [`Layout::check`] and, in the current version, encodes to the same bytes again. Version 1 has
//! no spans, which record since which epoch each partition has had its owners. It is read as if every partition had got
//! its owners in the layout's own epoch.

use alloc::vec::Vec;

use super::{
    BucketProperties, ConflictRule, Layout, Level, Member, MemberState, NodeIndex, View,
    check::LayoutError,
    spans::{Span, SpanRun, Spans},
};
use crate::{
    codec::{Codec, Malformed, expect_end, read, structure, take, variants, write_all, write_count},
    ident::{NodeId, StoreKey},
};

/// The format that [`Layout::encode`] writes, as the first byte.
pub const LAYOUT_FORMAT: u8 = 2;

/// Version 1, which has no spans. Read, never written.
const LAYOUT_FORMAT_1: u8 = 1;

pub(super) const SLOT_BYTES: usize = 2;

/// An error in decoding a layout. Nothing was changed. If the bytes came from disk, restore the layout from another
/// node. If they came from the network, ask another node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("unknown layout format {0} (this version writes {LAYOUT_FORMAT}); a newer version may be able to read it")]
    Format(u8),
    #[error("the layout can't be read: {0}; fetch it again")]
    Malformed(#[from] Malformed),
    /// The run-length encoding of the spans is not minimal.
    #[error("the layout's spans are not in order: fetch it again")]
    SpanOrder,
    /// The layout was decoded, but failed validation.
    #[error(transparent)]
    Layout(LayoutError),
}

structure!(NodeId { 0 });
structure!(NodeIndex { 0 });
structure!(StoreKey { 0 });
structure!(Member { id, state, weight, name, zone, addresses });
structure!(BucketProperties { level, r, w, conflict_rule });
structure!(SpanRun { first, span });
structure!(Span { since, oldest });
structure!(View { prefix, bits, lo, hi });
variants!(MemberState { 0 Active, 1 Leaving, 2 Lost, 3 Gone });
variants!(Level { 0 One, 1 Available, 2 Quorum, 3 All });
variants!(ConflictRule { 0 Siblings, 1 LastWriterWins, 2 Strong });

impl Layout {
    /// The canonical bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::with_capacity(self.slots.len() * SLOT_BYTES + self.members.len() * 64 + 256);
        let bytes = &mut encoded;
        write_all!(bytes, LAYOUT_FORMAT, self.cluster, self.generation, self.epoch, self.parent_hash);
        write_all!(bytes, self.partition_bits, self.replicas, self.electors, self.members, self.buckets);
        write_count(self.spans.runs().len(), bytes);
        self.spans.runs().iter().for_each(|run| run.write(bytes));
        bytes.extend(self.slots.iter().flat_map(|slot| slot.to_be_bytes()));
        encoded
    }

    /// Decodes and validates a layout. Any input gives a layout or an error, never a panic.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, DecodeError> {
        let bytes = &mut bytes;
        let format = u8::read(bytes)?;
        if format != LAYOUT_FORMAT && format != LAYOUT_FORMAT_1 {
            return Err(DecodeError::Format(format));
        }
        let mut layout = Self {
            cluster: read(bytes)?,
            generation: read(bytes)?,
            epoch: read(bytes)?,
            parent_hash: read(bytes)?,
            partition_bits: read(bytes)?,
            replicas: read(bytes)?,
            electors: read(bytes)?,
            members: read(bytes)?,
            buckets: read(bytes)?,
            spans: Spans::from_runs([]),
            slots: Vec::new(),
        };
        layout.spans =
            if format == LAYOUT_FORMAT { read_spans(bytes)? } else { Spans::uniform(Span::stable(layout.epoch)) };
        // The number of slots is computed from the frame.
        layout.check_frame().map_err(DecodeError::Layout)?;
        let slots = take(bytes, (usize::from(layout.replicas) << layout.partition_bits) * SLOT_BYTES)?;
        layout.slots = slots.as_chunks().0.iter().map(|slot| u16::from_be_bytes(*slot)).collect();
        expect_end(bytes)?;
        layout.check().map_err(DecodeError::Layout)?;
        Ok(layout)
    }
}

fn read_spans(bytes: &mut &[u8]) -> Result<Spans, DecodeError> {
    let runs = Vec::<SpanRun>::read(bytes)?;
    let count = runs.len();
    let spans = Spans::from_runs(runs);
    if spans.runs().len() == count { Ok(spans) } else { Err(DecodeError::SpanOrder) }
}
