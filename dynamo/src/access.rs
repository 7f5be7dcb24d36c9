//! The access control table: a cluster's users with their rights, tokens and limits, and the limits of buckets.
//!
//! An [`AccessTable`] is a CRDT, like the table in [`crate::staging`]. Everything that can change independently has its
//! own timestamp: each right and token of a user, and the limits of each user and bucket. Joining two tables keeps the
//! later version of each entry, which is commutative, associative and idempotent. So any node can accept a change and
//! pass it on, and all nodes converge, even if two of them changed the same user concurrently.
//!
//! A merge grants no access that neither side granted (`docs/design/security.md`). In particular, a table without users
//! allows unrestricted access only if it is new, or if its users were removed deliberately, with [`ALL_USERS`].

mod account;
mod codec;
#[cfg(test)]
mod merge_tests;
mod storage;
#[cfg(test)]
mod tests;

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use xxhash_rust::xxh3::xxh3_128;

pub use self::storage::{ALL_BUCKETS, Storage, StorageChange};
use self::{
    account::{Account, Grant, GrantState},
    storage::Options,
};
use crate::{
    codec::{Codec, write_all},
    hlc,
    ident::NodeId,
    staging::Timestamp,
};

/// The maximum number of users, and of buckets with limits, including deleted ones.
pub const ENTRIES_MAX: usize = 10_000;

/// The maximum number of rights, and of tokens, of one user.
pub const PER_USER_MAX: usize = 256;

/// The maximum number of rights that one bucket owner can grant to one user. Revoked rights count, because they stay in
/// the table.
pub const SHARED_MAX: usize = 32;

/// Bucket owners can't grant more rights to a user who has this many, which leaves space for grants by operators.
pub const SHARED_PER_USER_MAX: usize = PER_USER_MAX - 64;

/// The maximum number of buckets with properties that an owner can create. They are part of the layout, which every
/// client fetches.
pub const OWNED_BUCKETS_MAX: usize = 1_000;

/// The number of layouts whose authors are remembered.
const COMMITS_MAX: usize = 1_000;

/// The user name of callers who present neither a token nor a certificate.
pub const ANONYMOUS: &str = "anonymous";

/// The name in a removal of all users, which turns authentication off. No other change may remove the last user.
pub const ALL_USERS: &str = "*";

/// The placeholder in [`Right::buckets`] for the backup role, since [`Role`] can't gain variants. Read access to it
/// includes read access to all buckets. No pattern matches it, because backups also contain the users.
pub const BACKUPS: &str = ":backups";

/// The hash of the token that a caller presents; `None` for a certificate or an anonymous caller.
pub type Credential = Option<[u8; 32]>;

/// What a right allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Read values, and list keys.
    Read,
    /// Put and delete.
    Write,
    /// Read and write; also set the bucket's properties, and grant other users read and write access.
    Owner,
    /// Full access to all buckets, and administration of the cluster.
    Operator,
}

/// A role in one bucket, or in all buckets with a name prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Right {
    pub role: Role,
    /// A bucket name, or a prefix followed by `*`.
    pub buckets: String,
}

/// The stored form of a token, from which the token itself can't be recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// BLAKE3 of the token.
    pub hash: [u8; 32],
    /// Its expiry, in milliseconds since 1970; 0 for never.
    pub expires_ms: u64,
}

/// The per-node resource limits of a user or a bucket; 0 for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Operations per second.
    pub operations: u32,
    /// Bytes written and read per second.
    pub bytes: u64,
    /// The maximum size of a bucket's records, or of those in all buckets that a user owns.
    pub stored_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// Ascending, each once.
    pub rights: Vec<Right>,
    /// Ascending by their hashes, each once.
    pub tokens: Vec<Token>,
    pub limits: Limits,
    /// A certificate with the user's name is not enough to act as the user.
    pub is_token_only: bool,
}

/// A change to one user. Anything that it does not name stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserChange {
    pub name: String,
    /// Delete the user. Nothing else counts then.
    pub is_removal: bool,
    pub grant: Vec<Right>,
    pub revoke: Vec<Right>,
    pub add_token: Option<Token>,
    /// Remove the tokens whose names ([`Token::name`]) these are.
    pub remove_tokens: Vec<String>,
    pub limits: Option<Limits>,
}

/// Why a change is refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// A name is 1 to 64 of certain characters.
    #[error("{0:?} is not a valid name; use 1 to 64 characters from A-Z a-z 0-9 . _ -")]
    Name(String),
    /// Buckets are named in full, or by their beginning and `*`.
    #[error("{0:?} is not a valid bucket pattern; use a bucket name, a prefix followed by *, or * for all buckets")]
    Buckets(String),
    #[error(
        "limit reached: at most {ENTRIES_MAX} users and buckets with limits, and {PER_USER_MAX} permissions and \
         tokens per user"
    )]
    TooMany,
    /// There is no such user.
    #[error("there is no user {0:?}")]
    Unknown(String),
    #[error("the user has no token {0:?}")]
    UnknownToken(String),
    /// The change would remove the last operator, leaving nobody able to administer the cluster.
    #[error("the cluster would have users but no operator to manage them; create an operator first")]
    LastOperator,
    /// The change would remove the last user, and so turn authentication off.
    #[error(
        "removing the last user would turn authentication off; add another operator first, or run `quorate auth \
         disable --yes`"
    )]
    LastUser,
    /// A limit of stored bytes would limit nothing.
    #[error(
        "a user's storage limit applies to the buckets it owns, and {0} owns none; run `quorate auth grant {0} \
         --owner BUCKET` first"
    )]
    OwnsNothing(String),
    /// An owner has given or taken too many rights of this user.
    #[error(
        "a bucket owner can grant or revoke at most {SHARED_MAX} distinct permissions for {0}, and cannot grant more \
         once the user has {SHARED_PER_USER_MAX}; use a bucket prefix followed by *, or ask an operator"
    )]
    SharedTooMuch(String),
    /// A token-only user without a token could not connect.
    #[error("{0} has no token and would be unable to connect; run `quorate auth token {0}` first")]
    NoToken(String),
    /// A bucket without a quota is never full, so it would never evict.
    #[error("bucket {0} needs a quota to evict entries; set its maximum size (max_bytes) too")]
    NoQuota(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry<T> {
    timestamp: Timestamp,
    /// `None`: deleted.
    value: Option<T>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessTable {
    accounts: BTreeMap<String, Account>,
    /// The limits that operators have set.
    buckets: BTreeMap<String, Entry<Limits>>,
    options: Options,
    /// Who committed the layouts of the last epochs, which are written so that their order is that of numbers.
    commits: BTreeMap<String, Entry<String>>,
    /// The users as their accounts say.
    users: BTreeMap<String, User>,
    /// By user: see [`Account::restrictions`].
    restrictions: BTreeMap<String, BTreeMap<Credential, User>>,
    /// See [`Self::track_causality`].
    is_causal: bool,
    /// The latest removal of all users, with the [`Self::fingerprint`] after it.
    opening: Option<(Timestamp, u128)>,
}

impl Limits {
    /// Whether they include a rate limit.
    pub fn has_rates(&self) -> bool {
        self.operations > 0 || self.bytes > 0
    }
}

impl Right {
    fn covers(&self, role: Role, bucket: &str) -> bool {
        let is_enough =
            self.role == role || self.role == Role::Owner && role < Role::Owner || self.role == Role::Operator;
        is_enough
            && match self.buckets.strip_suffix('*') {
                Some(_) if bucket == BACKUPS => self.role == Role::Operator,
                Some(prefix) => bucket.starts_with(prefix),
                None => self.buckets == bucket || self.buckets == BACKUPS,
            }
    }

    fn check(&self) -> Result<(), AccessError> {
        let name = self.buckets.strip_suffix('*').unwrap_or(&self.buckets);
        let is_whole = self.role != Role::Operator || self.buckets == "*";
        let is_backup = self.role == Role::Read && self.buckets == BACKUPS;
        let is_valid = is_backup || is_whole && (self.buckets == "*" || is_name(name));
        if is_valid { Ok(()) } else { Err(AccessError::Buckets(self.buckets.clone())) }
    }
}

impl Token {
    /// The token's display name: the first eight hexadecimal digits of its hash.
    pub fn name(&self) -> String {
        self.hash[..4].iter().fold(String::new(), |name, byte| name + &alloc::format!("{byte:02x}"))
    }
}

impl User {
    /// Whether the user has a role in a bucket. What concerns all buckets needs it in `*`.
    pub fn may(&self, role: Role, bucket: &str) -> bool {
        self.rights.iter().any(|right| right.covers(role, bucket))
    }

    pub fn is_operator(&self) -> bool {
        self.rights.iter().any(|right| right.role == Role::Operator)
    }

    /// Whether a bucket counts for the user's stored bytes. An operator may do everything, but owns only what it was granted.
    pub fn owns(&self, bucket: &str) -> bool {
        self.owned().any(|right| right.covers(Role::Owner, bucket))
    }

    /// The buckets that the user owns, as patterns like [`Right::buckets`], with no bucket matched twice.
    pub fn owned_once(&self) -> impl Iterator<Item = &str> {
        let is_within = |one: &Right, other: &Right| one != other && other.covers(Role::Owner, &one.buckets);
        self.owned().filter(move |one| !self.owned().any(|other| is_within(one, other))).map(|right| &*right.buckets)
    }

    fn owned(&self) -> impl Iterator<Item = &Right> {
        self.rights.iter().filter(|right| right.role == Role::Owner)
    }

    /// Whether a token with this hash is accepted at a time.
    pub fn accepts(&self, hash: &[u8; 32], now_ms: u64) -> bool {
        // Compares hashes, so the timing reveals nothing about a token.
        self.tokens.iter().any(|token| token.hash == *hash && (token.expires_ms == 0 || now_ms < token.expires_ms))
    }

    /// A user with what it was granted, and until when.
    fn with<'g>(limits: Limits, granted: impl Iterator<Item = (&'g Grant, u64)>) -> Self {
        let mut user = Self { limits, ..Self::default() };
        for (grant, expires_ms) in granted {
            match grant {
                Grant::Right(right) => user.rights.push(right.clone()),
                Grant::Token(hash) => user.tokens.push(Token { hash: *hash, expires_ms }),
                Grant::TokenOnly => user.is_token_only = true,
            }
        }
        user
    }

    /// The entries that grant everything that the user has.
    fn grants(&self, timestamp: Timestamp) -> impl Iterator<Item = (Grant, GrantState)> {
        let rights = self.rights.iter().map(|right| (Grant::Right(right.clone()), 0));
        let all = rights.chain(self.tokens.iter().map(|token| (Grant::Token(token.hash), token.expires_ms)));
        let all = all.chain(self.is_token_only.then_some((Grant::TokenOnly, 0)));
        all.map(move |(grant, expires)| (grant, Entry { timestamp, value: Some(expires) }.into()))
    }

    fn change(&mut self, change: UserChange) -> Result<(), AccessError> {
        change.rights().try_for_each(Right::check)?;
        // A merge may have exceeded the limit, which must not prevent revocations.
        let [rights_max, tokens_max] = [self.rights.len(), self.tokens.len()].map(|count| count.max(PER_USER_MAX));
        self.rights.retain(|right| !change.revoke.contains(right));
        self.rights.extend(change.grant);
        self.rights.sort();
        self.rights.dedup();
        self.tokens.retain(|token| !change.remove_tokens.contains(&token.name()));
        self.tokens.extend(change.add_token);
        self.limits = change.limits.unwrap_or(self.limits);
        if change.limits.is_some_and(|limits| limits.stored_bytes > 0) && self.owned().next().is_none() {
            return Err(AccessError::OwnsNothing(change.name));
        }
        if self.rights.len() > rights_max || self.tokens.len() > tokens_max {
            Err(AccessError::TooMany)
        } else {
            Ok(())
        }
    }
}

impl UserChange {
    /// Whether the change only grants or revokes read and write access, as a bucket's owner may. Owned buckets count
    /// toward a user's limit, so ownership, like everything else, is left to operators.
    pub fn is_sharing(&self) -> bool {
        !self.is_removal
            && self.add_token.is_none()
            && self.remove_tokens.is_empty()
            && self.limits.is_none()
            && self.rights().next().is_some()
            && self.rights().all(|right| right.role < Role::Owner)
    }

    /// Whether it removes [`ALL_USERS`].
    pub fn removes_all(&self) -> bool {
        self.is_removal && self.name == ALL_USERS
    }

    /// The rights that it gives or takes.
    pub fn rights(&self) -> impl Iterator<Item = &Right> {
        self.grant.iter().chain(&self.revoke)
    }

    /// The entries to grant and revoke, including those that change nothing here: another node may have an earlier
    /// change that this one must override.
    fn entries(&self, user: Option<&User>) -> Result<BTreeMap<Grant, Option<u64>>, AccessError> {
        let right = |right: &Right| Grant::Right(right.clone());
        let mut entries: BTreeMap<Grant, Option<u64>> = self.revoke.iter().map(|one| (right(one), None)).collect();
        entries.extend(self.grant.iter().map(|one| (right(one), Some(0))));
        for name in &self.remove_tokens {
            let tokens = user.into_iter().flat_map(|user| &user.tokens);
            let named: Vec<&Token> = tokens.filter(|token| token.name() == *name).collect();
            if named.is_empty() {
                return Err(AccessError::UnknownToken(name.clone()));
            }
            entries.extend(named.into_iter().map(|token| (Grant::Token(token.hash), None)));
        }
        entries.extend(self.add_token.iter().map(|token| (Grant::Token(token.hash), Some(token.expires_ms))));
        Ok(if self.is_removal { BTreeMap::new() } else { entries })
    }
}

impl AccessTable {
    /// Whether everybody may do everything.
    pub fn is_open(&self) -> bool {
        let is_deliberate = || self.opening.is_some_and(|(_, fingerprint)| fingerprint == self.fingerprint());
        self.users.is_empty() && (!self.is_causal || is_deliberate())
    }

    /// Whether concurrent changes have left nobody who can manage the cluster.
    pub fn lacks_operator(&self) -> bool {
        !self.is_open() && !self.users.values().any(User::is_operator)
    }

    /// A user with the rights of one credential, which the caller must have checked.
    pub fn authenticated(&self, name: &str, credential: &Credential) -> Option<&User> {
        self.restrictions.get(name).and_then(|restricted| restricted.get(credential)).or_else(|| self.user(name))
    }

    /// The users with a credential that lacks some of their rights, until those are granted again.
    pub fn restricted_users(&self) -> impl Iterator<Item = &str> {
        self.restrictions.keys().map(String::as_str)
    }

    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    pub fn users(&self) -> impl Iterator<Item = (&str, &User)> {
        self.users.iter().map(|(name, user)| (name.as_str(), user))
    }

    /// The quota is the lower of an operator's and the bucket's own [`StorageChange::max_bytes`].
    pub fn bucket_limits(&self, bucket: &str) -> Limits {
        let (limits, own) = (self.operator_limits(bucket), self.own_max_bytes(bucket));
        let lower = own.filter(|own| limits.stored_bytes == 0 || *own < limits.stored_bytes);
        Limits { stored_bytes: lower.unwrap_or(limits.stored_bytes), ..limits }
    }

    pub fn operator_limits(&self, bucket: &str) -> Limits {
        value_of(&self.buckets, bucket).unwrap_or_default()
    }

    pub fn own_max_bytes(&self, bucket: &str) -> Option<u64> {
        value_of(&self.options.max_bytes, bucket)
    }

    pub fn limited_buckets(&self) -> impl Iterator<Item = (&str, Limits)> {
        present_in_either(&self.buckets, &self.options.max_bytes).map(|name| (name, self.bucket_limits(name)))
    }

    /// Changes a user with all that the cluster version allows. A user that is created with a token is token-only.
    pub fn apply(&mut self, change: UserChange, wall_ms: u64, node: NodeId) -> Result<(), AccessError> {
        let name = change.name.clone();
        if change.removes_all() && self.is_open() {
            return Ok(());
        }
        let is_new_with_token = change.add_token.is_some() && name != ANONYMOUS && self.user(&name).is_none();
        let mut table = self.clone();
        table.track_causality(wall_ms, node);
        table.change_user(change, wall_ms, node)?;
        if is_new_with_token {
            table.set_token_only(&name, true, wall_ms, node)?;
        }
        *self = table;
        Ok(())
    }

    /// Switches to the format in which changes record what they have seen. A change of a user must follow, because an
    /// empty table in that format is closed.
    pub fn track_causality(&mut self, wall_ms: u64, node: NodeId) {
        self.keep_rescued(self.next_timestamp(wall_ms, node));
        self.is_causal = true;
    }

    /// Changes a user, or creates it, in the name of the node that takes the change.
    pub fn change_user(&mut self, change: UserChange, wall_ms: u64, node: NodeId) -> Result<(), AccessError> {
        if change.removes_all() {
            self.remove_users(self.next_timestamp(wall_ms, node));
            return Ok(());
        }
        if !is_name(&change.name) {
            return Err(AccessError::Name(change.name));
        }
        let (name, before) = (change.name.clone(), self.user(&change.name).cloned());
        let named = change.entries(before.as_ref())?;
        let after = if change.is_removal {
            before.as_ref().ok_or_else(|| AccessError::Unknown(name.clone()))?;
            None
        } else {
            let mut user = before.clone().unwrap_or_default();
            user.change(change)?;
            Some(user)
        };
        let others: Vec<&User> = self.users().filter(|(other, _)| *other != name).map(|(_, user)| user).collect();
        let has_operator = others.iter().any(|user| user.is_operator());
        if after.is_none() && others.is_empty() {
            return Err(AccessError::LastUser);
        }
        let needs_operator = self.users.is_empty() || before.as_ref().is_some_and(User::is_operator);
        if needs_operator && !has_operator && !after.as_ref().is_some_and(User::is_operator) {
            return Err(AccessError::LastOperator);
        }
        if self.accounts.len() >= ENTRIES_MAX && !self.accounts.contains_key(&name) {
            return Err(AccessError::TooMany);
        }
        let timestamp = self.next_timestamp(wall_ms, node);
        let limits = Entry { timestamp, value: after.as_ref().map(|user| user.limits) };
        let account = self.accounts.entry(name);
        let account =
            account.or_insert_with(|| Account { since: timestamp, limits: limits.clone(), grants: BTreeMap::new() });
        if before.is_some() != after.is_some() {
            account.since = timestamp;
            // The rescue of an operator needs the grants of its tombstone.
            if self.is_causal || after.is_some() {
                account.grants.clear();
            }
        }
        // A change of rights must not override a concurrent change of limits.
        if account.limits.value != limits.value {
            account.limits = limits;
        }
        for (grant, value) in named {
            account.set(grant, Entry { timestamp, value }, self.is_causal);
        }
        self.list_users();
        Ok(())
    }

    fn remove_users(&mut self, timestamp: Timestamp) {
        for (_, account) in self.accounts.iter_mut().filter(|(name, _)| self.users.contains_key(*name)) {
            (account.since, account.limits) = (timestamp, Entry { timestamp, value: None });
            account.grants.clear();
        }
        if self.is_causal {
            self.opening = Some((timestamp, self.fingerprint()));
        }
        self.list_users();
    }

    /// Sets whether a user must present a token.
    pub fn set_token_only(
        &mut self,
        name: &str,
        is_token_only: bool,
        wall_ms: u64,
        node: NodeId,
    ) -> Result<(), AccessError> {
        let user = self.user(name).ok_or_else(|| AccessError::Unknown(String::from(name)))?;
        if is_token_only && user.tokens.is_empty() {
            return Err(AccessError::NoToken(String::from(name)));
        }
        let timestamp = self.next_timestamp(wall_ms, node);
        if let Some(account) = self.accounts.get_mut(name) {
            account.set(Grant::TokenOnly, Entry { timestamp, value: is_token_only.then_some(0) }, self.is_causal);
        }
        self.list_users();
        Ok(())
    }

    /// Checks that a change by an owner makes no user, and leaves space in the table for other owners and for operators.
    pub fn check_sharing(&self, owner: &User, change: &UserChange) -> Result<(), AccessError> {
        let name = &change.name;
        let (user, account) =
            self.user(name).zip(self.accounts.get(name)).ok_or_else(|| AccessError::Unknown(name.clone()))?;
        let is_shared = |grant: &&Grant| matches!(grant, Grant::Right(right) if owner.owns(&right.buckets));
        let is_new = |right: &&Right| !account.grants.contains_key(&Grant::Right((*right).clone()));
        let (named, new) = (account.grants.keys().filter(is_shared).count(), change.rights().filter(is_new).count());
        let gained = change.grant.iter().filter(|right| !user.rights.contains(right)).count();
        let is_beyond =
            new > 0 && named + new > SHARED_MAX || gained > 0 && user.rights.len() + gained > SHARED_PER_USER_MAX;
        if is_beyond { Err(AccessError::SharedTooMuch(name.clone())) } else { Ok(()) }
    }

    /// Replaces an operator's limits of a bucket; 0 removes one. Eviction ends if no quota remains.
    pub fn limit_bucket(
        &mut self,
        bucket: String,
        limits: Limits,
        wall_ms: u64,
        node: NodeId,
    ) -> Result<(), AccessError> {
        if !is_name(&bucket) {
            return Err(AccessError::Name(bucket));
        }
        if self.buckets.len() >= ENTRIES_MAX && !self.buckets.contains_key(&bucket) {
            return Err(AccessError::TooMany);
        }
        let (timestamp, value) = (self.next_timestamp(wall_ms, node), (limits != Limits::default()).then_some(limits));
        let has_quota = limits.stored_bytes > 0 || self.own_max_bytes(&bucket).is_some();
        if !has_quota || !self.bucket_storage(&bucket).evicts {
            clear(&mut self.options.evicting, &bucket, timestamp);
        }
        self.buckets.insert(bucket, Entry { timestamp, value });
        Ok(())
    }

    /// Remembers who committed the layout of an epoch.
    pub fn note_commit(&mut self, epoch: u64, user: &str, wall_ms: u64, node: NodeId) {
        let entry = Entry { timestamp: self.next_timestamp(wall_ms, node), value: Some(String::from(user)) };
        self.commits.insert(epoch_key(epoch), entry);
        self.forget_old_commits();
    }

    /// The user who committed the layout of an epoch, if that is known.
    pub fn author(&self, epoch: u64) -> Option<&str> {
        self.commits.get(&epoch_key(epoch))?.value.as_deref()
    }

    /// Merges another table, keeping the later version of each entry.
    pub fn join(&mut self, other: &Self) {
        self.is_causal |= other.is_causal;
        self.opening = self.opening.max(other.opening);
        for (name, account) in &other.accounts {
            match self.accounts.get_mut(name) {
                Some(known) => known.join(account),
                None => drop(self.accounts.insert(name.clone(), account.clone())),
            }
        }
        join(&mut self.buckets, &other.buckets);
        self.options.join(&other.options);
        join(&mut self.commits, &other.commits);
        self.forget_old_commits();
        self.list_users();
    }

    /// The part of the table that applies in all regions: everything except this ring's history.
    #[must_use]
    pub fn shared(&self) -> Self {
        Self { commits: BTreeMap::new(), ..self.clone() }
    }

    /// Creates the users, bucket limits and options of a backup, except those that exist here. They count as new
    /// changes, so no earlier removal hides them.
    pub fn restore(&mut self, backup: &Self, wall_ms: u64, node: NodeId) -> Result<(), AccessError> {
        let (timestamp, mut table) = (self.next_timestamp(wall_ms, node), self.clone());
        table.keep_rescued(timestamp);
        if backup.is_causal && !backup.is_open() {
            // No table has this fingerprint, so authentication is on even if the backup has no users.
            (table.is_causal, table.opening) = (true, Some((timestamp, 0)));
        }
        for (name, user) in backup.users().filter(|(name, _)| self.user(name).is_none()) {
            let limits = Entry { timestamp, value: Some(user.limits) };
            let grants = if backup.is_causal {
                backup.accounts[name].grants_after(timestamp)
            } else {
                user.grants(timestamp).collect()
            };
            table.accounts.insert(name.into(), Account { since: timestamp, limits, grants });
        }
        for (name, _) in backup.limited_buckets().filter(|(name, _)| self.bucket_limits(name) == Limits::default()) {
            copy(&mut table.buckets, &backup.buckets, name, timestamp);
            copy(&mut table.options.max_bytes, &backup.options.max_bytes, name, timestamp);
            copy(&mut table.options.evicting, &backup.options.evicting, name, timestamp);
        }
        table.options.restore(backup, timestamp);
        if table.accounts.len().max(table.buckets.len()) > ENTRIES_MAX {
            return Err(AccessError::TooMany);
        }
        *self = table;
        self.list_users();
        Ok(())
    }

    fn list_users(&mut self) {
        let users = self.accounts.iter().filter_map(|(name, account)| Some((name.clone(), account.user()?)));
        self.users = users.collect();
        // As in releases before the causal format, the last operator keeps the role. It may be the only one who can
        // finalize the upgrade.
        if !self.is_causal && self.lacks_operator() {
            let former = self.accounts.iter().filter_map(|(name, account)| Some((name, account.former_operator()?)));
            self.users.extend(former.max_by_key(|(_, (lost, _))| *lost).map(|(name, (_, user))| (name.clone(), user)));
        }
        let restrictions = self.users.iter().map(|(name, user)| (name.clone(), self.accounts[name].restrictions(user)));
        self.restrictions = restrictions.filter(|(_, restricted)| !restricted.is_empty()).collect();
    }

    /// Stores an operator that only [`Self::list_users`] has kept, before a change ends that rescue.
    fn keep_rescued(&mut self, timestamp: Timestamp) {
        for (name, user) in self.users.iter().filter(|(_, user)| user.is_operator()) {
            let Some(account) = self.accounts.get_mut(name) else { continue };
            if !account.user().is_some_and(|known| known.is_operator()) {
                account.limits = Entry { timestamp, value: Some(user.limits) };
                account.grants.extend(user.grants(timestamp));
            }
        }
    }

    /// Identifies the creations and removals of users that this table has.
    fn fingerprint(&self) -> u128 {
        let bytes = &mut Vec::new();
        for (name, account) in &self.accounts {
            write_all!(bytes, name, account.since);
        }
        xxh3_128(bytes)
    }

    fn forget_old_commits(&mut self) {
        while self.commits.len() > COMMITS_MAX {
            self.commits.pop_first();
        }
    }

    fn next_timestamp(&self, wall_ms: u64, node: NodeId) -> Timestamp {
        let users = self.accounts.values().map(Account::newest);
        let buckets = self.buckets.values().map(|entry| entry.timestamp.clock).chain(self.options.clocks());
        let opening = self.opening.map(|(timestamp, _)| timestamp.clock);
        let highest =
            users.chain(buckets).chain(opening).chain(self.commits.values().map(|entry| entry.timestamp.clock)).max();
        Timestamp { clock: hlc::clock_of(wall_ms).max(highest.map_or(0, |clock| clock.saturating_add(1))), node }
    }
}

fn epoch_key(epoch: u64) -> String {
    alloc::format!("{epoch:016x}")
}

fn join<K: Clone + Ord, T: Clone>(ours: &mut BTreeMap<K, Entry<T>>, theirs: &BTreeMap<K, Entry<T>>) {
    for (key, entry) in theirs {
        if ours.get(key).is_none_or(|known| known.timestamp < entry.timestamp) {
            ours.insert(key.clone(), entry.clone());
        }
    }
}

fn value_of<T: Copy>(entries: &BTreeMap<String, Entry<T>>, name: &str) -> Option<T> {
    entries.get(name)?.value
}

/// The names that have a value in one of two maps, each once.
fn present_in_either<'t, A: Copy, B>(
    first: &'t BTreeMap<String, Entry<A>>,
    second: &'t BTreeMap<String, Entry<B>>,
) -> impl Iterator<Item = &'t str> {
    let rest = second.iter().filter(move |(name, entry)| entry.value.is_some() && value_of(first, name).is_none());
    let names = first.iter().filter(|(_, entry)| entry.value.is_some()).map(|(name, _)| name.as_str());
    names.chain(rest.map(|(name, _)| name.as_str()))
}

/// Deletes a value without adding an entry, which the cluster version may not allow.
fn clear<T>(entries: &mut BTreeMap<String, Entry<T>>, name: &str, timestamp: Timestamp) {
    if let Some(entry) = entries.get_mut(name) {
        *entry = Entry { timestamp, value: None };
    }
}

fn copy<T: Copy>(
    to: &mut BTreeMap<String, Entry<T>>,
    from: &BTreeMap<String, Entry<T>>,
    name: &str,
    timestamp: Timestamp,
) {
    match value_of(from, name) {
        None => clear(to, name, timestamp),
        value => _ = to.insert(name.into(), Entry { timestamp, value }),
    }
}

/// Users have names like buckets.
fn is_name(name: &str) -> bool {
    crate::ident::is_bucket_name(name.as_bytes())
}
