//! Puts a change of the `ring.fallbacks` setting into effect. The setting limits how many nodes besides a partition's
//! owners may hold its data, such as hints. [`dynamo::custody`] explains the two phases of a change.

use std::{collections::BTreeSet, time::Duration};

use dynamo::{custody::Custody, layout::NodeIndex, operation::Failure};

use crate::{ClusterState, Host, survey::collect_reports, upgrade::spread_settings};

/// Each attempt calls every member, and the operator's command has usually completed the change already.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// On the acceptors, completes a change that was interrupted or came from a backup. Never returns.
pub async fn run(host: &impl Host) {
    loop {
        host.sleep(RETRY_INTERVAL).await;
        if host.members().is_acceptor(host.id())
            && let Err(failure) = enforce(&host.fork()).await
        {
            tracing::debug!(target: "server::ring::custodians", why = %failure.message, "ring.fallbacks is still pending");
        }
    }
}

/// Tries to complete a pending change. It stays pending while all owners of some partition are unreachable.
pub async fn enforce(host: &impl Host) -> Result<(), Failure> {
    let (mut settings, layout) = (host.blocking(|host| Ok(host.settings())).await?, host.layout());
    if Custody::pending(&settings).is_none() {
        return Ok(());
    }
    let unconfirmed = BTreeSet::from_iter(spread_settings(host).await);
    let stored: Vec<bool> =
        layout.members.iter().map(|member| host.counts(member) && !unconfirmed.contains(&member.name)).collect();
    let is_current = collect_reports(host).await?.epoch().max(host.ring().epoch()) == layout.epoch;
    if is_current && Custody::enforce(&mut settings, &layout, |NodeIndex(owner)| stored[usize::from(owner)]) {
        host.blocking(move |host| host.edit_settings(None, |current| current.join(&settings))).await?;
        spread_settings(host).await;
    }
    Ok(())
}
