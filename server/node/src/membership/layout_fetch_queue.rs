//! A queue of the ring layouts that peers have reported and this node still has to fetch. Any thread can add to it
//! without waiting, and one task does the fetching. Repeated reports of an epoch cause only one request.

use std::{collections::BTreeSet, mem};

use dynamo::ident::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Maximum number of peers to remember as sources of a layout. One is asked first, and the others only if it does not
/// respond.
const SOURCES_MAX: usize = 16;

#[derive(Debug, Default)]
pub struct LayoutFetchQueue {
    wanted: Mutex<LayoutWanted>,
    wake: Notify,
}

/// The newest layout that a peer reported.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LayoutWanted {
    /// The epoch of the layout.
    pub epoch: u64,
    /// The nodes that reported it.
    pub sources: BTreeSet<NodeId>,
}

impl LayoutFetchQueue {
    /// Requests the layout of an epoch; `from` is a node that has it.
    pub(crate) fn add(&self, epoch: u64, from: Option<NodeId>) {
        let is_new = {
            let wanted = &mut *self.wanted.lock();
            let is_newer = epoch > wanted.epoch;
            if is_newer {
                *wanted = LayoutWanted { epoch, sources: BTreeSet::new() };
            }
            let has_room = epoch == wanted.epoch && wanted.sources.len() < SOURCES_MAX;
            is_newer | from.is_some_and(|from| has_room && wanted.sources.insert(from))
        };
        if is_new {
            self.wake.notify_one();
        }
    }

    /// Waits for a new request.
    pub async fn notified(&self) {
        self.wake.notified().await;
    }

    /// Takes the current request.
    pub fn take(&self) -> LayoutWanted {
        mem::take(&mut *self.wanted.lock())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dynamo::ident::NodeId;

    use super::{LayoutFetchQueue, LayoutWanted};

    #[test]
    fn the_newest_epoch_is_wished_for_from_those_who_showed_it() {
        let queue = LayoutFetchQueue::default();
        queue.add(3, Some(NodeId(1)));
        queue.add(5, Some(NodeId(2)));
        queue.add(5, Some(NodeId(3)));
        queue.add(4, Some(NodeId(4)));
        assert_eq!(queue.take(), LayoutWanted { epoch: 5, sources: BTreeSet::from([NodeId(2), NodeId(3)]) });
        assert_eq!(queue.take(), LayoutWanted::default());
    }
}
