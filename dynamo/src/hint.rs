//! Hint storage for hinted handoff (Dynamo paper, section 4.6). A fallback node keeps a hint for an unresponsive owner,
//! the hint's *target*, until that owner has the data on its own disk.
//!
//! A hint is a key's whole object (all of its versions) rather than a single mutation. It is stored under (target,
//! partition, store key) and merged with any earlier hint for the same key. The number of hints is therefore bounded by
//! the number of keys, and a fallback can also serve reads and coordinate writes for the key. Hints never expire,
//! because they may be the only copies of a write.
//!
//! Like the replica, the [`HintTable`] runs in a single writer thread, inside that thread's open transaction
//! ([`HintRows`]). [`crate::handoff`] delivers the hints.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::{
    ident::{NodeId, StoreKey},
    layout::View,
    operation::Address,
    replica::Write,
};

mod key;
mod read;
mod table;
mod usage;

pub use key::{HINT_KEY_BYTES, HintKey};
pub use read::answer_read;
pub use table::{HintBatch, HintTable, StagedHintBatch};
pub use usage::{DISK_PERCENT_MAX, HintBounds, HintUsage, USAGE_ROW_BYTES, UsageError};

/// The open write transaction on the hint store. Reads in the transaction see its earlier writes. After an error, both
/// the transaction and the batch must be aborted.
pub trait HintRows {
    type Error;
    fn hint(&mut self, key: &HintKey) -> Result<Option<Bytes>, Self::Error>;
    fn put_hint(&mut self, key: &HintKey, record: &[u8]) -> Result<(), Self::Error>;
    fn delete_hint(&mut self, key: &HintKey) -> Result<(), Self::Error>;
    /// Quarantines an unreadable hint in a separate table, where it is neither read nor merged. Replaces any earlier
    /// quarantined hint with the same key.
    fn set_aside(&mut self, key: &HintKey) -> Result<(), Self::Error>;
    fn usages(&mut self) -> Result<Vec<(NodeId, HintUsage)>, Self::Error>;
    /// Stores the usage of a target, or deletes its row if the usage is empty.
    fn put_usage(&mut self, target: NodeId, usage: &HintUsage) -> Result<(), Self::Error>;
}

/// A write to a node's hints. The outcomes are the replica's ([`crate::replica::ReplicaReply`]).
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "boxing a mint would cost each put an allocation")]
pub enum HintOperation {
    /// Store a hint for an owner, merged with an earlier one. `Stored` once it is durable, `Refused` when a limit is
    /// reached.
    Keep {
        view: View,
        /// The owner that the hint is for.
        target: NodeId,
        store_key: StoreKey,
        record: Bytes,
    },
    /// Mint a version on the merge of all hints for the key, and store it as a hint for `target`: no owner can be
    /// reached, and this node coordinates as a fallback.
    Mint { view: View, target: NodeId, address: Address, write: Write },
    /// The target has stored this object durably: delete the hint if it is still identical. Replies `Stored` either
    /// way, or `Corrupt` if the hint is unreadable, in which case it is quarantined.
    Drop {
        target: NodeId,
        /// The partition under which the hint is stored.
        view: View,
        store_key: StoreKey,
        digest: u128,
    },
}

impl HintOperation {
    pub fn store_key(&self) -> &StoreKey {
        match self {
            Self::Keep { store_key, .. } | Self::Drop { store_key, .. } => store_key,
            Self::Mint { address, .. } => &address.store_key,
        }
    }
}
