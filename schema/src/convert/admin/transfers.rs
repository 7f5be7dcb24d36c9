//! Encodes and decodes the `Admin` messages that report a node's rebalancing progress (the partitions moving to or from
//! it), and that drain a node.

use dynamo::operation::Failure;

use super::super::{ReplyHeader, decode_optional_failure, encode_failure, lenient_text, list_length, malformed};
use crate::admin_capnp as wire;

/// Maximum number of transfers per reply.
pub const TRANSFERS_MAX: usize = 256;

/// A node's rebalancing progress. As in the schema, the fields keep their released names, because Rust has no field
/// aliases.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Transfers {
    /// The epoch (version) of the node's newest ring layout.
    pub epoch: u64,
    /// Number of partitions that the node must still receive or complete.
    pub coming: u32,
    /// Number of partitions that the node must still hand off and delete.
    pub going: u32,
    /// The node's partitions, including moving ones, for which more than one configuration (set of owners) may be
    /// active.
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
    pub waits_for_space: bool,
}

/// The move of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transfer {
    pub partition: u32,
    /// The number of partitions is 2^`bits`.
    pub bits: u8,
    /// "waiting", "copying", "fencing", "levelling", "full" or "retiring"; "handing over" or "deleting" if the node is
    /// no longer an owner.
    pub state: String,
    /// The name of the other node; empty if there is none.
    pub peer: String,
    /// Records received so far.
    pub records: u64,
    /// The approximate total; 0 while it is unknown.
    pub records_total: u64,
    /// Bytes received so far.
    pub bytes: u64,
    /// The epoch of the oldest configuration that is active, as far as the node knows.
    pub lo: u64,
    /// The epoch of the newest configuration.
    pub hi: u64,
    /// Why the move does not proceed; empty if it does.
    pub trouble: String,
}

impl Transfers {
    pub fn encode(&self, header: &ReplyHeader, mut wire: wire::transfers_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        wire.set_epoch(self.epoch);
        wire.set_coming(self.coming);
        wire.set_going(self.going);
        wire.set_unsettled(self.unsettled);
        wire.set_bytes_in(self.bytes_in);
        wire.set_bytes_per_second(self.bytes_per_second);
        wire.set_throttle(self.throttle);
        wire.set_waits_for_room(self.waits_for_space);
        let shown = &self.transfers[..self.transfers.len().min(TRANSFERS_MAX)];
        let mut list = wire.init_transfers(list_length(shown.len()));
        for (at, transfer) in (0..).zip(shown) {
            let mut entry = list.reborrow().get(at);
            entry.set_partition(transfer.partition);
            entry.set_bits(transfer.bits);
            entry.set_state(&transfer.state);
            entry.set_peer(&transfer.peer);
            entry.set_records(transfer.records);
            entry.set_records_total(transfer.records_total);
            entry.set_bytes(transfer.bytes);
            entry.set_lo(transfer.lo);
            entry.set_hi(transfer.hi);
            entry.set_trouble(&transfer.trouble);
        }
    }

    pub fn encode_failure(header: &ReplyHeader, failure: &Failure, mut wire: wire::transfers_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        encode_failure(wire.init_error(), failure);
    }

    pub fn decode(wire: wire::transfers_reply::Reader<'_>) -> Result<Self, Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
        let list = wire.get_transfers().map_err(|error| malformed("transfers", error))?;
        let transfer = |entry: wire::transfer::Reader<'_>| Transfer {
            partition: entry.get_partition(),
            bits: entry.get_bits(),
            state: lenient_text(entry.get_state()),
            peer: lenient_text(entry.get_peer()),
            records: entry.get_records(),
            records_total: entry.get_records_total(),
            bytes: entry.get_bytes(),
            lo: entry.get_lo(),
            hi: entry.get_hi(),
            trouble: lenient_text(entry.get_trouble()),
        };
        let throttle = wire.get_throttle();
        Ok(Self {
            epoch: wire.get_epoch(),
            coming: wire.get_coming(),
            going: wire.get_going(),
            unsettled: wire.get_unsettled(),
            bytes_in: wire.get_bytes_in(),
            bytes_per_second: wire.get_bytes_per_second(),
            transfers: list.iter().take(TRANSFERS_MAX).map(transfer).collect(),
            throttle: if throttle.is_finite() { throttle.clamp(0.0, 1.0) } else { 0.0 },
            waits_for_space: wire.get_waits_for_room(),
        })
    }
}

/// Writes how many operations are still in flight on a draining node, or the error if there is none, with the header.
pub fn encode_drained(
    in_flight: &Result<u64, Failure>,
    header: &ReplyHeader,
    mut wire: wire::drain_reply::Builder<'_>,
) {
    header.encode(wire.reborrow().init_header());
    match in_flight {
        Ok(in_flight) => wire.set_in_flight(*in_flight),
        Err(failure) => encode_failure(wire.init_error(), failure),
    }
}

/// Reads how many operations are still in flight.
pub fn decode_drained(wire: wire::drain_reply::Reader<'_>) -> Result<u64, Failure> {
    decode_optional_failure(wire.has_error(), wire.get_error())?;
    Ok(wire.get_in_flight())
}
