//! TLS 1.3 for connections, with certificates from PEM files. The files are reloaded when they change, so certificates
//! can be rotated without a restart; open connections keep their old ones. Session resumption is disabled, so every
//! connection verifies the certificates again.

mod certificate;
mod defects;
pub(crate) mod explain;
mod files;
#[cfg(test)]
mod tests;

use std::{
    fmt, io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::{
    TlsAcceptor, TlsConnector, TlsStream,
    rustls::{
        ClientConfig, ServerConfig,
        pki_types::{ServerName, UnixTime},
    },
};

use crate::Resolver;
pub use certificate::{Certificate, CertificateKind};
pub use defects::{Defect, DefectKind};
use files::{FileVersions, Loaded};
pub use files::{TlsError, TlsFiles, certificates, private_key};

/// The minimum interval between checks for changed files, so that not every new connection waits for the disk.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The first byte of every TLS connection. A message of Cap'n Proto that begins with it would have 23 segments, and the
/// first message of a connection has one.
const HANDSHAKE: u8 = 0x16;

/// The TLS state with which a process opens and accepts encrypted connections.
pub struct Tls {
    files: TlsFiles,
    role: Role,
    state: Mutex<State>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It can't verify its own certificate, because `ca` need not contain the issuer.
    Client,
    /// It verifies its own certificate, and those that callers present.
    Node,
    /// It serves another protocol than a node's, and does not ask callers for certificates.
    Proxy,
}

struct State {
    loaded: Arc<Loaded>,
    /// The address at which other nodes call this one; `None` while there are no others.
    peer_address: Option<String>,
    file_versions: FileVersions,
    checked: Instant,
    /// Why the current files can't be used. The previously loaded certificates stay in use.
    problem: Option<TlsError>,
}

/// A connected socket.
pub enum Socket {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
}

impl Tls {
    /// Loads the files of a client. They must exist and match each other.
    pub fn load(files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        Self::new(files, Role::Client, None)
    }

    /// Loads the files of a server that only accepts connections, and does not ask callers for certificates.
    pub fn load_proxy(files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        Self::new(files, Role::Proxy, None)
    }

    /// Reads the files of a node, and refuses a certificate that can never work. `peer_address` is the address at which
    /// other nodes call this one, if there are any.
    pub fn load_node(files: TlsFiles, peer_address: Option<String>) -> Result<Arc<Self>, TlsError> {
        let has_peers = peer_address.is_some();
        let tls = Self::new(files, Role::Node, peer_address)?;
        match tls.defects().into_iter().find(|defect| defect.kind.prevents_start(has_peers)) {
            Some(defect) => Err(tls.files.certificate_error(&defect)),
            None => Ok(tls),
        }
    }

    fn new(files: TlsFiles, role: Role, peer_address: Option<String>) -> Result<Arc<Self>, TlsError> {
        let file_versions = files.file_versions();
        let loaded = Arc::new(files.load(role)?);
        let state = State { loaded, peer_address, file_versions, checked: Instant::now(), problem: None };
        Ok(Arc::new(Self { files, role, state: Mutex::new(state) }))
    }

    /// Updates the `peer_address` of [`Tls::load_node`], when the ring gains its second node or loses it.
    pub fn set_peer_address(&self, address: Option<String>) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).peer_address = address;
    }

    /// This program's certificate, then its issuer, and so on up to the root CA. Empty if it has no certificate.
    pub fn chain(&self) -> Vec<Certificate> {
        let loaded = Arc::clone(&self.current().loaded);
        loaded.chain().to_vec()
    }

    /// Why clients or other nodes refuse this node's certificate now.
    pub fn defects(&self) -> Vec<Defect> {
        let (loaded, peer_address) = {
            let state = self.current();
            (Arc::clone(&state.loaded), state.peer_address.clone())
        };
        defects::find(&loaded, &self.files, peer_address.as_deref(), UnixTime::now())
    }

    /// Why changed files can't be used.
    pub fn problem(&self) -> Option<String> {
        self.current().problem.as_ref().map(ToString::to_string)
    }

    /// Whether the other side begins a TLS connection. Waits for its first byte.
    pub async fn is_asked_for(stream: &TcpStream) -> io::Result<bool> {
        let mut first = [0];
        Ok(stream.peek(&mut first).await? == 1 && first[0] == HANDSHAKE)
    }

    /// Accepts an encrypted connection, and returns the caller's certificate if it presented one.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<(Socket, Option<Certificate>)> {
        let config: Arc<ServerConfig> = self.current().loaded.server.clone().ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidInput, "accepting TLS connections requires a certificate")
        })?;
        let stream = TlsAcceptor::from(config).accept(stream).await.map_err(|error| explain::incoming(&error))?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = shown.and_then(|shown| Certificate::parse(shown));
        Ok((Socket::Encrypted(Box::new(stream.into())), certificate))
    }

    /// Encrypts a connection that was opened to a host, which must have a certificate for its name or address.
    async fn connect(&self, stream: TcpStream, host: &str) -> io::Result<Socket> {
        let config: Arc<ClientConfig> = Arc::clone(&self.current().loaded.client);
        let name = self.files.server_name.as_deref().unwrap_or(host).to_owned();
        let server = ServerName::try_from(name.clone()).map_err(|_| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("{name:?} is not a valid certificate name"))
        })?;
        match TlsConnector::from(config).connect(server, stream).await {
            Ok(stream) => Ok(Socket::Encrypted(Box::new(stream.into()))),
            Err(error) => Err(explain::outgoing(&error, &name, &self.files)),
        }
    }

    fn current(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.checked.elapsed() >= CHECK_EVERY {
            state.checked = Instant::now();
            let file_versions = self.files.file_versions();
            // A problem can end without a change of the file versions: permissions are fixed, or a certificate becomes
            // valid.
            if file_versions != state.file_versions || state.problem.is_some() {
                self.reload(&mut state, file_versions);
            }
        }
        state
    }

    fn reload(&self, state: &mut State, file_versions: FileVersions) {
        match self.files.load(self.role).and_then(|loaded| self.check_replacement(state, loaded)) {
            Ok(loaded) => (state.loaded, state.problem) = (Arc::new(loaded), None),
            Err(error) => {
                // The trusted CAs change even so: a bad certificate must not keep a removed CA trusted.
                if file_versions != state.file_versions
                    && let Ok(loaded) = self.files.load_with(self.role, state.loaded.identity.clone())
                {
                    state.loaded = Arc::new(loaded);
                }
                state.problem = Some(error);
            }
        }
        state.file_versions = file_versions;
    }

    /// Refuses a node's new certificate if it has a defect that the one in use does not have.
    fn check_replacement(&self, state: &State, new: Loaded) -> Result<Loaded, TlsError> {
        if self.role != Role::Node {
            return Ok(new);
        }
        let now = UnixTime::now();
        let find = |loaded: &Loaded| defects::find(loaded, &self.files, state.peer_address.as_deref(), now);
        let known = find(&state.loaded);
        let is_known = |kind: DefectKind| known.iter().any(|old| old.kind == kind);
        // An expired certificate hides its other defects, and any that the node could start with is better.
        let is_worse = |kind: DefectKind| {
            !is_known(kind)
                && (!is_known(DefectKind::OutsideValidity) || kind.prevents_start(state.peer_address.is_some()))
        };
        match find(&new).into_iter().find(|defect| is_worse(defect.kind)) {
            Some(defect) => Err(self.files.certificate_error(&defect)),
            None => Ok(new),
        }
    }
}

/// Connects to `host:port`, encrypted if `tls` is given. It uses the [global resolver](Resolver::global).
pub async fn open(address: &str, tls: Option<&Tls>) -> io::Result<Socket> {
    open_within(address, tls, Duration::MAX).await
}

/// Like [`open`], with a timeout for the TCP connection alone. A host that accepts it is up, however slow its handshake.
pub async fn open_within(address: &str, tls: Option<&Tls>, tcp_timeout: Duration) -> io::Result<Socket> {
    let resolved = Resolver::global().resolve(address, Resolver::TIMEOUT).await?;
    open_resolved(address, &resolved, tls, tcp_timeout).await
}

/// Like [`open_within`], for an address that has been resolved.
pub async fn open_resolved(
    address: &str,
    resolved: &[SocketAddr],
    tls: Option<&Tls>,
    tcp_timeout: Duration,
) -> io::Result<Socket> {
    let stream = tokio::time::timeout(tcp_timeout, crate::socket::open(resolved)).await??;
    match tls {
        Some(tls) => tls.connect(stream, host_of(address)).await,
        None => Ok(Socket::Plain(stream)),
    }
}

/// The host of `host:port`, without the brackets and the zone of an IPv6 address.
pub(crate) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    host.split_once('%').map_or(host, |(host, _)| host)
}

impl Socket {
    /// The address of the other side.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.tcp_stream().peer_addr()
    }

    /// Whether the input that was read so far ends with TLS's `close_notify`.
    pub fn has_received_close_notify(&mut self) -> bool {
        let Self::Encrypted(stream) = self else { return false };
        let state = match &mut **stream {
            TlsStream::Client(stream) => stream.get_mut().1.process_new_packets(),
            TlsStream::Server(stream) => stream.get_mut().1.process_new_packets(),
        };
        state.is_ok_and(|state| state.peer_has_closed())
    }
}

impl From<TcpStream> for Socket {
    fn from(stream: TcpStream) -> Self {
        Self::Plain(stream)
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Tls").field(&self.files).finish()
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Plain(_) => "Plain",
            Self::Encrypted(_) => "Encrypted",
        })
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Encrypted(stream) => Pin::new(stream).poll_read(context, buffer).map_err(explain::later),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Encrypted(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Encrypted(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Encrypted(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Encrypted(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
