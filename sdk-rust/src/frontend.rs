//! Lets simulators run the client's upper layer (sessions, scans and bucket-wide jobs) exactly as in the real client,
//! but without threads or sockets. It is not part of the public interface and may change at any time.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex},
    task::Poll,
    time::{Duration, Instant},
};

use dynamo::{
    ident::NodeId,
    layout::{Layout, NodeIndex},
    operation::{Failure, Operation, Reply},
    range_read::Required,
};
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use schema::{
    bucket_report::Cursor,
    convert::{Scan, ScanPage},
};

use crate::{
    Client, Error, Session,
    buckets::partition_scan::{Concurrency, PartitionScan},
    driver::{
        Contents, Shared,
        simulated::{Request, Simulated},
    },
    submission::Submission,
};

/// The services that a simulator provides in place of the I/O threads.
pub trait Backend {
    /// The time since the simulation began.
    fn now(&self) -> Duration;
    /// Lets simulated time pass.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()>;
    /// Runs an operation in a [`crate::machine::Machine`]. Its id is random, so a repeatable run must replace it.
    fn execute(&self, operation: Operation) -> impl Future<Output = Result<Reply, Error>>;
    /// Requests one page of a scan from a node.
    fn scan(&self, node: NodeId, epoch: u64, scan: Scan) -> impl Future<Output = Result<ScanPage, Failure>>;
}

/// A client whose calls make progress only within [`Frontend::run`].
pub struct Frontend(pub Client);

impl Frontend {
    /// Creates a client that is connected to the ring with this layout.
    pub fn new(layout: &Layout) -> Result<Self, Error> {
        let mut shared =
            Shared::new(Client::builder().endpoints("simulated:1").io_threads(1).into_config()?, 1, layout.clone());
        let simulated = Simulated { start: Instant::now(), elapsed: Duration::ZERO, requests: Vec::new() };
        shared.simulated = Some(Mutex::new(simulated));
        Ok(Self(Client::new(Arc::new(shared))))
    }

    /// Switches to another layout. All rings passed here are treated as regions that replicate with each other.
    pub fn set_layout(&self, layout: &Layout) {
        self.0.shared().move_to(layout.clone());
    }

    /// Runs an operation in a session.
    pub async fn execute(&self, session: &Session, operation: Operation) -> Result<Reply, Error> {
        self.0.bucket("default").session(session).batch([Ok(operation)].into_iter(), Ok).return_errors().await.remove(0)
    }

    /// Visits the owners of every partition, as emptying a bucket does.
    pub async fn partition_scan(
        &self,
        visit: impl AsyncFn(NodeIndex, Cursor) -> Result<(), Error>,
    ) -> Result<(), Error> {
        PartitionScan::new(&self.0, Required::Majority)
            .run(Concurrency { groups: 2, owners: 1 }, visit, drop, drop)
            .await
    }

    /// Polls a future that uses this client, and passes its requests to the backend.
    pub async fn run<T>(&self, backend: &impl Backend, future: impl Future<Output = T>) -> T {
        let (shared, mut future, mut running) = (self.0.shared(), pin!(future), FuturesUnordered::new());
        let execute = async |it: Submission| {
            let result = backend.execute(it.operation).await;
            shared.release(1);
            it.completer.complete(it.token, result);
            it.completer.flush();
        };
        let serve = async |request| match request {
            Request::Scan(node, epoch, scan, page) => _ = page.send(backend.scan(node, epoch, scan).await),
            Request::Pause(duration, done) => backend.sleep(duration).map(|()| _ = done.send(())).await,
        };
        poll_fn(|context| {
            loop {
                shared.simulated().iter_mut().for_each(|it| it.elapsed = backend.now());
                if let Poll::Ready(output) = future.as_mut().poll(context) {
                    return Poll::Ready(output);
                }
                // Jobs need an I/O thread. Dropping them makes them fail.
                let mut contents = Contents::default();
                shared.queues[0].take(&mut contents);
                let requests = shared.simulated().map(|mut it| std::mem::take(&mut it.requests)).unwrap_or_default();
                running.extend(contents.submissions.into_iter().map(|it| execute(it).left_future()));
                running.extend(requests.into_iter().map(|it| serve(it).right_future()));
                if running.poll_next_unpin(context) != Poll::Ready(Some(())) {
                    return Poll::Pending;
                }
            }
        })
        .await
    }
}
