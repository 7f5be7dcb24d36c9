//! Reports the node's state to systemd (`Type=notify`), using the datagram protocol described in `sd_notify(3)`.

use std::{
    env,
    ffi::{OsStr, OsString},
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
    time::Duration,
};

use daemon::NodeView;

/// The timeout of a notification, so that a service manager that has stopped reading can't block the node.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The service manager named by `NOTIFY_SOCKET`. If the variable is not set, notifications do nothing.
pub(super) struct ServiceManager {
    socket: Option<OsString>,
}

impl ServiceManager {
    /// Reports that the node is starting. This phase has no time limit, because a new node waits for its cluster.
    pub(super) fn starting() -> Self {
        let manager = Self { socket: env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) };
        manager.notify("STATUS=Opening the data directory or waiting for other nodes");
        manager
    }

    /// Reports that the node is listening. Drop the result once the node has drained.
    pub(super) fn ready(&self, node: NodeView) -> Ready<'_> {
        self.notify("READY=1\nSTATUS=Running");
        Ready(self, node)
    }

    fn notify(&self, message: &str) {
        let Some(socket) = &self.socket else { return };
        if let Err(error) = send(socket, message) {
            tracing::warn!(%error, "cannot notify the service manager on NOTIFY_SOCKET");
        }
    }
}

/// Reports the shutdown when dropped.
pub(super) struct Ready<'m>(&'m ServiceManager, NodeView);

impl Drop for Ready<'_> {
    fn drop(&mut self) {
        if !self.1.is_rejoining() {
            self.0.notify("STOPPING=1\nSTATUS=Closing the data directory");
        }
    }
}

fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.send_to_addr(message.as_bytes(), &address(socket)?).map(drop)
}

/// Parses a path or, on Linux, an abstract socket name that starts with `@`.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}
