//! `/v1/buckets/BUCKET/keys/KEY`: one key, with its value as it is. Siblings come as a list, for the caller to merge.

use std::{
    fmt::Write,
    time::{Duration, Instant, SystemTime},
};

use axum::{
    body::{Body, to_bytes},
    http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header, request::Parts},
};
use bytes::Bytes;
use dynamo::{
    hlc,
    layout::Layout,
    operation::{Address, Outcome, Receipt, Reply, Sibling},
};
use tokio::time::timeout;

use super::{
    Gateway,
    parameters::{CONTEXT, KeyPath, Parameters, READ, SESSION, WRITE, context, user_session},
    problem::Problem,
    router::Connection,
    sessions::{Origin, token_of},
};
use admin::{
    client::{Bucket, ClusterConnection, Context, Error, HTTP_TIMEOUT, Lookup, Stored, UserSession},
    kv::as_json,
};
use server::{KeyRead, LocalCaller};

const RECEIPT: HeaderName = HeaderName::from_static("quorate-receipt");
const SIBLINGS: HeaderName = HeaderName::from_static("quorate-siblings");
const EXPIRES: HeaderName = HeaderName::from_static("quorate-expires");

/// How many headers the answer to a read has.
const HEADERS: usize = 11;

/// How long a caller may take to send values: the longest one over a slow line.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a read may take here before a client tries other nodes, which is as long as its own attempts take.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// The methods of a key.
#[cfg(test)]
pub(super) const METHODS: [&str; 3] = ["get", "put", "delete"];

/// Whether an address is that of a key.
pub(super) fn is_key(path: &str) -> bool {
    KeyPath::split(path).is_some()
}

/// Answers a request for a key.
pub(super) async fn serve(connection: &Connection, request: Request<Body>) -> Result<Response<Body>, Problem> {
    let Connection { gateway, origin, .. } = connection;
    let (head, body) = request.into_parts();
    let user = user_session(&head.headers)?;
    let answer = match head.method {
        Method::GET | Method::HEAD => get(connection, &head, user.as_ref()).await,
        // Boxed, like all that a usual read does not wait for: the state of a request is copied several times, with space for all of it.
        Method::PUT => Box::pin(put(gateway, origin, &head, body, user.as_ref())).await,
        Method::DELETE => Box::pin(delete(gateway, origin, &head, user.as_ref())).await,
        method => Err(Problem::new(
            "method_not_allowed",
            format!("{method}: a key has GET, HEAD, PUT and DELETE; nothing was done"),
        )
        .with_header(header::ALLOW, HeaderValue::from_static("GET, HEAD, PUT, DELETE"))),
    };
    let Some(token) = user.and_then(|user| HeaderValue::try_from(user.token()).ok()) else { return answer };
    match answer {
        Ok(mut response) => {
            response.headers_mut().insert(SESSION, token);
            Ok(response)
        }
        Err(problem) => Err(problem.with_header(SESSION, token)),
    }
}

async fn get(connection: &Connection, head: &Parts, user: Option<&UserSession>) -> Result<Response<Body>, Problem> {
    let Connection { gateway, origin, caller, .. } = connection;
    let Parts { uri, headers, method, .. } = head;
    let (path, mut parameters) = (KeyPath::of(uri.path())?, Parameters::of(uri, READ)?.traced(headers).for_user(user));
    let session = gateway.session(origin, headers).await?;
    let without_values = *method == Method::HEAD;
    let found = match read_here(caller, headers, &path, &mut parameters, without_values).await {
        Some(found) => found,
        None => {
            Box::pin(async {
                let get = bucket(&session, &path.bucket, &parameters).get(path.key.clone()).n(parameters.consistency.n);
                if without_values { get.without_values() } else { get }.lookup().await
            })
            .await
        }
    };
    let found = found.map_err(|error| Problem::of(&error))?;
    let receipt = receipt(origin, found.receipt(), &session);
    let (tag, context) = tags(found.context());
    if found.siblings().is_empty() {
        let problem = Problem::new("not_found", format!("bucket {} has no value under this key", path.bucket));
        return Err(problem.with_header(CONTEXT, context).with_header(RECEIPT, receipt));
    }
    let wants_json = headers.get(header::ACCEPT).is_some_and(|accepted| accepted.as_bytes() == b"application/json");
    let is_known = is_listed(headers, found.context());
    let mut response = match found.siblings() {
        _ if is_known => with_status(StatusCode::NOT_MODIFIED, Body::empty()),
        [only] if !wants_json => value(only, method),
        siblings => {
            let several = if siblings.len() > 1 { StatusCode::MULTIPLE_CHOICES } else { StatusCode::OK };
            let list = as_json(&path.bucket, &path.key, &found, &session.describe(found.receipt()));
            let mut response = with_status(several, Body::from(list.to_string()));
            let json = HeaderValue::from_static("application/json");
            response.headers_mut().insert(header::CONTENT_TYPE, json);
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

/// The first attempt of a read, with this node as the coordinator. `None` if another node may do better: then a client goes on, in the time
/// that is left.
async fn read_here(
    caller: &LocalCaller,
    headers: &HeaderMap,
    path: &KeyPath,
    parameters: &mut Parameters,
    without_values: bool,
) -> Option<Result<Lookup, Error>> {
    // Whether a read shows what a user has seen, a client knows.
    if parameters.user.is_some() {
        return None;
    }
    let (began, timeout) = (Instant::now(), parameters.timeout.unwrap_or(HTTP_TIMEOUT));
    let token = headers.get(header::AUTHORIZATION).and_then(|shown| token_of(shown).ok()).unwrap_or_default();
    let read = KeyRead {
        address: Address::new(Bytes::copy_from_slice(path.bucket.as_bytes()), path.key.clone()),
        consistency: parameters.consistency,
        without_values,
        timeout: Some(timeout.min(ATTEMPT_TIMEOUT)),
        traceparent: parameters.traceparent.as_deref(),
    };
    let reply = caller.read(token.as_bytes(), read).await;
    let reply =
        reply.unwrap_or_else(|failure| Reply { outcome: Outcome::Failed(failure), receipt: Receipt::default() });
    if matches!(&reply.outcome, Outcome::Failed(failure) if failure.retryable)
        && let Some(left) = timeout.checked_sub(began.elapsed()).filter(|left| !left.is_zero())
    {
        parameters.timeout = Some(left);
        return None;
    }
    Some(Lookup::from_reply(reply))
}

async fn put(
    gateway: &Gateway,
    origin: &Origin,
    head: &Parts,
    body: Body,
    user: Option<&UserSession>,
) -> Result<Response<Body>, Problem> {
    let (path, parameters) =
        (KeyPath::of(head.uri.path())?, Parameters::of(&head.uri, WRITE)?.traced(&head.headers).for_user(user));
    if head.headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding.as_bytes() != b"identity") {
        let message = "Content-Encoding: values are stored as they are sent; send it without, and nothing was done";
        return Err(Problem::new("unsupported_media_type", message));
    }
    let context = match (context(&head.headers)?, parameters.is_sibling) {
        (Some(context), true) if !context.is_empty() => {
            return Err(Problem::invalid("a value replaces what its context names, or nothing (as_sibling), not both"));
        }
        (context, is_sibling) => context.or(is_sibling.then_some(Context::EMPTY)),
    };
    let session = gateway.session(origin, &head.headers).await?;
    let (condition, context) = agreed(condition(&head.headers, is_strong(gateway, &session, &path.bucket))?, context)?;
    let value = receive(gateway, &head.headers, body).await?;
    let put = bucket(&session, &path.bucket, &parameters).put(path.key, value).n(parameters.consistency.n);
    let put = context.into_iter().fold(put, |put, context| put.context(context));
    let put = parameters.ttl.into_iter().fold(put, |put, ttl| put.ttl(ttl));
    Ok(written(origin, &put.await.map_err(|error| failed_write(&error, condition))?, &session))
}

async fn delete(
    gateway: &Gateway,
    origin: &Origin,
    head: &Parts,
    user: Option<&UserSession>,
) -> Result<Response<Body>, Problem> {
    let Parts { uri, headers, .. } = head;
    let (path, parameters) = (
        KeyPath::of(uri.path())?,
        Parameters::of(uri, &["level", "w", "n", "timeout"])?.traced(headers).for_user(user),
    );
    let context = context(headers)?;
    let session = gateway.session(origin, headers).await?;
    let (condition, context) = agreed(condition(headers, is_strong(gateway, &session, &path.bucket))?, context)?;
    let delete = bucket(&session, &path.bucket, &parameters).delete(path.key).n(parameters.consistency.n);
    let delete = context.into_iter().fold(delete, |delete, context| delete.context(context));
    Ok(written(origin, &delete.await.map_err(|error| failed_write(&error, condition))?, &session))
}

/// A bucket with the parameters of a request as its defaults.
pub(super) fn bucket(session: &ClusterConnection, name: &str, parameters: &Parameters) -> Bucket {
    let consistency = parameters.consistency;
    let bucket = session.whole_bucket(name).replicas(consistency.r, consistency.w);
    let bucket = consistency.level.into_iter().fold(bucket, Bucket::level);
    let bucket = parameters.traceparent.iter().fold(bucket, |bucket, trace| bucket.traceparent(trace));
    let bucket = parameters.user.iter().fold(bucket, |bucket, user| bucket.session(user));
    parameters.timeout.into_iter().fold(bucket, Bucket::timeout)
}

/// Reads a value, after a look at how long it is said to be.
async fn receive(gateway: &Gateway, headers: &HeaderMap, body: Body) -> Result<Bytes, Problem> {
    let most = gateway.node.config().value_bytes_max as usize;
    let too_large = || {
        let message =
            format!("a value has at most {most} bytes; nothing was done, keep it elsewhere and its address here");
        Problem::new("too_large", message)
    };
    let said = content_length(headers);
    if said.is_some_and(|said| said > most) {
        return Err(too_large());
    }
    let _memory = gateway.memory.take(said.unwrap_or(most))?;
    match timeout(BODY_TIMEOUT, to_bytes(body, most)).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) if is_length_error(&error) => Err(too_large()),
        Ok(Err(error)) => {
            Err(Problem::invalid(format!("the value did not arrive as a whole: {error}; nothing was done")))
        }
        Err(_) => Err(Problem::new("request_timeout", "the value did not arrive in time; nothing was done")),
    }
}

/// How long a body is said to be.
pub(super) fn content_length(headers: &HeaderMap) -> Option<usize> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

fn is_length_error(error: &axum::Error) -> bool {
    std::error::Error::source(error).is_some_and(|source| source.is::<http_body_util::LengthLimitError>())
}

/// Either layout may be the newer one, and a bucket that is strong stays so.
fn is_strong(gateway: &Gateway, session: &ClusterConnection, bucket: &str) -> bool {
    session.layout().is_strong(bucket) || gateway.node.layout().is_strong(bucket)
}

/// What a write has to find, by its conditional headers: `If-None-Match: *` no value, `If-Match` the state with this ETag.
/// Only strong buckets can keep a condition.
fn condition(headers: &HeaderMap, is_strong: bool) -> Result<Option<Context>, Problem> {
    let conditions = [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE];
    let mut found = conditions.iter().filter_map(|name| headers.get(name).map(|value| (name, value)));
    let Some((name, value)) = found.next() else { return Ok(None) };
    if !is_strong {
        return Err(Problem::new(
            "unsupported",
            format!(
                "{name}: in this bucket concurrent writes are all accepted and become siblings, so no condition can be kept; nothing was done. \
                 Use a strong bucket, or send the ETag as Quorate-Context to replace exactly what was read"
            ),
        ));
    }
    let text = value.to_str().unwrap_or_default().trim();
    let tag = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    match (name, tag) {
        _ if found.next().is_some() => Err(Problem::invalid("a write has one condition; nothing was done")),
        (name, None) if *name == header::IF_NONE_MATCH && text == "*" => Ok(Some(Context::ABSENT)),
        (name, Some(tag)) if *name == header::IF_MATCH => {
            let context = tag.parse().map_err(|error| Problem::of(&error).with_status(StatusCode::PRECONDITION_FAILED));
            context.map(Some)
        }
        (name, _) => Err(Problem::new(
            "unsupported",
            format!("{name}: {text}: a write may have If-None-Match: * or If-Match with one ETag; nothing was done"),
        )),
    }
}

/// What a write replaces, by a condition or by a context; and whether that is a condition.
fn agreed(condition: Option<Context>, context: Option<Context>) -> Result<(bool, Option<Context>), Problem> {
    match (condition, context) {
        (Some(_), Some(_)) => Err(Problem::invalid("a write has a condition or a context, not both; nothing was done")),
        (condition, context) => Ok((condition.is_some(), condition.or(context))),
    }
}

/// The problem of a write. That a condition does not hold has a status of its own.
fn failed_write(error: &Error, is_conditional: bool) -> Problem {
    let problem = Problem::of(error);
    if is_conditional && matches!(error, Error::Conflict(_)) {
        return problem.with_status(StatusCode::PRECONDITION_FAILED);
    }
    problem
}

fn value(only: &Sibling, method: &Method) -> Response<Body> {
    let body = if method == Method::HEAD { Body::empty() } else { Body::from(only.value.clone()) };
    let mut response = with_status(StatusCode::OK, body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(only.value_bytes));
    headers.insert(header::LAST_MODIFIED, date(only.clock));
    if only.expires > 0 {
        headers.insert(EXPIRES, date(only.expires));
    }
    response
}

fn written(origin: &Origin, stored: &Stored, session: &ClusterConnection) -> Response<Body> {
    let mut response = with_status(StatusCode::NO_CONTENT, Body::empty());
    let headers = response.headers_mut();
    if let Some(context) = &stored.context {
        let (tag, context) = tags(context);
        headers.insert(header::ETAG, tag);
        headers.insert(CONTEXT, context);
    }
    headers.insert(SIBLINGS, HeaderValue::from(stored.siblings));
    headers.insert(RECEIPT, receipt(origin, &stored.receipt, session));
    response
}

pub(super) fn with_status(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    // An answer for a key has about as many. Without this the table grows, and is built anew, twice.
    response.headers_mut().reserve(HEADERS);
    response
}

/// Whether `If-None-Match` has the state of a key that a read has found.
fn is_listed(headers: &HeaderMap, context: &Context) -> bool {
    let Some(known) = headers.get(header::IF_NONE_MATCH).and_then(|known| known.to_str().ok()) else { return false };
    let context = context.to_string();
    known.split(',').any(|one| one.trim().trim_start_matches("W/").trim_matches('"') == context || one.trim() == "*")
}

/// The state of a key as an `ETag`, and the same without its quotes.
fn tags(context: &Context) -> (HeaderValue, HeaderValue) {
    let mut tag = String::with_capacity(context.as_bytes().len() * 4 / 3 + 4);
    let _ = write!(tag, "\"{context}\"");
    let tag = Bytes::from(tag);
    let text = tag.slice(1..tag.len() - 1);
    let value = |text| HeaderValue::from_maybe_shared(text).unwrap_or(HeaderValue::from_static(""));
    (value(tag), value(text))
}

fn date(clock: u64) -> HeaderValue {
    /// The last year that dates in headers have.
    const LAST_MS: u64 = 253_402_300_799_000;
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(hlc::wall_ms_of(clock).min(LAST_MS));
    HeaderValue::try_from(httpdate::fmt_http_date(time)).unwrap_or(HeaderValue::from_static(""))
}

fn receipt(origin: &Origin, receipt: &Receipt, session: &ClusterConnection) -> HeaderValue {
    origin.receipt_text(receipt, || {
        let layout = session.layout();
        // Until the client has the coordinator's layout, names are missing.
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
    use axum::http::HeaderMap;
    use dynamo::layout::NodeIndex;
    use server::{config::Config, first_layout};

    use super::{Context, Receipt, dictionary, is_listed, tags};

    #[test]
    fn a_receipt_names_the_nodes() {
        let layout = first_layout(&Config::default(), dynamo::ident::NodeId(1)).unwrap();
        let answered = Receipt { answered: vec![NodeIndex(0)], need: 1, replicas: 1, epoch: 1, ..Receipt::default() };
        let text = "answered=(\"n1\"), need=1, durable=0, replicas=1, stand_ins=0, epoch=1";
        assert_eq!(dictionary(&answered, &layout), text);
        let earlier = Receipt { epoch: 7, repaired: true, ..answered };
        assert!(dictionary(&earlier, &layout).to_str().unwrap().starts_with("answered=(\"?\"), "));
    }

    #[test]
    fn a_caller_that_has_the_value_is_told_so() {
        let context = Context::from_bytes(&b"abc"[..]).unwrap();
        assert_eq!(tags(&context), ("\"YWJj\"".parse().unwrap(), "YWJj".parse().unwrap()));
        let with =
            |known: &'static str| HeaderMap::from_iter([(axum::http::header::IF_NONE_MATCH, known.parse().unwrap())]);
        assert!(is_listed(&with("\"YWJj\""), &context) && is_listed(&with("\"x\", W/\"YWJj\""), &context));
        assert!(!is_listed(&with("\"YWJk\""), &context) && !is_listed(&HeaderMap::new(), &context));
    }
}
