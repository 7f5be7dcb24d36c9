//! Enforces storage quotas on this node, for each bucket and for all buckets that one user owns. They apply to the
//! writes that this node coordinates for keys that it stores, whichever user makes them.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use control::state::reaping::ReapState;
use dynamo::{
    access::{AccessTable, ENTRIES_MAX, User},
    command::Command,
    crdt::update::Update,
    ident::StoreKey,
    layout::View,
    operation::{Action, Basis, ErrorCode, Failure, Operation},
    reap::{needs_eviction, overflows},
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
};
use parking_lot::Mutex;

use super::{Access, Snapshot};
use crate::membership::RingSnapshot;

/// How long a quota check is cached. A bucket's result builds on the cached usage of the users who own it, so writes
/// may exceed a limit for twice this time.
const CACHE_TTL: Duration = Duration::from_millis(50);

/// A result is cached for at least this many times as long as it took to compute: a user may own very many buckets.
const KNOWN_TIMES: u32 = 20;

/// An index build waits at this multiple of a quota. It is above one, so that a full bucket can rebuild a damaged index.
const BUILD_QUOTA_FACTOR: u64 = 2;

#[derive(Default)]
pub(super) struct FullBuckets {
    /// For each bucket, why it refuses new values, if it does.
    refusals: Recent<Option<Refusal>>,
    /// For each user, the bytes stored in that user's buckets.
    owned_bytes: Recent<Option<u64>>,
}

#[derive(Clone)]
struct Refusal {
    failure: Failure,
    /// If true, only new keys are refused: keys that already have a record here can still be written.
    only_new_keys: bool,
}

/// Cached results by name, each with its expiry time.
#[derive(Default)]
struct Recent<T>(Mutex<HashMap<String, (Instant, T)>>);

/// A storage quota on this node, with its usage.
pub struct Stored {
    pub name: String,
    /// The bytes in use; `None` while unknown.
    pub bytes: Option<u64>,
    pub bytes_max: u64,
    pub evicts: bool,
}

impl Access {
    /// Whether any of these writes would grow a full cache in which eviction is freeing space.
    pub(crate) fn awaits_eviction(&self, operations: &[Result<Command, Failure>], reaping: &ReapState) -> bool {
        let (snapshot, mut previous) = (self.snapshot(), None);
        let growing = operations.iter().flatten().filter(|it| it.action.is_write() && !adds_nothing(&it.action));
        let names = growing.map(|it| it.address.bucket_name()).filter(|name| previous.replace(*name) != Some(name));
        let is_full = |name: &str| {
            let most = reaping.cache_limit(name, snapshot.table.bucket_limits(name).stored_bytes);
            let bytes = reaping.counted_bytes(self.store.cache_size(name));
            needs_eviction(bytes, most)
                && reaping.request_eviction(name)
                && bytes >= most
                && !reaping.is_warming_up(name)
        };
        snapshot.limits_storage
            && names.flat_map(str::from_utf8).any(|name| snapshot.table.bucket_storage(name).evicts && is_full(name))
    }

    /// Refuses writes that would grow a bucket that stores as much here as it may, if this node is an owner of their keys. Deletes
    /// of keys that have a record here go on, because they free space. Any other delete would add a tombstone. An update that
    /// only removes counts as a delete. So does a touch, which in a strong bucket stores a record even for an absent key.
    /// A cache that is full only of tombstones refuses just the keys without a record, since only they add more.
    pub(crate) fn refuse_for_full_buckets(
        &self,
        operations: &mut [Result<Command, Failure>],
        known: &RingSnapshot,
        reaping: &ReapState,
    ) {
        let snapshot = self.snapshot();
        if !snapshot.limits_storage {
            return;
        }
        let refusal = |operation: &Operation| self.write_refusal(&snapshot, operation, known, reaping);
        for operation in operations {
            let Ok(command) = operation else { continue };
            let refused = match command.action.is_transactional() {
                true if command.action.is_repeatable_commit() => None,
                true => command.action.parts().iter().find_map(|part| refusal(&part.as_operation())),
                false => refusal(command),
            };
            refused.into_iter().for_each(|failure| *operation = Err(failure));
        }
    }

    fn write_refusal(
        &self,
        snapshot: &Snapshot,
        Operation { address, action, .. }: &Operation,
        known: &RingSnapshot,
        reaping: &ReapState,
    ) -> Option<Failure> {
        let name = action.is_write().then(|| String::from_utf8_lossy(address.bucket_name()))?;
        if let Some(refusal) = super::storage::lock_refusal(&snapshot.table, &name, action) {
            return Some(refusal);
        }
        let (layout, partition) = (known.layout(), known.layout().partition(&address.store_key.id()));
        layout.owners(partition).find(|owner| Some(*owner) == known.me)?;
        let Refusal { failure, only_new_keys } =
            self.full_buckets.refusals.get(&name, || self.refusal(snapshot, &name, reaping))?;
        let is_refused = !(snapshot.table.bucket_storage(&name).evicts && deletes_version(action))
            && (!(only_new_keys || adds_nothing(action)) || self.is_absent(address.store_key, layout.view(partition)));
        is_refused.then_some(failure)
    }

    /// Whether this node certainly has no record of a key. A damaged record can still be deleted.
    fn is_absent(&self, store_key: StoreKey, assumed: View) -> bool {
        let view = self.store.partition_status(assumed.bits, assumed.prefix).map_or(assumed, |status| status.view);
        let request = ReplicaRequest { view, store_key, action: ReplicaAction::Digest };
        matches!(self.store.snapshot().read(&request), ReplicaReply::Absent)
    }

    fn refusal(&self, snapshot: &Snapshot, bucket: &str, reaping: &ReapState) -> Option<Refusal> {
        let by_bucket = self.bucket_refusal(&snapshot.table, bucket, reaping);
        if by_bucket.as_ref().is_some_and(|refusal| !refusal.only_new_keys) {
            return by_bucket;
        }
        self.owner_refusal(snapshot, bucket).map(|failure| Refusal { failure, only_new_keys: false }).or(by_bucket)
    }

    fn bucket_refusal(&self, table: &AccessTable, bucket: &str, reaping: &ReapState) -> Option<Refusal> {
        let quota = Some(table.bucket_limits(bucket).stored_bytes).filter(|quota| *quota > 0)?;
        let most = reaping.cache_limit(bucket, quota);
        let command =
            if table.own_max_bytes(bucket) == Some(quota) { "bucket set --max-bytes" } else { "bucket limit" };
        let reached = format!("has reached {most} bytes on this node, which is its");
        if !table.bucket_storage(bucket).evicts {
            let failure = || full(&format!("bucket {bucket} {reached}"), command);
            return (self.store.bucket_bytes(bucket)? >= most)
                .then(|| Refusal { failure: failure(), only_new_keys: false });
        }
        let size = self.store.cache_size(bucket);
        let (bytes, only_new_keys) = (reaping.counted_bytes(size), size.entry_bytes < most);
        let is_exhausted = bytes >= most && !reaping.request_eviction(bucket);
        if is_exhausted && !only_new_keys {
            let failure = full(&format!("bucket {bucket} cannot evict enough and {reached}"), command);
            Some(Refusal { failure, only_new_keys })
        } else if !is_exhausted && overflows(bytes, most, quota) {
            let message = format!("bucket {bucket} is evicting entries to make room; nothing was done. Try again");
            Some(Refusal { failure: Failure::new(ErrorCode::Unavailable, message), only_new_keys })
        } else if is_exhausted || reaping.refuses_new_keys(bucket) {
            let message = format!(
                "bucket {bucket} cannot evict enough and takes no new keys, because this node has no room for more \
                 tombstones; nothing was done. See `quorate status`"
            );
            Some(Refusal { failure: Failure::new(ErrorCode::StorageFull, message), only_new_keys: true })
        } else {
            None
        }
    }

    fn owner_refusal(&self, snapshot: &Snapshot, bucket: &str) -> Option<Failure> {
        let mut owners = snapshot.quotas.owners(bucket).filter_map(|name| Some((name, snapshot.table.user(name)?)));
        let (name, owner) =
            owners.find(|(name, user)| self.owned_bytes(name, user) >= Some(user.limits.stored_bytes))?;
        let most = owner.limits.stored_bytes;
        Some(full(
            &format!(
                "the buckets of {name}, the owner of {bucket}, have reached {most} bytes on this node, which is \
                 their"
            ),
            "auth limit",
        ))
    }

    /// Whether a bucket or its owner stores so much more than its quota that its indexes must not be built further.
    pub(crate) fn is_far_over_quota(&self, bucket: &str) -> bool {
        let snapshot = self.snapshot();
        let exceeds =
            |bytes: Option<u64>, quota: u64| quota > 0 && bytes > Some(quota.saturating_mul(BUILD_QUOTA_FACTOR));
        let mut owners = snapshot.quotas.owners(bucket).filter_map(|name| Some((name, snapshot.table.user(name)?)));
        snapshot.limits_storage
            && (exceeds(self.store.bucket_bytes(bucket), snapshot.table.bucket_limits(bucket).stored_bytes)
                || owners.any(|(name, user)| exceeds(self.owned_bytes(name, user), user.limits.stored_bytes)))
    }

    fn owned_bytes(&self, name: &str, user: &User) -> Option<u64> {
        let stored = |buckets: &str| match buckets.strip_suffix('*') {
            Some(beginning) => self.store.bucket_bytes_from(beginning),
            None => self.store.bucket_bytes(buckets),
        };
        self.full_buckets.owned_bytes.get(name, || {
            // The tombstones of a cache have their own limit, and must not fill its owner's other buckets.
            let snapshot = self.snapshot();
            let caches = snapshot.quotas.caches_of(user);
            let tombstones: u64 = caches.map(|bucket| self.store.cache_size(bucket).tombstone_bytes).sum();
            Some(user.owned_once().map(stored).sum::<Option<u64>>()?.saturating_sub(tombstones))
        })
    }

    /// The buckets that have a storage limit.
    pub fn stored_by_buckets(&self) -> Vec<Stored> {
        let snapshot = self.snapshot();
        let limited = snapshot.table.limited_buckets().filter(|(_, limits)| limits.stored_bytes > 0);
        let stored = |name: &str, bytes_max| Stored {
            name: name.to_owned(),
            bytes: self.store.bucket_bytes(name),
            bytes_max,
            evicts: snapshot.table.bucket_storage(name).evicts,
        };
        limited.map(|(name, limits)| stored(name, limits.stored_bytes)).collect()
    }

    /// The users whose buckets have a combined storage limit.
    pub fn stored_by_users(&self) -> Vec<Stored> {
        let snapshot = self.snapshot();
        let limited = snapshot.table.users().filter(|(_, user)| user.limits.stored_bytes > 0);
        let stored = |(name, user): (&str, &User)| Stored {
            name: name.to_owned(),
            bytes: self.owned_bytes(name, user),
            bytes_max: user.limits.stored_bytes,
            evicts: false,
        };
        limited.map(stored).collect()
    }
}

impl<T: Clone> Recent<T> {
    fn get(&self, name: &str, find: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        if let Some((_, known)) = self.0.lock().get(name).filter(|(until, _)| began < *until) {
            return known.clone();
        }
        let found = find();
        let mut known = self.0.lock();
        // Clients choose the names of buckets.
        if known.len() >= ENTRIES_MAX {
            known.clear();
        }
        known.insert(name.to_owned(), (began + CACHE_TTL.max(began.elapsed() * KNOWN_TIMES), found.clone()));
        found
    }
}

fn adds_nothing(action: &Action) -> bool {
    match action {
        Action::Update { changes, .. } => Update::decode(changes).is_some_and(|update| update.only_removes()),
        // The parts of a transaction are judged one by one.
        Action::Delete { .. } | Action::Touch { .. } | Action::Commit { .. } | Action::Step { .. } => true,
        Action::Get { .. } | Action::Put { .. } | Action::PutIfAbsent { .. } | Action::Increment { .. } => false,
    }
}

/// Whether it deletes a version that a read has found, perhaps only at other owners.
fn deletes_version(action: &Action) -> bool {
    matches!(action, Action::Delete { basis: Basis::Context(_), .. }) && !action.expects_no_version()
}

fn full(whose: &str, command: &str) -> Failure {
    let message = format!(
        "{whose} limit; nothing was done. Delete existing keys, or ask an operator to raise the limit \
         (`quorate {command}`)"
    );
    // Another owner of the key may have less.
    Failure::new(ErrorCode::StorageFull, message)
}
