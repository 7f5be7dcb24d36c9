//! Keeps one Quorate client for each token with which Redis callers authenticate. The nodes enforce that user's
//! permissions and quotas, and the proxy adds none of its own.

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use quorate::{Client, Url};
use tokio::{
    sync::{Mutex, Semaphore},
    time::timeout,
};

use crate::{
    Config,
    metrics::Metrics,
    queue::Queues,
    reply::{Reply, error, try_again},
};

/// The maximum number of clients. Each has an I/O thread, and a connection to every node.
const USERS_MAX: usize = 64;

/// The maximum number of clients that connect at once, so that a flood of wrong tokens can't start a flood of threads.
const CONNECTING_MAX: usize = 16;

/// How long the error for callers without a token is cached before the cluster is asked again.
const FAILURE_KEPT: Duration = Duration::from_secs(1);

pub(crate) const CLIENT_NAME: &str = concat!("quorate-redis/", env!("CARGO_PKG_VERSION"));

pub(crate) struct Users {
    /// The clients by token. The empty token stands for callers that send none.
    known: RefCell<HashMap<String, Rc<User>>>,
    /// Callers with the same token take turns. A refusal waits for every node, even a frozen one, so they must not
    /// hold up other tokens.
    turns: RefCell<HashMap<String, Rc<Mutex<()>>>>,
    connecting: Semaphore,
    metrics: Arc<Metrics>,
    last_anonymous_failure: RefCell<Option<(Instant, Reply)>>,
}

pub(crate) struct User {
    pub(crate) databases: BTreeMap<u16, Rc<Queues>>,
}

impl Users {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Self {
        Self {
            known: RefCell::default(),
            turns: RefCell::default(),
            connecting: Semaphore::new(CONNECTING_MAX),
            metrics,
            last_anonymous_failure: RefCell::default(),
        }
    }

    /// The user of callers without a token, if the cluster is known to admit them.
    pub(crate) fn anonymous(&self) -> Option<Rc<User>> {
        self.find("")
    }

    pub(crate) async fn log_in(&self, config: &Config, token: &str) -> Result<Rc<User>, Reply> {
        if let Some(result) = self.recall(token) {
            return result;
        }
        let turn = Rc::clone(self.turns.borrow_mut().entry(token.to_owned()).or_default());
        let result = self.connect(config, token, &turn).await;
        // The other reference is the map's.
        if Rc::strong_count(&turn) == 2 {
            self.turns.borrow_mut().remove(token);
        }
        result
    }

    /// The result of an earlier login, if it still holds.
    fn recall(&self, token: &str) -> Option<Result<Rc<User>, Reply>> {
        match &*self.last_anonymous_failure.borrow() {
            Some((failed_at, reply)) if token.is_empty() && failed_at.elapsed() < FAILURE_KEPT => {
                Some(Err(reply.clone()))
            }
            _ => self.find(token).map(Ok),
        }
    }

    async fn connect(&self, config: &Config, token: &str, turn: &Mutex<()>) -> Result<Rc<User>, Reply> {
        let waited = timeout(config.timeout, async { (turn.lock().await, self.connecting.acquire().await) }).await;
        let _guards = waited.map_err(|_| try_again("too many callers are logging in"))?;
        if let Some(result) = self.recall(token) {
            return result;
        }
        let builder =
            Client::builder().parsed_url(without_credentials(&config.url)).timeout(config.timeout).name(CLIENT_NAME);
        let client = if token.is_empty() { builder } else { builder.token(token) }.connect().await;
        let client = client.map_err(|failed| match failed.code() {
            // Hide the original error: a message about a malformed token might quote it.
            "unauthenticated" | "invalid_request" if !token.is_empty() => {
                error("WRONGPASS invalid username-password pair: the password must be a Quorate token")
            }
            _ => failed.into(),
        });
        if let (Err(reply), "") = (&client, token) {
            self.last_anonymous_failure.replace(Some((Instant::now(), reply.clone())));
        }
        let client = client?;
        let mut known = self.known.borrow_mut();
        if known.len() >= USERS_MAX {
            known.retain(|token, user| token.is_empty() || Rc::strong_count(user) > 1);
        }
        if known.len() >= USERS_MAX {
            return Err(error(format!("ERR this proxy serves at most {USERS_MAX} tokens at a time")));
        }
        let queues = |bucket| Rc::new(Queues::new(&client, bucket, config.timeout, Arc::clone(&self.metrics)));
        let databases = config.databases.iter().map(|(number, database)| (*number, queues(&database.bucket))).collect();
        Ok(Rc::clone(known.entry(token.to_owned()).or_insert(Rc::new(User { databases }))))
    }

    /// A token may have been revoked, or a cluster have got its first user. The next login then asks the cluster again.
    fn find(&self, token: &str) -> Option<Rc<User>> {
        let mut known = self.known.borrow_mut();
        if known.get(token)?.databases.values().any(|queues| queues.is_rejected.get()) {
            known.remove(token);
        }
        known.get(token).cloned()
    }
}

/// Copies what is known to be harmless, so that a new kind of credential is not lent by accident.
fn without_credentials(own: &Url) -> Url {
    let mut url = Url::default();
    (url.endpoints, url.requires_tls, url.zone) = (own.endpoints.clone(), own.requires_tls, own.zone.clone());
    (url.tls_ca, url.tls_server_name) = (own.tls_ca.clone(), own.tls_server_name.clone());
    (url.attempt_timeout, url.connect_timeout) = (own.attempt_timeout, own.connect_timeout);
    (url.idle_timeout, url.max_nodes, url.level) = (own.idle_timeout, own.max_nodes, own.level);
    url
}
