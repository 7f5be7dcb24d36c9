//! The native client object for Node.js. TypeScript calls its methods to submit requests and to drain their results.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use napi::{
    Env, Status,
    bindgen_prelude::{BufferSlice, Either, Function, ObjectFinalize},
    threadsafe_function::ThreadsafeFunctionCallMode,
};
use napi_derive::napi;
use quorate::{
    Bucket, Error,
    bridge::{
        self, Answer, CallOptions, Ended, Lease, LockCall, LockHandle, Outbox, Request, ScanPages, Sink, Ticket,
        TransactionAction, Update,
    },
};

use crate::{
    failure::Failure,
    reply::Writer,
    request::{self, Action, RequestKind, Target},
    ring::Ring,
    session,
    settings::ConnectOptions,
};

/// The token under which cluster events are delivered. No call has it, because call slots are numbered from 0.
const EVENTS: u64 = u32::MAX as u64;

/// How long one event loop iteration polls the sockets: about the latency of a node on the same machine.
const POLL_MAX: Duration = Duration::from_micros(50);

/// The calls on a lock, in the order in which `../src/lock.ts` numbers them.
const LOCK_CALLS: [LockCall; 4] = [LockCall::Acquire, LockCall::Renew, LockCall::Release, LockCall::WaitLost];

/// A client and the answers that TypeScript has not drained yet.
#[napi(custom_finalize)]
pub struct Native {
    outbox: Arc<Outbox>,
    settings: Option<ConnectOptions>,
    /// The connected client and its most recently used bucket; `None` before it has connected.
    connected: Option<Connected>,
    /// The tickets (cancellation IDs) of the calls that can be canceled, by call token.
    tickets: HashMap<u64, Ticket>,
    /// The right to do the client's socket I/O on this thread. It is held only while TypeScript polls.
    lease: Option<Lease>,
    fresh: Vec<Ended>,
    ended: VecDeque<Ended>,
    writer: Writer,
    /// Whether the last answer is still to be copied, because it did not fit in the caller's buffer.
    waits_for_room: bool,
}

struct Connected {
    client: quorate::Client,
    bucket: Bucket,
    target: Target,
}

/// A lock that is requested or was granted.
#[napi]
pub struct NativeLock(LockHandle);

#[napi]
impl NativeLock {
    /// Releases the lock if it was granted, or once it is.
    #[napi(catch_unwind)]
    pub fn abandon(&self) {
        self.0.abandon();
    }

    /// Whether it is held, as far as the client knows.
    #[napi(catch_unwind)]
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }
}

/// An update of a key under way.
#[napi]
pub struct NativeUpdate(Arc<Update>);

/// A scan or watch in progress.
#[napi]
pub struct NativeScan(Arc<ScanPages>);

#[napi]
impl NativeScan {
    /// How far a watch has come with its last page.
    #[napi(catch_unwind)]
    pub fn token(&self) -> String {
        self.0.token()
    }

    /// The last page of a watch has arrived.
    #[napi(catch_unwind)]
    pub fn taken(&self) {
        self.0.taken();
    }

    /// Nobody reads it any more.
    #[napi(catch_unwind)]
    pub fn end(&self) {
        self.0.end();
    }
}

#[napi]
impl NativeUpdate {
    /// The milliseconds left for merging, or the error of the update if no time is left.
    #[napi(catch_unwind)]
    pub fn remaining(&self) -> Either<f64, Failure> {
        let left = self.0.remaining();
        if left.is_zero() { Either::B(self.0.overdue().into()) } else { Either::A(left.as_secs_f64() * 1e3) }
    }

    /// Ends the update: other updates of the key need not wait for it.
    #[napi(catch_unwind)]
    pub fn end(&self) {
        self.0.end();
    }
}

#[napi]
impl Native {
    /// A client that is not connected yet. `wake` is called when there is something to drain.
    #[napi(constructor, catch_unwind)]
    pub fn new(settings: ConnectOptions, wake: Function<'_, (), ()>) -> napi::Result<Self> {
        let wake = wake.build_threadsafe_function::<()>().weak::<true>().build()?;
        let outbox = Outbox::new(move || {
            // This fails only while the environment is torn down, when no caller waits.
            let _: Status = wake.call((), ThreadsafeFunctionCallMode::NonBlocking);
        });
        Ok(Self {
            outbox,
            settings: Some(settings),
            connected: None,
            tickets: HashMap::new(),
            lease: None,
            fresh: Vec::new(),
            ended: VecDeque::new(),
            writer: Writer::default(),
            waits_for_room: false,
        })
    }

    /// Connects. To be called once, before any other method.
    #[napi(catch_unwind)]
    pub fn connect(&mut self, slot: u32, generation: u32) {
        let token = token(slot, generation);
        if let Some(settings) = self.settings.take() {
            let begun = bridge::connect(settings.into_builder(), token, &self.outbox);
            self.refuse(token, begun.err());
        }
    }

    /// Creates a client that connects at its first call, instead of `connect`. Returns the error in its settings.
    #[napi(catch_unwind)]
    pub fn lazy(&mut self) -> Option<Failure> {
        let client = self.settings.take()?.into_builder().lazy();
        client.map(|client| self.adopt(&client)).err().map(Failure::from)
    }

    /// The name of the bucket that the client's own methods use.
    #[napi(catch_unwind)]
    pub fn bucket_name(&mut self) -> napi::Result<String> {
        Ok(self.connected()?.client.default_bucket().name().to_owned())
    }

    /// Whether the client's default level is `each_quorum`.
    #[napi(catch_unwind)]
    pub fn defaults_to_each_quorum(&mut self) -> napi::Result<bool> {
        Ok(self.connected()?.client.defaults_to_each_quorum())
    }

    /// Cancels connecting.
    #[napi(catch_unwind)]
    pub fn abandon(&mut self) {
        self.outbox.abandon();
        self.connected = None;
    }

    /// Makes the calls that are encoded in the first `length` bytes. Returns whether to `poll` for their answers.
    #[napi(catch_unwind)]
    pub fn submit(&mut self, requests: &[u8], length: u32) -> napi::Result<bool> {
        let mut is_first = self.lease.is_none();
        let mut rest = requests.get(..length as usize).ok_or_else(misused)?;
        while !rest.is_empty() {
            let request = request::read(&mut rest).map_err(|_| misused())?;
            let call = match request.want {
                RequestKind::Call(call) => call,
                RequestKind::Commit(actions, idempotency_key) => {
                    let connected = self.connected()?;
                    let actions = actions.into_iter().map(|action| connected.action(action));
                    Request::Commit(actions.collect::<napi::Result<_>>()?, idempotency_key)
                }
                RequestKind::Refused(error) => {
                    self.refuse(request.token, Some(error));
                    continue;
                }
                _ => return Err(misused()),
            };
            if std::mem::take(&mut is_first) {
                self.lease = self.connected()?.bucket.lease_for(&call);
            }
            self.ask(call, &request.options, &request.target, request.token, request.withdrawable)?;
        }
        self.lease.take_if(|lease| !lease.send());
        Ok(self.lease.is_some())
    }

    /// Copies answers into the buffer from `from` on. Returns their length in bytes, or -1 minus it if some did not fit.
    #[napi(catch_unwind)]
    pub fn drain(&mut self, mut buffer: BufferSlice<'_>, from: u32) -> i64 {
        let from = from as usize;
        let mut at = from;
        while self.waits_for_room || self.write_next() {
            let bytes = self.writer.bytes();
            let Some(room) = buffer.get_mut(at..at + bytes.len()) else {
                self.waits_for_room = true;
                return -1 - (at - from) as i64;
            };
            room.copy_from_slice(bytes);
            at += bytes.len();
            self.waits_for_room = false;
        }
        (at - from) as i64
    }

    /// TypeScript polls: no wake until `rest`. Returns whether this thread reads the sockets and expects more answers.
    #[napi(catch_unwind)]
    pub fn poll(&mut self) -> bool {
        self.outbox.attend();
        if self.lease.is_none() {
            // An I/O thread may need this CPU.
            thread::yield_now();
        }
        let began = Instant::now();
        while self.lease.is_some() && self.fresh.is_empty() && began.elapsed() < POLL_MAX {
            self.lease.take_if(|lease| !lease.poll());
            self.outbox.drain(&mut self.fresh);
        }
        self.lease.is_some()
    }

    /// TypeScript stops polling and needs to be woken.
    #[napi(catch_unwind)]
    pub fn rest(&mut self) {
        self.lease = None;
        self.outbox.rest();
    }

    /// The length of the answer that did not fit, in bytes.
    #[napi(catch_unwind)]
    pub fn room_needed(&self) -> u32 {
        self.writer.bytes().len() as u32
    }

    /// The next `count` of the large values, which are passed separately from their answers.
    #[napi(catch_unwind)]
    pub fn take_apart<'env>(&mut self, env: &'env Env, count: u32) -> napi::Result<Vec<BufferSlice<'env>>> {
        self.writer.take_apart(count as usize).map(|value| BufferSlice::copy_from(env, value)).collect()
    }

    /// Cancels a call that was made as a withdrawable one.
    #[napi(catch_unwind)]
    pub fn withdraw(&mut self, slot: u32, generation: u32) {
        let ticket = self.tickets.remove(&token(slot, generation));
        if let (Some(ticket), Some(connected)) = (ticket, &self.connected) {
            connected.client.withdraw(ticket);
        }
    }

    /// Starts to take a lock.
    #[napi(catch_unwind)]
    pub fn lock(&mut self, mut request: &[u8]) -> napi::Result<NativeLock> {
        let request = request::read(&mut request).map_err(|_| misused())?;
        let RequestKind::Lock { entry, wait, auto_renew } = request.want else { return Err(misused()) };
        let bucket = self.connected()?.bucket(&request.target)?.clone();
        let bucket = request.options.timeout.into_iter().fold(bucket, Bucket::timeout);
        let bucket = if request.options.consistency.is_each_quorum() { bucket.each_quorum() } else { bucket };
        let lock = bucket.lock(entry.key, entry.ttl.unwrap_or_default()).holder(entry.value);
        Ok(NativeLock(lock.wait(wait).auto_renew(auto_renew).begin()))
    }

    /// Makes a call on a lock.
    #[napi(catch_unwind)]
    pub fn lock_call(
        &mut self,
        slot: u32,
        generation: u32,
        withdrawable: bool,
        lock: &NativeLock,
        call: u32,
    ) -> napi::Result<()> {
        let call = *LOCK_CALLS.get(call as usize).ok_or_else(misused)?;
        self.ask_again(Request::Lock(lock.0.clone(), call), token(slot, generation), withdrawable)
    }

    /// Begins an update.
    #[napi(catch_unwind)]
    pub fn update(&mut self, mut request: &[u8]) -> napi::Result<NativeUpdate> {
        let request = request::read(&mut request).map_err(|_| misused())?;
        let RequestKind::Update(key, ttl) = request.want else { return Err(misused()) };
        let bucket = self.connected()?.bucket(&request.target)?.clone();
        Ok(NativeUpdate(ttl.into_iter().fold(bucket, Bucket::ttl).begin_update(key, &request.options)))
    }

    /// Reads the values to merge.
    #[napi(catch_unwind)]
    pub fn update_read(
        &mut self,
        slot: u32,
        generation: u32,
        withdrawable: bool,
        update: &NativeUpdate,
    ) -> napi::Result<()> {
        let ask = Request::UpdateRead(Arc::clone(&update.0));
        self.ask_again(ask, token(slot, generation), withdrawable)
    }

    /// Writes the merged value. Without one, it deletes the key or leaves it unchanged.
    #[napi(catch_unwind)]
    pub fn update_write(
        &mut self,
        slot: u32,
        generation: u32,
        withdrawable: bool,
        update: &NativeUpdate,
        value: Option<&[u8]>,
        deletes: bool,
    ) -> napi::Result<()> {
        let merged = match value {
            Some(value) => quorate::Merged::Value(Bytes::copy_from_slice(value)),
            None if deletes => quorate::Merged::Delete,
            None => quorate::Merged::Unchanged,
        };
        let ask = Request::UpdateWrite(Arc::clone(&update.0), merged);
        self.ask_again(ask, token(slot, generation), withdrawable)
    }

    /// Begins a scan.
    #[napi(catch_unwind)]
    pub fn scan(&mut self, mut request: &[u8]) -> napi::Result<NativeScan> {
        let request = request::read(&mut request).map_err(|_| misused())?;
        let RequestKind::Scan(options) = request.want else { return Err(misused()) };
        Ok(NativeScan(self.connected()?.bucket(&request.target)?.scan_pages(options)))
    }

    /// Begins a watch or a feed.
    #[napi(catch_unwind)]
    pub fn watch(&mut self, mut request: &[u8]) -> napi::Result<NativeScan> {
        let request = request::read(&mut request).map_err(|_| misused())?;
        let bucket = self.connected()?.bucket(&request.target)?.clone();
        let bucket = request.options.timeout.into_iter().fold(bucket, Bucket::timeout);
        Ok(NativeScan(match request.want {
            RequestKind::Watch(options) => bucket.watch_pages(options),
            RequestKind::Feed { since, existing, segment } => bucket.feed_pages(since, existing, segment),
            _ => return Err(misused()),
        }))
    }

    /// Reads the next page of a scan or a watch.
    #[napi(catch_unwind)]
    pub fn scan_page(&mut self, slot: u32, generation: u32, withdrawable: bool, scan: &NativeScan) -> napi::Result<()> {
        self.ask_again(Request::ScanPage(Arc::clone(&scan.0)), token(slot, generation), withdrawable)
    }

    /// The layout that the client follows.
    #[napi(catch_unwind)]
    pub fn ring(&mut self) -> napi::Result<Ring> {
        Ok(Ring::from(&*self.connected()?.client.cached_ring()))
    }

    /// The name of the region that serves the client.
    #[napi(catch_unwind)]
    pub fn region(&mut self) -> napi::Result<Option<String>> {
        Ok(self.connected()?.client.region().as_deref().map(str::to_owned))
    }

    /// The names of the nodes, by node index.
    #[napi(catch_unwind)]
    pub fn node_names(&mut self) -> napi::Result<Vec<String>> {
        Ok(self.connected()?.client.cached_ring().members.iter().map(|member| member.name.clone()).collect())
    }

    /// Submits a follow-up call, with the bucket and options of the update or scan that it continues.
    fn ask_again(&mut self, request: Request, token: u64, withdrawable: bool) -> napi::Result<()> {
        let target = self.connected()?.target.clone();
        self.ask(request, &CallOptions::default(), &target, token, withdrawable)
    }

    fn ask(
        &mut self,
        request: Request,
        options: &CallOptions,
        target: &Target,
        token: u64,
        withdrawable: bool,
    ) -> napi::Result<()> {
        let outbox = Arc::clone(&self.outbox);
        match self.connected()?.bucket(target)?.call(request, options, token, &outbox) {
            Ok(ticket) if withdrawable => drop(self.tickets.insert(token, ticket)),
            Ok(_) => {}
            Err(error) => self.refuse(token, Some(error)),
        }
        Ok(())
    }

    /// Fails a call that could not be submitted. Like every result, the error is delivered later, through the outbox.
    fn refuse(&self, token: u64, error: Option<Error>) {
        if let Some(error) = error {
            self.outbox.deliver(token, Err(error));
            quorate::Completer::flush(&*self.outbox);
        }
    }

    /// Encodes the next answer, if there is one.
    fn write_next(&mut self) -> bool {
        if self.ended.is_empty() {
            self.outbox.drain(&mut self.fresh);
            self.ended.extend(self.fresh.drain(..));
        }
        let Some(Ended { token, result }) = self.ended.pop_front() else { return false };
        if !self.tickets.is_empty() {
            self.tickets.remove(&token);
        }
        if let Ok(Answer::Connected(client)) = &result {
            self.adopt(client);
        }
        self.writer.write(token, result);
        true
    }

    fn adopt(&mut self, client: &quorate::Client) {
        client.subscribe(EVENTS, &self.outbox);
        self.connected =
            Some(Connected { client: client.clone(), bucket: client.bucket(""), target: Target::default() });
    }

    fn connected(&mut self) -> napi::Result<&mut Connected> {
        self.connected.as_mut().ok_or_else(misused)
    }
}

impl Connected {
    fn action(&mut self, action: Action) -> napi::Result<TransactionAction> {
        let Action { target, is_each_quorum, key, kind, context, if_absent, ttl } = action;
        let bucket = self.bucket(&target)?.clone();
        let bucket = if is_each_quorum { bucket.each_quorum() } else { bucket };
        Ok(TransactionAction { bucket, key, kind, context, if_absent, ttl })
    }

    fn bucket(&mut self, target: &Target) -> napi::Result<&Bucket> {
        if self.target != *target {
            let Target { bucket, trace, session, max_staleness, group, expires_at } = target;
            let bucket = self.client.bucket(std::str::from_utf8(bucket).map_err(|_| misused())?);
            let trace = trace.as_deref().and_then(|trace| std::str::from_utf8(trace).ok());
            let bucket = trace.into_iter().fold(bucket, Bucket::traceparent);
            let bucket = (*max_staleness).into_iter().fold(bucket, Bucket::max_staleness);
            let bucket = match group {
                Some(group) => {
                    let group = bucket.group(Bytes::copy_from_slice(group));
                    (*expires_at).into_iter().fold(group, quorate::Group::expires_at).into()
                }
                None => bucket,
            };
            self.bucket = match *session {
                0 => bucket,
                number => bucket.session(&session::numbered(number).ok_or_else(misused)?),
            };
            self.target = target.copied();
        }
        Ok(&self.bucket)
    }
}

impl ObjectFinalize for Native {
    /// Runs when the object is garbage-collected or its environment is torn down, so no caller is waiting. Pending
    /// operations are not sent or retried, and dropping the client closes it.
    fn finalize(self, _env: Env) -> napi::Result<()> {
        self.outbox.abandon();
        Ok(())
    }
}

fn token(slot: u32, generation: u32) -> u64 {
    u64::from(slot) | u64::from(generation) << u32::BITS
}

/// The error for an invalid call, which can only come from a TypeScript package of a different version.
fn misused() -> napi::Error {
    napi::Error::from_reason(
        "quorate: the native addon and the JavaScript package have different versions; reinstall the package",
    )
}
