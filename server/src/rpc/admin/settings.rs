//! `Admin.settings`: lists the cluster settings, or changes one and passes it to all members.

use std::sync::Arc;

use dynamo::{operation::Failure, upgrade::Feature};
use futures_util::{StreamExt, stream};

use super::Admin;
use crate::{
    cluster_settings::{self, SettingsAction, SettingsReport},
    membership::{unblocked, upgrading},
};

/// Most members that are told of a change at the same time.
pub(super) const CALLS_MAX: usize = 32;

impl Admin {
    pub(super) async fn answer_settings(&self, action: SettingsAction) -> Result<SettingsReport, Failure> {
        let node = &self.driver.node;
        let mut unconfirmed = Vec::new();
        if let Some(change) = action.change()? {
            upgrading::require(&node.membership, &node.ring_client(), Feature::Reaping, false).await?;
            let act = format!("set {} to {}", change.name, cluster_settings::show(change.value_ms));
            let membership = Arc::clone(&node.membership);
            unblocked(move || membership.set_setting(change.name, change.encode().as_bytes())).await?;
            self.note(Some(act));
            unconfirmed = self.spread_settings().await;
        }
        let membership = Arc::clone(&node.membership);
        let settings = unblocked(move || Ok(membership.settings())).await?;
        let in_effect = settings.version() >= Feature::Reaping.since();
        Ok(SettingsReport { settings: cluster_settings::list(&settings), in_effect, unconfirmed })
    }

    /// Returns the names of the members that did not confirm.
    pub(super) async fn spread_settings(&self) -> Vec<String> {
        let (membership, peers) = (&self.driver.node.membership, &self.driver.node.ring_client());
        let layout = membership.layout();
        let members = membership.counted_members(&layout);
        let exchanges =
            stream::iter(&members).map(|member| upgrading::exchange_settings(membership, peers, member, None));
        let results: Vec<Result<(), Failure>> = exchanges.buffered(CALLS_MAX).collect().await;
        let failed = members.iter().zip(results).filter(|(_, result)| result.is_err());
        failed.map(|(member, _)| member.name.clone()).collect()
    }
}
