//! Schedules a change feed consumer's requests to the nodes, and handles their responses. Each node has at most one
//! request for a log page and one batch of key reads in flight. Nodes whose logs contain the same keys share the reads,
//! and a node that lags catches up by skipping the keys that were already read through the others.

use alloc::{collections::BTreeMap, vec::Vec};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{
    Call, CallKind, Cursor, Event, Feed, Output, PAUSE_MS,
    log::{History, Page, Position, Request},
    source::{Fetch, Inclusion, Key, Read, Step},
};
use crate::{
    ident::NodeId,
    operation::{Action, Consistency, ErrorCode, Operation, Outcome, Reply, Sibling},
    tick::Tick,
};

/// How long a node may hold a long-poll request while nothing changes. The consumer's next pass over the logs replaces
/// the request before then.
const HOLD_MS: u32 = 15_000;

/// How often a pass asks a node whether it has received its partitions.
const RECEIVING_HOLD_MS: u32 = 250;

/// The maximum number of entries in one page from each node combined, so that memory does not grow with the ring.
const ENTRIES_MAX: usize = 16_384;

/// Batches of reads in flight. A reply has at most 4 MiB.
const READS_IN_FLIGHT_MAX: usize = 6;

/// A batch grows up to this many keys, or until its values have this size.
const READ_KEYS_MAX: usize = 512;
const READ_BYTES: usize = 512 << 10;

/// No new call starts while this many events or bytes are waiting for the application.
const OUTPUT_MAX: usize = 2_048;
const OUTPUT_BYTES_MAX: usize = 2 << 20;

/// The state of a key without values.
const ABSENT: u64 = 0;

impl Feed {
    /// Completes a [`CallKind::Page`] call; `page` is `None` if the call failed.
    pub fn on_page(&mut self, node: NodeId, id: u64, page: Option<Page>, now: Tick) {
        let Some(source) = self.sources.get_mut(&node) else { return };
        let Some(fetch) = source.fetch.take_if(|fetch| fetch.id == id) else { return };
        // Under another layout, the page's partitions and history would have a different meaning.
        let is_current = |page: &Page| page.epoch == self.layout.epoch;
        let Some(page) = page.filter(is_current) else { return source.fail(now) };
        if page.has_lost_key || page.takeovers > self.head.takeovers && !self.is_anchoring {
            return self.reset();
        }
        self.head.takeovers = self.head.takeovers.max(page.takeovers);
        let is_scanned = source.fetched.as_ref().is_some_and(|cursor| cursor.scan.is_some());
        let next = match source.fetched.clone() {
            None => Cursor { positions: page.end.clone(), scan: self.head.first_scan(), gap: 0 },
            Some(cursor) if is_scanned => Cursor { scan: page.scan, ..cursor },
            Some(cursor) => {
                source.gap_pass = page.gap.map_or(source.gap_pass, |_| self.passes);
                // A request has a position for every shard, or for none.
                source.done.iter_mut().for_each(|done| done.positions.resize(page.next.len(), Position::default()));
                Cursor {
                    positions: page.next,
                    scan: None,
                    gap: page.gap.map_or(cursor.gap, |lost| lost.max(cursor.gap).max(1)),
                }
            }
        };
        let is_end = !is_scanned && next.positions == page.end;
        self.has_news |= page.gap.is_some() || !page.entries.is_empty();
        self.has_answer = true;
        source.push(page.entries, is_scanned, next);
        (source.at_end, source.poll_at) = (is_end.then_some(fetch.pass), now.after(PAUSE_MS));
        if is_end {
            source.queue.push_back(Step::End { pass: fetch.pass, incomplete: page.incomplete });
        }
        if self.earlier.is_none() && fetch.since_epoch == self.head.epoch {
            match page.history {
                History::Unknown => {}
                History::DataLoss => self.reset(),
                History::Earlier(earlier) => {
                    self.earlier = Some(earlier);
                    self.follow_owners();
                }
            }
        }
    }

    /// Ends a [`CallKind::Read`] with a reply for each operation; `None` if the whole call failed.
    pub fn on_read(&mut self, node: NodeId, id: u64, replies: Option<Vec<Reply>>, now: Tick) {
        let read = self.sources.get_mut(&node).and_then(|source| source.read.take_if(|read| read.id == id));
        let Some(Read { keys, .. }) = read else { return };
        for key in &keys {
            self.busy.remove(&key.name);
        }
        let (index, is_lost, asked) = (self.layout.index_of(node), replies.is_none(), keys.len());
        let (mut read, mut bytes, mut has_failed) = (BTreeMap::new(), 0, false);
        for (key, reply) in keys.into_iter().zip(replies.unwrap_or_default()) {
            if let Outcome::Failed(failure) = &reply.outcome {
                has_failed |= failure.code != ErrorCode::TooLarge;
                continue;
            }
            let (answered, partition) = (&reply.receipt.answered, self.layout.partition(&key.address.store_key.id()));
            let inclusion = if index.is_some_and(|index| answered.contains(&index)) {
                Inclusion::Included
            } else if !answered.is_empty() && self.layout.owners(partition).any(|owner| Some(owner) == index) {
                Inclusion::Omitted
            } else {
                Inclusion::Impossible
            };
            read.insert(key.name, (inclusion, !siblings(&reply).is_empty()));
            bytes += value_bytes(&reply);
            self.deliver(key, reply);
        }
        let Some(source) = self.sources.get_mut(&node) else { return };
        source.end_read(node, &read, &mut self.records);
        let limit = if read.len() < asked { read.len().max(asked / 4) } else { source.read_keys * 4 };
        source.read_keys = limit.min(READ_BYTES * asked / bytes.max(1)).clamp(1, READ_KEYS_MAX);
        if is_lost {
            source.rewind();
        }
        if has_failed || read.is_empty() {
            source.fail(now);
        }
    }

    /// Emits the state of a key, unless the consumer is known to have it.
    fn deliver(&mut self, key: Key, reply: Reply) {
        let hash = |sibling: &Sibling| {
            xxh3_64_with_seed(&sibling.hash.to_le_bytes(), sibling.clock ^ xxh3_64(&sibling.expires.to_le_bytes()))
        };
        let state = siblings(&reply).iter().map(hash).fold(ABSENT, u64::wrapping_add);
        let known = self.states.get(key.name).or((key.is_scanned && self.states.is_complete).then_some(ABSENT));
        if known != Some(state) {
            self.states.insert(key.name, state);
            self.output_bytes += value_bytes(&reply);
            self.has_news = true;
            self.output.push_back(Output::Event(Event::Change(key.address, reply)));
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.output.len() < OUTPUT_MAX && self.output_bytes < OUTPUT_BYTES_MAX
    }

    pub(super) fn begin_reads(&mut self, now: Tick, calls: &mut Vec<Call>) {
        let in_flight = self.sources.values().filter(|source| source.read.is_some()).count();
        let mut room = if self.has_room() { READS_IN_FLIGHT_MAX - in_flight } else { 0 };
        let mut nodes: Vec<NodeId> = self.sources.keys().copied().collect();
        // In turn, so that no log runs further ahead of the others than the cache reaches.
        let first = nodes.partition_point(|node| Some(*node) <= self.last_reader);
        nodes.rotate_left(first);
        for node in nodes {
            let Some(source) = self.sources.get_mut(&node) else { continue };
            if room > 0 && source.read.is_none() && source.retry_at <= now {
                let keys = source.begin_read(node, &self.records, &mut self.busy);
                if !keys.is_empty() {
                    let get = |key: &Key| Operation {
                        address: key.address.clone(),
                        consistency: Consistency::ATOMIC,
                        action: Action::Get { without_values: false },
                    };
                    (self.calls, self.last_reader, room) = (self.calls + 1, Some(node), room - 1);
                    calls.push(Call { id: self.calls, node, kind: CallKind::Read(keys.iter().map(get).collect()) });
                    source.read = Some(Read { id: self.calls, keys });
                }
            }
            let cursor = source.advance(self.passes).filter(|_| !self.is_anchoring);
            self.output.extend(cursor.map(|cursor| Output::Cursor(node, cursor)));
        }
    }

    pub(super) fn begin_fetches(&mut self, now: Tick, calls: &mut Vec<Call>) {
        let limit = ENTRIES_MAX.div_ceil(self.sources.len().max(1)).min(self.options.page_entries);
        let has_room = self.has_room();
        for (&node, source) in &mut self.sources {
            let is_held = source.at_end == Some(self.passes);
            let is_early = source.retry_at > now || is_held && (source.poll_at > now || self.is_anchoring);
            if !has_room || is_early || source.fetch.is_some() || source.queue.len() > 2 * limit {
                continue;
            }
            let is_complete = source.reached.as_ref().is_some_and(Vec::is_empty);
            let hold_ms = if self.is_passing && !is_complete { RECEIVING_HOLD_MS } else { HOLD_MS };
            let Cursor { positions: after, scan, .. } = source.fetched.clone().unwrap_or_default();
            let request = Request {
                bucket: self.options.bucket.clone(),
                segment: self.options.segment,
                after,
                scan,
                limit: if source.fetched.is_some() { limit as u32 } else { 0 },
                wait_ms: if is_held && scan.is_none() { hold_ms } else { 0 },
                since_epoch: if self.earlier.is_none() { self.head.epoch } else { 0 },
            };
            self.calls += 1;
            source.fetch =
                Some(Fetch { id: self.calls, pass: self.passes, sent: now, since_epoch: request.since_epoch, is_held });
            calls.push(Call { id: self.calls, node, kind: CallKind::Page(request) });
        }
    }
}

pub(super) fn value_bytes(reply: &Reply) -> usize {
    siblings(reply).iter().map(|sibling| sibling.value.len()).sum()
}

fn siblings(reply: &Reply) -> &[Sibling] {
    if let Outcome::Found { siblings, .. } = &reply.outcome { siblings } else { &[] }
}
