//! Frees the disk space of expired values on one node while their records cannot be purged, for example because another
//! node is down. *Stripping* a value turns it into a tombstone with the same version ID and clock.
//!
//! A stripped version wins over the full one in a merge ([`crate::version::Object::strip`]). Owners therefore converge
//! no matter which of them strip, and a node only needs the others to agree on the time. A copy whose TTL was extended
//! wins over both, in whichever region it is (`tests/models/strip.pml`).

use alloc::{collections::VecDeque, vec, vec::Vec};
use core::mem;

use super::{
    Answer, Ask, Candidate, Filter, Horizon, Next, NodeState, Purpose, Reply, Request, Scope, Tally, Task,
    participants, sweep::fill_round, unavailable,
};
use crate::{
    ident::StoreKey,
    layout::{NodeIndex, View},
    operation::Failure,
};

/// The number of nodes asked for the time, including this one: enough that some respond even if a zone is down.
const CLOCKS_MAX: usize = 9;

#[derive(Debug)]
pub struct Strip {
    grace_ms: u64,
    wall_ms: u64,
    /// The other nodes to ask for the time.
    peers: Vec<NodeIndex>,
    horizon: Option<Horizon>,
    /// The remaining partitions, starting with the current one.
    views: VecDeque<View>,
    after: Option<StoreKey>,
    /// The records that are stripped in the next round, by partition.
    pages: Vec<(View, Vec<Candidate>)>,
    tally: Tally,
}

impl Strip {
    /// Strips the values that expired at least `grace_ms` ago.
    pub fn new(node: &NodeState<'_>, grace_ms: u64) -> Self {
        let mut peers: Vec<NodeIndex> = participants(node.layout, node.departures).map(|(index, _)| index).collect();
        let own = peers.iter().position(|index| Some(*index) == node.me).unwrap_or(0);
        peers.rotate_left(own);
        peers.retain(|index| Some(*index) != node.me);
        peers.truncate(CLOCKS_MAX - 1);
        Self {
            grace_ms,
            wall_ms: node.wall_ms,
            peers,
            horizon: None,
            views: node.rows.iter().filter(|row| !row.is_moved).map(|row| row.view).collect(),
            after: None,
            pages: Vec::new(),
            tally: Tally::default(),
        }
    }

    /// The time that the nodes have agreed on, once they have.
    pub fn horizon(&self) -> Option<Horizon> {
        self.horizon
    }

    fn agree(&self, answers: Vec<Answer>) -> Result<Horizon, Failure> {
        let mut clocks_ms = vec![self.wall_ms];
        for answer in answers {
            if let Answer::Reply(Reply::Clock(wall_ms)) = answer {
                clocks_ms.push(wall_ms);
            }
        }
        if clocks_ms.len() < 2 && !self.peers.is_empty() {
            return Err(unavailable("no peer confirmed this node's clock, so nothing was stripped"));
        }
        Ok(Horizon::agreed(clocks_ms, self.grace_ms))
    }

    /// Handles the response to a scan, or to the writes of a round.
    fn take(&mut self, mut answers: Vec<Answer>) -> Result<(), Failure> {
        if let [Answer::Page { candidates, next }] = &mut answers[..] {
            let view = self.views.front().filter(|_| !candidates.is_empty());
            self.pages.extend(view.map(|view| (*view, mem::take(candidates))));
            self.after = *next;
            if next.is_none() {
                self.views.pop_front();
            }
            return Ok(());
        }
        for ((_, page), answer) in self.pages.drain(..).zip(answers) {
            for (record, _) in page.iter().zip(answer.into_records(page.len())?).filter(|(_, is_done)| *is_done) {
                self.tally.removed += 1;
                self.tally.removed_bytes += record.bytes;
            }
        }
        Ok(())
    }

    fn advance(&mut self, mut answers: Vec<Answer>) -> Result<Option<Vec<Ask>>, Failure> {
        let horizon = match self.horizon {
            Some(horizon) => horizon,
            None if answers.is_empty() && !self.peers.is_empty() => {
                return Ok(Some(self.peers.iter().map(|&to| Ask::Node { to, request: Request::Clock }).collect()));
            }
            None => self.agree(mem::take(&mut answers))?,
        };
        self.horizon = Some(horizon);
        self.take(answers)?;
        if let Some(&view) = self.views.front()
            && !fill_round(self.pages.iter().map(|(_, page)| page.len()))
        {
            let filter = Filter::new(Scope::All, horizon, Purpose::Strip);
            return Ok(Some(vec![Ask::Scan { view, after: self.after, filter }]));
        }
        let write = |(view, page): &(View, Vec<Candidate>)| {
            let store_keys = page.iter().map(|record| record.store_key).collect();
            Ask::Strip { view: *view, clock: horizon.expired, store_keys }
        };
        Ok((!self.pages.is_empty()).then(|| self.pages.iter().map(write).collect()))
    }
}

impl Task for Strip {
    /// `removed` counts the stripped records, and `removed_bytes` their values.
    type Output = Result<Tally, Failure>;

    fn next(&mut self, answers: Vec<Answer>) -> Next<Self::Output> {
        match self.advance(answers) {
            Ok(Some(asks)) => Next::Ask(asks),
            Ok(None) => Next::End(Ok(self.tally)),
            Err(failure) => Next::End(Err(failure)),
        }
    }
}
