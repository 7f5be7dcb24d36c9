//! The client: a handle that can be cloned and shared freely, over I/O threads of its own.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    ident::{BUCKET_DEFAULT, OpId},
    layout::{Layout, NodeIndex},
    operation::{Consistency, Operation},
};
use schema::convert::Status;
use tokio::sync::oneshot;

use crate::{
    Batch, Bucket, Builder, Completer, Delete, DeleteEntry, Error, Exists, Explanation, Found, Get, IntoBytes, Put,
    PutEntry, Scan, Stats, Stored,
    driver::{Shared, bootstrap},
    handle::Handle,
    request::Defaults,
};

/// A client of one cluster.
///
/// It finds the cluster from any address, learns which nodes own which partitions, and sends each operation directly to
/// an owner. Operations for a node that are made while a call to it is under way are batched in the next call. Clones
/// share everything; the I/O threads end when the last clone is dropped or [`Client::close`] was called.
#[derive(Clone)]
pub struct Client {
    bucket: Bucket,
}

impl Client {
    /// Connects to the cluster that one of `endpoints` belongs to: `host:port`, several separated by commas.
    pub async fn connect(endpoints: impl AsRef<str>) -> Result<Self, Error> {
        Self::builder().endpoints(endpoints.as_ref()).connect().await
    }

    /// A builder for a client with other settings than the defaults.
    pub fn builder() -> Builder {
        Builder::default()
    }

    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let defaults =
            Defaults { consistency: Consistency::default(), timeout: shared.config.timeout, ttl: None, trace: None };
        Self { bucket: Bucket::new(Arc::new(Handle::new(shared)), BUCKET_DEFAULT, defaults) }
    }

    pub(crate) fn with_level(self, level: Consistency) -> Self {
        Self { bucket: self.bucket.with_client_level(level) }
    }

    /// A bucket by name. It can be given defaults for its requests.
    pub fn bucket(&self, name: &str) -> Bucket {
        self.bucket.named(name)
    }

    /// Reads a key of the default bucket: `None` when it has no values.
    pub fn get(&self, key: impl IntoBytes) -> Get {
        self.bucket.get(key)
    }

    /// Writes a value in the default bucket. Without a context it replaces the versions that its coordinator has at
    /// that moment; at level `quorum`, those that a majority of the owners has.
    pub fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Put {
        self.bucket.put(key, value)
    }

    /// Deletes a key of the default bucket. Without a context it deletes the versions that a read at its level sees.
    pub fn delete(&self, key: impl IntoBytes) -> Delete {
        self.bucket.delete(key)
    }

    /// Whether a key of the default bucket has values, without reading them.
    pub fn exists(&self, key: impl IntoBytes) -> Exists {
        self.bucket.exists(key)
    }

    /// Reads many keys of the default bucket, with a result for each.
    pub fn get_many<K: IntoBytes>(&self, keys: impl IntoIterator<Item = K>) -> Batch<Option<Found>> {
        self.bucket.get_many(keys)
    }

    /// Writes many values in the default bucket, with a result for each; see [`Bucket::put_many`].
    pub fn put_many<E: Into<PutEntry>>(&self, entries: impl IntoIterator<Item = E>) -> Batch<Stored> {
        self.bucket.put_many(entries)
    }

    /// Deletes many keys of the default bucket, with a result for each; see [`Bucket::delete_many`].
    pub fn delete_many<E: Into<DeleteEntry>>(&self, entries: impl IntoIterator<Item = E>) -> Batch<Stored> {
        self.bucket.delete_many(entries)
    }

    /// Reads a key of the default bucket, merges its values, and replaces them with the result; see [`Bucket::update`].
    pub async fn update<V: IntoBytes>(
        &self,
        key: impl IntoBytes,
        merge: impl FnMut(&[bytes::Bytes]) -> V,
    ) -> Result<Stored, Error> {
        self.bucket.update(key, merge).await
    }

    /// The keys of the default bucket, partition by partition.
    pub fn scan(&self) -> Scan {
        self.bucket.scan()
    }

    /// The keys of every bucket, partition by partition.
    pub fn scan_all(&self) -> Scan {
        self.bucket.scan().all_buckets()
    }

    /// The layout that the client follows: nodes, partitions, owners.
    pub fn ring(&self) -> Arc<Layout> {
        self.shared().layout()
    }

    /// Which partition and owners a key of the default bucket has, and which nodes would coordinate its requests.
    pub async fn explain(&self, key: impl IntoBytes) -> Result<Explanation, Error> {
        self.bucket.explain(key).await
    }

    /// The client's statistics and its view of the nodes.
    pub async fn stats(&self) -> Result<Stats, Error> {
        crate::view::stats(self.shared()).await
    }

    /// The response time of each node, by node index in [`Client::ring`].
    pub async fn ping(&self) -> Vec<(NodeIndex, Result<Duration, Error>)> {
        let layout = self.ring();
        let count = u16::try_from(layout.members.len()).unwrap_or(u16::MAX);
        let ping = |at| async move { (NodeIndex(at), self.ping_node(NodeIndex(at)).await) };
        futures_util::future::join_all((0..count).map(ping)).await
    }

    /// The response time of one node.
    pub async fn ping_node(&self, node: NodeIndex) -> Result<Duration, Error> {
        let (id, budget) = (self.node(node).id()?, self.shared().config.timeout);
        self.shared().on_thread(0, move |driver| driver.ping(id, budget)).await?
    }

    /// The status that a node reports of itself.
    pub async fn status(&self, node: NodeIndex) -> Result<Status, Error> {
        self.node(node).status().await
    }

    /// Accepts no more operations, waits until those that were accepted have ended (by their timeouts at the latest),
    /// and closes the connections. All clones are closed with this one.
    pub async fn close(&self) {
        let ended = self.shared().ended();
        self.bucket.close_client();
        let _ = ended.await;
    }

    /// Submits an operation; every other form of call is built on this. `completer` is called with `token` when it has
    /// ended. The client sets the operation's id, and the value's hash if there is none. An error means that nothing
    /// was sent and that `completer` is not called.
    pub fn submit(
        &self,
        operation: Operation,
        deadline: Instant,
        token: u64,
        completer: Arc<dyn Completer>,
    ) -> Result<OpId, Error> {
        self.bucket.handle().submit(operation, deadline, None, token, completer)
    }

    /// Cancels an operation that has not ended: its completer is not called any more, unless it is being called at this
    /// moment. A write that was sent may still be carried out.
    pub fn cancel(&self, operation: OpId) {
        self.shared().cancel(operation);
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.bucket.handle().shared
    }

    pub(crate) fn own_bucket(&self) -> &Bucket {
        &self.bucket
    }
}

impl Builder {
    /// Connects: asks the addresses for the layout, in random order, until one has sent it. When one does not answer at
    /// once, the next is asked at the same time; one that does not answer in time is asked again until
    /// [`Builder::connect_within`] is over, unless the client fails fast. Addresses of two clusters are an error
    /// (`wrong_cluster`), whichever of them answers first.
    pub async fn connect(self) -> Result<Client, Error> {
        let (sender, receiver) = oneshot::channel();
        let level = self.client_level();
        // If the caller has dropped the future, dropping the client closes it.
        bootstrap::start(self.into_config()?, move |shared| {
            drop(sender.send(shared.map(|shared| Client::new(shared).with_level(level))));
        });
        receiver.await.map_err(|_| Error::internal("the I/O thread ended before it was ready"))?
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let layout = self.ring();
        formatter
            .debug_struct("Client")
            .field("epoch", &layout.epoch)
            .field("nodes", &layout.members.len())
            .finish_non_exhaustive()
    }
}
