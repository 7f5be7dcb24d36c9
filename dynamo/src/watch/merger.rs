//! The client side of a watch: a state machine that merges the write logs of all nodes into one stream of changes. Its
//! caller (the driver) sends the requests and reports their results.
//!
//! A write that a majority acknowledged is in the logs of that majority, so it is found as long as one of them can be
//! read. A node that crashes, evicts unread changes or leaves the ring has a *gap* in its log. If a majority of a key's
//! owners have open gaps, the watch is incomplete. A *sweep* closes gaps: it waits until the writes in flight have
//! finished, reads all logs, and waits until the changes that it found have been delivered.
//!
//! [`verdict`] decides when a change is delivered, [`delivery`] in which order, and [`scope`] which nodes are read when
//! only a range of key hashes (a *segment*) is watched.

mod delivery;
mod notices;
mod probes;
mod scope;
mod verdict;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    vec::Vec,
};
use core::mem;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

pub use self::probes::{Probe, ProbeResult};
use super::{
    Announcement, Page, StoredChange, Token,
    announcement::IMPORT_MS,
    cursor::{Contact, Cursor, JOINED, Place, UNREAD},
    delivered::DeliveryHistory,
    log::LATE_MS,
};
use crate::{
    bug::{self, Bug},
    hlc,
    ident::{NodeId, StoreKey},
    layout::{Layout, Member, MemberState},
    segment::Segment,
    version::Dot,
};

/// Once this many bytes are buffered, the watch stops reading the nodes that are ahead of the others.
const HELD_BYTES_MAX: usize = 16 << 20;

/// The maximum number of probes (quorum reads that resolve uncertain changes) in flight: one batch of reads.
const PROBES_MAX: usize = 256;

/// The pause after a probe has failed.
const PROBE_RETRY_MS: u64 = 1_000;

/// A placeholder log ID in a resume token: the member has left, and its gap is accounted for.
const DEPARTED: u64 = u64::MAX - 1;

/// Within this many epochs a node can join, start to leave, be gone, and lose its entry in the layout to another.
const EPOCHS_TO_VANISH: u64 = 4;

/// The majority assumed for layouts that a watch has not seen, if a node knows that they had several replicas.
const UNSEEN_MAJORITY: usize = 2;

/// If clock skew exceeds this, a node may take the repair of a recent write for that of an old one, and not log it.
const SKEW_MS_MAX: i64 = LATE_MS as i64 / 2;

#[derive(Debug)]
pub struct Merger {
    layout: Arc<Layout>,
    segment: Segment,
    /// Nodes that owned no part of the segment before it last moved.
    newcomers: BTreeSet<u64>,
    /// The nodes that have reported, in this epoch, that their partitions of the segment have finished moving.
    rebalanced: BTreeSet<NodeId>,
    /// The epoch of the layout whose members have cursors. A token's epoch can be newer than the client's layout.
    epoch: u64,
    /// The newest epoch that a node has reported. Until the layout reaches it, the watch may be missing some logs.
    reported_epoch: u64,
    /// See [`Token::stable_epoch`].
    stable_epoch: u64,
    /// See [`Token::majority`].
    majority: usize,
    /// The first epoch that the watch has skipped, and the turn since which it has been querying the nodes about that
    /// epoch.
    unseen: Option<(u64, u64)>,
    /// Whether clocks have differed by more than [`SKEW_MS_MAX`] since the last sweep.
    is_skewed: bool,
    /// Keyed by [`short`] ID, which identifies nodes throughout this struct.
    cursors: BTreeMap<u64, Cursor>,
    /// The followed members that have departed, and so have no cursor.
    departed: BTreeSet<u64>,
    /// Leaving members that may be shut down. Each is read until a request to it fails, and then counts as departed.
    dispensable: BTreeSet<u64>,
    gaps: BTreeSet<u64>,
    /// See [`Token::announced`].
    announced: BTreeMap<u64, u64>,
    /// The subset of those nodes whose announced imports may still be in flight.
    importing: BTreeSet<u64>,
    /// The inherited [`Token::needed`], and the turn by which those logs were read.
    needed: (BTreeSet<u64>, Option<u64>),
    /// Since when a node that does not respond may have the only log entry of a write in a gap.
    behind_gap_ms: Option<u64>,
    next_gap_check_ms: u64,
    sweep: Option<Sweep>,
    /// Counts requests and replies.
    turn: u64,
    /// Replies to the requests up to this turn are ignored: see [`Self::start_over`].
    discarded_turn: u64,
    /// The driver's monotonic clock.
    time_ms: u64,
    held: BTreeMap<Place, Held>,
    held_bytes: usize,
    /// The turn in which the newest of them was received.
    held_turn: u64,
    /// Bytes of those that can't be delivered because too few of their owners can be read.
    stuck_bytes: usize,
    /// Every log has to be read after this turn.
    read_wanted: u64,
    /// Every node has to be quiet after this turn.
    quiet_wanted: u64,
    probes: Vec<Probe>,
    probes_in_flight: usize,
    delivered: DeliveryHistory,
    /// See [`Token::skipped`].
    skipped: u64,
    /// The nodes whose logs `skipped` does not cover yet. See [`Token::UNKNOWN`].
    unbounded: BTreeSet<u64>,
    /// By operation.
    owed: BTreeMap<u64, notices::PendingNotices>,
    /// Whether the watch has begun, or continues one that had.
    is_running: bool,
    is_incomplete: bool,
}

/// Where to continue reading a node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    pub turn: u64,
    /// 0 to begin at the end of the log. A node with another log begins at its start.
    pub log: u64,
    pub after: u64,
}

/// A change that is held back.
#[derive(Debug)]
struct Held {
    change: StoredChange,
    store_key: StoreKey,
    received: u64,
    received_ms: u64,
    /// A turn by which its write had ended. Only set to wait for more nodes to log it.
    ended: Option<u64>,
    holders: Vec<Holder>,
    probe: ProbeState,
    /// Whether it was delivered or dropped, and only waits for its key to be verified.
    is_decided: bool,
    /// The turn after which a probe has to verify its key.
    verify_after: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Holder {
    node: u64,
    ballot: u64,
    position: u64,
    /// Whether the entry was in the log before this watch first reached its end. It can be of any age then.
    is_backlog: bool,
}

#[derive(Clone, Debug)]
enum ProbeState {
    Idle {
        not_before_ms: u64,
    },
    InFlight {
        began: u64,
    },
    Done {
        began: u64,
        turn: u64,
        found: ProbeResult,
        /// The writes that it can't have missed, because it has read an owner that had logged them.
        reached: Vec<Dot>,
    },
}

/// The condition that a sweep is waiting for, with the turn since which it has waited.
#[derive(Clone, Copy, Debug)]
enum Sweep {
    Writes(u64),
    Logs(u64),
    Delivery(u64),
}

impl Merger {
    /// A watch from now on, or from where another one stopped.
    pub fn new(layout: Arc<Layout>, token: Option<&Token>) -> Self {
        Self::create(layout, token.map_or(Segment::WHOLE, |token| token.segment), token)
    }

    /// A watch of one segment from now on.
    pub fn of_segment(layout: Arc<Layout>, segment: Segment) -> Self {
        Self::create(layout, segment, None)
    }

    fn create(layout: Arc<Layout>, segment: Segment, token: Option<&Token>) -> Self {
        let mut merger = Self {
            segment,
            newcomers: BTreeSet::new(),
            rebalanced: BTreeSet::new(),
            layout: Arc::clone(&layout),
            epoch: 0,
            reported_epoch: 0,
            stable_epoch: stable_epoch(&layout, segment),
            majority: majority(&layout),
            unseen: None,
            is_skewed: false,
            cursors: BTreeMap::new(),
            departed: BTreeSet::new(),
            dispensable: BTreeSet::new(),
            gaps: BTreeSet::new(),
            announced: BTreeMap::new(),
            importing: BTreeSet::new(),
            needed: Default::default(),
            behind_gap_ms: None,
            next_gap_check_ms: 0,
            sweep: None,
            turn: 0,
            discarded_turn: 0,
            time_ms: 0,
            held: BTreeMap::new(),
            held_bytes: 0,
            held_turn: 0,
            stuck_bytes: 0,
            read_wanted: 0,
            quiet_wanted: 0,
            probes: Vec::new(),
            probes_in_flight: 0,
            delivered: DeliveryHistory::default(),
            skipped: 0,
            unbounded: BTreeSet::new(),
            owed: BTreeMap::new(),
            is_running: token.is_some(),
            is_incomplete: false,
        };
        match token {
            Some(token) => merger.resume(token, layout),
            None => merger.follow(layout),
        }
        merger
    }

    fn resume(&mut self, token: &Token, layout: Arc<Layout>) {
        for &[node, log, next] in &token.nodes {
            if log == DEPARTED {
                self.departed.insert(node);
            } else {
                self.cursors.insert(node, Cursor::at(log, next));
            }
        }
        match token.skipped {
            Token::UNKNOWN => self.unbounded.extend(self.cursors.keys()),
            skipped => self.skipped = skipped,
        }
        if token.epoch == 0 {
            self.delivered = DeliveryHistory::resume(hlc::clock_of(token.at_ms), token.recent);
            self.departed = departed(&layout);
        } else {
            self.delivered = DeliveryHistory::resume(token.horizon, token.recent);
            (self.stable_epoch, self.majority) = (token.stable_epoch, token.majority as usize);
            if token.majority == 0 {
                (self.majority, self.unseen) =
                    (UNSEEN_MAJORITY, Some((token.stable_epoch.saturating_add(1), self.turn)));
            }
        }
        (self.epoch, self.reported_epoch) = (token.epoch, token.epoch);
        self.newcomers.extend(&token.newcomers);
        self.announced.extend(token.announced.iter().copied());
        self.importing.extend(self.announced.keys());
        token.gaps.iter().for_each(|node| self.open_gap(*node));
        self.needed.0.extend(&token.needed);
        self.is_incomplete |= token.needed.iter().any(|node| !self.cursors.contains_key(node));
        if layout.epoch >= token.epoch {
            self.follow(layout);
        }
    }

    /// Follows the ring: its members are read, and those that have left no more.
    pub fn set_layout(&mut self, layout: &Arc<Layout>) {
        if layout.epoch > self.epoch || (layout.epoch == self.epoch && self.layout.epoch < self.epoch) {
            self.follow(Arc::clone(layout));
        }
    }

    fn follow(&mut self, layout: Arc<Layout>) {
        if !self.is_running && !self.is_idle() {
            self.start_over();
        }
        let scope = self.enter_scope(&layout);
        let is_followed = |node: &u64| scope.as_ref().is_none_or(|scope| scope.contains(node));
        let is_off =
            |member: &Member| member.state == MemberState::Leaving && self.departed.contains(&short(member.id));
        let read: BTreeSet<u64> = read_members(&layout)
            .filter(|member| !is_off(member))
            .map(|member| short(member.id))
            .filter(is_followed)
            .collect();
        let departed: BTreeSet<u64> = layout
            .members
            .iter()
            .map(|member| short(member.id))
            .filter(|node| is_followed(node) && !read.contains(node))
            .collect();
        self.dispensable.clear();
        let is_new = |node: &&u64| !self.cursors.contains_key(*node) && !self.departed.contains(*node);
        let mut gaps: Vec<u64> = departed.iter().filter(is_new).copied().collect();
        let left = self.cursors.iter().filter(|(node, cursor)| !read.contains(*node) && !cursor.is_finished());
        gaps.extend(left.map(|(node, _)| *node));
        if scope.is_none() && self.epoch > 0 && layout.epoch >= self.epoch + EPOCHS_TO_VANISH {
            // A new member represents any node that held its layout entry in between.
            gaps.extend(read.iter().filter(is_new));
        }
        self.needed.0.retain(|node| !self.cursors.get(node).is_some_and(Cursor::is_finished));
        self.cursors.retain(|node, _| read.contains(node));
        let log = if self.is_running { JOINED } else { UNREAD };
        for node in read {
            self.cursors.entry(node).or_insert_with(|| Cursor::at(log, 0));
        }
        self.majority = self.majority.min(majority(&layout));
        if self.epoch > 0 && layout.epoch > self.epoch + 1 {
            // A layout in between may have had fewer replicas.
            self.majority = self.majority.min(UNSEEN_MAJORITY);
            self.unseen = Some((self.unseen.map_or(self.epoch + 1, |(epoch, _)| epoch), self.read_again()));
        }
        (self.epoch, self.departed, self.layout) = (layout.epoch, departed, layout);
        if self.is_running {
            gaps.into_iter().for_each(|node| self.open_gap(node));
        }
        self.is_incomplete |= self.have_gaps_a_majority();
        if self.sweep.is_some() || self.stable_epoch != self.newest_stable_epoch() {
            self.start_sweep();
        }
    }

    /// The nodes to read.
    pub fn nodes(&self) -> Vec<NodeId> {
        let first = self.first_to_ask();
        let is_read = |node: u64| match &first {
            Some(first) => first.contains(&node),
            None if self.segment.is_whole() => !self.departed.contains(&node),
            None => self.cursors.contains_key(&node),
        };
        read_members(&self.layout).map(|member| member.id).filter(|id| is_read(short(*id))).collect()
    }

    /// So much time has passed since the watch was made.
    pub fn pass_time(&mut self, time_ms: u64) {
        self.time_ms = time_ms;
    }

    /// To be called when a request is sent. A node has one request at a time.
    pub fn ask(&mut self, node: NodeId) -> Request {
        self.turn += 1;
        let (log, after) = self.cursors.get_mut(&short(node)).map_or((UNREAD, 0), |cursor| {
            cursor.asked_ms = self.time_ms;
            (cursor.log, cursor.next)
        });
        Request { turn: self.turn, log, after }
    }

    /// Handles a node's reply to the request of this turn.
    pub fn answered(&mut self, node: NodeId, turn: u64, page: Page) {
        let node = short(node);
        let Some(cursor) = self.cursors.get_mut(&node).filter(|_| turn > self.discarded_turn) else { return };
        self.turn += 1;
        self.reported_epoch = self.reported_epoch.max(page.epoch);
        let is_excused = cursor.contact == Contact::Failed && bug::is_on(Bug::GapEndsAtDisconnect);
        let (was_read, is_backlog) = (cursor.log != UNREAD, cursor.read_until == 0);
        let (has_evicted, was_unseen) =
            (cursor.log == page.log && page.from > cursor.next, cursor.contact != Contact::Live);
        let is_gap = cursor.advance(turn, &page, self.time_ms) && !is_excused;
        if is_gap && was_read && !self.is_running {
            return self.start_over();
        }
        self.is_incomplete |= page.has_primary_moved && self.is_running;
        for change in page.changes {
            let is_decided = self.delivered.contains(change.id);
            let (is_conflict, is_overwritten) =
                change.lineage.as_ref().map_or((false, false), |it| (it.is_conflict, it.is_overwritten));
            let latest = (is_decided && change.lineage.is_some())
                .then(|| self.delivered.latest(xxh3_64(&StoreKey::of(&change.bucket, &change.key).0)))
                .flatten();
            // A read that has corrected the key may have missed this write.
            let is_corrected = latest.is_some_and(|it| it.dot.is_none() && !it.replaces(&change));
            // It has outlived a concurrent write that was delivered after it.
            let is_conflict = is_conflict || latest.is_some_and(|it| it.is_replaced_by(&change));
            let place = (change.clock, change.id);
            // Further nodes that log it can spare a change its verification, and let a resumed watch find it in any
            // log.
            let is_held = self.held.contains_key(&place);
            let is_known = is_decided && !is_conflict && !is_overwritten && !is_held && !is_corrected;
            // Real nodes filter by segment too, but simulated ones do not.
            if is_known || !self.segment.contains_key(&change.bucket, &change.key) {
                continue;
            }
            let holder = Holder { node, ballot: change.ballot, position: change.position, is_backlog };
            cursor.open.insert(change.position, place);
            // An owner that got the write only after it had expired has logged a delete.
            if let Some(held) = self.held.get_mut(&place).filter(|held| held.change.value.is_none()) {
                self.held_bytes += change.value.as_ref().map_or(0, Bytes::len);
                (held.change.value, held.change.expires) = (change.value.clone(), change.expires);
                held.change.lineage.iter_mut().for_each(|it| it.operation = it.operation.max(change.operation()));
            }
            let held = self.held.entry(place).or_insert_with(|| {
                self.held_bytes += change.bytes();
                self.held_turn = self.turn;
                Held {
                    store_key: StoreKey::of(&change.bucket, &change.key),
                    change,
                    received: self.turn,
                    received_ms: self.time_ms,
                    ended: None,
                    holders: Vec::new(),
                    probe: ProbeState::Idle { not_before_ms: 0 },
                    is_decided,
                    verify_after: None,
                }
            });
            held.holders.push(holder);
            if let Some(lineage) = held.change.lineage.as_mut().filter(|_| is_conflict || is_overwritten) {
                lineage.is_conflict |= is_conflict;
                lineage.is_overwritten |= is_overwritten;
                held.verify_after = Some(self.turn);
            }
        }
        if self.is_running {
            page.notices.into_iter().for_each(|notice| self.receive_notice(node, notice));
        }
        self.note_announcement(node, page.from, page.announcement, page.now_ms);
        if self.unbounded.remove(&node) {
            self.skipped = self.skipped.max(page.highest_clock);
        }
        if is_gap && self.is_running {
            self.skipped = self.skipped.max(page.highest_clock);
            self.is_incomplete |= has_evicted && self.may_hide_sloppy_write(node, was_unseen);
            self.open_gap(node);
        }
        if page.epoch == self.layout.epoch {
            let members = page.departed.iter().filter_map(|index| self.layout.member(*index));
            self.dispensable
                .extend(members.filter(|member| member.state == MemberState::Leaving).map(|member| short(member.id)));
            self.drop_switched_off();
        }
    }

    /// A watch that has not begun owes no change, so it reports no gap. But what it has read may have been overwritten in
    /// the gap, so it discards that and reads every log from its end again.
    fn start_over(&mut self) {
        self.held.clear();
        (self.held_bytes, self.discarded_turn) = (0, self.turn);
        for cursor in self.cursors.values_mut() {
            if mem::replace(cursor, Cursor::at(UNREAD, 0)).contact == Contact::Failed {
                cursor.contact = Contact::Failed;
            }
        }
    }

    /// A request to a node has failed.
    pub fn failed(&mut self, node: NodeId) {
        if let Some(cursor) = self.cursors.get_mut(&short(node)) {
            cursor.contact = Contact::Failed;
            cursor.failed_ms.get_or_insert(self.time_ms);
            self.is_incomplete |= self.announced.contains_key(&short(node)) && self.have_gaps_a_majority();
            self.drop_switched_off();
        }
    }

    /// A node that has left stays in the layout until its next change. Waiting for it would keep every gap open until then.
    fn drop_switched_off(&mut self) {
        let has_failed = |node: &&u64| self.cursors.get(*node).is_some_and(|cursor| cursor.contact == Contact::Failed);
        let off: Vec<u64> = self.dispensable.iter().filter(has_failed).copied().collect();
        if !off.is_empty() && self.layout.epoch == self.epoch {
            self.departed.extend(off);
            self.follow(Arc::clone(&self.layout));
        }
    }

    /// Begins the watch if enough nodes were read for it to miss nothing from now on, and returns whether they were.
    pub fn try_begin(&mut self) -> bool {
        self.resolve_unseen_layouts();
        let is_live = |node: &u64| self.cursors.get(node).is_some_and(|cursor| cursor.contact == Contact::Live);
        let is_covered = |partition: u32| {
            let owners = self.owners(partition);
            2 * owners.iter().filter(|owner| is_live(owner)).count() >= owners.len()
        };
        let is_ready = self.is_layout_current()
            && !self.is_incomplete
            && self.cursors.values().all(|cursor| cursor.contact != Contact::New)
            && (self.cursors.keys().all(is_live) || self.partitions().all(is_covered));
        if is_ready && !mem::replace(&mut self.is_running, true) {
            let clocks = || self.live().map(|cursor| hlc::clock_of(cursor.now_ms));
            let fastest = clocks().chain(self.held.keys().map(|(clock, _)| *clock)).max();
            self.delivered = DeliveryHistory::begin(clocks().min().unwrap_or(0), fastest.unwrap_or(0));
        }
        is_ready
    }

    /// Whether a node has to be asked at once, and must not hold the request.
    pub fn needs(&self, node: NodeId) -> bool {
        let node = short(node);
        let Some(cursor) = self.cursors.get(&node) else { return false };
        let waits = |held: &Held| {
            let waits_for_writes = !held.is_vote() && cursor.quiet_until <= held.received && !self.is_full();
            waits_for_writes || !held.is_confirmed_by(node, cursor)
        };
        cursor.read_until <= self.read_wanted
            || cursor.quiet_until <= self.quiet_wanted
            || cursor.awaits_last_read()
            // The newest changes are the most likely to wait.
            || (cursor.quiet_until <= self.held_turn && self.held.values().rev().any(waits))
    }

    /// Whether no change is held back. Otherwise the passing of time alone can make one ready.
    pub fn is_idle(&self) -> bool {
        self.held.is_empty() && self.owed.is_empty()
    }

    /// Whether so much is held back that nodes which are not needed should not be read.
    pub fn is_full(&self) -> bool {
        self.held_bytes > HELD_BYTES_MAX
    }

    /// Whether so much waits for owners that can't be read that the watch should end: it would only grow.
    pub fn is_stuck(&self) -> bool {
        self.stuck_bytes > HELD_BYTES_MAX
    }

    /// Whether changes may be missing, in which case the watch delivers nothing further.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Has all logs read again. Returns the turn to pass to [`Self::read_since`].
    pub fn read_again(&mut self) -> u64 {
        self.read_wanted = self.turn;
        self.turn
    }

    /// The present turn, if every node that answers was read after `turn`.
    pub fn read_since(&self, turn: u64) -> Option<u64> {
        self.reachable().all(|(_, cursor)| cursor.read_until > turn).then_some(self.turn)
    }

    /// Whether every change that was received up to a turn has been delivered or dropped.
    pub fn has_decided(&self, turn: u64) -> bool {
        self.held.values().all(|held| held.received > turn) && self.owed.values().all(|owed| owed.received > turn)
    }

    /// The changes that can be delivered, in order.
    pub fn take_ready(&mut self) -> Vec<StoredChange> {
        self.resolve_unseen_layouts();
        self.check_clocks();
        self.check_gaps();
        self.check_needed_logs();
        if self.is_layout_current() {
            self.check_notices();
        }
        if self.is_incomplete || !self.is_layout_current() {
            return Vec::new();
        }
        let ready = self.decide_all();
        if self.is_incomplete {
            return Vec::new();
        }
        self.continue_sweep();
        self.release_needed_logs();
        ready
    }

    /// In a layout with one replica, a single gap loses writes.
    fn resolve_unseen_layouts(&mut self) {
        let Some((unseen, _)) = self.unseen.filter(|(_, turn)| self.read_since(*turn).is_some()) else { return };
        let current = self.cursors.values().map(|cursor| cursor.history).filter(|(epoch, _)| *epoch >= self.epoch);
        let Some(replicated_since) = current.map(|(_, since)| since).min() else { return };
        self.unseen = None;
        if replicated_since > unseen {
            self.majority = 1;
            self.is_incomplete |= self.have_gaps_a_majority();
        }
    }

    /// While clocks are far apart, a single gap can lose writes too.
    fn check_clocks(&mut self) {
        let offsets = self.cursors.values().filter_map(|cursor| cursor.offset_ms);
        let (fastest, slowest) = (offsets.clone().map(|it| it.0).max(), offsets.map(|it| it.1).min());
        if fastest.zip(slowest).is_some_and(|(fastest, slowest)| fastest.saturating_sub(slowest) > SKEW_MS_MAX) {
            self.is_skewed = true;
        } else if self.is_skewed && self.sweep.is_none() {
            self.start_sweep();
        }
        self.is_incomplete |= self.is_skewed && !self.gaps.is_empty();
    }

    fn release(&mut self, place: &Place) -> Option<Held> {
        let held = self.held.remove(place)?;
        self.held_bytes -= held.change.bytes();
        for Holder { node, position, .. } in &held.holders {
            self.cursors.entry(*node).and_modify(|cursor| cursor.close(*position, place));
        }
        Some(held)
    }

    /// Where another watch can continue after everything that was delivered.
    pub fn token(&self) -> Token {
        let read = self.cursors.iter().map(|(node, cursor)| [*node, cursor.log, cursor.resume_after()]);
        let held_ms = self.held.keys().next().map(|(clock, _)| hlc::wall_ms_of(*clock));
        let is_moving = !self.newcomers.is_empty() && self.partitions().any(|partition| self.has_moved(partition));
        let is_unbounded = self.unbounded.iter().any(|node| self.cursors.contains_key(node));
        Token {
            at_ms: self.live().map(|cursor| cursor.now_ms).chain(held_ms).min().unwrap_or(0),
            nodes: read.chain(self.departed.iter().map(|node| [*node, DEPARTED, 0])).collect(),
            gaps: self.gaps.iter().copied().collect(),
            epoch: self.epoch,
            stable_epoch: self.stable_epoch,
            majority: if self.unseen.is_some() && self.majority > 1 { 0 } else { self.majority as u64 },
            segment: self.segment,
            newcomers: self.newcomers.iter().copied().filter(|_| is_moving).collect(),
            needed: self.needed_logs().into_iter().collect(),
            announced: self.announced.iter().map(|(node, after)| (*node, *after)).collect(),
            skipped: if is_unbounded { Token::UNKNOWN } else { self.skipped },
            ..self.delivered.token()
        }
    }

    /// An announcement is open until its node has logged the write, or a sweep after the import has read all other logs.
    fn note_announcement(&mut self, node: u64, from: u64, newest: Announcement, now_ms: u64) {
        let after = self.announced.remove(&node).map_or(from, |after| after.min(from));
        let was_importing = self.importing.remove(&node);
        if newest.position <= after {
            return;
        }
        self.announced.insert(node, after);
        if now_ms < newest.at_ms.saturating_add(IMPORT_MS) {
            self.importing.insert(node);
        } else if was_importing || newest.position > from {
            self.start_sweep();
        }
        self.is_incomplete |= self.have_gaps_a_majority();
    }

    fn open_gap(&mut self, node: u64) {
        if self.gaps.insert(node) {
            self.cursors.values_mut().for_each(|cursor| cursor.is_current = false);
        }
        self.is_incomplete |= self.have_gaps_a_majority() || self.needed.0.contains(&node);
        self.start_sweep();
    }

    /// Whether the nodes with gaps may be a majority of some key's owners. The former owners of a partition that has moved are
    /// unknown, so then any nodes may be. Once one of them has a gap, those with open announcements count too.
    fn have_gaps_a_majority(&self) -> bool {
        let are_members =
            self.layout.epoch >= self.epoch && self.gaps.iter().all(|node| self.cursors.contains_key(node));
        // A node's next reply may show that it has logged the write.
        let is_awaited =
            |node| self.cursors.get(node).is_some_and(|it| !it.is_current && it.contact != Contact::Failed);
        let announced = || self.announced.keys().filter(|node| !self.gaps.contains(node) && !is_awaited(*node));
        let is_lost = |partition: u32| {
            let owners = self.owners(partition);
            let has_moved = !are_members || self.has_moved(partition);
            let may_own = |node: &&u64| owners.contains(node) || (has_moved && !self.is_newcomer(**node));
            let gaps = self.gaps.iter().filter(may_own).count();
            gaps > 0 && gaps + announced().filter(may_own).count() >= self.majority
        };
        !self.gaps.is_empty()
            && self.gaps.len() + announced().count() >= self.majority
            && self.partitions().any(is_lost)
    }

    /// Whether a write that this node has evicted may be in no log that the watch has read.
    /// Behind a partition, it may have been acknowledged with a fallback, and the other owners log no late copy. The
    /// watch of a segment does not read fallbacks, so it suspects that of every node that was out of reach.
    fn may_hide_sloppy_write(&self, node: u64, was_unseen: bool) -> bool {
        let has_fallbacks = read_members(&self.layout).count() > usize::from(self.layout.replicas);
        has_fallbacks && (was_unseen && !self.segment.is_whole() || self.gaps.iter().any(|other| *other != node))
    }

    fn start_sweep(&mut self) {
        (self.sweep, self.quiet_wanted) = (Some(Sweep::Writes(self.turn)), self.turn);
    }

    /// A sweep needs every node: one that does not answer may coordinate a write, or have its only remaining copy.
    fn continue_sweep(&mut self) {
        if let Some(Sweep::Writes(turn)) = self.sweep
            && self.cursors.values().all(|cursor| cursor.quiet_until > turn)
        {
            self.sweep = Some(Sweep::Logs(self.read_again()));
        }
        if let Some(Sweep::Logs(turn)) = self.sweep
            && self.cursors.values().all(|cursor| cursor.read_until > turn)
        {
            self.sweep = Some(Sweep::Delivery(self.turn));
        }
        if let Some(Sweep::Delivery(turn)) = self.sweep
            && self.has_decided(turn)
        {
            self.end_sweep();
        }
    }

    fn end_sweep(&mut self) {
        (self.sweep, self.is_skewed) = (None, false);
        self.gaps.clear();
        self.needed.0.clear();
        self.importing.retain(|node| self.cursors.contains_key(node));
        self.announced.retain(|node, _| self.importing.contains(node));
        self.stable_epoch = self.newest_stable_epoch();
        if self.stable_epoch == self.layout.epoch {
            self.majority = majority(&self.layout);
            self.narrow_scope();
        }
    }

    fn is_layout_current(&self) -> bool {
        self.layout.epoch >= self.reported_epoch && self.unseen.is_none()
    }

    fn live(&self) -> impl Iterator<Item = &Cursor> {
        self.cursors.values().filter(|cursor| cursor.contact == Contact::Live)
    }

    /// The nodes that are not known to have failed.
    fn reachable(&self) -> impl Iterator<Item = (&u64, &Cursor)> {
        self.cursors.iter().filter(|(_, cursor)| cursor.contact != Contact::Failed)
    }

    /// Whether former owners of a partition may have acknowledged an undelivered write.
    fn has_moved(&self, partition: u32) -> bool {
        self.layout.spans.of(partition).since > self.stable_epoch
    }

    /// The owners of a partition, without those that were force-removed.
    fn owners(&self, partition: u32) -> Vec<u64> {
        let members = self.layout.owners(partition).filter_map(|owner| self.layout.member(owner));
        members.map(|member| short(member.id)).filter(|node| self.cursors.contains_key(node)).collect()
    }
}

impl Held {
    fn key(&self) -> u64 {
        xxh3_64(&self.store_key.0)
    }

    /// Whether it is a proposal for a key of a strong bucket.
    fn is_vote(&self) -> bool {
        self.change.ballot != 0
    }

    /// Whether its probe knows nothing of a write, and has read no owner that had logged it.
    fn may_be_missed(&self, dot: Dot) -> bool {
        matches!(&self.probe, ProbeState::Done { found, reached, .. } if !found.context.covers(dot) && !reached.contains(&dot))
    }

    /// Whether everything was read that a node had logged before this change was received, or before it logged it.
    fn is_confirmed_by(&self, node: u64, cursor: &Cursor) -> bool {
        cursor.read_until > self.received || self.holders.iter().any(|holder| holder.node == node)
    }
}

/// The lower half of a node's id, as tokens have it.
fn short(node: NodeId) -> u64 {
    node.0 as u64
}

fn is_read(member: &Member) -> bool {
    matches!(member.state, MemberState::Active | MemberState::Leaving)
}

fn read_members(layout: &Layout) -> impl Iterator<Item = &Member> {
    layout.members.iter().filter(|member| is_read(member))
}

fn departed(layout: &Layout) -> BTreeSet<u64> {
    layout.members.iter().filter(|member| !is_read(member)).map(|member| short(member.id)).collect()
}

fn majority(layout: &Layout) -> usize {
    layout.owners(0).count() / 2 + 1
}

/// The oldest epoch whose owners may still acknowledge a write that the newest owners lack.
fn stable_epoch(layout: &Layout, segment: Segment) -> u64 {
    let spans = segment.partitions(layout.partition_bits).map(|partition| layout.spans.of(partition));
    spans.filter(|span| !span.is_stable()).map(|span| span.oldest).min().unwrap_or(layout.epoch)
}

#[cfg(test)]
mod tests;
