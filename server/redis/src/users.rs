//! One client for each token. The nodes enforce its rights and quotas, and the proxy adds none of its own.

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    rc::Rc,
};

use quorate::{Client, Url};
use tokio::sync::Mutex;

use crate::{
    Config,
    queue::Queues,
    reply::{Reply, error},
};

/// Each has an I/O thread, and a connection to every node.
const USERS_MAX: usize = 64;

pub(crate) const CLIENT_NAME: &str = concat!("quorate-redis/", env!("CARGO_PKG_VERSION"));

pub(crate) struct Users {
    /// By token; the empty one is for callers that send none.
    known: RefCell<HashMap<String, Rc<User>>>,
    /// Clients connect one at a time, so a flood of wrong tokens starts no flood of threads.
    connecting: Mutex<()>,
}

pub(crate) struct User {
    pub(crate) databases: BTreeMap<u16, Rc<Queues>>,
}

impl Users {
    pub(crate) fn new() -> Self {
        Self { known: RefCell::default(), connecting: Mutex::new(()) }
    }

    /// The user of callers without a token, if the cluster is known to admit them.
    pub(crate) fn anonymous(&self) -> Option<Rc<User>> {
        self.known.borrow().get("").cloned()
    }

    pub(crate) async fn log_in(&self, config: &Config, token: &str) -> Result<Rc<User>, Reply> {
        let known = || self.known.borrow().get(token).cloned();
        if let Some(user) = known() {
            return Ok(user);
        }
        let _turn = self.connecting.lock().await;
        if let Some(user) = known() {
            return Ok(user);
        }
        let builder =
            Client::builder().parsed_url(without_credentials(&config.url)).timeout(config.timeout).name(CLIENT_NAME);
        let client = if token.is_empty() { builder } else { builder.token(token) }.connect().await;
        let client = client.map_err(|failed| match failed.code() {
            // An error about its form might quote the token.
            "unauthenticated" | "invalid_request" if !token.is_empty() => {
                error("WRONGPASS invalid username-password pair: the password must be a Quorate token")
            }
            _ => failed.into(),
        })?;
        let mut known = self.known.borrow_mut();
        if known.len() >= USERS_MAX {
            known.retain(|token, user| token.is_empty() || Rc::strong_count(user) > 1);
        }
        if known.len() >= USERS_MAX {
            return Err(error(format!("ERR this proxy serves at most {USERS_MAX} tokens at a time")));
        }
        let queues = |bucket| Rc::new(Queues::new(&client, bucket, config.timeout));
        let databases = config.databases.iter().map(|(number, database)| (*number, queues(&database.bucket))).collect();
        Ok(Rc::clone(known.entry(token.to_owned()).or_insert(Rc::new(User { databases }))))
    }

    /// Makes the next login with this user's token ask the cluster again.
    pub(crate) fn forget(&self, user: &Rc<User>) {
        self.known.borrow_mut().retain(|_, known| !Rc::ptr_eq(known, user));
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
