//! Tracks the quorum of a write (Dynamo paper, section 4.5): how many distinct replicas have the version on disk,
//! whether W can still be reached and, if not, whether anything may have been stored.
//!
//! An acknowledgment counts once per replica, only after that replica's commit, and only if it was given under exactly
//! the operation's *view* (the sets of owners that it assumes). A fallback that was added to the quorum counts like an
//! owner once its hint is durable. A rejected hint does not count.

use super::{Quorums, ReplicaIndex, ReplicaSet, Verdict};
use crate::layout::View;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteAnswer {
    Durable,
    /// The write is definitely not stored on the replica: it was not sent, or was rejected.
    Refused,
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub struct WriteTally {
    quorums: Quorums,
    /// The replica that mints the version. The write is acknowledged only after its commit has ended, successfully or
    /// not, so that a client's next operation at the same coordinator sees its own write.
    coordinator: ReplicaIndex,
    asked: ReplicaSet,
    durable: ReplicaSet,
    refused: ReplicaSet,
    unclear: ReplicaSet,
}

impl WriteTally {
    /// A write that needs these quorums and is minted at `coordinator`, which counts as asked.
    pub fn new(quorums: Quorums, coordinator: ReplicaIndex, unreachable: ReplicaSet) -> Self {
        let mut asked = ReplicaSet::NONE;
        asked.insert(coordinator);
        Self { quorums, coordinator, asked, durable: ReplicaSet::NONE, refused: unreachable, unclear: ReplicaSet::NONE }
    }

    pub fn admit(&mut self, fallback: ReplicaIndex) {
        self.quorums.admit(fallback);
    }

    /// The replicas to send the version to now: all reachable ones that were not asked yet. Marks them as asked.
    pub fn next_replicas(&mut self) -> ReplicaSet {
        let chosen = self.quorums.replicas().without(self.asked).without(self.refused);
        self.asked = self.asked.union(chosen);
        chosen
    }

    /// Counts a replica's result, given under the view `under`. Returns false if the result is ignored, because the
    /// view differs or the replica was not asked. Once a replica is counted as durable, it stays durable.
    pub fn on_reply(&mut self, replica: ReplicaIndex, under: View, answer: WriteAnswer) -> bool {
        if under != self.quorums.view() || !self.asked.contains(replica) {
            return false;
        }
        match answer {
            WriteAnswer::Durable => {
                self.durable.insert(replica);
                self.refused.remove(replica);
                self.unclear.remove(replica);
            }
            WriteAnswer::Refused if !self.durable.contains(replica) => self.refused.insert(replica),
            WriteAnswer::Unknown if !self.durable.contains(replica) => self.unclear.insert(replica),
            WriteAnswer::Refused | WriteAnswer::Unknown => {}
        }
        true
    }

    pub fn verdict(&self) -> Verdict {
        match self.quorums.verdict(self.durable, self.refused.union(self.unclear)) {
            Verdict::Reached if !self.is_settled(self.coordinator) => Verdict::Pending,
            verdict @ (Verdict::Reached | Verdict::Pending | Verdict::Lost) => verdict,
        }
    }

    /// Whether W replicas have the write, even if the coordinator's own commit is still in flight. Determines the
    /// result at the deadline.
    pub fn is_durable(&self) -> bool {
        self.quorums.verdict(self.durable, ReplicaSet::NONE) == Verdict::Reached
    }

    pub fn maybe_applied(&self) -> bool {
        !self.asked.without(self.refused.without(self.unclear)).is_empty()
    }

    /// The owners that are not known to have the write. They need a hint unless they still respond.
    pub fn repairs(&self) -> ReplicaSet {
        self.quorums.replicas().without(self.quorums.fallbacks()).without(self.durable)
    }

    /// The replicas that refused, or whose result is unknown.
    pub fn failed(&self) -> ReplicaSet {
        self.refused.union(self.unclear).without(self.durable)
    }

    pub fn durable(&self) -> ReplicaSet {
        self.durable
    }

    pub fn quorums(&self) -> &Quorums {
        &self.quorums
    }

    fn is_settled(&self, replica: ReplicaIndex) -> bool {
        self.durable.union(self.refused).union(self.unclear).contains(replica)
    }
}
