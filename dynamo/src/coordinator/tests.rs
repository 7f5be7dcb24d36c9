//! Test harness for the coordinator. Each test in the submodules feeds it inputs and checks the resulting effects, for
//! one rule of the protocol at a time.

use alloc::{format, string::ToString, sync::Arc, vec, vec::Vec};

use bytes::Bytes;

use super::{CallId, Coordinator, CoordinatorConfig, Effect, Input, PeerCallResult, RequestId};
use crate::{
    ident::OpId,
    layout::{Layout, Level, MemberState, NodeIndex, spans::Spans},
    operation::{Action, Address, Basis, Consistency, ErrorCode, Failure, Operation, Outcome, Reply},
    record,
    replica::{Minted, ReplicaAction, ReplicaReply, ReplicaRequest, Write, WriteOperation},
    ring::Ring,
    tick::Tick,
    token::{self, TokenKey},
    version::{Actor, Content, Dot, Object, Version, put::ReadContext},
};

mod catch_up;
mod checkpoints;
mod digest_sample;
mod distances;
mod fuzz;
mod late_attempts;
mod reads;
mod routes;
mod silence;
mod sloppy;
mod slow_disks;
mod spare_copies;
mod start;
mod strong;
mod writes;

const TOKEN_KEY: TokenKey = TokenKey([7; 32]);
const WALL_MS: u64 = 1_700_000_000_000;
const BUDGET_MS: u64 = 5_000;

/// A layout with one partition, owned by up to `replicas` of `nodes` nodes.
fn layout(nodes: u16, replicas: u8) -> Layout {
    let mut layout = Layout { epoch: 4, spans: Spans::stable(4), ..Layout::round_robin(nodes, 0, replicas) };
    layout.members.iter_mut().for_each(|member| member.zone = "z".to_string());
    layout
}

fn ring_of(layout: Layout) -> Arc<Ring> {
    Arc::new(Ring::new(Arc::new(layout)))
}

fn address() -> Address {
    Address::new(Bytes::from_static(b"carts"), Bytes::from_static(b"alice"))
}

fn value(text: &str) -> Content {
    let bytes = Bytes::from(text.as_bytes().to_vec());
    let hash = xxhash_rust::xxh3::xxh3_128(&bytes);
    Content::Value { bytes, hash }
}

fn version(actor: u64, seq: u64, content: Content) -> Version {
    let dot = Dot { actor: Actor(actor), seq };
    Version { dot, op_id: OpId { client: actor, sequence: seq }, clock: seq, expires: 0, content }
}

/// An object with one version, minted by `actor`.
fn written(actor: u64, text: &str) -> Object {
    let mut object = Object::new();
    object.put(&ReadContext::default(), version(actor, 1, value(text)));
    object
}

/// `object` after a write that replaced everything in it.
fn overwritten(object: &Object, actor: u64, content: Content) -> Object {
    let mut after = object.clone();
    after.put(&object.seen(), version(actor, 2, content));
    after
}

fn record_of(object: &Object) -> Bytes {
    Bytes::from(record::encode(&address(), object))
}

fn digest_of(object: &Object) -> u128 {
    record::verify(&address().store_key, &record_of(object)).unwrap()
}

fn minted(object: &Object, is_sole: bool) -> Minted {
    let newest = object.versions.iter().max_by_key(|version| version.clock).unwrap();
    Minted {
        record: record_of(object),
        dot: Some(newest.dot),
        retried: false,
        clock: newest.clock,
        siblings: object.versions.len() as u16,
        is_sole,
        is_held: false,
        retained: None,
    }
}

/// A coordinator, on node 0 by default, and its effects that were not answered yet.
struct TestCoordinator {
    coordinator: Coordinator,
    now: Tick,
    effects: Vec<Effect>,
    requests: u64,
}

impl TestCoordinator {
    fn new(nodes: u16, replicas: u8) -> Self {
        Self::with(nodes, replicas, |_| {})
    }

    fn with(nodes: u16, replicas: u8, change: impl FnOnce(&mut CoordinatorConfig)) -> Self {
        let mut config = CoordinatorConfig::new(Some(NodeIndex(0)), ring_of(layout(nodes, replicas)), TOKEN_KEY);
        config.avoids_silence = false;
        change(&mut config);
        Self { coordinator: Coordinator::new(config), now: Tick(1_000), effects: Vec::new(), requests: 0 }
    }

    fn step(&mut self, input: Input) {
        self.coordinator.step(self.now, input, &mut self.effects);
    }

    fn ask_with_hops(&mut self, hops: u8, consistency: Consistency, action: Action) -> RequestId {
        self.requests += 1;
        let request = RequestId(self.requests);
        let operation = Operation { address: address(), consistency, action };
        let deadline = self.now.after(BUDGET_MS);
        self.step(Input::Client { request, operation: operation.into(), hops, deadline, now_wall_ms: WALL_MS });
        request
    }

    fn ask(&mut self, level: Level, action: Action) -> RequestId {
        self.ask_with_hops(0, at(level), action)
    }

    fn get(&mut self, level: Level) -> RequestId {
        self.ask(level, Action::Get { without_values: false })
    }

    /// Puts a key without a context that no replica has.
    fn put(&mut self, level: Level) -> RequestId {
        let request = self.ask(level, put_of("v", Basis::Local));
        while let Some(at) = self.effects.iter().position(asks_for_digest) {
            match self.effects.remove(at) {
                Effect::LocalRead { call, .. } => self.answer_local(call, ReplicaReply::Absent),
                Effect::Peer { call: Some(call), .. } => self.answer(call, ReplicaReply::Absent),
                other => panic!("{other:?}"),
            }
        }
        request
    }

    /// Puts a key, and shows peers what was minted. Returns the local write, which is not committed.
    fn put_and_mint(&mut self, level: Level) -> CallId {
        self.put(level);
        let (call, _) = self.local_write();
        self.step(Input::Minted { call, minted: minted(&written(1, "v"), true) });
        call
    }

    fn delete(&mut self, level: Level, basis: Basis) -> RequestId {
        self.ask(level, Action::Delete { basis, op_id: OpId { client: 9, sequence: 9 }, seen_clock: 0 })
    }

    fn pass(&mut self, duration_ms: u64) {
        self.now = self.now.after(duration_ms);
        if self.coordinator.next_deadline().is_some_and(|due| due <= self.now) {
            self.step(Input::Deadline);
        }
    }

    fn take<T>(&mut self, wanted: impl Fn(&Effect) -> Option<T>) -> T {
        let at = self.effects.iter().position(|effect| wanted(effect).is_some());
        let at = at.unwrap_or_else(|| panic!("no such effect among {:#?}", self.effects));
        wanted(&self.effects.remove(at)).unwrap()
    }

    fn reply(&mut self) -> Reply {
        self.take(|effect| match effect {
            Effect::Reply { reply, .. } => Some(reply.clone()),
            _ => None,
        })
    }

    fn failure(&mut self) -> Failure {
        match self.reply().outcome {
            Outcome::Failed(failure) => failure,
            other @ (Outcome::Found { .. } | Outcome::NotFound { .. } | Outcome::Stored { .. }) => panic!("{other:?}"),
        }
    }

    fn has_reply(&self) -> bool {
        self.effects.iter().any(|effect| matches!(effect, Effect::Reply { .. }))
    }

    fn local_read(&mut self) -> CallId {
        self.take(|effect| match effect {
            Effect::LocalRead { call, .. } => Some(*call),
            _ => None,
        })
    }

    /// Takes the forwarded operation, and returns its target.
    fn forwarded(&mut self) -> (CallId, u16) {
        self.take(|effect| match effect {
            Effect::Forward { call, to, .. } => Some((*call, to.0)),
            _ => None,
        })
    }

    /// Takes the request for a layout, and returns its epoch.
    fn wanted_layout(&mut self) -> u64 {
        self.take(|effect| match effect {
            Effect::FetchLayout { epoch } => Some(*epoch),
            _ => None,
        })
    }

    /// Takes the local write that expects an answer.
    fn local_write(&mut self) -> (CallId, Write) {
        self.take(|effect| match effect {
            Effect::LocalWrite { call: Some(call), operation: WriteOperation::Mint { write, .. } } => {
                Some((*call, write.clone()))
            }
            _ => None,
        })
    }

    fn peer(&mut self, node: u16) -> (CallId, ReplicaRequest) {
        self.take(|effect| match effect {
            Effect::Peer { to, call: Some(call), operation } if *to == NodeIndex(node) => {
                Some((*call, operation.clone()))
            }
            _ => None,
        })
    }

    /// Takes the call to `node`, which must request the record.
    fn read_at(&mut self, node: u16) -> CallId {
        let (call, operation) = self.peer(node);
        assert_eq!(operation.action, ReplicaAction::Read);
        call
    }

    fn digest_at(&mut self, node: u16) -> CallId {
        let (call, operation) = self.peer(node);
        assert_eq!(operation.action, ReplicaAction::Digest);
        call
    }

    fn merge_at(&mut self, node: u16) -> (CallId, Bytes) {
        match self.peer(node) {
            (call, ReplicaRequest { action: ReplicaAction::Merge { record, .. }, .. }) => (call, record),
            other => panic!("{other:?}"),
        }
    }

    /// Takes the merge sent to `node`, which stores it.
    fn store_at(&mut self, node: u16) {
        let (call, _) = self.merge_at(node);
        self.answer(call, ReplicaReply::Stored);
    }

    /// Takes the repairs sent, by node; the local one is under 0.
    fn repairs(&mut self) -> Vec<(u16, Object)> {
        let object = |record: &Bytes| record::decode_of(&address(), record).unwrap();
        let mut repairs = Vec::new();
        self.effects.retain(|effect| match effect {
            Effect::Peer {
                to,
                call: None,
                operation: ReplicaRequest { action: ReplicaAction::Merge { record, .. }, .. },
            } => {
                repairs.push((to.0, object(record)));
                false
            }
            Effect::LocalWrite { call: None, operation: WriteOperation::Merge { record, .. } } => {
                repairs.push((0, object(record)));
                false
            }
            _ => true,
        });
        repairs.sort_by_key(|(node, _)| *node);
        repairs
    }

    fn answer_local(&mut self, call: CallId, result: ReplicaReply) {
        self.step(Input::LocalRead { call, result });
    }

    fn answer(&mut self, call: CallId, result: ReplicaReply) {
        self.step(Input::Peer { call, result: PeerCallResult::Answered(result) });
    }

    fn lose(&mut self, call: CallId) {
        self.step(Input::Peer { call, result: PeerCallResult::Unanswered });
    }

    fn commit(&mut self, call: CallId, minted: Minted) {
        self.step(Input::LocalWrite { call, outcome: ReplicaReply::Minted(minted) });
    }

    /// The disk here is full.
    fn refuse(&mut self, call: CallId) {
        let outcome = ReplicaReply::Failed(Failure::new(ErrorCode::StorageFull, "full; nothing was done"));
        self.step(Input::LocalWrite { call, outcome });
    }

    fn cut_off(&mut self, node: u16) {
        self.step(Input::PeerState { node: NodeIndex(node), reachable: false });
    }

    /// Whether no effect and no operation is left.
    fn is_done(&self) -> bool {
        self.effects.is_empty() && self.coordinator.in_flight() == 0
    }
}

fn at(level: Level) -> Consistency {
    Consistency { level: Some(level), ..Consistency::default() }
}

fn asks_for_digest(effect: &Effect) -> bool {
    match effect {
        Effect::LocalRead { operation, .. } | Effect::Peer { call: Some(_), operation, .. } => {
            operation.action == ReplicaAction::Digest
        }
        _ => false,
    }
}

fn put_of(text: &str, basis: Basis) -> Action {
    let value = Bytes::from(text.as_bytes().to_vec());
    Action::Put { value, hash: None, basis, op_id: OpId { client: 1, sequence: 1 }, seen_clock: 0, ttl_ms: 0 }
}

fn values(outcome: &Outcome) -> Vec<Bytes> {
    match outcome {
        Outcome::Found { siblings, .. } => siblings.iter().map(|sibling| sibling.value.clone()).collect(),
        Outcome::NotFound { .. } => Vec::new(),
        Outcome::Stored { .. } | Outcome::Failed(_) => panic!("{outcome:?}"),
    }
}

fn context_of(outcome: &Outcome) -> ReadContext {
    let context = match outcome {
        Outcome::Found { context, .. } | Outcome::NotFound { context } => context,
        Outcome::Stored { context: Some(context), .. } => context,
        Outcome::Stored { context: None, .. } | Outcome::Failed(_) => panic!("{outcome:?}"),
    };
    token::open(&TOKEN_KEY, &address().store_key, context).unwrap()
}
