//! Holds the cluster's shared secret, which can be rotated while the node is serving. Its files are reloaded when they
//! change. For a while, both the old and the new secret are accepted, so that the nodes need not switch at the same
//! moment.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use dynamo::token::TokenKey;
use parking_lot::RwLock;

use super::founding::token_key;
use crate::config::{Cluster, Secret};

pub struct Secrets {
    known: RwLock<Arc<KnownSecrets>>,
    /// A version number that changes whenever `known` does.
    version: AtomicU64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownSecrets {
    /// The secret with which this node authenticates itself.
    pub current: Secret,
    /// Other secrets that are accepted during a rotation.
    pub others: Vec<Secret>,
}

impl KnownSecrets {
    pub fn all(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.current).chain(&self.others)
    }

    /// Returns the key that encrypts new context tokens, and the keys of older tokens that clients may still hold.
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
        Arc::clone(&self.known.read())
    }

    pub fn replace(&self, known: KnownSecrets) {
        *self.known.write() = Arc::new(known);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Returns a number that changes whenever the secrets do.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }
}
