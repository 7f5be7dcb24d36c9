//! Limits on the HTTP/2 requests and the lines of batches that are in flight on a node. Each costs memory before it has
//! a response, and a connection carries hundreds. HTTP/1.1 has one request per connection, so
//! `admission.connections_max` bounds those.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit},
    time::timeout,
};

use super::problem::Problem;

/// Batches together get the node's limit on operations divided by this. Their lines then pass admission control, and
/// leave room for other clients. A line that is refused there fails over, which takes several kilobytes.
const BATCH_SHARE_DIVISOR: usize = 2;

/// Request classes with separate limits, so that watches can't starve reads or health checks.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Key,
    WatchOrList,
    Other,
}

pub(super) struct Slots {
    by_kind: [Arc<Semaphore>; 3],
    lines: Semaphore,
    lines_max: usize,
    /// Maximum number of concurrent streams per connection. Beyond that, a client waits or opens another connection.
    pub(super) streams_max: u32,
}

impl Slots {
    pub(super) fn new(operations_max: usize, connections_max: usize) -> Self {
        let semaphore = |slots: usize| Arc::new(Semaphore::new(slots.min(Semaphore::MAX_PERMITS)));
        // Browsers and proxies use 256 at most. A small node allows fewer, because even a refusal takes memory until it is read.
        let streams_max = (operations_max / 256).clamp(64, 256) as u32;
        let by_kind = [operations_max, connections_max, connections_max].map(semaphore);
        let lines_max = (operations_max / BATCH_SHARE_DIVISOR).min(u32::MAX as usize >> 3);
        Self { by_kind, lines: Semaphore::new(lines_max), lines_max, streams_max }
    }

    /// Waits until this many lines of a batch may be executed, in the order of arrival. Lines that are alone always may.
    /// Each of the `halvings` of the admission limit doubles their weight.
    pub(super) async fn take_lines(
        &self,
        count: usize,
        halvings: u32,
        wait: Duration,
    ) -> Result<SemaphorePermit<'_>, Problem> {
        let weight = (count << halvings).min(self.lines_max);
        let taken = timeout(wait, self.lines.acquire_many(weight as u32)).await;
        taken.ok().and_then(Result::ok).ok_or_else(|| {
            Problem::overloaded("this node has too many batches in flight; nothing was done. Back off and try again")
        })
    }

    pub(super) fn take(&self, kind: Kind) -> Result<OwnedSemaphorePermit, Problem> {
        Arc::clone(&self.by_kind[kind as usize]).try_acquire_owned().map_err(|_| {
            Problem::overloaded(
                "this node has too many requests of this kind in flight; nothing was done. Back off and try again",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Slots};

    #[tokio::test]
    async fn batches_get_half_of_the_operations_and_further_lines_wait_or_are_refused() {
        let slots = Slots::new(4_096, 1);
        let take = |count| slots.take_lines(count, 0, Duration::from_secs(3_600));
        let (first, second) = (take(1_024).await.unwrap(), take(1_024).await.unwrap());
        assert!(slots.take_lines(1, 0, Duration::ZERO).await.is_err());
        let mut waiting = Box::pin(take(1_024));
        assert!(futures_util::poll!(&mut waiting).is_pending());
        drop(first);
        drop((waiting.await.unwrap(), second));
        assert!(take(10_000).await.is_ok());
    }

    #[tokio::test]
    async fn the_share_of_batches_shrinks_with_the_admission_limit() {
        let slots = Slots::new(4_096, 1);
        for (halvings, expected) in [(0, 16), (1, 8), (3, 2), (9, 1)] {
            let mut rounds = Vec::new();
            while let Ok(round) = slots.take_lines(128, halvings, Duration::ZERO).await {
                rounds.push(round);
            }
            assert_eq!(rounds.len(), expected);
        }
    }
}
