//! `/v1/batch`: many operations in one request, a JSON object on each line, and their results on as many lines in the same order. An error of
//! one does not affect the others.

use std::{convert::Infallible, sync::Arc};

use axum::{
    Extension,
    body::{Body, to_bytes},
    extract::State,
    http::{HeaderValue, Request, Response, header},
};
use bytes::Bytes;
use dynamo::ident::BUCKET_DEFAULT;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use tokio::{sync::Semaphore, time::timeout};

use super::{
    Gateway,
    keys::{BODY_TIMEOUT, bucket, content_length},
    listing::{LINES, LINES_AT_ONCE, error_line},
    parameters::{Parameters, bucket_of, user_session},
    problem::Problem,
    sessions::Origin,
};
use admin::{
    client::{ClusterConnection, Context, parse_context},
    format,
    kv::{as_json, stored_as_json},
};

/// Most operations of one request.
const OPERATIONS_MAX: usize = 10_000;

/// Most bytes of one request, if the longest value is no longer: the client library splits it into batches of this size.
const BODY_BYTES: usize = 4 << 20;

/// How many operations are under way at the same time, if their answers are small.
const AT_ONCE: usize = 1_024;

/// Bytes of values that may be under way or wait for a caller that reads slowly.
const ANSWER_BYTES: usize = 64 << 20;

/// An operation as it is written on a line.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    op: Kind,
    bucket: Option<String>,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    context: Option<String>,
    ttl: Option<String>,
    #[serde(default)]
    as_sibling: bool,
}

/// What a line with a get has somewhere.
const GET: &[u8] = b"\"get\"";

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Get,
    Put,
    Delete,
}

pub(super) async fn carry_out(
    State(gateway): State<Arc<Gateway>>,
    Extension(origin): Extension<Arc<Origin>>,
    request: Request<Body>,
) -> Result<Response<Body>, Problem> {
    let (head, body) = request.into_parts();
    let parameters = Parameters::of(&head.uri, &["level", "r", "w", "n", "timeout"])?.traced(&head.headers);
    if user_session(&head.headers)?.is_some() {
        return Err(Problem::invalid(
            "Quorate-Session: a batch belongs to no session; nothing was done, send single requests",
        ));
    }
    let session = gateway.session(&origin, &head.headers).await?;
    let most = BODY_BYTES.max(2 * gateway.node.config().value_bytes_max as usize);
    let memory = gateway.memory.take(content_length(&head.headers).unwrap_or(most).min(most))?;
    let body = timeout(BODY_TIMEOUT, to_bytes(body, most)).await;
    let body =
        body.map_err(|_| Problem::new("request_timeout", "the batch did not arrive in time; nothing was done"))?;
    let too_large =
        || format!("a batch has at most {most} bytes and {OPERATIONS_MAX} lines; nothing was done, send several");
    let body = body.map_err(|_| Problem::new("too_large", too_large()))?;
    let is_blank = |line: &[u8]| line.iter().all(u8::is_ascii_whitespace);
    let body = body.strip_prefix(b"\xef\xbb\xbf").map_or_else(|| body.clone(), |rest| body.slice_ref(rest));
    let lines: Vec<Bytes> =
        body.split(|byte| *byte == b'\n').filter(|line| !is_blank(line)).map(|line| body.slice_ref(line)).collect();
    if lines.len() > OPERATIONS_MAX {
        return Err(Problem::new("too_large", too_large()));
    }
    // Their answers may be long, and the caller slow.
    let has_gets = lines.iter().any(|line| line.windows(GET.len()).any(|part| part == GET));
    let turn = if has_gets { Some(gateway.answers.wait(most).await?) } else { None };
    // A get takes the share of the longest value, whatever it finds.
    let gets_max = (ANSWER_BYTES / gateway.node.config().value_bytes_max as usize).clamp(1, AT_ONCE);
    let (space, share) = (Arc::new(Semaphore::new(AT_ONCE)), (AT_ONCE / gets_max) as u32);
    let results = stream::iter(lines)
        .then(move |line| {
            let (line, space) = (serde_json::from_slice::<Line>(&line), Arc::clone(&space));
            async move {
                let is_get = line.as_ref().is_ok_and(|line| line.op == Kind::Get);
                (line, space.acquire_many_owned(if is_get { share } else { 1 }).await)
            }
        })
        .map(move |(line, taken)| {
            let (session, parameters) = (Arc::clone(&session), parameters.clone());
            async move {
                let answer = operate(&session, &parameters, line).await;
                (answer.unwrap_or_else(|problem| error_line(&problem)), taken)
            }
        })
        .buffered(AT_ONCE)
        .ready_chunks(LINES_AT_ONCE)
        .map(move |answers| {
            // The lines that are not carried out yet are parts of the body.
            let _kept = (&memory, &turn);
            let text: String = answers.iter().map(|(answer, _)| &**answer).collect();
            Ok::<_, Infallible>(Bytes::from(text))
        });
    let mut response = Response::new(Body::from_stream(results));
    response.headers_mut().insert(header::CONTENT_TYPE, LINES);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

async fn operate(
    session: &ClusterConnection,
    parameters: &Parameters,
    line: Result<Line, serde_json::Error>,
) -> Result<String, Problem> {
    let wrong = |error: &dyn std::fmt::Display| Problem::invalid(format!("{error}; nothing was done for this line"));
    let line = line.map_err(|error| wrong(&error))?;
    let name = bucket_of(line.bucket.as_deref().unwrap_or(BUCKET_DEFAULT))?;
    let key = bytes("key", line.key, line.key_base64)?.ok_or_else(|| wrong(&"key: missing"))?;
    let value = bytes("value", line.value, line.value_base64)?;
    let context = line.context.as_deref().map(parse_context).transpose().map_err(|error| wrong(&error.message))?;
    let ttl =
        line.ttl.as_deref().map(format::parse_duration).transpose().map_err(|error| wrong(&format!("ttl: {error}")))?;
    let (bucket, n) = (bucket(session, &name, parameters), parameters.consistency.n);
    let is_put = line.op == Kind::Put;
    if value.is_some() != is_put
        || !is_put && (ttl.is_some() || line.as_sibling)
        || line.op == Kind::Get && context.is_some()
    {
        return Err(wrong(&"a put has a value, and only a put has value, ttl and as_sibling; a get has no context"));
    }
    if line.as_sibling && context.as_ref().is_some_and(|context| !context.is_empty()) {
        return Err(wrong(&"a value replaces what its context names, or nothing (as_sibling), not both"));
    }
    let failed = |error: admin::client::Error| Problem::of(&error);
    let result = match line.op {
        Kind::Get => {
            let found = bucket.get(key.clone()).n(n).lookup().await.map_err(failed)?;
            as_json(&name, &key, &found, &session.describe(found.receipt()))
        }
        Kind::Put => {
            let put = bucket.put(key, value.unwrap_or_default()).n(n);
            let context = context.or(line.as_sibling.then_some(Context::EMPTY));
            let put = context.into_iter().fold(put, |put, context| put.context(context));
            let stored = ttl.into_iter().fold(put, |put, ttl| put.ttl(ttl)).await.map_err(failed)?;
            stored_as_json("stored", &stored, &session.describe(&stored.receipt))
        }
        Kind::Delete => {
            let delete = bucket.delete(key).n(n);
            let deleted =
                context.into_iter().fold(delete, |delete, context| delete.context(context)).await.map_err(failed)?;
            stored_as_json("deleted", &deleted, &session.describe(&deleted.receipt))
        }
    };
    Ok(format!("{result}\n"))
}

/// Bytes that are written as text, or as base64 where they are none.
fn bytes(field: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Bytes>, Problem> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(Problem::invalid(format!("{field} and {field}_base64 are both given"))),
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(base64)) => match records::decode_base64(&base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(Problem::invalid(format!("{field}_base64: {error}; nothing was done for this line"))),
        },
        (None, None) => Ok(None),
    }
}
