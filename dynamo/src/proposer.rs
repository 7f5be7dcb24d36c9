//! The Paxos proposer for ring changes. It proposes the next layout to the acceptors of the current one, until either
//! that layout or one that they had already accepted is decided (`docs/design/membership.md`).
//!
//! Any node may run it, and several may do so at once: one wins, and the others complete the winner's proposal and
//! report the conflict. It has no durable state. Proposing the same layout again is safe however the first attempt
//! ended, because a layout is identified by its hash and deciding it is idempotent. The caller plans the layout, and
//! applies the one that is decided.

use alloc::{sync::Arc, vec::Vec};
use core::fmt;

use bytes::Bytes;

use crate::{
    acceptor::{AcceptedLayout, AcceptorError, AcceptorReply, Ballot},
    ident::NodeId,
    layout::{Layout, NodeIndex, check::ACCEPTORS_MAX, succession::SuccessionError},
    tick::Tick,
};

/// An acceptor that has not replied is asked again after this time, which allows a few round trips and disk writes.
pub const RESEND_MS: u64 = 250;

/// The maximum backoff after the first attempt that a higher ballot preempts; it doubles with each attempt. Two
/// proposers that back off for different times do not preempt each other forever.
pub const PAUSE_MS: u64 = 60;

/// The pause does not grow beyond this, or a proposer would wait long after the others are done.
pub const PAUSE_MS_MAX: u64 = 2_000;

/// The number of random low bits in a round, so that a node that restarts, or makes two attempts at once, uses
/// different ballots. Two proposals under one ballot could both be decided.
const ROUND_RANDOM_BITS: u32 = 32;

/// An action for the driver to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Ask an acceptor for a promise.
    Prepare {
        to: NodeIndex,
        epoch: u64,
        /// To be passed back with the reply.
        ballot: Ballot,
    },
    /// Ask an acceptor to accept a layout.
    Accept {
        to: NodeIndex,
        epoch: u64,
        /// To be passed back with the reply.
        ballot: Ballot,
        layout: Bytes,
    },
    /// Ask a node for the layout that was decided for an epoch, and pass it to [`Proposer::fetched`].
    Fetch {
        /// The index in the present layout of the node that has it.
        from: NodeIndex,
        epoch: u64,
    },
    /// The proposal has ended.
    Done(ProposalOutcome),
}

#[derive(Debug)]
pub struct Proposer {
    me: NodeId,
    parent: Arc<Layout>,
    /// The proposed layout's canonical bytes.
    wanted: Bytes,
    deadline: Tick,
    phase: Phase,
    /// The highest round that any proposer is known to have used.
    round: u64,
    overruled: u32,
    /// Whether an acceptor was ever asked to accept the proposed layout: then it may be decided without this proposer.
    has_offered: bool,
    /// A bit set of the acceptors that have replied at least once.
    answered: u8,
    /// The last reason an acceptor gave for not voting.
    last_error: Option<AcceptorError>,
}

#[derive(Debug)]
enum Phase {
    Pausing { until: Tick },
    Preparing(Attempt, Option<AcceptedLayout>),
    Accepting(Attempt, Bytes),
    Done,
}

/// The acceptors' replies in one phase of one ballot, a bit each.
#[derive(Debug)]
struct Attempt {
    ballot: Ballot,
    agreed: u8,
    refused: u8,
    asked: Tick,
}

impl Attempt {
    fn new(ballot: Ballot, now: Tick) -> Self {
        Self { ballot, agreed: 0, refused: 0, asked: now }
    }
}

/// Every acceptor has a bit of a `u8`.
const _: () = assert!(ACCEPTORS_MAX <= u8::BITS as usize);

impl Proposer {
    /// Proposes a layout to the acceptors of `parent`, the newest layout known; it must be one that may follow it.
    /// `random` is any number, a new one for each call.
    pub fn new(
        now: Tick,
        deadline: Tick,
        me: NodeId,
        parent: Arc<Layout>,
        layout: &Layout,
        random: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<Self, SuccessionError> {
        layout.check_after(&parent)?;
        let mut proposer = Self {
            me,
            parent,
            wanted: Bytes::from(layout.encode()),
            deadline,
            phase: Phase::Pausing { until: now },
            round: 0,
            overruled: 0,
            has_offered: false,
            answered: 0,
            last_error: None,
        };
        proposer.attempt(now, random, effects);
        Ok(proposer)
    }

    /// When [`Proposer::tick`] has to be called next; `None` once the proposal has ended.
    pub fn next_deadline(&self) -> Option<Tick> {
        let next = match &self.phase {
            Phase::Pausing { until } => *until,
            Phase::Preparing(attempt, _) | Phase::Accepting(attempt, _) => attempt.asked.after(RESEND_MS),
            Phase::Done => return None,
        };
        Some(next.min(self.deadline))
    }

    pub fn tick(&mut self, now: Tick, random: u64, effects: &mut Vec<Effect>) {
        if matches!(self.phase, Phase::Done) {
            return;
        }
        if now >= self.deadline {
            let outcome = self.undecided();
            return self.finish(outcome, effects);
        }
        match &mut self.phase {
            Phase::Pausing { until } if now >= *until => self.attempt(now, random, effects),
            Phase::Preparing(attempt, _) | Phase::Accepting(attempt, _) if now >= attempt.asked.after(RESEND_MS) => {
                attempt.asked = now;
                // Acceptors that do not reply may be dead, and those that refused this ballot may agree to the next.
                if attempt.refused == 0 { self.ask(effects) } else { self.pause(now, random) }
            }
            Phase::Pausing { .. } | Phase::Preparing(..) | Phase::Accepting(..) | Phase::Done => {}
        }
    }

    /// An acceptor replied to a request of this ballot. Replies may come late, twice or in any order.
    pub fn answer(
        &mut self,
        now: Tick,
        random: u64,
        from: NodeIndex,
        ballot: Ballot,
        answer: AcceptorReply,
        effects: &mut Vec<Effect>,
    ) {
        let Some(at) = self.parent.electors.iter().position(|&acceptor| acceptor == from) else { return };
        let bit = 1 << at;
        self.answered |= bit;
        match answer {
            AcceptorReply::Promised(accepted) => self.promised(now, bit, ballot, accepted, effects),
            AcceptorReply::Accepted => self.accepted(bit, ballot, effects),
            AcceptorReply::Refused(higher) => self.refused(now, random, bit, ballot, higher),
            AcceptorReply::Decided(_) if !matches!(self.phase, Phase::Done) => {
                effects.push(Effect::Fetch { from, epoch: self.epoch() });
            }
            AcceptorReply::Failed(error) => self.last_error = Some(error),
            // An acceptor that is behind fetches the present layout from its peers, and is asked again.
            AcceptorReply::Decided(_) | AcceptorReply::Behind(_) => {}
        }
    }

    /// The layout that [`Effect::Fetch`] asked for. One that can't be the decided one is ignored.
    pub fn fetched(&mut self, layout: &Layout, effects: &mut Vec<Effect>) {
        if !matches!(self.phase, Phase::Done) && layout.check_after(&self.parent).is_ok() {
            let bytes = Bytes::from(layout.encode());
            self.decided(&bytes, effects);
        }
    }

    pub fn epoch(&self) -> u64 {
        self.parent.epoch.saturating_add(1)
    }

    fn attempt(&mut self, now: Tick, random: u64, effects: &mut Vec<Effect>) {
        let counted = (self.round >> ROUND_RANDOM_BITS) + 1;
        self.round = (counted << ROUND_RANDOM_BITS) | (random >> ROUND_RANDOM_BITS);
        let ballot = Ballot { round: self.round, proposer: self.me };
        self.phase = Phase::Preparing(Attempt::new(ballot, now), None);
        self.ask(effects);
    }

    fn ask(&mut self, effects: &mut Vec<Effect>) {
        let epoch = self.epoch();
        let (attempt, layout) = match &self.phase {
            Phase::Preparing(attempt, _) => (attempt, None),
            Phase::Accepting(attempt, layout) => (attempt, Some(layout)),
            Phase::Pausing { .. } | Phase::Done => return,
        };
        let ballot = attempt.ballot;
        let answered = attempt.agreed | attempt.refused;
        let silent = self.parent.electors.iter().enumerate().filter(|(at, _)| answered & (1 << at) == 0);
        effects.extend(silent.map(|(_, &to)| match layout {
            None => Effect::Prepare { to, epoch, ballot },
            Some(layout) => Effect::Accept { to, epoch, ballot, layout: layout.clone() },
        }));
    }

    fn promised(
        &mut self,
        now: Tick,
        bit: u8,
        ballot: Ballot,
        accepted: Option<AcceptedLayout>,
        effects: &mut Vec<Effect>,
    ) {
        let majority = self.majority();
        let Phase::Preparing(attempt, latest) = &mut self.phase else { return };
        if attempt.ballot != ballot {
            return;
        }
        attempt.agreed |= bit;
        if let Some(accepted) = accepted
            && latest.as_ref().is_none_or(|latest| latest.ballot < accepted.ballot)
        {
            *latest = Some(accepted);
        }
        if attempt.agreed.count_ones() < majority {
            return;
        }
        // What any acceptor of the majority has accepted may be decided already, so it must be proposed again.
        let layout = latest.take().map_or_else(|| self.wanted.clone(), |accepted| accepted.layout);
        self.has_offered |= layout == self.wanted;
        self.phase = Phase::Accepting(Attempt::new(ballot, now), layout);
        self.ask(effects);
    }

    fn accepted(&mut self, bit: u8, ballot: Ballot, effects: &mut Vec<Effect>) {
        let majority = self.majority();
        let Phase::Accepting(attempt, layout) = &mut self.phase else { return };
        if attempt.ballot != ballot {
            return;
        }
        attempt.agreed |= bit;
        if attempt.agreed.count_ones() >= majority {
            let layout = layout.clone();
            self.decided(&layout, effects);
        }
    }

    fn refused(&mut self, now: Tick, random: u64, bit: u8, ballot: Ballot, higher: Ballot) {
        let (majority, acceptors) = (self.majority(), self.parent.electors.len() as u32);
        let (Phase::Preparing(attempt, _) | Phase::Accepting(attempt, _)) = &mut self.phase else { return };
        if attempt.ballot != ballot || attempt.agreed & bit != 0 {
            return;
        }
        attempt.refused |= bit;
        self.round = self.round.max(higher.round);
        if acceptors - attempt.refused.count_ones() < majority {
            self.pause(now, random);
        }
    }

    /// Gives the proposer with the higher ballot time to finish before the next attempt.
    fn pause(&mut self, now: Tick, random: u64) {
        let longest = (PAUSE_MS << self.overruled.min(16)).min(PAUSE_MS_MAX);
        self.overruled += 1;
        self.phase = Phase::Pausing { until: now.after(random % longest) };
    }

    fn decided(&mut self, bytes: &Bytes, effects: &mut Vec<Effect>) {
        let Ok(layout) = Layout::decode(bytes) else { return };
        let layout = Arc::new(layout);
        let outcome =
            if *bytes == self.wanted { ProposalOutcome::Decided(layout) } else { ProposalOutcome::Conflict(layout) };
        self.finish(outcome, effects);
    }

    /// The outcome at the deadline.
    fn undecided(&self) -> ProposalOutcome {
        if self.has_offered {
            return ProposalOutcome::Unknown;
        }
        ProposalOutcome::Undecided {
            answered: self.answered.count_ones(),
            majority: self.majority(),
            error: self.last_error.clone(),
        }
    }

    fn finish(&mut self, outcome: ProposalOutcome, effects: &mut Vec<Effect>) {
        self.phase = Phase::Done;
        effects.push(Effect::Done(outcome));
    }

    fn majority(&self) -> u32 {
        self.parent.electors.len() as u32 / 2 + 1
    }
}

/// How a proposal ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalOutcome {
    /// The proposed layout is the next one.
    Decided(Arc<Layout>),
    /// Another layout is the next one; the proposed one was not applied.
    Conflict(Arc<Layout>),
    /// The deadline passed after acceptors had been asked to accept the proposed layout: it may be decided, or become
    /// so when another proposer finishes the attempt. Proposing the same again finds out.
    Unknown,
    /// The deadline passed before that: the proposed layout was not applied.
    Undecided {
        answered: u32,
        majority: u32,
        /// The last reason an acceptor gave for not voting.
        error: Option<AcceptorError>,
    },
}

impl fmt::Display for ProposalOutcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Decided(layout) => write!(formatter, "epoch {} was committed as planned", layout.epoch),
            Self::Conflict(layout) => write!(
                formatter,
                "conflict: another change was committed as epoch {} first, so this one was not applied; plan again",
                layout.epoch
            ),
            Self::Unknown => formatter.write_str(
                "the acceptors stopped responding, so the change may or may not have been committed; it is safe to \
                 commit the same plan again, or check the ring history",
            ),
            Self::Undecided { answered, majority, error } => {
                write!(
                    formatter,
                    "nothing was committed or changed: {answered} acceptors responded, but {majority} must agree; \
                     check that they are running and reachable, then commit again"
                )?;
                error.as_ref().map_or(Ok(()), |error| write!(formatter, " ({error})"))
            }
        }
    }
}
