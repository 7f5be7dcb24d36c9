//! The background task of a watch. It long-polls the nodes' logs of recent writes, combines them with [`Merger`], and
//! sends the resulting changes to the application. It runs on an I/O thread until the application drops the watch.
//!
//! A node holds a poll until it has something to report. As soon as one node reports a change, the others are polled
//! immediately. A watch that receives changes continuously polls each node a few dozen times per second.

use std::{
    collections::HashMap,
    iter, mem,
    rc::Rc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    ident::NodeId,
    layout::Level,
    operation::{Action, Address, Consistency, Operation},
    segment::Segment,
    token,
    watch::{Merger, Probe, ProbeResult, Request, Token},
};
use futures_util::{FutureExt, StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use schema::convert::{ChangesPage, ChangesRequest};
use tokio::{
    sync::{Notify, mpsc},
    time::sleep_until,
};

use super::{
    Change, Marker,
    resync::{Backlog, listing},
};
use crate::{Bucket, Error, Lookup, driver::Driver};

/// The long-poll timeout: how long a node holds a request while it has no change to report.
const HOLD: Duration = Duration::from_secs(2);

/// The minimum interval between two requests to a node while there are changes, except for the pages of a backlog.
const PAUSE: Duration = Duration::from_millis(20);

/// The initial delay before a failed node is polled again. It doubles each time.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(1);

/// How often the application gets a newer resume token while nothing changes.
const TOKEN_EVERY: Duration = Duration::from_secs(1);

type Sender = mpsc::Sender<Result<Batch, Error>>;

/// The parameters of a watch.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) bucket: Bucket,
    pub(super) all_buckets: bool,
    pub(super) prefix: Bytes,
    pub(super) segment: Segment,
    pub(super) since: Option<Token>,
    pub(super) resync: bool,
    /// The timeout for starting the watch, and for each request.
    pub(super) timeout: Duration,
}

/// Changes that were ready together.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) changes: Vec<Change>,
    /// The resume token for the position after these changes.
    pub(super) token: Token,
}

/// The requests to one node.
struct Pace {
    /// Cancels the request in flight, so that another can be made immediately.
    nudge: Option<Rc<Notify>>,
    /// Whether the node may hold that request.
    is_held: bool,
    /// Whether the watch has yet to reach the end of the node's log.
    is_behind: bool,
    asked: Instant,
    answered: Instant,
    due: Instant,
    retry: Duration,
}

/// A completed request.
struct Ended {
    node: NodeId,
    turn: u64,
    /// `None` if the request was canceled in favor of another. The flag is set if the region is closed.
    result: Option<(Result<ChangesPage, Error>, bool)>,
}

struct WatchState {
    driver: Rc<Driver>,
    plan: Plan,
    merger: Merger,
    paces: HashMap<NodeId, Pace>,
    requests: FuturesUnordered<LocalBoxFuture<'static, Ended>>,
    probes: FuturesUnordered<LocalBoxFuture<'static, Probed>>,
    /// The error from a node that could not be polled.
    problem: Option<Error>,
    /// The error from a closed region, unless a node has been polled successfully since.
    closed: Option<Error>,
    /// When the application got its last token, and that token.
    told: (Instant, Token),
    /// Between the scan of a resync and [`Marker::Synced`].
    backlog: Option<Backlog>,
    /// Whether the latest event was a page that did not reach the end of its log.
    has_more_pages: bool,
}

/// The delay before retrying a resync that failed because too few nodes responded.
const RESYNC_RETRY: Duration = Duration::from_secs(1);

/// A probe and its result, unless it failed.
type Probed = (Probe, Option<ProbeResult>);

/// Watches until the application drops the receiver, or until an error.
pub(super) async fn run(driver: Rc<Driver>, plan: Plan, sender: Sender) {
    let watch = async {
        if let Err(error) = plan.bucket.ready().await {
            return drop(sender.send(Err(error)).await);
        }
        let mut watching = WatchState::new(&driver, plan.clone());
        let mut error = watching.run(&sender, false).await;
        let mut has_gap = false;
        while plan.resync && (error.code() == "compacted" || has_gap && error.retryable() && watching.closed.is_none())
        {
            // The outage that caused the gap may not be over yet.
            if mem::replace(&mut has_gap, true) && error.code() != "compacted" {
                tokio::time::sleep(RESYNC_RETRY).await;
            }
            watching = WatchState::new(&driver, Plan { since: None, ..plan.clone() });
            error = watching.run(&sender, true).await;
        }
        drop(watching);
        let _ = sender.send(Err(error)).await;
    };
    tokio::select! {
        () = watch => {}
        () = sender.closed() => {}
    }
}

impl WatchState {
    fn new(driver: &Rc<Driver>, plan: Plan) -> Self {
        Self {
            merger: match &plan.since {
                Some(token) => Merger::new(driver.newest_layout(), Some(token)),
                None => Merger::of_segment(driver.newest_layout(), plan.segment),
            },
            paces: HashMap::new(),
            requests: FuturesUnordered::new(),
            probes: FuturesUnordered::new(),
            driver: Rc::clone(driver),
            plan,
            problem: None,
            closed: None,
            told: (Instant::now(), Token::default()),
            backlog: None,
            has_more_pages: false,
        }
    }

    /// Watches until an error. `is_resync` if it replaces a watch that has ended with a gap.
    async fn run(&mut self, sender: &Sender, is_resync: bool) -> Error {
        let (began, mut has_begun) = (Instant::now(), false);
        let mut delivered = began;
        let ring = self.driver.newest_layout().cluster;
        loop {
            let layout = self.driver.newest_layout();
            // After a failover, the positions in the former region's logs mean nothing.
            if layout.cluster != ring {
                return Error::compacted();
            }
            self.merger.set_layout(&layout);
            // A token that can't be resumed fails the start, not the first change.
            if !has_begun && self.merger.try_begin() {
                has_begun = true;
                if !is_resync {
                    self.tell(sender, Vec::new()).await;
                } else if let Err(error) = self.list(sender).await {
                    return error;
                }
            }
            self.merger.pass_time(began.elapsed().as_millis() as u64);
            if !has_begun && began.elapsed() > self.plan.timeout {
                return self.why_not_begun();
            }
            // Each delivery examines every held change, and most are held until their log is read to its end.
            let is_early = mem::take(&mut self.has_more_pages) && delivered.elapsed() < PAUSE && !self.merger.is_full();
            if has_begun && !is_early {
                self.deliver(sender).await;
                delivered = Instant::now();
            }
            if let Some(error) = self.failure() {
                return error;
            }
            for probe in self.merger.take_probes() {
                self.probes.push(read(self.plan.bucket.clone(), probe).boxed_local());
            }
            let next = self.ask_all();
            tokio::select! {
                Some(ended) = self.requests.next() => {
                    self.merger.pass_time(began.elapsed().as_millis() as u64);
                    if let Err(error) = self.take_in(ended) {
                        return error;
                    }
                }
                Some((probe, found)) = self.probes.next() => {
                    self.merger.probed(&probe, found);
                    // Each delivery examines every held change, so one per probe would take quadratic time.
                    while let Some((probe, found)) = self.probes.next().now_or_never().flatten() {
                        self.merger.probed(&probe, found);
                    }
                }
                () = sleep_until(next.into()) => {}
            }
        }
    }

    fn why_not_begun(&mut self) -> Error {
        let is_ahead = self.plan.since.as_ref().is_some_and(|token| token.epoch > self.driver.newest_layout().epoch);
        match self.problem.take() {
            Some(problem) => problem,
            // The token belongs to another cluster, or to this one before it was restored from a backup.
            None if is_ahead => Error::compacted(),
            None => Error::timeout("too few nodes responded to start the watch"),
        }
    }

    /// Returns the error that must end the watch, if any.
    fn failure(&self) -> Option<Error> {
        // One node may not know a new access token yet. If no node accepts it, it is no longer valid.
        let is_late = |pace: &Pace| pace.answered.elapsed() > HOLD + self.plan.timeout;
        let has_failed = |node: &NodeId| self.paces.get(node).is_some_and(|pace| pace.retry > RETRY_MIN);
        match &self.problem {
            _ if self.merger.is_incomplete() => Some(Error::compacted()),
            _ if self.closed.is_some() && self.merger.nodes().iter().all(has_failed) => self.closed.clone(),
            Some(error @ Error::Unauthenticated(_)) if self.paces.values().all(is_late) => Some(error.clone()),
            _ => self.merger.is_stuck().then(Error::watch_stuck),
        }
    }

    /// Sends [`Marker::Reset`] and the values that exist. No log is read meanwhile.
    async fn list(&mut self, sender: &Sender) -> Result<(), Error> {
        // These requests would time out while they are not polled.
        self.requests = FuturesUnordered::new();
        self.paces.clear();
        let token = self.merger.token().invalidated();
        let _ = sender.send(Ok(Batch { changes: vec![Marker::Reset.into()], token: token.clone() })).await;
        let mut batches =
            listing(&self.plan.bucket, self.plan.all_buckets, self.plan.prefix.clone(), self.plan.segment);
        while let Some(changes) = batches.next().await {
            let batch = Batch { changes: changes?, token: token.clone() };
            let _ = sender.send(Ok(batch)).await;
        }
        self.backlog = Some(Backlog::new(&mut self.merger));
        Ok(())
    }

    /// Sends the changes that are ready, or periodically just a newer token.
    async fn deliver(&mut self, sender: &Sender) {
        let ready = self.merger.take_ready();
        if self.merger.is_incomplete() {
            return;
        }
        let changes: Vec<Change> = match &mut self.backlog {
            None => ready.into_iter().map(Change::from).collect(),
            Some(backlog) => {
                let Some(last) = backlog.add(ready, &self.merger) else { return };
                self.backlog = None;
                last.into_iter().map(Change::from).chain([Change::from(Marker::Synced)]).collect()
            }
        };
        if !changes.is_empty() || self.told.0.elapsed() > TOKEN_EVERY {
            self.tell(sender, changes).await;
        }
    }

    /// Applies backpressure: while the application is slow, this waits and no node is polled.
    async fn tell(&mut self, sender: &Sender, changes: Vec<Change>) {
        let token = self.merger.token();
        let is_news = !changes.is_empty() || token != self.told.1;
        self.told = (Instant::now(), token.clone());
        if is_news {
            // If the application has dropped the watch, the task exits shortly.
            let _ = sender.send(Ok(Batch { changes, token })).await;
        }
    }

    /// Makes the requests that are due. Returns when to check again.
    fn ask_all(&mut self) -> Instant {
        let now = Instant::now();
        let mut next = now + if self.merger.is_idle() { TOKEN_EVERY } else { RETRY_MIN };
        for node in self.merger.nodes() {
            let (is_needed, is_full) = (self.merger.needs(node), self.merger.is_full());
            let pace = self.paces.entry(node).or_insert_with(|| Pace::new(now));
            match &pace.nudge {
                Some(nudge) if is_needed && pace.is_held => {
                    let due = pace.asked + PAUSE;
                    if due <= now {
                        nudge.notify_one();
                        pace.is_held = false;
                    } else {
                        next = next.min(due);
                    }
                }
                Some(_) => {}
                None if pace.due > now => next = next.min(pace.due),
                None if is_needed => self.ask(node, Duration::ZERO, now),
                None if is_full => {}
                None => self.ask(node, HOLD, now),
            }
        }
        next
    }

    fn ask(&mut self, node: NodeId, hold: Duration, now: Instant) {
        let Request { turn, log, after } = self.merger.ask(node);
        let Plan { bucket, all_buckets, prefix, timeout, .. } = &self.plan;
        let (bucket, prefix) = match all_buckets {
            true => (None, prefix.clone()),
            false => {
                (Some(String::from_utf8_lossy(bucket.name_bytes()).into_owned()), bucket.stored_key(prefix.clone()))
            }
        };
        let hold = if log == 0 { Duration::ZERO } else { hold };
        let wait_ms = hold.as_millis() as u32;
        let request = ChangesRequest {
            bucket,
            prefix,
            log,
            after,
            since_ms: 0,
            wait_ms,
            with_groups: true,
            segment: self.plan.segment,
        };
        // A watch can start without an unresponsive node, but only once a request to that node has failed.
        let budget = if self.told.1 == Token::default() { hold + *timeout / 2 } else { hold + *timeout };
        let (driver, nudge) = (Rc::clone(&self.driver), Rc::new(Notify::new()));
        if let Some(pace) = self.paces.get_mut(&node) {
            (pace.nudge, pace.is_held, pace.asked) = (Some(Rc::clone(&nudge)), !hold.is_zero(), now);
        }
        let asked = async move {
            let result = tokio::select! {
                biased;
                page = driver.changes(node, request, budget) => Some(page),
                () = nudge.notified() => None,
            };
            Ended { node, turn, result }
        };
        self.requests.push(asked.boxed_local());
    }

    /// Handles a completed request. Some errors apply to every node.
    fn take_in(&mut self, Ended { node, turn, result }: Ended) -> Result<(), Error> {
        let now = Instant::now();
        let Some(pace) = self.paces.get_mut(&node) else { return Ok(()) };
        pace.nudge = None;
        match result {
            None => pace.due = now,
            Some((Ok(ChangesPage { page, rebalanced_epoch, .. }), _)) => {
                let was_behind = mem::replace(&mut pace.is_behind, page.next < page.last);
                self.has_more_pages = pace.is_behind;
                // The changes of a backlog are held back until the reply after its last page.
                let skips_pause = if page.changes.is_empty() { pace.is_held } else { was_behind || pace.is_behind };
                pace.due = if skips_pause { now } else { pace.asked + PAUSE };
                (pace.answered, pace.retry) = (now, RETRY_MIN);
                (self.problem, self.closed) = (None, None);
                self.merger.rebalanced(node, rebalanced_epoch);
                self.merger.answered(node, turn, page);
            }
            Some((Err(error @ (Error::Forbidden(_) | Error::InvalidRequest(_))), _)) => return Err(error),
            Some((Err(error), is_closed)) => {
                if is_closed {
                    self.closed = Some(error.clone());
                }
                (pace.due, pace.retry) = (now + pace.retry, (pace.retry * 2).min(RETRY_MAX));
                self.merger.failed(node);
                self.problem = Some(error);
            }
        }
        Ok(())
    }
}

/// Executes a probe: a read of one key on behalf of the merger.
async fn read(bucket: Bucket, probe: Probe) -> Probed {
    let get = |consistency: Consistency| {
        let address = Address::new(probe.bucket.clone(), probe.key.clone());
        let operation = Operation { address, consistency, action: Action::Get { without_values: false } };
        bucket.batch(iter::once(Ok(operation)), Lookup::from_reply).return_errors()
    };
    let quorum = Consistency { level: Some(Level::Quorum), ..Consistency::default() };
    let result = get(if probe.is_settling { Consistency::SETTLING } else { quorum }).await.pop();
    let convert = |found: Lookup| ProbeResult {
        siblings: found.siblings().to_vec(),
        context: token::covered(found.context().as_bytes()).unwrap_or_default(),
    };
    let mut found = result.and_then(Result::ok).map(convert);
    if let Some(owners) = found.as_ref().and_then(|found| probe.owners_to_reread(found)) {
        found = get(Consistency { r: owners.into(), ..quorum }).await.pop().and_then(Result::ok).map(convert);
    }
    (probe, found)
}

impl Pace {
    fn new(now: Instant) -> Self {
        Self { nudge: None, is_held: false, is_behind: true, asked: now, answered: now, due: now, retry: RETRY_MIN }
    }
}
