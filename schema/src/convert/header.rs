//! Encodes and decodes the headers of requests and replies, which carry the layout epoch, the timeout, the trace
//! context and load information.

use dynamo::{layout::NodeIndex, operation::Failure};

use super::malformed;
use crate::common_capnp as wire;

/// Maximum size of a propagated trace context; a W3C one has 55 bytes. A longer one is dropped, but the request is
/// still served.
const TRACEPARENT_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestHeader {
    /// The epoch of the layout by which the sender routes; 0 if it has none.
    pub epoch: u64,
    /// The time that is left for the request, in milliseconds; 0 for the node's default.
    pub budget_ms: u32,
    /// W3C trace context, passed on untouched.
    pub traceparent: Option<String>,
    /// How many times nodes have forwarded the request.
    pub hops: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplyHeader {
    /// The epoch of the replying node's layout.
    pub epoch: u64,
    /// The node that answered.
    pub coordinator: Option<NodeIndex>,
    /// The node's load, from 0 (idle) to 255 (about to refuse requests).
    pub load: u8,
    /// Microseconds from the arrival of the request to the reply.
    pub server_micros: u32,
    /// Milliseconds that a write waits for the node's disk.
    pub disk_ms: u32,
    /// Milliseconds for which the node throttled the connection's latest writes in favor of other clients.
    pub paced_ms: u32,
    /// The round-trip time to the node's farthest peer in milliseconds; 0 if all peers are close.
    pub distance_ms: u32,
    /// The version number of the node's list of regions; 0 if it has no such list.
    pub region_term: u64,
    /// Whether the node's region refuses clients.
    pub is_region_closed: bool,
    /// The node's time in milliseconds since 1970.
    pub wall_ms: u64,
    /// Whether that time goes back to a majority of the nodes' clocks.
    pub is_time_agreed: bool,
    /// Whether its peers must not hold back their copies of writes.
    pub wants_prompt_copies: bool,
}

impl RequestHeader {
    pub fn encode(&self, mut header: wire::request_header::Builder<'_>) {
        header.set_epoch(self.epoch);
        header.set_budget_ms(self.budget_ms);
        header.set_hops(self.hops);
        if let Some(traceparent) = &self.traceparent {
            header.set_traceparent(traceparent);
        }
    }

    /// Reads a header; a null header has the default values.
    pub fn decode(header: capnp::Result<wire::request_header::Reader<'_>>) -> Result<Self, Failure> {
        let header = header.map_err(|error| malformed("header", error))?;
        Ok(Self {
            epoch: header.get_epoch(),
            budget_ms: header.get_budget_ms(),
            traceparent: traceparent(header),
            hops: header.get_hops(),
        })
    }
}

impl ReplyHeader {
    pub fn encode(&self, mut header: wire::reply_header::Builder<'_>) {
        header.set_epoch(self.epoch);
        header.set_coordinator(self.coordinator.map_or(u16::MAX, |node| node.0));
        header.set_load(self.load);
        header.set_server_micros(self.server_micros);
        header.set_disk_ms(self.disk_ms);
        header.set_paced_ms(self.paced_ms);
        header.set_distance_ms(self.distance_ms);
        header.set_wall_ms(self.wall_ms);
        header.set_time_agreed(self.is_time_agreed);
        header.set_wants_prompt_copies(self.wants_prompt_copies);
        header.set_region_term(self.region_term);
        header.set_region_closed(self.is_region_closed);
    }

    /// Reads a header; a null or malformed header has the default values.
    pub fn decode(header: capnp::Result<wire::reply_header::Reader<'_>>) -> Self {
        let Ok(header) = header else { return Self::default() };
        let coordinator = header.get_coordinator();
        Self {
            epoch: header.get_epoch(),
            coordinator: (coordinator != u16::MAX).then_some(NodeIndex(coordinator)),
            load: header.get_load(),
            server_micros: header.get_server_micros(),
            disk_ms: header.get_disk_ms(),
            paced_ms: header.get_paced_ms(),
            distance_ms: header.get_distance_ms(),
            wall_ms: header.get_wall_ms(),
            is_time_agreed: header.get_time_agreed(),
            wants_prompt_copies: header.get_wants_prompt_copies(),
            region_term: header.get_region_term(),
            is_region_closed: header.get_region_closed(),
        }
    }
}

fn traceparent(header: wire::request_header::Reader<'_>) -> Option<String> {
    if !header.has_traceparent() {
        return None;
    }
    let text = header.get_traceparent().ok()?;
    let fits = !text.is_empty() && text.len() <= TRACEPARENT_BYTES_MAX;
    if fits { text.to_string().ok() } else { None }
}
