//! A server-side fast path that dispatches frequent calls without the RPC layer (`capnp-rpc`), whose tasks, channels
//! and pipelines cost more than a small request.
//!
//! The RPC layer still decides which object a call reaches: it dispatches the first call to each exported capability.
//! This module caches that object and passes it later calls, through the same access check (see the `gate` module). The
//! caller sees no difference.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use capnp::capability::{Params, Promise, Results};
use capnp::message::{Builder, HeapAllocator};
use capnp::private::capability::{ParamsHook, PipelineHook, RequestHook, ResultsHook};
use capnp::{Error, ErrorKind, any_pointer};
use capnp_rpc::rpc_capnp::{call, exception, message, message_target, return_};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use crate::calls::payload_of;
use crate::cancel::Call;
use crate::connection_state::ConnectionState;
use crate::network::SizeGuess;
use crate::reader::Incoming;

/// The type id of an interface, and the ordinal of one of its methods.
pub type MethodId = (u64, u16);

/// An object's `dispatch_call`.
pub(crate) type Dispatcher =
    Rc<dyn Fn(MethodId, Params<any_pointer::Owned>, Results<any_pointer::Owned>) -> Promise<(), Error>>;

type Message = Builder<HeapAllocator>;

/// The methods of a connection that are served directly, and the objects that the RPC layer has called them on.
#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) methods: Cell<&'static [MethodId]>,
    /// The cached objects, by export id.
    objects: RefCell<Vec<(u32, Dispatcher)>>,
}

/// The target of a call that may be served directly.
#[derive(Clone, Copy)]
pub(crate) struct Target {
    export: u32,
    method: MethodId,
}

/// The direct calls of a connection that are running.
pub(crate) struct DirectServer {
    link: Rc<ConnectionState>,
    running: FuturesUnordered<Running>,
    answer_words: SizeGuess,
}

struct Running {
    call: Call,
    handler: Promise<(), Error>,
    /// Filled when the handler drops its results.
    answer: Rc<Cell<Option<Message>>>,
}

struct DirectResults {
    message: Option<Message>,
    answer: Rc<Cell<Option<Message>>>,
    words: u32,
}

impl Routes {
    pub(crate) fn target_of(&self, root: message::Reader<'_>) -> capnp::Result<Option<Target>> {
        let Ok(message::Call(call)) = root.which() else { return Ok(None) };
        let call = call?;
        let method = (call.get_interface_id(), call.get_method_id());
        let is_plain = self.methods.get().contains(&method)
            && call.get_params()?.get_cap_table()?.is_empty()
            && matches!(call.get_send_results_to().which(), Ok(call::send_results_to::Caller(())));
        Ok(match call.get_target()?.which() {
            Ok(message_target::ImportedCap(export)) if is_plain => Some(Target { export, method }),
            Ok(_) | Err(capnp::NotInSchema(_)) => None,
        })
    }

    /// The RPC layer has dispatched a call with this target to an object.
    pub(crate) fn learn(&self, target: Target, object: Dispatcher) {
        if self.find(target).is_none() {
            self.objects.borrow_mut().push((target.export, object));
        }
    }

    /// To be called when export ids may have changed their meaning.
    pub(crate) fn forget(&self) {
        // Dropping an object may use the connection, so nothing is borrowed then.
        drop(self.objects.take());
    }

    fn find(&self, target: Target) -> Option<Dispatcher> {
        self.objects.borrow().iter().find(|(export, _)| *export == target.export).map(|(_, object)| Rc::clone(object))
    }
}

impl DirectServer {
    pub(crate) fn new(link: Rc<ConnectionState>) -> Self {
        Self { link, running: FuturesUnordered::new(), answer_words: SizeGuess::default() }
    }

    /// Starts a call at once, so that no later one overtakes it. Returns a message that is for the RPC layer.
    pub(crate) fn try_start(&mut self, message: Incoming, context: &mut Context<'_>) -> Option<Incoming> {
        let route = |call: &Call| Some((call.clone(), call.target?.method, self.link.routes.find(call.target?)?));
        let Some((call, method, object)) = message.call.as_ref().and_then(route) else { return Some(message) };
        let answer = Rc::default();
        let results = DirectResults { message: None, answer: Rc::clone(&answer), words: self.answer_words.words() };
        let handler = object(method, Params::new(Box::new(message)), Results::new(Box::new(results)));
        let mut running = Running { call, handler, answer };
        match running.poll_unpin(context) {
            Poll::Ready(answer) => self.send(answer),
            Poll::Pending => self.running.push(running),
        }
        None
    }

    /// Answers the calls that have ended.
    pub(crate) fn poll_running(&mut self, context: &mut Context<'_>) {
        while !self.running.is_empty()
            && let Poll::Ready(Some(answer)) = self.running.poll_next_unpin(context)
        {
            self.send(answer);
        }
    }

    /// Drops the calls and objects, which keep the connection alive.
    pub(crate) fn stop(&mut self) {
        self.running.clear();
        self.link.routes.forget();
    }

    fn send(&self, answer: Message) {
        self.answer_words.learn(answer.size_in_words());
        self.link.send(&Rc::new(answer));
    }
}

impl Drop for DirectServer {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Future for Running {
    type Output = Message;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Message> {
        let Self { call, handler, answer } = self.get_mut();
        let ended = ready!(call.poll_unless_cancelled(handler, context));
        let mut message = match ended {
            Ok(()) => answer.take().unwrap_or_else(|| empty_results(0)),
            Err(error) => exception_of(&error),
        };
        let Ok(mut answer) = return_of(&mut message) else { unreachable!("it was built as a return") };
        answer.set_answer_id(call.question);
        answer.set_release_param_caps(false);
        answer.set_no_finish_needed(true);
        Poll::Ready(message)
    }
}

impl ParamsHook for Incoming {
    fn get(&self) -> capnp::Result<any_pointer::Reader<'_>> {
        let payload = payload_of(self.root()?.get_as()?)?;
        payload.map(|payload| payload.get_content()).ok_or_else(|| Error::failed("not a call".to_owned()))
    }
}

impl ResultsHook for DirectResults {
    fn get(&mut self) -> capnp::Result<any_pointer::Builder<'_>> {
        match return_of(self.message.get_or_insert_with(|| empty_results(self.words)))?.which()? {
            return_::Results(payload) => Ok(payload?.get_content()),
            _ => unreachable!("it was built with results"),
        }
    }

    fn set_pipeline(&mut self) -> capnp::Result<()> {
        Ok(())
    }

    fn allow_cancellation(&self) {}

    fn tail_call(self: Box<Self>, _: Box<dyn RequestHook>) -> Promise<(), Error> {
        Promise::err(Error::unimplemented("a method that is served directly makes no tail calls".to_owned()))
    }

    fn direct_tail_call(self: Box<Self>, _: Box<dyn RequestHook>) -> (Promise<(), Error>, Box<dyn PipelineHook>) {
        unreachable!("only the RPC layer calls this")
    }
}

impl Drop for DirectResults {
    fn drop(&mut self) {
        self.answer.set(self.message.take());
    }
}

fn new_message(words: u32) -> Message {
    Builder::new(HeapAllocator::new().first_segment_words(words.max(SizeGuess::LEAST_WORDS)))
}

fn empty_results(words: u32) -> Message {
    let mut message = new_message(words);
    message.init_root::<message::Builder<'_>>().init_return().init_results();
    message
}

fn exception_of(error: &Error) -> Message {
    let mut message = new_message(0);
    let mut exception = message.init_root::<message::Builder<'_>>().init_return().init_exception();
    let (kind, reason) = match error.kind {
        ErrorKind::Failed => (exception::Type::Failed, error.extra.clone()),
        ErrorKind::Overloaded => (exception::Type::Overloaded, error.extra.clone()),
        ErrorKind::Disconnected => (exception::Type::Disconnected, error.extra.clone()),
        ErrorKind::Unimplemented => (exception::Type::Unimplemented, error.extra.clone()),
        _ => (exception::Type::Failed, error.to_string()),
    };
    exception.set_type(kind);
    exception.set_reason(reason);
    message
}

fn return_of(message: &mut Message) -> capnp::Result<return_::Builder<'_>> {
    match message.get_root::<message::Builder<'_>>()?.which()? {
        message::Return(answer) => answer,
        _ => Err(Error::failed("not a return".to_owned())),
    }
}
