//! Reports the state of cross-region replication, for one node or merged over a ring. Operators read these reports, and
//! the primary region uses them to decide when a change of the regions can proceed.

use std::{collections::BTreeSet, rc::Rc};

use dynamo::{departures::Departure, operation::Failure, reap::participants};

use super::{
    Host, Link, Membership, Phase, RegionId, Replicator, Reply, Request, RingInfo,
    codec::structure,
    tasks::{join, join_all},
    unexpected,
};

/// The maximum number of members that are called concurrently.
const CALLS_MAX: usize = 128;

/// The suffix of the name of an absent node that was replaced. A report's format does not allow another list.
const REPLACED: &str = " (replaced)";

/// The term that an unlinked ring reports while it adds its first region. Stored lists have higher ones.
pub(super) const FOUNDING_TERM: u64 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The ring as seen by the node that made the report.
    pub ring: RingInfo,
    pub term: u64,
    /// The number of members that responded, and the names of the others.
    pub nodes: u32,
    pub absent: Vec<String>,
    /// The number of records, counting every replica.
    pub records: u64,
    pub has_users: bool,
    /// Whether the region is closed, and its owners have every write that it has acknowledged.
    pub is_drained: bool,
    /// The hashes of the shared tables and of the bucket properties; `None` if the members differ.
    pub shared: Option<(u128, u128)>,
    pub links: Vec<LinkReport>,
}

/// Replication between the reporting nodes and another region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkReport {
    pub region: RegionId,
    /// Whether every node can reach the region, and whether any node can.
    pub is_up: bool,
    pub is_reached: bool,
    pub error: Option<String>,
    pub round_trip_ms: u64,
    /// The backlog that the other region has not acknowledged yet.
    pub queued_records: u64,
    pub queued_bytes: u64,
    pub queue_age_ms: u64,
    /// The number of partitions with writes that the stream has dropped.
    pub dirty_partitions: u64,
    /// The time since the oldest of the latest passes began; before the first pass, since the link was started.
    pub sync_age_ms: u64,
    /// Totals since the nodes started.
    pub sent_records: u64,
    pub synced_records: u64,
    /// The first and last positions of the ranges that were pulled in the report's term, if a change waits for that.
    pub passed: Vec<(u64, u64)>,
    /// The highest epoch that these passes have seen in the other region.
    pub epoch: u64,
    pub floor_clock: u64,
}

structure!(Report { ring, term, nodes, absent, records, has_users, is_drained, shared, links });
structure!(LinkReport {
    region,
    is_up,
    is_reached,
    error,
    round_trip_ms,
    queued_records,
    queued_bytes,
    queue_age_ms,
    dirty_partitions,
    sync_age_ms,
    sent_records,
    synced_records,
    passed,
    epoch,
    floor_clock,
});

impl<H: Host> Replicator<H> {
    /// This node's links.
    pub fn link_reports(&self) -> Vec<LinkReport> {
        let Some(known) = self.host.membership() else { return Vec::new() };
        self.links().iter().map(|link| self.link_report(link, &known)).collect()
    }

    fn link_report(&self, link: &Link, Membership { me, list }: &Membership) -> LinkReport {
        let (now, queue, sync) = (self.host.now(), link.queue.borrow(), link.sync.borrow());
        let began = self.led_ranges().into_iter().map(|at| sync.passes.get(&at).map_or(sync.started, |it| it.began));
        let passed = sync.passes.iter().filter(|(_, pass)| pass.term == list.term && list.awaits(link.region, *me));
        LinkReport {
            region: link.region,
            is_up: link.error.borrow().is_none(),
            is_reached: link.error.borrow().is_none(),
            error: link.error.borrow().clone().or(link.shared_error.borrow().clone()).or(sync.error.clone()),
            round_trip_ms: link.round_trip_ms.get(),
            queued_records: queue.records() as u64,
            queued_bytes: queue.bytes() as u64,
            queue_age_ms: queue.oldest().map_or(0, |oldest| now.since(oldest)),
            dirty_partitions: sync.dirty.len() as u64,
            sync_age_ms: began.min().filter(|_| list.is_open(link.region)).map_or(0, |oldest| now.since(oldest)),
            sent_records: link.sent_records.get(),
            synced_records: link.synced_records.get(),
            passed: passed.map(|(range, _)| (range.prefix, range.last_key().first_bits())).collect(),
            epoch: sync.epoch,
            floor_clock: sync.floor_clock,
        }
    }

    /// This node's report. In a region that is draining, it first waits for the operations in flight.
    pub(super) async fn drained_report(&self) -> Report {
        let known = self.host.membership();
        let is_draining = known.as_ref().is_some_and(|known| known.list.phase(known.me) == Some(Phase::Draining));
        if is_draining {
            self.host.drain_operations().await;
        }
        let (state, links) = (self.host.state(), self.links());
        let unlinked_term = if Rc::strong_count(&self.founders) > 1 { FOUNDING_TERM } else { 0 };
        Report {
            ring: RingInfo::default(),
            term: known.as_ref().map_or(unlinked_term, |known| known.list.term),
            nodes: 1,
            absent: Vec::new(),
            records: state.records + state.hints,
            has_users: state.has_users,
            is_drained: is_draining && state.hints == 0 && !state.is_moving,
            shared: Some(self.shared_hashes()),
            links: known.iter().flat_map(|known| links.iter().map(|link| self.link_report(link, known))).collect(),
        }
    }

    /// Merges the reports of this ring's members. That also gives them this node's list.
    pub(super) async fn survey_ring(self: &Rc<Self>) -> Report {
        let (ring, departures) = (self.host.ring(), self.host.departures());
        let (layout, me) = (ring.newest(), self.host.me());
        let others: Vec<_> = participants(layout, &departures).map(|it| it.0).filter(|it| Some(*it) != me).collect();
        let ask = async |node| if self.is_up(node) { self.ask_node(node, Request::Report).await.ok() } else { None };
        let replies = join(CALLS_MAX, others.iter().copied().map(ask)).await;
        let mut merged = Report { ring: RingInfo::of(layout), ..self.drained_report().await };
        let mut silent = BTreeSet::new();
        for (node, reply) in others.into_iter().zip(replies) {
            if let Some(Reply::Report(report)) = reply {
                merged.add(report);
            } else if let Some(member) = layout.member(node) {
                let suffix = if departures.of(member.id) == Some(Departure::Replaced) { REPLACED } else { "" };
                merged.absent.push(format!("{}{suffix}", member.name));
                silent.insert(node);
            }
        }
        // A gateway answers pings even if its ring can neither store nor read what the links carry.
        let lacks_majority =
            |at| 2 * layout.owners(at).filter(|it| silent.contains(it)).count() >= layout.owners(at).count();
        if !silent.is_empty() && (0..layout.partitions()).any(lacks_majority) {
            for link in &mut merged.links {
                link.is_up = false;
                link.error.get_or_insert_with(|| "too many nodes are down to replicate every partition".into());
            }
        }
        merged.is_drained &= merged.absent.is_empty();
        merged.links.iter_mut().for_each(|link| coalesce(&mut link.passed));
        merged
    }

    /// Asks regions for their reports.
    pub async fn survey(self: &Rc<Self>, regions: &[RegionId]) -> Vec<(RegionId, Result<Report, Failure>)> {
        let ask = async |id: &RegionId| {
            let report = self.ask_region(*id, Request::Survey).await.and_then(Report::of);
            if report.as_ref().is_ok_and(|report| report.absent.len() >= report.nodes as usize) {
                self.host.change_gateway(*id);
            }
            (*id, report)
        };
        join_all(regions.iter().map(ask)).await
    }
}

impl Report {
    pub(super) fn of(reply: Reply) -> Result<Self, Failure> {
        if let Reply::Report(report) = reply { Ok(report) } else { Err(unexpected()) }
    }

    pub fn link(&self, region: RegionId) -> Option<&LinkReport> {
        self.links.iter().find(|link| link.region == region)
    }

    /// The absent members that the ring still relies on.
    pub fn down(&self) -> impl Iterator<Item = &str> {
        self.absent.iter().map(String::as_str).filter(|name| !name.ends_with(REPLACED))
    }

    /// The other absent members. They own nothing, but may have the only copy of a write until they are locked out.
    pub fn replaced(&self) -> impl Iterator<Item = &str> {
        self.absent.iter().filter_map(|name| name.strip_suffix(REPLACED))
    }

    fn add(&mut self, other: Self) {
        if self.term == 0 && other.term == FOUNDING_TERM {
            self.term = FOUNDING_TERM;
        }
        self.nodes += other.nodes;
        self.records += other.records;
        self.has_users |= other.has_users;
        self.is_drained &= other.is_drained && other.term == self.term;
        self.shared = self.shared.filter(|_| self.shared == other.shared);
        for theirs in other.links {
            let Some(link) = self.links.iter_mut().find(|link| link.region == theirs.region) else { continue };
            link.is_up &= theirs.is_up;
            link.is_reached |= theirs.is_reached;
            link.error = link.error.take().or(theirs.error);
            link.queued_records += theirs.queued_records;
            link.queued_bytes += theirs.queued_bytes;
            link.dirty_partitions += theirs.dirty_partitions;
            link.sent_records += theirs.sent_records;
            link.synced_records += theirs.synced_records;
            link.round_trip_ms = link.round_trip_ms.max(theirs.round_trip_ms);
            link.queue_age_ms = link.queue_age_ms.max(theirs.queue_age_ms);
            link.sync_age_ms = link.sync_age_ms.max(theirs.sync_age_ms);
            link.epoch = link.epoch.max(theirs.epoch);
            link.floor_clock = link.floor_clock.max(theirs.floor_clock);
            link.passed.extend(if other.term == self.term { theirs.passed } else { vec![] });
        }
    }
}

impl LinkReport {
    /// The share of all keys that a ring has pulled, in thousandths, rounded down.
    pub(super) fn passed_permille(&self) -> u32 {
        let positions: u128 = self.passed.iter().map(|(first, last)| u128::from(last.saturating_sub(*first)) + 1).sum();
        ((positions * 1_000) >> 64) as u32
    }
}

/// Merges ranges that overlap or touch.
fn coalesce(ranges: &mut Vec<(u64, u64)>) {
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let touches = next.0 <= kept.1.saturating_add(1);
        if touches {
            kept.1 = kept.1.max(next.1);
        }
        touches
    });
}
