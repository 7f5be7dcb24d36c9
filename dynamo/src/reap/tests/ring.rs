//! An in-memory cluster for the tests of tombstone garbage collection (reaping). It drives the leader's and the
//! participants' state machines.

use alloc::{collections::BTreeMap, format, sync::Arc, vec::Vec};
use core::mem;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    codec::Codec,
    departures::Departures,
    hlc::clock_of,
    ident::{OpId, StoreKey},
    layout::{Layout, NodeIndex},
    operation::{Address, Failure},
    peer::PartitionStatus,
    reap::{
        Answer, Ask, Audit, AuditPlan, Blocked, Candidate, Job, JobResult, Next, NodeState, Notes, Participant, Reply,
        Request, Scope, Step, Tally, Task, confirms, custody_term, reserve_mark, unavailable,
    },
    record,
    region_role::RegionRole,
    replica::ReplicaReply,
    settings::Settings,
    upgrade::ClusterVersion,
    version::{Actor, Content, Dot, Object, Version},
};

pub(super) const NOW_MS: u64 = 1_000_000;
pub(super) const GRACE_MS: u64 = 60_000;

pub(super) struct Ring {
    pub(super) nodes: Vec<Node>,
    pub(super) listed_max: usize,
    pub(super) page_records: usize,
    /// The leader's older layouts.
    pub(super) earlier: Vec<Arc<Layout>>,
    /// Whether the acceptors have accepted a layout that no node knows.
    pub(super) has_accepted: bool,
    /// The size of the leader's requests and their replies.
    pub(super) leader_bytes: usize,
    /// For each round that has confirmed, removed or stripped records, how many copies it has named.
    pub(super) rounds: Vec<usize>,
    pub(super) is_urgent: bool,
    pub(super) last_audit: Option<Audit>,
    /// The total time waited, and a node that finishes no step until the total reaches the given time.
    waited_ms: u64,
    pub(super) straggler: Option<(usize, u64)>,
}

pub(super) struct Node {
    pub(super) host: Host,
    pub(super) participant: Participant,
    pub(super) records: BTreeMap<StoreKey, Bytes>,
    pub(super) hints: Vec<StoreKey>,
    pub(super) is_up: bool,
    pub(super) settings: Settings,
    /// The empty notes of the current audit.
    noting: Notes,
}

/// The contents of a [`NodeState`].
pub(super) struct Host {
    me: NodeIndex,
    pub(super) layout: Arc<Layout>,
    pub(super) departures: Departures,
    pub(super) rows: Vec<PartitionStatus>,
    pub(super) wall_ms: u64,
}

impl Host {
    pub(super) fn state(&self) -> NodeState<'_> {
        let Self { me, layout, departures, rows, wall_ms } = self;
        NodeState { me: Some(*me), layout, departures, rows, wall_ms: *wall_ms, version: ClusterVersion::NEWEST }
    }
}

impl Ring {
    /// Four partitions with up to three owners each.
    pub(super) fn new(nodes: u16) -> Self {
        Self::with_layout(Layout::round_robin(nodes, 2, 3))
    }

    pub(super) fn with_layout(layout: Layout) -> Self {
        let layout = Arc::new(layout);
        let node = |me: NodeIndex| Node {
            host: Host {
                me,
                layout: Arc::clone(&layout),
                departures: Departures::default(),
                rows: Vec::new(),
                wall_ms: NOW_MS,
            },
            settings: Settings::default(),
            participant: Participant::new(1),
            records: BTreeMap::new(),
            hints: Vec::new(),
            is_up: true,
            noting: Notes::default(),
        };
        let nodes = (0..layout.members.len() as u16).map(NodeIndex).map(node).collect();
        let mut ring = Self {
            nodes,
            listed_max: usize::MAX,
            page_records: 2,
            earlier: Vec::new(),
            has_accepted: false,
            leader_bytes: 0,
            rounds: Vec::new(),
            is_urgent: false,
            last_audit: None,
            waited_ms: 0,
            straggler: None,
        };
        ring.adopt(&layout);
        ring
    }

    /// Moves all nodes to the next layout, without their records.
    pub(super) fn change(&mut self, edit: impl FnOnce(&mut Layout)) {
        let old = Arc::clone(&self.nodes[0].host.layout);
        let mut layout = Layout { epoch: old.epoch + 1, parent_hash: old.hash(), ..Layout::clone(&old) };
        edit(&mut layout);
        self.earlier.push(old);
        self.adopt(&Arc::new(layout));
    }

    fn adopt(&mut self, layout: &Arc<Layout>) {
        for node in &mut self.nodes {
            (node.host.layout, node.host.rows, node.records) = (Arc::clone(layout), Vec::new(), BTreeMap::new());
        }
        for partition in 0..layout.partitions() {
            for owner in layout.owners(partition) {
                self.nodes[usize::from(owner.0)].host.rows.push(PartitionStatus::new(layout.settled_view(partition)));
            }
        }
    }

    /// The one that sweeps the key comes first.
    pub(super) fn owners(&self, number: u32) -> Vec<usize> {
        let layout = &self.nodes[0].host.layout;
        let owners = layout.owners_on_duty(layout.partition(&key(number).id()), ClusterVersion::NEWEST);
        owners.map(|owner| usize::from(owner.0)).collect()
    }

    pub(super) fn store(&mut self, number: u32, record: Bytes) {
        for owner in self.owners(number) {
            self.nodes[owner].records.insert(key(number), record.clone());
        }
    }

    pub(super) fn copies(&self, number: u32) -> usize {
        self.nodes.iter().filter(|node| node.records.contains_key(&key(number))).count()
    }

    pub(super) fn audit(&mut self, plan: AuditPlan) -> Result<Tally, Blocked> {
        self.audit_with(plan, |_, _| {})
    }

    /// Runs an audit that the first node leads, and calls `before` ahead of each step.
    pub(super) fn audit_with(
        &mut self,
        plan: AuditPlan,
        before: impl FnMut(&mut Self, &Step),
    ) -> Result<Tally, Blocked> {
        let Node { host, settings, .. } = &self.nodes[0];
        let mut ring = crate::ring::Ring::new(Arc::clone(&host.layout));
        self.earlier.iter().rev().for_each(|layout| ring.prepend(Arc::clone(layout)).unwrap());
        let mut audit = Audit::new(ring.into(), settings, RegionRole::STANDALONE, host.departures.clone(), plan);
        let result = self.run_with(0, &mut audit, before);
        if let Some(cleared) = audit.clearances() {
            cleared.store(&mut self.nodes[0].settings);
        }
        self.last_audit = Some(audit);
        result
    }

    pub(super) fn run<T: Task>(&mut self, at: usize, mut task: T) -> T::Output {
        self.run_with(at, &mut task, |_, _| {})
    }

    fn run_with<T: Task>(&mut self, at: usize, task: &mut T, mut before: impl FnMut(&mut Self, &Step)) -> T::Output {
        let mut answers = Vec::new();
        task.set_urgent(self.is_urgent);
        for _ in 0..10_000 {
            match task.next(mem::take(&mut answers)) {
                Next::End(output) => return output,
                Next::Wait(wait_ms) => self.waited_ms += wait_ms,
                Next::Ask(asks) => {
                    if let Ask::Node { request: Request::Start { step, .. }, .. } = &asks[0] {
                        before(self, step);
                    }
                    self.rounds.extend(asks.iter().filter_map(named_records).reduce(|sum, more| sum + more));
                    answers = asks.into_iter().map(|ask| self.execute(at, ask)).collect();
                }
            }
        }
        panic!("the task does not end");
    }

    fn execute(&mut self, at: usize, ask: Ask) -> Answer {
        match ask {
            Ask::Node { to, request } => {
                let reply = self.answer(to.0.into(), request.clone());
                if !matches!(request, Request::Confirm { .. } | Request::Remove { .. }) {
                    self.leader_bytes += request.encode().len() + reply.as_ref().map_or(0, |it| it.encode().len());
                }
                reply.map_or_else(Answer::Failed, Answer::Reply)
            }
            Ask::Acceptors if self.has_accepted => Answer::Failed(unavailable("the ring is changing")),
            Ask::Acceptors => Answer::Reply(Reply::Working),
            Ask::Scan { view, after, filter } => {
                let records = self.nodes[at].records.iter();
                let rest = records.filter(|(key, _)| key.id().prefix(view.bits) == view.prefix && Some(**key) > after);
                let candidates: Vec<Candidate> =
                    rest.filter_map(|(key, record)| filter.select(key, record)).take(self.page_records).collect();
                let next = candidates.get(self.page_records - 1).map(|last| last.store_key);
                Answer::Page { candidates, next }
            }
            Ask::Settle { records, .. } => {
                for store_key in records.iter().map(|record| &record.store_key) {
                    for stored in self.nodes.iter_mut().filter_map(|node| node.records.get_mut(store_key)) {
                        let record::Record { bucket, key, mut object, .. } = record::decode(store_key, stored).unwrap();
                        assert!(object.vote(&object.clone()));
                        *stored = record::encode(&Address::new(bucket, key), &object).into();
                    }
                }
                Answer::Reply(Reply::Records(records.iter().map(|_| true).collect()))
            }
            Ask::Regions(_) => panic!("the ring is not linked"),
            Ask::Strip { clock, store_keys, .. } => {
                for store_key in &store_keys {
                    let stored = self.nodes[at].records.get_mut(store_key).unwrap();
                    let record::Record { bucket, key, mut object, .. } = record::decode(store_key, stored).unwrap();
                    object.strip(clock);
                    *stored = record::encode(&Address::new(bucket, key), &object).into();
                }
                Answer::Reply(Reply::Records(store_keys.iter().map(|_| true).collect()))
            }
        }
    }

    pub(super) fn answer(&mut self, at: usize, request: Request) -> Result<Reply, Failure> {
        let node = &mut self.nodes[at];
        if !node.is_up {
            return Err(unavailable("the node is down"));
        }
        match request {
            Request::Hurry { .. } => unreachable!("only the reaper sends it"),
            Request::Clock => Ok(Reply::Clock(node.host.wall_ms)),
            Request::Open { epoch, region_term, departures, rules } => {
                node.participant.set_custody_term(custody_term(
                    &node.host.layout,
                    &node.settings,
                    RegionRole::STANDALONE,
                ));
                node.participant.open(epoch, region_term, departures, rules, &node.host.state())
            }
            Request::Start { ticket, step } => {
                if let Step::DrainTo { number } = step {
                    reserve_mark(&mut node.settings, number);
                }
                let job = node.participant.start(ticket, step, &node.host.state())?;
                let result = self.work(at, job);
                let node = &mut self.nodes[at];
                node.participant.finish(ticket, result, &node.host.layout);
                Ok(Reply::Working)
            }
            Request::Poll { .. }
                if self.straggler.is_some_and(|(slow, until_ms)| slow == at && self.waited_ms < until_ms) =>
            {
                Ok(Reply::Working)
            }
            Request::Poll { ticket } => node.participant.poll(ticket),
            Request::Confirm { records, .. } => {
                Ok(Reply::Records(records.iter().map(|named| node.has(named)).collect()))
            }
            Request::Remove { records, .. } => {
                let remove = |named: &(StoreKey, u128)| node.has(named) && node.records.remove(&named.0).is_some();
                Ok(Reply::Records(records.iter().map(remove).collect()))
            }
        }
    }

    fn work(&mut self, at: usize, job: Job) -> Result<JobResult, Failure> {
        match job {
            Job::Sweep(sweep) => {
                let rules = Some(Arc::clone(&self.nodes[at].host.layout)).filter(|it| !it.buckets.is_empty());
                self.run(at, sweep.with_limit(self.listed_max).with_rules(rules)).map(JobResult::Swept)
            }
            Job::NoteHints(notes) => {
                self.nodes[at].noting = notes;
                Ok(self.nodes[at].noted())
            }
            Job::Drain => Ok(JobResult::Drained),
            Job::Flush => Ok(self.nodes[at].noted()),
            Job::Release(release) => self.run(at, release).map(JobResult::Released),
        }
    }
}

impl Node {
    fn has(&self, (store_key, digest): &(StoreKey, u128)) -> bool {
        let read = self.records.get(store_key).cloned().map_or(ReplicaReply::Absent, ReplicaReply::Record);
        confirms(store_key, *digest, &read)
    }

    fn noted(&self) -> JobResult {
        let mut notes = self.noting.clone();
        self.hints.iter().for_each(|store_key| notes.add_key(store_key));
        JobResult::Noted(notes)
    }
}

fn named_records(ask: &Ask) -> Option<usize> {
    match ask {
        Ask::Node { request: Request::Confirm { records, .. } | Request::Remove { records, .. }, .. } => {
            Some(records.len())
        }
        Ask::Strip { store_keys, .. } => Some(store_keys.len()),
        _ => None,
    }
}

pub(super) fn plan() -> AuditPlan {
    AuditPlan { scope: Scope::All, grace_ms: GRACE_MS, is_dry_run: false, salt: 7, settle_ms: 0 }
}

pub(super) fn key(number: u32) -> StoreKey {
    address(number).store_key
}

pub(super) fn tombstone(number: u32, written_ms: u64) -> Bytes {
    encoded(number, written_ms, 0, Content::Tombstone)
}

/// A value of 32 bytes; it never expires if `expires_ms` is 0.
pub(super) fn expiring(number: u32, expires_ms: u64) -> Bytes {
    let bytes = Bytes::from_static(&[7; 32]);
    encoded(number, 1, expires_ms, Content::Value { hash: xxh3_128(&bytes), bytes })
}

fn address(number: u32) -> Address {
    Address::new(Bytes::from_static(b"default"), Bytes::from(format!("{number}")))
}

fn encoded(number: u32, written_ms: u64, expires_ms: u64, content: Content) -> Bytes {
    let (mut object, dot) = (Object::new(), Dot { actor: Actor(1), seq: 1 });
    object.add(Version { dot, op_id: OpId::NONE, clock: clock_of(written_ms), expires: clock_of(expires_ms), content });
    record::encode(&address(number), &object).into()
}
