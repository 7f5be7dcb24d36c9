//! Parses the fields of an X.509 certificate that authorization and status reports need: its user name, hosts, expiry
//! and issuer chain.

use std::time::{Duration, SystemTime};

use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, ParsedExtension},
    parse_x509_certificate,
};

/// The parsed fields of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The common name of its subject: the name of a user. Empty if it has none.
    pub name: String,
    /// The names and addresses of hosts that it is for.
    pub hosts: Vec<String>,
    /// When it expires.
    pub expires: SystemTime,
}

/// The kind of party that a certificate identifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateKind {
    Ca,
    /// A node's certificate, which names hosts.
    Node,
    Client,
}

impl CertificateKind {
    /// The kind of the first certificate in PEM text; `None` if it has none.
    pub fn of_pem(pem: &[u8]) -> Option<Self> {
        let der = CertificateDer::from_pem_slice(pem).ok()?;
        let parsed = parse(&der)?;
        Some(match (parsed.is_ca(), Certificate::of(&parsed).hosts.is_empty()) {
            (true, _) => Self::Ca,
            (false, false) => Self::Node,
            (false, true) => Self::Client,
        })
    }
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        parse(der).map(|parsed| Self::of(&parsed))
    }

    fn of(parsed: &X509Certificate<'_>) -> Self {
        let name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or_default();
        let names = parsed.subject_alternative_name().ok().flatten();
        let hosts = names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect();
        let expires = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or_default();
        Self { name: name.to_owned(), hosts, expires: SystemTime::UNIX_EPOCH + Duration::from_secs(expires) }
    }

    /// The time until it expires; zero if it has.
    pub fn left(&self) -> Duration {
        self.expires.duration_since(SystemTime::now()).unwrap_or_default()
    }
}

/// Whether a certificate has this public key, given as a DER `SubjectPublicKeyInfo`.
pub(super) fn has_public_key(der: &[u8], key: &[u8]) -> bool {
    parse(der).is_some_and(|parsed| parsed.public_key().raw == key)
}

/// The first certificate of `presented`, then its issuer, and so on. Other certificates of a bundle are left out.
/// This is for reporting expiry and verifies nothing.
pub(super) fn chain(presented: &[CertificateDer<'_>], trusted: &[CertificateDer<'_>]) -> Vec<Certificate> {
    let Some(mut current) = presented.first().and_then(|der| parse(der)) else { return Vec::new() };
    let all = presented.iter().skip(1).map(|der| (false, der.as_ref()));
    let all = all.chain(trusted.iter().map(|der| (true, der.as_ref())));
    let mut unused: Vec<(bool, X509Certificate<'_>)> =
        all.filter_map(|(is_trusted, der): (bool, &[u8])| Some((is_trusted, parse(der)?))).collect();
    let mut chain = vec![Certificate::of(&current)];
    while !is_issued_by(&current, &current) {
        // A CA may be there twice, cross-signed or renewed with the same key. Verifiers use the trusted, newer one.
        let issuers = unused.iter().enumerate().filter(|(_, (_, issuer))| is_issued_by(&current, issuer));
        let best =
            issuers.max_by_key(|(_, (is_trusted, issuer))| (*is_trusted, issuer.validity().not_after.timestamp()));
        let Some(index) = best.map(|(index, _)| index) else { break };
        current = unused.swap_remove(index).1;
        chain.push(Certificate::of(&current));
    }
    chain
}

/// Compares names, and key identifiers where both have one: an old and a new CA often share their name.
fn is_issued_by(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    let wanted = certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref().map(|id| id.0),
        _ => None,
    });
    let offered = issuer.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    });
    certificate.issuer().as_raw() == issuer.subject().as_raw()
        && wanted.zip(offered).is_none_or(|(wanted, offered)| wanted == offered)
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    parse_x509_certificate(der).ok().map(|(_, parsed)| parsed)
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match bytes.len() {
            4 => <[u8; 4]>::try_from(*bytes).ok().map(|bytes| std::net::Ipv4Addr::from(bytes).to_string()),
            _ => <[u8; 16]>::try_from(*bytes).ok().map(|bytes| std::net::Ipv6Addr::from(bytes).to_string()),
        },
        _ => None,
    }
}
