//! Range reads: which owners of a partition to ask for a range of keys, and whether their answers are enough. Scans,
//! lists of groups, bucket operations and backups share this rule. Paging, merging and timeouts are up to them.
//!
//! Unlike a [quorum](crate::quorum) for one key, a range read counts only the owners in the newest layout. That is safe
//! while a partition moves, because an owner refuses until it [is complete](crate::peer::PartitionStatus::is_complete).

use alloc::vec::Vec;

/// How many owners must answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Required {
    /// This many, or all if there are fewer.
    Count(u8),
    Majority,
    /// A majority, or at least one if the others are unavailable. Such a read may miss acknowledged writes. Like a get,
    /// it needs fallbacks in place of the missing owners, which the caller has to confirm.
    Available,
    All,
}

/// Why an owner gave no usable answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It is still receiving the partition.
    Receiving,
    /// A failure that [`Required::Available`] tolerates.
    Unavailable,
    /// A failure that never lowers the number of answers needed.
    Other,
}

/// One read from the owners of a partition, which the caller identifies by an `O`.
#[derive(Debug)]
pub struct RangeRead<O> {
    /// In order of preference.
    owners: Vec<(O, State)>,
    /// The number of owners, including force-removed ones.
    replicas: usize,
    required: Required,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Spare,
    Asked,
    Answered,
    Failed(Cause),
}

impl<O: Copy + PartialEq> RangeRead<O> {
    /// Prefers the owners with the lowest `suspicion`, and otherwise keeps their order.
    pub fn new<S: Ord>(owners: impl IntoIterator<Item = O>, required: Required, suspicion: impl Fn(&O) -> S) -> Self {
        let mut owners: Vec<_> = owners.into_iter().map(|owner| (owner, State::Spare)).collect();
        owners.sort_by_key(|(owner, _)| suspicion(owner));
        Self { replicas: owners.len(), owners, required }
    }

    /// Leaves out force-removed owners, which a partition keeps until it can move: they may still run, but get no
    /// writes. If it has no others, they stay, so that their errors explain the failure.
    #[must_use]
    pub fn without(mut self, is_force_removed: impl Fn(&O) -> bool) -> Self {
        if !self.spares().all(|owner| is_force_removed(&owner)) {
            self.owners.retain(|(owner, _)| !is_force_removed(owner));
        }
        self
    }

    /// The size of the quorum.
    pub fn needed(&self) -> usize {
        match self.required {
            Required::Count(count) => self.owners.len().min(count.into()),
            Required::Majority | Required::Available => self.owners.len().min(self.replicas / 2 + 1),
            Required::All => self.owners.len(),
        }
        .max(1)
    }

    /// Chooses the next owner to ask, unless those that were asked can still form a quorum.
    pub fn next_needed(&mut self) -> Option<O> {
        let is_short = self.expected() < self.needed();
        self.next_spare(|_| is_short)
    }

    /// Chooses the next eligible owner to ask, even if the quorum does not need it.
    pub fn next_spare(&mut self, is_eligible: impl Fn(&O) -> bool) -> Option<O> {
        let owner = self.spares().find(is_eligible)?;
        self.set(owner, State::Asked);
        Some(owner)
    }

    /// The owners that can still be chosen.
    pub fn spares(&self) -> impl Iterator<Item = O> {
        self.owners.iter().filter(|(_, state)| *state == State::Spare).map(|(owner, _)| *owner)
    }

    pub fn on_answer(&mut self, owner: O) {
        self.set(owner, State::Answered);
    }

    pub fn on_failure(&mut self, owner: O, cause: Cause) {
        self.set(owner, State::Failed(cause));
    }

    /// Lets an owner that failed be chosen again, after all other spares.
    pub fn requeue(&mut self, owner: O) {
        self.set(owner, State::Spare);
        self.owners.sort_by_key(|(other, _)| *other == owner);
    }

    pub fn has_quorum(&self) -> bool {
        self.count(State::Answered) >= self.needed()
    }

    /// Whether the read can complete only with fallbacks in place of some owners.
    pub fn needs_fallbacks(&self) -> bool {
        self.required == Required::Available && self.expected() < self.needed()
    }

    /// Whether the read succeeds if all outstanding requests do. It may accept less than a quorum, so ask the spares
    /// first.
    pub fn can_complete(&self) -> bool {
        // A majority of two is both, so one complete owner has every write that a majority has acknowledged.
        let is_other_receiving = self.replicas == 2 && self.count(State::Failed(Cause::Receiving)) == 1;
        let accepts_fewer = self.required == Required::Available && self.count(State::Failed(Cause::Other)) == 0;
        self.expected() >= if is_other_receiving || accepts_fewer { 1 } else { self.needed() }
    }

    fn expected(&self) -> usize {
        self.count(State::Asked) + self.count(State::Answered)
    }

    fn count(&self, state: State) -> usize {
        self.owners.iter().filter(|(_, other)| *other == state).count()
    }

    fn set(&mut self, owner: O, state: State) {
        if let Some(entry) = self.owners.iter_mut().find(|(other, _)| *other == owner) {
            entry.1 = state;
        }
    }
}

#[cfg(test)]
mod tests;
