//! Errors of TLS in plain words: which certificate did not fit, and why.

use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

use super::files::TlsFiles;

/// An error of a connection that this side opened to `host`.
pub(super) fn outgoing(error: &io::Error, host: &str, files: &TlsFiles) -> io::Error {
    let text = match reason(error) {
        Some(Error::InvalidCertificate(error)) => node_certificate(error, host, files),
        Some(Error::AlertReceived(alert)) => refused(*alert),
        // As when it ends the connection: callers for whom TLS is optional try without it.
        Some(Error::InvalidMessage(_)) => {
            return io::Error::new(io::ErrorKind::UnexpectedEof, "the node does not speak TLS; connect without it");
        }
        Some(error) => format!("TLS: {error}"),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the node ended the connection instead of beginning TLS; does it use TLS?".to_owned()
        }
        None => return io::Error::new(error.kind(), error.to_string()),
    };
    io::Error::new(error.kind(), text)
}

/// Why the certificate of the node at `host` is refused.
pub(super) fn node_certificate(error: &CertificateError, host: &str, files: &TlsFiles) -> String {
    let what = match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired, or that of an intermediate CA has; renew it at the node".to_owned()
        }
        // A CA of the same name has another key.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => format!(
            "is not from an authority in {}; use the CA of the node's cluster, and append any intermediate certificates \
             to the node's",
            files.ca.display()
        ),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("is not for {host}{}; create one with this name, or set the server name", names(error))
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "lacks the extended key usage serverAuth, or an intermediate CA does; is it a client's certificate?"
                .to_owned()
        }
        error => certificate(error),
    };
    format!("the node's certificate {what}")
}

/// What is wrong with any certificate, as the rest of a sentence that begins with "the certificate".
pub(super) fn certificate(error: &CertificateError) -> String {
    let text = match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet; compare the clocks"
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => "is not from a trusted CA",
        CertificateError::BadEncoding => "is not a well-formed X.509 certificate",
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "lacks the extended key usage clientAuth, or an intermediate CA does"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "is signed with an unsupported algorithm; CAs must use RSA with SHA-256, SHA-384 or SHA-512, ECDSA P-256 \
             or P-384 with SHA-256 or SHA-384, or Ed25519 (not P-521 or SHA-1)"
        }
        CertificateError::Other(other) => {
            let name = format!("{other:?}");
            let known = VERIFIER_ERRORS.iter().find(|(known, _)| name.contains(*known));
            known.map_or("is malformed or has unsupported extensions; issue it again", |(_, text)| *text)
        }
        error => return format!("can't be used: {error}"),
    };
    text.to_owned()
}

/// Errors of `webpki` that `rustls` passes on without a variant of its own, by name.
const VERIFIER_ERRORS: &[(&str, &str)] = &[
    (
        "CaUsedAsEndEntity",
        "is a CA certificate (CA:TRUE, the default of `openssl req -x509`); issue one with that CA, or create it with \
         -addext basicConstraints=critical,CA:FALSE",
    ),
    (
        "UnsupportedCertVersion",
        "has X.509 version 1, or an intermediate CA has, as `openssl x509 -req` makes it without extensions; issue it \
         with -extfile and a subjectAltName",
    ),
    ("EndEntityUsedAsCa", "is issued by an intermediate certificate that is not a CA; that one needs CA:TRUE"),
    ("PathLenConstraintViolated", "has more intermediate CAs above it than the pathlen of one of them allows"),
    ("NameConstraintViolation", "has a name that the name constraints of its CA forbid"),
    ("UnsupportedCriticalExtension", "has a critical extension that is not supported; issue it without"),
];

fn names(error: &CertificateError) -> String {
    /// `rustls` writes a name as `DnsName("n1")` or `IpAddress(10.0.0.1)`.
    fn bare(name: &str) -> &str {
        name.split_once('(').map_or(name, |(_, rest)| rest.trim_matches(['"', ')']))
    }
    match error {
        CertificateError::NotValidForNameContext { presented, .. } if !presented.is_empty() => {
            format!(", but for {}", presented.iter().map(|name| bare(name)).collect::<Vec<_>>().join(", "))
        }
        _ => " (it has no subjectAltName, and the common name does not count)".to_owned(),
    }
}

/// An error of a connection that the other side opened.
pub(super) fn incoming(error: &io::Error) -> io::Error {
    let text = match reason(error) {
        Some(Error::InvalidCertificate(error)) => format!("the caller's certificate {}", certificate(error)),
        Some(Error::AlertReceived(alert)) => format!("the caller refuses this node's certificate: {alert:?}"),
        Some(error) => format!("TLS: {error}"),
        None => error.to_string(),
    };
    io::Error::new(error.kind(), text)
}

/// An error after the handshake: with TLS 1.3 a client learns only then that its certificate is refused.
pub(super) fn later(error: io::Error) -> io::Error {
    match reason(&error) {
        Some(Error::AlertReceived(alert)) => io::Error::new(error.kind(), refused(*alert)),
        _ => error,
    }
}

fn refused(alert: AlertDescription) -> String {
    let why = match alert {
        AlertDescription::CertificateExpired => "it has expired",
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it is not from an authority that the node trusts"
        }
        AlertDescription::CertificateRequired => "none was shown",
        AlertDescription::UnsupportedCertificate => "it lacks the extended key usage clientAuth",
        AlertDescription::BadCertificate
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateUnknown => "it can't be used; is it a CA certificate (CA:TRUE)?",
        alert => return format!("the node refused the TLS connection: {alert:?}"),
    };
    format!("the node refuses this side's certificate: {why}")
}

fn reason(error: &io::Error) -> Option<&Error> {
    error.get_ref().and_then(|inner| inner.downcast_ref())
}
