//! Runs consecutive reads of a pipeline together, in a database whose pipelines are ordered across keys.
//!
//! Reads that merely overlapped could be reordered: `GET flag` might see a write, and the `GET data` behind it miss an
//! earlier one. So when all have ended, their keys are read again. Those that still have their versions had them at one
//! moment between the two passes, at which their reads take effect in order. The reads from the first changed key on are
//! repeated.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::{
    deadline::Deadline,
    memory::Share,
    queue::Queues,
    reply::Reply,
    transaction::Plan,
    work::{Done, Guard, Version, Work},
};

/// A command that [only reads the value](Plan::only_reads_value) of one key.
pub(crate) struct Read {
    pub(crate) queues: Rc<Queues>,
    pub(crate) key: Bytes,
    pub(crate) plan: Plan,
    pub(crate) deadline: Deadline,
}

/// The result of the first pass.
struct Seen {
    reply: Reply,
    /// `None` if the read has failed, so that its reply shows no value.
    version: Option<Version>,
    _memory: Share,
}

/// Returns the replies of the first reads: at least one, unless there are none.
pub(crate) async fn run(reads: &[&Read]) -> Vec<Reply> {
    let seen = join_all(reads.iter().map(|read| read.first_pass())).await;
    // The first read has taken effect before that moment in any case.
    let checks = reads.iter().zip(&seen).skip(1).map(|(read, seen)| read.still_finds(seen));
    let unchanged = join_all(checks).await.into_iter().take_while(|is_unchanged| *is_unchanged).count();
    seen.into_iter().take(1 + unchanged).map(|seen| seen.reply).collect()
}

impl Read {
    async fn first_pass(&self) -> Seen {
        let work = self.plan.work(Guard::Identify);
        let (reply, version) = match self.queues.submit(self.key.clone(), work, self.deadline).await {
            Ok(Done { replies, observed, .. }) => {
                (self.plan.keys().combine(replies.unwrap_or_default()), observed.map(|(version, _)| version))
            }
            Err(failure) => (failure.reply, None),
        };
        let mut memory = Share::of(&self.queues.metrics.buffered_bytes);
        memory.resize(reply.memory_bytes());
        Seen { reply, version, _memory: memory }
    }

    async fn still_finds(&self, seen: &Seen) -> bool {
        let Some(version) = &seen.version else { return true };
        let work = Work { steps: Vec::new(), guard: Guard::Require(version.clone()) };
        self.queues.submit(self.key.clone(), work, self.deadline).await.is_ok_and(|done| done.replies.is_some())
    }
}
