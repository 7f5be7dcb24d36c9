//! Routes reads around a *silent* peer: one whose response is overdue, but whose circuit breaker has not opened yet.
//! Silence changes only which owners are asked, never which responses count, and it does not cause hints to be written.

use crate::{
    coordinator::{
        Coordinator,
        call::{Ask, CallId},
        find,
        route::Route,
        stage::{PendingOperation, Stage},
        state::{OperationState, Shared},
    },
    layout::NodeIndex,
    quorum::{ReplicaIndex, ReplicaSet},
};

impl Shared {
    /// The replicas of a route that are silent.
    pub(in crate::coordinator) fn silent(&mut self, route: &Route) -> ReplicaSet {
        let mut silent = ReplicaSet::NONE;
        if self.silences.is_any_silent(self.now) {
            let is_silent = |at: &ReplicaIndex| self.silences.is_silent(route.node(*at), self.now);
            others(route.replicas(), route).filter(is_silent).for_each(|at| silent.insert(at));
        }
        silent
    }

    fn silence_ms(&mut self, node: NodeIndex, state: &OperationState) -> u64 {
        self.silences.silence_ms(node, state.deadline.since(state.begun)) + u64::from(self.distances.to(node))
    }
}

impl Coordinator {
    /// Schedules a silence check of the peers whose responses an operation is waiting for.
    pub(in crate::coordinator) fn watch_silence(&mut self, slot: usize) {
        let (shared, operations) = (&mut self.shared, &self.operations);
        let PendingOperation { state, stage } = &operations[slot];
        let awaited = others(stage.awaited_reads(), &state.route);
        if shared.config.avoids_silence
            && let Some(wait_ms) = awaited.map(|at| shared.silence_ms(state.route.node(at), state)).max()
        {
            let is_alive = |calls| find(operations, calls).is_some();
            self.silence_checks.push(shared.now.after(wait_ms), state.calls, operations.len(), is_alive);
        }
    }

    /// Hedges the reads that wait for a silent peer.
    pub(in crate::coordinator) fn check_silence(&mut self) {
        while let Some(calls) = self.silence_checks.pop_due(self.shared.now) {
            if self.find(calls).is_none_or(|pending| pending.state.is_answered) {
                continue;
            }
            let (PendingOperation { state, stage }, shared) = (&mut self.operations[calls.slot()], &mut self.shared);
            for node in others(stage.awaited_reads(), &state.route).map(|at| state.route.node(at)) {
                let silence_ms = shared.silence_ms(node, state);
                shared.silences.check(node, shared.now, silence_ms);
            }
            let mut has_budget = true;
            for spare in stage.spares(shared.silent(&state.route)).iter() {
                has_budget = shared.take_hedge();
                if has_budget {
                    shared.counters.hedges += 1;
                    stage.hedge(spare, state, shared);
                }
            }
            // A spare that is silent now may soon respond again. Later, the ordinary hedges ask it anyway.
            if has_budget && shared.now.since(state.waiting_since) < shared.config.hedge_after_ms {
                self.watch_silence(calls.slot());
            }
        }
    }
}

impl PendingOperation {
    /// A peer has answered this call.
    pub(in crate::coordinator) fn note_response(&self, call: CallId, shared: &mut Shared) {
        let read_sent = self.stage.awaited_reads().contains(call.replica()).then_some(self.state.waiting_since);
        shared.silences.note_response(self.state.route.node(call.replica()), shared.now, read_sent);
    }
}

impl Stage {
    fn awaited_reads(&self) -> ReplicaSet {
        match self {
            Self::Read(reading) => reading.read.awaited(),
            Self::CatchUp(catching_up) => catching_up.read.awaited(),
            Self::PaxosRound(deciding) => deciding.awaited_reads(),
            Self::Forward(forwarding) => forwarding.awaited_reads,
            Self::Write(_) | Self::WriteBack(_) | Self::AwaitingLayout(_) => ReplicaSet::NONE,
        }
    }

    /// The further owners that it needs to finish without these.
    fn spares(&self, silent: ReplicaSet) -> ReplicaSet {
        match self {
            _ if self.awaited_reads().intersection(silent).is_empty() => ReplicaSet::NONE,
            Self::Read(reading) => reading.read.tally.spares(silent),
            Self::CatchUp(catching_up) => catching_up.read.tally.spares(silent),
            Self::PaxosRound(deciding) => deciding.spares(silent),
            Self::Forward(forwarding) => forwarding.spares(silent),
            Self::Write(_) | Self::WriteBack(_) | Self::AwaitingLayout(_) => ReplicaSet::NONE,
        }
    }

    fn hedge(&mut self, spare: ReplicaIndex, state: &OperationState, shared: &mut Shared) {
        match self {
            Self::Read(reading) => reading.read.hedge(spare, Ask::Whole, state, shared),
            Self::CatchUp(catching_up) => catching_up.read.hedge(spare, Ask::Digest, state, shared),
            Self::PaxosRound(deciding) => deciding.read_from(spare, state, shared),
            Self::Forward(forwarding) => forwarding.send(spare, state, shared),
            Self::Write(_) | Self::WriteBack(_) | Self::AwaitingLayout(_) => {}
        }
    }
}

fn others(replicas: ReplicaSet, route: &Route) -> impl Iterator<Item = ReplicaIndex> {
    replicas.iter().filter(|replica| !route.is_me(*replica))
}
