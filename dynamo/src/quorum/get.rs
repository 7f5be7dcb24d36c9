//! Tracks the quorum of a read (Dynamo paper, section 4.5): which replicas are asked for their record and which only
//! for a digest, whether R records have arrived, and which owners need read repair. It sees only digests; the
//! coordinator reads, merges and sends the records.
//!
//! Once a fallback has been added to the quorum, its hints count as a record, and can reveal that owners are stale. The
//! fallback itself is never repaired, because it stores only what owners have missed.

use alloc::vec::Vec;

use super::{Quorums, ReplicaIndex, ReplicaSet, Verdict};
use crate::{
    bug::{self, Bug},
    layout::View,
};

/// The digest of a replica's record; `None` if it has none.
pub type Contents = Option<u128>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAnswer {
    /// The replica's verified record, a digest that confirms a record, or the response that it has none. Only this
    /// counts towards R.
    Record(Contents),
    /// A digest requested for read repair. Shows whether the replica is behind, and never counts towards R.
    Digest(Contents),
    /// No usable response: the replica rejected the read, was unreachable, or has a corrupt record.
    Failed,
}

#[derive(Clone, Debug)]
pub struct ReadTally {
    quorums: Quorums,
    reading: ReplicaSet,
    /// The replicas that returned their record. A digest that arrives after the record is ignored.
    read: ReplicaSet,
    failed: ReplicaSet,
    absent: ReplicaSet,
    /// The first contents reported. In the best case all replicas agree, and `others` stays empty.
    first: Group,
    /// Any other contents reported. An entry is kept after its last replica is repaired, so that a late digest is
    /// recognized as already read.
    others: Vec<Group>,
}

/// The owners known to hold the same contents.
#[derive(Clone, Copy, Debug, Default)]
struct Group {
    digest: u128,
    replicas: ReplicaSet,
    /// A replica returned this record, so the coordinator's merge includes it.
    read: bool,
    used: bool,
}

impl ReadTally {
    pub fn new(quorums: Quorums, unreachable: ReplicaSet) -> Self {
        Self {
            quorums,
            reading: ReplicaSet::NONE,
            read: ReplicaSet::NONE,
            failed: unreachable,
            absent: ReplicaSet::NONE,
            first: Group::default(),
            others: Vec::new(),
        }
    }

    pub fn admit(&mut self, fallback: ReplicaIndex) {
        self.quorums.admit(fallback);
    }

    /// The replicas to ask for their record now, so that every configuration can reach its quorum: initially R, and
    /// later one more for each failure. Marks them as asked.
    pub fn next_readers(&mut self) -> ReplicaSet {
        let hopeful = self.reading.without(self.failed).union(self.read);
        let chosen = self.quorums.lacking(hopeful, self.failed);
        self.reading = self.reading.union(chosen);
        chosen
    }

    /// Like [`Self::next_readers`], but chooses `silent` replicas only if the others are too few.
    pub fn next_readers_avoiding(&mut self, silent: ReplicaSet) -> ReplicaSet {
        let preferred = if silent.is_empty() { ReplicaSet::NONE } else { self.spares(silent) };
        self.reading = self.reading.union(preferred);
        preferred.union(self.next_readers())
    }

    /// The replicas that would have to be asked if the `silent` ones never answered.
    pub fn spares(&self, silent: ReplicaSet) -> ReplicaSet {
        let excluded = self.failed.union(silent);
        self.quorums.lacking(self.reading.without(excluded).union(self.read), excluded)
    }

    pub fn note_asked(&mut self, replica: ReplicaIndex) {
        self.reading.insert(replica);
    }

    /// The replicas to ask for their record because only its digest is known and no other replica returned that record:
    /// one for each such digest. They count as asked from then on.
    pub fn next_fetches(&mut self) -> ReplicaSet {
        let mut chosen = ReplicaSet::NONE;
        for group in self.groups().filter(|group| !group.read) {
            let asked = group.replicas.intersection(self.reading).without(self.failed).without(self.read);
            let next = group.replicas.without(self.failed).without(self.read).iter().next();
            if let (true, Some(replica)) = (asked.is_empty(), next) {
                chosen.insert(replica);
            }
        }
        self.reading = self.reading.union(chosen);
        chosen
    }

    /// Counts a replica's answer, given under the view `under`. Returns false if it does not count: another view, a
    /// replica that is not in use, or a digest that arrived after the same replica's record.
    pub fn on_reply(&mut self, replica: ReplicaIndex, under: View, answer: ReadAnswer) -> bool {
        if under != self.quorums.view() || !self.quorums.replicas().contains(replica) {
            return false;
        }
        match answer {
            ReadAnswer::Record(contents) => {
                self.read.insert(replica);
                self.failed.remove(replica);
                self.holds(replica, contents, true);
                true
            }
            ReadAnswer::Digest(contents) if !self.read.contains(replica) => {
                self.holds(replica, contents, false);
                true
            }
            ReadAnswer::Digest(_) => false,
            ReadAnswer::Failed => {
                if !self.read.contains(replica) {
                    self.failed.insert(replica);
                }
                true
            }
        }
    }

    pub fn verdict(&self) -> Verdict {
        if bug::is_on(Bug::ReadQuorumOfOne) && !self.read.is_empty() {
            return Verdict::Reached;
        }
        self.quorums.verdict(self.read, self.failed.without(self.read))
    }

    /// The owners that are known not to hold `merged`, the merge of all records that were read. Owners whose record was
    /// not read from any replica are left out: they have something that is not in `merged` yet ([`ReadTally::next_fetches`]).
    pub fn repairs(&self, merged: Contents) -> ReplicaSet {
        let Some(merged) = merged else { return ReplicaSet::NONE };
        let behind = |group: &Group| group.read && group.digest != merged;
        self.groups().filter(|group| behind(group)).fold(self.absent, |replicas, group| replicas.union(group.replicas))
    }

    /// The owners that are known to hold this record.
    pub fn holders(&self, digest: u128) -> ReplicaSet {
        let same = self.groups().filter(|group| group.digest == digest);
        same.fold(ReplicaSet::NONE, |replicas, group| replicas.union(group.replicas))
    }

    pub fn on_repaired(&mut self, replicas: ReplicaSet, merged: u128) {
        for replica in replicas.iter() {
            self.holds(replica, Some(merged), true);
        }
    }

    /// One more replica to ask for its record, because those that were asked are slow. It counts as asked from then on.
    pub fn next_hedge(&mut self) -> Option<ReplicaIndex> {
        let untried = self.quorums.replicas().without(self.reading).without(self.read).without(self.failed);
        let replica = untried.iter().next()?;
        self.reading.insert(replica);
        Some(replica)
    }

    /// Whether a replica returned a record with this digest.
    pub fn has_read(&self, digest: u128) -> bool {
        self.groups().any(|group| group.read && group.digest == digest)
    }

    /// The replicas that returned their record.
    pub fn read(&self) -> ReplicaSet {
        self.read
    }

    pub fn failed(&self) -> ReplicaSet {
        self.failed
    }

    /// Whether an owner's record is known only by its digest.
    pub fn has_unread(&self) -> bool {
        self.groups().any(|group| !group.read && !group.replicas.is_empty())
    }

    pub fn is_divided(&self) -> bool {
        self.first.used && !(self.absent.is_empty() && self.others.is_empty() && self.first.read)
    }

    pub fn quorums(&self) -> &Quorums {
        &self.quorums
    }

    fn groups(&self) -> impl Iterator<Item = &Group> {
        core::iter::once(&self.first).filter(|group| group.used).chain(&self.others)
    }

    fn holds(&mut self, replica: ReplicaIndex, contents: Contents, read: bool) {
        let is_owner = !self.quorums.fallbacks().contains(replica);
        self.absent.remove(replica);
        self.first.replicas.remove(replica);
        self.others.iter_mut().for_each(|group| group.replicas.remove(replica));
        let Some(digest) = contents else {
            if is_owner {
                self.absent.insert(replica);
            }
            return;
        };
        if !self.first.used {
            self.first = Group { digest, replicas: ReplicaSet::NONE, read: false, used: true };
        }
        let group = if self.first.digest == digest {
            &mut self.first
        } else {
            let known = self.others.iter().position(|group| group.digest == digest);
            let at = known.unwrap_or_else(|| {
                self.others.push(Group { digest, replicas: ReplicaSet::NONE, read: false, used: true });
                self.others.len() - 1
            });
            &mut self.others[at]
        };
        if is_owner {
            group.replicas.insert(replica);
        }
        group.read |= read;
    }
}
