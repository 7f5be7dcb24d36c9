//! The HTTP handlers for counters, sets and maps (CRDTs), which are read and updated as JSON:
//! `/v1/buckets/BUCKET/counters/KEY`, `sets/KEY` and `maps/KEY`.

use std::collections::BTreeMap;

use axum::{
    body::Body,
    http::{Method, Response, StatusCode, request::Parts},
};
use bytes::Bytes;
use dynamo::{
    access::Role,
    crdt::{
        self, Kind, State,
        update::{CHANGES_MAX, Change, Update},
    },
    ident::{OpId, idempotency::IdempotencyKey},
    operation::{Action, value_hash},
    upgrade::Feature,
};
use import::readable;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{json, value::RawValue};

use super::{
    execution::{Execution, in_time},
    keys::{self, json_response, with_status},
    parameters::{KeyPath, Parameters},
    problem::Problem,
    received::read_body,
    router::Connection,
};
use admin::{
    client::{Lookup, UserSession},
    fields,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CounterChanges {
    add: i64,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SetChanges {
    remove: Vec<String>,
    add: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MapChanges {
    remove: Vec<String>,
    put: BTreeMap<String, Box<RawValue>>,
    increment: BTreeMap<String, i64>,
}

pub(super) async fn get(
    connection: &Connection,
    head: &Parts,
    path: &KeyPath,
    kind: Kind,
    user: Option<&UserSession>,
) -> Result<Response<Body>, Problem> {
    let known = ["level", "r", "n", "timeout", "renew", "top"];
    let known = if kind == Kind::Map { &known[..] } else { &known[..known.len() - 1] };
    let parameters = Parameters::of(&head.uri, known)?.traced(&head.headers).for_user(user);
    let represent = |found: &Lookup| {
        let value = crdt::read(found.siblings().iter().map(|sibling| State::decode(&sibling.value)), kind)?;
        let text = match parameters.top {
            Some(count) => json!({ "top": readable::top(&value, count) }).to_string(),
            None => {
                let malformed = |error| Problem::invalid(format!("the stored {kind} is malformed: {error}"));
                format!("{{\"{kind}\":{}}}", readable::text(&value).map_err(malformed)?)
            }
        };
        let mut response = json_response(text);
        keys::describe_read(connection, response.headers_mut(), found);
        Ok(response)
    };
    keys::read(connection, head, path, &parameters, false, represent).await
}

/// Applies the changes in the body of a `POST`, or for a `DELETE` removes everything.
pub(super) async fn update(
    connection: &Connection,
    (head, body): (&Parts, Body),
    path: &KeyPath,
    kind: Kind,
    user: Option<&UserSession>,
) -> Result<Response<Body>, Problem> {
    let (Parts { uri, headers, .. }, is_delete) = (head, head.method == Method::DELETE);
    let known = ["level", "w", "n", "timeout", "ttl"];
    let known = if is_delete { &known[..known.len() - 1] } else { &known[..] };
    let mut parameters = Parameters::of(uri, known)?.traced(headers).for_user(user);
    keys::refuse_conditions(headers)?;
    let header = keys::idempotency_key(headers)?;
    // A session's writes go through a client, which refuses the key until the cluster supports it.
    let is_supported = user.is_some() || header.is_some() && connection.caller.has_feature(Feature::IdempotencyKeys);
    let idempotency_key = header.and_then(IdempotencyKey::new).filter(|_| is_supported);
    parameters.idempotency_key = idempotency_key;
    let token = connection.authenticate(headers)?;
    // Before the body, which counts against everybody's budget.
    connection.caller.check(token.as_bytes(), Role::Write, &path.bucket)?;
    let bytes_max = connection.gateway.node.config().value_bytes_max as usize;
    let too_large = || {
        let limits = format!("an update is limited to {bytes_max} bytes and {CHANGES_MAX} changes");
        Problem::new("too_large", format!("{limits}; nothing was done. Split it into several requests"))
    };
    let (body, _upload) = read_body(&connection.gateway.memory, headers, body, bytes_max, too_large).await?;
    if is_delete && !body.is_empty() {
        return Err(Problem::invalid(format!(
            "DELETE deletes the whole {kind} and takes no body; nothing was done. Use POST to change a part of it"
        )));
    }
    let changes = if is_delete { vec![Change::Clear] } else { changes(kind, &body)? };
    if changes.len() > CHANGES_MAX {
        return Err(too_large());
    }
    let value = Update { kind, changes }.encode();
    let op_id = header.map_or(OpId::NONE, |key| lane(&connection.caller.user(token.as_bytes()), key, &value));
    // Another node may have had the same request before.
    let (is_retry, ttl_ms) = (!op_id.is_none(), fields::ttl_ms(parameters.ttl));
    let action = Action::Update { changes: value, is_retry, idempotency_key, op_id, seen_clock: 0, ttl_ms };
    let work =
        async |execution: &Execution<'_>| execution.write(execution.operation(path.address.clone(), action)).await;
    let stored = in_time(connection, head, &token, &parameters, work).await?;
    let mut response = with_status(StatusCode::NO_CONTENT, Body::empty());
    response.headers_mut().insert(keys::RECEIPT, keys::receipt(connection, &stored.receipt));
    Ok(response)
}

/// Removals come first, so a name that is also added or put stays.
fn changes(kind: Kind, body: &[u8]) -> Result<Vec<Change>, Problem> {
    let removals = |names: Vec<String>| names.into_iter().map(|name| Change::Remove(name.into()));
    Ok(match kind {
        Kind::Counter => {
            let CounterChanges { add } = parse(body, r#"{"add":2}"#)?;
            vec![Change::Increment(Bytes::new(), add)]
        }
        Kind::Set => {
            let SetChanges { remove, add } = parse(body, r#"{"add":["milk"],"remove":["jam"]}"#)?;
            removals(remove).chain(add.into_iter().map(|member| Change::Add(member.into()))).collect()
        }
        Kind::Map => {
            let example = r#"{"put":{"city":"Oslo"},"increment":{"visits":1},"remove":["zip"]}"#;
            let MapChanges { remove, put, increment } = parse(body, example)?;
            let mut changes: Vec<Change> = removals(remove).collect();
            for (field, value) in put {
                // Parsed as clients will: one field that they reject would hide the whole map.
                let json = serde_json::from_str::<serde_json::Value>(value.get())
                    .map_err(|error| error.to_string())
                    .and_then(|_| readable::compact(value.get()))
                    .map_err(|error| Problem::invalid(format!("put: {field}: {error}; nothing was done")))?;
                changes.push(Change::Put(field.into(), json.into()));
            }
            changes.extend(increment.into_iter().map(|(field, by)| Change::Increment(field.into(), by)));
            changes
        }
    })
}

fn parse<T: DeserializeOwned>(body: &[u8], example: &str) -> Result<T, Problem> {
    let wrong = |why: &str| Problem::invalid(format!("{why}; nothing was done. Send an object such as {example}"));
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body).trim_ascii();
    // Serde would take an array for the fields in their order.
    if !body.starts_with(b"{") {
        return Err(wrong("the body is not a JSON object"));
    }
    serde_json::from_slice(body).map_err(|error| wrong(&error.to_string()))
}

/// The ID that every node derives for a request before cluster version 5. Later, a repeat of such a request still has it.
fn lane(user: &str, idempotency_key: &[u8], update: &[u8]) -> OpId {
    let parts = [user.as_bytes(), idempotency_key, update].map(|part| value_hash(part).to_le_bytes());
    OpId { client: value_hash(parts.as_flattened()) as u64, sequence: crdt::retention::IDEMPOTENT_SEQUENCE }
}
