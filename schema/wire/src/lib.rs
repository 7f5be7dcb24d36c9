//! The network transport of all node and client connections: two-party Cap'n Proto RPC over a byte stream, hardened
//! against untrusted peers.
//!
//! It implements the public traits of `capnp-rpc` ([`capnp_rpc::VatNetwork`] and related ones), which this crate's
//! comments call the *RPC layer*. That crate's own transport trusts its peer: eight bytes can make it allocate 64 MiB,
//! replies to a peer that does not read accumulate without bound, and concurrent calls are unlimited. This transport
//! accounts for every byte and every call (see [`Limits`] and [`Budget`]), reports why a connection closed
//! ([`CloseReason`]), and batches messages into one system call.
//!
//! It does not pool connections, reconnect or retry, and it is independent of Quorate's schema: it carries any Cap'n
//! Proto interface. [`Tls`] adds encryption. The bootstrap object authenticates and authorizes the caller, and then
//! calls [`ConnectionHandle::admit`]; until then, stricter limits apply.
//!
//! [`Arrivals`] dates the input of protocols whose requests carry no deadline: HTTP and the Redis protocol.
//!
//! # Use each connection in one direction
//!
//! At its limit of calls in flight, a connection stops reading until a call has been answered, so it does not see any
//! later messages from the peer. This can't deadlock as long as no answer depends on a message from the same
//! connection. So clients only call and never serve, and two nodes that call each other use two connections. As a
//! safeguard for other uses, a connection with outgoing calls in flight keeps reading at the limit, because their
//! answers could be queued behind the waiting call; only [`Limits::answers_unfinished`] bounds it then.
//!
//! # Threading
//!
//! `capnp-rpc` is single-threaded: call [`serve`] and [`connect`] inside a [`tokio::task::LocalSet`] or a
//! [`tokio::runtime::LocalRuntime`]. A connection never changes its thread. A [`Budget`] may be shared between threads,
//! and [`DirectCalls`] may be made from any.

mod address;
mod arrival;
mod budget;
mod calls;
mod cancel;
mod close_reason;
mod connection;
mod connection_state;
mod direct;
mod direct_method;
mod direct_server;
mod frame;
mod gate;
mod limits;
mod network;
mod outgoing;
mod pool;
mod reader;
mod resolver;
mod shared_socket;
mod socket;
mod stalls;
mod tcp_info;
mod time;
mod tls;
mod writer;

pub use address::{bare_address, endpoint};
pub use arrival::{Arrival, Arrivals};
pub use budget::Budget;
pub use cancel::{new_client, new_client_from_rc, new_gated_client};
pub use close_reason::CloseReason;
pub use connection::{ConnectionHandle, connect, connect_direct, connect_over, serve, serve_over};
pub use direct::{DirectAnswer, DirectAnswers, DirectCalls, Method};
pub use direct_method::DirectMethod;
pub use direct_server::MethodId;
pub use gate::Gate;
pub use limits::Limits;
pub use resolver::Resolver;
pub use socket::{limit_retransmission, listen_reuseport, tune};
pub use stalls::StallLog;
pub use tcp_info::acknowledge_now;
pub use time::parse_seconds;
pub use tls::{
    Certificate, CertificateKind, Defect, DefectKind, Socket, Tls, TlsError, TlsFiles, certificates, open,
    open_resolved, open_within, private_key,
};
pub use writer::flush_all;
