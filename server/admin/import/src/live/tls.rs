//! TLS for connections to Redis.

use std::{io, net::TcpStream, path::Path, sync::Arc, time::Duration};

use tokio_rustls::rustls::{
    self, AlertDescription, ClientConfig, ClientConnection, DigitallySignedStruct, InconsistentKeys, RootCertStore,
    SignatureScheme, StreamOwned,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    sign::{CertifiedKey, SingleCertAndKey},
};
use wire::{certificates, private_key};

use super::Url;

/// Timeout of the TLS handshake. A plaintext port mistakes the handshake for an incomplete command, and never responds.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn configure(url: &Url) -> io::Result<Arc<ClientConfig>> {
    #[expect(deprecated, reason = "`ring` lacks only post-quantum key exchange, and builds everywhere")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
    let builder = builder.map_err(io::Error::other)?;
    let builder = if url.is_insecure {
        let mut schemes = provider.signature_verification_algorithms.supported_schemes();
        schemes.extend([SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::ED448]);
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate(schemes)))
    } else {
        let own = url.ca.as_deref().map(certificates).transpose().map_err(io::Error::other)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(own.unwrap_or_else(|| rustls_native_certs::load_native_certs().certs));
        builder.with_root_certificates(roots)
    };
    let Some(certificate) = &url.certificate else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let identity = identity(certificate, url.key.as_ref().unwrap_or(certificate), &provider)?;
    Ok(Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))))
}

/// The client's certificate is for the server to judge. `with_client_auth_cert` would refuse one of version 1.
fn identity(certificate: &Path, path: &Path, provider: &CryptoProvider) -> io::Result<CertifiedKey> {
    let key = private_key(path).map_err(io::Error::other)?;
    let wrong = |what: &str| io::Error::other(format!("the key in {} {what}", path.display()));
    let key = provider.key_provider.load_private_key(key).map_err(|_| {
        wrong("is not supported: use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519, not P-521 or Ed448")
    })?;
    let identity = CertifiedKey::new(certificates(certificate).map_err(io::Error::other)?, key);
    match identity.keys_match() {
        Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err(wrong("is not the certificate's")),
        _ => Ok(identity),
    }
}

/// Completes a handshake with a server whose certificate must be for `name`.
pub(super) fn connect(
    config: &Arc<ClientConfig>,
    name: &str,
    mut socket: TcpStream,
) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    let mut connection = ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
    let usual_timeout = socket.read_timeout()?;
    socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                io::Error::new(io::ErrorKind::NotConnected, "no TLS response; does this port use TLS?")
            }
            _ => error,
        })?;
    }
    socket.set_read_timeout(usual_timeout)?;
    Ok(StreamOwned::new(connection, socket))
}

pub(super) fn is_bad_certificate(error: &io::Error) -> bool {
    matches!(cause(error), Some(rustls::Error::InvalidCertificate(_)))
}

/// Adds what OpenSSL's clients accept and rustls does not, because the errors of rustls do not say.
pub(super) fn explain(error: io::Error) -> io::Error {
    let advice = match cause(&error) {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "Name its CA with --redis-ca or, if it can't be verified, pass --redis-insecure. A server's certificate \
             can't be verified if it is of version 1, is a CA's own, lacks a subject alternative name, or is signed \
             with SHA-1, P-521 or Ed448"
        }
        Some(rustls::Error::AlertReceived(AlertDescription::HandshakeFailure)) => {
            "The server may require --redis-certificate, lack ECDHE ciphers, or have a P-521 or Ed448 key, which \
             works only with --redis-insecure and TLS 1.3"
        }
        _ => return error,
    };
    io::Error::other(format!("{error}. {advice}"))
}

fn cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Encrypts without authenticating the server. Signatures would prove nothing, and checking them fails for the version 1
/// certificates that some hosted servers have.
#[derive(Debug)]
struct AnyCertificate(Vec<SignatureScheme>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
