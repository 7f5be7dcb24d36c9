//! Lets language bindings read results one page at a time: scans, watches, change feeds, and listings of groups.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use dynamo::{
    ident::{KeyName, item_key, items_name},
    operation::{Receipt, Sibling, value_hash},
};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::Notify;

use super::CallOptions;
use crate::{
    Bucket, Change, Consistency, Context, Error, Feed, FeedChange, FeedEvent, Found, Scan, Scanned, Segment, Watch,
    deadline,
};

/// Maximum number of keys per page: as many as a scan reads in one batch.
const PAGE_KEYS_MAX: usize = 256;

/// The number of sequential steps that one page may need: an owner that times out, another that responds, and a read of
/// the keys. The timeout is divided equally among the steps.
const STEPS: u32 = 3;

/// Options for a scan. See the methods of [`Scan`] with the same names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanOptions {
    /// The consistency, and the timeout for each page.
    pub call: CallOptions,
    /// Also reads the values.
    pub values: bool,
    /// Scans all buckets.
    pub all_buckets: bool,
    /// Only keys with this prefix.
    pub prefix: Bytes,
    /// The [`Scanned::cursor`] of the last key of an earlier scan; empty to start at the beginning.
    pub after: String,
    /// The maximum number of keys.
    pub limit: Option<usize>,
    /// Only the keys of this segment (hash range).
    pub segment: Segment,
}

/// How long a page of a watch waits for changes.
const WATCH_PAGE: Duration = Duration::from_secs(5);

/// Options for a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchOptions {
    /// Restricts the watch to keys with this prefix.
    pub prefix: Bytes,
    /// The resume token of an earlier watch, from any language. Without one, the watch starts at the current time.
    pub since: String,
    /// Watches all buckets.
    pub all_buckets: bool,
    /// See [`Watch::resync`].
    pub resync: bool,
    /// Watches only the keys of this segment (hash range).
    pub segment: Segment,
}

/// A scan or watch in progress.
///
/// Both end after an error. A scan also ends after its last page, or when a page request is canceled after it has
/// started.
///
/// Each item in a watch page is a key with the one value that was written. A delete has the same form with no
/// `siblings`, and a marker is an empty key with the marker's name as its value. The first page is empty and signals
/// that the watch has started. Later pages are empty if nothing has changed for a while or the watch was ended. A
/// failed watch repeats its error, because the request that first received it may have been canceled.
pub struct ScanPages {
    timeout: Duration,
    is_watch: bool,
    state: Mutex<State>,
    /// A watch's resume token, and its last page until that is acknowledged.
    shown: Mutex<(String, Vec<Scanned>)>,
    /// Ends a watch's pending page request.
    is_over: Notify,
    /// Signaled when a page request has finished. For a watch whose request was canceled, that may take a moment.
    is_free: Notify,
}

enum State {
    Open(Box<Scan>),
    Watching(Changes),
    /// A page is being read.
    Busy,
    /// The error of a key that follows the last returned page, or the error that ended a watch.
    Failed(Error),
    Over,
    /// The reader has closed it.
    NoMore,
}

enum Changes {
    Watch(Box<Watch>),
    Feed(Box<Feed>),
}

impl Bucket {
    /// Starts a scan on behalf of a language binding. Send [`Request::ScanPage`](super::Request::ScanPage) until a page
    /// is empty. The timeout applies to each page. With a prefix, it applies to each request to a node, because finding
    /// the next matching key may take many requests.
    pub fn scan_pages(&self, options: ScanOptions) -> Arc<ScanPages> {
        let Consistency { level, r, n, .. } = options.call.consistency;
        let timeout = options.call.timeout.unwrap_or(self.defaults().timeout);
        let mut scan = self.clone().timeout(timeout / STEPS).scan().n(n);
        scan = if options.values { scan.values() } else { scan };
        scan = if options.all_buckets { scan.all_buckets() } else { scan };
        scan = scan.consistency(Consistency { level, r, ..Consistency::default() });
        let timeout = if options.prefix.is_empty() { timeout } else { deadline::TIMEOUT_MAX };
        scan = scan.segment(options.segment).prefix(options.prefix).after(&options.after);
        scan = options.limit.into_iter().fold(scan, Scan::limit);
        Arc::new(ScanPages::new(State::Open(Box::new(scan)), timeout, String::new()))
    }

    /// Starts a watch on behalf of a language binding. Request its pages like those of a scan.
    pub fn watch_pages(&self, options: WatchOptions) -> Arc<ScanPages> {
        let WatchOptions { prefix, since, all_buckets, resync, segment } = options;
        let watch = self.watch().prefix(prefix).since(&since).of_all_buckets(all_buckets).segment(segment);
        let watch = Changes::Watch(Box::new(watch.resync(resync)));
        let timeout = self.defaults().timeout.saturating_mul(2) + WATCH_PAGE;
        Arc::new(ScanPages::new(State::Watching(watch), timeout, since))
    }

    /// Starts a [`Feed`] on behalf of a language binding. Its pages work like those of a watch, but a delete has no
    /// `found`, and a marker is an empty key with the marker's name as its bucket.
    pub fn feed_pages(&self, since: String, existing: bool, segment: Segment) -> Arc<ScanPages> {
        let feed = Changes::Feed(Box::new(self.changes().since(&since).existing(existing).segment(segment)));
        let timeout = self.defaults().timeout.saturating_mul(2) + WATCH_PAGE * 2;
        Arc::new(ScanPages::new(State::Watching(feed), timeout, since))
    }
}

impl ScanPages {
    fn new(state: State, timeout: Duration, token: String) -> Self {
        let is_watch = matches!(state, State::Watching(_));
        Self {
            timeout,
            is_watch,
            state: Mutex::new(state),
            shown: Mutex::new((token, Vec::new())),
            is_over: Notify::new(),
            is_free: Notify::new(),
        }
    }

    /// Ends a scan or watch that is no longer being read.
    pub fn end(&self) {
        *self.lock() = State::NoMore;
        self.is_over.notify_one();
    }

    /// Returns the watch's resume token as of its last page. Before the watch has started, returns the token it will
    /// resume from.
    pub fn token(&self) -> String {
        self.shown().0.clone()
    }

    /// Acknowledges the watch's last page. Until then the same page is returned again, because its request may have
    /// been canceled during delivery.
    pub fn taken(&self) {
        self.shown().1.clear();
    }

    fn shown(&self) -> MutexGuard<'_, (String, Vec<Scanned>)> {
        self.shown.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_watch(&self) -> bool {
        self.is_watch
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The next keys; an empty page at the end.
    pub(super) async fn next(&self) -> Result<Vec<Scanned>, Error> {
        let before = loop {
            let before = std::mem::replace(&mut *self.lock(), State::Busy);
            if !matches!(before, State::Busy) || !self.is_watch {
                break before;
            }
            self.is_free.notified().await;
        };
        let mut scan = match before {
            State::Open(scan) => scan,
            State::Watching(watch) => return self.next_changes(watch).await,
            State::Busy => {
                return Err(Error::invalid("a page of this scan is already in flight; request one at a time"));
            }
            State::Failed(error) => {
                *self.lock() = if self.is_watch { State::Failed(error.clone()) } else { State::Over };
                return Err(error);
            }
            State::Over => {
                *self.lock() = State::Over;
                return Ok(Vec::new());
            }
            State::NoMore => {
                *self.lock() = State::NoMore;
                return if self.is_watch {
                    Ok(Vec::new())
                } else {
                    Err(Error::invalid("the scan has ended; start a new one"))
                };
            }
        };
        let mut ending = PageGuard { pages: self, state: State::Over };
        let mut page = Vec::new();
        ending.state = loop {
            // Waits only for the first key, then adds those that are already available.
            let next = if page.is_empty() { Some(scan.next().await) } else { scan.next().now_or_never() };
            match next {
                Some(Some(Ok(scanned))) => page.push(scanned),
                Some(Some(Err(error))) if page.is_empty() => return Err(error),
                Some(Some(Err(error))) => break State::Failed(error),
                Some(None) => break State::Over,
                None => break State::Open(scan),
            }
            if page.len() == PAGE_KEYS_MAX {
                break State::Open(scan);
            }
        };
        Ok(page)
    }

    async fn next_changes(&self, watch: Changes) -> Result<Vec<Scanned>, Error> {
        // A page request consumes nothing from the watch while it waits.
        let mut ending = PageGuard { pages: self, state: State::Watching(watch) };
        let left = self.shown().1.clone();
        if !left.is_empty() {
            return Ok(left);
        }
        let read = {
            let State::Watching(watch) = &mut ending.state else { return Ok(Vec::new()) };
            let page = async {
                match watch {
                    Changes::Watch(watch) => (page_of(watch).await, watch.token()),
                    Changes::Feed(feed) => (page_of_feed(feed).await, feed.token()),
                }
            };
            tokio::select! {
                read = page => Some(read),
                () = self.is_over.notified() => None,
            }
        };
        let Some((page, token)) = read else { return Ok(Vec::new()) };
        match &page {
            Ok(changes) => *self.shown() = (token, changes.clone()),
            Err(error) => ending.state = State::Failed(error.clone()),
        }
        page
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the next changes of a watch. The page is empty if the watch is idle or has just started.
async fn page_of(watch: &mut Watch) -> Result<Vec<Scanned>, Error> {
    let mut page = Vec::new();
    if !watch.has_begun() {
        watch.start().await?;
    } else if let Ok(Some(first)) = tokio::time::timeout(WATCH_PAGE, watch.next()).await {
        page.push(first?.into_scanned());
        while page.len() < PAGE_KEYS_MAX && watch.has_more() {
            let Some(Some(Ok(change))) = watch.next().now_or_never() else { break };
            page.push(change.into_scanned());
        }
    }
    Ok(page)
}

async fn page_of_feed(feed: &mut Feed) -> Result<Vec<Scanned>, Error> {
    if !feed.has_begun() {
        return feed.start().await.map(|()| Vec::new());
    }
    let events = tokio::time::timeout(WATCH_PAGE, feed.next_batch()).await.unwrap_or(Ok(Vec::new()))?;
    let scanned = |event: FeedEvent| {
        let (bucket, key, found) = match event {
            FeedEvent::Change(FeedChange { bucket, group: None, key, found }) => (bucket, key, found),
            FeedEvent::Change(FeedChange { bucket, group: Some(group), key, found }) => {
                (items_name(&bucket), item_key(&group, &key), found)
            }
            marker => (marker.kind().to_owned(), Bytes::new(), None),
        };
        Scanned { bucket, key, siblings: 0, value_bytes: 0, found }
    };
    Ok(events.into_iter().map(scanned).collect())
}

impl Change {
    fn into_scanned(self) -> Scanned {
        let value = self.marker.map(|marker| Bytes::from_static(marker.word().as_bytes())).or(self.value);
        let (siblings, value) = (usize::from(value.is_some()), value.unwrap_or_default());
        let (value_bytes, hash) = (value.len() as u32, value_hash(&value));
        let sibling = Sibling { value, value_bytes, clock: self.clock, hash, expires: self.expires };
        let found = Some(Found::new(vec![sibling], Context::EMPTY, Receipt::default()));
        let (bucket, key) = match &self.group {
            Some(group) => (items_name(&self.bucket), item_key(group, &self.key)),
            None => (self.bucket, self.key),
        };
        Scanned { bucket, key, siblings, value_bytes: value_bytes.into(), found }
    }
}

/// Returns the [`Scanned::cursor`] of the key with this [`Scanned::name`], for a binding that keeps only the name.
pub fn cursor(KeyName { bucket, group, key }: KeyName<'_>) -> String {
    let (bucket, key) = match group {
        Some(group) => (items_name(bucket), item_key(group, key)),
        None => (bucket.to_owned(), Bytes::copy_from_slice(key)),
    };
    Scanned { bucket, key, siblings: 0, value_bytes: 0, found: None }.cursor()
}

/// Sets the state after a page, unless the stream was ended meanwhile. A scan ends if one of its pages fails, is
/// canceled or times out.
struct PageGuard<'a> {
    pages: &'a ScanPages,
    state: State,
}

impl Drop for PageGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.pages.lock();
        if let State::Busy = *state {
            *state = std::mem::replace(&mut self.state, State::Over);
        }
        drop(state);
        self.pages.is_free.notify_one();
    }
}
