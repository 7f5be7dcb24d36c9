//! Cassandra, through prepared statements at `QUORUM` on a table of keys and values, of which every node has a replica.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_bench::{load::Target, measure::OperationResult, slots::Slot};
use tokio::time::sleep;

use crate::{
    Outcome,
    cql::{self, Connection, Level},
    failed,
};

const TABLE: &str = "CREATE TABLE IF NOT EXISTS bench.pairs (key blob PRIMARY KEY, value blob)";
const PUT: &str = "INSERT INTO bench.pairs (key, value) VALUES (?, ?)";
const GET: &str = "SELECT value FROM bench.pairs WHERE key = ?";

/// How long the nodes may take to learn of each other and of the table.
const AGREEMENT: Duration = Duration::from_secs(45);

/// How often they are asked.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// A connection to each node, with the slots spread over them.
pub(crate) struct Cassandra(Vec<Node>);

struct Node {
    connection: Connection,
    put: Bytes,
    get: Bytes,
}

impl Cassandra {
    /// Creates the table, and waits until the nodes, whose addresses have commas between them, all write to all.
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
                connection.query(TABLE).await?;
            }
            let (put, get) = (connection.prepare(PUT).await?, connection.prepare(GET).await?);
            nodes.push(Node { connection, put, get });
        }
        for Node { connection, put, .. } in &nodes {
            connection.execute(0, put, Level::All, &[b"ready", b""]).await?;
        }
        Ok(Self(nodes))
    }

    fn node(&self, slot: Slot) -> &Node {
        &self.0[slot % self.0.len()]
    }
}

impl Target for Cassandra {
    async fn read(&self, slot: Slot, key: Bytes, value_bytes: usize) -> OperationResult {
        let Node { connection, get, .. } = self.node(slot);
        match connection.execute(slot, get, Level::Quorum, &[&key]).await.and_then(cql::first_length) {
            Ok(Some(length)) if length == value_bytes => OperationResult::Well,
            Ok(Some(_)) => OperationResult::Wrong("length"),
            Ok(None) => OperationResult::Wrong("not_found"),
            Err(error) => failed(&error),
        }
    }

    async fn write(&self, slot: Slot, key: Bytes, value: Bytes) -> OperationResult {
        let Node { connection, put, .. } = self.node(slot);
        match connection.execute(slot, put, Level::Quorum, &[&key, &value]).await {
            Ok(_) => OperationResult::Well,
            Err(error) => failed(&error),
        }
    }
}
