//! Reads a connection's requests, runs them in order, and writes their replies.
//!
//! It keeps reading while replies are unread, because many clients send a whole pipeline before they read.

use std::{collections::VecDeque, future::poll_fn, io, pin::Pin, rc::Rc, task::Poll, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::{FutureExt, future::LocalBoxFuture};
use tokio::{
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf, split},
    select,
    sync::watch,
    time::{Instant, sleep, timeout},
};
use wire::Socket;

use crate::{
    BUFFER_BYTES_MAX,
    memory::Share,
    reply::{Reply, TOO_LARGE, error},
    request::{Malformed, Parser},
    server::Shared,
    session::{Action, Session},
};

/// Maximum number of commands in flight per connection. Their replies are held in memory until they can be sent in
/// order.
const PIPELINE_MAX: usize = 64;

/// An idle connection keeps a buffer of `READ_BYTES`, and none larger than `KEPT_BYTES_MAX`.
const READ_BYTES: usize = 4 << 10;
const KEPT_BYTES_MAX: usize = 8 << 10;

/// How long a caller may leave its replies unread while the reply buffer is full or the connection is closing.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a socket stays open after its last reply. Input on a closed socket triggers a TCP reset, which discards
/// unread replies.
const LINGER: Duration = Duration::from_secs(5);

/// The idle timeout for callers that have not authenticated with the cluster.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

struct Connection {
    shared: Rc<Shared>,
    session: Session,
    reader: ReadHalf<Socket>,
    writer: WriteHalf<Socket>,
    parser: Parser,
    input: BytesMut,
    output: BytesMut,
    /// Whether the writer must be flushed, because TLS has a buffer of its own.
    needs_flush: bool,
    /// The names and future replies of the commands in flight, and the key of the last.
    pending: VecDeque<(Bytes, LocalBoxFuture<'static, Reply>)>,
    last_key: Bytes,
    /// The requests since the input was last exhausted.
    batch_requests: usize,
    answered_at: Instant,
    memory: Share,
}

pub(crate) async fn serve(
    socket: Socket,
    shared: Rc<Shared>,
    is_trusted: bool,
    mut draining: watch::Receiver<bool>,
) -> io::Result<()> {
    let (reader, writer) = split(socket);
    let mut connection = Connection {
        session: Session::new(Rc::clone(&shared), is_trusted),
        memory: Share::of(&shared.metrics.buffered_bytes),
        shared,
        reader,
        writer,
        parser: Parser::default(),
        input: BytesMut::new(),
        output: BytesMut::new(),
        needs_flush: false,
        pending: VecDeque::new(),
        last_key: Bytes::new(),
        batch_requests: 0,
        answered_at: Instant::now(),
    };
    while connection.receive(&mut draining).await? && connection.answer_all(&draining).await? {}
    connection.send_until(0).await?;
    connection.writer.shutdown().await?;
    let linger = LINGER.saturating_sub(connection.answered_at.elapsed());
    drop(timeout(linger, tokio::io::copy(&mut connection.reader, &mut tokio::io::sink())).await);
    Ok(())
}

impl Connection {
    /// Sends replies until more input arrives. Returns `false` if none will.
    async fn receive(&mut self, draining: &mut watch::Receiver<bool>) -> io::Result<bool> {
        loop {
            self.check_memory()?;
            self.input.reserve(READ_BYTES);
            let has_output = !self.output.is_empty() || self.needs_flush;
            select! {
                biased;
                sent = send(&mut self.writer, &mut self.output, &mut self.needs_flush), if has_output => sent?,
                _ = draining.wait_for(|is_draining| *is_draining) => return Ok(false),
                read = self.reader.read_buf(&mut self.input) => return Ok(read? > 0),
                () = sleep(LOGIN_TIMEOUT), if !self.session.is_admitted() => return Ok(false),
            }
        }
    }

    /// Answers the complete requests. Returns whether the connection stays open.
    async fn answer_all(&mut self, draining: &watch::Receiver<bool>) -> io::Result<bool> {
        let is_large = self.input.capacity() > KEPT_BYTES_MAX;
        self.batch_requests = 0;
        while !self.session.has_quit && !*draining.borrow() {
            let request = match self.parser.next(&mut self.input, self.session.request_bytes_max()) {
                Ok(Some(request)) => request,
                Ok(None) if self.pending.is_empty() => break,
                // That may read more input.
                Ok(None) => {
                    self.finish_pending(0).await?;
                    continue;
                }
                Err(Malformed(reason)) => {
                    self.finish_pending(0).await?;
                    self.shared.metrics.refuse(b"protocol", reason);
                    error(format!("ERR Protocol error: {reason}")).encode(self.session.protocol, &mut self.output);
                    return Ok(false);
                }
            };
            self.batch_requests += 1;
            self.answer(request).await?;
        }
        self.finish_pending(0).await?;
        if is_large && self.input.is_empty() {
            self.input = BytesMut::new();
        }
        Ok(!self.session.has_quit)
    }

    async fn answer(&mut self, request: Vec<Bytes>) -> io::Result<()> {
        let name = request[0].clone();
        match self.session.classify(request) {
            Action::OnKey(key, plan, queues) => {
                // The queue of a key keeps the order of its own commands.
                let may_overlap = key == self.last_key || self.session.has_independent_keys();
                self.finish_pending(if may_overlap { PIPELINE_MAX - 1 } else { 0 }).await?;
                self.pending.push_back((name, plan.start(&queues, key.clone()).boxed_local()));
                self.last_key = key;
                Ok(())
            }
            Action::Alone(request) => {
                self.finish_pending(0).await?;
                // Boxed, so that an idle connection does not hold its state.
                let reply = Box::pin(self.session.execute(request)).await;
                self.add_reply(&name, reply).await
            }
        }
    }

    async fn finish_pending(&mut self, left: usize) -> io::Result<()> {
        while self.pending.len() > left {
            let Some((name, mut reply)) = self.pending.pop_front() else { break };
            let reply = match (&mut reply).now_or_never() {
                Some(reply) => reply,
                None => {
                    // Earlier replies need not wait for this one.
                    send(&mut self.writer, &mut self.output, &mut self.needs_flush).now_or_never().transpose()?;
                    reply.await
                }
            };
            self.add_reply(&name, reply).await?;
        }
        Ok(())
    }

    async fn add_reply(&mut self, name: &[u8], reply: Reply) -> io::Result<()> {
        let reply = if reply.bytes() > BUFFER_BYTES_MAX { TOO_LARGE } else { reply };
        self.shared.metrics.count(name, &reply);
        let reply = match reply {
            // go-redis would repeat the whole pipeline, including the commands that have succeeded.
            Reply::Error(text) if text.starts_with("TRYAGAIN") && self.is_pipelined() => {
                error(text.replacen("TRYAGAIN", "UNAVAILABLE", 1))
            }
            reply => reply,
        };
        self.answered_at = Instant::now();
        reply.encode(self.session.protocol, &mut self.output);
        drop(reply);
        self.check_memory()?;
        self.send_until(BUFFER_BYTES_MAX).await
    }

    fn is_pipelined(&mut self) -> bool {
        // More may have arrived meanwhile. An error or the end of the input shows again at the next read.
        if self.input.is_empty() {
            drop(self.reader.read_buf(&mut self.input).now_or_never());
        }
        self.batch_requests > 1 || !self.input.is_empty() || self.parser.bytes() > 0
    }

    async fn send_until(&mut self, left_bytes: usize) -> io::Result<()> {
        while self.output.len() > left_bytes || left_bytes == 0 && self.needs_flush {
            let sent = timeout(STALL_TIMEOUT, send(&mut self.writer, &mut self.output, &mut self.needs_flush)).await;
            sent.inspect_err(|_| self.shared.metrics.refuse(b"buffers", "a caller did not read its replies"))??;
        }
        Ok(())
    }

    fn check_memory(&mut self) -> io::Result<()> {
        let bytes = self.parser.bytes() + self.input.len() + self.output.len() + self.session.queued_bytes();
        if !self.memory.resize(bytes) {
            let reason = "requests and unread replies fill the proxy's memory; a connection was closed";
            self.shared.metrics.refuse(b"buffers", reason);
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        Ok(())
    }
}

/// Makes some progress with the output. It can be cancelled without loss.
async fn send(writer: &mut WriteHalf<Socket>, output: &mut BytesMut, needs_flush: &mut bool) -> io::Result<()> {
    poll_fn(|context| {
        if output.is_empty() {
            return Pin::new(&mut *writer).poll_flush(context).map_ok(|()| *needs_flush = false);
        }
        let written = std::task::ready!(Pin::new(&mut *writer).poll_write(context, output))?;
        let is_large = output.capacity() > KEPT_BYTES_MAX || output.len() > KEPT_BYTES_MAX;
        output.advance(written);
        if is_large && output.is_empty() {
            *output = BytesMut::new();
        }
        *needs_flush = true;
        Poll::Ready(if written == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(()) })
    })
    .await
}
