//! The routing table of the HTTP interface, and the browser protections that apply to every route: cross-site requests
//! can't change anything (CSRF), and stored values are never rendered as web pages (XSS).

use std::{rc::Rc, sync::Arc};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::DefaultBodyLimit,
    http::{
        HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header,
        request::Parts, uri::Authority,
    },
    response::IntoResponse,
    routing::{MethodRouter, delete, get, patch, post, put},
};
use dynamo::access::Role;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use tokio::task::JoinSet;
use tower_service::Service;

use super::{
    Gateway, batch,
    call::Call,
    changes, console,
    deadline::Deadline,
    groups::{self, GroupCall},
    health,
    indexes::{self, IndexPath},
    keys, listing,
    memory::{ConnectionMemory, responses_exhausted},
    metrics,
    operators::{self, autopilot, bucket_settings, load, users},
    parameters::{Parameters, Scope, TRACEPARENT},
    problem::Problem,
    received::{read_body, received},
    resources::Resource,
    sessions::{Origin, token_of},
    slots::Kind,
    socket::SocketState,
    streaming::relay,
    transactions,
};
use server::{LocalCaller, TraceSpan, WorkerHandle};

/// The OpenAPI description of the interface.
const OPENAPI: &str = include_str!("openapi.json");

const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The Content Security Policy, which keeps a browser from running a stored value as a page of this site.
const POLICY: HeaderValue = HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'; sandbox");

/// Sent by scripts that handle a 401 themselves, such as the console. A `Basic` challenge would open the browser's dialog over them.
const REQUESTED_WITH: HeaderName = HeaderName::from_static("x-requested-with");

/// Maximum size of a body that may still count as empty: some HTTP libraries send `{}` or `null`, with white space, in
/// place of no body.
const EMPTY_BODY_BYTES_MAX: usize = 16;

const BATCH: &str = "/v1/batch";
const TRANSACTIONS: &str = "/v1/transactions";
const METRICS: &str = "/metrics";
const WHOAMI: &str = "/v1/whoami";
const DESCRIPTION: &str = "/v1/openapi.json";

/// An HTTP method, a URL path and their handler.
type Route = (&'static str, &'static str, MethodRouter<Arc<Gateway>>);

/// Everything that is described in `openapi.json`, except what is served on the workers: single keys, batches,
/// transactions, metrics and `whoami`.
fn routes() -> Vec<Route> {
    vec![
        ("get", "/v1/buckets/{bucket}/keys", get(listing::list)),
        ("get", "/v1/buckets/{bucket}/changes", get(changes::watch)),
        ("get", "/v1/buckets/{bucket}/feed", get(changes::feed)),
        ("get", "/v1/buckets/{bucket}/groups/{group}/keys", get(listing::list_group)),
        ("get", "/v1/buckets/{bucket}/groups/{group}/changes", get(changes::watch)),
        ("get", "/v1/buckets/{bucket}/groups/{group}/count", get(groups::serve)),
        ("post", "/v1/buckets/{bucket}/groups/{group}/trim", post(groups::serve)),
        ("post", "/v1/buckets/{bucket}/groups/{group}/clear", post(groups::serve)),
        ("get", "/v1/buckets/{bucket}/groups/{group}/ranking/top", get(groups::serve)),
        ("get", "/v1/buckets/{bucket}/groups/{group}/ranking/score", get(groups::serve)),
        ("get", "/v1/buckets/{bucket}/groups/{group}/ranking/rank", get(groups::serve)),
        ("get", "/v1/buckets/{bucket}/groups/{group}/ranking/count", get(groups::serve)),
        ("post", "/v1/buckets/{bucket}/groups/{group}/ranking/clear", post(groups::serve)),
        ("get", "/v1/buckets/{bucket}/indexes", get(operators::indexes::list)),
        ("put", "/v1/buckets/{bucket}/indexes/{index}", put(operators::indexes::add)),
        ("delete", "/v1/buckets/{bucket}/indexes/{index}", delete(operators::indexes::remove)),
        ("get", "/v1/buckets/{bucket}/indexes/{index}/keys", get(indexes::list)),
        ("get", "/v1/buckets/{bucket}/indexes/{index}/count", get(indexes::count)),
        ("get", "/v1/buckets/{bucket}/groups/{group}/indexes/{index}/keys", get(indexes::list)),
        ("get", "/v1/buckets/{bucket}/groups/{group}/indexes/{index}/count", get(indexes::count)),
        ("get", "/v1/buckets", get(operators::buckets)),
        ("get", "/v1/buckets/{bucket}", get(operators::one_bucket)),
        ("put", "/v1/buckets/{bucket}", put(bucket_settings::ensure)),
        ("delete", "/v1/buckets/{bucket}", delete(operators::drop_bucket)),
        ("post", "/v1/buckets", post(bucket_settings::create)),
        ("patch", "/v1/buckets/{bucket}", patch(bucket_settings::set)),
        ("put", "/v1/buckets/{bucket}/limits", put(bucket_settings::limit)),
        ("get", "/v1/bucket-settings", get(bucket_settings::list)),
        ("get", "/v1/users", get(users::list)),
        ("post", "/v1/users", post(users::add)),
        ("patch", "/v1/users/{user}", patch(users::change)),
        ("delete", "/v1/users/{user}", delete(users::remove)),
        ("post", "/v1/users/{user}/tokens", post(users::add_token)),
        ("delete", "/v1/users/{user}/tokens/{token}", delete(users::remove_token)),
        ("get", "/v1/load", get(load::history)),
        ("post", "/v1/hot-keys", post(load::hot_keys)),
        ("get", "/v1/slow", get(load::slow)),
        ("get", "/v1/disk", get(load::disk)),
        ("get", "/v1/upgrade", get(operators::upgrade)),
        ("post", "/v1/upgrade/finalize", post(operators::finalize)),
        ("get", "/v1/regions", get(operators::regions)),
        ("get", "/v1/backups", get(operators::backups)),
        ("get", "/v1/autopilot", get(autopilot::status)),
        ("patch", "/v1/autopilot", patch(autopilot::set)),
        ("put", "/v1/autopilot/pause", put(autopilot::pause)),
        ("delete", "/v1/autopilot/pause", delete(autopilot::pause)),
        ("get", "/v1/status", get(operators::status)),
        ("get", "/v1/ring", get(operators::ring)),
        ("get", "/v1/ring/transfers", get(operators::transfers)),
        ("get", "/v1/ring/history", get(operators::history)),
        ("get", "/v1/ring/plan", get(operators::plan)),
        ("post", "/v1/ring/changes", post(operators::stage)),
        ("delete", "/v1/ring/changes", delete(operators::clear)),
        ("post", "/v1/ring/commit", post(operators::commit)),
        ("get", "/v1/repair", get(operators::repairs)),
        ("post", "/v1/repair", post(operators::repair)),
        ("get", "/v1/clients", get(operators::clients)),
        ("put", "/v1/nodes/{node}/drain", put(operators::drain)),
        ("delete", "/v1/nodes/{node}/drain", delete(operators::drain)),
        ("get", "/health/live", get(health::live)),
        ("get", "/health/ready", get(health::ready)),
        ("get", "/health/cluster", get(health::cluster)),
    ]
}

pub(super) fn router(gateway: Arc<Gateway>) -> Router {
    let described = routes().into_iter().fold(Router::new(), |router, (_, path, route)| router.route(path, route));
    described
        .route(DESCRIPTION, get(description))
        .merge(console::routes())
        .fallback(unknown)
        .method_not_allowed_fallback(wrong_method)
        // Each handler has its own limit, and reports it.
        .layer(DefaultBodyLimit::disable())
        .with_state(gateway)
}

async fn description() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI)
}

async fn unknown(uri: Uri) -> Problem {
    Problem::new("not_found", format!("{}: no such route; see /v1/openapi.json", uri.path()))
}

async fn wrong_method(method: Method, uri: Uri) -> Problem {
    method_not_allowed(&method, &uri)
}

fn method_not_allowed(method: &Method, uri: &Uri) -> Problem {
    Problem::new("method_not_allowed", format!("{method} {}: see /v1/openapi.json; nothing was done", uri.path()))
}

/// A connection, and what serves its requests.
pub(super) struct Connection {
    pub(super) gateway: Arc<Gateway>,
    pub(super) router: Router,
    pub(super) origin: Arc<Origin>,
    pub(super) caller: LocalCaller,
    pub(super) memory: ConnectionMemory,
    pub(super) socket: SocketState,
    pub(super) worker: WorkerHandle,
}

impl Connection {
    /// The token of a request; empty if it has none. It is checked when it is used.
    pub(super) fn token(&self, headers: &HeaderMap) -> Result<String, Problem> {
        match headers.get(header::AUTHORIZATION) {
            Some(shown) if !self.gateway.node.is_open() => {
                token_of(shown).inspect_err(|_| self.caller.audit_refusal(None, "a malformed Authorization header"))
            }
            Some(_) | None => Ok(String::new()),
        }
    }

    /// The token of a request whose sender the cluster serves.
    pub(super) fn authenticate(&self, headers: &HeaderMap) -> Result<String, Problem> {
        let token = self.token(headers)?;
        self.caller.authenticate(token.as_bytes())?;
        Ok(token)
    }

    /// Bodies up to this size are sent without a reservation, so that they get through while memory is scarce. An HTTP/1.1 connection has
    /// one response at a time, an HTTP/2 connection hundreds.
    pub(super) fn uncounted_bytes(version: Version) -> usize {
        if version < Version::HTTP_2 { 4 << 10 } else { 512 }
    }
}

/// Answers any request. Those for single keys take a shorter way than the others: most are.
pub(super) async fn serve(connection: &Rc<Connection>, request: Request<Incoming>) -> Response<Body> {
    let (head, body) = request.into_parts();
    connection.caller.introduce(head.headers.get(header::USER_AGENT).map_or(&[], HeaderValue::as_bytes));
    let (version, (body, rest)) = (head.version, received(&head.headers, body));
    let mut response = answer(connection, head, body).await;
    if let Some(rest) = rest
        && !Box::pin(rest.take_in()).await
        && version < Version::HTTP_2
    {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

async fn answer(connection: &Rc<Connection>, mut head: Parts, body: Body) -> Response<Body> {
    let Connection { gateway, origin, .. } = &**connection;
    let mut span = trace(gateway, &mut head);
    let mut slot = None;
    let admitted = check(gateway, origin, &head).and_then(|()| {
        slot = (head.version >= Version::HTTP_2).then(|| gateway.slots.take(kind(head.uri.path()))).transpose()?;
        Ok(())
    });
    let answered = match admitted.map(|()| Resource::of(head.uri.path())) {
        Err(problem) => Err(problem),
        Ok(Some(resource)) => resource.serve(connection, &head, body).await,
        Ok(None) => Box::pin(dispatch(connection, &head, body)).await,
    };
    let mut response = answered.unwrap_or_else(IntoResponse::into_response);
    if response.status() == StatusCode::UNAUTHORIZED && !head.headers.contains_key(REQUESTED_WITH) {
        let basic = HeaderValue::from_static("Basic realm=\"Quorate\", charset=\"UTF-8\"");
        response.headers_mut().append(header::WWW_AUTHENTICATE, basic);
    }
    if head.method == Method::HEAD {
        strip_body(&mut response);
    }
    if let Some(span) = &mut span {
        span.note("http.response.status_code", i64::from(response.status().as_u16()));
        if response.status().is_server_error() {
            span.fail(response.status().canonical_reason().unwrap_or_default());
        }
    }
    if (span.is_some() || slot.is_some()) && response.body().size_hint().exact().is_none() {
        // The work of a batch, watch or list goes on while the response is sent.
        response = response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let _held = (&span, &slot);
                frame
            }))
        });
    }
    let headers = response.headers_mut();
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(POLICY);
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn kind(path: &str) -> Kind {
    match streamed(path) {
        Some(_) => Kind::WatchOrList,
        None if Resource::of(path).is_some() => Kind::Key,
        None => Kind::Other,
    }
}

/// Leaves the length of a body and nothing else. Over HTTP/2 hyper would send the body in answer to HEAD.
fn strip_body(response: &mut Response<Body>) {
    let body = std::mem::take(response.body_mut());
    if let Some(bytes) = body.size_hint().exact().filter(|bytes| *bytes > 0) {
        response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(bytes));
    }
}

/// Answers a request that is not for a single key. Its sender is identified and audited here, where its own address is known.
async fn dispatch(connection: &Rc<Connection>, head: &Parts, mut body: Body) -> Result<Response<Body>, Problem> {
    let (Parts { method, uri, headers, .. }, caller) = (head, &connection.caller);
    let (path, is_read) = (uri.path(), matches!(*method, Method::GET | Method::HEAD));
    let only = |allowed| method_not_allowed(method, uri).with_header(header::ALLOW, HeaderValue::from_static(allowed));
    match path {
        BATCH if *method == Method::POST => return batch::serve(connection, head, body).await,
        TRANSACTIONS if *method == Method::POST => return transactions::commit(connection, head, body).await,
        BATCH | TRANSACTIONS => return Err(only("POST")),
        METRICS | WHOAMI if !is_read => return Err(only("GET, HEAD")),
        METRICS => {
            let token = connection.authenticate(headers)?;
            return count(connection, head, metrics::metrics(connection, token.as_bytes(), uri).await?).await;
        }
        WHOAMI => {
            let token = connection.authenticate(headers)?;
            return count(connection, head, users::whoami(connection, token.as_bytes(), uri)?).await;
        }
        _ if path == DESCRIPTION || !path.starts_with("/v1/") => {
            return count(connection, head, route(connection, head, body).await).await;
        }
        _ => {}
    }
    let token = connection.authenticate(headers)?;
    if let Some(scope) = streamed(path).filter(|_| is_read) {
        let bucket = scope.bucket()?;
        caller.check(token.as_bytes(), Role::Read, &bucket)?;
        caller.count_request(token.as_bytes())?;
        let response = route(connection, head, body).await;
        let is_whole = response.body().size_hint().exact().is_some();
        return Ok(if is_whole { response } else { response.map(|lines| relay(connection, token, bucket, lines)) });
    }
    if let Some(roles) = required_roles(path) {
        let bucket = Scope::routed(uri)?.bucket()?;
        roles.iter().try_for_each(|role| caller.check(token.as_bytes(), *role, &bucket))?;
        caller.count_request(token.as_bytes())?;
    }
    if changes_without_body(method, path) && has_route(connection, head).await {
        keys::refuse_conditions(headers)?;
        let unexpected = || Problem::invalid("this request takes no body; nothing was done");
        let body = std::mem::take(&mut body);
        let (text, _) = read_body(&connection.gateway.memory, headers, body, EMPTY_BODY_BYTES_MAX, unexpected).await?;
        if !matches!(text.trim_ascii(), b"" | b"{}" | b"null") {
            return Err(unexpected());
        }
    }
    let request = format!("{method} {path}");
    if !is_read && caller.may(token.as_bytes(), Role::Operator, "*") {
        caller.audit(token.as_bytes(), &request)?;
    }
    let response = if method.is_safe() {
        route(connection, head, body).await
    } else {
        route_change(connection, head, body).await.into_response()
    };
    if response.status() == StatusCode::FORBIDDEN {
        caller.audit_refusal(Some(&caller.user(token.as_bytes())), &request);
    }
    // What has changed something is answered in any case.
    if is_read { count(connection, head, response).await } else { Ok(response) }
}

/// The roles that a request needs in its bucket, if it reads or deletes many keys and has a single answer.
fn required_roles(path: &str) -> Option<&'static [Role]> {
    match IndexPath::of(path) {
        Some(index) if index.rest == "count" => Some(&[Role::Read]),
        Some(_) | None => GroupCall::of(path).map(GroupCall::roles),
    }
}

/// Answers a request that may change something, unless it is late.
async fn route_change(connection: &Connection, head: &Parts, body: Body) -> Result<Response<Body>, Problem> {
    let Parts { method, uri, .. } = head;
    let Some(call) = GroupCall::of(uri.path()).filter(|call| call.deletes() && *method == Method::POST) else {
        let deadline = Deadline::of(connection, head, None).await?;
        return deadline.run(connection, async { Ok(route(connection, head, body).await) }).await;
    };
    let deadline = Deadline::of(connection, head, Parameters::of(uri, call.parameters())?.timeout).await?;
    // It stays on this worker: after a stall, another thread could delete the next page before it is canceled.
    let request =
        Call { gateway: Arc::clone(&connection.gateway), origin: Arc::clone(&connection.origin), head: head.clone() };
    deadline.run_steps(connection, Box::pin(groups::serve(request))).await
}

/// Whether a route changes something and would ignore a body or a condition that is meant to limit the change.
fn changes_without_body(method: &Method, path: &str) -> bool {
    match *method {
        Method::DELETE => true,
        Method::PUT => path == "/v1/autopilot/pause" || path.starts_with("/v1/nodes/"),
        Method::POST => path == "/v1/upgrade/finalize" || GroupCall::of(path).is_some_and(GroupCall::deletes),
        _ => false,
    }
}

/// False if the router would answer 404 or 405. No route takes OPTIONS, so that only lists the allowed methods.
async fn has_route(connection: &Connection, head: &Parts) -> bool {
    let mut probe = head.clone();
    probe.method = Method::OPTIONS;
    let response = route(connection, &probe, Body::empty()).await;
    let allowed = response.headers().get(header::ALLOW).and_then(|allowed| allowed.to_str().ok());
    response.status() != StatusCode::NOT_FOUND && allowed.is_none_or(|allowed| allowed.contains(head.method.as_str()))
}

/// The path of a list or a watch.
fn streamed(path: &str) -> Option<Scope<'_>> {
    match IndexPath::of(path) {
        Some(index) => (index.rest == "keys").then_some(index.scope),
        None => Scope::of(path).filter(|scope| matches!(scope.rest, "keys" | "changes" | "feed")),
    }
}

/// Counts a complete response until it is sent. Over HTTP/2 it does not wait for memory: hundreds could wait on one connection.
async fn count(connection: &Connection, head: &Parts, response: Response<Body>) -> Result<Response<Body>, Problem> {
    let (parts, body) = response.into_parts();
    let mut bytes = to_bytes(body, usize::MAX).await.map_err(|error| Problem::new("internal", error.to_string()))?;
    if bytes.len() > Connection::uncounted_bytes(head.version) {
        let reservation = match connection.memory.try_reserve(bytes.len()) {
            Some(reservation) => reservation,
            None if head.version < Version::HTTP_2 => connection.memory.reserve(bytes.len()).await?,
            None => return Err(responses_exhausted()),
        };
        bytes = connection.memory.attach(bytes, reservation);
    }
    Ok(Response::from_parts(parts, Body::from(bytes)))
}

/// Answers a request on threads where it may take long. It is cancelled when its connection ends.
async fn route(connection: &Connection, head: &Parts, body: Body) -> Response<Body> {
    let mut request = Request::from_parts(head.clone(), body);
    request.extensions_mut().insert(Arc::clone(&connection.origin));
    let (mut router, mut task) = (connection.router.clone(), JoinSet::new());
    task.spawn_on(async move { router.call(request).await }, &connection.gateway.runtime);
    match task.join_next().await {
        Some(Ok(Ok(response))) => response,
        Some(Err(error)) if error.is_cancelled() => {
            Problem::new("shutting_down", "this node is shutting down; use another node").unknown().into_response()
        }
        Some(Err(_)) | None => {
            let message = "the request failed because of a bug; please report it with the node's log";
            Problem::new("internal", message).unknown().into_response()
        }
    }
}

/// Starts the span of a request for keys. The work that it causes joins the trace through the request's own header.
fn trace(gateway: &Gateway, head: &mut Parts) -> Option<TraceSpan> {
    let given = head.headers.get(TRACEPARENT).and_then(|given| given.to_str().ok())?;
    let route = match head.uri.path() {
        path @ (BATCH | TRANSACTIONS) => path.to_owned(),
        path => Resource::of(path)?.route(Scope::of(path)?.group().is_some()),
    };
    let span = gateway.node.trace(&format!("{} {route}", head.method), given)?;
    let context = HeaderValue::try_from(span.context().to_string()).ok()?;
    head.headers.insert(TRACEPARENT, context);
    Some(span)
}

fn check(gateway: &Gateway, origin: &Origin, head: &Parts) -> Result<(), Problem> {
    if origin.lacks_tls {
        return Err(Problem::invalid("this node accepts only encrypted connections; nothing was done. Use https://"));
    }
    if !matches!(head.method, Method::GET | Method::HEAD) {
        let host = host(&head.uri, &head.headers);
        if is_from_another_site(&head.headers, host.as_deref()) {
            return Err(Problem::new(
                "forbidden",
                "requests from another site's pages are not allowed; nothing was done",
            ));
        }
    }
    // DNS rebinding: a site can point its name at this address, and then send same-origin requests. Where they need no
    // token, only the `Host` header reveals it. The browser can be at any address, such as that of a container bridge.
    let (node, config) = (&gateway.node, gateway.node.config());
    let is_known = |host: String| is_own_name(&host) || config.http.hosts.contains(&host);
    let is_own = || host(&head.uri, &head.headers).is_none_or(is_known);
    let shown = head.headers.get(header::HOST).filter(|_| head.uri.authority().is_none());
    let lacks_token =
        || head.headers.get(header::AUTHORIZATION).is_none_or(|it| token_of(it).is_ok_and(|it| it.is_empty()));
    let is_anonymous = || !config.tls.is_on() && node.has_anonymous_user() && lacks_token();
    if !origin.judged_host(shown, is_own) && (node.is_open() || is_anonymous()) {
        let message = "the cluster has no users or admits `anonymous`, so this node accepts only local host names and those \
             in http.hosts; nothing was done. Add the name in the Host header to http.hosts, or require tokens";
        return Err(Problem::new("misdirected", message));
    }
    Ok(())
}

/// The host that a request is for, without its port.
fn host(uri: &Uri, headers: &HeaderMap) -> Option<String> {
    let named = headers.get(header::HOST).and_then(|host| host.to_str().ok()?.parse::<Authority>().ok());
    let authority = uri.authority().cloned().or(named)?;
    Some(authority.host().trim_matches(['[', ']']).to_ascii_lowercase())
}

fn is_from_another_site(headers: &HeaderMap, host: Option<&str>) -> bool {
    if let Some(site) = headers.get(SITE) {
        return !matches!(site.as_bytes(), b"same-origin" | b"none");
    }
    // Browsers send one of the two with every request that changes something.
    let Some(from) = headers.get(header::ORIGIN) else { return false };
    let from = from.to_str().ok().and_then(|from| from.parse::<Uri>().ok());
    from.as_ref().and_then(Uri::host).map(|from| from.trim_matches(['[', ']']).to_ascii_lowercase()).as_deref() != host
}

/// Whether no site of the internet can have this name.
fn is_own_name(host: &str) -> bool {
    let is_private = |end: &str| host.ends_with(end);
    !host.contains('.')
        || host.parse::<std::net::IpAddr>().is_ok()
        || [".localhost", ".local", ".internal", ".svc"].into_iter().any(is_private)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use axum::http::{HeaderMap, HeaderName, HeaderValue};
    use serde_json::Value;

    use super::{BATCH, METRICS, OPENAPI, Resource, TRANSACTIONS, WHOAMI, is_from_another_site, is_own_name, routes};

    #[test]
    fn every_route_is_described_and_no_other() {
        let description: Value = serde_json::from_str(OPENAPI).unwrap();
        let paths = description["paths"].as_object().unwrap();
        let described: BTreeSet<(String, String)> = paths
            .iter()
            .flat_map(|(path, methods)| {
                methods.as_object().unwrap().keys().map(move |method| (method.clone(), path.clone()))
            })
            .filter(|(method, _)| method != "parameters" && method != "head")
            .collect();
        let keys = Resource::ALL.into_iter().flat_map(|resource| {
            let methods = resource.methods().split(", ").filter(|method| *method != "HEAD");
            methods
                .flat_map(move |method| [false, true].map(|in_group| (method.to_lowercase(), resource.route(in_group))))
        });
        let others = routes().into_iter().map(|(method, path, _)| (method, path));
        let served = others
            .chain([("post", BATCH), ("post", TRANSACTIONS), ("get", METRICS), ("get", WHOAMI)])
            .map(|(method, path)| (method.to_owned(), path.to_owned()))
            .chain(keys)
            .collect();
        assert_eq!(described, served);
    }

    #[test]
    fn only_pages_of_this_node_may_change_something() {
        let with = |name: &'static str, value: &'static str| {
            HeaderMap::from_iter([(HeaderName::from_static(name), HeaderValue::from_static(value))])
        };
        let is_other = |headers| is_from_another_site(&headers, Some("n1"));
        assert!(is_other(with("sec-fetch-site", "cross-site")) && is_other(with("sec-fetch-site", "same-site")));
        assert!(is_other(with("origin", "https://evil.example")) && is_other(with("origin", "null")));
        for fine in [HeaderMap::new(), with("sec-fetch-site", "same-origin"), with("origin", "http://N1:7680")] {
            assert!(!is_other(fine));
        }
    }

    #[test]
    fn names_of_this_machine_are_no_public_ones() {
        for own in ["localhost", "127.0.0.1", "::1", "quorate", "db.internal", "n1.local", "quorate.db.svc"] {
            assert!(is_own_name(own), "{own}");
        }
        assert!(!is_own_name("evil.example") && !is_own_name("127.0.0.1.evil.example"));
    }
}
