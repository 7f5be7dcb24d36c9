//! Keeps one Quorate client for each token with which Redis callers authenticate. The nodes enforce that user's
//! permissions and quotas, and the proxy adds none of its own. A login is valid for a second, and then confirmed again.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, HashMap},
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use quorate::{Client, Error, MemberState, NodeIndex, Url};
use tokio::{
    sync::{Mutex, Semaphore},
    time::{sleep, timeout},
};

use crate::{
    Config,
    metrics::Metrics,
    queue::Queues,
    reply::{Reply, error, try_again},
    rounds::Rounds,
};

/// The maximum number of clients. Each has an I/O thread, and a connection to every node.
const USERS_MAX: usize = 64;

/// The maximum number of clients that connect at once, so that a flood of wrong tokens can't start a flood of threads.
const CONNECTING_MAX: usize = 16;

/// How long a successful login, or the error for callers without a token, is cached before the cluster is asked again.
const LOGIN_KEPT: Duration = Duration::from_secs(1);

/// How long a node may take to confirm a login before the next one is asked too: well above a round trip.
const HEDGE_DELAY: Duration = Duration::from_millis(50);

pub(crate) const CLIENT_NAME: &str = concat!("quorate-redis/", env!("CARGO_PKG_VERSION"));

pub(crate) struct Users {
    /// The clients by token. The empty token stands for callers that send none.
    known: RefCell<HashMap<String, Rc<User>>>,
    /// Callers with the same token take turns. A refusal waits for every node, even a frozen one, so they must not
    /// hold up other tokens.
    turns: RefCell<HashMap<String, Rc<Mutex<()>>>>,
    connecting: Semaphore,
    rounds: Rc<Rounds>,
    metrics: Arc<Metrics>,
    last_anonymous_failure: RefCell<Option<(Instant, Reply)>>,
}

pub(crate) struct User {
    pub(crate) token: String,
    pub(crate) databases: BTreeMap<u16, Rc<Queues>>,
    client: Client,
    confirmation: Cell<Confirmation>,
}

/// A node's statement that it accepts a token.
#[derive(Clone, Copy)]
struct Confirmation {
    at: Instant,
    /// It is asked first next time, so that a frozen node delays only one confirmation.
    node: NodeIndex,
    /// The cluster has no users, so it accepts any token.
    is_cluster_open: bool,
}

impl User {
    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmation.get().at.elapsed() < LOGIN_KEPT
    }

    pub(crate) fn is_cluster_open(&self) -> bool {
        self.confirmation.get().is_cluster_open
    }
}

impl Users {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Self {
        Self {
            known: RefCell::default(),
            turns: RefCell::default(),
            connecting: Semaphore::new(CONNECTING_MAX),
            rounds: Rc::new(Rounds::new()),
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
    pub(crate) fn recall(&self, token: &str) -> Option<Result<Rc<User>, Reply>> {
        match &*self.last_anonymous_failure.borrow() {
            Some((failed_at, reply)) if token.is_empty() && failed_at.elapsed() < LOGIN_KEPT => {
                Some(Err(reply.clone()))
            }
            _ => self.find(token).filter(|user| user.is_confirmed()).map(Ok),
        }
    }

    async fn connect(&self, config: &Config, token: &str, turn: &Mutex<()>) -> Result<Rc<User>, Reply> {
        let waited = timeout(config.timeout, async { (turn.lock().await, self.connecting.acquire().await) }).await;
        let _guards = waited.map_err(|_| try_again("too many callers are logging in"))?;
        if let Some(result) = self.recall(token) {
            return result;
        }
        if let Some(user) = self.find(token) {
            match confirm(&user.client, user.confirmation.get().node, config.timeout).await {
                Ok(confirmation) => {
                    user.confirmation.set(confirmation);
                    return Ok(user);
                }
                Err(Some(Error::Unauthenticated(_))) => drop(self.known.borrow_mut().remove(token)),
                Err(failed) => return Err(unconfirmed(failed)),
            }
        }
        let builder =
            Client::builder().parsed_url(without_credentials(&config.url)).timeout(config.timeout).name(CLIENT_NAME);
        let client = if token.is_empty() { builder } else { builder.token(token) }.connect().await;
        let client = client.map_err(|failed| match failed.code() {
            // The client has not sent the token, and does not quote it.
            "unauthenticated" if failed.message().contains("insecure=true") => failed.into(),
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
        let confirmation = Cell::new(confirm(&client, NodeIndex(0), config.timeout).await.map_err(unconfirmed)?);
        let mut known = self.known.borrow_mut();
        if known.len() >= USERS_MAX {
            known.retain(|token, user| token.is_empty() || Rc::strong_count(user) > 1);
        }
        if known.len() >= USERS_MAX {
            return Err(error(format!("ERR this proxy serves at most {USERS_MAX} tokens at a time")));
        }
        let queues = |bucket| {
            Rc::new(Queues::new(&client, bucket, config.timeout, Rc::clone(&self.rounds), Arc::clone(&self.metrics)))
        };
        let databases = config.databases.iter().map(|(number, database)| (*number, queues(&database.bucket))).collect();
        let user = Rc::new(User { token: token.to_owned(), databases, client, confirmation });
        Ok(Rc::clone(known.entry(token.to_owned()).or_insert(user)))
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

/// Asks the nodes in turn whether they accept a client's token, until one accepts or refuses it. The error is `None` if
/// no node responds in time.
async fn confirm(client: &Client, first: NodeIndex, limit: Duration) -> Result<Confirmation, Option<Error>> {
    let ring = client.cached_ring();
    let members = (0..).map(NodeIndex).zip(&ring.members);
    let serving = members.filter(|(_, member)| matches!(member.state, MemberState::Active | MemberState::Leaving));
    let mut nodes: Vec<NodeIndex> = serving.map(|(index, _)| index).collect();
    nodes.sort_by_key(|node| *node != first);
    let ask = |(turn, node): (u32, NodeIndex)| async move {
        sleep(HEDGE_DELAY * turn).await;
        client.node(node).status().await.map(|status| (node, status))
    };
    let mut asked: FuturesUnordered<_> = (0..).zip(nodes).map(ask).collect();
    let first_verdict = async {
        let mut failure = None;
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(accepted) => return Ok(accepted),
                Err(refusal @ Error::Unauthenticated(_)) => return Err(Some(refusal)),
                Err(failed) => failure = Some(failed),
            }
        }
        Err(failure)
    };
    let (node, status) = timeout(limit, first_verdict).await.map_err(|_| None)??;
    let is_cluster_open = status.counters.iter().any(|it| it.name == "authentication_off" && it.value > 0);
    Ok(Confirmation { at: Instant::now(), node, is_cluster_open })
}

fn unconfirmed(failed: Option<Error>) -> Reply {
    match failed {
        Some(refusal @ Error::Unauthenticated(_)) => refusal.into(),
        Some(_) | None => try_again("no node has confirmed the login; nothing was done"),
    }
}

/// Copies what is known to be harmless, so that a new kind of credential is not lent by accident.
fn without_credentials(own: &Url) -> Url {
    let mut url = Url::default();
    (url.endpoints, url.requires_tls, url.zone) = (own.endpoints.clone(), own.requires_tls, own.zone.clone());
    (url.tls_ca, url.tls_server_name) = (own.tls_ca.clone(), own.tls_server_name.clone());
    url.insecure = own.insecure;
    (url.attempt_timeout, url.connect_timeout) = (own.attempt_timeout, own.connect_timeout);
    (url.idle_timeout, url.max_nodes, url.level) = (own.idle_timeout, own.max_nodes, own.level);
    url
}
