//! The identity of a node in gossip: the node, its address, and an incarnation.

use std::net::SocketAddr;

use dynamo::ident::NodeId;

/// One incarnation of a node. Being declared down is final for an incarnation (SWIM paper, section 4.2), so a live node
/// that learns of this switches to a higher one. Every process also starts with a new one. (The `foca` SWIM library has
/// a separate incarnation number, with which a member refutes a suspicion.)
#[derive(Clone, Copy, Debug)]
pub struct Identity {
    /// The node's identity in the ring.
    pub node: NodeId,
    /// The address that the node reports. An address from the layout takes precedence.
    pub address: SocketAddr,
    /// The incarnation: the higher one wins. It starts as the milliseconds since 1970, so that it usually grows from process to process.
    pub incarnation: u64,
    /// Number of times the incarnation was raised. The increment doubles each time, so that a node whose clock was set
    /// back by years can rejoin after a few dozen messages. Ignored in comparisons.
    renewals: u32,
}

/// Maximum number of times the increment doubles. By then, the incarnation has reached its maximum anyway.
const RENEWALS_MAX: u32 = 62;

impl Identity {
    /// An incarnation of a node.
    pub fn new(node: NodeId, address: SocketAddr, bump: u64) -> Self {
        Self { node, address, incarnation: bump, renewals: 0 }
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        (self.node, self.incarnation) == (other.node, other.incarnation)
    }
}

impl Eq for Identity {}

impl foca::Identity for Identity {
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        let renewals = (self.renewals + 1).min(RENEWALS_MAX);
        Some(Self { incarnation: self.incarnation.saturating_add(1 << self.renewals), renewals, ..*self })
    }

    fn addr(&self) -> NodeId {
        self.node
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.incarnation > adversary.incarnation
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use dynamo::ident::NodeId;
    use foca::Identity as _;

    use super::Identity;

    #[test]
    fn a_renewed_life_wins_and_overtakes_a_clock_that_was_set_back() {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 7601));
        let year_ms = 365 * 86_400_000;
        let (before, mut now) = (Identity::new(NodeId(1), address, 50 * year_ms), Identity::new(NodeId(1), address, 1));
        let mut renewals = 0;
        while !now.win_addr_conflict(&before) {
            let next = now.renew().unwrap();
            assert!(next.win_addr_conflict(&now) && next != now && next.addr() == now.addr());
            (now, renewals) = (next, renewals + 1);
        }
        assert!(renewals < 48, "{renewals}");
    }
}
