//! The client's credentials: a TLS certificate, an access token, or neither. To support rotation without a restart,
//! their files are reread for new connections, and a changed token causes existing connections to be replaced.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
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
        Err(Error::from_failure(Failure::new(ErrorCode::Unauthenticated, message)))
    }

    /// Returns the current access token; empty if there is none.
    pub(crate) fn token(&self) -> Result<Bytes, Error> {
        match &self.token {
            None => Ok(Bytes::new()),
            Some(TokenSource::Text(token)) => Ok(Bytes::copy_from_slice(token.trim().as_bytes())),
            Some(TokenSource::File(path)) => read_token_file(path).map(Bytes::from),
        }
    }

    /// Whether the token may change while the client runs.
    pub(crate) fn may_change(&self) -> bool {
        matches!(self.token, Some(TokenSource::File(_)))
    }
}

/// Returns the token in a file of UTF-8, or of UTF-16 with a byte order mark, as PowerShell 5 saves it.
pub fn read_token_file(path: &Path) -> Result<String, Error> {
    let refusal =
        |cause: &dyn fmt::Display| Error::invalid(format!("token_file: {}: {cause}; nothing was sent", path.display()));
    let bytes = fs::read(path).map_err(|error| refusal(&error))?;
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed || text.contains('\0') {
        return Err(refusal(&"its encoding is unknown, so save it as UTF-8"));
    }
    // Converting a file can add a second byte order mark.
    Ok(text.trim_start_matches('\u{feff}').trim().to_owned())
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

#[cfg(test)]
mod tests {
    use std::{env, fs, process};

    use super::{Credentials, TokenSource};

    #[test]
    fn a_token_file_is_read_in_the_encodings_that_editors_and_shells_save() {
        let path = env::temp_dir().join(format!("quorate-token-{}", process::id()));
        let credentials = Credentials { token: Some(TokenSource::File(path.clone())), ..Credentials::default() };
        let read = |file: &[u8]| {
            fs::write(&path, file).unwrap();
            credentials.token()
        };
        let utf_16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        for text in ["\u{feff}secret\r\n", "\u{feff}\u{feff}secret"] {
            for file in [text.into(), utf_16(text, u16::to_le_bytes), utf_16(text, u16::to_be_bytes)] {
                assert_eq!(read(&file).unwrap(), "secret", "{file:?}");
            }
        }
        assert_eq!(read(b" secret\n").unwrap(), "secret");
        for file in [b"s\xe9cret".to_vec(), utf_16("secret", u16::to_le_bytes)] {
            assert!(read(&file).unwrap_err().message().contains("save it as UTF-8"), "{file:?}");
        }
        fs::remove_file(path).unwrap();
    }
}
