//! The coordinator's part in cross-region replication ([`control::regions`]).
//!
//! Every phase of a change to the regions, such as promoting a new primary, has a number called its *term*. Replicas
//! report their term in every response. A strong operation, or a write at `each_quorum`, succeeds only if no replica
//! has reported a later term than the one in which it began. A cross-region sync stores its term on a majority of the
//! owners before it reads from them, so it sees every such operation that succeeds in an earlier term.

use alloc::boxed::Box;

use bytes::Bytes;

use super::{
    effects::{Effect, LocalWrite, RegionWork},
    state::{OperationState, Shared},
};
use crate::{
    bug::{self, Bug},
    operation::{ErrorCode, Failure, Operation, Outcome, Reply},
};

impl Shared {
    /// Whether the primary region has to execute an operation.
    pub(super) fn is_decided_elsewhere(&self, operation: &Operation) -> bool {
        let is_strong = |name| self.layout().is_strong(name);
        let may_decide = self.role.decides && self.role.term == self.latest_term();
        !may_decide && self.role.is_open && str::from_utf8(&operation.address.bucket).is_ok_and(is_strong)
    }

    /// Whether an operation starts in the replicator instead of the coordinator.
    pub(super) fn needs_other_regions(&self, operation: &Operation) -> bool {
        self.is_decided_elsewhere(operation) || operation.reads_all_regions() && self.role.term > 0 && self.role.is_open
    }

    pub(super) fn latest_term(&self) -> u64 {
        self.role.term.max(if bug::is_on(Bug::PromoteBeforeFence) { 0 } else { self.reported_term })
    }

    pub(super) fn stream(&mut self, state: &OperationState, record: &Bytes) {
        if self.role.is_linked {
            let (store_key, record) = (state.operation.address.store_key, record.clone());
            self.effects.push(Effect::Regions(RegionWork::Stream { store_key, record }));
        }
    }
}

impl OperationState {
    pub(super) fn check_term(&self, shared: &Shared) -> Result<(), Failure> {
        if self.term >= shared.latest_term() {
            return Ok(());
        }
        Err(Failure::new(ErrorCode::Unavailable, "the regions changed during the operation; try again"))
    }

    /// Hands a strong operation to the replicator, which restarts it in the region that decides strong keys.
    pub(super) fn hand_over(&mut self, shared: &mut Shared) {
        self.is_answered = true;
        let (request, operation, deadline) = (self.request, Box::new(self.operation.clone()), self.deadline);
        shared.effects.push(Effect::Regions(RegionWork::Forward { request, operation, deadline }));
    }

    /// Whether the operation writes at level `each_quorum`. Reads ignore that level, but a touch does not.
    pub(super) fn writes_at_each_quorum(&self) -> bool {
        let asked = &self.operation.consistency;
        self.writes() && (asked.is_each_quorum() || self.consistency.is_strong && asked.is_settling())
    }

    /// Acknowledges a write, at once or when the other regions have its record.
    pub(super) fn acknowledge(&mut self, mut reply: Reply, record: Option<&Bytes>, shared: &mut Shared) {
        let is_each_quorum = self.writes_at_each_quorum();
        let waits = is_each_quorum || bug::is_on(Bug::LocalWriteAwaitsStream);
        if is_each_quorum && let Err(failure) = self.check_term(shared) {
            reply.outcome = Outcome::Failed(failure.after_another());
        } else if let Some(record) = record.filter(|_| waits && shared.role.is_linked).cloned() {
            self.is_answered = true;
            let write = Box::new(LocalWrite { store_key: self.operation.address.store_key, record, reply });
            let work = RegionWork::Replicate { request: self.request, write, deadline: self.deadline };
            return shared.effects.push(Effect::Regions(work));
        }
        record.into_iter().for_each(|record| shared.stream(self, record));
        self.reply(reply.outcome, reply.receipt, shared);
    }
}
