//! Decides the steps of transactions on their keys: which intents a key admits, which operations wait for them, and how
//! they are resolved.
//!
//! Checks share a key with checks, and increments with increments (escrow). An increment is admitted if every bound
//! holds whichever of them commit, and fails if its own holds in no case. Otherwise it waits.

use alloc::{string::ToString, vec::Vec};

use bytes::Bytes;

use super::{Decision, Expected, Round};
use crate::{
    bug::{self, Bug},
    hlc,
    ident::OpId,
    operation::{Answer, ErrorCode, Failure, Increment, inherited_expiry},
    transaction::{ABANDONED_MS, AttemptId, Commit, PATIENCE_MAX_MS, backups::Exclusions},
    version::{
        Content,
        pending::{Effect, INTENTS_MAX, Intent, Saved},
    },
};

/// A [`Step::Prepare`](crate::operation::Step::Prepare) whose context was opened, and whose TTL has become an expiry.
#[derive(Clone, Debug)]
pub(in crate::coordinator) struct Preparation {
    pub(in crate::coordinator) attempt: AttemptId,
    pub(in crate::coordinator) priority: u64,
    pub(in crate::coordinator) expected: Expected,
    pub(in crate::coordinator) effect: Effect,
}

/// The attempts that a round has made others wait for.
#[derive(Debug, Default)]
pub(super) struct Waits {
    is_awaited: bool,
    /// The priority of the oldest transaction that waits.
    oldest: Option<u64>,
}

impl Round {
    /// Whether an operation outside transactions has to wait.
    pub(super) fn is_reserved(&mut self, ignoring: Bug) -> bool {
        let is_reserved = !self.pending.intents.is_empty() && !bug::is_on(ignoring);
        self.waits.is_awaited |= is_reserved;
        is_reserved
    }

    /// The intents whose attempts should be aborted unless they are decided, and then be resolved. A transaction never
    /// waits for a younger one (wound-wait), so waits form no cycles.
    pub(in crate::coordinator) fn obstacles(&self) -> impl Iterator<Item = &Intent> {
        self.pending.intents.iter().filter(|intent| {
            let tried_ms = intent.since_ms.saturating_sub(hlc::wall_ms_of(intent.priority)).min(PATIENCE_MAX_MS);
            let patience_ms = if self.waits.is_awaited { self.rules.patience_ms.max(tried_ms) } else { ABANDONED_MS };
            self.age_ms(intent.since_ms) >= patience_ms || self.waits.oldest.is_some_and(|it| it <= intent.priority)
        })
    }

    pub(super) fn prepare(&mut self, asked: &Preparation) -> Option<Decision> {
        if let Some(intent) = self.pending.intents.iter().find(|intent| intent.attempt == asked.attempt) {
            return Some(self.prepared(intent.token));
        }
        // Intents that overtook a waiting operation could keep it waiting forever.
        let effect = match (!self.has_deferred).then(|| self.admit(asked)).flatten() {
            Some(Ok(effect)) => effect,
            Some(Err(failure)) => return Some(Decision::Invalid(failure)),
            None => {
                self.waits.is_awaited = true;
                self.waits.oldest = Some(self.waits.oldest.map_or(asked.priority, |it| it.min(asked.priority)));
                return None;
            }
        };
        let (token, since_ms) = (self.ballot.token(), self.rules.wall_ms);
        if effect != Effect::Check || !bug::is_on(Bug::TxnCheckLeavesNoIntent) {
            self.pending.intents.push(Intent {
                effect,
                attempt: asked.attempt,
                token,
                priority: asked.priority,
                since_ms,
            });
        }
        Some(self.prepared(token))
    }

    fn prepared(&self, token: u64) -> Decision {
        let backups = self.pending.saved.iter().map(|saved| saved.backup).collect();
        Decision::Answered(Answer::Prepared { token, backups }.into())
    }

    /// The effect of the new intent, or why there can be none. `None` if that depends on the other intents.
    fn admit(&self, asked: &Preparation) -> Option<Result<Effect, Failure>> {
        let Some(first) = self.pending.intents.first() else { return Some(self.admit_alone(asked)) };
        // The others may have been admitted while the value was live.
        let has_expired = self.live().is_none() && self.stored_bytes().is_some();
        if self.pending.intents.len() >= INTENTS_MAX || has_expired && !bug::is_on(Bug::TxnSharesExpiredValue) {
            return None;
        }
        match (&first.effect, &asked.effect) {
            (Effect::Check, Effect::Check) => Some(self.admit_alone(asked)),
            (Effect::Add { .. }, Effect::Add { .. }) if bug::is_on(Bug::TxnBoundIgnoresPending) => {
                Some(self.admit_alone(asked))
            }
            // A new number gets the expiry of the addition that is resolved first, which need not have committed first.
            (Effect::Add { expires: theirs, .. }, Effect::Add { expires: own, .. })
                if self.stored_bytes().is_none() && (*theirs, *own) != (0, 0) =>
            {
                None
            }
            (Effect::Add { .. }, Effect::Add { .. }) => self.admit_shared(&asked.effect),
            _ => None,
        }
    }

    fn admit_alone(&self, Preparation { expected, effect, .. }: &Preparation) -> Result<Effect, Failure> {
        // Unlike that of a single write, this condition also protects what was read from the key.
        let has_expired =
            self.value.versions.iter().any(|version| version.is_expired(hlc::clock_of(self.rules.wall_ms)));
        let is_versioned = matches!(expected, Expected::Version { .. });
        if !self.has(expected) || is_versioned && has_expired && !bug::is_on(Bug::TxnContextMatchesExpired) {
            return Err(conflict());
        }
        Ok(match *effect {
            Effect::Put { expires, ref value }
                if is_versioned && expires != 0 && expires == inherited_expiry(expires) =>
            {
                Effect::Put { expires: self.live().map_or(expires, |version| version.expires), value: value.clone() }
            }
            Effect::Add { by, minimum, maximum, expires } => {
                let bounds = Some((minimum, maximum)).filter(|bounds| *bounds != (i64::MIN, i64::MAX));
                let sum = Increment { by, bounds, ..Increment::default() }.apply(self.live_bytes())?;
                // Resolving an addition ignores the expiry, because the value may expire at any moment from now on.
                let replaces_expired = self.live().is_none() && self.stored_bytes().is_some();
                if replaces_expired { Effect::Put { expires, value: sum.to_string().into() } } else { effect.clone() }
            }
            Effect::Check | Effect::Put { .. } | Effect::Delete => effect.clone(),
        })
    }

    fn admit_shared(&self, effect: &Effect) -> Option<Result<Effect, Failure>> {
        let number = i128::from(Increment::number(self.live_bytes()).ok()?);
        let others: Vec<Addition> = self.pending.intents.iter().filter_map(|it| Addition::of(&it.effect)).collect();
        let own = Addition::of(effect)?;
        let lowest = number + others.iter().map(|other| other.by.min(0)).sum::<i128>();
        let highest = number + others.iter().map(|other| other.by.max(0)).sum::<i128>();
        // An overflow is no conflict, and gets its own error once the increment is alone.
        let is_too_low = highest + own.by < own.minimum && own.minimum > i64::MIN.into();
        if is_too_low || lowest + own.by > own.maximum && own.maximum < i64::MAX.into() {
            return Some(Err(conflict()));
        }
        let (lowest, highest) = (lowest + own.by.min(0), highest + own.by.max(0));
        let holds = |it: &Addition| lowest + it.by.max(0) >= it.minimum && highest + it.by.min(0) <= it.maximum;
        if holds(&own) && (others.iter().all(holds) || bug::is_on(Bug::TxnBreaksOthersBound)) {
            return Some(Ok(effect.clone()));
        }
        bug::is_on(Bug::TxnSoldOutWhilePending).then(|| Err(conflict()))
    }

    pub(super) fn resolve(&mut self, attempt: AttemptId, commit: Option<&Commit>) -> Option<Decision> {
        let is_it = |intent: &Intent| intent.attempt == attempt || bug::is_on(Bug::TxnResolvesAnyIntent);
        if let Some(at) = self.pending.intents.iter().position(is_it) {
            let Intent { effect, token, .. } = self.pending.intents[at].clone();
            if let Some(commit) =
                commit.filter(|it| it.tokens.contains(&token) || bug::is_on(Bug::TxnResolveIgnoresToken))
            {
                self.commit(OpId::of_transaction(attempt.number), effect, &commit.exclusions)?;
            }
            self.pending.intents.remove(at);
        }
        Some(Decision::Answered(Answer::Done.into()))
    }

    pub(super) fn release(&mut self, exclusions: &Exclusions) {
        self.pending.saved.retain(|saved| !exclusions.has_ended(saved.backup));
    }

    /// Applies a committed intent. `None` if it has to wait for another round.
    fn commit(&mut self, op_id: OpId, effect: Effect, exclusions: &Exclusions) -> Option<()> {
        let before = self.value.versions.first();
        let (clock, expires) = before.map_or((0, 0), |version| (version.clock, version.expires));
        let before = Saved { backup: 0, clock, expires, value: self.stored_bytes().cloned() };
        match effect {
            Effect::Check => return Some(()),
            // The additions of a round make one version, like plain increments.
            Effect::Add { by, expires, .. } if self.increments_left > 0 => {
                let (value, expires) = added(&before, by, expires);
                self.add_version(op_id, 0, Content::of(value), expires);
            }
            Effect::Put { expires, ref value } if self.may_set() => {
                self.set_version(op_id, 0, Content::of(value.clone()), expires);
            }
            Effect::Delete if self.may_set() => self.set_version(op_id, 0, Content::Tombstone, 0),
            Effect::Add { .. } | Effect::Put { .. } | Effect::Delete => return None,
        }
        self.release(exclusions);
        // A backup that includes this addition may exclude one that was resolved earlier.
        if let Effect::Add { by, expires, .. } = effect
            && !bug::is_on(Bug::TxnSavedMissesIncrement)
        {
            for saved in self.pending.saved.iter_mut().filter(|it| !exclusions.backups().contains(&it.backup)) {
                let (value, expires) = added(saved, by, expires);
                (saved.value, saved.expires) = (Some(value), expires);
            }
        }
        for &backup in exclusions.backups() {
            if self.pending.saved.iter().all(|saved| saved.backup != backup) {
                self.pending.saved.push(Saved { backup, ..before.clone() });
            }
        }
        Some(())
    }
}

/// An [`Effect::Add`] in numbers that can't overflow.
struct Addition {
    by: i128,
    minimum: i128,
    maximum: i128,
}

impl Addition {
    fn of(effect: &Effect) -> Option<Self> {
        let Effect::Add { by, minimum, maximum, .. } = *effect else { return None };
        Some(Self { by: by.into(), minimum: minimum.into(), maximum: maximum.into() })
    }
}

/// The value after an admitted addition, and its expiry.
fn added(before: &Saved, by: i64, new_expiry: u64) -> (Bytes, u64) {
    let sum = Increment::number(before.value.as_deref()).unwrap_or(0).saturating_add(by);
    (sum.to_string().into(), if before.value.is_some() { before.expires } else { new_expiry })
}

/// The coordinator of the transaction replaces the message.
fn conflict() -> Failure {
    Failure::new(ErrorCode::Conflict, "the condition is false")
}
