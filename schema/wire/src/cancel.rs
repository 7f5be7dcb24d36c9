//! Handles call cancellation, in which the caller sends Cap'n Proto's `Finish` message before the call is answered.
//!
//! The protocol still requires an answer. But when `capnp-rpc` 0.27 receives such a `Finish`, it drops the call without
//! one, and the question id leaks until the connection closes. As a workaround, [`crate::reader`] withholds the
//! `Finish` from `capnp-rpc` until the answer has been queued. Server objects created by this module abort the call
//! meanwhile; any other object runs it to completion, and the peer gets its answer then.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::ops::Deref;
use std::rc::Rc;
use std::task::{Context, Poll};

use capnp::any_pointer;
use capnp::capability::{DispatchCallResult, FromClientHook, FromServer, Params, Promise, Results, Server};
use capnp::private::capability::ClientHook;
use futures_util::FutureExt;

use crate::connection_state::ConnectionState;
use crate::direct_server::Target;
use crate::gate::{Gate, Guarded};

/// Creates a capability for a peer, like [`capnp_rpc::new_client`]. A method that is still running is dropped when its
/// caller cancels the call.
pub fn new_client<C: FromServer<S>, S>(server: S) -> C {
    new_client_from_rc(Rc::new(server))
}

/// Like [`new_client`], for a shared object.
pub fn new_client_from_rc<C: FromServer<S>, S>(server: Rc<S>) -> C {
    wrap(server, None)
}

/// Like [`new_client`], behind a gate.
pub fn new_gated_client<C: FromServer<S>, S>(server: S, gate: Gate) -> C {
    wrap(Rc::new(server), Some(gate))
}

fn wrap<C: FromServer<S>, S>(server: Rc<S>, gate: Option<Gate>) -> C {
    let Cancellable(client) = capnp_rpc::new_client_from_rc(Rc::new(Guarded { behind: C::from_server(server), gate }));
    client
}

/// An incoming call that is being executed.
#[derive(Clone)]
pub(crate) struct Call {
    link: Rc<ConnectionState>,
    pub(crate) question: u32,
    /// Set if the call is eligible for the fast path that bypasses `capnp-rpc`.
    pub(crate) target: Option<Target>,
}

thread_local! {
    /// Set while [`Call::of`] looks up the call that a dispatcher is about to execute.
    static IS_CALL_WANTED: Cell<bool> = const { Cell::new(false) };
    static FOUND: RefCell<Option<Call>> = const { RefCell::new(None) };
}

impl Call {
    pub(crate) fn new(link: Rc<ConnectionState>, question: u32, target: Option<Target>) -> Self {
        Self { link, question, target }
    }

    /// To be called when the message of this call is read.
    pub(crate) fn record_read(&self) {
        if IS_CALL_WANTED.get() {
            FOUND.replace(Some(self.clone()));
        }
    }

    /// The call that these parameters belong to; `None` for a call from this process. The RPC layer does not expose it,
    /// but it reads the parameters from the message, which knows its call.
    fn of(params: &Params<any_pointer::Owned>) -> Option<Self> {
        IS_CALL_WANTED.set(true);
        // A method that reads its parameters gets the same error, and reports it.
        let _ = params.hook.get();
        IS_CALL_WANTED.set(false);
        FOUND.take()
    }

    /// Executes the call until the peer cancels it.
    pub(crate) fn poll_unless_cancelled(
        &self,
        handler: &mut Promise<(), capnp::Error>,
        context: &mut Context<'_>,
    ) -> Poll<capnp::Result<()>> {
        match handler.poll_unpin(context) {
            Poll::Pending => self.link.poll_cancelled(self.question, context.waker()).map(|()| Err(cancelled_error())),
            ended => ended,
        }
    }
}

/// No caller reads this error: the peer is answered that the call was cancelled.
fn cancelled_error() -> capnp::Error {
    capnp::Error::failed("the caller cancelled the call".to_owned())
}

/// A client whose server is wrapped.
struct Cancellable<C>(C);

impl<C: FromClientHook> FromClientHook for Cancellable<C> {
    fn new(hook: Box<dyn ClientHook>) -> Self {
        Self(C::new(hook))
    }

    fn into_client_hook(self) -> Box<dyn ClientHook> {
        self.0.into_client_hook()
    }

    fn as_client_hook(&self) -> &dyn ClientHook {
        self.0.as_client_hook()
    }
}

impl<C: FromClientHook, D: Server + Clone + 'static> FromServer<Guarded<D>> for Cancellable<C> {
    type Dispatch = Dispatch<D>;

    fn from_server(server: Rc<Guarded<D>>) -> Self::Dispatch {
        Dispatch(server)
    }
}

#[derive(Clone)]
struct Dispatch<D>(Rc<Guarded<D>>);

impl<D> Deref for Dispatch<D> {
    type Target = Guarded<D>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<D: Server + Clone + 'static> Server for Dispatch<D> {
    fn dispatch_call(
        self,
        interface_id: u64,
        method_id: u16,
        params: Params<any_pointer::Owned>,
        results: Results<any_pointer::Owned>,
    ) -> DispatchCallResult {
        let call = Call::of(&params);
        if let Some(Call { link, target: Some(target), .. }) = &call {
            let object = Rc::clone(&self.0);
            let dispatch = move |method, params, results| object.dispatch(method, params, results).promise;
            link.routes.learn(*target, Rc::new(dispatch));
        }
        let mut begun = self.0.dispatch((interface_id, method_id), params, results);
        match call {
            Some(call) => {
                let handler = poll_fn(move |context| call.poll_unless_cancelled(&mut begun.promise, context));
                DispatchCallResult::new(Promise::from_future(handler), begun.is_streaming)
            }
            None => begun,
        }
    }

    fn as_ptr(&self) -> usize {
        self.0.behind.as_ptr()
    }
}
