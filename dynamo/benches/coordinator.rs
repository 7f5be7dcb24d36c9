//! Benchmarks the CPU time of one operation inside the coordinator, in nanoseconds on one core. It covers every call of
//! `step` from the client's request to the reply. The replicas' responses are prepared beforehand, so there is no I/O,
//! RPC or store.

#[path = "../../bench/timing.rs"]
#[allow(dead_code, unreachable_pub)]
mod timing;

use std::{hint::black_box, sync::Arc};

use bytes::Bytes;
use dynamo::{
    coordinator::{CallId, Coordinator, CoordinatorConfig, Effect, Input, PeerCallResult, RequestId},
    ident::OpId,
    layout::{Layout, NodeIndex},
    operation::{Action, Address, Basis, Consistency, Operation},
    record,
    replica::{Minted, ReplicaAction, ReplicaReply},
    ring::Ring,
    tick::Tick,
    token::TokenKey,
    version::{Actor, Content, Dot, Object, Version, put::ReadContext},
};

/// The number of operations in flight together, as in a batch of a busy worker.
const BATCH: usize = 256;

fn main() {
    for bytes in [100, 1_000] {
        for nodes in [1, 3] {
            get(&format!("get of {bytes} bytes, {nodes} owner(s), quorum, all agree"), nodes, bytes);
            put(&format!("put of {bytes} bytes, {nodes} owner(s), quorum"), nodes, bytes);
        }
    }
}

fn addresses() -> Vec<Address> {
    let bucket = Bytes::from_static(b"default");
    (0..BATCH).map(|at| Address::new(bucket.clone(), Bytes::from(format!("user:{at:08}")))).collect()
}

fn object(bytes: usize) -> Object {
    let value = Bytes::from(vec![7; bytes]);
    let hash = xxhash_rust::xxh3::xxh3_128(&value);
    let dot = Dot { actor: Actor(77), seq: 1 };
    let op_id = OpId { client: 1, sequence: 1 };
    let content = Content::Value { bytes: value, hash };
    let mut object = Object::new();
    object.put(&ReadContext::default(), Version { dot, op_id, clock: 1, expires: 0, content });
    object
}

fn coordinator(nodes: u16) -> Coordinator {
    Coordinator::new(CoordinatorConfig::new(
        Some(NodeIndex(0)),
        Arc::new(Ring::new(Arc::new(Layout::round_robin(nodes, 8, nodes as u8)))),
        TokenKey([7; 32]),
    ))
}

/// Measures batches of operations: submits all requests, then answers the coordinator's calls until all have replies.
fn measure(name: &str, nodes: u16, action: impl Fn() -> Action, answer: impl Fn(&Effect, &mut Vec<(CallId, Answer)>)) {
    let (addresses, mut coordinator, mut batch) = (addresses(), coordinator(nodes), 0);
    let (mut effects, mut asked) = (Vec::new(), Vec::new());
    timing::nanoseconds(name, BATCH, || {
        batch += 1;
        let (now, mut replies) = (Tick(batch), 0);
        for (at, address) in addresses.iter().enumerate() {
            let operation =
                Operation { address: address.clone(), consistency: Consistency::default(), action: action() };
            let (request, deadline) = (RequestId(at as u64), now.after(5_000));
            let input = Input::Client {
                request,
                operation: operation.into(),
                hops: 0,
                deadline,
                now_wall_ms: 1_700_000_000_000,
            };
            coordinator.step(now, input, &mut effects);
        }
        while !effects.is_empty() {
            for effect in effects.drain(..) {
                replies += usize::from(matches!(effect, Effect::Reply { .. }));
                answer(&effect, &mut asked);
                black_box(effect);
            }
            for (call, answer) in asked.drain(..) {
                let input = match answer {
                    Answer::Local(result) => Input::LocalRead { call, result },
                    Answer::Peer(result) => Input::Peer { call, result: PeerCallResult::Answered(result) },
                    Answer::Minted(minted) => Input::Minted { call, minted },
                    Answer::Committed(minted) => Input::LocalWrite { call, outcome: ReplicaReply::Minted(minted) },
                };
                coordinator.step(now, input, &mut effects);
            }
        }
        assert_eq!((replies, coordinator.in_flight()), (BATCH, 0), "every operation was answered");
    });
}

enum Answer {
    Local(ReplicaReply),
    Peer(ReplicaReply),
    Minted(Minted),
    Committed(Minted),
}

fn get(name: &str, nodes: u16, bytes: usize) {
    let object = object(bytes);
    let records: Vec<(Bytes, u128)> = addresses()
        .iter()
        .map(|address| {
            let record = Bytes::from(record::encode(address, &object));
            let digest = record::verify(&address.store_key, &record).unwrap();
            (record, digest)
        })
        .collect();
    let by_key: std::collections::HashMap<_, _> =
        addresses().iter().map(|address| address.store_key).zip(records).collect();
    let action = || Action::Get { without_values: false };
    measure(name, nodes, action, |effect, asked| match effect {
        Effect::LocalRead { call, operation } => {
            let (record, _) = &by_key[&operation.store_key];
            asked.push((*call, Answer::Local(ReplicaReply::Record(record.clone()))));
        }
        Effect::Peer { call, operation, .. } => {
            let (record, digest) = &by_key[&operation.store_key];
            let result = match operation.action {
                ReplicaAction::Read | ReplicaAction::Witness(_) => ReplicaReply::Record(record.clone()),
                ReplicaAction::Digest
                | ReplicaAction::Merge { .. }
                | ReplicaAction::Vote(_)
                | ReplicaAction::ReadHint
                | ReplicaAction::Hint { .. } => ReplicaReply::Digest(*digest),
            };
            asked.extend(call.map(|call| (call, Answer::Peer(result))));
        }
        _ => {}
    })
}

fn put(name: &str, nodes: u16, bytes: usize) {
    let object = object(bytes);
    let value = Bytes::from(vec![7; bytes]);
    let address = &addresses()[0];
    let minted = Minted {
        record: Bytes::from(record::encode(address, &object)),
        dot: Some(Dot { actor: Actor(77), seq: 1 }),
        retried: false,
        clock: 1,
        siblings: 1,
        is_sole: true,
        is_held: false,
        retained: None,
    };
    let action = || Action::Put {
        value: value.clone(),
        hash: None,
        basis: Basis::Local,
        op_id: OpId { client: 1, sequence: 1 },
        seen_clock: 0,
        ttl_ms: 0,
    };
    // With several owners, the early notification of a new version starts the requests to them. With one owner it is
    // unused.
    measure(name, nodes, action, |effect, asked| match effect {
        Effect::LocalWrite { call: Some(call), .. } if nodes == 1 => {
            asked.push((*call, Answer::Committed(minted.clone())))
        }
        Effect::LocalWrite { call: Some(call), .. } => {
            asked.push((*call, Answer::Minted(minted.clone())));
            asked.push((*call, Answer::Committed(minted.clone())));
        }
        Effect::Peer { call: Some(call), .. } => asked.push((*call, Answer::Peer(ReplicaReply::Stored))),
        _ => {}
    })
}
