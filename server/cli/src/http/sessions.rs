//! Who asks over HTTP, and the client that acts for them. Requests with the same token share a client, which keeps its connections to the
//! nodes. What a user may do, the nodes decide.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::{Duration, Instant},
};

use axum::http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use dynamo::operation::Receipt;
use tokio::sync::OnceCell;

use super::{Gateway, problem::Problem};
use admin::{
    client::TlsOptions,
    client::{self, ClusterConnection},
};
use server::NodeView;

/// Clients at the same time. Each has a thread and a connection to every node.
const CLIENTS_MAX: usize = 256;

/// A client that nobody has used for so long is closed.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// How often idle clients are looked for, and for how long a connection uses its last client without asking for it again.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// A connection over HTTP.
pub(super) struct Origin {
    pub(super) address: SocketAddr,
    /// The user of the certificate that it has shown.
    user: Option<String>,
    /// The node demands TLS, and the connection has none.
    pub(super) lacks_tls: bool,
    /// The last request's credentials with their client: as a rule the next one has the same.
    last: Mutex<Option<Last>>,
    /// The last `Host`, and whether a site of the internet can't have it.
    host: Mutex<Option<(HeaderValue, bool)>>,
    /// The last receipt that was sent, with its text.
    receipt: Mutex<Option<(Receipt, HeaderValue)>>,
}

struct Last {
    shown: Option<HeaderValue>,
    /// Whether the cluster had no users. The first one that is added makes the credentials matter.
    was_open: bool,
    /// When it was looked up. After a while it is again, so that a client in use does not count as idle.
    at: Instant,
    session: Weak<ClusterConnection>,
}

impl Origin {
    pub(super) fn new(address: SocketAddr, user: Option<String>, lacks_tls: bool) -> Self {
        let (last, host, receipt) = (Mutex::default(), Mutex::default(), Mutex::default());
        Self { address, user, lacks_tls, last, host, receipt }
    }

    /// What `judge` says of a `Host`. As a rule it is the last request's, and was judged then.
    pub(super) fn judged_host(&self, shown: Option<&HeaderValue>, judge: impl FnOnce() -> bool) -> bool {
        let Some(shown) = shown else { return judge() };
        let mut last = lock(&self.host);
        match &*last {
            Some((host, verdict)) if host == shown => *verdict,
            _ => last.insert((shown.clone(), judge())).1,
        }
    }

    /// The text of a receipt. As a rule it is the last one's; `write` returns another's, and whether it will stay the same.
    pub(super) fn receipt_text(&self, given: &Receipt, write: impl FnOnce() -> (HeaderValue, bool)) -> HeaderValue {
        let mut last = lock(&self.receipt);
        if let Some((receipt, text)) = &*last
            && receipt == given
        {
            return text.clone();
        }
        let (text, is_lasting) = write();
        *last = is_lasting.then(|| (given.clone(), text.clone()));
        text
    }
}

pub(super) struct Sessions {
    endpoints: Vec<String>,
    identity: TlsOptions,
    known: Mutex<Known>,
}

struct Known {
    clients: HashMap<String, Entry>,
    /// When idle clients were last looked for.
    looked: Instant,
}

struct Entry {
    session: Arc<OnceCell<Arc<ClusterConnection>>>,
    used: Instant,
}

impl Sessions {
    pub(super) fn new(node: &NodeView) -> Self {
        let tls = &node.config().tls;
        let identity = TlsOptions {
            tls_ca: tls.is_on().then(|| tls.ca.clone()),
            tls_server_name: Some(tls.server_name.clone()),
            ..TlsOptions::default()
        };
        let others = node.config().join.through.iter().cloned();
        let known = Mutex::new(Known { clients: HashMap::new(), looked: Instant::now() });
        Self { endpoints: node.endpoints().into_iter().chain(others).collect(), identity, known }
    }

    /// The client for a token; the empty one is nobody's.
    async fn of(&self, token: String) -> Result<Arc<ClusterConnection>, Problem> {
        let cell = {
            let Known { clients, looked } = &mut *lock(&self.known);
            if looked.elapsed() > LOOK_EVERY {
                *looked = Instant::now();
                clients.retain(|_, entry| entry.used.elapsed() < IDLE_MAX);
            }
            if !clients.contains_key(&token)
                && clients.len() >= CLIENTS_MAX
                && let Some(oldest) = clients.iter().min_by_key(|(_, entry)| entry.used).map(|(token, _)| token.clone())
            {
                clients.remove(&oldest);
            }
            let entry =
                clients.entry(token.clone()).or_insert_with(|| Entry { session: Arc::default(), used: Instant::now() });
            entry.used = Instant::now();
            Arc::clone(&entry.session)
        };
        let connect = || client::connect_for_http(&self.endpoints, &self.identity, token);
        let session = cell.get_or_try_init(|| async { connect().await.map(Arc::new) }).await;
        Ok(Arc::clone(session.map_err(|error| Problem::of(&error))?))
    }
}

impl Gateway {
    /// The client that acts for whoever sent a request with these headers.
    pub(super) async fn session(
        &self,
        origin: &Origin,
        headers: &HeaderMap,
    ) -> Result<Arc<ClusterConnection>, Problem> {
        let (shown, is_open) = (headers.get(AUTHORIZATION), self.node.is_open());
        if let Some(Last { shown: last, was_open, at, session }) = &*lock(&origin.last)
            && at.elapsed() < LOOK_EVERY
            && (last.as_ref(), *was_open) == (shown, is_open)
            && let Some(session) = session.upgrade()
        {
            return Ok(session);
        }
        let token = match (shown, &origin.user) {
            // Whatever somebody sends, it is nobody's token: all share a client.
            _ if is_open => String::new(),
            (Some(shown), _) => {
                let token = token_of(shown)?;
                // Before a client is made for it.
                self.node.check_token(&token).map_err(|failure| Problem::of_failure(&failure))?;
                token
            }
            (None, Some(user)) => self.node.token_for(user).ok_or_else(|| {
                let message = "certificates can't be used over HTTP while cluster.secret has its default; send a token";
                Problem::new("unauthenticated", message)
            })?,
            (None, _) => String::new(),
        };
        let session = Box::pin(self.sessions.of(token)).await?;
        // The token of a certificate changes with the cluster's secret.
        if shown.is_some() || origin.user.is_none() || is_open {
            let (shown, session) = (shown.cloned(), Arc::downgrade(&session));
            *lock(&origin.last) = Some(Last { shown, was_open: is_open, at: Instant::now(), session });
        }
        Ok(session)
    }
}

/// The token in a header: as `Bearer`, or as the password of `Basic`, which browsers and many tools ask for.
pub(super) fn token_of(shown: &HeaderValue) -> Result<String, Problem> {
    let wrong = || Problem::new("unauthenticated", "Authorization: send `Bearer TOKEN`; quorate auth token prints one");
    let (scheme, rest) = shown.to_str().ok().and_then(|text| text.trim().split_once(' ')).ok_or_else(wrong)?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Ok(rest.trim().to_owned());
    }
    let decoded =
        Some(rest).filter(|_| scheme.eq_ignore_ascii_case("basic")).and_then(|it| STANDARD.decode(it.trim()).ok());
    let text = decoded.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(wrong)?;
    text.split_once(':').map(|(_, password)| password.to_owned()).ok_or_else(wrong)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::{Origin, Receipt, token_of};

    #[test]
    fn what_a_connection_repeats_is_made_once() {
        let origin = Origin::new("127.0.0.1:1".parse().unwrap(), None, false);
        let judged = |host, is_own: bool| origin.judged_host(Some(&HeaderValue::from_static(host)), || is_own);
        assert!(judged("n1", true) && judged("n1", false), "the same host is judged once");
        assert!(!judged("evil.example", false) && !judged("evil.example", true));
        assert!(origin.judged_host(None, || true) && !origin.judged_host(None, || false));

        let text = |epoch, written, is_lasting| {
            let receipt = Receipt { epoch, ..Receipt::default() };
            origin.receipt_text(&receipt, || (HeaderValue::from_static(written), is_lasting))
        };
        assert_eq!(
            [text(1, "a", true), text(1, "b", true), text(2, "c", false), text(2, "d", true)],
            ["a", "a", "c", "d"]
        );
    }

    #[test]
    fn tokens_come_in_both_usual_forms() {
        let token = |shown| token_of(&HeaderValue::from_static(shown)).ok();
        assert_eq!(token("Bearer ann.secret").as_deref(), Some("ann.secret"));
        assert_eq!(token("bearer  ann.secret ").as_deref(), Some("ann.secret"));
        // ann:ann.secret
        assert_eq!(token("Basic YW5uOmFubi5zZWNyZXQ=").as_deref(), Some("ann.secret"));
        for wrong in ["ann.secret", "Basic ann.secret", "Digest YW5uOmFubi5zZWNyZXQ=", ""] {
            assert_eq!(token(wrong), None, "{wrong}");
        }
    }
}
