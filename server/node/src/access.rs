//! Authentication, authorization and quotas on this node. It holds the cluster's replicated table of users
//! ([`dynamo::access`]), tracks the connected clients, and enforces the rate and storage limits of users and buckets.

mod acts;
mod caller;
mod clients;
mod delegation;
mod full_buckets;
mod pending;
mod quota_index;
mod rates;
mod storage;

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use control::tables::{ClusterTable, Table};
use dynamo::{
    access::{ANONYMOUS, AccessTable, Limits, Role},
    ident::{NodeId, is_bucket_name},
    operation::{ErrorCode, Failure},
    ring::topology,
};
use parking_lot::RwLock;
use reports::autopilot::refused;
use schema::convert::{TokenEntry, UserEntry, Users, UsersRequest};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_128;

pub use self::{
    acts::describe,
    caller::{Caller, Origin, audit},
    clients::Identity,
    delegation::{delegated_token, forwarded_for, secret_token},
    full_buckets::Stored,
};
use store::{OpenError, Store};

use self::{clients::Clients, full_buckets::FullBuckets, pending::Pending, quota_index::QuotaIndex, rates::Rates};
use crate::{
    config::Config,
    membership::{Membership, cluster_state::load_table},
    process::clock::wall_ms,
};

const NO_OPERATOR: &str = "concurrent changes have removed every operator; stop one node and run `quorate auth recover \
    NAME --data DIRECTORY`";

const NO_USERS: &str = "the cluster has no users, so this node serves only loopback clients and holders of the cluster \
    secret; nothing was done. Add an operator, and use its token: quorate auth add NAME --operator --secret-file FILE";

pub struct Access {
    store: Arc<Store>,
    membership: Arc<Membership>,
    /// Identifies this node in the user table's timestamps. It incorporates the ring's id, because nodes of different
    /// regions can have the same node id.
    me: NodeId,
    current: RwLock<Arc<Snapshot>>,
    /// Copies of the fields of `current`, readable without its lock.
    version: AtomicU64,
    is_open: AtomicBool,
    /// Whether this node serves everybody while there are no users.
    is_insecure: bool,
    pending: Pending,
    table: Table<AccessTable>,
    /// Notified when a change should be pushed to the other nodes immediately.
    pub changed: Notify,
    pub clients: Clients,
    rates: Rates,
    full_buckets: FullBuckets,
}

/// An immutable version of the table, against which callers are checked.
pub struct Snapshot {
    pub table: Arc<AccessTable>,
    version: u64,
    /// Whether there are no users, so that the callers whom the node serves have all rights.
    is_open: bool,
    /// Whether any user or bucket has a rate limit.
    has_rates: bool,
    /// Whether any user or bucket has a storage limit.
    limits_storage: bool,
    quotas: QuotaIndex,
}

impl Snapshot {
    fn new(table: Arc<AccessTable>, version: u64) -> Arc<Self> {
        let of_buckets = || table.limited_buckets().map(|(_, limits)| limits);
        let limits = || table.users().map(|(_, user)| user.limits).chain(of_buckets());
        let has_rates = limits().any(|limits| limits.has_rates());
        let limits_storage = limits().any(|limits| limits.stored_bytes > 0);
        let quotas = QuotaIndex::new(&table);
        Arc::new(Self { is_open: table.is_open(), has_rates, limits_storage, quotas, table, version })
    }

    /// The names of the buckets that evict, in order.
    pub fn caches(&self) -> impl Iterator<Item = &str> {
        self.quotas.caches.iter().map(String::as_str)
    }
}

impl Access {
    /// Reads the table that this node has stored.
    pub fn open(store: Arc<Store>, membership: Arc<Membership>, config: &Config) -> Result<Self, OpenError> {
        let table = Table::new(load_table(&store)?);
        let snapshot = Snapshot::new(table.get(), 1);
        storage::configure(&store, &snapshot.table);
        Ok(Self {
            version: AtomicU64::new(snapshot.version),
            is_open: AtomicBool::new(snapshot.is_open),
            is_insecure: config.insecure,
            pending: Pending::open(&store, &membership, config, snapshot.is_open)?,
            current: RwLock::new(snapshot),
            store,
            me: NodeId(membership.id.0 ^ membership.layout().cluster),
            membership,
            table,
            changed: Notify::new(),
            clients: Clients::default(),
            rates: Rates::default(),
            full_buckets: FullBuckets::default(),
        })
    }

    pub fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.current.read())
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Whether the cluster is known to have no users.
    pub fn is_open(&self) -> bool {
        !self.is_pending() && self.is_open.load(Ordering::Acquire)
    }

    /// Refuses an address that this node does not serve while there are no users. TLS does not help: it authenticates
    /// only the node.
    pub fn check_trusted(&self, address: IpAddr) -> Result<(), Failure> {
        if self.is_insecure || address.to_canonical().is_loopback() { Ok(()) } else { Err(no_users()) }
    }

    /// What concurrent changes of users have left for an operator to resolve.
    pub fn warning(&self) -> Option<String> {
        let table = &self.snapshot().table;
        if table.lacks_operator() {
            return Some(NO_OPERATOR.to_owned());
        }
        let name = table.restricted_users().next()?;
        Some(format!(
            "user {name} got a credential and a permission concurrently, so that credential lacks the permission; if \
             it should have it, repeat `quorate auth grant {name}`"
        ))
    }

    /// The error for a client that can't authenticate. It adds a note if no operator can either.
    fn unauthenticated(&self, message: &str) -> Failure {
        let message = match self.snapshot().table.lacks_operator() {
            true => format!("{message}. Note: {NO_OPERATOR}"),
            false => message.to_owned(),
        };
        Failure::new(ErrorCode::Unauthenticated, message)
    }

    /// Refuses a token that is nobody's.
    pub fn check_token(&self, token: &[u8]) -> Result<(), Failure> {
        self.check_not_pending()?;
        self.user_of(token).map(drop)
    }

    /// The user whose token this is. Without users nobody's token is wrong.
    fn user_of(&self, token: &[u8]) -> Result<String, Failure> {
        let snapshot = self.snapshot();
        // A name may have dots, the secret behind the last one never has.
        let name = std::str::from_utf8(token).ok().and_then(|token| token.rsplit_once('.')).map(|(name, _)| name);
        let name = name.filter(|name| is_bucket_name(name.as_bytes())).unwrap_or_default();
        if snapshot.is_open {
            return Ok(name.to_owned());
        }
        let hash = *blake3::hash(token).as_bytes();
        match snapshot.table.user(name) {
            Some(user) if user.accepts(&hash, wall_ms()) => Ok(name.to_owned()),
            Some(_) | None => Err(self.unauthenticated(
                "the token is invalid, has expired or was removed; nothing was done. Ask an operator for a new one",
            )),
        }
    }

    /// Returns the table, after a change if one is asked for. Blocks until that is durable.
    pub fn users(&self, request: UsersRequest) -> Result<Users, Failure> {
        match request {
            UsersRequest::List => {}
            UsersRequest::User(change) => {
                self.change(|table| table.apply(change, wall_ms(), self.me).map_err(refused))?;
            }
            UsersRequest::Bucket { bucket, limits } => {
                self.change(|table| table.limit_bucket(bucket, limits, wall_ms(), self.me).map_err(refused))?;
            }
            UsersRequest::TokenOnly { user, is_token_only } => self.set_token_only(&user, is_token_only)?,
        }
        let snapshot = self.snapshot();
        let token_only = snapshot.table.users().filter(|(_, user)| user.is_token_only);
        let token = |token: &dynamo::access::Token| TokenEntry { name: token.name(), expires_ms: token.expires_ms };
        Ok(Users {
            users: (snapshot.table.users())
                .map(|(name, user)| UserEntry {
                    name: name.to_owned(),
                    rights: user.rights.clone(),
                    tokens: user.tokens.iter().map(token).collect(),
                    limits: user.limits,
                })
                .collect(),
            buckets: snapshot.table.limited_buckets().map(|(name, limits)| (name.to_owned(), limits)).collect(),
            token_only: token_only.map(|(name, _)| name.to_owned()).collect(),
        })
    }

    /// Sets whether a user must present a token. Blocks until that is durable.
    fn set_token_only(&self, user: &str, is_token_only: bool) -> Result<(), Failure> {
        if is_token_only && user == ANONYMOUS {
            let message = "`anonymous` represents clients without a token, so it can't require one; nothing was done";
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        self.change(|table| {
            table.track_causality(wall_ms(), self.me);
            table.set_token_only(user, is_token_only, wall_ms(), self.me).map_err(refused)
        })
    }

    /// Adds the users and limits of a backup. Blocks until that is durable.
    pub fn restore(&self, backup: &AccessTable) -> Result<(), Failure> {
        self.change(|table| table.restore(backup, wall_ms(), self.me).map_err(refused))
    }

    /// Remembers who committed a layout. If it can't be stored, only the name in the history is lost.
    pub fn note_commit(&self, epoch: u64, user: &str) {
        let noted = self.change(|table| {
            table.note_commit(epoch, user, wall_ms(), self.me);
            Ok(())
        });
        if let Err(failure) = noted {
            tracing::warn!(epoch, user, why = %failure.message, "could not record who committed this layout in the ring history");
        }
    }

    /// Merges the table of another node, and returns this node's if it differs from that.
    pub fn join(&self, hash: u128, theirs: &[u8]) -> Result<Vec<u8>, Failure> {
        let ours = self.snapshot().table.encode();
        if xxh3_128(&ours) == hash {
            return Ok(Vec::new());
        }
        if theirs.is_empty() {
            return Ok(ours);
        }
        self.merge(theirs)?;
        let merged = self.snapshot().table.encode();
        Ok(if xxh3_128(&merged) == hash { Vec::new() } else { merged })
    }

    pub fn merge(&self, theirs: &[u8]) -> Result<(), Failure> {
        let theirs = AccessTable::decode(theirs).map_err(|error| {
            let message = format!("cannot read the other node's users and permissions: {error}; nothing was changed");
            Failure::new(ErrorCode::InvalidRequest, message)
        })?;
        let is_news = self.edit(|table| {
            table.merge(&theirs);
            Ok(())
        })?;
        if is_news && self.is_relayed() {
            self.changed.notify_one();
        }
        // A table with users needs no confirmation: a pending node makes none.
        if self.snapshot().is_open { Ok(()) } else { self.end_pending() }
    }

    /// Whether each node passes a change of the table on to a few others.
    pub fn is_relayed(&self) -> bool {
        topology::is_large(&self.membership.layout())
    }

    /// Changes the table here, and then on all nodes.
    fn change(&self, edit: impl FnOnce(&mut AccessTable) -> Result<(), Failure>) -> Result<(), Failure> {
        if self.edit(edit)? {
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Changes the table, durably before anybody is checked by it. Returns whether it was another one before.
    fn edit(&self, edit: impl FnOnce(&mut AccessTable) -> Result<(), Failure>) -> Result<bool, Failure> {
        let mut transaction = self.table.begin();
        edit(&mut transaction.draft)?;
        let has_changed = transaction.commit(&*self.membership).map_err(|error| {
            let message = format!("could not persist users and permissions on this node: {error}; nothing was changed");
            Failure::new(ErrorCode::Internal, message)
        })?;
        if !has_changed {
            return Ok(false);
        }
        let (before, table) = (self.snapshot(), self.table.get());
        if table.lacks_operator() && !before.table.lacks_operator() {
            tracing::error!("{NO_OPERATOR}");
        }
        storage::configure(&self.store, &table);
        let snapshot = Snapshot::new(table, before.version + 1);
        *self.current.write() = Arc::clone(&snapshot);
        self.is_open.store(snapshot.is_open, Ordering::Release);
        self.version.store(snapshot.version, Ordering::Release);
        Ok(true)
    }
}

/// Leaves of the table what concerns the buckets of a caller that is no operator: their limits, and who may use them. Of others it
/// leaves the names, so that they can be given rights.
pub fn hide_from(caller: &Caller, table: &mut Users) {
    if caller.may(Role::Operator, "*") {
        return;
    }
    table.token_only.clear();
    table.buckets.retain(|(bucket, _)| caller.may(Role::Owner, bucket));
    for user in table.users.iter_mut().filter(|user| user.name != caller.user()) {
        user.rights.retain(|right| caller.may(Role::Owner, &right.buckets));
        (user.tokens, user.limits) = (Vec::new(), Limits::default());
    }
}

fn no_users() -> Failure {
    Failure::new(ErrorCode::Unauthenticated, NO_USERS)
}

/// The name of a caller for people.
fn shown(user: &str) -> &str {
    if user.is_empty() { ANONYMOUS } else { user }
}
