//! Wraps a Cap'n Proto capability in a *gate*: one check, such as authorization, that runs before every method, so that
//! no method can omit it.

use std::rc::Rc;

use capnp::any_pointer;
use capnp::capability::{DispatchCallResult, Params, Promise, Results, Server};

/// A check that is called with the interface and method ids before each call. If it returns true, it has written the
/// answer, and the call is not executed.
pub type Gate = Rc<dyn Fn(u64, u16, &mut Results<any_pointer::Owned>) -> capnp::Result<bool>>;

/// The dispatcher of an object, and its gate if it has one.
pub(crate) struct Guarded<D> {
    pub(crate) behind: D,
    pub(crate) gate: Option<Gate>,
}

impl<D: Server + Clone> Guarded<D> {
    pub(crate) fn dispatch(
        &self,
        (interface_id, method_id): (u64, u16),
        params: Params<any_pointer::Owned>,
        mut results: Results<any_pointer::Owned>,
    ) -> DispatchCallResult {
        match self.gate.as_ref().map_or(Ok(false), |gate| gate(interface_id, method_id, &mut results)) {
            Ok(false) => self.behind.clone().dispatch_call(interface_id, method_id, params, results),
            Ok(true) => DispatchCallResult::new(Promise::ok(()), false),
            Err(error) => DispatchCallResult::new(Promise::err(error), false),
        }
    }
}
