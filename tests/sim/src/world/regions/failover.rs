//! A simulated client that fails over between regions at random, even during an operation. It uses the real client
//! engine and a session. It does not simulate how a real client detects an outage.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use dynamo::{
    command::Command,
    ident::{NodeId, OpId},
    layout::Layout,
    operation::{Failure, Operation, Outcome, Reply},
};
use futures_util::future::join_all;
use quorate::{
    Error, Session,
    frontend::{Backend, Frontend},
    machine::{Machine, MachineEffect, MachineSettings},
};
use schema::convert::{ReplyHeader, Scan, ScanPage};

use super::{MultiRegionWorld, Place, Promise, links::unavailable};
use crate::{
    invariant::Invariant,
    oracle::{KeyNumber, sessions::SessionHistory},
    plan::KeyKind,
    world::{WALL_MS, clients::NODE_LIMITS, ring::number},
};

pub(super) struct FailoverClient {
    globe: Rc<MultiRegionWorld>,
    frontend: Frontend,
    machine: Rc<RefCell<Machine>>,
    /// Set when the engine has had an input.
    woken: Promise<()>,
    session: Session,
    histories: Vec<SessionHistory>,
    /// The key and the id of the operation in progress.
    current: (KeyNumber, OpId),
    ring: Cell<usize>,
    has_moved: Cell<bool>,
    /// The ring that gave the last reply.
    replied: Rc<Cell<usize>>,
}

impl FailoverClient {
    pub(super) fn new(globe: &Rc<MultiRegionWorld>) -> Self {
        let (attempt_timeout, wall) =
            (Duration::from_millis(globe.plan.timeout_ms / 2), Duration::from_millis(WALL_MS));
        let settings =
            MachineSettings { attempt_timeout, attempts_max: None, in_flight_max: 16, zone: None, wall: Some(wall) };
        let layout = Arc::clone(globe.ring(0).newest());
        Self {
            globe: Rc::clone(globe),
            frontend: Frontend::new(&layout).expect("its settings are valid"),
            machine: Rc::new(RefCell::new(Machine::new(settings, layout, globe.plan.seed))),
            woken: Promise::new(),
            session: Session::new(),
            histories: vec![SessionHistory::default(); globe.plan.keys],
            current: (0, OpId::NONE),
            ring: Cell::new(0),
            has_moved: Cell::new(false),
            replied: Rc::default(),
        }
    }

    /// Runs an operation. Returns the ring that replied, whether the operation failed over, and its outcome.
    pub(super) async fn run(&mut self, key: KeyNumber, operation: Operation) -> (usize, bool, Outcome) {
        self.current = (key, operation.action.op_id().unwrap_or(OpId::NONE));
        self.session = Session::from_token(&self.session.token()).expect("it was issued");
        self.follow(200);
        self.has_moved.set(false);
        let result = self.frontend.run(self, self.frontend.execute(&self.session, operation.clone())).await;
        let globe = &self.globe;
        globe.log(|| format!("the session in r{} on key {key}: {operation:?} gets {result:?}", self.ring.get()));
        let failed =
            |it: Error| Outcome::Failed(Failure { maybe_applied: it.maybe_applied(), ..unavailable("it failed") });
        let outcome = result.map_or_else(failed, |reply| reply.outcome);
        if globe.regions.kind(key) == KeyKind::Plain {
            let is_disturbed =
                (0..globe.rings.len()).any(|ring| globe.ring(ring).oracle.session_facts(key).is_disturbed);
            let facts = globe.oracle().session_facts(key, is_disturbed);
            if let Err(what) = self.histories[key].judge(&operation, &outcome, &facts) {
                globe.oracle().broken(Invariant::I35, format!("key {key}: {what}"));
            }
        }
        globe.seen().region_failovers += u64::from(self.has_moved.get());
        (self.replied.get(), self.has_moved.get(), outcome)
    }

    /// Takes the newest layout of its region or, in `share` of a thousand cases, of any open one.
    fn follow(&self, share: u32) {
        let (globe, former) = (&self.globe, self.ring.get());
        let open: Vec<usize> = (0..globe.rings.len()).filter(|ring| globe.oracle().is_open(*ring)).collect();
        let ring = if !open.contains(&former) || globe.chance(share) { globe.pick(&open) } else { former };
        self.has_moved.set(self.ring.replace(ring) != ring || self.has_moved.get());
        let mut layout = Layout::clone(globe.ring(ring).newest());
        // Every simulated ring numbers its nodes from one, and a session ignores the lowest bit of a ring's id.
        layout.members.iter_mut().for_each(|member| member.id.0 |= (ring as u128) << 64);
        layout.cluster = 2 * ring as u128 + 1;
        self.frontend.set_layout(&layout);
        let refuses_quorum = ring > 0 && globe.plan.seed.is_multiple_of(4);
        self.machine.borrow_mut().set_region(self.now(), Arc::new(layout), refuses_quorum);
    }

    fn send(&self, call: u64, node: NodeId, commands: Vec<Command>) {
        let (machine, woken, replied) = (Rc::clone(&self.machine), self.woken.clone(), Rc::clone(&self.replied));
        let (key, place) = (self.current.0, place_of(node));
        self.globe.spawn(async move |globe| {
            let replies = join_all(commands.into_iter().map(|command| globe.reply_to(place, key, command))).await;
            let now = Duration::from_micros(globe.now_us());
            let header = ReplyHeader { wall_ms: globe.wall_ms(place), ..ReplyHeader::default() };
            // Lost replies leave operations in doubt.
            match replies.into_iter().collect::<Option<_>>().filter(|_| !globe.chance(100)) {
                Some(replies) => machine.borrow_mut().answered(now, call, &header, replies),
                None => machine.borrow_mut().disconnected(now, node),
            }
            replied.set(place.ring);
            woken.set(());
        });
    }
}

impl Backend for FailoverClient {
    fn now(&self) -> Duration {
        Duration::from_micros(self.globe.now_us())
    }

    async fn sleep(&self, duration: Duration) {
        self.globe.executor.timeout(duration.as_micros() as u64 + 1, self.woken.clone()).await;
    }

    async fn execute(&self, mut operation: Operation) -> Result<Reply, Error> {
        let (globe, machine) = (&self.globe, || self.machine.borrow_mut());
        let deadline = self.now() + Duration::from_millis(globe.plan.timeout_ms);
        operation.action.set_op_id(self.current.1);
        machine().submit(self.now(), operation, deadline, 0);
        loop {
            let (now, mut ended) = (self.now(), None);
            let effects = machine().advance(now);
            if effects.is_empty() {
                let next = machine().next_event().unwrap_or(deadline);
                self.sleep(next.saturating_sub(now)).await;
                self.follow(150);
            }
            for effect in effects {
                match effect {
                    MachineEffect::Connect(node) if globe.replicator(place_of(node)).is_none() => {
                        machine().unreachable(now, node)
                    }
                    MachineEffect::Connect(node) => {
                        machine().connected(now, node, &NODE_LIMITS, globe.wall_ms(place_of(node)))
                    }
                    MachineEffect::Ping(node) => machine().ponged(node),
                    MachineEffect::Send { call, node, operations, .. } => self.send(call, node, operations),
                    MachineEffect::Complete { result, .. } => ended = Some(result),
                    MachineEffect::Disconnect(_) | MachineEffect::Refresh(_) => {}
                }
            }
            if let Some(result) = ended {
                return result;
            }
        }
    }

    async fn scan(&self, _: NodeId, _: u64, _: Scan) -> Result<ScanPage, Failure> {
        unreachable!("only the application of a single ring scans")
    }
}

fn place_of(node: NodeId) -> Place {
    Place { ring: (node.0 >> 64) as usize, node: number(node) }
}
