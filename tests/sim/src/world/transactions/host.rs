//! A simulated process as the host of [`control::transactions`]. It also stalls, fails and repeats single steps, which the
//! protocol must bear at any point, and which the network's faults alone do too seldom.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use control::{
    ClusterState, Host as _,
    transactions::{self, Event, Host, Shared},
};
use dynamo::{
    coordinator::TransactionWork,
    ident::StoreKey,
    layout::{Layout, NodeIndex},
    operation::{Action, Answer, ErrorCode, Failure, Operation, Outcome, Receipt, Reply, Step},
    reap::Filter,
    tick::Tick,
    transaction::{State, Status},
};

use super::told_by_node;
use crate::{
    oracle::transactions::Told,
    world::{
        World,
        executor::Promise,
        extended::{key_outline, outline},
        host::NodeHost,
        serving::Asker,
    },
};

/// The keys per page of a search: few, so that it has several.
const PAGE_KEYS: usize = 4;

/// How often a step checks whether its node knows the time again.
const CLOCK_POLL_MS: u64 = 20;

/// The timeout of a request that is sent again.
const REPEAT_TIMEOUT_MS: u64 = 2_000;

/// It may be used only within a task.
#[derive(Clone)]
pub(super) struct TransactionHost(pub(super) NodeHost);

#[derive(Clone, Copy, Debug)]
enum StepFault {
    StallBefore,
    StallAfter,
    Refuse,
    LoseReply,
    Repeat,
}

impl World {
    pub(in crate::world) fn spawn_transaction_work(&mut self, node: usize, work: TransactionWork) {
        self.spawn(node, async move |host| TransactionHost(host).work(work).await);
    }

    fn draws_step_fault(&mut self) -> bool {
        self.has_active_faults && self.random.chance(self.transaction_plan().step_faults)
    }

    /// Tells the oracle of a commit that a step has found in a record.
    fn note_step(&mut self, operation: &Operation, reply: &Reply) {
        if matches!(&operation.action, Action::Step { step, .. } if matches!(**step, Step::Record(_)))
            && let Ok(Answer::Status(Some(Status { number, state: State::Committed(commit), .. }))) =
                Answer::try_from(reply.outcome.clone())
        {
            let verdict = self.history().committed(&operation.address.key, number, &commit, self.now_us);
            self.judge_outcome(verdict);
            self.figures.sometimes.transaction_exclusions += commit.exclusions.backups().len() as u64;
        }
    }
}

impl TransactionHost {
    async fn work(&self, work: TransactionWork) {
        let Some((request, reply)) = transactions::execute(self, work).await else { return };
        let node = self.0.node;
        let operation = self.0.world().running(node).requests[&request].request.operation.clone();
        let has_outcome = matches!(told_by_node(&reply.outcome), Told::Done(_) | Told::Conflict(_));
        self.0.world().reply(node, request, reply);
        if has_outcome && operation.action.is_transactional() && self.0.world().draws_step_fault() {
            self.duplicate_commit(operation).await;
        }
    }

    /// Stands for a stalled attempt of a client whose retry has overtaken it.
    async fn duplicate_commit(&self, commit: Operation) {
        let (record, delay_ms) = (commit.address.key.clone(), self.0.world().transaction_plan().duplicate_ms);
        let Some(reply) = self.repeat(commit, delay_ms).await else { return };
        let mut world = self.0.world();
        let verdict = world.history().report(&record, told_by_node(&reply.outcome), world.now_us);
        world.judge_outcome(verdict);
    }

    /// Sends an operation after a random delay, unless the faults have ended by then.
    async fn repeat(&self, operation: Operation, delay_ms_max: u64) -> Option<Reply> {
        self.sleep(self.random() % delay_ms_max).await;
        if !self.0.world().has_active_faults {
            return None;
        }
        let is_unrouted = self.random().is_multiple_of(2);
        Some(self.send(operation, self.now().after(REPEAT_TIMEOUT_MS), is_unrouted).await)
    }

    async fn send(&self, operation: Operation, deadline: Tick, is_unrouted: bool) -> Reply {
        let (node, reply) = (self.0.node, Promise::new());
        while !self.0.world().knows_time(node) {
            if self.now() >= deadline {
                return unavailable(false);
            }
            self.sleep(CLOCK_POLL_MS.min(deadline.since(self.now()))).await;
        }
        self.0.log(|| format!("sends {} of {}", outline(&operation.action), key_outline(&operation.address)));
        let asker = Asker::Step { reply: reply.clone(), is_unrouted };
        self.0.world().coordinate(node, asker, operation.clone().into(), 0, deadline);
        let reply = reply.await;
        self.0.world().note_step(&operation, &reply);
        reply
    }

    fn draw_fault(&self) -> Option<StepFault> {
        use StepFault::{LoseReply, Refuse, Repeat, StallAfter, StallBefore};
        let mut world = self.0.world();
        world.draws_step_fault().then(|| *world.random.pick(&[StallBefore, StallAfter, Refuse, LoseReply, Repeat]))
    }
}

impl Host for TransactionHost {
    fn shared(&self) -> &Shared {
        &self.0.transactions
    }

    fn now(&self) -> Tick {
        let world = self.0.world();
        world.nodes[self.0.node].tick(world.now_us)
    }

    fn wall_ms(&self) -> u64 {
        let world = self.0.world();
        world.nodes[self.0.node].wall_ms(world.now_us)
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn layout(&self) -> Arc<Layout> {
        self.0.layout()
    }

    fn me(&self) -> Option<NodeIndex> {
        self.0.members().me
    }

    fn decides(&self) -> bool {
        self.0.region_role().decides
    }

    async fn sleep(&self, ms: u64) {
        self.0.sleep(Duration::from_millis(ms)).await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.0.world().spawn(self.0.node, |_| task);
    }

    async fn execute(&self, operation: Operation, deadline: Tick, is_unrouted: bool) -> Reply {
        let fault = self.draw_fault();
        let stall_ms = self.0.world().transaction_plan().stall_ms;
        let stall = async || self.sleep((self.random() % stall_ms).min(deadline.since(self.now()))).await;
        match fault {
            Some(StepFault::StallBefore) => stall().await,
            Some(StepFault::Refuse) => return unavailable(false),
            Some(StepFault::Repeat) => {
                let (host, step) = (self.clone(), operation.clone());
                self.spawn(async move { drop(host.repeat(step, stall_ms).await) });
            }
            Some(StepFault::StallAfter | StepFault::LoseReply) | None => {}
        }
        let reply = self.send(operation, deadline, is_unrouted).await;
        match fault {
            Some(StepFault::StallAfter) => stall().await,
            Some(StepFault::LoseReply) => return unavailable(true),
            Some(StepFault::StallBefore | StepFault::Refuse | StepFault::Repeat) | None => {}
        }
        reply
    }

    async fn select(
        &self,
        filter: &Filter,
        after: Option<StoreKey>,
    ) -> Result<(Vec<StoreKey>, Option<StoreKey>), Failure> {
        let world = self.0.world();
        let rest = world.nodes[self.0.node].disk.records.iter().filter(|(key, _)| Some(**key) > after);
        let selected = rest.filter_map(|(key, stored)| filter.select(key, stored));
        let keys: Vec<StoreKey> = selected.map(|candidate| candidate.store_key).take(PAGE_KEYS).collect();
        let next = keys.get(PAGE_KEYS - 1).copied();
        Ok((keys, next))
    }

    fn record(&self, store_key: StoreKey) -> Option<Bytes> {
        self.0.world().nodes[self.0.node].disk.records.get(&store_key).cloned()
    }

    fn observe(&self, event: Event) {
        let seen = &mut self.0.world().figures.sometimes;
        match event {
            Event::Restarted => seen.transaction_restarts += 1,
            Event::Recovered => seen.transaction_recoveries += 1,
        }
    }
}

fn unavailable(maybe_applied: bool) -> Reply {
    let failure = Failure { maybe_applied, ..Failure::new(ErrorCode::Unavailable, "the step has failed") };
    Reply { outcome: Outcome::Failed(failure), receipt: Receipt::default() }
}
