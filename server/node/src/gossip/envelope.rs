//! The envelope that precedes every gossip message: the sender, a sequence number, and the sender's status report. The
//! report has the version (epoch) of the sender's ring layout, and its *positions*, the number of durable changes in
//! each shard of its store. It is piggybacked on the packets that SWIM sends anyway.

use bytes::{Buf, BufMut};

use super::{
    codec::{IDENTITY_BYTES_MAX, Malformed, put_identity, read, read_identity},
    identity::Identity,
};

/// Maximum number of positions in a report: one per shard, and the configuration allows no more shards.
const POSITIONS_MAX: usize = 16;

/// Maximum encoded size of an envelope.
pub(super) const ENVELOPE_BYTES_MAX: usize = IDENTITY_BYTES_MAX + 8 + 16 + 8 + 16 + 1 + 8 * POSITIONS_MAX;

/// The status that a node reports in every packet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    pub process: u128,
    /// The epoch of its newest layout.
    pub epoch: u64,
    /// The hash of that layout.
    pub layout_hash: [u8; 16],
    /// How many changes each shard of its store has made durable in total.
    pub positions: Vec<u64>,
}

/// The envelope of a decrypted packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) sender: Identity,
    /// The sequence number: grows with every packet of one identity.
    pub(super) number: u64,
    pub(super) report: NodeReport,
}

impl Envelope {
    /// Encodes the envelope; the message follows it.
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        put_identity(&self.sender, buffer);
        buffer.put_u64(self.number);
        buffer.put_u128(self.report.process);
        buffer.put_u64(self.report.epoch);
        buffer.put_slice(&self.report.layout_hash);
        let positions = &self.report.positions[..self.report.positions.len().min(POSITIONS_MAX)];
        buffer.put_u8(positions.len() as u8);
        positions.iter().for_each(|&position| buffer.put_u64(position));
    }

    /// Decodes the envelope; the rest of `buffer` is the message.
    pub(super) fn read(buffer: &mut &[u8]) -> Result<Self, Malformed> {
        let sender = read_identity(buffer)?;
        let (number, process) = (read(buffer, Buf::try_get_u64)?, read(buffer, Buf::try_get_u128)?);
        let epoch = read(buffer, Buf::try_get_u64)?;
        let (layout_hash, rest) = buffer.split_first_chunk().ok_or(Malformed)?;
        *buffer = rest;
        let count = usize::from(read(buffer, Buf::try_get_u8)?);
        if count > POSITIONS_MAX {
            return Err(Malformed);
        }
        let positions = (0..count).map(|_| read(buffer, Buf::try_get_u64)).collect::<Result<_, _>>()?;
        let report = NodeReport { process, epoch, layout_hash: *layout_hash, positions };
        Ok(Self { sender, number, report })
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use dynamo::ident::NodeId;
    use proptest::prelude::{any, prop::collection::vec, prop_assert_eq, proptest};

    use super::{ENVELOPE_BYTES_MAX, Envelope, Identity, NodeReport, POSITIONS_MAX};

    proptest! {
        #[test]
        fn what_is_written_is_read_back_and_the_message_is_left(
            node: u128, bump: u64, ip: [u8; 16], port: u16, number: u64, process: u128, epoch: u64,
            layout_hash: [u8; 16], positions in vec(any::<u64>(), 0..=POSITIONS_MAX), message: Vec<u8>,
        ) {
            let sender = Identity::new(NodeId(node), SocketAddr::from((ip, port)), bump);
            let envelope = Envelope { sender, number, report: NodeReport { process, epoch, layout_hash, positions } };
            let mut bytes = Vec::new();
            envelope.put(&mut bytes);
            assert!(bytes.len() <= ENVELOPE_BYTES_MAX);
            bytes.extend_from_slice(&message);
            let mut rest = bytes.as_slice();
            prop_assert_eq!(Envelope::read(&mut rest).unwrap(), envelope);
            prop_assert_eq!(rest, message);
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes: Vec<u8>) {
            let _ = Envelope::read(&mut bytes.as_slice());
        }
    }
}
