//! `quorate certs`: creates a CA, and TLS certificates for nodes and clients. Certificates from any other tool work
//! too.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use clap::{Args, Subcommand};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use wire::CertificateKind;

use super::{
    arguments,
    exit::{CommandError, Exit},
    output,
    output_file::{self, PRIVATE, PUBLIC},
};

/// Certificates are backdated by this much, because clocks differ and a certificate is used as soon as it is issued.
const BACKDATED: Duration = Duration::from_secs(3600);

const YEAR_SECONDS: f64 = 365.0 * 86_400.0;

/// Maximum validity of a certificate: longer than any cluster lives, and far from the year 9999, where X.509 dates end.
const VALID_YEARS_MAX: f64 = 100.0;

/// The file names of the CA's certificate and key.
const CA_CERTIFICATE: &str = "ca.crt";
const CA_KEY: &str = "ca.key";

#[derive(Debug, Subcommand)]
pub enum Certs {
    CreateCa(CreateCa),
    CreateNode(CreateNode),
    CreateClient(CreateClient),
}

/// Where the files are, and how long a certificate is valid.
#[derive(Clone, Debug, Args)]
struct CertificateOptions {
    /// Directory for certificates and keys.
    #[arg(long, value_name = "DIRECTORY", default_value = "certs")]
    dir: PathBuf,

    /// Overwrite existing files. Nodes and clients reload a renewed certificate without a restart.
    #[arg(long)]
    renew: bool,
}

/// Create the cluster's certificate authority: ca.crt and ca.key.
#[derive(Debug, Args)]
#[command(after_help = "Every node and client needs ca.crt. Store ca.key elsewhere: anyone who has it can issue a \
        certificate for any user.

Examples:
  quorate certs create-ca
  quorate certs create-ca --dir /etc/quorate/certs")]
pub struct CreateCa {
    /// Validity period, such as 730d or 20y.
    #[arg(long, value_name = "TIME", default_value = "10y", value_parser = validity)]
    valid: Duration,

    #[command(flatten)]
    place: CertificateOptions,
}

/// Create a node certificate: NAME.crt and NAME.key.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate certs create-node n1 10.0.0.1
  quorate certs create-node n1 10.0.0.1 n1.example.com --renew")]
pub struct CreateNode {
    /// Node name.
    #[arg(value_parser = arguments::node_name)]
    name: String,

    /// Host names and IP addresses that nodes and clients use to reach the node, without ports.
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<String>,

    /// Validity period.
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = validity)]
    valid: Duration,

    #[command(flatten)]
    place: CertificateOptions,
}

/// Create a client certificate for the user NAME: NAME.crt and NAME.key.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate certs create-client ann
  quorate auth add ann --read carts --no-token")]
pub struct CreateClient {
    /// User name.
    #[arg(value_parser = arguments::user)]
    name: String,

    /// Validity period.
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = validity)]
    valid: Duration,

    #[command(flatten)]
    place: CertificateOptions,
}

impl Certs {
    pub fn run(self) -> Result<Exit, CommandError> {
        let (place, name) = match self {
            Self::CreateCa(CreateCa { valid, place }) => {
                place.create_ca(valid)?;
                (place, "ca".to_owned())
            }
            Self::CreateNode(CreateNode { name, hosts, valid, place }) => {
                // Also for calling the other nodes.
                let usages = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
                place.create(&name, hosts, &usages, valid)?;
                (place, name)
            }
            Self::CreateClient(CreateClient { name, valid, place }) => {
                place.create(&name, Vec::new(), &[ExtendedKeyUsagePurpose::ClientAuth], valid)?;
                (place, name)
            }
        };
        let [certificate, key] = ["crt", "key"].map(|ending| place.dir.join(format!("{name}.{ending}")));
        output::say!("{}\n{}", certificate.display(), key.display())?;
        Ok(Exit::Done)
    }
}

impl CertificateOptions {
    fn create_ca(&self, valid: Duration) -> Result<(), CommandError> {
        let (key, mut parameters) = new("Quorate authority", Vec::new(), valid)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = parameters.self_signed(&key).map_err(failed)?;
        self.write("ca", CertificateKind::Ca, &certificate.pem(), &key.serialize_pem())
    }

    fn create(
        &self,
        name: &str,
        hosts: Vec<String>,
        usages: &[ExtendedKeyUsagePurpose],
        valid: Duration,
    ) -> Result<(), CommandError> {
        if format!("{name}.key") == CA_KEY {
            let message = format!("{CA_CERTIFICATE} and {CA_KEY} are reserved for the CA; nothing was written");
            return Err(CommandError::usage(message).next("choose another name"));
        }
        let kind = if hosts.is_empty() { CertificateKind::Client } else { CertificateKind::Node };
        let read = |file: &str| {
            let path = self.dir.join(file);
            fs::read_to_string(&path).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => CommandError::usage(format!("{} does not exist", path.display()))
                    .next(format!("quorate certs create-ca --dir {}", self.dir.display())),
                _ => CommandError::file("read", &path, &error),
            })
        };
        let ca_key = KeyPair::from_pem(&read(CA_KEY)?).map_err(failed)?;
        let issuer = Issuer::from_ca_cert_pem(&read(CA_CERTIFICATE)?, ca_key).map_err(failed)?;
        let (key, mut parameters) = new(name, hosts, valid)?;
        parameters.extended_key_usages = usages.to_vec();
        parameters.use_authority_key_identifier_extension = true;
        let certificate = parameters.signed_by(&key, &issuer).map_err(failed)?;
        self.write(name, kind, &certificate.pem(), &key.serialize_pem())
    }

    /// Writes both files, or neither if one exists. `--renew` replaces only a certificate of the same kind.
    fn write(&self, name: &str, kind: CertificateKind, certificate: &str, key: &str) -> Result<(), CommandError> {
        let path = self.dir.join(format!("{name}.crt"));
        let existing = fs::read(&path).ok().and_then(|pem| CertificateKind::of_pem(&pem));
        if let Some(existing) = existing.filter(|existing| *existing != kind) {
            let owner = match existing {
                CertificateKind::Ca => "a CA",
                CertificateKind::Node => "a node",
                CertificateKind::Client => "a client",
            };
            let message = format!("{} is the certificate of {owner}; nothing was written", path.display());
            return Err(CommandError::usage(message).next("choose another name, or another directory with --dir"));
        }
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.dir);
        made.map_err(|error| CommandError::file("create the directory", &self.dir, &error))?;
        let files = [(format!("{name}.key"), key, PRIVATE), (format!("{name}.crt"), certificate, PUBLIC)];
        let exists = |(file, ..): &&(String, &str, u32)| self.dir.join(file).exists();
        if let Some((file, ..)) = files.iter().find(exists).filter(|_| !self.renew) {
            let message = format!("{} already exists; nothing was written", self.dir.join(file).display());
            return Err(
                CommandError::usage(message).next("use --renew to replace it, or --dir to choose another directory")
            );
        }
        // Both are written before either is renamed, so that a full disk can't separate a key from its certificate.
        let mut staged = Vec::new();
        for (file, content, mode) in files {
            let path = self.dir.join(&file);
            let new = output_file::stage(&path, content.as_bytes(), mode);
            let new = new.and_then(|new| new.as_file().sync_all().map(|()| new));
            staged.push((new.map_err(|error| CommandError::file("write", &path, &error))?, path));
        }
        for (new, path) in staged {
            new.persist(&path).map_err(|failure| CommandError::file("write", &path, &failure.error))?;
        }
        Ok(())
    }
}

/// Creates a CA in a folder, one certificate for the nodes on this machine, and one for a client with this name.
pub fn create_local(folder: &Path, client: &str) -> Result<(), CommandError> {
    const VALID: Duration = Duration::from_secs(365 * 86_400);
    let place = CertificateOptions { dir: folder.to_owned(), renew: false };
    place.create_ca(10 * VALID)?;
    let usages = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    place.create("node", ["127.0.0.1", "::1", "localhost"].map(str::to_owned).to_vec(), &usages, VALID)?;
    place.create(client, Vec::new(), &[ExtendedKeyUsagePurpose::ClientAuth], VALID)
}

/// Parses how long a certificate is valid: a duration, or years such as `10y`.
fn validity(text: &str) -> Result<Duration, String> {
    let seconds = match text.trim().strip_suffix('y').and_then(|years| years.parse::<f64>().ok()) {
        Some(years) => years * YEAR_SECONDS,
        None => admin::format::parse_seconds(text)?,
    };
    if seconds > 0.0 && seconds <= VALID_YEARS_MAX * YEAR_SECONDS {
        Ok(Duration::from_secs_f64(seconds))
    } else {
        Err(format!("the validity period must be greater than zero and at most {VALID_YEARS_MAX} years"))
    }
}

/// A key, and what all certificates have in common.
fn new(name: &str, hosts: Vec<String>, valid: Duration) -> Result<(KeyPair, CertificateParams), CommandError> {
    let mut parameters = CertificateParams::new(hosts).map_err(failed)?;
    parameters.distinguished_name.remove(DnType::CommonName);
    parameters.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now();
    parameters.not_before = (now - BACKDATED).into();
    parameters.not_after = (now + valid).into();
    // The default, P-384, makes a handshake several times as expensive.
    Ok((KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?, parameters))
}

fn failed(error: rcgen::Error) -> CommandError {
    CommandError::failed(format!("can't create the certificate: {error}"))
}

#[cfg(test)]
mod tests {
    use std::{fs, time::Duration};

    use super::{CertificateOptions, validity};

    #[test]
    fn a_certificate_is_valid_for_up_to_a_hundred_years() {
        for text in ["10y", "3650d", "87600h"] {
            assert_eq!(validity(text), Ok(Duration::from_secs(3650 * 86_400)), "{text}");
        }
        assert!(validity("100y").is_ok());
        for text in ["36501d", "0y", "-1y", "NaNy", "y"] {
            assert!(validity(text).is_err(), "{text}");
        }
    }

    #[test]
    fn renewing_never_replaces_a_key_of_another_kind() {
        let folder = tempfile::tempdir().unwrap();
        let (place, valid) =
            (CertificateOptions { dir: folder.path().to_owned(), renew: true }, Duration::from_secs(60));
        let node = |name: &str| place.create(name, vec!["127.0.0.1".to_owned()], &[], valid).is_ok();
        let client = |name: &str| place.create(name, Vec::new(), &[], valid).is_ok();
        assert!(place.create_ca(valid).is_ok() && node("n1") && client("ann"));
        fs::copy(folder.path().join("ca.crt"), folder.path().join("root.crt")).unwrap();
        let keys = || ["ca.key", "n1.key", "ann.key"].map(|file| fs::read(folder.path().join(file)).unwrap());
        let before = keys();
        assert_eq!([client("ca"), node("ca"), client("root"), client("n1"), node("ann")], [false; 5]);
        assert_eq!(keys(), before);
        assert!(node("n1") && client("ann"));
    }
}
