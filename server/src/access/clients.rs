//! The clients that are connected to this node: who they are, and how much they do.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use schema::convert::{ClientsRequest, ConnectedClient};
use tokio::sync::Notify;

use super::{Origin, shown};

#[derive(Default)]
pub struct Clients {
    entries: Arc<Mutex<BTreeMap<u64, Arc<Client>>>>,
    next: AtomicU64,
}

/// A connected client, as all threads see it.
pub(crate) struct Client {
    user: String,
    address: String,
    client: String,
    is_encrypted: bool,
    since: Instant,
    operations: AtomicU64,
    bytes: AtomicU64,
    is_ended: AtomicBool,
    /// Notified when the connection is to end.
    end: Notify,
}

/// The entry of a connection, which goes with it.
pub(super) struct Registration {
    entries: Arc<Mutex<BTreeMap<u64, Arc<Client>>>>,
    number: u64,
    client: Arc<Client>,
}

impl Client {
    pub(super) fn new(user: String, origin: &Origin, client: &str) -> Self {
        Self {
            user,
            address: origin.address.to_string(),
            client: client.to_owned(),
            is_encrypted: origin.is_encrypted,
            since: Instant::now(),
            operations: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            is_ended: AtomicBool::new(false),
            end: Notify::new(),
        }
    }

    pub(super) fn count(&self, operations: u64, bytes: u64) {
        self.operations.fetch_add(operations, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Waits until an operator ends the client's connection.
    pub(super) fn ended(self: &Arc<Self>) -> impl Future<Output = ()> + 'static {
        let client = Arc::clone(self);
        async move { client.end.notified().await }
    }

    fn is_meant(&self, request: &ClientsRequest) -> bool {
        let host = self.address.rsplit_once(':').map_or(&*self.address, |(host, _)| host);
        let is_there = request.end_address == self.address || request.end_address == host;
        request.end_user == shown(&self.user) || !request.end_address.is_empty() && is_there
    }
}

impl Clients {
    /// Adds a client for as long as its registration lasts.
    pub(super) fn register(&self, client: Client) -> Registration {
        let (number, client) = (self.next.fetch_add(1, Ordering::Relaxed), Arc::new(client));
        lock(&self.entries).insert(number, Arc::clone(&client));
        Registration { entries: Arc::clone(&self.entries), number, client }
    }

    /// The clients, after ending connections if some are named.
    pub fn list(&self, request: &ClientsRequest) -> Vec<ConnectedClient> {
        let clients: Vec<Arc<Client>> = lock(&self.entries).values().map(Arc::clone).collect();
        for client in clients.iter().filter(|client| client.is_meant(request)) {
            client.is_ended.store(true, Ordering::Relaxed);
            client.end.notify_one();
        }
        let entry = |client: &Arc<Client>| ConnectedClient {
            user: client.user.clone(),
            address: client.address.clone(),
            client: client.client.clone(),
            seconds: client.since.elapsed().as_secs(),
            operations: client.operations.load(Ordering::Relaxed),
            bytes: client.bytes.load(Ordering::Relaxed),
            is_encrypted: client.is_encrypted,
            is_ended: client.is_ended.load(Ordering::Relaxed),
        };
        clients.iter().map(entry).collect()
    }
}

impl Registration {
    pub(super) fn client(&self) -> &Arc<Client> {
        &self.client
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.entries).remove(&self.number);
    }
}

fn lock(entries: &Mutex<BTreeMap<u64, Arc<Client>>>) -> MutexGuard<'_, BTreeMap<u64, Arc<Client>>> {
    entries.lock().unwrap_or_else(PoisonError::into_inner)
}
