//! The client's credentials: a TLS certificate, an access token, or neither. To support rotation without a restart,
//! their files are reread for new connections, and a changed token causes existing connections to be replaced.

use std::{
    fmt, fs,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use dynamo::operation::{ErrorCode, Failure};
use wire::{Socket, Tls, TlsFiles};

use crate::Error;

#[derive(Clone, Default)]
pub(crate) struct Credentials {
    pub(crate) files: TlsFiles,
    /// The TLS configuration, which is loaded before the first connection.
    pub(crate) tls: OnceLock<Arc<Tls>>,
    pub(crate) token: Option<TokenSource>,
    /// Whether the token may cross the network without TLS.
    pub(crate) is_insecure: bool,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum TokenSource {
    Text(String),
    File(PathBuf),
}

impl Credentials {
    /// Fails if TLS is required or partly configured, but there is no CA. Reads no file.
    pub(crate) fn check(&self, requires_tls: bool) -> Result<(), Error> {
        if self.files.ca.as_os_str().is_empty() && (requires_tls || self.files != TlsFiles::default()) {
            return Err(Error::invalid(
                "tls_ca: TLS requires the certificate of the CA that signed the nodes' certificates; nothing was sent",
            ));
        }
        Ok(())
    }

    /// Loads the TLS files, unless none are configured or they are already loaded.
    pub(crate) fn load(&self) -> Result<(), Error> {
        if !self.files.ca.as_os_str().is_empty() && self.tls.get().is_none() {
            let tls = Tls::load(self.files.clone());
            _ = self.tls.set(tls.map_err(|error| Error::invalid(format!("tls: {error}; nothing was sent")))?);
        }
        Ok(())
    }

    /// Returns the token to send on a connection to `address`, or refuses to expose it. The socket decides, because the
    /// address may be a host name, or come from the ring.
    pub(crate) fn token_for(&self, address: &str, socket: &Socket) -> Result<Bytes, Error> {
        let token = self.token()?;
        let is_loopback = socket.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback());
        if token.is_empty() || self.is_insecure || is_loopback || matches!(socket, Socket::Encrypted(_)) {
            return Ok(token);
        }
        let message = format!(
            "{address}: the token was not sent, because the connection has no TLS and is not on loopback. Set tls_ca, \
             or add insecure=true to the URL if the cluster has no TLS: quorate://{address}?insecure=true"
        );
        Err(Error::from_failure(Failure::with_message(ErrorCode::Unauthenticated, message)))
    }

    /// Returns the current access token; empty if there is none.
    pub(crate) fn token(&self) -> Result<Bytes, Error> {
        match &self.token {
            None => Ok(Bytes::new()),
            Some(TokenSource::Text(token)) => Ok(Bytes::copy_from_slice(token.trim().as_bytes())),
            Some(TokenSource::File(path)) => match fs::read_to_string(path) {
                // Strip a leading byte order mark.
                Ok(token) => Ok(Bytes::copy_from_slice(token.trim_start_matches('\u{feff}').trim().as_bytes())),
                Err(error) => Err(Error::invalid(format!("token_file: {}: {error}; nothing was sent", path.display()))),
            },
        }
    }

    /// Whether the token may change while the client runs.
    pub(crate) fn may_change(&self) -> bool {
        matches!(self.token, Some(TokenSource::File(_)))
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(_) => formatter.write_str("Text(..)"),
            Self::File(path) => formatter.debug_tuple("File").field(path).finish(),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Credentials").field("files", &self.files).finish_non_exhaustive()
    }
}
