//! Connects the load generator to a Quorate cluster, through the same async client API that applications use.

use std::time::Duration;

use bytes::Bytes;
use dynamo::{
    crdt::{
        Kind,
        update::{Change, Update},
    },
    operation::{Action, Consistency, Operation},
};
use quorate::{Address, Basis, Builder, Client, Error, NodeIndex, Outcome, Reply, Stats};

use crate::{load::Target, measure::OperationResult, report::Stores, slots::Slot};

/// The settings of the connection.
#[derive(Clone, Debug)]
pub struct Access {
    /// A client builder with the credentials that the nodes require.
    pub builder: Builder,
    /// Addresses of nodes.
    pub endpoints: Vec<String>,
    /// The bucket that is loaded.
    pub bucket: String,
    /// The consistency of each operation.
    pub consistency: Consistency,
    /// The timeout of one operation.
    pub timeout: Duration,
    /// Maximum number of operations in flight.
    pub in_flight: usize,
    /// The number of client I/O threads.
    pub io_threads: usize,
    /// Whether operations go to random nodes instead of owners of their keys.
    pub random_node: bool,
    /// Whether writes are background writes, which nodes may delay in favor of other clients.
    pub is_background: bool,
    /// Whether writes increment counters instead of putting values.
    pub increments: bool,
}

/// A cluster under load.
#[derive(Debug)]
pub struct ClusterTarget {
    client: Client,
    bucket: Bytes,
    consistency: Consistency,
    /// The encoded update that writes send, if they are increments.
    increment: Option<Bytes>,
}

/// The number of calls that the client has sent, and of operations in them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Calls {
    calls: u64,
    operations: u64,
    /// The number of retries.
    pub retries: u64,
}

impl Calls {
    /// Operations sent since `earlier`.
    pub fn operations_since(&self, earlier: &Self) -> u64 {
        self.operations.saturating_sub(earlier.operations)
    }

    /// Operations in an average call since `earlier`.
    pub fn batch_since(&self, earlier: &Self) -> f64 {
        let calls = self.calls.saturating_sub(earlier.calls);
        if calls == 0 { 0.0 } else { self.operations.saturating_sub(earlier.operations) as f64 / calls as f64 }
    }
}

/// The number of commits that the nodes have made, and of writes in them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Commits {
    commits: u64,
    writes: u64,
}

impl Commits {
    /// Writes in an average commit since `earlier`.
    pub fn group_since(&self, earlier: &Self) -> f64 {
        let commits = self.commits.saturating_sub(earlier.commits);
        if commits == 0 { 0.0 } else { self.writes.saturating_sub(earlier.writes) as f64 / commits as f64 }
    }
}

impl ClusterTarget {
    /// Connects to the cluster.
    pub async fn connect(access: &Access) -> Result<Self, Error> {
        let client = access
            .builder
            .clone()
            .endpoints(&access.endpoints.join(","))
            .name(concat!("quorate-bench/", env!("CARGO_PKG_VERSION")))
            .timeout(access.timeout)
            .in_flight(access.in_flight)
            .io_threads(access.io_threads)
            .random_node(access.random_node)
            .background(access.is_background)
            .connect()
            .await?;
        Ok(Self {
            client,
            bucket: Bytes::copy_from_slice(access.bucket.as_bytes()),
            consistency: access.consistency,
            increment: access
                .increments
                .then(|| Update { kind: Kind::Counter, changes: vec![Change::Increment(Bytes::new(), 1)] }.encode()),
        })
    }

    /// What the client has sent so far.
    pub async fn calls(&self) -> Result<Calls, Error> {
        let Stats { calls, operations_sent, retries, .. } = self.client.stats().await?;
        Ok(Calls { calls, operations: operations_sent, retries })
    }

    /// The number of nodes in the ring, and of owners of a key.
    pub fn stores(&self) -> Stores {
        let ring = self.client.ring();
        Stores { nodes: ring.members.len(), replicas: usize::from(ring.replicas) }
    }

    /// Commits of all nodes that answer, and the writes in them.
    pub async fn commits(&self) -> Commits {
        let mut commits = Commits::default();
        for (node, _) in (0..).zip(&self.client.ring().members) {
            let Ok(status) = self.client.status(NodeIndex(node)).await else { continue };
            for counter in status.counters {
                match counter.name.as_str() {
                    "store_commits" => commits.commits += counter.value,
                    "store_writes" => commits.writes += counter.value,
                    _ => {}
                }
            }
        }
        commits
    }

    /// Closes the connections.
    pub async fn close(&self) {
        self.client.close().await;
    }

    fn submit(&self, key: Bytes, action: Action) -> impl Future<Output = Result<Reply, Error>> {
        let address = Address::new(self.bucket.clone(), key);
        self.client.execute(Operation { address, consistency: self.consistency, action })
    }
}

impl Target for ClusterTarget {
    async fn read(&self, _slot: Slot, key: Bytes, value_bytes: usize) -> OperationResult {
        match self.submit(key, Action::Get { without_values: false }).await {
            // There may be several values: after a timeout, and with random nodes, two nodes take puts of a key at the same
            // time.
            Ok(Reply { outcome: Outcome::Found { siblings, .. }, .. }) => {
                if siblings.iter().all(|sibling| sibling.value.len() == value_bytes) {
                    OperationResult::Success
                } else {
                    OperationResult::Wrong("length")
                }
            }
            Ok(Reply { outcome: Outcome::NotFound { .. }, .. }) => OperationResult::Wrong("not_found"),
            Ok(Reply { outcome: Outcome::Stored { .. } | Outcome::Failed(_), .. }) => {
                OperationResult::Failed("internal")
            }
            Err(error) => OperationResult::Failed(error.code()),
        }
    }

    async fn write(&self, _slot: Slot, key: Bytes, value: Bytes) -> OperationResult {
        let action = match &self.increment {
            Some(update) => Action::update(update.clone(), 0),
            None => Action::put(value, Basis::Local, 0),
        };
        match self.submit(key, action).await {
            Ok(Reply { outcome: Outcome::Stored { .. }, .. }) => OperationResult::Success,
            Ok(Reply { .. }) => OperationResult::Failed("internal"),
            Err(error) => OperationResult::Failed(error.code()),
        }
    }
}
