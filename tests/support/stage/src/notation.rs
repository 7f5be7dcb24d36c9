//! The fake cluster's JSON notation. It parses the acts (scripted responses), errors, replies and layouts that a
//! scenario specifies, and formats the received operations for the scenario to check. 64-bit numbers are strings,
//! because not every language's JSON can hold them. Anything unknown is an error that names it, so that a scenario with
//! a typo can't pass.

use std::{collections::BTreeSet, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use dynamo::{
    ident::{NodeId, OpId},
    layout::{Layout, Member, MemberState, NodeIndex, SLOT_EMPTY, spans::Spans},
    operation::{Basis, ErrorCode, Failure, Outcome, Receipt, Reply, Sibling, value_hash},
    reserved::WireAction,
};
use serde_json::{Map, Value, json};

use crate::{Act, Cluster, Seen};

/// Why a value is invalid.
type NotationError = String;

/// How a node handles a call: `"serve"`, `"hang"`, …, or an object with one field, `{"fail": {"code": "overloaded"}}`.
pub fn act(value: &Value) -> Result<Act, NotationError> {
    if let Some(name) = value.as_str() {
        return match name {
            "serve" => Ok(Act::Serve),
            "hang" => Ok(Act::Hang),
            "hang_up" => Ok(Act::HangUp),
            "serve_and_hang_up" => Ok(Act::ServeAndHangUp),
            "damage" => Ok(Act::Damage),
            unknown => Err(format!("no act is called {unknown}")),
        };
    }
    let fields = fields(value, &["serve_after_ms", "fail", "refuse", "answer"])?;
    match fields.iter().next() {
        Some((name, value)) if name == "serve_after_ms" => Ok(Act::ServeAfter(Duration::from_millis(number(value)?))),
        Some((name, value)) if name == "fail" => Ok(Act::Fail(failure(value)?)),
        Some((name, value)) if name == "refuse" => Ok(Act::Refuse(failure(value)?)),
        Some((_, value)) => Ok(Act::Answer(Box::new(reply(value)?))),
        None => Err("an act without a name".to_owned()),
    }
}

/// A layout of nodes that listen at `addresses`: members, and the owners of each partition.
pub fn layout(value: &Value, addresses: &[String]) -> Result<Layout, NotationError> {
    let fields = fields(value, &["name", "cluster", "epoch", "partition_bits", "replicas", "members", "slots"])?;
    let members = list(required(fields, "members")?)?;
    if members.len() > addresses.len() {
        return Err(format!("{} members, but only {} nodes are on stage", members.len(), addresses.len()));
    }
    let members: Result<Vec<Member>, NotationError> =
        (0..).zip(members).zip(addresses).map(|((at, value), address)| member(at, value, address)).collect();
    let (bits, replicas) = (small(fields, "partition_bits", 0)?, small(fields, "replicas", 3)?);
    let rows = list(required(fields, "slots")?)?;
    let mut slots = Vec::new();
    for row in rows {
        let row = list(row)?;
        for at in 0..usize::from(replicas) {
            slots.push(row.get(at).map_or(Ok(SLOT_EMPTY), |slot| number(slot).map(|slot| slot as u16))?);
        }
    }
    if rows.len() != 1 << bits {
        return Err(format!("{} rows of owners for 2^{bits} partitions", rows.len()));
    }
    let epoch = number(required(fields, "epoch")?)?;
    Ok(Layout {
        cluster: fields.get("cluster").map_or(Ok(77), number)?.into(),
        epoch,
        members: members?,
        slots,
        spans: Spans::stable(epoch),
        ..Layout::round_robin(1, bits, replicas)
    })
}

fn member(at: u16, value: &Value, address: &str) -> Result<Member, NotationError> {
    let fields = fields(value, &["name", "zone", "weight"])?;
    Ok(Member {
        id: NodeId(u128::from(at) + 1),
        name: text(required(fields, "name")?)?,
        zone: text(required(fields, "zone")?)?,
        weight: fields.get("weight").map_or(Ok(1), number)? as u32,
        addresses: vec![address.to_owned()],
        state: MemberState::Active,
    })
}

fn failure(value: &Value) -> Result<Failure, NotationError> {
    let known = ["code", "message", "retryable", "maybe_applied", "retry_after_ms", "need", "got"];
    let fields = fields(value, &known)?;
    let name = text(required(fields, "code")?)?;
    let code = CODES.iter().copied().find(|code| code_name(*code) == name);
    let code: ErrorCode = code.ok_or_else(|| format!("no code is called {name}"))?;
    let message = fields.get("message").map_or(Ok("a scripted failure".to_owned()), text)?;
    let mut failure = Failure::new(code, message);
    failure.retryable = fields.get("retryable").map_or(Ok(failure.retryable), truth)?;
    failure.maybe_applied = fields.get("maybe_applied").map_or(Ok(false), truth)?;
    failure.retry_after_ms = fields.get("retry_after_ms").map_or(Ok(0), number)? as u32;
    failure.need = small(fields, "need", 0)?;
    failure.got = small(fields, "got", 0)?;
    Ok(failure)
}

fn reply(value: &Value) -> Result<Reply, NotationError> {
    let fields = fields(value, &["found", "absent", "stored", "receipt"])?;
    let receipt = fields.get("receipt").map_or(Ok(Receipt::default()), receipt)?;
    let outcome = match (fields.get("found"), fields.get("absent"), fields.get("stored")) {
        (Some(found), None, None) => found_outcome(found)?,
        (None, Some(absent), None) => Outcome::NotFound { context: context(absent.get("context"))? },
        (None, None, Some(stored)) => stored_outcome(stored)?,
        _ => return Err("an answer is one of found, absent and stored".to_owned()),
    };
    Ok(Reply { outcome, receipt })
}

fn found_outcome(value: &Value) -> Result<Outcome, NotationError> {
    let fields = fields(value, &["siblings", "context"])?;
    let siblings: Result<Vec<Sibling>, NotationError> =
        list(required(fields, "siblings")?)?.iter().map(sibling).collect();
    Ok(Outcome::Found { siblings: siblings?, context: context(fields.get("context"))? })
}

fn sibling(value: &Value) -> Result<Sibling, NotationError> {
    let fields = fields(value, &["value", "clock"])?;
    let value = Bytes::from(text(required(fields, "value")?)?);
    let hash = value_hash(&value);
    let clock = number(required(fields, "clock")?)?;
    Ok(Sibling { value_bytes: value.len() as u32, hash, value, clock, expires: 0 })
}

fn stored_outcome(value: &Value) -> Result<Outcome, NotationError> {
    let fields = fields(value, &["siblings", "context", "clock"])?;
    let token = fields.get("context").filter(|context| !context.is_null());
    Ok(Outcome::Stored {
        context: token.map(|token| context(Some(token))).transpose()?,
        siblings: number(required(fields, "siblings")?)? as u16,
        clock: number(required(fields, "clock")?)?,
    })
}

fn receipt(value: &Value) -> Result<Receipt, NotationError> {
    let known = ["answered", "epoch", "need", "durable", "stand_ins", "repaired", "replicas"];
    let fields = fields(value, &known)?;
    let answered: Result<Vec<NodeIndex>, NotationError> = match fields.get("answered") {
        Some(answered) => list(answered)?.iter().map(|node| Ok(NodeIndex(number(node)? as u16))).collect(),
        None => Ok(Vec::new()),
    };
    Ok(Receipt {
        answered: answered?,
        epoch: fields.get("epoch").map_or(Ok(1), number)?,
        need: small(fields, "need", 0)?,
        durable: small(fields, "durable", 0)?,
        stand_ins: small(fields, "stand_ins", 0)?,
        repaired: fields.get("repaired").map_or(Ok(false), truth)?,
        replicas: small(fields, "replicas", 0)?,
    })
}

fn context(value: Option<&Value>) -> Result<Bytes, NotationError> {
    let text = value.map_or(Ok(String::new()), text)?;
    URL_SAFE_NO_PAD.decode(&text).map(Bytes::from).map_err(|_| format!("{text} is not base64url"))
}

/// The fields of an object that has no others than `known`.
fn fields<'a>(value: &'a Value, known: &[&str]) -> Result<&'a Map<String, Value>, NotationError> {
    let fields = value.as_object().ok_or_else(|| format!("{value} is no object"))?;
    match fields.keys().find(|name| !known.contains(&name.as_str())) {
        Some(unknown) => Err(format!("{unknown} is none of {known:?}")),
        None => Ok(fields),
    }
}

fn required<'a>(fields: &'a Map<String, Value>, name: &str) -> Result<&'a Value, NotationError> {
    fields.get(name).ok_or_else(|| format!("{name} is missing"))
}

fn list(value: &Value) -> Result<&Vec<Value>, NotationError> {
    value.as_array().ok_or_else(|| format!("{value} is no list"))
}

fn text(value: &Value) -> Result<String, NotationError> {
    value.as_str().map(str::to_owned).ok_or_else(|| format!("{value} is no text"))
}

fn truth(value: &Value) -> Result<bool, NotationError> {
    value.as_bool().ok_or_else(|| format!("{value} is neither true nor false"))
}

fn number(value: &Value) -> Result<u64, NotationError> {
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
    number.ok_or_else(|| format!("{value} is no number"))
}

fn small(fields: &Map<String, Value>, name: &str, usual: u8) -> Result<u8, NotationError> {
    let number = fields.get(name).map_or(Ok(usual.into()), number)?;
    u8::try_from(number).map_err(|_| format!("{name} is {number}, more than a byte holds"))
}

/// Every error code of a node, in the order of the schema.
pub const CODES: [ErrorCode; 16] = [
    ErrorCode::Internal,
    ErrorCode::InvalidRequest,
    ErrorCode::TooLarge,
    ErrorCode::TooManySiblings,
    ErrorCode::Unavailable,
    ErrorCode::QuorumTimeout,
    ErrorCode::Overloaded,
    ErrorCode::Unsupported,
    ErrorCode::Unauthenticated,
    ErrorCode::Forbidden,
    ErrorCode::Corrupt,
    ErrorCode::StaleView,
    ErrorCode::StorageFull,
    ErrorCode::ShuttingDown,
    ErrorCode::WrongCluster,
    ErrorCode::Conflict,
];

/// The name of a code in the schema, in lower case: `too_large` for [`ErrorCode::TooLarge`].
pub fn code_name(code: ErrorCode) -> String {
    let mut name = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

/// The received operations, in the order of their arrival, and the counts of other requests.
pub fn seen(cluster: &Cluster) -> Value {
    let mut all: Vec<(usize, Seen)> = Vec::new();
    let (mut ring_calls, mut scan_calls) = (0, 0);
    for (at, node) in cluster.nodes.iter().enumerate() {
        all.extend(node.seen().into_iter().map(|seen| (at, seen)));
        ring_calls += *node.control.ring_calls.lock().unwrap();
        scan_calls += *node.control.scan_calls.lock().unwrap();
    }
    all.sort_by_key(|(_, seen)| seen.at);
    let op_ids: BTreeSet<OpId> = all.iter().map(|(_, seen)| op_id(seen)).filter(|id| !id.is_none()).collect();
    json!({
        "operations": all.iter().map(|(at, seen)| operation(*at, seen)).collect::<Vec<_>>(),
        "nodes": all.iter().map(|(at, _)| format!("n{at}")).collect::<Vec<_>>(),
        "op_ids": op_ids.len(),
        "applied": cluster.map.writes(),
        "ring_calls": ring_calls,
        "scan_calls": scan_calls,
    })
}

/// A layout as [`layout`] reads it.
pub fn layout_as_json(name: &str, layout: &Layout) -> Value {
    let members = layout.members.iter();
    let members: Vec<Value> =
        members.map(|member| json!({ "name": member.name, "zone": member.zone, "weight": member.weight })).collect();
    let row = |partition| layout.owners(partition).map(|node| node.0).collect::<Vec<u16>>();
    json!({
        "name": name,
        "cluster": layout.cluster.to_string(),
        "epoch": layout.epoch,
        "partition_bits": layout.partition_bits,
        "replicas": layout.replicas,
        "members": members,
        "slots": (0..layout.partitions()).map(row).collect::<Vec<_>>(),
    })
}

fn operation(node: usize, seen: &Seen) -> Value {
    let action = WireAction::from(seen.operation.action.clone());
    let (name, basis, ttl_ms) = match &action {
        WireAction::Get { without_values: false } => ("get", None, 0),
        WireAction::Get { without_values: true } => ("exists", None, 0),
        WireAction::Put { basis, ttl_ms, .. } => ("put", Some(basis), *ttl_ms),
        WireAction::Delete { basis, .. } => ("delete", Some(basis), 0),
        WireAction::Commit { .. } | WireAction::Step { .. } => ("commit", None, 0),
    };
    let basis = basis.map(|basis| match basis {
        Basis::Local => "local",
        Basis::Beside => "beside",
        Basis::Context(_) => "context",
    });
    let consistency = seen.operation.consistency;
    json!({
        "node": format!("n{node}"),
        "do": name,
        "bucket": String::from_utf8_lossy(&seen.operation.address.bucket),
        "key": String::from_utf8_lossy(&seen.operation.address.key),
        "basis": basis,
        "ttl_ms": ttl_ms,
        "level": consistency.level.map(|level| format!("{level:?}").to_lowercase()),
        "r": u8::from(consistency.r),
        "w": u8::from(consistency.w),
        "n": consistency.n,
        "call": seen.call,
        "budget_ms": seen.budget_ms,
        "background": seen.background,
    })
}

fn op_id(seen: &Seen) -> OpId {
    seen.operation.action.op_id().unwrap_or(OpId::NONE)
}
