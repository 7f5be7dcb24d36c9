//! Quorum arithmetic (Dynamo paper, section 4.5): decides whether enough replicas have responded, whether enough still
//! can, and which replicas are stale. It works on sets of positions in an operation's preference list, and knows
//! nothing of nodes, messages or clocks.
//!
//! [`get::ReadTally`] and [`put::WriteTally`] have the same basic methods: `new`, `on_reply`, `verdict` and `repairs`.
//! While a partition moves, several configurations are active, and an operation needs a quorum in each. A response
//! counts only if it was given under exactly the operation's *view*, which identifies those configurations.
//!
//! A quorum is sloppy (section 4.6) once [`Quorums::admit`] has let a fallback count like an owner. Each position is a
//! different node, so W responses always come from W distinct nodes.

pub mod get;
pub mod put;

use crate::layout::View;
pub use crate::layout::spans::CONFIGURATIONS_MAX;

/// The maximum number of replicas of one operation: four configurations of seven owners each and a few fallbacks. A set
/// of them fits into a `u32`.
pub const OPERATION_REPLICAS_MAX: usize = 32;

/// How long after the start of an operation its coordinator assumes that the acknowledged copies still exist. A slower
/// write is sent again, and a rebuild waits longer than this. It equals the default request timeout, so only writes
/// with a longer timeout pay for the second round.
pub const ACK_LEASE_MS: u64 = 2_000;

/// The majority of a configuration in which `present` owners remain and `lost` were force-removed: more than half of
/// the remaining owners, and enough to overlap every majority of all owners that included a remaining one. Data held
/// only by force-removed owners is lost, but such a majority must find any data that a remaining owner also held.
pub fn majority(present: usize, lost: usize) -> usize {
    let all = present + lost;
    (present / 2 + 1).max(all - all / 2).min(present)
}

/// The position of a replica in an operation's preference list, below [`OPERATION_REPLICAS_MAX`]. Smaller positions are
/// preferred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaIndex(u8);

impl ReplicaIndex {
    /// `None` for positions from [`OPERATION_REPLICAS_MAX`] on.
    pub fn new(position: usize) -> Option<Self> {
        if position < OPERATION_REPLICAS_MAX { u8::try_from(position).ok().map(Self) } else { None }
    }

    /// The first position: the coordinator, if this node coordinates.
    pub const FIRST: Self = Self(0);

    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaSet(u32);

impl ReplicaSet {
    pub const NONE: Self = Self(0);

    /// The first `count` replicas, at most [`OPERATION_REPLICAS_MAX`].
    pub fn first(count: usize) -> Self {
        if count >= OPERATION_REPLICAS_MAX { Self(u32::MAX) } else { Self((1 << count) - 1) }
    }

    pub fn insert(&mut self, replica: ReplicaIndex) {
        self.0 |= 1 << replica.0;
    }

    pub fn remove(&mut self, replica: ReplicaIndex) {
        self.0 &= !(1 << replica.0);
    }

    pub fn contains(self, replica: ReplicaIndex) -> bool {
        self.0 & (1 << replica.0) != 0
    }

    /// The same replicas shifted by one position, to make room for a coordinator in front.
    #[must_use]
    pub fn one_later(self) -> Self {
        Self(self.0 << 1)
    }

    pub fn len(self) -> u8 {
        self.0.count_ones() as u8
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    #[must_use]
    pub fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The replicas, the most preferred first.
    pub fn iter(self) -> impl Iterator<Item = ReplicaIndex> {
        let mut left = self.0;
        core::iter::from_fn(move || {
            let replica = u8::try_from(left.trailing_zeros()).ok().filter(|_| left != 0)?;
            left &= left - 1;
            Some(ReplicaIndex(replica))
        })
    }
}

impl FromIterator<ReplicaIndex> for ReplicaSet {
    fn from_iter<I: IntoIterator<Item = ReplicaIndex>>(replicas: I) -> Self {
        Self(replicas.into_iter().fold(0, |bits, replica| bits | (1 << replica.0)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Enough replicas answered, in every active configuration.
    Reached,
    /// Enough may still answer.
    Pending,
    /// Too many replicas have failed for a quorum to be reached.
    Lost,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConfigurationQuorum {
    /// The configuration's owners that the operation uses.
    pub replicas: ReplicaSet,
    pub need: u8,
}

/// The quorums of all active configurations of an operation's view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorums {
    /// Answers given under another view do not count.
    view: View,
    /// Only the first `count` are used.
    configurations: [ConfigurationQuorum; CONFIGURATIONS_MAX],
    count: u8,
    fallbacks: ReplicaSet,
}

impl Quorums {
    /// The quorums of the given configurations under `view`. `None` if there are none or more than
    /// [`CONFIGURATIONS_MAX`], or if one needs no answer or more answers than it has owners: such a quorum would always
    /// be reached, or never.
    pub fn new(view: View, active: &[ConfigurationQuorum]) -> Option<Self> {
        let is_sensible = |asked: &ConfigurationQuorum| asked.need > 0 && asked.need <= asked.replicas.len();
        let mut configurations = [ConfigurationQuorum::default(); CONFIGURATIONS_MAX];
        for (at, asked) in active.iter().enumerate() {
            *configurations.get_mut(at).filter(|_| is_sensible(asked))? = *asked;
        }
        let is_any = !active.is_empty();
        is_any.then_some(Self { view, configurations, count: active.len() as u8, fallbacks: ReplicaSet::NONE })
    }

    pub fn admit(&mut self, fallback: ReplicaIndex) {
        for asked in &mut self.configurations[..usize::from(self.count)] {
            asked.replicas.insert(fallback);
        }
        self.fallbacks.insert(fallback);
    }

    pub fn fallbacks(&self) -> ReplicaSet {
        self.fallbacks
    }

    pub fn view(&self) -> View {
        self.view
    }

    pub fn configurations(&self) -> &[ConfigurationQuorum] {
        &self.configurations[..usize::from(self.count)]
    }

    /// The replicas of all configurations.
    pub fn replicas(&self) -> ReplicaSet {
        self.configurations().iter().fold(ReplicaSet::NONE, |all, asked| all.union(asked.replicas))
    }

    /// The replicas to ask besides the `hopeful` ones, so that every configuration can reach its quorum without those that
    /// `failed`.
    pub fn lacking(&self, hopeful: ReplicaSet, failed: ReplicaSet) -> ReplicaSet {
        let mut chosen = ReplicaSet::NONE;
        for asked in self.configurations() {
            let covered = asked.replicas.intersection(hopeful.union(chosen)).len();
            let lacking = usize::from(asked.need.saturating_sub(covered));
            let candidates = asked.replicas.without(hopeful).without(failed).without(chosen);
            candidates.iter().take(lacking).for_each(|replica| chosen.insert(replica));
        }
        chosen
    }

    /// The verdict when `answered` have responded successfully and `failed` are no longer expected to.
    pub fn verdict(&self, answered: ReplicaSet, failed: ReplicaSet) -> Verdict {
        let short = |asked: &ConfigurationQuorum, of: ReplicaSet| asked.replicas.intersection(of).len() < asked.need;
        if !self.configurations().iter().any(|asked| short(asked, answered)) {
            Verdict::Reached
        } else if self.configurations().iter().any(|asked| short(asked, asked.replicas.without(failed).union(answered)))
        {
            Verdict::Lost
        } else {
            Verdict::Pending
        }
    }

    /// The largest number of answers that a configuration needs, as reported in receipts.
    pub fn need(&self) -> u8 {
        self.configurations().iter().map(|asked| asked.need).max().unwrap_or(0)
    }

    /// The answers that the configuration furthest from its quorum needs, and those that it has, as reported in errors.
    pub fn need_and_got(&self, answered: ReplicaSet) -> (u8, u8) {
        self.configurations()
            .iter()
            .map(|asked| (asked.need, asked.replicas.intersection(answered).len().min(asked.need)))
            .max_by_key(|(need, got)| need - got)
            .unwrap_or((0, 0))
    }
}

#[cfg(test)]
mod tests;
