//! Detects a split brain: a peer with the same cluster name and secret belongs to another ring. Neither ring applies
//! the other's layouts. Usually this node lost its data directory and bootstrapped a new ring. If the caller expects
//! this node's name at this address, this node stops before it accepts more writes that no other node has. Otherwise
//! the address was reassigned to another cluster, which keeps running.

use dynamo::operation::{ErrorCode, Failure};
use schema::convert::PeerIntroduction;
use server::{membership::RingSnapshot, worker::NodeParts};

use crate::identity::naming::{import_instructions, is_called};

/// Rejects a node of another ring, and stops this node if it belongs to that ring.
pub(super) fn check(node: &NodeParts, known: &RingSnapshot, peer: &PeerIntroduction) -> Result<(), Failure> {
    // A node without a data directory only asks for the layout.
    if peer.directory == 0 || !is_other_ring(known, peer) {
        return Ok(());
    }
    if !belongs_to_peer_ring(node, known, peer) {
        return Err(refused(
            "this node is in another ring with the same name. If the two nodes were meant to found a ring together, \
             compare [cluster] and [buckets] in both files. If they are different clusters, give them different \
             names. If nodes from the caller's ring founded this one after losing their data, the caller's data is \
             intact. To import it into this ring, stop the caller, then run: quorate kv dump --data DIRECTORY --to \
             apart.jsonl, quorate kv load apart.jsonl --as-sibling"
                .to_owned(),
        ));
    }
    let failure = refused(format!(
        "the ring at {} has {} at this address, but this node is in a separate ring: it was started without its \
         data and founded a new one. It is shutting down to prevent further writes outside the original ring. {}",
        peer.address,
        node.config.name,
        import_instructions(&node.config.data, &peer.address)
    ));
    node.lifecycle.stop_as_rejected(&failure);
    Err(failure)
}

fn is_other_ring(known: &RingSnapshot, peer: &PeerIntroduction) -> bool {
    // Different layouts for the same epoch mean that the histories have diverged.
    let is_other_history = || {
        known.ring.layout(peer.epoch).is_some_and(|layout| match layout.epoch == known.ring.epoch() {
            true => peer.layout_hash != known.layout_hash,
            false => peer.layout_hash != layout.hash(),
        })
    };
    // The only member of a ring knows all of its layouts, so a later epoch must belong to another ring.
    let is_later = || is_alone(known) && peer.epoch > known.ring.epoch();
    peer.cluster != known.layout().cluster || is_other_history() || is_later()
}

/// Whether this node belongs in the peer's ring: it has always been alone, and the peer expects it at this address.
fn belongs_to_peer_ring(node: &NodeParts, known: &RingSnapshot, peer: &PeerIntroduction) -> bool {
    let is_later = peer.epoch > known.ring.epoch();
    let is_alone = is_alone(known) || (is_later && node.membership.known_peers.is_empty());
    is_alone && is_called(&node.config, &peer.expected)
}

fn is_alone(known: &RingSnapshot) -> bool {
    known.me.is_some() && known.others().next().is_none()
}

fn refused(message: String) -> Failure {
    Failure::new(ErrorCode::WrongCluster, message)
}
