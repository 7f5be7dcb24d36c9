//! Applies backpressure to writes to a full cache bucket, so that writers cannot outrun eviction.

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    command::{Command, MARGIN_MS},
    operation::{Failure, Reply},
};
use tokio::{sync::oneshot, task::spawn_local, time::sleep};

use super::{Admitted, CallOptions, Driver, Identity, Results};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Driver {
    pub(super) fn execute_after_eviction(
        self: &Rc<Self>,
        operations: Vec<Result<Command, Failure>>,
        terms: CallOptions,
        admitted: Admitted,
        identity: Option<Arc<Identity>>,
    ) -> Results<Reply> {
        let (driver, began, (answer, answered)) = (Rc::clone(self), Instant::now(), oneshot::channel());
        // The writes need the rest of their time limit, and may wait again at the node that they are forwarded to.
        let longest = Duration::from_millis(terms.deadline.since(self.now()).min(MARGIN_MS) / 3);
        spawn_local(async move {
            while began.elapsed() < longest && driver.node.access.awaits_eviction(&operations, &driver.node.reaping) {
                sleep(POLL_INTERVAL).await;
            }
            let replies = driver.execute_here(operations, terms, began, Some(admitted), identity).wait().await;
            // The caller may have disconnected.
            let _ = replies.map(|replies| answer.send(replies));
        });
        Results::Later(answered)
    }
}
