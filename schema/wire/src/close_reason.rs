//! The reasons why a connection can close, as an enum that the connection's owner can count, log and act on. The RPC
//! layer (`capnp-rpc`) sees only a disconnect.

use std::io;
use std::time::Duration;

/// The first cause that made a connection unusable. Later ones are consequences, and are not kept.
///
/// Calls that were in flight when the connection closed may or may not have been executed, unless their bytes were
/// never written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CloseReason {
    /// This side closed it, see [`crate::ConnectionHandle::close`].
    #[error("closed locally")]
    Closed,
    /// The peer closed the stream between two frames, or disconnected gracefully.
    #[error("closed by the peer")]
    PeerClosed,
    /// The peer ended the stream in the middle of a frame.
    #[error("the peer closed the stream in the middle of a frame")]
    PeerClosedInFrame,
    /// The operating system reported an error on the socket.
    #[error("socket: {detail}")]
    Socket { kind: io::ErrorKind, detail: String },
    /// A segment table announced more than this connection may receive.
    #[error("frame length of {announced_bytes} bytes exceeds the limit of {limit_bytes}")]
    FrameTooLarge {
        /// The total size that the segment table announces.
        announced_bytes: u64,
        /// The frame size limit in effect at the time.
        limit_bytes: usize,
    },
    /// A segment table announced more segments than allowed.
    #[error("frame with {announced} segments exceeds the limit of {limit}")]
    TooManySegments { announced: u64, limit: usize },
    /// The bytes of a frame are not a Cap'n Proto RPC message.
    #[error("not an RPC message: {detail}")]
    Malformed {
        /// The decoder's error message.
        detail: String,
    },
    /// A frame was not complete in time.
    #[error("an incomplete frame made too little progress in {limit:?}")]
    FrameTimeout { limit: Duration },
    /// The peer does not read: nothing, or next to nothing, could be written for too long.
    #[error("the peer read too little of its pending data in {limit:?}")]
    OutgoingStalled { limit: Duration },
    /// The peer reads too slowly: more waits to be sent than this side is willing to hold.
    #[error("{queued_bytes} bytes are queued for the peer, the limit is {limit_bytes}")]
    OutgoingOverflow {
        /// Bytes that waited when the limit was passed.
        queued_bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// The peer holds more answers than allowed without sending `Finish` for them.
    #[error("{answers} calls are unfinished, the limit is {limit}")]
    TooManyAnswers { answers: usize, limit: usize },
    /// One message carries more capabilities than allowed, or this side exports more to the peer than allowed.
    #[error("{count} capabilities, the limit is {limit}")]
    TooManyCapabilities {
        /// How many there would be.
        count: usize,
        /// The limit.
        limit: usize,
    },
    /// The peer did not authenticate in time.
    #[error("the peer did not complete the handshake within {limit:?}")]
    HelloTimeout { limit: Duration },
    /// The RPC layer refused what the peer sent, or the peer aborted the connection with an error.
    #[error("RPC protocol: {detail}")]
    Protocol { detail: String },
    /// Code that served this connection panicked. Other connections are not affected.
    #[error("a panic while serving the connection: {detail}")]
    Panicked { detail: String },
}

impl CloseReason {
    /// Whether queued bytes are still worth sending: after a graceful close, or after an error that the peer should
    /// receive. In all other cases the peer does not read, or is gone.
    pub(crate) fn lets_queue_drain(&self) -> bool {
        match self {
            Self::Closed
            | Self::PeerClosed
            | Self::PeerClosedInFrame
            | Self::FrameTooLarge { .. }
            | Self::TooManySegments { .. }
            | Self::Malformed { .. }
            | Self::FrameTimeout { .. }
            | Self::TooManyAnswers { .. }
            | Self::TooManyCapabilities { .. }
            | Self::HelloTimeout { .. }
            | Self::Protocol { .. }
            | Self::Panicked { .. } => true,
            Self::Socket { .. } | Self::OutgoingStalled { .. } | Self::OutgoingOverflow { .. } => false,
        }
    }

    /// What pending calls on the connection fail with: always `Disconnected`, so that `capnp-rpc` treats it as an end
    /// of the connection and not as an error to print.
    pub(crate) fn to_rpc_error(&self) -> capnp::Error {
        capnp::Error::disconnected(format!("connection lost: {self}"))
    }
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        Self::Socket { kind: error.kind(), detail: error.to_string() }
    }
}

impl From<capnp::Error> for CloseReason {
    fn from(error: capnp::Error) -> Self {
        Self::Malformed { detail: error.to_string() }
    }
}
