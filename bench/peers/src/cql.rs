//! A minimal client for version 4 of Cassandra's native protocol, with only what the benchmark needs. The `scylla`
//! driver would add dozens of crates, and a licence that `deny.toml` does not allow.

use std::{
    io,
    sync::{Arc, Mutex},
};

use bytes::{Buf, BufMut, Bytes};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{mpsc, oneshot},
};

use crate::Outcome;

const VERSION: u8 = 4;

const ERROR: u8 = 0x00;
const STARTUP: u8 = 0x01;
const QUERY: u8 = 0x07;
const PREPARE: u8 = 0x09;
const EXECUTE: u8 = 0x0a;

/// The frame flag of a response that begins with warnings.
const WARNINGS: u8 = 0x08;
/// Query flags: values are bound, and the result omits its metadata.
const VALUES_WITHOUT_METADATA: u8 = 0x03;

/// A consistency level: how many replicas must respond.
#[derive(Clone, Copy)]
pub(crate) enum Level {
    Quorum = 4,
    All = 5,
}

struct Frame {
    flags: u8,
    opcode: u8,
    body: Bytes,
}

/// The caller that awaits a response on each stream ID. Empty once the connection has closed.
type Waiting = Arc<Mutex<Vec<Option<oneshot::Sender<Frame>>>>>;

/// A pipelined connection. Each request in flight has its own stream ID.
pub(crate) struct Connection {
    requests: mpsc::UnboundedSender<Vec<u8>>,
    waiting: Waiting,
}

impl Connection {
    pub(crate) async fn open(address: &str, streams: usize) -> Outcome<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (input, output) = socket.into_split();
        let (requests, queue) = mpsc::unbounded_channel();
        let waiting: Waiting = Arc::new(Mutex::new((0..streams).map(|_| None).collect()));
        let connection = Self { requests, waiting: waiting.clone() };
        tokio::spawn(send(queue, output));
        tokio::spawn(async move {
            let _ended = receive(input, &waiting).await;
            waiting.lock().expect("nothing panics with the lock").clear();
        });
        connection.call(0, STARTUP, b"\0\x01\0\x0bCQL_VERSION\0\x053.0.0").await?;
        Ok(connection)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.waiting.lock().expect("nothing panics with the lock").is_empty() || self.requests.is_closed()
    }

    /// Runs a statement without values, on the first stream.
    pub(crate) async fn query(&self, statement: &str) -> Outcome<()> {
        let mut body = Vec::new();
        put_long(&mut body, statement.as_bytes());
        body.put_u16(Level::Quorum as u16);
        body.put_u8(0);
        self.call(0, QUERY, &body).await.map(drop)
    }

    /// Prepares a statement, on the first stream, and returns its identifier.
    pub(crate) async fn prepare(&self, statement: &str) -> Outcome<Bytes> {
        let mut body = Vec::new();
        put_long(&mut body, statement.as_bytes());
        let mut result = self.call(0, PREPARE, &body).await?;
        let _kind = result.try_get_u32()?;
        take_short(&mut result)
    }

    /// Runs a prepared statement, and returns the result.
    pub(crate) async fn execute(&self, stream: usize, id: &[u8], level: Level, values: &[&[u8]]) -> Outcome<Bytes> {
        let mut body = Vec::with_capacity(256);
        body.put_u16(id.len() as u16);
        body.put_slice(id);
        body.put_u16(level as u16);
        body.put_u8(VALUES_WITHOUT_METADATA);
        body.put_u16(values.len() as u16);
        values.iter().for_each(|value| put_long(&mut body, value));
        self.call(stream, EXECUTE, &body).await
    }

    async fn call(&self, stream: usize, opcode: u8, body: &[u8]) -> Outcome<Bytes> {
        const ENDED: &str = "the connection to Cassandra has ended";
        let mut request = Vec::with_capacity(9 + body.len());
        request.put_slice(&[VERSION, 0]);
        request.put_i16(stream.try_into()?);
        request.put_u8(opcode);
        put_long(&mut request, body);
        let (sender, answer) = oneshot::channel();
        *self.waiting.lock().expect("nothing panics with the lock").get_mut(stream).ok_or(ENDED)? = Some(sender);
        self.requests.send(request).map_err(|_| ENDED)?;
        let Frame { flags, opcode, mut body } = answer.await.map_err(|_| ENDED)?;
        if flags & WARNINGS != 0 {
            for _ in 0..body.try_get_u16()? {
                take_short(&mut body)?;
            }
        }
        if opcode == ERROR {
            let code = body.try_get_u32()?;
            return Err(format!("error {code:#x}: {}", String::from_utf8_lossy(&take_short(&mut body)?)).into());
        }
        Ok(body)
    }
}

/// Calls `found` for each row in a result of `execute` that has one column.
pub(crate) fn rows(mut result: Bytes, mut found: impl FnMut(&[u8])) -> Outcome<()> {
    let (_kind, _flags, _columns) = (result.try_get_u32()?, result.try_get_u32()?, result.try_get_u32()?);
    for _ in 0..result.try_get_u32()? {
        let length = result.try_get_u32()? as usize;
        found(result.get(..length).ok_or("a row is null or truncated")?);
        result.advance(length);
    }
    Ok(())
}

/// Writes all requests that wait at once.
async fn send(mut queue: mpsc::UnboundedReceiver<Vec<u8>>, mut output: OwnedWriteHalf) -> io::Result<()> {
    let mut requests = Vec::new();
    while queue.recv_many(&mut requests, usize::MAX).await > 0 {
        output.write_all(&requests.concat()).await?;
        requests.clear();
    }
    Ok(())
}

async fn receive(input: OwnedReadHalf, waiting: &Waiting) -> io::Result<()> {
    let mut input = BufReader::with_capacity(64 << 10, input);
    loop {
        let (_version, flags) = (input.read_u8().await?, input.read_u8().await?);
        let (stream, opcode) = (input.read_u16().await?, input.read_u8().await?);
        let mut body = vec![0; input.read_u32().await? as usize];
        input.read_exact(&mut body).await?;
        let mut waiting = waiting.lock().expect("nothing panics with the lock");
        if let Some(sender) = waiting.get_mut(usize::from(stream)).and_then(Option::take) {
            // Fails if the run has ended without this answer.
            let _ = sender.send(Frame { flags, opcode, body: body.into() });
        }
    }
}

/// Bytes behind a length of four bytes.
fn put_long(output: &mut Vec<u8>, bytes: &[u8]) {
    output.put_u32(bytes.len() as u32);
    output.put_slice(bytes);
}

/// Bytes behind a length of two bytes.
fn take_short(input: &mut Bytes) -> Outcome<Bytes> {
    let length = usize::from(input.try_get_u16()?);
    if length > input.len() { Err("an answer of Cassandra is cut short".into()) } else { Ok(input.split_to(length)) }
}
