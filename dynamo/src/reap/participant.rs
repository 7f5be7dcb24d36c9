//! One node's side of an audit ([`crate::reap`]). It tracks the node's progress in the current audit, its *mark* (a
//! number that it sends with peer requests and raises in each audit), and its *audit fence* (which rejects peers'
//! writes that carry an older mark). Slow work is returned to the caller as a [`Job`].

use alloc::{boxed::Box, collections::BTreeMap, format, sync::Arc};
use core::mem;

use super::{Mark, Notes, Release, Reply, Rules, Step, Sweep, Swept, Tally, Ticket, participants, unavailable};
use crate::{
    bug::{self, Bug},
    departures::Departures,
    ident::NodeId,
    layout::{Layout, NodeIndex},
    operation::Failure,
    peer::PartitionStatus,
    region_role::RegionRole,
    settings::Settings,
    upgrade::ClusterVersion,
};

/// The lowest audit number. It is above any mark that merely counts drains, since those counts are not stored.
pub(super) const NUMBER_MIN: u64 = 1 << 32;

/// The cluster setting that holds a node's initial mark. Any number at least as high as its last mark is valid, so
/// nodes share the highest.
const SETTING_MARK: &str = "audit.mark";

/// Marks are reserved in blocks, so that few audits write the settings.
const MARKS_RESERVED: u64 = 1 << 16;

#[derive(Debug)]
pub struct Participant {
    mark: Mark,
    audit_fence: Option<AuditFence>,
    tickets: u64,
    run: Option<Run>,
    role: RegionRole,
    custody_term: Option<u64>,
}

/// A snapshot of the node's state at the time of a request.
#[derive(Clone, Copy, Debug)]
pub struct NodeState<'n> {
    pub me: Option<NodeIndex>,
    pub layout: &'n Layout,
    pub departures: &'n Departures,
    /// The committed rows of the node's partitions.
    pub rows: &'n [PartitionStatus],
    pub wall_ms: u64,
    pub version: ClusterVersion,
}

/// A job for the driver, which reports its completion to [`Participant::finish`].
#[derive(Debug)]
pub enum Job {
    /// Run the sweep to completion: [`JobResult::Swept`].
    Sweep(Box<Sweep>),
    /// From now on, add the key of every hint operation that is submitted to a copy of these empty notes. Then wait until
    /// the operations that were submitted earlier are committed, and list the keys of all hints: [`JobResult::Noted`].
    NoteHints(Notes),
    /// Wait until the operations and maintenance tasks that are running have ended, and then until the calls that are
    /// queued at that time were sent or dropped. Then drain the replicator: [`JobResult::Drained`].
    Drain,
    /// Wait until every write that was admitted before the audit fence is committed. Then stop noting hint operations,
    /// and return their keys: [`JobResult::Noted`].
    Flush,
    /// Run the release to completion: [`JobResult::Released`].
    Release(Release),
}

#[derive(Debug)]
pub enum JobResult {
    Swept(Swept),
    Noted(Notes),
    Drained,
    Released(Tally),
}

/// A [`Step`] without its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Open,
    Sweep,
    Begin,
    Drain,
    Fence,
    Release,
}

/// The lowest mark and epoch that are accepted from each node of a layout.
#[derive(Debug)]
struct AuditFence {
    epoch: u64,
    lowest: BTreeMap<NodeId, (Mark, u64)>,
}

#[derive(Debug)]
struct Run {
    ticket: Ticket,
    epoch: u64,
    phase: Phase,
    /// The reply to a poll.
    status: Result<Reply, Failure>,
    swept: Swept,
    notes: Notes,
    rules: Rules,
    /// The leader's departures, the number, and the nodes that were absent at the audit fence.
    departures: Arc<Departures>,
    number: u64,
    absent: Arc<BTreeMap<NodeIndex, u64>>,
}

/// Ensures that a node which starts with these settings has at least this mark.
pub fn reserve_mark(settings: &mut Settings, number: u64) {
    let reserved = number | (MARKS_RESERVED - 1);
    settings.set_versioned(SETTING_MARK, reserved.to_be_bytes().to_vec(), reserved);
}

impl Participant {
    /// `process` must be higher at each start of the node.
    pub fn new(process: u64) -> Self {
        Self {
            mark: Mark { process, count: 0 },
            audit_fence: None,
            tickets: 0,
            run: None,
            role: RegionRole::STANDALONE,
            custody_term: None,
        }
    }

    /// Continues with the mark that the node's stored settings reserve.
    #[must_use]
    pub fn resume(mut self, settings: &Settings) -> Self {
        self.mark.count =
            settings.get(SETTING_MARK).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes);
        self
    }

    /// Must be called with the current [`super::custody_term`] before each request. Ends an audit that relies on another.
    pub fn set_custody_term(&mut self, term: Option<u64>) {
        self.custody_term = term;
        self.run.take_if(|run| run.rules.custody_term.is_some() && run.rules.custody_term != term);
    }

    /// Must be called with the current role before each request. A new term ends the audit.
    pub fn set_region_role(&mut self, role: RegionRole) {
        if mem::replace(&mut self.role, role).term != role.term {
            self.run = None;
        }
    }

    /// The mark of the calls that leave this node's queues now.
    pub fn mark(&self) -> Mark {
        self.mark
    }

    /// Whether a peer's write passes the audit fence. The driver must submit the write before a [`Job::Flush`] can
    /// start. The fence need not be durable, because calls do not outlive their connection.
    pub fn admits(&self, sender: NodeId, mark: Mark, sender_epoch: u64) -> bool {
        let Some(audit_fence) = &self.audit_fence else { return true };
        match audit_fence.lowest.get(&sender) {
            Some((_, epoch)) if sender_epoch < *epoch => false,
            Some((lowest, _)) if lowest.count >= NUMBER_MIN => mark.count >= lowest.count,
            Some((lowest, _)) => mark >= *lowest,
            None => sender_epoch > audit_fence.epoch,
        }
    }

    /// Whether a job still belongs to the current audit. If not, the driver may drop it.
    pub fn is_current(&self, ticket: Ticket) -> bool {
        self.run.as_ref().is_some_and(|run| run.ticket == ticket)
    }

    /// Answers [`super::Request::Open`].
    pub fn open(
        &mut self,
        epoch: u64,
        region_term: u64,
        departures: Arc<Departures>,
        rules: Rules,
        node: &NodeState<'_>,
    ) -> Result<Reply, Failure> {
        if region_term != self.role.term || self.role.is_changing {
            return Err(unavailable("the regions are changing"));
        }
        check_epoch(epoch, node.layout)?;
        if rules.custody_term.is_some() && rules.custody_term != self.custody_term {
            return Err(unavailable("the node and the audit's leader have different cluster settings"));
        }
        self.tickets += 1;
        let ticket = Ticket { process: self.mark.process, number: self.tickets };
        let is_stable = node.rows.iter().all(|row| !is_unsettled(row, node));
        self.run = Some(Run::new(ticket, epoch, rules, departures));
        Ok(Reply::Opened { ticket, wall_ms: node.wall_ms, is_stable, mark: self.mark.count })
    }

    /// Starts the step of a [`super::Request::Start`].
    pub fn start(&mut self, ticket: Ticket, step: Step, node: &NodeState<'_>) -> Result<Job, Failure> {
        let phase = Phase::of(&step);
        let run = self.run.as_mut().filter(|run| run.ticket == ticket).ok_or_else(unknown)?;
        check_epoch(run.epoch, node.layout)?;
        let is_idle = run.status.as_ref().is_ok_and(|status| *status != Reply::Working);
        let has_nothing = (run.phase, phase) == (Phase::Sweep, Phase::Release) && run.swept.is_empty();
        let is_next = run.phase.following() == Some(phase) || has_nothing;
        if !is_idle || !is_next {
            return Err(unavailable("the audit step is out of order; nothing was done"));
        }
        let job = match step {
            Step::Sweep { scope, horizon, salt, blocked } => {
                let sweep = Sweep::new(node, scope, horizon, salt).in_region(self.role);
                Job::Sweep(Box::new(sweep.without(&blocked, run.rules.custody_term.is_some())))
            }
            Step::Begin { salt } => {
                run.notes = former_partitions(node, salt)?;
                run.note_hints()
            }
            Step::DrainTo { number } => run.drain(number),
            Step::FenceExcept { absent } => {
                let previous = self.audit_fence.as_ref();
                let lowest = participants(node.layout, &run.departures).map(|(index, id)| {
                    let Some(cleared) = absent.get(&index) else { return (id, (self.mark, 0)) };
                    let unlisted = (Mark::default(), previous.map_or(0, |audit_fence| audit_fence.epoch + 1));
                    let (mark, epoch) =
                        *previous.and_then(|audit_fence| audit_fence.lowest.get(&id)).unwrap_or(&unlisted);
                    (id, (Mark { count: mark.count.max(*cleared), ..mark }, epoch))
                });
                let lowest = lowest.collect();
                run.absent = absent;
                run.raise_audit_fence(lowest, &mut self.audit_fence, node)?
            }
            Step::Release { notes } => Job::Release(Release::new(mem::take(&mut run.swept), notes)),
        };
        (run.phase, run.status) = (phase, Ok(Reply::Working));
        Ok(job)
    }

    /// Answers [`super::Request::Poll`].
    pub fn poll(&self, ticket: Ticket) -> Result<Reply, Failure> {
        self.run.as_ref().filter(|run| run.ticket == ticket).ok_or_else(unknown)?.status.clone()
    }

    /// Takes the result of a job. `layout` is the node's newest one now.
    pub fn finish(&mut self, ticket: Ticket, result: Result<JobResult, Failure>, layout: &Layout) {
        let Some(run) = self.run.as_mut().filter(|run| run.ticket == ticket) else { return };
        run.status = result.and_then(|result| match (run.phase, result) {
            (Phase::Drain, _) | (_, JobResult::Drained) => {
                self.mark.count = run.number;
                Ok(Reply::Drained(self.mark))
            }
            (_, JobResult::Released(tally)) => Ok(Reply::Counted(tally)),
            (_, JobResult::Swept(swept)) => {
                run.swept = swept;
                Ok(Reply::Counted(run.swept.tally))
            }
            (phase, JobResult::Noted(notes)) => {
                check_epoch(run.epoch, layout)?;
                run.notes.join(&notes);
                if !run.absent.is_empty() {
                    let is_blocked = |partition| layout.owners(partition).any(|owner| run.absent.contains_key(&owner));
                    run.notes.condense(layout.partition_bits, is_blocked);
                }
                Ok(if phase == Phase::Fence { Reply::Fenced(mem::take(&mut run.notes)) } else { Reply::Begun })
            }
        });
    }
}

impl Run {
    fn new(ticket: Ticket, epoch: u64, rules: Rules, departures: Arc<Departures>) -> Self {
        Self {
            ticket,
            epoch,
            phase: Phase::Open,
            status: Ok(Reply::Begun),
            swept: Swept::default(),
            notes: Notes::default(),
            rules,
            departures,
            number: 0,
            absent: Arc::default(),
        }
    }

    fn note_hints(&self) -> Job {
        Job::NoteHints(if self.rules.has_ordered_notes {
            Notes::ordered(self.notes.salt)
        } else {
            Notes::new(self.notes.salt)
        })
    }

    fn drain(&mut self, number: u64) -> Job {
        self.number = number;
        match bug::is_on(Bug::AuditWithoutDrain) {
            true => Job::Release(Release::new(Swept::default(), Arc::default())),
            false => Job::Drain,
        }
    }

    fn raise_audit_fence(
        &mut self,
        lowest: BTreeMap<NodeId, (Mark, u64)>,
        audit_fence: &mut Option<AuditFence>,
        node: &NodeState<'_>,
    ) -> Result<Job, Failure> {
        if participants(node.layout, node.departures).any(|(_, id)| !lowest.contains_key(&id)) {
            return Err(unavailable("the audit omits a node that may have data; nothing was done"));
        }
        *audit_fence = (!bug::is_on(Bug::AuditWithoutFence)).then_some(AuditFence { epoch: self.epoch, lowest });
        Ok(Job::Flush)
    }
}

impl Phase {
    fn of(step: &Step) -> Self {
        match step {
            Step::Sweep { .. } => Self::Sweep,
            Step::Begin { .. } => Self::Begin,
            Step::DrainTo { .. } => Self::Drain,
            Step::FenceExcept { .. } => Self::Fence,
            Step::Release { .. } => Self::Release,
        }
    }

    pub(super) fn following(self) -> Option<Self> {
        let order = [Self::Open, Self::Sweep, Self::Begin, Self::Drain, Self::Fence, Self::Release];
        order.iter().skip_while(|phase| **phase != self).nth(1).copied()
    }
}

/// Whether a row may have records that are yet to reach the partition's owners.
fn is_unsettled(row: &PartitionStatus, node: &NodeState<'_>) -> bool {
    let (layout, prefix) = (node.layout, row.view.prefix);
    let is_settled = row.view.bits == layout.partition_bits
        && row.view == layout.settled_view(prefix)
        && layout.owners(prefix).any(|owner| Some(owner) == node.me);
    !row.is_moved && !is_settled
}

/// Notes the partitions that this node has and does not own. Within one epoch, no others can be added.
fn former_partitions(node: &NodeState<'_>, salt: u64) -> Result<Notes, Failure> {
    let mut notes = Notes::new(salt);
    for row in node.rows.iter().filter(|row| is_unsettled(row, node)) {
        if row.view.bits != node.layout.partition_bits {
            return Err(unavailable("the node has not split its partitions yet; nothing was done"));
        }
        notes.partitions.insert(row.view.prefix);
    }
    Ok(notes)
}

fn check_epoch(epoch: u64, layout: &Layout) -> Result<(), Failure> {
    if epoch == layout.epoch || bug::is_on(Bug::AuditSpansEpochs) {
        return Ok(());
    }
    Err(unavailable(format!("the ring is changing: the audit has epoch {epoch}, and the node has {}", layout.epoch)))
}

fn unknown() -> Failure {
    unavailable("the node has restarted or joined another audit since this one began")
}
