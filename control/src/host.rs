//! The requests about the ring that this node sends to other nodes. This module decides what is asked; [`crate::peer`] has the connections
//! and sends it.

use dynamo::{acceptor::AcceptorReply, layout::Member, operation::Failure};
use reports::autopilot::NodeReport;
use schema::convert::{BallotRequest, LayoutPiece, LayoutRequest, SettingsReply, SettingsRequest, StageReply};

use super::{Membership, fetching::Source};

pub(crate) trait RingCalls {
    /// Requests a piece of a decided layout.
    async fn layout(&self, to: &Member, question: LayoutRequest) -> Result<LayoutPiece, Failure>;

    /// Exchanges staged changes and departures with another node; the reply has the merged ones, or no changes if it adds none.
    async fn stage(&self, to: &Member, changes: &[u8], departures: &[u8]) -> Result<StageReply, Failure>;

    /// Exchanges cluster settings with another node; the reply has the merged ones.
    async fn settings(&self, to: &Member, request: &SettingsRequest) -> Result<SettingsReply, Failure>;

    /// Asks a node for what the autopilot needs beyond [`Self::stage`].
    async fn autopilot(&self, to: &Member) -> Result<NodeReport, Failure>;

    /// Asks an acceptor for a promise, or to accept a layout.
    async fn vote(&self, to: &Member, question: &BallotRequest) -> Result<AcceptorReply, Failure>;

    /// Whether a node accepts connections at one of its addresses.
    async fn accepts_connections(&self, member: &Member) -> bool;

    /// Closes the connections that the requests have left open.
    fn disconnect(&self);
}

/// Another node as a source of layouts.
pub(super) fn source<'a>(
    node: &'a Membership,
    peers: &'a impl RingCalls,
    member: &'a Member,
) -> Source<'a, impl AsyncFn(LayoutRequest) -> Result<LayoutPiece, Failure>> {
    let ask = async move |question| peers.layout(member, question).await;
    Source { name: &member.name, ask, fetches: &node.fetches }
}
