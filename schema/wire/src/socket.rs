//! Opens TCP sockets and sets their options: keepalive to detect dead peers, `TCP_NODELAY`, and `SO_REUSEPORT` so that
//! several workers can share one port. Only this file uses `socket2`.

use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

/// The delay before a second, parallel connection attempt; longer than a round trip around the earth. The kernel
/// retransmits a lost SYN only after a second, which is some callers' whole timeout.
const CONNECT_AGAIN_AFTER: Duration = Duration::from_millis(300);

/// Maximum number of parallel connection attempts. After these, the kernel's retransmissions take over.
const CONNECTS_MAX: usize = 3;

/// A connection without traffic is probed after this time, so that a machine that vanished is noticed.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// Time between two probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Probes without an answer after which the peer counts as gone.
const KEEPALIVE_PROBES: u32 = 3;
/// How long sent data may stay unacknowledged. It is longer than the stall limits of this crate, which give a better
/// reason. It must also be as long as all probes together: where this option is set, Linux does not count lost probes,
/// but ends a connection at the first one that is lost after this time.
#[cfg(any(target_os = "linux", target_os = "android"))]
const USER_TIMEOUT: Duration = KEEPALIVE_IDLE.saturating_add(KEEPALIVE_INTERVAL.saturating_mul(KEEPALIVE_PROBES));
/// The length of the accept queue: enough for a burst of reconnecting clients after a restart.
const BACKLOG: i32 = 1024;

/// Connects to a host, and sets the options of [`tune`]. Parallel attempts avoid a one-second delay if a packet is
/// lost, or if one of a host's several addresses is unresponsive.
///
/// # Errors
/// Those of the operating system.
pub(crate) async fn open(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    let connected = loop {
        attempts.push(connect(addresses, attempts.len()));
        let is_last = attempts.len() == CONNECTS_MAX;
        let first = attempts.next();
        let ended = if is_last { first.await } else { timeout(CONNECT_AGAIN_AFTER, first).await.ok().flatten() };
        if let Some(connected) = ended {
            break connected?;
        }
    };
    tune(&connected)?;
    Ok(connected)
}

/// Tries the addresses of a host in turn. Each attempt starts at a different address.
async fn connect(addresses: &[SocketAddr], attempt: usize) -> io::Result<TcpStream> {
    let mut addresses = addresses.to_vec();
    let first = attempt % addresses.len().max(1);
    addresses.rotate_left(first);
    TcpStream::connect(&addresses[..]).await
}

/// Sets the options that every connection should have: no delay for small messages, keepalive probes, and an upper
/// bound on the time that sent data may stay unacknowledged.
///
/// # Errors
/// Those of the operating system; the stream is still usable then.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    let keepalive =
        TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL).with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    Ok(())
}

impl crate::Socket {
    /// The connection below any encryption.
    pub fn tcp_stream(&self) -> &TcpStream {
        match self {
            Self::Plain(stream) => stream,
            Self::Encrypted(stream) => stream.get_ref().0,
        }
    }

    /// Whether input is waiting. It asks the kernel, because the runtime's readiness is out of date after a stall.
    pub fn has_unread(&self) -> bool {
        if matches!(self, Self::Encrypted(stream) if !stream.get_ref().1.wants_read()) {
            return true;
        }
        match SockRef::from(self.tcp_stream()).peek(&mut [MaybeUninit::uninit()]) {
            Ok(bytes) => bytes > 0,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }
}

/// Ends the connection if the peer acknowledges none of the sent data for `limit`, and discards that data. Otherwise
/// the kernel keeps retransmitting it even after the socket is closed. This has an effect only on Linux.
///
/// # Errors
/// Those of the operating system.
pub fn limit_retransmission(socket: &crate::Socket, limit: Duration) -> io::Result<()> {
    let stream = socket.tcp_stream();
    #[cfg(any(target_os = "linux", target_os = "android"))]
    SockRef::from(stream).set_tcp_user_timeout(Some(limit))?;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let _ = (stream, limit);
    Ok(())
}

/// Listens on `address` in a way that lets several listeners of this process share the port: the kernel deals out new
/// connections among them. Call it inside a tokio runtime.
///
/// # Errors
/// Those of the operating system, with the address in the text.
pub fn listen_reuseport(address: SocketAddr) -> io::Result<TcpListener> {
    bind(address).map_err(|error| io::Error::new(error.kind(), format!("cannot listen on {address}: {error}")))
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // A restarted node must get its port back although connections of its predecessor linger in the kernel.
    socket.set_reuse_address(true)?;
    #[cfg(unix)]
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::{Domain, Duration, SockRef, Socket, SocketAddr, TcpListener, TcpStream, Type, open, timeout};

    #[tokio::test]
    async fn a_silent_address_is_left_for_another_of_the_host() {
        let full = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        full.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        full.listen(0).unwrap();
        let silent = full.local_addr().unwrap().as_socket().unwrap();
        // The kernel drops the first packets of connections that do not fit into its queue.
        let mut waiting = Vec::new();
        while let Ok(connected) = timeout(Duration::from_millis(500), TcpStream::connect(silent)).await {
            waiting.push(connected.unwrap());
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent, listener.local_addr().unwrap()];
        let stream = timeout(Duration::from_secs(60), open(&addresses[..])).await.expect("in time").unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
    }

    #[tokio::test]
    async fn an_idle_connection_survives_all_lost_probes_but_the_last() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = open(&[listener.local_addr().unwrap()]).await.unwrap();
        let socket = SockRef::from(&stream);
        let (idle, interval) = (socket.tcp_keepalive_time().unwrap(), socket.tcp_keepalive_interval().unwrap());
        let probes = socket.tcp_keepalive_retries().unwrap();
        // The kernel ends it at the first lost probe after this time, however few there were.
        let until_broken = socket.tcp_user_timeout().unwrap().expect("one is set");
        assert!(probes > 1 && until_broken >= idle + interval * probes, "{until_broken:?}");
    }
}
