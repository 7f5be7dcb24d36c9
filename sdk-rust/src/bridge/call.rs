//! Tracks a language binding's calls that consist of several operations, and implements `connect`. Each call delivers
//! exactly one result, however it ends, unless it is canceled through its `Ticket` (its ID).

use std::{sync::Arc, time::Duration};

use dynamo::ident::OpId;

use super::{Answer, Sink};
use crate::{Builder, Error, deadline, driver::Shared, open_calls::OpenCall};

/// Identifies an in-flight call. It consists of two integers, so any language can store it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    /// The client's id.
    pub client: u64,
    /// The call's number within that client.
    pub call: u64,
}

/// Connects to a cluster and delivers [`Answer::Connected`] or an error within [`Builder::connect_within`]. If this
/// function itself returns an error, nothing was started and the sink receives nothing.
///
/// A client from [`Builder::lazy`] needs no such call: it accepts every request at once.
pub fn connect<S: Sink + 'static>(builder: Builder, token: u64, sink: &Arc<S>) -> Result<(), Error> {
    let deadline = deadline::after(builder.connect_within());
    let client = builder.loaded()?;
    sink.expect(token, deadline, false);
    let (sink, connected) = (Arc::clone(sink), client.clone());
    // No deadline is needed here, because the connection attempt has its own timeouts.
    client.shared().when_connected(deadline::after(Duration::MAX), move |result| {
        if sink.is_wanted(token) {
            sink.deliver(token, result.map(|()| Answer::Connected(connected)));
            sink.flush();
        }
    });
    Ok(())
}

/// A call and the sink that receives its result. If it is dropped before delivering one, it delivers `ClientClosed`.
pub(super) struct Call<S: Sink> {
    shared: Arc<Shared>,
    id: OpId,
    open: Arc<OpenCall>,
    token: u64,
    sink: Arc<S>,
}

impl From<OpId> for Ticket {
    fn from(id: OpId) -> Self {
        Self { client: id.client, call: id.sequence }
    }
}

impl<S: Sink> Call<S> {
    pub(super) fn begin(shared: &Arc<Shared>, token: u64, sink: &Arc<S>) -> Result<Self, Error> {
        if shared.is_closed() {
            return Err(Error::closed());
        }
        let id = shared.next_id();
        let open = shared.calls.begin(id.sequence, shared.config.waiting_max)?;
        Ok(Self { shared: Arc::clone(shared), id, open, token, sink: Arc::clone(sink) })
    }

    pub(super) fn ticket(&self) -> Ticket {
        self.id.into()
    }

    pub(super) fn open(&self) -> &Arc<OpenCall> {
        &self.open
    }

    pub(super) fn is_wanted(&self) -> bool {
        !self.open.is_withdrawn() && self.sink.is_wanted(self.token)
    }

    /// Cancels the call, because its result is no longer wanted.
    pub(super) fn leave(&self) {
        self.shared.calls.withdraw(self.id.sequence);
    }

    /// Delivers the result, unless one was already delivered or the call was canceled.
    pub(super) fn deliver(&self, result: Result<Answer, Error>) {
        if self.shared.calls.end(self.id.sequence) && self.sink.is_wanted(self.token) {
            self.sink.deliver(self.token, result);
            self.sink.flush();
        }
    }
}

impl<S: Sink> Drop for Call<S> {
    fn drop(&mut self) {
        let error = match std::thread::panicking() {
            true => Error::internal("the client panicked while the call was in flight"),
            false => Error::closed(),
        };
        self.deliver(Err(error));
    }
}
