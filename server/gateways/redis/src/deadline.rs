//! The time limit of a request, counted from when it reached this machine. A caller that has given up has probably
//! repeated its command through another proxy and written again, which a late command would double or undo.

use std::{
    borrow::Cow,
    time::{Duration, Instant},
};

use tokio::time::timeout_at;

use crate::reply::Reply;

/// No work begins in the last eighth of the timeout, or in this time if that is shorter. Otherwise an overloaded proxy
/// would begin every command just before its deadline, and leave each of them in doubt.
const RESERVE_MAX: Duration = Duration::from_millis(250);

pub(crate) const LATE: Reply = Reply::Error(Cow::Borrowed(
    "TRYAGAIN the command waited too long in the proxy; nothing was changed. Shorten long pipelines, or raise --timeout",
));

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline {
    /// Nothing is sent to a node after this time.
    pub(crate) end: Instant,
    pub(crate) begin_by: Instant,
    halfway: Instant,
}

impl Deadline {
    pub(crate) fn after(arrived: Instant, timeout: Duration) -> Self {
        let end = arrived + timeout;
        Self { end, begin_by: end - RESERVE_MAX.min(timeout / 8), halfway: end - timeout / 2 }
    }

    /// Whether half of the time is left. Only then may more work be in flight than the cluster finishes within the
    /// reserve.
    pub(crate) fn is_early(self) -> bool {
        Instant::now() < self.halfway
    }

    /// Whether it is too late to begin work.
    pub(crate) fn is_late(self) -> bool {
        Instant::now() >= self.begin_by
    }

    pub(crate) fn check(self) -> Result<(), Reply> {
        if self.is_late() { Err(LATE) } else { Ok(()) }
    }

    /// The time left for work that has begun.
    pub(crate) fn left(self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }

    /// Cancels work at the deadline, so it is only for work that writes nothing.
    pub(crate) async fn limit<T>(self, work: impl Future<Output = T>) -> Option<T> {
        timeout_at(self.end.into(), work).await.ok()
    }
}
