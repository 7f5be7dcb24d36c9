//! Authenticates the caller of one connection, and authorizes each of its requests against the current table of users.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
};

use bytes::Bytes;
use dynamo::{
    access::{ANONYMOUS, BACKUPS, OWNED_BUCKETS_MAX, Role, User},
    command::Command,
    ident::is_bucket_name,
    layout::{Layout, bucket_of, bucket_of_str},
    operation::{Action, ErrorCode, Failure, Operation},
};
use schema::convert::{UsersRequest, operation_bytes};
use wire::Certificate;

use super::{
    Access, Snapshot,
    clients::{Client, Identity, Registration},
    no_users, refused, shown,
};
use crate::process::clock::wall_ms;

/// The audit log gets the first denied request of a connection, and then one in this many.
const REFUSALS_LOGGED_EACH: u64 = 100_000;

/// The name under which HTTP callers are listed.
const HTTP_CLIENT: &str = "HTTP";

/// Where a connection comes from.
#[derive(Clone, Debug)]
pub struct Origin {
    pub address: SocketAddr,
    pub is_encrypted: bool,
    /// The caller's client certificate, which was issued by a CA that this node trusts.
    pub certificate: Option<Certificate>,
}

pub struct Caller {
    access: Arc<Access>,
    origin: Origin,
    /// The user name in its token or certificate, even if there is no such user: it may be added later. Empty if the
    /// caller presented neither.
    user: String,
    /// The hash of the token that it presented.
    token: Option<[u8; 32]>,
    /// Whether it is served while there are no users.
    is_trusted: bool,
    /// Whether it is a node that acts for an HTTP caller, whose own connection counts the operations.
    is_forwarded: bool,
    snapshot: RefCell<Arc<Snapshot>>,
    /// The last authorization result: the operations of a batch usually have the same kind and bucket.
    last: RefCell<Option<(Role, Bytes, bool)>>,
    refusals: Cell<u64>,
    registration: Registration,
}

impl Caller {
    /// Authenticates the caller of a connection by its token or certificate.
    pub fn recognise(
        access: &Arc<Access>,
        origin: &Origin,
        credentials: &[u8],
        client: &str,
    ) -> Result<Rc<Self>, Failure> {
        Self::recognise_agent(access, origin, credentials, client, "")
    }

    /// Like `recognise`, for an HTTP connection with this `User-Agent`.
    pub(crate) fn recognise_agent(
        access: &Arc<Access>,
        origin: &Origin,
        credentials: &[u8],
        client: &str,
        agent: &str,
    ) -> Result<Rc<Self>, Failure> {
        access.check_not_pending()?;
        let delegated = access.user_of_delegation(credentials);
        let is_trusted = delegated.is_some() || access.check_trusted(origin.address.ip()).is_ok();
        // The connections of one HTTP caller share a client, so there is no port.
        let forwarded = access.forwarded(client, credentials);
        let (client, agent, address) = match forwarded {
            Some((agent, ip)) => (HTTP_CLIENT, agent, SocketAddr::new(ip, 0)),
            None => (client, agent, origin.address),
        };
        let origin = &Origin { address, ..origin.clone() };
        let (user, token) = match credentials {
            [] => {
                let name = origin.certificate.as_ref().map(|certificate| certificate.name.clone());
                (name.filter(|name| name != ANONYMOUS).unwrap_or_default(), None)
            }
            token => match delegated {
                Some(user) if user == ANONYMOUS => (String::new(), None),
                Some(user) => (user, None),
                None => {
                    let user = access.user_of(token).inspect_err(|failure| {
                        tracing::warn!(target: "audit", from = %origin.address, client, "audit: refused: {}", failure.message);
                    })?;
                    (user, Some(*blake3::hash(token).as_bytes()))
                }
            },
        };
        let entry = Client::new(Identity::new(&user, origin, client, agent));
        let caller = Rc::new(Self {
            access: Arc::clone(access),
            origin: origin.clone(),
            token,
            is_trusted,
            is_forwarded: forwarded.is_some(),
            snapshot: RefCell::new(access.snapshot()),
            last: RefCell::default(),
            refusals: Cell::new(0),
            registration: access.clients.register(entry),
            user,
        });
        caller.current()?;
        Ok(caller)
    }

    /// Waits until an operator ends the connection.
    pub fn ended(&self) -> impl Future<Output = ()> + 'static {
        self.registration.client().ended()
    }

    pub fn user(&self) -> &str {
        &self.user
    }

    pub(crate) fn identity(&self) -> &Arc<Identity> {
        &self.registration.client().identity
    }

    pub(crate) fn rights(&self) -> Result<Vec<dynamo::access::Right>, Failure> {
        let snapshot = self.current()?;
        Ok(self.entry(&snapshot).map(|user| user.rights.clone()).unwrap_or_default())
    }

    /// Whether the caller may call methods that need no role: every user may, if there are any.
    pub(crate) fn check_known(&self) -> Result<(), Failure> {
        let snapshot = self.current()?;
        if snapshot.is_open || self.entry(&snapshot).is_some() { Ok(()) } else { Err(self.unknown()) }
    }

    /// Whether the caller has a role in a bucket, or in all if that is `*`.
    pub fn check(&self, role: Role, bucket: &str) -> Result<(), Failure> {
        self.check_known()?;
        if self.may(role, bucket) { Ok(()) } else { Err(self.forbidden(role, bucket)) }
    }

    /// Whether the caller is the owner of any bucket, or an operator.
    pub(crate) fn check_owner(&self) -> Result<(), Failure> {
        let snapshot = self.current()?;
        let is_owner = self.entry(&snapshot).is_some_and(|user| user.owned_once().next().is_some());
        if is_owner { Ok(()) } else { self.check(Role::Operator, "*") }
    }

    /// Whether the caller may make a request about users. Limits are set by operators alone: an owner would lift its own.
    pub fn check_request(&self, request: &UsersRequest) -> Result<(), Failure> {
        let snapshot = self.current()?;
        match (request, self.entry(&snapshot)) {
            (UsersRequest::List, _) => Ok(()),
            _ if self.may(Role::Operator, "*") => Ok(()),
            (UsersRequest::User(change), Some(owner)) if change.is_sharing() => {
                change.rights().try_for_each(|right| self.check(Role::Owner, &right.buckets))?;
                snapshot.table.check_sharing(owner, change).map_err(refused)
            }
            (UsersRequest::User(_) | UsersRequest::Bucket { .. } | UsersRequest::TokenOnly { .. }, _) => {
                let what = "users, tokens, owners and limits";
                self.note_refusal(&format!("change {what}"));
                let message = format!(
                    "only operators can change {what}, and {} is not an operator; nothing was done",
                    shown(&self.user)
                );
                Err(Failure::new(ErrorCode::Forbidden, message))
            }
        }
    }

    /// Whether the caller may set the properties of a bucket in this layout.
    pub fn check_properties(&self, bucket: &str, layout: &Layout) -> Result<(), Failure> {
        self.check(Role::Owner, bucket)?;
        let owned = || layout.buckets.keys().filter(|name| self.may(Role::Owner, name)).count();
        if self.may(Role::Operator, "*") || layout.buckets.contains_key(bucket) || owned() < OWNED_BUCKETS_MAX {
            return Ok(());
        }
        let message = format!(
            "an owner can have at most {OWNED_BUCKETS_MAX} buckets with custom properties; nothing was done. \
                 Drop some of them"
        );
        Err(Failure::new(ErrorCode::InvalidRequest, message))
    }

    /// As [`Caller::check`], but that it may not is no refusal.
    pub fn may(&self, role: Role, bucket: &str) -> bool {
        let may = |snapshot: Arc<Snapshot>| {
            snapshot.is_open || self.entry(&snapshot).is_some_and(|user| user.may(role, bucket))
        };
        self.current().is_ok_and(may)
    }

    /// Refuses the operations that the caller may not make, and all of them if it or a bucket has used its share. Returns their
    /// buckets if what they read counts for limits.
    pub fn admit(&self, operations: &mut [Result<Command, Failure>]) -> Result<Vec<Bytes>, Failure> {
        self.admit_as(operations.len() as u64, operations)
    }

    /// Like `admit`, for the gets whose results a list includes. Limits apply to each, but the list is one operation.
    pub(crate) fn admit_listed(&self, gets: &mut [Result<Command, Failure>]) -> Result<Vec<Bytes>, Failure> {
        self.admit_as(0, gets)
    }

    fn admit_as(&self, count: u64, operations: &mut [Result<Command, Failure>]) -> Result<Vec<Bytes>, Failure> {
        self.access.membership.check_open()?;
        let snapshot = self.current()?;
        if !snapshot.is_open {
            if self.entry(&snapshot).is_none() {
                return Err(self.unknown());
            }
            for operation in operations.iter_mut() {
                if let Ok(wanted) = operation
                    && let Err(failure) = self.check_operation(&snapshot, wanted)
                {
                    *operation = Err(failure);
                }
            }
        }
        let bytes = operations.iter().flatten().map(|operation| operation_bytes(operation) as u64).sum();
        self.count(count, bytes);
        if !snapshot.has_rates {
            return Ok(Vec::new());
        }
        self.access.rates.take(&snapshot.table, self.table_name(&snapshot), operations, bytes)?;
        let bucket = |operation: &Result<Command, Failure>| {
            operation.as_ref().map_or_else(|_| Bytes::new(), |operation| operation.address.bucket.clone())
        };
        Ok(operations.iter().map(bucket).collect())
    }

    /// Counts a request that has no operations on keys toward the connection's rate.
    pub(crate) fn count_request(&self) {
        self.count(1, 0);
    }

    fn count(&self, operations: u64, bytes: u64) {
        self.registration.client().count(if self.is_forwarded { 0 } else { operations }, bytes);
    }

    /// Whether the caller may read what is stored under a name, or under all.
    pub(crate) fn check_page(&self, bucket: Option<&str>) -> Result<(), Failure> {
        self.check_feed(bucket)?;
        bucket.map_or(Ok(()), |bucket| self.access.membership.check_listable(bucket))
    }

    /// Like `check_page`, for a page of a change feed. Such a page has only keys, so a secondary region can serve it
    /// for a strong bucket too.
    pub(crate) fn check_feed(&self, bucket: Option<&str>) -> Result<(), Failure> {
        self.access.membership.check_open()?;
        self.check(Role::Read, bucket.map_or("*", bucket_of_str))
    }

    /// Counts the bytes of the values that the caller receives, with their stored bucket names if they count for limits.
    pub(crate) fn note_read(&self, buckets: &[Bytes], bytes: impl Iterator<Item = u64> + Clone) {
        self.registration.client().count(0, bytes.clone().sum());
        if !buckets.is_empty() {
            let snapshot = Arc::clone(&self.snapshot.borrow());
            let mut read: BTreeMap<Bytes, u64> = BTreeMap::new();
            for (name, bytes) in buckets.iter().zip(bytes) {
                *read.entry(name.slice_ref(bucket_of(name))).or_default() += bytes;
            }
            let read: Vec<(Bytes, u64)> = read.into_iter().collect();
            self.access.rates.owe(&snapshot.table, self.table_name(&snapshot), &read);
        }
    }

    fn check_operation(&self, snapshot: &Snapshot, operation: &Operation) -> Result<(), Failure> {
        let check = |role| self.check_role(snapshot, role, operation.address.bucket_name());
        match operation.action {
            Action::Get { .. } => check(Role::Read),
            Action::Put { .. } | Action::PutIfAbsent { .. } | Action::Delete { .. } | Action::Update { .. } => {
                check(Role::Write)
            }
            // An increment returns the number, and a touch what a read without values does.
            Action::Increment { .. } | Action::Touch { .. } => check(Role::Read).and_then(|()| check(Role::Write)),
            Action::Commit { .. } | Action::Step { .. } => operation
                .action
                .parts()
                .iter()
                .try_for_each(|part| self.check_operation(snapshot, &part.as_operation())),
        }
    }

    fn check_role(&self, snapshot: &Snapshot, role: Role, bucket: &[u8]) -> Result<(), Failure> {
        let mut last = self.last.borrow_mut();
        let known = last.as_ref().filter(|(of, name, _)| *of == role && name == bucket).map(|(_, _, may)| *may);
        let may = known.unwrap_or_else(|| {
            let name = std::str::from_utf8(bucket).unwrap_or_default();
            let may = self.entry(snapshot).is_some_and(|user| user.may(role, name));
            // A copy: the bucket is a part of a whole batch.
            *last = Some((role, Bytes::copy_from_slice(bucket), may));
            may
        });
        drop(last);
        if may { Ok(()) } else { Err(self.forbidden(role, &String::from_utf8_lossy(bucket))) }
    }

    /// The table as it is now. Fails if the token or certificate that the caller showed does not count.
    fn current(&self) -> Result<Arc<Snapshot>, Failure> {
        if self.snapshot.borrow().version != self.access.version() {
            self.snapshot.replace(self.access.snapshot());
            self.last.replace(None);
        }
        let snapshot = Arc::clone(&self.snapshot.borrow());
        if snapshot.is_open && !self.is_trusted {
            self.note_refusal("a remote client of a cluster without users");
            return Err(no_users());
        }
        if let (Some(token), false) = (&self.token, snapshot.is_open)
            && !snapshot.table.user(&self.user).is_some_and(|user| user.accepts(token, wall_ms()))
        {
            self.note_refusal("the token has expired or was removed");
            return Err(Failure::new(
                ErrorCode::Unauthenticated,
                "this connection's token has expired or was removed; nothing was done. Reconnect with a new token",
            ));
        }
        if self.token.is_none() && snapshot.table.user(&self.user).is_some_and(|user| user.is_token_only) {
            self.note_refusal("a certificate for a token-only user");
            let user = &self.user;
            let message = format!(
                "user {user} must present a token; a certificate is not enough, and nothing was done. An operator \
                 can allow certificates with: quorate auth method {user} any"
            );
            return Err(Failure::new(ErrorCode::Unauthenticated, message));
        }
        Ok(snapshot)
    }

    /// The user that the caller is, if it is one.
    fn entry<'s>(&self, snapshot: &'s Snapshot) -> Option<&'s User> {
        snapshot.table.authenticated(self.table_name(snapshot), &self.token)
    }

    /// The name in the table that counts for the caller. A certificate may be for somebody who is no user.
    fn table_name(&self, snapshot: &Snapshot) -> &str {
        let is_stranger = self.token.is_none() && snapshot.table.user(&self.user).is_none();
        if is_stranger { ANONYMOUS } else { &self.user }
    }

    fn unknown(&self) -> Failure {
        let shown = match &self.origin.certificate {
            Some(certificate) => format!("the client's certificate is for {:?}, which is not a user", certificate.name),
            None => "this client presented neither a token nor a certificate".to_owned(),
        };
        self.note_refusal("everything");
        self.access.unauthenticated(&format!("the cluster requires authentication, and {shown}; nothing was done"))
    }

    fn forbidden(&self, role: Role, bucket: &str) -> Failure {
        let snapshot = Arc::clone(&self.snapshot.borrow());
        let user = self.table_name(&snapshot);
        let is_backup = bucket == BACKUPS;
        // Rights are checked before names, and arbitrary text could imitate the fields of an audit line.
        let is_valid = bucket == "*" || is_bucket_name(bucket.strip_suffix('*').unwrap_or(bucket).as_bytes());
        let bucket = if is_valid { bucket } else { "(invalid name)" };
        // As a shell needs it.
        let named = if bucket.ends_with('*') { format!("'{bucket}'") } else { bucket.to_owned() };
        let (what, option) = match role {
            Role::Read if is_backup => ("operate the cluster or back it up".to_owned(), "--backup".to_owned()),
            Role::Read => (format!("read from bucket {bucket}"), format!("--read {named}")),
            Role::Write => (format!("write to bucket {bucket}"), format!("--write {named}")),
            Role::Owner => (format!("administer bucket {bucket}"), format!("--owner {named}")),
            Role::Operator => ("operate the cluster".to_owned(), "--operator".to_owned()),
        };
        self.note_refusal(&what);
        Failure::new(
            ErrorCode::Forbidden,
            format!(
                "user {user} may not {what}; nothing was done. An operator can allow it: quorate auth grant {user} {option}"
            ),
        )
    }

    fn note_refusal(&self, what: &str) {
        let count = self.refusals.replace(self.refusals.get() + 1);
        if count.is_multiple_of(REFUSALS_LOGGED_EACH) {
            tracing::warn!(target: "audit", user = shown(&self.user), from = %self.origin.address, "audit: refused: {what}");
        }
    }
}

/// Writes an administrative action to the audit log. The line has a prefix, because the text log format shows no
/// targets.
pub fn audit(caller: &Caller, act: &str) {
    tracing::info!(target: "audit", user = shown(&caller.user), from = %caller.origin.address, "audit: {act}");
}
