//! *Direct calls*: a fast path that lets any thread make calls on a client's connection, bypassing the RPC layer
//! (`capnp-rpc`).
//!
//! `capnp-rpc` ties a connection to one thread. But a call without capabilities is only a `Call` message and its
//! `Return`. Direct calls use a reserved range of question ids, so that their answers can be intercepted before they
//! reach the RPC layer. The peer sees ordinary Cap'n Proto RPC. Direct calls can't be cancelled or pipelined.

use capnp::{
    Error, ErrorKind, any_pointer,
    capability::Client,
    message::{Builder, HeapAllocator},
    traits::Imbue,
};
use capnp_rpc::rpc_capnp::{cap_descriptor, exception, message, return_};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use crate::{
    calls::{Kind, classify, payload_of},
    frame::{Segments, parse_table, write_table},
    limits::Limits,
    reader::Incoming,
    shared_socket::SharedSocket,
};

/// The first question id of direct calls. The RPC layer takes the lowest free id, and never has this many calls.
pub(crate) const QUESTION_FIRST: u32 = 1 << 30;

/// Words reserved for a message's RPC envelope.
const ENVELOPE_WORDS: u32 = 16;

/// A method of one of the peer's capabilities.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    /// See [`crate::ConnectionHandle::import_id`]. The capability must be kept for as long as it is called.
    pub import: u32,
    /// The interface's type id.
    pub interface: u64,
    /// The method's ordinal.
    pub ordinal: u16,
}

/// Makes direct calls, and keeps a `T` for each until it is answered. Calls on a connection that has ended are never
/// answered.
pub struct DirectCalls<T> {
    socket: SharedSocket,
    limits: Limits,
    /// The state of each unanswered call, indexed by question id minus [`QUESTION_FIRST`].
    open: Vec<Option<T>>,
}

/// The answers that the connection's own task has read.
pub type DirectAnswers = UnboundedReceiver<DirectAnswer>;

/// The answer to a direct call.
pub struct DirectAnswer {
    pub(crate) message: Incoming,
    pub(crate) question: u32,
    pub(crate) is_final: bool,
}

/// The state that a connection's reader needs to route the answers to direct calls.
pub(crate) struct DirectRoute {
    pub(crate) socket: SharedSocket,
    pub(crate) answers: UnboundedSender<DirectAnswer>,
}

impl Method {
    /// Begins the direct call with this index, and returns the place for its parameters.
    pub(crate) fn init_call(self, message: message::Builder<'_>, at: usize) -> any_pointer::Builder<'_> {
        let mut call = message.init_call();
        call.set_question_id(QUESTION_FIRST + at as u32);
        call.set_interface_id(self.interface);
        call.set_method_id(self.ordinal);
        call.reborrow().init_target().set_imported_cap(self.import);
        call.init_params().init_content()
    }
}

impl<T> DirectCalls<T> {
    pub(crate) fn new(socket: SharedSocket, limits: Limits) -> Self {
        Self { socket, limits, open: Vec::new() }
    }

    /// Sends a call whose parameters, of about `words`, are written by `build`. Never blocks.
    pub fn call(&mut self, method: Method, tag: T, words: u32, build: impl FnOnce(any_pointer::Builder<'_>)) {
        let at = self.open.iter().position(Option::is_none).unwrap_or_else(|| {
            self.open.push(None);
            self.open.len() - 1
        });
        self.open[at] = Some(tag);
        self.send(words, |message| build(method.init_call(message, at)));
    }

    /// Ends the call that `answer` belongs to, and returns its tag.
    pub fn finish(&mut self, answer: &DirectAnswer) -> Option<T> {
        let tag = self.open.get_mut((answer.question - QUESTION_FIRST) as usize)?.take()?;
        if !answer.is_final {
            self.send(0, |message| message.init_finish().set_question_id(answer.question));
        }
        Some(tag)
    }

    /// Whether every call has been answered.
    pub fn is_idle(&self) -> bool {
        self.open.iter().all(Option::is_none)
    }

    /// Reads the answers that have arrived, without blocking. From now until [`DirectCalls::give_back`], the
    /// connection's task does not read.
    ///
    /// Returns false if that task has to read instead: the RPC layer expects an answer, a frame is large or not a
    /// direct answer, or the connection has failed.
    pub fn poll(&self, answers: &mut Vec<DirectAnswer>) -> bool {
        let mut socket = self.socket.lock();
        if !socket.borrow() {
            return false;
        }
        socket.fill();
        loop {
            let table = match parse_table(socket.filled(), &self.limits, self.limits.frame_bytes) {
                Ok(Some(table)) if table.frame_bytes() <= socket.filled().len() => table,
                Ok(_) => return true,
                Err(_) => break,
            };
            let body = table.header_bytes..table.frame_bytes();
            let message = Incoming::new(Segments::copied(table, &socket.filled()[body.clone()]), &self.limits);
            let kind = message.root().and_then(|root| classify(root.get_as()?));
            let Ok((Kind::Answer { question: question @ QUESTION_FIRST.., is_final }, _)) = kind else { break };
            socket.consume(body.end);
            answers.push(DirectAnswer { message, question, is_final });
        }
        socket.give_back();
        false
    }

    /// Lets the connection's task read again.
    pub fn give_back(&self) {
        self.socket.lock().give_back();
    }

    fn send(&self, words: u32, build: impl FnOnce(message::Builder<'_>)) {
        let mut message = Builder::new(HeapAllocator::new().first_segment_words(ENVELOPE_WORDS + words));
        build(message.init_root());
        let (segments, mut table) = (message.get_segments_for_output(), Vec::new());
        write_table(&segments, &mut table);
        self.socket.lock().send([&table[..]].into_iter().chain(segments.iter().copied()));
    }
}

impl DirectAnswer {
    /// The call's results, or the exception that the peer raised.
    pub fn results(&self) -> capnp::Result<any_pointer::Reader<'_>> {
        let unexpected = || Error::failed("the answer has neither results nor an exception".to_owned());
        let message::Return(answer) = self.message.root()?.get_as::<message::Reader<'_>>()?.which()? else {
            return Err(unexpected());
        };
        let exception = match answer?.which()? {
            return_::Results(results) => return Ok(results?.get_content()),
            return_::Exception(exception) => exception?,
            _ => return Err(unexpected()),
        };
        let kind = match exception.get_type() {
            Ok(exception::Type::Overloaded) => ErrorKind::Overloaded,
            Ok(exception::Type::Disconnected) => ErrorKind::Disconnected,
            Ok(exception::Type::Unimplemented) => ErrorKind::Unimplemented,
            Ok(exception::Type::Failed) | Err(_) => ErrorKind::Failed,
        };
        let reason = String::from_utf8_lossy(exception.get_reason()?.as_bytes());
        Err(Error { kind, extra: format!("remote exception: {reason}") })
    }
}

/// The id of a capability in `grant`, the answer that it came with. The RPC layer does not reveal ids, and `capnp` does not
/// reveal a pointer's index in the capability table. So this tries tables with a single entry, until the pointer can be read.
pub(crate) fn import_id<C>(
    grant: &Incoming,
    capability: &Client,
    read: impl Fn(any_pointer::Reader<'_>) -> capnp::Result<C>,
) -> Option<u32> {
    let payload = payload_of(grant.root().ok()?.get_as().ok()?).ok()??;
    let mut table = vec![Some(capability.hook.add_ref())];
    for descriptor in payload.get_cap_table().ok()? {
        let mut results = payload.get_content();
        results.imbue(&table);
        if let (Ok(cap_descriptor::SenderHosted(id)), Ok(_)) = (descriptor.which(), read(results)) {
            return Some(id);
        }
        table.insert(0, None);
    }
    None
}
