//! Per-connection limits on memory, time and calls in flight. Each constant documents the reason for its value, and the
//! presets [`Limits::server`] and [`Limits::client`] combine them.

use std::time::Duration;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// The size limit of a batch of operations. A single operation with a large value may be larger.
const LARGEST_BATCH_BYTES: usize = 4 * MIB;

/// A frame may be this many times the size of its data, because some messages need as much again for pointers and
/// padding.
const FRAME_PER_MESSAGE: usize = 2;

/// The allowance for everything in a frame except the operations.
const ENVELOPE_BYTES: usize = 64 * KIB;

/// The frame size limit before authentication. A `hello` has a few hundred bytes; this also fits a long token.
const FRAME_BEFORE_HELLO_BYTES: usize = 16 * KIB;

/// Maximum number of segments that a Cap'n Proto frame may announce. A builder that doubles its segments needs fewer
/// than 32 for any legal frame.
const SEGMENTS: usize = 512;

/// Maximum number of calls in flight: enough to keep a core busy with single calls. More parallelism comes from batches
/// and more connections.
const CALLS_IN_FLIGHT: usize = 256;

/// Maximum number of unfinished answers. An answer with capabilities, or one that failed, is kept until the peer sends
/// `Finish` for it. That message arrives behind all calls that the peer has sent before, which may be many. Each answer
/// takes about half a KiB.
const ANSWERS_UNFINISHED: usize = 4096;

/// Maximum number of capabilities. A session needs only the bootstrap object and the few that `hello` returns.
const CAPABILITIES: usize = 64;

/// Maximum nesting depth. The RPC envelope has 4 levels (message, return, payload, content); the deepest structs of the
/// schema have 6.
const NESTING: i32 = 16;

/// Maximum reply bytes queued for a slow peer, in addition to one frame of the maximum size.
const OUTGOING_BYTES: usize = 4 * MIB;

/// While this many bytes are queued, no more calls are accepted, because their replies would only be queued too.
const OUTGOING_PAUSE_BYTES: usize = OUTGOING_BYTES / 4;

/// Maximum request bytes queued by a client. It is high because a busy node may legitimately stop reading for a while.
const CLIENT_OUTGOING_BYTES: usize = 64 * MIB;

/// The timeout of a stalled connection: longer than any pause that a loaded network or a garbage collector causes.
const STALL: Duration = Duration::from_secs(10);

/// The handshake timeout: long enough for a slow link, and short enough not to tie up idle sockets.
const HELLO: Duration = Duration::from_secs(5);

/// The limits of one connection. Start from [`Limits::server`] or [`Limits::client`] and change fields as needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The largest frame (segment table and body), in bytes, that is received after [`crate::ConnectionHandle::admit`].
    pub frame_bytes: usize,
    /// Maximum frame size before `admit`, which bounds the memory of an unauthenticated peer. At most `frame_bytes`.
    pub frame_bytes_before_hello: usize,
    /// Maximum number of segments per frame.
    pub segments: usize,
    /// How many levels of pointers a decoder follows, the RPC envelope included. Protects the stack.
    pub nesting: i32,
    /// Maximum number of the peer's calls that run concurrently. At this number the connection stops reading: nothing
    /// is lost, and TCP makes the peer wait.
    pub calls_in_flight: usize,
    /// Maximum number of the peer's calls that are running, or answered but not finished by the peer. Waiting does not
    /// reduce this count, so the connection is closed when it is exceeded.
    pub answers_unfinished: usize,
    /// Capabilities in one received message, and capabilities exported to the peer at the same time.
    pub capabilities: usize,
    /// Bytes that may wait to be written. Beyond them the connection ends. Must be at least the largest frame.
    pub outgoing_bytes: usize,
    /// While at least this many bytes wait to be written, no further call is accepted.
    pub outgoing_pause_bytes: usize,
    /// While bytes wait to be written, the peer must take a fair amount of them (64 KiB, or all) in this time.
    pub outgoing_stall: Duration,
    /// From the first byte of a frame to its last. It restarts after every 64 KiB, unless the budget is exhausted.
    pub frame_timeout: Duration,
    /// From the start of the connection to [`crate::ConnectionHandle::admit`]; `None` where peers are not admitted.
    pub hello_timeout: Option<Duration>,
}

impl Limits {
    /// For a connection that a node accepts. `value_bytes_max` is the largest value it stores.
    pub fn server(value_bytes_max: usize) -> Self {
        let frame_bytes = FRAME_PER_MESSAGE * LARGEST_BATCH_BYTES.max(value_bytes_max) + ENVELOPE_BYTES;
        Self {
            frame_bytes,
            frame_bytes_before_hello: FRAME_BEFORE_HELLO_BYTES,
            segments: SEGMENTS,
            nesting: NESTING,
            calls_in_flight: CALLS_IN_FLIGHT,
            answers_unfinished: ANSWERS_UNFINISHED,
            capabilities: CAPABILITIES,
            outgoing_bytes: OUTGOING_BYTES + frame_bytes,
            outgoing_pause_bytes: OUTGOING_PAUSE_BYTES,
            outgoing_stall: STALL,
            frame_timeout: STALL,
            hello_timeout: Some(HELLO),
        }
    }

    /// For a connection that this process opens to a node, as a client or as a peer. This process chose the node, so
    /// the node is admitted from the start; own calls are never paused, and more may be queued.
    pub fn client(value_bytes_max: usize) -> Self {
        let server = Self::server(value_bytes_max);
        Self {
            frame_bytes_before_hello: server.frame_bytes,
            outgoing_bytes: CLIENT_OUTGOING_BYTES,
            outgoing_pause_bytes: usize::MAX,
            hello_timeout: None,
            ..server
        }
    }
}
