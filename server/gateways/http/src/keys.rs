//! The HTTP handlers for a single key, `/v1/buckets/BUCKET/keys/KEY`, and for a key in a group. The body is the raw
//! value. Siblings (concurrent values) are returned as a list, for the caller to merge.
//!
//! Also handles `touch/KEY`, `expire/KEY` and `increment/KEY`, which change a value or its TTL without sending the
//! value.

use std::{
    fmt::Write,
    time::{Duration, SystemTime},
};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header, request::Parts},
};
use bytes::Bytes;
use dynamo::{
    access::Role,
    hlc,
    ident::idempotency::IdempotencyKey,
    layout::Layout,
    operation::{Action, Receipt, Sibling},
    token::TokenError,
};
use serde_json::json;
use tokio::time::timeout;

use super::{
    conditions::{Precondition, Tag, is_not_modified, not_matched, precondition, prefers_json, tags},
    deadline::cluster_time,
    execution::{self, Execution, in_time},
    memory::exact_bytes,
    parameters::{CONTEXT, IDEMPOTENCY_KEY, KeyPath, Parameters, READ, WRITE, context},
    problem::Problem,
    received::read_body,
    router::Connection,
};
use admin::{
    client::{Context, Lookup, ReceiptText, Stored, UserSession},
    fields,
    kv::as_json,
};

pub(super) const RECEIPT: HeaderName = HeaderName::from_static("quorate-receipt");
const SIBLINGS: HeaderName = HeaderName::from_static("quorate-siblings");
const EXPIRES: HeaderName = HeaderName::from_static("quorate-expires");

/// Number of headers to preallocate for the response to a read.
const HEADERS: usize = 11;

/// How long a read waits for the renewal of its TTL, as in clients. A renewal needs a majority of the owners, and must
/// not stall reads that need fewer.
const RENEWAL_WAIT: Duration = Duration::from_millis(250);

pub(super) async fn get(
    connection: &Connection,
    head: &Parts,
    path: &KeyPath,
    user: Option<&UserSession>,
) -> Result<Response<Body>, Problem> {
    let parameters = Parameters::of(&head.uri, READ)?.traced(&head.headers).for_user(user);
    let wants_json = prefers_json(&head.headers);
    // The length of JSON depends on the values, also for HEAD.
    let without_values = head.method == Method::HEAD && !wants_json;
    read(connection, head, path, &parameters, without_values, |found| {
        represent(connection, head, path, found, wants_json)
    })
    .await
}

/// Reads a key, renews its TTL if that is due, and responds once the memory budget allows.
pub(super) async fn read(
    connection: &Connection,
    head: &Parts,
    path: &KeyPath,
    parameters: &Parameters,
    mut without_values: bool,
    represent: impl Fn(&Lookup) -> Result<Response<Bytes>, Problem>,
) -> Result<Response<Body>, Problem> {
    let Parts { headers, method, version, .. } = head;
    let token = connection.token(headers)?;
    let execution = Execution { connection, headers, token: &token, parameters, deadline: None };
    let (memory, mut reserved, mut renewal) = (&connection.memory, None, parameters.renew);
    loop {
        let read = execution.operation(path.address.clone(), Action::Get { without_values });
        let budgets = &connection.gateway.memory;
        let admitted = match budgets.expected_read_bytes() {
            Some(bytes) if reserved.is_none() && !without_values => Some(Box::pin(budgets.admit_reads(bytes)).await?),
            _ => None,
        };
        let found = execution.read(read).await?;
        drop(admitted);
        budgets.note_read(execution::value_bytes(&found));
        if without_values && found.siblings().len() > 1 {
            without_values = false;
            continue;
        }
        let response = represent(&found)?;
        if let Some(ttl) = renewal.take().filter(|ttl| is_due(&found, *ttl))
            && connection.caller.may(token.as_bytes(), Role::Write, &path.bucket)
        {
            let touch = Box::pin(timeout(RENEWAL_WAIT, execution.touch(&path.address, ttl)));
            // The next read shows the new expiry.
            if matches!(touch.await, Ok(Ok(_))) {
                continue;
            }
        }
        let bytes = response.body().len();
        if *method == Method::HEAD || bytes <= Connection::uncounted_bytes(*version) {
            return Ok(response.map(Body::from));
        }
        let reservation = reserved.take().filter(|reserved| memory.covers(reserved, bytes));
        if let Some(reservation) = reservation.or_else(|| memory.try_reserve(bytes)) {
            return Ok(response.map(|body| Body::from(memory.attach(body, reservation))));
        }
        // The value is not held while the request waits for memory; it is read again.
        drop((found, response));
        reserved = Some(Box::pin(memory.reserve(bytes)).await?);
    }
}

/// Whether less than half of `ttl` is left until the key expires.
fn is_due(found: &Lookup, ttl: Duration) -> bool {
    let Lookup::Found(found) = found else { return false };
    found.expires_at().is_some_and(|end| end <= cluster_time() + ttl / 2)
}

/// The response to a read.
fn represent(
    connection: &Connection,
    head: &Parts,
    path: &KeyPath,
    found: &Lookup,
    wants_json: bool,
) -> Result<Response<Bytes>, Problem> {
    let receipt = receipt(connection, found.receipt());
    let (tag, context) = tags(found.context(), found.siblings().iter().filter(|sibling| sibling.expires > 0).count());
    if found.siblings().is_empty() {
        return Err(not_found(path).with_header(CONTEXT, context).with_header(RECEIPT, receipt));
    }
    let is_known = is_not_modified(&head.headers, &tag)?;
    let mut response = match found.siblings() {
        _ if is_known => with_status(StatusCode::NOT_MODIFIED, Bytes::new()),
        [only] if !wants_json => value(only),
        siblings => {
            let status = if siblings.len() > 1 { StatusCode::MULTIPLE_CHOICES } else { StatusCode::OK };
            let receipt = ReceiptText::new(found.receipt(), &connection.gateway.node.layout());
            let text = as_json(path.address.name(), found, &receipt).to_string();
            let mut response = json_response(text);
            *response.status_mut() = status;
            response
        }
    };
    let headers = response.headers_mut();
    headers.insert(header::ETAG, tag);
    headers.insert(CONTEXT, context);
    headers.insert(RECEIPT, receipt);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
    headers.insert(header::VARY, HeaderValue::from_static("Accept, Authorization"));
    Ok(response)
}

pub(super) async fn put(
    connection: &Connection,
    (head, body): (&Parts, Body),
    path: &KeyPath,
    user: Option<&UserSession>,
) -> Result<Response<Body>, Problem> {
    let Parts { uri, headers, .. } = head;
    let parameters = Parameters::of(uri, WRITE)?.traced(headers).for_user(user);
    let ttl_ms = match (parameters.ttl, parameters.expires_at) {
        (Some(_), Some(_)) => {
            return Err(Problem::invalid("a put cannot have both ttl and expires_at; nothing was done"));
        }
        (None, Some(time)) => fields::expiry(time),
        (ttl, None) => fields::ttl_ms(ttl),
    };
    if headers.contains_key(header::CONTENT_RANGE) {
        return Err(Problem::invalid(
            "Content-Range: partial updates are not supported; nothing was done. Send the whole value",
        ));
    }
    let context = match (context(headers)?, parameters.is_sibling) {
        (Some(context), true) if !context.is_empty() => {
            return Err(Problem::invalid("a put cannot have both a context and as_sibling"));
        }
        (context, is_sibling) => context.or(is_sibling.then_some(Context::EMPTY)),
    };
    let token = connection.authenticate(headers)?;
    // Before the body, which counts against everybody's budget.
    connection.caller.check(token.as_bytes(), Role::Write, &path.bucket)?;
    let condition = condition(connection, head, path, context.as_ref())?;
    let bytes_max = connection.gateway.node.config().value_bytes_max as usize;
    let too_large = || {
        let message = format!(
            "a value is limited to {bytes_max} bytes; nothing was done. Store large data elsewhere and put a \
                 reference to it"
        );
        Problem::new("too_large", message)
    };
    let (value, _upload) = read_body(&connection.gateway.memory, headers, body, bytes_max, too_large).await?;
    let action = |context: Option<&Context>| execution::put(value.clone(), context, ttl_ms);
    let work = async |execution: &Execution<'_>| write(execution, path, condition, context, action).await;
    let stored = in_time(connection, head, &token, &parameters, work).await?;
    Ok(written(connection, &stored, ttl_ms > 0))
}

pub(super) async fn delete(
    connection: &Connection,
    (head, body): (&Parts, Body),
    path: &KeyPath,
    user: Option<&UserSession>,
) -> Result<Response<Body>, Problem> {
    let Parts { uri, headers, .. } = head;

    let parameters = Parameters::of(uri, &["level", "w", "n", "timeout"])?.traced(headers).for_user(user);
    let context = context(headers)?;
    let token = connection.authenticate(headers)?;
    refuse_body(connection, headers, body).await?;
    let condition = condition(connection, head, path, context.as_ref())?;
    let work = async |execution: &Execution<'_>| write(execution, path, condition, context, execution::delete).await;
    let stored = in_time(connection, head, &token, &parameters, work).await?;
    Ok(written(connection, &stored, false))
}

/// Extends the life of a key.
pub(super) async fn touch(
    connection: &Connection,
    (head, body): (&Parts, Body),
    path: &KeyPath,
) -> Result<Response<Body>, Problem> {
    let Parts { uri, headers, .. } = head;
    let parameters = Parameters::of(uri, &["ttl", "level", "timeout"])?.at_majority()?.traced(headers);
    let ttl =
        parameters.ttl.ok_or_else(|| Problem::invalid("ttl: missing; nothing was done. Add ?ttl=30m, for example"))?;
    refuse_conditions(headers)?;
    let token = connection.authenticate(headers)?;
    refuse_body(connection, headers, body).await?;
    let work = async |execution: &Execution<'_>| execution.touch(&path.address, ttl).await;
    match in_time(connection, head, &token, &parameters, work).await? {
        true => Ok(with_status(StatusCode::NO_CONTENT, Body::empty())),
        false => Err(not_found(path)),
    }
}

/// Sets, shortens or removes the TTL of a key.
pub(super) async fn expire(
    connection: &Connection,
    (head, body): (&Parts, Body),
    path: &KeyPath,
    user: Option<&UserSession>,
) -> Result<Response<Body>, Problem> {
    let Parts { uri, headers, .. } = head;
    let parameters =
        Parameters::of(uri, &["ttl", "never", "level", "timeout"])?.at_majority()?.traced(headers).for_user(user);
    if parameters.ttl.is_some() == parameters.never {
        return Err(Problem::invalid("expected either a TTL, such as ?ttl=30m, or ?never; nothing was done"));
    }
    refuse_conditions(headers)?;
    let token = connection.authenticate(headers)?;
    refuse_body(connection, headers, body).await?;
    let work = async |execution: &Execution<'_>| execution.expire(&path.address).await;
    match in_time(connection, head, &token, &parameters, work).await? {
        true => Ok(with_status(StatusCode::NO_CONTENT, Body::empty())),
        false => Err(not_found(path)),
    }
}

/// Adds to a number in a strong bucket, and answers with the sum.
pub(super) async fn increment(
    connection: &Connection,
    (head, body): (&Parts, Body),
    path: &KeyPath,
    user: Option<&UserSession>,
) -> Result<Response<Body>, Problem> {
    let Parts { uri, headers, .. } = head;
    let mut parameters = Parameters::of(uri, &["by", "minimum", "maximum", "ttl", "level", "timeout"])?
        .at_majority()?
        .traced(headers)
        .for_user(user);
    refuse_conditions(headers)?;
    parameters.idempotency_key = idempotency_key(headers)?.and_then(IdempotencyKey::new);
    let token = connection.authenticate(headers)?;
    refuse_body(connection, headers, body).await?;
    let work = async |execution: &Execution<'_>| execution.increment(&path.address, parameters.by.unwrap_or(1)).await;
    let sum = in_time(connection, head, &token, &parameters, work).await?;
    Ok(json_response(json!({ "number": sum }).to_string()).map(Body::from))
}

/// The key with or without the quotes of a structured field.
pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<&[u8]>, Problem> {
    let Some(key) = headers.get(IDEMPOTENCY_KEY).map(|key| key.as_bytes().trim_ascii()) else { return Ok(None) };
    match key.strip_prefix(b"\"").and_then(|key| key.strip_suffix(b"\"")).unwrap_or(key) {
        [] => Err(Problem::invalid("Idempotency-Key: must not be empty; nothing was done")),
        key => Ok(Some(key)),
    }
}

/// For requests whose arguments are in the query: those in a body would be ignored.
async fn refuse_body(connection: &Connection, headers: &HeaderMap, body: Body) -> Result<(), Problem> {
    let unexpected = || Problem::invalid("this request takes query parameters, not a body; nothing was done");
    read_body(&connection.gateway.memory, headers, body, 0, unexpected).await.map(drop)
}

/// For writes that apply to whatever the key has: the caller would rely on a condition that nothing checks.
pub(super) fn refuse_conditions(headers: &HeaderMap) -> Result<(), Problem> {
    let names = [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE, CONTEXT];
    match names.iter().find(|name| headers.contains_key(*name)) {
        Some(name) => {
            Err(Problem::invalid(format!("{name}: this request takes no condition or context; nothing was done")))
        }
        None => Ok(()),
    }
}

fn not_found(path: &KeyPath) -> Problem {
    Problem::new("not_found", format!("key not found in bucket {}", path.bucket))
}

fn condition(
    connection: &Connection,
    head: &Parts,
    path: &KeyPath,
    context: Option<&Context>,
) -> Result<Option<Precondition>, Problem> {
    let condition = precondition(&head.headers, || connection.gateway.node.layout().is_strong(&path.bucket))?;
    if condition.is_some() && context.is_some() {
        return Err(Problem::invalid("a write cannot have both a condition and a context; nothing was done"));
    }
    Ok(condition)
}

/// Writes over a context, or under a condition. Each tag of `If-Match` is tried in turn, until one is not refused.
async fn write(
    execution: &Execution<'_>,
    path: &KeyPath,
    condition: Option<Precondition>,
    context: Option<Context>,
    action: impl Fn(Option<&Context>) -> Result<Action, Problem>,
) -> Result<Stored, Problem> {
    let operation = |action| execution.operation(path.address.clone(), action);
    let candidates = match condition {
        None => return execution.write(operation(action(context.as_ref())?)).await,
        Some(Precondition::NoValue) => vec![Tag { context: Context::ABSENT, can_expire: false }],
        Some(Precondition::Any(tags)) => tags,
    };
    let mut refusal = not_matched();
    for Tag { context, can_expire } in candidates {
        // The context of an expired value still matches. Only a caller that may read is allowed to learn the
        // difference.
        if can_expire && execution.connection.caller.may(execution.token.as_bytes(), Role::Read, &path.bucket) {
            let found = execution.read(operation(Action::Get { without_values: true })).await?;
            if found.siblings().is_empty() {
                continue;
            }
        }
        match execution.write(operation(action(Some(&context))?)).await {
            Err(problem) if problem.code() == "conflict" => {
                refusal = problem.with_status(StatusCode::PRECONDITION_FAILED);
                if refusal.maybe_applied() {
                    break;
                }
            }
            // The tag of another key.
            Err(problem) if TokenError::NotOurs.failure().message == problem.message() => {}
            result => return result,
        }
    }
    Err(refusal)
}

fn value(only: &Sibling) -> Response<Bytes> {
    let mut response = with_status(StatusCode::OK, only.value.clone());
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(only.value_bytes));
    headers.insert(header::LAST_MODIFIED, date(only.clock));
    if only.expires > 0 {
        headers.insert(EXPIRES, date(only.expires));
    }
    response
}

fn written(connection: &Connection, stored: &Stored, can_expire: bool) -> Response<Body> {
    let mut response = with_status(StatusCode::NO_CONTENT, Body::empty());
    let headers = response.headers_mut();
    if let Some(context) = &stored.context {
        let (tag, context) = tags(context, usize::from(can_expire));
        headers.insert(header::ETAG, tag);
        headers.insert(CONTEXT, context);
    }
    headers.insert(SIBLINGS, HeaderValue::from(stored.siblings));
    headers.insert(RECEIPT, receipt(connection, &stored.receipt));
    response
}

/// Adds the headers of a read that has no entity tag.
pub(super) fn describe_read(connection: &Connection, headers: &mut HeaderMap, found: &Lookup) {
    headers.insert(RECEIPT, receipt(connection, found.receipt()));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(expiring) = found.siblings().first().filter(|value| value.expires > 0) {
        headers.insert(EXPIRES, date(expiring.expires));
    }
}

pub(super) fn json_response(text: String) -> Response<Bytes> {
    let mut response = with_status(StatusCode::OK, exact_bytes(text));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

pub(super) fn with_status<B>(status: StatusCode, body: B) -> Response<B> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    // An answer for a key has about as many. Without this the table grows, and is built anew, twice.
    response.headers_mut().reserve(HEADERS);
    response
}

fn date(clock: u64) -> HeaderValue {
    /// The last year that dates in headers have.
    const LAST_MS: u64 = 253_402_300_799_000;
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(hlc::wall_ms_of(clock).min(LAST_MS));
    HeaderValue::try_from(httpdate::fmt_http_date(time)).unwrap_or(HeaderValue::from_static(""))
}

pub(super) fn receipt(connection: &Connection, receipt: &Receipt) -> HeaderValue {
    connection.origin.receipt_text(receipt, || {
        let layout = connection.gateway.node.layout();
        // Until this node has the coordinator's layout, names are missing.
        (dictionary(receipt, &layout), layout.epoch == receipt.epoch)
    })
}

/// A receipt as a dictionary (RFC 9651).
fn dictionary(receipt: &Receipt, layout: &Layout) -> HeaderValue {
    let Receipt { answered, need, durable, replicas, stand_ins, repaired, epoch } = receipt;
    let mut text = String::from("answered=(");
    for (at, index) in answered.iter().enumerate() {
        let name = layout.member(*index).filter(|_| layout.epoch == *epoch).map_or("?", |member| &member.name);
        let _ = write!(text, "{}\"{name}\"", if at > 0 { " " } else { "" });
    }
    let _ =
        write!(text, "), need={need}, durable={durable}, replicas={replicas}, stand_ins={stand_ins}, epoch={epoch}");
    if *repaired {
        text.push_str(", repaired");
    }
    HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static(""))
}

#[cfg(test)]
mod tests {
    use dynamo::layout::NodeIndex;
    use server::{config::Config, first_layout};

    use super::{Receipt, dictionary};

    #[test]
    fn a_receipt_names_the_nodes() {
        let layout = first_layout(&Config::default(), dynamo::ident::NodeId(1)).unwrap();
        let answered = Receipt { answered: vec![NodeIndex(0)], need: 1, replicas: 1, epoch: 1, ..Receipt::default() };
        let text = "answered=(\"n1\"), need=1, durable=0, replicas=1, stand_ins=0, epoch=1";
        assert_eq!(dictionary(&answered, &layout), text);
        let earlier = Receipt { epoch: 7, repaired: true, ..answered };
        assert!(dictionary(&earlier, &layout).to_str().unwrap().starts_with("answered=(\"?\"), "));
    }
}
