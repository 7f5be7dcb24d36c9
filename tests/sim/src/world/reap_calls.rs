//! Runs the tasks of a node's reaper in rounds, and answers their requests: over the network, or from the node's disk.

use std::sync::Arc;

use dynamo::{
    ident::StoreKey,
    layout::{Layout, View},
    operation::{ErrorCode, Failure},
    peer::TreePath,
    reap::{
        Answer, Ask, Audit, AuditPlan, Candidate, Filter, JobResult, Next, Notes, Release, Reply, Request, Step, Strip,
        Sweep, Task, Ticket, confirms,
    },
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
};

use super::{
    World,
    queue::Body,
    reaper::Wake,
    regions::{Notice, Promise},
    ring::number,
    store::Origin,
};

/// How long a round waits for its answers.
const TIMEOUT_US: u64 = 2_000_000;

/// The same for a round that asks other regions, which may run a whole audit.
const REGIONS_TIMEOUT_US: u64 = 20_000_000;

/// The time from the last answer of a round to the next round.
const TURN_US: u64 = 50;

/// Most records of a page: few, so that partitions have several.
const PAGE_RECORDS: usize = 2;

/// A reaper runs one task of each kind at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Audit,
    Job,
    Strip,
}

#[derive(Debug)]
pub(super) enum Work {
    Audit(Box<Audit>, AuditPlan),
    /// With the partition bits of the primary region.
    Barrier(Box<Audit>, u8, Promise<Result<Notes, Failure>>),
    Sweep(Ticket, Box<Sweep>),
    Release(Ticket, Release),
    Strip(Strip),
}

#[derive(Debug)]
pub(super) struct Running {
    work: Work,
    /// The layout that its node indexes refer to.
    layout: Arc<Layout>,
    round: u64,
    answers: Vec<Option<Answer>>,
}

/// A request of a round.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReapCall {
    node: usize,
    incarnation: u64,
    lane: Lane,
    round: u64,
    at: usize,
}

/// The writes of a request to remove or strip records, until all have their results.
#[derive(Debug)]
pub(super) struct Removal {
    call: ReapCall,
    verdicts: Vec<Option<bool>>,
}

impl World {
    pub(super) fn start_task(&mut self, node: usize, work: Work) {
        let lane = match work {
            Work::Audit(..) | Work::Barrier(..) => Lane::Audit,
            Work::Sweep(..) | Work::Release(..) => Lane::Job,
            Work::Strip(_) => Lane::Strip,
        };
        let layout = Arc::clone(self.nodes[node].ring.newest());
        self.reaper(node).tasks.insert(lane, Running { work, layout, round: 0, answers: Vec::new() });
        self.end_round(node, lane, 0);
    }

    /// Passes the answers of a round to its task, and starts the next round.
    pub(super) fn end_round(&mut self, node: usize, lane: Lane, round: u64) {
        let reaper = self.reaper(node);
        if reaper.tasks.get(&lane).is_none_or(|running| running.round != round) {
            return;
        }
        let Some(Running { mut work, layout, answers, .. }) = reaper.tasks.remove(&lane) else { return };
        let answers = answers.into_iter().map(|answer| answer.unwrap_or_else(unanswered)).collect();
        let (asks, wait_us) = match self.advance(node, &mut work, answers) {
            Next::End(()) => return,
            Next::Wait(ms) => (Vec::new(), ms * 1_000),
            Next::Ask(asks) if matches!(asks.last(), Some(Ask::Regions(_))) => (asks, REGIONS_TIMEOUT_US),
            Next::Ask(asks) => (asks, TIMEOUT_US),
        };
        if let (Work::Audit(_, plan), Some(Ask::Node { request: Request::Start { step, .. }, .. })) =
            (&work, asks.first())
            && let Step::Sweep { horizon, .. } = step
        {
            let grace_ms = self.graces_ms.entry(horizon.expired).or_insert(plan.grace_ms);
            *grace_ms = plan.grace_ms.min(*grace_ms);
        }
        let incarnation = self.nodes[node].process.as_ref().map_or(0, |process| process.incarnation);
        let reaper = self.reaper(node);
        reaper.numbers += 1;
        let (round, count) = (reaper.numbers, asks.len());
        reaper.tasks.insert(lane, Running { work, layout: Arc::clone(&layout), round, answers: vec![None; count] });
        for (at, ask) in asks.into_iter().enumerate() {
            self.ask_for_task(ReapCall { node, incarnation, lane, round, at }, &layout, ask);
        }
        if count == 0 || self.reaper(node).tasks[&lane].answers.contains(&None) {
            self.wake_reaper_in(node, wait_us, Wake::Round(lane, round));
        }
    }

    /// Takes a task one step further, and reports its result if it has ended.
    fn advance(&mut self, node: usize, work: &mut Work, answers: Vec<Answer>) -> Next<()> {
        match work {
            Work::Audit(audit, plan) => {
                ending(audit.next(answers), |result| self.audit_ended(node, plan.clone(), &result))
            }
            Work::Barrier(audit, bits, notes) => ending(audit.next(answers), |result| {
                notes.set(result.map(|_| audit.notes(*bits)).map_err(|blocked| *blocked.failure));
            }),
            Work::Sweep(ticket, _) if !self.reaper(node).participant.is_current(*ticket) => {
                self.start_job(node);
                Next::End(())
            }
            Work::Sweep(ticket, sweep) => {
                ending(sweep.next(answers), |swept| self.job_ended(node, *ticket, swept.map(JobResult::Swept)))
            }
            Work::Release(ticket, release) => {
                ending(release.next(answers), |tally| self.job_ended(node, *ticket, tally.map(JobResult::Released)))
            }
            Work::Strip(strip) => ending(strip.next(answers), drop),
        }
    }

    fn ask_for_task(&mut self, call: ReapCall, layout: &Layout, ask: Ask) {
        let node = call.node;
        match ask {
            Ask::Regions(ask) => self.notify(node, Notice::Ask(call, ask)),
            Ask::Scan { view, after, filter } => {
                let page = self.scan(node, &view, after, &filter);
                self.hear_reap(call, page);
            }
            Ask::Strip { view, clock, store_keys } => {
                let strip = |store_key| WriteOperation::Strip { view, store_key, clock };
                self.write_all(node, call, store_keys.into_iter().map(strip).collect());
            }
            Ask::Node { to, request } => match layout.member(to).map(|member| number(member.id)) {
                Some(to) if to == node => self.serve_reap(node, call, request),
                Some(to) => self.send(node, to, 0, Body::AskReap { call, request: Box::new(request) }),
                None => self.hear_reap(call, unanswered()),
            },
        }
    }

    fn scan(&self, node: usize, view: &View, after: Option<StoreKey>, filter: &Filter) -> Answer {
        let path = TreePath::of_partition(view.prefix, view.bits);
        let records = self.nodes[node].disk.records.range(path.first_key()..=path.last_key());
        let selected =
            records.filter(|(key, _)| Some(**key) > after).filter_map(|(key, bytes)| filter.select(key, bytes));
        let candidates: Vec<Candidate> = selected.take(PAGE_RECORDS).collect();
        let next = candidates.get(PAGE_RECORDS - 1).map(|last| last.store_key);
        Answer::Page { candidates, next }
    }

    pub(super) fn serve_reap(&mut self, node: usize, call: ReapCall, request: Request) {
        let reply = match request {
            Request::Clock => Ok(Reply::Clock(self.read_clock(node))),
            Request::Open { epoch, region_term, .. } => {
                self.with_state(node, |participant, state| participant.open(epoch, region_term, state))
            }
            Request::Start { ticket, step } => {
                self.trace.line(self.now_us, || format!("n{node} starts {step:?}"));
                self.with_state(node, |participant, state| participant.start(ticket, step, state)).map(|job| {
                    self.reaper(node).next_job = Some((ticket, job));
                    self.start_job(node);
                    Reply::Working
                })
            }
            Request::Poll { ticket } => self.reaper(node).participant.poll(ticket),
            Request::Confirm { view, records } => {
                let confirm = |(store_key, digest)| {
                    let read = ReplicaRequest { view, store_key, action: ReplicaAction::Read };
                    confirms(&store_key, digest, &self.nodes[node].disk.read(&read))
                };
                Ok(Reply::Records(records.into_iter().map(confirm).collect()))
            }
            Request::Remove { view, clock, records } => {
                let remove = |(store_key, digest)| WriteOperation::Reap { view, store_key, digest, clock };
                return self.write_all(node, call, records.into_iter().map(remove).collect());
            }
        };
        self.answer_reap(node, call, reply.map_or_else(Answer::Failed, Answer::Reply));
    }

    fn write_all(&mut self, node: usize, call: ReapCall, operations: Vec<WriteOperation>) {
        let reaper = self.reaper(node);
        reaper.numbers += 1;
        let removal = reaper.numbers;
        reaper.removals.insert(removal, Removal { call, verdicts: vec![None; operations.len()] });
        for (at, operation) in operations.into_iter().enumerate() {
            self.submit(node, Origin::Reaper { removal, at }, operation);
        }
    }

    /// A write of a removal has ended.
    pub(super) fn reaper_wrote(&mut self, node: usize, (number, at): (u64, usize), outcome: &ReplicaReply) {
        let removals = &mut self.reaper(node).removals;
        let Some(removal) = removals.get_mut(&number) else { return };
        removal.verdicts[at] = Some(*outcome == ReplicaReply::Stored);
        if let (call, Some(verdicts)) = (removal.call, removal.verdicts.iter().copied().collect()) {
            removals.remove(&number);
            self.answer_reap(node, call, Answer::Reply(Reply::Records(verdicts)));
        }
    }

    pub(super) fn answer_reap(&mut self, node: usize, call: ReapCall, answer: Answer) {
        match call.node == node {
            true => self.hear_reap(call, answer),
            false => self.send(node, call.node, call.incarnation, Body::AnswerReap { call, answer: Box::new(answer) }),
        }
    }

    pub(super) fn hear_reap(&mut self, call: ReapCall, answer: Answer) {
        let ReapCall { node, incarnation, lane, round, at } = call;
        if !self.is_process(node, incarnation) {
            return;
        }
        let Some(running) = self.reaper(node).tasks.get_mut(&lane).filter(|running| running.round == round) else {
            return;
        };
        running.answers[at] = Some(answer);
        if running.answers.iter().all(Option::is_some) {
            self.wake_reaper_in(node, TURN_US, Wake::Round(lane, round));
        }
    }
}

pub(super) fn unanswered() -> Answer {
    Answer::Failed(Failure::new(ErrorCode::Unavailable, "the node did not answer"))
}

/// Passes a task's result to `report`, if it has one.
fn ending<T>(next: Next<T>, report: impl FnOnce(T)) -> Next<()> {
    match next {
        Next::Ask(asks) => Next::Ask(asks),
        Next::Wait(ms) => Next::Wait(ms),
        Next::End(result) => {
            report(result);
            Next::End(())
        }
    }
}
