//! Lends a key to work that runs outside its queue. The key's jobs wait meanwhile, as they do behind a round. Holds and
//! rounds take turns, so that neither starves the other.

use std::{collections::hash_map, rc::Rc};

use bytes::Bytes;
use tokio::{sync::oneshot, task::spawn_local};

use super::{Queues, Waiting, timed_out};
use crate::{deadline::Deadline, reply::Reply, state::State, work::Version};

/// The sole right to work on a key, among the callers of its [`Queues`].
pub(crate) struct Hold {
    queues: Rc<Queues>,
    key: Bytes,
    waiting: Rc<Waiting>,
}

impl Queues {
    /// Waits for a key. Callers that hold several must take them in ascending order.
    pub(crate) async fn hold(self: &Rc<Self>, key: &Bytes, deadline: Deadline) -> Result<Hold, Reply> {
        if let Some(hold) = self.try_hold(key) {
            return Ok(hold);
        }
        let (sender, receiver) = oneshot::channel();
        self.waiting.borrow()[key].holders.borrow_mut().push_back(sender);
        deadline.limit(receiver).await.and_then(Result::ok).ok_or_else(timed_out)
    }

    pub(super) fn try_hold(self: &Rc<Self>, key: &Bytes) -> Option<Hold> {
        let waiting = match self.waiting.borrow_mut().entry(key.clone()) {
            hash_map::Entry::Occupied(_) => return None,
            hash_map::Entry::Vacant(place) => Rc::clone(place.insert(Rc::default())),
        };
        Some(Hold { queues: Rc::clone(self), key: key.clone(), waiting })
    }

    /// Passes a key from its task to the first caller that waits for a hold, and returns whether there was one.
    pub(super) fn lend(self: &Rc<Self>, key: &Bytes, waiting: &Rc<Waiting>) -> bool {
        let Some(holder) = waiting.holders.borrow_mut().pop_front() else { return false };
        // If that caller has given up, the hold ends at once.
        drop(holder.send(Hold { queues: Rc::clone(self), key: key.clone(), waiting: Rc::clone(waiting) }));
        true
    }
}

impl Hold {
    pub(crate) async fn read(&self, deadline: Deadline) -> Result<(State, Version), Reply> {
        let Self { queues, key, .. } = self;
        let _room = deadline.limit(queues.rounds.enter(0)).await.ok_or_else(timed_out)?;
        queues.fetch(queues.bucket.get(key.clone()), deadline).await
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if self.waiting.is_empty() {
            self.queues.waiting.borrow_mut().remove(&self.key);
        } else {
            spawn_local(Rc::clone(&self.queues).work_on(self.key.clone(), Rc::clone(&self.waiting)));
        }
    }
}
