//! Runs the round of a *lone read* in the task of its connection, without a job, a task, a channel or a timer of its
//! own. A read is lone if nothing else is in flight on its connection or its key, which is the usual case for a pool of
//! connections. Jobs that arrive for the key meanwhile wait for the next round, as they do behind any other.
//!
//! The lone reads of all connections that are ready wake the client's I/O thread once, and so share calls to the nodes.

use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::{
    select,
    task::{spawn_local, yield_now},
};

use super::Queues;
use crate::{
    deadline::Deadline,
    reply::Reply,
    work::{Done, Work},
};

/// How long reads wait while further ones keep arriving: about a round trip to a nearby node.
const GATHER_MAX: Duration = Duration::from_micros(250);

/// The reads for which the I/O thread has yet to be woken.
#[derive(Default)]
pub(super) struct Gathering {
    has_task: Cell<bool>,
    has_grown: Cell<bool>,
}

impl Queues {
    /// Runs work that changes nothing. Returns `None` if it must be submitted instead: because it would have to wait, or
    /// because `interruption` has come first.
    pub(crate) async fn read_alone(
        self: &Rc<Self>,
        key: &Bytes,
        work: &Work,
        deadline: Deadline,
        interruption: impl Future<Output = ()>,
    ) -> Option<Result<Done, Reply>> {
        let _room = self.rounds.try_enter().filter(|_| !deadline.is_late())?;
        let _hold = self.try_hold(key)?;
        select! {
            biased;
            result = self.read_and_apply(key, work, deadline) => Some(result),
            () = interruption => None,
        }
    }

    async fn read_and_apply(self: &Rc<Self>, key: &Bytes, work: &Work, deadline: Deadline) -> Result<Done, Reply> {
        self.check_bucket()?;
        self.gathering.has_grown.set(true);
        if !self.gathering.has_task.replace(true) {
            spawn_local(Rc::clone(self).send_gathered());
        }
        let (mut state, version) = self.fetch(self.bucket.get(key.clone()).quiet(), deadline).await?;
        let done = work.apply(&mut state, Some(&version))?;
        // The connection counts them from here on.
        drop(self.reserve_replies(&done)?);
        Ok(done)
    }

    /// Waits only while there are other connections to serve: a yield polls the sockets, but does not sleep.
    async fn send_gathered(self: Rc<Self>) {
        let began = Instant::now();
        while self.gathering.has_grown.take() && began.elapsed() < GATHER_MAX {
            yield_now().await;
        }
        self.gathering.has_task.set(false);
        self.client.send_quiet_reads();
    }
}
