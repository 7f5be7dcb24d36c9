//! Arguments that several commands share: endpoints, timeout, consistency and output format.

use std::{path::PathBuf, time::Duration};

use clap::{
    Args, ValueEnum,
    builder::{EnumValueParser, OsStringValueParser, TypedValueParser},
};
pub use daemon::config::parse_bytes as size;
use dynamo::{
    ident::{KEY_BYTES_MAX, is_bucket_name},
    layout::{Level, REPLICAS_MAX},
    operation::{Consistency, ReadQuorum, WriteQuorum},
};

use super::{client::Url, output::Output, url::UrlParser};

pub use admin::format::{parse_duration as duration, parse_ttl as ttl};

/// The endpoint if none is given: the default address of a node, and the first one of `quorate dev`.
pub const ENDPOINT_DEFAULT: &str = "127.0.0.1:7601";

/// Arguments of every command that talks to a cluster.
#[derive(Clone, Debug, Args)]
pub struct Cluster {
    /// Comma-separated node addresses (host:port), or a quorate:// URL. One reachable node is enough to discover the
    /// rest. QUORATE_URL takes precedence over QUORATE_ENDPOINTS.
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        env = "QUORATE_ENDPOINTS",
        default_value = ENDPOINT_DEFAULT,
        hide_env_values = true,
        value_parser = UrlParser,
        help_heading = "Connection"
    )]
    pub endpoints: Vec<Url>,

    #[command(flatten)]
    pub identity: Identity,

    /// Timeout for each operation, such as 500ms, 2s or 1m.
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = duration, help_heading = "Connection")]
    pub timeout: Duration,

    /// Fail immediately if no owner can serve an operation, instead of retrying until --timeout.
    #[arg(long, help_heading = "Connection")]
    pub fail_fast: bool,

    /// Set by commands whose writes give way to other clients.
    #[arg(skip)]
    pub is_background: bool,

    /// Output format.
    #[arg(long, value_name = "FORMAT", env = "QUORATE_OUTPUT", default_value = "table", ignore_case = true)]
    pub output: Output,
}

impl Cluster {
    /// All of `--endpoints` as one URL.
    pub fn url(&self) -> Url {
        super::url::joined(&self.endpoints)
    }
}

/// Parses a retention period, which must have a unit. A bare number would mean seconds, where users intend hours or
/// days.
pub fn duration_with_unit(text: &str) -> Result<Duration, String> {
    if text.contains(char::is_alphabetic) { duration(text) } else { Err("add a unit, such as h or d".to_owned()) }
}

/// What a command shows the nodes, and how it checks them.
#[derive(Clone, Debug, Default, Args)]
pub struct Identity {
    /// Connect with TLS, and verify the nodes against the CA certificate in this file.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "QUORATE_TLS_CA", help_heading = "Connection")]
    pub tls_ca: Option<PathBuf>,

    /// Client certificate file. The client authenticates as the user named in the certificate.
    #[arg(
        long,
        value_name = "FILE",
        value_parser = file(),
        env = "QUORATE_TLS_CERTIFICATE",
        requires = "tls_key",
        help_heading = "Connection"
    )]
    pub tls_certificate: Option<PathBuf>,

    /// Private key file for the client certificate.
    #[arg(
        long,
        value_name = "FILE",
        value_parser = file(),
        env = "QUORATE_TLS_KEY",
        requires = "tls_certificate",
        help_heading = "Connection"
    )]
    pub tls_key: Option<PathBuf>,

    /// Name to expect in every node's certificate, instead of the host in its address.
    #[arg(long, value_name = "NAME", env = "QUORATE_TLS_SERVER_NAME", help_heading = "Connection")]
    pub tls_server_name: Option<String>,

    /// File containing a user's token. Alternatively, set QUORATE_TOKEN to the token itself.
    #[arg(long, value_name = "FILE", value_parser = file(), env = "QUORATE_TOKEN_FILE", help_heading = "Connection")]
    pub token_file: Option<PathBuf>,

    /// File containing the cluster secret, which gives access to a cluster without users. Default: the secret in
    /// QUORATE_CLUSTER_SECRET_FILE, QUORATE_CLUSTER_SECRET or the file QUORATE_CONFIG.
    #[arg(long, value_name = "FILE", help_heading = "Connection")]
    pub secret_file: Option<String>,
}

/// A path. Variables may be set and empty, which is the same as not set.
fn file() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// How many replicas an operation waits for.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Replicas {
    /// Consistency level: how many owners must respond. Default: the bucket's level.
    #[arg(long, ignore_case = true, help_heading = "Consistency")]
    pub level: Option<LevelName>,

    /// Number of owners that must respond to a read. Overrides the level.
    #[arg(short, value_name = "COUNT", value_parser = replica_count(), help_heading = "Consistency")]
    pub r: Option<u8>,

    /// Number of owners that must have a write on disk before it is acknowledged. Overrides the level.
    #[arg(short, value_name = "COUNT", value_parser = replica_count(), help_heading = "Consistency")]
    pub w: Option<u8>,

    /// Use only the first COUNT owners of a key.
    #[arg(short, value_name = "COUNT", value_parser = replica_count(), help_heading = "Consistency")]
    pub n: Option<u8>,
}

/// A consistency level, as it is written on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LevelName {
    /// One owner. Writes are durable on one node, and reads may be stale.
    One,
    /// Sloppy quorum: fallbacks stand in for unreachable owners, so writes succeed while any W nodes are reachable.
    Available,
    /// A majority of the owners. A read sees every write that was acknowledged before it started.
    Quorum,
    /// Like quorum, but a read first stores its result on a majority, so no later read returns an older value.
    Atomic,
    /// Like quorum, but a write waits for a majority in every region. Fails if any region is unreachable.
    #[value(name = "each_quorum")]
    EachQuorum,
    /// Every owner. Fails if any owner is down.
    All,
}

impl LevelName {
    fn consistency(self) -> Consistency {
        let level = match self {
            Self::One => Level::One,
            Self::Available => Level::Available,
            Self::Quorum => Level::Quorum,
            Self::Atomic => return Consistency::ATOMIC,
            Self::EachQuorum => return Consistency::EACH_QUORUM,
            Self::All => Level::All,
        };
        Consistency { level: Some(level), ..Consistency::default() }
    }
}

/// Parses the level of a bucket.
pub fn bucket_level() -> impl TypedValueParser<Value = Level> {
    EnumValueParser::<LevelName>::new().try_map(|name| match name.consistency() {
        Consistency { level: Some(level), r: ReadQuorum::OfLevel, w: WriteQuorum::OfLevel, .. } => Ok(level),
        _ => Err("this level can't be a bucket's default; request it on each read or write"),
    })
}

impl Replicas {
    pub fn consistency(&self) -> Consistency {
        let mut consistency = self.level.map_or_else(Consistency::default, LevelName::consistency);
        consistency.set_r(self.r.unwrap_or(0));
        consistency.set_w(self.w.unwrap_or(0));
        Consistency { n: self.n.unwrap_or(0), ..consistency }
    }
}

fn replica_count() -> clap::builder::RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(1..=i64::from(REPLICAS_MAX))
}

/// Parses the name of a bucket.
pub fn bucket(text: &str) -> Result<String, String> {
    name("bucket", text)
}

/// Parses the name of a group.
pub fn group(text: &str) -> Result<String, String> {
    let fits = (1..KEY_BYTES_MAX - 1).contains(&text.len());
    fits.then(|| text.to_owned()).ok_or_else(|| format!("a group name must be 1 to {} bytes long", KEY_BYTES_MAX - 2))
}

/// Parses the name of a user.
pub fn user(text: &str) -> Result<String, String> {
    name("user", text)
}

/// Parses the node name of a certificate, which also becomes a file name.
pub fn node_name(text: &str) -> Result<String, String> {
    name("node", text)
}

fn name(kind: &str, text: &str) -> Result<String, String> {
    is_bucket_name(text.as_bytes())
        .then(|| text.to_owned())
        .ok_or_else(|| format!("a {kind} name must be 1 to 64 characters from A-Z a-z 0-9 . _ -"))
}

#[cfg(test)]
mod tests {
    use super::{bucket, user};

    #[test]
    fn bucket_names_are_checked_before_anything_is_sent() {
        assert!(bucket("carts.eu").is_ok());
        assert!(bucket("a b").is_err());
    }

    #[test]
    fn an_invalid_user_name_is_reported_as_a_user_name() {
        assert!(user("./ca").unwrap_err().starts_with("a user name"));
    }
}
