//! The background task of a change feed. It runs the [`dynamo::feed::Feed`] state machine on an I/O thread, and passes
//! batches of events to the application on demand.

use std::{
    collections::HashMap,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use dynamo::{
    feed::{Call, CallKind, Event, Feed, Options, Start, Token, TokenError, log::Page},
    ident::{NameError, NodeId, is_bucket_name},
    layout::Layout,
    operation::{Outcome, Reply},
    segment::Segment,
    tick::Tick,
};
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, Abortable, LocalBoxFuture, abortable},
    stream::FuturesUnordered,
};
use tokio::{
    sync::{Notify, mpsc},
    time::sleep,
};

use super::{FeedChange, FeedEvent};
use crate::{Bucket, Error, Lookup, driver::Driver, error::Origin};

/// Maximum number of events per batch. They share one resume token, so a consumer may see them all again after a crash.
const BATCH_EVENTS_MAX: usize = 256;

/// A batch ends when its values have this size, because bindings and HTTP copy it as a whole.
const BATCH_BYTES: usize = 256 << 10;

/// How long nodes must keep rejecting a running feed before it fails. A node that has just started may have old
/// settings.
const REFUSED_MAX: Duration = Duration::from_secs(2);

/// While the feed waits for a node, the interval at which an empty batch passes on a token with the updated
/// [`Token::waited_ms`].
const WAIT_REPORT_MS: u64 = 100;

/// How often an idle feed checks the client's layout.
const LAYOUT_POLL: Duration = Duration::from_secs(1);

/// The bounds on the timeout of one call. A hung node delays the keys that it serves for this long.
const CALL_TIMEOUT_MIN: Duration = Duration::from_secs(2);
const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(10);

type Sender = mpsc::Sender<Result<Batch, Error>>;

#[derive(Clone)]
pub(super) struct Plan {
    pub(super) bucket: Bucket,
    pub(super) segment: Segment,
    pub(super) token: String,
    pub(super) existing: bool,
    /// Notified to request one more batch. The first batch is empty, and is sent without a request once the feed
    /// starts.
    pub(super) demand: Arc<Notify>,
}

#[derive(Default)]
pub(super) struct Batch {
    pub(super) events: std::vec::IntoIter<FeedEvent>,
    /// The resume token for the position after these events.
    pub(super) token: String,
}

enum Answer {
    Page(Result<Page, Error>),
    Read(Result<Vec<Reply>, Error>),
}

struct Task {
    driver: Rc<Driver>,
    plan: Plan,
    feed: Feed,
    calls: FuturesUnordered<Abortable<LocalBoxFuture<'static, (NodeId, u64, Answer)>>>,
    /// The latest request for a page, by node.
    fetches: HashMap<NodeId, AbortHandle>,
    began: Instant,
}

/// Runs until the application drops the receiver, or until an error.
pub(super) async fn run(driver: Rc<Driver>, plan: Plan, sender: Sender) {
    let work = async { Task::new(driver, plan).await?.run(&sender).await };
    tokio::select! {
        Err(error) = work => drop(sender.send(Err(error)).await),
        () = sender.closed() => {}
    }
}

impl Task {
    async fn new(driver: Rc<Driver>, plan: Plan) -> Result<Self, Error> {
        if plan.bucket.group_name().is_some() {
            return Err(Error::invalid(
                "a group has no feed of its own; nothing was sent. Its bucket's feed includes it",
            ));
        }
        if !is_bucket_name(plan.bucket.name_bytes()) {
            return Err(Error::of_names(NameError::Bucket));
        }
        let start = match plan.token.trim() {
            "" if plan.existing => Start::Existing,
            "" => Start::Now,
            text => Start::Token(Token::decode(&URL_SAFE_NO_PAD.decode(text).unwrap_or_default()).map_err(refused)?),
        };
        plan.bucket.ready().await?;
        let options = Options::new(plan.bucket.name().to_owned(), plan.segment);
        let feed = Feed::new(options, start, driver.newest_layout()).map_err(refused)?;
        Ok(Self { driver, plan, feed, calls: FuturesUnordered::new(), fetches: HashMap::new(), began: Instant::now() })
    }

    async fn run(mut self, sender: &Sender) -> Result<(), Error> {
        let timeout = self.plan.bucket.defaults().timeout;
        let (mut has_started, mut is_asked, mut problem, mut refused_since) = (false, false, None::<Error>, None);
        let mut told_ms = 0;
        loop {
            let (layout, rules) = self.plan.bucket.handle().shared.layout_and_rules();
            if rules.refuses_quorum {
                return Err(Error::failed_over());
            }
            self.feed.set_layout(Arc::clone(&layout));
            self.begin_calls();
            let events = if is_asked { self.take_events(&layout)? } else { Vec::new() };
            let waited_ms = self.feed.token().map_or(0, |token| token.waited_ms);
            if !events.is_empty()
                || is_asked && waited_ms.abs_diff(told_ms) >= WAIT_REPORT_MS
                || !has_started && self.feed.has_started()
            {
                let token = self.feed.token().map(|token| URL_SAFE_NO_PAD.encode(token.encode())).unwrap_or_default();
                sender.send(Ok(Batch { events: events.into_iter(), token })).await.map_err(|_| Error::closed())?;
                (has_started, is_asked, told_ms) = (true, false, waited_ms);
            } else if is_asked && self.feed.has_event() {
                continue;
            }
            let patience = if has_started { LAYOUT_POLL } else { timeout.saturating_sub(self.began.elapsed()) };
            if patience.is_zero() {
                let cause = problem.map_or_else(String::new, |error| format!(" ({})", error.message()));
                return Err(Error::unavailable(format!(
                    "the feed could not start, because too few nodes answered{cause}; try again"
                )));
            }
            let pause = self.feed.wake_at().map_or(LAYOUT_POLL, |at| Duration::from_millis(at.since(self.now())));
            let ended = tokio::select! {
                Some(ended) = self.calls.next() => ended.ok(),
                () = self.plan.demand.notified() => {
                    is_asked = true;
                    None
                }
                () = sleep(pause.min(patience)) => None,
            };
            let error = ended.and_then(|(node, id, answer)| self.end_call(node, id, answer));
            refused_since = refused_since.filter(|_| self.feed.is_blocked());
            let Some(error) = error else { continue };
            if (!error.retryable() || error.code() == "corrupt")
                && self.feed.is_blocked()
                && (!has_started || refused_since.get_or_insert_with(Instant::now).elapsed() >= REFUSED_MAX)
            {
                return Err(error);
            }
            problem = Some(error);
        }
    }

    fn begin_calls(&mut self) {
        let timeout = self.plan.bucket.defaults().timeout.clamp(CALL_TIMEOUT_MIN, CALL_TIMEOUT_MAX);
        for Call { id, node, kind } in self.feed.poll(self.now()) {
            let (driver, is_page) = (Rc::clone(&self.driver), matches!(kind, CallKind::Page(_)));
            let call = async move {
                let answer = match kind {
                    CallKind::Page(request) => Answer::Page(driver.feed_page(node, request, timeout).await),
                    CallKind::Read(gets) => Answer::Read(driver.read_at(node, gets, timeout).await),
                };
                (node, id, answer)
            };
            let (call, handle) = abortable(call.boxed_local());
            if is_page && let Some(replaced) = self.fetches.insert(node, handle) {
                replaced.abort();
            }
            self.calls.push(call);
        }
    }

    /// Returns the call's first error.
    fn end_call(&mut self, node: NodeId, id: u64, answer: Answer) -> Option<Error> {
        let now = self.now();
        match answer {
            Answer::Page(page) => {
                let error = page.as_ref().err().cloned();
                self.feed.on_page(node, id, page.ok(), now);
                error
            }
            Answer::Read(replies) => {
                let failed = replies.iter().flatten().find_map(|reply| match &reply.outcome {
                    Outcome::Failed(failure) => Some(Error::from_failure(failure.clone())),
                    _ => None,
                });
                let error = replies.as_ref().err().cloned().or(failed);
                self.feed.on_read(node, id, replies.ok(), now);
                error
            }
        }
    }

    /// A marker ends its batch, so that its token is exact.
    fn take_events(&mut self, layout: &Layout) -> Result<Vec<FeedEvent>, Error> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        while events.len() < BATCH_EVENTS_MAX
            && bytes < BATCH_BYTES
            && matches!(events.last(), None | Some(FeedEvent::Change(_)))
            && let Some(event) = self.feed.next_event()
        {
            events.push(match event {
                Event::Change(address, reply) => {
                    self.plan.bucket.handle().shared.seen_clocks.observe(&address, &reply.outcome, layout);
                    let found = Lookup::from_reply(reply)?.found().map(|found| found.with_origin(Origin::of(&address)));
                    bytes += found.iter().flat_map(|found| found.siblings()).map(|it| it.value.len()).sum::<usize>();
                    let (name, part) = (address.name(), |part: &[u8]| address.key.slice_ref(part));
                    let (bucket, group, key) = (name.bucket.to_owned(), name.group.map(part), part(name.key));
                    FeedEvent::Change(FeedChange { bucket, group, key, found })
                }
                Event::Reset => FeedEvent::Reset,
                Event::Synced => FeedEvent::Synced,
                Event::CaughtUp => FeedEvent::CaughtUp,
            });
        }
        self.begin_calls();
        Ok(events)
    }

    fn now(&self) -> Tick {
        Tick(self.began.elapsed().as_millis() as u64)
    }
}

fn refused(error: TokenError) -> Error {
    let message = format!("since: {error}; nothing was read. Use a token of this feed, or start without one");
    if error == TokenError::OtherCluster { Error::wrong_cluster(message) } else { Error::invalid(message) }
}
