//! Tracks the partitions that move to or from this node, and schedules the next step of each. Steps wait in separate
//! queues by kind ([`StepQueue`]), so that quick ones do not wait for slow ones. A failed step is retried after a delay, or
//! at once if something has changed.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

use super::{
    MaintenanceConfig, Transfer, TransferState, TransferTotals, move_task::MoveTask, rate::Rate, sync_peers::SyncPeers,
};
use crate::{
    layout::NodeIndex,
    local_partitions::LocalPartitions,
    rebalance::{
        ActiveConfigurations, MoveError, RebalanceStep, copy::CopyStep, fill::FillStep, hand_over::HandOverStep,
        next_step, retire::RetireStep,
    },
    round::TaskResult,
    tick::Tick,
};

/// The maximum number of partitions that are being completed (made FULL) at once. For a few round trips, each of them
/// needs quorums among both its old and its new owners.
const FILLS_MAX: isize = 16;

/// The maximum number of concurrent checks of whether old owners can be retired. Each sends one small request to each
/// owner.
const LOOKS_MAX: isize = 64;

/// The maximum number of partitions that are handed over and deleted at once. Deleting occupies the store's writers,
/// which clients also wait for.
const LEAVES_MAX: isize = 4;

/// The number of consecutive failures before the reason is shown. By then the problem has lasted about 15 seconds.
const FAILURES_REPORTED_MIN: u32 = 5;

/// The reason that is shown while this node's store is full.
pub(super) const NO_SPACE: &str = "the move is waiting for space on this node; free disk space or raise max_bytes";

/// The queues of steps, in the order in which they are served. Quick steps that unblock other nodes come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StepQueue {
    Look,
    Fill,
    Leave,
    Copy,
}

const LANES: [StepQueue; 4] = [StepQueue::Look, StepQueue::Fill, StepQueue::Leave, StepQueue::Copy];

#[derive(Debug)]
pub(super) struct Moves {
    retry_min_ms: u64,
    retry_max_ms: u64,
    confirm_after_ms: u64,
    /// How many more steps may run from each queue. Negative if a step has changed queues since it was scheduled.
    free: [isize; LANES.len()],
    entries: BTreeMap<u32, Entry>,
    due: [BTreeSet<(Tick, u32)>; LANES.len()],
    rate: Rate,
}

#[derive(Debug)]
struct Entry {
    lane: StepQueue,
    /// When its next step is due; `None` while one runs.
    due: Option<Tick>,
    /// Its row or the ring changed while a step was running.
    is_changed: bool,
    failures: u32,
    /// The result of the last attempt.
    last: StepProgress,
}

#[derive(Clone, Debug, Default)]
pub(super) struct StepProgress {
    pub(super) peer: Option<NodeIndex>,
    pub(super) records: u64,
    pub(super) records_total: u64,
    pub(super) bytes: u64,
    pub(super) error: Option<MoveError>,
}

impl Moves {
    pub(super) fn new(config: &MaintenanceConfig, holdings: &LocalPartitions, now: Tick) -> Self {
        let mut moves = Self {
            retry_min_ms: config.retry_min_ms,
            retry_max_ms: config.retry_max_ms,
            confirm_after_ms: config.confirm_move_after_ms,
            free: [LOOKS_MAX, FILLS_MAX, LEAVES_MAX, config.copies_max.try_into().unwrap_or(isize::MAX)],
            entries: BTreeMap::new(),
            due: Default::default(),
            rate: Rate::default(),
        };
        moves.follow(holdings, now);
        moves
    }

    /// Follows a change of the ring. Partitions that this node has no row of any more are forgotten; none of them may
    /// have a running step.
    pub(super) fn follow(&mut self, holdings: &LocalPartitions, now: Tick) {
        let gone: Vec<u32> =
            self.entries.keys().copied().filter(|partition| holdings.row(*partition).is_none()).collect();
        for partition in gone {
            self.forget(partition);
        }
        for (partition, _) in holdings.rows() {
            self.reschedule(holdings, partition, now);
        }
    }

    /// A partition has changed: its next step is due at once.
    pub(super) fn reschedule(&mut self, holdings: &LocalPartitions, partition: u32, now: Tick) {
        let lane = lane(&next_step(holdings, partition));
        match (self.entries.get_mut(&partition), lane) {
            (Some(entry), _) if entry.due.is_none() => entry.is_changed = true,
            (Some(_), None) => self.forget(partition),
            (Some(_), Some(lane)) => {
                self.unschedule(partition);
                self.schedule(partition, lane, now);
            }
            (None, Some(lane)) => {
                let last = StepProgress::default();
                let entry = Entry { lane, due: None, is_changed: false, failures: 0, last };
                self.entries.insert(partition, entry);
                self.schedule(partition, lane, now);
            }
            (None, None) => {}
        }
    }

    /// Makes all waiting steps due at once: a node came back, or an operator asks for it.
    pub(super) fn hurry(&mut self, now: Tick) {
        let waiting: Vec<(u32, StepQueue)> =
            self.entries.iter().filter(|(_, entry)| entry.due.is_some()).map(|(at, entry)| (*at, entry.lane)).collect();
        for (partition, lane) in waiting {
            self.unschedule(partition);
            self.schedule(partition, lane, now);
        }
    }

    /// When the next step is due, as far as it depends on time.
    pub(super) fn next_due(&self) -> Option<Tick> {
        let open = LANES.iter().filter(|lane| self.free[**lane as usize] > 0);
        open.filter_map(|lane| self.due[*lane as usize].first().map(|(due, _)| *due)).min()
    }

    /// The next step that is due; to be followed by [`Moves::ended`].
    pub(super) fn take(&mut self, now: Tick, holdings: &LocalPartitions, sync_peers: &SyncPeers) -> Option<MoveTask> {
        let me = holdings.me()?;
        loop {
            let is_next = |lane: &&StepQueue| {
                let first = self.due[**lane as usize].first();
                self.free[**lane as usize] > 0 && first.is_some_and(|(due, _)| *due <= now)
            };
            let lane = *LANES.iter().find(is_next)?;
            let (_, partition) = self.due[lane as usize].pop_first()?;
            let next = match next_step(holdings, partition) {
                RebalanceStep::Nothing => {
                    self.entries.remove(&partition);
                    continue;
                }
                RebalanceStep::FetchLayout { epoch } => MoveTask::want(holdings.view(partition), epoch),
                RebalanceStep::RecreateRow => MoveTask::want(holdings.view(partition), holdings.ring().epoch()),
                RebalanceStep::Copy(active) => {
                    let sources = sources(holdings, &active, me, partition, sync_peers);
                    let row = holdings.row(partition)?;
                    MoveTask::Copy(CopyStep::new(active, row, sources))
                }
                RebalanceStep::Fill(active) => {
                    MoveTask::Fill(FillStep::new(me, active, holdings.view(partition), self.confirm_after_ms))
                }
                RebalanceStep::Retire(active) => MoveTask::Retire(RetireStep::new(me, active)),
                RebalanceStep::HandOver(active) => MoveTask::HandOver(HandOverStep::new(active)),
            };
            let lane = next.lane();
            if let Some(entry) = self.entries.get_mut(&partition) {
                (entry.due, entry.lane, entry.is_changed) = (None, lane, false);
            }
            self.free[lane as usize] -= 1;
            return Some(next);
        }
    }

    pub(super) fn ended(&mut self, now: Tick, holdings: &LocalPartitions, ended: &MoveTask, end: TaskResult) {
        let partition = ended.view().prefix;
        self.free[ended.lane() as usize] += 1;
        let lane = lane(&next_step(holdings, partition));
        let Some(entry) = self.entries.get_mut(&partition).filter(|entry| entry.due.is_none()) else { return };
        entry.last = ended.shown();
        let Some(lane) = lane else {
            self.entries.remove(&partition);
            return;
        };
        // A step that succeeded and is needed again at once would loop.
        let goes_on = entry.is_changed || (end == TaskResult::Complete && lane != entry.lane);
        let wait_ms = if goes_on {
            entry.failures = 0;
            0
        } else {
            entry.failures += 1;
            (self.retry_min_ms << (entry.failures - 1).min(16)).min(self.retry_max_ms)
        };
        self.schedule(partition, lane, now.after(wait_ms));
    }

    /// A step was ended because the ring changed; the next one follows from the new ring.
    pub(super) fn abandoned(&mut self, task: &MoveTask) {
        self.free[task.lane() as usize] += 1;
        self.entries.remove(&task.view().prefix);
    }

    pub(super) fn received(&mut self, now: Tick, bytes: u64) {
        self.rate.add(now, bytes);
    }

    pub(super) fn waiting_copies(&self) -> usize {
        self.due[StepQueue::Copy as usize].len()
    }

    /// Whether the last attempt of any of them failed because this node's store is full.
    pub(super) fn lacks_space(&self) -> bool {
        self.entries.values().any(|entry| entry.last.error == Some(MoveError::StoreFull))
    }

    pub(super) fn totals(&self, now: Tick, holdings: &LocalPartitions, has_hints: bool) -> TransferTotals {
        let layout = holdings.layout();
        let owns = |partition: u32| layout.owners(partition).any(|owner| Some(owner) == holdings.me());
        let (mut coming, mut going, mut unsettled) = (0, 0, 0);
        for (partition, entry) in &self.entries {
            unsettled += 1;
            match entry.lane {
                StepQueue::Copy | StepQueue::Fill => coming += 1,
                StepQueue::Leave | StepQueue::Look => going += u32::from(!owns(*partition)),
            }
        }
        // The hints of a node must have reached their owners before it is removed.
        let owns_nothing = holdings.me().is_some_and(|me| !layout.slots.contains(&me.0));
        going += u32::from(owns_nothing && has_hints && !holdings.is_force_removed());
        let (bytes_in, bytes_per_second) = (self.rate.total(), self.rate.per_second(now));
        TransferTotals {
            epoch: holdings.ring().epoch(),
            coming,
            going,
            unstable: unsettled,
            bytes_in,
            bytes_per_second,
            waits_for_space: self.lacks_space(),
        }
    }

    /// The partitions without a running step, as operators are shown them.
    pub(super) fn waiting<'m>(
        &'m self,
        holdings: &'m LocalPartitions,
        sync_peers: &'m SyncPeers,
    ) -> impl Iterator<Item = Transfer> + 'm {
        let waiting = self.entries.iter().filter(|(_, entry)| entry.due.is_some());
        waiting.map(move |(partition, entry)| {
            let StepProgress { peer, records, records_total, bytes, error } = entry.last.clone();
            let is_full =
                holdings.row(*partition).is_some_and(|row| row.full_epoch >= row.view.hi && row.full_epoch > 0);
            Transfer {
                view: holdings.view(*partition),
                state: if is_full { TransferState::Full } else { TransferState::Waiting },
                peer,
                records,
                records_total,
                bytes,
                reason: error.and_then(|error| describe_error(holdings, sync_peers, &error, entry.failures)),
            }
        })
    }

    fn schedule(&mut self, partition: u32, lane: StepQueue, due: Tick) {
        if let Some(entry) = self.entries.get_mut(&partition) {
            if entry.lane != lane {
                entry.failures = 0;
            }
            (entry.lane, entry.due) = (lane, Some(due));
            self.due[lane as usize].insert((due, partition));
        }
    }

    fn unschedule(&mut self, partition: u32) {
        if let Some(entry) = self.entries.get_mut(&partition)
            && let Some(due) = entry.due.take()
        {
            self.due[entry.lane as usize].remove(&(due, partition));
        }
    }

    fn forget(&mut self, partition: u32) {
        self.unschedule(partition);
        self.entries.remove(&partition);
    }
}

fn lane(step: &RebalanceStep) -> Option<StepQueue> {
    match step {
        RebalanceStep::Nothing => None,
        RebalanceStep::FetchLayout { .. } | RebalanceStep::RecreateRow | RebalanceStep::Retire(_) => {
            Some(StepQueue::Look)
        }
        RebalanceStep::Copy(_) => Some(StepQueue::Copy),
        RebalanceStep::Fill(_) => Some(StepQueue::Fill),
        RebalanceStep::HandOver(_) => Some(StepQueue::Leave),
    }
}

/// The owners to copy from, the best first: owners under the oldest configuration before others, reachable ones before
/// unreachable ones, those in this node's zone before those in others; among equals another one for every partition.
fn sources(
    holdings: &LocalPartitions,
    active: &ActiveConfigurations,
    me: NodeIndex,
    partition: u32,
    sync_peers: &SyncPeers,
) -> Vec<NodeIndex> {
    let layout = holdings.layout();
    let zone = |node: NodeIndex| layout.member(node).map(|member| member.zone.as_str());
    let oldest = active.oldest().map_or(&[][..], |set| &set.owners);
    let mut sources: Vec<NodeIndex> = active.older().iter().flat_map(|set| &set.owners).copied().collect();
    sources.sort_unstable();
    sources.dedup();
    sources.retain(|node| *node != me);
    let turn = partition as usize % sources.len().max(1);
    sources.rotate_left(turn);
    sources.sort_by_key(|node| (!oldest.contains(node), !sync_peers.is_reachable(*node), zone(*node) != zone(me)));
    sources
}

/// The reason why a move does not continue, if an operator needs to know it: while partitions move, owners wait for
/// each other all the time, and the next attempt succeeds as a rule.
fn describe_error(
    holdings: &LocalPartitions,
    sync_peers: &SyncPeers,
    error: &MoveError,
    failures: u32,
) -> Option<String> {
    let lasts = failures >= FAILURES_REPORTED_MIN;
    let names = |nodes: &[NodeIndex]| {
        let name = |node: &NodeIndex| holdings.layout().member(*node).map_or("?", |member| member.name.as_str());
        let names: Vec<&str> = nodes.iter().map(name).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let away = |nodes: &[NodeIndex], counts_reachable: bool| -> Vec<NodeIndex> {
        nodes.iter().copied().filter(|node| counts_reachable || !sync_peers.is_reachable(*node)).collect()
    };
    Some(match error {
        MoveError::NoSource if lasts => {
            "no node that holds the partition is responding; start one, or force-remove those that are permanently \
             lost: quorate ring stage force-remove NAME"
                .into()
        }
        MoveError::StoreFull => NO_SPACE.into(),
        MoveError::PeerStoresFull(nodes) => {
            alloc::format!(
                "the move is waiting for space on {}; free disk space there or raise max_bytes",
                names(nodes)?
            )
        }
        MoveError::Changed if lasts => {
            "the partition's view keeps changing on this node, or its store is busy; retrying".into()
        }
        MoveError::Refused => "a step failed in this node's store and will be retried; see the node's log".into(),
        MoveError::NoMajority { epoch, missing } => {
            alloc::format!(
                "too few owners from epoch {epoch} could be reached or read in full: {}; start them, or \
                 force-remove those that are permanently lost: quorate ring stage force-remove NAME",
                names(&away(missing, lasts))?
            )
        }
        MoveError::Unreadable(nodes) => {
            alloc::format!(
                "records on {} can't be verified and will be rebuilt once enough other owners respond; start any \
                 owners that are down. If there are none, quorate repair run --allow-data-loss accepts the loss of \
                 data held only in these records",
                names(nodes)?
            )
        }
        MoveError::NotFull(nodes) => {
            // An owner that answers is still being filled, and reports its own reason if it can't continue.
            alloc::format!("waiting for unresponsive owners: {}; start or replace them", names(&away(nodes, false))?)
        }
        MoveError::NoLayout(epoch) if lasts => {
            alloc::format!("this node does not have the layout for epoch {epoch} yet")
        }
        MoveError::NoSource | MoveError::Changed | MoveError::NoLayout(_) => return None,
    })
}

#[cfg(test)]
mod tests {
    use alloc::{sync::Arc, vec};

    use super::{LocalPartitions, MaintenanceConfig, MoveError, NodeIndex, SyncPeers, describe_error};
    use crate::{
        layout::{View, round_robin::one_partition, spans::Span},
        peer::PartitionStatus,
        ring::Ring,
        tick::Tick,
    };

    #[test]
    fn owners_that_wait_for_each_other_are_no_reason_and_one_that_is_down_is_named() {
        let layout = one_partition(1, None, &[0, 1, 2], &[], Span { since: 1, oldest: 1 });
        let name = layout.members[1].name.clone();
        let row = PartitionStatus::new(View { prefix: 0, bits: 0, lo: 1, hi: 1 });
        let (me, ring) = (Some(NodeIndex(0)), Arc::new(Ring::new(Arc::new(layout))));
        let holdings = LocalPartitions::new(me, Arc::clone(&ring), vec![row]);
        let mut peers = SyncPeers::new(&MaintenanceConfig::new(me, ring, vec![row], 7), &holdings, Tick(0));
        let owner = || vec![NodeIndex(1)];
        let (waits, lacks) = (MoveError::NotFull(owner()), MoveError::NoMajority { epoch: 1, missing: owner() });
        for error in [&waits, &lacks, &MoveError::NoSource, &MoveError::Changed] {
            assert_eq!(describe_error(&holdings, &peers, error, 1), None, "{error:?}");
        }
        peers.set_reachable(Tick(0), NodeIndex(1), false);
        for error in [&waits, &lacks] {
            let reason = describe_error(&holdings, &peers, error, 1).unwrap_or_default();
            assert!(reason.contains(&*name), "{error:?}: {reason}");
        }
    }
}
