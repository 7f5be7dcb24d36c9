//! Simulated consumers of the change feed. They run the real state machine, and their reads go through the real
//! coordinators. Their calls may be delayed or lost. They also crash, and resume from a token that they saved together
//! with their *mirror*, the copy of the data that they build from the feed.
//!
//! They pause while the cluster converges, so that their reads can't mask a failure to repair.

mod checks;
mod logs;

use std::{collections::BTreeMap, mem, sync::Arc};

use dynamo::{
    feed::{
        Call, CallKind, Feed, Options, Start, Token,
        log::{ALL_BUCKETS, Page},
    },
    ident::StoreKey,
    layout::Layout,
    operation::{Outcome, Reply},
    segment::Segment,
    tick::Tick,
};

use super::{World, executor::Promise, queue::Event, ring::number, serving::Asker};
use crate::{
    plan::{FeedPlan, Plan},
    random::Random,
};
use checks::{Mirror, Observed};
pub(super) use logs::PendingEntry;
use logs::{Log, SHARDS};

/// How often consumers take a step.
const STEP_US: u64 = 10_000;

/// The timeout of a call, not counting the time that a node may hold it as a long poll.
const CALL_MS: u64 = 2_000;

#[derive(Debug)]
pub(super) struct Feeds {
    /// The change logs of each node, one per shard.
    logs: Vec<[Log; SHARDS]>,
    consumers: Vec<Consumer>,
    due_us: u64,
    /// When the final check began.
    ending_us: Option<u64>,
    /// When a node last logged a change.
    logged_us: u64,
    /// By key: the highest clock of a delete or an expiring value that has reached a disk.
    removals: BTreeMap<StoreKey, u64>,
    pub(super) has_lost_region: bool,
    /// The latest time that any clock has shown in a region that is or was the primary.
    pub(super) primary_fastest_ms: u64,
}

#[derive(Debug)]
struct Consumer {
    name: String,
    random: Random,
    options: Options,
    layout: Arc<Layout>,
    feed: Feed,
    calls: Vec<PendingCall>,
    mirror: Mirror,
    saved: Option<(Vec<u8>, Mirror)>,
    observed: Observed,
    away_until_us: u64,
    /// The time until which each node is unreachable for this consumer.
    cut_until_us: BTreeMap<usize, u64>,
}

#[derive(Debug)]
struct PendingCall {
    call: Call,
    sent_us: u64,
    due_us: u64,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Sent,
    Reading(Vec<Promise<Reply>>),
    Page(Option<Page>),
    Replies(Option<Vec<Reply>>),
}

impl Feeds {
    pub(super) fn new(plan: &Plan, layout: &Arc<Layout>) -> Self {
        let (mut random, mut consumers) = (Random::new(plan.seed ^ 0x6665_6564), Vec::new());
        let half = Segment::new(random.index(2) as u32, 2).expect("the index is lower");
        for (segment, start) in [(Segment::WHOLE, Start::Existing), (half, Start::Now)] {
            let Some(FeedPlan { page_entries, cache_keys, .. }) = plan.feed else { break };
            let options = Options { page_entries, cache_keys, ..Options::new(ALL_BUCKETS.to_owned(), segment) };
            consumers.push(Consumer {
                name: format!("feed {}", consumers.len()),
                feed: Feed::new(options.clone(), start, Arc::clone(layout)).expect("it has no token"),
                options,
                layout: Arc::clone(layout),
                calls: Vec::new(),
                mirror: Mirror::default(),
                saved: None,
                observed: Observed::default(),
                away_until_us: random.around(1_000_000),
                cut_until_us: BTreeMap::new(),
                random: random.fork(),
            });
        }
        Self {
            logs: vec![Default::default(); plan.nodes],
            consumers,
            due_us: 0,
            ending_us: None,
            logged_us: 0,
            removals: BTreeMap::new(),
            has_lost_region: false,
            primary_fastest_ms: 0,
        }
    }
}

impl Consumer {
    /// Now and then it loses a link, saves its token, or crashes.
    fn disturb(&mut self, plan: &Plan, now_us: u64) {
        if self.random.chance(6) {
            self.cut_until_us.insert(self.random.index(plan.nodes), now_us + self.random.around(1_500_000));
        }
        let crashes = self.random.chance(4);
        if self.random.chance(if crashes { 600 } else { 10 })
            && let Some(token) = self.feed.token()
        {
            self.saved = Some((token.encode(), self.mirror.clone()));
        }
        if let Some((token, mirror)) = self.saved.as_ref().filter(|_| crashes) {
            let start = Start::Token(Token::decode(token).expect("a token can be decoded"));
            self.feed = Feed::new(self.options.clone(), start, Arc::clone(&self.layout)).expect("the token is its own");
            (self.mirror, self.calls) = (mirror.clone(), Vec::new());
            self.away_until_us = now_us + self.random.around(plan.feed.map_or(0, |feed| feed.away_ms * 1_000));
        }
    }

    fn learn(&mut self, layout: &Arc<Layout>) {
        if layout.epoch > self.layout.epoch {
            self.layout = Arc::clone(layout);
            self.feed.set_layout(Arc::clone(layout));
        }
    }

    fn delay_us(&mut self) -> u64 {
        if self.random.chance(100) { self.random.around(200_000) } else { 0 }
    }
}

impl World {
    /// Lets the consumers take a step, if one is due.
    pub(super) fn step_feeds(&mut self) {
        let is_resting = !self.has_active_faults && self.feeds.ending_us.is_none();
        if self.feeds.consumers.is_empty() || is_resting || self.now_us < self.feeds.due_us {
            return;
        }
        self.feeds.due_us = self.now_us + STEP_US;
        self.queue.push(self.feeds.due_us, Event::Rest);
        let mut consumers = mem::take(&mut self.feeds.consumers);
        for consumer in &mut consumers {
            if !self.has_active_faults {
                consumer.cut_until_us.clear();
                self.step_consumer(consumer);
            } else if consumer.away_until_us <= self.now_us {
                self.step_consumer(consumer);
                consumer.disturb(&self.plan, self.now_us);
            }
        }
        self.feeds.consumers = consumers;
    }

    fn step_consumer(&mut self, consumer: &mut Consumer) {
        let endpoint = consumer.random.pick(&self.nodes);
        if endpoint.process.is_some() && consumer.random.chance(20) {
            consumer.learn(endpoint.ring.newest());
        }
        for pending in mem::take(&mut consumer.calls) {
            let pending = self.advance_call(consumer, pending);
            consumer.calls.extend(pending);
        }
        while consumer.random.chance(900) {
            let epoch = consumer.feed.token().map(|token| token.epoch);
            let Some(event) = consumer.feed.next_event() else { break };
            self.judge_event(consumer, event, epoch);
        }
        let passes = consumer.feed.passes();
        for call in consumer.feed.poll(Tick(self.now_us / 1_000)) {
            let is_page = |other: &Call| other.node == call.node && matches!(other.kind, CallKind::Page(_));
            consumer.calls.retain(|pending| !(is_page(&call) && is_page(&pending.call)));
            let due_us = self.now_us + consumer.delay_us();
            consumer.calls.push(PendingCall { call, sent_us: self.now_us, due_us, stage: Stage::Sent });
        }
        if consumer.feed.passes() > passes {
            consumer.observed.pass_began_us = self.now_us;
        }
        if consumer.feed.has_started() {
            consumer.mirror.since_us.get_or_insert(self.now_us);
        }
    }

    /// Takes a call one stage further. Returns it unless it has ended.
    fn advance_call(&mut self, consumer: &mut Consumer, mut pending: PendingCall) -> Option<PendingCall> {
        if pending.due_us > self.now_us {
            return Some(pending);
        }
        let (Call { id, node: name, kind }, now) = (&pending.call, Tick(self.now_us / 1_000));
        let (node, waited_ms) = (number(*name), (self.now_us - pending.sent_us) / 1_000);
        let hold_ms = if let CallKind::Page(request) = kind { u64::from(request.wait_ms) } else { 0 };
        let is_cut = consumer.cut_until_us.get(&node).is_some_and(|until_us| *until_us > self.now_us);
        let fails =
            is_cut || self.nodes[node].process.is_none() || !self.role(node).is_open || waited_ms > hold_ms + CALL_MS;
        if matches!(pending.stage, Stage::Page(None) | Stage::Replies(None))
            || self.nodes[node].ring.epoch() < consumer.layout.epoch
        {
            consumer.observed.failures.insert((node, self.now_us));
        }
        pending.stage = match (pending.stage, kind) {
            (Stage::Page(page), _) => {
                self.trace.line(self.now_us, || format!("{} gets from n{node} {page:?}", consumer.name));
                if let Some(page) = &page {
                    consumer.mirror.gaps.extend(page.gap.map(|_| (node, self.now_us)));
                    if page.has_lost_key {
                        consumer.mirror.lost_key_us = Some(self.now_us);
                    }
                    consumer.learn(&self.decided[&page.epoch]);
                }
                consumer.feed.on_page(*name, *id, page, now);
                return None;
            }
            (Stage::Replies(replies), _) => {
                if let CallKind::Read(operations) = kind {
                    for (operation, reply) in operations.iter().zip(replies.iter().flatten()) {
                        let key = self.oracle.number(&operation.address.store_key);
                        consumer.observed.note_read(key, reply, &self.reaped(key));
                        if matches!(reply.outcome, Outcome::Failed(_)) {
                            consumer.observed.failures.insert((node, self.now_us));
                        }
                    }
                }
                consumer.feed.on_read(*name, *id, replies, now);
                return None;
            }
            (_, CallKind::Page(_)) if fails => Stage::Page(None),
            (_, CallKind::Read(_)) if fails => Stage::Replies(None),
            (stage, _) if self.nodes[node].paused_until_us > self.now_us => stage,
            (_, CallKind::Page(request)) => {
                let is_idle = self.feeds.logs[node].iter().map(Log::end).eq(request.after.iter().copied());
                let is_held = is_idle && waited_ms < hold_ms && self.nodes[node].ring.epoch() == consumer.layout.epoch;
                if is_held { Stage::Sent } else { Stage::Page(self.feed_page(node, request)) }
            }
            (Stage::Sent, CallKind::Read(operations)) => {
                let replies: Vec<Promise<Reply>> = operations.iter().map(|_| Promise::new()).collect();
                for (operation, reply) in operations.iter().zip(&replies) {
                    self.request(node, Asker::Task(reply.clone()), operation.clone().into(), 0, CALL_MS / 2);
                }
                Stage::Reading(replies)
            }
            (Stage::Reading(replies), _) if replies.iter().all(Promise::is_set) => {
                Stage::Replies(replies.into_iter().map(Promise::take).collect())
            }
            (reading, _) => reading,
        };
        if matches!(pending.stage, Stage::Page(_) | Stage::Replies(_)) {
            pending.due_us = self.now_us + consumer.delay_us();
        }
        Some(pending)
    }
}
