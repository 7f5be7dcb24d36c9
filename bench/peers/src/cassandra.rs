//! The benchmark's Cassandra client, which uses prepared statements at `QUORUM`. Every node has a replica, and a
//! Quorate group (keys that are stored together in order) maps to a Cassandra partition.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::time::sleep;

use crate::{
    Outcome,
    cql::{self, Connection, Level},
    store::{Item, Slot, Store},
};

/// The table definitions. Compression is off, because the values are random.
const TABLES: [&str; 2] = [
    "pairs (key blob PRIMARY KEY, value blob) WITH compression = {'enabled': false}",
    "items (name blob, key blob, value blob, PRIMARY KEY (name, key)) WITH compression = {'enabled': false}",
];
const PUT: &str = "INSERT INTO bench.pairs (key, value) VALUES (?, ?)";
const GET: &str = "SELECT value FROM bench.pairs WHERE key = ?";
const INSERT: &str = "INSERT INTO bench.items (name, key, value) VALUES (?, ?, ?)";
const SCAN: &str = "SELECT value FROM bench.items WHERE name = ? AND key >= ? LIMIT ?";

/// How long the nodes may take to discover each other and agree on the schema.
const AGREEMENT: Duration = Duration::from_secs(45);

/// How often the nodes are polled for schema agreement.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// The Cassandra client: one connection per node, with the slots (concurrent tasks) spread over the connections.
pub(crate) struct Cassandra(Vec<Node>);

struct Node {
    connection: Connection,
    put: Bytes,
    get: Bytes,
    insert: Bytes,
    scan: Bytes,
}

impl Cassandra {
    /// Creates the tables, and waits until every node can write to all nodes. `endpoints` is comma-separated.
    pub(crate) async fn connect(endpoints: &str, in_flight: usize) -> Outcome<Self> {
        let began = Instant::now();
        loop {
            match Self::attempt(endpoints, in_flight).await {
                Err(_) if began.elapsed() < AGREEMENT => sleep(ASK_EVERY).await,
                ended => return ended,
            }
        }
    }

    async fn attempt(endpoints: &str, in_flight: usize) -> Outcome<Self> {
        let replicas = endpoints.split(',').count();
        let replication = format!("{{'class': 'SimpleStrategy', 'replication_factor': {replicas}}}");
        let keyspace = format!("CREATE KEYSPACE IF NOT EXISTS bench WITH replication = {replication}");
        let mut nodes = Vec::new();
        for endpoint in endpoints.split(',') {
            let connection = Connection::open(endpoint, in_flight).await?;
            if nodes.is_empty() {
                connection.query(&keyspace).await?;
                for table in TABLES {
                    connection.query(&format!("CREATE TABLE IF NOT EXISTS bench.{table}")).await?;
                }
            }
            let (put, get) = (connection.prepare(PUT).await?, connection.prepare(GET).await?);
            let (insert, scan) = (connection.prepare(INSERT).await?, connection.prepare(SCAN).await?);
            nodes.push(Node { connection, put, get, insert, scan });
        }
        for Node { connection, put, .. } in &nodes {
            connection.execute(0, put, Level::All, &[b"ready", b""]).await?;
        }
        Ok(Self(nodes))
    }

    /// Moves on to the next node if a connection is lost, as Cassandra's drivers do with idempotent statements.
    async fn execute(&self, slot: Slot, statement: fn(&Node) -> &Bytes, values: &[&[u8]]) -> Outcome<Bytes> {
        for node in self.0.iter().cycle().skip(slot % self.0.len()).take(self.0.len()) {
            match node.connection.execute(slot, statement(node), Level::Quorum, values).await {
                Err(_) if node.connection.is_closed() => {}
                result => return result,
            }
        }
        Err("all connections to Cassandra are closed".into())
    }
}

impl Store for Cassandra {
    async fn get(&self, slot: Slot, key: Bytes, found: impl FnMut(&[u8])) -> Outcome<()> {
        cql::rows(self.execute(slot, |node| &node.get, &[&key]).await?, found)
    }

    async fn put(&self, slot: Slot, key: Bytes, value: Bytes) -> Outcome<()> {
        self.execute(slot, |node| &node.put, &[&key, &value]).await.map(drop)
    }

    async fn insert(&self, slot: Slot, item: Item, value: Bytes) -> Outcome<()> {
        self.execute(slot, |node| &node.insert, &[&item.group, &item.sort_key, &value]).await.map(drop)
    }

    async fn scan(&self, slot: Slot, start: Item, limit: u32, found: impl FnMut(&[u8])) -> Outcome<()> {
        let values = [&start.group[..], &start.sort_key, &limit.to_be_bytes()];
        cql::rows(self.execute(slot, |node| &node.scan, &values).await?, found)
    }
}
