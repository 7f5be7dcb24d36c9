//! Reloads the cluster's secrets when their files change.

use std::{path::Path, sync::Arc, time::Duration};

use server::membership::{Membership, secrets::KnownSecrets};
use tokio::time::sleep;

use crate::config::file::{read_secret, read_secrets};

const LOG: &str = "server::membership::secrets";

/// How often the files are read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Never returns.
pub(crate) async fn follow(node: Arc<Membership>) {
    let mut last_error = String::new();
    loop {
        sleep(POLL_INTERVAL).await;
        match reload(&node) {
            Ok(true) => {
                let accepted = node.secrets.known().others.len();
                tracing::info!(target: LOG, accepted, "the cluster's secrets have changed");
            }
            Ok(false) => last_error.clear(),
            Err(error) if error != last_error => {
                tracing::error!(target: LOG, "keeping the current cluster secret: {error}");
                last_error = error;
            }
            Err(_) => {}
        }
    }
}

/// Reads the files. Returns whether anything has changed; an error keeps the current secrets.
fn reload(node: &Membership) -> Result<bool, String> {
    let (before, cluster) = (node.secrets.known(), &node.config.cluster);
    let is_given = |path: &Path| !path.as_os_str().is_empty();
    let mut known = KnownSecrets::clone(&before);
    if is_given(&cluster.secret_file) {
        known.current = read_secret(&cluster.secret_file)?;
    }
    if is_given(&cluster.accepted_secrets_file) {
        known.others = read_secrets(&cluster.accepted_secrets_file)?;
    }
    if known == *before {
        return Ok(false);
    }
    node.secrets.replace(known);
    Ok(true)
}
