//! Executes another region's queries on this node's replica. They arrive through a *gateway*, the node of this ring
//! that received them and fans them out to the owners.

use std::collections::BTreeMap;

use dynamo::{
    layout::View,
    merkle::KEYS_MAX,
    operation::{ErrorCode, Failure},
    peer::{TreeAnswer, TreePath, TreeQuery, TreeRequest},
    reap::confirms,
    record::{self, RecordError},
    replica::{ReplicaReply, WriteOperation},
};

use super::{Answer, Host, ImportTag, Query, Replicator, Reply, Sender, message::Budget, unexpected};

/// The number of reads between yields to other tasks, such as the write stream.
const READS_PER_TURN: usize = 16;

impl<H: Host> Replicator<H> {
    pub(super) async fn answer_queries(
        &self,
        tag: ImportTag,
        sender: Sender,
        queries: Vec<(View, Query)>,
    ) -> Result<Reply, Failure> {
        let mut views: BTreeMap<View, Result<(), Failure>> = queries.iter().map(|(view, _)| (*view, Ok(()))).collect();
        for (view, result) in &mut views {
            *result = self.host.catch_up(*view).await;
        }
        let (mut answers, mut places, mut writes, mut budget) = (Vec::new(), Vec::new(), Vec::new(), Budget::default());
        for (at, (view, query)) in queries.into_iter().enumerate() {
            let mut write = |operation| {
                places.push(at);
                writes.push(operation);
                Answer::Deferred
            };
            answers.push(match (&views[&view], query) {
                (Err(failure), _) => Answer::Failed(failure.clone()),
                (_, Query::Import(store_key, record)) => write(WriteOperation::Import { view, store_key, record }),
                (_, Query::Remove(store_key, digest, clock)) => {
                    write(WriteOperation::Reap { view, store_key, digest, clock })
                }
                _ if budget.is_spent() => Answer::Deferred,
                (_, query) => {
                    if (at + 1).is_multiple_of(READS_PER_TURN) {
                        self.host.sleep(0).await;
                    }
                    Some(self.read(view, &query)).filter(|it| budget.take(it.bytes())).unwrap_or(Answer::Deferred)
                }
            });
        }
        if !self.passes_import_fence(tag) && writes.iter().any(|write| matches!(write, WriteOperation::Import { .. })) {
            return Ok(Reply::Fenced(self.import_fence.get()));
        }
        if !writes.is_empty() {
            for (at, reply) in places.into_iter().zip(self.host.write(sender, writes).await) {
                answers[at] = match reply {
                    ReplicaReply::Stored | ReplicaReply::Record(_) => Answer::Flag(true),
                    refused => refusal(refused),
                };
            }
        }
        let floor_clock = views.keys().map(|view| self.host.floor_clock(view)).max().unwrap_or(0);
        Ok(Reply::Answers { answers, epoch: self.host.ring().epoch(), floor_clock })
    }

    fn read(&self, view: View, query: &Query) -> Answer {
        let read = match query {
            Query::Sum(range) => return self.read_tree(view, *range, TreeQuery::Sum),
            Query::Keys(range) => return self.read_tree(view, *range, TreeQuery::Keys(KEYS_MAX)),
            _ => self.host.read(view, query.key()),
        };
        let stored = match &read {
            ReplicaReply::Record(record) => Some(record),
            ReplicaReply::Absent => None,
            _ => return refusal(read),
        };
        match query {
            Query::Confirm(key, digest) => Answer::Flag(confirms(key, *digest, &read)),
            Query::Expired(key, clock) => Answer::Flag(
                stored.is_none_or(|bytes| record::summary(key, bytes).is_ok_and(|it| it.live_at(*clock) == 0)),
            ),
            Query::Announce(key, dots) => {
                let known = stored
                    .and_then(|bytes| record::decode(key, bytes).ok())
                    .map(|it| it.object.context)
                    .unwrap_or_default();
                dots.iter().filter(|dot| !known.covers(**dot)).for_each(|dot| self.host.announce(*key, *dot));
                Answer::Flag(true)
            }
            _ => Answer::Record(stored.cloned()),
        }
    }

    fn read_tree(&self, view: View, path: TreePath, ask: TreeQuery) -> Answer {
        match self.host.tree(&TreeRequest { view, path, ask }) {
            TreeAnswer::Sum(sum) => Answer::Sum { sum, is_agreed: true },
            TreeAnswer::Keys { keys, more: false } => Answer::Keys(keys),
            TreeAnswer::Keys { more: true, .. } => Answer::Split,
            TreeAnswer::Stale(view) => Answer::Stale(view),
            TreeAnswer::Failed(failure) if failure.code == ErrorCode::Overloaded => Answer::Split,
            TreeAnswer::Failed(failure) => Answer::Failed(failure),
            TreeAnswer::Children(_) | TreeAnswer::Abridged(_) => Answer::Failed(unexpected()),
        }
    }
}

fn refusal(reply: ReplicaReply) -> Answer {
    match reply {
        ReplicaReply::Stale(view) => Answer::Stale(view),
        ReplicaReply::Failed(failure) => Answer::Failed(failure),
        ReplicaReply::Corrupt => Answer::Failed(RecordError::Damaged.failure()),
        _ => Answer::Failed(unexpected()),
    }
}
