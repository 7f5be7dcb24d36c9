//! Lets a language binding subscribe to cluster events, such as topology changes and nodes going up or down.

use std::sync::Arc;

use super::{Answer, Event, Sink};
use crate::{Client, events::Subscriber};

/// A sink (the binding's receiver of results), and the token that its events are tagged with.
struct Subscription<S> {
    token: u64,
    sink: Arc<S>,
}

impl Client {
    /// Delivers every subsequent [`Event`] to `sink`, tagged with `token`, until the sink no longer wants that token.
    pub fn subscribe<S: Sink + 'static>(&self, token: u64, sink: &Arc<S>) {
        self.shared().subscribers.add(Arc::new(Subscription { token, sink: Arc::clone(sink) }));
    }
}

impl<S: Sink> Subscriber for Subscription<S> {
    fn is_wanted(&self) -> bool {
        self.sink.is_wanted(self.token)
    }

    fn notify(&self, event: &Event) {
        self.sink.deliver(self.token, Ok(Answer::Event(event.clone())));
        self.sink.flush();
    }
}
