//! The latest checkpoints of busy counters, sets and maps ([`crate::crdt::retention`]). The acknowledgements of one
//! update let the next one forget, so this takes no message. It is a cache: without an entry, a state keeps more.

use super::context::{OperationState, Shared};
use crate::{
    bug::{self, Bug},
    crdt::retention::{Checkpoint, IDEMPOTENT_SEQUENCE, Retention},
    ident::{Id, OpId},
    layout::{MemberState, NodeIndex},
};

/// About a megabyte.
const CHECKPOINTS_MAX: usize = 8_192;

/// How long a fallback or former owner that is reachable again is given to deliver what it holds.
pub(super) const HANDOFF_MS: u64 = 60_000;

impl Shared {
    pub(super) fn retention(&self, state: &OperationState, op_id: OpId, is_retry: bool) -> Retention {
        let attempt = state.attempt;
        // Clients up to 0.3.0 use that sequence too. Their retries have no limit, or a fence without a start.
        let is_from_old_client = !attempt.has_limit() || attempt.is_retry() && attempt.since == 0;
        let has_idempotency_key = is_retry && op_id.sequence == IDEMPOTENT_SEQUENCE && !is_from_old_client;
        // Retries come in bursts. If one raised the watermark, the others might be refused.
        let may_forget = !is_retry || has_idempotency_key;
        let key = &state.operation.address.store_key;
        let checkpoint = self.checkpoints.get(key).filter(|_| may_forget && !state.route.is_fallback());
        Retention {
            bounds: self.config.update_bounds,
            checkpoint: checkpoint.filter(|_| !self.has_absent_holder(&key.id())).cloned(),
            region: self.role.is_linked.then(|| self.config.ring.newest().cluster as u64),
            since: attempt.since,
            has_idempotency_key,
        }
    }

    /// Whether a node that no checkpoint covers may hold an update of a key: a fallback, a former owner that has not handed
    /// it over, or another region.
    pub(super) fn has_absent_holder(&self, id: &Id) -> bool {
        let (ring, layout) = (&self.config.ring, self.layout());
        let partition = layout.partition(id);
        let was_away = |node: NodeIndex| {
            self.is_unreachable(node) || self.returned.get(&node).is_some_and(|at| self.now.since(*at) < HANDOFF_MS)
        };
        let will_hand_over = |node: &NodeIndex| {
            layout.member(*node).is_some_and(|it| matches!(it.state, MemberState::Active | MemberState::Leaving))
                && layout.owners(partition).all(|owner| owner != *node)
                && !bug::is_on(Bug::CheckpointIgnoresFormerOwners)
        };
        let former_owners = ring.layouts().flat_map(|it| it.owners(it.partition(id))).filter(will_hand_over);
        let fallbacks = self.config.custody.live_fallbacks(layout, partition, |_| true);
        self.suspects_region || fallbacks.chain(former_owners).any(was_away)
    }

    /// The owners that an update was sent to have all stored it, and none has a concurrent version.
    pub(super) fn confirm_checkpoint(&mut self, state: &OperationState, checkpoint: Checkpoint) {
        let (route, key) = (&state.route, state.operation.address.store_key);
        if route.view.lo < route.view.hi || route.is_fallback() {
            return;
        }
        if self.checkpoints.len() >= CHECKPOINTS_MAX {
            // Store keys are hashes, so the next one is a random victim.
            let victim = self.checkpoints.range(key..).chain(&self.checkpoints).next().map(|(key, _)| *key);
            self.checkpoints.remove(&victim.unwrap_or(key));
        }
        self.checkpoints.insert(key, checkpoint);
    }
}
