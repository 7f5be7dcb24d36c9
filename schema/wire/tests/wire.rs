//! Integration tests for the RPC transport over real sockets, with both well-behaved and malicious peers.

#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
#[allow(clippy::wildcard_imports, clippy::use_self, clippy::unimplemented, clippy::todo)]
#[rustfmt::skip]
#[path = "generated/echo_capnp.rs"]
mod echo_capnp;
#[path = "echo/service.rs"]
mod service;

#[path = "wire/calls.rs"]
mod calls;
#[path = "wire/cancelled.rs"]
mod cancelled;
#[path = "wire/direct.rs"]
mod direct;
#[path = "wire/frames.rs"]
mod frames;
#[path = "wire/hostile.rs"]
mod hostile;
