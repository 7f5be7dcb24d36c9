//! The benchmark's Valkey client, built on the `redis` crate. A Quorate group (keys that are stored together in order)
//! maps to a sorted set, in which each member is a sort key followed by its value.
//!
//! `WAITAOF` blocks its connection, so reads have their own, and all waiting writes share one `WAITAOF`.

use bytes::Bytes;
use redis::{AsyncConnectionConfig, Client, Cmd, Value, aio::MultiplexedConnection, cmd};
use tokio::sync::{mpsc, oneshot};

use crate::{
    Outcome, TIMEOUT,
    failover::Member,
    store::{Item, Slot, Store},
};

/// The connection pool size: enough for batches to overlap.
pub(crate) const POOL_SIZE: usize = 4;

type Write = (Cmd, oneshot::Sender<Result<(), String>>);

pub(crate) struct Valkey {
    readers: Vec<MultiplexedConnection>,
    writers: Vec<mpsc::UnboundedSender<Write>>,
}

impl Valkey {
    /// Opens `connections` pipelined connections for reads, and as many for writes. The first endpoint is the primary.
    pub(crate) async fn connect(endpoints: &str, connections: usize, in_flight: usize) -> Outcome<Self> {
        let (primary, replicas) = endpoints.split_once(',').unwrap_or((endpoints, ""));
        Self::connect_to(primary, !replicas.is_empty(), connections, in_flight).await
    }

    async fn connect_to(primary: &str, is_replicated: bool, connections: usize, in_flight: usize) -> Outcome<Self> {
        let client = Client::open(format!("redis://{primary}/"))?;
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(TIMEOUT))
            .set_response_timeout(None)
            .set_pipeline_buffer_size(in_flight);
        let open = || client.get_multiplexed_async_connection_with_config(&config);
        let (mut readers, mut writers) = (Vec::new(), Vec::new());
        for _ in 0..connections {
            readers.push(open().await?);
            let (writer, queue) = mpsc::unbounded_channel();
            tokio::spawn(write_batches(open().await?, queue, is_replicated));
            writers.push(writer);
        }
        Ok(Self { readers, writers })
    }

    fn reader(&self, slot: Slot) -> MultiplexedConnection {
        self.readers[slot % self.readers.len()].clone()
    }

    async fn write(&self, slot: Slot, command: Cmd) -> Outcome<()> {
        let (sender, result) = oneshot::channel();
        self.writers[slot % self.writers.len()].send((command, sender))?;
        Ok(result.await??)
    }
}

impl Member for Valkey {
    async fn open(endpoint: &str, in_flight: usize) -> Outcome<Self> {
        Self::connect_to(endpoint, true, POOL_SIZE, in_flight).await
    }

    /// Queries the role on the oldest connection, so that the check fails if Sentinel has closed any connection.
    async fn is_leader(&self) -> Outcome<bool> {
        Ok(cmd("INFO").arg("replication").query_async::<String>(&mut self.reader(0)).await?.contains("role:master"))
    }
}

impl Store for Valkey {
    async fn get(&self, slot: Slot, key: Bytes, found: impl FnMut(&[u8])) -> Outcome<()> {
        let value: Option<Vec<u8>> = cmd("GET").arg(&key[..]).query_async(&mut self.reader(slot)).await?;
        value.as_deref().into_iter().for_each(found);
        Ok(())
    }

    async fn put(&self, slot: Slot, key: Bytes, value: Bytes) -> Outcome<()> {
        self.write(slot, Cmd::set(&key[..], &value[..])).await
    }

    async fn insert(&self, slot: Slot, item: Item, value: Bytes) -> Outcome<()> {
        self.write(slot, Cmd::zadd(&item.group[..], [item.sort_key, value].concat(), 0)).await
    }

    async fn scan(&self, slot: Slot, start: Item, limit: u32, mut found: impl FnMut(&[u8])) -> Outcome<()> {
        let from = [b"[", &start.sort_key[..]].concat();
        let range = Cmd::zrangebylex_limit(&start.group[..], from, "+", 0, limit as isize);
        for member in range.query_async::<Vec<Vec<u8>>>(&mut self.reader(slot)).await? {
            found(member.get(start.sort_key.len()..).unwrap_or_default());
        }
        Ok(())
    }
}

async fn write_batches(
    mut connection: MultiplexedConnection,
    mut queue: mpsc::UnboundedReceiver<Write>,
    is_replicated: bool,
) {
    let mut writes = Vec::new();
    while queue.recv_many(&mut writes, usize::MAX).await > 0 {
        let (mut batch, mut senders) = (redis::pipe(), Vec::with_capacity(writes.len()));
        for (command, sender) in writes.drain(..) {
            batch.add_command(command);
            senders.push(sender);
        }
        if is_replicated {
            // A replica reports its flushed offset only when asked, or once a second, and the first request reaches it
            // before it has flushed. With WAIT in front, WAITAOF asks again instead of stalling.
            batch.cmd("WAIT").arg(1).arg(0);
            // Without a timeout, it returns only when the primary and one replica have flushed.
            batch.cmd("WAITAOF").arg(1).arg(1).arg(0);
        }
        let result = batch.query_async::<Value>(&mut connection).await.map(drop).map_err(|error| error.to_string());
        for sender in senders {
            // Fails if the run has given up on this write.
            let _ = sender.send(result.clone());
        }
    }
}
