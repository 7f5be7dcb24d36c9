//! Notifies the worker threads when a partition's *view* changes on this node. The view identifies the partition's
//! active replica sets: normally one, and both the old and the new while it moves. The workers' coordinators would
//! otherwise find out only when a replica rejects an operation. A feed holds only the newest unread view of each
//! partition, so its size is bounded by the number of partitions, however slow its reader is.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use dynamo::layout::View;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::format::partitioning::partition_id;

/// Receives views for one listener.
#[derive(Debug, Default)]
pub struct ViewFeed {
    arrived: Mutex<BTreeMap<(u8, u32), View>>,
    wake: Notify,
}

impl ViewFeed {
    /// Waits until views may have arrived. To be followed by [`ViewFeed::drain`]; only one task may wait.
    pub async fn arrived(&self) {
        self.wake.notified().await;
    }

    /// Moves the newest view of each partition to the end of `into`.
    pub fn drain(&self, into: &mut Vec<View>) {
        let arrived = std::mem::take(&mut *self.arrived.lock());
        into.extend(arrived.into_values());
    }

    /// Adds views and wakes the listener once. The view of a partition only advances, so the order of calls does not
    /// matter.
    pub(crate) fn publish(&self, views: impl IntoIterator<Item = View>) {
        let mut arrived = self.arrived.lock();
        for view in views {
            arrived.entry(partition_id(&view)).and_modify(|known| *known = known.join(&view)).or_insert(view);
        }
        drop(arrived);
        self.wake.notify_one();
    }
}

/// All feeds of a store. A feed is removed after its listener has dropped it.
#[derive(Debug, Default)]
pub(crate) struct ViewFeeds(Mutex<Vec<Weak<ViewFeed>>>);

impl ViewFeeds {
    /// A feed that receives all changes from now on.
    pub(crate) fn open(&self) -> Arc<ViewFeed> {
        let feed = Arc::new(ViewFeed::default());
        self.0.lock().push(Arc::downgrade(&feed));
        feed
    }

    /// Sends views to every feed.
    pub(crate) fn publish(&self, views: &[View]) {
        if views.is_empty() {
            return;
        }
        self.0.lock().retain(|feed| {
            let Some(feed) = feed.upgrade() else { return false };
            feed.publish(views.iter().copied());
            true
        });
    }
}
