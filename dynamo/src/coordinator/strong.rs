//! Coordinates operations on strong (linearizable) keys with single-key Paxos, like Cassandra's lightweight
//! transactions. The Dynamo paper has no counterpart. Start at `paxos_round.rs`.

pub(super) mod increment_pauses;
pub(super) mod lock_queue;
pub(super) mod paxos_round;
pub(super) mod proposal;
pub(super) mod registers;
pub(super) mod replies;
