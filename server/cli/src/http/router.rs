//! All addresses of the HTTP interface, and what holds for each of them: no other site may change anything through a browser, and nothing that
//! users have stored is taken for a page.

use std::{sync::Arc, task::Poll};

use axum::{
    Router,
    body::Body,
    extract::DefaultBodyLimit,
    http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, Uri, Version, header, uri::Authority},
    response::IntoResponse,
    routing::{MethodRouter, delete, get, post, put},
};
use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Incoming};
use tokio::{runtime::Handle, sync::mpsc, task::JoinSet};
use tower_service::Service;

use super::{
    Gateway, batch, changes, console, keys, listing, metrics, operators, parameters::TRACEPARENT, problem::Problem,
    received::received, sessions::Origin,
};
use server::{LocalCaller, TraceSpan};

/// The description of the interface for programs.
const OPENAPI: &str = include_str!("openapi.json");

const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Whoever opens a value in a browser must see bytes, not a page of this site.
const POLICY: HeaderValue = HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'; sandbox");

const BATCH: &str = "/v1/batch";

/// A method with its address.
type Route = (&'static str, &'static str, MethodRouter<Arc<Gateway>>);

/// Everything that is described in `openapi.json`, except single keys.
fn routes() -> Vec<Route> {
    vec![
        ("get", "/v1/buckets/{bucket}/keys", get(listing::list)),
        ("get", "/v1/buckets/{bucket}/changes", get(changes::watch)),
        ("post", BATCH, post(batch::carry_out)),
        ("get", "/v1/buckets", get(operators::buckets)),
        ("get", "/v1/buckets/{bucket}", get(operators::one_bucket)),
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
        ("get", "/metrics", get(metrics::metrics)),
        ("get", "/health/live", get(operators::live)),
        ("get", "/health/ready", get(operators::ready)),
    ]
}

pub(super) fn router(gateway: Arc<Gateway>) -> Router {
    let described = routes().into_iter().fold(Router::new(), |router, (_, path, route)| router.route(path, route));
    described
        .route("/v1/openapi.json", get(description))
        .merge(console::routes())
        .fallback(unknown)
        .method_not_allowed_fallback(wrong_method)
        // Each handler has its own limit, and says it.
        .layer(DefaultBodyLimit::disable())
        .with_state(gateway)
}

async fn description() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI)
}

async fn unknown(uri: Uri) -> Problem {
    Problem::new("not_found", format!("{}: no such address; /v1/openapi.json describes all of them", uri.path()))
}

async fn wrong_method(method: Method, uri: Uri) -> Problem {
    Problem::new("method_not_allowed", format!("{method} {}: see /v1/openapi.json; nothing was done", uri.path()))
}

/// A connection, and what serves its requests.
pub(super) struct Connection {
    pub(super) gateway: Arc<Gateway>,
    pub(super) router: Router,
    pub(super) origin: Arc<Origin>,
    pub(super) caller: LocalCaller,
}

/// Answers any request. Those for single keys take a shorter way than the others: most are.
pub(super) async fn serve(connection: &Connection, request: Request<Incoming>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let (version, (body, rest)) = (head.version, received(&head.headers, body));
    let mut response = answer(connection, Request::from_parts(head, body)).await;
    if let Some(rest) = rest
        && !Box::pin(rest.take_in()).await
        && version < Version::HTTP_2
    {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

async fn answer(connection: &Connection, mut request: Request<Body>) -> Response<Body> {
    let Connection { gateway, origin, .. } = connection;
    let is_stream = request.uri().path() == BATCH;
    let mut span = trace(gateway, &mut request);
    let mut response = match check(gateway, origin, &request) {
        Err(problem) => problem.into_response(),
        Ok(()) if keys::is_key(request.uri().path()) => {
            keys::serve(connection, request).await.unwrap_or_else(IntoResponse::into_response)
        }
        Ok(()) => Box::pin(route(connection, request)).await,
    };
    if let Some(span) = &mut span {
        span.note("http.response.status_code", i64::from(response.status().as_u16()));
        if response.status().is_server_error() {
            span.fail(response.status().canonical_reason().unwrap_or_default());
        }
    }
    if let Some(span) = span.filter(|_| is_stream) {
        // Its operations are carried out while the answer is sent.
        response = response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let _part = &span;
                frame
            }))
        });
    }
    let headers = response.headers_mut();
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(POLICY);
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Answers a request on threads where it may take long. It ends if the caller goes away.
async fn route(connection: &Connection, mut request: Request<Body>) -> Response<Body> {
    request.extensions_mut().insert(Arc::clone(&connection.origin));
    let (mut router, mut task) = (connection.router.clone(), JoinSet::new());
    task.spawn_on(async move { router.call(request).await }, &connection.gateway.runtime);
    match task.join_next().await {
        Some(Ok(Ok(response))) => response.map(|body| elsewhere(body, &connection.gateway.runtime)),
        Some(Err(error)) if error.is_cancelled() => {
            Problem::new("shutting_down", "this node is stopping; ask another one").unknown().into_response()
        }
        Some(Err(_)) | None => {
            let message = "a bug ended this request; please report it with the log of the node";
            Problem::new("internal", message).unknown().into_response()
        }
    }
}

/// A body that is made on these threads while it is sent, unless it is ready.
fn elsewhere(body: Body, runtime: &Handle) -> Body {
    /// Parts that are made before the caller takes them.
    const AHEAD: usize = 16;
    if body.size_hint().exact().is_some() {
        return body;
    }
    let (sender, mut receiver) = mpsc::channel(AHEAD);
    runtime.spawn(async move {
        let mut body = body;
        let send = async {
            while let Some(part) = body.frame().await {
                sender.send(Some(part)).await?;
            }
            sender.send(None).await
        };
        // An error says that the caller has gone, as does the end of the receiver.
        tokio::select! {
            _ = send => {}
            () = sender.closed() => {}
        }
    });
    let mut has_ended = false;
    Body::new(StreamBody::new(stream::poll_fn(move |context| {
        if has_ended {
            return Poll::Ready(None);
        }
        receiver.poll_recv(context).map(|part| {
            // Without its end an answer must not look whole.
            let part = part.unwrap_or_else(|| Some(Err(axum::Error::new("the answer was cut off"))));
            has_ended = !matches!(part, Some(Ok(_)));
            part
        })
    })))
}

/// The part of a trace that a request for keys is. What it causes becomes part of the trace by the request's own header.
fn trace(gateway: &Gateway, request: &mut Request<Body>) -> Option<TraceSpan> {
    let given = request.headers().get(TRACEPARENT).and_then(|given| given.to_str().ok())?;
    let route = match request.uri().path() {
        path if keys::is_key(path) => "/v1/buckets/{bucket}/keys/{key}",
        BATCH => BATCH,
        _ => return None,
    };
    let span = gateway.node.trace(&format!("{} {route}", request.method()), given)?;
    let context = HeaderValue::try_from(span.context().to_string()).ok()?;
    request.headers_mut().insert(TRACEPARENT, context);
    Some(span)
}

fn check(gateway: &Gateway, origin: &Origin, request: &Request<Body>) -> Result<(), Problem> {
    if origin.lacks_tls {
        return Err(Problem::invalid("this node takes only encrypted connections; use https://, and nothing was done"));
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let host = host(request.uri(), request.headers());
        if is_from_another_site(request.headers(), host.as_deref()) {
            return Err(Problem::new("forbidden", "a page of another site has sent this; nothing was done"));
        }
    }
    // A site can have its name lead here, and then ask as if it were this one. With users it has no token; without, only the name tells.
    let is_own = || host(request.uri(), request.headers()).as_deref().is_none_or(is_own_name);
    let shown = request.headers().get(header::HOST).filter(|_| request.uri().authority().is_none());
    if origin.address.ip().is_loopback() && gateway.node.is_open() && !origin.judged_host(shown, is_own) {
        let message = "the cluster has no users, so this node answers here only to names of this machine, not to public ones. Add users \
                       (quorate auth add), or have the proxy send `Host: localhost`; nothing was done";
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
        || [".localhost", ".local", ".internal"].into_iter().any(is_private)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use axum::http::{HeaderMap, HeaderName, HeaderValue};
    use serde_json::Value;

    use super::{OPENAPI, is_from_another_site, is_own_name, routes};
    use crate::http::keys::METHODS;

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
        let keys = METHODS.map(|method| (method, "/v1/buckets/{bucket}/keys/{key}"));
        let others = routes().into_iter().map(|(method, path, _)| (method, path));
        let served = others.chain(keys).map(|(method, path)| (method.to_owned(), path.to_owned())).collect();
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
        for own in ["localhost", "127.0.0.1", "::1", "quorate", "db.internal", "n1.local"] {
            assert!(is_own_name(own), "{own}");
        }
        assert!(!is_own_name("evil.example") && !is_own_name("127.0.0.1.evil.example"));
    }
}
