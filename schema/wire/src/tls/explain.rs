//! Translates TLS errors into messages for operators, which say which certificate was rejected and why.

use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

use super::files::TlsFiles;

/// Explains an error on an outgoing connection to `host`.
pub(super) fn outgoing(error: &io::Error, host: &str, files: &TlsFiles) -> io::Error {
    let text = match reason(error) {
        Some(Error::InvalidCertificate(error)) => node_certificate(error, host, files),
        Some(Error::AlertReceived(alert)) => refused(*alert),
        // Use the same error kind as for a closed connection, so that callers for whom TLS is optional retry without
        // it.
        Some(Error::InvalidMessage(_)) => {
            return io::Error::new(io::ErrorKind::UnexpectedEof, "the node does not use TLS; connect without it");
        }
        Some(error) => format!("TLS: {error}"),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the node closed the connection before the TLS handshake; check that it uses TLS".to_owned()
        }
        None => return io::Error::new(error.kind(), error.to_string()),
    };
    io::Error::new(error.kind(), text)
}

/// Why the certificate of the node at `host` is refused.
pub(super) fn node_certificate(error: &CertificateError, host: &str, files: &TlsFiles) -> String {
    let what = match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired, or an intermediate CA's certificate has; renew it on the node".to_owned()
        }
        // A bad signature means that a trusted CA has the issuer's name, but a different key.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => format!(
            "is not signed by a CA in {}; use the cluster's CA, and append any intermediate certificates to the \
             node's certificate file",
            files.ca.display()
        ),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("is not valid for {host}{}; issue one for this name, or set the server name", names(error))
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
            "is not valid yet; check the clocks"
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => "is not signed by a trusted CA",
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
            known.map_or("is malformed or has unsupported extensions; reissue it", |(_, text)| *text)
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
        "uses X.509 version 1, or an intermediate CA does (`openssl x509 -req` produces this without extensions); \
         reissue it with -extfile and a subjectAltName",
    ),
    ("EndEntityUsedAsCa", "was issued by an intermediate certificate that is not a CA; the intermediate needs CA:TRUE"),
    ("PathLenConstraintViolated", "has a chain that exceeds the pathlen constraint of one of its CAs"),
    ("NameConstraintViolation", "has a name that violates its CA's name constraints"),
    ("UnsupportedCriticalExtension", "has an unsupported critical extension; reissue it without that extension"),
];

fn names(error: &CertificateError) -> String {
    /// `rustls` writes a name as `DnsName("n1")` or `IpAddress(10.0.0.1)`.
    fn bare(name: &str) -> &str {
        name.split_once('(').map_or(name, |(_, rest)| rest.trim_matches(['"', ')']))
    }
    match error {
        CertificateError::NotValidForNameContext { presented, .. } if !presented.is_empty() => {
            format!(", only for {}", presented.iter().map(|name| bare(name)).collect::<Vec<_>>().join(", "))
        }
        _ => " (it has no subjectAltName, and the common name is ignored)".to_owned(),
    }
}

/// An error of a connection that the other side opened.
pub(super) fn incoming(error: &io::Error) -> io::Error {
    let text = match reason(error) {
        Some(Error::InvalidCertificate(error)) => format!("the caller's certificate {}", certificate(error)),
        Some(Error::AlertReceived(alert)) => format!("the caller rejected this node's certificate: {alert:?}"),
        Some(error) => format!("TLS: {error}"),
        None => error.to_string(),
    };
    io::Error::new(error.kind(), text)
}

/// An error after the handshake: with TLS 1.3 a client learns only then that its certificate is refused.
pub(crate) fn later(error: io::Error) -> io::Error {
    match reason(&error) {
        Some(Error::AlertReceived(alert)) => io::Error::new(error.kind(), refused(*alert)),
        _ => error,
    }
}

fn refused(alert: AlertDescription) -> String {
    let why = match alert {
        AlertDescription::CertificateExpired => "it has expired",
        AlertDescription::UnknownCA | AlertDescription::DecryptError => "it is not signed by a CA that the node trusts",
        AlertDescription::CertificateRequired => "none was presented",
        AlertDescription::UnsupportedCertificate => "it lacks the extended key usage clientAuth",
        AlertDescription::BadCertificate
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateUnknown => "it can't be used; is it a CA certificate (CA:TRUE)?",
        alert => return format!("the node refused the TLS connection: {alert:?}"),
    };
    format!("the node rejected the client certificate: {why}")
}

fn reason(error: &io::Error) -> Option<&Error> {
    error.get_ref().and_then(|inner| inner.downcast_ref())
}
