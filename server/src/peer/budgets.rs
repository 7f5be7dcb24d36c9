//! Memory budgets for received RPC messages, by the role of their sender: client, peer, or not yet identified.

use crate::config::Config;

/// Most bytes that requests of other nodes may have in flight here, all connections together; [`crate::config::Admission::bytes_max`] is the
/// limit for clients.
pub(crate) const PEER_BYTES_MAX: usize = 128 << 20;

/// One budget for each role: with a common one, a flood of messages from clients or unidentified callers would keep out the replies that
/// this node waits for.
pub struct Budgets {
    /// Connections on which `hello` has not been called yet.
    pub unidentified: wire::Budget,
    pub clients: wire::Budget,
    /// Requests of other nodes.
    pub peers: wire::Budget,
    /// Replies of other nodes.
    pub(crate) replies: wire::Budget,
}

impl Budgets {
    /// Enough for a few hundred calls of `hello` at once.
    const UNIDENTIFIED_BYTES: usize = 16 << 20;

    pub fn new(config: &Config) -> Self {
        // An admitted request is decoded into another copy of the same size, and several calls wait while one is admitted.
        let clients = config.admission.bytes_max;
        Self {
            unidentified: wire::Budget::new(config.memory.scale(Self::UNIDENTIFIED_BYTES)),
            clients: wire::Budget::new(clients),
            peers: wire::Budget::new(config.memory.scale(PEER_BYTES_MAX)),
            replies: wire::Budget::new(config.memory.scale(PEER_BYTES_MAX)),
        }
    }
}

/// Raises the limits of a connection so that it can carry records between nodes, the longest with `record_bytes_max`. They hold for clients
/// as well: their memory budget bounds what clients send before it is decoded, and the limits of a batch bound it afterwards.
pub fn fit_records(limits: wire::Limits, record_bytes_max: usize) -> wire::Limits {
    /// The parts of a message around a record.
    const ENVELOPE_BYTES: usize = 64 << 10;
    let frame_bytes = limits.frame_bytes.max(record_bytes_max + ENVELOPE_BYTES);
    let outgoing_bytes = limits.outgoing_bytes.max(frame_bytes);
    wire::Limits { frame_bytes, outgoing_bytes, ..limits }
}
