//! Loads the PEM files for TLS (CA bundle, certificate and private key), and builds the `rustls` configurations from
//! them.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::SystemTime,
};

use tokio_rustls::rustls::{
    self, ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    version::TLS13,
};

use super::{
    Role,
    certificate::{self, Certificate},
    explain,
};

/// The paths of the certificates to present and to trust.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TlsFiles {
    /// The certificates of the CAs that must have issued the other side's certificate.
    pub ca: PathBuf,
    /// This program's certificate, and those of intermediate CAs, in any order. A client may have none.
    pub certificate: Option<PathBuf>,
    /// The private key of the certificate.
    pub key: Option<PathBuf>,
    /// The name to expect in every server's certificate, if it is not the server's host name.
    pub server_name: Option<String>,
}

/// Which file can't be used, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

pub(super) struct Loaded {
    pub(super) client: Arc<ClientConfig>,
    /// The configuration for accepting connections; `None` without a certificate.
    pub(super) server: Option<Arc<ServerConfig>>,
    pub(super) identity: Option<Arc<Identity>>,
    pub(super) roots: Arc<RootCertStore>,
    pub(super) client_verifier: Arc<dyn ClientCertVerifier>,
    trusted: Vec<CertificateDer<'static>>,
    /// Computed on first use, because it parses the whole bundle of CAs.
    chain: OnceLock<Vec<Certificate>>,
}

impl Loaded {
    pub(super) fn chain(&self) -> &[Certificate] {
        let Some(identity) = &self.identity else { return &[] };
        self.chain.get_or_init(|| certificate::chain(&identity.certificates, &self.trusted))
    }
}

/// Each file's modification time and length, for detecting changes.
pub(super) type FileVersions = Vec<Option<(SystemTime, u64)>>;

/// The certificates and key that this process presents.
pub(super) struct Identity {
    /// Never empty. The certificate of the key comes first.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl TlsFiles {
    pub(super) fn file_versions(&self) -> FileVersions {
        let paths = [Some(&self.ca), self.certificate.as_ref(), self.key.as_ref()];
        let version = |path: &PathBuf| fs::metadata(path).and_then(|found| Ok((found.modified()?, found.len()))).ok();
        paths.into_iter().flatten().map(version).collect()
    }

    pub(super) fn load(&self, role: Role) -> Result<Loaded, TlsError> {
        let identity = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => Some(Arc::new(identity(certificate, key)?)),
            (None, None) => None,
            (Some(_), None) => return Err(TlsError("a certificate was given without its private key".to_owned())),
            (None, Some(_)) => return Err(TlsError("a private key was given without its certificate".to_owned())),
        };
        self.load_with(role, identity)
    }

    /// Reads only the trusted CAs.
    pub(super) fn load_with(&self, role: Role, identity: Option<Arc<Identity>>) -> Result<Loaded, TlsError> {
        let trusted = certificates(&self.ca)?;
        let mut roots = RootCertStore::empty();
        for certificate in &trusted {
            roots.add(certificate.clone()).map_err(|error| unusable(&self.ca, &describe(&error)))?;
        }
        let (roots, provider) = (Arc::new(roots), Arc::new(provider()));
        // A caller without a certificate may present a token instead.
        let client_verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .allow_unauthenticated()
            .build()
            .map_err(|error| unusable(&self.ca, &error))?;
        let server =
            identity.as_deref().map(|identity| self.server(role, &provider, &client_verifier, identity)).transpose()?;
        let client = self.client(provider, Arc::clone(&roots), identity.as_deref())?;
        Ok(Loaded { client, server, identity, roots, client_verifier, trusted, chain: OnceLock::new() })
    }

    fn server(
        &self,
        role: Role,
        provider: &Arc<CryptoProvider>,
        verifier: &Arc<dyn ClientCertVerifier>,
        identity: &Identity,
    ) -> Result<Arc<ServerConfig>, TlsError> {
        let builder = ServerConfig::builder_with_provider(Arc::clone(provider));
        let builder = builder.with_protocol_versions(&[&TLS13]).map_err(|error| TlsError(error.to_string()))?;
        let (builder, protocols) = match role {
            Role::Proxy => (builder.with_no_client_auth(), Vec::new()),
            // For HTTP callers; Cap'n Proto callers do not use ALPN.
            Role::Client | Role::Node => {
                (builder.with_client_cert_verifier(Arc::clone(verifier)), vec![b"h2".to_vec(), b"http/1.1".to_vec()])
            }
        };
        let config = builder.with_single_cert(identity.certificates.clone(), identity.key.clone_key());
        let mut config = config.map_err(|error| self.mismatch(&error))?;
        // A resumed session skips verification and yields new tickets, so an expired certificate would work for ever.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.alpn_protocols = protocols;
        Ok(Arc::new(config))
    }

    fn client(
        &self,
        provider: Arc<CryptoProvider>,
        roots: Arc<RootCertStore>,
        identity: Option<&Identity>,
    ) -> Result<Arc<ClientConfig>, TlsError> {
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_protocol_versions(&[&TLS13]).map_err(|error| TlsError(error.to_string()))?;
        let builder = builder.with_root_certificates(roots);
        let mut config = match identity {
            Some(identity) => builder
                .with_client_auth_cert(identity.certificates.clone(), identity.key.clone_key())
                .map_err(|error| self.mismatch(&error))?,
            None => builder.with_no_client_auth(),
        };
        // Nodes of earlier releases still send tickets.
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }

    fn mismatch(&self, error: &rustls::Error) -> TlsError {
        let path = |path: &Option<PathBuf>| path.as_deref().unwrap_or(Path::new("")).display().to_string();
        let (certificate, key) = (path(&self.certificate), path(&self.key));
        match error {
            rustls::Error::InconsistentKeys(_) => {
                TlsError(format!("the private key {key} does not match the certificate {certificate}"))
            }
            error => self.certificate_error(&describe(error)),
        }
    }

    /// An error that names the file of this program's certificate.
    pub(super) fn certificate_error(&self, error: &dyn std::fmt::Display) -> TlsError {
        unusable(self.certificate.as_deref().unwrap_or(&self.ca), error)
    }
}

#[expect(deprecated, reason = "`ring` lacks only post-quantum key exchange, and builds everywhere")]
pub(super) fn provider() -> CryptoProvider {
    ring::default_provider()
}

fn identity(certificate_path: &Path, key_path: &Path) -> Result<Identity, TlsError> {
    const UNSUPPORTED: &str = "this kind of private key is not supported; use RSA with 2048, 3072 or 4096 bits, ECDSA P-256 \
                               or P-384, or Ed25519";
    let (mut certificates, key) = (certificates(certificate_path)?, private_key(key_path)?);
    let signer = provider().key_provider.load_private_key(key.clone_key());
    let signer = signer.map_err(|_| unusable(key_path, &UNSUPPORTED))?;
    // TLS needs the certificate of the key first, and the others in no particular order.
    if let Some(public) = signer.public_key()
        && let Some(own) = certificates.iter().position(|der| certificate::has_public_key(der, &public))
    {
        certificates[..=own].rotate_right(1);
    }
    Ok(Identity { certificates, key })
}

fn describe(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(error) => format!("the certificate {}", explain::certificate(error)),
        error => error.to_string(),
    }
}

fn unusable(path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError(format!("{}: {error}", path.display()))
}

/// The content of a file. Some editors begin a text with a byte order mark, which would hide the first line.
fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let mut content = fs::read(path).map_err(|error| unusable(path, &error))?;
    if content.starts_with(b"\xef\xbb\xbf") {
        content.drain(..3);
    }
    Ok(content)
}

/// Reads the certificates of a PEM file. The error says what the file holds instead.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let content = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&content).collect();
    let found = found.map_err(|_| unusable(path, &"its PEM data is damaged or truncated; copy the file again"))?;
    if found.is_empty() { Err(unusable(path, &explain_absence(&content, "certificate"))) } else { Ok(found) }
}

/// Reads the unencrypted private key of a PEM file.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let content = read(path)?;
    PrivateKeyDer::from_pem_slice(&content).map_err(|_| unusable(path, &explain_absence(&content, "private key")))
}

fn explain_absence(content: &[u8], wanted: &str) -> String {
    let text = String::from_utf8_lossy(content);
    let has = |what: &str| text.contains(&format!("{what}-----"));
    if has("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return "the private key is encrypted with a passphrase; decrypt it with: openssl pkey -in FILE -out PLAIN"
            .into();
    }
    match content.first() {
        None => "the file is empty".to_owned(),
        // The first byte of a DER sequence.
        Some(0x30) => format!("it contains no PEM {wanted} and looks like DER; convert it with openssl"),
        Some(_) if has("CERTIFICATE REQUEST") => format!("it contains a signing request (CSR) instead of a {wanted}"),
        Some(_) if has("TRUSTED CERTIFICATE") => {
            "it uses OpenSSL's TRUSTED CERTIFICATE format; convert it with: openssl x509 -in FILE -out PLAIN".to_owned()
        }
        Some(_) if has(&wanted.to_uppercase()) => format!("its {wanted} is damaged, or in an unsupported format"),
        Some(_) if has("PRIVATE KEY") => {
            format!("it contains a private key instead of a {wanted}; are two files swapped?")
        }
        Some(_) if has("CERTIFICATE") => {
            format!("it contains a certificate instead of a {wanted}; are two files swapped?")
        }
        Some(_) => format!("it contains no PEM {wanted} (a block that starts with -----BEGIN)"),
    }
}
