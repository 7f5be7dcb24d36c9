//! Errors of TLS in the words of whoever has to mend them: which certificate did not fit, and why.

use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

use super::files::TlsFiles;

/// An error of a connection that this side opened to `host`.
pub(super) fn outgoing(error: &io::Error, host: &str, files: &TlsFiles) -> io::Error {
    let ca = files.ca.display();
    let text = match reason(error) {
        Some(Error::InvalidCertificate(error)) => match error {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "the node's certificate has expired; renew it at the node".to_owned()
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "the node's certificate is not valid yet; compare the clocks".to_owned()
            }
            // An authority of the same name has another key.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                format!("the node's certificate is not from an authority in {ca}; use that of the node's cluster")
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => format!(
                "the node's certificate is not for {host}{}; create one with this name, or set the server name",
                names(error)
            ),
            error => format!("the node's certificate can't be used: {error}"),
        },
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

fn names(error: &CertificateError) -> String {
    match error {
        CertificateError::NotValidForNameContext { presented, .. } if !presented.is_empty() => {
            format!(", but for {}", presented.join(", "))
        }
        _ => String::new(),
    }
}

/// An error of a connection that the other side opened.
pub(super) fn incoming(error: &io::Error) -> io::Error {
    let text = match reason(error) {
        Some(Error::InvalidCertificate(error)) => format!("the caller's certificate can't be used: {error}"),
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
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateUnknown => "it can't be used",
        alert => return format!("the node refused the TLS connection: {alert:?}"),
    };
    format!("the node refuses this side's certificate: {why}")
}

fn reason(error: &io::Error) -> Option<&Error> {
    error.get_ref().and_then(|inner| inner.downcast_ref())
}
