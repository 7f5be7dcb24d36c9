//! Looks up host names with the system's resolver, so that a slow name server is not mistaken for a dead node.
//!
//! A lookup continues after its callers have timed out, and the next attempt to connect uses its answer. While a later
//! lookup is slow, the previous answer stands in for it (as in RFC 8767). This is not a cache that saves lookups: while
//! the name server is fast, a changed address is used within a second.

#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    io,
    net::{SocketAddr, ToSocketAddrs},
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};

/// How long an answer is used without another lookup: long enough for the connections that a caller opens right after
/// it has waited for one.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// How long a lookup may take before the previous answer is used: a small part of every timeout for connecting.
const STALE_AFTER: Duration = Duration::from_millis(100);

/// The most names that are looked up in advance, because each lookup takes a thread.
const PREFETCHED_MAX: usize = 64;

const REMEDY: &str = "check the name, and the name servers in /etc/resolv.conf";

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Resolves `host:port` addresses. Clones share their lookups.
#[derive(Clone)]
pub struct Resolver {
    names: Arc<Mutex<HashMap<String, watch::Sender<Name>>>>,
    look_up: Arc<LookUp>,
}

/// What is known about one address.
#[derive(Default)]
struct Name {
    /// The last answer, and when it arrived.
    answer: Option<(Vec<SocketAddr>, Instant)>,
    /// Why the last lookup failed.
    failure: Option<(io::ErrorKind, String)>,
    /// When the lookup in flight began.
    began: Option<Instant>,
}

impl Resolver {
    /// How long a caller waits for a lookup. The system waits 5 s for each name server that is down, and may do so for
    /// each search domain.
    pub const TIMEOUT: Duration = Duration::from_secs(30);

    /// How long [`Resolver::prefetch`] waits: enough for two name servers that are down.
    pub const PREFETCH_TIMEOUT: Duration = Duration::from_secs(12);

    /// The resolver that a node's threads share. A process that may fork must not use it, because the child would wait
    /// for the parent's lookups.
    pub fn global() -> &'static Self {
        static GLOBAL: LazyLock<Resolver> = LazyLock::new(Resolver::default);
        &GLOBAL
    }

    /// Returns the socket addresses of `host:port`.
    ///
    /// # Errors
    /// If the lookup fails, or is still in flight after `limit` (`TimedOut`). The text names the lookup as the cause.
    pub async fn resolve(&self, address: &str, limit: Duration) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let mut name = self.begin(address);
        let stale_at = name.borrow().stale_at();
        let ended = name.wait_for(|name| name.began.is_none());
        match stale_at {
            Some(stale_at) => drop(timeout_at(stale_at, ended).await),
            None => drop(timeout(limit, ended).await),
        }
        let name = name.borrow();
        match (&name.answer, &name.failure) {
            (_, Some((kind, why))) if name.began.is_none() => Err(io::Error::new(*kind, failed(address, why))),
            (Some((addresses, _)), _) => Ok(addresses.clone()),
            (None, Some((_, why))) => Err(io::Error::new(io::ErrorKind::TimedOut, failed(address, why))),
            (None, None) => Err(io::Error::new(io::ErrorKind::TimedOut, unanswered(address))),
        }
    }

    /// Starts a lookup without waiting for it.
    pub fn start(&self, address: &str) {
        if address.parse::<SocketAddr>().is_err() {
            self.begin(address);
        }
    }

    /// Waits for the first lookup of each address, so that it does not count against a timeout for connecting.
    pub async fn prefetch(&self, addresses: impl IntoIterator<Item = impl AsRef<str>>) {
        let is_new = |address: &str| {
            let has_ended = self.names().get(address).is_some_and(|name| name.borrow().has_ended_once());
            address.parse::<SocketAddr>().is_err() && !has_ended
        };
        let new = addresses.into_iter().filter(|address| is_new(address.as_ref())).take(PREFETCHED_MAX);
        join_all(new.map(async |address| self.resolve(address.as_ref(), Self::PREFETCH_TIMEOUT).await)).await;
    }

    /// Describes a lookup of one of `addresses` that has failed or was never answered, to explain a timeout.
    pub fn problem(&self, addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Option<String> {
        addresses.into_iter().find_map(|address| {
            let (address, names) = (address.as_ref(), self.names());
            let name = names.get(address)?.borrow();
            match &name.failure {
                Some((_, why)) => Some(failed(address, why)),
                None => name.answer.is_none().then(|| unanswered(address)),
            }
        })
    }

    /// Like [`Resolver::problem`], for all addresses that were looked up.
    pub fn any_problem(&self) -> Option<String> {
        let addresses: Vec<String> = self.names().keys().cloned().collect();
        self.problem(addresses)
    }

    /// Starts a lookup, unless one is in flight or has just been answered.
    fn begin(&self, address: &str) -> watch::Receiver<Name> {
        let name = self.names().entry(address.to_owned()).or_default().clone();
        if name.send_if_modified(Name::begin) {
            let (look_up, address, result) = (Arc::clone(&self.look_up), address.to_owned(), name.clone());
            let run = move || {
                let answer = look_up(&address);
                result.send_modify(|name| name.end(answer));
            };
            // Not a blocking task, for which a runtime would wait when it shuts down.
            if let Err(error) = thread::Builder::new().name("quorate-dns".to_owned()).spawn(run) {
                name.send_modify(|name| name.end(Err(error)));
            }
        }
        name.subscribe()
    }

    fn names(&self) -> MutexGuard<'_, HashMap<String, watch::Sender<Name>>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Resolver {
    fn default() -> Self {
        Self { names: Arc::default(), look_up: Arc::new(|address| Ok(address.to_socket_addrs()?.collect())) }
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl Name {
    /// Returns whether the caller must look the name up.
    fn begin(&mut self) -> bool {
        let is_fresh = self.answer.as_ref().is_some_and(|(_, arrived)| arrived.elapsed() < FRESH_FOR);
        let is_due = self.began.is_none() && !is_fresh;
        if is_due {
            self.began = Some(Instant::now());
        }
        is_due
    }

    fn end(&mut self, answer: io::Result<Vec<SocketAddr>>) {
        self.began = None;
        match answer {
            Ok(addresses) => (self.answer, self.failure) = (Some((addresses, Instant::now())), None),
            Err(error) => self.failure = Some((error.kind(), error.to_string())),
        }
    }

    /// When the previous answer, if there is one, stands in for the lookup in flight.
    fn stale_at(&self) -> Option<Instant> {
        self.answer.as_ref().and(self.began).map(|began| began + STALE_AFTER)
    }

    fn has_ended_once(&self) -> bool {
        self.answer.is_some() || self.failure.is_some()
    }
}

fn failed(address: &str, why: &str) -> String {
    let why = why.trim_start_matches("failed to lookup address information: ");
    format!("the DNS lookup of {} failed ({why}); {REMEDY}", crate::tls::host_of(address))
}

fn unanswered(address: &str) -> String {
    format!("the DNS lookup of {} has not been answered yet; {REMEDY}", crate::tls::host_of(address))
}
