//! The change feed, which streams the current state of every changed key. Owners durably log which keys have changed
//! ([`log`]), and a consumer ([`Feed`]) reads each of those keys at consistency `atomic` and delivers the result. Such
//! reads never return an older state than an earlier one did, so ordering a key's events needs neither clocks nor a
//! merge of the logs. Intermediate values can be skipped. `docs/design/watches.md` explains the rules.

mod cache;
mod calls;
pub mod log;
mod pass;
mod source;
#[cfg(test)]
mod tests;
mod token;

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    string::String,
    sync::Arc,
    vec::Vec,
};
use core::mem;

use crate::{
    ident::NodeId,
    layout::Layout,
    operation::{Address, Operation, Reply},
    segment::Segment,
    tick::Tick,
};
use cache::Cache;
use log::{Configuration, Request};
use source::Source;
pub use token::{Cursor, Token, TokenError};

/// The minimum time between passes (rounds of reading the logs to their ends), and between requests at the end of a
/// log. It lets a steady stream of writes form batches.
const PAUSE_MS: u64 = 20;

#[derive(Clone, Debug)]
pub struct Options {
    pub bucket: String,
    pub segment: Segment,
    pub page_entries: usize,
    /// How far the owners' logs can differ in order before a change is read more than once.
    pub cache_keys: usize,
}

#[derive(Clone, Debug)]
pub enum Start {
    /// Start with a reset, which delivers all existing values first.
    Existing,
    Now,
    Token(Token),
}

/// A call that must go to this specific node. The driver must report its completion, except that a page request
/// replaces the previous one to the same node.
#[derive(Clone, Debug)]
pub struct Call {
    pub id: u64,
    pub node: NodeId,
    pub kind: CallKind,
}

#[derive(Clone, Debug)]
pub enum CallKind {
    Page(Request),
    Read(Vec<Operation>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "nearly all events are changes")]
pub enum Event {
    /// The result of a successful get.
    Change(Address, Reply),
    /// All existing values follow.
    Reset,
    /// A key that has not appeared since the last reset does not exist.
    Synced,
    /// The events so far include every write that a majority had acknowledged when the pass began.
    CaughtUp,
}

/// A consumer. Its driver calls [`Feed::poll`] after any other method that takes `&mut self`, and at [`Feed::wake_at`].
#[derive(Debug)]
pub struct Feed {
    options: Options,
    layout: Arc<Layout>,
    /// The resume token for the position after all of `output`, without its cursors.
    head: Token,
    /// The token before `output`.
    token: Option<Token>,
    output: VecDeque<Output>,
    output_bytes: usize,
    sources: BTreeMap<NodeId, Source>,
    current: BTreeSet<Configuration>,
    force_removed: BTreeSet<NodeId>,
    /// The configurations that were replaced after the epoch of `head`, once a node has named them.
    earlier: Option<Vec<Configuration>>,
    /// The keys that are being read. Overlapping reads of a key could return out of order.
    busy: BTreeSet<u128>,
    /// By key and digest: the node at which that record was read.
    records: Cache<NodeId>,
    /// By key: a hash of its last event.
    states: Cache<u64>,
    last_reader: Option<NodeId>,
    calls: u64,
    passes: u64,
    pass_ended: Option<Tick>,
    polled: Tick,
    is_passing: bool,
    /// Whether the pass only takes the ends of the logs. Nothing is scanned before it is over, because a later position
    /// could be past the delete of a key that was delivered.
    is_anchoring: bool,
    /// Whether the application has asked for more since it took the last [`Event::CaughtUp`].
    is_wanted: bool,
    /// Whether `output` has an [`Event::CaughtUp`].
    has_unread_pass: bool,
    has_news: bool,
    has_answer: bool,
}

/// Changes of the token queue up behind the events that they cover.
#[derive(Debug)]
enum Output {
    Event(Event),
    Cursor(NodeId, Cursor),
    Token(Token),
}

impl Options {
    pub fn new(bucket: String, segment: Segment) -> Self {
        Self { bucket, segment, page_entries: 1_024, cache_keys: 32_768 }
    }
}

impl Feed {
    pub fn new(options: Options, start: Start, layout: Arc<Layout>) -> Result<Self, TokenError> {
        let mut feed = Self {
            head: Token::new(&options, &layout, false),
            token: None,
            output: VecDeque::new(),
            output_bytes: 0,
            sources: BTreeMap::new(),
            current: BTreeSet::new(),
            force_removed: BTreeSet::new(),
            earlier: None,
            busy: BTreeSet::new(),
            records: Cache::new(options.cache_keys, false),
            states: Cache::new(options.cache_keys, false),
            last_reader: None,
            calls: 0,
            passes: 0,
            pass_ended: None,
            polled: Tick(0),
            is_passing: false,
            is_anchoring: matches!(start, Start::Now),
            is_wanted: false,
            has_unread_pass: false,
            has_news: false,
            has_answer: false,
            options,
            layout,
        };
        if let Start::Token(token) = &start {
            token.check_same_feed(&feed.head)?;
            feed.is_anchoring = token.is_syncing && token.cursors.is_empty();
            (feed.head, feed.token) = (token.clone(), Some(token.clone()));
            let cursors = mem::take(&mut feed.head.cursors).into_iter();
            feed.sources.extend(cursors.map(|(node, cursor)| (node, Source::new(Some(cursor)))));
        }
        if matches!(start, Start::Existing) || !feed.head.is_of(&feed.layout) {
            feed.reset();
        } else {
            feed.enter_layout();
        }
        Ok(feed)
    }

    /// Follows the client's layout. That of another ring, as after a failover, resets the feed.
    pub fn set_layout(&mut self, layout: Arc<Layout>) {
        if !self.head.is_of(&layout) {
            self.layout = layout;
            self.reset();
        } else if layout.epoch > self.layout.epoch {
            self.layout = layout;
            self.enter_layout();
        }
    }

    /// Returns the calls to make.
    pub fn poll(&mut self, now: Tick) -> Vec<Call> {
        let mut calls = Vec::new();
        let elapsed_ms = now.since(mem::replace(&mut self.polled, now));
        self.begin_reads(now, &mut calls);
        if self.is_passing {
            self.judge_pass(now, elapsed_ms);
        }
        if self.pass_due().is_some_and(|due| due <= now) {
            self.begin_pass();
        }
        self.begin_fetches(now, &mut calls);
        self.advance_token();
        calls
    }

    /// Whether [`Feed::next_event`] has an event after the last poll.
    pub fn has_event(&self) -> bool {
        !self.output.is_empty()
    }

    pub fn wake_at(&self) -> Option<Tick> {
        let timers = self.sources.values().flat_map(|source| {
            let late_at = source.fetch.filter(|fetch| !fetch.is_held).map(|fetch| fetch.sent.after(pass::WAIT_MS));
            [source.retry_at, late_at.unwrap_or(source.poll_at)]
        });
        timers.chain(self.pass_due()).filter(|at| *at > self.polled).min()
    }

    /// Takes the next event. The first call after [`Event::CaughtUp`] lets the next pass begin, so that pass includes
    /// whatever the application has written before the call.
    pub fn next_event(&mut self) -> Option<Event> {
        self.advance_token();
        self.is_wanted |= !self.has_unread_pass;
        let Some(Output::Event(event)) = self.output.pop_front() else { return None };
        self.has_unread_pass &= event != Event::CaughtUp;
        if let Event::Change(_, reply) = &event {
            self.output_bytes -= calls::value_bytes(reply);
        }
        self.advance_token();
        Some(event)
    }

    /// Continues after the events that were taken.
    pub fn token(&self) -> Option<&Token> {
        self.token.as_ref()
    }

    /// Whether a node serves the feed, and no write that begins now can be missed.
    pub fn has_started(&self) -> bool {
        self.has_answer && !self.is_anchoring
    }

    /// The number of passes that have begun.
    pub fn passes(&self) -> u64 {
        self.passes
    }

    fn advance_token(&mut self) {
        while let Some(output) = self.output.pop_front() {
            match (output, &mut self.token) {
                (event @ Output::Event(_), _) => return self.output.push_front(event),
                (Output::Token(next), token) => *token = Some(next),
                (Output::Cursor(node, cursor), Some(token)) => drop(token.cursors.insert(node, cursor)),
                (Output::Cursor(..), None) => {}
            }
        }
    }

    /// Starts over: takes the end of each owner's log, scans that owner's records, and then reads the log.
    fn reset(&mut self) {
        self.head = Token::new(&self.options, &self.layout, true);
        self.output = [Output::Event(Event::Reset), Output::Token(self.head.clone())].into();
        (self.records, self.states) =
            (Cache::new(self.options.cache_keys, true), Cache::new(self.options.cache_keys, true));
        (self.output_bytes, self.is_anchoring, self.is_passing, self.has_unread_pass) = (0, true, false, false);
        self.enter_layout();
    }
}
