//! Finds the process that opened a connection to a fault-injection proxy, using Linux's socket tables or `lsof`. The
//! destination address does not identify the caller: all nodes use the same address for a given node, because it is
//! part of the shared ring metadata.
//!
//! A lookup can take milliseconds, so a dedicated thread does one for all waiting connections at once. Nodes that
//! reconnect after a timeout must not delay the others.

use std::{
    cell::LazyCell,
    collections::HashMap,
    fs::{self, File},
    io::Read,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Weak, mpsc},
    thread,
};

use tokio::sync::oneshot;

use super::{LinkEnd, Shared, lsof};
use crate::local::system::is_portable;

/// The size of the read buffer: more than the kernel returns of its socket table in one read.
const READ_BYTES: usize = 64 << 10;

/// A lookup request: who connected from the first address to the second. It gets no reply if the connection has closed.
pub(super) type OriginLookup = (SocketAddr, SocketAddr, oneshot::Sender<LinkEnd>);

/// Starts the lookup thread, which runs until all senders are dropped.
pub(super) fn start(shared: &Arc<Shared>) -> std::io::Result<mpsc::Sender<OriginLookup>> {
    if is_portable() {
        // Without `lsof`, fail now instead of closing every connection.
        lsof::connections(&[Some(std::process::id())])?;
    }
    let (sender, receiver) = mpsc::channel();
    let shared = Arc::downgrade(shared);
    thread::Builder::new().name("origins".to_owned()).spawn(move || answer(&shared, &receiver))?;
    Ok(sender)
}

fn answer(shared: &Weak<Shared>, receiver: &mpsc::Receiver<OriginLookup>) {
    while let Ok(first) = receiver.recv() {
        let questions: Vec<OriginLookup> = std::iter::once(first).chain(receiver.try_iter()).collect();
        let Some(shared) = shared.upgrade() else { return };
        let processes = shared.processes.lock().clone();
        drop(shared);
        if is_portable() {
            answer_with_lsof(questions, &processes);
            continue;
        }
        // Reading the table takes longer the more sockets the machine has, so it is only the fallback.
        let table = LazyCell::new(sockets);
        let open = |(caller, called, answer): OriginLookup| {
            Some((socket_inode(caller, called).or_else(|| table.get(&(caller, called)).copied())?, answer))
        };
        let open: Vec<_> = questions.into_iter().filter_map(open).collect();
        let holders = holders(&processes);
        for (inode, answer) in open {
            // The receiver may have given up.
            let _ = answer.send(holders.get(&inode).map_or(LinkEnd::Clients, |node| LinkEnd::Node(*node)));
        }
    }
}

fn answer_with_lsof(questions: Vec<OriginLookup>, processes: &[Option<u32>]) {
    // Connections without an answer are closed, and their callers connect again.
    let Ok(connections) = lsof::connections(processes) else { return };
    for (caller, called, answer) in questions {
        let _ = answer.send(connections.get(&(caller, called)).map_or(LinkEnd::Clients, |node| LinkEnd::Node(*node)));
    }
}

/// The inode of one connected TCP socket, from `sock_diag(7)`. `None` if it is closed or the kernel lacks that interface.
#[cfg(target_os = "linux")]
fn socket_inode(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with};

    const SOCK_DIAG_BY_FAMILY: [u8; 2] = 20u16.to_ne_bytes();
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else { return None };
    let ports = [local.port().to_be_bytes(), remote.port().to_be_bytes()].concat();
    // nlmsghdr: length, type, NLM_F_REQUEST, sequence number and port.
    let header = [&72u32.to_ne_bytes()[..], &SOCK_DIAG_BY_FAMILY, &1u16.to_ne_bytes(), &[0; 8]].concat();
    // inet_diag_req_v2: AF_INET, IPPROTO_TCP, no extensions, every state.
    let query = [2, 6, 0, 0, 0xff, 0xff, 0xff, 0xff];
    // inet_diag_sockid: ports, addresses, any interface, no cookie.
    let id =
        [&ports[..], &local.ip().octets(), &[0; 12], &remote.ip().octets(), &[0; 12], &[0; 4], &[0xff; 8]].concat();
    let kernel =
        socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG)).ok()?;
    send(&kernel, &[&header[..], &query, &id].concat(), SendFlags::empty()).ok()?;
    // The kernel has answered by the time `send` returns: nlmsghdr and inet_diag_msg, or an error.
    let mut reply = [0; 88];
    recv(&kernel, &mut reply, RecvFlags::DONTWAIT).ok()?;
    let inode = u32::from_ne_bytes(*reply.last_chunk()?);
    (reply[4..6] == SOCK_DIAG_BY_FAMILY && reply[20..24] == ports && inode > 0).then_some(inode.into())
}

#[cfg(not(target_os = "linux"))]
fn socket_inode(_local: SocketAddr, _remote: SocketAddr) -> Option<u64> {
    None
}

/// The inodes of all TCP sockets, by their local and remote addresses.
fn sockets() -> HashMap<(SocketAddr, SocketAddr), u64> {
    let (mut table, mut buffer) = (Vec::new(), vec![0; READ_BYTES]);
    if let Ok(mut file) = File::open("/proc/net/tcp") {
        while let Ok(count @ 1..) = file.read(&mut buffer) {
            table.extend_from_slice(&buffer[..count]);
        }
    }
    let table = String::from_utf8_lossy(&table);
    table.lines().skip(1).filter_map(socket).collect()
}

/// A line of the kernel's table.
fn socket(line: &str) -> Option<((SocketAddr, SocketAddr), u64)> {
    let address = |field: &str| {
        let (address, port) = field.split_once(':')?;
        // The address is a number in native byte order, the port a plain number.
        let address = Ipv4Addr::from(u32::from_str_radix(address, 16).ok()?.to_ne_bytes());
        Some(SocketAddr::from((address, u16::from_str_radix(port, 16).ok()?)))
    };
    let mut fields = line.split_whitespace();
    let ends = (address(fields.nth(1)?)?, address(fields.next()?)?);
    Some((ends, fields.nth(6)?.parse().ok().filter(|inode| *inode > 0)?))
}

/// Which node has a socket open, by the socket's inode.
fn holders(processes: &[Option<u32>]) -> HashMap<u64, usize> {
    let mut holders = HashMap::new();
    for (node, process) in processes.iter().enumerate() {
        let Some(process) = process else { continue };
        for file in fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten() {
            let inode = fs::read_link(file.path())
                .ok()
                .and_then(|target| target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok());
            holders.extend(inode.map(|inode| (inode, node)));
        }
    }
    holders
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{
        net::{TcpListener, TcpStream},
        os::{fd::AsRawFd, unix::fs::MetadataExt},
    };

    use super::*;

    #[test]
    fn both_lookups_find_an_open_socket_and_no_closed_one() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (local, remote) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
        let inode = fs::metadata(format!("/proc/self/fd/{}", stream.as_raw_fd())).unwrap().ino();
        assert_eq!(socket_inode(local, remote), Some(inode), "does this kernel have CONFIG_INET_TCP_DIAG?");
        // The kernel may skip a line of the table while other processes open and close sockets.
        assert_eq!((0..100).find_map(|_| sockets().get(&(local, remote)).copied()), Some(inode));
        assert_eq!(socket_inode(remote, remote), None, "the socket is a listener, not a connection");
        drop((listener, stream));
        assert_eq!(socket_inode(local, remote), None);
    }
}
