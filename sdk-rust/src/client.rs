//! The `Client` type, the entry point of the API: a cloneable, shareable handle to a client that runs its own I/O
//! threads.

use std::{
    ops::Deref,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use dynamo::{
    ident::OpId,
    layout::{Layout, NodeIndex},
    operation::{Action, Basis, Operation, Reply},
    reserved,
};
use schema::convert::Status;

use crate::{
    Bucket, Builder, Completer, Error, Scan, Stats,
    cluster_clock::ClusterClock,
    deadline,
    driver::{Shared, bootstrap},
    handle::Handle,
    request::{Defaults, Request},
};

/// A client for one cluster.
///
/// The client discovers the cluster from any node's address and sends each operation directly to an owner of its key.
/// Operations submitted while a call to that node is in flight are batched into the next call.
///
/// A client dereferences to its default [`Bucket`], so it has every method for keys.
///
/// Clones share all state. The I/O threads exit when the last clone is dropped or [`Client::close`] is called.
#[derive(Clone)]
pub struct Client {
    bucket: Bucket,
}

impl From<&Client> for ClusterClock {
    fn from(client: &Client) -> Self {
        client.shared().config.clock.clone()
    }
}

impl Client {
    /// Connects to a cluster. `endpoints` is a [URL](Builder::url) or a comma-separated list of `host:port` seed
    /// addresses.
    pub async fn connect(endpoints: impl AsRef<str>) -> Result<Self, Error> {
        Self::builder().endpoints(endpoints.as_ref()).connect().await
    }

    /// Connects to the cluster specified by environment variables. See [`Builder::from_env`].
    pub async fn from_env() -> Result<Self, Error> {
        Builder::from_env().connect().await
    }

    /// Returns a builder for configuring a client.
    pub fn builder() -> Builder {
        Builder::default()
    }

    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let defaults = Defaults { timeout: shared.config.timeout, ..Defaults::default() };
        Self { bucket: Bucket::new(Arc::new(Handle::new(Arc::clone(&shared))), &shared.config.bucket, defaults) }
    }

    /// Returns the client that `bucket` belongs to, with that bucket and its options as the defaults.
    pub(crate) fn of(bucket: &Bucket) -> Self {
        Self { bucket: bucket.outside() }
    }

    /// Waits until a [lazy](Builder::lazy) client is connected, for at most its timeout. Other calls do this themselves.
    pub async fn ready(&self) -> Result<(), Error> {
        self.bucket.ready().await
    }

    /// Returns a handle to the named bucket, on which you can set default options.
    pub fn bucket(&self, name: &str) -> Bucket {
        self.bucket.named(name)
    }

    /// Scans the keys of all buckets, in hash order. This includes the items of groups; see
    /// [`Scanned`](crate::Scanned).
    pub fn scan_all(&self) -> Scan {
        self.bucket.scan().all_buckets()
    }

    /// Returns the client's current ring layout: nodes, partitions and owners.
    ///
    /// A [lazy](Builder::lazy) client that is not connected yet blocks the thread until it is, for at most its timeout,
    /// and returns a layout without members if it can't connect. Async code should await [`Client::ready`] first.
    pub fn ring(&self) -> Arc<Layout> {
        let shared = self.shared();
        if !shared.is_connected() {
            let (sender, ended) = mpsc::channel::<()>();
            shared.when_connected(deadline::after(shared.config.timeout), move |_| drop(sender));
            _ = ended.recv_timeout(shared.config.timeout);
        }
        shared.layout()
    }

    /// Returns the name of the region that serves the client now, which changes with a [failover](Builder::failover).
    /// `None` if the cluster has no regions, or a lazy client is not connected yet.
    pub fn region(&self) -> Option<Arc<str>> {
        self.shared().regions.name()
    }

    /// Like [`Client::ring`], but never connects or blocks. For language bindings, to name the nodes in an answer.
    #[doc(hidden)]
    pub fn cached_ring(&self) -> Arc<Layout> {
        self.shared().layout()
    }

    /// Wakes the I/O threads that have [quiet](crate::Get::quiet) reads in their queues.
    #[doc(hidden)]
    pub fn send_quiet_reads(&self) {
        self.shared().queues.iter().for_each(|queue| queue.wake_if_filled());
    }

    /// Returns the client's statistics and its view of each node.
    pub async fn stats(&self) -> Result<Stats, Error> {
        self.ready().await?;
        crate::view::stats(self.shared()).await
    }

    /// Measures the round-trip time to each node. Results are keyed by the node's index in [`Client::ring`]. There
    /// are none if a lazy client can't connect.
    pub async fn ping(&self) -> Vec<(NodeIndex, Result<Duration, Error>)> {
        _ = self.ready().await;
        let layout = self.cached_ring();
        let count = u16::try_from(layout.members.len()).unwrap_or(u16::MAX);
        let ping = |at| async move { (NodeIndex(at), self.ping_node(NodeIndex(at)).await) };
        futures_util::future::join_all((0..count).map(ping)).await
    }

    /// Measures the round-trip time to one node.
    pub async fn ping_node(&self, node: NodeIndex) -> Result<Duration, Error> {
        let (id, budget) = (self.node(node).id().await?, self.shared().config.timeout);
        self.shared().on_thread(0, move |driver| driver.ping(id, budget)).await?
    }

    /// Returns a node's self-reported status.
    pub async fn status(&self, node: NodeIndex) -> Result<Status, Error> {
        self.node(node).status().await
    }

    /// Closes the client and all its clones. Stops accepting operations, waits for pending ones to complete or time
    /// out, and closes the connections.
    pub async fn close(&self) {
        let ended = self.shared().ended();
        self.bucket.close_client();
        let _ = ended.await;
    }

    /// Submits an operation. This is the low-level primitive behind every other call.
    ///
    /// `completer` is called with `token` when the operation completes. The client assigns the operation ID and
    /// computes the value's hash if it is missing. If this method returns an error, nothing was sent and `completer` is
    /// not called.
    pub fn submit(
        &self,
        operation: Operation,
        deadline: Instant,
        token: u64,
        completer: Arc<dyn Completer>,
    ) -> Result<OpId, Error> {
        if let Action::Put { basis: Basis::Context(context), .. } = &operation.action {
            reserved::check_context(context).map_err(Error::from_failure)?;
        }
        // The bucket's level overrides the client's, except for these two levels, which a bucket can't have.
        let level = Some(self.shared().config.level).filter(|level| level.is_atomic() || level.is_each_quorum());
        self.bucket.handle().submit_as(
            level.unwrap_or_default(),
            u64::MAX,
            operation,
            (deadline, None),
            token,
            completer,
        )
    }

    /// Like [`Client::submit`], as a future with the client's timeout. For load generators.
    #[doc(hidden)]
    pub fn execute(&self, operation: Operation) -> impl Future<Output = Result<Reply, Error>> + use<> {
        let deadline = deadline::after(self.shared().config.timeout);
        Request::with_deadline(Arc::clone(self.bucket.handle()), operation, deadline, Defaults::default())
    }

    /// Cancels a pending operation. Its completer is not called, unless that call is already in progress. A write that
    /// was already sent may still be applied.
    pub fn cancel(&self, operation: OpId) {
        self.shared().cancel(operation);
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.bucket.handle().shared
    }
}

impl Deref for Client {
    type Target = Bucket;

    fn deref(&self) -> &Bucket {
        &self.bucket
    }
}

impl Builder {
    /// Connects to the cluster by fetching the layout from one of the seed addresses, tried in random order.
    ///
    /// If an address is slow to respond, the next is tried in parallel. An address that times out is retried for a few
    /// seconds, unless `fail_fast` is set. DNS lookups get extra time; see [`Builder::connect_within`]. If the addresses
    /// belong to different clusters, connecting fails with `wrong_cluster`, regardless of which responds first.
    pub async fn connect(self) -> Result<Client, Error> {
        let client = self.loaded()?;
        // The attempt has timeouts of its own.
        client.shared().ready(deadline::after(Duration::MAX)).await?;
        Ok(client)
    }

    /// Returns a client that connects at its first call. Until then it does no I/O and starts no thread, so it can be
    /// created in a `static` or before a `fork`. This method fails only if the settings are malformed.
    ///
    /// Calls made while the client connects wait within their own timeouts, and keep their order. If the attempt fails,
    /// they fail with its error, and the next call tries again.
    ///
    /// ```no_run
    /// use std::sync::LazyLock;
    /// use quorate::{Builder, Client};
    ///
    /// static DB: LazyLock<Client> = LazyLock::new(|| Builder::from_env().lazy().expect("QUORATE_URL is valid"));
    /// ```
    pub fn lazy(self) -> Result<Client, Error> {
        Ok(Client::new(bootstrap::prepare(self.into_config()?)))
    }

    /// Creates a lazy client, and loads its files.
    pub(crate) fn loaded(self) -> Result<Client, Error> {
        let client = self.lazy()?;
        client.shared().config.load()?;
        Ok(client)
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let layout = self.cached_ring();
        formatter
            .debug_struct("Client")
            .field("epoch", &layout.epoch)
            .field("nodes", &layout.members.len())
            .finish_non_exhaustive()
    }
}
