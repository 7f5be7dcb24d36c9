//! Runs a connection's requests in order, each within its [`Deadline`].
//!
//! As in Redis, a request runs even if its caller has closed the connection: many programs exit without awaiting their
//! last commands. Only the deadline stops a request whose caller has given up.

use std::{
    collections::VecDeque,
    io,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{FutureExt, future::LocalBoxFuture};
use tokio::{
    net::TcpStream,
    select,
    sync::watch,
    task::yield_now,
    time::{sleep, timeout, timeout_at},
};
use wire::{Arrivals, Socket, StallLog};

use crate::{
    BUFFER_BYTES_MAX,
    commands::{has_short_reply, is},
    deadline::{Deadline, LATE},
    link::Link,
    memory::{FULL, OUT_OF_MEMORY, Share, work_bytes},
    ordered_reads::{self, Read},
    reply::{Reply, TOO_LARGE, error},
    request::{Malformed, Request},
    rounds::TINY_WRITES_MAX,
    server::{DRAIN_TIMEOUT, Shared},
    session::{Action, Session},
};

/// Maximum number of commands in flight per connection. Their replies are held in memory until they can be sent in
/// order. Commands with short replies may bring it up to [`TINY_WRITES_MAX`].
const PIPELINE_MAX: usize = 64;

/// How long a connection may run commands before other connections, and its own socket, get a turn.
const TURN: Duration = Duration::from_millis(5);

/// The time limit of a TLS handshake, and the idle timeout for callers that have not authenticated with the cluster.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A client repeats a pipeline that is cut in two. So a draining connection reads on until it is silent for this long
/// between requests, with nothing pending. After [`DRAIN_READING`], only the time for the last replies is left.
const DRAIN_SILENCE: Duration = Duration::from_millis(50);
const DRAIN_READING: Duration = DRAIN_TIMEOUT.saturating_sub(Duration::from_secs(3));

/// How often the proxy records that it runs. Input that waited in a stall can seem older by this much.
const TICK: Duration = Duration::from_millis(100);

struct Connection {
    shared: Rc<Shared>,
    session: Session,
    link: Link,
    draining: watch::Receiver<bool>,
    reads_until: Option<Instant>,
    /// The commands in flight, and the key of the last.
    pending: VecDeque<Pending<LocalBoxFuture<'static, Reply>>>,
    last_key: Bytes,
    /// The reads that wait behind them, to [run together](ordered_reads).
    reads: VecDeque<Pending<Read>>,
    /// The requests since the connection was last idle.
    batch_requests: usize,
    /// Whether input has arrived during a lone read, which then had to be repeated. Such a caller would do so again.
    is_multiplexed: bool,
    turn_began: Instant,
}

struct Pending<T> {
    name: Bytes,
    work: T,
    _memory: Share,
}

/// Must run on the thread that serves the connections.
pub(crate) async fn log_stalls(stalls: StallLog) {
    loop {
        sleep(stalls.tick(Instant::now(), TICK)).await;
    }
}

pub(crate) async fn serve(stream: TcpStream, shared: Rc<Shared>, draining: watch::Receiver<bool>) -> io::Result<()> {
    // A caller that has already reset the connection has no address.
    let is_local = stream.peer_addr().is_ok_and(|address| address.ip().to_canonical().is_loopback());
    let is_trusted = shared.config.is_insecure || shared.config.listen.ip().is_loopback() || is_local;
    let mut arrivals = Arrivals::new(&shared.stalls, &stream);
    let socket = match &shared.tls {
        Some(tls) => {
            let (socket, _) = timeout(HANDSHAKE_TIMEOUT, Box::pin(tls.accept(stream))).await??;
            arrivals.note_handshake();
            socket
        }
        None => Socket::Plain(stream),
    };
    let mut connection = Connection {
        session: Session::new(Rc::clone(&shared), is_trusted),
        link: Link::new(Rc::clone(&shared), socket, arrivals),
        shared,
        draining,
        reads_until: None,
        pending: VecDeque::new(),
        last_key: Bytes::new(),
        reads: VecDeque::new(),
        batch_requests: 0,
        is_multiplexed: false,
        turn_began: Instant::now(),
    };
    let last_error = connection.answer_all().await;
    connection.finish_all().await;
    if let Some(reply) = last_error {
        connection.link.add_reply(&reply, connection.session.protocol);
    }
    connection.link.close().await
}

impl Connection {
    /// Returns the error that ends the connection, if there is one.
    async fn answer_all(&mut self) -> Option<Reply> {
        while !self.session.has_quit {
            if *self.draining.borrow() {
                let now = Instant::now();
                self.link.input.has_ended |= now >= *self.reads_until.get_or_insert(now + DRAIN_READING);
                // A caller that waits for its replies then falls silent, but only at the end of a pipeline.
                self.link.keeps_last_byte = !self.session.is_in_transaction();
            }
            if self.turn_began.elapsed() > TURN {
                self.link.during(yield_now()).await;
                self.turn_began = Instant::now();
            }
            self.link.ahead_bytes_max = self.session.request_bytes_max();
            match self.link.input.next(self.session.request_bytes_max()) {
                Ok(Some((request, arrived))) => {
                    self.batch_requests += 1;
                    self.answer(request, Deadline::after(arrived, self.shared.config.timeout)).await;
                }
                Ok(None) if self.link.input.has_ended => return None,
                Ok(None) if !self.reads.is_empty() => self.finish_all().await,
                Ok(None) => self.receive().await,
                Err(Malformed(reason)) => {
                    self.shared.metrics.refuse(b"protocol", reason);
                    return Some(error(format!("ERR Protocol error: {reason}")));
                }
            }
        }
        None
    }

    /// Waits for input, or for the next reply.
    async fn receive(&mut self) {
        if let Some(first) = self.pending.front_mut() {
            select! {
                biased;
                reply = &mut first.work => self.finish_first(reply),
                () = self.link.receive() => {}
            }
            return;
        }
        let is_between_requests = !self.link.input.is_within_request() && !self.session.is_in_transaction();
        if is_between_requests {
            self.batch_requests = 0;
            self.pending.shrink_to(PIPELINE_MAX);
        }
        let patience = match self.reads_until {
            Some(_) if is_between_requests => Some(DRAIN_SILENCE),
            Some(until) => Some(until.saturating_duration_since(Instant::now())),
            None => (!self.session.is_admitted()).then_some(LOGIN_TIMEOUT),
        };
        select! {
            biased;
            () = self.link.receive() => {}
            _ = self.draining.wait_for(|is_draining| *is_draining), if self.reads_until.is_none() => {}
            () = sleep(patience.unwrap_or_default()), if patience.is_some() => self.link.input.has_ended = true,
        }
        self.turn_began = Instant::now();
    }

    async fn answer(&mut self, Request { arguments: request, is_skipped }: Request, deadline: Deadline) {
        let name = request[0].clone();
        let admitted = if is_skipped { Err(OUT_OF_MEMORY) } else { self.admit(&request, deadline).await };
        let memory = match admitted {
            Ok(memory) => memory,
            Err(reply) => {
                self.finish_all().await;
                self.session.refuse(&request);
                return self.add_reply(&name, reply);
            }
        };
        match self.session.classify(request) {
            Action::OnKey(key, plan, queues) => {
                if plan.only_reads_value() && self.has_lone_request() {
                    match Box::pin(plan.read_alone(&queues, &key, deadline, self.link.receive())).await {
                        Some(reply) => return self.add_reply(&name, reply),
                        None => self.is_multiplexed = self.link.input.has_new(),
                    }
                }
                // The queue of a key keeps the order of its own commands.
                let is_behind = !self.reads.is_empty()
                    || !self.pending.is_empty() && key != self.last_key && !self.session.has_independent_keys();
                if is_behind && plan.only_reads_value() {
                    let work = Read { queues, key, plan, deadline };
                    return self.reads.push_back(Pending { name, work, _memory: memory });
                }
                if is_behind {
                    self.finish_all().await;
                }
                let work = plan.start(&queues, self.session.id, key.clone(), deadline).boxed_local();
                self.pending.push_back(Pending { name, work, _memory: memory });
                self.last_key = key;
            }
            Action::Alone(request) => {
                self.finish_all().await;
                // Boxed, so that an idle connection does not hold its state.
                let reply = self.link.during(Box::pin(self.session.execute(request, deadline))).await;
                if let Some(lease) = self.session.flush_lease.take().filter(|_| !self.link.input.has_ended) {
                    self.link.during(Box::pin(lease.release())).await;
                }
                self.add_reply(&name, reply);
            }
        }
    }

    /// Whether no other request is in flight, waiting or expected.
    fn has_lone_request(&self) -> bool {
        let input = &self.link.input;
        let expects_more = self.is_multiplexed || input.has_new() || input.is_within_request() || input.has_ended;
        self.pending.is_empty() && self.reads.is_empty() && !expects_more
    }

    /// Waits until there is room for a request and its reply.
    async fn admit(&mut self, request: &[Bytes], deadline: Deadline) -> Result<Share, Reply> {
        let (bytes, mut memory) = (work_bytes(request), Share::of(&self.shared.metrics.buffered_bytes));
        let may_overlap = memory.allows_ahead(bytes);
        // Its arguments are in memory already.
        memory.resize(request.iter().map(Bytes::len).sum());
        if !may_overlap || self.reads.len() >= PIPELINE_MAX {
            self.finish_all().await;
        }
        let may_go_deep = self.pending.len() >= PIPELINE_MAX && deadline.is_early() && has_short_reply(request);
        self.finish_pending(if may_go_deep { TINY_WRITES_MAX - 1 } else { PIPELINE_MAX - 1 }).await;
        if self.link.is_full() {
            deadline.check()?;
            timeout_at(deadline.begin_by.into(), self.link.make_room()).await.map_err(|_| LATE)?;
        }
        memory.resize(0);
        memory.grow(bytes).inspect_err(|_| self.shared.metrics.refuse(b"buffers", FULL))?;
        if self.pending.len() >= PIPELINE_MAX && !memory.add_key() {
            self.finish_pending(PIPELINE_MAX - 1).await;
        }
        Ok(memory)
    }

    async fn finish_all(&mut self) {
        self.finish_pending(0).await;
        let mut count = PIPELINE_MAX;
        while !self.reads.is_empty() {
            let reads: Vec<&Read> = self.reads.iter().take(count).map(|read| &read.work).collect();
            let replies = self.link.during(Box::pin(ordered_reads::run(&reads))).await;
            // Keys that keep changing must not make it repeat many reads for each that counts.
            count = 2 * replies.len();
            for reply in replies {
                if let Some(Pending { name, .. }) = self.reads.pop_front() {
                    self.add_reply(&name, reply);
                }
            }
        }
        self.reads.shrink_to_fit();
    }

    async fn finish_pending(&mut self, left: usize) {
        while self.pending.len() > left {
            let reply = self.link.during(&mut self.pending[0].work).await;
            self.finish_first(reply);
        }
    }

    fn finish_first(&mut self, reply: Reply) {
        if let Some(Pending { name, .. }) = self.pending.pop_front() {
            self.add_reply(&name, reply);
        }
    }

    fn add_reply(&mut self, name: &[u8], reply: Reply) {
        let reply = if reply.bytes() > BUFFER_BYTES_MAX { TOO_LARGE } else { reply };
        self.shared.metrics.count(name, &reply);
        let is_in_batch = || self.batch_requests > 1 || is(name, "EXEC") || self.link.has_input();
        let reply = match reply {
            // go-redis would repeat the whole pipeline, including the commands that have succeeded, or a transaction
            // without its `WATCH`.
            Reply::Error(text) if text.starts_with("TRYAGAIN") && is_in_batch() => {
                error(text.replacen("TRYAGAIN", "UNAVAILABLE", 1))
            }
            reply => reply,
        };
        self.link.input.arrivals.note_response();
        self.link.add_reply(&reply, self.session.protocol);
    }
}
