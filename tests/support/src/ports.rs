//! Reserves loopback ports for the nodes that a test starts, stops and restarts, until the test process exits.
//!
//! A node's workers share its port, so the OS would let a second node listen on a port that another test's node is
//! about to use, and clients would reach either one. So a port is reserved by claiming a name derived from it, as
//! `quorate dev` does. Ports are chosen below the ephemeral range, so that a stopped node keeps its port.

#[path = "../../../server/cli/src/local/system.rs"]
pub mod system;

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener},
    sync::{Mutex, PoisonError},
    time::{SystemTime, UNIX_EPOCH},
};

use self::system::{Claim, claim_name};

/// The port range: above the well-known ports and those of `quorate dev`, and below the ephemeral ones.
const PORT_FIRST: u16 = 10_000;
const PORT_LAST: u16 = 31_999;

/// The ports reserved by this process, and where the search continues.
static RESERVED: Mutex<(Option<u16>, Vec<Claim>)> = Mutex::new((None, Vec::new()));

/// Addresses that are free, and that no other test uses while this process runs.
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    let (next, held) = &mut *reserved;
    let mut port = next.unwrap_or_else(first);
    let mut addresses = Vec::with_capacity(count);
    for _ in PORT_FIRST..=PORT_LAST {
        if addresses.len() == count {
            break;
        }
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if let Some(name) = reserve(address) {
            held.push(name);
            addresses.push(address);
        }
        port = if port == PORT_LAST { PORT_FIRST } else { port + 1 };
    }
    *next = Some(port);
    assert!(addresses.len() == count, "there are no {count} free ports from {PORT_FIRST} to {PORT_LAST}");
    addresses
}

/// Reserves and returns a free port.
pub fn free_port() -> u16 {
    free_addresses(1)[0].port()
}

/// Returns the first port to try. It differs per process, so that processes seldom compete for a port.
fn first() -> u16 {
    let nanoseconds = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.subsec_nanos());
    let drawn = nanoseconds.wrapping_mul(2_654_435_761).wrapping_add(std::process::id().wrapping_mul(7_919));
    PORT_FIRST + (drawn % u32::from(PORT_LAST - PORT_FIRST + 1)) as u16
}

fn reserve(address: SocketAddr) -> Option<Claim> {
    let reserved = claim_name(&format!("quorate-local-{address}")).ok()?;
    TcpListener::bind(address).ok().map(|_| reserved)
}
