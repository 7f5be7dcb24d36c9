//! Checks the guarantees of the change feed: each key's events are in order, a consumer that has caught up has missed
//! nothing, and a consumer is reset only for a documented cause.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use dynamo::{
    feed::Event,
    layout::{ConflictRule, Layout, MemberState},
    operation::{Outcome, Reply, Sibling},
    token,
    version::CausalContext,
};

use super::Consumer;
use crate::{
    exemption::Exemption,
    invariant::Invariant,
    oracle::{KeyNumber, majority},
    world::{World, ring::number},
};

/// How long a consumer may take to catch up in a healthy cluster, with the smallest pages.
const CATCH_UP_US: u64 = 120_000_000;

/// For how long calls must fail before a consumer gives up on a former owner: a minute, less the pauses between calls.
const RESET_WAIT_US: u64 = 50_000_000;

/// The state that a consumer saves with its resume token: its copy of the data, and its progress.
#[derive(Clone, Debug, Default)]
pub(super) struct Mirror {
    values: BTreeMap<KeyNumber, Vec<Sibling>>,
    /// The mirror must include the writes that began after this time; 0 after a reset.
    pub(super) since_us: Option<u64>,
    /// Start time of the consumer's last completed pass over the nodes' change logs.
    complete_us: u64,
    /// When each node last reported that log entries had been trimmed.
    pub(super) gaps: BTreeMap<usize, u64>,
    /// When a node last reported that it had removed a corrupt record.
    pub(super) lost_key_us: Option<u64>,
}

/// The checker's record of a consumer, which survives crashes and resets.
#[derive(Debug, Default)]
pub(super) struct Observed {
    pub(super) pass_began_us: u64,
    /// When calls to each node have failed.
    pub(super) failures: BTreeSet<(usize, u64)>,
    /// The context of each key's last event, and the highest clock of all.
    events: BTreeMap<KeyNumber, (CausalContext, u64)>,
    /// The writes covered by each state of a key that was read. A read that finds the same values produces no new
    /// event.
    reads: BTreeMap<(KeyNumber, Vec<u64>), CausalContext>,
}

impl Observed {
    pub(super) fn note_read(&mut self, key: KeyNumber, reply: &Reply, reaped: &CausalContext) {
        let (siblings, mut context) = state_of(reply);
        context.join(reaped);
        self.reads.entry((key, clocks(siblings))).or_default().join(&context);
    }
}

impl World {
    /// Checks one feed event. `epoch` is the layout epoch in the consumer's token before the event.
    pub(super) fn judge_event(&mut self, consumer: &mut Consumer, event: Event, epoch: Option<u64>) {
        match event {
            Event::Change(address, reply) => {
                return self.judge_order(consumer, self.oracle.number(&address.store_key), &reply);
            }
            Event::Reset => {
                self.figures.sometimes.feed_resets += u64::from(epoch.is_some());
                if let Some(epoch) = epoch.filter(|epoch| !self.justifies_reset(consumer, *epoch)) {
                    self.oracle.broken(Invariant::I34, || {
                        format!("{} resets its token of epoch {epoch} without a cause", consumer.name)
                    });
                }
                consumer.mirror = Mirror { since_us: Some(0), ..Mirror::default() };
            }
            Event::Synced => {}
            Event::CaughtUp => self.judge_pass(consumer),
        }
        self.trace.line(self.now_us, || format!("{} emits {event:?}", consumer.name));
    }

    fn judge_order(&mut self, consumer: &mut Consumer, key: KeyNumber, reply: &Reply) {
        let (siblings, mut context) = state_of(reply);
        self.trace.line(self.now_us, || format!("{} shows key {key} at {:?}", consumer.name, clocks(siblings)));
        let (earlier, highest) = consumer.observed.events.entry(key).or_default();
        let earlier = mem::replace(earlier, context.clone());
        context.join(&self.reaped(key));
        let is_in_order = match self.rule_of(key) {
            ConflictRule::Strong => siblings.iter().all(|sibling| sibling.clock >= *highest),
            _ => context.includes(&earlier),
        };
        *highest = clocks(siblings).into_iter().fold(*highest, u64::max);
        if !is_in_order && !self.may_roll_back(key) {
            self.oracle
                .broken(Invariant::I33, || format!("{} takes key {key} back to an earlier state", consumer.name));
        }
        consumer.mirror.values.insert(key, siblings.to_vec());
    }

    fn judge_pass(&mut self, consumer: &mut Consumer) {
        let Consumer { name, mirror, observed, options, .. } = consumer;
        self.figures.sometimes.feed_passes += 1;
        let during = mem::replace(&mut mirror.complete_us, observed.pass_began_us)..observed.pass_began_us;
        mirror.gaps.retain(|_, at_us| *at_us >= during.end);
        // Then another region may have deleted a strong key.
        let has_promoted = (0..self.plan.nodes).any(|node| self.role(node).ballot_base > 0);
        for (&(store_key, clock), times) in &self.watches.acknowledged {
            if !during.contains(&times.end)
                || Some(times.start) <= mirror.since_us
                || !options.segment.contains(&store_key.id())
            {
                continue;
            }
            let key = self.oracle.number(&store_key);
            let shown = mirror.values.get(&key).map(|siblings| clocks(siblings)).unwrap_or_default();
            let mut seen = observed.reads.get(&(key, shown.clone())).cloned().unwrap_or_default();
            if shown.is_empty() {
                seen.join(&self.reaped(key));
                seen.join(&self.demoted(key));
            }
            let is_included = match (self.rule_of(key), shown.first()) {
                (ConflictRule::Strong, Some(shown)) => *shown >= clock,
                (ConflictRule::Strong, None) => has_promoted || self.feeds.removals.get(&store_key) >= Some(&clock),
                _ => self.watches.logged[&(store_key, clock)].dots.iter().any(|dot| seen.covers(*dot)),
            };
            if !is_included && !self.may_roll_back(key) {
                self.oracle
                    .broken(Invariant::I33, || format!("{name} has caught up without key {key} at clock {clock}"));
            }
        }
    }

    fn may_roll_back(&self, key: KeyNumber) -> bool {
        self.oracle.has_given_up(key) || self.has_lost_primary(key)
    }

    fn has_lost_primary(&self, key: KeyNumber) -> bool {
        Exemption::LostPrimary.excuses(self.feeds.has_lost_region && self.rule_of(key) == ConflictRule::Strong)
    }

    /// Whether a node was force-removed since an epoch, some partition's owners can no longer determine what has
    /// changed, or a minute has passed without an answer from its former owners. The removal of a corrupt record counts
    /// too.
    fn justifies_reset(&self, consumer: &Consumer, epoch: u64) -> bool {
        if consumer.mirror.lost_key_us >= Some(consumer.mirror.complete_us) {
            return true;
        }
        let in_state = |layout: &Layout, state| -> Vec<usize> {
            layout.members.iter().filter(|it| it.state == state).map(|it| number(it.id)).collect()
        };
        let (lost, active) =
            (in_state(&self.decided[&epoch], MemberState::Lost), in_state(&consumer.layout, MemberState::Active));
        let has_gap = |node: &usize| consumer.mirror.gaps.contains_key(node);
        let failures =
            |node: usize| consumer.observed.failures.range((node, consumer.mirror.complete_us)..(node + 1, 0));
        let has_failed = |node: &usize| failures(*node).next().is_some();
        let owners = |layout: &Layout, partition| -> Vec<usize> {
            layout.owners(partition).filter_map(|it| Some(number(layout.member(it)?.id))).collect()
        };
        let first_failure_us = (0..self.nodes.len()).filter_map(|node| Some(failures(node).next()?.1)).min();
        let is_given_up = |node: &usize| {
            let times = first_failure_us.zip(failures(*node).next_back());
            times.is_some_and(|(first_us, (_, last_us))| *last_us >= first_us + RESET_WAIT_US)
        };
        self.decided.range(epoch..).any(|(_, layout)| {
            let shift = consumer.layout.partition_bits.saturating_sub(layout.partition_bits);
            let is_unreadable = |partition: u32| {
                let mut parts =
                    (partition << shift..(partition + 1) << shift).filter(|it| *it < consumer.layout.partitions());
                let has_moved = parts.any(|part| consumer.layout.spans.of(part).since > layout.epoch);
                let owners = owners(layout, partition);
                // A partition that can't move yet keeps its force-removed owners, which are never called.
                let left = || owners.iter().filter(|it| !lost.contains(it));
                let readable = left().filter(|it| !has_gap(it) && !has_failed(it)).count();
                left().any(has_gap) && readable < majority(owners.len(), left().count())
                    || owners
                        .iter()
                        .all(|node| has_gap(node) || !active.contains(node) || has_moved && is_given_up(node))
            };
            in_state(layout, MemberState::Lost).iter().any(|node| !lost.contains(node))
                || consumer.options.segment.partitions(layout.partition_bits).any(is_unreadable)
        })
    }

    /// Lets the consumers catch up at the end of a run, and compares their mirrors. Returns whether that is done.
    pub(in crate::world) fn judge_feeds(&mut self) -> bool {
        if self.feeds.consumers.is_empty() || self.feeds.ending_us.is_none() && !self.can_judge_mirrors() {
            return true;
        }
        let ending_us = *self.feeds.ending_us.get_or_insert(self.now_us);
        // Writes have stopped, but expired values are still reaped. A pass covers only the changes before it began.
        let quiet_since_us = ending_us.max(self.feeds.logged_us);
        if let Some(Consumer { name, feed, .. }) =
            self.feeds.consumers.iter().find(|it| it.mirror.complete_us < quiet_since_us)
        {
            if self.now_us > ending_us + CATCH_UP_US {
                self.trace.line(self.now_us, || format!("{feed:?}"));
                self.oracle.broken(Invariant::I34, || format!("{name} is stuck"));
            }
            return self.violation().is_some();
        }
        // An interrupted ring change can still be decided, and a new owner has nothing to compare with yet.
        if self.plan.changes_ring() && !self.is_stable() && self.now_us <= ending_us + CATCH_UP_US {
            return self.violation().is_some();
        }
        for Consumer { name, mirror, options, .. } in mem::take(&mut self.feeds.consumers) {
            self.figures.sometimes.mirrors += 1;
            for key in 0..self.plan.keys {
                let is_whole =
                    mirror.since_us == Some(0) && options.segment.contains(&self.oracle.address(key).store_key.id());
                if let Some(shown) = mirror.values.get(&key).map(Vec::as_slice).or(is_whole.then_some(&[])) {
                    self.judge_mirror(&name, key, |stored| stored == shown, |world, _| world.has_lost_primary(key));
                }
            }
        }
        true
    }
}

fn state_of(reply: &Reply) -> (&[Sibling], CausalContext) {
    match &reply.outcome {
        Outcome::Found { siblings, context } => (siblings, token::covered(context).unwrap_or_default()),
        Outcome::NotFound { context } => (&[], token::covered(context).unwrap_or_default()),
        Outcome::Stored { .. } | Outcome::Failed(_) => (&[], CausalContext::new()),
    }
}

fn clocks(siblings: &[Sibling]) -> Vec<u64> {
    siblings.iter().map(|sibling| sibling.clock).collect()
}
