//! Workloads that run through the client library of every language ([`crate::programs`]), and their timeouts.

pub mod kinds;
pub mod memory;
pub mod strict;

use std::time::{Duration, Instant};

use quorate::{Builder, Client};
use quorate_tests::TEST_TIMEOUT;

/// The timeouts of an operation and of one attempt, for tests that measure success and retries rather than speed.
/// Clients detect a dead node at once anyway, because its connections close.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);

/// Sets the long timeouts above on a client builder.
pub fn unhurried(builder: Builder) -> Builder {
    builder.timeout(OPERATION_TIMEOUT).attempt_timeout(ATTEMPT_TIMEOUT)
}

/// Connects as soon as a node can be reached.
pub async fn connect(builder: Builder) -> Client {
    let started = Instant::now();
    loop {
        match builder.clone().connect().await {
            Ok(client) => return client,
            Err(error) => assert!(started.elapsed() < TEST_TIMEOUT, "no node can be reached: {error}"),
        }
    }
}
