//! Checks the `expire` operation, which sets or shortens the TTL of a plain value. It creates a *revision*, which has a
//! dot (version ID) but is not a new version. Every read that has seen a revision must apply its TTL.

use dynamo::{
    operation::Action,
    replica::Write,
    token::{self, Undelete},
};

use super::{Dots, KeyNumber, OpNumber, Oracle, expiries::Lifetime};

#[derive(Debug)]
pub(super) struct Revision {
    /// The number of this revision's dot.
    pub(super) number: usize,
    /// The put whose value this revision applies to.
    pub(super) put: OpNumber,
    pub(super) expires: u64,
    /// The dots that the creating replica knew. This revision overrides any revisions among them.
    known: Dots,
}

/// Whether a put only sets or shortens the TTL of the key's value.
pub fn is_expire(action: &Action) -> bool {
    let Action::Put { basis, .. } = action else { return false };
    matches!(token::undelete_of(token::of(basis)), Some((Undelete::Current, _)))
}

impl Oracle {
    /// Records the revision that a replica creates for an `expire` call. `known` are the dots that the replica has
    /// seen.
    pub(super) fn revised(&mut self, key: KeyNumber, put: OpNumber, write: &Write, known: &Dots) {
        let truth = &mut self.keys[key];
        truth.revisions.push(Revision {
            number: truth.minted.len(),
            put,
            expires: write.expires,
            known: known.clone(),
        });
        self.seen.revised += 1;
    }

    /// The expiries that a version may have for a read that knows these dots; `None` if they include no revision of it.
    pub(super) fn revised_lifetime(&self, key: KeyNumber, number: usize, known: &Dots) -> Option<Lifetime> {
        let (truth, minting) = (&self.keys[key], &self.keys[key].minted[number]);
        let revisions = || truth.revisions.iter().filter(|it| it.put == minting.op && known.contains(it.number));
        revisions().next()?;
        // A retry's duplicate version gets the revision only by merging with the revised version. And a context may
        // cover a revision that was already purged.
        let may_miss = self.ops[minting.op].dots.iter().nth(1).is_some() || truth.forgotten.contains(number);
        let latest = revisions().filter(|it| may_miss || revisions().all(|later| !later.known.contains(it.number)));
        let lives = latest.map(|it| it.expires).chain(may_miss.then_some(minting.expires)).map(Lifetime::exactly);
        lives.reduce(|one, other| Lifetime { low: one.low.min(other.low), high: one.high.max(other.high) })
    }
}
