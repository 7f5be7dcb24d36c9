//! Manages the tasks that maintain connections to the other nodes: one per member, started when it joins and canceled
//! when it leaves. Each worker has such a set of tasks, and so does the maintenance thread.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    future::Future,
};

use dynamo::{ident::NodeId, layout::NodeIndex};
use tokio::task::{AbortHandle, JoinSet};

use crate::membership::RingSnapshot;

/// The tasks of one thread, by node index.
#[derive(Default)]
pub(crate) struct PeerConnections {
    tasks: JoinSet<()>,
    kept: BTreeMap<NodeIndex, (NodeId, AbortHandle)>,
}

impl PeerConnections {
    /// Ends the tasks of nodes that have left, and starts those of nodes that have joined. If an index now belongs to another node, both
    /// happen. `keep` returns `None` for a node that this thread does not connect to.
    pub(crate) fn follow<F>(&mut self, known: &RingSnapshot, keep: impl Fn(NodeIndex) -> Option<F>)
    where
        F: Future<Output = ()> + 'static,
    {
        let wanted: BTreeMap<NodeIndex, NodeId> = known.others().map(|(index, member)| (index, member.id)).collect();
        self.kept.retain(|index, (node, task)| {
            let is_wanted = wanted.get(index) == Some(node);
            if !is_wanted {
                // Aborting the task closes its connection.
                task.abort();
            }
            is_wanted
        });
        for (index, node) in wanted {
            if let Entry::Vacant(entry) = self.kept.entry(index)
                && let Some(task) = keep(index)
            {
                entry.insert((node, self.tasks.spawn_local(task)));
            }
        }
    }

    /// Waits until a task has panicked.
    pub(crate) async fn panicked(&mut self) {
        loop {
            match self.tasks.join_next().await {
                Some(Err(error)) if error.is_panic() => return,
                Some(Ok(()) | Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }
}
