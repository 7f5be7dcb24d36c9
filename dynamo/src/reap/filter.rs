//! Selects the records that garbage collection should process, and determines since when they have qualified. A record
//! qualifies if it is *dead* (only tombstones and expired values), *hidden* (it has unexpired values, but no read
//! returns them), or has old *pins* (entries that remember retried writes).

use alloc::{string::String, sync::Arc, vec::Vec};

use bytes::Bytes;

use crate::{
    bug::{self, Bug},
    hlc,
    ident::{RECORDS_BUCKET, StoreKey},
    layout::{ConflictRule, Layout, bucket_of},
    record,
    replica::ReplicaReply,
    transaction::RecordKey,
    version::{EXPIRES_EMPTIED, Object, Version},
};

/// Shorter expired values are not stripped of their bytes: rewriting their records would cost more than it frees.
const STRIP_BYTES_MIN: u64 = 32;

/// A record whose write fence is further in the future than this is not reaped. Such a write fence comes from a wrong
/// clock. Reaping would make it the minimum clock (floor) of the whole partition, and every write there would need a
/// resend.
pub const FENCE_AHEAD_MAX: u64 = hlc::clock_of(60_000);

/// The keys that an audit covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    #[default]
    All,
    Bucket(String),
    Key(StoreKey),
    /// The records that may be purged early for lack of disk space: every dead record of these cache buckets, which are
    /// in ascending order, and the records of `full` buckets that have expired without a delete. In `full`, a name that
    /// ends in `*` is a prefix.
    Pressure {
        caches: Vec<String>,
        full: Vec<String>,
    },
}

/// The clocks up to which records count as dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon {
    /// Every value must have expired at this clock.
    pub expired: u64,
    /// Every version must have been written at or before this clock, so that retries of it are over.
    pub written: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Remove,
    Strip,
    /// Expired values of strong keys, which only a round of consensus can strip.
    StripStrong,
    /// Dead strong keys with an abandoned promise. No audit removes them until a round with a higher ballot has
    /// superseded the promise.
    Settle,
    /// The records of transactions that are not finished.
    Finish,
    /// Strong keys with values that were saved for backups.
    Release,
}

impl Purpose {
    /// Why a record needs the sweep of transactions before any other. Does not verify it.
    pub fn of_transactions(bytes: &[u8]) -> Option<Self> {
        if !bytes.get(..2).is_some_and(record::is_register) {
            return None;
        }
        let (bucket, key) = record::names(bytes)?;
        let is_record = bucket == RECORDS_BUCKET.as_bytes() && key.len() == size_of::<RecordKey>();
        if is_record && record::dead_since(bytes).is_none() {
            return Some(Self::Finish);
        }
        record::has_saved(bytes).then_some(Self::Release)
    }
}

/// Selects records in a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    pub scope: Scope,
    pub horizon: Horizon,
    pub purpose: Purpose,
    /// The conflict rules. With them, hidden records are selected too ([`Object::is_hidden`]).
    pub rules: Option<Arc<Layout>>,
}

/// A record that a [`Filter`] has selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub store_key: StoreKey,
    pub digest: u128,
    /// The number of bytes freed by removing or stripping the record.
    pub bytes: u64,
    /// Whether the record is kept. If so, `digest` is its [`Object::pins_digest`], or its inverted digest if it is
    /// hidden.
    pub is_live: bool,
    pub demotion: Demotion,
    /// A dead strong key that no majority is known to have accepted. Repair alone can spread a failed write, and
    /// removing it would make it take effect without the votes that watches read.
    pub needs_votes: bool,
}

/// A derived digest that an owner confirms only if it has accepted the register with `digest`, rather than merely
/// copied it.
pub(super) fn accepted_digest(digest: u128) -> u128 {
    digest ^ 1
}

/// One audit demotes a dead record of an `lww` bucket ([`Object::demote`]), and the next removes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demotion {
    Unneeded,
    /// The candidate's digest is inverted.
    Due,
    Done,
}

impl Candidate {
    fn live(store_key: StoreKey, digest: u128) -> Self {
        Self { store_key, digest, bytes: 0, is_live: true, demotion: Demotion::Unneeded, needs_votes: false }
    }
}

impl Horizon {
    /// The horizon `grace_ms` before the time that most of these clocks have reached. It is the lower median, so one
    /// clock that is ahead destroys nothing, and of three or more, one that is behind delays nothing. Without a grace
    /// period, tombstones of any age count.
    pub fn agreed(mut clocks_ms: Vec<u64>, grace_ms: u64) -> Self {
        clocks_ms.sort_unstable();
        let last = clocks_ms.len().saturating_sub(1);
        let agreed_ms = clocks_ms.get(if bug::is_on(Bug::OneClockDecides) { last } else { last / 2 });
        let expired = hlc::clock_of(agreed_ms.map_or(0, |ms| ms.saturating_sub(grace_ms)));
        let has_grace = grace_ms > 0 && !bug::is_on(Bug::ReapWithoutGrace);
        Self { expired, written: if has_grace { expired } else { u64::MAX } }
    }

    /// No record is selected whose [`record::due_since`] is above this clock.
    pub fn latest(&self) -> u64 {
        self.expired.max(self.written)
    }
}

impl Filter {
    pub fn new(scope: Scope, horizon: Horizon, purpose: Purpose) -> Self {
        Self { scope, horizon, purpose, rules: None }
    }

    /// Judges a stored record. A damaged one is never selected.
    pub fn select(&self, store_key: &StoreKey, bytes: &[u8]) -> Option<Candidate> {
        if matches!(self.purpose, Purpose::Finish | Purpose::Release) {
            Purpose::of_transactions(bytes).filter(|purpose| *purpose == self.purpose)?;
            let digest = record::verify(store_key, bytes).ok()?;
            return Some(Candidate::live(*store_key, digest));
        }
        let bucket = bucket_of(record::bucket(bytes)?);
        let is_covered = match &self.scope {
            Scope::All => true,
            Scope::Bucket(name) => bucket == name.as_bytes(),
            Scope::Key(only) => only == store_key,
            Scope::Pressure { caches, .. } => caches.binary_search_by(|name| name.as_bytes().cmp(bucket)).is_ok(),
        };
        let is_named = |name: &String| {
            name.strip_suffix('*').map_or(bucket == name.as_bytes(), |it| bucket.starts_with(it.as_bytes()))
        };
        let is_in_scope =
            is_covered || matches!(&self.scope, Scope::Pressure { full, .. } if full.iter().any(is_named));
        if !is_in_scope || record::due_since(bytes)? > self.horizon.latest() {
            return None;
        }
        let record::Record { object, digest, .. } = record::decode(store_key, &Bytes::copy_from_slice(bytes)).ok()?;
        let is_dead = record::dead_since(bytes).is_some_and(|since| since <= self.horizon.latest())
            && object.live().all(|version| version.is_expired(self.horizon.expired));
        if !is_dead {
            if self.purpose != Purpose::Remove || matches!(self.scope, Scope::Pressure { .. }) {
                return None;
            }
            let digest =
                if self.is_hidden(bucket, &object) { !digest } else { object.pins_digest(self.horizon.expired)? };
            return Some(Candidate::live(*store_key, digest));
        }
        let (is_selected, bytes) = match self.purpose {
            Purpose::Remove => {
                let is_fence_near = object.write_fence() <= self.horizon.expired.saturating_add(FENCE_AHEAD_MAX);
                let is_due = is_covered || !has_delete(&object);
                (object.is_settled() && is_fence_near && is_due, bytes.len() as u64)
            }
            // The copies of a register are compared by ballot, so one that was stripped locally would never converge.
            Purpose::Strip | Purpose::StripStrong => {
                let values = object.live().filter(|version| version.may_be_stripped());
                let bytes = values.map(|version| version.content.len()).sum();
                (object.register.is_none() == (self.purpose == Purpose::Strip) && bytes >= STRIP_BYTES_MIN, bytes)
            }
            Purpose::Finish | Purpose::Release => return None,
            Purpose::Settle => (!object.is_settled(), bytes.len() as u64),
        };
        let demotion = self.demotion(bucket, &object);
        let digest = if demotion == Demotion::Due { !digest } else { digest };
        let needs_votes =
            self.rule(bucket) == Some(ConflictRule::Strong) && object.was_proposed() && !object.versions.is_empty();
        is_selected.then_some(Candidate { store_key: *store_key, digest, bytes, is_live: false, demotion, needs_votes })
    }

    /// [`record::due_since`], or later if the rules show that the record is not hidden: only a write, an expiry or
    /// another rule can hide it then.
    pub fn due_since(&self, store_key: &StoreKey, bytes: &[u8]) -> Option<u64> {
        let (since, unhidden) = (record::due_since(bytes)?, record::dead_or_pinned_since(bytes));
        if unhidden != Some(since)
            && let Some(layout) = &self.rules
            && let Ok(record::Record { bucket, object, .. }) = record::decode(store_key, &Bytes::copy_from_slice(bytes))
            && let Ok(name) = str::from_utf8(bucket_of(&bucket))
            && !object.is_hidden(layout.bucket(name).conflict_rule, self.horizon.expired)
        {
            let expiries = object.versions.iter().map(|version| version.expires);
            let next = expiries.filter(|expires| *expires > self.horizon.expired).chain(unhidden).min();
            return next.map(|next| next.max(since));
        }
        Some(since)
    }

    fn is_hidden(&self, bucket: &[u8], object: &Object) -> bool {
        object.versions.iter().all(|version| version.clock <= self.horizon.written)
            && self.rule(bucket).is_some_and(|rule| object.is_hidden(rule, self.horizon.expired))
    }

    fn demotion(&self, bucket: &[u8], object: &Object) -> Demotion {
        if self.rule(bucket) != Some(ConflictRule::LastWriterWins) {
            Demotion::Unneeded
        } else if object.needs_demotion() {
            Demotion::Due
        } else if object.versions.iter().any(Version::is_demoted) {
            Demotion::Done
        } else {
            Demotion::Unneeded
        }
    }

    fn rule(&self, bucket: &[u8]) -> Option<ConflictRule> {
        Some(self.rules.as_ref()?.bucket(str::from_utf8(bucket).ok()?).conflict_rule)
    }
}

/// Whether a dead object includes a delete. A register without a version holds only a promise, or is a placeholder for
/// a removed record.
fn has_delete(object: &Object) -> bool {
    let is_register = object.register.is_some();
    let written = if is_register && object.seen_value().context.is_empty() { &[][..] } else { &object.versions };
    written.iter().any(|version| version.expires <= EXPIRES_EMPTIED) || written.is_empty() && !is_register
}

/// Whether an owner confirms a record, given its reply to a read of the key under the sweep's view.
pub fn confirms(store_key: &StoreKey, digest: u128, read: &ReplicaReply) -> bool {
    let ReplicaReply::Record(bytes) = read else { return false };
    record::decode(store_key, bytes).is_ok_and(|record| {
        [digest, !digest].contains(&record.digest) && record.object.is_settled()
            || record.object.has_pins(digest)
            || digest == accepted_digest(record.digest) && record::is_accepted(bytes)
    })
}
