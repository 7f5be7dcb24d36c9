//! Waits for a worker's operations in flight to finish. This is one step of an *audit*, the cluster-wide check that no
//! older copy of a record is left before its tombstone is purged.

use std::{rc::Rc, time::Duration};

use tokio::time::sleep;

use super::Driver;

/// How often to check for completion. Operations usually finish within a few milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Driver {
    /// Sends the copies of writes that the coordinator holds back.
    pub fn release_spare_copies(self: &Rc<Self>) {
        self.advance(|_, state, effects| state.coordinator.release_spare_copies(effects));
    }

    /// Waits until the operations that are in flight have ended, and their calls have left the queues. Both have
    /// deadlines, so this ends under any load.
    pub async fn drain(self: &Rc<Self>) {
        let since = self.now();
        while self.state.borrow().coordinator.oldest_begun().is_some_and(|begun| begun <= since) {
            sleep(POLL_INTERVAL).await;
        }
        self.release_spare_copies();
        self.receive_relayed();
        self.state.borrow_mut().links.flag_queued();
        while self.state.borrow().links.has_flagged() {
            sleep(POLL_INTERVAL).await;
        }
    }
}
