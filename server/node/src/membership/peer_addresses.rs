//! An in-memory cache of the addresses at which peers were actually reached. The ring lists each member's addresses,
//! but a node that has moved is elsewhere until the change is committed, and a host name may resolve to several
//! addresses of which only one works. After a restart, the addresses are discovered again.

use std::{collections::BTreeMap, net::SocketAddr};

use dynamo::{ident::NodeId, layout::Member};
use parking_lot::Mutex;

use super::Membership;

/// Maximum number of discovered addresses per node, in addition to those in the ring. One is current, and the others
/// predate its last move.
const FOUND_MAX: usize = 4;

#[derive(Debug, Default)]
pub struct PeerAddresses(Mutex<BTreeMap<NodeId, KnownAddresses>>);

#[derive(Debug, Default)]
struct KnownAddresses {
    /// Addresses at which the node completed a handshake, oldest first.
    found: Vec<String>,
    /// The remote address of the last connection to it.
    reached: Option<SocketAddr>,
}

impl PeerAddresses {
    /// Records that a node answered at an address.
    pub fn found(&self, node: NodeId, address: &str) {
        let mut by_node = self.0.lock();
        let found = &mut by_node.entry(node).or_default().found;
        found.retain(|known| known != address);
        found.push(address.to_owned());
        if found.len() > FOUND_MAX {
            found.remove(0);
        }
    }

    /// Records the remote address of an open connection to a node.
    pub(crate) fn reached(&self, node: NodeId, at: SocketAddr) {
        self.0.lock().entry(node).or_default().reached = Some(at);
    }

    /// The addresses at which a node was found, the latest first.
    pub fn of(&self, node: NodeId) -> Vec<String> {
        self.0.lock().get(&node).map(|known| known.found.iter().rev().cloned().collect()).unwrap_or_default()
    }

    /// The remote address of the last connection to a node.
    pub(crate) fn last_reached(&self, node: NodeId) -> Option<SocketAddr> {
        self.0.lock().get(&node).and_then(|known| known.reached)
    }
}

impl Membership {
    /// Returns a peer's candidate addresses: those in the ring, those in staged ring changes, and discovered ones.
    /// Excludes this node's own address, which the ring may still list for its previous identity after a data loss.
    pub fn addresses_of(&self, member: &Member) -> Vec<String> {
        let mut addresses = member.addresses.clone();
        // If the staged changes can't be read, the callers that depend on them report it.
        let staged =
            self.state.staged.as_ref().ok().and_then(|staged| Some(staged.get().addresses(member.id)?.to_vec()));
        for address in staged.unwrap_or_default().into_iter().chain(self.peer_addresses.of(member.id)) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        let own = [self.config.own_address(), self.config.listen.to_string()];
        addresses.retain(|address| !own.contains(address));
        addresses
    }
}
