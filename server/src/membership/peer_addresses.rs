//! An in-memory cache of the addresses at which peers were actually reached. The ring lists each member's addresses,
//! but a node that has moved is elsewhere until the change is committed, and a host name may resolve to several
//! addresses of which only one works. After a restart, the addresses are discovered again.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Mutex, MutexGuard, PoisonError},
};

use dynamo::{ident::NodeId, layout::Member};

use super::Membership;

/// Most addresses that are kept for a node beside those in the ring: it is at one of them, and the others are from before it moved.
const FOUND_MAX: usize = 4;

#[derive(Debug, Default)]
pub struct PeerAddresses(Mutex<BTreeMap<NodeId, KnownAddresses>>);

#[derive(Debug, Default)]
struct KnownAddresses {
    /// Addresses at which the node identified itself, the latest last.
    found: Vec<String>,
    /// The remote address of the last connection to it.
    reached: Option<SocketAddr>,
}

impl PeerAddresses {
    /// Records that a node answered at an address.
    pub fn found(&self, node: NodeId, address: &str) {
        let mut by_node = self.by_node();
        let found = &mut by_node.entry(node).or_default().found;
        found.retain(|known| known != address);
        found.push(address.to_owned());
        if found.len() > FOUND_MAX {
            found.remove(0);
        }
    }

    /// Records the remote address of an open connection to a node.
    pub(crate) fn reached(&self, node: NodeId, at: SocketAddr) {
        self.by_node().entry(node).or_default().reached = Some(at);
    }

    /// The addresses at which a node was found, the latest first.
    pub fn of(&self, node: NodeId) -> Vec<String> {
        self.by_node().get(&node).map(|known| known.found.iter().rev().cloned().collect()).unwrap_or_default()
    }

    /// The remote address of the last connection to a node.
    pub(crate) fn last_reached(&self, node: NodeId) -> Option<SocketAddr> {
        self.by_node().get(&node).and_then(|known| known.reached)
    }

    fn by_node(&self) -> MutexGuard<'_, BTreeMap<NodeId, KnownAddresses>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Membership {
    /// The addresses at which another node may be reached: those in the ring, the staged ones, and those at which it was found. Never this
    /// node's own: the ring may have it for the node that this one was before it lost its data.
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
