//! Checks read-your-writes and monotonic reads for one key of one client session. A read must reflect every version
//! that the session has written or read, unless that version was really reaped (purged after a delete or expiry). The
//! client can only infer that, but the oracle knows.

use dynamo::{
    layout::Level,
    operation::{Consistency, Operation, Outcome},
    token,
    version::{CausalContext, Dot},
};

use super::{KeyNumber, Oracle};
use crate::exemption::Exemption;

/// The true state of a key in the cluster, as the oracle (the simulator's checker) knows it.
pub struct Facts {
    /// The dot (version ID) and timestamp of each version that has not been reaped.
    pub versions: Vec<(Dot, u64)>,
    /// Whether an owner may have lost its copy, or given up the partition.
    pub is_disturbed: bool,
    /// The documented exception, if any, under which even data on a majority may be lost.
    pub loss: Option<Exemption>,
}

#[derive(Clone, Debug, Default)]
pub struct SessionHistory {
    seen: CausalContext,
    /// The part of `seen` that was written at `quorum` or read atomically.
    on_majority: CausalContext,
    /// The clocks of writes that returned no context, and have not been read since.
    unread: Vec<u64>,
    has_value: bool,
}

impl SessionHistory {
    pub fn judge(&mut self, operation: &Operation, outcome: &Outcome, facts: &Facts) -> Result<(), String> {
        let covered = |context: &[u8]| token::covered(context).unwrap_or_default();
        let (known, shown) = match outcome {
            Outcome::Found { siblings, context } if !operation.action.is_write() => (covered(context), &siblings[..]),
            Outcome::NotFound { context } if !operation.action.is_write() => (covered(context), &[][..]),
            Outcome::Stored { context, clock, siblings } => {
                let known = covered(context.as_deref().unwrap_or_default());
                if operation.consistency == (Consistency { level: Some(Level::Quorum), ..Consistency::default() }) {
                    self.on_majority.join(&known);
                }
                self.seen.join(&known);
                self.unread.extend(context.is_none().then_some(*clock));
                self.has_value = *siblings > 0 && !operation.action.payload().is_empty();
                return Ok(());
            }
            _ => return Ok(()),
        };
        if shown.is_empty() && !self.has_value && known.is_empty() {
            return Ok(());
        }
        for &(dot, clock) in facts.versions.iter().filter(|(dot, _)| !known.covers(*dot)) {
            let is_unread = self.unread.contains(&clock)
                && !facts.versions.iter().any(|(other, at)| *at == clock && known.covers(*other));
            let is_owed = self.seen.covers(dot) || is_unread;
            if is_owed && !Exemption::SessionMinority.excuses(facts.is_disturbed && !self.on_majority.covers(dot)) {
                facts
                    .loss
                    .ok_or_else(|| format!("a session's read misses {dot:?} at {clock}: {known:?} after {self:?}"))?
                    .fire();
            }
        }
        let on_majority = if operation.consistency.is_atomic() { known.clone() } else { CausalContext::new() };
        *self = Self { seen: known, on_majority, unread: Vec::new(), has_value: !shown.is_empty() };
        Ok(())
    }
}

impl Oracle {
    pub fn session_facts(&self, key: KeyNumber) -> Facts {
        let truth = &self.keys[key];
        let kept = truth.minted.iter().enumerate().filter(|(number, _)| !truth.forgotten.contains(*number));
        Facts {
            versions: kept.map(|(_, minting)| (minting.dot, minting.clock)).collect(),
            is_disturbed: truth.ownership.has_changed() || truth.has_lost_copy,
            loss: (!self.is_whole(key)).then(|| self.loss_exemption()),
        }
    }
}
