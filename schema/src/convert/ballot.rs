//! Encodes and decodes the Paxos messages by which nodes agree on the next ring layout: proposers' requests and
//! acceptors' replies.

use bytes::Bytes;
use dynamo::{
    acceptor::{AcceptedLayout, AcceptorReply, Ballot},
    ident::NodeId,
    operation::{ErrorCode, Failure},
};

use super::{
    ReplyHeader, RequestHeader, bounded_data, decode_failure, decode_u128, encode_failure, invalid, malformed,
};
use crate::peer_capnp as wire;

/// The largest layout that can be proposed, so that it fits into one frame between nodes. The layout of a ring with ten
/// thousand nodes and a quarter of a million partitions is a tenth of this.
pub const BALLOT_LAYOUT_BYTES_MAX: usize = dynamo::planner::limits::LAYOUT_BYTES_MAX;

/// A proposer's request to an acceptor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BallotRequest {
    /// The epoch of the layout to be decided.
    pub epoch: u64,
    pub ballot: Ballot,
    /// The layout to accept, in its canonical bytes; `None` in a prepare request.
    pub layout: Option<Bytes>,
}

impl BallotRequest {
    pub fn encode_prepare(&self, header: &RequestHeader, mut wire: wire::prepare_request::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        wire.set_epoch(self.epoch);
        encode_ballot(self.ballot, wire.init_ballot());
    }

    pub fn decode_prepare(wire: wire::prepare_request::Reader<'_>) -> Result<(RequestHeader, Self), Failure> {
        let header = RequestHeader::decode(wire.get_header())?;
        Ok((header, Self { epoch: wire.get_epoch(), ballot: decode_ballot(wire.get_ballot())?, layout: None }))
    }

    pub fn encode_accept(&self, header: &RequestHeader, mut wire: wire::accept_request::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        wire.set_epoch(self.epoch);
        wire.set_layout(self.layout.as_deref().unwrap_or_default());
        encode_ballot(self.ballot, wire.init_ballot());
    }

    pub fn decode_accept(wire: wire::accept_request::Reader<'_>) -> Result<(RequestHeader, Self), Failure> {
        let header = RequestHeader::decode(wire.get_header())?;
        let layout = bounded_data("layout", wire.get_layout(), BALLOT_LAYOUT_BYTES_MAX)?;
        let ballot = decode_ballot(wire.get_ballot())?;
        Ok((header, Self { epoch: wire.get_epoch(), ballot, layout: Some(layout) }))
    }
}

/// Writes an acceptor's reply, or the error if there is none. An acceptor that does not vote replies with an error.
pub fn encode_ballot_answer(
    answer: &Result<AcceptorReply, Failure>,
    header: &ReplyHeader,
    mut wire: wire::ballot_reply::Builder<'_>,
) {
    header.encode(wire.reborrow().init_header());
    match answer {
        Ok(AcceptorReply::Promised(accepted)) => {
            let mut promised = wire.init_promised();
            if let Some(accepted) = accepted {
                promised.set_layout(&accepted.layout);
            }
            encode_ballot(accepted.as_ref().map_or(Ballot::NONE, |accepted| accepted.ballot), promised.init_ballot());
        }
        Ok(AcceptorReply::Accepted) => wire.set_accepted(()),
        Ok(AcceptorReply::Refused(higher)) => encode_ballot(*higher, wire.init_refused()),
        Ok(AcceptorReply::Decided(newest)) => wire.set_decided(*newest),
        Ok(AcceptorReply::Behind(newest)) => wire.set_behind(*newest),
        Ok(AcceptorReply::Failed(error)) => {
            let failure = Failure::new(ErrorCode::InvalidRequest, error.to_string());
            encode_failure(wire.init_error(), &failure);
        }
        Err(failure) => encode_failure(wire.init_error(), failure),
    }
}

pub fn decode_ballot_answer(wire: wire::ballot_reply::Reader<'_>) -> Result<AcceptorReply, Failure> {
    use wire::ballot_reply::Which;
    let unknown = |number: u16| invalid("ballot", format_args!("answer {number} is unknown to this node"));
    Ok(match wire.which().map_err(|error| unknown(error.0))? {
        Which::Error(error) => return Err(decode_failure(error.map_err(|error| malformed("error", error))?)),
        Which::Promised(promised) => {
            let promised = promised.map_err(|error| malformed("promised", error))?;
            let ballot = decode_ballot(promised.get_ballot())?;
            let layout = bounded_data("promised.layout", promised.get_layout(), BALLOT_LAYOUT_BYTES_MAX)?;
            AcceptorReply::Promised((ballot.round > 0).then_some(AcceptedLayout { ballot, layout }))
        }
        Which::Accepted(()) => AcceptorReply::Accepted,
        Which::Refused(higher) => AcceptorReply::Refused(decode_ballot(higher)?),
        Which::Decided(newest) => AcceptorReply::Decided(newest),
        Which::Behind(newest) => AcceptorReply::Behind(newest),
    })
}

fn encode_ballot(ballot: Ballot, mut wire: wire::ballot::Builder<'_>) {
    wire.set_round(ballot.round);
    wire.set_proposer(&ballot.proposer.0.to_be_bytes());
}

fn decode_ballot(wire: capnp::Result<wire::ballot::Reader<'_>>) -> Result<Ballot, Failure> {
    let wire = wire.map_err(|error| malformed("ballot", error))?;
    Ok(Ballot { round: wire.get_round(), proposer: NodeId(decode_u128("ballot.proposer", wire.get_proposer())?) })
}
