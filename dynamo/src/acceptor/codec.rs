//! Encodes the durable state of a Paxos acceptor: what it has promised and accepted. The format has a checksum, because
//! a misread promise is worse than a lost one.
//!
//! ```text
//! version u8 = 1, xxh3-128 of what follows
//! epoch u64, promised { round u64, proposer u128 }, forgetful u8, accepted u8
//! if accepted: { round u64, proposer u128 }, the layout's bytes up to the end
//! ```
//! Integers are big-endian.

use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::{AcceptedLayout, Acceptor, Ballot};
use crate::layout::codec::{DecodeError, Reader, Writer};

/// The format version, stored as the first byte.
const ACCEPTOR_FORMAT: u8 = 1;

/// Where the checksummed bytes begin.
const BODY_AT: usize = 1 + 16;

/// An error in decoding an acceptor's state. The acceptor must not vote on the current epoch, but may vote on the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptorDecodeError {
    /// The first byte names a format this program does not know.
    Format(u8),
    /// The bytes are malformed, or their checksum does not match.
    Damaged,
}

impl Acceptor {
    /// Encodes the state, which must be durable before a reply is sent.
    pub fn encode(&self) -> Vec<u8> {
        let accepted_bytes = self.accepted.as_ref().map_or(0, |accepted| accepted.layout.len());
        let mut writer = Writer(Vec::with_capacity(BODY_AT + 64 + accepted_bytes));
        writer.u8(ACCEPTOR_FORMAT);
        writer.bytes(&[0; BODY_AT - 1]);
        writer.bytes(&self.epoch.to_be_bytes());
        write_ballot(&mut writer, self.promised);
        writer.u8(u8::from(self.has_lost_promises));
        writer.u8(u8::from(self.accepted.is_some()));
        if let Some(accepted) = &self.accepted {
            write_ballot(&mut writer, accepted.ballot);
            writer.bytes(&accepted.layout);
        }
        let mut bytes = writer.0;
        let checksum = xxh3_128(&bytes[BODY_AT..]);
        bytes[1..BODY_AT].copy_from_slice(&checksum.to_be_bytes());
        bytes
    }

    /// Decodes an acceptor's state. Any input gives a state or an error, never a panic.
    pub fn decode(bytes: &[u8]) -> Result<Self, AcceptorDecodeError> {
        let mut reader = Reader(bytes);
        let format = reader.u8()?;
        if format != ACCEPTOR_FORMAT {
            return Err(AcceptorDecodeError::Format(format));
        }
        let checksum = u128::from_be_bytes(reader.array()?);
        if checksum != xxh3_128(reader.0) {
            return Err(AcceptorDecodeError::Damaged);
        }
        let epoch = u64::from_be_bytes(reader.array()?);
        let promised = read_ballot(&mut reader)?;
        let has_lost_promises = reader.flag()?;
        let accepted = if reader.flag()? {
            let ballot = read_ballot(&mut reader)?;
            Some(AcceptedLayout { ballot, layout: Bytes::copy_from_slice(core::mem::take(&mut reader.0)) })
        } else {
            None
        };
        if reader.0.is_empty() {
            Ok(Self { epoch, promised, accepted, has_lost_promises })
        } else {
            Err(AcceptorDecodeError::Damaged)
        }
    }
}

fn write_ballot(writer: &mut Writer, ballot: Ballot) {
    writer.bytes(&ballot.round.to_be_bytes());
    writer.node(ballot.proposer);
}

fn read_ballot(reader: &mut Reader<'_>) -> Result<Ballot, AcceptorDecodeError> {
    Ok(Ballot { round: u64::from_be_bytes(reader.array()?), proposer: reader.node()? })
}

impl From<DecodeError> for AcceptorDecodeError {
    fn from(_: DecodeError) -> Self {
        Self::Damaged
    }
}

impl fmt::Display for AcceptorDecodeError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Format(format) => write!(
                formatter,
                "unknown acceptor state format {format} (this version writes {ACCEPTOR_FORMAT}); the node cannot \
                 vote on the next epoch"
            ),
            Self::Damaged => {
                formatter.write_str("the acceptor state is damaged; the node cannot vote on the next epoch")
            }
        }
    }
}

impl core::error::Error for AcceptorDecodeError {}
