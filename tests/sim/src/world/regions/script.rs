//! A schedule that random faults hardly ever produce, for two single-node regions and one strong key.

use std::rc::Rc;

use control::regions::Command;
use dynamo::{hlc, ident::OpId, operation::Consistency};

use super::{Globe, Place, clients::strong_action};
use crate::{
    oracle::{numbers::Intent, regions::name_of},
    world::WALL_MS,
};

/// Longer than a join or a promotion.
const CHANGE_MS: u64 = 2_000;

/// After this time a writer has begun a commit, and has not finished it.
const MID_COMMIT_US: u64 = 250;

impl Globe {
    /// Each region in turn accepts a write only after the other was promoted. Then the first one is read.
    pub(super) async fn vote_after_promotions(self: &Rc<Self>) {
        let put = |epoch| Intent::Put { epoch, if_absent: false, expires: false };
        self.sleep(1).await;
        self.run_strong(0, put(1)).await;
        self.sleep(CHANGE_MS).await;
        for (ring, intent) in [(0, put(2)), (1, Intent::Increment(None))] {
            let write = self.spawn(async move |globe| globe.run_strong(ring, intent).await);
            self.executor.sleep(MID_COMMIT_US).await;
            self.ring(ring).nodes[0].slow_ms = 3 * CHANGE_MS;
            write.await;
            self.ring(ring).nodes[0].slow_ms = 0;
            self.send(Place { ring, node: 0 }, Command::Promote { name: name_of(1 - ring) }).await;
            self.sleep(CHANGE_MS).await;
        }
        self.sleep(CHANGE_MS).await;
        self.run_strong(0, Intent::Read).await;
    }

    async fn run_strong(&self, ring: usize, intent: Intent) {
        let call = (self.oracle().numbers(0).begin(intent), self.now_us());
        let op_id = OpId::stamped(call.0 as u64, hlc::clock_of(WALL_MS + self.now_us() / 1_000));
        let outcome = self.attempt(ring, 0, Consistency::default(), strong_action(intent, op_id)).await;
        self.oracle().strong_ended(0, call, &outcome);
    }
}
