//! Extracts a request's credentials, and pools the cluster clients for requests that this node's coordinator can't
//! serve directly: lists, watches, session tokens, operators' requests, and failover to other nodes.
//!
//! Requests with the same access token, address and `User-Agent` share a client, which nodes report as that caller. It
//! is closed when it is idle or the token is no longer valid.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use admin::client::{self, ClusterConnection, TlsOptions};
use axum::http::{
    HeaderMap, HeaderValue,
    header::{AUTHORIZATION, USER_AGENT},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use daemon::NodeView;
use dynamo::operation::Receipt;
use parking_lot::Mutex;
use tokio::{sync::OnceCell, time::sleep};

use super::{Gateway, problem::Problem};

/// Maximum number of open cluster clients. Each has a thread and connections to the nodes, and takes about 2 MiB, so
/// this and the next limit are scaled down on a node with little memory.
const CLIENTS_MAX: usize = 256;

/// With this many clients open, further callers share one for each token, so that a large fleet needs no more threads.
const OWN_CLIENTS_MAX: usize = 32;

/// The `User-Agent` under which nodes report the callers that share a client.
const OTHER_CALLERS: &str = "other callers";

/// Nodes report no more of a `User-Agent`, and truncate a client's name, which must keep the signed address after it.
const AGENT_BYTES_MAX: usize = 64;

/// An unused client is closed after this time, which is longer than the console's polling interval.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// How often a pooled client's token is revalidated: more often than the client itself would re-authenticate.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The remote end of an HTTP connection.
pub(super) struct Origin {
    pub(super) address: SocketAddr,
    /// The user named by its client certificate.
    user: Option<String>,
    /// True if the node requires TLS but the connection is plaintext.
    pub(super) lacks_tls: bool,
    /// Cache of the last `Host` header, and whether it is a name that no foreign site can have.
    host: Mutex<Option<(HeaderValue, bool)>>,
    /// Cache of the last receipt (the list of nodes that responded) that was sent, with its header text.
    receipt: Mutex<Option<(Receipt, HeaderValue)>>,
}

impl Origin {
    pub(super) fn new(address: SocketAddr, user: Option<String>, lacks_tls: bool) -> Self {
        Self { address, user, lacks_tls, host: Mutex::default(), receipt: Mutex::default() }
    }

    /// Returns `judge`'s verdict on a `Host` header. It is cached, because the header usually equals that of the
    /// previous request.
    pub(super) fn judged_host(&self, shown: Option<&HeaderValue>, judge: impl FnOnce() -> bool) -> bool {
        let Some(shown) = shown else { return judge() };
        let mut last = self.host.lock();
        match &*last {
            Some((host, verdict)) if host == shown => *verdict,
            _ => last.insert((shown.clone(), judge())).1,
        }
    }

    /// Returns the header text of a receipt, usually from the cache. On a miss, `write` returns the text and whether it
    /// may be cached.
    pub(super) fn receipt_text(&self, given: &Receipt, write: impl FnOnce() -> (HeaderValue, bool)) -> HeaderValue {
        let mut last = self.receipt.lock();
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
    identity: TlsOptions,
    clients: Arc<Mutex<Clients>>,
}

struct Clients {
    /// By token and caller. The empty token is anonymous.
    entries: HashMap<String, Entry>,
    count_max: usize,
    own_count_max: usize,
}

type Slot = OnceCell<Arc<ClusterConnection>>;

struct Entry {
    slot: Arc<Slot>,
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
        let memory = node.config().memory;
        let clients = Clients::new(memory.scale(CLIENTS_MAX), memory.scale(OWN_CLIENTS_MAX));
        Self { identity, clients: Arc::new(Mutex::new(clients)) }
    }
}

impl Gateway {
    /// The client that acts for the sender of a request with these headers.
    pub(super) async fn session(
        &self,
        origin: &Origin,
        headers: &HeaderMap,
    ) -> Result<Arc<ClusterConnection>, Problem> {
        self.client_for(origin, headers, false).await
    }

    /// Like `session`, for administrative requests, which nodes log with the sender's address. Addresses never share
    /// a client.
    pub(super) async fn audited_session(
        &self,
        origin: &Origin,
        headers: &HeaderMap,
    ) -> Result<Arc<ClusterConnection>, Problem> {
        self.client_for(origin, headers, true).await
    }

    async fn client_for(
        &self,
        origin: &Origin,
        headers: &HeaderMap,
        is_audited: bool,
    ) -> Result<Arc<ClusterConnection>, Problem> {
        let (shown, was_open) = (headers.get(AUTHORIZATION), self.node.is_open());
        let token = match (shown, &origin.user) {
            // Without users tokens mean nothing, and all callers share a client.
            _ if was_open => self.node.token_without_users(origin.address.ip())?,
            (Some(shown), _) => {
                let token = token_of(shown)?;
                self.node.check_token(&token)?;
                token
            }
            (None, Some(user)) => self.node.token_for(user).ok_or_else(|| {
                let message = "client certificates can't be used over HTTP until cluster.secret is set; send a token";
                Problem::new("unauthenticated", message)
            })?,
            (None, _) => String::new(),
        };
        let suffix_of = |agent: &str, address: IpAddr| format!(" {agent}{}", self.node.forwarded_for(&token, address));
        let mut suffix = suffix_of(&agent_of(headers), origin.address.ip());
        if !self.sessions.clients.lock().has_room_for_own(&format!("{token}{suffix}")) {
            let address = if is_audited { origin.address.ip() } else { Ipv4Addr::UNSPECIFIED.into() };
            suffix = suffix_of(OTHER_CALLERS, address);
        }
        let key = format!("{token}{suffix}");
        let (slot, is_new) = self.sessions.clients.lock().slot(&key)?;
        if is_new {
            let (node, checked) = (self.node.clone(), (shown.is_some() && !was_open).then(|| token.clone()));
            let is_valid = move || {
                node.is_open() == was_open && checked.as_ref().is_none_or(|token| node.check_token(token).is_ok())
            };
            let clients = Arc::clone(&self.sessions.clients);
            self.runtime.spawn(expire(clients, key, Arc::downgrade(&slot), is_valid));
        }
        let connect = || async move {
            let mut endpoints = self.node.endpoints();
            endpoints.extend_from_slice(&self.node.config().join.through);
            client::connect_for_http(&endpoints, &self.sessions.identity, token, &suffix).await.map(Arc::new)
        };
        let session = Arc::clone(slot.get_or_try_init(connect).await?);
        Ok(session)
    }
}

impl Clients {
    fn new(count_max: usize, own_count_max: usize) -> Self {
        Self { entries: HashMap::new(), count_max, own_count_max }
    }

    fn has_room_for_own(&self, key: &str) -> bool {
        self.entries.len() < self.own_count_max || self.entries.contains_key(key)
    }

    /// The slot of a token, and whether it is new. At the limit it replaces the client that has been idle longest.
    fn slot(&mut self, token: &str) -> Result<(Arc<Slot>, bool), Problem> {
        if let Some(entry) = self.entries.get_mut(token) {
            entry.used = Instant::now();
            return Ok((Arc::clone(&entry.slot), false));
        }
        if self.entries.len() >= self.count_max {
            let idle = self.entries.iter().filter(|(_, entry)| entry.is_idle()).min_by_key(|(_, entry)| entry.used);
            let oldest = idle.map(|(token, _)| token.clone()).ok_or_else(|| {
                Problem::overloaded(
                    "this node has reached its limit of tokens in concurrent use; nothing was done. Back off and \
                     try again",
                )
            })?;
            self.entries.remove(&oldest);
        }
        let slot = Arc::new(Slot::new());
        self.entries.insert(token.to_owned(), Entry { slot: Arc::clone(&slot), used: Instant::now() });
        Ok((slot, true))
    }

    /// Removes a client that is invalid or has been idle for too long. Returns whether it is gone.
    fn expire(&mut self, token: &str, slot: &Weak<Slot>, is_valid: bool, now: Instant) -> bool {
        let Some(entry) = self.entries.get(token).filter(|entry| Arc::as_ptr(&entry.slot) == slot.as_ptr()) else {
            return true;
        };
        let has_expired = !is_valid || entry.is_idle() && now >= entry.used + IDLE_MAX;
        if has_expired {
            self.entries.remove(token);
        }
        has_expired
    }
}

impl Entry {
    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.slot) == 1 && self.slot.get().is_none_or(|session| Arc::strong_count(session) == 1)
    }
}

async fn expire(clients: Arc<Mutex<Clients>>, token: String, slot: Weak<Slot>, is_valid: impl Fn() -> bool) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if clients.lock().expire(&token, &slot, is_valid(), Instant::now()) {
            return;
        }
    }
}

fn agent_of(headers: &HeaderMap) -> String {
    let agent = headers.get(USER_AGENT).map(|agent| String::from_utf8_lossy(agent.as_bytes()));
    let agent = agent.unwrap_or_default();
    agent.char_indices().take_while(|(at, _)| *at < AGENT_BYTES_MAX).map(|(_, character)| character).collect()
}

/// The token in a header: as `Bearer`, or as the password of `Basic`, which browsers and many tools ask for.
pub(super) fn token_of(shown: &HeaderValue) -> Result<String, Problem> {
    let wrong = || {
        Problem::new(
            "unauthenticated",
            "Authorization: expected `Bearer TOKEN`; create a token with quorate auth token",
        )
    };
    let (scheme, rest) = shown.to_str().ok().and_then(|text| text.trim().split_once(' ')).ok_or_else(wrong)?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Ok(rest.trim().to_owned());
    }
    let decoded = STANDARD.decode(rest.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"));
    let text = decoded.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(wrong)?;
    text.split_once(':').map(|(_, password)| password.to_owned()).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::{Arc, CLIENTS_MAX, Clients, IDLE_MAX, Instant, Origin, Receipt, token_of};

    #[test]
    fn clients_are_bounded_and_only_idle_ones_are_replaced() {
        let mut clients = Clients::new(CLIENTS_MAX, 1);
        let mut in_use: Vec<_> = (0..CLIENTS_MAX).map(|token| clients.slot(&token.to_string()).unwrap()).collect();
        assert!(clients.slot("another").is_err());
        in_use.pop();
        assert!(clients.slot("another").is_ok());
        assert_eq!(clients.entries.len(), CLIENTS_MAX);
    }

    #[test]
    fn a_client_expires_when_it_is_idle_or_its_token_is_invalid() {
        let mut clients = Clients::new(CLIENTS_MAX, 1);
        let [idle, busy] = ["idle", "busy"].map(|token| clients.slot(token).unwrap().0);
        let (weak_idle, weak_busy, now) = (Arc::downgrade(&idle), Arc::downgrade(&busy), Instant::now());
        drop(idle);
        assert!(!clients.expire("idle", &weak_idle, true, now));
        assert!(clients.expire("idle", &weak_idle, true, now + IDLE_MAX));
        assert!(!clients.expire("busy", &weak_busy, true, now + IDLE_MAX));
        assert!(clients.expire("busy", &weak_busy, false, now) && clients.entries.is_empty());
    }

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
