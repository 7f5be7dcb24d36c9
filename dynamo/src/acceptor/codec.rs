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

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::{AcceptedLayout, Acceptor, Ballot};
use crate::codec::{Codec, Malformed, expect_end, read, structure, write_all};

/// The format version, stored as the first byte.
const ACCEPTOR_FORMAT: u8 = 1;

/// An error in decoding an acceptor's state. The acceptor must not vote on the current epoch, but may vote on the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcceptorDecodeError {
    #[error(
        "unknown acceptor state format {0} (this version writes {ACCEPTOR_FORMAT}); the node cannot vote on the next epoch"
    )]
    Format(u8),
    /// The bytes are malformed, or their checksum does not match.
    #[error("the acceptor state is damaged; the node cannot vote on the next epoch")]
    Damaged,
}

structure!(Ballot { round, proposer });

impl Acceptor {
    /// Encodes the state, which must be durable before a reply is sent.
    pub fn encode(&self) -> Vec<u8> {
        let body = &mut Vec::new();
        let ballot = self.accepted.as_ref().map(|accepted| accepted.ballot);
        write_all!(body, self.epoch, self.promised, self.has_lost_promises, ballot);
        body.extend_from_slice(self.accepted.as_ref().map_or(&[][..], |accepted| &accepted.layout[..]));
        let mut bytes = (ACCEPTOR_FORMAT, xxh3_128(body)).encode();
        bytes.append(body);
        bytes
    }

    /// Decodes an acceptor's state. Any input gives a state or an error, never a panic.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, AcceptorDecodeError> {
        let bytes = &mut bytes;
        let format = u8::read(bytes)?;
        if format != ACCEPTOR_FORMAT {
            return Err(AcceptorDecodeError::Format(format));
        }
        let checksum = u128::read(bytes)?;
        if checksum != xxh3_128(bytes) {
            return Err(AcceptorDecodeError::Damaged);
        }
        let mut acceptor =
            Self { epoch: read(bytes)?, promised: read(bytes)?, has_lost_promises: read(bytes)?, accepted: None };
        match read(bytes)? {
            Some(ballot) => acceptor.accepted = Some(AcceptedLayout { ballot, layout: Bytes::copy_from_slice(bytes) }),
            None => expect_end(bytes)?,
        }
        Ok(acceptor)
    }
}

impl From<Malformed> for AcceptorDecodeError {
    fn from(_: Malformed) -> Self {
        Self::Damaged
    }
}
