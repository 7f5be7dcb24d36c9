//! Verifies a node's own certificate as its clients and peers would, so that the node can report a problem before
//! connections fail.

use std::net::IpAddr;

use tokio_rustls::rustls::{
    CertificateError, Error,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    pki_types::{ServerName, UnixTime},
    server::ParsedCertificate,
};

use super::{
    certificate::Certificate,
    explain,
    files::{Loaded, TlsFiles, provider},
    host_of,
};

const NO_HOSTS: &str =
    "the node's certificate has no host name; reissue it with a subjectAltName, because the common name is ignored";

const SERVER_ONLY: &str = "the node's certificate lacks the extended key usage clientAuth, which nodes need to connect \
                           to each other; public CAs no longer issue it, so use a private CA (`quorate certs`)";

/// A reason why clients or other nodes refuse a node's certificate. It is displayed as a sentence for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Defect {
    pub kind: DefectKind,
    message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefectKind {
    /// No client accepts it, whichever CAs it trusts.
    Unusable,
    /// It, or an intermediate certificate, has expired or is not valid yet.
    OutsideValidity,
    /// It is not from a CA that this node trusts. Clients may trust other CAs.
    Untrusted,
    /// It lacks `clientAuth`, and the node has peers.
    ServerOnly,
    /// It is not for the host at which peers call the node.
    WrongHost,
}

impl DefectKind {
    pub(super) fn prevents_start(self, has_peers: bool) -> bool {
        match self {
            Self::Unusable => true,
            Self::Untrusted | Self::ServerOnly => has_peers,
            // The clock may be wrong, and peers may know the node by another address.
            Self::OutsideValidity | Self::WrongHost => false,
        }
    }
}

/// The defects of the loaded certificate at the time `now`. `peer_address` is where other nodes call this one, if any do.
pub(super) fn find(loaded: &Loaded, files: &TlsFiles, peer_address: Option<&str>, now: UnixTime) -> Vec<Defect> {
    let Some((own, intermediates)) = loaded.identity.as_ref().and_then(|identity| identity.certificates.split_first())
    else {
        return Vec::new();
    };
    let host = peer_address.map(|address| files.server_name.as_deref().unwrap_or(host_of(address)));
    let defect = |error: Error| from_error(&error, host.unwrap_or_default(), files);
    let parsed = match ParsedCertificate::try_from(own) {
        Ok(parsed) => parsed,
        Err(error) => return vec![defect(error)],
    };
    let algorithms = provider().signature_verification_algorithms.all;
    let as_server = verify_server_cert_signed_by_trust_anchor(&parsed, &loaded.roots, intermediates, now, algorithms);
    let mut defects: Vec<Defect> = as_server.err().map(defect).into_iter().collect();
    // The two verifiers differ only in the extended key usage that they demand.
    if defects.is_empty()
        && peer_address.is_some()
        && loaded.client_verifier.verify_client_cert(own, intermediates, now).is_err()
    {
        defects.push(Defect { kind: DefectKind::ServerOnly, message: SERVER_ONLY.to_owned() });
    }
    if Certificate::parse(own).is_some_and(|certificate| certificate.hosts.is_empty()) {
        defects.push(Defect { kind: DefectKind::Unusable, message: NO_HOSTS.to_owned() });
    } else if let Some(host) = host
        // A node that listens on all addresses has not chosen one yet.
        && !host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
        && let Ok(name) = ServerName::try_from(host)
    {
        defects.extend(verify_server_name(&parsed, &name).err().map(defect));
    }
    defects
}

fn from_error(error: &Error, host: &str, files: &TlsFiles) -> Defect {
    let Error::InvalidCertificate(error) = error else {
        return Defect {
            kind: DefectKind::Unusable,
            message: format!("the node's certificate can't be used: {error}"),
        };
    };
    let kind = match error {
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => DefectKind::OutsideValidity,
        CertificateError::UnknownIssuer | CertificateError::BadSignature => DefectKind::Untrusted,
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => DefectKind::WrongHost,
        _ => DefectKind::Unusable,
    };
    Defect { kind, message: explain::node_certificate(error, host, files) }
}
