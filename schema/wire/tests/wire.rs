//! Integration tests for the RPC transport over real sockets, with both well-behaved and malicious peers.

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

use quorate_echo::echo_capnp;
