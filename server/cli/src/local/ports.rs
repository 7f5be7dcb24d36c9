//! Reserves free loopback ports for nodes that are about to start.
//!
//! Between choosing a port and a node listening on it, another local cluster could choose the same one. Because nodes
//! use `SO_REUSEPORT`, both would then listen, and clients would reach either. So each port is reserved for the
//! cluster's lifetime, with a machine-wide lock named after its address.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    ops::RangeInclusive,
};

use super::system::{Claim, claim_name};

/// The first port to try, which is the default port of all commands.
const PORT_FIRST: u16 = 7601;

/// The distance between the first ports of two clusters, which exceeds a cluster's node count, and the number of
/// clusters that get such a port range.
const NEXT_CLUSTER: u16 = 100;
const CLUSTERS: u16 = 20;

/// How many ports are tried when other processes take them first.
const TRIES: usize = 100;

/// The range for ports that must stay free while their node is down. It lies above the well-known ports and those of
/// `quorate dev`, and below Linux's ephemeral ports.
const STABLE_PORTS: RangeInclusive<u16> = 10_000..=31_999;

/// A port that no other local cluster takes.
#[derive(Debug)]
pub(super) struct Reserved {
    pub(super) address: SocketAddr,
    _name: Claim,
}

/// Free ports: 7601 and the following ones if they are all free, otherwise those from 7701 on and so forth, otherwise
/// any that the system chooses.
pub(super) fn reserve(count: u16) -> io::Result<Vec<Reserved>> {
    let mut clusters = (0..CLUSTERS).map(|cluster| reserve_from(PORT_FIRST + cluster * NEXT_CLUSTER, count));
    clusters.find_map(Result::ok).map_or_else(|| (0..count).map(|_| reserve_any()).collect(), Ok)
}

/// Reserves `count` consecutive ports from `first`. If one is taken, the error names it.
pub(super) fn reserve_from(first: u16, count: u16) -> io::Result<Vec<Reserved>> {
    let reserve = |port: u32| {
        let port = u16::try_from(port).map_err(|_| io::Error::other(format!("port {port} is out of range")))?;
        reserve_address(loopback(port)).map_err(|error| io::Error::new(error.kind(), format!("port {port}: {error}")))
    };
    (u32::from(first)..u32::from(first) + u32::from(count)).map(reserve).collect()
}

/// Reserves the port after `port` if it is free, and otherwise one that the system chooses.
pub(super) fn reserve_after(port: u16) -> io::Result<Reserved> {
    let next = port.checked_add(1).filter(|next| *next > PORT_FIRST);
    next.and_then(|next| reserve_address(loopback(next)).ok()).map_or_else(reserve_any, Ok)
}

/// Ports that stay free for their node while it is down.
pub(super) fn reserve_lasting(count: usize) -> io::Result<Vec<Reserved>> {
    let drawn = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
    let width = STABLE_PORTS.len() as u32;
    // Each process begins at another port, so that they seldom try the same ones.
    let candidates = (0..width).map(|step| *STABLE_PORTS.start() + (drawn.wrapping_add(step) % width) as u16);
    let free = |port| {
        let reserved = reserve_address(loopback(port)).ok()?;
        UdpSocket::bind(reserved.address).ok().map(|_| reserved)
    };
    let reserved: Vec<Reserved> = candidates.filter_map(free).take(count).collect();
    if reserved.len() < count {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("can't find {count} free ports in {STABLE_PORTS:?}"),
        ));
    }
    Ok(reserved)
}

/// Reserves an address, if no process listens there or has reserved it.
pub(super) fn reserve_address(address: SocketAddr) -> io::Result<Reserved> {
    let name = claim_name(&format!("quorate-local-{address}"))?;
    TcpListener::bind(address)?;
    Ok(Reserved { address, _name: name })
}

fn reserve_any() -> io::Result<Reserved> {
    let reserve = || {
        let address = TcpListener::bind(loopback(0))?.local_addr()?;
        reserve_address(address)
    };
    (1..TRIES).find_map(|_| reserve().ok()).map_or_else(reserve, Ok)
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// For tests that release a port and need the same one again: the tests of one process run at the same time, and each
/// gets the first free ports.
#[cfg(test)]
pub(super) fn alone() -> std::sync::MutexGuard<'static, ()> {
    static ALONE: std::sync::Mutex<()> = std::sync::Mutex::new(());
    ALONE.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, net::TcpListener};

    use super::{STABLE_PORTS, alone, reserve, reserve_address, reserve_lasting};

    #[test]
    fn no_port_is_given_out_twice() {
        let _alone = alone();
        let (first, second) = (reserve(5).unwrap(), reserve(5).unwrap());
        let addresses: BTreeSet<_> = first.iter().chain(&second).map(|port| port.address).collect();
        assert_eq!(addresses.len(), 10);
        assert!(reserve_address(first[0].address).is_err());
        let address = first[0].address;
        drop(first);
        assert!(reserve_address(address).is_ok());
    }

    #[test]
    fn lasting_ports_are_none_that_a_connection_could_get() {
        let (first, second) = (reserve_lasting(6).unwrap(), reserve_lasting(6).unwrap());
        let ports: BTreeSet<_> = first.iter().chain(&second).map(|port| port.address.port()).collect();
        assert_eq!(ports.len(), 12);
        assert!(ports.iter().all(|port| STABLE_PORTS.contains(port)));
    }

    #[test]
    fn a_port_that_somebody_listens_on_is_not_reserved() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(reserve_address(taken.local_addr().unwrap()).is_err());
    }
}
