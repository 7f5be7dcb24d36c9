//! A set of peers that were just seen alive, because they called or gossip reported them. The maintenance thread
//! reconnects to them at once instead of waiting for its next attempt. Any thread can add to the set without waiting.

use std::{collections::BTreeSet, mem};

use dynamo::layout::NodeIndex;
use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct AlivePeers {
    peers: Mutex<BTreeSet<NodeIndex>>,
    wake: Notify,
}

impl AlivePeers {
    pub(crate) fn add(&self, peer: NodeIndex) {
        if self.peers.lock().insert(peer) {
            self.wake.notify_one();
        }
    }

    /// Waits until the set is not empty, then empties it and returns its peers.
    pub(crate) async fn next(&self) -> BTreeSet<NodeIndex> {
        self.wake.notified().await;
        mem::take(&mut *self.peers.lock())
    }
}
