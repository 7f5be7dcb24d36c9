//! Allocates *dots*, the unique IDs of new versions. A dot is an *actor* (a random writer ID) and a counter, and this
//! module keeps the current actor and last dot of each partition. The state is in memory only, because an actor is
//! never used after the process that created it has exited.

use super::{ByPartition, PartitionId, Replica};
use crate::{
    bug::{self, Bug},
    version::{Actor, CausalContext, Dot},
};

/// A random seed, drawn for each shard at every process start.
#[derive(Clone, Copy)]
pub struct Nonce(pub [u8; 32]);

impl core::fmt::Debug for Nonce {
    fn fmt(&self, formatter: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        formatter.write_str("Nonce(…)")
    }
}

#[derive(Debug)]
pub(crate) struct Actors {
    nonce: Nonce,
    /// The number of actors created so far, which makes each one distinct.
    taken: u64,
    current: ByPartition<Dot>,
    pub(super) writer_salt: u64,
}

impl Replica {
    /// A writer's ID is the ID in its partition's row XOR this salt, so a new salt retires all writers at once.
    pub fn set_writer_salt(&mut self, salt: u64) {
        self.actors.writer_salt = salt;
    }
}

impl Actors {
    pub(crate) fn new(nonce: Nonce) -> Self {
        Self { nonce, taken: 0, current: ByPartition::default(), writer_salt: 0 }
    }

    pub(crate) fn last(&self, partition: PartitionId) -> Option<Dot> {
        self.current.get(&partition).copied()
    }

    /// Mints the next dot of a partition. It is never minted again, even if the transaction is aborted.
    pub(crate) fn mint(&mut self, partition: PartitionId) -> Dot {
        if let Some(last) = self.current.get_mut(&partition) {
            last.seq += 1;
            return *last;
        }
        let first = Dot { actor: self.fresh(partition), seq: 1 };
        self.current.insert(partition, first);
        first
    }

    /// Retires a partition's actor, so that the partition's next dot uses a new one.
    pub(crate) fn retire(&mut self, partition: PartitionId) {
        if bug::is_on(Bug::ReuseDotAfterForgetting) {
            return;
        }
        self.current.remove(&partition);
    }

    /// Retires the actor if this node has lost data. Unless data was lost, the local object (`ours`) covers all dots
    /// that the current actor minted for the key. A context from elsewhere that covers more of those dots therefore
    /// proves a loss.
    pub(crate) fn detect_lost_state(
        &mut self,
        partition: PartitionId,
        ours: &CausalContext,
        elsewhere: &CausalContext,
    ) {
        let Some(last) = self.last(partition) else {
            return;
        };
        let ours = ours.seen(last.actor);
        if elsewhere.seen(last.actor) > ours || ours > last.seq {
            self.retire(partition);
        }
    }

    /// An actor that was never used.
    pub(super) fn fresh(&mut self, (bits, prefix): PartitionId) -> Actor {
        self.taken += 1;
        let mut name = [0; 16];
        name[..8].copy_from_slice(&self.taken.to_le_bytes());
        name[8..12].copy_from_slice(&prefix.to_le_bytes());
        name[12] = bits;
        let nonce = if bug::is_on(Bug::ActorWithoutNonce) { &[0; 32] } else { &self.nonce.0 };
        let digest = blake3::keyed_hash(nonce, &name);
        let mut actor = [0; 8];
        actor.copy_from_slice(&digest.as_bytes()[..8]);
        Actor(u64::from_le_bytes(actor))
    }
}
