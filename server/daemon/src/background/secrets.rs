//! Reloads the cluster's secrets when their files change. The nodes' files change at different times, so a node without
//! `accepted_secrets_file` takes the three steps of a rotation itself: accept the new secret, use it, drop the old one.

use std::{mem, path::Path, sync::Arc, time::Duration};

use dynamo::operation::ErrorCode;
use server::{config::Secret, membership::secrets::KnownSecrets, peer::Connector};
use tokio::time::{Instant, sleep};

use super::discovery::probe;
use crate::config::file::{read_secret, read_secrets};

const LOG: &str = "server::membership::secrets";

/// How often the files are read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Longer than a peer's workers take to adopt a secret that its handshake already accepts.
const ADOPTION_TIME: Duration = Duration::from_secs(3);

/// How long a replaced secret stays valid, for slower peers and for the contexts that clients hold.
const OVERLAP: Duration = Duration::from_secs(600);

/// Never returns.
pub(crate) async fn follow(connector: Arc<Connector>) {
    let (mut rotation, mut last_error) = (Rotation::default(), String::new());
    let secrets = &connector.membership.secrets;
    loop {
        sleep(POLL_INTERVAL).await;
        match reload(&connector, &mut rotation).await {
            Ok(known) if known == *secrets.known() => last_error.clear(),
            Ok(known) => {
                let accepted = known.others.len();
                secrets.replace(known);
                tracing::info!(target: LOG, accepted, "the cluster's secrets have changed");
            }
            Err(error) if error != last_error => {
                tracing::error!(target: LOG, "keeping the current cluster secret: {error}");
                last_error = error;
            }
            Err(_) => {}
        }
    }
}

/// Reads the files, and returns the secrets to use from now on.
async fn reload(connector: &Connector, rotation: &mut Rotation) -> Result<KnownSecrets, String> {
    let (mut known, cluster) = (KnownSecrets::clone(&connector.membership.secrets.known()), &connector.config.cluster);
    let is_given = |path: &Path| !path.as_os_str().is_empty();
    let wanted =
        if is_given(&cluster.secret_file) { read_secret(&cluster.secret_file)? } else { known.current.clone() };
    if is_given(&cluster.accepted_secrets_file) {
        return Ok(KnownSecrets { current: wanted, others: read_secrets(&cluster.accepted_secrets_file)? });
    }
    rotation.advance(connector, &mut known, wanted).await;
    Ok(known)
}

#[derive(Default)]
struct Rotation {
    /// The secret in the file, until this node uses it.
    next: Option<Secret>,
    /// The addresses of the members that may not accept it yet.
    unconfirmed: Vec<String>,
    /// When the other secrets stop being accepted.
    overlap_end: Option<Instant>,
}

impl Rotation {
    async fn advance(&mut self, connector: &Connector, known: &mut KnownSecrets, wanted: Secret) {
        if wanted == known.current {
            if self.next.take().is_some() {
                self.overlap_end = Some(Instant::now() + OVERLAP);
            } else if self.overlap_end.take_if(|end| *end <= Instant::now()).is_some() {
                known.others.clear();
                tracing::info!(target: LOG, "the rotation of the cluster secret is complete");
            }
        } else if self.next.as_ref() != Some(&wanted) {
            let ring = connector.membership.ring_snapshot();
            self.unconfirmed =
                ring.others().flat_map(|(_, member)| connector.membership.addresses_of(member)).collect();
            known.others.push(self.next.insert(wanted).clone());
            tracing::info!(target: LOG, "this node will use the new cluster secret once all reachable members accept it");
        } else {
            while let Some(address) = self.unconfirmed.last() {
                let reply = probe(connector, address, &wanted).await;
                if matches!(reply, Some(Err(failure)) if failure.code == ErrorCode::Unauthenticated) {
                    return;
                }
                self.unconfirmed.pop();
            }
            sleep(ADOPTION_TIME).await;
            known.others.retain(|other| *other != wanted);
            known.others.push(mem::replace(&mut known.current, wanted));
        }
    }
}
