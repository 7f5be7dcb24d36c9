//! Tracks the clients that are connected to this node, with their identities and request rates.
//!
//! Rates cover the current period and the one before it. They include connections that have closed in that time, or a
//! client that connects for each request would never be seen.

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    ops::{Add, Sub},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use reports::diagnosis::{ClientRate, client_name};
use schema::convert::{ClientsRequest, ConnectedClient};
use tokio::sync::Notify;

use super::{Origin, shown};

/// The measurement period: long enough to catch a client that works in bursts, and short enough to show the effect of a
/// new limit.
const PERIOD: Duration = Duration::from_secs(5);

/// Minimum time over which a rate is computed. Otherwise a new connection's first request would look like a high rate.
const RATE_TIME_MIN: Duration = Duration::from_secs(1);

/// Maximum number of clients whose closed connections are counted separately. Further ones are added up as [`OTHERS`].
const CLOSED_MAX: usize = 1_024;

const OTHERS: &str = "(other clients)";

/// Maximum number of rates in a report: up to a few megabytes of JSON.
const RATES_MAX: usize = 8_192;

/// `User-Agent` headers are truncated to this length: enough for a library and its version, though not for a browser's.
const AGENT_CHARACTERS_MAX: usize = 64;

#[derive(Default)]
pub struct Clients {
    registry: Arc<Mutex<Registry>>,
    next: AtomicU64,
}

/// The identity of a connection's client.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Identity {
    pub(crate) user: String,
    pub(crate) address: SocketAddr,
    client: String,
    /// The `User-Agent` of an HTTP connection.
    agent: String,
    is_encrypted: bool,
}

/// A connected client, as all threads see it.
pub(crate) struct Client {
    pub(super) identity: Arc<Identity>,
    since: Instant,
    operations: AtomicU64,
    bytes: AtomicU64,
    is_ended: AtomicBool,
    /// Notified when the connection should be closed.
    end: Notify,
}

/// A connection's entry in the list of clients, which is removed when the connection closes.
pub(super) struct Registration {
    registry: Arc<Mutex<Registry>>,
    number: u64,
    client: Arc<Client>,
}

/// Each array has an element for the previous period and one for the current period.
struct Registry {
    starts: [Instant; 2],
    /// With their totals at the start of each period.
    open: BTreeMap<u64, (Arc<Client>, [Work; 2])>,
    /// The work of closed connections in each period, by their identity without the port.
    closed: HashMap<Identity, [Work; 2]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Work {
    operations: u64,
    bytes: u64,
}

impl Identity {
    pub(super) fn new(user: &str, origin: &Origin, client: &str, agent: &str) -> Self {
        Self {
            user: user.to_owned(),
            address: origin.address,
            client: client.to_owned(),
            agent: agent.chars().take(AGENT_CHARACTERS_MAX).collect(),
            is_encrypted: origin.is_encrypted,
        }
    }

    pub(crate) fn name(&self) -> String {
        client_name(&self.client, &self.agent)
    }

    fn rate(&self, work: Work, time: Duration, is_closed: bool) -> ClientRate {
        let seconds = time.max(RATE_TIME_MIN).as_secs_f64();
        ClientRate {
            user: self.user.clone(),
            address: self.address.to_string(),
            client: self.client.clone(),
            agent: self.agent.clone(),
            is_encrypted: self.is_encrypted,
            is_closed,
            operations_per_second: work.operations as f64 / seconds,
            bytes_per_second: work.bytes as f64 / seconds,
        }
    }
}

impl Client {
    pub(super) fn new(identity: Identity) -> Self {
        Self {
            identity: Arc::new(identity),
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

    fn total(&self) -> Work {
        Work { operations: self.operations.load(Ordering::Relaxed), bytes: self.bytes.load(Ordering::Relaxed) }
    }

    fn is_meant(&self, request: &ClientsRequest) -> bool {
        let address = self.identity.address.to_string();
        let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host);
        let is_there = request.end_address == address || request.end_address == host;
        request.end_user == shown(&self.identity.user) || !request.end_address.is_empty() && is_there
    }
}

impl Clients {
    /// Adds a client for as long as its registration lasts.
    pub(super) fn register(&self, client: Client) -> Registration {
        let (number, client) = (self.next.fetch_add(1, Ordering::Relaxed), Arc::new(client));
        self.registry.lock().open.insert(number, (Arc::clone(&client), Default::default()));
        Registration { registry: Arc::clone(&self.registry), number, client }
    }

    /// The clients, after ending connections if some are named.
    pub fn list(&self, request: &ClientsRequest) -> Vec<ConnectedClient> {
        let clients: Vec<_> = self.registry.lock().open.values().map(|(client, _)| Arc::clone(client)).collect();
        for client in clients.iter().filter(|client| client.is_meant(request)) {
            client.is_ended.store(true, Ordering::Relaxed);
            client.end.notify_one();
        }
        let entry = |client: &Arc<Client>| {
            let (identity, Work { operations, bytes }) = (&client.identity, client.total());
            ConnectedClient {
                user: identity.user.clone(),
                address: identity.address.to_string(),
                client: identity.client.clone(),
                seconds: client.since.elapsed().as_secs(),
                operations,
                bytes,
                is_encrypted: identity.is_encrypted,
                is_ended: client.is_ended.load(Ordering::Relaxed),
            }
        };
        clients.iter().map(entry).collect()
    }

    /// Begins the next period, if that is due.
    pub(crate) fn sample(&self, now: Instant) {
        let Registry { starts, open, closed } = &mut *self.registry.lock();
        if now.saturating_duration_since(starts[1]) < PERIOD {
            return;
        }
        *starts = [starts[1], now];
        open.values_mut().for_each(|(client, totals)| *totals = [totals[1], client.total()]);
        closed.retain(|_, work| {
            *work = [work[1], Work::default()];
            work[0] != Work::default()
        });
    }

    /// The recent rates, busiest first. An idle connection is left out unless it has an agent to report.
    pub fn rates(&self, now: Instant) -> Vec<ClientRate> {
        let registry = self.registry.lock();
        let since = |start: Instant| now.saturating_duration_since(start.max(registry.starts[0]));
        let open = registry.open.values().filter_map(|(client, totals)| {
            let (identity, work) = (&client.identity, client.total() - totals[0]);
            let is_reported = work != Work::default() || !identity.agent.is_empty();
            is_reported.then(|| identity.rate(work, since(client.since), false))
        });
        let closed = registry.closed.iter();
        let closed = closed.map(|(identity, work)| identity.rate(work[0] + work[1], since(registry.starts[0]), true));
        let mut rates: Vec<ClientRate> = open.chain(closed).collect();
        drop(registry);
        rates.sort_by(|one, other| other.operations_per_second.total_cmp(&one.operations_per_second));
        rates.truncate(RATES_MAX);
        rates
    }
}

impl Registration {
    pub(super) fn client(&self) -> &Arc<Client> {
        &self.client
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Registry { open, closed, .. } = &mut *self.registry.lock();
        let Some((client, totals)) = open.remove(&self.number) else { return };
        if client.total() == totals[0] {
            return;
        }
        let mut identity = Identity::clone(&client.identity);
        identity.address.set_port(0);
        if closed.len() >= CLOSED_MAX && !closed.contains_key(&identity) {
            let origin = Origin { address: ([0; 4], 0).into(), is_encrypted: false, certificate: None };
            identity = Identity::new("", &origin, OTHERS, "");
        }
        let work = closed.entry(identity).or_default();
        *work = [work[0] + (totals[1] - totals[0]), work[1] + (client.total() - totals[1])];
    }
}

impl Default for Registry {
    fn default() -> Self {
        Self { starts: [Instant::now(); 2], open: BTreeMap::new(), closed: HashMap::new() }
    }
}

impl Add for Work {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { operations: self.operations + other.operations, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Work {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { operations: self.operations - other.operations, bytes: self.bytes - other.bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::{CLOSED_MAX, Client, Clients, Identity, Instant, OTHERS, Origin, PERIOD, Registration};

    fn connect(clients: &Clients, name: &str, port: u16, operations: u64) -> Registration {
        let origin = Origin { address: ([10, 0, 0, 1], port).into(), is_encrypted: false, certificate: None };
        let registration = clients.register(Client::new(Identity::new("ann", &origin, name, "")));
        registration.client().count(operations, 0);
        registration
    }

    fn rates(clients: &Clients, now: Instant) -> Vec<(String, u64)> {
        clients.rates(now).into_iter().map(|rate| (rate.client, rate.operations_per_second.round() as u64)).collect()
    }

    #[test]
    fn rates_cover_the_last_two_periods_and_include_closed_connections() {
        let clients = Clients::default();
        let (_formerly_busy, steady) = (connect(&clients, "old", 1, 1_000_000), connect(&clients, "steady", 2, 7));
        let start = Instant::now() + PERIOD;
        clients.sample(start);
        steady.client().count(50, 0);
        (0..100).for_each(|port| drop(connect(&clients, "script", port, 2)));
        clients.sample(start + PERIOD);
        steady.client().count(50, 0);
        assert_eq!(rates(&clients, start + 2 * PERIOD), [("script".to_owned(), 20), ("steady".to_owned(), 10)]);
        drop(steady);
        clients.sample(start + 2 * PERIOD);
        assert_eq!(rates(&clients, start + 3 * PERIOD), [("steady".to_owned(), 5)]);
        clients.sample(start + 3 * PERIOD);
        assert_eq!(rates(&clients, start + 3 * PERIOD), []);
    }

    #[test]
    fn closed_connections_beyond_the_bound_are_added_up() {
        let clients = Clients::default();
        (0..CLOSED_MAX + 2).for_each(|name| drop(connect(&clients, &name.to_string(), 1, 1)));
        let rates = clients.rates(Instant::now());
        assert_eq!((rates.len(), &*rates[0].client), (CLOSED_MAX + 1, OTHERS));
    }
}
