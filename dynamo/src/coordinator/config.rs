//! The limits and keys of a coordinator, and the ring that it routes by.

use alloc::{sync::Arc, vec::Vec};

use crate::{
    crdt::retention::Bounds, custody::Custody, layout::NodeIndex, ring::Ring, token::TokenKey,
    version::applied::LANES_MAX,
};

#[derive(Clone, Debug)]
pub struct CoordinatorConfig {
    /// This node's index in the newest layout; `None` while it has no index, in which case it forwards every operation.
    pub me: Option<NodeIndex>,
    /// The newest layout, and the older ones whose configurations may still be active.
    pub ring: Arc<Ring>,
    pub token_key: TokenKey,
    /// Additional keys with which context tokens are accepted, such as the one derived from the previous cluster
    /// secret.
    pub accepted_token_keys: Vec<TokenKey>,
    /// The seed of this worker's Paxos proposer IDs in strong buckets. It is random, and drawn anew for every worker at
    /// every process start.
    pub proposer: u64,
    pub custody: Custody,
    /// How many lanes a strong key remembers to recognize retries; at most [`LANES_MAX`].
    pub lanes_max: usize,
    /// Limits on the history of retries and removals that counters, sets and maps retain.
    pub update_bounds: Bounds,
    /// Longest value of a put, in bytes. The same as the replica's limit.
    pub value_bytes_max: u64,
    /// The maximum number of operations whose clients wait for a reply. Above it, new ones are refused with
    /// `Overloaded` before anything is done.
    pub operations_max: usize,
    /// The maximum number of operations that have replied and still wait for late answers: reads for read repair,
    /// writes to leave hints for owners that fail. Above it, operations end with their reply, and replicas that are
    /// behind are repaired by a later read or by sync.
    pub late_replies_max: usize,
    /// The same limit, as the total size in bytes of the records that these operations hold.
    pub late_replies_bytes_max: usize,
    /// Longest duration of an operation in milliseconds, even if its client allows more. It bounds how long its state
    /// is kept.
    pub timeout_max_ms: u64,
    /// After this many milliseconds, a read that has no reply yet asks one more owner for its record, and an operation
    /// at consistency `available` replaces owners that have not answered by fallbacks; then again after twice, four
    /// times as many, and so on. 0 for never. Choose it above the usual p95 of a replica's answer, or too many
    /// operations send additional requests. The round trip to distant owners is added to it.
    pub hedge_after_ms: u64,
    /// Whether reads are hedged sooner when a peer sends nothing at all, and avoid it meanwhile.
    pub avoids_silence: bool,
    /// How many gets in a burst also ask the owners beyond R, for read repair. Of further gets, only a sample does.
    pub repair_burst: u64,
}

impl CoordinatorConfig {
    /// The limits of a server's worker.
    pub fn new(me: Option<NodeIndex>, ring: Arc<Ring>, token_key: TokenKey) -> Self {
        Self {
            me,
            ring,
            token_key,
            accepted_token_keys: Vec::new(),
            proposer: 0,
            custody: Custody::OFF,
            lanes_max: LANES_MAX,
            update_bounds: Bounds::DEFAULT,
            value_bytes_max: 1 << 20,
            // 64 full batches: with more, a worker of one core can't answer within a usual timeout.
            operations_max: 65_536,
            // As many again: each costs a few hundred bytes and the record that was read.
            late_replies_max: 65_536,
            // Little compared with what clients may have in flight; 65,536 records of one kilobyte.
            late_replies_bytes_max: 64 << 20,
            timeout_max_ms: 60_000,
            hedge_after_ms: 100,
            avoids_silence: true,
            // A full batch.
            repair_burst: 1_024,
        }
    }
}
