//! A cluster as the target of a load: uses the client's `submit` with a completer, without allocating a future for each
//! operation.
//!
//! Each slot of the load has at most one operation under way, so the slot's number is the operation's token, and one
//! completer with an entry for each slot serves the whole run.

use std::{
    future::poll_fn,
    sync::{Arc, Mutex, PoisonError},
    task::{Poll, Waker},
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    condition::Condition,
    crdt::{
        Kind,
        update::{Change, Update},
    },
};
use quorate::{
    Action, Address, Basis, Builder, Client, Completer, Consistency, Error, NodeIndex, OpId, Operation, Outcome, Reply,
    Stats,
};

use crate::{load::Target, measure::OperationResult, report::Stores, slots::Slot};

/// The settings of the connection.
#[derive(Clone, Debug)]
pub struct Access {
    /// A client that shows the nodes what they ask for.
    pub builder: Builder,
    /// Addresses of nodes.
    pub endpoints: Vec<String>,
    /// The bucket that is loaded.
    pub bucket: String,
    /// The consistency of each operation.
    pub consistency: Consistency,
    /// The timeout of one operation.
    pub timeout: Duration,
    /// Most operations in flight.
    pub in_flight: usize,
    /// The client's I/O threads.
    pub io_threads: usize,
    /// Whether operations go to random nodes instead of owners of their keys.
    pub random_node: bool,
    /// Whether writes increment counters instead of putting values.
    pub increments: bool,
}

/// A cluster under load.
#[derive(Debug)]
pub struct ClusterTarget {
    client: Client,
    bucket: Bytes,
    consistency: Consistency,
    timeout: Duration,
    places: Arc<Places>,
    /// The encoded update that writes send, if they are increments.
    increment: Option<Bytes>,
}

/// The number of calls that the client has sent, and of operations in them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Calls {
    calls: u64,
    operations: u64,
    /// Attempts beyond the first.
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
            .connect()
            .await?;
        Ok(Self {
            client,
            bucket: Bytes::copy_from_slice(access.bucket.as_bytes()),
            consistency: access.consistency,
            timeout: access.timeout,
            increment: access
                .increments
                .then(|| Update { kind: Kind::Counter, changes: vec![Change::Increment(Bytes::new(), 1)] }.encode()),
            places: Arc::new(Places((0..access.in_flight).map(|_| Mutex::default()).collect())),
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

    async fn submit(&self, slot: Slot, key: Bytes, action: Action) -> Result<Reply, Error> {
        let address = Address::new(self.bucket.clone(), key);
        let operation = Operation { address, consistency: self.consistency, action };
        let deadline = Instant::now() + self.timeout;
        self.client.submit(operation, deadline, slot as u64, self.places.clone())?;
        self.places.take(slot).await
    }
}

impl Target for ClusterTarget {
    async fn read(&self, slot: Slot, key: Bytes, value_bytes: usize) -> OperationResult {
        match self.submit(slot, key, Action::Get { without_values: false }).await {
            // There may be several values: after a timeout, and with random nodes, two nodes take puts of a key at the same
            // time.
            Ok(Reply { outcome: Outcome::Found { siblings, .. }, .. }) => {
                if siblings.iter().all(|sibling| sibling.value.len() == value_bytes) {
                    OperationResult::Well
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

    async fn write(&self, slot: Slot, key: Bytes, value: Bytes) -> OperationResult {
        let (value, basis) = match &self.increment {
            Some(update) => (update.clone(), Basis::Context(Condition::Update { is_retry: false }.context())),
            None => (value, Basis::Local),
        };
        let action = Action::Put { value, hash: None, basis, op_id: OpId::NONE, seen_clock: 0, ttl_ms: 0 };
        match self.submit(slot, key, action).await {
            Ok(Reply { outcome: Outcome::Stored { .. }, .. }) => OperationResult::Well,
            Ok(Reply { .. }) => OperationResult::Failed("internal"),
            Err(error) => OperationResult::Failed(error.code()),
        }
    }
}

/// The completer of all slots.
#[derive(Debug)]
struct Places(Box<[Mutex<Place>]>);

/// The state of a slot's result: arrived, or awaited.
#[derive(Debug, Default)]
struct Place {
    result: Option<Result<Reply, Error>>,
    waker: Option<Waker>,
}

impl Places {
    async fn take(&self, slot: Slot) -> Result<Reply, Error> {
        poll_fn(|context| {
            let mut place = self.0[slot].lock().unwrap_or_else(PoisonError::into_inner);
            match place.result.take() {
                Some(result) => Poll::Ready(result),
                None => {
                    if !place.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                        place.waker = Some(context.waker().clone());
                    }
                    Poll::Pending
                }
            }
        })
        .await
    }
}

impl Completer for Places {
    fn complete(&self, token: u64, result: Result<Reply, Error>) {
        let mut place = self.0[token as usize].lock().unwrap_or_else(PoisonError::into_inner);
        place.result = Some(result);
        if let Some(waker) = &place.waker {
            waker.wake_by_ref();
        }
    }
}
