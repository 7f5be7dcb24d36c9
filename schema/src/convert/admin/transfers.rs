//! The reply of `Admin.transfers`: a node's rebalancing progress (the partitions moving to or from it).

use serde::Serialize;

use super::THROTTLE;
use crate::convert::mapping::{AtMost, map_fields, null_if_default};

/// Maximum number of transfers per reply.
pub const TRANSFERS_MAX: usize = 256;

/// A node's rebalancing progress.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Transfers {
    /// The epoch (version) of the node's newest ring layout.
    pub epoch: u64,
    /// Number of partitions that the node must still receive or complete.
    pub coming: u32,
    /// Number of partitions that the node must still hand off and delete.
    pub going: u32,
    /// The node's partitions, including moving ones, for which more than one configuration may be active.
    pub unsettled: u32,
    /// Bytes of records that it received for moves since it started.
    pub bytes_in: u64,
    /// The recent rate, in bytes per second.
    pub bytes_per_second: u64,
    /// The moves that are running, at most [`TRANSFERS_MAX`].
    pub transfers: Vec<Transfer>,
    /// The fraction of its full speed at which background work runs, at most 1.
    pub throttle: f32,
    /// The node receives nothing more until its store has space for it.
    #[serde(rename = "waits_for_room")]
    pub waits_for_space: bool,
}

/// The move of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Transfer {
    pub partition: u32,
    /// The number of partitions is 2^`bits`.
    #[serde(rename = "partition_bits")]
    pub bits: u8,
    /// "waiting", "copying", "fencing", "levelling", "full" or "retiring"; "handing over" or "deleting" if the node is
    /// no longer an owner.
    pub state: String,
    /// The name of the other node; empty if there is none.
    #[serde(rename = "with", serialize_with = "null_if_default")]
    pub peer: String,
    /// Records received so far.
    pub records: u64,
    /// The approximate total; 0 while it is unknown.
    #[serde(serialize_with = "null_if_default")]
    pub records_total: u64,
    /// Bytes received so far.
    pub bytes: u64,
    /// The epoch of the oldest configuration that is active, as far as the node knows.
    pub lo: u64,
    /// The epoch of the newest configuration.
    pub hi: u64,
    /// Why the move does not proceed; empty if it does.
    #[serde(serialize_with = "null_if_default")]
    pub trouble: String,
}

map_fields! {
    Transfers: epoch, coming, going, unsettled, bytes_in, bytes_per_second,
    transfers = AtMost("transfers", TRANSFERS_MAX),
    throttle = THROTTLE,
    waits_for_space = "waitsForRoom",
}
map_fields! { Transfer: partition, bits, state, peer, records, records_total, bytes, lo, hi, trouble }
