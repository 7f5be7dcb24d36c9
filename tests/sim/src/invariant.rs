//! The invariants that the simulator checks in every run, numbered from I1, with their descriptions.

use std::fmt;

/// A property that must hold in every run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// Every acknowledged write can be read, or was replaced.
    I1,
    /// No value is invented: every value that is read was written, and a write that was reported as not applied is not
    /// found anywhere.
    I2,
    /// Deleted and replaced versions never come back.
    I3,
    /// The siblings are exactly those of the oracle.
    I4,
    /// A dot (version ID) is never assigned twice.
    I5,
    /// A context never covers a version that its reader was not shown.
    I6,
    /// A quorum read returns every write that a quorum acknowledged before the read began.
    I7,
    /// An acknowledgement means that W distinct nodes have the write on disk.
    I8,
    /// Replicas become equal, and then no repair happens any more.
    I9,
    /// Records that fail their checksum are never returned, merged, or taken for absent.
    I10,
    /// Quorums intersect during ring changes: each epoch has one layout, responses are counted against one consistent
    /// set of owners, and no former owners are dropped and no data is deleted too early.
    I11,
    /// Every operation ends by its deadline, and no limit is exceeded.
    I12,
    /// A key of a strong bucket has one value and one order of changes, and every operation takes effect at one moment
    /// between its request and its reply.
    I13,
    /// A watch (a stream of writes) delivers every write that a majority acknowledged, in order per key, or reports
    /// that it may have missed some.
    I14,
    /// A counter, set or map holds exactly the updates that no removal has seen, each once, and stays small.
    I15,
    /// An acknowledged TTL change (`touch` or `expire`) takes effect, and no touch revives a value.
    I16,
    /// A listing has every acknowledged item of its range, in order, and nothing else.
    I17,
    /// The autopilot (automatic ring changes) proposes only what was requested or what its policy allows, and never a
    /// plan that risks data.
    I18,
    /// Once faults have ended, the autopilot serves every request that its policy allows.
    I19,
    /// Distinct keys have distinct short ids, so that a session never confuses two keys.
    I20,
    /// No operation waits for another region, except at `each_quorum` or on a strong key.
    I21,
    /// Once faults have ended, all regions hold the same records, users and buckets, and stop sending.
    I22,
    /// After an anti-entropy pass, a region has every write that the source region acknowledged at `quorum` before it
    /// began.
    I23,
    /// A write that is acknowledged at `each_quorum` is on a majority in every active region.
    I24,
    /// Each version of the list of regions is decided only once.
    I25,
    /// Once faults have ended, every change of the regions finishes.
    I26,
    /// An acknowledged put disappears only through a write that had not been acknowledged when it began.
    I27,
    /// Once a client has overwritten a value, no attempt of its put brings it back.
    I28,
    /// One client's sequential puts at `available` leave no siblings while at most one node is down.
    I29,
    /// A replaced node is locked out (permanently rejected) only after it has missed the audits that precede tombstone
    /// purges for the configured time. No audit proceeds without it until every participant has stored the lock-out.
    I30,
    /// A commit that succeeds has decided the plan that its operator reviewed.
    I31,
    /// An eviction deletes only a key of a cache bucket, and only the entry that it has sampled.
    I32,
    /// A key's events in a change feed never go back, and include every acknowledged write when it has caught up.
    I33,
    /// When writes stop, the mirror that a watch or a feed has built equals the store. Neither is stuck, and each gap or
    /// reset has a documented cause.
    I34,
    /// A read in a session reflects everything that the session has written or read.
    I35,
    /// Emptying a bucket deletes every value that a quorum had acknowledged before.
    I36,
    /// A get returns none of its client's later puts, and none that an earlier put of that client has replaced.
    I37,
    /// With one wrong clock in a ring of three or more, every node serves by the true time, within the tolerance.
    I38,
    /// A get never reports an acknowledged value as absent, or a part of a counter, set or map as its whole, because it
    /// has reached no owner.
    I39,
    /// A delete without a context, or a removal from a counter, set or map, takes into account what all owners had.
    I40,
    /// While one node coordinates a key, the write of an `update` replaces every version, or nothing is stored.
    I41,
    /// A query of a secondary index returns only matching `quorum` reads, in order, and finds every acknowledged entry that
    /// no write has changed. Once faults have ended, every index becomes ready, and has exactly the entries of its records.
    I42,
    /// Transactions and strong operations are strictly serializable, a repeated commit has the same outcome, and an error
    /// without `maybe_applied` has no effect. Once faults have ended, no unfinished record or saved value remains.
    I43,
    /// A backup holds each transaction wholly or not at all, with the writes that it relied on, and every write that was
    /// acknowledged before the backup began.
    I44,
    /// The code under test never panics.
    Panic,
}

impl Invariant {
    pub fn says(self) -> &'static str {
        match self {
            Self::I1 => "every acknowledged write can be read or was replaced",
            Self::I2 => "only written values are read",
            Self::I3 => "deleted versions never come back",
            Self::I4 => "the siblings are exactly those of the oracle",
            Self::I5 => "a dot is minted once",
            Self::I6 => "a context covers only versions that were read",
            Self::I7 => "a quorum read returns every write that a quorum acknowledged",
            Self::I8 => "an acknowledgement means W distinct nodes have it on disk",
            Self::I9 => "replicas become equal, then no repair happens",
            Self::I10 => "damaged records are never returned, merged, or taken for absent",
            Self::I11 => "quorums of all active configurations intersect",
            Self::I12 => "every operation ends by its deadline, no limit is exceeded",
            Self::I13 => "a strong bucket has one value and one order of changes",
            Self::I14 => "a watch delivers every acknowledged write in order, or reports a gap",
            Self::I15 => "a counter, set or map holds each update once, unless it was removed",
            Self::I16 => "an acknowledged touch or expire holds, and no touch revives a value",
            Self::I17 => "a listing has the acknowledged items of its range, in order, and nothing else",
            Self::I18 => "the autopilot proposes only justified and safe changes",
            Self::I19 => "the autopilot eventually serves every permitted request",
            Self::I20 => "distinct keys have distinct ids in a session",
            Self::I21 => "local operations do not depend on other regions",
            Self::I22 => "regions converge, then stop sending",
            Self::I23 => "a pass copies every write that was acknowledged before it",
            Self::I24 => "an each_quorum write is on a majority in every active region",
            Self::I25 => "each version has one list of regions",
            Self::I26 => "every change of the regions finishes",
            Self::I27 => "no attempt of an acknowledged write removes or hides a later write",
            Self::I28 => "an overwritten value never returns",
            Self::I29 => "sequential puts leave no siblings",
            Self::I30 => "a lock-out is never early, and all nodes store it",
            Self::I31 => "only the reviewed plan is committed",
            Self::I32 => "an eviction deletes only the sampled entry of a cache",
            Self::I33 => "a feed is in order, and complete when it has caught up",
            Self::I34 => "a consumer's mirror converges, without needless gaps",
            Self::I35 => "a session reads its own writes, and never goes back",
            Self::I36 => "emptying a bucket leaves no earlier value",
            Self::I37 => "a client's calls on one key keep their order",
            Self::I38 => "one wrong clock does not change any node's time",
            Self::I39 => "fallbacks alone never report a key as absent",
            Self::I40 => "a delete or removal finds what all owners had",
            Self::I41 => "an update applies once while one node coordinates",
            Self::I42 => "an index query finds the acknowledged values that match, in order, and nothing else",
            Self::I43 => "transactions are strictly serializable, and leave nothing behind",
            Self::I44 => "a backup holds only whole transactions, with what they relied on",
            Self::Panic => "the code under test never panics",
        }
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Panic => formatter.write_str("panic"),
            named => write!(formatter, "{named:?}"),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Violation {
    pub invariant: Invariant,
    pub what: String,
    /// When it happened, in microseconds of simulated time.
    pub at_us: u64,
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ms, us) = (self.at_us / 1_000, self.at_us % 1_000);
        write!(formatter, "{} ({}) at {ms}.{us:03} ms: {}", self.invariant, self.invariant.says(), self.what)
    }
}
