//! Warnings about a node's certificate chain, for `config check`, `status` and the log. `wire` loads and verifies it.

use std::time::Duration;

use reports::warnings::{Code, Warning};
use server::config::Config;
use wire::{Certificate, DefectKind, Tls};

const DAY_SECONDS: u64 = 86_400;

/// Warn this long before a certificate expires: enough time to renew it.
const CERTIFICATE_LEFT_MIN: Duration = Duration::from_secs(30 * DAY_SECONDS);

/// Warn this long before a CA expires: enough time to distribute a new one to every client before the nodes use it.
const CA_LEFT_MIN: Duration = Duration::from_secs(60 * DAY_SECONDS);

/// The interval between checks: the same as that at which `wire` checks for changed files.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The result of checking the TLS files of a configuration.
#[derive(Debug, Default)]
pub struct Findings {
    /// Why clients or other nodes would refuse the node.
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
}

/// Checks the TLS files that a configuration names, if any.
pub fn check(config: &Config) -> Findings {
    let tls = match config.load_tls() {
        Ok(Some(tls)) => tls,
        Ok(None) => return Findings::default(),
        Err(error) => return Findings { errors: vec![error.to_string()], warnings: Vec::new() },
    };
    let (defects, chain) = (tls.defects(), tls.chain());
    let file = config.tls.certificate.display();
    let (mut errors, mut warnings) = (expired_cas(&chain), expiring(&chain));
    for defect in &defects {
        // Without peers, only clients verify the issuer, and they may trust other CAs.
        let findings = if defect.kind == DefectKind::Untrusted { &mut warnings } else { &mut errors };
        findings.push(format!("{file}: {defect}"));
    }
    // An initial member's configuration does not list the nodes that join later.
    tls.set_peer_address(Some(config.own_address()));
    let with_peers = tls.defects().into_iter().filter(|defect| !defects.contains(defect));
    warnings.extend(with_peers.map(|defect| format!("other nodes cannot connect to this node: {defect}")));
    Findings { errors, warnings }
}

/// The warnings of a running node.
pub(crate) fn warnings(tls: &Tls) -> Vec<Warning> {
    let chain = tls.chain();
    let mut warnings = Vec::from_iter(tls.defects().iter().map(|it| Code::CertificateInvalid.warning(it.to_string())));
    warnings.extend(expired_cas(&chain).into_iter().map(|text| Code::CaExpired.warning(text)));
    warnings.extend(expiring_own(&chain).map(|text| Code::CertificateExpiring.warning(text)));
    warnings.extend(expiring_cas(&chain).map(|text| Code::CaExpiring.warning(text)));
    if let Some(problem) = tls.problem() {
        warnings.push(Code::CertificateNotReloaded.warning(format!(
            "the changed TLS files can't be used, so the previous certificate stays in use: {problem}. Correct the \
             files; `quorate config check` tests them"
        )));
    }
    warnings
}

/// Logs each new warning, because `status` can't reach a node whose certificate is rejected. Never returns.
/// `peer_address` returns the advertised address if the node has peers.
pub(crate) async fn monitor(tls: &Tls, peer_address: impl Fn() -> Option<String>) {
    let mut logged: Vec<Warning> = Vec::new();
    loop {
        tls.set_peer_address(peer_address());
        let current = warnings(tls);
        for warning in current.iter().filter(|warning| !logged.contains(warning)) {
            tracing::warn!(target: "server::certificates", "{}", warning.text);
        }
        logged = current;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// This project's clients ignore the expiry of a trusted CA, but curl, browsers and most proxies do not.
fn expired_cas(chain: &[Certificate]) -> Vec<String> {
    let expired = chain.iter().skip(1).filter(|ca| ca.left().is_zero());
    expired.map(|ca| format!("the certificate of the CA {:?} has expired; replace it", ca.name)).collect()
}

fn expiring(chain: &[Certificate]) -> Vec<String> {
    expiring_own(chain).into_iter().chain(expiring_cas(chain)).collect()
}

fn expiring_own(chain: &[Certificate]) -> Option<String> {
    let days = days_left(chain.first()?, CERTIFICATE_LEFT_MIN)?;
    Some(format!("the node's certificate expires in {days} day(s); replace the certificate and key files"))
}

fn expiring_cas(chain: &[Certificate]) -> impl Iterator<Item = String> {
    chain.iter().skip(1).filter_map(|ca| {
        let days = days_left(ca, CA_LEFT_MIN)?;
        Some(format!("the certificate of the CA {:?} expires in {days} day(s); replace it", ca.name))
    })
}

/// `None` unless the certificate is valid, but for less than `left_min`.
fn days_left(certificate: &Certificate, left_min: Duration) -> Option<u64> {
    let left = certificate.left();
    (!left.is_zero() && left < left_min).then_some(left.as_secs() / DAY_SECONDS)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use wire::Certificate;

    use super::{expired_cas, expiring};

    /// A certificate, an intermediate CA and a root CA that expire in these numbers of hours.
    fn chain(hours: [u64; 3]) -> Vec<Certificate> {
        let certificate = |(name, hours): (&str, u64)| Certificate {
            name: name.to_owned(),
            hosts: Vec::new(),
            expires: SystemTime::now() + Duration::from_secs(hours * 3600),
        };
        ["n1", "intermediate", "root"].into_iter().zip(hours).map(certificate).collect()
    }

    #[test]
    fn a_certificate_is_reported_thirty_days_before_it_expires_and_a_ca_sixty() {
        assert!(expiring(&chain([721, 1441, 1441])).is_empty());
        let expected = [
            "the node's certificate expires in 29 day(s); replace the certificate and key files",
            "the certificate of the CA \"intermediate\" expires in 59 day(s); replace it",
            "the certificate of the CA \"root\" expires in 0 day(s); replace it",
        ];
        assert_eq!(expiring(&chain([719, 1439, 1])), expected);
    }

    #[test]
    fn an_expired_ca_is_named() {
        let chain = chain([9000, 9000, 0]);
        assert_eq!(expired_cas(&chain), ["the certificate of the CA \"root\" has expired; replace it"]);
        assert!(expiring(&chain).is_empty());
    }
}
