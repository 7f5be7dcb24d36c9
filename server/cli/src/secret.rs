//! Reads the cluster secret for commands: `init` signs its requests with it, and any command can use it to reach a
//! cluster that has no users yet.

use std::path::{Path, PathBuf};

use daemon::config::Source;
use server::{access::secret_token, config::Secret};

use crate::{
    arguments::{Cluster, Identity},
    client::variable,
    exit::CommandError,
    serve,
};

/// Reads the secret as a node with this configuration file does, so that both get the same bytes.
pub(crate) fn read(identity: &Identity, config: Option<&Path>) -> Result<Secret, CommandError> {
    let variables =
        serve::variables().filter(|(name, _)| config.is_some() || name.starts_with("QUORATE_CLUSTER_SECRET"));
    let mut source = Source::defaults().environment(variables).set("insecure", "true");
    if let Some(file) = config {
        source = source.file(file);
    }
    if let Some(file) = &identity.secret_file {
        source = source.set("cluster.secret_file", file);
    }
    source.load().map(|config| config.cluster.secret).map_err(|error| CommandError::usage(error.to_string()))
}

/// The token that proves the secret of the command's option or environment, if there is one.
pub(crate) fn find_token(cluster: &Cluster) -> Result<Option<String>, CommandError> {
    let secret = match cluster.identity.secret_file {
        Some(_) => Some(read(&cluster.identity, None)?),
        // The variables are meant for a node, and may name files that this user can't read.
        None => read(&cluster.identity, variable("QUORATE_CONFIG").map(PathBuf::from).as_deref()).ok(),
    };
    Ok(secret.and_then(|secret| token(cluster, &secret)))
}

/// The token that proves a secret. It is sent only over TLS: nodes without TLS are on loopback or insecure, and need
/// no proof.
pub(crate) fn token(cluster: &Cluster, secret: &Secret) -> Option<String> {
    let has_tls = is_given(&cluster.identity.tls_ca) || cluster.url().tls_ca.is_some();
    secret_token(secret).filter(|_| has_tls)
}

/// Whether the command has a token or a certificate.
pub(crate) fn has_credentials(cluster: &Cluster) -> bool {
    let (url, identity) = (cluster.url(), &cluster.identity);
    url.has_token()
        || variable("QUORATE_TOKEN").is_some()
        || [&identity.token_file, &identity.tls_certificate, &url.tls_certificate].into_iter().any(is_given)
}

fn is_given(path: &Option<PathBuf>) -> bool {
    path.as_ref().is_some_and(|path| !path.as_os_str().is_empty())
}
