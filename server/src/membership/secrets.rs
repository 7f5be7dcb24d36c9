//! Holds the cluster's shared secret, which can be rotated while the node is serving. Its files are reloaded when they
//! change. For a while, both the old and the new secret are accepted, so that the nodes need not switch at the same
//! moment.

use std::sync::{
    Arc, PoisonError, RwLock,
    atomic::{AtomicU64, Ordering},
};

use dynamo::token::TokenKey;

use super::founding::token_key;
use crate::config::{Cluster, Secret};

pub struct Secrets {
    known: RwLock<Arc<KnownSecrets>>,
    /// Changes with `known`.
    version: AtomicU64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownSecrets {
    /// What this node proves its membership with.
    pub current: Secret,
    /// What it accepts besides.
    pub others: Vec<Secret>,
}

impl KnownSecrets {
    pub fn all(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.current).chain(&self.others)
    }

    /// The key for new contexts, and those of contexts that clients may still have.
    pub(crate) fn token_keys(&self) -> (TokenKey, Vec<TokenKey>) {
        (token_key(&self.current), self.others.iter().map(token_key).collect())
    }
}

impl Secrets {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let Cluster { secret, accepted_secrets, .. } = cluster;
        let known = KnownSecrets { current: secret.clone(), others: accepted_secrets.clone() };
        Self { known: RwLock::new(Arc::new(known)), version: AtomicU64::new(1) }
    }

    pub fn known(&self) -> Arc<KnownSecrets> {
        Arc::clone(&self.known.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn replace(&self, known: KnownSecrets) {
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(known);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Another number than before if the secrets have changed.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }
}
