//! Wraps a Cap'n Proto capability in a *gate*: one check, such as authorization, that runs before every method, so that
//! no method can omit it.

use std::ops::Deref;
use std::rc::Rc;

use capnp::any_pointer;
use capnp::capability::{DispatchCallResult, FromClientHook, FromServer, Params, Promise, Results, Server};
use capnp::private::capability::ClientHook;

use crate::cancel::new_client;

/// A check that is called with the interface and method ids before each call. If it returns true, it has written the
/// answer, and the call is not executed.
pub type Gate = Rc<dyn Fn(u64, u16, &mut Results<any_pointer::Owned>) -> capnp::Result<bool>>;

/// A capability like that of [`crate::new_client`], behind a gate.
pub fn new_gated_client<C, S>(server: S, gate: Gate) -> C
where
    C: FromServer<S>,
    S: 'static,
{
    let Gated(client) = new_client(Guarded { server: Rc::new(server), gate });
    client
}

/// An object behind a gate.
struct Guarded<S> {
    server: Rc<S>,
    gate: Gate,
}

/// A client whose server is guarded.
struct Gated<C>(C);

impl<C: FromClientHook> FromClientHook for Gated<C> {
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

impl<S: 'static, C: FromServer<S>> FromServer<Guarded<S>> for Gated<C> {
    type Dispatch = Dispatch<S, C::Dispatch>;

    fn from_server(server: Rc<Guarded<S>>) -> Self::Dispatch {
        Dispatch { behind: C::from_server(Rc::clone(&server.server)), server }
    }
}

struct Dispatch<S, D> {
    server: Rc<Guarded<S>>,
    behind: D,
}

impl<S, D: Clone> Clone for Dispatch<S, D> {
    fn clone(&self) -> Self {
        Self { server: Rc::clone(&self.server), behind: self.behind.clone() }
    }
}

impl<S, D> Deref for Dispatch<S, D> {
    type Target = Guarded<S>;

    fn deref(&self) -> &Self::Target {
        &self.server
    }
}

impl<S: 'static, D: Server> Server for Dispatch<S, D> {
    fn dispatch_call(
        self,
        interface_id: u64,
        method_id: u16,
        params: Params<any_pointer::Owned>,
        mut results: Results<any_pointer::Owned>,
    ) -> DispatchCallResult {
        match (self.server.gate)(interface_id, method_id, &mut results) {
            Ok(false) => self.behind.dispatch_call(interface_id, method_id, params, results),
            Ok(true) => DispatchCallResult::new(Promise::ok(()), false),
            Err(error) => DispatchCallResult::new(Promise::err(error), false),
        }
    }

    fn as_ptr(&self) -> usize {
        self.behind.as_ptr()
    }
}
