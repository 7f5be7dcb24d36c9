//! Tests for loading, verifying and reloading certificates, and that TLS sessions are never resumed.

use std::{
    fs,
    sync::Arc,
    time::{Duration, SystemTime},
};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd,
};
use tempfile::TempDir;
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, Connection, HandshakeKind, ServerConfig, ServerConnection,
    client::Resumption,
    pki_types::{ServerName, UnixTime},
    server::ServerSessionMemoryCache,
};

use super::{DefectKind, Tls, TlsFiles, defects, host_of};

type Ca = CertifiedIssuer<'static, KeyPair>;

/// A change that gives a certificate a defect.
type Change = fn(&mut CertificateParams);

const ADDRESS: &str = "127.0.0.1:7601";

const SOUND: Change = |_| {};
const EXPIRED: Change = |parameters| parameters.not_after = date_time_ymd(2001, 1, 1);
const NOT_YET_VALID: Change = |parameters| parameters.not_before = date_time_ymd(3000, 1, 1);
const SERVER_ONLY: Change = |parameters| parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
const CLIENT_ONLY: Change = |parameters| parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
const IS_CA: Change = |parameters| parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
const NO_HOSTS: Change = |parameters| parameters.subject_alt_names.clear();
const OTHER_HOST: Change = |parameters| parameters.subject_alt_names = named("", "other.example").subject_alt_names;

fn named(name: &str, host: &str) -> CertificateParams {
    let mut parameters = CertificateParams::new(vec![host.to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.use_authority_key_identifier_extension = true;
    parameters
}

/// A CA that expires when `year` begins.
fn ca(name: &str, year: i32, issuer: Option<&Ca>) -> Ca {
    let (mut parameters, key) = (named(name, "ca.example"), KeyPair::generate().unwrap());
    IS_CA(&mut parameters);
    parameters.not_after = date_time_ymd(year, 1, 1);
    match issuer {
        Some(issuer) => CertifiedIssuer::signed_by(parameters, key, issuer).unwrap(),
        None => CertifiedIssuer::self_signed(parameters, key).unwrap(),
    }
}

/// The files of a node, which trusts `root`.
struct Folder {
    directory: TempDir,
    root: Ca,
}

impl Folder {
    fn new(change: Change) -> Self {
        let folder = Self { directory: tempfile::tempdir().unwrap(), root: ca("root", 3500, None) };
        folder.write("ca", &folder.root.pem());
        folder.issue("first", &folder.root, change);
        folder
    }

    /// Writes a certificate and its key, and returns the certificate.
    fn issue(&self, name: &str, issuer: &Ca, change: Change) -> String {
        let (mut parameters, key) = (named(name, "127.0.0.1"), KeyPair::generate().unwrap());
        change(&mut parameters);
        let certificate = parameters.signed_by(&key, issuer).unwrap().pem();
        self.write("certificate", &certificate);
        self.write("key", &key.serialize_pem());
        certificate
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.directory.path().join(file), text).unwrap();
    }

    fn files(&self) -> TlsFiles {
        let [ca, certificate, key] = ["ca", "certificate", "key"].map(|file| self.directory.path().join(file));
        TlsFiles { ca, certificate: Some(certificate), key: Some(key), server_name: None }
    }

    fn load(&self, has_peers: bool) -> Result<Arc<Tls>, String> {
        Tls::load_node(self.files(), has_peers.then(|| ADDRESS.to_owned())).map_err(|error| error.to_string())
    }
}

/// Reloads at once, as if the files' times had changed.
fn reload(tls: &Tls) {
    let mut state = tls.state.lock().unwrap();
    state.file_versions.clear();
    tls.reload(&mut state, tls.files.file_versions());
}

fn kinds(tls: &Tls) -> Vec<DefectKind> {
    tls.defects().iter().map(|defect| defect.kind).collect()
}

fn names(tls: &Tls) -> Vec<String> {
    tls.chain().into_iter().map(|certificate| certificate.name).collect()
}

/// Connects in memory, and delivers any tickets.
fn handshake(client: &Arc<ClientConfig>, server: &Arc<ServerConfig>) -> Option<HandshakeKind> {
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let mut sender = Connection::from(ClientConnection::new(Arc::clone(client), name).unwrap());
    let mut receiver = Connection::from(ServerConnection::new(Arc::clone(server)).unwrap());
    while sender.wants_write() {
        let mut bytes = Vec::new();
        while sender.wants_write() {
            sender.write_tls(&mut bytes).unwrap();
        }
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            receiver.read_tls(&mut rest).unwrap();
            receiver.process_new_packets().unwrap();
        }
        std::mem::swap(&mut sender, &mut receiver);
    }
    sender.handshake_kind()
}

#[test]
fn a_host_is_named_as_in_its_certificate() {
    for (address, host) in
        [("n1:7601", "n1"), ("10.0.0.1:1", "10.0.0.1"), ("[::1]:7601", "::1"), ("[fe80::1%2]:7601", "fe80::1")]
    {
        assert_eq!(host_of(address), host);
    }
}

#[test]
fn neither_side_resumes_a_session() {
    let loaded = Folder::new(SOUND).files().load(super::Role::Node).unwrap();
    let (client, server) = (loaded.client, loaded.server.unwrap());
    let second = |client: &Arc<ClientConfig>, server: &Arc<ServerConfig>| {
        handshake(client, server);
        handshake(client, server)
    };
    let (mut resuming_client, mut resuming_server) = (ClientConfig::clone(&client), ServerConfig::clone(&server));
    resuming_client.resumption = Resumption::default();
    resuming_server.send_tls13_tickets = 2;
    resuming_server.session_storage = ServerSessionMemoryCache::new(256);
    let (resuming_client, resuming_server) = (Arc::new(resuming_client), Arc::new(resuming_server));
    assert_eq!(second(&resuming_client, &server), Some(HandshakeKind::Full));
    assert_eq!(second(&client, &resuming_server), Some(HandshakeKind::Full));
    assert_eq!(second(&resuming_client, &resuming_server), Some(HandshakeKind::Resumed));
}

#[test]
fn a_node_does_not_start_with_a_certificate_that_can_never_work() {
    for (change, words) in [(IS_CA, "CA:TRUE"), (CLIENT_ONLY, "serverAuth"), (NO_HOSTS, "subjectAltName")] {
        let error = Folder::new(change).load(false).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn only_a_node_with_peers_needs_client_auth_and_a_ca_that_it_trusts() {
    let folder = Folder::new(SERVER_ONLY);
    assert!(folder.load(true).unwrap_err().contains("clientAuth"));
    let tls = folder.load(false).unwrap();
    assert!(kinds(&tls).is_empty());
    tls.set_peer_address(Some(ADDRESS.to_owned()));
    assert_eq!(kinds(&tls), [DefectKind::ServerOnly]);

    folder.issue("n1", &ca("other", 3500, None), SOUND);
    assert!(folder.load(true).unwrap_err().contains("not signed by a CA"));
    assert_eq!(kinds(&folder.load(false).unwrap()), [DefectKind::Untrusted]);
}

#[test]
fn a_reload_keeps_the_certificate_in_use_if_the_new_one_adds_a_defect() {
    let folder = Folder::new(SOUND);
    let tls = folder.load(true).unwrap();
    for (change, words) in [
        (EXPIRED, "has expired"),
        (NOT_YET_VALID, "not valid yet"),
        (SERVER_ONLY, "clientAuth"),
        (IS_CA, "CA:TRUE"),
        (OTHER_HOST, "not valid for 127.0.0.1, only for other.example;"),
    ] {
        folder.issue("second", &folder.root, change);
        reload(&tls);
        assert!(tls.problem().unwrap().contains(words), "{:?}", tls.problem());
        assert_eq!(names(&tls), ["first", "root"]);
    }
    folder.issue("second", &folder.root, SOUND);
    reload(&tls);
    assert_eq!(tls.problem(), None);
    assert_eq!(names(&tls), ["second", "root"]);
}

#[test]
fn a_removed_ca_is_no_longer_trusted_even_if_the_new_certificate_is_refused() {
    let folder = Folder::new(SOUND);
    let tls = folder.load(true).unwrap();
    folder.write("ca", &ca("other", 3500, None).pem());
    folder.write("key", &KeyPair::generate().unwrap().serialize_pem());
    reload(&tls);
    assert!(tls.problem().unwrap().contains("does not match the certificate"));
    assert_eq!(kinds(&tls), [DefectKind::Untrusted]);
}

#[test]
fn an_expired_certificate_is_a_defect_until_it_is_renewed() {
    let folder = Folder::new(EXPIRED);
    let tls = folder.load(true).unwrap();
    assert_eq!(kinds(&tls), [DefectKind::OutsideValidity]);
    folder.issue("second", &folder.root, SOUND);
    reload(&tls);
    assert!(kinds(&tls).is_empty());
}

#[test]
fn a_chain_in_any_order_is_followed_to_its_own_root_and_expires_with_its_intermediate() {
    let folder = Folder::new(SOUND);
    let intermediate = ca("intermediate", 3000, Some(&folder.root));
    let own = folder.issue("n1", &intermediate, SOUND);
    folder.write("certificate", &[folder.root.pem(), intermediate.pem(), own].concat().replace('\n', "\r\n"));
    folder.write("ca", &[ca("unrelated", 2001, None).pem(), ca("root", 3900, None).pem(), folder.root.pem()].concat());
    let tls = folder.load(true).unwrap();
    assert!(kinds(&tls).is_empty());
    assert_eq!(names(&tls), ["n1", "intermediate", "root"]);
    let chain = tls.chain();
    assert_eq!(chain[2].expires, SystemTime::from(date_time_ymd(3500, 1, 1)));

    let (loaded, expiry) = (folder.files().load(super::Role::Node).unwrap(), chain[1].expires);
    let at = |time: SystemTime| {
        let now = UnixTime::since_unix_epoch(time.duration_since(SystemTime::UNIX_EPOCH).unwrap());
        defects::find(&loaded, &folder.files(), None, now).first().map(|defect| defect.kind)
    };
    assert_eq!(at(expiry), None);
    assert_eq!(at(expiry + Duration::from_secs(1)), Some(DefectKind::OutsideValidity));
}
