//! Defines the cluster events that a client observes (topology changes, nodes going up or down), and delivers them to
//! subscribers through a trait.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use dynamo::ident::NodeId;

/// A change in the cluster, as observed by this client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The client switched to a new layout: nodes joined or left, or partitions changed owners.
    Topology {
        /// The layout's epoch (version number).
        epoch: u64,
        /// The layout's generation: how many times the cluster has been rebuilt from its surviving nodes.
        generation: u64,
    },
    /// The client established a connection to a node that it was not connected to.
    NodeUp {
        /// The node's name.
        name: String,
        /// The node's id.
        node: NodeId,
    },
    /// A node became unreachable or stopped responding. The client reconnects in the background.
    NodeDown {
        /// The node's name.
        name: String,
        /// The node's id.
        node: NodeId,
    },
}

/// Receives events. It is called on an I/O thread, which is blocked meanwhile.
pub(crate) trait Subscriber: Send + Sync {
    /// Whether the subscriber wants further events. If not, it is removed.
    fn is_wanted(&self) -> bool;

    fn notify(&self, event: &Event);
}

/// The subscribers of a client.
#[derive(Default)]
pub(crate) struct Subscribers(Mutex<State>);

#[derive(Default)]
struct State {
    subscribers: Vec<Arc<dyn Subscriber>>,
    /// Whether each node was last reported as up. It deduplicates events, since each I/O thread has its own connections
    /// and notices a change independently.
    up: HashMap<NodeId, bool>,
}

impl Subscribers {
    pub(crate) fn add(&self, subscriber: Arc<dyn Subscriber>) {
        let mut state = self.lock();
        state.subscribers.retain(|subscriber| subscriber.is_wanted());
        state.subscribers.push(subscriber);
    }

    pub(crate) fn notify(&self, event: &Event) {
        let mut state = self.lock();
        state.subscribers.retain(|subscriber| subscriber.is_wanted());
        let subscribers = state.subscribers.clone();
        drop(state);
        subscribers.iter().for_each(|subscriber| subscriber.notify(event));
    }

    /// Reports that an I/O thread found a node reachable or unreachable. Subscribers get one event, however many
    /// threads report it.
    pub(crate) fn notify_health(&self, name: String, node: NodeId, up: bool) {
        if self.lock().up.insert(node, up) != Some(up) {
            self.notify(&if up { Event::NodeUp { name, node } } else { Event::NodeDown { name, node } });
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
