//! A watch's read position in one node's log, and what it knows about that node's progress.
//!
//! Time is measured in *turns*: the watch numbers its own requests and responses in sequence, so it never has to
//! compare the clocks of different machines.

use alloc::collections::{BTreeMap, VecDeque};

use super::Page;

/// A placeholder log ID for a node that has not responded since the watch began. Its log is read from the end.
pub(super) const UNREAD: u64 = 0;

/// A placeholder log ID for a node that joined after the watch began. Its log is read from the start.
pub(super) const JOINED: u64 = u64::MAX;

/// Orders changes: by clock, then by id.
pub(super) type Place = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Cursor {
    pub(super) log: u64,
    pub(super) next: u64,
    pub(super) contact: Contact,
    /// Whether the node has replied since the watch last found a new gap.
    pub(super) is_current: bool,
    /// The watch's time at the first failure since the last reply.
    pub(super) failed_ms: Option<u64>,
    /// Everything that the node logged before this turn (the watch's logical time) has been read.
    pub(super) read_until: u64,
    /// Every write that the node started to coordinate before this turn has completed, and the node's log has been read
    /// since.
    pub(super) quiet_until: u64,
    /// Changes that were read and are held back, by position.
    pub(super) open: BTreeMap<u64, Place>,
    /// The node's wall clock at its last reply.
    pub(super) now_ms: u64,
    /// The watch's time at its last request.
    pub(super) asked_ms: u64,
    /// The lower and upper bounds on how far the node's clock is ahead of the watch's time.
    pub(super) offset_ms: Option<(i64, i64)>,
    /// The epoch of its last reply, and [`Page::replicated_since`].
    pub(super) history: (u64, u64),
    /// The turn of each request, with the number of started writes in its reply, as long as some of those writes are
    /// still in flight.
    begun: VecDeque<(u64, u64)>,
    /// The end of the log at each reply, with the values that `read_until` and `quiet_until` take once the log is read
    /// up to there.
    ends: VecDeque<[u64; 3]>,
    /// The turn of the first request to which the node replied that it has a view fence.
    fenced: Option<u64>,
    /// The position after which the log is not needed.
    needed_until: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Contact {
    /// No request has completed yet.
    #[default]
    New,
    Live,
    Failed,
}

impl Cursor {
    pub(super) fn at(log: u64, next: u64) -> Self {
        Self { log, next, ..Self::default() }
    }

    /// Moves past the reply to the request of `turn`. Returns whether a part of the log was skipped.
    pub(super) fn advance(&mut self, turn: u64, page: &Page, time_ms: u64) -> bool {
        let offset_ms = (page.now_ms.wrapping_sub(time_ms) as i64, page.now_ms.wrapping_sub(self.asked_ms) as i64);
        let is_same = self.log == page.log && self.next <= page.last;
        let is_gap = !(is_same || self.log == JOINED) || page.from > self.next;
        if !is_same {
            *self = Self::default();
        }
        (self.log, self.next, self.contact, self.now_ms) = (page.log, page.next, Contact::Live, page.now_ms);
        (self.offset_ms, self.history) = (Some(offset_ms), (page.epoch, page.replicated_since));
        (self.failed_ms, self.is_current) = (None, true);
        self.begun.push_back((turn, page.writes_begun));
        let mut quiet = 0;
        // A count that has decreased comes from a new process, so the old process's writes have ended.
        while let Some(&(asked, begun)) = self.begun.front()
            && begun.min(page.writes_begun) <= page.writes_ended
        {
            quiet = asked;
            self.begun.pop_front();
        }
        self.ends.push_back([page.last, turn, quiet]);
        while let Some(&[last, read, quiet]) = self.ends.front()
            && last <= page.next
        {
            (self.read_until, self.quiet_until) = (self.read_until.max(read), self.quiet_until.max(quiet));
            self.ends.pop_front();
        }
        self.fenced = page.has_view_fence.then(|| self.fenced.unwrap_or(turn));
        // A later request, because a write in the same commit as the view fence is logged after it.
        let is_read = self.fenced.is_some_and(|fenced| self.read_until > fenced);
        self.needed_until = is_read.then(|| self.needed_until.unwrap_or(page.next));
        is_gap
    }

    /// Lets tokens pass a position, unless it has become that of another change after a crash.
    pub(super) fn close(&mut self, position: u64, place: &Place) {
        if self.open.get(&position) == Some(place) {
            self.open.remove(&position);
        }
    }

    /// The position after which another watch has to read.
    pub(super) fn resume_after(&self) -> u64 {
        self.open.keys().next().map_or(self.next, |first| first.saturating_sub(1))
    }

    /// Whether one more read lets the node leave without a gap.
    pub(super) fn awaits_last_read(&self) -> bool {
        self.fenced.is_some() && self.needed_until.is_none()
    }

    /// Whether the node can leave without a gap.
    pub(super) fn is_finished(&self) -> bool {
        self.needed_until.is_some_and(|position| position <= self.resume_after())
    }
}
