//! Executes the requests of background repair on this node's own Merkle trees, store and hints. Reads run on the
//! maintenance thread, one batch at a time; writes go through the store's writer threads like all others.

use std::{mem, sync::Arc};

use dynamo::{
    coordinator::CallId,
    hint::HintKey,
    ident::NodeId,
    maintenance::round_of,
    replica::{ReplicaReply, ReplicaRequest},
    round::{Hint, HintPage, HintTarget, RoundAnswer},
};
use store::{CompletionQueue, HintSubmission, Store, Submission};

use super::{MaintenanceHandle, read_all};

/// Requests that have not been executed yet.
#[derive(Default)]
pub(crate) struct Local {
    pub(super) reads: Vec<(CallId, ReplicaRequest)>,
    /// By shard.
    pub(super) writes: Vec<Vec<Submission>>,
    pub(super) hints: Vec<HintSubmission>,
}

/// An answer, and the call that it is for.
pub(super) type Answered = (CallId, RoundAnswer);

impl Local {
    pub(super) fn new(shards: usize) -> Self {
        Self { writes: (0..shards).map(|_| Vec::new()).collect(), ..Self::default() }
    }

    /// Executes the queued requests. Reads are answered at once; the results of writes arrive in the completion queues,
    /// unless the writes are refused.
    pub(super) fn execute(
        &mut self,
        (store, handle): (&Store, &MaintenanceHandle),
        writes: &Arc<CompletionQueue>,
        answers: &mut Vec<Answered>,
    ) {
        // The bytes of a batch of reads are limited, so each round is a batch of its own.
        for round in self.reads.chunk_by(|(one, _), (other, _)| round_of(*one) == round_of(*other)) {
            let operations: Vec<ReplicaRequest> = round.iter().map(|(_, operation)| operation.clone()).collect();
            let mut results = Vec::with_capacity(operations.len());
            read_all(store, handle, &operations, &mut results);
            answers.extend(round.iter().map(|(call, _)| *call).zip(results.into_iter().map(RoundAnswer::Peer)));
        }
        self.reads.clear();
        let refused = |token: u64, failure| (CallId(token), RoundAnswer::Written(ReplicaReply::Failed(failure)));
        for (shard, submissions) in self.writes.iter_mut().enumerate().filter(|(_, some)| !some.is_empty()) {
            if let Err(rejected) = store.submit(shard, writes, mem::take(submissions)) {
                let tokens = rejected.submissions.into_iter().filter_map(|submission| submission.token);
                answers.extend(tokens.map(|token| refused(token, rejected.failure.clone())));
            }
        }
        if !self.hints.is_empty()
            && let Err(rejected) = store.hints().submit(writes, mem::take(&mut self.hints))
        {
            let tokens = rejected.submissions.into_iter().filter_map(|submission| submission.token);
            answers.extend(tokens.map(|token| refused(token, rejected.failure.clone())));
        }
    }
}

/// The nodes for which this node keeps hints.
pub(super) fn targets(store: &Store) -> RoundAnswer {
    let target = |(target, usage): (NodeId, dynamo::hint::HintUsage)| HintTarget { target, objects: usage.records };
    RoundAnswer::Targets(store.hints().backlog().into_iter().map(target).collect())
}

/// A page of the hints for one node.
pub(crate) fn scan(store: &Store, target: NodeId, after: Option<HintKey>, records: u32, bytes: u32) -> RoundAnswer {
    match store.hints().scan(target, after, records as usize, bytes as usize) {
        Ok(kept) => {
            let hints: Vec<Hint> = kept.into_iter().map(|(key, record)| Hint { key, record }).collect();
            let after = hints.last().map(|hint| hint.key);
            RoundAnswer::Hints(HintPage { hints, after })
        }
        Err(failure) => {
            tracing::warn!(why = %failure.message, "cannot read hints; leaving them in place");
            RoundAnswer::NotSent
        }
    }
}
