//! Wraps the clock, sleeps and scan RPCs that sessions, scans and bucket-wide jobs use, so that a simulator can replace
//! them.

use std::{
    sync::{MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use dynamo::{ident::NodeId, operation::Failure};
use schema::convert::{Scan, ScanPage};
use tokio::sync::oneshot;

use super::{
    Shared,
    jobs::{ScanPageError, ScanPageErrorReason},
};
use crate::Error;

pub(crate) struct Simulated {
    pub(crate) start: Instant,
    pub(crate) elapsed: Duration,
    pub(crate) requests: Vec<Request>,
}

pub(crate) enum Request {
    Scan(NodeId, u64, Scan, oneshot::Sender<Result<ScanPage, Failure>>),
    Pause(Duration, oneshot::Sender<()>),
}

impl Shared {
    pub(crate) fn simulated(&self) -> Option<MutexGuard<'_, Simulated>> {
        Some(self.simulated.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn now(&self) -> Instant {
        self.simulated().map_or_else(Instant::now, |it| it.start + it.elapsed)
    }

    /// Returns the time since the Unix epoch. A simulated client's clock starts at 0, so its sessions never discard a
    /// version for being too old.
    pub(crate) fn wall(&self) -> Duration {
        self.simulated().map_or_else(|| self.config.clock.now(), |it| it.elapsed)
    }

    /// Sleeps without needing a timer in the caller's runtime.
    pub(crate) async fn pause(&self, duration: Duration) -> Result<(), Error> {
        match self.simulate(|done| Request::Pause(duration, done)) {
            Some(done) => done.await.map_err(|_| Error::closed()),
            None => self.on_thread(0, move |_| tokio::time::sleep(duration)).await,
        }
    }

    /// See [`super::Driver::scan`].
    pub(crate) async fn scan(
        &self,
        node: NodeId,
        epoch: u64,
        scan: Scan,
        budget: Duration,
    ) -> Result<ScanPage, ScanPageError> {
        let classify = |it| ScanPageError { reason: ScanPageErrorReason::of(&it), error: Error::from_failure(it) };
        match self.simulate(|page| Request::Scan(node, epoch, scan.clone(), page)) {
            Some(page) => page.await.map_err(|_| Error::closed())?.map_err(classify),
            None => self.on_thread(0, move |driver| driver.scan(node, epoch, scan, budget)).await?,
        }
    }

    fn simulate<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> Option<oneshot::Receiver<T>> {
        let (mut simulated, (sender, receiver)) = (self.simulated()?, oneshot::channel());
        simulated.requests.push(request(sender));
        Some(receiver)
    }
}
