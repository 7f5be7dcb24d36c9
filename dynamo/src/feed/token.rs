//! The resume token of a change feed: the state from which another consumer can continue, and its encoding.
//!
//! Format, integers big-endian: `"F1" | cluster u128 | generation u64 | bucket u64 | segment u32 u32 | epoch u64 |
//! takeovers u64 | waited_ms u64 | rule u8 | is_stable u8 | is_syncing u8 | cursors | xxh3-64 of all before it`. A
//! cursor is `node u128 | gap u64 | shards u16 | (index u64, run u64)… | is_scanning u8 | store key if so`.

use alloc::{collections::BTreeMap, vec::Vec};

use bytes::{Buf, BufMut};
use xxhash_rust::xxh3::xxh3_64;

use super::{Options, log::Position};
use crate::{
    ident::{NodeId, StoreKey},
    layout::Layout,
    segment::Segment,
};

const FORMAT: &[u8] = b"F1";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    cluster: u128,
    generation: u64,
    /// A hash of the name.
    bucket: u64,
    segment: Segment,
    /// The logs of configurations (sets of owners) that were replaced up to this epoch no longer need to be read.
    pub epoch: u64,
    /// See [`Page::takeovers`](super::log::Page::takeovers).
    pub(super) takeovers: u64,
    /// How long the feed has waited for a node that could avert a reset. It accumulates over short sessions, such as
    /// HTTP requests.
    pub waited_ms: u64,
    /// The bucket's conflict rule. Changing it alters read results without any log entry.
    pub(super) rule: u8,
    /// Whether all owners of `epoch` had received their partitions.
    pub(super) is_stable: bool,
    /// Set between a reset and the end of its scan.
    pub is_syncing: bool,
    /// A log without a cursor is read from its start.
    pub cursors: BTreeMap<NodeId, Cursor>,
}

/// The read position in one node's logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// By shard.
    pub positions: Vec<Position>,
    /// The node's records after this key have to be scanned before its log is read.
    pub scan: Option<StoreKey>,
    /// Entries from configurations up to this epoch were skipped, and other logs have yet to supply them; 0 if there is
    /// no gap.
    pub gap: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the token is damaged, or is not from a change feed")]
    Malformed,
    #[error("the token is from another cluster or region")]
    OtherCluster,
    #[error("the token is from the feed of another bucket")]
    OtherBucket,
    #[error("the token is for segment {0}")]
    OtherSegment(Segment),
}

impl Token {
    pub(super) fn new(options: &Options, layout: &Layout, is_syncing: bool) -> Self {
        let Layout { cluster, generation, epoch, .. } = *layout;
        let (bucket, segment) = (xxh3_64(options.bucket.as_bytes()), options.segment);
        let cursors = BTreeMap::new();
        Self {
            cluster,
            generation,
            bucket,
            segment,
            epoch,
            takeovers: 0,
            waited_ms: 0,
            rule: 0,
            is_stable: false,
            is_syncing,
            cursors,
        }
    }

    pub(super) fn check_same_feed(&self, own: &Self) -> Result<(), TokenError> {
        if self.cluster != own.cluster {
            return Err(TokenError::OtherCluster);
        }
        if self.bucket != own.bucket {
            return Err(TokenError::OtherBucket);
        }
        if self.segment == own.segment { Ok(()) } else { Err(TokenError::OtherSegment(self.segment)) }
    }

    /// Where the scan of a node begins, if it needs one.
    pub(super) fn first_scan(&self) -> Option<StoreKey> {
        self.is_syncing.then(|| self.segment.key_before().unwrap_or(StoreKey([0; 32])))
    }

    pub(super) fn is_of(&self, layout: &Layout) -> bool {
        (self.cluster, self.generation) == (layout.cluster, layout.generation)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = FORMAT.to_vec();
        bytes.put_u128(self.cluster);
        bytes.put_u64(self.generation);
        bytes.put_u64(self.bucket);
        bytes.put_u32(self.segment.index());
        bytes.put_u32(self.segment.total());
        bytes.put_u64(self.epoch);
        bytes.put_u64(self.takeovers);
        bytes.put_u64(self.waited_ms);
        bytes.extend([self.rule, u8::from(self.is_stable), u8::from(self.is_syncing)]);
        for (node, cursor) in &self.cursors {
            bytes.put_u128(node.0);
            bytes.put_u64(cursor.gap);
            bytes.put_u16(cursor.positions.len() as u16);
            bytes.extend(cursor.positions.iter().flat_map(|at| [at.index, at.run]).flat_map(u64::to_be_bytes));
            bytes.put_u8(cursor.scan.is_some().into());
            bytes.extend(cursor.scan.iter().flat_map(|key| key.0));
        }
        bytes.put_u64(xxh3_64(&bytes));
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, TokenError> {
        let checked = bytes.split_last_chunk().filter(|(content, sum)| xxh3_64(content).to_be_bytes() == **sum);
        checked.and_then(|(content, _)| Self::read(content.strip_prefix(FORMAT)?)).ok_or(TokenError::Malformed)
    }

    fn read(mut bytes: &[u8]) -> Option<Self> {
        let mut token = Self {
            cluster: bytes.try_get_u128().ok()?,
            generation: bytes.try_get_u64().ok()?,
            bucket: bytes.try_get_u64().ok()?,
            segment: Segment::new(bytes.try_get_u32().ok()?, bytes.try_get_u32().ok()?).ok()?,
            epoch: bytes.try_get_u64().ok()?,
            takeovers: bytes.try_get_u64().ok()?,
            waited_ms: bytes.try_get_u64().ok()?,
            rule: bytes.try_get_u8().ok()?,
            is_stable: bytes.try_get_u8().ok()? != 0,
            is_syncing: bytes.try_get_u8().ok()? != 0,
            cursors: BTreeMap::new(),
        };
        while !bytes.is_empty() {
            let cursor = token.cursors.entry(NodeId(bytes.try_get_u128().ok()?)).or_default();
            cursor.gap = bytes.try_get_u64().ok()?;
            for _ in 0..bytes.try_get_u16().ok()? {
                cursor.positions.push(Position { index: bytes.try_get_u64().ok()?, run: bytes.try_get_u64().ok()? });
            }
            if bytes.try_get_u8().ok()? != 0 {
                bytes.try_copy_to_slice(&mut cursor.scan.insert(StoreKey([0; 32])).0).ok()?;
            }
        }
        Some(token)
    }
}
