//! Reloads the cluster secret when its file changes, and rotates to it without downtime.
//!
//! The files of different nodes change at different times. So unless the operator manages the rotation with
//! `accepted_secrets_file`, a node performs its three steps automatically: accept the new secret, start using it, and
//! drop the old one. It keeps a copy of its secrets in the data directory, because after a restart the file has only
//! the new one.

use std::{
    fs::{self, File},
    io::{self, Write},
    mem,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use dynamo::{layout::MemberState, operation::ErrorCode};
use futures_util::future::join_all;
use server::{
    config::{Config, Secret},
    membership::secrets::KnownSecrets,
    peer::Connector,
};
use tokio::time::{Instant, sleep};

use super::discovery::probe;
use crate::config::file::{read_secret, read_secrets};

const LOG: &str = "server::membership::secrets";

/// How often the files are read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for peers' workers to adopt a secret that their node already accepts in handshakes.
const ADOPTION_TIME: Duration = Duration::from_secs(3);

/// How long a replaced secret stays valid, for slower peers and for the context tokens that clients still hold.
const OVERLAP: Duration = Duration::from_secs(600);

/// Maximum number of addresses that a restarted node asks whether an old secret is still valid. Each costs a
/// connection.
const CONFIRMERS_MAX: usize = 16;

/// How often a restarted node repeats that query. It may accept an old secret for about this much longer than its
/// peers.
const WITNESS_INTERVAL: Duration = Duration::from_secs(5);

/// Restores this node's old secrets that are known to be still valid. Runs before the node starts serving.
pub(crate) async fn resume(connector: &Connector) {
    let (config, secrets) = (&*connector.config, &connector.membership.secrets);
    let (wanted, mut earlier) = (&config.cluster.secret, load(config).unwrap_or_default());
    let is_in_overlap = earlier.contains(wanted) && !overlap_left(config).is_zero();
    if earlier.first() == Some(wanted) && !is_in_overlap {
        earlier.clear();
    }
    let mut valid = Vec::new();
    for secret in earlier {
        // A lack of responses proves nothing: the node may have missed a whole rotation.
        if secret == *wanted || !secret.is_default() && is_accepted(connector, &secret).await.unwrap_or(is_in_overlap) {
            valid.push(secret);
        }
    }
    if valid.iter().any(|secret| secret != wanted) {
        tracing::info!(target: LOG, "continuing the rotation of the cluster secret");
        valid.extend((!valid.contains(wanted)).then(|| wanted.clone()));
        secrets.replace(KnownSecrets { current: valid.remove(0), others: valid });
    }
    save(config, &secrets.known());
}

/// Whether all active members that respond accept a secret; `None` if none responds.
async fn is_accepted(connector: &Connector, secret: &Secret) -> Option<bool> {
    let ask = async |address: String| match probe(connector, &address, secret).await? {
        Ok(_) => Some(true),
        Err(failure) => (failure.code == ErrorCode::Unauthenticated).then_some(false),
    };
    let addresses = peer_addresses(connector, &[MemberState::Active]);
    join_all(addresses.into_iter().take(CONFIRMERS_MAX).map(ask)).await.into_iter().flatten().min()
}

/// Never returns.
pub(crate) async fn follow(connector: Arc<Connector>) {
    let (mut rotation, mut last_error) = (Rotation::default(), String::new());
    let secrets = &connector.membership.secrets;
    rotation.overlap_end =
        (!secrets.known().others.is_empty()).then(|| Instant::now() + overlap_left(&connector.config));
    rotation.next_check = rotation.overlap_end.map(|_| Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        match reload(&connector, &mut rotation).await {
            Ok(known) if known == *secrets.known() => last_error.clear(),
            Ok(known) => {
                let accepted = known.others.len();
                save(&connector.config, &known);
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
    /// When to ask the members about them again, if they came from the copy.
    next_check: Option<Instant>,
}

impl Rotation {
    async fn advance(&mut self, connector: &Connector, known: &mut KnownSecrets, wanted: Secret) {
        if wanted == known.current {
            if self.next.take().is_some() {
                self.overlap_end = Some(Instant::now() + OVERLAP);
            } else if self.overlap_end.is_some_and(|end| end <= Instant::now() || known.others.is_empty()) {
                (self.overlap_end, self.next_check) = (None, None);
                known.others.clear();
                tracing::info!(target: LOG, "the rotation of the cluster secret is complete");
            } else if self.next_check.is_some_and(|time| time <= Instant::now()) {
                for other in mem::take(&mut known.others) {
                    if is_accepted(connector, &other).await != Some(false) {
                        known.others.push(other);
                    }
                }
                self.next_check = Some(Instant::now() + WITNESS_INTERVAL);
            }
        } else if self.next.as_ref() != Some(&wanted) {
            self.unconfirmed = peer_addresses(connector, &[MemberState::Active, MemberState::Leaving]);
            known.others.retain(|other| *other != wanted);
            known.others.push(self.next.insert(wanted).clone());
            tracing::info!(target: LOG, "this node will use the new cluster secret once all reachable members accept it");
        } else {
            while let Some(address) = self.unconfirmed.last() {
                let reply = probe(connector, address, &wanted).await;
                // A member with an outdated file must not keep this node on a secret that others have dropped.
                if matches!(reply, Some(Err(failure)) if failure.code == ErrorCode::Unauthenticated)
                    && (self.next_check.is_none() || is_accepted(connector, &known.current).await != Some(false))
                {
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

fn peer_addresses(connector: &Connector, states: &[MemberState]) -> Vec<String> {
    let ring = connector.membership.ring_snapshot();
    let members = ring.others().filter(|(_, member)| states.contains(&member.state));
    members.flat_map(|(_, member)| connector.membership.addresses_of(member)).collect()
}

fn is_given(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

pub(crate) fn rotates_itself(config: &Config) -> bool {
    is_given(&config.cluster.secret_file) && !is_given(&config.cluster.accepted_secrets_file)
}

fn copy_path(config: &Config) -> PathBuf {
    config.data.join("data/secrets")
}

/// The copy was last written when the secrets changed, so restarts do not prolong the overlap.
fn overlap_left(config: &Config) -> Duration {
    let written = fs::metadata(copy_path(config)).and_then(|file| file.modified());
    written.map_or(Duration::ZERO, |time| OVERLAP.saturating_sub(time.elapsed().unwrap_or(OVERLAP)))
}

/// The current secret comes first.
fn load(config: &Config) -> Option<Vec<Secret>> {
    let texts: Vec<String> = serde_json::from_slice(&fs::read(copy_path(config)).ok()?).ok()?;
    Some(texts.into_iter().map(Secret::new).collect())
}

/// Updates the copy, or deletes it if the node needs none. A full disk must stop neither the node nor the rotation.
pub(crate) fn save(config: &Config, known: &KnownSecrets) {
    let path = copy_path(config);
    let temporary = path.with_extension("new");
    _ = fs::remove_file(&temporary);
    let write = || -> io::Result<()> {
        let texts: Vec<_> = known.all().map(|secret| String::from_utf8_lossy(secret.bytes())).collect();
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
        file.write_all(&serde_json::to_vec(&texts)?)?;
        file.sync_all()?;
        fs::rename(&temporary, &path)
    };
    let result = match rotates_itself(config) {
        true if load(config).is_none_or(|saved| !saved.iter().eq(known.all())) => write(),
        false if path.exists() => fs::remove_file(&path),
        true | false => Ok(()),
    };
    if let Err(error) = result {
        // An outdated copy may hold a revoked secret.
        _ = [&path, &temporary].map(fs::remove_file);
        tracing::warn!(target: LOG, %error, "could not update {}; do not restart this node during a rotation", path.display());
    }
}
