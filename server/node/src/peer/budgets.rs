//! Memory budgets for received RPC messages, by the role of their sender: client, peer, or not yet identified.

use crate::config::Config;

/// Maximum total bytes of peers' requests in flight, across all connections. The limit for clients is
/// [`crate::config::Admission::bytes_max`].
pub(crate) const PEER_BYTES_MAX: usize = 128 << 20;

/// One budget per role. With a shared budget, a flood of messages from clients or unidentified callers would block the
/// replies that this node is waiting for.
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
    /// The budget for unidentified connections: enough for a few hundred concurrent `hello` handshakes.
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

/// Raises a connection's message limits to fit records of up to `record_bytes_max`. The raised limits also apply to
/// clients, whose messages are still bounded by their memory budget before decoding, and by the batch limits afterward.
pub fn fit_records(limits: wire::Limits, record_bytes_max: usize) -> wire::Limits {
    /// Allowance for the rest of a message that contains a record.
    const ENVELOPE_BYTES: usize = 64 << 10;
    let frame_bytes = limits.frame_bytes.max(record_bytes_max + ENVELOPE_BYTES);
    let outgoing_bytes = limits.outgoing_bytes.max(frame_bytes);
    wire::Limits { frame_bytes, outgoing_bytes, ..limits }
}
